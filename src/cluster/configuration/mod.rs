//! The cluster configuration: nodes, services, and the constraints between them.
//!
//! These are plain values. A service is what the manager starts and stops; Pacemaker calls it a resource. A field that
//! is `None` is unset: it is inherited from the enclosing group or clone, or has the default given in its
//! documentation.

pub mod date;
pub(crate) mod dependencies;
pub mod digest;
pub(crate) mod dollar_quote;
pub mod domain;
pub mod health_alert;
pub mod option_value;
pub mod options;
pub mod pattern;
pub(crate) mod relations;
pub mod replication_network;
pub mod rule;
pub mod rule_text;
pub mod score;
pub mod template;
pub mod topology;
pub mod tree;
pub mod values;

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use date::Timestamp;
use domain::{Domain, Policy};
use rule::Rule;
use score::Score;
use template::Template;
use topology::FencingLevel;

/// The complete configuration of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The cluster-wide options.
    pub options: ClusterOptions,
    /// The nodes, without duplicates.
    pub nodes: Vec<Node>,
    /// Primitives, groups and clones, in configuration order.
    pub services: Vec<Service>,
    /// Resource templates. `domain::compile` expands them into the primitives that use them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub templates: Vec<Template>,
    /// The default meta attributes of services (`rsc_defaults`).
    pub defaults: Meta,
    /// The location constraints.
    pub locations: Vec<Location>,
    /// The colocation constraints.
    pub colocations: Vec<Colocation>,
    /// The ordering constraints.
    pub orders: Vec<OrderConstraint>,
    /// The configured alerts.
    pub alerts: Vec<Alert>,
    /// rgmanager-style failover domains: sets of nodes that services prefer.
    pub domains: Vec<Domain>,
    /// rgmanager-style policies, by service name. `domain::compile` translates them into the other fields.
    pub policies: BTreeMap<String, Policy>,
    /// Limits on concurrent actions and on fencing.
    pub pace: ActionLimits,
    /// The quorum disk, and the checks that can veto a takeover.
    #[serde(default)]
    pub tiebreakers: Tiebreakers,
    /// The fencing topology: which devices fence which node, and in which order.
    pub levels: Vec<FencingLevel>,
    /// Location constraints that depend on node attributes or on the time.
    pub location_rules: Vec<LocationRule>,
    /// Colocation constraints between sets of services.
    pub colocation_sets: Vec<ColocationSet>,
    /// Ordering constraints between sets of services, and any others that [`OrderConstraint`] cannot express.
    pub order_sets: Vec<OrderSet>,
    /// The default settings of operations (`op_defaults`).
    pub operation_defaults: OperationDefaults,
    /// Meta attributes that apply while a rule holds. The first rule that sets an attribute wins, and overrides the
    /// service's own value.
    pub meta_rules: Vec<MetaRule>,
    /// Agent parameters that apply while a rule holds, with the same precedence as `meta_rules`.
    pub parameter_rules: Vec<ParameterRule>,
}

/// Meta attributes that apply to a service while a rule holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaRule {
    /// The service; `None` makes these defaults for all services.
    pub service: Option<String>,
    /// The condition. It is evaluated without node attributes.
    pub rule: Rule,
    /// The meta attributes to apply.
    pub meta: Meta,
}

/// Agent parameters that apply to a service while a rule holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParameterRule {
    /// The service's name.
    pub service: String,
    /// The condition on the time and on node attributes.
    pub rule: Rule,
    /// The parameters to apply.
    pub parameters: BTreeMap<String, String>,
}

impl Configuration {
    /// The parameters of a service on a node with `attributes` at time `now`, after applying the parameter rules.
    #[must_use]
    pub fn parameters(
        &self,
        service: &str,
        primitive: &Primitive,
        attributes: &BTreeMap<String, String>,
        now: Timestamp,
    ) -> BTreeMap<String, String> {
        let mut parameters = primitive.parameters.clone();
        let matching =
            self.parameter_rules.iter().filter(|rule| rule.service == service && rule.rule.holds(attributes, now));
        matching.rev().for_each(|rule| parameters.extend(rule.parameters.clone()));
        parameters
    }

    /// The meta attributes `own`, overridden by the rules that hold at `now` for `service` (or for the defaults, if it
    /// is `None`).
    pub(crate) fn meta_with_rules(&self, service: Option<&str>, own: &Meta, now: Timestamp) -> Meta {
        let matching = self.meta_rules.iter().filter(|rule| rule.service.as_deref() == service);
        let valid = matching.filter(|rule| rule.rule.holds(&BTreeMap::new(), now));
        valid.fold(Meta::default(), |merged, rule| merged.or(&rule.meta)).or(own)
    }
}

/// The cluster-wide options (Pacemaker's cluster properties).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterOptions {
    /// What a partition without quorum does.
    pub no_quorum: NoQuorum,
    /// Whether services may run on any node by default (`symmetric-cluster`).
    pub is_symmetric: bool,
    /// Whether all services are unmanaged and unmonitored (`maintenance-mode`).
    pub is_maintained: bool,
    /// Whether all services must be stopped (`stop-all-resources`).
    pub stops_all: bool,
    /// Whether services are probed on nodes where their state is unknown.
    pub probes: bool,
    /// Whether fencing is enabled for lost and never-seen nodes (`stonith-enabled`).
    pub fences: bool,
    /// The fence action: `reboot` or `off` (`stonith-action`).
    pub fencing_action: String,
    /// Whether one failed start bans a service from the node (`start-failure-is-fatal`). Otherwise it counts like any
    /// other failure.
    pub is_start_failure_fatal: bool,
    /// Whether new starts are forbidden. Running services continue.
    pub is_locked: bool,
    /// Whether nodes that were never seen are fenced too (`startup-fencing`). Otherwise they may be running services
    /// unnoticed.
    pub fences_unseen: bool,
    /// Whether several nodes are fenced in parallel instead of one after the other (`concurrent-fencing`).
    #[serde(default)]
    pub fences_at_once: bool,
    /// Whether services that were removed from the configuration are stopped (`stop-orphan-resources`).
    pub stops_leftovers: bool,
    /// How to choose among nodes with equal scores (`placement-strategy`).
    pub balance: PlacementStrategy,
    /// The delay before fencing the node with the highest priority if at least half of the nodes are lost, so that it
    /// wins a fence race.
    pub priority_fencing_delay: Duration,
    /// The shell command that decides placement (`policy-exec`).
    #[serde(default)]
    pub policy: Option<AbsolutePath>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            no_quorum: NoQuorum::Stop,
            is_symmetric: true,
            is_maintained: false,
            stops_all: false,
            probes: true,
            fences: true,
            fencing_action: "reboot".into(),
            is_start_failure_fatal: true,
            is_locked: false,
            fences_unseen: true,
            fences_at_once: false,
            stops_leftovers: true,
            balance: PlacementStrategy::Number,
            priority_fencing_delay: Duration::ZERO,
            policy: None,
        }
    }
}

/// How to choose among nodes with equal scores; Pacemaker's `placement-strategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementStrategy {
    /// Prefer the node with the fewest services, and ignore utilization (`default`).
    #[default]
    Number,
    /// Prefer the node with the fewest services among those with enough capacity (`utilization`).
    Room,
    /// Prefer the node with the most free capacity (`balanced`).
    Free,
    /// Fill nodes in order, to use as few as possible (`minimal`).
    Few,
}

/// What a partition without quorum does with its services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoQuorum {
    /// Stop all services.
    Stop,
    /// Keep running services, but start no new ones.
    Freeze,
    /// Continue as if the partition had quorum.
    Ignore,
    /// Demote promoted instances and keep them running; stop everything else.
    Demote,
    /// All nodes of the partition are fenced.
    Suicide,
}

/// The configuration of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's name, which constraints refer to.
    pub name: String,
    /// The node's id, which the status refers to.
    pub id: String,
    /// The permanent node attributes, including `standby` and `maintenance`.
    pub attributes: BTreeMap<String, String>,
    /// The node's utilization capacity, such as `cpu` or `memory`.
    pub capacity: BTreeMap<String, i64>,
}

/// A configured service: a primitive, a group or a clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// The service's name.
    pub id: String,
    /// The service's meta attributes.
    pub meta: Meta,
    /// The service's kind and contents.
    pub kind: ServiceKind,
}

/// Whether a service is a primitive, a group or a clone, with its contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceKind {
    /// A single service that one agent starts and stops.
    Primitive(Primitive),
    /// A group, whose members run on one node and start in order.
    Group(Vec<Service>),
    /// A clone, which runs the same primitive or group on several nodes.
    Clone(Box<Service>),
}

/// A single service that one agent starts and stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primitive {
    /// The agent's name: `class:provider:type`, or `class:type`.
    pub agent: String,
    /// The agent's parameters (instance attributes).
    pub parameters: BTreeMap<String, String>,
    /// The configured operations.
    pub operations: Vec<Operation>,
    /// The service's utilization: how much of each node capacity it needs.
    pub needs: BTreeMap<String, i64>,
    /// The template that supplies unset values. The agent name is stored in both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
}

impl Primitive {
    /// Whether the primitive is a fence device.
    #[must_use]
    pub fn is_device(&self) -> bool {
        self.agent.starts_with("stonith:")
    }
}

/// The settings of one operation of a service. An operation with an interval is recurring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// `monitor`, `start`, `stop` and so on.
    pub name: String,
    /// The interval of a recurring operation, or zero for a one-off operation.
    pub interval: Duration,
    /// The operation's timeout.
    pub timeout: Duration,
    /// The role in which the operation recurs; `None` is whenever the service runs.
    pub role: Option<Role>,
    /// The reaction to a failure (`on-fail`).
    pub on_fail: Option<OnFail>,
    /// Whether the operation is enabled.
    pub is_enabled: bool,
    /// Other attributes, which are passed to the agent: `OCF_CHECK_LEVEL`, `timeout-retries`, `kill-leftovers`, and
    /// `start-delay`, which postpones a monitor's first run.
    pub attributes: BTreeMap<String, String>,
}

/// The default settings of operations (`op_defaults`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationDefaults {
    /// The default timeout; 20 seconds if unset.
    pub timeout: Option<Duration>,
    /// The default reaction to a failure; if unset, it depends on the operation.
    pub on_fail: Option<OnFail>,
}

/// The meta attributes of a service, which control how the manager treats it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Services with a higher priority are placed first. Default: 0.
    pub priority: Option<Score>,
    /// The highest role that the service may reach. Default: no limit.
    pub target_role: Option<Role>,
    /// Whether the manager may start and stop the service. Default: yes.
    pub is_managed: Option<bool>,
    /// Whether the service is in maintenance, so neither managed nor monitored. Default: no.
    pub is_maintained: Option<bool>,
    /// The score for staying on the current node. Default: 0, or 1 for clone instances.
    pub stickiness: Option<Score>,
    /// The number of failures after which the service leaves a node; 0 means never. The default is so high that only a
    /// ban reaches it.
    pub migration_threshold: Option<Score>,
    /// The time after which failures expire. Default: never.
    pub failure_timeout: Option<Duration>,
    /// The total number of clone instances. Default: one per node.
    pub clone_max: Option<usize>,
    /// Whether a clone's instance depends only on the other clone's instance on the same node (`interleave`). Default:
    /// no.
    pub interleaves: Option<bool>,
    /// Whether clone instances can be promoted. Default: no.
    pub is_promotable: Option<bool>,
    /// The maximum number of promoted instances. Default: 1.
    pub promoted_max: Option<usize>,
    /// The maximum number of promoted instances on one node. Default: 1.
    pub promoted_node_max: Option<usize>,
    /// Whether clone instances are notified of actions on the other instances (`notify`). Default: no.
    pub notifies: Option<bool>,
    /// How many instances must run before services ordered after the clone may start. Default: all that are going to
    /// run.
    pub clone_min: Option<usize>,
    /// Whether instances start one after the other. Default: no.
    pub is_ordered: Option<bool>,
    /// Whether the members of a group are colocated. Default: yes.
    pub is_together: Option<bool>,
    /// Whether clone instances are distinct and numbered (`globally-unique`). Default: no.
    pub is_unique: Option<bool>,
    /// The maximum number of unique instances on one node. Default: 1.
    pub clone_node_max: Option<usize>,
    /// The recovery when the service is found active on several nodes.
    pub multiple_active: Option<MultipleActive>,
    /// The precondition for starting the service.
    pub requires: Option<Requirement>,
    /// Whether the service supports live migration (`allow-migrate`). Default: no.
    pub migrates: Option<bool>,
    /// Whether the services that this one is colocated with move when it must move (`critical`). Default: yes.
    pub is_critical: Option<bool>,
}

impl Meta {
    /// Returns these attributes, with unset ones taken from `outer`.
    #[must_use]
    pub fn or(&self, outer: &Self) -> Self {
        Self {
            priority: self.priority.or(outer.priority),
            target_role: self.target_role.or(outer.target_role),
            is_managed: self.is_managed.or(outer.is_managed),
            is_maintained: self.is_maintained.or(outer.is_maintained),
            stickiness: self.stickiness.or(outer.stickiness),
            migration_threshold: self.migration_threshold.or(outer.migration_threshold),
            failure_timeout: self.failure_timeout.or(outer.failure_timeout),
            clone_max: self.clone_max.or(outer.clone_max),
            interleaves: self.interleaves.or(outer.interleaves),
            is_promotable: self.is_promotable.or(outer.is_promotable),
            promoted_max: self.promoted_max.or(outer.promoted_max),
            promoted_node_max: self.promoted_node_max.or(outer.promoted_node_max),
            notifies: self.notifies.or(outer.notifies),
            clone_min: self.clone_min.or(outer.clone_min),
            is_ordered: self.is_ordered.or(outer.is_ordered),
            is_together: self.is_together.or(outer.is_together),
            is_unique: self.is_unique.or(outer.is_unique),
            clone_node_max: self.clone_node_max.or(outer.clone_node_max),
            multiple_active: self.multiple_active.or(outer.multiple_active),
            requires: self.requires.or(outer.requires),
            migrates: self.migrates.or(outer.migrates),
            is_critical: self.is_critical.or(outer.is_critical),
        }
    }
}

/// The recovery for a service that is found active on several nodes (`multiple-active`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultipleActive {
    /// Stop the service everywhere, then start it on one node.
    #[default]
    Restart,
    /// Stop the service everywhere.
    Stop,
    /// Leave the service untouched until an operator intervenes.
    Block,
    /// Stop the service only where it should not run.
    StopUnexpected,
}

/// The precondition for starting a service (`requires`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Requirement {
    /// The service may start without any precondition.
    Nothing,
    /// The partition has quorum.
    Quorum,
    /// All lost nodes have been fenced.
    Fencing,
}

/// The role of a service. A running instance of a promotable clone is Unpromoted or Promoted; other running services
/// are Started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// The service is not running.
    #[default]
    Stopped,
    /// The service is running.
    Started,
    /// Running, and could be promoted.
    Unpromoted,
    /// Running and promoted (for a volume, Primary).
    Promoted,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "Stopped",
            Self::Started => "Started",
            Self::Unpromoted => "Unpromoted",
            Self::Promoted => "Promoted",
        })
    }
}

/// The reaction to a failed operation (`on-fail`), in increasing severity. If several apply, the most severe wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OnFail {
    /// Ignore the failure.
    Ignore,
    /// Demote the service. It may be promoted again.
    Demote,
    /// Stop the service and start it again.
    Restart,
    /// Move the service to another node.
    Migrate,
    /// Leave the service untouched until an operator intervenes.
    Block,
    /// Stop the service and keep it stopped.
    Stop,
    /// Move all services off the node.
    Standby,
    /// The node is fenced.
    Fence,
}

/// A location constraint: a service's score on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The constraint's id.
    pub id: String,
    /// The service that the constraint applies to.
    pub service: String,
    /// The node that the score applies to.
    pub node: String,
    /// The score. A positive one prefers the node, and a negative one avoids it.
    pub score: Score,
    /// Whether the score is for the Promoted role instead of for running on the node.
    pub is_for_promoted: bool,
    /// Whether the constraint exists only to move the service, and is removed after the move.
    pub is_temporary: bool,
}

/// A colocation constraint: places one service relative to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colocation {
    /// The constraint's id.
    pub id: String,
    /// The service that is placed relative to `primary`.
    pub dependent: String,
    /// The role of `dependent` that the constraint applies to; `None` means any.
    pub dependent_role: Option<Role>,
    /// The service that `dependent` follows or avoids.
    pub primary: String,
    /// The role of `primary` that the constraint applies to; `None` means any.
    pub primary_role: Option<Role>,
    /// The score. A positive one keeps the services together, and a negative one keeps them apart.
    pub score: Score,
    /// Nodes with the same value of this attribute count as one location (`node-attribute`).
    pub attribute: Option<String>,
    /// Whether the dependent influences the primary's placement (`influence`). Default: whether the dependent is
    /// critical.
    pub has_say: Option<bool>,
}

/// An ordering constraint between the actions of two services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderConstraint {
    /// The constraint's id.
    pub id: String,
    /// The service whose action comes first.
    pub first: String,
    /// The action of `first`.
    pub first_action: OrderedAction,
    /// The service whose action comes second.
    pub then: String,
    /// The action of `then`.
    pub then_action: OrderedAction,
    /// Whether `then` requires `first`. If false, the order applies only when both actions are planned.
    pub is_mandatory: bool,
    /// Whether the opposite actions go in the opposite order.
    pub is_symmetric: bool,
}

/// A location constraint whose rule depends on node attributes or on the time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationRule {
    /// The constraint's id.
    pub id: String,
    /// The service that the constraint applies to.
    pub service: String,
    /// The condition that selects the nodes and times.
    pub rule: Rule,
    /// The score of the matching nodes.
    pub worth: ScoreSource,
    /// Whether the score is for the Promoted role instead of for running on the node.
    pub is_for_promoted: bool,
    /// Whether the service is probed on the matching nodes.
    pub discovery: Discovery,
}

/// The source of a location rule's score.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScoreSource {
    /// A fixed score.
    Score(Score),
    /// The value of this node attribute (`score-attribute`).
    Attribute(String),
}

/// Whether a service is probed on a node where its state is unknown (`resource-discovery`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Discovery {
    /// Probe the service on the node.
    #[default]
    Always,
    /// Never probe the service on the node.
    Never,
    /// Probe and run the service only on nodes with this setting.
    Exclusive,
}

/// A resource set: services that a constraint refers to as a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSet {
    /// The names of the services.
    pub services: Vec<String>,
    /// Whether each service depends on the previous one. Otherwise they are independent.
    pub is_sequential: bool,
}

/// A colocation constraint between sets of services.
///
/// Within a set, each service is placed with the previous one. Each set is placed with the next set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColocationSet {
    /// The constraint's id.
    pub id: String,
    /// The score. A positive one keeps the services together, and a negative one keeps them apart.
    pub score: Score,
    /// The sets, each with the role that the constraint applies to.
    pub sets: Vec<(ServiceSet, Option<Role>)>,
}

/// An ordering constraint between sets of services. The sets act in order; within a set, actions are sequential or
/// parallel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderSet {
    /// The constraint's id.
    pub id: String,
    /// How strictly the order is enforced.
    pub kind: OrderKind,
    /// Whether the opposite actions go in the opposite order.
    pub is_symmetric: bool,
    /// The sets of services that the constraint orders.
    pub sets: Vec<OrderedSet>,
}

/// One set of services in an ordering constraint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedSet {
    /// The services in the set.
    pub set: ServiceSet,
    /// The action that is ordered.
    pub action: OrderedAction,
    /// Whether all actions must complete before the next set (`require-all`). Otherwise one is enough.
    pub needs_all: bool,
}

/// How strictly an ordering constraint is enforced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderKind {
    /// The later action requires the earlier one.
    Mandatory,
    /// The order applies only if both actions are planned.
    Optional,
    /// The actions never run concurrently, but may run in either order.
    Serialize,
}

/// An action that can be ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OrderedAction {
    /// Start the service.
    Start,
    /// Stop the service.
    Stop,
    /// Promote the service.
    Promote,
    /// Demote the service.
    Demote,
}

impl OrderedAction {
    /// The action that undoes this one.
    #[must_use]
    pub const fn opposite(self) -> Self {
        match self {
            Self::Start => Self::Stop,
            Self::Stop => Self::Start,
            Self::Promote => Self::Demote,
            Self::Demote => Self::Promote,
        }
    }
}

/// Tie-breakers for quorum. Only the disk keeps state and gives a vote; `ping` and `exec` are stateless and can only
/// block a takeover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiebreakers {
    /// The shared disk that is the third vote of two nodes.
    pub disk: Option<AbsolutePath>,
    /// Addresses of which at least one must reply to the node's ping (`quorum-ping`). An empty list disables the check.
    pub ping: Vec<IpAddr>,
    /// A shell command that must exit with 0 on the node (`quorum-exec`).
    pub exec: Option<AbsolutePath>,
}

/// Text that begins with `/`, so that it means the same wherever it is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsolutePath(pub String);

/// Limits on concurrent actions and on fencing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActionLimits {
    /// The maximum number of concurrent actions in the whole cluster; 0 leaves only the per-node limit.
    pub actions_max: usize,
    /// Actions that run at the same time on one node; 0 means 32.
    pub node_actions_max: usize,
    /// The timeout for fencing a node.
    pub fencing: Duration,
    /// The number of attempts to fence a node before the scheduler runs again.
    pub fencing_attempts_max: usize,
}

impl Default for ActionLimits {
    fn default() -> Self {
        Self { actions_max: 0, node_actions_max: 0, fencing: Duration::from_secs(60), fencing_attempts_max: 10 }
    }
}

/// An alert: a program that is run for cluster events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// The alert's id.
    pub id: String,
    /// The alert agent, or the channel of a health alert.
    #[serde(rename = "path")]
    pub channel: health_alert::Channel,
    /// Additional environment variables for the agent.
    pub variables: BTreeMap<String, String>,
    /// The recipients. The agent runs once for each, or once without a recipient if there is none.
    pub recipients: Vec<Recipient>,
    /// The kinds of event that trigger the alert.
    pub kinds: BTreeSet<AlertKind>,
    /// The timeout for one run of the agent.
    pub timeout: Duration,
    /// The `date`-style format of the timestamp that the agent receives.
    pub timestamp_format: String,
    /// Whether the alert is enabled.
    pub is_enabled: bool,
}

/// A recipient of an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    /// The recipient's id.
    pub id: String,
    /// The value passed to the alert agent, such as an address, a file or a channel.
    pub value: String,
}

/// A kind of event that can trigger an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlertKind {
    /// A node joined, left or was lost.
    Nodes,
    /// A node was fenced, or could not be.
    Fencing,
    /// An operation on a service has ended.
    Resources,
    /// An attribute of a node has changed.
    Attributes,
}

impl Default for Alert {
    fn default() -> Self {
        Self {
            id: String::new(),
            channel: health_alert::Channel::Program(String::new()),
            variables: BTreeMap::new(),
            recipients: Vec::new(),
            kinds: BTreeSet::from([AlertKind::Nodes, AlertKind::Fencing, AlertKind::Resources]),
            timeout: Duration::from_secs(30),
            timestamp_format: "%H:%M:%S.%06N".into(),
            is_enabled: true,
        }
    }
}

/// The default timeout of an operation.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

impl Operation {
    /// Creates an enabled operation with default settings.
    #[must_use]
    pub fn new(name: impl Into<String>, interval: Duration) -> Self {
        Self {
            name: name.into(),
            interval,
            timeout: TIMEOUT_DEFAULT,
            role: None,
            on_fail: None,
            is_enabled: true,
            attributes: BTreeMap::new(),
        }
    }

    /// The value of `start-delay`, if that is a time.
    pub(crate) fn start_delay(&self) -> Option<Duration> {
        values::duration(self.attributes.get(options::START_DELAY)?)
    }
}

impl Location {
    /// Creates a permanent location constraint for running `service` on `node`.
    #[must_use]
    pub fn new(id: impl Into<String>, service: impl Into<String>, node: impl Into<String>, score: Score) -> Self {
        let id = id.into();
        let service = service.into();
        let node = node.into();
        Self { id, service, node, score, is_for_promoted: false, is_temporary: false }
    }
}

impl Colocation {
    /// Creates a colocation constraint that applies to all roles.
    #[must_use]
    pub fn new(id: impl Into<String>, dependent: impl Into<String>, primary: impl Into<String>, score: Score) -> Self {
        let id = id.into();
        let dependent = dependent.into();
        let primary = primary.into();
        Self { id, dependent, dependent_role: None, primary, primary_role: None, score, attribute: None, has_say: None }
    }
}

impl OrderConstraint {
    /// Creates a mandatory, symmetric order: `first` starts before `then` and stops after it.
    #[must_use]
    pub fn new(id: impl Into<String>, first: impl Into<String>, then: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            first: first.into(),
            first_action: OrderedAction::Start,
            then: then.into(),
            then_action: OrderedAction::Start,
            is_mandatory: true,
            is_symmetric: true,
        }
    }
}
