//! Parses the output of a fence agent's `metadata` action: its parameters and actions.
//!
//! Unused elements are ignored, because agents from different authors vary.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::parameters::normalize;
use crate::xml::{Element, XmlError};

/// Why a fence agent's metadata cannot be parsed.
#[derive(Debug, Error)]
pub enum FenceMetadataError {
    /// The text is not valid XML.
    #[error(transparent)]
    Xml(XmlError),
    /// The named required element is missing.
    #[error("there is no <{0}>")]
    Missing(&'static str),
}

/// The parsed metadata of a fence agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceMetadata {
    /// The agent's name.
    pub name: String,
    /// The agent's short description.
    pub words: String,
    /// The parameters that the agent accepts.
    pub parameters: Vec<FenceParameter>,
    /// The actions that the agent supports.
    pub actions: Vec<SupportedAction>,
}

/// One parameter in a fence agent's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceParameter {
    /// The parameter's name.
    pub name: String,
    /// Whether the parameter must be set.
    pub is_required: bool,
    /// The former name that this parameter replaces.
    pub obsoletes: Option<String>,
    /// Whether this is the deprecated name of another parameter.
    pub is_deprecated: bool,
    /// The value that the agent uses if the parameter is unset.
    pub default: Option<String>,
    /// The parameter's short description.
    pub words: String,
}

/// An action that a fence agent supports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupportedAction {
    /// `off`, `on`, `status` and so on.
    pub name: String,
    /// For `on`: whether every node must be unfenced with it before it takes part in the cluster.
    pub is_automatic: bool,
}

impl FenceMetadata {
    /// Parses the output of an agent's `metadata` action.
    ///
    /// # Errors
    /// If it is not XML, or has no `resource-agent` or `action` element.
    pub fn parse(text: &str) -> Result<Self, FenceMetadataError> {
        let root = match Element::parse(text) {
            Ok(root) if root.name == "resource-agent" => root,
            Ok(_) | Err(XmlError::NoRoot) => return Err(FenceMetadataError::Missing("resource-agent")),
            Err(error) => return Err(FenceMetadataError::Xml(error)),
        };
        let found = Self {
            name: root.attribute("name").unwrap_or_default().into(),
            words: root.attribute("shortdesc").unwrap_or_default().into(),
            parameters: root.descendants("parameter").into_iter().map(parameter_of).collect(),
            actions: root.descendants("action").into_iter().map(action_of).collect(),
        };
        if found.actions.is_empty() { Err(FenceMetadataError::Missing("action")) } else { Ok(found) }
    }

    /// Whether the agent supports the action.
    #[must_use]
    pub fn offers(&self, action: &str) -> bool {
        self.actions.iter().any(|supported| supported.name == action)
    }

    /// Whether the agent requires unfencing: its `on` action is marked `automatic`.
    #[must_use]
    pub fn lets_in(&self) -> bool {
        self.actions.iter().any(|supported| supported.name == "on" && supported.is_automatic)
    }

    /// Finds a parameter by name, treating `-` and `_` as equal.
    #[must_use]
    pub fn parameter(&self, name: &str) -> Option<&FenceParameter> {
        self.parameters.iter().find(|parameter| normalize(&parameter.name) == normalize(name))
    }
}

fn parameter_of(element: &Element) -> FenceParameter {
    FenceParameter {
        name: element.attribute("name").unwrap_or_default().into(),
        is_required: element.attribute("required") == Some("1"),
        obsoletes: element.attribute("obsoletes").map(str::to_owned),
        is_deprecated: element.attribute("deprecated") == Some("1"),
        default: element.child("content").and_then(|content| content.attribute("default")).map(str::to_owned),
        words: element.text_of("shortdesc"),
    }
}

fn action_of(element: &Element) -> SupportedAction {
    SupportedAction {
        name: element.attribute("name").unwrap_or_default().into(),
        is_automatic: element.attribute("automatic") == Some("1"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The metadata of a typical power fence agent.
    pub(crate) const POWER: &str = r#"<?xml version="1.0" ?>
<resource-agent name="fence_ipmilan" shortdesc="Fence agent for IPMI" >
<longdesc>Words &amp; words.</longdesc>
<parameters>
  <parameter name="action" unique="0" required="1"><content type="string" default="reboot" /></parameter>
  <parameter name="ip" unique="0" required="1" obsoletes="ipaddr"><getopt mixed="-a" />
    <content type="string" /><shortdesc lang="en">Address &lt;or&gt; name&#33;</shortdesc></parameter>
  <parameter name="ipaddr" unique="0" required="1" deprecated="1"><content type="string" /></parameter>
  <parameter name="password" unique="0" required="0" obsoletes="passwd"><content type="string" /></parameter>
  <parameter name="passwd" unique="0" required="0" deprecated="1"><content type="string" /></parameter>
  <parameter name="plug" unique="0" required="1" obsoletes="port"><content type="string" /></parameter>
  <parameter name="port" unique="0" required="1" deprecated="1"><content type="string" /></parameter>
</parameters>
<actions><action name="on" automatic="0"/><action name="off" /><action name="reboot" /><action name="status" />
<action name="list" /><action name="monitor" /><action name="metadata" /></actions>
</resource-agent>"#;

    #[test]
    fn parameters_and_actions_are_read() {
        let metadata = FenceMetadata::parse(POWER).unwrap();
        assert_eq!((metadata.name.as_str(), metadata.words.as_str()), ("fence_ipmilan", "Fence agent for IPMI"));
        let ip = metadata.parameter("ip").unwrap();
        assert_eq!((ip.is_required, ip.obsoletes.as_deref()), (true, Some("ipaddr")));
        assert_eq!(ip.words, "Address <or> name!");
        assert_eq!(metadata.parameter("action").unwrap().default.as_deref(), Some("reboot"));
        assert!(metadata.offers("off") && !metadata.offers("metadata-all") && !metadata.lets_in());
    }

    #[test]
    fn invalid_metadata_is_refused() {
        for text in
            ["", "usage: fence_x", "<a/>", "<resource-agent name=\"x\"/>", "<resource-agent><action></resource-agent>"]
        {
            assert!(FenceMetadata::parse(text).is_err(), "{text}");
        }
    }
}
