//! The server of the socket on which `attach-device` and the agents ask for devices.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog;
use shimai_io::backend::Backend;
use shimai_io::task::spawn;
use shimai_io::unix;
use shimai_manager::agents::{
    DEVICE_SOCKET, DeviceReply, DeviceRequest, DeviceTarget, ForwardedName, FrontEnd, KernelDevice, describe_export,
};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

use super::choice::Drivers;
use super::node::Node;
use super::{Connection, STEP_TIMEOUT, Server, blocking, ensure_timeout_process, nbd, ublk};
use crate::resources::automatic_devices;

/// The longest request: two paths and a few names.
const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// How long to wait before accepting again when there are no descriptors left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The socket's file, which is removed on drop.
pub(crate) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Binds the socket, and serves it until the daemon exits.
pub(crate) fn listen(node: Arc<Node>) -> anyhow::Result<SocketFile> {
    let path = node.run_dir().join(DEVICE_SOCKET);
    let listener = std::os::unix::net::UnixListener::from(unix::listener(&path)?);
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    spawn(automatic_devices::yield_to_exclusive_clients(Arc::clone(&**node)));
    spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(spawn(serve(Arc::clone(&node), stream))),
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    });
    Ok(SocketFile(path))
}

async fn serve(node: Arc<Node>, mut stream: UnixStream) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).read_line(&mut line).await?;
    let reply = match serde_json::from_str(&line) {
        Ok(DeviceRequest::Attach { record, target, front_end }) => attach(&node, record, target, front_end).await,
        Ok(DeviceRequest::IsServed(token)) if node.devices.is_served(token) => DeviceReply::Served,
        Ok(DeviceRequest::Release(token)) => {
            node.devices.release(token).await;
            DeviceReply::NotServed
        }
        Ok(DeviceRequest::CreateAutomatic(resource)) => {
            let mut problems = Vec::new();
            for name in resource.map_or_else(|| node.names(), |name| vec![name]) {
                problems.extend(automatic_devices::create(&node, &name).await.iter().map(ToString::to_string));
            }
            DeviceReply::Created(problems)
        }
        Ok(_) => DeviceReply::NotServed,
        Err(error) => DeviceReply::Failed(format!("cannot decode the request: {error}")),
    };
    stream.write_all((serde_json::to_string(&reply)? + "\n").as_bytes()).await
}

async fn attach(node: &Node, record: PathBuf, target: DeviceTarget, wanted: FrontEnd) -> DeviceReply {
    if has_migratable_attachment(node, &target.resource) {
        let resource = &target.resource;
        return DeviceReply::Failed(format!(
            "{resource} has the device of `shimai volume attach`; use that, or run `shimai volume detach {resource}`"
        ));
    }
    let wanted = if wanted == FrontEnd::Auto { node.devices.front_end } else { wanted };
    let has_io_uring = node.find(&target.resource).is_none_or(|running| running.io_backend() == Backend::Uring);
    let drivers = match ForwardedName::parse(&target.resource) {
        Some(_) => Drivers::probe_for_forwarder(wanted).await,
        None => Drivers::probe(wanted, has_io_uring).await,
    };
    let front_end = match drivers.choose(wanted) {
        Ok(front_end) => front_end,
        Err(reply) => return reply,
    };
    let resource = target.resource.clone();
    let volume = target.volume;
    let mut created = create(node, record.clone(), target.clone(), front_end).await;
    // Some kernels compare the server's process id with its id on the host, and so start no ublk device in a PID namespace.
    if (wanted, front_end) == (FrontEnd::Auto, FrontEnd::Ublk)
        && let Some(error) = created.as_ref().err().filter(|error| error.kind() == io::ErrorKind::InvalidInput)
        && let Ok(nbd) = Drivers::probe(FrontEnd::Nbd, has_io_uring).await.choose(FrontEnd::Nbd)
    {
        tracing::info!(resource, "cannot create a device with the front end {front_end}: {error}");
        created = create(node, record, target, nbd).await;
    }
    match created {
        Ok(()) => DeviceReply::Served,
        Err(error) if front_end == FrontEnd::Nbd && error.kind() == io::ErrorKind::Unsupported => {
            DeviceReply::Declined(wanted)
        }
        // In a container the driver's files can exist although it is out of reach.
        Err(error)
            if wanted == FrontEnd::Auto
                && matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) =>
        {
            tracing::info!(resource, "cannot create a device with the front end {front_end}: {error}");
            DeviceReply::Declined(wanted)
        }
        Err(error) => DeviceReply::Failed(format!("cannot create a block device for {resource}/{volume}: {error}")),
    }
}

/// Such a device may be on any node, so this node's state files do not show it.
fn has_migratable_attachment(node: &Node, resource: &str) -> bool {
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    state.is_some_and(|state| catalog::attachment(&state, resource).is_some_and(|it| it.forwarding.is_some()))
}

async fn create(node: &Node, record: PathBuf, target: DeviceTarget, front_end: FrontEnd) -> io::Result<()> {
    let server = match ForwardedName::parse(&target.resource) {
        Some(name) => Server::Forwarder(name),
        None => Server::Resource(node.require(&target.resource).map_err(|error| io::Error::other(error.to_string()))?),
    };
    // A node that does not serve the volume refuses here, and says which node does.
    let export = describe_export(&server.socket(node), &target.export, STEP_TIMEOUT).await?;
    ensure_timeout_process(node)?;
    let promotion_id = server.promotion_id().await;
    let daemon = node.devices.daemon;
    let mut device = blocking(move || KernelDevice::create(record, target, front_end, promotion_id, daemon)).await?;
    let connected = match front_end {
        FrontEnd::Ublk => ublk::create(node, &server, &mut device, export).await.map(Connection::Ublk),
        _ => nbd::create(node, &server, &mut device).await.map(Connection::Nbd),
    };
    match connected {
        Ok(connection) => {
            tracing::info!(resource = device.target.resource, "created the block device {}", device.path().display());
            node.devices.supervise(device, connection);
            Ok(())
        }
        Err(error) => blocking(move || device.remove()).await.and(Err(error)),
    }
}
