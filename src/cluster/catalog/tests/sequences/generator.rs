//! The patterns of all commands and events, and the random choice among them.
//!
//! A pattern has a weight, and words in braces that the present state fills in. `{host}` is a node with a copy of `{volume}`.

use super::*;
use crate::commands::COMMANDS;
use crate::configuration::tree;

type Pattern = (usize, &'static str);

/// The patterns of the commands in `commands::table`.
const CLUSTER_COMMANDS: &[Pattern] = &[
    (4, "cluster stop --all"),
    (3, "cluster start --all"),
    (24, "cluster leave {host}"),
    (24, "cluster leave {idle}"),
    (1, "quorum votes {node} 2"),
    (1, "quorum voters 3"),
    (4, "resource create {new} Dummy --with {volume}-mount"),
    (2, "resource create {new} Dummy"),
    (3, "resource create {new} mount volume={volume} directory={directory} fstype=ext4"),
    (2, "resource create {volume}-mount mount volume={volume} directory={directory} fstype=ext4"),
    (2, "resource create {new} disk volume={volume}/0"),
    (2, "resource create {new} vip address={address}/24"),
    (1, "resource create {volume}-ip vip address={address}/24 --with {volume}"),
    (1, "resource create {new} volume resource={volume} promotable"),
    (2, "resource update {volume}-mount directory={directory}"),
    (1, "resource update {volume}-mount volume={volume2}"),
    (2, "resource update {volume}-ip address={address}/24"),
    (1, "resource update {volume} resource={volume2}"),
    (12, "resource delete {service}"),
    (6, "resource delete {volume}-mount"),
    (2, "resource delete {service} {service2}"),
    (2, "resource meta {service} target-role=Stopped"),
    (2, "resource meta {volume}-clone target-role=Unpromoted"),
    (1, "resource meta {volume}-clone clone-max=1"),
    (1, "resource meta {volume}-clone promoted-max={number}"),
    (1, "resource meta {service} resource-stickiness=100 when date-spec hours=0-23"),
    (1, "resource when clear"),
    (1, "resource defaults target-role=Stopped"),
    (1, "resource defaults resource-stickiness=0"),
    (1, "resource utilization {service} cpu=2"),
    (1, "resource op defaults timeout=1min"),
    (1, "resource op add {service} monitor interval=1min"),
    (1, "resource op remove {service} monitor"),
    (1, "resource template create site Dummy"),
    (1, "resource template update site meta target-role=Stopped"),
    (1, "resource template delete site"),
    (4, "resource group add shop {service} {service2}"),
    (2, "resource group add shop {service} --before {service2}"),
    (2, "resource group remove shop {service}"),
    (1, "resource group remove shop"),
    (2, "resource clone {service}"),
    (1, "resource promotable {service}"),
    (2, "resource unclone {service}"),
    (8, "resource enable {service}"),
    (14, "resource disable {service}"),
    (2, "resource manage {service}"),
    (3, "resource unmanage {service}"),
    (8, "resource move {service} {node}"),
    (3, "resource move {service}"),
    (6, "resource ban {service} {host}"),
    (3, "resource ban {volume}-clone {host} --promoted"),
    (2, "resource ban {service}"),
    (2, "resource clear {service}"),
    (1, "resource cleanup {service}"),
    (1, "resource refresh"),
    (1, "resource failcount reset {service}"),
    (2, "constraint location {service} prefers {node}"),
    (2, "constraint location {service} avoids {host}"),
    (1, "constraint location rule {service} score=-INFINITY not_defined rack"),
    (1, "constraint location add placed {volume}-clone {host} -INFINITY role=Promoted"),
    (2, "constraint colocation add {service} with {service2}"),
    (2, "constraint colocation add {service} with {service2} -INFINITY"),
    (1, "constraint colocation set {service} {service2}"),
    (1, "constraint order set {service} {service2}"),
    (3, "constraint order {service} then {service2}"),
    (8, "constraint remove {constraint}"),
    (18, "node standby {host}"),
    (1, "node standby --all"),
    (6, "node unstandby {node}"),
    (3, "node maintenance {host}"),
    (2, "node unmaintenance --all"),
    (1, "node attribute {node} rack=7"),
    (1, "node attribute {host} standby=on"),
    (1, "node utilization {node} cpu=1"),
    (1, "node add {node}"),
    (1, "node remove {node}"),
    (1, "stonith create power fence_ipmilan ip=192.0.2.99 pcmk_host_list={node}"),
    (1, "stonith update power ip=192.0.2.98"),
    (1, "stonith delete {service}"),
    (1, "stonith enable {service}"),
    (1, "stonith disable {service}"),
    (1, "stonith level add 1 {node} power"),
    (1, "stonith level remove 1"),
    (1, "stonith level clear"),
    (3, "property set maintenance-mode=true"),
    (1, "property set stop-all-resources=true"),
    (1, "property set symmetric-cluster=false"),
    (1, "property set placement-strategy=utilization"),
    (3, "property unset maintenance-mode"),
    (1, "alert create path=/bin/true id=page"),
    (1, "alert create mail=root id=page"),
    (1, "alert update page meta enabled=false"),
    (1, "alert remove page"),
    (1, "alert recipient add page value=ops id=ops"),
    (1, "alert recipient remove ops"),
    (1, "domain create east restricted {node}"),
    (1, "domain update west restricted {node}"),
    (1, "domain remove west"),
    (1, "service recovery {service} relocate"),
    (2, "service update {service} domain=west"),
    (1, "service update {service} exclusive=true"),
    (1, "service tree shop {service} {service}/{service2}"),
    (1, "service enable {service} {node}"),
    (2, "service disable {service}"),
    (2, "service stop {service}"),
    (3, "service relocate {service} {node}"),
    (2, "service freeze {service}"),
    (1, "service unfreeze {service}"),
    (1, "service lock"),
    (1, "service unlock"),
    (2, "config load {revision} --replace"),
    (5, "config rollback {revision}"),
];

/// The patterns of each variant of the API's `Action`. A test in `tests/tidy` compares these names with that enum.
const ACTIONS: &[(&str, &[Pattern])] = &[
    ("CreatePool", &[(1, "pool create fast")]),
    ("DeletePool", &[(1, "pool delete fast")]),
    (
        "CreateVolume",
        &[
            (1, "volume create {name}"),
            (2, "volume create {name} --mount {directory} --vip {address}/24"),
            (1, "volume clone {volume} {snapshot} {name}"),
        ],
    ),
    (
        "SetVolume",
        &[
            (3, "volume set {volume} --mount {directory}"),
            (3, "volume set {volume} --no-mount"),
            (2, "volume set {volume} --vip {address}/24"),
            (3, "volume set {volume} --no-vip"),
        ],
    ),
    ("GrowVolume", &[(2, "volume grow {volume}")]),
    ("RenameVolume", &[(2, "volume rename {volume} {new}")]),
    ("DeleteVolume", &[(3, "volume delete {volume}"), (1, "volume delete {volume} --keep-snapshots")]),
    (
        "ExportVolume",
        &[
            (2, "volume export {volume} --client {client}"),
            (2, "volume export {volume} --client {client} --address {address}"),
            (1, "volume export {volume} --client {client} --shared"),
            (1, "volume export {volume} --client {client} --read-only"),
        ],
    ),
    ("UnexportVolume", &[(2, "volume unexport {volume} --client {client}")]),
    ("ForgetClient", &[(1, "volume forget-client {client}")]),
    ("AdoptVolume", &[(1, "volume adopt {name} {node}")]),
    ("ImportVolume", &[(1, "volume import {name} {node}")]),
    ("ReplaceDisk", &[(5, "volume replace-disk {volume} {host}"), (2, "volume replace-disk {volume} {node}")]),
    (
        "AddCopy",
        &[
            (3, "volume add-copy {volume} {spare}"),
            (1, "volume add-copy {volume} {spare} --diskless"),
            (1, "volume add-copy {volume} {spare} --async"),
            (8, "volume replace-copy {volume} {host} {spare}"),
        ],
    ),
    ("RemoveCopy", &[(8, "volume remove-copy {volume} {host}")]),
    ("MoveSite", &[(1, "volume move-site {volume} {host}")]),
    ("MovePool", &[(2, "volume move-pool {volume} fast")]),
    ("RebalanceCopies", &[(2, "volume rebalance")]),
    ("MoveVolume", &[(6, "volume move {volume} {host}"), (1, "volume move {volume} {node}")]),
    (
        "AttachVolume",
        &[
            (4, "volume attach {volume} --on {node}"),
            (2, "volume attach {volume} --on {node} --migratable"),
            (1, "volume attach {volume} --on {node} --incoming"),
            (2, "volume attach {volume} --on {node} --snapshot {snapshot}"),
        ],
    ),
    (
        "DetachVolume",
        &[
            (2, "volume detach {volume}"),
            (1, "volume detach {volume} --from {node}"),
            (1, "volume detach {volume} --snapshot {snapshot}"),
        ],
    ),
    ("ConvertVolume", &[(1, "volume convert {volume} --two-copy"), (1, "volume convert {volume} --multi-copy")]),
    ("EvacuateNode", &[(5, "node evacuate {host}")]),
    (
        "SetNodeState",
        &[
            (2, "node state {node} storing"),
            (1, "node state {node} attach-only"),
            (1, "node state {node} restarting"),
            (2, "node state {host} leaving"),
            (6, "node state {idle} gone"),
        ],
    ),
    ("CreateSnapshot", &[(3, "snapshot create {volume} {snapshot}")]),
    ("DeleteSnapshot", &[(2, "snapshot delete {volume} {snapshot}")]),
    ("Rollback", &[(4, "snapshot rollback {volume} {snapshot}")]),
    ("SetSchedule", &[(1, "schedule create {volume}")]),
    ("DeleteSchedule", &[(1, "schedule delete {volume}")]),
    ("CancelOperation", &[(2, "operation cancel {volume}")]),
    // These only start a job. A restore then sends `resource disable` or `volume create`, which have their own patterns.
    ("StartBackup", &[]),
    ("StartRestore", &[]),
];

/// What happens without a review. A join with a member's name replaces its machine.
const EVENTS: &[Pattern] = &[
    (10, "lose {host}"),
    (2, "lose {node}"),
    (6, "restart {idle}"),
    (4, "remove-file {volume} {host}"),
    (2, "guest-writes {volume}"),
    (1, "stonith fence {node}"),
    (1, "stonith confirm {idle}"),
    (3, "cluster join {host}"),
    (1, "cluster join {node}"),
    (2, "cluster join {host} --arbiter"),
];

/// The commands that change nothing.
pub(super) const QUERIES: &str = "status, why, simulate, timeline, help, cluster status, quorum status, quorum explain, \
    resource agents, resource describe, resource config, resource template list, resource template config, \
    resource debug-monitor, constraint list, constraint location list, constraint colocation list, constraint order list, \
    constraint ref, node list, stonith level list, stonith history, stonith check, stonith status, stonith config, \
    stonith list, stonith describe, stonith agents, property show, property defaults, alert list, domain list, \
    alert test, service leftovers, config show, config save, config lint, config history, config diff";

/// The commands that act on one member's store, agents or disks, beside the log. `resource restart` is a task of the manager
/// that commits a stop and a start. The model has no leases, which `cluster timeouts` is about.
pub(super) const OUTSIDE_THE_MODEL: &str = "cluster init, cluster token, cluster promote, cluster resume, cluster readdress, \
    cluster accept-store, cluster rebuild, cluster destroy, resource debug-start, resource debug-stop, \
    resource debug-promote, resource debug-demote, stonith prepare, resource restart, cluster timeouts";

pub(super) const NODE_NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn command_patterns() -> impl Iterator<Item = &'static Pattern> + Clone {
    CLUSTER_COMMANDS.iter().chain(ACTIONS.iter().flat_map(|(_, patterns)| *patterns))
}

/// SplitMix64.
pub(super) struct Random(u64);

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 33) as usize % limit
    }

    pub(super) fn pick<'a, T>(&mut self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    /// One of `names`, or else `fallback`.
    fn name<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, fallback: &str) -> String {
        let names = Vec::from_iter(names);
        if names.is_empty() { fallback.to_owned() } else { (*self.pick(&names)).to_owned() }
    }

    fn pattern(&mut self, patterns: impl Iterator<Item = &'static Pattern> + Clone) -> &'static str {
        let index = self.below(patterns.clone().map(|(weight, _)| weight).sum());
        patterns.flat_map(|(weight, text)| std::iter::repeat_n(*text, *weight)).nth(index).unwrap()
    }
}

impl Model {
    pub(super) fn draw_command(&self, random: &mut Random) -> Line {
        let pattern = random.pattern(command_patterns());
        let force = if random.below(12) == 0 { " --force" } else { "" };
        Line::of(&(self.fill(pattern, random) + force))
    }

    pub(super) fn draw_event(&self, random: &mut Random) -> Line {
        let pattern = random.pattern(EVENTS.iter());
        Line::of(&self.fill(pattern, random))
    }

    fn fill(&self, pattern: &str, random: &mut Random) -> String {
        let volume = self.draw_word("volume2", "", random);
        let mut words = BTreeMap::from([("volume", volume.clone())]);
        let mut text = String::new();
        for (index, part) in pattern.split(['{', '}']).enumerate() {
            match index % 2 {
                0 => text.push_str(part),
                _ => text.push_str(words.entry(part).or_insert_with(|| self.draw_word(part, &volume, random))),
            }
        }
        text
    }

    fn draw_word(&self, kind: &str, volume: &str, random: &mut Random) -> String {
        let state = &self.cluster.state;
        let configuration = state.configuration().unwrap();
        let record = state.catalog.volumes.get(volume);
        let is_host = |node: &&str| record.is_some_and(|it| it.host(node).is_some());
        let is_idle = |node: &&str| self.machines.get(*node).is_none_or(|it| it.running.is_empty());
        match kind {
            "volume2" => random.name(state.catalog.volumes.keys().map(String::as_str), "data"),
            "node" => random.name(NODE_NAMES, ""),
            "host" => random.name(NODE_NAMES.into_iter().filter(is_host), "a"),
            "spare" => random.name(NODE_NAMES.into_iter().filter(|node| !is_host(node)), "d"),
            "idle" => random.name(NODE_NAMES.into_iter().filter(is_host).filter(is_idle), "d"),
            "service" | "service2" => {
                random.name(tree::all(&configuration.services).into_iter().map(|it| it.id.as_str()), "db")
            }
            "constraint" => random.name(tree::constraints(configuration).map(String::as_str), "placed"),
            "revision" => state.revision().saturating_sub(1 + random.below(4) as u64).to_string(),
            "new" => random.name(["db", "web", "cache"], ""),
            "name" => random.name(["data", "log", "more"], ""),
            "snapshot" => random.name(["s", "s", "t"], ""),
            "client" => random.name(["one", "two"], ""),
            "directory" => random.name(["/srv/data", "/srv/data/inner", "/srv/other"], ""),
            "address" => random.name(["192.0.2.1", "192.0.2.2"], ""),
            "number" => random.name(["0", "2"], ""),
            _ => panic!("a pattern has the unknown word {kind}"),
        }
    }
}

#[test]
fn every_changing_command_has_a_pattern() {
    let command_of = |(_, pattern): &Pattern| {
        let paths = COMMANDS.iter().map(|it| it.path);
        paths.filter(|path| format!("{pattern} ").starts_with(&format!("{path} "))).max_by_key(|path| path.len())
    };
    let mut known: BTreeSet<&str> = command_patterns().chain(EVENTS).filter_map(command_of).collect();
    known.extend(QUERIES.split(", ").chain(OUTSIDE_THE_MODEL.split(", ")));
    let all: BTreeSet<&str> = COMMANDS.iter().map(|it| it.path).collect();
    let differing = Vec::from_iter(all.symmetric_difference(&known));
    assert!(differing.is_empty(), "add a pattern for each new command, and remove the others: {differing:?}");
}
