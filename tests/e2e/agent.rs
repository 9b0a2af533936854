//! Tests the OCF agent `ra/volume` without a cluster manager: every action, exit code and promotion score.

use crate::harness::cluster::{is_connected, wait_disk};
use crate::harness::configuration::RESOURCE;
use crate::harness::network::inside;
use crate::harness::node::{CommandResult, SHIMAI};
use crate::harness::tools::{find, output, run, tool};
use crate::harness::wait::SHORT;
use crate::harness::{Cluster, Node, Options};
use nix::sys::signal::Signal;
use shimai::model::state::{ConnectionState, DiskState};
use std::fs;
use std::path::{Path, PathBuf};

const SUCCESS: i32 = 0;
const GENERIC: i32 = 1;
const ARGUMENTS: i32 = 2;
const UNIMPLEMENTED: i32 = 3;
const INSTALLED: i32 = 5;
const CONFIGURED: i32 = 6;
const NOT_RUNNING: i32 = 7;
const PROMOTED: i32 = 8;
const FAILED_PROMOTED: i32 = 9;

/// A stub for `crm_attribute` that records the promotion score.
const CRM_ATTRIBUTE: &str = "#!/bin/sh\necho \"$*\" >\"$SCORE\"\n";

/// Calls the agent on either node of a pair, as a cluster manager would.
struct Agent {
    /// The directory that comes first in the agent's `PATH`.
    programs: PathBuf,
}

impl Agent {
    fn new(cluster: &Cluster) -> Self {
        let programs = cluster.scratch().join("bin");
        fs::create_dir(&programs).expect("the directory is writable");
        std::os::unix::fs::symlink(SHIMAI, programs.join("shimai")).expect("the directory is writable");
        let stub = programs.join("crm_attribute");
        fs::write(&stub, CRM_ATTRIBUTE).expect("the directory is writable");
        fs::set_permissions(&stub, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("the file is ours");
        Self { programs }
    }

    /// Wraps `shimai` so that the shell code `code` runs before each `shimai VERB data` from the agent.
    fn run_before(&self, verb: &str, code: &str) {
        let text = self.programs.join("text");
        let program = self.programs.join("shimai");
        fs::write(
            &text,
            format!("#!/bin/sh\ncase $* in *' {verb} {RESOURCE}') {code} ;; esac\nexec '{SHIMAI}' \"$@\"\n"),
        )
        .unwrap();
        fs::remove_file(&program).unwrap();
        run(tool("install").args([text, program]));
    }

    /// Runs an action with extra parameters. The action gets at least five seconds.
    fn call(&self, node: &Node, action: &str, parameters: &[(&str, &str)]) -> CommandResult {
        let agent = Path::new(env!("CARGO_MANIFEST_DIR")).join("ra/volume");
        let mut command = inside(&node.namespace, &agent.to_string_lossy());
        command.arg(action).env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.programs.display()));
        command.env("SHIMAI_NODE", node.name).env("SHIMAI_RUN_DIR", node.run_dir()).env("SCORE", score_file(node));
        command.env("OCF_RESKEY_drbd_resource", RESOURCE).env("OCF_RESKEY_drbdconf", node.config());
        command.env("OCF_RESKEY_CRM_meta_timeout", "90000");
        // Both nodes share one /dev here. `tests/cluster/ecosystem` tests devices on separate machines.
        command.env("OCF_RESKEY_devices", "false");
        for (name, value) in parameters {
            command.env(format!("OCF_RESKEY_{name}"), value);
        }
        let output = output(&mut command);
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        CommandResult { exit: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }

    /// Runs an action and asserts its exit code. If `reason` is not empty, the last `ocf-exit-reason` line must contain
    /// it.
    fn assert_result(&self, node: &Node, action: &str, parameters: &[(&str, &str)], (exit, reason): (i32, &str)) {
        let result = self.call(node, action, parameters);
        let mut reasons = result.err.lines().filter_map(|line| line.strip_prefix("ocf-exit-reason:"));
        let is_reported = reason.is_empty() || reasons.next_back().is_some_and(|line| line.contains(reason));
        assert!(
            result.exit == Some(exit) && is_reported,
            "{}: {action} {parameters:?} should end with {exit} and {reason:?}: {result:?}\n{}",
            node.name,
            node.log_tail()
        );
    }

    /// Runs an action without extra parameters and asserts its exit code.
    fn assert_exit(&self, node: &Node, action: &str, exit: i32) {
        self.assert_result(node, action, &[], (exit, ""));
    }

    /// Runs `monitor` and asserts its exit code and promotion score. `None` means that the score is deleted.
    fn assert_score(&self, node: &Node, parameters: &[(&str, &str)], exit: i32, score: Option<u32>) {
        self.assert_result(node, "monitor", parameters, (exit, ""));
        let reported = fs::read_to_string(score_file(node)).expect("the agent has set a score");
        let expected = score.map_or("--delete".into(), |score| format!("--update {score}"));
        assert_eq!(reported.trim(), format!("--promotion {expected}"), "{} {parameters:?}", node.name);
    }
}

fn score_file(node: &Node) -> PathBuf {
    node.dir.join("score")
}

#[test]
fn the_scripts_are_plain_sh() {
    let line = "shellcheck --shell=dash ra/* packaging/build-deb packaging/debian/p* tests/tools/cluster-node tests/tools/machine tests/tools/boot tests/tools/build-earlier";
    find("shellcheck");
    run(tool("sh").args(["-c", line]).current_dir(env!("CARGO_MANIFEST_DIR")));
}

/// With no daemon running, the exit code distinguishes a bad call, bad cluster parameters and a problem on this node.
#[test]
fn agent_exit_codes_distinguish_call_parameter_and_node_errors() {
    let cluster = Cluster::new(Options::default());
    let agent = Agent::new(&cluster);
    let a = &cluster.a;
    agent.assert_exit(a, "dance", UNIMPLEMENTED);
    let described = agent.call(a, "meta-data", &[("drbd_resource", "")]);
    assert!(described.exit == Some(SUCCESS) && described.out.contains("<resource-agent name=\"volume\""));
    for (parameters, expected) in [
        (&[][..], (SUCCESS, "")),
        (&[("drbd_resource", "")], (CONFIGURED, "drbd_resource is not set")),
        (&[("adjust_master_score", "5 10 1000")], (CONFIGURED, "four numbers")),
        (&[("adjust_master_score", "5 10 1000 999")], (CONFIGURED, "four numbers")),
        (&[("connect_only_after_promote", "true")], (CONFIGURED, "remove it")),
        (&[("drbd_resource", "elsewhere")], (ARGUMENTS, "there is no resource \"elsewhere\"")),
        (&[("drbdconf", "/no/such/file")], (INSTALLED, "/no/such/file")),
    ] {
        agent.assert_result(a, "validate-all", parameters, expected);
    }
    // A probe must report "not running", even with bad parameters.
    for parameters in [&[][..], &[("drbd_resource", "elsewhere")], &[("drbdconf", "/no/such/file")]] {
        agent.assert_result(a, "monitor", parameters, (NOT_RUNNING, ""));
        agent.assert_result(a, "stop", parameters, (SUCCESS, ""));
    }
    agent.assert_result(a, "start", &[], (GENERIC, "start this service"));
    fs::remove_file(agent.programs.join("shimai")).expect("the directory is writable");
    agent.assert_result(a, "monitor", &[], (INSTALLED, "install it"));
}

/// Runs the life cycle of a clone. Actions are repeated, because a manager may retry them.
#[test]
fn the_agent_starts_promotes_demotes_and_stops() {
    let mut cluster = Cluster::new(Options::default());
    let agent = Agent::new(&cluster);
    cluster.start();
    let a = &cluster.a;
    let b = &cluster.b;
    agent.assert_result(a, "start", &[], (GENERIC, "next: shimai create-md"));
    agent.assert_exit(a, "stop", SUCCESS);
    cluster.create_md();
    agent.assert_result(a, "promote", &[], (NOT_RUNNING, "data is not up"));
    agent.assert_result(a, "monitor", &[("CRM_meta_interval", "10000")], (NOT_RUNNING, "data is not up"));
    agent.assert_exit(a, "demote", SUCCESS);
    agent.assert_result(a, "start", &[("wfc_timeout", "0")], (SUCCESS, ""));
    for node in [a, b] {
        agent.assert_exit(node, "start", SUCCESS);
    }
    cluster.wait_both("connected", is_connected);
    agent.assert_score(a, &[], SUCCESS, None);
    agent.assert_result(a, "promote", &[], (GENERIC, "next: "));
    a.ok(&["new-current-uuid", "--clear-bitmap", RESOURCE]);
    cluster.wait_in_sync();
    for action in ["promote", "promote"] {
        agent.assert_exit(a, action, SUCCESS);
    }
    agent.assert_score(a, &[], PROMOTED, Some(10000));
    // The wrapper lets a second attempt succeed, so a retry would be detected.
    agent.run_before("primary", r#"[ -e "$SCORE.tried" ] && exit 0; touch "$SCORE.tried""#);
    agent.assert_result(b, "promote", &[("fail_promote_early_if_peer_primary", "true")], (GENERIC, "data"));
    agent.run_before("primary", ":");
    agent.assert_result(b, "promote", &[("CRM_meta_timeout", "7000")], (GENERIC, "data"));
    for action in ["demote", "demote", "stop", "stop"] {
        agent.assert_exit(a, action, SUCCESS);
    }
    agent.assert_exit(a, "monitor", NOT_RUNNING);
    agent.assert_exit(b, "promote", SUCCESS);
    // With a broken or missing configuration, the resource counts as stopped and `stop` succeeds.
    a.edit_config("resource data", "resource {");
    agent.assert_exit(a, "monitor", NOT_RUNNING);
    agent.assert_exit(a, "stop", SUCCESS);
    fs::remove_file(a.config()).expect("the harness wrote it");
    agent.assert_exit(a, "monitor", NOT_RUNNING);
    agent.assert_exit(a, "stop", SUCCESS);
}

/// A failed stop would get the node fenced.
#[test]
fn daemon_exit_during_an_action_passes_stop_and_fails_promote() {
    let mut cluster = Cluster::ready(Options::default());
    let agent = Agent::new(&cluster);
    let socket = cluster.a.run_dir().join("control.sock");
    let until_gone = format!("while [ -e '{}' ]; do sleep 0.1; done", socket.display());
    for (action, verb, exit) in
        [("stop", "down", SUCCESS), ("demote", "secondary", SUCCESS), ("promote", "primary", GENERIC)]
    {
        for timeout in [":", &until_gone] {
            cluster.a.ok(&[if action == "promote" { "secondary" } else { "primary" }, RESOURCE]);
            agent.run_before(verb, &format!("'{SHIMAI}' shutdown; {timeout}"));
            agent.assert_exit(&cluster.a, action, exit);
            cluster.a.stop();
            agent.assert_exit(&cluster.a, "monitor", NOT_RUNNING);
            cluster.a.start();
            cluster.a.up();
            cluster.wait_in_sync();
        }
    }
}

/// Each disk state has its own score, and each failure its own exit code.
#[test]
fn the_agent_scores_data_and_tells_failures_apart() {
    let cluster = Cluster::ready(Options::default());
    let agent = Agent::new(&cluster);
    let a = &cluster.a;
    let b = &cluster.b;
    let other_scores = [("adjust_master_score", "1 2 3 4")];
    agent.assert_score(b, &[], SUCCESS, Some(10000));
    agent.assert_exit(a, "promote", SUCCESS);
    agent.assert_score(b, &other_scores, SUCCESS, Some(4));
    agent.assert_score(b, &[("remove_master_score_if_peer_primary", "true")], SUCCESS, None);
    b.ok(&["detach", RESOURCE]);
    agent.assert_score(b, &[], SUCCESS, Some(10));
    b.ok(&["attach", RESOURCE]);
    cluster.wait_in_sync();
    // The peer is disconnected.
    a.ok(&["disconnect", RESOURCE]);
    b.wait("the peer has gone", SHORT, |status| {
        status.peers.iter().all(|peer| peer.connection < ConnectionState::Connected)
    });
    agent.assert_score(a, &[], PROMOTED, Some(10000));
    agent.assert_score(b, &[], SUCCESS, Some(1000));
    b.ok(&["outdate", RESOURCE]);
    agent.assert_score(b, &other_scores, SUCCESS, None);
    a.ok(&["connect", RESOURCE]);
    cluster.wait_in_sync();
    // A Secondary that is stopped while its peer is Primary is Outdated afterwards.
    agent.assert_result(b, "stop", &[("stop_outdates_secondary", "true")], (SUCCESS, ""));
    a.ok(&["disconnect", RESOURCE]);
    b.up();
    wait_disk(b, DiskState::Outdated);
    // First a Primary without usable data, then a frozen daemon.
    a.ok(&["detach", "--force", RESOURCE]);
    agent.assert_result(a, "monitor", &[], (FAILED_PROMOTED, "shimai why data"));
    b.signal(Signal::SIGSTOP);
    agent.assert_result(b, "monitor", &[("CRM_meta_timeout", "7000")], (GENERIC, "role data"));
    b.signal(Signal::SIGCONT);
    agent.assert_exit(b, "monitor", SUCCESS);
    // A daemon that is only unreachable still has its resources up.
    let socket = b.run_dir().join("control.sock");
    let elsewhere = socket.with_extension("away");
    fs::rename(&socket, &elsewhere).expect("the socket exists");
    for action in ["monitor", "stop"] {
        agent.assert_result(b, action, &[], (GENERIC, "shimaid is running"));
    }
    fs::rename(&elsewhere, &socket).expect("the socket can be moved back");
    agent.assert_exit(b, "monitor", SUCCESS);
}
