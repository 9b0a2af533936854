//! Import of Pacemaker's CIB: its configuration, and its status with the history of operations.
//!
//! Everything that would change a decision is understood or refused by name, never skipped. What only says when or how an
//! action is carried out (timeouts, limits, alerts) is let through.
//!
//! Not here: what follows from all that (`schedule`).

mod configuration;
mod constraints;
mod references;
mod residue;
pub(super) mod rules;
mod shorthands;
mod status;
pub(crate) mod tag;
mod templates;
pub(super) mod values;
pub(crate) mod write;
mod xml;

pub use write::write;
pub use xml::Element;

use super::configuration::Configuration;
use super::status::{Moment, Status};
use thiserror::Error;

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

/// Why a CIB is not taken.
#[derive(Debug, Error)]
pub enum CibError {
    /// The text is no XML.
    #[error("line {line}: this is no XML: {source}")]
    Xml {
        /// Where.
        line: usize,
        /// What the reader says.
        source: Box<quick_xml::Error>,
    },
    /// Too many elements within each other.
    #[error("line {line}: the elements are too deep")]
    Depth {
        /// Where.
        line: usize,
    },
    /// Nothing, or several documents.
    #[error("there must be one element `cib`")]
    NoRoot,
    /// Without it every node would count as lost.
    #[error("there is no <status>; take the file from a cluster that runs: cibadmin --query")]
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
    #[error("fencing is on (stonith-enabled), and no service has the class stonith: nothing may be started")]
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
    #[error("line {line}: there are two {name:?}")]
    Twice {
        /// Where the second is.
        line: usize,
        /// The name.
        name: String,
    },
}

/// Reads `<configuration>` alone, for a cluster that has a status of its own, and keeps templates.
pub(super) fn read_configuration(element: &Element) -> Result<Configuration, CibError> {
    let mut configuration = read_written_out(element)?;
    templates::keep(element, &mut configuration)?;
    Ok(configuration)
}

fn read_written_out(element: &Element) -> Result<Configuration, CibError> {
    configuration::read(&shorthands::write_out(element.clone())?)
}

impl Cib {
    /// Reads a CIB.
    ///
    /// # Errors
    /// If it is none, or says something that is not supported.
    pub fn parse(text: &str) -> Result<Self, CibError> {
        let root = Element::parse(text)?;
        if root.name != "cib" {
            return Err(CibError::NoRoot);
        }
        let mut written = root.child("configuration").map(references::resolve).transpose()?;
        let mut history = root.child("status").cloned();
        if let Some((written, history)) = written.as_mut().zip(history.as_mut()) {
            residue::remove(written, history);
        }
        let configuration = written.as_ref().map(read_written_out).transpose()?.unwrap_or_default();
        let mut status = status::read(&history.ok_or(CibError::NoStatus)?, &configuration)?;
        status.has_quorum = match root.attribute("have-quorum") {
            Some(text) => values::boolean(text).ok_or_else(|| root.refuses_attribute("have-quorum"))?,
            None => true,
        };
        status.had_quorum =
            status.has_quorum || root.attribute("no-quorum-panic").and_then(values::boolean).unwrap_or(false);
        let taken = match root.attribute("execution-date") {
            Some(text) => Some(Moment(text.parse().map_err(|_| root.refuses_attribute("execution-date"))?)),
            None => None,
        };
        Ok(Self { configuration, status, taken })
    }
}

#[cfg(test)]
mod tests;
