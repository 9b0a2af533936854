//! Checks that unmodified Pacemaker agents can call the `crm_*` tools under shimai.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use serde_json::Value;

use crate::harness::node::{SHIMAI, SHIMAID};
use crate::harness::tools::{kill, output, run, spawn};
use crate::harness::wait::{SHORT, until};

/// An agent modelled on `ocf:pacemaker:Stateful`: a state file represents the service, and it sets a promotion score.
const STATEFUL: &str = r#"#!/bin/sh
state="$HA_RSCTMP/$OCF_RESOURCE_INSTANCE.state"
fit() { [ -z "$OCF_RESKEY_score" ] || "$HA_SBIN_DIR/crm_master" -l reboot -v "$OCF_RESKEY_score"; }
case "$1" in
    start) echo unpromoted > "$state"; fit ;;
    stop) rm -f "$state"; "$HA_SBIN_DIR/crm_master" -l reboot -D ;;
    promote) echo promoted > "$state" ;;
    demote) echo unpromoted > "$state" ;;
    monitor)
        [ -f "$state" ] || exit 7
        fit || exit 1
        grep -q '^promoted' "$state" && exit 8
        exit 0 ;;
    notify) exit 0 ;;
    meta-data) echo '<resource-agent name="stateful"><parameters><parameter name="score"/></parameters></resource-agent>' ;;
    *) exit 3 ;;
esac
"#;

/// A one-node cluster with its own agent directory.
struct SingleNode {
    dir: tempfile::TempDir,
    daemon: Child,
}

impl Drop for SingleNode {
    fn drop(&mut self) {
        kill(&mut self.daemon);
    }
}

impl SingleNode {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("there is room");
        let agent = dir.path().join("ocf/resource.d/test/stateful");
        fs::create_dir_all(agent.parent().expect("the path has a parent")).expect("the directory is writable");
        fs::write(&agent, STATEFUL).expect("the directory is writable");
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).expect("the file is ours");
        let mut command = Command::new(SHIMAID);
        command.args(["--node", "alice", "--run-dir"]).arg(dir.path().join("run"));
        command.arg("--state-dir").arg(dir.path().join("state"));
        command.args(["--parent", &std::process::id().to_string()]).env("OCF_ROOT", dir.path().join("ocf"));
        let daemon = spawn(&mut command, &dir.path().join("log"));
        let single = Self { dir, daemon };
        until("the daemon creates a cluster", SHORT, || {
            single.try_shimai(&["cluster", "init", "lab", "--address", &format!("127.0.0.1:{}", free_port())])
        });
        single
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn try_shimai(&self, args: &[&str]) -> Result<String, String> {
        let ended = output(Command::new(SHIMAI).arg("--run-dir").arg(self.path("run")).args(args));
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if ended.status.success() { Ok(text(&ended.stdout)) } else { Err(text(&ended.stderr)) }
    }

    fn shimai(&self, args: &[&str]) -> String {
        self.try_shimai(args).unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    /// Returns the role of `service` in `cluster status --json`.
    fn role(&self, service: &str) -> String {
        let status: Value = serde_json::from_str(&self.shimai(&["cluster", "status", "--json"])).expect("it is JSON");
        let services = status["services"].as_array().expect("there is a list").iter();
        let found = services.filter(|line| line["service"] == service).find_map(|line| line["role"].as_str());
        found.unwrap_or("none").to_owned()
    }

    fn wait_for(&self, service: &str, role: &str) {
        until(&format!("{service} is {role}"), SHORT, || match self.role(service) {
            found if found == role => Ok(()),
            found => Err(format!("{found}\n{}", self.shimai(&["why", service]))),
        });
    }
}

fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    listener.local_addr().expect("the listener is bound").port()
}

fn tool(dir: &Path, args: &[&str]) -> String {
    let mut command = Command::new(dir.join("run/tools").join(args[0]));
    run(command.args(&args[1..]).env("SHIMAI_RUN_DIR", dir.join("run"))).trim().to_owned()
}

#[test]
fn only_an_agent_that_sets_a_promotion_score_is_promoted() {
    let single = SingleNode::start();
    let monitors = ["op", "monitor", "interval=1s", "op", "monitor", "interval=2s", "role=Promoted", "promotable"];
    let create = |args: &[&str]| single.shimai(&[&["resource", "create"], args, &monitors].concat());
    create(&["fit", "ocf:test:stateful", "score=10"]);
    create(&["silent", "ocf:test:stateful"]);
    single.wait_for("fit", "Promoted");
    single.wait_for("silent", "Unpromoted");
    let run_tool = |args: &[&str]| tool(single.dir.path(), args);
    assert_eq!(run_tool(&["crm_attribute", "--promotion=fit", "-N", "alice", "-l", "reboot", "-G", "-q"]), "10");
    assert_eq!((run_tool(&["crm_node", "-n"]), run_tool(&["crm_node", "-q"])), ("alice".into(), "1".into()));
    assert_eq!(run_tool(&["crm_resource", "-W", "-r", "fit"]), "resource fit is running on: alice Promoted");
    // An agent can store its own cluster-wide attribute, which is not a known cluster option.
    run_tool(&["crm_attribute", "--type", "crm_config", "--name", "fit_REPL", "-v", "alice"]);
    assert_eq!(run_tool(&["crm_attribute", "--type", "crm_config", "--name", "fit_REPL", "-G", "-q"]), "alice");
    // An instance with a negative score is not promoted again.
    single.shimai(&["resource", "update", "fit", "score=-1000000"]);
    single.shimai(&["resource", "restart", "fit-clone"]);
    single.wait_for("fit", "Unpromoted");
    single.shimai(&["resource", "restart", "silent-clone"]);
    assert_eq!(single.role("silent"), "Unpromoted");
}
