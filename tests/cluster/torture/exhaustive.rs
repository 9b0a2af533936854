//! Runs every workload of three requests, and cuts the power of both nodes at each flush on either disk and at the end.
//!
//! `SHIMAI_TORTURE_STRIDE=N` runs only every Nth workload.

use crate::crash_rig::client::{Client, sectors};
use crate::crash_rig::disk::{Disk, Health};
use crate::crash_rig::env_number;
use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::wait::{SHORT, until};
use crate::harness::{Cluster, Format, Options};
use nix::sys::signal::Signal;

type Request = fn(&mut Client, &mut Nbd) -> Result<(), String>;

/// The requests that workloads are built from. The first three overlap and are not block-aligned.
const REQUESTS: [(&str, Request); 5] = [
    ("write", |client, nbd| client.write(nbd, &[(sectors(1, 0, 12), false)])),
    ("FUA", |client, nbd| client.write(nbd, &[(sectors(1, 6, 12), true)])),
    ("zeroes", |client, nbd| client.zero(nbd, sectors(1, 4, 16))),
    ("write elsewhere", |client, nbd| client.write(nbd, &[(sectors(2, 0, 8), false)])),
    ("flush", Client::flush),
];

struct PowerLossRig {
    disks: [Disk; 2],
    cluster: Cluster,
    client: Client,
    losses: u64,
    sectors_undone: u64,
}

impl PowerLossRig {
    /// Promotes alpha, verifies the data left by the last power loss, and returns the connection.
    fn open(&mut self) -> Nbd {
        self.cluster.assert_in_sync_and_identical();
        self.cluster.a.ok(&["primary", RESOURCE]);
        let mut nbd = Nbd::open(&self.cluster.a.nbd_socket(), RESOURCE).expect("it is Primary");
        self.client.read_all(&mut nbd).expect("nothing fails yet");
        nbd
    }

    /// Runs `workload` and cuts the power at the first flush after `flushes` flushes on disk `side`. Returns false if
    /// the workload finished first.
    fn interrupt(&mut self, workload: [Request; 3], side: usize, flushes: u32) -> bool {
        let mut nbd = self.open();
        let Self { disks, cluster, client, .. } = self;
        disks[side].set(Health::StallsAfter(flushes));
        let is_interrupted = std::thread::scope(|scope| {
            let work = scope.spawn(|| workload.iter().try_for_each(|request| request(client, &mut nbd)));
            let is_stalled = until("the disk stalls, or the workload ends", SHORT, || {
                let is_stalled = disks[side].health() == Health::Stalled;
                (is_stalled || work.is_finished()).then_some(is_stalled).ok_or("neither")
            });
            // Freeze both first, so that neither sees the other die.
            for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
                cluster.nodes().iter().for_each(|node| node.signal(signal));
            }
            self.sectors_undone += disks.iter().map(Disk::lose_power).sum::<u64>();
            let outcome = work.join().expect("no durability guarantee is violated");
            assert!(is_stalled || outcome.is_ok(), "{outcome:?}");
            is_stalled
        });
        self.losses += 1;
        client.legal.allow_unflushed_loss();
        cluster.nodes().iter().for_each(|node| client.check_disk(&node.disks[0]));
        cluster.a.kill9();
        cluster.b.kill9();
        cluster.start();
        cluster.up();
        is_interrupted
    }
}

#[test]
fn what_was_flushed_survives_a_loss_of_power_at_any_flush() {
    let cluster = Cluster::new(Options { disk_mib: 32, formats: Format::MIXED, ..Options::default() });
    let disks = [0, 1].map(|side: usize| Disk::over(&cluster.nodes()[side].disks[0], side as u64));
    let mut rig =
        PowerLossRig { disks, cluster: cluster.into_ready(), client: Client::default(), losses: 0, sectors_undone: 0 };
    let kinds = REQUESTS.len();
    let numbers = (0..kinds.pow(3)).step_by(env_number("SHIMAI_TORTURE_STRIDE", 41) as usize);
    for number in numbers.clone() {
        let workload = [0, 1, 2].map(|place| REQUESTS[number / kinds.pow(place) % kinds]);
        for side in 0..2 {
            let flushes = (0..).take_while(|flushes| rig.interrupt(workload.map(|it| it.1), side, *flushes)).count();
            println!("{:?}: disk {side} sees {flushes} flushes", workload.map(|it| it.0));
        }
    }
    rig.open();
    println!(
        "TOTAL {} workloads, {} losses of power, {} sectors undone",
        numbers.count(),
        rig.losses,
        rig.sectors_undone
    );
    assert!(rig.sectors_undone > 0, "no volatile cache lost a sector, so nothing was tested");
}
