//! `node list`, `stonith status` and `stonith config`.

use std::collections::BTreeMap;

use shimai_model::text::table;

use super::admin_operation::AdminOperation;
use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::{HandlerOutcome, render};
use crate::configuration::{Configuration, Role, Service, ServiceKind, tree};
use crate::scheduler::volume_definitions;
use crate::state::catalog::{MemberState, member_state};
use crate::state::{ClusterState, MemberKind};
use crate::status::plan::Plan;

/// Handles the command `node list`.
pub(super) fn nodes(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Admin(AdminOperation::NodeList))
}

/// The text for a cluster without fence devices.
const NO_DEVICES: &str = "no fence devices are configured; `shimai stonith create` adds one";

/// Whether a service is a fence device, or a group or clone with one.
pub(super) fn has_device(service: &Service) -> bool {
    let is_device = |it: &&Service| matches!(&it.kind, ServiceKind::Primitive(it) if it.is_device());
    tree::all(std::slice::from_ref(service)).iter().any(is_device)
}

/// The fence devices that the remaining arguments name, or else all.
fn named_devices(draft: &Draft, cursor: &mut ArgumentCursor<'_>) -> Result<Vec<String>, CommandError> {
    let mut ids = Vec::new();
    while cursor.peek().is_some() {
        let argument = cursor.next("a fence device")?;
        let device = Some(draft.service(argument)?).filter(|it| has_device(it));
        ids.push(device.ok_or_else(|| argument.inapplicable(Inapplicable::IsNoDevice))?.id.clone());
    }
    if ids.is_empty() {
        ids.extend(draft.configuration.services.iter().filter(|it| has_device(it)).map(|it| it.id.clone()));
    }
    Ok(ids)
}

/// Handles the command `stonith status [ID]...`.
pub(super) fn devices(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = named_devices(draft, cursor)?;
    Ok(match ids.is_empty() {
        true => HandlerOutcome::Text(NO_DEVICES.into()),
        false => HandlerOutcome::Admin(AdminOperation::Status { words: ids }),
    })
}

/// Handles the command `stonith config [ID]...`.
pub(super) fn device_configuration(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("--full");
    let ids = named_devices(draft, cursor)?;
    let shown = super::without_secrets(&draft.configuration);
    let devices: Vec<Service> = ids.iter().filter_map(|id| tree::root(&shown.services, id)).cloned().collect();
    Ok(HandlerOutcome::Text(match devices.is_empty() {
        true => NO_DEVICES.into(),
        false => render::with_inheritance(&shown, &devices).join("\n"),
    }))
}

/// A table of the members with their state, their resources and their permanent attributes. `is_reachable` tells the
/// state of arbiters, which a plan does not have.
/// `versions` has the versions of the members' daemons.
#[must_use]
pub fn node_list(
    state: &ClusterState,
    configuration: &Configuration,
    plan: &Plan,
    is_reachable: &dyn Fn(&str) -> bool,
    versions: &BTreeMap<String, String>,
) -> String {
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    let listed = |items: Vec<String>, separator| if items.is_empty() { "-".to_owned() } else { items.join(separator) };
    for (name, member) in &state.members {
        let node_state = match member.kind {
            MemberKind::Arbiter if is_reachable(name) => "online (arbiter)",
            MemberKind::Arbiter => "offline (arbiter)",
            MemberKind::Node => plan.nodes.iter().find(|(node, _)| node == name).map_or("offline", |(_, it)| it.name()),
        };
        let here = plan.placements.iter().filter(|result| result.before.nodes.contains(name));
        let resources = here.map(|result| match result.before.role {
            role @ (Role::Promoted | Role::Unpromoted) => format!("{} ({role})", result.service),
            Role::Started | Role::Stopped => result.service.clone(),
        });
        let attributes = configuration.nodes.iter().filter(|node| node.name == *name).flat_map(|node| &node.attributes);
        let attributes = attributes.map(|(name, value)| format!("{name}={value}").escape_debug().to_string());
        rows.push([
            name.clone(),
            node_state.into(),
            member_state(state, name).map_or("-", MemberState::name).into(),
            versions.get(name).map_or_else(|| "-".into(), |version| version.escape_debug().to_string()),
            listed(resources.collect(), ", "),
            listed(attributes.collect(), " "),
        ]);
        let undefined = state
            .status
            .nodes
            .get(name)
            .into_iter()
            .flat_map(|it| volume_definitions::undefined_resources(&it.attributes));
        notes.extend(undefined.map(|resource| format!("the volume {resource} is not defined for {name}")));
    }
    let header = ["NODE", "STATE", "STORAGE", "VERSION", "RESOURCES", "ATTRIBUTES"];
    std::iter::once(table(header, rows.into_iter())).chain(notes).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{ParsedCommand, read};
    use crate::scheduler::effective;
    use crate::scheduler::effective::tests::state;
    use crate::scheduler::schedule;
    use crate::status::Timestamp;
    use crate::status::plan::{Assignment, Placement};

    #[test]
    fn node_list_has_a_row_for_each_member() {
        let state = state("node attribute a rack=7\nnode standby b");
        let configuration = effective::configuration(&state);
        let mut plan = schedule(&configuration, &effective::status(&state, true), Timestamp(0));
        for (service, role) in [("data", Role::Promoted), ("web", Role::Started)] {
            let place = Assignment { nodes: vec!["a".into()], role };
            plan.placements.push(Placement {
                service: service.into(),
                before: place.clone(),
                after: place,
                reason: None,
            });
        }
        let expected = "\
NODE  STATE    STORAGE  VERSION  RESOURCES             ATTRIBUTES
a     online   storing  0.5.0    data (Promoted), web  rack=7
b     standby  storing  -        -                     standby=on";
        let versions = BTreeMap::from([("a".to_owned(), "0.5.0".to_owned())]);
        assert_eq!(node_list(&state, &configuration, &plan, &|_| true, &versions), expected);
    }

    #[test]
    fn stonith_status_shows_only_fence_devices() {
        let run = |text: &str, line: &str| {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            read(&effective::written(&state(text)), &arguments)
        };
        let text = "resource create web Dummy\nstonith create power fence_x";
        for line in ["stonith", "stonith status", "stonith status power"] {
            assert_eq!(
                run(text, line),
                Ok(ParsedCommand::Admin(AdminOperation::Status { words: vec!["power".into()] }))
            );
        }
        assert!(run(text, "stonith status web").is_err());
        assert!(
            matches!(run("", "stonith status"), Ok(ParsedCommand::Show(text)) if text.starts_with("no fence devices"))
        );
    }
}
