//! Performs this node's duties for its volumes. `cluster::reconciler` decides which are due.

use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::reconciler::{Duty, Outcome, Reconciler};
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_io::files::ReadError;
use shimai_io::task::boxed;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_manager::agents::{AttachedDevice, ForwardedName};
use tokio::task::JoinSet;

use super::node::Node;
use super::volumes::VolumeTask;
use super::{attachments, restores, snapshots, volumes};
use crate::host::volume_files;
use crate::resources::clients;

/// The longest time by which a missing key can delay a duty.
const AUDIT_INTERVAL: Duration = Duration::from_secs(10);

/// Wakes the volumes that this node has files of. One may have been deleted or detached while the node was down.
fn wake_leftovers(node: &Node, reconciler: &mut Reconciler) -> Result<(), ReadError> {
    volume_files::defined_names(node)?.iter().for_each(|name| reconciler.wake(name, Duty::Steps));
    let attached = AttachedDevice::volumes(node.run_dir())?.into_iter();
    attached
        .filter(|name| ForwardedName::parse(name).is_none())
        .for_each(|name| reconciler.wake(&name, Duty::Attachment));
    Ok(())
}

/// Runs until the manager stops. The duties end with it, so that none runs beside those of the next manager.
pub(crate) async fn run(node: Weak<Node>, manager: Weak<Manager>) -> Option<()> {
    let node = node.upgrade()?;
    let consensus = manager.upgrade()?.consensus().clone();
    let mut states = consensus.state();
    let mut quorum = consensus.has_quorum();
    let mut reconciler = Reconciler::new(node.name().to_owned(), consensus.incarnation());
    drop(consensus);
    let mut stopped = std::pin::pin!(manager.upgrade()?.stopped());
    let mut has_woken_leftovers = false;
    clients::forget_mounts(&node);
    let descriptions = volumes::Descriptions::new(states.clone());
    let mut duties = Duties { descriptions, exports: Default::default(), tasks: JoinSet::new() };
    let mut audit_at = clock::now() + AUDIT_INTERVAL;
    loop {
        let manager = manager.upgrade()?;
        let now = clock::now();
        let state = states.current_and_update();
        // A failure is repeated in the next pass, which the audit begins at the latest.
        has_woken_leftovers = has_woken_leftovers
            || wake_leftovers(&node, &mut reconciler).inspect_err(|error| tracing::warn!("{error}")).is_ok();
        if reconciler.observe(&state, quorum.current_and_update()) {
            // This includes the resources outside the catalog.
            clients::apply_rules(&node, &manager, None);
        }
        if audit_at <= now {
            audit_at = now + AUDIT_INTERVAL;
            report_missed(&reconciler.audit(&state));
        }
        while let Some((name, duty)) = reconciler.start_next(now) {
            if let Some(outcome) = duties.start(&node, &manager, &state, &name, duty) {
                reconciler.finish(now, &name, duty, outcome);
            }
        }
        drop((manager, state));
        let deadline = reconciler.next_deadline().map_or(audit_at, |at| at.min(audit_at));
        tokio::select! {
            () = &mut stopped => return None,
            result = states.changed() => result.ok()?,
            result = quorum.changed() => result.ok()?,
            Some(ended) = duties.tasks.join_next() => {
                let (name, duty, outcome) = ended.ok()?;
                reconciler.finish(clock::now(), &name, duty, outcome);
            }
            () = node.resource_started.notified() => reconciler.wake_all(Duty::SnapshotExports),
            () = tokio::time::sleep(deadline.since(clock::now())) => {}
        }
    }
}

fn report_missed(volumes: &[String]) {
    for resource in volumes {
        tracing::warn!("{resource}: a periodic check has found overdue work, and starts it now; report this bug");
    }
    debug_assert!(volumes.is_empty(), "every change of a volume must have a key");
}

/// The running duties, and what the others remember between their runs.
struct Duties {
    descriptions: volumes::Descriptions,
    exports: snapshots::Exported,
    tasks: JoinSet<(String, Duty, Outcome)>,
}

impl Duties {
    /// Returns the outcome of a duty that needs no task.
    fn start(
        &mut self,
        node: &Arc<Node>,
        manager: &Arc<Manager>,
        state: &ClusterState,
        name: &str,
        duty: Duty,
    ) -> Option<Outcome> {
        let task = VolumeTask { node: Arc::clone(node), manager: Arc::downgrade(manager), name: name.to_owned() };
        match duty {
            Duty::ClientRules => clients::apply_rules(node, manager, Some(name)),
            Duty::SnapshotExports => self.exports.refresh(node, state, name),
            Duty::Descriptions => self.descriptions.refresh(node, state, name),
            Duty::Steps => return self.spawn(name, duty, task.run_steps()),
            Duty::Attachment => return self.spawn(name, duty, attachments::keep_device(task)),
            Duty::Capture => return self.spawn(name, duty, snapshots::take_requested(task)),
            Duty::SnapshotParts => return self.spawn(name, duty, snapshots::keep_parts(task)),
            Duty::Restore => return self.spawn(name, duty, restores::undo::watch_writer(task)),
        }
        Some(Outcome::Done)
    }

    fn spawn(
        &mut self,
        name: &str,
        duty: Duty,
        work: impl Future<Output = Outcome> + Send + 'static,
    ) -> Option<Outcome> {
        let name = name.to_owned();
        let work = boxed(work);
        self.tasks.spawn(boxed(async move { (name, duty, work.await) }));
        None
    }
}
