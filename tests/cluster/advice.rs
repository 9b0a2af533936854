//! Whether the health tells the truth about a pair with a third vote, and whether the advised commands are safe.

use serde_json::Value;

use crate::faulty_pool::FaultyPool;
use crate::harness::nbd::Nbd;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{NAMES, VolumeLab, items};

/// The member without a copy.
const THIRD: usize = 2;

fn create_pair(lab: &VolumeLab, name: &str) {
    lab.ok(0, &format!("volume create {name} --size 4M --nodes alpha,bravo"));
    lab.wait_until_idle();
}

/// The number of members whose loss `data` would survive.
fn tolerated_losses(lab: &VolumeLab) -> usize {
    let forecasts = NAMES.map(|name| lab.ok(THIRD, &format!("simulate --fail {name}")));
    forecasts.iter().filter(|text| text.contains(" continues to serve") || text.contains(" takes over ")).count()
}

/// Runs each `shimai` command that the output of `source` advises. Writes must work after each, and the volume must
/// tolerate as many losses after the last as before the first. Returns the number of commands.
fn follow(lab: &VolumeLab, side: usize, source: &str) -> usize {
    let before = tolerated_losses(lab);
    let text = lab.ok(side, source);
    let lines = text.lines().filter(|line| line.starts_with(' ')).map(|line| line.trim().trim_start_matches("next: "));
    let lines: Vec<&str> = lines.filter(|line| line.starts_with("shimai ")).collect();
    for line in &lines {
        println!("{source} on {}: {line}", NAMES[side]);
        let (commands, note) = line.split_once("    ").unwrap_or((*line, ""));
        let side = NAMES.iter().position(|name| note.starts_with(&format!("(on {name}"))).unwrap_or(side);
        for command in commands.split(" && ") {
            if lab.node(side).shimai(&command.split(' ').skip(1).collect::<Vec<_>>()).exit != Some(0) {
                break;
            }
        }
        until(&format!("data is writable after `{line}`"), WAIT_TIMEOUT, || {
            let client = Nbd::open(&lab.socket(lab.primary("data"), "data"), "data");
            client.is_ok_and(|mut client| client.write(0, &[7; 4096]).is_ok()).then_some(()).ok_or("it is not")
        });
    }
    until(&format!("the advice of `{source}` has cost no redundancy"), WAIT_TIMEOUT, || {
        (tolerated_losses(lab) >= before).then_some(()).ok_or_else(|| lab.ok(THIRD, "status"))
    });
    lines.len()
}

#[test]
fn advice_of_lint_why_and_runbook_leaves_the_cluster_no_worse() {
    let mut lab = VolumeLab::new();
    create_pair(&lab, "data");
    assert!(!lab.ok(0, "runbook").contains("create-md"));
    assert!(follow(&lab, 0, "lint") > 0 && follow(&lab, 0, "runbook") > 0);
    for (fault, warning) in [
        ("node standby NODE", "it is in standby"),
        ("detach data", "has no disk"),
        ("disconnect data", "is down"),
        ("property set maintenance-mode=true", "maintenance mode"),
    ] {
        lab.wait_until_idle();
        let primary = lab.primary("data");
        lab.ok(1 - primary, &fault.replace("NODE", NAMES[1 - primary]));
        lab.wait_for_output(primary, "status", warning);
        for (side, source) in [(primary, "lint"), (primary, "runbook"), (primary, "why"), (1 - primary, "why")] {
            follow(&lab, side, source);
        }
        until(&format!("the advice has undone `{fault}`"), WAIT_TIMEOUT, || {
            (tolerated_losses(&lab) == NAMES.len()).then_some(()).ok_or_else(|| lab.ok(THIRD, "status"))
        });
    }
    lab.wait_until_idle();
    lab.kill(lab.primary("data"));
    lab.wait_for_members();
    for source in ["lint", "runbook", "why"] {
        assert!(follow(&lab, lab.primary("data"), source) > 0 || source == "why");
    }
}

fn assert_advises(lab: &VolumeLab, side: usize, line: &str, advice: &str) {
    let error = lab.refused(side, line);
    assert!(error.contains(&format!("next: shimai {advice}")), "{line}: {error}");
}

#[test]
fn refusals_advise_only_commands_that_are_accepted() {
    let lab = VolumeLab::new();
    create_pair(&lab, "data");
    lab.ok(0, "volume move data alpha");
    for (side, line) in [(1, "primary data --force --yes"), (0, "connect data --discard-my-data")] {
        assert_advises(&lab, side, line, "resource move data NODE --promoted");
    }
    for (line, refused_advice) in [
        ("wipe-md data", "--force"),
        ("stonith confirm bravo", "stonith fence"),
        ("stonith fence bravo", "stonith confirm"),
        ("node remove bravo", "cluster leave"),
    ] {
        let error = lab.refused(0, line);
        assert!(!error.contains(refused_advice), "{line}: {error}");
    }
    lab.ok(0, "volume set data checksums=off");
    lab.ok(0, "volume set data checksums=");
    assert!(lab.ok(0, "volume set data checksums=on").contains("nothing was changed"));

    assert_advises(&lab, 1, "down data", "node standby bravo");
    lab.ok(1, "node standby bravo --wait");
    assert_advises(&lab, 1, "connect data", "node unstandby bravo");
    assert_advises(&lab, 0, "adjust data --all-nodes", "why data");
}

#[test]
fn lost_node_is_one_cause_and_standby_of_the_last_copy_warns() {
    let mut lab = VolumeLab::new();
    ["data", "logs"].into_iter().for_each(|name| create_pair(&lab, name));
    assert!(lab.ok(0, "property unset stonith-enabled").contains("FENCE-NO-DEVICE"));
    for line in ["status", "top -1", "quorum explain"] {
        lab.wait_for_output(THIRD, line, "no device can fence");
    }
    lab.kill(1);
    lab.wait_for_output(0, "status", "UNCLEAN");
    lab.wait_for_output(0, "status", "no device can fence bravo");
    lab.ok(0, "property set stonith-enabled=false");
    until("bravo is the only cause", WAIT_TIMEOUT, || {
        // A lease can lapse on a busy machine, which counts as a failure.
        lab.node(0).shimai(&["resource", "cleanup"]);
        let json: Value = serde_json::from_str(&lab.ok(THIRD, "cluster status --json")).unwrap();
        let health = &json["health"];
        let top = lab.node(0).shimai(&["top", "-1"]).out;
        let is_grouped = items(&health["causes"]).count() == 1 && items(&health["warnings"]).count() > 4;
        let is_shown = top.contains("WARNINGS: 1\n") && top.contains("- data, logs: only alpha has");
        (is_grouped && is_shown).then_some(()).ok_or(format!("{health}\n{top}"))
    });
    for line in ["node standby alpha", "detach data", "shutdown"] {
        let on_terminal = format!("echo no | script -qec '{SHIMAI} {line}' /dev/null; [ $? = 1 ]");
        let text = run(tool("sh").args(["-c", &on_terminal]).env("SHIMAI_RUN_DIR", lab.node(0).run_dir()));
        assert!(text.contains("WARNING: this stops data") && text.contains("nothing was done"), "{line}: {text}");
    }
    let output = lab.ok(0, "node standby alpha");
    assert!(output.starts_with("WARNING: this stops data, logs: "), "{output}");
}

#[test]
fn every_member_reports_writes_that_hang() {
    let lab = VolumeLab::new();
    let pools = [0, 1].map(|side| FaultyPool::on(&lab, side));
    create_pair(&lab, "data");
    let mut client = lab.open(lab.primary("data"), "data");
    pools.iter().for_each(FaultyPool::hang);
    // The client may give up first; its request keeps waiting.
    let writer = std::thread::spawn(move || client.write(0, &[1; 4096]).and_then(|()| client.flush()).is_ok());
    for (side, line) in [(THIRD, "status"), (0, "top -1"), (1, "top -1")] {
        lab.wait_for_output(side, line, "have made no progress");
    }
    pools.iter().for_each(FaultyPool::recover);
    writer.join().unwrap();
    until("the warning has ended", WAIT_TIMEOUT, || {
        let text = lab.ok(THIRD, "status");
        if text.contains("have made no progress") { Err(text) } else { Ok(()) }
    });
}
