//! Parses an agent's OCF metadata: its parameters, and the advised timeouts of its operations.
//!
//! An agent prints it for the `meta-data` operation. A service's parameters are validated against it when they are
//! configured, so that a typing error is found then and not when the service must start.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::configuration::values::duration;
use crate::xml::{Element, XmlError};

/// The parsed OCF metadata of a resource agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentMetadata {
    /// The agent's name.
    pub name: String,
    /// The agent's short description (`shortdesc`).
    pub summary: String,
    /// The agent's long description (`longdesc`).
    pub description: String,
    /// The parameters that the agent accepts.
    pub parameters: Vec<AgentParameter>,
    /// The supported operations, with their advised settings.
    pub operations: Vec<AdvisedOperation>,
}

/// One parameter in an agent's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentParameter {
    /// The parameter's name.
    pub name: String,
    /// The parameter's short description.
    pub summary: String,
    /// The parameter's long description.
    pub description: String,
    /// The type of the value.
    pub kind: ParameterType,
    /// The value that the agent uses if the parameter is unset.
    pub default: Option<String>,
    /// Whether the parameter must be set.
    pub is_required: bool,
    /// Two services of this agent must not have the same values for all parameters of one group.
    pub unique_group: Option<String>,
    /// Whether a new value can be applied without restarting the service.
    pub is_reloadable: bool,
    /// Whether the parameter is deprecated.
    pub is_deprecated: bool,
}

/// The type of a parameter's value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ParameterType {
    /// Any text.
    #[default]
    Text,
    /// A whole number.
    Integer,
    /// A boolean, such as `yes` or `no`.
    Boolean,
    /// A duration.
    Time,
    /// One of the listed values.
    Select(Vec<String>),
}

/// The settings that an agent advises for one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisedOperation {
    /// The operation's name.
    pub name: String,
    /// The advised timeout.
    pub timeout: Option<Duration>,
    /// The advised interval of a recurring operation.
    pub interval: Option<Duration>,
    /// The advised delay before the first run.
    pub start_delay: Option<Duration>,
    /// The role that the advice applies to.
    pub role: Option<String>,
    /// The monitor depth (`OCF_CHECK_LEVEL`).
    pub depth: Option<String>,
}

/// Why an agent's metadata cannot be parsed.
#[derive(Debug, Error)]
pub enum AgentMetadataError {
    /// The text is not valid XML.
    #[error("cannot parse the agent's meta-data: {0}")]
    Xml(XmlError),
    /// The XML has no `resource-agent` element.
    #[error("the agent's meta-data has no element `resource-agent`")]
    Other,
}

/// A mismatch between a service's parameters and its agent's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ParameterMismatch {
    /// A required parameter is not set.
    #[error("{agent} needs the parameter {parameter:?} ({summary})")]
    Missing {
        /// The agent's name.
        agent: String,
        /// The missing parameter.
        parameter: String,
        /// The parameter's short description.
        summary: String,
    },
    /// The agent has no such parameter.
    #[error("{agent} has no parameter {parameter:?}; it has {known}")]
    Unknown {
        /// The agent's name.
        agent: String,
        /// The unknown parameter.
        parameter: String,
        /// A list of the agent's parameters.
        known: String,
    },
    /// A value does not match the parameter's type.
    #[error("invalid {parameter}={value:?}: expected {expected}")]
    Value {
        /// The parameter's name.
        parameter: String,
        /// The invalid value.
        value: String,
        /// A description of the valid values.
        expected: String,
    },
}

/// Parameters that the OCF shell library handles for every agent.
const ALWAYS_KNOWN: &[&str] = &["trace_ra", "trace_dir", "trace_file"];

impl AgentMetadata {
    /// Parses the output of an agent's `meta-data` operation.
    ///
    /// # Errors
    /// If it is not XML, or has no `resource-agent` element.
    pub fn parse(text: &str) -> Result<Self, AgentMetadataError> {
        let root = match Element::parse(text) {
            Ok(root) if root.name == "resource-agent" => root,
            Ok(_) | Err(XmlError::NoRoot) => return Err(AgentMetadataError::Other),
            Err(error) => return Err(AgentMetadataError::Xml(error)),
        };
        Ok(Self {
            name: value(&root, "name").unwrap_or_default(),
            summary: unwrap_lines(&root.text_of("shortdesc")),
            description: unwrap_lines(&root.text_of("longdesc")),
            parameters: root.descendants("parameter").into_iter().map(parameter_of).collect(),
            operations: root.descendants("action").into_iter().map(operation_of).collect(),
        })
    }

    /// Validates a service's parameters, and returns all faults.
    #[must_use]
    pub fn judge(&self, parameters: &BTreeMap<String, String>) -> Vec<ParameterMismatch> {
        let mut faults = Vec::new();
        for (name, value) in parameters {
            let Some(parameter) = self.parameters.iter().find(|known| known.name == *name) else {
                if !ALWAYS_KNOWN.contains(&name.as_str()) {
                    let known = self.parameters.iter().filter(|known| !known.is_deprecated);
                    let known: Vec<&str> = known.map(|known| known.name.as_str()).collect();
                    let known = if known.is_empty() { "none".into() } else { known.join(", ") };
                    faults.push(ParameterMismatch::Unknown {
                        agent: self.name.clone(),
                        parameter: name.clone(),
                        known,
                    });
                }
                continue;
            };
            if let Some(expected) = parameter.expected_if_invalid(value) {
                faults.push(ParameterMismatch::Value { parameter: name.clone(), value: value.clone(), expected });
            }
        }
        let is_set = |name: &str| parameters.get(name).is_some_and(|value| !value.is_empty());
        for missing in self.parameters.iter().filter(|known| known.is_required && !is_set(&known.name)) {
            let parameter = missing.name.clone();
            let summary = missing.summary.clone();
            faults.push(ParameterMismatch::Missing { agent: self.name.clone(), parameter, summary });
        }
        faults
    }

    /// The parameters, declared or in `configured`, that need a restart to change. `None` if the agent has no `reload-agent`
    /// operation.
    #[must_use]
    pub fn fixed(&self, configured: &BTreeMap<String, String>) -> Option<BTreeSet<String>> {
        let reloads = self.operations.iter().any(|advice| advice.name == "reload-agent");
        let is_fixed =
            |name: &&String| !self.parameters.iter().any(|known| known.name == **name && known.is_reloadable);
        reloads.then(|| {
            self.parameters.iter().map(|known| &known.name).chain(configured.keys()).filter(is_fixed).cloned().collect()
        })
    }
}

impl AgentParameter {
    /// Describes the expected value if `value` is invalid. If the agent's own default does not match the declared type,
    /// the type is unreliable and any value is accepted.
    fn expected_if_invalid(&self, value: &str) -> Option<String> {
        let has_invalid_default = self.default.as_deref().is_some_and(|default| !self.kind.accepts(default));
        (!has_invalid_default && !self.kind.accepts(value)).then(|| self.kind.describe())
    }
}

impl ParameterType {
    fn accepts(&self, value: &str) -> bool {
        match self {
            Self::Text => true,
            Self::Integer => value.parse::<i64>().is_ok(),
            Self::Boolean => {
                let content = ["true", "false", "yes", "no", "on", "off", "1", "0", "y", "n"];
                content.contains(&value.to_ascii_lowercase().as_str())
            }
            Self::Time => duration(value).is_some(),
            Self::Select(values) => values.iter().any(|known| known == value),
        }
    }

    fn describe(&self) -> String {
        match self {
            Self::Text => "a text".into(),
            Self::Integer => "a whole number".into(),
            Self::Boolean => "true or false".into(),
            Self::Time => "a duration such as 30s".into(),
            Self::Select(values) => format!("one of {}", values.join(", ")),
        }
    }
}

fn parameter_of(element: &Element) -> AgentParameter {
    let is_true = |name| matches!(element.attribute(name), Some("1" | "true"));
    let name = value(element, "name").unwrap_or_default();
    let content = element.child("content");
    let options = element.descendants("option").into_iter().filter_map(|option| value(option, "value"));
    AgentParameter {
        summary: unwrap_lines(&element.text_of("shortdesc")),
        description: unwrap_lines(&element.text_of("longdesc")),
        kind: match content.and_then(|content| content.attribute("type")) {
            Some("integer") => ParameterType::Integer,
            Some("boolean") => ParameterType::Boolean,
            Some("time" | "second") => ParameterType::Time,
            Some("select") => ParameterType::Select(options.collect()),
            _ => ParameterType::Text,
        },
        default: content.and_then(|content| value(content, "default")),
        is_required: is_true("required"),
        unique_group: value(element, "unique-group").or_else(|| is_true("unique").then(|| name.clone())),
        is_reloadable: is_true("reloadable"),
        is_deprecated: is_true("deprecated") || element.child("deprecated").is_some(),
        name,
    }
}

fn operation_of(element: &Element) -> AdvisedOperation {
    let time = |name| value(element, name).and_then(|text| duration(&text));
    AdvisedOperation {
        name: value(element, "name").unwrap_or_default(),
        timeout: time("timeout"),
        interval: time("interval").filter(|interval| !interval.is_zero()),
        start_delay: time("start-delay"),
        role: value(element, "role"),
        depth: value(element, "depth").filter(|depth| depth != "0"),
    }
}

/// The value of an attribute, unless it is empty.
fn value(element: &Element, name: &str) -> Option<String> {
    element.attribute(name).filter(|value| !value.is_empty()).map(str::to_owned)
}

/// Joins hard-wrapped lines and keeps paragraph breaks.
fn unwrap_lines(text: &str) -> String {
    let paragraphs = text.split("\n\n").map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>().join(" "));
    paragraphs.filter(|paragraph| !paragraph.is_empty()).collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_METADATA: &str = r#"<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="gate" version="1.0">
  <version>1.1</version>
  <longdesc lang="en">
    Opens a gate
    &amp; closes it.

    Nothing more.
  </longdesc>
  <shortdesc lang="en">Gates</shortdesc>
  <parameters>
    <parameter name="port" unique="1" required="1"><shortdesc>Where it is</shortdesc><content type="integer"/></parameter>
    <parameter name="host" unique-group="place"><content type="string" default=""/></parameter>
    <parameter name="hinge" unique-group="place"><content type="string" default="left"/></parameter>
    <parameter name="wait" reloadable="1"><content type="integer" default="5s"/></parameter>
    <parameter name="loud"><content type="boolean" default="false"/></parameter>
    <parameter name="side"><content type="select" default="a"><option value="a"/><option value="b"/></content></parameter>
    <parameter name="old" deprecated="1"><content type="string"/></parameter>
  </parameters>
  <actions>
    <action name="start" timeout="20s"/>
    <action name="monitor" depth="10" timeout="20" interval="1min" role="Promoted"/>
    <action name="meta-data" timeout="5"/>
  </actions>
</resource-agent>"#;

    fn validate(parameters: &[(&str, &str)]) -> Vec<String> {
        let parameters = parameters.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        AgentMetadata::parse(SAMPLE_METADATA).unwrap().judge(&parameters).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn metadata_is_parsed_from_xml() {
        let metadata = AgentMetadata::parse(SAMPLE_METADATA).unwrap();
        assert_eq!((metadata.name.as_str(), metadata.summary.as_str()), ("gate", "Gates"));
        assert_eq!(metadata.description, "Opens a gate & closes it.\n\nNothing more.");
        assert!(metadata.parameters[0].is_required && metadata.parameters[3].is_reloadable);
        let monitor = &metadata.operations[1];
        assert_eq!((monitor.interval, monitor.timeout), (Some(Duration::from_secs(60)), Some(Duration::from_secs(20))));
        assert_eq!((monitor.role.as_deref(), monitor.depth.as_deref()), (Some("Promoted"), Some("10")));
        let groups = metadata.parameters.iter().filter_map(|it| Some((it.name.as_str(), it.unique_group.as_deref()?)));
        let groups = BTreeMap::from_iter(groups);
        assert_eq!([groups["host"], groups["hinge"], groups["port"]], ["place", "place", "port"]);
    }

    #[test]
    fn a_fault_names_the_parameter_and_what_would_be_right() {
        assert_eq!(validate(&[("port", "80"), ("loud", "yes"), ("wait", "3 days"), ("trace_ra", "1")]), [""; 0]);
        assert_eq!(validate(&[]), ["gate needs the parameter \"port\" (Where it is)"]);
        assert_eq!(
            validate(&[("port", "http"), ("side", "c"), ("loud", "2")]),
            [
                "invalid loud=\"2\": expected true or false",
                "invalid port=\"http\": expected a whole number",
                "invalid side=\"c\": expected one of a, b"
            ]
        );
        assert_eq!(
            validate(&[("port", "80"), ("prot", "1")]),
            ["gate has no parameter \"prot\"; it has port, host, hinge, wait, loud, side"]
        );
    }

    #[test]
    fn invalid_metadata_is_refused() {
        for text in ["", "usage: gate start|stop", "<a/>", "<resource-agent", "<resource-agent name='a'></b>"] {
            assert!(AgentMetadata::parse(text).is_err(), "{text}");
        }
    }
}
