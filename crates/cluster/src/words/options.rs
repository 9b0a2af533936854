//! Two tables of options: those of resources, and those of the cluster.
//!
//! A row says everything about an option: its name and older ones, what it is without being said, what it is for. Commands,
//! messages, `config show`, the CIB and the manual read these tables; nothing else knows the names.

use super::error::{Unfit, WordError};
use super::phrase::Pair;
use super::spelling::Spelled;
use crate::configuration::{Configuration, Meta};

/// An option in a table; `T` is what has it.
pub struct OptionRow<T: 'static> {
    /// Its name.
    pub name: &'static str,
    /// Older names.
    pub aliases: &'static [&'static str],
    /// What holds if it is not said.
    pub default: &'static str,
    /// What it is for.
    pub sentence: &'static str,
    /// What it can be.
    pub allowed: fn(&T) -> &'static str,
    /// Sets it; `None` if the text means nothing.
    pub(crate) set: fn(&mut T, &str) -> Option<()>,
    /// As if it had not been said.
    pub(crate) unset: fn(&mut T),
    /// What is said.
    pub(crate) show: fn(&T) -> Option<String>,
}

impl<T> OptionRow<T> {
    fn is(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }
}

const fn allowed<V: Spelled>(_: &V) -> &'static str {
    V::ALLOWED
}

const fn allowed_if_said<V: Spelled>(_: &Option<V>) -> &'static str {
    V::ALLOWED
}

macro_rules! meta {
    ($($field:ident $name:literal [$($alias:literal),*] $default:literal $sentence:literal;)*) => {
        &[$(OptionRow {
            name: $name,
            aliases: &[$($alias),*],
            default: $default,
            sentence: $sentence,
            allowed: |meta| allowed_if_said(&meta.$field),
            set: |meta, text| Spelled::read(text).map(|value| meta.$field = Some(value)),
            unset: |meta| meta.$field = None,
            show: |meta| meta.$field.as_ref().map(Spelled::show),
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
            set: |configuration, text| Spelled::read(text).map(|value| configuration.$part.$field = value),
            unset: |configuration| configuration.$part.$field = Configuration::default().$part.$field,
            show: |configuration| {
                let said = &configuration.$part.$field;
                (*said != Configuration::default().$part.$field).then(|| said.show())
            },
        }),*]
    };
}

/// Options of resources.
pub const META: &[OptionRow<Meta>] = meta! {
    priority "priority" [] "0" "Who is placed first, and stays when there is not enough room for all.";
    target_role "target-role" [] "Started" "The most that is wanted of it: Stopped, Unpromoted, or as much as possible.";
    is_managed "is-managed" [] "true" "Whether the manager may start and stop it.";
    is_maintained "maintenance" [] "false" "Whether it is left alone and not even watched.";
    stickiness "resource-stickiness" [] "0, and 1 for clones" "How much it likes to stay where it runs.";
    migration_threshold "migration-threshold" [] "INFINITY" "Failures on a node after which it goes elsewhere; 0 is never.";
    failure_timeout "failure-timeout" [] "0s" "After how long without a new one failures are forgotten; 0 is never.";
    clone_max "clone-max" [] "one for each node" "Instances of a clone in all.";
    interleaves "interleave" [] "false" "Whether instances of clones that depend on each other do so node by node.";
    is_promotable "promotable" [] "false" "Whether instances may be promoted.";
    promoted_max "promoted-max" ["master-max"] "1" "How many instances may be promoted.";
    promoted_node_max "promoted-node-max" ["master-node-max"] "1" "How many of them may be on one node.";
    notifies "notify" [] "false" "Whether instances of a clone are told what happens to the others.";
    clone_min "clone-min" [] "0" "Instances that must run before what is ordered after the clone may start; 0 is all that are going to.";
    is_ordered "ordered" [] "false" "Whether instances start one after the other.";
    is_unique "globally-unique" [] "false" "Whether instances differ, and have numbers. Only false is taken, except in a CIB that is simulated.";
    clone_node_max "clone-node-max" [] "1" "How many such instances may be on one node.";
    multiple_active "multiple-active" [] "stop_start" "What happens when it is found on several nodes.";
    requires "requires" [] "fencing" "What must be sure before it may start. Where nothing fences, it waits until a lost node must have stopped it; with quorum it may run twice.";
    migrates "allow-migrate" [] "false" "Whether it may move while it runs.";
    is_critical "critical" [] "true" "Whether others move with it when it has to.";
};

/// Options of the cluster.
pub const PROPERTIES: &[OptionRow<Configuration>] = properties! {
    options.no_quorum "no-quorum-policy" [] "stop" "What nodes do that are too few to decide: stop what runs, freeze it, or ignore that.";
    tiebreakers.disk "quorum-disk" [] "none" "The disk that two nodes share as their third vote; `quorum prepare` makes it one.";
    tiebreakers.ping "quorum-ping" [] "none" "A node that none of these answers fences nobody, claims no quorum disk, and takes no volume over. It gives no vote.";
    tiebreakers.exec "quorum-exec" [] "none" "The same for a node on which this program, with its arguments, does not end with 0 within two seconds.";
    options.is_symmetric "symmetric-cluster" [] "true" "Whether a resource may run where no rule says anything.";
    options.is_maintained "maintenance-mode" [] "false" "Nothing is touched or watched.";
    options.stops_all "stop-all-resources" [] "false" "Nothing runs.";
    options.probes "enable-startup-probes" [] "true" "Whether the state of a resource is asked for on nodes where it is not known.";
    options.fences "stonith-enabled" [] "true" "Whether lost nodes are fenced before their resources start elsewhere.";
    options.fencing_action "stonith-action" [] "reboot" "What is done to a node that is fenced.";
    options.is_start_failure_fatal "start-failure-is-fatal" [] "true" "Whether a resource leaves a node after the first start that fails there.";
    options.fences_unseen "startup-fencing" [] "true" "Whether nodes that were never seen are fenced, too.";
    options.stops_leftovers "stop-orphan-resources" [] "true" "Whether what has left the configuration is stopped.";
    options.balance "placement-strategy" [] "default" "What counts when several nodes are equally good: how many resources they have, or what is free.";
    options.priority_fencing_delay "priority-fencing-delay" [] "0s" "How long the node with the most important resources is spared when half of the nodes or more are lost.";
    options.policy "policy-exec" [] "none" "A program, with its arguments, that the leader tells how things are, and that answers where services go.";
    options.is_locked "service-lock" [] "false" "Whether nothing is started any more; what runs goes on, and lost nodes are fenced afterwards.";
    pace.fencing "stonith-timeout" [] "1min" "How long fencing a node may take.";
    pace.fencing_attempts_max "stonith-max-attempts" [] "10" "How often fencing a node is tried before the next round of decisions.";
    pace.actions_max "batch-limit" [] "0" "Actions that run at the same time in the whole cluster; 0 is as many as the nodes can do.";
    pace.node_actions_max "node-action-limit" [] "0" "Actions that run at the same time on one node; 0 is all that there are.";
};

/// Options that Pacemaker's clusters have and nobody sets here, and why.
const PROPERTIES_ELSEWHERE: &[(&str, Unfit)] = &[
    ("have-watchdog", Unfit::IsFact),
    ("cluster-name", Unfit::IsFact),
    ("concurrent-fencing", Unfit::HasNoUse("all lost nodes are fenced at the same time")),
    ("cluster-infrastructure", Unfit::IsFact),
    ("dc-version", Unfit::IsFact),
    ("last-lrm-refresh", Unfit::IsFact),
    ("cluster-recheck-interval", Unfit::HasNoUse("things are looked at anew every ten seconds")),
    ("shutdown-escalation", Unfit::HasNoUse("a node ends when its resources have left")),
    ("dc-deadtime", Unfit::HasNoUse("a leader is elected as soon as a majority is there")),
    ("election-timeout", Unfit::HasNoUse("a leader is elected as soon as a majority is there")),
    ("join-integration-timeout", Unfit::HasNoUse("a node takes part as soon as it has the log")),
    ("join-finalization-timeout", Unfit::HasNoUse("a node takes part as soon as it has the log")),
    ("cluster-delay", Unfit::HasNoUse("a lost node is noticed by its silence, not by late actions")),
    ("transition-delay", Unfit::HasNoUse("what comes together is decided together")),
];

impl Spelled for String {
    const ALLOWED: &'static str = "reboot or off";

    /// The one option that is a text says what is done to nodes.
    fn read(text: &str) -> Option<Self> {
        matches!(text, "reboot" | "off").then(|| text.to_owned())
    }

    fn show(&self) -> String {
        self.clone()
    }
}

/// The option of that name.
pub(super) fn find<T>(table: &'static [OptionRow<T>], name: &str) -> Option<&'static OptionRow<T>> {
    table.iter().find(|row| row.is(name))
}

/// Sets what pairs say; an empty value takes back what was said.
pub(super) fn set_meta(meta: &mut Meta, pairs: &[Pair<'_>]) -> Result<(), WordError> {
    pairs.iter().try_for_each(|pair| set(META, "option of resources", meta, *pair))
}

/// Sets an option of the cluster. One that Pacemaker needs and this manager does not is no fault: it is said why it has no effect.
pub(super) fn set_property(configuration: &mut Configuration, pair: Pair<'_>) -> Result<Option<String>, WordError> {
    match PROPERTIES_ELSEWHERE.iter().find(|(name, _)| *name == pair.name) {
        Some((name, why @ Unfit::HasNoUse(_))) => Ok(Some(format!("{name} has no effect: {why}"))),
        Some((_, why)) => Err(pair.unfit(why.clone())),
        None => set(PROPERTIES, "option of the cluster", configuration, pair).map(|()| None),
    }
}

fn set<T>(table: &'static [OptionRow<T>], what: &'static str, target: &mut T, pair: Pair<'_>) -> Result<(), WordError> {
    let row = find(table, pair.name).ok_or_else(|| pair.unknown(what, table.iter().map(|row| row.name)))?;
    if pair.value.is_empty() {
        (row.unset)(target);
        return Ok(());
    }
    let allowed = (row.allowed)(target);
    pair.read((row.set)(target, pair.value), allowed)
}

/// What is said, as `NAME=VALUE`.
pub(crate) fn said<'a, T>(table: &'static [OptionRow<T>], target: &'a T) -> impl Iterator<Item = String> + 'a {
    pairs(table, target).map(|(name, value)| format!("{name}={value}"))
}

/// What is said, by name.
pub(crate) fn pairs<'a, T>(
    table: &'static [OptionRow<T>],
    target: &'a T,
) -> impl Iterator<Item = (&'static str, String)> + 'a {
    table.iter().filter_map(move |row| Some((row.name, (row.show)(target)?)))
}
