//! A Secondary's disk or a replication link hangs or is slow, with default options.

use crate::faulty_pool::FaultyPool;
use crate::harness::disks::read_at;
use crate::harness::load::{BLOCK, Ledger};
use crate::harness::nbd::Nbd;
use crate::harness::network::{address, inside};
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{ALL_NAMES, VolumeLab};
use crate::writer::{Connector, Writer};
use shimai::model::copies::CopyFault;
use std::time::Duration;

/// The replication ports of created volumes, as iptables takes them.
const PORTS: &str = "17000:17999";

/// How a faulty pool can show. A slow one may serve its whole queue before it completes a request.
const OF_DISK: [CopyFault; 2] = [CopyFault::DiskHung, CopyFault::DiskSlow];

impl VolumeLab {
    /// Starts a client that writes to a volume on whichever node serves it, and waits for its first writes.
    pub(crate) fn writer(&self, volume: &str) -> Writer {
        let connector = |side| -> Connector {
            let socket = self.socket(side, volume);
            let export = volume.to_owned();
            Box::new(move || Nbd::open(&socket, &export))
        };
        let writer = Writer::start((0..self.nodes.len()).map(connector).collect(), 1);
        writer.wait_for(200, WAIT_TIMEOUT);
        writer
    }

    /// Stops the writer, waits for all copies, and asserts that each has every acknowledged write.
    pub(crate) fn check_writes(&self, volume: &str, writer: Writer) {
        self.check_ledger(volume, &writer.stop());
    }

    /// Like `check_writes`, for a writer that has stopped.
    pub(crate) fn check_ledger(&self, volume: &str, ledger: &Ledger) {
        self.wait_until_idle();
        let copy = self.copies(volume).remove(0);
        ledger.check("every copy", |block| read_at(&copy, block * BLOCK, BLOCK as usize));
        self.assert_copies_equal(volume);
    }

    /// Drops all replication packets that arrive at a node, until `Network::heal`.
    pub(crate) fn cut_replication(&self, side: usize) {
        for end in ["--sport", "--dport"] {
            self.network.drop_at(side, &["-p", "tcp", end, PORTS]);
        }
    }

    /// Like `cut_replication`, for packets of more than 1400 bytes, as with a wrong MTU.
    pub(crate) fn drop_large_packets(&self, side: usize) {
        for end in ["--sport", "--dport"] {
            self.network.drop_at(side, &["-p", "tcp", end, PORTS, "-m", "length", "--length", "1401:65535"]);
        }
    }
}

/// Injects a fault into a Secondary. The Primary must name one of `causes`, continue, and take the copy back after the repair.
fn copy_is_left_behind_and_returns(nodes: &str, causes: &[CopyFault], inject: impl Fn(&VolumeLab, &FaultyPool, usize)) {
    let lab = VolumeLab::new();
    let pools = [0, 1].map(|side| FaultyPool::on(&lab, side));
    lab.ok(0, &format!("volume create data --size 16M --nodes {nodes}"));
    let writer = lab.writer("data");
    let primary = lab.primary("data");
    let faulty = usize::from(primary == 0);
    inject(&lab, &pools[faulty], faulty);
    let name = ALL_NAMES[faulty];
    until("the Primary leaves the copy behind", WAIT_TIMEOUT, || {
        let log = std::fs::read_to_string(lab.node(primary).log()).unwrap_or_default();
        let is_logged = |cause: &CopyFault| log.contains(&format!("connection to {name}: {}", cause.text()));
        causes.iter().any(is_logged).then_some(()).ok_or("its log names none of the causes")
    });
    if let [cause] = causes {
        lab.wait_for_output(primary, "why data", &format!("is left behind: {}", cause.text()));
        lab.wait_for_output(2, "timeline -1", &format!("copy of data on {name} left behind: {}", cause.text()));
    }
    writer.wait_for(500, WAIT_TIMEOUT);
    pools[faulty].recover();
    lab.network.heal();
    lab.check_writes("data", writer);
}

#[test]
fn three_copies_continue_without_a_hung_secondary() {
    copy_is_left_behind_and_returns("alpha,bravo,charlie", &[CopyFault::DiskHung], |_, pool, _| pool.hang());
}

#[test]
fn pair_continues_without_a_slow_secondary() {
    let delay = Duration::from_millis(300);
    copy_is_left_behind_and_returns("alpha,bravo", &OF_DISK, |_, pool, _| pool.delay(delay));
}

#[test]
fn pair_continues_without_a_link_that_drops_large_packets() {
    copy_is_left_behind_and_returns("alpha,bravo", &[CopyFault::LinkStalled], |lab, _, side| {
        lab.drop_large_packets(side)
    });
}

#[test]
fn primary_that_is_cut_off_from_its_copies_hands_over() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --copies 3");
    let writer = lab.writer("data");
    let primary = lab.primary("data");
    lab.cut_replication(primary);
    lab.wait_for_output(primary, "role data", "Secondary");
    writer.wait_for(500, WAIT_TIMEOUT);
    lab.network.heal();
    lab.check_writes("data", writer);
}

#[test]
fn primary_that_replies_but_cannot_connect_to_the_leader_fails_over() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo");
    lab.elect(2);
    let writer = lab.writer("data");
    let primary = lab.primary("data");
    for side in [1 - primary, 2] {
        lab.network.drop_at(side, &["-s", &address(primary), "-p", "tcp", "--dport", "7780"]);
    }
    lab.wait_for_output(2, "status", &format!("granted to {}", ALL_NAMES[1 - primary]));
    writer.wait_for(50, WAIT_TIMEOUT);
    lab.network.heal();
    lab.check_writes("data", writer);
}

#[test]
fn members_reconnect_and_commit_on_a_network_that_drops_large_packets() {
    let mut lab = VolumeLab::new();
    for side in 0..3 {
        // Without this, the filter would see many segments as one packet.
        run(inside(&lab.node(side).namespace, "ip").args(["link", "set", "group", "default", "gso_max_segs", "1"]));
        lab.network.drop_at(side, &["-m", "length", "--length", "1281:65535"]);
    }
    lab.kill(1);
    lab.start(1, None);
    lab.wait_for_members();
    lab.wait_for_output(1, "node attribute bravo rack=1", "updated");
}

#[test]
fn primary_that_accepts_no_connection_but_reaches_the_leader_fails_over() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 16M --nodes alpha,bravo");
    lab.elect(2);
    let writer = lab.writer("data");
    let primary = lab.primary("data");
    lab.network.drop_at(primary, &["-p", "tcp", "--dport", "7780"]);
    // Without its replication link, the Primary also proposes to continue alone.
    lab.network.drop_at(primary, &["-s", &address(1 - primary)]);
    lab.wait_for_output(2, "status", &format!("granted to {}", ALL_NAMES[1 - primary]));
    writer.wait_for(50, WAIT_TIMEOUT);
    lab.network.heal();
    lab.check_writes("data", writer);
}
