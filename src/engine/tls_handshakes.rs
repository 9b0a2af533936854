//! A thread for TLS handshakes, started on first use. A signature takes as long as hundreds of requests, and any
//! unauthenticated client can trigger one.
//!
//! Invariant: a connection has at most one job here, and stays alive until that job returns.

use std::io;
use std::sync::mpsc;

use bytes::Bytes;
use shimai_io::ring::{Operation, Ring};
use shimai_io::wake::Mailbox;

use super::tag::Tag;
use super::tls_session::TlsSession;

/// The result of a handshake job: the TLS session after it has processed the received bytes.
#[derive(Debug)]
pub(super) struct HandshakeResult {
    /// The tag of the receive that delivered the bytes.
    pub(super) tag: Tag,
    pub(super) tunnel: Box<TlsSession>,
    /// The decrypted data that followed the handshake, or the TLS error.
    pub(super) plain: io::Result<Bytes>,
}

type Job = (Tag, Box<TlsSession>, Vec<u8>);

/// The handle of the handshake thread. The thread exits when this is dropped.
#[derive(Debug, Default)]
pub(super) struct HandshakeThread {
    thread: Option<(mpsc::Sender<Job>, Mailbox<HandshakeResult>)>,
    is_polling: bool,
}

impl HandshakeThread {
    /// Returns the job queue, and starts the thread if necessary.
    pub(super) fn queue(&mut self) -> io::Result<&mpsc::Sender<Job>> {
        let thread = self.thread.take().map_or_else(start, Ok)?;
        Ok(&self.thread.insert(thread).0)
    }

    /// Submits a poll for finished jobs. If the ring is full, the next pass tries again.
    pub(super) fn poll(&mut self, ring: &mut Ring) {
        if let Some((_, results)) = self.thread.as_ref().filter(|_| !self.is_polling) {
            let descriptor = results.waker().descriptor().clone();
            let operation = Operation::PollAdd { descriptor, events: u32::from(libc::POLLIN.cast_unsigned()) };
            self.is_polling = ring.push_tagged(operation, Tag::Handshakes.encode()).is_ok();
        }
    }

    /// Returns the finished jobs. Call this when the poll has completed.
    pub(super) fn take(&mut self) -> Vec<HandshakeResult> {
        self.is_polling = false;
        let mut result = Vec::new();
        self.thread.iter().for_each(|(_, results)| _ = results.drain(&mut result));
        result
    }
}

fn start() -> io::Result<(mpsc::Sender<Job>, Mailbox<HandshakeResult>)> {
    let (jobs, queue) = mpsc::channel::<Job>();
    // The number of connections is limited, which bounds the number of results.
    let results = Mailbox::new(usize::MAX)?;
    let theirs = results.clone();
    std::thread::Builder::new().name("handshakes".into()).spawn(move || {
        for (tag, mut tunnel, received) in queue {
            let plain = tunnel.decrypt(&received);
            let _ = theirs.post(HandshakeResult { tag, tunnel, plain });
        }
    })?;
    Ok((jobs, results))
}
