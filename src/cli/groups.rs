//! Command groups that the cluster manager parses itself. Their arguments are forwarded unchanged.
//!
//! Their grammar is in `cluster::commands`.

use clap::{Args, Subcommand};

/// What the cluster manager does.
#[derive(Clone, Debug, Subcommand)]
pub enum Group {
    /// Create a cluster, add and remove members, and show its status
    #[command(disable_help_flag = true)]
    Cluster(GroupArguments),
    /// Show the votes, and the effect of losing a member
    #[command(disable_help_flag = true)]
    Quorum(GroupArguments),
    /// Create, change and move cluster resources (services)
    #[command(disable_help_flag = true)]
    Resource(GroupArguments),
    /// Manage location, colocation and order constraints
    #[command(disable_help_flag = true)]
    Constraint(GroupArguments),
    /// Show and change cluster properties
    #[command(disable_help_flag = true)]
    Property(GroupArguments),
    /// List the nodes, put them in standby or maintenance, and set attributes
    #[command(disable_help_flag = true)]
    Node(GroupArguments),
    /// Configure fence devices
    #[command(disable_help_flag = true)]
    Stonith(GroupArguments),
    /// Fence a node, confirm that it is off, or test the fence devices
    #[command(disable_help_flag = true)]
    Fence(GroupArguments),
    /// Report problems by mail or to a webhook, or run programs on cluster events
    #[command(disable_help_flag = true)]
    Alert(GroupArguments),
    /// Show the events of all nodes in order
    #[command(disable_help_flag = true)]
    Timeline(GroupArguments),
    /// Manage failover domains, as in rgmanager
    #[command(disable_help_flag = true)]
    Domain(GroupArguments),
    /// Manage services with rgmanager's operations
    #[command(disable_help_flag = true)]
    Service(GroupArguments),
    /// Show, save, load, compare and roll back the cluster configuration
    #[command(disable_help_flag = true)]
    Config(GroupArguments),
}

/// What stands behind the group; `--help` there lists it.
#[derive(Args, Clone, Debug)]
pub struct GroupArguments {
    /// The subcommand and its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub words: Vec<String>,
}

impl Group {
    /// Returns the group's name followed by its arguments.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let (name, arguments) = match self {
            Self::Cluster(arguments) => ("cluster", arguments),
            Self::Quorum(arguments) => ("quorum", arguments),
            Self::Resource(arguments) => ("resource", arguments),
            Self::Constraint(arguments) => ("constraint", arguments),
            Self::Property(arguments) => ("property", arguments),
            Self::Node(arguments) => ("node", arguments),
            Self::Stonith(arguments) => ("stonith", arguments),
            Self::Fence(arguments) => ("fence", arguments),
            Self::Alert(arguments) => ("alert", arguments),
            Self::Timeline(arguments) => ("timeline", arguments),
            Self::Domain(arguments) => ("domain", arguments),
            Self::Service(arguments) => ("service", arguments),
            Self::Config(arguments) => ("config", arguments),
        };
        std::iter::once(name.to_owned()).chain(arguments.words.iter().cloned()).collect()
    }
}
