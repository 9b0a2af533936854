//! Generates small random clusters and the events that change them.

use std::collections::BTreeMap;
use std::fmt::Write;

use shimai::cluster::configuration::date::Date;
use shimai::cluster::status::Timestamp;

use crate::compare::now;
use crate::facts::PlanFacts;
use crate::random::Random;

/// The agent's parameters. Only the second is reloadable.
pub(crate) const PARAMETERS: [&str; 2] = ["fixed", "loose"];

/// The schema that each cluster's first CIB is validated against.
pub(crate) const SCHEMA: &str = "pacemaker-3.9";

/// The last letter in the names of globally unique clone primitives.
pub(crate) const UNIQUE: char = 'u';

/// A scheduler feature that a generated cluster may use. Each cluster gets a random subset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Locations,
    Groups,
    Clones,
    Promotable,
    Colocations,
    Orders,
    Failures,
    Unmanaged,
    Quorum,
    Fencing,
    Shutdowns,
    Changes,
    Migration,
    Sets,
    Rules,
    Expiry,
    Special,
    Capacity,
    Unique,
    LooseGroups,
    Sites,
    StoppedMonitors,
    Options,
    Escalation,
    Members,
}

const FEATURES: &[Feature] = &[
    Feature::Locations,
    Feature::Groups,
    Feature::Clones,
    Feature::Promotable,
    Feature::Colocations,
    Feature::Orders,
    Feature::Failures,
    Feature::Unmanaged,
    Feature::Quorum,
    Feature::Fencing,
    Feature::Shutdowns,
    Feature::Changes,
    Feature::Migration,
    Feature::Sets,
    Feature::Rules,
    Feature::Expiry,
    Feature::Special,
    Feature::Capacity,
];

/// Topics that few clusters use. They have their own random generator, so adding one leaves the other clusters
/// unchanged.
const RARE_FEATURES: &[Feature] = &[
    Feature::Unique,
    Feature::LooseGroups,
    Feature::Sites,
    Feature::StoppedMonitors,
    Feature::Options,
    Feature::Escalation,
    Feature::Members,
];

/// Cluster options that are toggled between rounds.
const SWITCHES: &[(&str, &str)] = &[
    ("symmetric-cluster", "false"),
    ("maintenance-mode", "true"),
    ("stop-all-resources", "true"),
    ("stop-orphan-resources", "false"),
    ("concurrent-fencing", "true"),
];

/// A generated cluster: its configuration and current state.
#[derive(Debug)]
pub(crate) struct RandomCluster {
    random: Random,
    features: Vec<Feature>,
    options: Vec<(String, String)>,
    nodes: Vec<Node>,
    services: Vec<Service>,
    constraints: Vec<String>,
    has_quorum: bool,
    /// The seconds by which simulated time is ahead of real time.
    clock_offset_seconds: u64,
    /// The (service, role, node) of each running service that has a monitor.
    running: Vec<(String, String, String)>,
}

#[derive(Debug)]
struct Node {
    name: String,
    is_up: bool,
    attributes: Vec<(String, String)>,
    /// The node's memory capacity.
    memory: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Primitive,
    Group,
    Clone,
    ClonedGroup,
    Promotable,
}

#[derive(Debug)]
struct Service {
    id: String,
    kind: Kind,
    /// The ids of its primitives. A primitive lists itself.
    members: Vec<String>,
    meta: Vec<(String, String)>,
    has_monitor: bool,
    /// True if it also has a monitor with `role=Stopped`.
    has_stopped_monitor: bool,
    /// Extra XML attributes for the default monitor and the Promoted monitor.
    monitors: [String; 2],
    /// The memory utilization of each member.
    memory: Option<usize>,
    /// The values of each member's two `PARAMETERS`.
    parameters: Option<[usize; 2]>,
}

impl Kind {
    const fn is_cloned(self) -> bool {
        matches!(self, Self::Clone | Self::ClonedGroup | Self::Promotable)
    }
}

impl RandomCluster {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut features: Vec<Feature> = FEATURES.to_vec();
        // Keep capacity limits rare, because they leave few services running for other events.
        features.retain(|feature| random.percent(if *feature == Feature::Capacity { 20 } else { 60 }));
        let mut dice = Random::new(!seed);
        features.extend(RARE_FEATURES.iter().filter(|_| dice.percent(10)));
        if let Ok(chosen) = std::env::var("SHIMAI_SCHEDULER_TOPICS") {
            features.retain(|feature| chosen.split(',').any(|name| name == format!("{feature:?}")));
        }
        let count = 2 + random.below(3);
        let mut nodes = Vec::new();
        for number in 1..=count {
            let mut attributes = Vec::new();
            for (name, values) in [("pingd", &["0", "100", "1000"][..]), ("site", &["east", "west"])] {
                if (features.contains(&Feature::Rules) || features.contains(&Feature::Sites)) && random.percent(70) {
                    attributes.push((name.to_owned(), (*random.pick(values)).to_owned()));
                }
            }
            let memory = features.contains(&Feature::Capacity).then(|| 1 + random.below(8));
            nodes.push(Node { name: format!("n{number}"), is_up: true, attributes, memory });
        }
        let mut cluster = Self {
            nodes,
            random,
            features,
            options: Vec::new(),
            services: Vec::new(),
            constraints: Vec::new(),
            has_quorum: true,
            clock_offset_seconds: 0,
            running: Vec::new(),
        };
        cluster.options.push(("stonith-enabled".into(), cluster.has(Feature::Fencing).to_string()));
        if cluster.has(Feature::Capacity) {
            let strategy = *cluster.random.pick(&["utilization", "balanced", "minimal"]);
            cluster.options.push(("placement-strategy".into(), strategy.into()));
        }
        if cluster.has(Feature::Options) {
            let policy = *cluster.random.pick(&["freeze", "ignore", "demote"]);
            cluster.options.push(("no-quorum-policy".into(), policy.into()));
        }
        for _ in 0..=cluster.random.below(4) {
            cluster.add_service();
        }
        for _ in 0..cluster.random.below(4) {
            cluster.add_constraint();
        }
        cluster
    }

    fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn add_service(&mut self) {
        let mut kinds = vec![Kind::Primitive, Kind::Primitive];
        if self.has(Feature::Groups) {
            kinds.extend([Kind::Group, Kind::Group]);
        }
        if self.has(Feature::Clones) {
            kinds.push(Kind::Clone);
            if self.has(Feature::Groups) {
                kinds.push(Kind::ClonedGroup);
            }
        }
        if self.has(Feature::Promotable) {
            kinds.push(Kind::Promotable);
        }
        let kind = *self.random.pick(&kinds);
        let letter = char::from(b'a' + u8::try_from(self.services.len()).expect("the number of services fits in u8"));
        let is_unique = self.has(Feature::Unique) && matches!(kind, Kind::Clone | Kind::Promotable);
        let members = match kind {
            _ if is_unique => vec![format!("{letter}{UNIQUE}")],
            Kind::Primitive => vec![letter.to_string()],
            Kind::Group | Kind::ClonedGroup => {
                (1..=2 + self.random.below(2)).map(|number| format!("{letter}{number}")).collect()
            }
            Kind::Clone | Kind::Promotable => vec![format!("{letter}x")],
        };
        let mut meta: Vec<(String, String)> = Vec::new();
        let mut add_option = |name: &str, value: &&str| meta.push((name.into(), (*value).into()));
        if self.random.percent(40) {
            add_option("resource-stickiness", self.random.pick(&["1", "50", "100", "INFINITY"]));
        }
        if self.random.percent(20) {
            add_option("priority", self.random.pick(&["1", "5", "10"]));
        }
        if self.features.contains(&Feature::Failures) && self.random.percent(40) {
            add_option("migration-threshold", self.random.pick(&["1", "2", "3"]));
        }
        if self.features.contains(&Feature::Migration)
            && matches!(kind, Kind::Primitive | Kind::Group)
            && self.random.percent(60)
        {
            add_option("allow-migrate", &"true");
        }
        if is_unique {
            add_option("globally-unique", &"true");
            add_option("clone-node-max", self.random.pick(&["1", "2", "3"]));
        }
        if self.has(Feature::LooseGroups) && kind == Kind::Group {
            let name = *self.random.pick(&["ordered", "collocated"]);
            add_option(name, &"false");
        }
        let is_clone = kind.is_cloned();
        if self.features.contains(&Feature::Special) {
            let special: [(&str, &[&str]); 5] = [
                ("requires", &["nothing", "quorum", "fencing"]),
                ("critical", &["false"]),
                ("multiple-active", &["stop_only", "block", "stop_unexpected"]),
                ("clone-min", &["1", "2"]),
                ("notify", &["true"]),
            ];
            for (name, values) in &special[..if is_clone { 5 } else { 3 }] {
                if self.random.percent(20) {
                    add_option(name, self.random.pick(values));
                }
            }
        }
        if self.features.contains(&Feature::Expiry) && self.random.percent(60) {
            add_option("failure-timeout", &"500");
        }
        if matches!(kind, Kind::Clone | Kind::ClonedGroup | Kind::Promotable) {
            if self.random.percent(40) {
                add_option("interleave", &"true");
            }
            if self.random.percent(30) {
                add_option("clone-max", self.random.pick(&["1", "2"]));
            }
        }
        if kind == Kind::Promotable {
            add_option("promotable", &"true");
            if self.has(Feature::Options) {
                add_option("promoted-max", &"2");
            }
            for node in &mut self.nodes {
                if self.random.percent(70) {
                    let score = *self.random.pick(&["5", "10", "100"]);
                    let numbers: &[&str] = if is_unique { &[":0", ":1"] } else { &[""] };
                    node.attributes
                        .extend(numbers.iter().map(|number| (format!("master-{}{number}", members[0]), score.into())));
                }
            }
        }
        let has_monitor = self.random.percent(60);
        let mut monitors = [String::new(), String::new()];
        if self.has(Feature::Failures) {
            for (place, choices) in
                [&["block", "stop", "ignore", "restart"][..], &["demote", "demote", "block"]].iter().enumerate()
            {
                if self.random.percent(25) {
                    monitors[place] = format!(" on-fail=\"{}\"", self.random.pick(choices));
                }
            }
        }
        if self.has(Feature::Escalation) && self.random.percent(50) {
            let on_fail = if self.has(Feature::Fencing) && self.random.percent(50) { "fence" } else { "standby" };
            monitors[0] = format!(" on-fail=\"{on_fail}\"");
        }
        let parameters = self.has(Feature::Changes).then_some([0, 0]);
        let memory = (self.has(Feature::Capacity) && self.random.percent(80)).then(|| 1 + self.random.below(4));
        let id = letter.to_string();
        let has_stopped_monitor = self.has(Feature::StoppedMonitors);
        self.services.push(Service {
            id,
            kind,
            members,
            meta,
            has_monitor,
            has_stopped_monitor,
            monitors,
            memory,
            parameters,
        });
    }

    fn add_constraint(&mut self) {
        let id = format!("k{}", self.constraints.len());
        let one = self.random.below(self.services.len());
        let other = self.random.below(self.services.len());
        let first = self.name_in(one);
        let then = self.name_in(other);
        let mut kinds: Vec<Feature> = self.features.clone();
        kinds.retain(|feature| {
            matches!(
                feature,
                Feature::Locations | Feature::Colocations | Feature::Orders | Feature::Sets | Feature::Rules
            )
        });
        if kinds.is_empty() || (one == other && !kinds.contains(&Feature::Locations)) {
            return;
        }
        let score = *self.random.pick(&["INFINITY", "INFINITY", "-INFINITY", "100", "7", "-50"]);
        let role = |service: &Service, name: &str, random: &mut Random| {
            let is_named = service.kind == Kind::Promotable && random.percent(60);
            if is_named { format!(" {name}=\"Promoted\"") } else { String::new() }
        };
        let feature = *self.random.pick(&kinds);
        // Known difference "colocations in a circle" of `docs/dev/scheduler.md`.
        let names = [format!("=\"{first}\""), format!("=\"{then}\"")];
        let has_both = |known: &String| known.contains("colocation") && names.iter().all(|name| known.contains(name));
        // Avoid the known difference "two orders of the same services".
        let has_order = |known: &String| known.contains("<rsc_order") && names.iter().all(|name| known.contains(name));
        // Avoid the known difference "keeping away node by node".
        let are_paired = self.services[one].interleaves() && self.services[other].kind.is_cloned();
        if (feature == Feature::Colocations && self.constraints.iter().any(has_both))
            || (feature == Feature::Colocations && are_paired && score.starts_with('-'))
            || (feature == Feature::Orders && one != other && self.constraints.iter().any(has_order))
        {
            return;
        }
        if feature == Feature::Sets {
            let constraint = self.random_sets(&id);
            self.constraints.extend(constraint);
            return;
        }
        if (feature != Feature::Orders || one == other) && is_excluded(self.services[one].kind, score) {
            return;
        }
        let constraint = match feature {
            Feature::Colocations if one != other => {
                let dependent = role(&self.services[one], "rsc-role", &mut self.random);
                let primary = role(&self.services[other], "with-rsc-role", &mut self.random);
                let more = [" node-attribute=\"site\"", " node-attribute=\"site\"", " influence=\"false\""];
                let more = if self.has(Feature::Sites) { *self.random.pick(&more) } else { "" };
                format!(
                    "<rsc_colocation id=\"{id}\" rsc=\"{first}\"{dependent} with-rsc=\"{then}\"{primary} score=\"{score}\"{more}/>"
                )
            }
            Feature::Orders if one != other => {
                let kind = *self.random.pick(&["Mandatory", "Mandatory", "Optional"]);
                let is_named = self.services[one].kind == Kind::Promotable && self.random.percent(60);
                let actions = if is_named { " first-action=\"promote\" then-action=\"start\"" } else { "" };
                let is_one_way = self.has(Feature::Sets) && self.random.percent(30);
                let way = if is_one_way { " symmetrical=\"false\"" } else { "" };
                format!("<rsc_order id=\"{id}\" first=\"{first}\" then=\"{then}\"{actions} kind=\"{kind}\"{way}/>")
            }
            Feature::Rules => {
                let role = if self.services[one].kind == Kind::Promotable && self.random.percent(30) {
                    " role=\"Promoted\""
                } else {
                    ""
                };
                let rule = random_rule(&mut self.random, &id, score, role);
                let discovery = *self.random.pick(&[
                    "",
                    "",
                    "",
                    " resource-discovery=\"never\"",
                    " resource-discovery=\"exclusive\"",
                ]);
                format!("<rsc_location id=\"{id}\" rsc=\"{first}\"{discovery}>{rule}</rsc_location>")
            }
            _ => {
                let node = &self.random.pick(&self.nodes).name;
                let role =
                    role(&self.services[one], "role", &mut Random::new(u64::try_from(one).expect("usize fits in u64")));
                format!("<rsc_location id=\"{id}\" rsc=\"{first}\" node=\"{node}\" score=\"{score}\"{role}/>")
            }
        };
        self.constraints.push(constraint);
    }

    /// Returns the name of service `index`, or of one of its group members.
    fn name_in(&mut self, index: usize) -> String {
        let service = &self.services[index];
        let is_member = self.has(Feature::Members) && service.kind == Kind::Group;
        if is_member { self.random.pick(&service.members).clone() } else { service.id.clone() }
    }

    /// Returns a random order or colocation constraint with one or two resource sets.
    fn random_sets(&mut self, id: &str) -> Option<String> {
        let mut names: Vec<&Service> =
            self.services.iter().filter(|service| !is_excluded(service.kind, "INFINITY")).collect();
        if names.len() < 2 {
            return None;
        }
        let first = self.random.below(names.len());
        names.rotate_left(first);
        let cut = 1 + self.random.below(names.len());
        let is_order = self.random.percent(50);
        let mut text = String::new();
        for (place, set) in [&names[..cut], &names[cut..]].into_iter().enumerate().filter(|(_, set)| !set.is_empty()) {
            let is_sequential = self.random.percent(60);
            let _ = write!(text, "<resource_set id=\"{id}-{place}\" sequential=\"{is_sequential}\"");
            // Known difference "groups of which one is enough" of `docs/dev/scheduler.md`.
            let has_groups = set.iter().any(|service| matches!(service.kind, Kind::Group | Kind::ClonedGroup));
            if is_order && !is_sequential && self.random.percent(50) && !has_groups {
                text.push_str(" require-all=\"false\"");
            }
            text.push('>');
            set.iter().for_each(|service| {
                let _ = write!(text, "<resource_ref id=\"{}\"/>", service.id);
            });
            text.push_str("</resource_set>");
        }
        if is_order {
            // Known difference "two orders of the same services" of `docs/dev/scheduler.md`.
            let is_named = |known: &String, service: &Service| known.contains(&format!("=\"{}\"", service.id));
            let is_twice = |known: &String| names.iter().filter(|service| is_named(known, service)).count() > 1;
            let is_known = self.constraints.iter().any(|known| known.contains("<rsc_order") && is_twice(known));
            let kind = *self.random.pick(&["Mandatory", "Mandatory", "Optional", "Serialize"]);
            let way = if self.random.percent(25) { " symmetrical=\"false\"" } else { "" };
            let order = format!("<rsc_order id=\"{id}\" kind=\"{kind}\"{way}>{text}</rsc_order>");
            return Some(order).filter(|_| !is_known);
        }
        if self.constraints.iter().any(|known| known.contains("colocation")) {
            return None;
        }
        // Known difference "keeping away node by node" of `docs/dev/scheduler.md`.
        let are_paired = names.iter().any(|service| service.interleaves());
        let scores: &[&str] =
            if are_paired { &["INFINITY", "100"] } else { &["INFINITY", "INFINITY", "-INFINITY", "100", "-50"] };
        let score = *self.random.pick(scores);
        Some(format!("<rsc_colocation id=\"{id}\" score=\"{score}\">{text}</rsc_colocation>"))
    }

    /// Returns the `crm_simulate` arguments for the first round, which bring all nodes up.
    pub(crate) fn initial_events(&mut self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("--node-up={}", node.name)).collect()
    }

    /// Applies one or two random changes, and returns the events to inject into `crm_simulate`.
    pub(crate) fn apply_random_changes(&mut self) -> Vec<String> {
        let mut events = Vec::new();
        if self.has(Feature::Options) && self.random.percent(30) {
            let (name, value) = self.random.pick(SWITCHES);
            toggle(&mut self.options, name, value);
        }
        for _ in 0..=self.random.below(2) {
            match self.random.below(16) {
                13 if self.has(Feature::Rules) => {
                    let index = self.random.below(self.nodes.len());
                    let reached = *self.random.pick(&["0", "100", "1000"]);
                    toggle(&mut self.nodes[index].attributes, "pingd", reached);
                }
                14 if self.has(Feature::Expiry) => {
                    self.clock_offset_seconds = if self.clock_offset_seconds == 0 { 1000 } else { 0 }
                }
                15 if self.has(Feature::Special) && !self.has(Feature::Unmanaged) => {
                    events.extend(self.probe_unexpected_copy())
                }
                9 if self.has(Feature::Shutdowns) => self.begin_shutdown(),
                10 if self.has(Feature::Shutdowns) => self.remove_service(),
                11 | 12 if self.has(Feature::Changes) => {
                    let index = self.random.below(self.services.len());
                    if let Some(parameters) = &mut self.services[index].parameters {
                        parameters[self.random.below(2)] += 1;
                    }
                }
                0 => self.toggle_node("standby"),
                1 if self.has(Feature::Unmanaged) => self.toggle_node("maintenance"),
                2 => self.toggle("target-role", "Stopped"),
                3 if self.has(Feature::Unmanaged) => self.toggle("is-managed", "false"),
                4 | 5 => {
                    let index = self.random.below(self.nodes.len());
                    let node = &mut self.nodes[index];
                    node.is_up = !node.is_up;
                    node.attributes.retain(|(name, _)| name != "shutdown");
                    let event = if node.is_up { "up" } else { *self.random.pick(&["down", "fail"]) };
                    events.push(format!("--node-{event}={}", node.name));
                }
                6 if self.has(Feature::Quorum) => self.has_quorum = !self.has_quorum,
                7 => self.add_constraint(),
                _ if self.has(Feature::Failures) => events.extend(self.fail_monitor()),
                _ => self.toggle("resource-stickiness", "200"),
            }
        }
        events
    }

    /// Returns an event in which a probe finds a service that the cluster did not start.
    fn probe_unexpected_copy(&mut self) -> Option<String> {
        let plain: Vec<&String> =
            self.services.iter().filter(|service| service.kind == Kind::Primitive).map(|service| &service.id).collect();
        let nodes: Vec<&String> = self.nodes.iter().filter(|node| node.is_up).map(|node| &node.name).collect();
        if plain.is_empty() || nodes.is_empty() {
            return None;
        }
        Some(format!("--op-inject={}_monitor_0@{}=0", self.random.pick(&plain), self.random.pick(&nodes)))
    }

    fn begin_shutdown(&mut self) {
        let index = self.random.below(self.nodes.len());
        if self.nodes[index].is_up {
            toggle(&mut self.nodes[index].attributes, "shutdown", "1700000000");
        }
    }

    /// Removes a random service from the configuration, if no constraint refers to it.
    fn remove_service(&mut self) {
        let index = self.random.below(self.services.len());
        let Service { id, members, .. } = &self.services[index];
        let mut names = members.iter().chain(std::iter::once(id)).map(|name| format!("=\"{name}\""));
        let is_free = !names.any(|name| self.constraints.iter().any(|constraint| constraint.contains(&name)));
        if self.services.len() > 1 && is_free {
            self.services.remove(index);
        }
    }

    /// Returns the current parameters of each primitive, by name.
    pub(crate) fn parameters(&self) -> BTreeMap<&str, BTreeMap<String, String>> {
        let mut all = BTreeMap::new();
        for service in &self.services {
            all.extend(service.members.iter().map(|member| (member.as_str(), service.parameters())));
        }
        all
    }

    /// Records the placement after `plan`, because only running services can fail.
    pub(crate) fn record_placement(&mut self, plan: &PlanFacts) {
        let monitored: Vec<&String> =
            self.services.iter().filter(|service| service.has_monitor).flat_map(|service| &service.members).collect();
        self.running = plan
            .after
            .iter()
            .filter(|(service, ..)| monitored.iter().any(|name| *name == primitive_of(service)))
            .cloned()
            .collect();
    }

    fn fail_monitor(&mut self) -> Option<String> {
        let is_up = |name: &String| self.nodes.iter().any(|node| node.is_up && node.name == *name);
        let running: Vec<_> = self.running.iter().filter(|(_, _, node)| is_up(node)).cloned().collect();
        if running.is_empty() {
            return None;
        }
        let (service, role, node) = self.random.pick(&running);
        let interval = if role == "Promoted" { 11000 } else { 10000 };
        Some(format!("--op-inject={service}_monitor_{interval}@{node}={}", self.random.pick(&["1", "7"])))
    }

    /// Sometimes picks an action of `plan` to fail, in the syntax of `--op-fail`.
    pub(crate) fn pick_failing_action(&mut self, plan: &PlanFacts) -> Option<String> {
        let tasks: &[&str] = if self.has(Feature::Escalation) {
            &["stop", "demote"]
        } else {
            &["start", "promote", "migrate_to", "migrate_from"]
        };
        let candidates: Vec<_> = plan.actions.iter().filter(|(_, task, _)| tasks.contains(&task.as_str())).collect();
        if !self.has(Feature::Failures) || candidates.is_empty() || !self.random.percent(25) {
            return None;
        }
        let (service, task, node) = *self.random.pick(&candidates);
        Some(format!("{service}_{task}_0@{node}=1"))
    }

    fn toggle_node(&mut self, name: &str) {
        let index = self.random.below(self.nodes.len());
        toggle(&mut self.nodes[index].attributes, name, "on");
    }

    fn toggle(&mut self, name: &str, value: &str) {
        let index = self.random.below(self.services.len());
        toggle(&mut self.services[index].meta, name, value);
    }

    /// Returns the cluster's CIB with the given status section.
    ///
    /// With `is_validated`, Pacemaker validates it against the schema, which takes longer than scheduling.
    pub(crate) fn cib(&self, status: &str, is_validated: bool) -> String {
        let mut text = String::new();
        let quorum = u8::from(self.has_quorum);
        let schema = if is_validated { SCHEMA } else { "none" };
        let _ = write!(
            text,
            "<cib crm_feature_set=\"3.16.1\" validate-with=\"{schema}\" epoch=\"1\" num_updates=\"0\" \
             admin_epoch=\"0\" have-quorum=\"{quorum}\""
        );
        if self.clock_offset_seconds > 0 {
            let _ = write!(text, " execution-date=\"{}\"", now() + self.clock_offset_seconds);
        }
        text.push_str(">\n<configuration>\n<crm_config>");
        set(&mut text, "cluster_property_set", "options", &self.options);
        text.push_str("</crm_config>\n<nodes>\n");
        // Known difference "equal room" of `docs/dev/scheduler.md`: odd numbers lie in Pacemaker's table in the order of the names.
        let stride = if self.has(Feature::Capacity) { 2 } else { 1 };
        for (index, node) in self.nodes.iter().enumerate() {
            let _ = write!(text, "<node id=\"{}\" uname=\"{}\">", stride * index + 1, node.name);
            set(&mut text, "instance_attributes", &format!("{}-attributes", node.name), &node.attributes);
            write_memory(&mut text, &node.name, node.memory);
            text.push_str("</node>\n");
        }
        text.push_str("</nodes>\n<resources>\n");
        if self.has(Feature::Fencing) {
            text.push_str("<primitive id=\"fence\" class=\"stonith\" type=\"fence_any\"/>\n");
        }
        for service in &self.services {
            service.write(&mut text);
        }
        text.push_str("</resources>\n");
        if self.has(Feature::Rules) {
            // This rule matches now, but not after simulated time has advanced.
            let end = now() + 500;
            let _ = writeln!(
                text,
                "<rsc_defaults><meta_attributes id=\"now\" score=\"2\"><rule id=\"now-r\" score=\"0\">\
                 <date_expression id=\"now-e\" operation=\"lt\" end=\"{}\"/></rule>\
                 <nvpair id=\"now-s\" name=\"resource-stickiness\" value=\"70\"/></meta_attributes></rsc_defaults>",
                date(end)
            );
        }
        let _ = write!(text, "<constraints>\n{}\n</constraints>\n", self.constraints.join("\n"));
        let _ = write!(text, "</configuration>\n{status}\n</cib>\n");
        text
    }
}

impl Service {
    fn interleaves(&self) -> bool {
        self.meta.iter().any(|(name, _)| name == "interleave")
    }

    /// Returns the parameters of this service's agents.
    fn parameters(&self) -> BTreeMap<String, String> {
        let values = self.parameters.into_iter().flatten().map(|value| value.to_string());
        PARAMETERS.iter().map(|name| (*name).to_owned()).zip(values).collect()
    }

    fn write(&self, text: &mut String) {
        let id = &self.id;
        match self.kind {
            Kind::Primitive => self.write_primitive(text, id, true),
            Kind::Group => self.write_group(text, id, true),
            Kind::Clone | Kind::Promotable | Kind::ClonedGroup => {
                let _ = writeln!(text, "<clone id=\"{id}\">");
                set(text, "meta_attributes", &format!("{id}-meta"), &self.meta);
                if self.kind == Kind::ClonedGroup {
                    self.write_group(text, &format!("{id}g"), false);
                } else {
                    self.write_primitive(text, &self.members[0], false);
                }
                text.push_str("</clone>\n");
            }
        }
    }

    fn write_group(&self, text: &mut String, id: &str, has_meta: bool) {
        let _ = writeln!(text, "<group id=\"{id}\">");
        if has_meta {
            set(text, "meta_attributes", &format!("{id}-meta"), &self.meta);
        }
        for member in &self.members {
            self.write_primitive(text, member, false);
        }
        text.push_str("</group>\n");
    }

    fn write_primitive(&self, text: &mut String, id: &str, has_meta: bool) {
        let agent = if self.kind == Kind::Promotable { "Stateful" } else { "Dummy" };
        let _ = writeln!(text, "<primitive id=\"{id}\" class=\"ocf\" provider=\"pacemaker\" type=\"{agent}\">");
        if has_meta {
            set(text, "meta_attributes", &format!("{id}-meta"), &self.meta);
        }
        set(
            text,
            "instance_attributes",
            &format!("{id}-parameters"),
            &self.parameters().into_iter().collect::<Vec<_>>(),
        );
        write_memory(text, id, self.memory);
        if self.has_monitor {
            let [all, promoted] = &self.monitors;
            let _ = write!(text, "<operations><op id=\"{id}-m\" name=\"monitor\" interval=\"10s\"{all}/>");
            if self.kind == Kind::Promotable {
                let _ =
                    write!(text, "<op id=\"{id}-p\" name=\"monitor\" interval=\"11s\" role=\"Promoted\"{promoted}/>");
            }
            if self.has_stopped_monitor {
                let _ = write!(text, "<op id=\"{id}-s\" name=\"monitor\" interval=\"12s\" role=\"Stopped\"/>");
            }
            text.push_str("</operations>\n");
        }
        text.push_str("</primitive>\n");
    }
}

/// Strips the instance number from a clone instance's name.
pub(crate) fn primitive_of(instance: &str) -> &str {
    instance.split(':').next().unwrap_or(instance)
}

/// Returns a random rule on `pingd`, the site, the node name and the date.
fn random_rule(random: &mut Random, id: &str, score: &str, role: &str) -> String {
    let mut text = String::new();
    for expression in 0..=random.below(2) {
        let name = format!("{id}-e{expression}");
        let _ = match random.below(6) {
            0 => write!(text, "<expression id=\"{name}\" attribute=\"pingd\" operation=\"not_defined\"/>"),
            1 => write!(text, "<expression id=\"{name}\" attribute=\"pingd\" operation=\"lt\" value=\"200\"/>"),
            2 => write!(text, "<expression id=\"{name}\" attribute=\"pingd\" operation=\"gte\" value=\"99.5\"/>"),
            3 => write!(text, "<expression id=\"{name}\" attribute=\"site\" operation=\"ne\" value=\"east\"/>"),
            4 => write!(text, "<expression id=\"{name}\" attribute=\"#uname\" operation=\"eq\" value=\"n2\"/>"),
            _ => write!(
                text,
                "<date_expression id=\"{name}\" operation=\"date_spec\"><date_spec id=\"{name}-d\" years=\"2000-\" \
                 weekdays=\"1-7\"/></date_expression>"
            ),
        };
    }
    let operation = *random.pick(&["and", "or"]);
    let rule_score = match random.percent(20) {
        true => "score-attribute=\"pingd\"".to_owned(),
        false => format!("score=\"{score}\""),
    };
    format!("<rule id=\"{id}-r\" boolean-op=\"{operation}\" {rule_score}{role}>{text}</rule>")
}

/// Known difference "cloned group that likes a node" of `docs/dev/scheduler.md`.
fn is_excluded(kind: Kind, score: &str) -> bool {
    kind == Kind::ClonedGroup && !score.starts_with('-')
}

fn date(moment: u64) -> String {
    let Date { year, month, day, hour, minute, second } = Date::from(Timestamp(moment));
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}Z")
}

fn write_memory(text: &mut String, id: &str, memory: Option<usize>) {
    if let Some(memory) = memory {
        set(text, "utilization", &format!("{id}-utilization"), &[("memory".into(), memory.to_string())]);
    }
}

fn toggle(pairs: &mut Vec<(String, String)>, name: &str, value: &str) {
    let count = pairs.len();
    pairs.retain(|(known, _)| known != name);
    if pairs.len() == count {
        pairs.push((name.into(), value.into()));
    }
}

fn set(text: &mut String, tag: &str, id: &str, pairs: &[(String, String)]) {
    if pairs.is_empty() {
        return;
    }
    let _ = write!(text, "<{tag} id=\"{id}\">");
    for (name, value) in pairs {
        let key = name.replace(':', ".");
        let _ = write!(text, "<nvpair id=\"{id}-{key}\" name=\"{name}\" value=\"{value}\"/>");
    }
    let _ = writeln!(text, "</{tag}>");
}
