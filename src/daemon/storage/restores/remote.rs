//! Lets `restore` and an import run on a member that is not the Primary. The command still reads its source on its own node.
//!
//! ```text
//!   restore ── NBD ──▶ RUN/ID.restore ── member TLS ──▶ the Primary's daemon ──▶ its NBD socket of the volume
//!           ── steps ──▶ this daemon ──── `forward` ───▶
//! ```
//!
//! Invariant: the relay only copies bytes. The Primary admits the writer, and undoes the restore when the connection ends.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_backup::requests::{PrimaryRequest, RelayReply};
use shimai_cluster::catalog;
use shimai_cluster::state::timeline::EventKind;
use shimai_io::random::random_u64;
use shimai_io::task::{boxed, spawn};
use shimai_io::tcp::{self, StreamOptions};
use shimai_io::unix;
use shimai_manager::Manager;
use shimai_manager::consensus::IncomingStream;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

use super::manager_of;
use super::requests::encode;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::storage::forward::{self, Job};
use crate::storage::forwarded_attachments::Stream;
use crate::storage::node::Node;

/// The kind of the member stream. Its body is the volume's name, and NBD follows.
const STREAM_KIND: &str = "restore";

/// The options of both ends. The Primary waits this long for a failed node before it undoes the restore. A shorter time would end a
/// restore whose writes only wait for a copy.
const STREAM_OPTIONS: StreamOptions = StreamOptions {
    send_buffer: None,
    receive_buffer: None,
    keepalive: Some(Duration::from_secs(5)),
    user_timeout: Some(Duration::from_secs(60)),
};

const BUFFER_BYTES: usize = 256 << 10;

/// The socket of one relay, which is removed on drop.
struct RelaySocket {
    path: PathBuf,
    listener: UnixListener,
}

impl RelaySocket {
    fn create(node: &Node) -> io::Result<Self> {
        let path = std::path::absolute(node.run_dir())?.join(format!("{:016x}.restore", random_u64()?));
        let listener = std::os::unix::net::UnixListener::from(unix::listener(&path).map_err(io::Error::other)?);
        listener.set_nonblocking(true)?;
        Ok(Self { path, listener: UnixListener::from_std(listener)? })
    }
}

impl Drop for RelaySocket {
    fn drop(&mut self) {
        // No other relay gets this name.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Relays connections to the Primary. It does not return then: the server drops this future when the client has disconnected.
pub(super) async fn open_relay(node: &Arc<Node>, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let (primary, socket) = match prepare_relay(node, name) {
        Ok(Some(prepared)) => prepared,
        other => {
            let why = other.err().map(|error| error.to_string());
            out.send(encode(&why.map_or(RelayReply::NotNeeded, |why| RelayReply::Impossible { why }))).await;
            return Ok(());
        }
    };
    out.send(encode(&RelayReply::Open { primary: primary.clone(), socket: socket.path.clone() })).await;
    let mut connections = JoinSet::new();
    loop {
        let accepted = socket.listener.accept().await;
        let (client, _) = accepted.map_err(|source| RequestError::System { action: "accept".into(), source })?;
        let node = Arc::clone(node);
        let name = name.to_owned();
        let primary = primary.clone();
        connections.spawn(boxed(async move {
            if let Err(error) = relay(&node, &name, &primary, client).await {
                tracing::warn!(resource = name, "the connection of a restore to {primary} has ended: {error}");
            }
        }));
    }
}

/// Returns the Primary and a new socket, unless the restore needs no relay.
fn prepare_relay(node: &Node, name: &str) -> Result<Option<(String, RelaySocket)>, Error> {
    let Some(manager) = manager_of(node, name) else { return Ok(None) };
    let state = manager.current_state().ok_or_else(|| Error::new("this node has no quorum"))?;
    let primary = catalog::holder(&state, name).filter(|it| catalog::is_online(&state, it));
    let primary = primary.ok_or_else(|| Error::new(format!("{name} has no Primary")))?;
    if primary == node.name() {
        return Ok(None);
    }
    let socket =
        RelaySocket::create(node).map_err(|source| RequestError::System { action: "listen".into(), source })?;
    Ok(Some((primary.to_owned(), socket)))
}

async fn relay(node: &Node, name: &str, primary: &str, client: UnixStream) -> io::Result<()> {
    copy_bytes(client, connect(node, name, primary).await?).await
}

/// Opens a stream to the NBD server of a volume on `primary`, which is another node.
pub(super) async fn connect(node: &Node, name: &str, primary: &str) -> io::Result<Box<dyn Stream>> {
    let opening = node.try_manager().map(|it| it.consensus().open_stream(primary, STREAM_KIND, name.into()));
    let stream = opening.ok_or(io::ErrorKind::NotConnected)?.await.map_err(io::Error::other)?;
    tcp::configure(stream.get_ref().0, &STREAM_OPTIONS).map_err(io::Error::other)?;
    Ok(Box::new(stream))
}

/// Copies the bytes of one NBD connection to the server and back, until it ends.
pub(super) async fn copy_bytes(mut client: impl Stream, mut server: impl Stream) -> io::Result<()> {
    copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
}

/// Accepts the streams of other members, until the manager ends.
pub(crate) async fn accept_streams(node: Weak<Node>, manager: Weak<Manager>) -> Option<()> {
    let mut streams = manager.upgrade()?.consensus().streams(STREAM_KIND);
    loop {
        let incoming = streams.recv().await?;
        spawn(serve_stream(node.upgrade()?, incoming));
    }
}

/// Connects a stream to the NBD server of its volume. The other member reports any failure.
async fn serve_stream(node: Arc<Node>, incoming: IncomingStream) -> io::Result<()> {
    let name = String::from_utf8_lossy(&incoming.body).into_owned();
    if let Err(refusal) = check_is_primary(&node, &name) {
        incoming.refuse(refusal.to_string()).await;
        return Ok(());
    }
    let server = UnixStream::connect(node.nbd_socket(&name)).await?;
    drop(node);
    let stream = incoming.accept().await?;
    tcp::configure(stream.get_ref().0, &STREAM_OPTIONS).map_err(io::Error::other)?;
    copy_bytes(stream, server).await
}

fn check_is_primary(node: &Node, name: &str) -> Result<(), Error> {
    let own = node.name();
    match manager_of(node, name) {
        Some(manager) if catalog::holder(&manager.consensus().latest(), name) == Some(own) => Ok(()),
        _ => Err(Error::of(ErrorKind::Conflict, format!("{own} is no longer the Primary of {name}"))),
    }
}

/// Has `primary` perform a request, and passes its reply on.
pub(super) async fn forward(
    node: &Node,
    name: &str,
    primary: &str,
    request: PrimaryRequest,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let job = Job::Restore { volume: name.to_owned(), request };
    let failure = match forward::relay(node, name, primary, job, out, None).await? {
        Some(last) => last.complaint().map(Error::new),
        None => Some(Error::of(
            ErrorKind::Unsupported,
            format!(
                "the Primary of {name} is {primary}, whose release accepts no restore from another node; run the command there"
            ),
        )),
    };
    failure.map_or(Ok(()), |error| Err(error.into()))
}

/// Performs the request of another member.
pub(crate) async fn perform(
    node: &Arc<Node>,
    name: &str,
    request: PrimaryRequest,
    out: &ReplySink,
) -> Result<(), RequestError> {
    check_is_primary(node, name)?;
    match request {
        PrimaryRequest::Status => out.send(encode(&node.require(name)?.status().await?)).await,
        PrimaryRequest::Step(step) => super::perform_step(node, name, step, out).await?,
        PrimaryRequest::Report { is_done, detail } => {
            let kind = if is_done { EventKind::Restored } else { EventKind::RestoreFailed };
            node.storage_reports.add(kind, name, node.name(), &detail);
            out.send(encode(&())).await;
        }
    }
    Ok(())
}
