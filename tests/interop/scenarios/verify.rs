//! Online verify scenarios. The actor starts it, and both nodes must find the same differences.

use crate::harness::configuration::Options;
use crate::harness::disks::write_at;
use crate::pair::{Lab, Pair, Side, bytes, options};

const MIB: u64 = 1 << 20;

/// The corrupted ranges as (first sector, sectors): the first block, a run of blocks, and a distant one.
const CORRUPTED: [(u64, u64); 3] = [(0, 8), (4096, 24), (100_000, 8)];

fn with_a_digest() -> Options {
    Options { net: vec!["verify-alg crc32c"], ..options() }
}

/// Corrupts the `CORRUPTED` ranges directly in one node's backing file. No I/O is in flight, and no cache hides the
/// change.
fn corrupt(pair: &Pair, side: Side) {
    let file = match side {
        Side::Shimai => pair.shimai.disks[0].clone(),
        Side::Kernel => pair.kernel().disk(0),
    };
    for (number, (start, sectors)) in CORRUPTED.into_iter().enumerate() {
        // One sector per block is enough.
        for block in 0..sectors / 8 {
            write_at(&file, (start + block * 8) * 512, &bytes(90 + number as u64, 512));
        }
    }
}

fn marked_kib(pair: &Pair) -> [u64; 2] {
    let status = pair.shimai.status();
    [status.peers[0].volumes[0].out_of_sync_kib, pair.kernel_state().out_of_sync]
}

fn wait_verified(pair: &Pair, kib: u64) {
    pair.wait("verified", |ours, theirs| {
        ours.starts_with("Connected") && theirs.connection == "Connected" && theirs.out_of_sync == kib
    });
    assert_eq!(marked_kib(pair), [kib, kib], "both have marked the same");
}

/// Returns the out-of-sync ranges that a log reports, in order.
fn ranges_in(log: &str) -> Vec<(u64, u64)> {
    let number = |text: &str, key: &str| {
        let rest = &text[text.find(key)? + key.len()..];
        rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok()
    };
    let lines = log.lines().filter(|line| line.contains("Out of sync: "));
    lines.filter_map(|line| Some((number(line, "start=")?, number(line, "size=")?))).collect()
}

/// Corrupts the Secondary's disk. Verify must find the blocks, and a reconnect to the Primary must repair them.
pub(crate) fn injected_differences(lab: &mut Lab, actor: Side) {
    for primary in [actor, actor.other()] {
        let pair = Pair::serving(lab, &with_a_digest(), primary);
        pair.write(primary, 0, &bytes(1, 4 * MIB as usize));
        pair.wait_in_sync();
        corrupt(&pair, primary.other());
        pair.run_admin(actor, "verify data");
        wait_verified(&pair, CORRUPTED.iter().map(|(_, sectors)| sectors / 2).sum());
        let log = pair.kernel().sh("dmesg");
        // The kernel compares out of order, and drops a run from its log when the next block starts another. Only the
        // last run is sure to be logged. shimai's log and the repaired disks show what was marked.
        let named = ranges_in(&log);
        let is_corrupted = |(start, sectors): &(u64, u64)| {
            CORRUPTED.iter().any(|(first, all)| start >= first && start + sectors <= first + all)
        };
        assert!(!named.is_empty() && named.iter().all(is_corrupted), "{log}");
        let ours = std::fs::read_to_string(pair.shimai.log()).expect("a log");
        assert_eq!(ranges_in(&ours), CORRUPTED, "{ours}");
        assert!(log.contains("Online verify found 5 4k block out of sync!"), "{log}");
        pair.run_admin(actor, "disconnect data");
        pair.wait_disconnected(primary);
        pair.run_admin(actor, "connect data");
        pair.assert_identical();
        if primary == actor {
            pair.run_admin(actor, "verify data");
            wait_verified(&pair, 0);
        }
    }
}

/// Verifies part of the volume under load. Concurrent writes must not count as differences.
pub(crate) fn a_part_under_load(lab: &mut Lab, actor: Side) {
    for primary in [actor, actor.other()] {
        let pair = Pair::serving(lab, &with_a_digest(), primary);
        pair.wait_in_sync();
        corrupt(&pair, primary.other());
        match actor {
            Side::Shimai => _ = pair.shimai.ok(&["verify", "--start=4104", "--stop=100000", "data"]),
            Side::Kernel => _ = pair.kernel().sh("drbdsetup verify 0 --start=4104 --stop=100000"),
        }
        for number in 0..40 {
            pair.write(primary, 8 * MIB + number * 4096, &bytes(number, 64 << 10));
        }
        wait_verified(&pair, 8);
        // A second verify resumes where the first stopped.
        pair.run_admin(actor, "verify data");
        wait_verified(&pair, 12);
    }
}

/// Both implementations refuse verify without a `verify-alg`.
pub(crate) fn without_an_algorithm(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    let (exit, text) = match actor {
        Side::Shimai => {
            let result = pair.shimai.shimai(&["verify", "data"]);
            (result.exit, result.err)
        }
        Side::Kernel => {
            let kernel_result = pair.kernel().try_sh("drbdadm verify data 2>&1");
            (Some(kernel_result.exit), kernel_result.out)
        }
    };
    assert_eq!(exit, Some(11), "{text}");
    assert!(text.contains("(-14) Need a verify algorithm to start online verify"), "{text}");
}
