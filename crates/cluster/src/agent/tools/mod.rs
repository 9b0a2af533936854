//! The programs that agents call to talk to their cluster manager, under the names that they know.
//!
//! An agent says how fit its instance is to be promoted (`crm_attribute --promotion -v 100`), leaves notes about nodes
//! (`attrd_updater`), and asks who is there (`crm_node`). A command line is understood here and becomes a [`Request`] to the
//! daemon; its [`Reply`] is printed as the original would, since agents read it.
//!
//! Not here: the socket between them.

mod attribute;
mod cibadmin;
mod invocation;
mod monitor;
mod node;
mod options;
mod resource;
mod view;

use serde::{Deserialize, Serialize};

pub use cibadmin::CibSelection;
pub use invocation::{Invocation, Query};
pub use monitor::StatusFile;
pub use view::ClusterView;

/// The version of Pacemaker whose tools these imitate.
const VERSION: &str = "2.1.5";

/// One of the programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// Attributes of nodes, and options of the cluster.
    Attribute,
    /// The same for promotion scores, as older agents call it.
    Master,
    /// Attributes that last until a node leaves.
    Updater,
    /// Who is there.
    Node,
    /// Where services are.
    Resource,
    /// The state of everything.
    Monitor,
    /// The whole configuration, for agents that look for something in it.
    Cib,
    /// Asked for its version only.
    Daemon,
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
];

/// What the daemon is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The value of an attribute. Answered with [`Reply::Values`], where one that is not set is missing.
    Read {
        /// Of what.
        subject: Subject,
        /// Which attribute.
        name: String,
    },
    /// Set an attribute, or remove it. Answered with [`Reply::Done`] when the log has it.
    Write {
        /// Of what.
        subject: Subject,
        /// Which attribute.
        name: String,
        /// What it says from now on; `None` removes it.
        value: Option<String>,
    },
    /// Who is there. Answered with [`Reply::Members`].
    Members,
    /// Where a service runs. Answered with [`Reply::Places`], or [`Reply::Unknown`].
    Locate {
        /// Which.
        service: String,
    },
    /// Forget failures, and look anew.
    Cleanup {
        /// Of which service; of all.
        service: Option<String>,
        /// On which node; on all.
        node: Option<String>,
    },
    /// Keep a service away from a node until an operator takes it back.
    Ban {
        /// Which.
        service: String,
        /// From where; `None`: from where it runs now.
        node: Option<String>,
    },
    /// The state of everything, as `crm_mon` prints it. Answered with [`Reply::Text`].
    Status {
        /// Whether as XML.
        is_xml: bool,
    },
    /// The whole configuration and status as Pacemaker's XML. Answered with [`Reply::Text`].
    Cib,
    /// The value of a parameter of a service. Answered with [`Reply::Values`], or [`Reply::Unknown`].
    Parameter {
        /// Of which.
        service: String,
        /// Which parameter.
        name: String,
    },
}

/// What an attribute is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// A node.
    Node {
        /// Which; `None` is the one that is asked.
        name: Option<String>,
        /// Whether it lasts when the node leaves.
        is_for_good: bool,
    },
    /// Every node: for questions only.
    AllNodes,
    /// The cluster.
    Cluster,
}

/// What the daemon answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// It is done.
    Done,
    /// Values, each with the node that it is about; of the cluster and of services without one.
    Values(Vec<(String, String)>),
    /// Who is there.
    Members {
        /// The name of the node that was asked.
        own: String,
        /// Whether it may decide.
        has_quorum: bool,
        /// Everybody.
        all: Vec<MemberLine>,
    },
    /// Nodes where a service runs, and whether it is promoted there.
    Places(Vec<(String, bool)>),
    /// What is printed as it is.
    Text(String),
    /// There is no such service or node.
    Unknown(String),
    /// It cannot be done, and why.
    Refused(String),
}

/// A member, for `crm_node`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberLine {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: u64,
    /// Whether it is there.
    pub is_member: bool,
}

/// A command line that was understood.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    /// It can be answered at once.
    Text(String),
    /// The daemon has to be asked, and its answer is printed like this.
    Request(Request, Style),
}

/// How an answer is printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Style {
    /// Nothing but the exit code.
    Silent,
    /// The text that comes.
    Whole,
    /// A value, or what stands there if there is none; alone or with what it is about.
    Value {
        /// What `crm_attribute` says before it; `None`: the value alone.
        scope: Option<&'static str>,
        /// The name of the attribute.
        name: String,
        /// What is printed if there is none.
        default: Option<String>,
    },
    /// As `attrd_updater` prints values.
    NodeValues(String),
    /// Something about the members.
    Members(Members),
    /// Where a service runs; the nodes alone, if that is said.
    Places {
        /// Which service.
        service: String,
        /// Whether nothing else is printed.
        is_plain: bool,
    },
}

/// What `crm_node` is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Members {
    /// The name of this node.
    OwnName,
    /// Its number.
    OwnNumber,
    /// Everybody, a line for each.
    All,
    /// Those that are there, on one line.
    Present,
    /// Whether they may decide.
    Quorum,
    /// The name of the node with this number.
    NameOf(u64),
}

/// What a program leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// For the standard output.
    pub text: String,
    /// For the standard error.
    pub complaint: String,
    /// The exit code.
    pub exit: u8,
}

/// Exit codes of Pacemaker's tools that agents look at.
mod exit {
    pub(super) const OK: u8 = 0;
    pub(super) const FAILED: u8 = 1;
    pub(super) const USAGE: u8 = 64;
    pub(super) const NO_SUCH: u8 = 105;
}

impl Output {
    fn text(text: impl Into<String>) -> Self {
        Self { text: text.into(), complaint: String::new(), exit: exit::OK }
    }

    fn failed(complaint: impl Into<String>, exit: u8) -> Self {
        Self { text: String::new(), complaint: complaint.into(), exit }
    }
}

impl Tool {
    /// The program of that name, without its folder.
    #[must_use]
    pub fn named(program: &str) -> Option<Self> {
        TOOLS.iter().find(|(_, name)| *name == program).map(|(tool, _)| *tool)
    }

    /// The names of all programs, for who puts them where agents find them.
    pub fn names() -> impl Iterator<Item = &'static str> {
        TOOLS.iter().map(|(_, name)| *name)
    }

    /// The name of the program.
    #[must_use]
    pub fn name(self) -> &'static str {
        TOOLS.iter().find(|(tool, _)| *tool == self).expect("every tool has a row").1
    }

    /// Like [`Invocation::parse`], for the command lines that [`Asked`] can express.
    ///
    /// # Errors
    /// The usage error to print.
    pub fn understand(self, words: &[String], instance: Option<&str>) -> Result<Asked, Output> {
        match Invocation::parse(self.name(), words, instance)? {
            Invocation::Basic(asked) => Ok(asked),
            Invocation::Query(Query::LegacyStatusXml, style) => {
                Ok(Asked::Request(Request::Status { is_xml: true }, style))
            }
            _ => Err(Output::failed("not supported by Tool::understand; use Invocation::parse", exit::USAGE)),
        }
    }
}

impl Style {
    /// What the program prints when the daemon has answered.
    #[must_use]
    pub fn print(&self, reply: &Reply) -> Output {
        match (self, reply) {
            (_, Reply::Unknown(what)) => Output::failed(format!("there is no {what}"), exit::NO_SUCH),
            (_, Reply::Refused(why)) => Output::failed(why, exit::FAILED),
            (Self::Silent, _) | (_, Reply::Done) => Output::text(""),
            (Self::Whole, Reply::Text(text)) => Output::text(text),
            (Self::Value { scope, name, default }, Reply::Values(values)) => {
                let value = values.first().map(|(_, value)| value).or(default.as_ref());
                match (value, scope) {
                    (None, _) => Output::failed(format!("{name} is not set"), exit::NO_SUCH),
                    (Some(value), None) => Output::text(format!("{value}\n")),
                    (Some(value), Some(scope)) => Output::text(format!("scope={scope}  name={name} value={value}\n")),
                }
            }
            (Self::NodeValues(name), Reply::Values(values)) if values.is_empty() => {
                Output::failed(format!("{name} is not set"), exit::NO_SUCH)
            }
            (Self::NodeValues(name), Reply::Values(values)) => {
                let line =
                    |(node, value): &(String, String)| format!("name=\"{name}\" host=\"{node}\" value=\"{value}\"\n");
                Output::text(values.iter().map(line).collect::<String>())
            }
            (Self::Members(members), Reply::Members { own, has_quorum, all }) => members.print(own, *has_quorum, all),
            (Self::Places { service, is_plain }, Reply::Places(places)) => resource::places(service, *is_plain, places),
            (_, reply) => Output::failed(format!("unexpected reply from the daemon: {reply:?}"), exit::FAILED),
        }
    }
}

#[cfg(test)]
mod tests;
