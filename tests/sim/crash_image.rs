//! Computes the state that a disk would have after a power loss now (metadata decoded, activity log applied), and the
//! resync decision for two such disks. The generation rules are deliberately implemented a second time here, to check
//! the production code.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use shimai_metadata::apply::{Unusable, apply_al};
use shimai_metadata::bitmap_page;
use shimai_metadata::layout::{Format, Layout, Placement};
use shimai_metadata::superblock::{DeviceFlags, PeerFlags, Superblock, UnverifiedSuperblock};
use shimai_model::generation_id::GenerationId;
use shimai_replica::event::RememberedSizes;

use crate::contents::{Contents, SECTOR};

/// A disk as the next attach will find it.
pub(crate) struct CrashImage {
    pub(crate) superblock: Superblock,
    /// The peer's bitmap, as words.
    words: Vec<u64>,
    all: bool,
    tuple: Generations,
}

/// One node's generation identifiers and crashed-Primary flag.
#[derive(Clone, Copy, Debug)]
struct Generations {
    current: u64,
    bitmap: u64,
    history: [u64; 2],
    crashed: bool,
}

/// The result of comparing the generations of two disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResyncDecision {
    NoSync,
    /// A bitmap resync, with the index of the source node.
    Bitmap(usize),
    Full(usize),
    SplitBrain,
    Unrelated,
}

/// Finds a disk's metadata as an attach would: on a device that has grown, it may be at the former end. Returns the
/// layout and the device size that it belongs to.
pub(crate) fn locate_metadata(
    contents: &Contents,
    layout: &Layout,
    bytes: u64,
    remembered: Option<RememberedSizes>,
) -> (Layout, u64) {
    if layout.placement != Placement::Internal {
        return (*layout, bytes);
    }
    let at = |bytes| Layout::compute(layout.format, layout.placement, bytes, layout.max_peers, layout.striping);
    if remembered.is_none_or(|sizes| sizes.newest == bytes && sizes.older.is_none()) {
        return (at(bytes).unwrap_or(*layout), bytes);
    }
    let known = remembered.into_iter().flat_map(|sizes| [Some(sizes.newest), sizes.older]).flatten();
    let sizes = known.filter(|size| *size <= bytes).chain([bytes]);
    let places = sizes.filter_map(|size| Some((at(size).ok()?, size)));
    let found = places.into_iter().find(|(layout, size)| superblock(contents, layout, *size).is_ok());
    found.unwrap_or((at(bytes).unwrap_or(*layout), bytes))
}

/// The size of the superblock cache: two nodes with two volumes each.
const DECODED_MAX: usize = 4;

/// A cached superblock and its source block. The block is kept so that no other buffer can reuse its address.
struct Decoded {
    block: Bytes,
    device: (Placement, u64),
    superblock: Rc<Superblock>,
}

thread_local! {
    /// A cache, because the invariants read the same few superblocks after every event.
    static DECODED: RefCell<VecDeque<Decoded>> = const { RefCell::new(VecDeque::new()) };
}

/// Decodes the superblock in `contents`.
pub(crate) fn superblock(contents: &Contents, layout: &Layout, bytes: u64) -> Result<Rc<Superblock>, String> {
    let block = contents.read(layout.superblock / SECTOR, 8);
    let device = (layout.placement, bytes);
    DECODED.with_borrow_mut(|decoded| {
        if let Some(known) = decoded.iter().find(|it| it.block.as_ptr() == block.as_ptr() && it.device == device) {
            return Ok(Rc::clone(&known.superblock));
        }
        let unverified = UnverifiedSuperblock::decode(&block).map_err(|error| error.to_string())?;
        let superblock = Rc::new(unverified.judge(layout.placement, bytes).map_err(|error| error.to_string())?.0);
        decoded.truncate(DECODED_MAX - 1);
        decoded.push_front(Decoded { block, device, superblock: Rc::clone(&superblock) });
        Ok(superblock)
    })
}

/// Decodes the metadata in `contents`, as an attach on `node` would.
pub(crate) fn decode(contents: &Contents, layout: &Layout, bytes: u64, node: usize) -> Result<CrashImage, String> {
    let mut superblock = Rc::unwrap_or_clone(superblock(contents, layout, bytes)?);
    let peer_index = match layout.format {
        Format::V08 => 0,
        Format::V09 => 1 - node,
    };
    let area = layout.bitmap_words_bytes_for(superblock.effective_size_sectors);
    let mut words = vec![vec![0u64; layout.slot_words(area)]; 1];
    for page in 0..(area / 4096) as usize {
        let bytes = contents.read(layout.bitmap_page_offset(page) / SECTOR, 8);
        bitmap_page::decode_page(page, &bytes, &mut words);
    }
    let flags = superblock.flags;
    // Without this flag the activity log is ignored, whatever it holds.
    if flags.contains(DeviceFlags::PRIMARY_IND) {
        let ring: Vec<_> = (0..layout.striping.ring_blocks())
            .map(|number| contents.read(layout.activity_log_block_offset(number) / SECTOR, 8))
            .collect();
        let blocks: Vec<&[u8]> = ring.iter().map(AsRef::as_ref).collect();
        apply_al(&mut superblock, layout, &blocks, &mut words, Unusable::SetAll).map_err(|error| error.to_string())?;
    }
    let crashed = flags.contains(DeviceFlags::CRASHED_PRIMARY)
        || layout.format == Format::V08 && flags.contains(DeviceFlags::PRIMARY_IND);
    let all =
        superblock.peer_flag(peer_index, PeerFlags::FULL_SYNC) || flags.contains(DeviceFlags::AL_DISABLED) && crashed;
    let ids = &superblock.generations;
    let tuple = Generations {
        current: ids.current.masked(),
        bitmap: ids.bitmap[peer_index].masked(),
        history: [ids.history[0].masked(), ids.history[1].masked()],
        crashed,
    };
    Ok(CrashImage { superblock, words: words.remove(0), all, tuple })
}

impl CrashImage {
    pub(crate) fn is_dirty(&self, block: u64) -> bool {
        self.all || self.words.get((block / 64) as usize).is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    pub(crate) fn is_consistent(&self) -> bool {
        self.superblock.flags.contains(DeviceFlags::CONSISTENT)
    }

    pub(crate) fn is_up_to_date(&self) -> bool {
        self.is_consistent() && self.superblock.flags.contains(DeviceFlags::WAS_UP_TO_DATE)
    }

    pub(crate) fn is_fresh(&self) -> bool {
        self.superblock.generations.current.is_just_created() || self.superblock.generations.current.is_none()
    }

    /// Returns the generations that this disk would have after a promotion without the peer.
    pub(crate) fn promoted(&self) -> Promoted {
        let mut tuple = self.tuple;
        if tuple.bitmap == 0 {
            tuple.bitmap = tuple.current;
            tuple.current = 0x0123_4567_89ab_cdee;
        }
        Promoted(tuple)
    }

    pub(crate) fn describe(&self) -> String {
        let Generations { current, bitmap, history, crashed } = self.tuple;
        format!(
            "current {current:016X} bitmap {bitmap:016X} history {:016X} {:016X} crashed {crashed} flags {:?} dirty {}{}",
            history[0],
            history[1],
            self.superblock.flags,
            self.words.iter().map(|word| word.count_ones()).sum::<u32>(),
            if self.all { " (all)" } else { "" }
        )
    }
}

/// The generations that a disk would have after a promotion without the peer. See [`CrashImage::promoted`].
#[derive(Clone, Copy)]
pub(crate) struct Promoted(Generations);

/// Returns the resync decision for two disks, with neither node Primary.
pub(crate) fn verdict(images: [&CrashImage; 2]) -> ResyncDecision {
    let by_generations = compare_generations(images[0].tuple, images[1].tuple);
    let inconsistent = images.map(|fork| !fork.is_consistent());
    match inconsistent {
        [true, false] => override_direction(by_generations, 1),
        [false, true] => override_direction(by_generations, 0),
        _ => by_generations,
    }
}

/// Returns the resync decision if node `promoted_node` had been promoted without its peer.
pub(crate) fn decide_resync_if_promoted(images: [&CrashImage; 2], promoted_node: usize) -> ResyncDecision {
    let mut tuples = images.map(|fork| fork.tuple);
    tuples[promoted_node] = images[promoted_node].promoted().0;
    compare_generations(tuples[0], tuples[1])
}

fn override_direction(by_generations: ResyncDecision, source: usize) -> ResyncDecision {
    match by_generations {
        ResyncDecision::Full(_) | ResyncDecision::SplitBrain => ResyncDecision::Full(source),
        ResyncDecision::Unrelated => ResyncDecision::Unrelated,
        ResyncDecision::NoSync | ResyncDecision::Bitmap(_) => ResyncDecision::Bitmap(source),
    }
}

/// Applies DRBD 8.4's generation rules in order, for protocol 96 and later, with shimai's additions.
fn compare_generations(a: Generations, b: Generations) -> ResyncDecision {
    let fresh = |tuple: Generations| tuple.current == 4 || tuple.current == 0;
    match (fresh(a), fresh(b)) {
        (true, true) => return ResyncDecision::NoSync,
        (true, false) => return ResyncDecision::Full(1),
        (false, true) => return ResyncDecision::Full(0),
        (false, false) => {}
    }
    if a.current == b.current {
        return match (a.bitmap != 0, b.bitmap != 0, a.crashed, b.crashed) {
            (true, false, _, _) => ResyncDecision::Bitmap(0),
            (false, true, _, _) => ResyncDecision::Bitmap(1),
            (_, _, false, false) => ResyncDecision::NoSync,
            (_, _, true, false) => ResyncDecision::Bitmap(0),
            (_, _, false, true) => ResyncDecision::Bitmap(1),
            // Both crashed as Primary, so either direction works.
            (_, _, true, true) => ResyncDecision::Bitmap(0),
        };
    }
    let known = |old: u64| old != 0 && old != 4;
    // shimai's rule is weaker than DRBD's: the source may have continued alone since, and its history may have lost the
    // parent.
    let named_from = |parent: u64, new: Generations| {
        (1..=256).any(|tries| parent.wrapping_add(tries * GenerationId::SYNC_OFFSET) == new.bitmap)
    };
    let missed_start = |old: Generations, new: Generations| named_from(old.current, new);
    if a.current == b.bitmap || missed_start(a, b) {
        return ResyncDecision::Bitmap(1);
    }
    if b.history.contains(&a.current) {
        return ResyncDecision::Full(1);
    }
    if b.current == a.bitmap || missed_start(b, a) {
        return ResyncDecision::Bitmap(0);
    }
    if a.history.contains(&b.current) {
        return ResyncDecision::Full(0);
    }
    // shimai only: one node is unchanged since the end of a resync, and the other never learned that it ended.
    let stayed = |old: Generations, new: Generations| {
        let resync = old.history[0];
        let shows = |id: &u64| shimai_generation::has_resync_hash(GenerationId(*id), GenerationId(resync));
        let is_others = shows(&new.current) || new.history.iter().any(shows);
        let is_its_own = resync == old.current.wrapping_add(GenerationId::SYNC_OFFSET << 14) && !is_others;
        old.bitmap == 0 && known(resync) && !is_its_own && (resync == new.bitmap || named_from(resync, new))
    };
    if stayed(a, b) || stayed(b, a) {
        return ResyncDecision::Bitmap(usize::from(stayed(a, b)));
    }
    // shimai only: a source that continued alone during a resync between equal generations has lost its history.
    let continued = |old: Generations, new: Generations| {
        let shows = shimai_generation::has_resync_hash(GenerationId(new.current), GenerationId(new.bitmap));
        old.bitmap == 0 && new.bitmap == old.current.wrapping_add(GenerationId::SYNC_OFFSET << 14) && shows
    };
    if continued(a, b) || continued(b, a) {
        return ResyncDecision::Full(usize::from(continued(a, b)));
    }
    // The last condition is shimai's: the common generation may survive only in the resync IDs derived from it.
    let ids =
        |it: Generations| [it.current, it.bitmap, it.history[0], it.history[1]].into_iter().filter(|&id| known(id));
    let are_related = ids(a).any(|one| ids(b).any(|other| (one ^ other) << 16 == 0));
    let both = a.bitmap == b.bitmap && a.bitmap != 0 || a.history.iter().any(|old| b.history.contains(old));
    if both || are_related {
        return ResyncDecision::SplitBrain;
    }
    ResyncDecision::Unrelated
}

#[cfg(test)]
mod tests {
    use super::*;

    fn side(current: u64, bitmap: u64, history: [u64; 2], crashed: bool) -> Generations {
        Generations { current, bitmap, history, crashed }
    }

    #[test]
    fn simulator_generation_rules_match_the_reference_cases() {
        let a = 0x10;
        let b = 0x20;
        let c = 0x30;
        let d = 0x40;
        let sync = b + GenerationId::SYNC_OFFSET;
        let cases = [
            (side(4, 0, [0; 2], false), side(4, 0, [0; 2], false), ResyncDecision::NoSync),
            (side(4, 0, [0; 2], false), side(a, 0, [0; 2], false), ResyncDecision::Full(1)),
            (side(a, 0, [0; 2], false), side(a, 0, [0; 2], false), ResyncDecision::NoSync),
            (side(a, 0, [0; 2], true), side(a, 0, [0; 2], false), ResyncDecision::Bitmap(0)),
            (side(a, b, [0; 2], false), side(a, 0, [0; 2], true), ResyncDecision::Bitmap(0)),
            (side(a, b, [c, 0], false), side(b, 0, [c, 0], false), ResyncDecision::Bitmap(0)),
            (side(a, sync, [b, 0], false), side(b, 0, [c, 0], false), ResyncDecision::Bitmap(0)),
            (side(a, b, [c, d], false), side(c, 0, [d, 0], false), ResyncDecision::Full(0)),
            (side(a, b, [c, 0], false), side(d, b, [c, 0], false), ResyncDecision::SplitBrain),
            (side(a, sync, [c, d], false), side(b, 0, [c, 0], false), ResyncDecision::Bitmap(0)),
            (side(a, b, [0x50, 0x60], false), side(d, c, [0x70, b], false), ResyncDecision::SplitBrain),
            (side(a, b, [0x50, 0x60], false), side(d, sync, [0x70, 0x80], false), ResyncDecision::SplitBrain),
            (side(a, b, [0x50, 0x60], false), side(d, c, [0x70, 0x80], false), ResyncDecision::Unrelated),
        ];
        for (one, other, expected) in cases {
            assert_eq!(compare_generations(one, other), expected, "{one:x?} {other:x?}");
            let mirrored = match expected {
                ResyncDecision::Bitmap(source) => ResyncDecision::Bitmap(1 - source),
                ResyncDecision::Full(source) => ResyncDecision::Full(1 - source),
                same => same,
            };
            assert_eq!(compare_generations(other, one), mirrored, "{other:x?} {one:x?}");
        }
    }
}
