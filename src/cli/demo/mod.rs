//! `shimai demo`: shows a failover in ten seconds, on one machine and with no other software.
//!
//! Two daemons act as the nodes, with sparse files as disks and loopback as the link. A load writes self-identifying
//! blocks, and the Primary's daemon is killed meanwhile. The other node takes over, and the first restarts and resyncs.
//! Finally, every acknowledged block is read back from both nodes.
//!
//! See `load` for the blocks and their verification, `pair` for processes and commands, `node` for one node's files and
//! daemon, `cleanup` for cleanup, `log` for output and `cluster` for `--cluster`.

mod cleanup;
mod cluster;
mod load;
mod log;
mod node;
mod options;
mod pair;

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
pub(super) use cluster::page::serve as serve_page;
pub(super) use options::Demo;
use shimai_control::Verb;

use self::load::{BLOCK_BYTES, Load, ReadBackResult};
use self::log::DemoLog;
use self::pair::{ALICE, BOB, DemoPair, NodeName};
use super::nbd::Connection;

/// How long a takeover may take before the demonstration has failed.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Exit code: an acknowledged write was lost.
const EXIT_LOST: u8 = 42;

/// Runs the demonstration.
pub(super) fn demo(options: &Demo) -> anyhow::Result<u8> {
    // The daemons log this too, but their logs are removed with the demo's files.
    if let Some(reason) = shimai_io::backend::select().context("io_uring cannot be set up")?.fallback_reason {
        remark!("io_uring is unavailable, using epoll and disk threads instead: {reason}");
    }
    if options.cluster {
        return cluster::demo(&options.shared_options, options.flaw);
    }
    if !options.shared_options.is_default() {
        bail!("--only, --recovery-timeout and --report need --cluster");
    }
    let mut timeline = DemoLog::begin("shimai demo: two nodes, one replicated volume");
    let mut pair = DemoPair::new(options.keep)?;
    let seconds = Duration::from_secs(options.seconds);
    match run_demo(&mut pair, &mut timeline, seconds) {
        Ok(result) => {
            let passed = timeline.print_summary(result.failover_time, result.acknowledged, &result.read_backs);
            match options.keep {
                true => pair.leave_running(),
                false => pair.shut_down().map_err(|error| abort_demo(&mut pair, error))?,
            }
            Ok(if passed { 0 } else { EXIT_LOST })
        }
        Err(error) => Err(abort_demo(&mut pair, error)),
    }
}

/// Kills the daemons, keeps their files for inspection, and adds the directory to `error`.
fn abort_demo(pair: &mut DemoPair, error: anyhow::Error) -> anyhow::Error {
    pair.stop_and_keep_files();
    let dir = pair.directory().display();
    error.context(format!("the demo ended early; its files and logs are in {dir}"))
}

/// The demo's results: the failover time, the number of acknowledged writes and each node's verification.
struct DemoResult {
    failover_time: Duration,
    acknowledged: u64,
    read_backs: Vec<(NodeName, ReadBackResult)>,
}

fn run_demo(pair: &mut DemoPair, timeline: &mut DemoLog, seconds: Duration) -> anyhow::Result<DemoResult> {
    set_up(pair, timeline)?;
    let mut load = Load::new()?;
    let running = load.start(Connection::open(&pair.nbd(ALICE))?);
    timeline.info("load", "4 KiB writes, 16 in flight, each with a sequence number, and occasional flushes");
    let running = run_load_for(running, seconds)?;
    let killed = Instant::now();
    pair.kill(ALICE)?;
    load = running.abandon()?;
    let before = load.acknowledged();
    timeline.failure("alice", &format!("killed (SIGKILL); writes in flight: {}", load.uncertain()));
    timeline.info("load", &format!("{} writes were acknowledged by alice", format_thousands(before)));

    let (running, promoted) = fail_over(pair, load, timeline)?;
    let (running, first) = wait_for_first_write(running)?;
    let failover_time = first.saturating_duration_since(killed);
    timeline.info(
        "bob",
        &format!(
            "first write acknowledged {} ms after the kill (promotion {} ms)",
            failover_time.as_millis(),
            promoted.as_millis()
        ),
    );
    let running = run_load_for(running, seconds)?;
    pair.reap(ALICE)?;
    pair.start(ALICE)?;
    pair.run_command(ALICE, Verb::Up)?;
    timeline.info("alice", "restarted; its activity log lists the blocks that may differ");
    let resync = wait_for_resync(pair, timeline)?;
    load = running.stop()?;
    timeline.info(
        "load",
        &format!("{} writes acknowledged by bob, {resync}", format_thousands(load.acknowledged() - before)),
    );
    let read_backs = verify_both_nodes(pair, &mut load, timeline)?;
    Ok(DemoResult { failover_time, acknowledged: load.acknowledged(), read_backs })
}

/// Lets the load run for `seconds`. Fails if it stopped by itself.
fn run_load_for(running: load::LoadThread, seconds: Duration) -> anyhow::Result<load::LoadThread> {
    pause(seconds);
    if running.is_finished() {
        running.stop()?;
        bail!("the load generator stopped unexpectedly");
    }
    Ok(running)
}

/// Waits until the load has its first acknowledgement.
fn wait_for_first_write(mut running: load::LoadThread) -> anyhow::Result<(load::LoadThread, Instant)> {
    let started = Instant::now();
    loop {
        if let Some(first) = running.first_acknowledged() {
            return Ok((running, first));
        }
        if started.elapsed() > FAILOVER_TIMEOUT {
            bail!("bob acknowledged nothing within {} s", FAILOVER_TIMEOUT.as_secs());
        }
        running = run_load_for(running, Duration::from_millis(1))?;
    }
}

/// Starts both nodes, connects them, marks them in sync and promotes alice.
fn set_up(pair: &mut DemoPair, timeline: &mut DemoLog) -> anyhow::Result<()> {
    pair.create_metadata()?;
    timeline
        .info("disks", &format!("two sparse files of {} MiB in {}", DemoPair::DISK_MIB, pair.directory().display()));
    for node in [ALICE, BOB] {
        pair.start(node)?;
        pair.run_command(node, Verb::Up)?;
    }
    timeline.info("nodes", &format!("two daemons: {}", pair.processes()));
    pair.run_command(ALICE, Verb::WaitConnect)?;
    pair.skip_initial_sync(ALICE)?;
    pair.run_command(ALICE, Verb::WaitSync)?;
    timeline.info("link", "connected, protocol C; two blank disks are equal, so nothing is copied");
    pair.run_command(ALICE, Verb::Primary)?;
    timeline.success("alice", &format!("Primary, serves {}", pair.uri(ALICE)));
    Ok(())
}

/// Promotes bob as soon as that is allowed, and restarts the load there. Also returns how long the promotion took.
fn fail_over(pair: &DemoPair, load: Load, timeline: &mut DemoLog) -> anyhow::Result<(load::LoadThread, Duration)> {
    let started = Instant::now();
    loop {
        match pair.run_command(BOB, Verb::Primary) {
            Ok(()) => break,
            Err(error) if started.elapsed() > FAILOVER_TIMEOUT => return Err(error.context("bob was not promoted")),
            Err(_) => pause(Duration::from_millis(5)),
        }
    }
    let promoted = started.elapsed();
    let running = load.start(Connection::open(&pair.nbd(BOB))?);
    timeline.success("bob", &format!("Primary, serves {}", pair.uri(BOB)));
    Ok((running, promoted))
}

/// Waits for alice to resync while the load continues, and describes the amount copied.
fn wait_for_resync(pair: &DemoPair, timeline: &mut DemoLog) -> anyhow::Result<String> {
    let started = Instant::now();
    pair.run_command(ALICE, Verb::WaitConnect)?;
    pair.run_command(ALICE, Verb::WaitSync)?;
    let received = pair.received_kib(ALICE)?;
    let seconds = started.elapsed().as_secs_f64();
    timeline.success("alice", &format!("in sync again after {seconds:.1} s; bob kept writing during the resync"));
    Ok(format!("{} MiB were resynced to alice", received / 1024))
}

/// Verifies all written blocks on bob, then switches roles and verifies them on alice.
fn verify_both_nodes(
    pair: &DemoPair,
    load: &mut Load,
    timeline: &mut DemoLog,
) -> anyhow::Result<Vec<(NodeName, ReadBackResult)>> {
    let mut read_backs = Vec::new();
    for node in [BOB, ALICE] {
        if node == ALICE {
            pair.demote(BOB)?;
            pair.run_command(ALICE, Verb::Primary)?;
            timeline.info("roles", "roles switched: bob is Secondary, alice Primary");
        }
        let read_back = load.verify(Connection::open(&pair.nbd(node))?)?;
        let text = format!(
            "{} blocks ({} MiB) read back, {} wrong",
            format_thousands(read_back.blocks),
            read_back.blocks * BLOCK_BYTES / (1 << 20),
            read_back.wrong
        );
        if read_back.wrong == 0 {
            timeline.success(node.0, &text)
        } else {
            timeline.failure(node.0, &text)
        }
        read_backs.push((node, read_back));
    }
    if read_backs.iter().any(|(_, read_back)| read_back.blocks == 0) {
        bail!("nothing was written, so the demo proved nothing");
    }
    Ok(read_backs)
}

/// Sleeps, to let the load run or before a retry.
#[expect(clippy::disallowed_methods, reason = "a demonstration lasts as long as it was asked to")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// Formats `1234567` as `1,234,567`.
fn format_thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut shown = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            shown.push(',');
        }
        shown.push(digit);
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_numbers_get_thousands_separators() {
        assert_eq!([0, 999, 1000, 1_234_567].map(format_thousands), ["0", "999", "1,000", "1,234,567"]);
    }
}
