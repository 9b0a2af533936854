//! The thread that moves the requests of one device: the I/O layer of `nbd::forwarder`.
//!
//! It reads the cluster state itself, because the attachment's task may be waiting for the device.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::forwarded_attachments::hand_over;
use shimai_cluster::catalog::forwarding_gate::{Access, OpenRequest};
use shimai_io::io_flusher::set_io_flusher;
use shimai_io::task::boxed;
use shimai_io::watched::Watched;
use shimai_io::{tcp, unix};
use shimai_manager::agents::ForwardedName;
use shimai_nbd::ClientEvent;
use shimai_nbd::forwarder::{Action, ForwardError, Forwarder};
use shimai_nbd::wire::TransmissionFlags;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::device_socket::{DeviceConnection, Geometry};
use super::stamp_file::StampFile;
use super::upstream::{Upstream, UpstreamError};
use crate::storage::node::Node;

/// An unflushed write is flushed after one or two of these intervals.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between attempts to connect is a quarter of the time since the first, within these limits.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);

/// What a relay reports about itself.
#[derive(Clone, Debug, Default)]
pub(super) struct Status {
    /// Whether requests have ever been able to reach a server.
    pub(super) has_connected: bool,
    pub(super) has_device: bool,
    pub(super) has_unflushed_writes: bool,
    /// Since when requests wait, and the latest reason.
    pub(super) outage: Option<(Instant, String)>,
    /// Why the relay has ended.
    pub(super) failure: Option<String>,
}

/// Why a relay ends, and its device fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum RelayError {
    #[error("the attachment has ended in the meantime")]
    Ended,
    #[error(transparent)]
    Forward(ForwardError),
    #[error("cannot forward the requests of its block device: {0}")]
    System(#[from] io::Error),
}

/// The handle of a running relay. Dropping it ends the thread.
pub(super) struct RelayHandle {
    _stop: oneshot::Sender<()>,
}

/// Starts the thread. The device can connect as soon as this returns.
pub(super) fn start(
    node: &Arc<Node>,
    name: &ForwardedName,
    geometry: Geometry,
    stamp_file: StampFile,
    status: watch::Sender<Status>,
) -> io::Result<RelayHandle> {
    let listener = unix::listener(&name.socket(node.run_dir())).map_err(io::Error::other)?;
    tcp::set_nonblocking(&listener, true).map_err(io::Error::other)?;
    let mut relay = Relay {
        node: Arc::clone(node),
        daemon: Handle::current(),
        name: name.clone(),
        geometry,
        forwarder: Forwarder::new(stamp_file.stamp()),
        stamp_file,
        status,
        actions: Vec::new(),
        device: None,
        requests: Vec::new(),
        request: None,
        link: Link::None,
        trying_since: None,
        handover: None,
        is_being_replaced: false,
    };
    let (stop, stopped) = oneshot::channel();
    std::thread::Builder::new().name("forwarder".into()).spawn(move || {
        // Writeback of the device waits for this thread. The flag needs a capability that a container may lack.
        let _ = set_io_flusher(true);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let result = runtime.map_err(RelayError::from).and_then(|it| it.block_on(relay.run(listener, stopped)));
        relay.status.send_replace(Status { failure: result.err().map(|error| error.to_string()), ..Status::default() });
    })?;
    Ok(RelayHandle { _stop: stop })
}

enum Link {
    None,
    Connecting(Pin<Box<dyn Future<Output = Result<Upstream, UpstreamError>> + Send>>),
    Connected(Upstream),
}

impl Link {
    /// Waits for the server's next events. After an error the link must be replaced. Cancelling it loses nothing.
    async fn exchange(&mut self) -> Result<Vec<ClientEvent>, UpstreamError> {
        loop {
            match self {
                Self::None => std::future::pending().await,
                Self::Connecting(connecting) => *self = Self::Connected(connecting.await?),
                Self::Connected(upstream) => return upstream.exchange().await,
            }
        }
    }
}

struct Relay {
    node: Arc<Node>,
    /// The daemon's runtime, for work that must not end with this thread.
    daemon: Handle,
    name: ForwardedName,
    geometry: Geometry,
    forwarder: Forwarder,
    stamp_file: StampFile,
    status: watch::Sender<Status>,
    actions: Vec<Action>,
    device: Option<DeviceConnection>,
    /// The requests that the state permits, best first. Only a snapshot can have several.
    requests: Vec<OpenRequest>,
    /// What the link is for.
    request: Option<OpenRequest>,
    link: Link,
    /// The time of the first attempt with this request, until one succeeds.
    trying_since: Option<Instant>,
    /// The attempt to become the writer. The next tick allows another one.
    handover: Option<JoinHandle<()>>,
    is_being_replaced: bool,
}

impl Relay {
    async fn run(&mut self, listener: OwnedFd, mut stopped: oneshot::Receiver<()>) -> Result<(), RelayError> {
        let listener = UnixListener::from_std(listener.into())?;
        let mut negotiations = JoinSet::new();
        let mut states = self.node.forwarding.state.subscribe();
        let mut replacement = self.node.forwarding.replacement.subscribe();
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.reconnect(&UpstreamError::NoRoute);
        self.apply_state()?;
        let mut may_accept = true;
        loop {
            tokio::select! {
                result = self.move_requests() => result?,
                _ = &mut stopped => return Ok(()),
                Ok(()) = states.changed() => self.apply_state()?,
                Ok(()) = replacement.changed() => {
                    self.is_being_replaced = true;
                    self.forwarder.begin_write_through(&mut self.actions);
                }
                _ = ticks.tick() => {
                    may_accept = true;
                    self.on_tick()?;
                }
                accepted = listener.accept(), if may_accept => {
                    // The client may be asking for a size that the attachment's task has seen first.
                    self.apply_state()?;
                    may_accept = accepted.is_ok();
                    if let Ok((stream, _)) = accepted {
                        negotiations.spawn(boxed(DeviceConnection::negotiate(stream, self.geometry)));
                    }
                }
                Some(negotiated) = negotiations.join_next() => {
                    if let (Ok(Ok(device)), None) = (negotiated, &self.device) {
                        // A kernel device would report a refused trim as an I/O error.
                        self.forwarder.set_may_ignore_trims(device.is_kernel_device);
                        self.device = Some(device);
                        self.status.send_modify(|status| status.has_device = true);
                    }
                }
            }
        }
    }

    /// Returns only with an error. Cancelling it loses nothing.
    async fn move_requests(&mut self) -> Result<(), RelayError> {
        loop {
            self.perform()?;
            let device = self.device.as_mut();
            let input = async move {
                device?.exchange().await;
                Some(())
            };
            let events = tokio::select! {
                Some(()) = input => continue,
                events = self.link.exchange() => events,
            };
            match events.and_then(|events| Ok(events.into_iter().try_for_each(|event| self.on_event(event))?)) {
                Ok(()) => {}
                Err(UpstreamError::Request(error @ ForwardError::WritesMayBeLost)) => {
                    return Err(RelayError::Forward(error));
                }
                Err(error) => {
                    if error.is_unreachable() {
                        self.choose_next_request();
                    }
                    self.reconnect(&error);
                }
            }
        }
    }

    fn on_event(&mut self, event: ClientEvent) -> Result<(), ForwardError> {
        match event {
            ClientEvent::Ready { flags, .. } => {
                let may_write = self.request.as_ref().is_some_and(|request| request.may_write);
                let may_trim = TransmissionFlags(flags).contains(TransmissionFlags::SEND_TRIM);
                self.forwarder.on_connected(may_write, may_trim, &mut self.actions)?;
            }
            ClientEvent::Reply { cookie, result } => self.forwarder.on_reply(cookie, result, &mut self.actions)?,
        }
        if self.forwarder.is_serving() && self.trying_since.take().is_some() {
            let node = self.request.as_ref().map_or("", |request| &request.route.node);
            tracing::info!(resource = self.name.volume, "the attached device is served by {node}");
            self.status.send_modify(|status| (status.has_connected, status.outage) = (true, None));
        }
        Ok(())
    }

    /// Takes the device's commands, and queues the forwarder's output.
    fn perform(&mut self) -> io::Result<()> {
        // The file is cleared only at a tick, so a device that flushes often does not write it for each request.
        if self.forwarder.unflushed_stamp().is_some() || self.is_being_replaced {
            self.store_stamp()?;
        }
        loop {
            if let Some(device) = &mut self.device {
                device.take_commands(|command| self.forwarder.submit(command.slot, command.kind, &mut self.actions));
            }
            if self.actions.is_empty() {
                break;
            }
            for action in self.actions.drain(..) {
                match (action, &mut self.link, &mut self.device) {
                    (Action::Send(cookie, command), Link::Connected(upstream), _) => upstream.send(cookie, command),
                    (Action::Reply(slot, reply), _, Some(device)) => device.reply(slot, reply),
                    // The forwarder sends the command again on the next connection.
                    _ => {}
                }
            }
        }
        if self.device.take_if(|device| device.is_finished()).is_some() {
            self.status.send_modify(|status| status.has_device = false);
        }
        if self.forwarder.needs_write_access() && self.handover.is_none() {
            let node = Arc::clone(&self.node);
            let ForwardedName { volume, id } = self.name.clone();
            let commit = async move { super::commit(&node, &|edit| hand_over(edit, &volume, id)).await };
            self.handover = Some(self.daemon.spawn(boxed(commit)));
        }
        Ok(())
    }

    fn store_stamp(&mut self) -> io::Result<()> {
        let stamp = self.forwarder.unflushed_stamp();
        if stamp != self.stamp_file.stamp() {
            self.stamp_file.store(stamp)?;
            self.status.send_modify(|status| status.has_unflushed_writes = stamp.is_some());
        }
        Ok(())
    }

    fn on_tick(&mut self) -> io::Result<()> {
        self.handover.take_if(|attempt| attempt.is_finished());
        self.forwarder.on_tick(&mut self.actions);
        self.store_stamp()
    }

    fn apply_state(&mut self) -> Result<(), RelayError> {
        let Some(state) = self.node.forwarding.state.current() else { return Ok(()) };
        let access = Access::of(&state, &self.name.volume, self.name.id).ok_or(RelayError::Ended)?;
        self.geometry.bytes = access.size;
        self.forwarder.set_stamp(access.stamp);
        let is_outdated = access.request.as_ref() != self.requests.first()
            || self.request.as_ref().is_some_and(|request| !access.requests().any(|it| it == request));
        self.requests = access.requests().cloned().collect();
        if is_outdated {
            (self.request, self.trying_since) = (access.request, None);
            let node = self.request.as_ref().map(|request| request.route.node.clone());
            self.reconnect(&node.map_or(UpstreamError::NoRoute, UpstreamError::Connecting));
        }
        Ok(())
    }

    /// Chooses the next node that exports the snapshot. The state does not show a path that fails between two online nodes.
    fn choose_next_request(&mut self) {
        let mut later = self.requests.iter().skip_while(|it| Some(*it) != self.request.as_ref()).skip(1);
        self.request = later.next().or(self.requests.first()).cloned();
    }

    /// Drops the link, and begins another one if a node serves the data.
    fn reconnect(&mut self, why: &UpstreamError) {
        if self.forwarder.is_serving() {
            tracing::info!(resource = self.name.volume, "the attached device is waiting: {why}");
        }
        self.forwarder.on_disconnected();
        self.status.send_modify(|status| {
            status.outage.get_or_insert_with(|| (Instant::now(), String::new())).1 = why.to_string()
        });
        let tried_for = self.trying_since.get_or_insert_with(Instant::now).elapsed();
        let delay = match why {
            UpstreamError::Connecting(_) | UpstreamError::PathReturned => Duration::ZERO,
            // The next connection may succeed, only to fail the same request.
            UpstreamError::Request(_) => RETRY_DELAY_MAX,
            _ => (tried_for / 4).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX),
        };
        let node = Arc::clone(&self.node);
        let daemon = self.daemon.clone();
        self.link = self.request.clone().map_or(Link::None, |request| {
            Link::Connecting(boxed(async move {
                sleep(delay).await;
                Upstream::connect(&node, &daemon, request).await
            }))
        });
    }
}
