//! The review of commands that act on one node and write no log entry.
//!
//! Such a command describes its effect as a [`LocalChange`]. The needs and the conflicts judge the cluster with and without that
//! effect, as they do for an entry.
//!
//! Invariant: `--force` overrides every breach. The operator on a node can know more than the log, and must be able to repair it.

use std::collections::BTreeSet;

use super::breach::{Breach, DataLoss, Policy};
use super::needs::Need;
use super::planned_state::{LocalEffect, PlannedState};
use super::{Consent, Verdict, conflicts, manual_actions};
use crate::catalog::{holder, is_in_sync};
use crate::scheduler::effective;
use crate::state::ClusterState;
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::advice::{Advice, ReplicaVerb, StorageAction};

/// What a command would do on the node that runs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalChange {
    /// One of DRBD's commands acts on this node's replica.
    Verb {
        /// The replicated resource.
        resource: String,
        /// The command.
        verb: ReplicaVerb,
    },
    /// A client writes to a volume through the daemon's unix socket, as `bench` does.
    WriteLoad {
        /// The replicated resource.
        resource: String,
        /// The number of its volume.
        number: u16,
    },
    /// `attach-device` creates a block device.
    Device {
        /// The replicated resource.
        resource: String,
    },
    /// An agent runs without the scheduler, as for `resource debug-start`.
    AgentAction {
        /// The primitive resource.
        service: String,
        /// The name of the agent's action.
        action: String,
    },
}

/// Refuses a verb that only the cluster manager may use on a resource that it runs, with or without grants.
///
/// This part of [`review_local`] needs no state, because a daemon can run a resource that its cluster state lacks.
///
/// # Errors
/// The error names the cluster's command for the same purpose.
pub fn check_not_reserved(
    verb: ReplicaVerb,
    node: &str,
    name: &str,
    has_grants: bool,
    consent: Consent,
) -> Result<(), Error> {
    let (what, advice) = match verb {
        ReplicaVerb::Up => ("brings it up", Advice::command(&["why", name])),
        ReplicaVerb::Down => ("brings it down", Advice::cluster(&["node", "standby", node])),
        ReplicaVerb::Primary if consent >= Consent::Forced => return Ok(()),
        ReplicaVerb::Primary | ReplicaVerb::Secondary if has_grants => {
            ("chooses its Primary", Advice::cluster(&["resource", "move", name, "NODE", "--promoted"]))
        }
        _ => return Ok(()),
    };
    Err(Error::new(format!("{name} is managed by the cluster, which {what}")).advise(advice))
}

/// Judges what a command on `node` would do to the data and the users of the volumes.
///
/// # Errors
/// The command bypasses the cluster manager, writes to a volume that awaits its format, or introduces a breach and is not forced.
pub fn review_local(
    state: &ClusterState,
    node: &str,
    change: &LocalChange,
    consent: Consent,
    now: Timestamp,
) -> Result<Verdict, Error> {
    let before = PlannedState::new(state, now);
    match change {
        LocalChange::Verb { resource, verb } => review_verb(&before, node, resource, *verb, consent),
        LocalChange::WriteLoad { resource, number } => {
            let after = before.with(resource, LocalEffect::WriteLoad(*number));
            decide(&before, &after, introduced(&before, &after, resource), consent)
        }
        LocalChange::Device { resource } => {
            // This writes no log entry that could clear the flag, and `--force` would not keep the creator from formatting.
            if state.catalog.volumes.get(resource).is_some_and(|it| it.awaits_format) {
                let message = format!(
                    "{resource} awaits its format, so its creator would format over the writes to this device; `shimai volume attach` gives a device and keeps the data"
                );
                return Err(Error::new(message).advise(StorageAction::Attach { volume: resource.into() }));
            }
            let after = before.with(resource, LocalEffect::Device);
            decide(&before, &after, introduced(&before, &after, resource), consent)
        }
        LocalChange::AgentAction { service, action } => manual_actions::review(&before, node, service, action, consent),
    }
}

fn review_verb(
    before: &PlannedState<'_>,
    node: &str,
    name: &str,
    verb: ReplicaVerb,
    consent: Consent,
) -> Result<Verdict, Error> {
    let state = before.state;
    let has_grants = before.volume_service(name).is_some();
    if has_grants || effective::unprotected_volumes(before.stored()).values().any(|it| it == name) {
        check_not_reserved(verb, node, name, has_grants, consent)?;
    }
    let Some(volume) = state.catalog.volumes.get(name).filter(|_| has_grants) else { return Ok(Verdict::default()) };
    let primary = holder(state, name);
    let is_primary = primary == Some(node);
    let effect = match verb {
        ReplicaVerb::Disconnect if is_primary => LocalEffect::OnlyCopyInUse(node.into()),
        ReplicaVerb::Disconnect | ReplicaVerb::Outdate => LocalEffect::CopyUnused(node.into()),
        ReplicaVerb::Detach => LocalEffect::CopyClosed(node.into()),
        // Such a copy keeps its data until the Primary begins the resync.
        ReplicaVerb::Invalidate if volume.is_multi_copy => LocalEffect::CopyUnused(node.into()),
        ReplicaVerb::Invalidate => LocalEffect::CopyDiscarded(node.into()),
        ReplicaVerb::Up | ReplicaVerb::Down | ReplicaVerb::Primary | ReplicaVerb::Secondary => {
            return Ok(Verdict::default());
        }
    };
    let after = before.with(name, effect);
    let mut found = introduced(before, &after, name);
    // The replicas refuse these themselves, with DRBD's exit codes: to take the last disk from the Primary of a pair, to take its
    // own disk from any other Primary, and to outdate a copy that is not one of a pair.
    let is_left_to_replica = match verb {
        _ if !volume.is_multi_copy => primary.is_some(),
        ReplicaVerb::Disconnect => false,
        ReplicaVerb::Outdate => true,
        _ => is_primary,
    };
    if is_left_to_replica && consent == Consent::Plain {
        found.retain(|breach| !matches!(breach, Breach::DeviceStalled { .. }));
    }
    let discards_last_copy = found.iter().any(|it| matches!(it, Breach::DataLost { cause: DataLoss::Lost, .. }))
        && is_in_sync(state, name, node);
    if discards_last_copy && consent == Consent::Plain {
        let message = format!("cannot invalidate {name}: {node} has the only copy that is in sync");
        let force =
            Advice::force_primary(name).at("on the node of the other copy").note("to keep its older data instead");
        return Err(Error::new(message).advise(force));
    }
    decide(before, &after, found, consent)
}

/// The breaches of one replicated resource that only `after` has.
pub(super) fn introduced(before: &PlannedState<'_>, after: &PlannedState<'_>, name: &str) -> Vec<Breach> {
    let needs = Need::all(before, &BTreeSet::from([name]));
    // A resource from a `.res` file has no record, and cluster resources are its only writers.
    let record = before.state.catalog.volumes.get(name).cloned().unwrap_or_default();
    let judge = |planned: &PlannedState<'_>| {
        let mut found = conflicts::of_writers(planned, name, &record);
        found.extend(needs.iter().flat_map(|need| need.breaches(planned)));
        found
    };
    let known = judge(before);
    // The repair of a device that already waits can need any command.
    let is_stalled =
        |id: u64| known.iter().any(|it| matches!(it, Breach::DeviceStalled { attachment, .. } if *attachment == id));
    let mut found = judge(after);
    found.retain(|breach| match breach {
        Breach::DeviceStalled { attachment, .. } => !is_stalled(*attachment),
        _ => !known.contains(breach),
    });
    found
}

/// Refuses the most serious of the breaches, or warns of each if the command is forced.
pub(super) fn decide(
    before: &PlannedState<'_>,
    after: &PlannedState<'_>,
    mut breaches: Vec<Breach>,
    consent: Consent,
) -> Result<Verdict, Error> {
    breaches.retain(|breach| breach.policy(after) != Policy::Allow);
    breaches.sort();
    if let Some(breach) = breaches.first().filter(|_| consent == Consent::Plain) {
        let mut error = breach.refusal(before, after);
        error.message = format!("{reason}; to continue anyway, add --force", reason = error.message);
        return Err(error);
    }
    let mut warnings = Vec::from_iter(breaches.iter().map(|breach| breach.warning(before, after)));
    warnings.dedup();
    Ok(Verdict { warnings, ..Verdict::default() })
}
