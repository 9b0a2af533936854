//! The listener on one local replication address.
//!
//! ```text
//!   closed ──wanted──► open, accepting one at a time ──not wanted──► closed: connections are refused
//! ```
//!
//! It listens only while a peer is expected, so a StandAlone resource refuses connections immediately, like a node
//! whose daemon is not running. The address is bound from the start, so a resource whose address is in use fails to
//! come up. A resource of the cluster comes up anyway, and binds a missing address or a used port when it can.
//!
//! Invariant: at most one accept, or one pause after a failed accept, is in flight.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use shimai_io::clock;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Completion, Outcome, Ring};
use shimai_io::tcp::{self, SocketError, StreamOptions};
use shimai_model::time::Instant;

use crate::stream;
use crate::tag::Tag;

/// The retry interval while waiting to bind a port that is in use.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The retry interval for a missing address, and for a port that another process took while this listener was closed.
const PORT_LOST_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct PeerListener {
    pub(crate) address: SocketAddr,
    tag: Tag,
    /// `None` until the address could be bound.
    socket: Option<Descriptor>,
    options: StreamOptions,
    is_open: bool,
    /// Whether an accept, or the pause after a failed one, is in flight.
    is_waiting: bool,
    /// The time of the next attempt to listen, after a failed one.
    retry_at: Option<Instant>,
    /// Why the last attempt to open failed.
    failure: Option<String>,
}

impl PeerListener {
    /// Creates a listener that binds its address when it first opens.
    pub(crate) fn new(address: SocketAddr, options: StreamOptions, number: u64) -> Self {
        let tag = Tag::PeerAccept(number);
        Self { address, tag, socket: None, options, is_open: false, is_waiting: false, retry_at: None, failure: None }
    }

    /// Binds the address now, without listening yet. If the port is in use, it blocks the thread for up to `timeout`.
    /// With `may_be_late`, an address that the machine lacks is no error.
    pub(crate) fn bind(&mut self, timeout: Duration, may_be_late: bool) -> Result<(), SocketError> {
        let socket = match listen(self.address, &self.options, timeout) {
            Err(SocketError::Address { source, .. }) if may_be_late && source.kind() == ErrorKind::AddrNotAvailable => {
                return Ok(());
            }
            result => result?,
        };
        tcp::stop_listening(&socket)?;
        self.socket = Some(socket.into());
        Ok(())
    }

    /// Sets the listener's buffer sizes, which accepted connections inherit.
    pub(crate) fn set_buffer_sizes(&mut self, stream: &StreamOptions) {
        self.options = *stream;
        if let Some(Err(error)) = self.socket.as_ref().map(|socket| tcp::set_buffers(socket, stream)) {
            tracing::warn!(address = %self.address, %error, "cannot set the listener's buffer sizes");
        }
    }

    /// Starts or stops listening according to `is_wanted`. This is cheap if nothing changes.
    pub(crate) fn set_listening(&mut self, is_wanted: bool, now: Instant, ring: &mut Ring) {
        match (is_wanted, self.is_open) {
            (true, false) if self.retry_at.is_none_or(|at| at <= now) => self.open(now, ring),
            (false, true) => self.close(),
            (false, false) => self.retry_at = None,
            (true, false) => {}
            // The ring may have had no room for an accept.
            (true, true) => self.accept(false, ring),
        }
    }

    fn open(&mut self, now: Instant, ring: &mut Ring) {
        let opened = match &self.socket {
            Some(socket) => tcp::begin_listening(socket),
            None => tcp::listener(self.address, &self.options).map(|socket| self.socket = Some(socket.into())),
        };
        match opened {
            Ok(()) => {
                self.is_open = true;
                self.retry_at = None;
                self.accept(false, ring);
            }
            Err(error) => {
                // Outgoing connections still work, so a peer may not notice this. Log it once.
                if self.retry_at.is_none() {
                    tracing::warn!(%error, "cannot listen for peers; retrying");
                }
                self.retry_at = Some(now + PORT_LOST_RETRY_INTERVAL);
                self.failure = Some(error.to_string());
            }
        }
    }

    /// Stops listening, which also ends an accept in flight.
    pub(crate) fn close(&mut self) {
        if self.is_open
            && let Some(Err(error)) = self.socket.as_ref().map(tcp::stop_listening)
        {
            tracing::warn!(%error, address = %self.address, "peers can still connect");
        }
        self.is_open = false;
    }

    /// Why peers cannot connect although they are expected.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.retry_at.and(self.failure.as_deref())
    }

    /// Returns the time by which `set_listening` must be called again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    fn accept(&mut self, after_pause: bool, ring: &mut Ring) {
        // An accept from before the listener was closed completes by itself.
        if self.is_open
            && !self.is_waiting
            && let Some(socket) = &self.socket
        {
            self.is_waiting = stream::accept(socket, after_pause, self.tag, ring).is_some();
        }
    }

    /// Handles the completion of an accept or a pause. Returns the accepted connection, if any.
    pub(crate) fn on_accepted(&mut self, completion: Completion, ring: &mut Ring) -> Option<OwnedFd> {
        self.is_waiting = false;
        self.accept(completion.result.is_err(), ring);
        match completion.result {
            Ok(Outcome::Accepted(connection)) => Some(connection),
            Ok(_) => None,
            Err(error) if self.is_open => {
                tracing::warn!(%error, "a peer's connection was not accepted");
                None
            }
            Err(_) => None,
        }
    }
}

/// Listens on a local address. Retries for up to `timeout` while the port is in use.
#[expect(
    clippy::disallowed_methods,
    reason = "no event signals a free port, so binding is retried before the loop starts"
)]
fn listen(address: SocketAddr, options: &StreamOptions, timeout: Duration) -> Result<OwnedFd, SocketError> {
    let deadline = clock::now() + timeout;
    loop {
        match tcp::listener(address, options) {
            Err(error) if error.is_in_use() && clock::now() < deadline => std::thread::sleep(LISTEN_RETRY_INTERVAL),
            result => return result,
        }
    }
}
