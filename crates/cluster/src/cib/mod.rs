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
pub(crate) mod import;
mod legacy;
mod lenient;
mod references;
pub(super) mod rules;
mod shorthands;
mod simulation;
mod status;
pub(crate) mod tag;
mod templates;
pub(super) mod values;
mod warning;
pub(crate) mod write;
mod xml;

pub use write::write;
pub use xml::Element;

use super::configuration::{Configuration, Service, ServiceKind};
use super::status::{Moment, Status};
use super::words::draft::all;
use simulation::Features;
use thiserror::Error;
use warning::Warning;

/// What stands in a CIB.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cib {
    /// What the cluster is meant to do.
    pub configuration: Configuration,
    /// What is known about it.
    pub status: Status,
    /// When it was taken, if it says so; what depends on the time is decided for that moment.
    pub taken: Option<Moment>,
}

/// A CIB, with warnings about the parts that were ignored or reinterpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reading {
    /// The configuration and status.
    pub cib: Cib,
    /// One sentence for each such part, with its line.
    pub warnings: Vec<String>,
}

/// Why a CIB is not taken.
#[derive(Debug, Error)]
pub enum CibError {
    /// The text is no XML.
    #[error("line {line}: invalid XML: {source}")]
    Xml {
        /// Where.
        line: usize,
        /// What the reader says.
        source: Box<quick_xml::Error>,
    },
    /// Too many elements within each other.
    #[error("line {line}: elements are nested too deeply")]
    Depth {
        /// Where.
        line: usize,
    },
    /// Nothing, or several documents.
    #[error("expected exactly one root element `cib`")]
    NoRoot,
    /// Without it every node would count as lost.
    #[error("the CIB has no <status> section; get it from a running cluster with cibadmin --query")]
    NoStatus,
    /// An element that is not supported.
    #[error("line {line}: <{element}>{id} is not supported")]
    Element {
        /// Where.
        line: usize,
        /// Its tag.
        element: String,
        /// Its name, if it has one.
        id: String,
    },
    /// An attribute that is not supported, or not with this value.
    #[error("line {line}: {attribute}={value:?} of <{element}> is not supported")]
    Attribute {
        /// Where.
        line: usize,
        /// The tag.
        element: String,
        /// The attribute.
        attribute: String,
        /// What it says.
        value: String,
    },
    /// An option that is not supported, or not with this value.
    #[error("line {line}: the option {name}={value:?} is not supported in <{set}>")]
    Option {
        /// Where.
        line: usize,
        /// The tag of the set it stands in.
        set: String,
        /// The option.
        name: String,
        /// What it says.
        value: String,
    },
    /// An attribute is missing.
    #[error("line {line}: <{element}> has no {attribute}")]
    Missing {
        /// Where.
        line: usize,
        /// The tag.
        element: String,
        /// The attribute.
        attribute: String,
    },
    /// Fencing without anything that fences.
    #[error("stonith-enabled is true and no resource has the class stonith, so no resource can start")]
    NoDevice,
    /// A name that nothing has.
    #[error("line {line}: there is no {what} {name:?}")]
    Unknown {
        /// Where.
        line: usize,
        /// What was looked for.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// Two things with one name.
    #[error("line {line}: {name:?} is defined twice")]
    Twice {
        /// Where the second is.
        line: usize,
        /// The name.
        name: String,
    },
}

/// Runs the stages that simulation and import share on `section`, the `<configuration>` of the document `root`.
fn prepare(
    root: &Element,
    section: &Element,
    now: Option<Moment>,
    warnings: &mut Vec<Warning>,
) -> Result<Element, CibError> {
    let mut configuration = references::resolve(section)?;
    if legacy::is_legacy(root) {
        legacy::upgrade(&mut configuration);
    }
    lenient::normalize(&mut configuration, warnings);
    conditions::evaluate(configuration, now)
}

fn read_written_out(element: &Element) -> Result<Configuration, CibError> {
    configuration::read(&shorthands::write_out(element.clone())?)
}

impl Cib {
    /// Reads a CIB, and discards the warnings. Date rules in cluster options, node attributes and `op_defaults` need
    /// its `execution-date`.
    ///
    /// # Errors
    /// If the text is not a CIB, or uses an unsupported feature.
    pub fn parse(text: &str) -> Result<Self, CibError> {
        Self::read_at(text, None).map(|reading| reading.cib)
    }

    /// Reads a CIB. `now` is the time for date rules if the CIB has no `execution-date`.
    ///
    /// # Errors
    /// If the text is not a CIB, or uses an unsupported feature.
    pub fn read(text: &str, now: Moment) -> Result<Reading, CibError> {
        Self::read_at(text, Some(now))
    }

    fn read_at(text: &str, now: Option<Moment>) -> Result<Reading, CibError> {
        let root = Element::parse(text)?;
        if root.name != "cib" {
            return Err(CibError::NoRoot);
        }
        let taken = match root.attribute("execution-date") {
            Some(text) => Some(Moment(text.parse().map_err(|_| root.refuses_attribute("execution-date"))?)),
            None => None,
        };
        let (now, mut warnings, empty) = (taken.or(now), Vec::new(), Element::default());
        let mut section = prepare(&root, root.child("configuration").unwrap_or(&empty), now, &mut warnings)?;
        let features = Features::take(&mut section, &mut warnings);
        let configuration = read_written_out(&section)?;
        let services = all(&configuration.services);
        let is_device = |it: &&Service| matches!(&it.kind, ServiceKind::Primitive(primitive) if primitive.is_device());
        let can_fence = features.has_watchdog() || services.iter().any(is_device);
        if configuration.options.fences && !can_fence && !services.is_empty() {
            return Err(CibError::NoDevice);
        }
        let history = root.child("status").ok_or(CibError::NoStatus)?;
        let status = status::read(&root, history, &configuration, &mut warnings)?;
        let mut cib = Self { configuration, status, taken };
        features.apply(&mut cib, history, now);
        Ok(Reading { cib, warnings: warnings.iter().map(ToString::to_string).collect() })
    }
}

#[cfg(test)]
mod tests;
