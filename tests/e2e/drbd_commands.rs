//! Tests shimai invoked as `drbdadm` and `drbdsetup`, and its event stream, as monitoring tools and agents use them.

use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::network::inside;
use crate::harness::node::{CommandResult, SHIMAI};
use crate::harness::tools::find;
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Node, Options, SHORT, Style};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};

/// Returns a command that runs shimai through a symlink `name`, with the paths of `node` in its environment.
fn tool(node: &Node, name: &str) -> Command {
    let link = node.dir.join(name);
    if !link.exists() {
        symlink(SHIMAI, &link).expect("the directory is writable");
    }
    let mut command = inside(&node.namespace, &link.to_string_lossy());
    command.env("SHIMAI_CONFIG", node.config()).env("SHIMAI_NODE", node.name).env("SHIMAI_RUN_DIR", node.run_dir());
    // These nodes share the host's `/dev`. The suite `cluster` tests the devices.
    command.env("SHIMAI_AUTOMATIC_DEVICES", "no");
    command.env_remove("COLUMNS").stdin(Stdio::null());
    command
}

/// Runs a command line such as `drbdadm role data` on a node.
fn call(node: &Node, line: &str) -> CommandResult {
    let mut args = line.split(' ');
    let output = tool(node, args.next().expect("a name")).args(args).output().expect("it can be run");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    CommandResult { exit: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

#[track_caller]
fn ok(node: &Node, line: &str) -> String {
    let result = call(node, line);
    assert_eq!(result.exit, Some(0), "{line}: {result:?}");
    result.out
}

#[track_caller]
fn refused(node: &Node, line: &str, exit: i32) -> String {
    let result = call(node, line);
    assert_eq!(result.exit, Some(exit), "{line}: {result:?}");
    result.err
}

/// A background process that reads events into a file. Dropping it kills the process.
struct Watcher {
    child: Child,
    input: Option<ChildStdin>,
    lines: PathBuf,
}

impl Watcher {
    fn new(cluster: &Cluster, node: &Node, line: &str) -> Self {
        let mut args = line.split(' ');
        let mut command = tool(node, args.next().expect("a name"));
        let lines = format!("{}_{}", node.name, line.replace(' ', "_"));
        let watcher = Self::spawn(command.args(args), cluster.scratch().join(lines));
        watcher.wait_for("exists -");
        watcher
    }

    fn spawn(command: &mut Command, lines: PathBuf) -> Self {
        let out = File::create(&lines).expect("the directory is writable");
        let mut child = command.stdin(Stdio::piped()).stdout(out).spawn().expect("it can be run");
        Self { input: child.stdin.take(), child, lines }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.lines).expect("the watcher writes it")).into_owned()
    }

    /// Waits until the output contains exactly `line`.
    #[track_caller]
    fn wait_for(&self, line: &str) {
        until(&format!("the line {line}"), SHORT, || {
            let text = self.text();
            if text.lines().any(|seen| seen == line) { Ok(()) } else { Err(text) }
        });
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.input.take());
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn pair() -> Cluster {
    Cluster::with_primary(Options { style: Style::Nine, ..Options::default() })
}

/// Replaces the test's temporary path with `LINK_DIRECTORY`.
fn without_temp_dir(text: &str, dir: &Path) -> String {
    text.replace(&*dir.to_string_lossy(), "FOLDER")
}

#[test]
fn the_dump_of_events_is_that_of_drbdsetup() {
    let cluster = pair();
    cluster.a.wait("the volume is closed", LONG, |status| !status.volumes[0].open);
    let expected = "\
exists resource name:data role:Primary suspended:no force-io-failures:no may_promote:no promotion_score:10102
exists connection name:data peer-node-id:1 conn-name:bravo connection:Connected role:Secondary
exists device name:data volume:0 minor:0 backing_dev:FOLDER disk:UpToDate client:no open:no quorum:yes
exists peer-device name:data peer-node-id:1 conn-name:bravo volume:0 replication:Established peer-disk:UpToDate \
peer-client:no resync-suspended:no
exists path name:data peer-node-id:1 conn-name:bravo local:ipv4:10.77.0.1:7789 peer:ipv4:10.77.0.2:7789 established:yes
exists -
";
    for line in ["drbdsetup events2 --now", "drbdsetup events2 data --now", "drbdsetup events2 all --now --color=no"] {
        assert_eq!(without_temp_dir(&ok(&cluster.a, line), &cluster.a.disks[0]), expected, "{line}");
    }
    for arguments in [["events2", "--now"], ["events", "--now"]] {
        assert_eq!(without_temp_dir(&cluster.a.ok(&arguments), &cluster.a.disks[0]), expected);
    }
    let statistics = ok(&cluster.a, "drbdsetup events2 --now --statistics --timestamps");
    for (line, plain) in statistics.lines().zip(expected.lines()) {
        let kind = plain.split(' ').nth(1).expect("a kind");
        let (time, rest) = line.split_once(' ').expect("a time");
        assert!(time.len() == 32 && time.ends_with("+00:00"), "{line}");
        let counters = match kind {
            "resource" => " write-ordering:flush ",
            "connection" => " congested:no ap-in-flight:0 rs-in-flight:0",
            "device" => " al-suspended:no blocked:no",
            "peer-device" => " pending:0 unacked:0",
            _ => "",
        };
        assert!(rest.starts_with(&format!("exists {kind}")) && rest.contains(counters), "{line}");
    }
}

#[test]
fn events2_reports_state_changes() {
    let cluster = pair();
    let watcher = Watcher::new(&cluster, &cluster.a, "drbdsetup events2 data");
    let agent = Watcher::new(&cluster, &cluster.a, "drbdsetup events2 --full --poll");
    cluster.a.ok(&["secondary", RESOURCE]);
    watcher.wait_for("change resource name:data role:Secondary may_promote:yes promotion_score:10102");
    agent.wait_for(
        "change resource name:data role:Secondary suspended:no force-io-failures:no write-ordering:flush may_promote:yes \
         promotion_score:10102",
    );
    cluster.b.ok(&["disconnect", RESOURCE]);
    watcher.wait_for("change resource name:data may_promote:yes promotion_score:10101");
    watcher.wait_for("change connection name:data peer-node-id:1 conn-name:bravo connection:Connecting role:Unknown");
    let path = "path name:data peer-node-id:1 conn-name:bravo local:ipv4:10.77.0.1:7789 peer:ipv4:10.77.0.2:7789";
    watcher.wait_for(&format!("change {path} established:no"));
    cluster.b.ok(&["connect", RESOURCE]);
    watcher.wait_for(&format!("change {path} established:yes"));
    cluster.b.ok(&["primary", RESOURCE]);
    watcher.wait_for("change connection name:data peer-node-id:1 conn-name:bravo role:Primary");
    cluster.a.ok(&["down", RESOURCE]);
    watcher.wait_for("destroy resource name:data");
    cluster.a.up();
    until("the resource is reported again", SHORT, || {
        let text = watcher.text();
        let is_there = text.lines().any(|line| line.starts_with("create resource name:data role:Secondary "));
        if is_there { Ok(()) } else { Err(text) }
    });
}

/// Each node calls its own handlers, and reports the calls in its event stream.
#[test]
fn events2_reports_split_brain_handlers_on_both_nodes() {
    // A handler that is not configured is reported too.
    let handlers = vec!["split-brain \"exit 3\""];
    let cluster = Cluster::with_primary(Options { style: Style::Nine, handlers, ..Options::default() });
    let watchers = cluster.nodes().map(|node| Watcher::new(&cluster, node, "drbdsetup events2 data"));
    crate::split_brain::write_disconnected(&cluster, false);
    for (watcher, peer) in watchers.iter().zip(["peer-node-id:1 conn-name:bravo", "peer-node-id:0 conn-name:alpha"]) {
        for (handler, status) in [("initial-split-brain", 0), ("split-brain", 3 << 8)] {
            let helper = format!("helper name:data {peer} volume:0 minor:0 helper:{handler}");
            watcher.wait_for(&format!("call {helper}"));
            watcher.wait_for(&format!("response {helper} status:{status}"));
        }
    }
}

/// Like drbd-reactor, poll for counters. Only objects whose counters changed are reported.
#[test]
fn events2_poll_reports_changed_counters_on_request() {
    let cluster = pair();
    let mut watcher = Watcher::new(&cluster, &cluster.a, "drbdsetup events2 --full --poll");
    let changes = |watcher: &Watcher, of: &str| {
        watcher.text().lines().filter(|line| line.starts_with(&format!("change {of} "))).count()
    };
    let request =
        |watcher: &mut Watcher| watcher.input.as_mut().expect("it is piped").write_all(b"n\n").expect("it reads");
    request(&mut watcher);
    until(
        "all events are reported",
        SHORT,
        || if changes(&watcher, "path") == 1 { Ok(()) } else { Err(watcher.text()) },
    );
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.write(0, &[7; 4096]).expect("the write is done");
    drop(nbd);
    until("the write is counted", SHORT, || {
        request(&mut watcher);
        let text = watcher.text();
        let last = text.lines().rfind(|line| line.starts_with("change device ")).map(str::to_owned);
        if last.is_some_and(|line| line.contains(" written:4 ")) { Ok(()) } else { Err(text) }
    });
    assert_eq!(changes(&watcher, "path"), 1, "a path has no counters: {}", watcher.text());
}

/// Runs DRBD's own monitor, which uses the first `drbdsetup` in `PATH`.
#[test]
fn drbdmon_shows_the_pair() {
    let cluster = pair();
    let node = &cluster.a;
    drop(tool(node, "drbdsetup"));
    let path = format!("{}:{}", node.dir.display(), std::env::var("PATH").unwrap_or_default());
    let mut command = inside(&node.namespace, "script");
    command.args(["-qfc", &format!("stty rows 40 cols 120; exec {}", find("drbdmon").display()), "/dev/null"]);
    command.env("PATH", path).env("TERM", "xterm").env("SHIMAI_RUN_DIR", node.run_dir());
    let mut screen = Watcher::spawn(&mut command, cluster.scratch().join("screen"));
    let shows = |screen: &Watcher, args: &[&str]| {
        until(&format!("the screen shows {args:?}"), SHORT, || {
            let text = screen.text();
            if args.iter().all(|word| text.contains(word)) { Ok(()) } else { Err(text) }
        });
    };
    shows(&screen, &[RESOURCE, "Primary", "bravo", "Resources:"]);
    assert!(!screen.text().contains("degraded"), "the resource must not be degraded: {}", screen.text());
    cluster.b.ok(&["disconnect", RESOURCE]);
    shows(&screen, &["Connecting", "degraded"]);
    screen.input.as_mut().expect("it is piped").write_all(b"q").expect("it reads");
}

#[test]
fn drbdadm_and_drbdsetup_aliases_match_output_and_exit_codes() {
    let cluster = pair();
    let a = &cluster.a;
    let b = &cluster.b;
    assert_eq!(ok(a, "drbdadm role data"), "Primary/Secondary\n");
    assert_eq!(ok(a, "drbdsetup role data"), "Primary/Secondary\n");
    assert_eq!(ok(b, "drbdadm cstate data"), "Connected\n");
    assert_eq!(ok(b, "drbdsetup cstate data 0"), "Connected\n");
    assert_eq!(ok(b, "drbdsetup dstate 0"), "UpToDate/UpToDate\n");
    assert_eq!(ok(a, "drbdadm dstate all"), "UpToDate/UpToDate\n");
    assert_eq!(ok(a, "drbdsetup get-gi data 1 0"), ok(a, "drbdadm get-gi data"));
    assert!(ok(a, "drbdsetup show-gi 0").contains("UpToDate"));
    let status = ok(a, "drbdadm status");
    assert_eq!(status, ok(a, "drbdsetup status data --color=no"));
    assert_eq!(status.lines().next(), Some("data role:Primary"));
    let verbose = ok(a, "drbdsetup status data --verbose --statistics");
    assert!(verbose.contains("bravo node-id:1 connection:Connected"), "{verbose}");
    let json: serde_json::Value = serde_json::from_str(&ok(a, "drbdsetup status --json")).expect("JSON");
    assert_eq!(json[0]["connections"][0]["peer_devices"][0]["peer-disk-state"], "UpToDate");
    assert_eq!(ok(a, "drbdadm sh-dev data"), "/dev/drbd0\n");
    let shell = ok(a, "drbdsetup sh-status data");
    assert!(shell.contains("_cstate=Connected\n_role=Primary\n_peer=Secondary\n_disk=UpToDate\n"), "{shell}");
    assert_eq!(ok(a, "drbdadm sh-status"), shell);
    assert_eq!(ok(a, "drbdadm sh-ll-dev minor-0"), format!("{}\n", a.disks[0].display()));

    assert!(refused(b, "drbdadm primary data", 11).contains("State change failed: (-1)"));
    assert!(refused(a, "drbdsetup status nosuch", 10).contains("No such resource"));
    refused(a, "drbdadm status nosuch", 10);
    refused(a, "drbdadm role nosuch", 1);
    refused(a, "drbdadm secondary nosuch data", 1);
    assert_eq!(ok(a, "drbdadm role data"), "Secondary/Secondary\n", "one invalid target must not affect the others");
    refused(a, "drbdadm nosuch", 1);
    refused(a, "drbdadm -d up data", 1);
    let message = refused(a, "drbdsetup cstate data 5", 10);
    assert_eq!(message, "drbdsetup: data has no peer with node id 5; it has 1\n");
    refused(a, "drbdsetup attach 0 /dev/x /dev/x internal", 20);

    assert_eq!(ok(b, "drbdadm primary data"), "");
    ok(b, "drbdsetup secondary data");
    ok(a, "drbdadm down data");
    assert_eq!(ok(a, "drbdadm status"), "# No currently configured DRBD found.\n");
    assert_eq!(ok(a, "drbdadm role data"), "Unconfigured\n");
    assert_eq!(ok(a, "drbdsetup events2 --now"), "exists -\n");
    ok(a, "drbdadm -v up all");
    ok(a, "drbdadm wait-connect data");
    assert_eq!(ok(a, "drbdadm -d adjust all"), "");
}

/// Sets temporary options with the syntax of `drbdadm` and `drbdsetup`.
#[test]
fn temporary_options_last_until_the_next_adjust() {
    let cluster = pair();
    let node = &cluster.a;
    let differs = || ok(node, "drbdadm -d adjust data");
    for (set, revert, what) in [
        ("drbdadm disk-options --c-max-rate=4M data", "drbdadm disk-options data", "resync"),
        ("drbdadm peer-device-options --c-max-rate 4M data:bravo/0", "drbdadm peer-device-options data", "resync"),
        ("drbdsetup disk-options 0 --on-io-error=pass_on", "drbdadm adjust data", "disk"),
        ("drbdadm net-options --ping-int=3 data", "drbdadm adjust data", "net"),
        ("drbdadm net-options --protocol=A data", "drbdadm net-options data", "net"),
        ("drbdadm resource-options --on-no-data-accessible=suspend-io data", "drbdadm adjust data", "options"),
    ] {
        ok(node, set);
        assert_eq!(differs(), format!("adjust data    # {what}\n"), "{set}");
        ok(node, revert);
        assert_eq!(differs(), "", "{revert}");
    }
    refused(node, "drbdadm net-options --ping-int=3000 data", 1);
    assert_eq!(differs(), "");
}

/// Without a terminal there is no prompt, so a force that discards writes explains the loss and needs `--yes`.
#[test]
fn force_that_discards_writes_needs_yes_except_as_drbdadm() {
    let cluster = pair();
    let node = &cluster.b;
    node.ok(&["disconnect", RESOURCE]);
    node.ok(&["outdate", RESOURCE]);
    let message = node.refused(&["primary", "--force", RESOURCE], 1);
    assert!(message.contains("data/0: the data of bravo is Outdated: alpha continued without bravo"), "{message}");
    assert!(message.contains("has written since 20") && message.contains("primary --force --yes"), "{message}");
    assert_eq!(ok(node, "drbdadm role data:alpha"), "Secondary/Unknown\n");
    ok(node, "drbdadm primary --force data");
    node.ok(&["secondary", RESOURCE]);
    // The node now considers its own data current.
    node.ok(&["primary", "--force", RESOURCE]);
    node.ok(&["secondary", RESOURCE]);
    node.ok(&["outdate", RESOURCE]);
    node.ok(&["primary", "--force", "--yes", RESOURCE]);
}

/// At boot, the wait lasts as long as `wfc-timeout` and no longer.
#[test]
fn a_wait_ends_after_the_configured_time() {
    let cluster = pair();
    let node = &cluster.a;
    node.edit_config("resource data {", "resource data {\n    startup { wfc-timeout 1; }");
    ok(node, "drbdadm wait-con-int");
    cluster.b.ok(&["down", RESOURCE]);
    assert!(refused(node, "drbdadm wait-connect data", 5).contains("waiting for the connection"));
    assert!(refused(node, "drbdadm -- --wfc-timeout=2 wait-connect data", 5).contains("after 2 s"));
}

/// A Primary that crashed while disconnected is unlikely to find its peer, so `degr-wfc-timeout` applies.
#[test]
fn wait_connect_uses_degr_wfc_timeout_after_a_degraded_crash() {
    let mut cluster = pair();
    cluster.a.edit_config("resource data {", "resource data {\n    startup { wfc-timeout 60; degr-wfc-timeout 3; }");
    cluster.b.ok(&["down", RESOURCE]);
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.write(0, &[7; 4096]).expect("the node continues alone and records that on its disk");
    cluster.a.kill9();
    cluster.a.start();
    cluster.a.up();
    let node = &cluster.a;
    assert!(refused(node, "drbdadm wait-connect data", 5).contains("after 3 s"));
    assert!(refused(node, "drbdsetup wait-connect 0 --wfc-timeout=60 --degr-wfc-timeout=2", 5).contains("after 2 s"));

    // Make the node StandAlone, as after a split brain.
    node.ok(&["disconnect", RESOURCE]);
    assert!(refused(node, "drbdadm wait-connect data", 11).contains("is not trying to connect"));
    assert!(refused(node, "drbdadm wait-connect data --wait-after-sb", 5).contains("after 3 s"));
}
