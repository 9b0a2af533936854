//! Creates and recovers ublk devices. The control commands block, so other threads give them while the resource's thread
//! serves the queue.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_engine::{UblkAttachment, UblkMessage};
use shimai_io::ublk::{QUEUE_DEPTH, UblkDevice, UblkGeometry, UblkQueue};
use shimai_manager::agents::{ExportInfo, KernelDevice};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::{blocking, configure_queue};
use crate::resources::running::RunningResource;

/// How long the kernel may need to notice a server's death: a request's timeout, if the server held all tags.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(35);
const RECOVERY_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A queue that a resource serves. Dropping it makes the resource fail the queue's requests.
pub(super) struct Connection {
    running: Weak<RunningResource>,
    token: u64,
    closed: oneshot::Receiver<String>,
}

impl Connection {
    pub(super) async fn ended(&mut self) -> String {
        (&mut self.closed).await.unwrap_or_else(|_| "the resource has stopped".into())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A resource that has stopped holds no requests.
        let _ = self.running.upgrade().map(|running| running.send_ublk(UblkMessage::Close(self.token)));
    }
}

/// Creates and starts the device of a new record.
pub(super) async fn create(
    running: &Arc<RunningResource>,
    device: &mut KernelDevice,
    export: ExportInfo,
) -> io::Result<Connection> {
    let mut geometry = UblkGeometry::default();
    (geometry.bytes, geometry.is_rotational, geometry.may_discard) =
        (export.bytes, export.is_rotational(), export.may_trim());
    let mut recorded = device.clone();
    let added = blocking(move || {
        let added = UblkDevice::add(recorded.token, geometry)?;
        recorded.update(|it| it.index = added.id()).inspect_err(|_| drop(added.remove())).map(|()| added)
    });
    let added = added.await?;
    device.index = added.id();
    let connection = serve(running, device, UblkQueue::open(added)?).await?;
    blocking(move || added.start()).await?;
    // The driver learns of a server's death when an idle tag's command is cancelled, so one tag must stay idle.
    configure_queue(device, &[("scheduler", "none"), ("nr_requests", &(QUEUE_DEPTH - 1).to_string())]).await;
    Ok(connection)
}

/// Serves a device whose daemon has ended. The kernel sends the requests that were in flight again.
pub(super) async fn recover(running: &Arc<RunningResource>, device: &KernelDevice) -> io::Result<Connection> {
    let (found, deadline) = (device.ublk()?, Instant::now() + RECOVERY_TIMEOUT);
    let queue = loop {
        match blocking(move || found.begin_recovery().and_then(|()| UblkQueue::open(found))).await {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline => {
                sleep(RECOVERY_RETRY_DELAY).await;
            }
            opened => break opened?,
        }
    };
    let connection = serve(running, device, queue).await?;
    blocking(move || found.end_recovery()).await?;
    Ok(connection)
}

/// Gives the queue to the resource's thread, and waits until that fetches from it.
async fn serve(running: &Arc<RunningResource>, device: &KernelDevice, queue: UblkQueue) -> io::Result<Connection> {
    let ((on_ready, ready), (on_closed, closed)) = (oneshot::channel(), oneshot::channel());
    let attachment = UblkAttachment {
        token: device.token,
        queue,
        export: device.target.export.clone(),
        promotion_id: device.promotion_id,
        on_ready: Box::new(move |result| drop(on_ready.send(result))),
        on_closed: Box::new(move |reason| drop(on_closed.send(reason))),
    };
    let connection = Connection { running: Arc::downgrade(running), token: device.token, closed };
    running.send_ublk(UblkMessage::Serve(Box::new(attachment))).map_err(|error| io::Error::other(error.to_string()))?;
    ready.await.map_err(|_| io::Error::other("the resource has stopped"))?.map_err(io::Error::other)?;
    Ok(connection)
}
