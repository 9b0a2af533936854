//! The tables of resource meta attributes and cluster properties.
//!
//! A row has an option's name, aliases, default and description. Commands, messages, `config show`, the CIB and the
//! manual read these tables, so that the names are defined only here.

use super::option_value::OptionValue;
use crate::configuration::{Configuration, Meta};

/// Operations that can be configured.
pub(crate) const OPERATIONS: [&str; 9] =
    ["monitor", "start", "stop", "promote", "demote", "notify", "migrate_to", "migrate_from", "reload-agent"];

/// The option of `stop` that says whether the processes of a failed service are ended after it. Default: true.
pub const KILL_LEFTOVERS: &str = "kill-leftovers";

/// The option of a recurring monitor that says how often it is repeated after a timeout before that counts. Default: 0.
pub const TIMEOUT_RETRIES: &str = "timeout-retries";

/// The option of a recurring monitor that postpones its first run.
pub(crate) const START_DELAY: &str = "start-delay";

/// The definition of one option that is stored in a `T`.
pub struct OptionRow<T: 'static> {
    /// The option's name.
    pub(crate) name: &'static str,
    /// Older names of the option, which are still accepted.
    pub(crate) aliases: &'static [&'static str],
    /// The default value, as text.
    pub(crate) default: &'static str,
    /// The option's description.
    pub(crate) sentence: &'static str,
    /// Describes the valid values.
    pub allowed: fn(&T) -> &'static str,
    /// Parses and sets the value. Returns `None` if the text is invalid.
    pub set: fn(&mut T, &str) -> Option<()>,
    /// Resets the option to its default.
    pub(crate) unset: fn(&mut T),
    /// Formats the value, or returns `None` if it is not set.
    pub(crate) show: fn(&T) -> Option<String>,
}

impl<T> OptionRow<T> {
    fn is(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

const fn allowed<V: OptionValue>(_: &V) -> &'static str {
    V::ALLOWED
}

const fn allowed_optional<V: OptionValue>(_: &Option<V>) -> &'static str {
    V::ALLOWED
}

macro_rules! meta {
    ($($field:ident $name:literal [$($alias:literal),*] $default:literal $sentence:literal;)*) => {
        &[$(OptionRow {
            name: $name,
            aliases: &[$($alias),*],
            default: $default,
            sentence: $sentence,
            allowed: |meta| allowed_optional(&meta.$field),
            set: |meta, text| OptionValue::read(text).map(|value| meta.$field = Some(value)),
            unset: |meta| meta.$field = None,
            show: |meta| meta.$field.as_ref().map(OptionValue::show),
        }),*]
    };
}

macro_rules! properties {
    ($($part:ident.$field:ident $name:literal [$($alias:literal),*] $default:literal $sentence:literal;)*) => {
        &[$(OptionRow {
            name: $name,
            aliases: &[$($alias),*],
            default: $default,
            sentence: $sentence,
            allowed: |configuration| allowed(&configuration.$part.$field),
            set: |configuration, text| OptionValue::read(text).map(|value| configuration.$part.$field = value),
            unset: |configuration| configuration.$part.$field = Configuration::default().$part.$field,
            show: |configuration| {
                let value = &configuration.$part.$field;
                (*value != Configuration::default().$part.$field).then(|| value.show())
            },
        }),*]
    };
}

/// The meta attributes of resources.
pub const META: &[OptionRow<Meta>] = meta! {
    priority "priority" [] "0" "Resources with a higher priority are placed first, and keep running if capacity is short.";
    target_role "target-role" [] "Started" "The highest role that the resource may have. Started allows every role.";
    is_managed "is-managed" [] "true" "Whether the manager may start and stop the resource.";
    is_maintained "maintenance" [] "false" "Whether the resource is neither managed nor monitored.";
    stickiness "resource-stickiness" [] "0, and 1 for clones" "How strongly the resource prefers its current node.";
    migration_threshold "migration-threshold" [] "INFINITY" "Number of failures on a node after which the resource moves; 0 means never.";
    failure_timeout "failure-timeout" [] "0s" "Time without a new failure after which the fail count is reset; 0 means never.";
    clone_max "clone-max" [] "one for each node" "Total number of instances of a clone.";
    interleaves "interleave" [] "false" "Whether an instance depends only on the other clone's instance on the same node.";
    is_promotable "promotable" [] "false" "Whether instances may be promoted.";
    promoted_max "promoted-max" ["master-max"] "1" "How many instances may be promoted.";
    promoted_node_max "promoted-node-max" ["master-node-max"] "1" "How many promoted instances may run on one node.";
    notifies "notify" [] "false" "Whether instances of a clone are notified of actions on the other instances.";
    clone_min "clone-min" [] "0" "Number of instances that must run before resources ordered after the clone may start; 0 means all that will start.";
    is_ordered "ordered" [] "false" "Whether instances start one after the other.";
    is_unique "globally-unique" [] "false" "Whether instances are distinct and numbered. Only false is accepted, except in a simulated CIB.";
    clone_node_max "clone-node-max" [] "1" "How many globally unique instances may run on one node.";
    multiple_active "multiple-active" [] "stop_start" "What to do if the resource is found running on several nodes.";
    requires "requires" [] "fencing" "The precondition for starting the resource. Without a fence device, it waits until a lost node must have stopped it; with quorum, it may run twice.";
    migrates "allow-migrate" [] "false" "Whether the resource may be live-migrated.";
    is_critical "critical" [] "true" "Whether colocated resources move with this one when it has to move.";
};

/// The cluster properties.
pub const PROPERTIES: &[OptionRow<Configuration>] = properties! {
    options.no_quorum "no-quorum-policy" [] "stop" "What a partition without quorum does with its resources: stop them, freeze them, or keep managing them. It never promotes a volume.";
    tiebreakers.disk "quorum-disk" [] "none" "A shared disk that provides the third vote for two nodes; initialize it with `quorum prepare`.";
    tiebreakers.ping "quorum-ping" [] "none" "A node that can reach none of these addresses does not fence, claim the quorum disk or take over a volume. This adds no vote.";
    tiebreakers.exec "quorum-exec" [] "none" "Like quorum-ping, for a node on which this command does not exit with 0 within two seconds.";
    options.is_symmetric "symmetric-cluster" [] "true" "Whether a resource may run on nodes for which it has no location constraint.";
    options.is_maintained "maintenance-mode" [] "false" "Whether the manager stops managing and monitoring all resources.";
    options.stops_all "stop-all-resources" [] "false" "Whether all resources are stopped.";
    options.probes "enable-startup-probes" [] "true" "Whether resources are probed on nodes where their state is unknown.";
    options.fences "stonith-enabled" [] "true" "Whether lost nodes are fenced before their resources start elsewhere.";
    options.fencing_action "stonith-action" [] "reboot" "The action that fences a node.";
    options.is_start_failure_fatal "start-failure-is-fatal" [] "true" "Whether one failed start bans a resource from that node.";
    options.fences_unseen "startup-fencing" [] "true" "Whether nodes that were never seen are also fenced.";
    options.stops_leftovers "stop-orphan-resources" [] "true" "Whether resources that were removed from the configuration are stopped.";
    options.balance "placement-strategy" [] "default" "How to choose between nodes with equal scores: by their number of resources, or by their free capacity.";
    options.priority_fencing_delay "priority-fencing-delay" [] "0s" "Delay before fencing the node with the highest-priority resources, if at least half of the nodes are lost.";
    options.policy "policy-exec" [] "none" "A command that receives the cluster state from the leader, and replies with the placement of services.";
    options.is_locked "service-lock" [] "false" "Whether starting services is prevented. Running services continue, and lost nodes are fenced afterwards.";
    pace.fencing "stonith-timeout" [] "1min" "Time limit for fencing a node.";
    pace.fencing_attempts_max "stonith-max-attempts" [] "10" "Number of attempts to fence a node before the scheduler runs again.";
    pace.actions_max "batch-limit" [] "0" "Maximum number of concurrent actions in the cluster; 0 means as many as the nodes allow.";
    pace.node_actions_max "node-action-limit" [] "0" "Maximum number of concurrent actions on one node; 0 means 32.";
};

impl OptionValue for String {
    const ALLOWED: &'static str = "reboot or off";

    /// Parses `stonith-action`, the only option of type `String`.
    fn read(text: &str) -> Option<Self> {
        matches!(text, "reboot" | "off").then(|| text.to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// Finds an option by its name or an alias.
pub fn find<T>(table: &'static [OptionRow<T>], name: &str) -> Option<&'static OptionRow<T>> {
    table.iter().find(|row| row.is(name))
}

/// The options that are set, as `NAME=VALUE`.
pub(crate) fn assignments<'a, T>(table: &'static [OptionRow<T>], target: &'a T) -> impl Iterator<Item = String> + 'a {
    pairs(table, target).map(|(name, value)| format!("{name}={value}"))
}

/// The options that are set, as names and values.
pub fn pairs<'a, T>(
    table: &'static [OptionRow<T>],
    target: &'a T,
) -> impl Iterator<Item = (&'static str, String)> + 'a {
    table.iter().filter_map(move |row| Some((row.name, (row.show)(target)?)))
}
