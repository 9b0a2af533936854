//! Replication between members that have several networks.

use crate::doc_cluster::{commands, section};
use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, run_with_input};
use crate::network::address_in;
use crate::volume_lab::{ALL_NAMES, VolumeLab};

const GUIDE: &str = include_str!("../../docs/guide/networks.md");

impl VolumeLab {
    /// Checks that the link of a volume between two nodes is connected in network `net`, with TLS.
    pub(crate) fn check_path(&self, volume: &str, [side, other]: [usize; 2], net: usize) -> Result<(), String> {
        let peers = self.status(side, volume)?.peers;
        let path =
            peers.iter().find(|peer| peer.name == ALL_NAMES[other] && peer.is_connected()).and_then(|it| it.path);
        let ends =
            path.filter(|it| it.has_tls).map(|it| [it.this_host, it.remote_host].map(|end| end.ip().to_string()));
        if ends == Some([side, other].map(|it| address_in(net, it))) { Ok(()) } else { Err(format!("{peers:?}")) }
    }

    fn wait_for_path(&self, volume: &str, sides: [usize; 2], net: usize) {
        let what = format!("{volume} connects {sides:?} in network {net}");
        until(&what, WAIT_TIMEOUT, || self.check_path(volume, sides, net));
    }

    /// Creates a volume with copies on alpha and bravo, and serves it on charlie.
    pub(crate) fn create_with_diskless_primary(&self, volume: &str) {
        self.ok(0, &format!("volume create {volume} --size 16M --nodes alpha,bravo --multi-copy"));
        self.ok(0, &format!("volume add-copy {volume} charlie --diskless"));
        self.ok(0, &format!("resource move {volume}-clone charlie --promoted --wait"));
    }

    /// Removes that host again, because `wait_until_idle` expects a disk on every peer.
    pub(crate) fn remove_diskless_host(&self, volume: &str) {
        self.ok(0, &format!("resource move {volume}-clone alpha --promoted --wait"));
        self.ok(0, &format!("volume remove-copy {volume} charlie"));
    }
}

#[test]
fn links_leave_a_failed_network_and_return_to_a_late_address() {
    let mut lab = VolumeLab::with_networks(3, 2);
    lab.ok(0, "volume create pair --size 16M --nodes alpha,bravo");
    lab.create_with_diskless_primary("remote");
    let links = [("pair", [0, 1]), ("remote", [2, 0]), ("remote", [2, 1]), ("remote", [0, 1])];
    let writers = ["pair", "remote"].map(|volume| (volume, lab.writer(volume)));
    (0..3).for_each(|side| lab.network.cut_path(0, side));
    links.iter().for_each(|(volume, sides)| lab.wait_for_path(volume, *sides, 1));
    lab.wait_for_output(0, "status pair --verbose", &format!("peer:{}:", address_in(1, 1)));
    writers.iter().for_each(|(_, writer)| writer.wait_for(200, WAIT_TIMEOUT));
    let ledgers = writers.map(|(volume, writer)| (volume, writer.stop()));

    lab.kill(1);
    lab.start(1, None);
    lab.wait_for_members();
    links.iter().for_each(|(volume, sides)| lab.wait_for_path(volume, *sides, 1));
    lab.network.remove_address(0, 1);
    lab.ok(0, "node standby bravo --wait");
    lab.ok(0, "node unstandby bravo");
    links.iter().for_each(|(volume, sides)| lab.wait_for_path(volume, *sides, 1));
    lab.network.add_address(0, 1);
    lab.network.heal();
    links.iter().for_each(|(volume, sides)| lab.wait_for_path(volume, *sides, 0));
    lab.remove_diskless_host("remote");
    ledgers.iter().for_each(|(volume, ledger)| lab.check_ledger(volume, ledger));
}

/// Each network joins only two of the nodes, as a direct cable does.
#[test]
fn each_pair_of_three_copies_finds_its_own_network() {
    let lab = VolumeLab::with_networks(3, 3);
    lab.ok(0, "volume create data --size 16M --copies 3");
    let writer = lab.writer("data");
    (0..3).for_each(|side| lab.network.unplug_path(side, side));
    (0..3).for_each(|net| lab.wait_for_path("data", [(net + 1) % 3, (net + 2) % 3], net));
    writer.wait_for(200, WAIT_TIMEOUT);
    lab.check_writes("data", writer);
}

#[test]
fn preferred_network_is_used_unless_a_firewall_closes_it() {
    let lab = VolumeLab::unjoined_in(3, 2, None);
    lab.network.remove_address(1, 2);
    for line in commands(section(GUIDE, "Set up two networks")) {
        let line = line.replace("10.0.0.", "10.77.0.").replace("10.1.0.", "10.78.0.").replace("shimai ", "");
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["cluster", "token", "|", "ssh", node, ref join @ ..] => {
                let side = ALL_NAMES.iter().position(|name| *name == node).expect("the lab has that node");
                run_with_input(lab.node(side), join, &lab.ok(0, "cluster token"));
            }
            _ => drop(lab.ok(0, &line)),
        }
    }
    assert!(lab.refused(0, "node attribute bravo replication-network=wire1").contains("10.1.0.0/24"));
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo");
    lab.wait_for_path("data", [0, 1], 1);
    let writer = lab.writer("data");
    for side in 0..2 {
        lab.network.drop_at(side, &["-d", &address_in(1, side), "-p", "tcp", "--dport", "17000:17999"]);
    }
    lab.wait_for_path("data", [0, 1], 0);
    lab.check_writes("data", writer);

    lab.cut_replication(1);
    lab.ok(0, "disconnect data --force");
    lab.ok(0, "connect data");
    lab.wait_for_output(0, "why data", "if it runs there, check the network");
    assert!(!lab.node(0).shimai(&["why", "data"]).out.contains("shimai up"));
}

#[test]
fn network_that_drops_large_packets_is_left_and_reported() {
    let lab = VolumeLab::with_networks(3, 2);
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo");
    lab.wait_for_path("data", [0, 1], 0);
    let writer = lab.writer("data");
    for side in 0..2 {
        for end in ["--sport", "--dport"] {
            let rule = format!("-d {} -p tcp {end} 17000:17999 -m length --length 1401:65535", address_in(0, side));
            lab.network.drop_at(side, &rule.split(' ').collect::<Vec<_>>());
        }
    }
    lab.wait_for_path("data", [0, 1], 1);
    lab.check_writes("data", writer);
    lab.wait_for_output(2, "status", "drops large packets");
}
