//! Connects the kernel's NBD client to a resource's unix socket, so that the device waits when the daemon dies.
//!
//! The device has no request timeout, so a slow disk or suspended I/O does not end its connection. A request that was in
//! flight on a dead connection is sent again at its next check, once a second.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use shimai_io::nbd_device::{self, NbdConnection, NbdDevice};
use shimai_manager::agents::{KernelDevice, open_export};

use super::node::Node;
use super::{STEP_TIMEOUT, Server, blocking, configure_queue};

/// The highest device number that is tried. The driver creates devices beyond its `nbds_max` on demand.
const INDEX_MAX: u32 = 4095;

/// How often the socket is checked. Waiting for its events would wake a thread for every reply.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How often a new socket is offered. The driver ignores an offer until it has noticed the end of the old socket, and does
/// not report that.
const OFFERS: u32 = 40;

/// The kernel's end of a device's connection.
pub(super) struct Connection {
    device: Arc<NbdDevice>,
    opened: Arc<NbdConnection>,
    offers_left: u32,
}

impl Connection {
    pub(super) async fn ended(&mut self) -> String {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let ends = PollFlags::from_bits_retain(libc::POLLRDHUP);
            if poll(&mut [PollFd::new(self.opened.socket.as_fd(), ends)], PollTimeout::ZERO) == Ok(1) {
                return "its NBD connection has ended".into();
            }
            if self.offers_left > 0 {
                // The first offer has shown that the driver accepts them.
                let _ = self.offer().await;
            }
        }
    }

    async fn offer(&mut self) -> io::Result<()> {
        self.offers_left -= 1;
        let (device, opened) = (Arc::clone(&self.device), Arc::clone(&self.opened));
        blocking(move || device.offer(&opened)).await
    }
}

/// Connects a free device for a new record. Fails with `Unsupported` before Linux 5.14, where a device cannot be recognized.
pub(super) async fn create(node: &Node, server: &Server, device: &mut KernelDevice) -> io::Result<Connection> {
    let opened = Arc::new(open(node, server, device).await?);
    // The timeout process fails the device first. The driver's own limit applies to new requests only.
    let reconnect_delay = node.devices.timeout * 2;
    let (recorded, socket) = (device.clone(), Arc::clone(&opened));
    *device = blocking(move || connect_free_device(recorded, &socket, reconnect_delay)).await?;
    configure_queue(device, &[("io_timeout", "1000")]).await;
    Ok(Connection { device: Arc::new(device.nbd()), opened, offers_left: 0 })
}

fn connect_free_device(
    mut device: KernelDevice,
    opened: &NbdConnection,
    reconnect_delay: Duration,
) -> io::Result<KernelDevice> {
    for index in (device.index..=INDEX_MAX).filter(|index| !Path::new(&format!("/sys/block/nbd{index}/pid")).exists()) {
        device.update(|it| it.index = index)?;
        match (NbdDevice { reconnect_delay, ..device.nbd() }).connect(opened) {
            Ok(()) if device.is_usable() => return Ok(device),
            Ok(()) => return nbd_device::disconnect(index).and(Err(io::ErrorKind::Unsupported.into())),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other("all NBD devices are in use"))
}

/// Gives a waiting device a new connection.
pub(super) async fn reconnect(node: &Node, server: &Server, device: &KernelDevice) -> io::Result<Connection> {
    let opened = Arc::new(open(node, server, device).await?);
    let mut connection = Connection { device: Arc::new(device.nbd()), opened, offers_left: OFFERS };
    connection.offer().await.map(|()| connection)
}

/// Opens the export. The promotion is compared afterwards, because any later demotion closes the connection.
async fn open(node: &Node, server: &Server, device: &KernelDevice) -> io::Result<NbdConnection> {
    let opened = open_export(&server.socket(node), &device.target.export, STEP_TIMEOUT).await?;
    if server.promotion_id().await != device.promotion_id {
        return Err(io::Error::other("the node has been demoted since the device was created"));
    }
    Ok(opened)
}
