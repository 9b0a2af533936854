//! Connects the kernel's NBD client to a resource's unix socket, so that the device waits when the daemon dies.
//!
//! The device has no request timeout, so a slow disk or suspended I/O does not end its connection. A request that was in
//! flight on a dead connection is sent again at its next check, once a second.
//!
//! The driver drops its socket after any error, also while the volume is served. The device then gets a new one.
//!
//! Invariants: a device gets a connection only in the promotion in which it was created, and the end of a tenure ends that
//! promotion. A write that is left on an earlier connection never overwrites a later one: a resource closes the earlier connections of
//! a named client before it replies on a new one, and a forwarder serves one connection at a time.

use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use shimai_io::nbd_device::{self, NbdConnection, NbdDevice};
use shimai_io::task::spawn;
use shimai_manager::agents::{KernelDevice, disable_scheduler, open_export};
use shimai_nbd::terms::{Suffix, WRITEBACK};
use tokio::time::{Instant, sleep, timeout};

use super::node::Node;
use super::warnings::{Reconnections, selinux_warning};
use super::{STABLE_AFTER, STEP_TIMEOUT, Server, blocking, configure_queue};
use crate::resources::running::RunningResource;

/// The highest device number that is tried. The driver creates devices beyond its `nbds_max` on demand.
const INDEX_MAX: u32 = 4095;

/// How often the socket is checked. Waiting for its events would wake a thread for every reply.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a new socket is offered. The driver ignores an offer until it has noticed the end of the old socket, and does
/// not report that.
const OFFERS: u32 = 40;

/// The number of connections in a row that may end within [`STABLE_AFTER`] and without a completed request. A device that makes
/// progress is not failed, because any program that can break its connection could then fail it for all others.
const USELESS_CONNECTIONS_MAX: u32 = 10;

/// The columns of `/sys/block/DEVICE/stat` that count completed reads, writes, discards and flushes.
const COMPLETED_COLUMNS: [usize; 4] = [0, 4, 11, 15];

/// Why a device gets no new connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReconnectError {
    #[error("its NBD connection has ended, and the node no longer serves the volume")]
    NotServed,
    #[error("it has been disconnected")]
    Disconnected,
    #[error("{USELESS_CONNECTIONS_MAX} NBD connections in a row have ended without completing a request; see `dmesg`")]
    NoProgress,
    #[error("its NBD connection has ended, and no new one was accepted within {} s", .0.as_secs())]
    TimedOut(Duration),
    #[error("its NBD connection has ended, and a new one was refused: {0}")]
    Refused(#[from] io::Error),
}

/// The kernel's end of a device's connection.
pub(super) struct Connection {
    device: KernelDevice,
    export: Export,
    opened: Arc<NbdConnection>,
    offers_left: u32,
    /// When the socket was opened, and how many requests the device had completed by then.
    opened_at: Instant,
    completed_before: u64,
    /// The number of connections in a row before this one that have ended early and without a completed request.
    useless_connections: u32,
}

/// The export that a device presents.
struct Export {
    socket: PathBuf,
    name: String,
    /// `None` for a forwarder, whose socket belongs to one attachment.
    resource: Option<Weak<RunningResource>>,
    promotion_id: Option<u64>,
    /// The limit for replacing a connection. It ends before the driver begins to fail requests.
    timeout: Duration,
}

impl Export {
    fn new(node: &Node, server: &Server, device: &KernelDevice) -> Self {
        // A named client would write through by default.
        let suffix = Suffix { writes_through: false, client: Some(format!("device-{:016x}", device.token)) };
        Self {
            socket: server.socket(node),
            name: format!("{}{WRITEBACK}{suffix}", device.target.export),
            resource: match server {
                Server::Resource(running) => Some(Arc::downgrade(running)),
                Server::Forwarder(_) => None,
            },
            promotion_id: device.promotion_id,
            timeout: node.devices.timeout,
        }
    }

    /// Opens the export. The promotion is compared afterwards, because any later demotion closes the connection.
    async fn open(&self) -> io::Result<NbdConnection> {
        let opened = open_export(&self.socket, &self.name, STEP_TIMEOUT).await?;
        if !self.is_same_promotion().await {
            return Err(io::Error::other("the node has been demoted since the device was created"));
        }
        Ok(opened)
    }

    async fn is_same_promotion(&self) -> bool {
        match self.resource.as_ref().map(Weak::upgrade) {
            Some(Some(running)) => running.promotion_id().await == self.promotion_id,
            Some(None) => false,
            None => true,
        }
    }

    /// Opens the export in place of a connection that has ended. A refusal is final: it means that the lease has expired, or that
    /// the contents are being replaced.
    async fn open_again(&self) -> Result<NbdConnection, ReconnectError> {
        use ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof};
        while self.promotion_id.is_some() && self.is_same_promotion().await {
            match self.open().await {
                // A forwarder closes new connections until the requests of the last one have completed.
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | TimedOut | UnexpectedEof) => {
                    sleep(CHECK_INTERVAL).await;
                }
                result => return Ok(result?),
            }
        }
        Err(ReconnectError::NotServed)
    }
}

impl Connection {
    fn new(device: &KernelDevice, export: Export, opened: Arc<NbdConnection>, offers_left: u32) -> Self {
        Self {
            device: device.clone(),
            export,
            opened,
            offers_left,
            opened_at: Instant::now(),
            completed_before: completed_requests(device),
            useless_connections: 0,
        }
    }

    /// Replaces the connection whenever it ends, until that is impossible or `must_wait` holds.
    pub(super) async fn maintain(
        &mut self,
        must_wait: &(dyn Fn() -> bool + Sync),
        reconnections: &Reconnections,
    ) -> ReconnectError {
        loop {
            self.wait_for_end().await;
            if must_wait() {
                return ReconnectError::NotServed;
            }
            if let Err(error) = self.replace().await {
                return error;
            }
            reconnections.record(&self.device).await;
            let resource = &self.device.target.resource;
            let path = self.device.path();
            tracing::warn!(resource, "the block device {} has got a new NBD connection; see `dmesg`", path.display());
            // Another program may have set a scheduler, and so have caused the loss.
            spawn(apply_scheduler(self.device.clone()));
        }
    }

    async fn wait_for_end(&mut self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let ends = PollFlags::from_bits_retain(libc::POLLRDHUP);
            if poll(&mut [PollFd::new(self.opened.socket.as_fd(), ends)], PollTimeout::ZERO) == Ok(1) {
                return;
            }
            if self.offers_left > 0 {
                // The first offer has shown that the driver accepts them.
                let _ = self.offer().await;
            }
        }
    }

    async fn replace(&mut self) -> Result<(), ReconnectError> {
        self.check_connected()?;
        let completed = completed_requests(&self.device);
        let was_useful = completed != self.completed_before || self.opened_at.elapsed() >= STABLE_AFTER;
        self.useless_connections = if was_useful { 0 } else { self.useless_connections + 1 };
        if self.useless_connections >= USELESS_CONNECTIONS_MAX {
            return Err(ReconnectError::NoProgress);
        }
        let limit = self.export.timeout;
        let opened = timeout(limit, self.export.open_again()).await.map_err(|_| ReconnectError::TimedOut(limit))??;
        // The driver's worker for the old socket may still be reading replies, and would continue on the new socket.
        sleep(CHECK_INTERVAL).await;
        self.check_connected()?;
        (self.opened, self.offers_left) = (Arc::new(opened), OFFERS);
        (self.opened_at, self.completed_before) = (Instant::now(), completed);
        Ok(self.offer().await?)
    }

    /// Checks that no other process has failed or removed the device.
    fn check_connected(&self) -> Result<(), ReconnectError> {
        let is_connected = !self.device.has_been_stopped() && self.device.is_usable();
        if is_connected { Ok(()) } else { Err(ReconnectError::Disconnected) }
    }

    async fn offer(&mut self) -> io::Result<()> {
        self.offers_left -= 1;
        let device = self.device.nbd();
        let opened = Arc::clone(&self.opened);
        // The driver would give the socket to a later device with this number, if that has no backend identifier.
        blocking(move || device.bytes()?.map_or(Err(ErrorKind::NotFound.into()), |_| device.offer(&opened))).await
    }
}

/// The number of requests that the device has completed. It stays the same if the kernel keeps no statistics.
fn completed_requests(device: &KernelDevice) -> u64 {
    let statistics = std::fs::read_to_string(format!("/sys/block/nbd{}/stat", device.index)).unwrap_or_default();
    let columns: Vec<&str> = statistics.split_whitespace().collect();
    COMPLETED_COLUMNS.iter().filter_map(|column| columns.get(*column)?.parse::<u64>().ok()).sum()
}

/// Connects a free device for a new record. Fails with `Unsupported` before Linux 5.14, where a device cannot be recognized.
pub(super) async fn create(node: &Node, server: &Server, device: &mut KernelDevice) -> io::Result<Connection> {
    let export = Export::new(node, server, device);
    let opened = Arc::new(export.open().await?);
    // The timeout process fails the device first. The driver's own limit applies to new requests only.
    let reconnect_delay = node.devices.timeout * 2;
    let recorded = device.clone();
    let socket = Arc::clone(&opened);
    *device = blocking(move || connect_free_device(recorded, &socket, reconnect_delay)).await?;
    tokio::join!(configure_queue(device, &[("io_timeout", "1000")]), apply_scheduler(device.clone()));
    if let Some(warning) = selinux_warning(&device.path()).await {
        tracing::warn!(resource = device.target.resource, "{warning}");
    }
    Ok(Connection::new(device, export, opened, 0))
}

async fn apply_scheduler(device: KernelDevice) {
    if let Err(error) = disable_scheduler(&device.path(), STEP_TIMEOUT).await {
        tracing::warn!(resource = device.target.resource, "{error}");
    }
}

fn connect_free_device(
    mut device: KernelDevice,
    opened: &NbdConnection,
    reconnect_delay: Duration,
) -> io::Result<KernelDevice> {
    for index in (device.index..=INDEX_MAX)
        .filter(|index| !shimai_io::files::may_exist(Path::new(&format!("/sys/block/nbd{index}/pid"))))
    {
        device.update(|it| it.index = index)?;
        match (NbdDevice { reconnect_delay, ..device.nbd() }).connect(opened) {
            Ok(()) if device.is_usable() => return Ok(device),
            Ok(()) => return nbd_device::disconnect(index).and(Err(ErrorKind::Unsupported.into())),
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other("all NBD devices are in use"))
}

/// Gives a waiting device a new connection.
pub(super) async fn reconnect(node: &Node, server: &Server, device: &KernelDevice) -> io::Result<Connection> {
    let export = Export::new(node, server, device);
    let opened = Arc::new(export.open().await?);
    let mut connection = Connection::new(device, export, opened, OFFERS);
    connection.offer().await?;
    // A daemon before release 0.5.0 has left the default scheduler. The change waits for the requests in flight.
    spawn(apply_scheduler(device.clone()));
    Ok(connection)
}
