//! TLS for an NBD client. A thread relays between the server and a local socket, because the kernel's NBD driver needs plain text.
//!
//! ```text
//!   client or kernel ◀─ unix socket ─▶ relay thread ◀─ TLS ─▶ server
//! ```
//!
//! Invariant: when either connection ends, the relay closes the other one. It never reconnects.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use shimai_nbd::wire::{Greeting, OptionHeader, OptionKind, OptionReplyHeader, OptionReplyKind};

use crate::pem;

/// The files of a client's directory, named as QEMU and libnbd expect them.
pub const AUTHORITIES: &str = "ca-cert.pem";
pub const CERTIFICATE: &str = "client-cert.pem";
pub const KEY: &str = "client-key.pem";

/// The amount of plain text that the relay encrypts at once.
const RELAY_BYTES: usize = 128 << 10;

/// Loads a client's directory. Without a client certificate, the client presents none.
pub(super) fn read_config(directory: &Path) -> anyhow::Result<Arc<ClientConfig>> {
    let unusable = |name: &str| format!("cannot use {} for TLS", directory.join(name).display());
    let certificates = |name: &str| -> anyhow::Result<Vec<CertificateDer<'static>>> {
        pem::sections(&directory.join(name)).with_context(|| unusable(name))
    };
    let mut roots = RootCertStore::empty();
    for authority in certificates(AUTHORITIES)? {
        roots.add(authority).with_context(|| unusable(AUTHORITIES))?;
    }
    #[expect(deprecated, reason = "no post-quantum key exchange; see docs/reference/nbd.md")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&rustls::version::TLS13])?;
    let builder = builder.with_root_certificates(roots);
    if !shimai_io::files::may_exist(&directory.join(CERTIFICATE)) {
        return Ok(Arc::new(builder.with_no_client_auth()));
    }
    let key = pem::private_key(&directory.join(KEY)).with_context(|| unusable(KEY))?;
    Ok(Arc::new(builder.with_client_auth_cert(certificates(CERTIFICATE)?, key).with_context(|| unusable(KEY))?))
}

/// Sends the client's `flags`, starts TLS and starts the relay. Returns the local socket and the server's greeting.
pub(super) fn start(
    mut server: TcpStream,
    host: &str,
    config: Arc<ClientConfig>,
    flags: &[u8],
    timeout: Duration,
) -> anyhow::Result<(OwnedFd, Bytes)> {
    let failed = || format!("cannot start TLS with {host}");
    server.set_read_timeout(Some(timeout))?;
    let greeting = request_tls(&mut server, flags).with_context(failed)?;
    let mut session = ClientConnection::new(config, ServerName::try_from(host.to_owned()).with_context(failed)?)?;
    while session.is_handshaking() {
        session.complete_io(&mut server).with_context(failed)?;
    }
    // The relay limits the buffer itself: it reads no more plain text until all records are sent.
    session.set_buffer_limit(None);
    let (outer, local) = UnixStream::pair()?;
    server.set_nonblocking(true)?;
    local.set_nonblocking(true)?;
    let relay = move || {
        if let Some(error) =
            (Relay { server, local, session }).run().err().filter(|it| it.kind() == ErrorKind::InvalidData)
        {
            let _ = writeln!(std::io::stderr(), "TLS: {error}");
        }
    };
    std::thread::Builder::new().name("tls-relay".into()).spawn(relay).with_context(failed)?;
    Ok((outer.into(), greeting))
}

fn request_tls(server: &mut TcpStream, flags: &[u8]) -> anyhow::Result<Bytes> {
    let mut greeting = [0; Greeting::BYTES];
    let mut request = BytesMut::new();
    let mut reply = [0; OptionReplyHeader::BYTES];
    server.read_exact(&mut greeting)?;
    request.put_slice(flags);
    OptionHeader { kind: OptionKind::STARTTLS, bytes: 0 }.encode(&mut request);
    server.write_all(&request)?;
    server.read_exact(&mut reply)?;
    let header = OptionReplyHeader::decode(&mut &reply[..])?;
    ensure!(header.reply == OptionReplyKind::ACK && header.bytes == 0, "the server does not offer TLS on this port");
    Ok(Bytes::copy_from_slice(&greeting))
}

struct Relay {
    server: TcpStream,
    local: UnixStream,
    session: ClientConnection,
}

impl Relay {
    /// Relays until one connection ends. Neither direction waits for the other.
    fn run(mut self) -> io::Result<()> {
        let mut buffer = vec![0; RELAY_BYTES];
        loop {
            let has_progress = transferred(self.forward_requests(&mut buffer))? | transferred(self.forward_replies())?;
            if !has_progress && !self.wait()? {
                // The client's last request, which announces the disconnect, may have arrived just before its end.
                while transferred(self.forward_requests(&mut buffer))? {}
                return Ok(());
            }
        }
    }

    fn forward_requests(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.session.wants_write() {
            return self.session.write_tls(&mut self.server);
        }
        let count = self.local.read(buffer)?;
        self.session.writer().write_all(&buffer[..count]).map(|()| count)
    }

    fn forward_replies(&mut self) -> io::Result<usize> {
        if self.session.wants_read() {
            let count = self.session.read_tls(&mut self.server)?;
            self.session.process_new_packets().map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            return Ok(count);
        }
        let mut reader = self.session.reader();
        let count = self.local.write(reader.fill_buf()?)?;
        reader.consume(count);
        Ok(count)
    }

    /// Waits until either direction can continue. Returns false if a connection has ended.
    fn wait(&self) -> io::Result<bool> {
        let mut server = PollFlags::empty();
        let mut local = PollFlags::empty();
        server.set(PollFlags::POLLOUT, self.session.wants_write());
        local.set(PollFlags::POLLIN, !self.session.wants_write());
        server.set(PollFlags::POLLIN, self.session.wants_read());
        local.set(PollFlags::POLLOUT, !self.session.wants_read());
        let mut sockets = [PollFd::new(self.server.as_fd(), server), PollFd::new(self.local.as_fd(), local)];
        match poll(&mut sockets, PollTimeout::NONE) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ends = PollFlags::POLLHUP | PollFlags::POLLERR;
        Ok(sockets.iter().all(|socket| socket.revents().is_some_and(|events| !events.intersects(ends))))
    }
}

/// Whether a call on a non-blocking socket has moved data. The end of the stream is an error.
fn transferred(result: io::Result<usize>) -> io::Result<bool> {
    match result {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Ok(_) => Ok(true),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(false),
        Err(error) => Err(error),
    }
}
