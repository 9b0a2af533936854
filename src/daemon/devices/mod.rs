//! Creates the ublk and NBD devices of this node's volumes, and connects those that a previous daemon has left.
//!
//! ```text
//!   attach ──► served ──its connection ends, or it is released──► failed
//!               │  ▲                                                ▲
//!    the daemon │  │ take_over                                      │ the timeout passes, or
//!    exits      ▼  │                                                │ another node may have written
//!              waiting ─────────────────────────────────────────────┘
//! ```
//!
//! Invariant: a device that waits has no daemon, or its daemon has not decided yet. So every served device has a task that
//! fails it when its connection ends, and a process that fails it if the daemon dies and none follows. The task first tries to
//! replace the connection of an NBD device.
//!
//! Not here: whether a device may continue (`replica`), its requests (`engine`), its record and its users (`manager::agents`).

mod choice;
mod nbd;
pub(super) mod node;
mod requests;
pub(super) mod restart;
pub(super) mod resume;
mod ublk;
pub(super) mod warnings;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_io::files::retry_or_skip;
use shimai_io::random::random_u64;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_manager::agents::{ForwardedName, FrontEnd, KernelDevice, fail_device, flush_device, start_device_timeout};
use tokio::process::Child;
use tokio::sync::watch;

pub(super) use self::choice::{FrontEndError, would_use_fuse};
use self::node::Node;
pub(super) use self::requests::listen;
use self::resume::TakeoverError;
use self::warnings::Reconnections;
use crate::resources::running::RunningResource;

/// The timeout for a step that takes a moment unless a resource hangs.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of crashes in a row through which a device continues. The kernel sends its requests to each new daemon, so one that
/// crashes the daemon would do so for ever. The limit is high because it fails every device of the node.
const CRASHES_MAX: u32 = 30;

/// How long a daemon must serve a device before the earlier crashes no longer count. The requests have been sent again by then.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// The daemon's settings for devices, and the devices that it serves.
#[derive(Debug, Default)]
pub(super) struct Devices {
    /// The random id of this daemon in the devices' records.
    daemon: u64,
    /// What `auto` in a request stands for.
    front_end: FrontEnd,
    /// How long devices wait after the daemon's death.
    timeout: Duration,
    /// Whether the daemon's child processes end with it, so that `shimai guard-devices` enforces the timeout.
    is_in_pod: bool,
    /// For each device by token, the channel to its task. The task closes it when it ends.
    served: Mutex<BTreeMap<u64, watch::Sender<Instruction>>>,
    timeout_process: Mutex<Option<Child>>,
    /// Whether the devices are left waiting when their connections end.
    is_kept: Arc<AtomicBool>,
    pub(super) reconnections: Arc<Reconnections>,
}

/// What the task of a device does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Instruction {
    /// Fail the device when its connection ends.
    Serve,
    /// Leave the device waiting when its connection ends.
    Keep,
    /// Fail the device now.
    Release,
}

/// The link between a device and its resource.
enum Connection {
    Ublk(ublk::Connection),
    Nbd(nbd::Connection),
}

/// What serves the requests of a device.
enum Server {
    Resource(Arc<RunningResource>),
    Forwarder(ForwardedName),
}

impl Server {
    fn socket(&self, node: &Node) -> std::path::PathBuf {
        match self {
            Self::Resource(running) => node.nbd_socket(running.name()),
            Self::Forwarder(name) => name.socket(node.run_dir()),
        }
    }

    /// The period to which the device's cached data belongs. For a forwarder, that is its attachment.
    async fn promotion_id(&self) -> Option<u64> {
        match self {
            Self::Resource(running) => running.promotion_id().await,
            Self::Forwarder(name) => Some(name.id),
        }
    }
}

impl Devices {
    pub(super) fn new(front_end: FrontEnd, timeout: Duration, is_in_pod: bool) -> io::Result<Self> {
        Ok(Self { daemon: random_u64()?, front_end, timeout, is_in_pod, ..Self::default() })
    }

    pub(super) fn is_in_pod(&self) -> bool {
        self.is_in_pod
    }

    /// Makes the devices wait for the next daemon when their connections end, instead of failing.
    pub(super) fn keep_for_successor(&self) {
        self.is_kept.store(true, Ordering::SeqCst);
    }

    fn served(&self) -> MutexGuard<'_, BTreeMap<u64, watch::Sender<Instruction>>> {
        let mut served = self.served.lock();
        served.retain(|_, task| !task.is_closed());
        served
    }

    fn is_served(&self, token: u64) -> bool {
        self.served().get(&token).is_some_and(|task| task.current() != Instruction::Keep)
            && !self.is_kept.load(Ordering::SeqCst)
    }

    /// Returns the channel to the device's task, if it has one. A release is final.
    fn instruct(&self, token: u64, instruction: Instruction) -> Option<watch::Sender<Instruction>> {
        let task = self.served().get(&token).cloned()?;
        task.send_modify(|last| *last = if *last == Instruction::Release { *last } else { instruction });
        Some(task)
    }

    /// Fails a device if it is served, and waits until that is done.
    async fn release(&self, token: u64) {
        if let Some(task) = self.instruct(token, Instruction::Release) {
            task.closed().await;
        }
    }

    /// Starts the task that fails the device when its connection ends.
    fn supervise(&self, device: KernelDevice, mut connection: Connection) {
        let (task, mut instruction) = watch::channel(Instruction::Serve);
        self.served().insert(device.token, task);
        let is_kept = Arc::clone(&self.is_kept);
        let reconnections = Arc::clone(&self.reconnections);
        spawn(async move {
            let resource = device.target.resource.clone();
            let path = device.path();
            let latest = instruction.clone();
            let must_wait = move || is_kept.load(Ordering::SeqCst) || latest.current() == Instruction::Keep;
            let released = async { instruction.wait_for(|it| *it == Instruction::Release).await.is_ok() };
            tokio::select! {
                true = released => tracing::info!(resource, "removing the block device {}", path.display()),
                never = reset_crashes_when_stable(device.clone()) => match never {},
                reason = connection.ended(&must_wait, &reconnections) => {
                    if must_wait() {
                        return;
                    }
                    tracing::warn!(resource, "failing the block device {}: {reason}", path.display());
                }
            }
            drop(connection);
            fail_device(device).await;
        });
    }
}

/// Resets the device's count of crashes after [`STABLE_AFTER`]. It never completes.
async fn reset_crashes_when_stable(mut device: KernelDevice) -> Infallible {
    if device.crashes > 0 {
        tokio::time::sleep(STABLE_AFTER).await;
        // The device may have been detached.
        let _ = blocking(move || device.update(|it| it.crashes = 0)).await;
    }
    std::future::pending().await
}

impl Connection {
    /// Returns the reason when the resource no longer serves the device. No connection is replaced while `must_wait` holds.
    async fn ended(&mut self, must_wait: &(dyn Fn() -> bool + Sync), reconnections: &Reconnections) -> String {
        match self {
            Self::Ublk(connection) => connection.ended().await,
            Self::Nbd(connection) => connection.maintain(must_wait, reconnections).await.to_string(),
        }
    }
}

/// Connects the waiting devices of a resource that belong to this promotion. Unless `is_planned`, the previous daemon has crashed.
pub(super) async fn take_over(
    node: &Node,
    running: &Arc<RunningResource>,
    promotion_id: u64,
    is_planned: bool,
) -> Result<(), TakeoverError> {
    let is_waiting = |device: &KernelDevice| {
        (device.target.resource == running.name() && device.promotion_id == Some(promotion_id))
            && device.is_usable()
            && !node.devices.is_served(device.token)
    };
    for device in retry_or_skip(|| KernelDevice::all(node.run_dir())).await.into_iter().filter(is_waiting) {
        continue_device(node, &Server::Resource(Arc::clone(running)), device, is_planned).await?;
    }
    Ok(())
}

/// Connects the waiting device of a forwarded attachment to its new forwarder.
pub(super) async fn take_over_forwarded(
    node: &Node,
    name: ForwardedName,
    device: KernelDevice,
    is_planned: bool,
) -> Result<(), TakeoverError> {
    continue_device(node, &Server::Forwarder(name), device, is_planned).await
}

async fn continue_device(
    node: &Node,
    server: &Server,
    device: KernelDevice,
    is_planned: bool,
) -> Result<(), TakeoverError> {
    let path = device.path();
    if !is_planned && device.crashes >= CRASHES_MAX {
        return Err(TakeoverError::RepeatedCrashes(path));
    }
    match reconnect(node, server, device.clone(), is_planned).await {
        Ok(()) => {}
        // The driver reports that as EBUSY or ENODEV.
        Err(_) if device.has_been_stopped() => {
            return Err(TakeoverError::DeviceFailed(path));
        }
        Err(error) => return Err(TakeoverError::Reconnect { path, error }),
    }
    tracing::info!(resource = device.target.resource, "the block device {} continues", path.display());
    Ok(())
}

async fn reconnect(node: &Node, server: &Server, mut device: KernelDevice, is_planned: bool) -> io::Result<()> {
    ensure_timeout_process(node)?;
    let daemon = node.devices.daemon;
    let claim = move |it: &mut KernelDevice| (it.daemon, it.crashes) = (daemon, it.crashes + u32::from(!is_planned));
    let device = blocking(move || device.update(claim).map(|()| device)).await?;
    if device.has_failed {
        return Err(io::Error::other("it has been failed"));
    }
    let connection = match device.front_end {
        FrontEnd::Ublk => Connection::Ublk(ublk::recover(node, server, &device).await?),
        _ => Connection::Nbd(nbd::reconnect(node, server, &device).await?),
    };
    node.devices.supervise(device, connection);
    Ok(())
}

/// Removes the automatic devices that nothing uses, and flushes and fails all others.
pub(super) async fn shut_down(node: &Arc<Node>) {
    let mut removing = tokio::task::JoinSet::new();
    for name in node.names() {
        let node = Arc::clone(node);
        removing.spawn(async move { crate::resources::automatic_devices::remove(&node, &name).await });
    }
    removing.join_all().await;
    let mut stopping = tokio::task::JoinSet::new();
    for device in
        retry_or_skip(|| KernelDevice::all(node.run_dir())).await.into_iter().filter(|device| !device.has_failed)
    {
        let node = Arc::clone(node);
        stopping.spawn(async move {
            if node.devices.is_served(device.token) {
                if let Err(why) = flush_device(&device.path(), STEP_TIMEOUT).await {
                    tracing::warn!("{}", why.reason);
                }
                node.devices.release(device.token).await;
            } else {
                fail_device(device).await;
            }
        });
    }
    stopping.join_all().await;
}

/// Starts the process that fails this daemon's devices after its death, unless it is running.
fn ensure_timeout_process(node: &Node) -> io::Result<()> {
    let Devices { daemon, timeout, timeout_process, is_in_pod, .. } = &node.devices;
    let mut process = timeout_process.lock();
    if !is_in_pod && !process.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None))) {
        *process = Some(start_device_timeout(node.run_dir(), *daemon, *timeout)?);
    }
    Ok(())
}

/// Writes settings of a device's request queue. The device also works without them.
async fn configure_queue(device: &KernelDevice, settings: &[(&str, &str)]) {
    if let Err(error) = shimai_manager::agents::configure_queue(&device.path(), settings, STEP_TIMEOUT).await {
        tracing::warn!(resource = device.target.resource, "{error}");
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}
