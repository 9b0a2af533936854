//! TLS around the bytes of one stream, a client's or a peer's.
//!
//! Invariants: plain text comes out only after the handshake, and so after the other's certificate was judged; what is to be sent is
//! encrypted a batch at a time, as the socket takes it, so that a long reply does not hold up the loop.

use std::collections::VecDeque;
use std::io::{self, BufRead, Write};

use bytes::{BufMut, Bytes};
use rustls::Connection;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::outbox::Outbox;

/// Bytes that are encrypted ahead of the socket: the batch that is being sent, and the next.
const AHEAD_BYTES: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Tunnel {
    connection: Connection,
    /// What is not encrypted yet.
    pub(super) outbox: Outbox,
    /// The other end has said that nothing more comes.
    pub(super) has_heard_all: bool,
    /// For each batch that has not left: where it ends among the socket's bytes, and in the plain text.
    ends: VecDeque<(u64, u64)>,
    plain_sent: u64,
}

/// Whether a certificate, which a handshake has verified, is valid for this name.
pub(super) fn is_valid_for(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, name)).is_ok()
}

impl Tunnel {
    pub(super) fn new(mut connection: Connection) -> Self {
        // It is emptied after each batch.
        connection.set_buffer_limit(None);
        Self { connection, outbox: Outbox::default(), has_heard_all: false, ends: VecDeque::new(), plain_sent: 0 }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// The plain text that received bytes complete. After an error all that is left to do is to close, which tells the other end why.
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
    /// If that is all that there will be, says so behind it.
    pub(super) fn encrypt(&mut self, socket: &mut Outbox, is_last: bool) -> io::Result<()> {
        while socket.waiting_bytes() < AHEAD_BYTES
            && let Some(batch) = self.outbox.take_batch()
        {
            // In one piece, or each header would be a record of its own.
            self.connection.writer().write_all(&batch.concat())?;
            self.move_records(socket)?;
            self.ends.push_back((socket.total(), self.outbox.on_sent()));
        }
        if is_last && self.outbox.is_empty() {
            self.connection.send_close_notify();
        }
        self.move_records(socket)
    }

    /// How much plain text has left with so many bytes of the socket's.
    pub(super) fn on_sent(&mut self, total: u64) -> u64 {
        let left = self.ends.partition_point(|(end, _)| *end <= total);
        self.plain_sent = self.ends.drain(..left).next_back().map_or(self.plain_sent, |(_, plain)| plain);
        self.plain_sent
    }

    /// Whether the other end has shown a certificate that is valid for this name.
    pub(super) fn is_from(&self, name: &ServerName<'_>) -> bool {
        self.certificate().is_some_and(|certificate| is_valid_for(certificate, name))
    }

    /// The certificate that the other end has shown.
    pub(super) fn certificate(&self) -> Option<&CertificateDer<'static>> {
        self.connection.peer_certificates()?.first()
    }

    fn move_records(&mut self, socket: &mut Outbox) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut socket.tail().writer())?;
        }
        Ok(())
    }
}
