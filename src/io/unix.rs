//! Unix-domain sockets, including listeners that replace a stale socket file left by a crash.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, setsockopt, socket, socketpair, sockopt,
};

use super::tcp::{SocketError, system_error};

/// The mode of a listener's socket file: only the owner may connect.
const OWNER_ONLY: u32 = 0o600;

/// The send buffer to request; the kernel doubles it. With the default, a long send sleeps five times per MiB. Larger
/// gains nothing.
const SEND_BUFFER_BYTES: usize = 256 << 10;

/// The number of listeners that this process has created.
static LISTENERS: AtomicU32 = AtomicU32::new(0);

/// Creates a listener at `path` that only the owner can connect to. Removes a stale socket file, but leaves a live
/// socket or any other file alone.
///
/// # Errors
/// The path is in use or cannot be created.
pub fn listener(path: &Path) -> Result<OwnedFd, SocketError> {
    let fail = |action| move |source| path_error(path, action, source);
    std::os::unix::net::SocketAddr::from_pathname(path).map_err(fail("listen at"))?;
    remove_stale(path)?;
    // Bind under a temporary name, so that `path` never has a socket that does not listen yet and looks stale.
    // That name is short, because `path` may have nearly the greatest length of a socket address.
    let temporary =
        path.with_file_name(format!(".{:x}.{:x}", std::process::id(), LISTENERS.fetch_add(1, Ordering::Relaxed)));
    let _ = std::fs::remove_file(&temporary);
    // A hard link fails if the path exists by now; a rename would replace what another daemon has just made.
    let linked = listen_privately(&temporary).and_then(|socket| std::fs::hard_link(&temporary, path).map(|()| socket));
    let _ = std::fs::remove_file(&temporary);
    linked.map_err(fail("listen at"))
}

/// Sets the mode before it listens, so that no other user can connect, whatever the umask is.
fn listen_privately(path: &Path) -> io::Result<OwnedFd> {
    let listener = socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    bind(listener.as_raw_fd(), &UnixAddr::new(path)?)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(OWNER_ONLY))?;
    listen(&listener, Backlog::MAXALLOWABLE)?;
    Ok(listener)
}

/// Connects to the socket at `path`.
///
/// # Errors
/// No process listens there.
pub fn connect(path: &Path) -> Result<OwnedFd, SocketError> {
    UnixStream::connect(path).map(OwnedFd::from).map_err(|source| path_error(path, "connect to", source))
}

/// Enlarges a unix socket's send buffer, up to `net.core.wmem_max`. TCP does that automatically.
pub fn enlarge_send_buffer(socket: &OwnedFd) {
    // A failure only costs a little speed.
    let _ = setsockopt(socket, sockopt::SndBuf, &SEND_BUFFER_BYTES);
}

/// Two connected stream sockets.
///
/// # Errors
/// Out of descriptors.
pub fn pair() -> Result<(OwnedFd, OwnedFd), SocketError> {
    socketpair(AddressFamily::Unix, SockType::Stream, None, SockFlag::SOCK_CLOEXEC)
        .map_err(system_error("make a socket pair"))
}

fn remove_stale(path: &Path) -> Result<(), SocketError> {
    let Ok(status) = std::fs::symlink_metadata(path) else { return Ok(()) };
    if !status.file_type().is_socket() {
        return Err(path_error(path, "listen at", io::ErrorKind::AlreadyExists.into()));
    }
    match UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).map_err(|source| path_error(path, "remove the old socket", source))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Ok(_) | Err(_) => Err(path_error(path, "listen at", io::Error::from_raw_os_error(libc::EADDRINUSE))),
    }
}

fn path_error(path: &Path, action: &'static str, source: io::Error) -> SocketError {
    SocketError::Address { address: path.display().to_string(), action, source }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn path_may_be_as_long_as_a_client_can_use() {
        let directory = tempfile::tempdir().unwrap();
        let path = |bytes: usize| directory.path().join("x".repeat(bytes - 1 - directory.path().as_os_str().len()));
        let _listener = listener(&path(107)).unwrap();
        assert!(connect(&path(107)).is_ok() && listener(&path(108)).is_err());
    }

    #[test]
    fn only_the_owner_may_connect() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("control.socket");
        let listener = UnixListener::from(listener(&path).unwrap());
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let _client = connect(&path).unwrap();
        listener.accept().unwrap();
    }

    #[test]
    fn a_stale_socket_is_replaced_but_a_live_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let first = listener(&path).unwrap();
        assert!(listener(&path).unwrap_err().to_string().contains("in use"));
        drop(first);
        assert!(path.try_exists().unwrap());
        let _second = listener(&path).unwrap();
        connect(&path).unwrap();
    }

    #[test]
    fn a_file_that_is_no_socket_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notes");
        std::fs::write(&path, "keep").unwrap();
        assert!(listener(&path).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"keep");
    }
}
