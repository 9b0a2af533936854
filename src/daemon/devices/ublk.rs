//! Creates and recovers ublk devices. The control commands block, so the thread that serves the queue does not give them.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_engine::{UblkAttachment, UblkMessage, serve_ublk_from_socket};
use shimai_io::io_flusher::set_io_flusher;
use shimai_io::ublk::{QUEUE_DEPTH, UblkDevice, UblkGeometry, UblkQueue};
use shimai_manager::agents::{ExportInfo, KernelDevice};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::node::Node;
use super::{Server, blocking, configure_queue};
use crate::resources::running::RunningResource;

/// How long the kernel may need to notice a server's death: a request's timeout, if the server held all tags.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(35);
const RECOVERY_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A queue that is being served. Dropping it fails the queue's requests, unless they are kept for the next daemon.
pub(super) struct Connection {
    thread: QueueThread,
    closed: mpsc::UnboundedReceiver<String>,
}

/// The thread that serves a queue.
enum QueueThread {
    Resource {
        running: Weak<RunningResource>,
        token: u64,
    },
    /// A thread that is an NBD client of a forwarder.
    Client {
        socket: UnixStream,
        is_kept: Arc<AtomicBool>,
        must_fail: std::sync::mpsc::Sender<bool>,
    },
}

impl Connection {
    pub(super) async fn ended(&mut self) -> String {
        self.closed.recv().await.unwrap_or_else(|| "the resource has stopped".into())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A thread that has ended holds no requests.
        match &self.thread {
            QueueThread::Resource { running, token } => {
                let _ = running.upgrade().map(|running| running.send_ublk(UblkMessage::Close(*token)));
            }
            QueueThread::Client { socket, is_kept, must_fail } => {
                let _ = must_fail.send(!is_kept.load(Ordering::SeqCst));
                let _ = socket.shutdown(Shutdown::Both);
            }
        }
    }
}

/// Creates and starts the device of a new record.
pub(super) async fn create(
    node: &Node,
    server: &Server,
    device: &mut KernelDevice,
    export: ExportInfo,
) -> io::Result<Connection> {
    let mut geometry = UblkGeometry::default();
    (geometry.bytes, geometry.is_rotational, geometry.may_discard) =
        (export.bytes, export.is_rotational(), export.may_trim());
    geometry.is_read_only = matches!(server, Server::Forwarder(_)) && export.is_read_only();
    let mut recorded = device.clone();
    let added = blocking(move || {
        let added = UblkDevice::add(recorded.token, geometry)?;
        recorded.update(|it| it.index = added.id()).inspect_err(|_| drop(added.remove())).map(|()| added)
    });
    let added = added.await?;
    device.index = added.id();
    let connection = serve(node, server, device, UblkQueue::open(added)?).await?;
    blocking(move || added.start()).await?;
    // The driver learns of a server's death when an idle tag's command is cancelled, so one tag must stay idle.
    configure_queue(device, &[("scheduler", "none"), ("nr_requests", &(QUEUE_DEPTH - 1).to_string())]).await;
    Ok(connection)
}

/// Serves a device whose daemon has ended. The kernel sends the requests that were in flight again.
pub(super) async fn recover(node: &Node, server: &Server, device: &KernelDevice) -> io::Result<Connection> {
    let found = device.ublk()?;
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let queue = loop {
        match blocking(move || found.begin_recovery().and_then(|()| UblkQueue::open(found))).await {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline => {
                sleep(RECOVERY_RETRY_DELAY).await;
            }
            opened => break opened?,
        }
    };
    let connection = serve(node, server, device, queue).await?;
    blocking(move || found.end_recovery()).await?;
    Ok(connection)
}

/// Gives the queue to its thread, and waits until that fetches from it.
async fn serve(node: &Node, server: &Server, device: &KernelDevice, queue: UblkQueue) -> io::Result<Connection> {
    let (on_ready, ready) = oneshot::channel();
    let (on_closed, closed) = mpsc::unbounded_channel();
    let on_disconnected = on_closed.clone();
    let attachment = UblkAttachment {
        token: device.token,
        queue,
        export: device.target.export.clone(),
        promotion_id: device.promotion_id,
        on_ready: Box::new(move |result| drop(on_ready.send(result))),
        on_closed: Box::new(move |reason| drop(on_closed.send(reason))),
    };
    let thread = match server {
        Server::Resource(running) => {
            running
                .send_ublk(UblkMessage::Serve(Box::new(attachment)))
                .map_err(|error| io::Error::other(error.to_string()))?;
            QueueThread::Resource { running: Arc::downgrade(running), token: device.token }
        }
        Server::Forwarder(_) => {
            start_client(node, UnixStream::connect(server.socket(node))?, attachment, on_disconnected)?
        }
    };
    let connection = Connection { thread, closed };
    ready.await.map_err(|_| io::Error::other("the resource has stopped"))?.map_err(io::Error::other)?;
    Ok(connection)
}

fn start_client(
    node: &Node,
    socket: UnixStream,
    attachment: UblkAttachment,
    on_disconnected: mpsc::UnboundedSender<String>,
) -> io::Result<QueueThread> {
    let served = socket.try_clone()?;
    let (must_fail, decision) = std::sync::mpsc::channel();
    std::thread::Builder::new().name("ublk-client".into()).spawn(move || {
        // Writeback of the device waits for this thread. The flag needs a capability that a container may lack.
        let _ = set_io_flusher(true);
        serve_ublk_from_socket(attachment, served, |error| {
            let _ = on_disconnected.send(error.to_string());
            decision.recv() == Ok(true)
        });
    })?;
    Ok(QueueThread::Client { socket, is_kept: Arc::clone(&node.devices.is_kept), must_fail })
}
