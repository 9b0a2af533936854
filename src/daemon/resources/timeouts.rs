//! Gives the managed volumes, and the next daemon, the time by which the cluster's timeouts are longer than the default.

use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::grants::LeaseTiming;
use shimai_io::files;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;

use super::node::Node;
use super::running::RunningResource;

/// The file in the run directory that exists while a node may hold a long lease. The next daemon needs to know that before it has
/// read the cluster log.
const LONG_LEASE_MARKER: &str = "long-lease";

/// The time that is added to the automatic timeouts of each volume.
#[derive(Debug, Default)]
pub(crate) struct TimeoutExtension(Mutex<Duration>);

impl TimeoutExtension {
    /// Gives a resource that has just been listed as running its extension.
    pub(super) fn apply(&self, running: &RunningResource) {
        let extension = self.0.lock();
        if !extension.is_zero() {
            running.set_timeout_extension(*extension);
        }
    }

    fn replace(&self, node: &Node, new: Duration) {
        let mut extension = self.0.lock();
        if std::mem::replace(&mut *extension, new) != new {
            node.all_running().iter().for_each(|running| running.set_timeout_extension(new));
        }
    }
}

/// Follows the setting until the manager ends.
pub(crate) async fn keep_current(node: Weak<Node>, manager: Weak<Manager>) -> Option<()> {
    let mut states = manager.upgrade()?.consensus().state();
    let mut is_marked = None;
    loop {
        let is_set = states.current_and_update().timeouts().is_some();
        let node = node.upgrade()?;
        let manager = manager.upgrade()?;
        node.timeout_extension.replace(&node, manager.lease_timing().extension());
        let is_long = manager.longest_lease_timing() == LeaseTiming::LONG;
        if is_set && is_marked != Some(is_long) {
            is_marked = mark(node.run_dir(), is_long).then_some(is_long);
        }
        drop((node, manager));
        states.changed().await.ok()?;
    }
}

/// Creates or removes the marker, and returns whether that has succeeded.
fn mark(run_dir: &Path, is_long: bool) -> bool {
    let path = run_dir.join(LONG_LEASE_MARKER);
    let result = if is_long { std::fs::write(&path, "") } else { std::fs::remove_file(&path) };
    match result {
        Err(error) if is_long || error.kind() != std::io::ErrorKind::NotFound => {
            tracing::warn!("cannot record the timeouts for the next daemon: {}: {error}", path.display());
            false
        }
        _ => true,
    }
}

/// How much longer than by default a grant may wait for the lease of the previous daemon.
pub(crate) fn extra_wait_for_previous_daemon(run_dir: &Path) -> Duration {
    match files::may_exist(&run_dir.join(LONG_LEASE_MARKER)) {
        true => LeaseTiming::LONG.extra_wait(),
        false => Duration::ZERO,
    }
}
