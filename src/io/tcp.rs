//! Creates and configures listening and connecting TCP sockets.
//!
//! They are in blocking mode, in which a ring waits for them directly. A non-blocking socket returns EAGAIN, which
//! costs the ring an extra poll. [`set_nonblocking`] is for use with tokio.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Once;
use std::time::Duration;

use nix::sys::socket::{
    AddressFamily, Backlog, Shutdown, SockFlag, SockType, SockaddrLike, SockaddrStorage, bind, getpeername,
    getsockname, getsockopt, listen, setsockopt, shutdown, socket, sockopt,
};

use super::descriptor::checked;

/// The listen backlog: enough for all peers and clients of a resource reconnecting at once.
const BACKLOG: i32 = 128;

/// What can go wrong with a socket.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// A system call failed on an address.
    #[error("{address}: cannot {action}: {source}")]
    Address {
        /// The socket address or path.
        address: String,
        /// The action that failed, for the error message.
        action: &'static str,
        /// The OS error.
        source: io::Error,
    },
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System {
        /// The action that failed, for the error message.
        action: &'static str,
        /// The OS error.
        source: io::Error,
    },
}

impl SocketError {
    /// Whether the error is `EADDRINUSE`.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        let (Self::Address { source, .. } | Self::System { source, .. }) = self;
        source.kind() == io::ErrorKind::AddrInUse
    }
}

/// Socket options for a TCP connection. `None` keeps the kernel's default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamOptions {
    /// The send buffer size in bytes (`SO_SNDBUF`).
    pub send_buffer: Option<usize>,
    /// The receive buffer size in bytes (`SO_RCVBUF`).
    pub receive_buffer: Option<usize>,
    /// How long sent bytes may stay unacknowledged before the connection is given up.
    pub user_timeout: Option<Duration>,
    /// The idle time before the first keepalive probe, and the interval between probes.
    pub keepalive: Option<Duration>,
}

/// A socket that listens on the address. Its port may be 0; [`local_address`] says which it became.
///
/// SO_REUSEADDR is set, so a restarted daemon need not wait for old connections; SO_REUSEPORT is not, so two daemons
/// cannot listen on one port without an error. An IPv6 listener takes IPv6 only.
///
/// # Errors
/// The address is in use or not ours.
pub fn listener(address: SocketAddr, options: &StreamOptions) -> Result<OwnedFd, SocketError> {
    open_listener(address, options, false)
}

/// Like [`listener`], but the machine may get the address later (`IP_FREEBIND`, which Linux also applies to IPv6).
///
/// # Errors
/// The address is in use.
pub fn freebind_listener(address: SocketAddr, options: &StreamOptions) -> Result<OwnedFd, SocketError> {
    open_listener(address, options, true)
}

fn open_listener(address: SocketAddr, options: &StreamOptions, is_freebind: bool) -> Result<OwnedFd, SocketError> {
    let fail = |action| move |source: nix::Error| address_error(address, action, source.into());
    let socket = stream_socket(address).map_err(fail("create a socket for"))?;
    setsockopt(&socket, sockopt::ReuseAddr, &true).map_err(fail("reuse"))?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &true).map_err(fail("set IPV6_V6ONLY for"))?;
    }
    if is_freebind {
        // A sandbox may lack the option. The bind then fails only if the address is missing.
        let _ = setsockopt(&socket, sockopt::IpFreebind, &true);
    }
    // Buffer sizes decide the window scale, so connections inherit them from the listener.
    set_buffers(&socket, options)?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address)).map_err(fail("listen on"))?;
    begin_listening(&socket)?;
    Ok(socket)
}

/// Starts or resumes listening on a socket from [`listener`].
///
/// # Errors
/// Another socket now listens on its address.
pub fn begin_listening(socket: &impl AsFd) -> Result<(), SocketError> {
    let result = Backlog::new(BACKLOG).and_then(|backlog| listen(socket, backlog));
    result.map_err(|error| match local_address(socket) {
        Ok(address) => address_error(address, "listen on", error.into()),
        Err(unknown) => unknown,
    })
}

/// Stops listening: new connections are refused, queued ones are reset, and a pending accept fails. The socket keeps
/// its address for [`begin_listening`], unless the kernel chose the port.
///
/// # Errors
/// The socket is not listening.
pub fn stop_listening(socket: &impl AsFd) -> Result<(), SocketError> {
    // On Linux, shutting down a listening socket makes it stop listening.
    shutdown(socket.as_fd().as_raw_fd(), Shutdown::Read).map_err(system_error("stop listening"))
}

/// Ends both directions of a connection; what waits on it completes. Does not block.
///
/// # Errors
/// It is not connected.
pub fn shut_down(socket: &impl AsFd) -> Result<(), SocketError> {
    shutdown(socket.as_fd().as_raw_fd(), Shutdown::Both).map_err(system_error("shut down"))
}

/// A socket ready to be connected to `peer`, from our address `source` with any port.
///
/// # Errors
/// `source` is not ours, or of another family than `peer`.
pub fn connecting(peer: SocketAddr, source: Option<IpAddr>, options: &StreamOptions) -> Result<OwnedFd, SocketError> {
    let fail = |action| move |error: nix::Error| address_error(peer, action, error.into());
    let socket = stream_socket(peer).map_err(fail("create a socket for"))?;
    if let Some(source) = source {
        let mut address = SocketAddr::new(source, 0);
        if let (SocketAddr::V6(own), SocketAddr::V6(peer)) = (&mut address, peer) {
            // A link-local address can only be bound together with its interface, which is the one towards the peer.
            own.set_scope_id(peer.scope_id());
        }
        let cannot = |action| move |error: nix::Error| address_error(address, action, error.into());
        // The port is chosen at connect, where it only has to be unique for this peer.
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true).map_err(cannot("defer the port of"))?;
        bind(socket.as_raw_fd(), &SockaddrStorage::from(address)).map_err(cannot("connect from"))?;
    }
    configure(&socket, options)?;
    Ok(socket)
}

/// Sets `TCP_NODELAY` and the given options on a connection.
///
/// # Errors
/// The kernel refused.
pub fn configure(socket: &impl AsFd, options: &StreamOptions) -> Result<(), SocketError> {
    setsockopt(socket, sockopt::TcpNoDelay, &true).map_err(system_error("set no-delay"))?;
    set_buffers(socket, options)?;
    if let Some(timeout) = options.user_timeout {
        let milliseconds = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        setsockopt(socket, sockopt::TcpUserTimeout, &milliseconds)
            .map_err(system_error("limit unacknowledged time"))?;
    }
    if let Some(interval) = options.keepalive {
        let seconds = u32::try_from(interval.as_secs()).unwrap_or(u32::MAX).clamp(1, 32_767);
        setsockopt(socket, sockopt::KeepAlive, &true).map_err(system_error("keep alive"))?;
        setsockopt(socket, sockopt::TcpKeepIdle, &seconds).map_err(system_error("keep alive"))?;
        setsockopt(socket, sockopt::TcpKeepInterval, &seconds).map_err(system_error("keep alive"))?;
    }
    Ok(())
}

/// The address of the other end.
///
/// # Errors
/// The socket is not connected.
pub fn peer_address(socket: &impl AsFd) -> Result<SocketAddr, SocketError> {
    let storage: SockaddrStorage =
        getpeername(socket.as_fd().as_raw_fd()).map_err(system_error("get the peer address"))?;
    to_socket_addr(&storage)
        .ok_or(SocketError::System { action: "get the peer address", source: io::ErrorKind::Unsupported.into() })
}

/// The address of this end.
///
/// # Errors
/// The socket has none.
pub fn local_address(socket: &impl AsFd) -> Result<SocketAddr, SocketError> {
    let storage: SockaddrStorage =
        getsockname(socket.as_fd().as_raw_fd()).map_err(system_error("get the local address"))?;
    to_socket_addr(&storage)
        .ok_or(SocketError::System { action: "get the local address", source: io::ErrorKind::Unsupported.into() })
}

/// Changes between blocking mode (for a ring) and non-blocking mode (for tokio).
///
/// # Errors
/// The kernel refused.
pub fn set_nonblocking(socket: &impl AsFd, nonblocking: bool) -> Result<(), SocketError> {
    let value = libc::c_int::from(nonblocking);
    // SAFETY: the ioctl reads one int during the call.
    checked(unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::FIONBIO, &raw const value) })
        .map(drop)
        .map_err(|source| SocketError::System { action: "change the blocking mode", source })
}

fn stream_socket(address: SocketAddr) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)
}

/// Sets the socket buffer sizes from `options`. With CAP_NET_ADMIN they may exceed the sysctl limits; otherwise they
/// are capped.
///
/// # Errors
/// The kernel refused.
pub fn set_buffers(socket: &impl AsFd, options: &StreamOptions) -> Result<(), SocketError> {
    static SEND_WARNING: Once = Once::new();
    static RECEIVE_WARNING: Once = Once::new();
    if let Some(bytes) = options.send_buffer
        && setsockopt(socket, sockopt::SndBufForce, &bytes).is_err()
    {
        setsockopt(socket, sockopt::SndBuf, &bytes).map_err(system_error("set the send buffer"))?;
        let got = getsockopt(socket, sockopt::SndBuf).map_err(system_error("get the send buffer size"))?;
        warn_of_limit(&SEND_WARNING, "net.core.wmem_max", bytes, got);
    }
    if let Some(bytes) = options.receive_buffer
        && setsockopt(socket, sockopt::RcvBufForce, &bytes).is_err()
    {
        setsockopt(socket, sockopt::RcvBuf, &bytes).map_err(system_error("set the receive buffer"))?;
        let got = getsockopt(socket, sockopt::RcvBuf).map_err(system_error("get the receive buffer size"))?;
        warn_of_limit(&RECEIVE_WARNING, "net.core.rmem_max", bytes, got);
    }
    Ok(())
}

/// Warns, once per process, that a sysctl capped a buffer. The kernel grants and reports twice the requested size.
fn warn_of_limit(once: &Once, limit: &str, wanted: usize, got: usize) {
    if got / 2 < wanted {
        once.call_once(|| {
            tracing::warn!("a socket's buffer has {} bytes instead of {wanted}: raise the sysctl {limit}", got / 2);
        });
    }
}

fn to_socket_addr(storage: &SockaddrStorage) -> Option<SocketAddr> {
    match storage.family()? {
        AddressFamily::Inet => storage.as_sockaddr_in().map(|address| SocketAddr::V4((*address).into())),
        AddressFamily::Inet6 => storage.as_sockaddr_in6().map(|address| SocketAddr::V6((*address).into())),
        _ => None,
    }
}

fn address_error(address: SocketAddr, action: &'static str, source: io::Error) -> SocketError {
    SocketError::Address { address: address.to_string(), action, source }
}

pub(crate) fn system_error(action: &'static str) -> impl Fn(nix::Error) -> SocketError {
    move |source| SocketError::System { action, source: source.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_listeners_on_one_port_are_refused() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let options = StreamOptions::default();
            let Ok(first) = listener(address.parse().unwrap(), &options) else { continue };
            let taken = local_address(&first).unwrap();
            assert_ne!(taken.port(), 0);
            let error = listener(taken, &options).unwrap_err();
            assert!(error.to_string().contains(&taken.to_string()), "{error}");
        }
    }

    #[test]
    fn a_listener_that_stopped_refuses_and_may_begin_again() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(probe) = listener(address.parse().unwrap(), &StreamOptions::default()) else { continue };
            let address = local_address(&probe).unwrap();
            drop(probe);
            let socket = listener(address, &StreamOptions::default()).unwrap();
            for _ in 0..2 {
                std::net::TcpStream::connect(address).unwrap();
                stop_listening(&socket).unwrap();
                let refused = std::net::TcpStream::connect(address).unwrap_err();
                assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
                assert_eq!(local_address(&socket).unwrap(), address);
                begin_listening(&socket).unwrap();
            }
            stop_listening(&socket).unwrap();
            let other = listener(address, &StreamOptions::default()).unwrap();
            let error = begin_listening(&socket).unwrap_err();
            assert!(error.is_in_use() && error.to_string().contains(&address.to_string()), "{error}");
            drop(other);
            begin_listening(&socket).unwrap();
        }
    }

    #[test]
    fn a_connection_comes_from_the_address_it_was_bound_to() {
        let options = StreamOptions {
            send_buffer: Some(1 << 20),
            receive_buffer: Some(1 << 20),
            user_timeout: Some(Duration::from_secs(5)),
            keepalive: Some(Duration::from_secs(10)),
        };
        let listener = listener("127.0.0.1:0".parse().unwrap(), &options).unwrap();
        let address = local_address(&listener).unwrap();
        let source = "127.0.0.9".parse().unwrap();
        let socket = connecting(address, Some(source), &options).unwrap();
        nix::sys::socket::connect(socket.as_raw_fd(), &SockaddrStorage::from(address)).unwrap();
        assert_eq!(local_address(&socket).unwrap().ip(), source);
        assert_eq!(peer_address(&socket).unwrap(), address);
        let usual = connecting(address, Some(source), &StreamOptions::default()).unwrap();
        let buffer_size =
            |socket: &OwnedFd| nix::sys::socket::getsockopt(socket, nix::sys::socket::sockopt::SndBuf).unwrap();
        assert!(buffer_size(&socket) > 4 * buffer_size(&usual), "{} and {}", buffer_size(&socket), buffer_size(&usual));
    }

    #[test]
    fn a_buffer_is_as_large_as_was_asked_for() {
        let text = std::fs::read_to_string("/proc/sys/net/core/wmem_max").unwrap();
        let wanted = 2 * text.trim().parse::<usize>().unwrap();
        let options = StreamOptions { send_buffer: Some(wanted), receive_buffer: Some(wanted), ..Default::default() };
        let socket = connecting("127.0.0.1:9".parse().unwrap(), None, &options).unwrap();
        let may_pass_limits = setsockopt(&socket, sockopt::SndBufForce, &wanted).is_ok();
        let got = getsockopt(&socket, sockopt::SndBuf).unwrap();
        // Without CAP_NET_ADMIN the sysctl limit applies, which is not an error.
        assert_eq!(got, if may_pass_limits { 2 * wanted } else { wanted });
    }

    #[test]
    fn an_address_of_another_family_is_refused_by_name() {
        let peer = "192.0.2.1:9".parse().unwrap();
        let error = connecting(peer, Some("2001:db8::1".parse().unwrap()), &StreamOptions::default()).unwrap_err();
        assert!(error.to_string().contains("2001:db8::1"), "{error}");
    }
}
