//! A thread for TLS handshakes. Signatures take as long as hundreds of requests, and anybody may ask for one.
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
    pub(super) connection: u64,
    pub(super) tunnel: Box<Tunnel>,
    /// What has followed the handshake.
    pub(super) plain: io::Result<Bytes>,
}

#[derive(Debug)]
pub(super) struct Handshakes {
    jobs: mpsc::Sender<(u64, Box<Tunnel>, Vec<u8>)>,
    answers: Mailbox<Shaken>,
    is_polling: bool,
}

impl Handshakes {
    /// The thread ends when this is dropped.
    pub(super) fn start() -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        // Connections are limited, and so their answers are.
        let handshakes = Self { jobs, answers: Mailbox::new(usize::MAX)?, is_polling: false };
        let answers = handshakes.answers.clone();
        std::thread::Builder::new().name("handshakes".into()).spawn(move || {
            for (connection, mut tunnel, received) in queue {
                let plain = tunnel.decrypt(&received);
                let _ = answers.post(Shaken { connection, tunnel, plain });
            }
        })?;
        Ok(handshakes)
    }

    pub(super) fn submit(&self, connection: u64, tunnel: Box<Tunnel>, received: Vec<u8>) {
        self.jobs.send((connection, tunnel, received)).expect("the thread lives as long as its queue");
    }

    /// Waits for answers, if the ring has room; else the next pass will.
    pub(super) fn poll(&mut self, tag: Tag, ring: &mut Ring) {
        if !self.is_polling {
            let descriptor = self.answers.waker().descriptor().clone();
            let operation = Operation::PollAdd { descriptor, events: u32::from(libc::POLLIN.cast_unsigned()) };
            self.is_polling = ring.push_tagged(operation, tag.encode()).is_ok();
        }
    }

    /// The poll has ended.
    pub(super) fn take(&mut self) -> Vec<Shaken> {
        self.is_polling = false;
        let mut shaken = Vec::new();
        self.answers.drain(&mut shaken);
        shaken
    }
}
