//! TLS for one stream, to an NBD client or a peer.
//!
//! Invariants: plaintext is returned only after the handshake, and so after the other end's certificate was verified.
//! Outgoing data is encrypted one batch at a time, as the socket accepts it, so a long reply does not block the loop.

use std::collections::VecDeque;
use std::io::{self, BufRead, IoSlice, Write};

use bytes::{BufMut, Bytes};
use rustls::Connection;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;

use super::outbox::Outbox;

/// The amount of data that is encrypted ahead of the socket: the batch in flight and the next one.
const ENCRYPT_AHEAD_BYTES: usize = 2 << 20;

/// The most plaintext in one TLS record, and the most that the supported cipher suites add to it.
const RECORD_BYTES: usize = 16 << 10;
const RECORD_OVERHEAD_BYTES: usize = 29;

#[derive(Debug)]
pub(super) struct TlsSession {
    connection: Connection,
    /// The outgoing data that is not encrypted yet.
    pub(super) outbox: Outbox,
    /// Whether the other end has sent `close_notify`.
    pub(super) has_received_close: bool,
    /// For each unsent batch, its end offset in the encrypted stream and in the plaintext.
    batch_ends: VecDeque<(u64, u64)>,
    plain_sent: u64,
}

/// Whether a certificate, which a handshake has verified, is valid for this name.
pub(super) fn is_valid_for(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate).and_then(|parsed| verify_server_name(&parsed, name)).is_ok()
}

impl TlsSession {
    pub(super) fn new(mut connection: Connection) -> Self {
        // No limit is needed, because the buffer is emptied after each batch.
        connection.set_buffer_limit(None);
        Self {
            connection,
            outbox: Outbox::default(),
            has_received_close: false,
            batch_ends: VecDeque::new(),
            plain_sent: 0,
        }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Decrypts received bytes, and returns the plaintext of the complete records. After an error the stream must be
    /// closed, which sends the TLS alert.
    pub(super) fn decrypt(&mut self, received: &[u8]) -> io::Result<Bytes> {
        let mut plain = Vec::with_capacity(received.len());
        self.decrypt_each(received, |part| plain.extend_from_slice(part))?;
        // Shrink the buffer, because records may be mostly padding and memory is accounted by length.
        Ok(plain.into_boxed_slice().into())
    }

    /// Like `decrypt`, but passes the plaintext to `take`, one record at a time.
    pub(super) fn decrypt_each(&mut self, mut received: &[u8], mut take: impl FnMut(&[u8])) -> io::Result<()> {
        while !received.is_empty() && self.connection.read_tls(&mut received)? > 0 {
            self.has_received_close =
                self.connection.process_new_packets().map_err(io::Error::other)?.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(part @ [_, ..]) = reader.fill_buf() {
                take(part);
                let bytes = part.len();
                reader.consume(bytes);
            }
        }
        Ok(())
    }

    /// Encrypts queued data into `socket`, up to `ENCRYPT_AHEAD_BYTES`, along with any handshake messages. With `is_last`,
    /// sends `close_notify` after the final data.
    pub(super) fn encrypt(&mut self, socket: &mut Outbox, is_last: bool) -> io::Result<()> {
        while socket.waiting_bytes() < ENCRYPT_AHEAD_BYTES
            && let Some(batch) = self.outbox.take_batch()
        {
            // Write the batch in one call, or each header would become a separate TLS record.
            let pieces: Vec<IoSlice<'_>> = batch.iter().map(|piece| IoSlice::new(piece)).collect();
            let bytes: usize = batch.iter().map(Bytes::len).sum();
            if self.connection.writer().write_vectored(&pieces)? < bytes {
                return Err(io::ErrorKind::WriteZero.into());
            }
            // A buffer that grows record by record is copied several times.
            socket.tail().reserve(bytes + bytes.div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES);
            self.move_records(socket)?;
            self.batch_ends.push_back((socket.total(), self.outbox.on_sent()));
        }
        if is_last && self.outbox.is_empty() {
            self.connection.send_close_notify();
        }
        self.move_records(socket)
    }

    /// Converts the total of encrypted bytes sent into the total of plaintext bytes sent.
    pub(super) fn on_sent(&mut self, total: u64) -> u64 {
        let left = self.batch_ends.partition_point(|(end, _)| *end <= total);
        self.plain_sent = self.batch_ends.drain(..left).next_back().map_or(self.plain_sent, |(_, plain)| plain);
        self.plain_sent
    }

    /// Whether the other end has presented a certificate that is valid for this name.
    pub(super) fn has_certificate_for(&self, name: &ServerName<'_>) -> bool {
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
