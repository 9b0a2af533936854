//! Tests the console in Chromium and `shimai top` in a terminal. A script in `tests/tools/page` drives each scenario by
//! printing one step per line.
//!
//! `SHIMAI_SCREENSHOTS=DIR` saves a screenshot of each page that a scenario inspects.

use super::http::{add_users, listen};
use super::testbed::poll_slowly;
use super::{Server, repo_path};
use crate::harness::clients::qemu_io;
use crate::harness::network::inside;
use crate::harness::node::SHIMAI;
use crate::harness::tools::{find, spawn, tool};
use crate::lab::Lab;
use crate::volume_file_systems::Machines;
use crate::volume_lab::VolumeLab;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

const LOOPBACK: &str = "http://localhost:9942/";

fn scenario(namespace: &str, script: &str, url: &str, scratch: &Path) -> Command {
    let mut command = inside(namespace, "node");
    command.arg(repo_path("tests/tools/page").join(script)).args([repo_path("target/page"), find("chromium")]);
    command.arg(url).env("TMPDIR", scratch).stdout(Stdio::piped());
    command
}

/// Runs a scenario to its end, and passes each step that it prints to `apply`.
fn run_steps(mut scenario: Command, mut apply: impl FnMut(&str)) {
    let mut browser = Server(scenario.spawn().unwrap());
    BufReader::new(browser.0.stdout.take().unwrap()).lines().for_each(|line| apply(&line.unwrap()));
    assert!(browser.0.wait().unwrap().success());
}

/// Writes `text` as both nodes' configuration and applies it on bravo, which sends the resync rate to its peer.
fn configure(lab: &Lab, text: &str) {
    lab.nodes[..2].iter().for_each(|node| std::fs::write(node.config(), text).expect("the directory is writable"));
    lab.run(1, "adjust data");
}

#[test]
fn the_page_and_the_terminal_follow_a_failover() {
    let mut lab = Lab::unstarted();
    listen(&mut lab.nodes[1]);
    add_users(&mut lab.nodes[1]);
    let mut lab = lab.started();
    lab.run(1, "resource create spare Dummy fake=hunter2 --disabled");
    let screen = lab.scratch().join("screen");
    let line = format!("stty cols 100 rows 40; exec {SHIMAI} top");
    let _top = Server(spawn(
        tool("script").args(["-qfc", &line, "/dev/null"]).env("SHIMAI_RUN_DIR", lab.nodes[1].run_dir()),
        &screen,
    ));
    let browser = scenario(&lab.network.hub, "follow.js", "http://10.77.0.2:9942/", lab.scratch());
    let mut writer = None;
    let quick = std::fs::read_to_string(lab.nodes[0].config()).unwrap();
    run_steps(browser, |step| match step {
        "lose alpha" => lab.kill(0),
        "write" => {
            qemu_io(&lab.nodes[1].nbd_uri(0), &["write 10M 3M", "write 20M 9M"]);
            writer = Some(lab.writer(1));
        }
        "bring alpha back, with a slow resync" => {
            writer.take().map(crate::writer::Writer::stop);
            configure(&lab, &quick.replace("resync-rate 400M", "resync-rate 80K"));
            lab.start(0);
        }
        "hold the resync" => {
            lab.run(1, "pause-sync data");
            configure(&lab, &quick);
        }
        "lose bravo" => lab.kill(1),
        step => panic!("unknown step: {step}"),
    });
    for texts in [
        "data: bravo Secondary ── Connected ── alpha Primary\x1b[K",
        "data: bravo Primary",
        "Node alpha is lost",
        "No answer",
    ] {
        poll_slowly(texts, || {
            std::fs::read_to_string(&screen)
                .is_ok_and(|it| it.contains(texts))
                .then_some(())
                .ok_or("top does not show the text".into())
        });
    }
}

#[test]
fn console_takes_schedules_and_restores_backups_of_a_mounted_volume() {
    let cluster = Machines::new();
    let dir = cluster.run_dir(2).parent().unwrap().to_owned();
    let location = dir.with_file_name("backups");
    std::fs::create_dir(&location).unwrap();
    let dir_text = dir.display();
    let location_text = location.display();
    cluster.sh(2, "shimai shutdown");
    cluster.wait(2, "! pgrep -r R,S,D -x shimaid");
    cluster.sh(
        2,
        &format!(
            "umask 077; echo operator otto:may-also-do-things >/run/users
            setsid shimaid --nbd-listen 0.0.0.0:10809 --http-listen 127.0.0.1:9942 --http-users /run/users --state-dir {dir_text}/state >>{dir_text}/shimaid.log 2>&1 &"
        ),
    );
    (0..3).for_each(|side| cluster.wait(side, "shimai status | grep 'Online: . alpha bravo charlie'"));
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data");
    cluster.sh(2, "shimai volume create logs --size 4M --nodes alpha,bravo");
    cluster.sh(cluster.mounted(), "echo first >/srv/data/file; sync /srv/data/file /srv/data");

    let mut browser = scenario(&cluster.network.namespaces[2], "backups.js", LOOPBACK, dir.parent().unwrap());
    browser.env("BACKUP_LOCATION", &location);
    run_steps(browser, |step| match step {
        "schedule the backups of another volume" => {
            cluster.sh(0, &format!("shimai schedule create logs backup --every 1d --to {location_text}"));
        }
        "change the file, and take a backup and a snapshot" => {
            let script =
                "echo second >/srv/data/file; shimai backup data LOCATION; shimai snapshot create data@changed";
            cluster.sh(cluster.mounted(), &script.replace("LOCATION", &location_text.to_string()));
        }
        step => panic!("unknown step: {step}"),
    });
    assert_eq!(cluster.sh(cluster.mounted(), "cat /srv/data/file"), "first\n");
    cluster.sh(0, "shimai volume set copy --mount /srv/copy");
    poll_slowly("the new volume has the file", || {
        let has_file = |side: &usize| cluster.try_sh(*side, "grep first /srv/copy/file").is_ok();
        (0..3).find(has_file).map(drop).ok_or("no node has it".into())
    });
}

#[test]
fn node_pages_evacuate_and_give_up_nodes_and_a_failover_is_one_entry() {
    let mut lab = VolumeLab::new();
    lab.kill_until_lost(2);
    lab.nodes[2].daemon_arguments.extend(["--http-listen", "127.0.0.1:9942"].map(String::from));
    add_users(&mut lab.nodes[2]);
    lab.start(2, None);
    lab.wait_for_members();
    for line in [
        "volume create data --size 4M --nodes alpha,bravo",
        "volume move data alpha",
        "volume create wide --size 4M --copies 3",
        "resource create spare Dummy",
        "constraint location spare prefers bravo",
    ] {
        lab.ok(0, line);
    }
    run_steps(scenario(&lab.nodes[2].namespace, "nodes.js", LOOPBACK, lab.scratch()), |step| match step {
        "delete wide" => drop(lab.ok(0, "volume delete wide --yes")),
        "lose alpha" => lab.kill(0),
        step => panic!("unknown step: {step}"),
    });
    lab.wait_for_output(2, "volume list", " ready ");
    assert!(!lab.ok(2, "volume list").contains("alpha"));
}
