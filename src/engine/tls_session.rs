//! TLS for one stream, to an NBD client or a peer.
//!
//! Invariants: plaintext is returned only after the handshake, and so after the other end's certificate was verified.
//! Outgoing data is encrypted one batch at a time, as the socket accepts it, so a long reply does not block the loop.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::{self, BufRead, IoSlice, Write};

use bytes::{BufMut, Bytes};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Connection};
use sha2::{Digest, Sha256};
use shimai_io::buffer::{BufferPool, CHUNK_BYTES};

use super::outbox::Outbox;

/// The amount of data that is encrypted ahead of the socket. It stays in the CPU's cache until it is sent, and the other
/// end decrypts it while the rest of a long payload is encrypted.
const ENCRYPT_AHEAD_BYTES: usize = 384 << 10;

/// The most plaintext in one TLS record, and the most that the supported cipher suites add to it.
const RECORD_BYTES: usize = 16 << 10;
const RECORD_OVERHEAD_BYTES: usize = 29;

/// The most pieces in one record: enough to fill it with 4 KiB payloads and their headers.
const RECORD_PIECES_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct TlsSession {
    connection: Connection,
    began_at: UnixTime,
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

/// The SHA-256 of a certificate in hexadecimal, by which the cluster log identifies members and clients.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> String {
    hex::encode(Sha256::digest(&certificate[..]))
}

impl TlsSession {
    pub(super) fn new(mut connection: Connection) -> Self {
        // No limit is needed, because the buffer is emptied after each record.
        connection.set_buffer_limit(None);
        Self {
            connection,
            began_at: UnixTime::now(),
            outbox: Outbox::default(),
            has_received_close: false,
            batch_ends: VecDeque::new(),
            plain_sent: 0,
        }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether `encrypt` has data or a message of the protocol to send.
    #[inline]
    pub(super) fn has_output(&self) -> bool {
        !self.outbox.is_empty() || self.connection.wants_write()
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
    pub(super) fn encrypt(&mut self, socket: &mut Outbox, pool: &BufferPool, is_last: bool) -> io::Result<()> {
        while !self.outbox.is_empty() && socket.waiting_bytes() < ENCRYPT_AHEAD_BYTES {
            if self.outbox.waiting_bytes() > RECORD_BYTES {
                socket.push(self.encrypt_batch(pool)?);
            } else {
                self.encrypt_record()?;
            }
            self.move_records(socket)?;
            self.batch_ends.push_back((socket.total(), self.outbox.sent_total()));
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

    /// Whether `verifier` has revoked the other end's certificate, or no longer trusts its authority. Expiry ends no connection.
    pub(super) fn is_revoked_by(&self, verifier: &dyn ClientCertVerifier) -> bool {
        use CertificateError::{BadSignature, Revoked, UnknownIssuer};
        let Some([own, intermediates @ ..]) = self.connection.peer_certificates() else { return false };
        let result = verifier.verify_client_cert(own, intermediates, self.began_at);
        // The signature is bad if a new authority has the name of the old one.
        matches!(result, Err(rustls::Error::InvalidCertificate(Revoked | UnknownIssuer | BadSignature)))
    }

    /// Encrypts as many records as fit into a pooled buffer. rustls allocates a buffer for each record. Taking each
    /// record before the next is encrypted lets it reuse that memory, which is then in the CPU's cache.
    fn encrypt_batch(&mut self, pool: &BufferPool) -> io::Result<Bytes> {
        let bytes = self.outbox.waiting_bytes();
        let mut buffer = pool.take(CHUNK_BYTES.min(bytes + bytes.div_ceil(RECORD_BYTES) * RECORD_OVERHEAD_BYTES));
        let mut free = &mut buffer[..];
        while !self.outbox.is_empty()
            && free.len() >= self.outbox.waiting_bytes().min(RECORD_BYTES) + RECORD_OVERHEAD_BYTES
        {
            self.encrypt_record()?;
            // If a key update takes the room, the rest stays with rustls for `move_records`.
            self.connection.write_tls(&mut free)?;
        }
        let unused = free.len();
        let used = buffer.len() - unused;
        buffer.resize(used);
        Ok(buffer.freeze())
    }

    /// Passes the plaintext of one record to rustls in one call, or each header would become a separate record.
    fn encrypt_record(&mut self) -> io::Result<()> {
        let mut slices = [IoSlice::new(&[]); RECORD_PIECES_MAX];
        let count = self.outbox.peek(&mut slices, RECORD_BYTES);
        let written = self.connection.writer().write_vectored(&slices[..count])?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        self.outbox.consume(written);
        Ok(())
    }

    fn move_records(&mut self, socket: &mut Outbox) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(&mut socket.tail().writer())?;
        }
        Ok(())
    }
}
