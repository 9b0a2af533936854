//! What an operator is told about a multi-copy resource, and the commands that are refused because they would mislead.

use crate::copy_lab::{CopyLab, Host, THREE_COPIES};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::VolumeLab;
use shimai::model::state::DiskState;
use std::fs;

#[test]
fn new_resource_asks_for_a_force_and_then_reports_each_link() {
    let mut lab = CopyLab::unstarted(&[Host::Copy, Host::Copy, Host::Diskless], "");
    lab.sides().for_each(|side| lab.start(side));
    lab.form_cluster();
    lab.run(0, "resource create data volume promotable");
    lab.wait_for_output(0, "why data", "connect only after its first primary --force");
    let why = lab.run(0, "why data");
    assert!(!why.contains("does not answer") && !why.contains("the other node"), "{why}");

    lab.run(0, "primary --force data");
    lab.wait_for_output(0, "status", "Health: OK");
    for (one, other) in [("alpha", "bravo"), ("alpha", "charlie"), ("bravo", "charlie")] {
        until(&format!("the timeline has the link of {one} and {other}"), WAIT_TIMEOUT, || {
            let timeline = lab.run(0, "timeline -1");
            let is_link = |line: &str| line.contains("connected between") && line.contains(one) && line.contains(other);
            if timeline.lines().any(is_link) { Ok(()) } else { Err(timeline) }
        });
    }
    lab.assert_refused(0, "disconnect data:bravo", "cannot act on bravo alone");
    lab.assert_refused(1, "invalidate-remote --yes data", "on the node whose copy is to be discarded");
    lab.assert_refused(2, &format!("backup data {}", lab.scratch().display()), "run the backup on a node that");
    lab.assert_refused(0, "volume remove-copy data charlie", "next: shimai volume adopt data");
    assert!(lab.run(0, "node evacuate charlie").contains("WARNING: charlie is still a host of data"));
}

#[test]
fn force_on_an_asynchronous_copy_during_its_resync_says_that_it_is_inconsistent() {
    let lab = CopyLab::unstarted(&[Host::Copy, Host::Copy, Host::Remote], "").started();
    lab.assert_refused(2, "primary --force data", "the asynchronous copy on charlie is at most");
    lab.run(2, "pause-sync data");
    lab.run(2, "invalidate data");
    until("the disk is Inconsistent", WAIT_TIMEOUT, || match lab.nodes[2].status().volumes[0].disk {
        DiskState::Inconsistent => Ok(()),
        disk => Err(disk.name()),
    });
    lab.assert_refused(2, "primary --force data", "the copy on charlie is Inconsistent");
}

#[test]
fn refused_force_with_a_file_for_two_hosts_keeps_the_record_of_three() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, "").started();
    lab.run(0, "resource meta data-clone target-role=Unpromoted");
    lab.wait_for_output(1, "status", "granted to nobody");
    lab.kill(0);
    let text = fs::read_to_string(lab.nodes[0].config()).unwrap();
    let pair: Vec<&str> = text.lines().filter(|line| !line.contains("charlie")).collect();
    fs::write(lab.nodes[0].config(), pair.join("\n")).unwrap();
    lab.start(0);
    lab.wait_for_output(0, "why data", "but the cluster has recorded a copy set");
    lab.assert_refused(0, "primary --force --yes data/9", "volume 9");
    assert!(lab.run(0, "status").contains("copies on [ alpha bravo charlie ]"));
}

#[test]
fn pending_change_of_site_is_shown_and_can_be_cancelled() {
    let lab = VolumeLab::with_nodes(4);
    assert!(lab.refused(0, "volume create data --size 2M --copies 3 quorum=4").contains("need 4 synchronous copies"));
    lab.ok(0, "volume create data --size 2M --nodes alpha,bravo resync-rate=50M");
    lab.wait_for_output(3, "pause-sync data", "run the command on one of these nodes: alpha, bravo");
    lab.ok(0, "volume add-copy data charlie --async");
    assert!(lab.refused(0, "volume set data quorum=3").contains("need 3 synchronous copies"));
    assert!(lab.refused(0, "resource move data charlie --promoted").contains("shimai volume move-site data charlie"));
    assert!(lab.ok(0, "volume set data rebuild-after=1h").contains("has no effect"));

    lab.ok(2, "disconnect data");
    until("the change is saved", WAIT_TIMEOUT, || {
        lab.refused(0, "--timeout 1 volume move-site data charlie");
        let volume = lab.volume("data").expect("the volume exists");
        let is_shown = volume["state"] == "changing-site" && volume["copies"][2]["is-asynchronous"] == true;
        if is_shown { Ok(()) } else { Err(volume) }
    });
    lab.wait_for_output(0, "why data", "(only to cancel the change)");
    lab.ok(0, "volume move-site data alpha");
    lab.ok(2, "connect data");
    lab.wait_for_output(0, "why data", "data: all is well");
}
