//! Fuzzes power loss on a disconnected Primary. The input chooses the requests, the disk operation at which power
//! fails, and which non-durable sectors survive. The disk must then attach as UpToDate, hold all flushed data, and mark
//! every block that differs from the peer.
//!
//! ```text
//!   step 0: pairs of a place and a request        step 1: | at which operation (2) | a bit for each sector: kept |
//! ```
#![no_main]

use std::collections::BTreeMap;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use shimai::metadata::flags::DeviceFlags;
use shimai::model::generation_id::GenerationId;
use shimai::model::state::DiskState;
use shimai::model::units::BlockIndex;
use shimai::replica::action::DiskOperation;
use shimai::replica::event::{Command, RequestKind};
use shimai_fuzz::disk::Disk;
use shimai_fuzz::host::{Host, settings};
use shimai_fuzz::script::steps;

/// More extents than the activity log has slots.
const EXTENTS: u64 = 128;
const EXTENT_BLOCKS: u64 = 1024;
const BLOCK_BYTES: u64 = 4096;
const SECTOR_BYTES: usize = 512;
const REQUESTS_MAX: usize = 256;

/// The generation shared with the peer, whose data is all zeroes.
const COMMON: GenerationId = GenerationId(0x1000);

/// The legal contents of each block: the last flushed data, and everything written since.
type Promises = BTreeMap<u64, Vec<Bytes>>;

fuzz_target!(|input: &[u8]| {
    let mut steps = steps(input);
    let (Some(requests), Some(crash)) = (steps.next(), steps.next()) else { return };
    let Some((&at, fates)) = crash.bytes.split_first_chunk() else { return };
    let disk = Disk::formatted((EXTENTS + 1) * EXTENT_BLOCKS * BLOCK_BYTES, |superblock, layout| {
        superblock.generations.current = COMMON;
        superblock.effective_size_sectors = layout.usable_sectors;
        superblock.flags.insert(DeviceFlags::CONSISTENT);
        superblock.flags.insert(DeviceFlags::WAS_UP_TO_DATE);
    });
    let mut host = Host::new(settings(0, 1), vec![disk]);
    let before = host.disks[0].clone();
    let end = usize::from(u16::from_le_bytes(at));
    host.journal = Some(Vec::new());
    host.command(Command::Primary { force: false });
    let promises = serve(&mut host, &requests.bytes, end);
    let journal = host.journal.unwrap_or_default();
    let image = after_power_loss(before, &journal, end, fates);
    let host = Host::new(settings(0, 1), vec![image]);
    let facts = host.resource.volume_facts(0);
    assert_eq!(facts.disk, DiskState::UpToDate, "{:?}", host.command_results);
    let (bitmap, generations) = facts.bitmap.zip(facts.generations).expect("there is a disk");
    for (block, legal) in promises {
        let found = host.disks[0].get(block * BLOCK_BYTES, BLOCK_BYTES);
        for (number, sector) in found.chunks(SECTOR_BYTES).enumerate() {
            assert!(legal.iter().any(|it| it[number * SECTOR_BYTES..].starts_with(sector)), "block {block} is lost");
        }
        if found.iter().any(|byte| *byte != 0) {
            assert!(bitmap.is_set(facts.slot, BlockIndex(block)), "block {block} differs, and is not marked");
            assert!(!generations.current.same_as(COMMON), "block {block} differs under the peer's generation");
        }
    }
});

/// Runs requests until `end` disk operations have been issued. The request that reaches the limit counts as
/// unacknowledged.
fn serve(host: &mut Host, requests: &[u8], end: usize) -> Promises {
    let mut promises = Promises::new();
    let zeroes = Bytes::from(vec![0; BLOCK_BYTES as usize]);
    for &[place, what] in requests.as_chunks().0.iter().take(REQUESTS_MAX) {
        let block = u64::from(place) % EXTENTS * EXTENT_BLOCKS + u64::from(place) / EXTENTS;
        host.request(block, what);
        let (request, result) = host.replies.pop().expect("the simulated disk completes synchronously");
        assert!(result.is_ok(), "{request:?}");
        let legal = promises.entry(block).or_insert_with(|| vec![zeroes.clone()]);
        match &request.kind {
            RequestKind::Write { payload, .. } => legal.push(payload.clone()),
            RequestKind::Trim { .. } | RequestKind::WriteZeroes { .. } => legal.push(zeroes.clone()),
            _ => {}
        }
        if host.journal.as_ref().is_some_and(|journal| journal.len() >= end) {
            break;
        }
        match request.kind {
            RequestKind::Flush => promises.values_mut().for_each(keep_last),
            RequestKind::Write { fua: true, .. } | RequestKind::WriteZeroes { fua: true, .. } => keep_last(legal),
            _ => {}
        }
    }
    promises
}

fn keep_last(legal: &mut Vec<Bytes>) {
    legal.drain(..legal.len() - 1);
}

/// Returns the disk after a power loss at operation `end`. That operation is still in flight, but its preflush has
/// completed.
fn after_power_loss(mut disk: Disk, journal: &[DiskOperation], end: usize, fates: &[u8]) -> Disk {
    let journal = &journal[..journal.len().min(end)];
    let flushes = |operation: &DiskOperation| {
        matches!(operation, DiskOperation::Flush { .. } | DiskOperation::Write { preflush: true, .. })
    };
    let flushed = journal.iter().rposition(flushes).unwrap_or(0);
    let mut fates = fates.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
    for (number, operation) in journal.iter().enumerate() {
        let (offset, bytes, fua) = match operation {
            DiskOperation::Write { offset, payload, fua, .. } => (*offset, payload.clone(), *fua),
            DiskOperation::Zero { offset, bytes, fua, .. } => (*offset, Bytes::from(vec![0; *bytes as usize]), *fua),
            DiskOperation::Read { .. } | DiskOperation::Flush { .. } => continue,
        };
        let is_stable = number < flushed || fua && number + 1 < end;
        for (at, sector) in (offset..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES)) {
            if is_stable || fates.next() == Some(true) {
                disk.put(at, sector);
            }
        }
    }
    disk
}
