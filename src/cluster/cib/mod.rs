//! Import of Pacemaker's CIB: its configuration, and its status with the history of operations.
//!
//! The XML is rewritten in stages, and then read strictly:
//!
//! ```text
//! references → legacy → lenient → conditions → simulation or import → shorthands → configuration, status
//! ```
//!
//! Whatever would change a decision is either applied or refused by name. Whatever Pacemaker ignores is ignored with a
//! warning. Settings that only affect when or how an action runs (timeouts, limits, alerts) are accepted.
//!
//! Not here: the decisions themselves (`schedule`).

mod conditions;
mod configuration;
mod constraints;
mod history;
pub mod import;
mod legacy;
mod lenient;
mod references;
pub mod renamed;
pub(super) mod rules;
mod shorthands;
mod simulation;
mod status;
mod templates;
mod warning;
pub mod write;
mod xml;
pub mod xml_builder;

pub use warning::Warning;
pub use write::write;

use super::configuration::{Configuration, Service, ServiceKind};
use super::status::{Status, Timestamp};
use crate::configuration::tree::all;
use crate::xml::{Element, XmlError};
use simulation::SimulationFeatures;
use thiserror::Error;

/// The parsed contents of a CIB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cib {
    /// The desired state of the cluster.
    pub configuration: Configuration,
    /// The observed state of the cluster.
    pub status: Status,
    /// The CIB's `execution-date`, if any. Time-dependent decisions are made for this time.
    pub taken: Option<Timestamp>,
}

/// A CIB, with warnings about the parts that were ignored or reinterpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedCib {
    /// The configuration and status.
    pub cib: Cib,
    /// One sentence for each such part, with its line.
    pub warnings: Vec<String>,
}

/// The reason why a CIB is refused.
#[derive(Debug, Error)]
pub enum CibError {
    /// The text is not valid XML.
    #[error("line {line}: invalid XML: {source}")]
    Xml {
        /// The line number of the error in the CIB's XML.
        line: usize,
        /// The XML parser's error.
        source: Box<quick_xml::Error>,
    },
    /// Elements are nested too deeply, or references expand to too many elements.
    #[error("line {line}: elements are nested too deeply")]
    Depth {
        /// The line number of the error in the CIB's XML.
        line: usize,
    },
    /// The document does not have exactly one root element, `<cib>`.
    #[error("expected exactly one root element `cib`")]
    NoRoot,
    /// The `<status>` section is missing. Without it, every node would count as lost.
    #[error("the CIB has no <status> section; get it from a running cluster with cibadmin --query")]
    NoStatus,
    /// An element that is not supported.
    #[error("line {line}: <{element}>{id} is not supported")]
    Element {
        /// The line number of the error in the CIB's XML.
        line: usize,
        /// The element's tag.
        element: String,
        /// The element's id, formatted for the message, or empty.
        id: String,
    },
    /// An attribute that is not supported, or not with this value.
    #[error("line {line}: {attribute}={value:?} of <{element}> is not supported")]
    Attribute {
        /// The line number of the error in the CIB's XML.
        line: usize,
        /// The tag of the XML element that has the attribute.
        element: String,
        /// The name of the rejected XML attribute.
        attribute: String,
        /// The attribute's value.
        value: String,
    },
    /// An option that is not supported, or not with this value.
    #[error("line {line}: the option {name}={value:?} is not supported in <{set}>")]
    Option {
        /// The line number of the error in the CIB's XML.
        line: usize,
        /// The tag of the enclosing set.
        set: String,
        /// The name of the rejected option.
        name: String,
        /// The option's value.
        value: String,
    },
    /// An attribute is missing.
    #[error("line {line}: <{element}> has no {attribute}")]
    Missing {
        /// The line number of the error in the CIB's XML.
        line: usize,
        /// The tag of the XML element that lacks the attribute.
        element: String,
        /// The name of the missing XML attribute.
        attribute: String,
    },
    /// Fencing is enabled, but there is no fence device.
    #[error("stonith-enabled is true and no resource has the class stonith, so no resource can start")]
    NoDevice,
    /// A reference to a name that is not defined.
    #[error("line {line}: there is no {what} {name:?}")]
    Unknown {
        /// The line number of the error in the CIB's XML.
        line: usize,
        /// The kind of object that was expected, such as `service`.
        what: &'static str,
        /// The name that the CIB refers to but does not define.
        name: String,
    },
    /// A name is defined twice.
    #[error("line {line}: {name:?} is defined twice")]
    Twice {
        /// The line number to report.
        line: usize,
        /// The name that the CIB defines twice.
        name: String,
    },
}

impl From<XmlError> for CibError {
    fn from(error: XmlError) -> Self {
        match error {
            XmlError::Syntax { line, source } => Self::Xml { line, source },
            XmlError::Depth { line } => Self::Depth { line },
            XmlError::NoRoot => Self::NoRoot,
        }
    }
}

/// Runs the stages that simulation and import share on `section`, the `<configuration>` of the document `root`.
fn prepare(
    root: &Element,
    section: &Element,
    now: Option<Timestamp>,
    warnings: &mut Vec<Warning>,
) -> Result<Element, CibError> {
    let mut configuration = references::resolve(section)?;
    if legacy::is_legacy(root) {
        legacy::upgrade(&mut configuration);
    }
    renamed::restore_names(&mut configuration);
    lenient::normalize(&mut configuration, warnings);
    conditions::evaluate(configuration, now)
}

fn read_expanded(element: &Element) -> Result<Configuration, CibError> {
    configuration::read(&shorthands::expand(element.clone())?)
}

impl Cib {
    /// Reads a CIB, and discards the warnings. Date rules in cluster options, node attributes and `op_defaults` need
    /// its `execution-date`.
    ///
    /// # Errors
    /// If the text is not a CIB, or uses an unsupported feature.
    pub fn parse(text: &str) -> Result<Self, CibError> {
        Self::read_at(text, None).map(|parsed| parsed.cib)
    }

    /// Reads a CIB. `now` is the time for date rules if the CIB has no `execution-date`.
    ///
    /// # Errors
    /// If the text is not a CIB, or uses an unsupported feature.
    pub fn read(text: &str, now: Timestamp) -> Result<ParsedCib, CibError> {
        Self::read_at(text, Some(now))
    }

    fn read_at(text: &str, now: Option<Timestamp>) -> Result<ParsedCib, CibError> {
        let root = Element::parse(text)?;
        if root.name != "cib" {
            return Err(CibError::NoRoot);
        }
        let execution_date = match root.attribute("execution-date") {
            Some(text) => Some(Timestamp(text.parse().map_err(|_| root.unsupported_attribute("execution-date"))?)),
            None => None,
        };
        let now = execution_date.or(now);
        let mut warnings = Vec::new();
        let empty = Element::default();
        let mut section = prepare(&root, root.child("configuration").unwrap_or(&empty), now, &mut warnings)?;
        let features = SimulationFeatures::take(&mut section, &mut warnings);
        let configuration = read_expanded(&section)?;
        let services = all(&configuration.services);
        let is_device = |it: &&Service| matches!(&it.kind, ServiceKind::Primitive(primitive) if primitive.is_device());
        let can_fence = features.has_watchdog() || services.iter().any(is_device);
        if configuration.options.fences && !can_fence && !services.is_empty() {
            return Err(CibError::NoDevice);
        }
        let history = root.child("status").ok_or(CibError::NoStatus)?;
        let status = status::read(&root, history, &configuration, &mut warnings)?;
        let mut cib = Self { configuration, status, taken: execution_date };
        features.apply(&mut cib, history, now);
        Ok(ParsedCib { cib, warnings: warnings.iter().map(ToString::to_string).collect() })
    }
}

#[cfg(test)]
mod tests;
