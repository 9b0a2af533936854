//! Parses a call of any of the tools.

use super::{
    CibSelection, OutputStyle, StatusFile, Tool, ToolOutput, ToolRequest, attribute, cibadmin, exit, monitor, node,
    resource,
};

/// A parsed command line of one of Pacemaker's tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Text to print without contacting the daemon.
    Text(String),
    /// A request to the daemon, and the format of its reply.
    Request(ToolRequest, OutputStyle),
    /// A part of the CIB. The tool selects it, so that an expensive expression cannot slow the daemon.
    CibSelection(CibSelection),
    /// Write the cluster status to a file.
    StatusFile(StatusFile),
}

impl Invocation {
    /// Parses the arguments of `tool`. `instance` is the caller's `OCF_RESOURCE_INSTANCE`.
    ///
    /// # Errors
    /// The usage error to print.
    pub fn parse(tool: Tool, arguments: &[String], instance: Option<&str>) -> Result<Self, ToolOutput> {
        if let Some(version) = node::version(arguments) {
            return Ok(version);
        }
        let instance = instance.filter(|name| !name.is_empty());
        let parsed = match tool {
            Tool::Attribute => attribute::parse_crm_attribute(arguments, instance),
            Tool::Master => attribute::parse_crm_master(arguments, instance),
            Tool::Updater => attribute::parse_attrd_updater(arguments),
            Tool::Node => node::parse_crm_node(arguments),
            Tool::Resource => resource::parse(arguments, instance),
            Tool::Monitor => monitor::parse(arguments),
            Tool::Cib => cibadmin::parse(arguments),
            Tool::Daemon => node::parse_pacemakerd(arguments),
            Tool::Simulate => monitor::parse_simulate(arguments),
        };
        parsed.map_err(|error| ToolOutput::failed(error.to_string(), exit::USAGE))
    }
}
