//! `node list` and `stonith status`.

use super::Outcome;
use super::draft::{self, Draft};
use super::error::{Unfit, WordError};
use super::phrase::Phrase;
use super::wish::Wish;
use crate::configuration::{Configuration, Role, Service, ServiceKind};
use crate::plan::Plan;
use crate::state::{ClusterState, MemberKind};
use crate::volume_definitions;

/// The only word of the [`Wish::Status`] that asks for [`node_list`]. No resource can have this name.
pub const NODE_LIST: &str = "node-list:";

/// `node list`
pub(super) fn nodes(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    Ok(Outcome::Wish(Wish::Status { words: vec![NODE_LIST.to_owned()] }))
}

/// `stonith status [ID]...`
pub(super) fn devices(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_device = |it: &&Service| matches!(&it.kind, ServiceKind::Primitive(it) if it.is_device());
    let has_device = |it: &&Service| draft::all(std::slice::from_ref(*it)).iter().any(is_device);
    let mut words = Vec::new();
    while phrase.peek().is_some() {
        let word = phrase.next("a fence device")?;
        let device = Some(draft.service(word)?).filter(has_device).ok_or_else(|| word.unfit(Unfit::IsNoDevice))?;
        words.push(device.id.clone());
    }
    if words.is_empty() {
        words.extend(draft.configuration.services.iter().filter(has_device).map(|it| it.id.clone()));
    }
    Ok(match words.is_empty() {
        true => Outcome::Text("no fence devices are configured; `shimai stonith create` adds one".into()),
        false => Outcome::Wish(Wish::Status { words }),
    })
}

/// A table of the members with their state, their resources and their permanent attributes. `is_reachable` tells the
/// state of arbiters, which a plan does not have.
#[must_use]
pub fn node_list(
    state: &ClusterState,
    configuration: &Configuration,
    plan: &Plan,
    is_reachable: impl Fn(&str) -> bool,
) -> String {
    let mut rows = vec![["NODE", "STATE", "RESOURCES", "ATTRIBUTES"].map(str::to_owned)];
    let mut notes = Vec::new();
    let listed = |items: Vec<String>, separator| if items.is_empty() { "-".to_owned() } else { items.join(separator) };
    for (name, member) in &state.members {
        let node_state = match member.kind {
            MemberKind::Arbiter if is_reachable(name) => "online (arbiter)",
            MemberKind::Arbiter => "offline (arbiter)",
            MemberKind::Node => plan.nodes.iter().find(|(node, _)| node == name).map_or("offline", |(_, it)| it),
        };
        let here = plan.fates.iter().filter(|fate| fate.before.nodes.contains(name));
        let resources = here.map(|fate| match fate.before.role {
            role @ (Role::Promoted | Role::Unpromoted) => format!("{} ({role})", fate.service),
            Role::Started | Role::Stopped => fate.service.clone(),
        });
        let attributes = configuration.nodes.iter().filter(|node| node.name == *name).flat_map(|node| &node.attributes);
        let attributes = attributes.map(|(name, value)| format!("{name}={value}").escape_debug().to_string());
        rows.push([
            name.clone(),
            node_state.into(),
            listed(resources.collect(), ", "),
            listed(attributes.collect(), " "),
        ]);
        let undefined =
            state.status.nodes.get(name).into_iter().flat_map(|it| volume_definitions::undefined(&it.attributes));
        notes.extend(undefined.map(|resource| format!("the volume {resource} is not defined for {name}")));
    }
    let [first, second, third] = [0, 1, 2].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let lines = rows.iter().map(|[node, state, resources, attributes]| {
        [format!("{node:first$}"), format!("{state:second$}"), format!("{resources:third$}"), attributes.clone()]
            .join("  ")
    });
    lines.chain(notes).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effective::{self, tests::state};
    use crate::plan::{Fate, Place};
    use crate::schedule;
    use crate::status::Moment;
    use crate::words::{Command, read};

    #[test]
    fn node_list_has_a_row_for_each_member() {
        let state = state("node attribute a rack=7\nnode standby b");
        let configuration = effective::configuration(&state);
        let mut plan = schedule(&configuration, &effective::status(&state, true), Moment(0));
        for (service, role) in [("data", Role::Promoted), ("web", Role::Started)] {
            let place = Place { nodes: vec!["a".into()], role };
            plan.fates.push(Fate { service: service.into(), before: place.clone(), after: place, reason: None });
        }
        let expected = "\
NODE  STATE    RESOURCES             ATTRIBUTES
a     online   data (Promoted), web  rack=7
b     standby  -                     standby=on";
        assert_eq!(node_list(&state, &configuration, &plan, |_| true), expected);
    }

    #[test]
    fn stonith_status_shows_only_fence_devices() {
        let asked = |text: &str, line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            read(&effective::written(&state(text)), &words)
        };
        let text = "resource create web Dummy\nstonith create power fence_x";
        for line in ["stonith", "stonith status", "stonith status power"] {
            assert_eq!(asked(text, line), Ok(Command::Wish(Wish::Status { words: vec!["power".into()] })));
        }
        assert!(asked(text, "stonith status web").is_err());
        assert!(matches!(asked("", "stonith status"), Ok(Command::Show(text)) if text.starts_with("no fence devices")));
    }
}
