//! Tests of everyday admin commands on running daemons. Most run on the arbiter, which has no agents.

use crate::harness::node::SHIMAI;
use crate::harness::tools::{kill, run, spawn};
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

/// A test OCF agent that logs its actions. The service runs while `runs-NODE` exists, and fails to stop while
/// `stuck-NODE` exists.
const AGENT: &str = r#"#!/bin/sh
cd "$OCF_ROOT" || exit 1
node=$OCF_RESKEY_CRM_meta_on_node
case $1 in
    meta-data)
        echo '<resource-agent name="shop"><parameter name="sign" reloadable="1"/><parameter name="password"/>'
        echo '<action name="start" timeout="77s"/><action name="reload-agent"/></resource-agent>'
        exit ;;
    monitor) [ -e "runs-$node" ] && exit; exit 7 ;;
    start) : >"runs-$node" ;;
    stop) [ -e "stuck-$node" ] && exit 1; rm -f "runs-$node" ;;
esac
echo "$1 $node" >>diary
"#;

/// A test OCF agent for several instances, which also logs its `sign` parameter.
const INSTANCE_AGENT: &str = r#"#!/bin/sh
cd "$OCF_ROOT" || exit 1
note=$OCF_RESOURCE_INSTANCE-$OCF_RESKEY_CRM_meta_on_node
case $1 in
    meta-data) echo '<resource-agent name="stall"><parameter name="sign"/></resource-agent>'; exit ;;
    monitor) [ -e "$note" ] && exit; exit 7 ;;
    start) : >"$note" ;;
    stop) rm -f "$note" ;;
esac
echo "$1 $OCF_RESOURCE_INSTANCE $OCF_RESKEY_sign" >>diary
"#;

/// A cluster with the service `shop`.
pub(crate) struct ShopCluster {
    pub(crate) lab: Lab,
}

impl ShopCluster {
    /// Starts a cluster with `shop` running on alpha.
    pub(crate) fn start() -> Self {
        Self::start_in(Lab::unstarted())
    }

    /// Like `start`, from a `Lab` that has not been started.
    pub(crate) fn start_in(mut lab: Lab) -> Self {
        install(&lab.scratch().join("resource.d/lab/shop"), AGENT);
        let root = lab.scratch().display().to_string();
        lab.nodes[..ARBITER].iter_mut().for_each(|node| node.environment.push(("OCF_ROOT", root.clone())));
        let shop = Self { lab: lab.started() };
        shop.run("resource create shop ocf:lab:shop op monitor interval=1s --disabled");
        shop.run("service enable shop alpha");
        shop.wait_for_actions(&["start alpha"]);
        shop
    }

    pub(crate) fn run(&self, line: &str) -> String {
        self.lab.nodes[ARBITER].ok(&line.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn assert_refused(&self, line: &str, why: &str) {
        let result = self.lab.nodes[ARBITER].shimai(&line.split(' ').collect::<Vec<_>>());
        assert!(result.exit != Some(0) && (result.err.contains(why) || result.out.contains(why)), "{line}: {result:?}");
    }

    /// Repeats a command on the arbiter until it succeeds and prints `wanted`.
    pub(crate) fn wait_for_output(&self, line: &str, wanted: &str) {
        until(wanted, WAIT_TIMEOUT, || {
            let result = self.lab.nodes[ARBITER].shimai(&line.split(' ').collect::<Vec<_>>());
            if result.exit == Some(0) && result.out.contains(wanted) { Ok(()) } else { Err(result.out + &result.err) }
        });
    }

    /// Waits until the agent has logged exactly `expected` since the last call, and the cluster is idle.
    pub(crate) fn wait_for_actions(&self, expected: &[&str]) {
        let path = self.lab.scratch().join("diary");
        until(&expected.join(", "), WAIT_TIMEOUT, || {
            let action_log = fs::read_to_string(&path).unwrap_or_default();
            let seen: serde_json::Value = serde_json::from_str(&self.run("cluster status --json")).expect("it is JSON");
            let is_idle = seen["work"]["doing"][0].is_null() && !self.run("constraint list").contains("temporary");
            if is_idle && action_log.lines().eq(expected.iter().copied()) {
                Ok(())
            } else {
                Err(format!("{action_log}{seen}"))
            }
        });
        fs::write(path, "").expect("the directory is writable");
    }

    pub(crate) fn crash(&self, node: &str) {
        fs::remove_file(self.lab.scratch().join(format!("runs-{node}"))).expect("the service runs on this node");
    }
}

/// A background process that is killed on drop.
pub(crate) struct BackgroundProcess(pub(crate) Child);

impl Drop for BackgroundProcess {
    fn drop(&mut self) {
        kill(&mut self.0);
    }
}

/// Writes an executable script. A child process writes it, so that this process has no write descriptor when it runs
/// (ETXTBSY).
pub(crate) fn install(path: &Path, text: &str) {
    run(Command::new("sh")
        .args(["-c", r#"mkdir -p "${1%/*}" && printf %s "$0" >"$1" && chmod 755 "$1""#, text])
        .arg(path));
}

#[test]
fn configuration_is_validated_changed_saved_and_restored() {
    let shop = ShopCluster::start();
    shop.assert_refused("resource create other ocf:lab:shoop", "did you mean ocf:lab:shop?");
    shop.assert_refused("resource update shop sing=1", "no parameter \"sing\"");
    shop.wait_for_output("resource agents lab", "ocf:lab:shop");
    shop.wait_for_output("resource describe ocf:lab:shop", "sign (reloadable)");
    shop.wait_for_output("resource config shop", "timeout=77s");
    shop.wait_for_output("lint", "FENCE-NONE");
    shop.run("resource update shop sign=open");
    shop.wait_for_actions(&["reload-agent alpha"]);
    shop.run("resource update shop password=sesame");
    shop.wait_for_actions(&["stop alpha", "start alpha"]);

    let file = shop.lab.scratch().join("saved").display().to_string();
    fs::write(&file, "node standby bravo\nresource update shop sing=1").expect("the directory is writable");
    let revisions = shop.run("config history").lines().count();
    shop.assert_refused(&format!("config load {file}"), "no parameter \"sing\"");
    shop.run(&format!("config save {file}"));
    assert_eq!(fs::metadata(&file).expect("the file exists").permissions().mode() & 0o777, 0o600);
    let saved = shop.run("config show --secrets");
    shop.run("resource delete shop");
    shop.wait_for_actions(&["stop alpha"]);
    shop.run(&format!("config load {file} --replace"));
    assert_eq!(shop.run("config show --secrets"), saved);
    let history = shop.run("config history");
    assert!(history.lines().count() == revisions + 2 && !history.contains("sesame"), "{history}");
    shop.wait_for_actions(&["start alpha"]);

    let injector = shop.lab.scratch().join("hands");
    install(&injector, "#!/bin/sh\necho kill-service\n");
    let drill = "drill --client nbd://10.77.0.1/data --only shop: --recovery-timeout 5 --confirm lab --fault-injector";
    shop.assert_refused(&format!("{drill} {}", injector.display()), "no failure of shop was detected");
    shop.run(&format!("config rollback {}", revisions + 1));
    shop.wait_for_actions(&["stop alpha"]);
    check_template_applies_to_users(&shop);
}

fn check_template_applies_to_users(shop: &ShopCluster) {
    install(&shop.lab.scratch().join("resource.d/lab/stall"), INSTANCE_AGENT);
    shop.assert_refused("resource template create stall ocf:lab:stall sing=old", "no parameter \"sing\"");
    shop.run("resource template create stall ocf:lab:stall sign=old");
    shop.run("resource create left @stall --group market");
    shop.wait_for_actions(&["start left old"]);
    shop.run("resource create right @stall --group market");
    shop.wait_for_actions(&["start right old"]);
    shop.run("resource template update stall sign=new");
    shop.wait_for_actions(&["stop right old", "stop left old", "start left new", "start right new"]);
    shop.wait_for_output("resource config left", "# left has from stall: ocf:lab:stall sign=new");
    shop.assert_refused("resource template delete stall", "used by left, right");
    shop.run("resource delete right");
    shop.wait_for_actions(&["stop right new"]);
}

#[test]
fn service_obeys_relocate_freeze_maintenance_and_migration_threshold() {
    let mut shop = ShopCluster::start();
    shop.run("domain create both ordered nofailback alpha:1 bravo:2");
    shop.run("service update shop domain=both");
    shop.run("service relocate shop");
    shop.wait_for_actions(&["stop alpha", "start bravo"]);
    shop.assert_refused("resource restart shop alpha", "is not running on alpha");
    shop.run("resource restart shop bravo");
    assert!(!shop.run("config show").contains("for-restart"), "a move must not be blocked");
    shop.wait_for_actions(&["stop bravo", "start bravo"]);
    shop.wait_for_output(
        "service leftovers shop",
        "alpha: nothing was found\nbravo: shop: its agent reports that it is running",
    );

    shop.run("service update shop domain=");
    shop.run("constraint location shop prefers bravo=50");
    for (begin, end) in [
        ("service freeze shop", "service unfreeze shop"),
        ("property set maintenance-mode=true", "property unset maintenance-mode"),
    ] {
        shop.run(begin);
        shop.wait_for_actions(&[]);
        shop.crash("bravo");
        crate::pause(Duration::from_secs(3));
        shop.wait_for_actions(&[]);
        shop.run(end);
        shop.wait_for_actions(&["stop bravo", "start bravo"]);
    }
    shop.run("resource meta shop migration-threshold=3");
    shop.crash("bravo");
    shop.wait_for_actions(&["stop bravo", "start alpha"]);
    shop.wait_for_output("status -1", "Started alpha");

    let screen = shop.lab.scratch().join("screen");
    let mut command = Command::new(SHIMAI);
    command.args(["status", "--watch", "--run-dir"]).arg(shop.lab.nodes[ARBITER].run_dir());
    let _monitor = BackgroundProcess(spawn(&mut command, &screen));
    let shows = |wanted: &str| {
        until(wanted, WAIT_TIMEOUT, || {
            let shown = fs::read_to_string(&screen).unwrap_or_default();
            if shown.contains(wanted) { Ok(()) } else { Err(shown) }
        })
    };
    shows("Started alpha");
    shop.run("resource cleanup shop");
    shows("Started bravo");
    shop.lab.kill(ARBITER);
    shows("No status");
}

/// Removing the deleted service's state needs a log entry, which cannot be committed without quorum.
#[test]
fn node_settles_after_losing_quorum_while_a_deleted_service_stops() {
    let mut shop = ShopCluster::start();
    let agent = shop.lab.scratch().join("resource.d/lab/shop");
    let gate = shop.lab.scratch().join("gate");
    install(&agent.with_extension("new"), &AGENT.replace("stop) ", "stop) until [ -e gate ]; do sleep 0.1; done; "));
    fs::rename(agent.with_extension("new"), agent).expect("the directory is writable");
    shop.lab.run(0, "resource delete shop");
    [1, ARBITER].into_iter().for_each(|side| shop.lab.kill(side));
    shop.lab.wait_for_output(0, "quorum status", "1 of 3");
    fs::write(gate, "").expect("the directory is writable");
    shop.lab.wait_for_output(0, "cluster promote data --alone bravo", "name them all");
    shop.lab.run(0, "cluster promote data --alone bravo charlie");
    assert!(!shop.lab.scratch().join("runs-alpha").exists());
}

#[test]
fn deleted_service_whose_stop_has_failed_is_cleaned_up_by_name() {
    let cluster = crate::doc_cluster::DocCluster::build(crate::mounts::PAGE, "Node", &["alpha"]);
    cluster.script("shimai resource create web exec start='touch /run/web' stop=false monitor='test -e /run/web'");
    cluster.wait_started("web");
    cluster.script("shimai resource delete web");
    cluster.wait_for("shimai status | grep 'shimai resource cleanup web'");
    assert!(cluster.output_of("shimai resource cleanup web").contains("stop it by hand"));
    cluster.wait_for("! shimai status | grep 'cleanup web'");
}

#[test]
fn restart_is_refused_while_the_cluster_cannot_stop_the_service() {
    let cluster = crate::doc_cluster::DocCluster::build(crate::mounts::PAGE, "Node", &["alpha"]);
    cluster
        .script("shimai resource create web exec start='touch /run/web' stop='rm /run/web' monitor='test -e /run/web'");
    cluster.wait_started("web");
    for (begin, end) in
        [("node maintenance alpha", "node unmaintenance alpha"), ("service freeze web", "service unfreeze web")]
    {
        let said = cluster.script(&format!("shimai {begin}; shimai resource restart web 2>&1 || shimai {end}"));
        assert!(said.contains("cannot restart web on alpha"), "{said}");
    }
    cluster.script("shimai resource restart web");
}
