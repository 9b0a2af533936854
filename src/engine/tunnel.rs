//! TLS around one client's bytes, between its session and its socket.
//!
//! Invariants: plain text comes out only after the handshake, and so after the client's certificate was judged; what is to be sent is
//! encrypted a batch at a time, as the socket takes it, so that a long reply does not hold up the loop.

use std::io::{self, BufRead, Write};
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use rustls::{ServerConfig, ServerConnection};

use super::outbox::Outbox;
use super::stream::DRAIN_PATIENCE;
use crate::model::time::Instant;

/// Bytes that are encrypted ahead of the socket: the batch that is being sent, and the next.
const AHEAD_BYTES: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Tunnel {
    connection: ServerConnection,
    /// What is not encrypted yet.
    pub(super) outbox: Outbox,
    /// The client has said that nothing more comes.
    pub(super) has_heard_all: bool,
    /// Once it closes: when what is not encrypted yet is given up.
    pub(super) close_by: Option<Instant>,
}

impl Tunnel {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        let mut connection = ServerConnection::new(config)?;
        // It is emptied after each batch.
        connection.set_buffer_limit(None);
        Ok(Self { connection, outbox: Outbox::default(), has_heard_all: false, close_by: None })
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// The plain text that received bytes complete. After an error all that is left to do is `close`, which tells the client why.
    pub(super) fn decrypt(&mut self, mut received: &[u8]) -> io::Result<Bytes> {
        let mut plain = Vec::with_capacity(received.len());
        while !received.is_empty() && self.connection.read_tls(&mut received)? > 0 {
            self.has_heard_all = self.connection.process_new_packets().map_err(io::Error::other)?.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(part @ [_, ..]) = reader.fill_buf() {
                plain.extend_from_slice(part);
                let bytes = part.len();
                reader.consume(bytes);
            }
        }
        // Records may be mostly padding, and what is kept is counted by its length.
        Ok(plain.into_boxed_slice().into())
    }

    /// Moves on what the socket will soon have room for, and what the handshake has to say.
    pub(super) fn encrypt(&mut self, socket: &mut Outbox) -> io::Result<()> {
        loop {
            self.move_records(socket)?;
            let has_room = socket.waiting_bytes() < AHEAD_BYTES;
            let Some(batch) = has_room.then(|| self.outbox.take_batch()).flatten() else { return Ok(()) };
            self.outbox.on_sent();
            // In one piece, or each header would be a record of its own.
            self.connection.writer().write_all(&batch.concat())?;
        }
    }

    /// As `encrypt`, and says that this is the end when nothing is left; false: not yet.
    pub(super) fn close(&mut self, now: Instant, socket: &mut Outbox) -> io::Result<bool> {
        self.encrypt(socket)?;
        if self.outbox.is_empty() {
            self.connection.send_close_notify();
            return self.move_records(socket).map(|()| true);
        }
        let is_late = *self.close_by.get_or_insert(now + DRAIN_PATIENCE) <= now;
        if is_late { Err(io::ErrorKind::TimedOut.into()) } else { Ok(false) }
    }

    /// Whether the client has shown a certificate that is valid for this name.
    pub(super) fn is_from(&self, name: &ServerName<'_>) -> bool {
        let own = self.connection.peer_certificates().and_then(<[_]>::first);
        own.is_some_and(|own| ParsedCertificate::try_from(own).and_then(|own| verify_server_name(&own, name)).is_ok())
    }

    fn move_records(&mut self, socket: &mut Outbox) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut socket.tail().writer())?;
        }
        Ok(())
    }
}
