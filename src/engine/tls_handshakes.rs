//! A thread for TLS handshakes, which runs only while there are some. A signature takes as long as hundreds of requests,
//! and any unauthenticated client can trigger one.
//!
//! Invariant: a connection has at most one job here, and stays alive until that job returns.

use std::io;
use std::sync::mpsc;

use bytes::Bytes;
use shimai_io::on_demand::{OnDemandThread, Queue, Worker};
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

/// Lets a session process received bytes, and posts the result.
pub(super) struct HandshakeWorker(Mailbox<HandshakeResult>);

impl Worker for HandshakeWorker {
    type Job = (Tag, Box<TlsSession>, Vec<u8>);

    fn on_job(&mut self, (tag, mut tunnel, received): Self::Job, _: &mpsc::Receiver<Self::Job>) {
        let plain = tunnel.decrypt(&received);
        let _ = self.0.post(HandshakeResult { tag, tunnel, plain });
    }
}

/// The handle of the handshake thread. The thread exits when this is dropped.
#[derive(Debug, Default)]
pub(super) struct HandshakeThread {
    /// `None` until the first job, so that a resource without TLS has no descriptor for the results.
    thread: Option<(OnDemandThread<HandshakeWorker>, Mailbox<HandshakeResult>)>,
    is_polling: bool,
}

impl HandshakeThread {
    /// Returns the job queue, and starts the thread if necessary.
    pub(super) fn queue(&mut self) -> io::Result<Queue<'_, HandshakeWorker>> {
        let thread = self.thread.take().map_or_else(create, Ok)?;
        self.thread.insert(thread).0.queue()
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

fn create() -> io::Result<(OnDemandThread<HandshakeWorker>, Mailbox<HandshakeResult>)> {
    // The number of connections is limited, which bounds the number of results.
    let results = Mailbox::new(usize::MAX)?;
    Ok((OnDemandThread::new("handshakes".to_owned(), HandshakeWorker(results.clone())), results))
}
