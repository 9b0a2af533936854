//! `--dry-run` changes nothing, and prints the effects or the refusal of the real command.

use serde_json::{Value, json};
use shimai::api::membership::RemoveNode;
use shimai::api::{Client, Membership, Reply, Request, build};

use crate::volume_lab::{NAMES, VolumeLab};

const ACCEPTED: &str = "the command would be accepted\nno resource would stop, start or move";
const UNCHANGED: &str = "would change nothing";
const DB_MOVES: &str = "db: Started on alpha -> Started on bravo\n";
const DB_STOPS: &str = "db: Started on alpha -> Stopped\n";
const DB_PAUSES: &str = "db: Started on alpha -> Stopped during the operation";

/// Each command with a part of its output. `DIR` is a directory that must stay absent.
const ACCEPTED_COMMANDS: &[(&str, &str)] = &[
    ("pool create second --dir DIR --nodes alpha", ACCEPTED),
    ("volume create new --size 16M", "new: Stopped -> Started"),
    ("volume create data --size 16M --if-not-exists", UNCHANGED),
    ("volume clone data@first copy", "copy: Stopped -> Started"),
    ("volume set data --label team=a --key once", ACCEPTED),
    ("volume grow data --size 32M --no-wait", ACCEPTED),
    ("volume move data bravo", DB_MOVES),
    ("volume export spare --client guest --credentials DIR", ACCEPTED),
    ("volume add-copy data charlie", "would be accepted\n"),
    ("volume replace-copy data alpha charlie", DB_MOVES),
    ("volume replace-disk data bravo", "-> Promoted on alpha during the operation"),
    // The nodes restart their replicas under the running services.
    ("volume convert spare --two-copy", ACCEPTED),
    ("volume delete spare", "-> Stopped\n"),
    ("volume delete gone --if-exists", UNCHANGED),
    ("snapshot create data second", ACCEPTED),
    ("snapshot delete data first", ACCEPTED),
    ("snapshot rollback data first --force", DB_PAUSES),
    ("schedule create data snapshot --every 1h --keep 2", ACCEPTED),
    ("schedule create data backup --every 1h --to DIR", "does not try to write"),
    ("node evacuate alpha", DB_MOVES),
    ("node state alpha leaving", DB_MOVES),
    ("node state charlie attach-only", ACCEPTED),
    ("node standby", DB_MOVES),
    ("cluster leave charlie", ACCEPTED),
    ("cluster leave alpha --force", DB_MOVES),
    ("cluster leave gone --if-exists", "not a member"),
    ("cluster stop --all", DB_STOPS),
    ("cluster start --all", UNCHANGED),
    ("quorum votes alpha 2", ACCEPTED),
    ("quorum voters 3", ACCEPTED),
    ("cluster timeouts long", ACCEPTED),
    ("cluster timeouts default", UNCHANGED),
    ("resource cleanup", ACCEPTED),
    ("resource refresh db", ACCEPTED),
    ("resource failcount reset db", ACCEPTED),
    ("resource restart db", DB_PAUSES),
    ("resource disable db --wait", DB_STOPS),
    ("resource delete db --if-exists", DB_STOPS),
    ("configure delete db", DB_STOPS),
];

const REFUSED_COMMANDS: &[&str] = &[
    "pool delete default",
    "volume create data --size 16M",
    "volume grow data --size 8M",
    "volume move data charlie",
    "volume import data",
    "volume delete data --yes",
    "snapshot rollback data missing --yes",
    "schedule delete data verify",
    "operation cancel 0000000000000001",
    "node state bravo gone",
    "cluster leave alpha",
    "cluster leave gone",
    "quorum votes gone 2",
    "resource move db charlie",
    "stonith fence bravo",
    "stonith confirm bravo",
];

/// Everything that one of the commands could change.
fn observe(lab: &VolumeLab) -> Vec<String> {
    let queries =
        ["config history", "operation list", "schedule list", "quorum status", "node list", "cluster timeouts"];
    let mut seen = Vec::from_iter(queries.map(|query| lab.ok(0, query)));
    // The measured space is no part of the state.
    let volumes = format!("{:#}", lab.view(0).expect("the daemon runs")["volumes"]);
    seen.extend(
        volumes.lines().filter(|line| !line.contains("used\":")).map(|line| line.trim_end_matches(',').to_owned()),
    );
    seen.extend((0..NAMES.len()).flat_map(|side| lab.pool_files(side)));
    seen
}

#[test]
fn dry_run_changes_nothing_and_prints_the_effects_or_the_refusal() {
    let lab = VolumeLab::new();
    let running = lab.scratch().join("running").display().to_string();
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo");
    lab.ok(0, "volume create spare --size 16M --nodes alpha,bravo --multi-copy");
    lab.ok(0, "volume move data alpha");
    // Each node has its own network namespace.
    let file = format!("{running}-$(stat -Lc %i /proc/self/ns/net)");
    let agent = [format!("start=touch {file}"), format!("stop=rm -f {file}"), format!("monitor=test -e {file}")];
    let mut create = vec!["resource", "create", "db", "exec", "--with", "data", "--disabled", "--wait"];
    create.extend(agent.iter().map(String::as_str));
    lab.node(0).ok(&create);
    lab.ok(0, "resource enable db --wait");
    lab.ok(0, "snapshot create data first");
    lab.wait_until_idle();
    let before = observe(&lab);
    let run = |line: &str| lab.node(0).shimai(&Vec::from_iter(line.split(' ')));

    let directory = lab.scratch().join("absent");
    let mut wrong = Vec::new();
    for (line, expected) in ACCEPTED_COMMANDS {
        let result = run(&format!("{} --dry-run", line.replace("DIR", &directory.to_string_lossy())));
        if result.exit != Some(0) || !result.out.contains(expected) || directory.exists() {
            wrong.push(format!("{line}: {result:?}"));
        }
    }
    for line in REFUSED_COMMANDS {
        let dry = run(&format!("{line} --dry-run"));
        let real = run(line);
        if dry.exit == Some(0) || (dry.exit, &dry.err) != (real.exit, &real.err) {
            wrong.push(format!("{line}: {dry:?}, but {real:?}"));
        }
    }
    for line in ["cluster token", "cluster destroy --confirm lab --force", "cluster readdress alpha=127.0.0.1"] {
        assert!(lab.refused(0, &format!("{line} --dry-run")).contains("has no --dry-run"), "{line}");
    }
    for misspelled in ["--dryrun", "--dry-run=true"] {
        lab.refused(0, &format!("resource disable db {misspelled}"));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    let moved =
        json!({ "resource": "db", "before": "Started on alpha", "after": "Started on bravo", "is-temporary": false });
    for line in ["volume move data bravo", "node standby alpha", "cluster leave alpha --force"] {
        let reply: Value = serde_json::from_str(&run(&format!("{line} --dry-run --json")).out).expect("it is JSON");
        let has_effect = reply["effects"].as_array().is_some_and(|effects| effects.contains(&moved));
        assert!(reply["dry-run"] == true && reply["changed"] == true && has_effect, "{line}: {reply}");
    }
    assert_eq!(lost_with_alpha(&lab, &[]), [""; 0]);
    assert_eq!(lost_with_alpha(&lab, &["bravo"]), ["data@", "data@first", "spare@"]);
    assert_eq!(observe(&lab), before);
    let keyed = lab.ok(0, "volume set data --label team=b --key once");
    assert!(keyed.contains("labels"), "the dry run has used up its key: {keyed}");
}

/// Asks as the CSI driver does.
fn lost_with_alpha(lab: &VolumeLab, absent: &[&str]) -> Vec<String> {
    let absent = absent.iter().map(|it| (*it).to_owned()).collect();
    let removal = build!(RemoveNode { node: "alpha".into(), force: true, dry_run: true, absent });
    let client = Client::connect(&lab.node(0).run_dir().join("control.sock")).expect("the daemon runs");
    let reply = client.call(Request::Membership(Membership::Remove(removal)), &mut drop);
    let Ok(Reply::Change(change)) = reply else { panic!("{reply:?}") };
    change.lost.into_iter().map(|it| format!("{}@{}", it.volume, it.snapshot.unwrap_or_default())).collect()
}
