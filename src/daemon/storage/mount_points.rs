//! Prepares the mount points of the volumes that this node does not serve, and releases those that no volume has any more.
//!
//! A directory is created ahead, because the system disk may be full or read-only at a failover. It is immutable, because a file that
//! a program put there would not be in the volume, and the next mount would hide it. The agent `mount` does the same at its start.
//! No directory is ever removed.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::agents::{AgentClass, Native};
use shimai_cluster::catalog;
use shimai_cluster::report::health::{StandbyService, VolumeServices};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::clock;
use shimai_io::files::mount_point::{self, Outcome};
use shimai_io::task::spawn_blocking;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_manager::panics::or_empty;
use tokio::time::{sleep, timeout};

/// The shortest time between two passes, each of which may compile the configuration.
const PASS_INTERVAL: Duration = Duration::from_secs(1);

/// That time while a removed mount is stopping. A script may use the directory as soon as its command has returned.
const RELEASE_INTERVAL: Duration = Duration::from_millis(20);

/// The pause before a directory that could not be created or released is tried again. The health reports the former meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Runs until the manager ends.
pub(crate) async fn maintain(manager: Weak<Manager>) {
    // Only root can mount.
    let Some(running) = manager.upgrade().filter(|_| nix::unistd::geteuid().is_root()) else { return };
    let mut states = running.consensus().state();
    let node = running.consensus().node().to_owned();
    drop(running);
    let mut mount_points = MountPoints { node, ..MountPoints::default() };
    loop {
        let state = states.current_and_update();
        let mut mounts = mount_count(&state);
        let pass = spawn_blocking(move || {
            let has_failed = or_empty(|| mount_points.run_pass(&state));
            (mount_points, has_failed)
        });
        let Ok((returned, has_failed)) = pass.await else { return };
        mount_points = returned;
        let is_releasing = !mount_points.unreleased.is_empty();
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            () = sleep(RETRY_DELAY), if has_failed || is_releasing => {}
        }
        let has_lost_a_mount = |state: &Arc<ClusterState>| {
            mount_points.note_configured(state);
            mounts = mounts.max(mount_count(state));
            mount_count(state) < mounts
        };
        let removal = async { states.wait_for(has_lost_a_mount).await.is_ok() };
        let _ = timeout(if is_releasing { RELEASE_INTERVAL } else { PASS_INTERVAL }, removal).await;
    }
}

fn mount_count(state: &ClusterState) -> usize {
    state.catalog.volumes.values().filter(|volume| volume.mount.is_some()).count()
}

#[derive(Default)]
struct MountPoints {
    node: String,
    services: VolumeServices,
    /// The mount points of all volumes at the last pass, and since then.
    configured: BTreeSet<String>,
    /// The directories that were prepared. Later passes leave them alone, so that an operator can replace one.
    prepared: BTreeSet<String>,
    /// The former mount points on which a file system is still mounted.
    unreleased: BTreeSet<String>,
}

impl MountPoints {
    /// Remembers the mount points of a state between two passes. The agent protects one even if it is gone before the next pass.
    fn note_configured(&mut self, state: &ClusterState) {
        for mount in state.catalog.volumes.values().filter_map(|volume| volume.mount.as_ref()) {
            if !self.configured.contains(&mount.directory) {
                self.configured.insert(mount.directory.clone());
            }
        }
    }

    /// Returns whether a directory could not be created. It blocks.
    fn run_pass(&mut self, state: &ClusterState) -> bool {
        let now = Timestamp(clock::time_of_day().as_secs());
        let mut configured = BTreeSet::new();
        let mut idle = BTreeSet::new();
        for (name, volume) in &state.catalog.volumes {
            let Some(mount) = &volume.mount else { continue };
            configured.insert(mount.directory.clone());
            if volume.host(&self.node).is_some() && catalog::holder(state, name) != Some(self.node.as_str()) {
                idle.insert(&mount.directory);
            }
        }
        let all = self.services.all(state, &self.node, now);
        configured.extend(all.iter().filter_map(volume_mount_point).cloned());
        self.release_others(configured);

        let services = self.services.on_standby(state, &self.node, now);
        idle.extend(services.iter().filter_map(volume_mount_point));
        let mut has_failed = false;
        for directory in idle.into_iter().filter(|it| !is_inside_another_mount(it, &services)) {
            has_failed |= self.prepare(directory).is_err();
        }
        has_failed
    }

    fn prepare(&mut self, directory: &str) -> std::io::Result<()> {
        if self.prepared.contains(directory) {
            return Ok(());
        }
        fs::create_dir_all(directory)?;
        match mount_point::protect(Path::new(directory)) {
            // The former Primary is still unmounting it.
            Ok(Outcome::Covered) => return Ok(()),
            Ok(Outcome::Done) => {}
            Err(error) => tracing::warn!("cannot make the mount point {directory} immutable: {error}"),
        }
        self.prepared.insert(directory.into());
        Ok(())
    }

    /// Releases the directories that were mount points, and are not among those that are `configured` now.
    fn release_others(&mut self, configured: BTreeSet<String>) {
        self.unreleased.append(&mut self.configured);
        self.unreleased.retain(|directory| !configured.contains(directory));
        self.prepared.retain(|directory| configured.contains(directory));
        self.configured = configured;
        self.unreleased.retain(|directory| match mount_point::release(Path::new(directory)) {
            Ok(outcome) => outcome == Outcome::Covered,
            Err(error) => {
                tracing::debug!("cannot clear the immutable attribute of {directory}: {error}");
                false
            }
        });
    }
}

/// The directory on which a service mounts a volume.
fn volume_mount_point(service: &StandbyService) -> Option<&String> {
    let mounts_volume = matches!(service.agent.class, AgentClass::Native(Native::Mount))
        && service.parameters.get("volume").is_some_and(|volume| !volume.is_empty());
    service.parameters.get("directory").filter(|directory| mounts_volume && Path::new(directory).is_absolute())
}

/// Whether a mount point belongs in the file system that another of these services mounts.
pub(crate) fn is_inside_another_mount(directory: &str, services: &[StandbyService]) -> bool {
    let mut others = services.iter().filter_map(|it| it.parameters.get("directory")).filter(|it| *it != directory);
    others.any(|other| Path::new(directory).starts_with(other))
}
