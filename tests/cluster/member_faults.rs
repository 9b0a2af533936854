//! Faults of a member that stay: a distant link, and a state disk that hangs.

use crate::harness::network::inside;
use crate::harness::tools::{run, tool};
use crate::network::Network;
use crate::operations::BackgroundProcess;
use crate::volume_lab::{ALL_NAMES, VolumeLab};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

/// A relay in a node's link. Dropping it cuts the link.
pub(crate) struct DistantLink {
    _relay: BackgroundProcess,
}

impl DistantLink {
    /// Adds `round_trip` to all traffic of a node. The members need a few seconds to measure it.
    pub(crate) fn new(network: &Network, side: usize, round_trip: Duration) -> Self {
        let [near, far, bridge] = ["near", "far", "site"].map(|name| format!("{name}{side}"));
        // A busy machine must not add to the delay.
        let mut command = inside(&network.hub, "nice");
        command.args(["-n", "-15", "/usr/bin/python3", "-c", include_str!("../tools/delay_frames.py"), &near, &far]);
        command.arg((round_trip / 2).as_secs_f64().to_string()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut relay = BackgroundProcess(command.spawn().expect("nsenter is installed"));
        let ready = BufReader::new(relay.0.stdout.take().expect("it is a pipe")).lines().next();
        assert!(ready.is_some(), "the relay needs python3 and /dev/net/tun");
        for change in [
            format!("add {bridge} up type bridge"),
            format!("set {near} up master switch"),
            format!("set {far} up master {bridge}"),
            format!("set port{side} master {bridge}"),
        ] {
            run(tool("ip").args(["-n", &network.hub, "link"]).args(change.split(' ')));
        }
        Self { _relay: relay }
    }
}

/// A file system of its own under a node's cluster store. Declare it after the lab, so that it is thawed first.
pub(crate) struct StateDisk(PathBuf);

impl StateDisk {
    /// Restarts a node on an empty disk, so that it rejoins. Call this before the node has volumes.
    pub(crate) fn new(lab: &mut VolumeLab, side: usize) -> Self {
        let store = lab.nodes[side].dir.join("state/cluster");
        let image = lab.nodes[side].dir.join("state.img");
        lab.kill(side);
        fs::remove_file(store.join("log")).expect("the node is a member");
        run(tool("mkfs.ext4").args(["-q", "-d"]).arg(&store).arg(&image).arg("64M"));
        run(tool("mount").args(["-o", "loop"]).arg(image).arg(&store));
        run(tool("chmod").arg("700").arg(&store));
        let disk = Self(store);
        lab.start(side, None);
        let count = lab.nodes.len();
        lab.wait_for_output(side, "quorum status", &format!("{count} of {count}"));
        lab.wait_for_members();
        disk
    }

    /// Blocks all writes. An idle member writes nothing, so it notices only at the next entry of the cluster log.
    pub(crate) fn hang(&self) {
        run(tool("fsfreeze").arg("--freeze").arg(&self.0));
    }

    pub(crate) fn recover(&self) {
        run(tool("fsfreeze").arg("--unfreeze").arg(&self.0));
    }
}

impl Drop for StateDisk {
    fn drop(&mut self) {
        // The first command fails unless the disk still hangs.
        let _ = tool("fsfreeze").arg("--unfreeze").arg(&self.0).output();
        let _ = tool("umount").arg("--lazy").arg(&self.0).output();
    }
}

impl VolumeLab {
    /// Makes a node the leader, by making it the only voter for a moment.
    pub(crate) fn elect(&self, side: usize) {
        for votes in ["0", "auto"] {
            for other in (0..self.nodes.len()).filter(|other| *other != side) {
                self.ok(side, &format!("quorum votes {} {votes}", ALL_NAMES[other]));
            }
        }
    }
}
