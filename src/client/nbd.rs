//! An NBD client connection, which drives the protocol state machine over a non-blocking socket.

pub mod tls;

use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::{Buf, Bytes, BytesMut};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{MsgFlags, recv, send};
use shimai_io::buffer::{AlignedBuffer, BufferPool};
use shimai_io::nbd_device::NbdConnection;
use shimai_io::unix;
use shimai_nbd::client::{Client, ClientEvent, Replies};
use shimai_nbd::negotiation::NameError;
use shimai_nbd::uri;
use shimai_nbd::wire::STRING_BYTES_MAX;

/// The size of the general receive buffer.
const RECEIVE_BYTES: usize = 256 << 10;
/// A payload of at least this size is received directly into its final buffer.
const LARGE_PAYLOAD_BYTES: usize = 64 << 10;
/// The receive size after a long payload. It is small because the next payload is likely to be long too.
const RECEIVE_AFTER_LARGE_BYTES: usize = 4 << 10;
/// How long opening an export may take.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of the first connection attempt. It doubles with each retry.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// The length of the flags with which a client's negotiation begins.
const CLIENT_FLAGS_BYTES: usize = 4;
/// The default NBD port.
const PORT: u16 = 10809;

/// The address of an NBD export: its server and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportAddress {
    pub server: ServerAddress,
    pub export: String,
}

/// The socket address of an NBD server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerAddress {
    Unix(PathBuf),
    /// Host and port.
    Tcp(String, u16),
    /// Host, port, and the directory with the client's certificates.
    Tls(String, u16, PathBuf),
}

/// Sets the options of a TCP connection before the negotiation.
type Configure<'a> = &'a dyn Fn(&TcpStream) -> anyhow::Result<()>;

impl FromStr for ExportAddress {
    type Err = anyhow::Error;

    /// Parses `nbd://HOST[:PORT]/EXPORT`, `nbds://HOST[:PORT]/EXPORT?tls-certificates=DIR` or `nbd+unix:///EXPORT?socket=PATH`.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        if let Some(rest) = text.strip_prefix("nbd+unix://") {
            let (export, socket) = rest.split_once("?socket=").context("expected nbd+unix:///EXPORT?socket=PATH")?;
            let export = unescaped(export.strip_prefix('/').unwrap_or(export))?;
            return Ok(Self { server: ServerAddress::Unix(unescaped(socket)?.into()), export });
        }
        let (rest, certificates) = match text.split_once("://") {
            Some(("nbd", rest)) => (rest, None),
            Some(("nbds", rest)) => {
                let parts = rest.split_once("?tls-certificates=");
                let (rest, directory) = parts.context("expected nbds://HOST:PORT/EXPORT?tls-certificates=DIR")?;
                (rest, Some(unescaped(directory)?))
            }
            _ => bail!("invalid NBD address {text:?}"),
        };
        let (server, export) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match server.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                (host, port.parse().with_context(|| format!("invalid port {port:?}"))?)
            }
            _ => (server, PORT),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let server = match certificates {
            Some(directory) => ServerAddress::Tls(host, port, directory.into()),
            None => ServerAddress::Tcp(host, port),
        };
        Ok(Self { server, export: unescaped(export)? })
    }
}

fn unescaped(part: &str) -> anyhow::Result<String> {
    uri::unescaped(part)
        .with_context(|| format!("invalid URI component {part:?}: % must be followed by two hexadecimal digits"))
}

/// A client connection to an open NBD export.
pub struct Connection {
    socket: OwnedFd,
    client: Client,
    out: BytesMut,
    buffer: Box<[u8]>,
    /// The number of bytes of `buffer` that the next receive may use.
    receive_limit: usize,
    pool: BufferPool,
    /// The buffer of a partly received long payload, and the number of bytes received.
    large_payload: Option<(AlignedBuffer, usize)>,
    events: Vec<ClientEvent>,
    /// Size of the export.
    pub bytes: u64,
    flags: u16,
}

impl Connection {
    /// Opens an export.
    pub fn open(address: &ExportAddress) -> anyhow::Result<Self> {
        Self::open_with_timeout(address, OPEN_TIMEOUT)
    }

    /// Opens an export, with the given `timeout`.
    pub fn open_with_timeout(address: &ExportAddress, timeout: Duration) -> anyhow::Result<Self> {
        Self::negotiate(address, Replies::Structured(None), timeout, &|_| Ok(()))
    }

    /// Opens an export, and negotiates the metadata `context` for block status queries.
    pub fn open_with_context(address: &ExportAddress, context: &str) -> anyhow::Result<Self> {
        Self::negotiate(address, Replies::Structured(Some(context)), OPEN_TIMEOUT, &|_| Ok(()))
    }

    /// Opens an export for the kernel's driver.
    pub fn open_for_kernel(address: &ExportAddress, configure: Configure<'_>) -> anyhow::Result<NbdConnection> {
        let Self { socket, bytes, flags, .. } = Self::negotiate(address, Replies::Simple, OPEN_TIMEOUT, configure)?;
        Ok(NbdConnection { socket, bytes, flags })
    }

    fn negotiate(
        address: &ExportAddress,
        replies: Replies<'_>,
        timeout: Duration,
        configure: Configure<'_>,
    ) -> anyhow::Result<Self> {
        if address.export.len() > STRING_BYTES_MAX {
            bail!(NameError::TooLong(address.export.len()));
        }
        let deadline = Instant::now() + timeout;
        let (mut client, mut greeting) = Client::asking_for(&address.export, replies);
        let connect =
            |host: &str, port: u16| connect_tcp(host, port, timeout).and_then(|it| configure(&it).map(|()| it));
        let socket = match &address.server {
            ServerAddress::Unix(path) => unix::connect(path)?,
            ServerAddress::Tcp(host, port) => connect(host, *port)?.into(),
            ServerAddress::Tls(host, port, directory) => {
                let config = tls::read_config(directory)?;
                let flags = greeting.split_to(CLIENT_FLAGS_BYTES);
                let (socket, received) = tls::start(connect(host, *port)?, host, config, &flags, timeout)?;
                client.push(received);
                socket
            }
        };
        let buffer = vec![0; RECEIVE_BYTES].into_boxed_slice();
        let mut connection = Self {
            socket,
            client,
            out: BytesMut::from(&greeting[..]),
            buffer,
            receive_limit: RECEIVE_BYTES,
            pool: BufferPool::new(),
            large_payload: None,
            events: Vec::new(),
            bytes: 0,
            flags: 0,
        };
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                bail!("the server did not open the export within {} s", timeout.as_secs());
            }
            for event in connection.exchange(left)? {
                if let ClientEvent::Ready { bytes, flags } = event {
                    (connection.bytes, connection.flags) = (bytes, flags);
                    return Ok(connection);
                }
            }
        }
    }

    /// Returns another descriptor of the socket, with which a second thread can shut the connection down.
    pub fn clone_socket(&self) -> std::io::Result<OwnedFd> {
        self.socket.try_clone()
    }

    /// Returns the protocol state machine and the send buffer, for encoding requests.
    pub fn requests(&mut self) -> (&mut Client, &mut BytesMut) {
        (&mut self.client, &mut self.out)
    }

    /// Sends queued requests and returns the events received. Returns none if the socket stays idle for `timeout`.
    pub fn exchange(&mut self, timeout: Duration) -> anyhow::Result<Vec<ClientEvent>> {
        let mut has_waited = false;
        loop {
            // A server that has closed the connection may have sent error replies first, and those say why.
            let sent = self.send();
            let has_input = self.receive()?;
            if has_input {
                let result = self.client.handle(&mut self.events);
                if self.events.is_empty() {
                    result?;
                    continue;
                }
                return Ok(std::mem::take(&mut self.events));
            }
            sent?;
            if has_waited {
                return Ok(Vec::new());
            }
            has_waited = self.wait(timeout)?;
        }
    }

    /// Sends all queued requests, and returns the events received meanwhile. Fails if the server takes nothing for `timeout`.
    pub fn send_all(&mut self, timeout: Duration) -> anyhow::Result<Vec<ClientEvent>> {
        loop {
            if self.send().is_err() {
                // The server may have sent an error reply that says why.
                return self.exchange(timeout);
            }
            if self.out.is_empty() {
                return Ok(std::mem::take(&mut self.events));
            }
            if self.receive()? {
                self.client.handle(&mut self.events)?;
            } else if self.wait(timeout)? {
                bail!("the NBD server has accepted no data for {} s", timeout.as_secs());
            }
        }
    }

    fn send(&mut self) -> anyhow::Result<()> {
        while !self.out.is_empty() {
            match send(self.socket.as_raw_fd(), &self.out, MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL) {
                Ok(count) => self.out.advance(count),
                Err(Errno::EAGAIN) => return Ok(()),
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error).context("the connection to the NBD server broke"),
            }
        }
        Ok(())
    }

    /// Receives once without blocking. Returns true if data arrived.
    fn receive(&mut self) -> anyhow::Result<bool> {
        if self.large_payload.is_none()
            && let Some((received, whole)) = self.client.take_unfinished(LARGE_PAYLOAD_BYTES)
        {
            let mut buffer = self.pool.take(whole);
            buffer[..received.len()].copy_from_slice(&received);
            self.large_payload = Some((buffer, received.len()));
        }
        let room = self
            .large_payload
            .as_mut()
            .map_or(&mut self.buffer[..self.receive_limit], |(buffer, received)| &mut buffer[*received..]);
        let count = match recv(self.socket.as_raw_fd(), room, MsgFlags::MSG_DONTWAIT) {
            Ok(0) => bail!("the NBD server closed the connection"),
            Ok(count) => count,
            Err(Errno::EAGAIN | Errno::EINTR) => return Ok(false),
            Err(error) => return Err(error).context("the connection to the NBD server broke"),
        };
        self.receive_limit = if self.large_payload.is_some() { RECEIVE_AFTER_LARGE_BYTES } else { RECEIVE_BYTES };
        match self.large_payload.take() {
            Some((buffer, received)) if received + count < buffer.len() => {
                self.large_payload = Some((buffer, received + count))
            }
            Some((buffer, _)) => self.client.push(buffer.freeze()),
            None => self.client.push(Bytes::copy_from_slice(&self.buffer[..count])),
        }
        Ok(true)
    }

    /// Waits until the socket is ready. Returns true on a timeout.
    fn wait(&self, limit: Duration) -> anyhow::Result<bool> {
        let mut wanted = PollFlags::POLLIN;
        wanted.set(PollFlags::POLLOUT, !self.out.is_empty());
        let timeout = PollTimeout::try_from(limit.max(Duration::from_millis(1))).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(self.socket.as_fd(), wanted)], timeout) {
            Ok(ready) => Ok(ready == 0),
            Err(Errno::EINTR) => Ok(false),
            Err(error) => Err(error).context("cannot wait for the NBD server"),
        }
    }

    /// Sends the disconnect command and closes the connection.
    pub fn close(mut self) {
        self.client.disconnect(&mut self.out);
        let _ = self.send();
    }
}

/// Connects over TCP, retrying with short timeouts. The kernel retransmits a lost SYN only after a second, and a moving
/// virtual IP may be reachable sooner.
pub fn connect_tcp(host: &str, port: u16, timeout: Duration) -> anyhow::Result<TcpStream> {
    let mut addresses = (host, port).to_socket_addrs().with_context(|| format!("{host} has no address"))?;
    let address = addresses.next().with_context(|| format!("{host} has no address"))?;
    let started = Instant::now();
    let mut wait = FIRST_CONNECT_TIMEOUT;
    loop {
        match TcpStream::connect_timeout(&address, wait.min(timeout)) {
            Err(error) if error.kind() == ErrorKind::TimedOut && started.elapsed() < timeout => wait *= 2,
            connected => {
                let stream = connected.with_context(|| format!("cannot reach {address}"))?;
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_that_libnbd_reads() {
        let tcp = |host: &str, port, export: &str| ExportAddress {
            server: ServerAddress::Tcp(host.into(), port),
            export: export.into(),
        };
        assert_eq!("nbd://10.0.0.1:99/data".parse::<ExportAddress>().unwrap(), tcp("10.0.0.1", 99, "data"));
        assert_eq!("nbd://alpha/data/1".parse::<ExportAddress>().unwrap(), tcp("alpha", PORT, "data/1"));
        assert_eq!("nbd://[::1]:99".parse::<ExportAddress>().unwrap(), tcp("::1", 99, ""));
        let unix = ExportAddress { server: ServerAddress::Unix("/run/x.nbd".into()), export: "data".into() };
        assert_eq!("nbd+unix:///data?socket=/run/x.nbd".parse::<ExportAddress>().unwrap(), unix);
        let odd = ExportAddress { server: ServerAddress::Unix("/tmp/a b%".into()), export: "ü".into() };
        assert_eq!("nbd+unix:///%C3%BC?socket=/tmp/a%20b%25".parse::<ExportAddress>().unwrap(), odd);
        let tls =
            ExportAddress { server: ServerAddress::Tls("vip".into(), 7, "/a b".into()), export: "data/id=1".into() };
        assert_eq!("nbds://vip:7/data/id=1?tls-certificates=/a%20b".parse::<ExportAddress>().unwrap(), tls);
        for bad in ["http://x", "nbds://x/data", "nbd://x/%2", "nbd://x/%zz", "nbd://x/%FF"] {
            assert!(bad.parse::<ExportAddress>().is_err(), "{bad}");
        }
    }
}
