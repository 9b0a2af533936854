//! The listener on one local replication address.
//!
//! ```text
//!   closed ──wanted──► open, accepting one at a time ──not wanted──► closed: connections are refused
//! ```
//!
//! It listens only while a peer is expected, so a StandAlone resource refuses connections immediately, like a node
//! whose daemon is not running. The address is bound from the start, so a resource whose address is in use fails to
//! come up.
//!
//! Invariant: at most one accept, or one pause after a failed accept, is in flight.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use shimai_io::clock;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Completion, Outcome, Ring};
use shimai_io::tcp::{self, SocketError, StreamOptions};
use shimai_model::time::Instant;

use crate::specification::PeerAddresses;
use crate::stream;
use crate::tag::Tag;

/// The retry interval while waiting to bind a port that is in use.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The retry interval for a port that another process took while this listener was closed.
const PORT_LOST_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct PeerListener {
    pub(crate) address: SocketAddr,
    tag: Tag,
    socket: Descriptor,
    is_open: bool,
    /// Whether an accept, or the pause after a failed one, is in flight.
    is_waiting: bool,
    /// The time of the next attempt to listen, after a failed one.
    retry_at: Option<Instant>,
    /// Why the last attempt to open failed.
    failure: Option<String>,
}

impl PeerListener {
    /// Binds the local address for this peer, without listening yet. If the port is in use, it blocks the thread for up
    /// to `timeout`.
    pub(crate) fn new(peer: &PeerAddresses, number: u64, timeout: Duration) -> Result<Self, SocketError> {
        let socket = listen(peer, timeout)?;
        tcp::stop_listening(&socket)?;
        Ok(Self {
            address: peer.mine,
            tag: Tag::PeerAccept(number),
            socket: socket.into(),
            is_open: false,
            is_waiting: false,
            retry_at: None,
            failure: None,
        })
    }

    /// Sets the listener's buffer sizes, which accepted connections inherit.
    pub(crate) fn set_buffer_sizes(&self, stream: &StreamOptions) {
        if let Err(error) = tcp::set_buffers(&self.socket, stream) {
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
        match tcp::begin_listening(&self.socket) {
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
            && let Err(error) = tcp::stop_listening(&self.socket)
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
        if self.is_open && !self.is_waiting {
            self.is_waiting = stream::accept(&self.socket, after_pause, self.tag, ring);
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

/// Listens on the local address for this peer. Retries for up to `timeout` while the port is in use.
#[expect(
    clippy::disallowed_methods,
    reason = "no event signals a free port, so binding is retried before the loop starts"
)]
fn listen(peer: &PeerAddresses, timeout: Duration) -> Result<OwnedFd, SocketError> {
    let deadline = clock::now() + timeout;
    loop {
        match tcp::listener(peer.mine, &peer.stream) {
            Err(error) if error.is_in_use() && clock::now() < deadline => std::thread::sleep(LISTEN_RETRY_INTERVAL),
            result => return result,
        }
    }
}
