//! Replacements for the Pacemaker command-line tools that agents call.
//!
//! Agents set promotion scores (`crm_attribute --promotion -v 100`), set node attributes (`attrd_updater`) and query
//! the membership (`crm_node`). This module parses such a command line into a [`ToolRequest`] to the daemon. It formats the
//! [`ToolReply`] as the original tool would, because agents parse the output.
//!
//! The socket to the daemon is handled elsewhere.

mod attribute;
mod cibadmin;
mod error;
mod invocation;
mod monitor;
mod node;
mod options;
mod resource;
mod view;

use serde::{Deserialize, Serialize};

pub use cibadmin::CibSelection;
pub use invocation::Invocation;
pub use monitor::StatusFile;
pub use view::ClusterView;

/// The version of Pacemaker whose tools these imitate.
const VERSION: &str = "2.1.5";

/// A Pacemaker command-line tool that shimai imitates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// `crm_attribute`: node attributes and cluster options.
    Attribute,
    /// `crm_master`: promotion scores, for older agents.
    Master,
    /// `attrd_updater`: transient attributes, which last until the node leaves.
    Updater,
    /// `crm_node`: cluster membership.
    Node,
    /// `crm_resource`: locates and modifies services.
    Resource,
    /// `crm_mon`: the cluster status.
    Monitor,
    /// `cibadmin`: the whole configuration, for agents that search it.
    Cib,
    /// `pacemakerd`: only `--version` is supported.
    Daemon,
    /// `crm_simulate`: the planned actions.
    Simulate,
}

/// Each program with its name.
const TOOLS: &[(Tool, &str)] = &[
    (Tool::Attribute, "crm_attribute"),
    (Tool::Master, "crm_master"),
    (Tool::Updater, "attrd_updater"),
    (Tool::Node, "crm_node"),
    (Tool::Resource, "crm_resource"),
    (Tool::Monitor, "crm_mon"),
    (Tool::Cib, "cibadmin"),
    (Tool::Daemon, "pacemakerd"),
    (Tool::Simulate, "crm_simulate"),
];

/// A request from one of the tools to the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToolRequest {
    /// Reads an attribute. The reply is [`ToolReply::Values`], which omits an unset attribute.
    Read {
        /// The node, nodes or cluster to read from.
        subject: AttributeScope,
        /// The attribute's name.
        name: String,
    },
    /// Sets or removes an attribute. The reply is [`ToolReply::Done`], once the change is in the cluster log.
    Write {
        /// The node or cluster to change.
        subject: AttributeScope,
        /// The attribute's name.
        name: String,
        /// The new value; `None` removes the attribute.
        value: Option<String>,
    },
    /// Lists the cluster members. The reply is [`ToolReply::Members`].
    Members,
    /// Finds the nodes where a service runs. The reply is [`ToolReply::Places`] or [`ToolReply::Unknown`].
    Locate {
        /// The service to locate.
        service: String,
    },
    /// Clears recorded failures and probes again.
    Cleanup {
        /// The service to clean up; `None` means all.
        service: Option<String>,
        /// The node to clean up; `None` means all.
        node: Option<String>,
    },
    /// Bans a service from a node until an operator clears the ban.
    Ban {
        /// The service to ban.
        service: String,
        /// The node to ban it from; `None` means its current node.
        node: Option<String>,
    },
    /// Gets the cluster status as `crm_mon` prints it. The reply is [`ToolReply::Text`].
    Status {
        /// Whether to format the status as XML.
        is_xml: bool,
    },
    /// Gets the configuration and status as Pacemaker's CIB XML. The reply is [`ToolReply::Text`].
    Cib,
    /// Reads a parameter of a service. The reply is [`ToolReply::Values`] or [`ToolReply::Unknown`].
    Parameter {
        /// The service's name.
        service: String,
        /// The parameter's name.
        name: String,
    },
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

/// The scope of an attribute: one node, all nodes, or the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttributeScope {
    /// The attribute belongs to one node.
    Node {
        /// The node's name; `None` is the local node.
        name: Option<String>,
        /// True for a permanent attribute, false for one that is cleared when the node leaves.
        is_for_good: bool,
    },
    /// Every node. Valid only for reads.
    AllNodes,
    /// The attribute belongs to the whole cluster.
    Cluster,
}

/// The daemon's reply to one of the tools.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToolReply {
    /// The request succeeded.
    Done,
    /// Pairs of node name and value. Values of the cluster or of a service have no node name.
    Values(Vec<(String, String)>),
    /// The cluster membership.
    Members {
        /// The name of the local node.
        own: String,
        /// Whether the local node has quorum.
        has_quorum: bool,
        /// All members, online or not.
        all: Vec<MemberInfo>,
    },
    /// Nodes where a service runs, and whether it is promoted there.
    Places(Vec<(String, bool)>),
    /// Text to print unchanged.
    Text(String),
    /// There is no such service or node.
    Unknown(String),
    /// The request was refused, for this reason.
    Refused(String),
}

/// A member, for `crm_node`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The member's name.
    pub name: String,
    /// The member's node id.
    pub number: u64,
    /// Whether the member is online.
    pub is_member: bool,
}

/// The output format for the daemon's reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputStyle {
    /// Print nothing; only the exit code matters.
    Silent,
    /// Print the reply's text unchanged.
    Whole,
    /// Print one value or its default, optionally with its scope and name.
    Value {
        /// The `scope=` that `crm_attribute` prints first; `None` prints only the value.
        scope: Option<&'static str>,
        /// The name of the attribute.
        name: String,
        /// The value to print if the attribute is unset.
        default: Option<String>,
    },
    /// Print each node's value of the named attribute, as `attrd_updater` does.
    NodeValues(String),
    /// Print membership information, as `crm_node` does.
    Members(NodeQuery),
    /// Print the nodes where a service runs.
    Places {
        /// The service's name.
        service: String,
        /// Whether to print only the node names.
        is_plain: bool,
    },
}

/// The information that a `crm_node` command prints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeQuery {
    /// The name of this node.
    OwnName,
    /// The id of this node.
    OwnNumber,
    /// All members, one per line.
    All,
    /// Print the online members, on one line.
    Present,
    /// Whether this node has quorum.
    Quorum,
    /// The name of the node with this number.
    NameOf(u64),
}

/// The output and exit code of a tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolOutput {
    /// The text for standard output.
    pub text: String,
    /// The text for standard error.
    pub complaint: String,
    /// The exit code.
    pub exit: u8,
}

/// Exit codes of Pacemaker's tools that agents look at.
mod exit {
    pub(super) const OK: u8 = 0;
    pub(super) const FAILED: u8 = 1;
    pub(super) const USAGE: u8 = 64;
    pub(super) const NOT_FOUND: u8 = 105;
}

impl ToolOutput {
    fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), complaint: String::new(), exit: exit::OK }
    }

    fn failed(error: impl Into<String>, exit: u8) -> Self {
        Self { text: String::new(), complaint: error.into(), exit }
    }
}

impl Tool {
    /// Looks up a tool by its file name, without a directory.
    #[must_use]
    pub fn named(program: &str) -> Option<Self> {
        TOOLS.iter().find(|(_, name)| *name == program).map(|(tool, _)| *tool)
    }

    /// The names of all tools, for the code that installs them where agents find them.
    pub fn names() -> impl Iterator<Item = &'static str> {
        TOOLS.iter().map(|(_, name)| *name)
    }

    /// The name of the program.
    #[must_use]
    pub fn name(self) -> &'static str {
        TOOLS.iter().find(|(tool, _)| *tool == self).expect("every tool has a table entry").1
    }
}

impl OutputStyle {
    /// Formats the daemon's reply as the tool's output and exit code.
    #[must_use]
    pub fn print(&self, reply: &ToolReply) -> ToolOutput {
        match (self, reply) {
            (_, ToolReply::Unknown(what)) => ToolOutput::failed(format!("there is no {what}"), exit::NOT_FOUND),
            (_, ToolReply::Refused(why)) => ToolOutput::failed(why, exit::FAILED),
            (Self::Silent, _) | (_, ToolReply::Done) => ToolOutput::text(""),
            (Self::Whole, ToolReply::Text(text)) => ToolOutput::text(text),
            (Self::Value { scope, name, default }, ToolReply::Values(values)) => {
                let value = values.first().map(|(_, value)| value).or(default.as_ref());
                match (value, scope) {
                    (None, _) => ToolOutput::failed(format!("{name} is not set"), exit::NOT_FOUND),
                    (Some(value), None) => ToolOutput::text(format!("{value}\n")),
                    (Some(value), Some(scope)) => {
                        ToolOutput::text(format!("scope={scope}  name={name} value={value}\n"))
                    }
                }
            }
            (Self::NodeValues(name), ToolReply::Values(values)) if values.is_empty() => {
                ToolOutput::failed(format!("{name} is not set"), exit::NOT_FOUND)
            }
            (Self::NodeValues(name), ToolReply::Values(values)) => {
                let line =
                    |(node, value): &(String, String)| format!("name=\"{name}\" host=\"{node}\" value=\"{value}\"\n");
                ToolOutput::text(values.iter().map(line).collect::<String>())
            }
            (Self::Members(members), ToolReply::Members { own, has_quorum, all }) => {
                members.print(own, *has_quorum, all)
            }
            (Self::Places { service, is_plain }, ToolReply::Places(locations)) => {
                resource::format_locations(service, *is_plain, locations)
            }
            (_, reply) => ToolOutput::failed(format!("unexpected reply from the daemon: {reply:?}"), exit::FAILED),
        }
    }
}

#[cfg(test)]
mod tests;
