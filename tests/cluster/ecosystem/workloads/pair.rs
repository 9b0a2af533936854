//! Two guests that replicate a volume and can power each other off, and the failure that a cluster file system must survive.

use super::super::doc_file;
use super::super::machine::PID_FILE;
use super::guest::{Guest, TIMEOUT, Template};
use super::writer::{Writer, has_records};
use super::{PAGE, RESOURCE, START_AS_ROOT, for_each_command};
use crate::ecosystem::testbed::{NAMES, Testbed};
use crate::harness::network::inside;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::ipmi::bmc;
use crate::operations::BackgroundProcess;
use nix::sys::signal::Signal;
use std::fs;
use std::time::Duration;

/// The mount point on both nodes.
const SHARED: &str = "/srv/shared";

/// The power switch behind a BMC; `$1` is the emulator's process id file. Power-on is only recorded, and the test boots the guest.
const CHASSIS: &str = r#"#!/bin/sh
case "$2 $3 $4" in
    "get power ") if [ -e "$1.off" ]; then echo power:0; else echo power:1; fi ;;
    "set power 0") [ -e "$1.fenced" ] || kill -KILL "$(cat "$1")"; touch "$1.off" "$1.fenced" ;;
    "set power 1") rm -f "$1.off" ;;
esac
"#;

pub(super) struct Pair<'a> {
    pub(super) nodes: Vec<Guest>,
    template: Template<'a>,
    _bmcs: [BackgroundProcess; 2],
}

impl<'a> Pair<'a> {
    /// Boots both nodes from the testbed's first machine. The resource gets the page's settings that start with
    /// `comment`. It is left up, Secondary and UpToDate on both nodes.
    pub(super) fn boot(testbed: &'a Testbed, modules: &'static [&'static str], comment: &str) -> Self {
        // alpha takes over this machine's address.
        testbed.network.unplug(0);
        let template = Template::new(testbed, 0, modules);
        let nodes: Vec<Guest> = (0..2).map(|side| boot_node(&template, side)).collect();
        let bmcs = [0, 1].map(|side| {
            let address = format!("192.0.2.{}", 11 + side);
            let dir = &nodes[side].dir;
            run(inside(&testbed.network.hub, "ip").args(["address", "add", &address, "dev", "switch"]));
            bmc(&testbed.network.hub, &address, dir, CHASSIS, dir.join(PID_FILE).display())
        });
        // A guest on a busy host can be silent for many seconds.
        let settings = doc_file(&PAGE, comment).replace("net {", "net { ping-timeout 300; ko-count 0;");
        let resource = RESOURCE.replace("data {", &format!("data {{\n{settings}"));
        for node in &nodes {
            node.write_file("/etc/shimai/bmc", "sesame");
            node.write_file("/etc/drbd.d/data.res", &resource);
            node.sh("shimai create-md data && shimai up data");
        }
        // Both disks are blank, so they need no initial sync.
        nodes[0].sh("shimai wait-connect data && shimai new-current-uuid --clear-bitmap data");
        let pair = Self { nodes, template, _bmcs: bmcs };
        pair.wait_in_sync();
        pair
    }

    pub(super) fn sh_on_both(&self, line: &str) {
        self.nodes.iter().for_each(|node| drop(node.sh(line)));
    }

    pub(super) fn run_block(&self, title: &str, index: usize) {
        for_each_command(title, index, |name, line| drop(self.nodes[usize::from(name == NAMES[1])].sh(line)));
    }

    pub(super) fn wait_in_sync(&self) {
        self.nodes.iter().for_each(|node| drop(node.wait("shimai dstate data | grep UpToDate/UpToDate")));
    }

    pub(super) fn wait_mounted(&self) {
        self.nodes.iter().for_each(|node| drop(node.wait(&format!("mountpoint {SHARED}"))));
    }

    /// Both nodes write, and then bravo hangs. alpha must power it off, log `replay_message` and continue.
    /// bravo then boots again, and `rejoin` must make it mount the file system. No acknowledged record may be lost.
    pub(super) fn fail_bravo(&mut self, replay_message: &str, rejoin: impl FnOnce(&Guest)) {
        let paths = [0, 1].map(|side| format!("{SHARED}/{}", NAMES[side]));
        // The configuration must survive the power cut.
        self.nodes[1].sh("sync -f /etc");
        let [survivor, victim] = [0, 1].map(|side| Writer::start(&self.nodes[side], "fsync", &paths[side]));
        self.nodes[0].sh(&has_records(&paths[1], victim.acknowledged()));
        self.nodes[1].sh(&has_records(&paths[0], survivor.acknowledged()));
        victim.wait_for_progress();

        let is_fenced = |node: &Guest| node.dir.join(format!("{PID_FILE}.fenced")).exists();
        assert!(!self.nodes.iter().any(is_fenced), "a healthy node was fenced");
        self.nodes[1].machine.signal(Signal::SIGSTOP);
        let before = survivor.acknowledged();
        until("bravo is fenced", TIMEOUT, || {
            crate::pause(Duration::from_millis(250));
            // One write may have been acknowledged by bravo, but not yet printed.
            let last = survivor.acknowledged();
            if is_fenced(&self.nodes[1]) {
                return Ok(());
            }
            assert!(last <= before + 1, "alpha wrote records {before} to {last} alone before bravo was fenced");
            Err("it is still powered on")
        });
        self.nodes[0].wait(&format!("dmesg | grep '{replay_message}'"));
        survivor.wait_for_progress();
        let of_victim = victim.acknowledged();
        self.nodes[0].sh(&has_records(&paths[1], of_victim));
        let of_survivor = survivor.stop(&self.nodes[0]);

        let dir = self.nodes.remove(1).dir;
        for ending in ["off", "fenced"] {
            let _ = fs::remove_file(dir.join(format!("{PID_FILE}.{ending}")));
        }
        self.nodes.push(boot_node(&self.template, 1));
        rejoin(&self.nodes[1]);
        self.wait_mounted();
        self.wait_in_sync();
        self.sh_on_both(&has_records(&paths[0], of_survivor));
        self.sh_on_both(&has_records(&paths[1], of_victim));
        self.sh_on_both("! dmesg | grep 'I/O error'");
    }

    /// Compares the data areas of the two backing disks. The file system must be unmounted.
    pub(super) fn assert_equal_disks(&self) {
        let bytes = self.nodes[0].sh("blockdev --getsize64 /dev/drbd0");
        run(tool("cmp").args(["--bytes", &bytes]).args(self.nodes.iter().map(|node| node.machine.disk(0))));
    }
}

fn boot_node(template: &Template, side: usize) -> Guest {
    let node = template.boot(NAMES[side], side + 1);
    node.sh("ip route add 192.0.2.0/24 dev eth0 && mkdir /dev/vg && ln -s /dev/vda /dev/vg/data");
    node.sh(START_AS_ROOT);
    node
}

/// Adapts a command to the simulated BMC, which does not list its ciphers.
pub(super) fn with_cipher(text: &str) -> String {
    text.replace("lanplus=1", "lanplus=1 cipher=3").replace("--lanplus", "--lanplus --cipher 3")
}
