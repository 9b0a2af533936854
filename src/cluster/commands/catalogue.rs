//! The metadata of the cluster's agents, and validation of a configuration change against it.
//!
//! Only faults that a change introduces are reported, so a fault that was forced once does not block later changes.
//!
//! `manager::node_queries` collects the metadata.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::address::parameters::VipParameters;
use crate::agents::{AgentClass, AgentMetadata, AgentName, Native};
use crate::commands::ConfigurationChange;
use crate::configuration::{Configuration, Primitive, ServiceKind, tree};
use crate::fencing;
use crate::fencing::device::{FenceDevice, PROVIDES, UNFENCING};
use crate::scheduler::volume_definitions::{AUTOMATIC, FIRST_PRIMARY, MANUAL};
use shimai_model::names;

/// Agent descriptions by agent name. An agent is missing if it could not be queried.
pub type AgentCatalogue = BTreeMap<String, Description>;

/// The result of asking an agent for its metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Description {
    /// The metadata of a resource agent.
    Agent(AgentMetadata),
    /// The metadata of a fence agent.
    Device(fencing::metadata::FenceMetadata),
    /// The agent's class has no metadata.
    Silent,
    /// The agent is not installed or its metadata is invalid. Holds the explanation.
    Unusable(String),
}

/// The faults in one service for which a configuration change is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{service}: {} (use --force to accept it anyway)", faults.join("; "))]
pub struct ValidationError {
    service: String,
    faults: Vec<String>,
}

impl From<ValidationError> for shimai_model::Error {
    fn from(error: ValidationError) -> Self {
        Self::usage(error.to_string())
    }
}

/// The parameters of the `volume` agent. All other settings come from the resource's `.res` file.
const VOLUME_PARAMETERS: [&str; 4] = ["resource", "drbd_resource", "peer-kind", FIRST_PRIMARY];

/// All templates and primitives by id. Each primitive includes the parameters from its template and from any rule.
pub(crate) fn primitives(configuration: &Configuration) -> BTreeMap<&str, Primitive> {
    let mut found: BTreeMap<_, _> =
        configuration.templates.iter().map(|it| (it.id.as_str(), it.primitive.clone())).collect();
    for service in tree::all(&configuration.services) {
        let ServiceKind::Primitive(primitive) = &service.kind else { continue };
        let primitive = configuration.whole(primitive);
        let rules = configuration.parameter_rules.iter().filter(|rule| rule.service == service.id);
        let parameters = rules.flat_map(|rule| rule.parameters.clone()).chain(primitive.parameters.clone()).collect();
        found.insert(service.id.as_str(), Primitive { parameters, ..primitive });
    }
    found
}

/// The agents of the primitives and templates that a change adds or modifies.
#[must_use]
pub fn changed_agents(before: &Configuration, after: &Configuration) -> BTreeSet<String> {
    let known = primitives(before);
    primitives(after).into_iter().filter(|(id, new)| known.get(id) != Some(new)).map(|(_, new)| new.agent).collect()
}

/// Validates a configuration change against the agents' metadata. Forced faults, and agents without a description,
/// become hints in `change`.
///
/// # Errors
/// If an agent is not installed or does not accept its parameters.
pub fn validate_change(
    catalogue: &AgentCatalogue,
    before: &Configuration,
    change: &mut ConfigurationChange,
    is_forced: bool,
) -> Result<(), ValidationError> {
    provide_unfencing(catalogue, &mut change.configuration);
    let known = primitives(before);
    for (id, new) in primitives(&change.configuration) {
        let old = known.get(id).filter(|old| old.agent == new.agent);
        if old.is_some_and(|old| old.parameters == new.parameters) {
            continue;
        }
        let Some(description) = catalogue.get(&new.agent) else {
            change.hints.push(format!("{id} was not validated: no node could describe {}", new.agent));
            continue;
        };
        let mut accepted = old.map(|old| description.faults(id, old)).unwrap_or_default();
        // A template may omit required parameters, because the primitives that use it can set them.
        if change.configuration.template(id).is_some() && !matches!(description, Description::Unusable(_)) {
            accepted.extend(description.faults(id, &Primitive { parameters: BTreeMap::new(), ..new.clone() }));
        }
        let mut faults = description.faults(id, &new);
        faults.retain(|fault| !accepted.contains(fault));
        let matches = |forced: &String| forced == id || change.configuration.heirs(forced).contains(&id);
        let is_accepted = is_forced || change.forced.iter().any(matches);
        if !faults.is_empty() && !is_accepted {
            return Err(ValidationError { service: id.to_owned(), faults });
        }
        change.hints.extend(faults.iter().map(|fault| format!("{id} was accepted with --force: {fault}")));
    }
    Ok(())
}

/// Sets `provides=unfencing` on devices whose agent unfences nodes. The leader must know this, and may not have the
/// agent installed.
fn provide_unfencing(catalogue: &AgentCatalogue, configuration: &mut Configuration) {
    tree::for_each_primitive(&mut configuration.services, &mut |primitive| {
        if matches!(catalogue.get(&primitive.agent), Some(Description::Device(metadata)) if metadata.lets_in()) {
            primitive.parameters.insert(PROVIDES.into(), UNFENCING.into());
        }
    });
}

impl Description {
    /// The description of an agent that is not installed, with the nearest installed name as a suggestion.
    #[must_use]
    pub fn missing(agent: &str, installed: &[String]) -> Self {
        let nearest = names::nearest(agent, installed.iter().map(String::as_str));
        let advice = nearest.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
        Self::Unusable(format!("{agent} is not installed{advice}"))
    }

    /// Returns the reasons why the agent does not accept the resource `id`.
    pub fn faults(&self, id: &str, primitive: &Primitive) -> Vec<String> {
        let Primitive { agent, parameters, .. } = primitive;
        let unknown = |known: &[&str]| {
            let unknown_names = parameters.keys().filter(|name| !known.contains(&name.as_str()));
            unknown_names.map(|name| format!("{agent} has no parameter {name:?}")).collect()
        };
        match self {
            Self::Unusable(why) => vec![why.clone()],
            Self::Agent(metadata) => metadata.judge(parameters).iter().map(ToString::to_string).collect(),
            Self::Device(metadata) => match FenceDevice::read(id, agent.trim_start_matches("stonith:"), parameters) {
                Ok(device) => FenceDevice { metadata: Some(metadata.clone()), ..device }.faults(),
                Err(error) => vec![error.to_string()],
            },
            Self::Silent => match agent.parse::<AgentName>().map(|name| name.class) {
                Ok(AgentClass::Native(Native::Vip)) => {
                    VipParameters::parse(parameters).err().iter().map(ToString::to_string).collect()
                }
                Ok(AgentClass::Native(Native::Volume)) => match parameters.get(FIRST_PRIMARY) {
                    Some(value) if value != AUTOMATIC && value != MANUAL => {
                        vec![format!("{FIRST_PRIMARY} cannot be {value:?}; expected {AUTOMATIC} or {MANUAL}")]
                    }
                    _ => unknown(&VOLUME_PARAMETERS),
                },
                Ok(AgentClass::Nagios) => Vec::new(),
                _ => unknown(&[]),
            },
        }
    }

    /// Formats the description as help text.
    #[must_use]
    pub fn text(&self, agent: &str) -> String {
        match self {
            Self::Unusable(why) => why.clone(),
            Self::Agent(metadata) => agent_text(agent, metadata),
            Self::Device(metadata) => {
                let current = metadata.parameters.iter().filter(|it| !it.is_deprecated && it.name != "action");
                let lines: String = current
                    .map(|it| line(&it.name, &[(it.is_required, "required")], it.default.as_deref(), &it.words))
                    .collect();
                format!("{agent} - {}\n\nParameters:{lines}", metadata.words)
            }
            Self::Silent => match agent.parse::<AgentName>().map(|name| name.class) {
                Ok(AgentClass::Native(Native::Vip)) => {
                    format!("vip - virtual IP addresses\n\nParameters: {}", crate::address::parameters::known_names())
                }
                Ok(AgentClass::Native(Native::Volume)) => {
                    let resource =
                        line(VOLUME_PARAMETERS[0], &[], Some("the resource's own name"), "the replicated resource");
                    let kind = line(VOLUME_PARAMETERS[2], &[], Some("shimai"), "kernel, if the peer runs kernel DRBD");
                    let first = line(
                        FIRST_PRIMARY,
                        &[],
                        Some(MANUAL),
                        "auto, if DRBD's roles and disk states are to choose the first Primary",
                    );
                    format!("volume - a replicated volume\n\nParameters:{resource}{kind}{first}")
                }
                Ok(AgentClass::Nagios) => format!("{agent} takes its long options as parameters"),
                _ => format!("{agent} takes no parameters"),
            },
        }
    }
}

fn agent_text(agent: &str, metadata: &AgentMetadata) -> String {
    let mut text = format!("{agent} - {}\n\n{}", metadata.summary, metadata.description).trim_end().to_owned();
    text += "\n\nParameters:";
    for it in &metadata.parameters {
        let marks = [(it.is_required, "required"), (it.is_reloadable, "reloadable"), (it.is_deprecated, "deprecated")];
        text += &line(&it.name, &marks, it.default.as_deref(), &it.summary);
    }
    if !metadata.operations.is_empty() {
        text += "\n\nAdvised operations:";
    }
    for it in &metadata.operations {
        let [interval, timeout] = [it.interval, it.timeout].map(|time| time.map(|time| format!("{time:?}")));
        let settings = [("interval", &interval), ("timeout", &timeout), ("role", &it.role), ("depth", &it.depth)];
        text.extend(["\n  ", &it.name]);
        text.extend(settings.iter().filter_map(|(name, value)| Some(format!(" {name}={}", value.as_ref()?))));
    }
    text
}

fn line(name: &str, marks: &[(bool, &str)], default: Option<&str>, description: &str) -> String {
    let marks = marks.iter().filter(|(applies, _)| *applies).map(|(_, mark)| format!(" ({mark})"));
    let marks: String = marks.chain(default.map(|value| format!(" (default: {value})"))).collect();
    format!("\n  {name}{marks}: {description}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::commands::ParsedCommand;

    const GATE_METADATA: &str = r#"<resource-agent name="gate"><parameter name="port" required="1"><content type="integer"/></parameter>
        <action name="start" timeout="90s"/><action name="stop" timeout="5s"/><action name="promote" timeout="70s"/>
        <action name="monitor" timeout="30s"/><action name="monitor" depth="10" timeout="45s"/></resource-agent>"#;
    const FABRIC_METADATA: &str =
        r#"<resource-agent><action name="on" automatic="1"/><action name="off"/></resource-agent>"#;

    /// Runs `;`-separated commands, and returns the configuration and hints, or the refusal.
    fn run_commands(lines: &str) -> String {
        let catalogue = AgentCatalogue::from([
            ("ocf:heartbeat:gate".into(), Description::Agent(AgentMetadata::parse(GATE_METADATA).unwrap())),
            ("ocf:heartbeat:gat".into(), Description::missing("ocf:heartbeat:gat", &["ocf:heartbeat:gate".into()])),
            (
                "stonith:fence_x".into(),
                Description::Device(fencing::metadata::FenceMetadata::parse(FABRIC_METADATA).unwrap()),
            ),
            ("vip".into(), Description::Silent),
        ]);
        let mut last = ConfigurationChange::default();
        for line in lines.split("; ") {
            let description: Vec<String> = line.split(' ').map(str::to_owned).collect();
            let ParsedCommand::Edit(mut change) =
                commands::ClusterCommand::parse(&description).interpret(&last.configuration, &catalogue).unwrap().0
            else {
                panic!("{line}")
            };
            if let Err(objection) = validate_change(&catalogue, &last.configuration, &mut change, false) {
                return format!("refused: {objection}");
            }
            last = *change;
        }
        [commands::render(&last.configuration), last.hints].concat().join("\n")
    }

    #[test]
    fn commands_are_validated_against_agent_metadata() {
        for (lines, is_refused, expected) in [
            ("resource create x gat", true, "did you mean ocf:heartbeat:gate?"),
            ("resource create x gate", true, "needs the parameter"),
            ("resource create x gate port=1; resource update x prot=2", true, "no parameter \"prot\""),
            ("resource create x gate port=1 odd=1 --force", false, "x was accepted with --force"),
            ("resource create x gate port=1 odd=1 --force; resource update x port=2", false, "port=2"),
            ("resource create x vip adress=192.0.2.1", true, "`adress`"),
            ("resource template create t gat", true, "did you mean ocf:heartbeat:gate?"),
            ("resource template create t gate prot=1", true, "no parameter \"prot\""),
            ("resource template create t gate; resource create x @t", true, "needs the parameter"),
            ("resource template create t gate port=1; resource create x @t", false, "x @t"),
            (
                "resource template create t gate port=1; resource create x @t; resource template update t port=",
                true,
                "x: ",
            ),
            (
                "resource template create t gate port=1; resource create x @t; resource template update t odd=1 --force",
                false,
                "x was accepted with --force",
            ),
            ("stonith create x fence_x", false, "provides=unfencing"),
            ("resource create x shimai:mount", false, "no node could describe mount"),
            ("resource create x exec:/opt/shop", false, "stop=/opt/shop stop"),
        ] {
            let found = run_commands(lines).replace('\'', "");
            assert!(found.contains(expected) && found.starts_with("refused") == is_refused, "{lines}: {found}");
        }
    }

    #[test]
    fn operations_get_the_advised_timeout_unless_one_is_configured() {
        let check = |lines: &str, expected: &[&str]| {
            let found = run_commands(lines);
            assert_eq!(
                found.split_whitespace().filter_map(|word| word.strip_prefix("timeout=")).collect::<Vec<_>>(),
                expected,
                "{found}"
            );
        };
        check("resource create x gate port=1", &["30s", "90s"]);
        check("resource create x gate port=1 promotable", &["30s", "30s", "90s", "70s"]);
        check("resource create x gate port=1 op monitor depth=10 start timeout=7s", &["45s", "7s"]);
        check("resource create x gate port=1 --no-default-ops; resource op add x start", &["90s"]);
        check("resource template create t gate port=1; resource create x @t", &["30s", "90s"]);
        check("resource template create t gate port=1; resource create x @t promotable", &["30s", "90s", "30s", "70s"]);
        check("resource op defaults timeout=9s; resource create x gate port=1", &["9s"]);
    }
}
