//! Resize scenarios. The actor grows or shrinks the volume, and both nodes must end with the same size and data.

use crate::harness::tools::{run, tool};
use crate::harness::wait::{SHORT, until};
use crate::pair::{Lab, Pair, Side, bytes, options};

const MIB: u64 = 1 << 20;
const GROWN_MIB: u64 = 96;
/// The usable sectors of a 96 MiB disk with v08 metadata.
const GROWN_SECTORS: u64 = 196_528;
const SHRUNK_SECTORS: u64 = 40 * 2048;

fn resize(pair: &Pair, actor: Side, text: &str) {
    match actor {
        Side::Shimai => {
            let mut arguments = vec!["resize"];
            arguments.extend(text.split(' ').filter(|word| !word.is_empty()));
            arguments.push("data");
            pair.shimai.ok(&arguments);
        }
        Side::Kernel => _ = pair.kernel().sh(&format!("drbdsetup resize 0 {text}")),
    }
}

/// Waits until the kernel log contains `text`, and returns the whole log.
fn wait_for_kernel_log(pair: &Pair, text: &str) -> String {
    until(text, SHORT, || {
        let log = pair.kernel().sh("dmesg");
        if log.contains(text) { Ok(log) } else { Err(log) }
    })
}

/// Returns the agreed size that `drbdmeta` reads from shimai's disk, which must not be in use.
fn agreed_sectors(pair: &Pair) -> u64 {
    let mut command = tool("drbdmeta");
    command.args(["--force", "-", "v08"]).arg(&pair.shimai.disks[0]).args(["internal", "dump-md"]);
    let dump = run(&mut command);
    let line = dump.lines().find_map(|line| line.strip_prefix("la-size-sect ")).unwrap_or_else(|| panic!("{dump}"));
    line.trim_end_matches(';').parse().expect("a number")
}

/// Checks that the new end of the volume is usable on both nodes, and that drbdmeta reads the new size.
fn check_new_size(pair: &Pair, primary: Side, sectors: u64) {
    pair.wait_sizes(sectors);
    pair.wait_in_sync();
    let end = sectors * 512 - 65_536;
    pair.write(primary, end, &bytes(7, 65_536));
    pair.write(primary, 50 * MIB % (sectors * 512) / 65_536 * 65_536, &bytes(8, 65_536));
    pair.assert_identical();
    pair.demote(primary);
    pair.promote(primary.other());
    assert_eq!(pair.read(primary.other(), end, 65_536), bytes(7, 65_536));
    pair.demote(primary.other());
    pair.run_admin(Side::Shimai, "down data");
    assert_eq!(agreed_sectors(pair), sectors);
}

/// Grows both disks. Whichever node runs `resize`, the Primary is the source for the new area.
pub(crate) fn grown(lab: &mut Lab, actor: Side) {
    for primary in [actor, actor.other()] {
        let pair = Pair::serving(lab, &options(), primary);
        pair.write(primary, 0, &bytes(1, 4 * MIB as usize));
        pair.wait_in_sync();
        pair.set_disk_sizes(GROWN_MIB);
        resize(&pair, actor, "");
        pair.wait_sizes(GROWN_SECTORS);
        pair.wait_in_sync();
        let log = wait_for_kernel_log(&pair, "Resync of new storage after online grow");
        let direction = if primary == Side::Kernel { "SyncSource" } else { "SyncTarget" };
        assert!(log.contains(&format!("-> {direction} )")), "{log}");
        check_new_size(&pair, primary, GROWN_SECTORS);
    }
}

pub(crate) fn assumed_clean(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    pair.set_disk_sizes(GROWN_MIB);
    resize(&pair, actor, "--assume-clean");
    pair.wait_sizes(GROWN_SECTORS);
    wait_for_kernel_log(&pair, "Resync of new storage suppressed with --assume-clean");
    pair.wait_in_sync();
    // The new area holds each node's old metadata, so the disks differ. That is the operator's responsibility.
    let end = GROWN_SECTORS * 512 - 65_536;
    pair.write(actor, end, &bytes(7, 65_536));
    pair.wait_in_sync();
    pair.demote(actor);
    pair.promote(actor.other());
    assert_eq!(pair.read(actor.other(), end, 65_536), bytes(7, 65_536));
}

/// Shrinks the volume to a given size, then grows it back to the maximum.
pub(crate) fn shrunk(lab: &mut Lab, actor: Side) {
    for primary in [actor, actor.other()] {
        let pair = Pair::serving(lab, &options(), primary);
        let [before, _] = pair.sizes();
        pair.write(primary, 8 * MIB, &bytes(1, MIB as usize));
        pair.wait_in_sync();
        resize(&pair, actor, &format!("--size={SHRUNK_SECTORS}s"));
        pair.wait_sizes(SHRUNK_SECTORS);
        pair.assert_identical();
        resize(&pair, actor, "");
        pair.wait_sizes(before);
        check_new_size(&pair, primary, before);
    }
}

/// The actor's disk grows while it is down, and the actor must find its metadata. The peer's disk grows online. The
/// actor then runs `resize`.
pub(crate) fn grown_while_down(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor.other());
    pair.write(actor.other(), 3 * MIB, &bytes(1, MIB as usize));
    pair.wait_in_sync();
    pair.run_admin(actor, "down data");
    if actor == Side::Shimai {
        // The kernel writes its superblock on disconnect, and complains if that is no longer at the end of the disk.
        until("the kernel has noticed the disconnect", SHORT, || {
            let state = pair.kernel().sh("drbdadm cstate data");
            if ["WFConnection", "StandAlone"].contains(&state.trim()) { Ok(()) } else { Err(state) }
        });
    }
    pair.set_disk_sizes(GROWN_MIB);
    if actor == Side::Kernel {
        // `up` would do this too, if the file with the last known size exists.
        pair.kernel().sh("drbdadm check-resize data");
    }
    pair.run_admin(actor, "up data");
    pair.wait_connected();
    pair.wait_in_sync();
    if pair.sizes() != [GROWN_SECTORS; 2] {
        resize(&pair, actor, "");
    }
    check_new_size(&pair, actor.other(), GROWN_SECTORS);
}
