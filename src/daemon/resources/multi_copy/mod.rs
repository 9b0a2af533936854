//! Runs resources with more than two copies: starts them, connects them to the cluster manager, and reports their state.
//!
//! ```text
//!   manager ── GrantView ──► views ──► engine ── CopyReport ──► manager
//! ```
//!
//! Not here: the decisions (`replica::rules`, `cluster::grants`), the copy set of a `.res` file (`config`), and
//! changes of the copy set (`storage_commands`).

mod status;
mod verify;
mod views;

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shimai_config::{Config, OnNoData, Resource};
use shimai_engine::{MultiCopySpec, PeerSpec};
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::copies::CopySet;
use shimai_replica::MultiCopyOptions;

pub(crate) use self::status::{CopyStatusCall, copy_status_on, local_copy_status, status_lines};
pub(crate) use self::verify::run_subcommand;
pub(crate) use self::views::forward_views;
use super::node::Node;
use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::membership::MemberFile;
use crate::host::volume_files;
use crate::settings::{connections, settings};

/// The manager that starts this node's resources. Unlike `Node::manager`, it is set before that manager's first order.
#[derive(Clone, Debug, Default)]
pub(crate) struct ManagerSlot(Arc<Mutex<Weak<Manager>>>);

impl ManagerSlot {
    pub(crate) fn set(&self, manager: &Arc<Manager>) {
        *self.0.lock() = Arc::downgrade(manager);
    }

    pub(super) fn get(&self) -> Weak<Manager> {
        self.0.lock().clone()
    }
}

/// Returns the copy set that a configuration describes, or the reason why it cannot run.
pub(crate) fn copy_set(config: &Config, name: &str) -> Result<CopySet, RequestError> {
    config.copy_set(name).map_err(RequestError::from)
}

/// Refuses a multi-copy resource whose configuration cannot run. The cluster has checked that of a catalog volume.
pub(crate) fn check_configuration(node: &Node, config: &Config, resource: &Resource) -> Result<(), RequestError> {
    if resource.is_multi_copy() && volume_files::definition_path(node, &resource.name).is_none() {
        copy_set(config, &resource.name)?;
    }
    Ok(())
}

/// Refuses a multi-copy resource that no grants would protect. Returns whether it was promoted outside the cluster.
pub(crate) fn check_management(node: &Node, name: &str) -> Result<bool, RequestError> {
    let refuse = |message, advice: Advice| Err(RequestError::Command(Error::new(message).advise(advice)));
    match node.has_grants(name) {
        Some(true) => Ok(false),
        Some(false) => refuse(
            format!(
                "{name} has more than two hosts or a quorum, which kernel DRBD cannot take part in; run shimai on all \
                 hosts and remove peer-kind=kernel"
            ),
            "shimai config show".into(),
        ),
        None if MemberFile::read(node).is_ok_and(|file| file.alone.iter().any(|alone| alone == name)) => Ok(true),
        None if crate::host::membership::is_member(node) => refuse(
            format!(
                "{name} has more than two hosts or a quorum, so only the cluster can run it; add it to the cluster"
            ),
            Advice::cluster(&["resource", "create", name, "volume", "promotable"]),
        ),
        None => refuse(
            format!(
                "{name} has more than two hosts or a quorum, so only a cluster can decide which copies are in sync; \
                 create a cluster of its hosts"
            ),
            "shimai cluster init NAME".into(),
        ),
    }
}

/// Checks that a resource may start, and returns what its thread needs for the multi-copy rules, if it follows them.
pub(crate) fn prepare_start(
    node: &Node,
    config: &Config,
    resource: &Resource,
) -> Result<Option<MultiCopySpec>, RequestError> {
    if !resource.is_multi_copy() {
        return Ok(None);
    }
    check_configuration(node, config, resource)?;
    let is_alone = check_management(node, &resource.name)?;
    let manager = if is_alone { Weak::new() } else { node.copy_manager.get() };
    let name = resource.name.clone();
    let on_report = move |report| {
        if let Some(manager) = manager.upgrade() {
            manager.report_copies(&name, report);
        }
    };
    let options = MultiCopyOptions { fails_without_quorum: fails_without_quorum(resource), is_alone };
    Ok(Some(MultiCopySpec { options, resync_hook: node.resync_hook.get().cloned(), on_report: Arc::new(on_report) }))
}

fn fails_without_quorum(resource: &Resource) -> bool {
    resource.options.on_no_quorum == OnNoData::IoError
}

/// Gives a running multi-copy resource the peers of `wanted`, with their options and addresses.
///
/// It fails while a peer that has left still uses a new peer's node id, so the caller should retry.
pub(crate) async fn apply_peers(running: &RunningResource, wanted: &Resource) -> Result<(), RequestError> {
    wanted.check_multi_copy()?;
    let parts = settings(wanted, [0; 32])?.peers.into_iter().zip(connections(wanted)?);
    let peers: Vec<_> = parts.map(|(settings, addresses)| PeerSpec { settings, addresses }).collect();
    running.set_peers(&peers, fails_without_quorum(wanted)).await?;
    running.on_peers_accepted(&wanted.peers);
    Ok(())
}
