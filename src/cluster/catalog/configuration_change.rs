//! Turns an operator's new configuration into an edit, together with everything that follows from it.

use super::promises::Consent;
use super::users::may_run;
use super::{Edit, keep_hosts_running};
use crate::commands::{self, ConfigurationChange, limits};
use crate::configuration::{Configuration, Role, health_alert};
use crate::scheduler::effective;
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// Completes `change` with what no operator should have to repeat, and puts it into the edit. The records of the volumes follow
/// their cluster resources. `by` and `description` appear in `config history`.
///
/// # Errors
/// The configuration exceeds a limit.
pub fn plan_configuration(
    edit: &mut Edit<'_>,
    change: &mut ConfigurationChange,
    consent: Consent,
    by: &str,
    description: &str,
) -> Result<(), Error> {
    let state = edit.state;
    let before = effective::written(state);
    keep_hosts_running(&state.catalog, change);
    keep_services_started(state, &before, change);
    commands::safety::keep_dependencies(&before, change, consent >= Consent::Forced);
    let exceeded = |limit: &dyn ToString| Error::of(ErrorKind::NoSpace, limit.to_string());
    limits::check_change(state.configuration(), &change.configuration).map_err(|limit| exceeded(&limit))?;
    let is_same = state.revision() > 0 && commands::is_same_configuration(&before, &change.configuration);
    if is_same && change.reports.is_empty() {
        // A stored configuration of release 0.4.0 or earlier can differ from the records.
        super::record_changed_services(edit);
    } else {
        forget_removed_recipients(edit, &before, &change.configuration);
        edit.replace_configuration(change.configuration.clone(), by, description);
    }
    Ok(())
}

/// Forgets what removed recipients were sent.
fn forget_removed_recipients(edit: &mut Edit<'_>, before: &Configuration, after: &Configuration) {
    let [before, after] = [before, after].map(|it| Vec::from_iter(health_alert::recipients(it).map(|(_, it)| it)));
    edit.catalog.reported.retain(|id, _| after.iter().any(|it| it.id == *id && before.contains(it)));
}

/// `autostart=false` concerns the next start of the cluster, so a service that runs now is marked as `service enable` marks it.
fn keep_services_started(state: &ClusterState, before: &Configuration, change: &mut ConfigurationChange) {
    let is_off = |configuration: &Configuration, id: &str| {
        configuration.policies.get(id).is_some_and(|policy| policy.starts_itself == Some(false))
            && effective::target_role(configuration, id).is_none()
    };
    let runs = |id: &str| {
        let primitives = effective::primitives(before, id);
        state.status.nodes.values().any(|node| primitives.iter().any(|primitive| may_run(node, primitive)))
    };
    let after = &mut change.configuration;
    let turned_off = after.policies.keys().filter(|id| is_off(after, id) && !is_off(before, id));
    let kept = Vec::from_iter(turned_off.filter(|id| effective::disabled(before, id).is_none() && runs(id)).cloned());
    for service in after.services.iter_mut().filter(|service| kept.contains(&service.id)) {
        service.meta.target_role = Some(Role::Started);
    }
}
