//! Tests of everyday admin commands on running daemons. Most run on the arbiter, which has no agents.

use crate::harness::node::SHIMAI;
use crate::harness::tools::{kill, run, spawn};
use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, PATIENCE};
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
const STALL: &str = r#"#!/bin/sh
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
pub(crate) struct Shop {
    pub(crate) lab: Lab,
}

impl Shop {
    /// Starts a cluster with `shop` running on alpha.
    pub(crate) fn open() -> Self {
        Self::open_in(Lab::apart())
    }

    /// Like `open`, from a `Lab` that has not been started.
    pub(crate) fn open_in(mut lab: Lab) -> Self {
        install(&lab.scratch().join("resource.d/lab/shop"), AGENT);
        let root = lab.scratch().display().to_string();
        lab.nodes[..ARBITER].iter_mut().for_each(|node| node.environment.push(("OCF_ROOT", root.clone())));
        let shop = Self { lab: lab.begun() };
        shop.types("resource create shop ocf:lab:shop op monitor interval=1s --disabled");
        shop.types("service enable shop alpha");
        shop.does(&["start alpha"]);
        shop
    }

    pub(crate) fn types(&self, line: &str) -> String {
        self.lab.nodes[ARBITER].ok(&line.split(' ').collect::<Vec<_>>())
    }

    pub(crate) fn refuses(&self, line: &str, why: &str) {
        let answer = self.lab.nodes[ARBITER].shimai(&line.split(' ').collect::<Vec<_>>());
        assert!(answer.exit != Some(0) && (answer.err.contains(why) || answer.out.contains(why)), "{line}: {answer:?}");
    }

    /// Repeats a command on the arbiter until it succeeds and prints `wanted`.
    pub(crate) fn says(&self, line: &str, wanted: &str) {
        until(wanted, PATIENCE, || {
            let said = self.lab.nodes[ARBITER].shimai(&line.split(' ').collect::<Vec<_>>());
            if said.exit == Some(0) && said.out.contains(wanted) { Ok(()) } else { Err(said.out + &said.err) }
        });
    }

    /// Waits until the agent has logged exactly `expected` since the last call, and the cluster is idle.
    pub(crate) fn does(&self, expected: &[&str]) {
        let path = self.lab.scratch().join("diary");
        until(&expected.join(", "), PATIENCE, || {
            let diary = fs::read_to_string(&path).unwrap_or_default();
            let seen: serde_json::Value =
                serde_json::from_str(&self.types("cluster status --json")).expect("it is JSON");
            let is_at_rest = seen["work"]["doing"][0].is_null() && !self.types("constraint list").contains("temporary");
            if is_at_rest && diary.lines().eq(expected.iter().copied()) {
                Ok(())
            } else {
                Err(format!("{diary}{seen}"))
            }
        });
        fs::write(path, "").expect("the folder is ours");
    }

    pub(crate) fn crash(&self, node: &str) {
        fs::remove_file(self.lab.scratch().join(format!("runs-{node}"))).expect("it runs there");
    }
}

/// A background process that is killed on drop.
pub(crate) struct Beside(pub(crate) Child);

impl Drop for Beside {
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
    let shop = Shop::open();
    shop.refuses("resource create other ocf:lab:shoop", "did you mean ocf:lab:shop?");
    shop.refuses("resource update shop sing=1", "no parameter \"sing\"");
    shop.says("resource agents lab", "ocf:lab:shop");
    shop.says("resource describe ocf:lab:shop", "sign (reloadable)");
    shop.says("resource config shop", "timeout=77s");
    shop.says("lint", "FENCE-NONE");
    shop.types("resource update shop sign=open");
    shop.does(&["reload-agent alpha"]);
    shop.types("resource update shop password=sesame");
    shop.does(&["stop alpha", "start alpha"]);

    let file = shop.lab.scratch().join("saved").display().to_string();
    fs::write(&file, "node standby bravo\nresource update shop sing=1").expect("the folder is ours");
    let revisions = shop.types("config history").lines().count();
    shop.refuses(&format!("config load {file}"), "no parameter \"sing\"");
    shop.types(&format!("config save {file}"));
    assert_eq!(fs::metadata(&file).expect("it is there").permissions().mode() & 0o777, 0o600);
    let saved = shop.types("config show --secrets");
    shop.types("resource delete shop");
    shop.does(&["stop alpha"]);
    shop.types(&format!("config load {file} --replace"));
    assert_eq!(shop.types("config show --secrets"), saved);
    let history = shop.types("config history");
    assert!(history.lines().count() == revisions + 2 && !history.contains("sesame"), "{history}");
    shop.does(&["start alpha"]);

    let hands = shop.lab.scratch().join("hands");
    install(&hands, "#!/bin/sh\necho kill-service\n");
    let drill = "drill --client nbd://10.77.0.1/data --only shop: --patience 5 --confirm lab --hands";
    shop.refuses(&format!("{drill} {}", hands.display()), "no failure of shop was detected");
    shop.types(&format!("config rollback {}", revisions + 1));
    shop.does(&["stop alpha"]);
    a_template_reaches_all_that_use_it(&shop);
}

fn a_template_reaches_all_that_use_it(shop: &Shop) {
    install(&shop.lab.scratch().join("resource.d/lab/stall"), STALL);
    shop.refuses("resource template create stall ocf:lab:stall sing=old", "no parameter \"sing\"");
    shop.types("resource template create stall ocf:lab:stall sign=old");
    shop.types("resource create left @stall --group market");
    shop.does(&["start left old"]);
    shop.types("resource create right @stall --group market");
    shop.does(&["start right old"]);
    shop.types("resource template update stall sign=new");
    shop.does(&["stop right old", "stop left old", "start left new", "start right new"]);
    shop.says("resource config left", "# left has from stall: ocf:lab:stall sign=new");
    shop.refuses("resource template delete stall", "used by left, right");
    shop.types("resource delete right");
    shop.does(&["stop right new"]);
}

#[test]
fn service_obeys_relocate_freeze_maintenance_and_migration_threshold() {
    let mut shop = Shop::open();
    shop.types("domain create both ordered nofailback alpha:1 bravo:2");
    shop.types("service update shop domain=both");
    shop.types("service relocate shop");
    shop.does(&["stop alpha", "start bravo"]);
    shop.refuses("resource restart shop alpha", "is not running on alpha");
    shop.types("resource restart shop bravo");
    assert!(!shop.types("config show").contains("for-restart"), "a move must not be blocked");
    shop.does(&["stop bravo", "start bravo"]);
    shop.says("service leftovers shop", "alpha: nothing was found\nbravo: shop: its agent reports that it is running");

    shop.types("service update shop domain=");
    shop.types("constraint location shop prefers bravo=50");
    for (begin, end) in [
        ("service freeze shop", "service unfreeze shop"),
        ("property set maintenance-mode=true", "property unset maintenance-mode"),
    ] {
        shop.types(begin);
        shop.does(&[]);
        shop.crash("bravo");
        crate::pause(Duration::from_secs(3));
        shop.does(&[]);
        shop.types(end);
        shop.does(&["stop bravo", "start bravo"]);
    }
    shop.types("resource meta shop migration-threshold=3");
    shop.crash("bravo");
    shop.does(&["stop bravo", "start alpha"]);
    shop.says("status -1", "Started alpha");

    let screen = shop.lab.scratch().join("screen");
    let mut command = Command::new(SHIMAI);
    command.args(["status", "--watch", "--run-dir"]).arg(shop.lab.nodes[ARBITER].run_dir());
    let _monitor = Beside(spawn(&mut command, &screen));
    let shows = |wanted: &str| {
        until(wanted, PATIENCE, || {
            let shown = fs::read_to_string(&screen).unwrap_or_default();
            if shown.contains(wanted) { Ok(()) } else { Err(shown) }
        })
    };
    shows("Started alpha");
    shop.types("resource cleanup shop");
    shows("Started bravo");
    shop.lab.kill(ARBITER);
    shows("No status");
}

/// Removing the deleted service's state needs a log entry, which cannot be committed without quorum.
#[test]
fn node_settles_after_losing_quorum_while_a_deleted_service_stops() {
    let mut shop = Shop::open();
    let (agent, gate) = (shop.lab.scratch().join("resource.d/lab/shop"), shop.lab.scratch().join("gate"));
    install(&agent.with_extension("new"), &AGENT.replace("stop) ", "stop) until [ -e gate ]; do sleep 0.1; done; "));
    fs::rename(agent.with_extension("new"), agent).expect("the folder is ours");
    shop.lab.types(0, "resource delete shop");
    [1, ARBITER].into_iter().for_each(|side| shop.lab.kill(side));
    shop.lab.wait_to_read(0, "quorum status", "1 of 3");
    fs::write(gate, "").expect("the folder is ours");
    shop.lab.wait_to_read(0, "cluster promote data --alone bravo", "name them all");
    shop.lab.types(0, "cluster promote data --alone bravo charlie");
    assert!(!shop.lab.scratch().join("runs-alpha").exists());
}
