//! Continues the work of the previous daemon: brings its resources up again, and takes over or fails their block devices.
//!
//! After a planned replacement this covers every resource that was up. After a crash it covers only those with a waiting device.
//!
//! Elsewhere: whether a promotion continues (`replica::resume`), resources that the cluster manages (`cluster::controller`), and the
//! previous daemon's part (`replacement`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use shimai_cluster::controller::{CRASH_RESUME_TIMEOUT, REPLACEMENT_TIMEOUT, Resumption};
use shimai_control::HANDOVER_FILE;
use shimai_control::Verb;
use shimai_engine::{Predecessor, ResumeFile};
use shimai_io::files::retry_or_skip;
use shimai_io::task::boxed;
use shimai_io::watched::Watched;
use shimai_io::{clock, sync_witness};
use shimai_manager::agents::{ForwardedName, KernelDevice, fail_devices, local_devices};
use shimai_model::Error;
use shimai_model::shell;
use shimai_model::time::Instant;
use shimai_replica::ResumeRefusal;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::watch;

use super::CRASHES_MAX;
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::{managed, operate};

/// How much longer than its deadline a resource's thread may take to report why it has given up.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// How long the witnesses of the previous daemon's buffered disks may take to sync them. The daemon's start waits for that.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(5);
const WITNESS_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What a daemon leaves for its successor in a planned replacement.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Handover {
    /// The kernel's boot id. The deadline and the resume records are void after a reboot.
    boot: String,
    deadline_nanos: u64,
    /// The resources that were up.
    resources: BTreeMap<String, HandedResource>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandedResource {
    /// The file that the resource was started from. `None` if the cluster manager runs it.
    pub(crate) configuration: Option<PathBuf>,
    pub(crate) is_primary: bool,
}

impl Handover {
    pub(crate) fn new(deadline: Instant, resources: BTreeMap<String, HandedResource>) -> Self {
        Self { boot: boot_id(), deadline_nanos: deadline.as_nanos(), resources }
    }

    pub(crate) fn write(&self, run_dir: &Path) -> std::io::Result<()> {
        std::fs::write(run_dir.join(HANDOVER_FILE), serde_json::to_vec(self)?)
    }

    /// Removes the file. One that stays is ignored after its deadline.
    pub(crate) fn remove(run_dir: &Path) {
        let _ = std::fs::remove_file(run_dir.join(HANDOVER_FILE));
    }

    /// Reads the file, unless it is from another boot or its deadline has passed.
    fn read(run_dir: &Path) -> Option<Self> {
        let handover: Self = serde_json::from_slice(&std::fs::read(run_dir.join(HANDOVER_FILE)).ok()?).ok()?;
        (handover.boot == boot_id() && clock::now().as_nanos() < handover.deadline_nanos).then_some(handover)
    }
}

fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// The state of this daemon's takeover.
#[derive(Debug, Default)]
pub(crate) struct Resumptions {
    for_manager: Mutex<Option<Resumption>>,
    progress: watch::Sender<Progress>,
}

/// Why a resource or its devices were not taken over from the previous daemon.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TakeoverError {
    #[error(transparent)]
    Promotion(#[from] ResumeRefusal),
    #[error(transparent)]
    Resource(#[from] RequestError),
    #[error("the cluster manages the resource, but does not grant it")]
    NotGranted,
    #[error("the previous daemon has left no record that it was the only Primary and had every write on its disks")]
    NoRecord,
    #[error(
        "{CRASHES_MAX} daemons in a row have crashed soon after taking over {0}, so one of its requests may be the cause"
    )]
    RepeatedCrashes(PathBuf),
    #[error("{0} was failed meanwhile, by a stop of its service, `detach-device` or the device timeout")]
    DeviceFailed(PathBuf),
    #[error("cannot connect {} again: {error}", .path.display())]
    Reconnect {
        path: PathBuf,
        #[source]
        error: std::io::Error,
    },
}

#[derive(Debug, Default)]
struct Progress {
    is_running: bool,
    /// By resource, the result of the takeover once there is one.
    results: BTreeMap<String, Option<Result<(), TakeoverError>>>,
}

impl Resumptions {
    fn for_manager(&self) -> MutexGuard<'_, Option<Resumption>> {
        self.for_manager.lock()
    }

    /// What the first cluster manager of this daemon continues.
    pub(crate) fn take_for_manager(&self) -> Option<Resumption> {
        self.for_manager().take()
    }

    fn has_failed(&self, name: &str) -> bool {
        self.progress.with_current(|progress| matches!(progress.results.get(name), Some(Some(Err(_)))))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.progress.with_current(|progress| progress.is_running)
    }
}

/// The work that [`prepare`] has found.
pub(crate) struct Takeover {
    /// Whether the previous daemon was replaced by a command.
    pub(crate) is_planned: bool,
    resources: Vec<ResourceTakeover>,
}

struct ResourceTakeover {
    name: String,
    /// The file to start the resource from. `None` if the cluster manager starts it.
    configuration: Option<PathBuf>,
    /// Receives whether its promotion continues. `None` for a Secondary.
    outcome: Option<UnboundedReceiver<Result<u64, ResumeRefusal>>>,
    deadline: Instant,
}

/// Finds what the previous daemon has left, and fails the devices that cannot continue. Call it before anything can start a resource.
pub(crate) async fn prepare(node: &Node) -> Takeover {
    let run_dir = node.run_dir();
    let now = clock::now();
    let handover = Handover::read(run_dir);
    let planned_deadline = handover.as_ref().map(|handover| Instant::from_nanos(handover.deadline_nanos));
    let handed = handover.map(|handover| handover.resources).unwrap_or_default();
    let crash_timeout = CRASH_RESUME_TIMEOUT + crate::resources::timeouts::extra_wait_for_previous_daemon(run_dir);
    let deadline_for =
        |is_managed| planned_deadline.unwrap_or(now + if is_managed { crash_timeout } else { REPLACEMENT_TIMEOUT });
    let found = retry_or_skip(|| local_devices(run_dir)).await;
    let of_resources = found.into_iter().filter(|it| ForwardedName::parse(&it.resource).is_none());
    let devices: Vec<(String, u64)> =
        of_resources.filter_map(|device| Some((device.resource, device.promotion_id?))).collect();
    let names: BTreeSet<&String> = handed.keys().chain(devices.iter().map(|(name, _)| name)).collect();
    let mut resources = Vec::new();
    let mut results = BTreeMap::new();
    let mut grants = BTreeMap::new();
    for name in names {
        let was_primary = handed.get(name).is_some_and(|handed| handed.is_primary);
        let is_wanted = |file: &ResumeFile| was_primary || devices.contains(&(name.clone(), file.record.promotion));
        let path = ResumeFile::path(run_dir, name);
        let mut file = ResumeFile::read(&path).filter(|file| file.record.is_complete && is_wanted(file));
        if file.is_some() && !are_buffered_disks_synced(&path, now + WITNESS_TIMEOUT).await {
            tracing::warn!(
                resource = name,
                "a buffered disk was not synced after the crash, so it may have lost writes"
            );
            file = None;
        }
        fail_devices(run_dir, name, file.as_ref().map(|file| file.record.promotion)).await;
        let configuration = handed.get(name).and_then(|handed| handed.configuration.clone());
        let mut resource =
            ResourceTakeover { name: name.clone(), configuration, outcome: None, deadline: deadline_for(false) };
        let mut result = None;
        match file {
            Some(ResumeFile { configuration, record }) => {
                grants.extend(record.grant.map(|grant| (name.clone(), grant)));
                let (outcome, receiver) = unbounded_channel();
                let deadline = deadline_for(record.grant.is_some());
                resource.configuration = record.grant.is_none().then_some(configuration);
                (resource.outcome, resource.deadline) = (Some(receiver), deadline);
                node.predecessors.insert(name.clone(), Predecessor { record, deadline, outcome });
            }
            None if was_primary || !handed.contains_key(name) => {
                let why = TakeoverError::NoRecord;
                tracing::warn!(resource = name, "this node does not continue as Primary: {why}");
                result = Some(Err(why));
            }
            None => {}
        }
        results.insert(name.clone(), result);
        resources.push(resource);
    }
    // A marker that stays only keeps devices from continuing after the next crash.
    let _ = std::fs::remove_dir_all(ResumeFile::path(run_dir, sync_witness::MARKERS));
    let is_planned = planned_deadline.is_some();
    if is_planned || !grants.is_empty() {
        *node.resumptions.for_manager() = Some(Resumption::new(is_planned, deadline_for(true), grants));
    }
    node.resumptions.progress.send_replace(Progress { is_running: is_planned || !results.is_empty(), results });
    Takeover { is_planned, resources }
}

/// Waits for the witnesses of a resource's buffered disks. Returns false if one has not synced its disk by the deadline.
async fn are_buffered_disks_synced(resume_file: &Path, deadline: Instant) -> bool {
    while !sync_witness::have_all_synced(resume_file) {
        if clock::now() >= deadline {
            return false;
        }
        tokio::time::sleep(WITNESS_POLL_INTERVAL).await;
    }
    true
}

/// Performs the takeover. Call it after the cluster manager has started, if there is one.
pub(crate) async fn run(node: Arc<Node>, takeover: Takeover) {
    // A manager that starts later, or in a new cluster, has nothing to continue.
    node.resumptions.take_for_manager();
    let mut tasks = tokio::task::JoinSet::new();
    for resource in takeover.resources {
        tasks.spawn(boxed(take_over(Arc::clone(&node), resource, takeover.is_planned)));
    }
    tasks.join_all().await;
    if let Some(manager) = node.try_manager().filter(|_| node.resumptions.is_running()) {
        manager.wait_for_replacement_step().await;
    }
    // Until here, another crash leaves the same work to the next daemon.
    Handover::remove(node.run_dir());
    node.resumptions.progress.send_modify(|progress| progress.is_running = false);
}

async fn take_over(node: Arc<Node>, mut resource: ResourceTakeover, is_planned: bool) {
    let limit = resource.deadline.since(clock::now()) + REPORT_DELAY;
    let promotion = tokio::time::timeout(limit, continue_promotion(&node, &mut resource)).await;
    let name = resource.name;
    let result = match promotion.unwrap_or_else(|_| Err(ResumeRefusal::TimedOut.into())) {
        Ok(Some(promotion)) => match node.require(&name) {
            Ok(running) => super::take_over(&node, &running, promotion, is_planned).await,
            Err(error) => Err(error.into()),
        },
        other => other.map(|_| ()),
    };
    if let Err(why) = &result {
        tracing::warn!(resource = name, "cannot take over from the previous daemon: {why}");
        give_up(&node, &name).await;
    }
    node.resumptions
        .progress
        .send_modify(|progress| _ = progress.results.entry(name).or_default().get_or_insert(result));
}

/// Fails the devices of a resource, and keeps its next start from continuing their promotion.
pub(super) async fn give_up(node: &Node, name: &str) {
    if node.predecessors.remove(name).is_some() {
        let _ = std::fs::remove_file(ResumeFile::path(node.run_dir(), name));
    }
    fail_devices(node.run_dir(), name, None).await;
}

/// Brings the resource up, and returns the id of its promotion if it has one that continues.
async fn continue_promotion(node: &Arc<Node>, resource: &mut ResourceTakeover) -> Result<Option<u64>, TakeoverError> {
    if let Some(configuration) = resource.configuration.clone() {
        if managed::has_grants(node, &resource.name).await.is_some() {
            return Err(TakeoverError::NotGranted);
        }
        let node = Arc::clone(node);
        let name = resource.name.clone();
        let up = operate::run_uncancellable(async move {
            let out = ReplySink::discarding();
            let _guard = node.resource_locks.acquire(&name, Verb::Up, &out).await;
            operate::bring_up(&node, &node.config(configuration.to_str())?, &name, None, &out).await
        });
        up.await?;
    }
    let Some(outcome) = &mut resource.outcome else { return Ok(None) };
    outcome.recv().await.unwrap_or(Err(ResumeRefusal::Demoted)).map(Some).map_err(TakeoverError::Promotion)
}

/// Waits until the takeover of one resource, or all of it, has ended. Returns whether that took any time.
///
/// # Errors
/// A resource was not taken over.
pub(crate) async fn wait(node: &Node, resource: Option<&str>) -> Result<bool, RequestError> {
    let has_ended = |progress: &Progress| match resource {
        Some(name) => progress.results.get(name).is_none_or(Option::is_some),
        None => !progress.is_running,
    };
    if let Some(running) = resource.and_then(|name| node.find(name)).filter(|_| !node.resumptions.is_running())
        && node.resumptions.has_failed(running.name())
        && let promotion @ Some(_) = running.promotion_id().await
        // A promotion continues although its device could not.
        && KernelDevice::all(node.run_dir()).is_ok_and(|all| !all.iter().any(|it| it.has_failed && it.promotion_id == promotion))
    {
        // The node has been promoted again since the failure.
        node.resumptions.progress.send_modify(|progress| _ = progress.results.remove(running.name()));
    }
    let mut progress = node.resumptions.progress.subscribe();
    let has_waited = !progress.with_current(has_ended);
    let progress = progress.wait_for(has_ended).await.map_err(|_| RequestError::Interrupted)?;
    let results = progress.results.iter().filter(|(name, _)| resource.is_none_or(|resource| resource == *name));
    let failure = |(name, result): (&String, &Option<Result<(), TakeoverError>>)| {
        let why = result.as_ref()?.as_ref().err()?;
        let message = format!("the new daemon has not taken over {name}: {why}");
        Some((
            name.clone(),
            RequestError::Command(Error::new(message).next(format!("why {name}", name = shell::quote(name)))),
        ))
    };
    RequestError::of_several(results.filter_map(failure).collect()).map(|()| has_waited)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The daemon that reads the file may be a later release than the one that wrote it.
    #[test]
    fn released_handover_is_read_and_written_unchanged() {
        let text = include_str!("../../../tests/compat/run_directory/replacement.json");
        let handover: Handover = serde_json::from_str(text).unwrap();
        assert_eq!(handover.resources["data"], HandedResource { configuration: None, is_primary: true });
        assert_eq!(serde_json::to_string(&handover).unwrap(), text.trim_end());
    }

    #[test]
    fn handover_is_void_after_its_deadline_or_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let is_read = |handover: Handover| handover.write(dir.path()).is_ok() && Handover::read(dir.path()).is_some();
        let valid = || Handover::new(clock::now() + Duration::from_secs(3600), BTreeMap::new());
        assert!(is_read(valid()));
        assert!(!is_read(Handover::new(clock::now(), BTreeMap::new())));
        assert!(!is_read(Handover { boot: "another".into(), ..valid() }));
    }
}
