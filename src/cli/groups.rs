//! Command groups that the cluster manager parses itself. Their arguments are forwarded unchanged.
//!
//! Their grammar is in `cluster::words`.

use clap::{Args, Subcommand};

/// What the cluster manager does.
#[derive(Clone, Debug, Subcommand)]
pub enum Group {
    /// Create a cluster, add and remove members, and show its status
    #[command(disable_help_flag = true)]
    Cluster(Words),
    /// Show the votes, and the effect of losing a member
    #[command(disable_help_flag = true)]
    Quorum(Words),
    /// Create, change and move cluster resources (services)
    #[command(disable_help_flag = true)]
    Resource(Words),
    /// Manage location, colocation and order constraints
    #[command(disable_help_flag = true)]
    Constraint(Words),
    /// Show and change cluster properties
    #[command(disable_help_flag = true)]
    Property(Words),
    /// Put nodes in standby or maintenance, and set their attributes
    #[command(disable_help_flag = true)]
    Node(Words),
    /// Configure fence devices
    #[command(disable_help_flag = true)]
    Stonith(Words),
    /// Fence a node, confirm that it is off, or test the fence devices
    #[command(disable_help_flag = true)]
    Fence(Words),
    /// Run programs when cluster events occur
    #[command(disable_help_flag = true)]
    Alert(Words),
    /// Show the events of all nodes in order
    #[command(disable_help_flag = true)]
    Timeline(Words),
    /// Manage failover domains, as in rgmanager
    #[command(disable_help_flag = true)]
    Domain(Words),
    /// Manage services with rgmanager's operations
    #[command(disable_help_flag = true)]
    Service(Words),
    /// Show, save, load, compare and roll back the cluster configuration
    #[command(disable_help_flag = true)]
    Config(Words),
}

/// What stands behind the group; `--help` there lists it.
#[derive(Args, Clone, Debug)]
pub struct Words {
    /// The subcommand and its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

impl Group {
    /// Returns the group's name followed by its arguments.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let (name, words) = match self {
            Self::Cluster(words) => ("cluster", words),
            Self::Quorum(words) => ("quorum", words),
            Self::Resource(words) => ("resource", words),
            Self::Constraint(words) => ("constraint", words),
            Self::Property(words) => ("property", words),
            Self::Node(words) => ("node", words),
            Self::Stonith(words) => ("stonith", words),
            Self::Fence(words) => ("fence", words),
            Self::Alert(words) => ("alert", words),
            Self::Timeline(words) => ("timeline", words),
            Self::Domain(words) => ("domain", words),
            Self::Service(words) => ("service", words),
            Self::Config(words) => ("config", words),
        };
        std::iter::once(name.to_owned()).chain(words.words.iter().cloned()).collect()
    }
}
