//! Creates the mount points that a failover to this node would need, because its system disk may be full or read-only by then.
//!
//! The node gets only the empty directory that every unmount leaves. Like the agent `mount`, it never removes one.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use shimai_cluster::agent::{AgentClass, Native};
use shimai_cluster::report::health::{StandbyService, VolumeServices};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::clock;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_manager::panics::or_empty;
use tokio::time::sleep;

/// The shortest time between two passes, each of which may compile the configuration.
const PASS_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before a directory that could not be created is tried again. The health reports it meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Runs until the manager ends.
pub(crate) async fn create_ahead(manager: Weak<Manager>) {
    // Only root can mount.
    let Some(running) = manager.upgrade().filter(|_| nix::unistd::geteuid().is_root()) else { return };
    let (mut states, node) = (running.consensus().state(), running.consensus().node().to_owned());
    drop(running);
    let mut creator = Creator { node, ..Creator::default() };
    loop {
        let state = states.current_and_update();
        let pass = spawn_blocking(move || {
            let has_failed = or_empty(|| creator.run_pass(&state));
            (creator, has_failed)
        });
        let Ok((returned, has_failed)) = pass.await else { return };
        creator = returned;
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            () = sleep(RETRY_DELAY), if has_failed => {}
        }
        sleep(PASS_INTERVAL).await;
    }
}

#[derive(Default)]
struct Creator {
    node: String,
    services: VolumeServices,
    /// The directories that have existed. Later passes leave them alone, so that an operator can replace one.
    done: BTreeSet<String>,
}

impl Creator {
    /// Returns whether a directory could not be created. It blocks.
    fn run_pass(&mut self, state: &ClusterState) -> bool {
        let services = self.services.on_standby(state, &self.node, Timestamp(clock::time_of_day().as_secs()));
        let mut has_failed = false;
        for directory in services.iter().filter_map(volume_mount_point) {
            if self.done.contains(directory) || is_inside_another_mount(directory, &services) {
                continue;
            }
            match fs::create_dir_all(directory) {
                Ok(()) => _ = self.done.insert(directory.clone()),
                Err(_) => has_failed = true,
            }
        }
        has_failed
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
