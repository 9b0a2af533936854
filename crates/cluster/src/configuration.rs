//! What a cluster is meant to do: its nodes, its services, and the rules between them.
//!
//! Values only. A service is what the manager starts and stops; Pacemaker calls it a resource. What is `None` was not said,
//! and is inherited from what the service is in, or has the default that stands beside the field.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::domain::{Domain, Policy};
use super::fencing::topology::Level;
use super::rule::Rule;
use super::score::Score;
use super::status::Moment;
use super::template::Template;

/// A whole configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// What holds for all.
    pub options: Options,
    /// The machines, each once.
    pub nodes: Vec<Node>,
    /// Services, groups and clones, in the order in which they were written down.
    pub services: Vec<Service>,
    /// What several primitives have in common. `domain::compile` writes it out in each of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub templates: Vec<Template>,
    /// What holds for services that do not say it themselves.
    pub defaults: Meta,
    /// Which node a service likes.
    pub locations: Vec<Location>,
    /// Which service goes where another one is.
    pub colocations: Vec<Colocation>,
    /// Which action comes first.
    pub orders: Vec<Order>,
    /// Who is told of what happens.
    pub alerts: Vec<Alert>,
    /// Sets of nodes that services prefer, as rgmanager has them.
    pub domains: Vec<Domain>,
    /// What is said about services in rgmanager's words, by their names. `domain::compile` says the same in all other words.
    pub policies: BTreeMap<String, Policy>,
    /// When and how fast things are done.
    pub pace: Pace,
    /// What decides between halves, and what keeps a node from acting.
    #[serde(default)]
    pub tiebreakers: Tiebreakers,
    /// Which devices fence which node, and in which order.
    pub levels: Vec<Level>,
    /// Which nodes a service likes by what is said about them, or by the time.
    pub location_rules: Vec<LocationRule>,
    /// Services that go together, or apart, as a whole.
    pub colocation_sets: Vec<ColocationSet>,
    /// Actions of many services in an order; all that [`Order`] cannot say.
    pub order_sets: Vec<OrderSet>,
    /// What holds for operations that do not say it themselves.
    pub operation_defaults: OperationDefaults,
    /// How services are to be treated as long as a rule holds; the first that says something counts, and more than what the
    /// service itself says.
    pub meta_rules: Vec<MetaRule>,
    /// What agents are told as long as a rule holds, in the same way.
    pub parameter_rules: Vec<ParameterRule>,
}

/// How a service is to be treated as long as a rule holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaRule {
    /// Which one; `None`: every one that does not say it itself.
    pub service: Option<String>,
    /// When. Nothing is known about nodes there.
    pub rule: Rule,
    /// How.
    pub meta: Meta,
}

/// What an agent is told as long as a rule holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParameterRule {
    /// Of which service.
    pub service: String,
    /// When, and on which nodes.
    pub rule: Rule,
    /// What.
    pub parameters: BTreeMap<String, String>,
}

impl Configuration {
    /// What the agent of a service is told on a node of which `attributes` are known.
    #[must_use]
    pub fn parameters(
        &self,
        service: &str,
        primitive: &Primitive,
        attributes: &BTreeMap<String, String>,
        now: Moment,
    ) -> BTreeMap<String, String> {
        let mut told = primitive.parameters.clone();
        let ours =
            self.parameter_rules.iter().filter(|rule| rule.service == service && rule.rule.holds(attributes, now));
        ours.rev().for_each(|rule| told.extend(rule.parameters.clone()));
        told
    }

    /// What is said now about how a service is to be treated, or about all of them.
    pub(super) fn metas(&self, service: Option<&str>, own: &Meta, now: Moment) -> Meta {
        let ours = self.meta_rules.iter().filter(|rule| rule.service.as_deref() == service);
        let valid = ours.filter(|rule| rule.rule.holds(&BTreeMap::new(), now));
        valid.fold(Meta::default(), |said, rule| said.or(&rule.meta)).or(own)
    }
}

/// Options of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// What a partition without quorum does.
    pub no_quorum: NoQuorum,
    /// Whether a service may run where no rule says anything.
    pub is_symmetric: bool,
    /// Nothing is touched or watched.
    pub is_maintained: bool,
    /// Nothing runs.
    pub stops_all: bool,
    /// Whether the state of a service is asked for on nodes where it is not known.
    pub probes: bool,
    /// Whether lost nodes are fenced, and those that were never seen.
    pub fences: bool,
    /// What is done to a node that is fenced: `reboot` or `off`.
    pub fencing_action: String,
    /// Whether a node on which a start has failed is out at once; if not, it counts like any other failure.
    pub is_start_failure_fatal: bool,
    /// Whether nothing is started any more; what runs goes on.
    pub is_locked: bool,
    /// Whether nodes that were never seen are fenced, too. Without that they may run anything, and nobody looks.
    pub fences_unseen: bool,
    /// Whether all of them are fenced at the same time. If not, each waits for the one before it.
    #[serde(default)]
    pub fences_at_once: bool,
    /// Whether what has left the configuration is stopped where it runs.
    pub stops_leftovers: bool,
    /// What counts when several nodes are equally good.
    pub balance: Balance,
    /// How long to wait before the most important node is fenced, if half of the nodes or more are lost: it should win.
    pub priority_fencing_delay: Duration,
    /// A line for the shell that says where services go.
    #[serde(default)]
    pub policy: Option<AbsolutePath>,
}

impl Default for Options {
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
            balance: Balance::Number,
            priority_fencing_delay: Duration::ZERO,
            policy: None,
        }
    }
}

/// What counts when several nodes are equally good; Pacemaker's `placement-strategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Balance {
    /// How many services a node has; what they need is not looked at (`default`).
    #[default]
    Number,
    /// How many services a node has, among those that have room (`utilization`).
    Room,
    /// How much is free (`balanced`).
    Free,
    /// Nothing but the order of the nodes, so that as few as possible are used (`minimal`).
    Few,
}

/// What a partition without quorum does with its services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NoQuorum {
    /// They stop.
    Stop,
    /// What runs goes on; nothing is added.
    Freeze,
    /// As if there were quorum.
    Ignore,
    /// What is promoted is demoted and goes on; everything else stops.
    Demote,
    /// All nodes of the partition are fenced.
    Suicide,
}

/// A machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// As services name it.
    pub name: String,
    /// As the status names it.
    pub id: String,
    /// What was said about it for good, `standby` and `maintenance` among it.
    pub attributes: BTreeMap<String, String>,
    /// How much it has of what services need, as `cpu` or `memory`.
    pub capacity: BTreeMap<String, i64>,
}

/// Something that runs, or several such things under one name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Its name.
    pub id: String,
    /// How it is to be treated.
    pub meta: Meta,
    /// What it is.
    pub kind: ServiceKind,
}

/// What a service consists of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceKind {
    /// One thing that an agent starts and stops.
    Primitive(Primitive),
    /// Members that run on one node, each after the one before it.
    Group(Vec<Service>),
    /// The same primitive or group on several nodes.
    Clone(Box<Service>),
}

/// One thing that an agent starts and stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primitive {
    /// `class:provider:type`, or `class:type`.
    pub agent: String,
    /// What the agent is told.
    pub parameters: BTreeMap<String, String>,
    /// What is said about single operations.
    pub operations: Vec<Operation>,
    /// How much it needs of what nodes have.
    pub needs: BTreeMap<String, i64>,
    /// The template from which it has all that it does not say itself. The agent stands in both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<String>,
}

impl Primitive {
    /// Whether it is what fences nodes.
    #[must_use]
    pub fn is_device(&self) -> bool {
        self.agent.starts_with("stonith:")
    }
}

/// What is said about an operation; one with an interval is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// `monitor`, `start`, `stop` and so on.
    pub name: String,
    /// Zero for what is done once.
    pub interval: Duration,
    /// How long it may take.
    pub timeout: Duration,
    /// The role in which it is repeated; `None` is whenever the service runs.
    pub role: Option<Role>,
    /// What follows from a failure.
    pub on_fail: Option<OnFail>,
    /// Whether it is done at all.
    pub is_enabled: bool,
    /// What else is said about it, as the agent is told it: `OCF_CHECK_LEVEL`, and `start-delay`, by which a monitor begins later.
    pub attributes: BTreeMap<String, String>,
}

/// What holds for operations that do not say it themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationDefaults {
    /// How long one may take; 20 seconds.
    pub timeout: Option<Duration>,
    /// What follows from a failure; it depends on the operation.
    pub on_fail: Option<OnFail>,
}

/// How a service is to be treated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Who is placed first; 0.
    pub priority: Option<Score>,
    /// The most that is wanted of it; as much as possible.
    pub target_role: Option<Role>,
    /// Whether the manager may start and stop it; yes.
    pub is_managed: Option<bool>,
    /// Whether it is left alone and not even watched; no.
    pub is_maintained: Option<bool>,
    /// How much it likes to stay where it runs; 0, and 1 for instances of clones.
    pub stickiness: Option<Score>,
    /// Failures on a node after which it goes elsewhere; zero is never, and so many that only a ban reaches it is the default.
    pub migration_threshold: Option<Score>,
    /// When failures are forgotten; never.
    pub failure_timeout: Option<Duration>,
    /// Instances of a clone in all; one for each node.
    pub clone_max: Option<usize>,
    /// Whether instances of clones that depend on each other do so node by node; no.
    pub interleaves: Option<bool>,
    /// Whether some instances may be promoted; no.
    pub is_promotable: Option<bool>,
    /// How many may be; 1.
    pub promoted_max: Option<usize>,
    /// How many of them may be on one node; 1.
    pub promoted_node_max: Option<usize>,
    /// Whether instances of a clone are told what happens to the others; no.
    pub notifies: Option<bool>,
    /// How many instances must run before what is ordered after the clone may start; as many as are going to.
    pub clone_min: Option<usize>,
    /// Whether instances start one after the other; no.
    pub is_ordered: Option<bool>,
    /// Whether the members of a group run on one node; they do.
    pub is_together: Option<bool>,
    /// Whether instances differ, and have numbers; no.
    pub is_unique: Option<bool>,
    /// How many such instances may be on one node; 1.
    pub clone_node_max: Option<usize>,
    /// What happens when it is found on several nodes.
    pub multiple_active: Option<MultipleActive>,
    /// What must be sure before it may start.
    pub requires: Option<Requirement>,
    /// Whether it may move while it runs; no.
    pub migrates: Option<bool>,
    /// Whether others move with it when it has to; yes.
    pub is_critical: Option<bool>,
}

impl Meta {
    /// What is said here, and for the rest what is said by `outer`.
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

/// What happens to a service that is found on several nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultipleActive {
    /// It is stopped everywhere, and started on one.
    #[default]
    Restart,
    /// It is stopped everywhere.
    Stop,
    /// Nobody touches it until an operator has looked.
    Block,
    /// It is stopped where it should not be.
    StopUnexpected,
}

/// What must be sure before a service may start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Requirement {
    /// Nothing.
    Nothing,
    /// That this partition may decide for all.
    Quorum,
    /// That no lost node does anything any more.
    Fencing,
}

/// How far up a service is. What cannot be promoted is Started; an instance of a promotable clone is at least Unpromoted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// Not running.
    #[default]
    Stopped,
    /// Running.
    Started,
    /// Running, and could be promoted.
    Unpromoted,
    /// Running, and the one that counts.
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

/// What follows from a failure, the gravest last: of several it is the one that happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OnFail {
    /// Nothing.
    Ignore,
    /// It is demoted, and may be promoted again.
    Demote,
    /// It is stopped and started.
    Restart,
    /// It goes to another node.
    Migrate,
    /// Nobody touches it until an operator has looked.
    Block,
    /// It stays stopped.
    Stop,
    /// Everything leaves the node.
    Standby,
    /// The node is fenced.
    Fence,
}

/// Which node a service likes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// Its name.
    pub id: String,
    /// Which service.
    pub service: String,
    /// Which node.
    pub node: String,
    /// How much.
    pub score: Score,
    /// Whether it is about being promoted there rather than running there.
    pub is_for_promoted: bool,
    /// Whether it is only there to move the service, and goes when that is done.
    pub is_temporary: bool,
}

/// Which service goes where another one is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Colocation {
    /// Its name.
    pub id: String,
    /// Who is placed by it.
    pub dependent: String,
    /// The role in which.
    pub dependent_role: Option<Role>,
    /// Whom it looks at.
    pub primary: String,
    /// The role in which.
    pub primary_role: Option<Role>,
    /// How much it wants to be there, or elsewhere.
    pub score: Score,
    /// Nodes that agree in this attribute count as one place.
    pub attribute: Option<String>,
    /// Whether the primary would move for the dependent; if that is critical.
    pub has_say: Option<bool>,
}

/// Which action comes first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Its name.
    pub id: String,
    /// Whose action comes first.
    pub first: String,
    /// Which one.
    pub first_action: OrderedAction,
    /// Whose action comes then.
    pub then: String,
    /// Which one.
    pub then_action: OrderedAction,
    /// Whether `then` can do without `first`.
    pub is_mandatory: bool,
    /// Whether the opposite actions go in the opposite order.
    pub is_symmetric: bool,
}

/// Which nodes a service likes by what is said about them, or by the time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationRule {
    /// Its name.
    pub id: String,
    /// Which service.
    pub service: String,
    /// For which nodes it holds, and when.
    pub rule: Rule,
    /// How much these are liked.
    pub worth: Worth,
    /// Whether it is about being promoted there rather than running there.
    pub is_for_promoted: bool,
    /// Whether the service is looked for there.
    pub discovery: Discovery,
}

/// How much a node is liked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Worth {
    /// That much.
    Score(Score),
    /// As much as this attribute of the node says.
    Attribute(String),
}

/// Whether a service is looked for on a node where its state is not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Discovery {
    /// Yes.
    #[default]
    Always,
    /// No.
    Never,
    /// Yes, and nowhere else; nor does it run anywhere else.
    Exclusive,
}

/// Services of which a constraint speaks together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceSet {
    /// Their names.
    pub services: Vec<String>,
    /// Whether each depends on the one before it; if not, they do not care for each other.
    pub is_sequential: bool,
}

/// Services that go together, or apart, as a whole.
///
/// Inside a set each goes where the one before it is; each set goes where the set after it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColocationSet {
    /// Its name.
    pub id: String,
    /// How much they want to be together, or apart.
    pub score: Score,
    /// The sets, each with the role that counts.
    pub sets: Vec<(ServiceSet, Option<Role>)>,
}

/// Actions of many services in an order: set after set, and in each set one after the other or all at once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderSet {
    /// Its name.
    pub id: String,
    /// How strict it is.
    pub kind: OrderKind,
    /// Whether the opposite actions go in the opposite order.
    pub is_symmetric: bool,
    /// The sets.
    pub sets: Vec<OrderedSet>,
}

/// A set in an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedSet {
    /// Whose actions.
    pub set: ServiceSet,
    /// Which action.
    pub action: OrderedAction,
    /// Whether all of them must be done before the next set; if not, one is enough.
    pub needs_all: bool,
}

/// How strict an order is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OrderKind {
    /// What comes later cannot do without what comes first.
    Mandatory,
    /// It matters only if both are done.
    Optional,
    /// They are not done at the same time, whichever comes first.
    Serialize,
}

/// An action that can be ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OrderedAction {
    /// From Stopped.
    Start,
    /// To Stopped.
    Stop,
    /// To Promoted.
    Promote,
    /// From Promoted.
    Demote,
}

impl OrderedAction {
    /// What undoes it.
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

/// Only what remembers gives a vote; the rest can only forbid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiebreakers {
    /// The shared disk that is the third vote of two nodes.
    pub disk: Option<AbsolutePath>,
    /// Addresses of which one must answer a node; none: nothing is asked.
    pub ping: Vec<IpAddr>,
    /// A line for the shell that must end with 0 on a node.
    pub exec: Option<AbsolutePath>,
}

/// Text that begins with `/`, so that it means the same wherever it is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AbsolutePath(pub String);

/// When and how fast things are done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// Actions that run at the same time in the whole cluster; 0: as many as the nodes can do.
    pub actions_max: usize,
    /// Actions that run at the same time on one node; 0 means 32.
    pub node_actions_max: usize,
    /// How long fencing a node may take.
    pub fencing: Duration,
    /// How often fencing a node is tried before the next round of decisions.
    pub fencing_attempts_max: usize,
}

impl Default for Pace {
    fn default() -> Self {
        Self { actions_max: 0, node_actions_max: 0, fencing: Duration::from_secs(60), fencing_attempts_max: 10 }
    }
}

/// A program that is told of what happens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// Its name.
    pub id: String,
    /// The program.
    pub path: String,
    /// Variables that it gets.
    pub variables: BTreeMap<String, String>,
    /// For whom it is called: once for each, and once for nobody in particular if there is none.
    pub recipients: Vec<Recipient>,
    /// What it is told of.
    pub kinds: BTreeSet<AlertKind>,
    /// How long it may take.
    pub timeout: Duration,
    /// How it likes to read the time, as `date` would print it.
    pub timestamp_format: String,
    /// Whether it is called at all.
    pub is_enabled: bool,
}

/// For whom an alert is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recipient {
    /// Its name.
    pub id: String,
    /// What the program is given: an address, a file, a channel.
    pub value: String,
}

/// What an alert can be about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlertKind {
    /// A node came or went.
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
            path: String::new(),
            variables: BTreeMap::new(),
            recipients: Vec::new(),
            kinds: BTreeSet::from([AlertKind::Nodes, AlertKind::Fencing, AlertKind::Resources]),
            timeout: Duration::from_secs(30),
            timestamp_format: "%H:%M:%S.%06N".into(),
            is_enabled: true,
        }
    }
}

/// How long an operation may take if nobody says it.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

impl Operation {
    /// An operation of which nothing else is said.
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
}

impl Location {
    /// A wish to run on a node, or not to.
    #[must_use]
    pub fn new(id: impl Into<String>, service: impl Into<String>, node: impl Into<String>, score: Score) -> Self {
        let (id, service, node) = (id.into(), service.into(), node.into());
        Self { id, service, node, score, is_for_promoted: false, is_temporary: false }
    }
}

impl Colocation {
    /// A wish to be where another service is, or elsewhere, whatever their roles.
    #[must_use]
    pub fn new(id: impl Into<String>, dependent: impl Into<String>, primary: impl Into<String>, score: Score) -> Self {
        let (id, dependent, primary) = (id.into(), dependent.into(), primary.into());
        Self { id, dependent, dependent_role: None, primary, primary_role: None, score, attribute: None, has_say: None }
    }
}

impl Order {
    /// One starts before the other, which cannot do without it, and stops after it.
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
