//! Measures how long each fault delays the writes to a volume with default options: `cargo xtask bench stalls`.
//!
//! A time runs from the fault to the end of the last pause. Times are printed and not asserted, because they depend on
//! the machine's load. `SHIMAI_STALL_FAULT` chooses the rows that contain its text.

use crate::faulty_pool::FaultyPool;
use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, spawn_with_input};
use crate::member_faults::{DistantLink, StateDisk};
use crate::operations::BackgroundProcess;
use crate::pause;
use crate::volume_lab::{ALL_NAMES, VolumeLab};
use crate::writer::Writer;
use shimai::model::state::DiskState;
use std::time::{Duration, Instant};

/// A longer time between two acknowledgements counts as a pause.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// A measurement ends after this long without a pause.
const STEADY: Duration = Duration::from_secs(4);

/// The leader, unless a fault needs another one.
const SECONDARY: usize = 0;
const PRIMARY: usize = 1;

/// The fault that has a table of its own.
const NETWORK_LOSS: &str = "One of two networks fails";

/// Injects a fault into a volume with this many copies, and returns the time until writes continue.
type Measurement = fn(usize) -> Duration;

/// The fault and its measurement.
const FAULTS: &[(&str, Measurement)] = &[
    ("The Primary's disk hangs", |copies| disk_fault(copies, PRIMARY, FaultyPool::hang)),
    ("A Secondary's disk hangs", |copies| disk_fault(copies, SECONDARY, FaultyPool::hang)),
    ("A Secondary's link drops large packets", |copies| fault(copies, |lab| lab.drop_large_packets(SECONDARY))),
    ("The Primary's disk takes 0.5 s per request", |copies| disk_fault(copies, PRIMARY, slow_down)),
    ("A Secondary's disk takes 0.5 s per request", |copies| disk_fault(copies, SECONDARY, slow_down)),
    ("One replication link is cut", |copies| fault(copies, |lab| lab.cut_replication(SECONDARY))),
    ("The Primary loses all replication links", |copies| fault(copies, |lab| lab.cut_replication(PRIMARY))),
    ("The state disk of a Primary and leader hangs", state_disk_hangs),
    ("No quorum for 5 s; the client gets no error", quorum_is_lost),
    ("The Primary dies; a needed voter is 55 ms away", |copies| distant_voter(copies, 55)),
    ("The Primary dies; a needed voter is 250 ms away", |copies| distant_voter(copies, 250)),
    ("The Primary dies during `volume grow`", power_loss_during_growth),
    ("The Primary loses power", |copies| fault(copies, cut_power)),
    ("The Primary and leader loses power", leader_loses_power),
];

/// Creates the volume, serves it on [`PRIMARY`], and starts the client.
fn serve(lab: &VolumeLab, copies: usize) -> Writer {
    lab.ok(0, &format!("volume create data --size 64M --nodes {}", ALL_NAMES[..copies].join(",")));
    lab.wait_until_idle();
    lab.ok(0, &format!("resource move data-clone {} --promoted --wait", ALL_NAMES[PRIMARY]));
    lab.ok(0, "resource clear data-clone");
    lab.wait_until_idle();
    let writer = lab.writer("data");
    writer.wait_for(2000, WAIT_TIMEOUT);
    writer
}

/// Returns the time from the start of `inject` to the end of the last pause.
fn stall(writer: &Writer, inject: impl FnOnce() + Send) -> Duration {
    std::thread::scope(|scope| {
        let started = Instant::now();
        scope.spawn(inject);
        let mut count = writer.acknowledged();
        let mut last_write = started;
        let mut resumed = started;
        while last_write - resumed < STEADY {
            assert!(started.elapsed() < WAIT_TIMEOUT, "the writes still pause after {WAIT_TIMEOUT:?}");
            pause(Duration::from_millis(5));
            if writer.acknowledged() > count {
                let now = Instant::now();
                if now - last_write > PAUSE_MIN {
                    resumed = now;
                }
                (count, last_write) = (writer.acknowledged(), now);
            }
        }
        resumed - started
    })
}

fn cut_power(lab: &mut VolumeLab) {
    lab.network.unplug(PRIMARY);
    lab.kill(PRIMARY);
}

fn slow_down(pool: &FaultyPool) {
    pool.delay(Duration::from_millis(500));
}

fn fault(copies: usize, inject: fn(&mut VolumeLab)) -> Duration {
    let mut lab = VolumeLab::new();
    stall(&serve(&lab, copies), || inject(&mut lab))
}

fn leader_loses_power(copies: usize) -> Duration {
    let mut lab = VolumeLab::new();
    lab.elect(PRIMARY);
    stall(&serve(&lab, copies), || cut_power(&mut lab))
}

fn disk_fault(copies: usize, side: usize, inject: fn(&FaultyPool)) -> Duration {
    let lab = VolumeLab::new();
    let pool = FaultyPool::on(&lab, side);
    let writer = serve(&lab, copies);
    inject(&pool);
    stall(&writer, || ())
}

fn state_disk_hangs(copies: usize) -> Duration {
    let mut lab = VolumeLab::new();
    let disk = StateDisk::new(&mut lab, PRIMARY);
    lab.elect(PRIMARY);
    stall(&serve(&lab, copies), || {
        disk.hang();
        // An idle member does not use the disk.
        lab.node(SECONDARY).shimai(&["--timeout", "1", "node", "attribute", ALL_NAMES[SECONDARY], "rack=1"]);
    })
}

fn quorum_is_lost(copies: usize) -> Duration {
    let lab = VolumeLab::new();
    let writer = serve(&lab, copies);
    let time = stall(&writer, || {
        (0..lab.nodes.len()).for_each(|side| lab.network.drop_at(side, &[]));
        pause(Duration::from_secs(5));
        lab.network.heal();
    });
    assert_eq!(writer.sessions(), 1, "the client got an error");
    time
}

/// The voters are the Primary, which leads, a Secondary, and a distant node without a copy.
fn distant_voter(copies: usize, round_trip_ms: u64) -> Duration {
    let mut lab = VolumeLab::with_nodes(copies + 1);
    lab.elect(PRIMARY);
    for name in &ALL_NAMES[2..copies] {
        lab.ok(PRIMARY, &format!("quorum votes {name} 0"));
    }
    let writer = serve(&lab, copies);
    let _link = DistantLink::new(&lab.network, copies, Duration::from_millis(round_trip_ms));
    lab.wait_for_output(SECONDARY, "quorum status", &format!("{} has a round trip of", ALL_NAMES[copies]));
    stall(&writer, || cut_power(&mut lab))
}

/// The power fails as soon as the Primary has the new size.
fn power_loss_during_growth(copies: usize) -> Duration {
    let mut lab = VolumeLab::new();
    let writer = serve(&lab, copies);
    let grow = ["volume", "grow", "data", "--size", "2G"];
    let _command = BackgroundProcess(spawn_with_input(lab.node(SECONDARY), &grow, ""));
    until("the volume has grown", WAIT_TIMEOUT, || match lab.status(PRIMARY, "data")?.volumes[0].size_sectors * 512 {
        bytes if bytes == 2 << 30 => Ok(()),
        bytes => Err(format!("{bytes} bytes")),
    });
    stall(&writer, || cut_power(&mut lab))
}

/// Returns the longest time between two acknowledgements, from the start of `work` until [`STEADY`] after its end.
fn longest_pause<T: Send>(writer: &Writer, work: impl FnOnce() -> T + Send) -> (Duration, T) {
    std::thread::scope(|scope| {
        let work = scope.spawn(|| (work(), pause(STEADY)).0);
        let mut count = writer.acknowledged();
        let mut last_write = Instant::now();
        let mut longest = Duration::ZERO;
        while !work.is_finished() {
            pause(Duration::from_millis(2));
            longest = longest.max(last_write.elapsed());
            if writer.acknowledged() > count {
                (count, last_write) = (writer.acknowledged(), Instant::now());
            }
        }
        (longest, work.join().expect("the work succeeds"))
    })
}

/// Silently cuts the first of two networks, and repairs it. Returns the pause, the time to full redundancy, and the pause of the
/// return.
fn network_loss(hosts: usize, is_diskless: bool) -> [Duration; 3] {
    let lab = VolumeLab::with_networks(3, 2);
    let (writer, primary) = if is_diskless {
        lab.create_with_diskless_primary("data");
        (lab.writer("data"), 2)
    } else {
        (serve(&lab, hosts), PRIMARY)
    };
    let wait_for_redundancy = |net| {
        until("all copies are in sync", WAIT_TIMEOUT, || {
            (0..hosts)
                .filter(|side| *side != primary)
                .try_for_each(|side| lab.check_path("data", [primary, side], net))?;
            let status = lab.status(primary, "data")?;
            let view = lab.view(primary)?;
            let mut copies = status.peers.iter().flat_map(|peer| &peer.volumes);
            let is_ready =
                copies.all(|it| it.peer_disk == DiskState::UpToDate) && view["volumes"][0]["state"] == "ready";
            if is_ready { Ok(()) } else { Err(view.to_string()) }
        });
    };
    wait_for_redundancy(0);
    let (loss, redundancy) = longest_pause(&writer, || {
        let started = Instant::now();
        (0..3).for_each(|side| lab.network.cut_path(0, (primary + side) % 3));
        wait_for_redundancy(1);
        started.elapsed()
    });
    lab.network.heal();
    let (back, ()) = longest_pause(&writer, || wait_for_redundancy(0));
    assert_eq!(writer.sessions(), 1, "the client got an error");
    let ledger = writer.stop();
    if is_diskless {
        lab.remove_diskless_host("data");
    }
    lab.check_ledger("data", &ledger);
    [loss, redundancy, back]
}

/// Prints the range of `SHIMAI_CLUSTER_ROUNDS` runs, or of three.
fn measure_network_loss() {
    let rounds = std::env::var("SHIMAI_CLUSTER_ROUNDS").map_or(3, |text| text.parse().expect("a number"));
    println!("| {NETWORK_LOSS} | Pause | Full redundancy | Pause of the return |\n|---|---|---|---|");
    for (name, hosts, is_diskless) in [("Two copies", 2, false), ("Three", 3, false), ("A diskless Primary", 3, true)] {
        let runs: Vec<_> = (0..rounds).map(|_| network_loss(hosts, is_diskless)).collect();
        let ranges = [0, 1, 2].map(|column| {
            let times = || runs.iter().map(|run| run[column].as_secs_f32());
            format!("{:.2} to {:.2} s", times().fold(f32::INFINITY, f32::min), times().fold(0.0, f32::max))
        });
        println!("| {name} | {} |", ranges.join(" | "));
    }
}

#[test]
fn writes_continue_after_each_fault() {
    let chosen = std::env::var("SHIMAI_STALL_FAULT").unwrap_or_default();
    let mut table = "| Fault | Two copies | Three |\n|---|---|---|\n".to_owned();
    let mut failures = 0;
    for &(name, measure) in FAULTS.iter().filter(|(name, ..)| name.contains(&chosen)) {
        let times = [2, 3].map(|copies| std::thread::spawn(move || measure(copies).as_secs_f32())).map(|it| it.join());
        failures += times.iter().filter(|time| time.is_err()).count();
        let [two, three] = times.map(|time| match time {
            Ok(seconds) => format!("{seconds:.1} s"),
            Err(_) => "**failed**".into(),
        });
        println!("{name}: {two}, {three}");
        table += &format!("| {name} | {two} | {three} |\n");
    }
    println!("\n{table}");
    if NETWORK_LOSS.contains(&chosen) {
        measure_network_loss();
    }
    assert_eq!(failures, 0);
}
