//! Clears the bits that the copies keep for each other.
//!
//! A copy marks a block for all other copies before it changes it. Only the Primary knows when two copies are equal again:
//! where it has no bit for either. It then sends `ClearBits` to each about the other.
//!
//! Invariants: `ClearBits` to X about Y is sent only when every write that X has not received is retired, since a pending
//! write may still be marked for Y. Y is compared, or a committed slot merge makes Y mark its differences for X itself.

use std::ops::Range;
use std::time::Duration;

use shimai_bitmap::Bitmap;
use shimai_model::ids::NodeId;
use shimai_model::mutants::Mutant;
use shimai_model::units::BlockIndex;
use shimai_wire::copy_message::{CLEAR_RANGES_MAX, CopyMessage};

use super::Stage;
use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::rules::multi_copy::context::Context;
use crate::rules::multi_copy::role::Source;
use crate::rules::multi_copy::state::MultiCopyState;

/// How often bits are cleared during a resync, so that a failover in the middle of it does not repeat what is done.
const CLEAR_INTERVAL: Duration = Duration::from_secs(10);

/// The most runs that are cleared at once, which take 1 MiB. The rest follows when both copies are synchronized.
const CLEAR_RUNS_MAX: usize = 16 * CLEAR_RANGES_MAX;

impl MultiCopyState {
    pub(crate) fn may_clear_uncompared(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.may_clear_uncompared)
    }

    pub(crate) fn has_local_source(&self) -> bool {
        self.period.as_ref().is_some_and(|period| period.source == Source::Local)
    }

    /// True if a copy has all its bits set for an absent one, and only a slot merge allows clearing them.
    pub(crate) fn needs_slot_merge(&self) -> bool {
        let mut comparisons = self.volumes.iter().map(|volume| &volume.comparisons);
        self.has_local_source()
            && comparisons.any(|it| it.has_filled_copy && !(self.members.others - it.compared).is_empty())
    }

    /// Makes a `ClearBits` about these copies due in every session of the volume.
    pub(crate) fn schedule_clear_bits(&mut self, out: &mut Output, volume: VolumeIndex, about: NodeSet) {
        for session in self.peers.iter_mut().filter_map(|peer| peer.volumes[volume].session.as_mut()) {
            session.clear_due = session.clear_due | about;
        }
        self.note_change(out);
    }

    pub(crate) fn settle_clear_bits(&mut self, cx: &mut Context<'_>, volume: VolumeIndex) {
        self.schedule_clear_bits_during_resync(cx.out, volume);
        for peer in self.peers.indices() {
            let Some(session) = self.peers[peer].volumes[volume].session.as_mut() else { continue };
            if session.clear_due.is_empty() || session.stage < Stage::Resyncing {
                continue;
            }
            let is_retired =
                session.first_write.is_some_and(|first| self.volumes[volume].writes.is_retired_before(first));
            if is_retired || Mutant::ClearBeforeRetire.active() {
                let about = std::mem::take(&mut session.clear_due);
                (about & self.clearable_copies(volume))
                    .without(self.node_of(peer))
                    .iter()
                    .for_each(|node| self.send_clear_bits(cx, volume, peer, node));
            } else {
                self.schedule.poll();
            }
        }
    }

    fn schedule_clear_bits_during_resync(&mut self, out: &mut Output, volume: VolumeIndex) {
        let is_resyncing =
            self.peers.indices().any(|peer| self.session(volume, peer).is_some_and(|it| it.stage == Stage::Resyncing));
        let now = out.now;
        let clear_at = &mut self.volumes[volume].comparisons.clear_at;
        *clear_at = is_resyncing.then(|| clear_at.unwrap_or(now + CLEAR_INTERVAL));
        if clear_at.take_if(|at| self.schedule.is_reached(now, *at)).is_some() {
            self.schedule_clear_bits(out, volume, self.members.others);
        }
    }

    /// The copies about which `ClearBits` may be sent.
    fn clearable_copies(&self, volume: VolumeIndex) -> NodeSet {
        let is_merged = self.may_clear_uncompared() || Mutant::ClearUncomparedWithoutMerge.active();
        if is_merged && self.has_local_source() {
            self.members.others
        } else {
            self.volumes[volume].comparisons.compared
        }
    }

    fn send_clear_bits(&self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex, node: NodeId) {
        let state = &cx.volumes[volume];
        let (Some((bitmap, own)), Some((_, other))) = (state.slot(self.node_of(peer)), state.slot(node)) else {
            return;
        };
        let runs: Vec<_> = unmarked_runs(bitmap, [own, other]).take(CLEAR_RUNS_MAX).collect();
        for ranges in runs.chunks(CLEAR_RANGES_MAX) {
            cx.send_copy_message(volume, peer, CopyMessage::ClearBits { node, ranges: ranges.to_vec() });
        }
    }
}

impl Resource {
    pub(crate) fn on_clear_bits(&mut self, volume: VolumeIndex, node: NodeId, ranges: &[Range<u64>]) {
        if let Some((bitmap, slot)) = self.local_disk(volume).slot_mut(node) {
            for range in ranges {
                bitmap.clear_range(slot, BlockIndex(range.start), BlockIndex(range.end));
            }
        }
        self.volumes[volume].write_cleared_bits(&mut self.out);
    }
}

/// The runs of blocks that are clear in both slots.
fn unmarked_runs(bitmap: &Bitmap, slots: [usize; 2]) -> impl Iterator<Item = Range<u64>> {
    let next_set = |slot, from| bitmap.next_set(slot, from).unwrap_or(BlockIndex(bitmap.blocks()));
    let mut first = BlockIndex(0);
    // Each slot's first set bit from `first` on. It is kept, so that no part of a slot is searched twice.
    let mut marked = slots.map(|slot| next_set(slot, first));
    std::iter::from_fn(move || {
        while let Some(side) = marked.iter().position(|block| *block == first) {
            first = bitmap.next_clear(slots[side], first)?;
            for (block, slot) in marked.iter_mut().zip(slots).filter(|(block, _)| **block < first) {
                *block = next_set(slot, first);
            }
        }
        let end = marked[0].min(marked[1]);
        Some(std::mem::replace(&mut first, end).0..end.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmarked_runs_leave_out_the_bits_of_both_slots() {
        let mut bitmap = Bitmap::new(100, 3);
        for (slot, first, end) in [(0, 0, 3), (1, 2, 5), (2, 5, 100), (1, 70, 71)] {
            bitmap.set_range(slot, BlockIndex(first), BlockIndex(end));
        }
        assert_eq!(unmarked_runs(&bitmap, [0, 1]).collect::<Vec<_>>(), [5..70, 71..100]);
        assert_eq!(unmarked_runs(&bitmap, [0, 2]).map(|run| (run.start, run.end)).collect::<Vec<_>>(), [(3, 5)]);
    }

    #[test]
    fn unmarked_runs_are_maximal_and_cover_the_clear_blocks_of_every_small_bitmap() {
        for words in (0..64_u64).flat_map(|one| (0..64).map(move |other| [one, other])) {
            let mut bitmap = Bitmap::new(6, 2);
            (0..2).for_each(|slot| _ = bitmap.merge_bytes(slot, 0, &words[slot].to_le_bytes()));
            let runs: Vec<_> = unmarked_runs(&bitmap, [0, 1]).collect();
            let clear = (0..6).filter(|block| (words[0] | words[1]) >> block & 1 == 0);
            assert!(runs.iter().cloned().flatten().eq(clear), "{words:?}: {runs:?}");
            assert!(runs.windows(2).all(|pair| pair[0].end < pair[1].start), "{words:?}: {runs:?}");
        }
    }
}
