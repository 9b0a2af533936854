//! Parses a call of any of the tools.

use serde::{Deserialize, Serialize};

use super::{Asked, CibSelection, Output, StatusFile, Style, Tool, attribute, cibadmin, exit, monitor, node, resource};

/// The one tool that [`Tool`] has no variant for.
const SIMULATE: &str = "crm_simulate";

/// A parsed command line of one of Pacemaker's tools.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Invocation {
    /// Fixed text, or a [`super::Request`] to the daemon.
    Basic(Asked),
    /// A [`Query`] to the daemon, and the format of its reply.
    Query(Query, Style),
    /// A part of the CIB. The tool selects it, so that an expensive expression cannot slow the daemon.
    CibSelection(CibSelection),
    /// The status, written to a file.
    StatusFile(StatusFile),
}

/// Further requests to the daemon, beside those of the closed enum [`super::Request`]. They get a [`super::Reply`] too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Query {
    /// The status in the XML format of `crm_mon --as-xml`.
    LegacyStatusXml,
    /// The actions that the scheduler plans.
    Transition,
    /// The recorded operations.
    Operations {
        /// Only those of this resource.
        service: Option<String>,
        /// Only those on this node.
        node: Option<String>,
    },
    /// A utilization attribute of a node.
    Capacity {
        /// The node; `None` is the local node.
        node: Option<String>,
        /// The attribute.
        name: String,
    },
    /// Sets or removes a utilization attribute of a node.
    SetCapacity {
        /// The node; `None` is the local node.
        node: Option<String>,
        /// The attribute.
        name: String,
        /// The new value; `None` removes the attribute.
        value: Option<String>,
    },
    /// A utilization attribute of a resource.
    Utilization {
        /// The resource.
        service: String,
        /// The attribute.
        name: String,
    },
    /// A meta attribute of a resource.
    Meta {
        /// The resource.
        service: String,
        /// The attribute.
        name: String,
    },
    /// Runs a configuration command.
    Command {
        /// The arguments of `shimai`.
        words: Vec<String>,
    },
}

impl Invocation {
    /// The names of all tools.
    pub fn programs() -> impl Iterator<Item = &'static str> {
        Tool::names().chain([SIMULATE])
    }

    /// Parses the arguments of `program`. `instance` is the caller's `OCF_RESOURCE_INSTANCE`.
    ///
    /// # Errors
    /// The usage error to print.
    pub fn parse(program: &str, words: &[String], instance: Option<&str>) -> Result<Self, Output> {
        if let Some(version) = node::version(words) {
            return Ok(Self::Basic(version));
        }
        let instance = instance.filter(|name| !name.is_empty());
        let parsed = match Tool::named(program) {
            Some(Tool::Attribute) => attribute::attribute(words, instance),
            Some(Tool::Master) => attribute::master(words, instance).map(Self::Basic),
            Some(Tool::Updater) => attribute::updater(words).map(Self::Basic),
            Some(Tool::Node) => node::node(words).map(Self::Basic),
            Some(Tool::Resource) => resource::parse(words, instance),
            Some(Tool::Monitor) => monitor::parse(words),
            Some(Tool::Cib) => cibadmin::parse(words),
            Some(Tool::Daemon) => node::daemon(words).map(Self::Basic),
            None if program == SIMULATE => monitor::simulate(words),
            None => Err(format!("shimai does not provide {program}")),
        };
        parsed.map_err(|message| Output::failed(message, exit::USAGE))
    }
}
