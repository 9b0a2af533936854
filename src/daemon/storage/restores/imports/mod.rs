//! Gives `volume create --from` on any member its way to the volume, which only that command can open meanwhile.
//!
//! | Source | Primary | The command gets |
//! |---|---|---|
//! | An image | This node | The volume's own NBD socket |
//! | An image | Another node | A socket whose bytes go to the Primary |
//! | A directory | Any | A block device with a new file system |
//!
//! Invariant: the socket and the device are removed when the command ends, however it ends. The next daemon removes a device that
//! a crash has left, as it does for any forwarded device without an attachment.

pub(crate) mod primary;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shimai_backup::import::{Destination, OpenImport};
use shimai_cluster::catalog::Volume;
use shimai_control::Response;
use shimai_io::task::{boxed, spawn};
use shimai_io::{tcp, unix};
use shimai_manager::agents::{AttachedDevice, ForwardedName};
use shimai_model::Error;
use shimai_nbd::terms::EXCLUSIVE;
use tokio::net::UnixListener;
use tokio::sync::oneshot;
use tokio::time::sleep;

use self::primary::Question;
use super::remote;
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::storage::attachments::CHECK_INTERVAL;
use crate::storage::forwarded_attachments::SingleConnection;
use crate::storage::node::Node;
use crate::storage::volumes;

/// Begins an import and sends its [`Destination`]. Returns when this node has no connection to the volume any more.
///
/// The server drops this future when the client has disconnected.
pub(super) async fn open(
    node: &Arc<Node>,
    name: &str,
    request: OpenImport,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let fs = request.fs.clone();
    let question = Question::Begin { volume: name.to_owned(), node: node.name().to_owned(), request };
    let (primary, id) = primary::ask(node, name, &question).await?;
    let (ready, destination) = oneshot::channel();
    let (_connected, disconnected) = oneshot::channel();
    let import = Import { node: Arc::clone(node), name: ForwardedName { volume: name.to_owned(), id }, primary };
    // A task of its own cleans up even if the client disconnects.
    let task = spawn(async move { import.serve(fs, Client { ready: Some(ready), disconnected }).await });
    if let Ok(destination) = destination.await {
        let json = serde_json::to_string(&destination).map_err(|error| Error::new(error.to_string()))?;
        out.send(Response::Text(json)).await;
    }
    Ok(task.await.map_err(|_| RequestError::Interrupted)??)
}

/// Records that the data is complete, durable and verified.
pub(super) async fn finish(node: &Node, name: &str, id: u64) -> Result<(), Error> {
    primary::ask(node, name, &Question::Finish { volume: name.to_owned(), id }).await.map(drop)
}

/// The command, as the task of its import sees it.
struct Client {
    ready: Option<oneshot::Sender<Destination>>,
    disconnected: oneshot::Receiver<()>,
}

/// An import that has begun. Its name has the id of the record.
struct Import {
    node: Arc<Node>,
    name: ForwardedName,
    primary: String,
}

impl Import {
    async fn serve(&self, fs: Option<String>, mut client: Client) -> Result<(), Error> {
        if fs.is_none() && self.primary == self.node.name() {
            self.announce(&mut client, &self.node.nbd_socket(&self.name.volume));
            return Ok(());
        }
        let socket = self.name.socket(self.node.run_dir());
        let result = match fs {
            Some(fs) => self.serve_device(&socket, &fs, client).await,
            None => self.forward_bytes(&socket, client).await.map_err(|error| self.connection_error(&error)),
        };
        let _ = std::fs::remove_file(socket);
        result
    }

    fn export(&self) -> String {
        format!("{}/id={:016x}{EXCLUSIVE}", self.name.volume, self.name.id)
    }

    fn announce(&self, client: &mut Client, path: &Path) {
        // The command may run in another directory.
        let path = std::path::absolute(path).unwrap_or_else(|_| PathBuf::from(path));
        if let Some(ready) = client.ready.take() {
            // If the client has disconnected, `disconnected` reports that.
            let _ = ready.send(Destination { id: self.name.id, export: self.export(), path });
        }
    }

    fn connection_error(&self, error: &io::Error) -> Error {
        let name = &self.name.volume;
        let primary = &self.primary;
        Error::new(format!("the connection to {name} on {primary} has failed: {error}"))
    }

    /// Copies the bytes of one NBD connection to the Primary and back, until it ends.
    async fn forward_bytes(&self, socket: &Path, mut client: Client) -> io::Result<()> {
        let listener = unix::listener(socket).map_err(io::Error::other)?;
        tcp::set_nonblocking(&listener, true).map_err(io::Error::other)?;
        let listener = UnixListener::from_std(listener.into())?;
        let server = primary::connect(Arc::clone(&self.node), self.primary.clone(), self.name.volume.clone()).await?;
        self.announce(&mut client, socket);
        let forward = async {
            let (local, _) = listener.accept().await?;
            remote::copy_bytes(local, server).await
        };
        tokio::select! {
            result = forward => result,
            _ = client.disconnected => Ok(()),
        }
    }

    /// Keeps a block device with a new file system, until the record of the import ends or the client disconnects.
    async fn serve_device(&self, socket: &Path, fs: &str, client: Client) -> Result<(), Error> {
        let name = &self.name.volume;
        let device = AttachedDevice::new(self.node.run_dir(), &self.name.to_string())
            .map_err(|error| Error::new(error.to_string()))?;
        let volume = membership::manager(&self.node).await?.consensus().latest().catalog.volume(name)?.clone();
        let connecting = boxed(primary::connect(Arc::clone(&self.node), self.primary.clone(), name.clone()));
        let relay = SingleConnection::start(socket, volume.size, self.export(), connecting)
            .map_err(|error| self.connection_error(&error))?;
        let result = self.use_device(&device, &volume, fs, client).await;

        // A device that is still in use belongs to a command that has failed, or is exiting.
        let mut is_removed = device.remove().await.is_ok();
        let closed = relay.close().await.map_err(|error| self.connection_error(&error));
        while !is_removed {
            is_removed = device.discard().await.is_ok();
            if !is_removed {
                sleep(CHECK_INTERVAL).await;
            }
        }
        // A removal that has failed halfway leaves the link, whose name no other device gets.
        let _ = std::fs::remove_file(device.link());
        // The command sees only an I/O error.
        closed.inspect_err(|error| tracing::warn!(resource = name, "{error}")).and(result)
    }

    async fn use_device(
        &self,
        device: &AttachedDevice,
        volume: &Volume,
        fs: &str,
        mut client: Client,
    ) -> Result<(), Error> {
        let name = &self.name.volume;
        device.create().await.map_err(|why| Error::new(format!("cannot create a block device for {name}: {why}")))?;
        volumes::format_for_import(name, volume, device.link(), fs).await?;
        let manager = membership::manager(&self.node).await?;
        // The wait below must not take a state from before the record for its end.
        manager.caught_up_state().await?;
        let mut states = manager.consensus().state();
        drop(manager);
        self.announce(&mut client, &device.link());
        let record_id = |volume: &Volume| volume.restore.as_ref().map(|it| it.id);
        let has_ended = async {
            let id = Some(self.name.id);
            states.wait_for(|state| state.catalog.volumes.get(name).and_then(record_id) != id).await.is_ok()
        };
        tokio::select! {
            _ = has_ended => {}
            _ = client.disconnected => {}
        }
        Ok(())
    }
}
