//! Both nodes are Primary and write the same sectors concurrently.
//!
//! The actor's peer reconnects first. Whichever node connects, the kernel gets the conflict resolution flag, because it
//! waits for shimai's second stream. So the kernel resolves conflicts here, and shimai waits and retries.

use std::time::{Duration, Instant};

use crate::harness::Options;
use crate::harness::load::Rng;
use crate::harness::nbd::Nbd;
use crate::harness::wait::LONG;
use crate::pair::{DEVICE, Lab, Pair, Side, bytes, options};

/// The size of the range that both nodes write at random.
const SHARED_BYTES: u64 = 512 << 10;
/// The number of shimai's requests in flight.
const DEPTH: usize = 8;
const LOAD_TIME: Duration = Duration::from_secs(6);

/// Returns a pair with both nodes Primary.
fn pair<'a>(lab: &'a mut Lab, actor: Side) -> Pair<'a> {
    let pair = Pair::serving(lab, &Options { net: vec!["allow-two-primaries yes"], ..options() }, actor);
    pair.run_admin(actor.other(), "disconnect data");
    pair.wait_disconnected(actor);
    pair.run_admin(actor.other(), "connect data");
    pair.wait_in_sync();
    pair.promote(actor.other());
    pair.wait("two Primaries", |ours, theirs| ours.contains("Primary") && theirs.roles == "Primary/Primary");
    pair
}

/// Writes random `sizes` at multiples of `alignment` until the deadline. Returns the number of completed writes.
fn write_randomly(export: &mut Nbd, seed: u64, sizes: &[u64], alignment: u64, until: Instant) -> u64 {
    let mut rng = Rng::new(seed);
    let mut completed = 0;
    while Instant::now() < until || export.in_flight() > 0 {
        if Instant::now() < until && export.in_flight() < DEPTH {
            let size = sizes[rng.below(sizes.len() as u64) as usize];
            let offset = rng.below((SHARED_BYTES - size) / alignment + 1) * alignment;
            export.begin_write(offset, &bytes(rng.below(u64::MAX), size as usize), false).expect("it is sent");
        } else {
            let (_, result) = export.reply().expect("every write is answered");
            result.expect("every write succeeds");
            completed += 1;
        }
    }
    completed
}

/// Runs overlapping writes on both nodes, with the fio options `job` on the kernel, and asserts that the disks are
/// identical.
fn run_overlapping_writes(lab: &mut Lab, actor: Side, job: &str, sizes: &[u64], alignment: u64) {
    let pair = pair(lab, actor);
    let seconds = LOAD_TIME.as_secs();
    let job = format!(
        "fio --name=load --ioengine=libaio --direct=1 --filename={DEVICE} --rw=randwrite --norandommap --randrepeat=0 \
         --size={SHARED_BYTES} --time_based --runtime={seconds} {job}"
    );
    pair.kernel()
        .sh(&format!("cd /run && rm -f fio.* && ({job} > fio.log 2>&1; echo $? > fio.exit) > /dev/null 2>&1 &"));
    // On a busy machine fio starts late, so keep writing until it has finished.
    let mut export = pair.export();
    let mut completed = 0;
    let deadline = Instant::now() + LONG;
    for seed in 11.. {
        completed += write_randomly(&mut export, seed, sizes, alignment, Instant::now() + LOAD_TIME / 2);
        if pair.kernel().try_sh("test -s /run/fio.exit").exit == 0 {
            break;
        }
        assert!(Instant::now() < deadline, "fio has not finished");
    }
    drop(export);
    assert!(completed > 50, "only {completed} of shimai's writes completed");
    let printed = pair.kernel().sh("cat /run/fio.log");
    assert_eq!(pair.kernel().sh("cat /run/fio.exit").trim(), "0", "{printed}");
    println!("{actor} was dialled: {completed} writes of ours; {}", summary(&printed));
    pair.assert_identical();
    let log = pair.kernel().sh("dmesg");
    for error_line in ["Timed out", "timeout"] {
        assert!(!log.contains(error_line), "{error_line}\n{log}");
    }
    assert!(
        log.contains("Concurrent writes detected") || alignment == 4096,
        "the writes of the two nodes never overlapped"
    );
}

fn summary(printed: &str) -> String {
    printed.lines().filter(|line| line.contains("IOPS")).collect::<Vec<_>>().join("; ")
}

/// Aligned writes of one size, which overlap either completely or not at all.
pub(crate) fn same_blocks(lab: &mut Lab, actor: Side) {
    run_overlapping_writes(lab, actor, "--bs=4k --iodepth=4", &[4096], 4096);
}

/// Writes of any size and offset, which also overlap partially.
pub(crate) fn any_blocks(lab: &mut Lab, actor: Side) {
    run_overlapping_writes(
        lab,
        actor,
        "--bsrange=512-32k --blockalign=512 --iodepth=4",
        &[512, 4096, 9 * 512, 32768],
        512,
    );
}
