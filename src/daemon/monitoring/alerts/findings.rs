//! The findings about alerts that this member cannot deliver.

use std::fs;
use std::io;

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use shimai_cluster::configuration::health_alert;
use shimai_cluster::configuration::{Alert, AlertKind};
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_io::configured_programs;
use shimai_model::finding::{Code, Finding};

use crate::host::node::Node;

/// Whether a member ever runs or sends an alert. An arbiter runs programs only for storage events.
pub(super) fn is_used_on(state: &ClusterState, alert: &Alert, member: &str) -> bool {
    let is_arbiter = state.members.get(member).is_some_and(|it| it.kind == MemberKind::Arbiter);
    !is_arbiter || !alert.channel.is_program() || alert.kinds.contains(&AlertKind::Resources)
}

/// One finding for each enabled alert whose program is missing here, or whose last delivery has failed. It may block.
pub(crate) fn warnings(node: &Node, state: &ClusterState) -> Vec<Finding> {
    let Some((manager, configuration)) = node.try_manager().zip(state.configuration()) else { return Vec::new() };
    let own = node.name();
    let failures = manager.alert_failures();
    failures.retain_configured(&configuration.alerts);
    let used = configuration.alerts.iter().filter(|alert| alert.is_enabled && is_used_on(state, alert, own));
    let warning = |alert: &Alert| {
        let unusable = health_alert::program(alert).and_then(|path| Some((path, check_program(path).err()?)));
        let fact = match unusable {
            Some((path, error)) => format!("{own} cannot run {path} for this alert: {error}"),
            None => format!("the last delivery from {own} has failed: {reason}", reason = failures.reason(alert)?),
        };
        let command = format!("shimai alert test {id}    (after fixing the cause)", id = alert.id);
        Some(Code::AlertFailing.finding(&alert.id, fact, "the recipients may not learn of a failure", command))
    };
    used.filter_map(warning).collect()
}

fn check_program(path: &str) -> io::Result<()> {
    configured_programs::check()?;
    if fs::metadata(path)?.is_dir() {
        return Err(Errno::EISDIR.into());
    }
    Ok(access(path, AccessFlags::X_OK)?)
}
