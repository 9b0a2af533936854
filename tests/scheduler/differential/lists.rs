//! Generates lists of pcs or crm commands that the real tools accept.
//!
//! A constraint always points from a later resource to an earlier one, and each pair gets at most one, so the lists avoid
//! the cycles and duplicates that `docs/dev/scheduler.md` lists as known differences.

use crate::random::Random;

pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The names of the top-level resources. A promotable primitive has one of them.
pub(super) const PROMOTABLE_NAMES: [&str; 3] = ["web", "db", "mail"];

/// Agents with their parameters. They advise different timeouts. `ID` stands for the name of the resource.
const AGENTS: [(&str, &str); 5] = [
    ("ocf:pacemaker:Dummy", ""),
    ("ocf:pacemaker:Dummy", "fake='two words'"),
    ("ocf:heartbeat:Dummy", "state=/run/ID.state"),
    ("ocf:heartbeat:Delay", "startdelay=1"),
    ("ocf:pacemaker:ping", "host_list=\"192.0.2.1 192.0.2.2\" multiplier=100"),
];

const OPERATIONS: [&str; 7] = [
    "",
    "op monitor interval=30s",
    "op monitor interval=15 timeout=45 on-fail=restart",
    "op start timeout=90s op stop timeout=2min",
    "op stop timeout=20s on-fail=block op monitor interval=1min",
    "op monitor interval=10s op monitor interval=5min timeout=1min OCF_CHECK_LEVEL=10",
    "op monitor interval=20s start-delay=5s",
];

const OPTIONS: [&str; 5] = [
    "priority=10",
    "resource-stickiness=200 migration-threshold=3",
    "target-role=Stopped",
    "failure-timeout=10min",
    "is-managed=true priority=5",
];

const CLONE_OPTIONS: [&str; 4] = ["", "clone-max=2", "interleave=true notify=true", "clone-max=3 clone-node-max=1"];

const PROPERTIES: [&str; 5] = [
    "no-quorum-policy=freeze",
    "symmetric-cluster=false",
    "start-failure-is-fatal=false batch-limit=5",
    "placement-strategy=balanced",
    "stonith-action=off cluster-recheck-interval=5min",
];

const CONDITIONS: [&str; 4] =
    ["#uname eq n2", "not_defined site or site ne east", "defined rack and rack gt 3", "date gt 2020-01-01"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tool {
    Pcs,
    Crm,
}

impl Tool {
    pub(super) const fn of(seed: u64) -> Self {
        if seed % 2 == 1 { Self::Pcs } else { Self::Crm }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Pcs => "pcs",
            Self::Crm => "crm",
        }
    }
}

/// A top-level resource.
#[derive(Clone)]
struct Resource {
    id: String,
    is_promotable: bool,
    is_cloned_group: bool,
}

struct CommandList {
    tool: Tool,
    random: Random,
    lines: Vec<String>,
    resources: Vec<Resource>,
}

/// One command on each line.
pub(super) fn generate(seed: u64) -> String {
    let mut list =
        CommandList { tool: Tool::of(seed), random: Random::new(seed), lines: Vec::new(), resources: Vec::new() };
    let is_settings_first = list.random.percent(50);
    if is_settings_first {
        list.add_setting();
    }
    let mut kinds: Vec<usize> = (0..2 + list.random.below(2)).map(|_| list.random.below(10)).collect();
    if list.tool == Tool::Crm {
        // When crm commits several resources at once, it sorts them by kind, and their order breaks ties in placement.
        kinds.sort_unstable();
    }
    for (name, kind) in PROMOTABLE_NAMES.iter().zip(kinds) {
        list.add_resource(name, kind);
    }
    list.add_location();
    if list.random.percent(25) {
        list.add_set();
    } else {
        for later in 1..list.resources.len() {
            list.add_relation(later);
        }
    }
    if !is_settings_first {
        list.add_setting();
    }
    list.lines
        .iter()
        .map(|line| line.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ") + "\n")
        .collect::<Vec<_>>()
        .concat()
}

/// The words after a keyword, or nothing if there are none.
fn section(keyword: &str, words: &str) -> String {
    if words.is_empty() { String::new() } else { format!("{keyword} {words}") }
}

impl CommandList {
    /// Adds the command of the list's tool.
    fn add(&mut self, pcs: &str, crm: &str) {
        self.lines.push(match self.tool {
            Tool::Pcs => format!("pcs {pcs}"),
            Tool::Crm => crm.to_owned(),
        });
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        self.random.pick::<&str>(choices)
    }

    fn maybe(&mut self, chance: usize, choices: &[&'static str]) -> &'static str {
        if self.random.percent(chance) { self.pick(choices) } else { "" }
    }

    fn add_setting(&mut self) {
        let node = self.pick(&NODES);
        match self.random.below(6) {
            0 => {
                let pairs = self.pick(&PROPERTIES);
                self.add(&format!("property set {pairs}"), &format!("property {pairs}"));
            }
            1 => {
                let pairs = self.pick(&["resource-stickiness=100", "migration-threshold=2 failure-timeout=60"]);
                self.add(&format!("resource defaults update {pairs}"), &format!("rsc_defaults {pairs}"));
            }
            2 => {
                let pair = self.pick(&["timeout=240s", "timeout=10"]);
                self.add(&format!("resource op defaults update {pair}"), &format!("op_defaults {pair}"));
            }
            3 => {
                let pairs = self.pick(&["site=east rack=7", "standby=on"]);
                self.add(
                    &format!("node attribute {node} {pairs}"),
                    &format!("node {}: {node} attributes {pairs}", &node[1..]),
                );
            }
            4 => self.add(
                &format!("node utilization {node} cpu=8"),
                &format!("node {}: {node} utilization cpu=8", &node[1..]),
            ),
            _ => {}
        }
    }

    /// `suffix` ends the pcs command.
    fn add_primitive(&mut self, id: &str, is_promotable: bool, suffix: &str) {
        let (agent, parameters) =
            if is_promotable { ("ocf:pacemaker:Stateful", "") } else { *self.random.pick(&AGENTS) };
        let parameters = &parameters.replace("ID", id);
        let operations = match is_promotable {
            true => self.maybe(60, &["op monitor interval=29s role=Promoted op monitor interval=31s role=Unpromoted"]),
            false => self.pick(&OPERATIONS),
        };
        let options = section("meta", self.maybe(30, &OPTIONS));
        let flag = self.maybe(20, &["--no-default-ops", "--disabled"]);
        let rest =
            if self.random.percent(50) { format!("{operations} {options}") } else { format!("{options} {operations}") };
        // pcs refuses `--disabled` together with another target role.
        let flag = if options.contains("target-role") { "" } else { flag };
        self.add(
            &format!("resource create {id} {agent} {parameters} {rest} {suffix} {flag}"),
            &format!("primitive {id} {agent} {} {rest}", section("params", parameters)),
        );
    }

    fn add_group(&mut self, id: &str) {
        let is_inline = self.tool == Tool::Pcs && self.random.percent(70);
        let first = format!("{id}1");
        let second = format!("{id}2");
        let join = if is_inline { format!("--group {id}") } else { String::new() };
        let place = if is_inline && self.random.percent(30) { format!("--before {first}") } else { String::new() };
        self.add_primitive(&first, false, &join);
        self.add_primitive(&second, false, &format!("{join} {place}"));
        if !is_inline {
            let options = section("meta", self.maybe(30, &OPTIONS));
            self.add(
                &format!("resource group add {id} {second} {first}"),
                &format!("group {id} {second} {first} {options}"),
            );
        }
    }

    /// `kind` is 0 to 3 for a primitive, 4 or 5 for a group, 6 for a cloned group, 7 or 8 for a clone, 9 for a promotable one.
    fn add_resource(&mut self, name: &str, kind: usize) {
        let is_group = matches!(kind, 4..=6);
        let is_clone = kind >= 6;
        let is_promotable = kind == 9;
        let options = self.pick(&CLONE_OPTIONS);
        let verb = if is_promotable { "promotable" } else { "clone" };
        let is_inline = is_clone && !is_group && self.tool == Tool::Pcs && self.random.percent(70);
        if is_group {
            self.add_group(name);
        } else {
            self.add_primitive(
                name,
                is_promotable,
                &if is_inline { format!("{verb} {options}") } else { String::new() },
            );
        }
        let id = if is_clone { format!("{name}-clone") } else { name.to_owned() };
        if is_clone && !is_inline {
            let has_clone = self.resources.iter().any(|resource| resource.id.ends_with("-clone"));
            let crm = match is_promotable {
                true if !has_clone && self.random.percent(70) => format!("ms {id} {name} {}", section("meta", options)),
                true => format!("clone {id} {name} meta promotable=true {options}"),
                false => format!("clone {id} {name} {}", section("meta", options)),
            };
            self.add(&format!("resource {verb} {name} {options}"), &crm);
        }
        if self.tool == Tool::Pcs && self.random.percent(15) {
            let edit = match self.random.below(3) {
                0 if !is_group => format!("update {name} op monitor interval=42s"),
                1 => format!("disable {id}"),
                _ => format!("meta {id} {}", self.pick(&OPTIONS)),
            };
            self.lines.push(format!("pcs resource {edit}"));
        }
        self.resources.push(Resource { id, is_promotable, is_cloned_group: is_group && is_clone });
    }

    fn add_location(&mut self) {
        let Resource { id, is_promotable, is_cloned_group } = self.random.pick(&self.resources).clone();
        let node = self.pick(&NODES);
        let amount = self.pick(&["INFINITY", "50", "200"]);
        // Known difference "cloned group that likes a node".
        let is_negative = is_cloned_group || self.random.percent(40);
        let (score, verb) = if is_negative { (format!("-{amount}"), "avoids") } else { (amount.to_owned(), "prefers") };
        let crm_score = score.replace("INFINITY", "inf");
        if self.random.percent(60) {
            let target = if amount == "INFINITY" { node.to_owned() } else { format!("{node}={amount}") };
            self.add(
                &format!("constraint location {id} {verb} {target}"),
                &format!("location where {id} {crm_score}: {node}"),
            );
        } else {
            let condition = self.pick(&CONDITIONS);
            let role = if is_promotable { "role=Promoted" } else { "" };
            let crm_role = role.replace("role", "$role");
            self.add(
                &format!(
                    "constraint location {id} rule {role} score={score} {}",
                    condition.replace("#uname", "'#uname'")
                ),
                &format!("location where {id} rule {crm_role} {crm_score}: {condition}"),
            );
        }
    }

    /// Adds a colocation, an order or both between a resource and an earlier one.
    fn add_relation(&mut self, later: usize) {
        let Resource { id: first, is_promotable, .. } = self.random.pick(&self.resources[..later]).clone();
        let Resource { id: then, is_cloned_group, .. } = self.resources[later].clone();
        let kind = self.random.below(4);
        if kind < 2 && !is_cloned_group {
            // Avoid the known difference "keeping away node by node".
            let scores: &[&str] =
                if then.ends_with("-clone") { &["", "INFINITY"] } else { &["", "INFINITY", "-INFINITY", "100"] };
            let score = self.pick(scores);
            let crm_score = if score.is_empty() { "inf".into() } else { score.replace("INFINITY", "inf") };
            let (role, crm_role) = if is_promotable { ("Promoted", ":Promoted") } else { ("", "") };
            self.add(
                &format!("constraint colocation add {then} with {role} {first} {score}"),
                &format!("colocation with{later} {crm_score}: {then} {first}{crm_role}"),
            );
        }
        if matches!(kind, 1 | 2) {
            let strength = self.maybe(50, &["Mandatory", "Optional"]);
            let direction = self.maybe(20, &["symmetrical=false"]);
            let (pcs_kind, crm_kind) = if strength.is_empty() {
                Default::default()
            } else {
                (format!("kind={strength}"), format!("{strength}:"))
            };
            let (pcs, crm) = match is_promotable {
                true => (format!("promote {first} then start {then}"), format!("{first}:promote {then}:start")),
                false => (format!("{first} then {then}"), format!("{first} {then}")),
            };
            self.add(
                &format!("constraint order {pcs} {pcs_kind} {direction}"),
                &format!("order after{later} {crm_kind} {crm} {direction}"),
            );
        }
    }

    fn add_set(&mut self) {
        let usable = self.resources.iter().filter(|resource| !resource.is_cloned_group);
        let ids: Vec<String> = usable.map(|resource| resource.id.clone()).collect();
        let [rest @ .., last] = &ids[..] else { return };
        if rest.is_empty() {
            return;
        }
        let rest = rest.join(" ");
        let (pcs, crm) = match ids.len() > 2 && self.random.percent(50) {
            true => (format!("set {rest} sequential=false set {last}"), format!("( {rest} ) {last}")),
            false => (format!("set {rest} {last}"), format!("{rest} {last}")),
        };
        if self.random.percent(50) {
            self.add(&format!("constraint order {pcs}"), &format!("order all Mandatory: {crm}"));
        } else {
            self.add(
                &format!("constraint colocation {pcs} setoptions score=INFINITY"),
                &format!("colocation all inf: {crm}"),
            );
        }
    }
}
