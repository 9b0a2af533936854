//! Measures how long clients wait when the serving node is lost, under shimai's manager and under Corosync and
//! Pacemaker.
//!
//! For reliable figures run `SHIMAI_FAILOVER_RUNS=100 cargo test --release --test cluster -- failover --nocapture`
//! (`cargo xtask full failover`). Times are printed but not asserted, because they depend on machine load.

use crate::copy_lab::{CopyLab, THREE_COPIES};
use crate::harness::cluster::{is_connected, is_in_sync};
use crate::harness::configuration::RESOURCE;
use crate::harness::pacemaker::Manager;
use crate::harness::wait::{LONG, until};
use crate::harness::{Cluster, Options};
use crate::lab::{Lab, WAIT_TIMEOUT};
use crate::writer::{Writer, local_connector};
use shimai::model::state::Role;
use std::time::{Duration, Instant};

/// Corosync's `token` in milliseconds. It equals shimai's heartbeat timeout, two thirds of a lease. Corosync then waits
/// another 1.2 tokens for consensus, as shimai waits for the lease to expire.
const TOKEN: u32 = 1000;
const TOKEN_TIGHT: u32 = 333;

/// The command that creates the promotable resource, as in a typical Pacemaker guide.
const GUIDE: &str = "pcs resource create Data ocf:shimai:volume drbd_resource=data devices=false op monitor interval=30s op monitor interval=5s \
                     role=Promoted promotable promoted-max=1 promoted-node-max=1 clone-max=2 clone-node-max=1 notify=true";

/// A function that runs the given number of failovers and returns their durations.
type Benchmark = fn(usize) -> Vec<Duration>;

/// Calls `fail_node` and returns the time until the next write is acknowledged.
fn gap(writer: &Writer, fail_node: impl FnOnce()) -> Duration {
    let started = Instant::now();
    fail_node();
    // Let the writer count the acknowledgements that arrived before the loss.
    crate::pause(Duration::from_millis(5));
    let acknowledged = writer.acknowledged();
    until("writes are answered again", WAIT_TIMEOUT, || {
        if writer.acknowledged() > acknowledged { Ok(()) } else { Err("no new write was acknowledged") }
    });
    started.elapsed()
}

fn measure_shimai(mut lab: Lab, runs: usize) -> Vec<Duration> {
    let writer = lab.writer(80);
    let gaps = (0..runs).map(|_| {
        let primary = lab.serving();
        let gap = gap(&writer, || lab.kill(primary));
        lab.recover(&writer);
        gap
    });
    let gaps = gaps.collect();
    writer.stop();
    gaps
}

fn measure_three_copies(runs: usize) -> Vec<Duration> {
    let mut lab = CopyLab::unstarted(THREE_COPIES, "options { quorum majority; }").started();
    let writer = lab.writer(82);
    let gaps = (0..runs).map(|_| {
        let primary = lab.serving();
        let gap = gap(&writer, || lab.kill(primary));
        lab.recover(|| writer.acknowledged());
        gap
    });
    let gaps = gaps.collect();
    lab.finish(writer);
    gaps
}

fn measure_pacemaker(token: u32, runs: usize) -> Vec<Duration> {
    let mut cluster = Cluster::ready(Options { disk_mib: 32, disk: vec!["c-min-rate 0"], ..Options::default() });
    for node in cluster.nodes() {
        node.ok(&["down", RESOURCE]);
    }
    let mut managers = cluster.nodes().map(|node| Some(Manager::start_with(node, token)));
    let both = "Online: [ alpha bravo ]";
    managers.iter().flatten().for_each(|manager| manager.wait_for(&[both]));
    managers[0].as_ref().expect("the manager was just started").run_line(GUIDE);
    let writer = Writer::start(cluster.nodes().map(|node| local_connector(node.nbd_socket())).into(), 81);
    let mut gaps = Vec::new();
    for _ in 0..runs {
        let primary = until("both nodes are healthy, and one serves", LONG, || {
            let states =
                cluster.nodes().map(|node| node.try_status().ok().filter(|it| is_connected(it) && is_in_sync(it)));
            let roles = states.each_ref().map(|state| state.as_ref().map(|state| state.role));
            match roles {
                [Some(Role::Primary), Some(Role::Secondary)] => Ok(0),
                [Some(Role::Secondary), Some(Role::Primary)] => Ok(1),
                roles => Err(format!("{roles:?}")),
            }
        });
        let promoted = format!(" Promoted: [ {} ]", cluster.nodes()[primary].name);
        managers.iter().flatten().for_each(|manager| manager.wait_for(&[both, &promoted]));
        writer.wait_for(50, WAIT_TIMEOUT);
        let node = if primary == 0 { &mut cluster.a } else { &mut cluster.b };
        gaps.push(gap(&writer, || {
            node.kill9();
            managers[primary] = None;
        }));
        node.start();
        managers[primary] = Some(Manager::start_with(node, token));
    }
    writer.stop();
    gaps
}

fn runs() -> usize {
    std::env::var("SHIMAI_FAILOVER_RUNS").map_or(1, |text| text.parse().expect("a number of runs"))
}

#[test]
fn failover_time_is_measured_with_two_and_three_copies() {
    compare(&[("two copies", |runs| measure_shimai(Lab::new(), runs)), ("three copies", measure_three_copies)]);
}

#[test]
fn failover_time_is_measured_under_shimai_and_pacemaker() {
    let candidates: [(&str, Benchmark); 4] = [
        ("shimai", |runs| measure_shimai(Lab::new(), runs)),
        ("shimai, --short-timeouts", |runs| measure_shimai(Lab::tight(), runs)),
        ("Pacemaker, token 1 s", |runs| measure_pacemaker(TOKEN, runs)),
        ("Pacemaker, token 0.33 s", |runs| measure_pacemaker(TOKEN_TIGHT, runs)),
    ];
    // A single run shares the machine with other tests, which is too much load for the shortest token.
    compare(&candidates[..if runs() > 1 { 4 } else { 3 }]);
}

/// Runs the benchmarks at the same time, and prints their results.
fn compare(candidates: &[(&'static str, Benchmark)]) {
    let runs = runs();
    let times = std::thread::scope(|scope| {
        let benchmarks: Vec<_> =
            candidates.iter().map(|&(name, benchmark)| (name, scope.spawn(move || benchmark(runs)))).collect();
        benchmarks
            .into_iter()
            .map(|(name, benchmark)| (name, benchmark.join().expect("every failover completes")))
            .collect::<Vec<_>>()
    });
    println!("{:24} {:>6} {:>9} {:>9} {:>9}", "until writes resume", "runs", "median", "9 of 10", "worst");
    for (name, mut gaps) in times {
        gaps.sort();
        let at = |part: usize| format!("{:.2} s", gaps[(gaps.len() * part / 100).min(gaps.len() - 1)].as_secs_f32());
        println!("{name:24} {:>6} {:>9} {:>9} {:>9}", gaps.len(), at(50), at(90), at(100));
    }
}
