//! Mistakes in the configuration of a cluster that has fencing: none of them gets a node fenced.

use crate::harness::node::CommandResult;
use crate::lab::{ARBITER, Lab};
use crate::operations::install;
use crate::volume_lab::VolumeLab;
use std::fs;
use std::path::PathBuf;

/// Records what it is asked to switch, and switches nothing.
const FENCE_AGENT: &str = r#"#!/bin/sh
input=$(cat)
case "$* $input" in
    *metadata*) echo '<resource-agent name="fence_note"><parameters><parameter name="plug"/></parameters><actions>'
        echo '<action name="on"/><action name="off"/><action name="reboot"/><action name="monitor"/></actions></resource-agent>' ;;
    *action=off* | *action=reboot*) echo "$input" >>"${0%/*}/fenced" ;;
esac
"#;

/// Every operation exits with the parameter `exit`, unless that is 0.
const AGENT: &str = r#"#!/bin/sh
note=$OCF_ROOT/runs-$OCF_RESOURCE_INSTANCE
[ "$1" = meta-data ] && { echo '<resource-agent name="strict"><parameter name="exit"/></resource-agent>'; exit; }
[ "${OCF_RESKEY_exit:-0}" = 0 ] || exit "$OCF_RESKEY_exit"
case $1 in
    start) : >"$note" ;;
    stop) rm -f "$note" ;;
    monitor) [ -e "$note" ] || exit 7 ;;
esac
"#;

/// A cluster with a fence device, in which each node has its own copy of the agent `ocf:lab:strict`.
struct Fenced {
    lab: Lab,
}

impl Fenced {
    fn new() -> Self {
        let mut lab = Lab::unstarted();
        let scratch = lab.scratch().to_owned();
        install(&scratch.join("fence_note"), FENCE_AGENT);
        for (side, node) in lab.nodes.iter_mut().enumerate() {
            node.environment.push(("SHIMAI_FENCE_AGENTS", scratch.display().to_string()));
            node.environment.push(("OCF_ROOT", scratch.join(format!("ocf{side}")).display().to_string()));
        }
        let cluster = Self { lab: lab.started() };
        (0..2).for_each(|side| install(&cluster.agent(side), AGENT));
        cluster.lab.run(0, "stonith create power fence_note pcmk_host_list=alpha,bravo --wait");
        cluster.lab.run(0, "property set stonith-enabled=true");
        cluster
    }

    fn agent(&self, side: usize) -> PathBuf {
        self.lab.scratch().join(format!("ocf{side}/resource.d/lab/strict"))
    }

    fn runs(&self, side: usize, service: &str) -> bool {
        self.lab.scratch().join(format!("ocf{side}/runs-{service}")).exists()
    }

    fn run(&self, line: &str) -> CommandResult {
        self.lab.nodes[ARBITER].shimai(&line.split(' ').collect::<Vec<_>>())
    }

    fn fails(&self, line: &str, expected: &str) {
        let result = self.run(line);
        assert!(result.exit != Some(0) && result.err.contains(expected), "{line}: {result:?}");
    }

    /// A plan that fences a node never ends here, so an idle cluster has none.
    fn assert_idle_and_not_fenced(&self, after: &str) {
        let idle = self.run("resource clear data-clone --wait=60");
        let fenced = fs::read_to_string(self.lab.scratch().join("fenced")).unwrap_or_default();
        assert!(idle.exit == Some(0) && fenced.is_empty(), "{after}: {fenced}{idle:?}{}", self.run("status").out);
    }
}

#[test]
fn volume_runs_only_on_nodes_that_define_it() {
    let cluster = Fenced::new();
    let lab = &cluster.lab;
    cluster.fails("resource create dta volume promotable", "did you mean data?");
    cluster.fails("resource create files mount volume=dta directory=/srv/files", "no node can run the volume dta");
    cluster.fails("resource create raw disk volume=data/3", "data has no volume 3");
    let file = lab.scratch().join("batch");
    fs::write(&file, "resource create dta volume promotable\n").expect("the directory is writable");
    cluster.fails(&format!("config load {}", file.display()), "no node can run the volume dta");
    cluster.fails("resource create dta volume promotable --force --wait", "dta: Stopped");
    assert!(lab.run(0, "why dta").contains("dta-is-not-defined-on-bravo"));
    lab.run(0, "resource delete dta-clone --wait");

    // The definition disappears while the volume runs: it can be stopped, and after a probe it is not tried there.
    lab.nodes[1].edit_config("resource data", "resource gone");
    lab.run(0, "node standby bravo --wait");
    lab.run(0, "resource refresh data");
    lab.run(0, "node unstandby bravo --wait");
    let status = lab.run(0, "status");
    assert!(status.contains("Stopped: [ bravo ]") && !status.contains("Failed Resource Actions"), "{status}");
    assert!(lab.run(0, "node").contains("the volume data is not defined for bravo"));
    lab.nodes[1].edit_config("resource gone", "resource data");
    lab.wait_for_output(0, "status", "Unpromoted: [ bravo ]");
    cluster.assert_idle_and_not_fenced("all commands");
}

#[test]
fn resource_is_blocked_only_if_it_may_run_where_its_agent_is_missing() {
    let cluster = Fenced::new();
    fs::remove_file(cluster.agent(0)).expect("it was installed");
    cluster.lab.run(0, "resource create web ocf:lab:strict op monitor interval=1s --disabled");
    cluster.lab.run(0, "constraint location web prefers alpha=10");
    assert!(cluster.lab.run(0, "resource enable web --wait").contains("web: Started on bravo"));
    fs::remove_file(cluster.agent(1)).expect("it was installed");
    cluster.lab.wait_for_output(0, "status", "the resource may still be running on this node");
    cluster.lab.wait_for_output(0, "status", "WARNING: web: it is blocked on bravo");
    cluster.lab.wait_for_output(0, "why web", "web: Started on bravo: it is blocked");
    cluster.lab.wait_for_output(0, "why web", "next: shimai resource cleanup web");
    install(&cluster.agent(0), AGENT);
    cluster.lab.run(0, "resource cleanup web");
    cluster.fails("resource disable web --wait", "stop of web failed on bravo");
    install(&cluster.agent(1), AGENT);
    cluster.lab.run(0, "resource cleanup web");
    cluster.assert_idle_and_not_fenced("the cleanup");
    assert!(!cluster.runs(0, "web") && !cluster.runs(1, "web"));
}

#[test]
fn generated_commands_get_no_node_fenced() {
    const AGENTS: [&str; 12] = [
        "ocf:lab:strict",
        "ocf:lab:strict exit=1",
        "ocf:lab:strict exit=2 clone",
        "ocf:lab:strict exit=6 --group g",
        "ocf:lab:absent",
        "lsb:shimai-absent",
        "volume promotable",
        "vip address=nonsense",
        "mount volume=data directory=relative",
        "disk volume=no/such",
        "exec:/nonexistent",
        "exec start=true stop=true monitor=true",
    ];
    let cluster = Fenced::new();
    let mut seed = std::env::var("SHIMAI_CLUSTER_SEED").map_or(1_u64, |seed| seed.parse().expect("a number"));
    let mut below = |limit: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % limit
    };
    for (count, agent) in AGENTS.iter().enumerate() {
        let create = format!("resource create r{count} {agent} --force");
        cluster.lab.run(ARBITER, &create);
        cluster.assert_idle_and_not_fenced(&create);
        for _ in 0..2 {
            let id = format!("r{}", below(count + 1));
            let node = ["alpha", "bravo"][below(2)];
            let line = match below(7) {
                0 => format!("resource update {id} exit={} --force", below(7)),
                1 => format!("resource update r0 exit={}", below(7)),
                2 => format!("resource move {id} {node}"),
                3 => format!("resource disable {id}"),
                4 => format!("resource delete {id}"),
                5 => "resource cleanup".to_owned(),
                _ => {
                    let history = cluster.run("config history").out;
                    let earlier = history.lines().rev().nth(1).and_then(|line| line.split_whitespace().next());
                    format!("config rollback {}", earlier.expect("there are several revisions"))
                }
            };
            println!("{line}: {:?}", cluster.run(&line));
            cluster.assert_idle_and_not_fenced(&line);
        }
    }
    // nbdfuse runs until its file is unmounted, and would outlive the test.
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let is_left = |line: &&str| cluster.lab.nodes.iter().any(|node| line.contains(&*node.run_dir().to_string_lossy()));
    assert_eq!(mounts.lines().find(is_left), None, "a start with invalid parameters has attached a device");
    assert!(cluster.lab.is_primary(0), "{}", cluster.lab.summary());
}

#[test]
fn node_add_and_node_remove_are_refused_and_name_the_membership_commands() {
    let lab = VolumeLab::with_nodes(2);
    lab.ok(0, "node standby bravo");
    let before = lab.ok(0, "config show");
    let file = lab.scratch().join("commands");
    fs::write(&file, "node remove bravo\n").expect("the directory is writable");
    for line in ["node remove bravo", &format!("config load {}", file.display())] {
        assert!(lab.refused(0, line).contains("shimai cluster leave bravo"));
    }
    assert!(lab.refused(0, "node add charlie").contains("shimai cluster join"));
    assert_eq!(lab.ok(0, "config show"), before);
}
