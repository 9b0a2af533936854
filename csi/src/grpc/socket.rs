//! Listens on Unix sockets. Their permissions are the only authentication.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;

use super::ServeError;

const BACKLOG: u32 = 1024;
/// How often the driver checks that the file of a socket exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("expected the absolute path of a Unix socket, such as unix:///csi/csi.sock")]
pub(super) struct InvalidEndpoint;

pub(super) fn parse_endpoint(text: &str) -> Result<PathBuf, InvalidEndpoint> {
    let path = Path::new(["unix://", "unix:"].iter().find_map(|scheme| text.strip_prefix(scheme)).unwrap_or(text));
    path.is_absolute().then(|| path.into()).ok_or(InvalidEndpoint)
}

/// The file of a socket. Dropping it removes the file, upon which the kubelet deregisters the driver.
pub(super) struct SocketFile(PathBuf);

impl SocketFile {
    /// Returns when another program has deleted the file, so that no client can connect.
    pub(super) async fn until_deleted(&self) {
        while !matches!(tokio::fs::try_exists(&self.0).await, Ok(false)) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        tracing::warn!("the socket {} was deleted; creating it again", self.0.display());
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Listens at a path, in place of the socket of a driver that has died.
pub(super) async fn listen(path: &Path) -> Result<(SocketFile, UnixListenerStream), ServeError> {
    let listener = bind(path).await.map_err(|error| ServeError::Listen(path.into(), error))?;
    Ok((SocketFile(path.into()), UnixListenerStream::new(listener)))
}

async fn bind(path: &Path) -> io::Result<UnixListener> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let is_socket = path.symlink_metadata().is_ok_and(|it| it.file_type().is_socket());
    if is_socket && UnixStream::connect(path).await.is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path)?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    socket.listen(BACKLOG)
}
