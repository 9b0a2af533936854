//! Parses a call of any of the tools.

use serde::{Deserialize, Serialize};

use super::error::UsageError;
use super::{
    BasicInvocation, CibSelection, OutputStyle, StatusFile, Tool, ToolOutput, attribute, cibadmin, exit, monitor, node,
    resource,
};

/// The one tool that [`Tool`] has no variant for.
const SIMULATE: &str = "crm_simulate";

/// A parsed command line of one of Pacemaker's tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Fixed text, or a [`super::Request`] to the daemon.
    Basic(BasicInvocation),
    /// A [`Query`] to the daemon, and the format of its reply.
    Query(Query, OutputStyle),
    /// A part of the CIB. The tool selects it, so that an expensive expression cannot slow the daemon.
    CibSelection(CibSelection),
    /// Write the cluster status to a file.
    StatusFile(StatusFile),
}

/// Further requests to the daemon, beside those of the closed enum [`super::Request`]. They get a [`super::Reply`] too.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// The status in the XML format of `crm_mon --as-xml`.
    LegacyStatusXml,
    /// The actions that the scheduler plans.
    Transition,
    /// Asks for the recorded operations of services.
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
        /// The name of the node's utilization attribute to read.
        name: String,
    },
    /// Sets or removes a utilization attribute of a node.
    SetCapacity {
        /// The node; `None` is the local node.
        node: Option<String>,
        /// The name of the node's utilization attribute to set.
        name: String,
        /// The new value; `None` removes the attribute.
        value: Option<String>,
    },
    /// A utilization attribute of a resource.
    Utilization {
        /// The service whose utilization attribute is meant.
        service: String,
        /// The name of the utilization attribute.
        name: String,
    },
    /// A meta attribute of a resource.
    Meta {
        /// The service whose meta attribute is meant.
        service: String,
        /// The name of the meta attribute.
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
    pub fn parse(program: &str, arguments: &[String], instance: Option<&str>) -> Result<Self, ToolOutput> {
        if let Some(version) = node::version(arguments) {
            return Ok(Self::Basic(version));
        }
        let instance = instance.filter(|name| !name.is_empty());
        let parsed = match Tool::named(program) {
            Some(Tool::Attribute) => attribute::parse_crm_attribute(arguments, instance),
            Some(Tool::Master) => attribute::parse_crm_master(arguments, instance).map(Self::Basic),
            Some(Tool::Updater) => attribute::parse_attrd_updater(arguments).map(Self::Basic),
            Some(Tool::Node) => node::parse_crm_node(arguments).map(Self::Basic),
            Some(Tool::Resource) => resource::parse(arguments, instance),
            Some(Tool::Monitor) => monitor::parse(arguments),
            Some(Tool::Cib) => cibadmin::parse(arguments),
            Some(Tool::Daemon) => node::parse_pacemakerd(arguments).map(Self::Basic),
            None if program == SIMULATE => monitor::parse_simulate(arguments),
            None => Err(UsageError::UnknownProgram { program: program.into() }),
        };
        parsed.map_err(|error| ToolOutput::failed(error.to_string(), exit::USAGE))
    }
}
