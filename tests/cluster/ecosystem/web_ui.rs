//! Tests the console in Chromium and `shimai top` in a terminal. `tests/tools/page/follow.js` drives the scenario by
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
use std::io::{BufRead, BufReader};
use std::process::Stdio;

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
    let (screen, line) = (lab.scratch().join("screen"), format!("stty cols 100 rows 40; exec {SHIMAI} top"));
    let _top = Server(spawn(
        tool("script").args(["-qfc", &line, "/dev/null"]).env("SHIMAI_RUN_DIR", lab.nodes[1].run_dir()),
        &screen,
    ));
    let mut command = inside(&lab.network.hub, "node");
    command
        .arg(repo_path("tests/tools/page/follow.js"))
        .args([repo_path("target/page"), find("chromium")])
        .arg("http://10.77.0.2:9942/");
    let mut browser = Server(command.env("TMPDIR", lab.scratch()).stdout(Stdio::piped()).spawn().unwrap());
    let mut writer = None;
    let quick = std::fs::read_to_string(lab.nodes[0].config()).unwrap();
    for line in BufReader::new(browser.0.stdout.take().unwrap()).lines() {
        match line.unwrap().as_str() {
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
        }
    }
    assert!(browser.0.wait().unwrap().success());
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
