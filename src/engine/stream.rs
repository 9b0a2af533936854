//! One connected socket, with its receive buffers, send queue and shutdown.
//!
//! ```text
//!   Open ──end──► Draining ──all sent and linger over, or timeout──► Ended ──nothing in flight──► may be dropped
//!     └────────────────────────end at once─────────────────────────▲
//! ```
//!
//! Invariants: at most one receive and one send are in flight. Nothing is received after `end`. The descriptor is
//! closed only when neither is in flight. After `start_tls`, no data bypasses TLS.

use std::net::Shutdown;
use std::time::Duration;

use bytes::Bytes;
use shimai_io::buffer::CHUNK_BYTES;
use shimai_io::descriptor::Descriptor;
use shimai_io::ring::{Completion, OpKey, Operation, Outcome, Ring, RingError, receive_now};
use shimai_io::tcp;
use shimai_model::time::Instant;
use shimai_replica::action::Closing;

use super::inbox::{Inbox, Plaintext};
use super::outbox::Outbox;
use super::send_delay::SendDelay;
use super::tag::Tag;
use super::tls_handshakes::{HandshakeResult, HandshakeThread};
use super::tls_session::TlsSession;

/// How long a graceful close waits for the other end to read the remaining data.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a lingering connection stays open, so that the other end can act on what it has read.
const LINGER: Duration = Duration::from_secs(1);

/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// The largest quiet send, which is one whose completion does not wake the loop. A send this small nearly always fits
/// into the socket, and holds little memory.
const QUIET_BYTES_MAX: usize = 20 << 10;

/// The longest delay before an idle loop checks a quiet send, and so before it retries one that did not fit into the
/// socket.
pub(super) const QUIET_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Why a stream cannot start a send or a receive.
#[derive(Debug, thiserror::Error)]
pub(super) enum PumpError {
    #[error(transparent)]
    Encrypt(#[from] std::io::Error),
    #[error(transparent)]
    Ring(#[from] RingError),
}

/// The reason why a stream will receive no more data.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReceiveEnd {
    /// The other end has shut down its sending side. It may still be reading.
    #[error("the other end closed the connection")]
    Closed,
    /// A TLS error. The other end receives the alert if the stream is drained.
    #[error("TLS: {0}")]
    Tls(std::io::Error),
    #[error(transparent)]
    Socket(#[from] RingError),
}

/// The minimum that each back-to-back receive counts against the budget of a pass, so a pass takes at most a few
/// hundred small frames.
const MORE_BYTES_MIN: usize = 2 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamState {
    Open,
    Draining { earliest: Instant, latest: Instant },
    Ended,
}

#[derive(Debug)]
pub(super) struct Stream {
    descriptor: Descriptor,
    pub(super) inbox: Inbox,
    /// The bytes for the socket, already encrypted if TLS is active.
    outbox: Outbox,
    tls_session: Option<Box<TlsSession>>,
    /// Aligns the long payloads among the decrypted bytes. Without it, each receive gives one piece.
    plaintext: Option<Box<Plaintext>>,
    /// Whether the TLS session is currently with the handshake thread.
    is_handshake_offloaded: bool,
    state: StreamState,
    is_receiving: bool,
    /// The receive in flight, until its cancellation has been requested.
    receive: Option<OpKey>,
    is_sending: bool,
    /// Whether the owner needs each send's completion immediately, which rules out quiet sends.
    pub(super) is_awaited: bool,
    /// The start time of the last send, if it was short.
    short_send_at: Option<Instant>,
    pub(super) send_delay: SendDelay,
}

impl Stream {
    pub(super) fn new(descriptor: Descriptor, inbox: Inbox) -> Self {
        let outbox = Outbox::default();
        let state = StreamState::Open;
        Self {
            descriptor,
            inbox,
            outbox,
            tls_session: None,
            plaintext: None,
            is_handshake_offloaded: false,
            state,
            is_receiving: false,
            receive: None,
            is_sending: false,
            is_awaited: false,
            short_send_at: None,
            send_delay: SendDelay::default(),
        }
    }

    /// Starts TLS. Data already in the outbox is sent unencrypted, and all later data is encrypted.
    pub(super) fn start_tls(&mut self, connection: rustls::Connection) {
        self.tls_session = Some(Box::new(TlsSession::new(connection)));
    }

    /// Passes all decrypted bytes through `plaintext`. Nothing may have been decrypted yet.
    pub(super) fn align_plaintext(&mut self, plaintext: Plaintext) {
        self.plaintext = Some(Box::new(plaintext));
    }

    /// Returns the TLS session once its handshake is complete.
    pub(super) fn tls_session(&self) -> Option<&TlsSession> {
        self.tls_session.as_deref().filter(|tls_session| !tls_session.is_handshaking())
    }

    /// Returns the queue for outgoing data. With TLS, this is the queue before encryption.
    pub(super) fn outbox(&mut self) -> &mut Outbox {
        assert!(!self.is_handshake_offloaded, "nothing is sent before the handshake completes");
        self.tls_session.as_mut().map_or(&mut self.outbox, |tls_session| &mut tls_session.outbox)
    }

    /// Returns the number of queued bytes that the socket has not accepted yet.
    #[inline]
    pub(super) fn waiting_bytes(&self) -> usize {
        self.outbox.waiting_bytes()
            + self.tls_session.as_ref().map_or(0, |tls_session| tls_session.outbox.waiting_bytes())
    }

    /// Whether `pump` would start a send that may not be delayed.
    pub(super) fn has_unsent(&self) -> bool {
        !self.is_sending && self.waiting_bytes() > 0 && !self.send_delay.is_allowed
    }

    pub(super) fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    pub(super) fn is_open(&self) -> bool {
        self.state == StreamState::Open
    }

    /// Whether the stream has ended and has nothing in flight, so it can be dropped.
    pub(super) fn is_finished(&self) -> bool {
        self.state == StreamState::Ended && !self.has_operations()
    }

    /// Whether the ring or the handshake thread works on the stream. If not, another thread can continue it.
    pub(super) fn has_operations(&self) -> bool {
        self.is_receiving || self.is_sending || self.is_handshake_offloaded
    }

    /// Ends the receive in flight without losing data. The next `pump` starts another one.
    pub(super) fn cancel_receive(&mut self, ring: &mut Ring) {
        self.receive.take_if(|key| cancel(*key, ring));
    }

    /// Returns the time by which `pump` must be called again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.state {
            StreamState::Draining { earliest, latest } => Some(if self.outbox.is_empty() { earliest } else { latest }),
            StreamState::Open => self.send_delay.deadline(),
            StreamState::Ended => None,
        }
    }

    /// Ends the connection. Nothing is received from now on.
    pub(super) fn end(&mut self, now: Instant, how: Closing, ring: &mut Ring) {
        let is_finished = match how {
            Closing::AtOnce => true,
            Closing::Drained => self.outbox.is_empty() && self.tls_session.is_none(),
            Closing::Lingering => false,
        };
        match self.state {
            StreamState::Open if !is_finished => {
                let earliest = if how == Closing::Lingering { now + LINGER } else { now };
                self.state = StreamState::Draining { earliest, latest: now + DRAIN_TIMEOUT };
            }
            StreamState::Open | StreamState::Draining { .. } => self.shut_down(ring),
            StreamState::Ended => {}
        }
    }

    /// Whether the stream only waits for data, so `pump` has nothing to do.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.is_open()
            && self.is_receiving
            && self.outbox.is_empty()
            && !self.tls_session.as_ref().is_some_and(|tls_session| tls_session.has_output())
    }

    /// Starts a send and a receive if possible, and is cheap otherwise. Nothing starts while the ring is full; the
    /// completion that frees a slot triggers another pass.
    ///
    /// # Errors
    /// The ring rejects the operation or encryption fails, so the connection is unusable.
    pub(super) fn pump(
        &mut self,
        now: Instant,
        may_receive: bool,
        tags: (Tag, Tag),
        ring: &mut Ring,
    ) -> Result<(), PumpError> {
        let ready_bytes = if self.is_open() && !self.is_sending { self.waiting_bytes() } else { 0 };
        let is_held = self.send_delay.holds(now, ready_bytes);
        if let Some(tls_session) = self.tls_session.as_mut().filter(|_| self.state != StreamState::Ended && !is_held) {
            tls_session.encrypt(&mut self.outbox, self.inbox.pool(), self.state != StreamState::Open)?;
        }
        if let StreamState::Draining { earliest, latest } = self.state
            && (self.outbox.is_empty() && earliest <= now || latest <= now)
        {
            self.shut_down(ring);
        }
        if self.state == StreamState::Ended {
            return Ok(());
        }
        if !self.is_sending
            && !is_held
            && !self.outbox.is_empty()
            && !ring.is_full()
            && let Some(pieces) = self.outbox.take_batch()
        {
            let socket = self.descriptor.clone();
            let tag = tags.1.encode();
            let pushed = match self.may_be_quiet(now, pieces.len()) && may_receive {
                true => ring.send_quietly(socket, pieces, tag),
                false => ring.push_tagged(Operation::SendMsg { socket, pieces }, tag),
            };
            pushed.map_err(|refused| refused.reason)?;
            self.is_sending = true;
        }
        if !self.is_receiving
            && !self.is_handshake_offloaded
            && may_receive
            && self.state == StreamState::Open
            && !ring.is_full()
        {
            let operation = self.inbox.receive(self.descriptor.clone());
            self.receive = Some(ring.push_tagged(operation, tags.0.encode()).map_err(|refused| refused.reason)?);
            self.is_receiving = true;
        }
        Ok(())
    }

    /// Whether the send that starts now can be quiet. It must be short and closely follow another short one. After a
    /// long send the socket may be full, and for an isolated send the timer costs more than it saves.
    fn may_be_quiet(&mut self, now: Instant, bytes: usize) -> bool {
        let is_short = bytes <= QUIET_BYTES_MAX && bytes == self.waiting_bytes();
        let before = std::mem::replace(&mut self.short_send_at, is_short.then_some(now));
        is_short && before.is_some_and(|at| now < at + QUIET_CHECK_INTERVAL) && self.is_open() && !self.is_awaited
    }

    /// Handles a completed receive: appends its data to `out`, and returns an error if the stream has ended. Data is
    /// discarded after `end`.
    pub(super) fn on_received(
        &mut self,
        completion: Completion,
        handshakes: &mut HandshakeThread,
        out: &mut Vec<Bytes>,
    ) -> Result<(), ReceiveEnd> {
        self.is_receiving = false;
        self.receive = None;
        let result = match completion.result {
            Ok(Outcome::Transferred(0)) => Err(ReceiveEnd::Closed),
            // A receive ends with its first bytes, so a cancelled one has taken none.
            Ok(_) | Err(RingError::Cancelled { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
        if !self.is_open() {
            return Ok(());
        }
        self.take_received(completion.operation, out)?;
        let result = result.and_then(|()| self.receive_more(out));
        self.inbox.grow_to_fit(out.iter().map(Bytes::len).sum());
        if !out.is_empty() && self.tls_session.as_ref().is_some_and(|tls_session| tls_session.is_handshaking()) {
            let received = std::mem::take(out).concat();
            let queue = handshakes.queue().map_err(ReceiveEnd::Tls)?;
            let tls_session = self.tls_session.take().expect("the stream has a TLS session");
            let job = (Tag::decode(completion.tag), tls_session, received);
            queue.send(job).expect("the handshake thread does not panic");
            self.is_handshake_offloaded = true;
        }
        result
    }

    /// Appends the data of one receive to `out`. After a TLS handshake, it is decrypted first.
    fn take_received(&mut self, operation: Operation, out: &mut Vec<Bytes>) -> Result<(), ReceiveEnd> {
        let Some(tls_session) = self.tls_session.as_mut().filter(|tls_session| !tls_session.is_handshaking()) else {
            self.inbox.on_received(operation, out);
            return Ok(());
        };
        let decrypted = match (self.inbox.on_ciphertext(operation), &mut self.plaintext) {
            ([], _) => Ok(()),
            (received, None) => tls_session.decrypt(received).map(|plain| out.push(plain)),
            (received, Some(plaintext)) => {
                plaintext.reserve(received.len());
                let decrypted = tls_session.decrypt_each(received, |part| plaintext.append(part, out));
                plaintext.flush(out);
                decrypted
            }
        };
        decrypted.map_err(ReceiveEnd::Tls)
    }

    /// Like `on_received`, for data that the handshake thread has processed.
    pub(super) fn on_handshake_result(
        &mut self,
        handshake: HandshakeResult,
        out: &mut Vec<Bytes>,
    ) -> Result<(), ReceiveEnd> {
        (self.tls_session, self.is_handshake_offloaded) = (Some(handshake.tunnel), false);
        if self.is_open() {
            let plain = handshake.plain.map_err(ReceiveEnd::Tls)?;
            match &mut self.plaintext {
                Some(plaintext) => {
                    plaintext.append(&plain, out);
                    plaintext.flush(out);
                }
                None => out.push(plain),
            }
        }
        Ok(())
    }

    /// Synchronously receives frames that have arrived in the meantime, as long as each receive fills its buffers.
    /// Receiving a single frame here is cheaper than another pass of the loop.
    fn receive_more(&mut self, out: &mut Vec<Bytes>) -> Result<(), ReceiveEnd> {
        let mut left = CHUNK_BYTES.saturating_sub(out.iter().map(Bytes::len).sum());
        while left >= MORE_BYTES_MIN && self.inbox.was_filled() {
            let mut operation = self.inbox.receive(self.descriptor.clone());
            if let Operation::Recv { len, .. } = &mut operation {
                *len = left;
            }
            let result = receive_now(&mut operation).transpose();
            self.take_received(operation, out)?;
            let count = result?.unwrap_or(0);
            left = left.saturating_sub(count.max(MORE_BYTES_MIN));
        }
        Ok(())
    }

    /// Handles a completed send. Returns the total number of bytes sent, before encryption.
    pub(super) fn on_sent<'a>(&mut self, completion: &'a Completion) -> Result<u64, &'a RingError> {
        self.is_sending = false;
        let total = self.outbox.on_sent();
        match &completion.result {
            Ok(_) => Ok(self.tls_session.as_mut().map_or(total, |tls_session| tls_session.on_sent(total))),
            Err(error) => Err(error),
        }
    }

    fn shut_down(&mut self, ring: &mut Ring) {
        self.state = StreamState::Ended;
        self.outbox.clear();
        self.tls_session.iter_mut().for_each(|tls_session| tls_session.outbox.clear());
        // The shutdown wakes the operations in flight. It never blocks, so it is done synchronously if the ring is
        // full.
        let operation = Operation::Shutdown { socket: self.descriptor.clone(), how: Shutdown::Both };
        if ring.push_tagged(operation, Tag::Ignored.encode()).is_err()
            && let Err(error) = tcp::shut_down(&self.descriptor)
        {
            tracing::warn!(%error, "a socket could not be shut down");
        }
    }
}

/// Submits an accept on a listener. With `after_pause`, submits a pause instead, for an error that would recur immediately,
/// such as running out of descriptors. Either completes with `tag`. Returns `None` if the ring is full, and the caller
/// must retry.
#[must_use]
pub(super) fn accept(listener: &Descriptor, after_pause: bool, tag: Tag, ring: &mut Ring) -> Option<OpKey> {
    let operation = match after_pause {
        false => Operation::Accept { listener: listener.clone() },
        true => Operation::Timeout { after: ACCEPT_PAUSE },
    };
    ring.push_tagged(operation, tag.encode()).ok()
}

/// Requests the cancellation of an operation. Returns false if the ring is full, and the caller must retry.
#[must_use]
pub(super) fn cancel(key: OpKey, ring: &mut Ring) -> bool {
    ring.push_tagged(Operation::Cancel { key }, Tag::Ignored.encode()).is_ok()
}

#[cfg(test)]
mod tests {
    use shimai_io::buffer::BufferPool;
    use shimai_io::unix;

    use super::*;
    use crate::framing::Framing;

    #[test]
    fn send_is_quiet_only_if_short_unawaited_and_soon_after_another() {
        let (near, _far) = unix::pair().unwrap();
        let mut stream = Stream::new(near.into(), Inbox::new(&BufferPool::new(), Framing::Opaque));
        let mut ring = Ring::new(8).unwrap();
        let mut now = Instant::default();
        let mut is_quiet = |bytes, after, is_awaited| {
            (now, stream.is_awaited) = (now + after, is_awaited);
            stream.outbox().push(vec![0; bytes].into());
            stream.pump(now, true, (Tag::Ignored, Tag::Ignored), &mut ring).unwrap();
            let is_quiet = ring.has_quiet_sends();
            let mut completions = Vec::new();
            ring.submit_and_wait(Some(Duration::ZERO)).unwrap();
            ring.completions(&mut completions);
            stream.on_sent(&completions[0]).unwrap();
            is_quiet
        };
        let sizes = [16, 16, QUIET_BYTES_MAX + 1, 16, 16];
        assert_eq!(sizes.map(|bytes| is_quiet(bytes, Duration::ZERO, false)), [false, true, false, false, true]);
        assert!(!is_quiet(16, QUIET_CHECK_INTERVAL, false) && !is_quiet(16, Duration::ZERO, true));
    }

    #[test]
    fn delayed_data_is_sent_at_its_deadline_or_when_it_may_no_longer_wait() {
        let causes: [fn(&mut Stream, &mut Instant, &mut Ring); 3] = [
            |stream, now, _| *now = stream.deadline().unwrap(),
            |stream, _, _| stream.send_delay.is_allowed = false,
            |stream, now, ring| stream.end(*now, Closing::Drained, ring),
        ];
        for cause in causes {
            let (near, _far) = unix::pair().unwrap();
            let mut stream = Stream::new(near.into(), Inbox::new(&BufferPool::new(), Framing::Opaque));
            let mut ring = Ring::new(8).unwrap();
            let mut now = Instant::default();
            let mut completions = Vec::new();
            stream.send_delay.is_allowed = true;
            for _ in 0..2 {
                stream.outbox().push(vec![0; 16].into());
                stream.pump(now, false, (Tag::Ignored, Tag::Ignored), &mut ring).unwrap();
                assert!(!stream.is_sending && !stream.has_unsent());
            }
            cause(&mut stream, &mut now, &mut ring);
            stream.pump(now, false, (Tag::Ignored, Tag::Ignored), &mut ring).unwrap();
            assert!(stream.is_sending);
            while completions.is_empty() {
                ring.submit_and_wait(None).unwrap();
                ring.completions(&mut completions);
            }
            assert_eq!(stream.on_sent(&completions[0]).unwrap(), 32);
        }
    }
}
