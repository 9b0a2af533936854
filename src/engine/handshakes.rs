//! A thread for TLS handshakes, begun with the first. Signatures take as long as hundreds of requests, and anybody may ask for one.
//!
//! Invariant: a connection has one job here at a time, and lives until that is back.

use std::io;
use std::sync::mpsc;

use bytes::Bytes;

use super::tag::Tag;
use super::tunnel::Tunnel;
use crate::io::ring::{Operation, Ring};
use crate::io::wake::Mailbox;

/// A tunnel that has been given what was received.
#[derive(Debug)]
pub(super) struct Shaken {
    /// Of that receive.
    pub(super) tag: Tag,
    pub(super) tunnel: Box<Tunnel>,
    /// What has followed the handshake.
    pub(super) plain: io::Result<Bytes>,
}

type Job = (Tag, Box<Tunnel>, Vec<u8>);

/// The thread ends when this is dropped.
#[derive(Debug, Default)]
pub(super) struct Handshakes {
    thread: Option<(mpsc::Sender<Job>, Mailbox<Shaken>)>,
    is_polling: bool,
}

impl Handshakes {
    /// Where jobs go.
    pub(super) fn queue(&mut self) -> io::Result<&mpsc::Sender<Job>> {
        let thread = self.thread.take().map_or_else(start, Ok)?;
        Ok(&self.thread.insert(thread).0)
    }

    /// Waits for answers, if the ring has room; else the next pass will.
    pub(super) fn poll(&mut self, ring: &mut Ring) {
        if let Some((_, answers)) = self.thread.as_ref().filter(|_| !self.is_polling) {
            let descriptor = answers.waker().descriptor().clone();
            let operation = Operation::PollAdd { descriptor, events: u32::from(libc::POLLIN.cast_unsigned()) };
            self.is_polling = ring.push_tagged(operation, Tag::Handshakes.encode()).is_ok();
        }
    }

    /// The poll has ended.
    pub(super) fn take(&mut self) -> Vec<Shaken> {
        self.is_polling = false;
        let mut shaken = Vec::new();
        self.thread.iter().for_each(|(_, answers)| _ = answers.drain(&mut shaken));
        shaken
    }
}

fn start() -> io::Result<(mpsc::Sender<Job>, Mailbox<Shaken>)> {
    let (jobs, queue) = mpsc::channel::<Job>();
    // Connections are limited, and so their answers are.
    let answers = Mailbox::new(usize::MAX)?;
    let theirs = answers.clone();
    std::thread::Builder::new().name("handshakes".into()).spawn(move || {
        for (tag, mut tunnel, received) in queue {
            let plain = tunnel.decrypt(&received);
            let _ = theirs.post(Shaken { tag, tunnel, plain });
        }
    })?;
    Ok((jobs, answers))
}
