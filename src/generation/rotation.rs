//! How each event changes a disk's generation UUIDs.
//!
//! ```text
//!                current      bitmap        history
//! in sync        G1           -             ...
//! peer lost      G2 (new)     G1            ...              the bitmap tracks changes since G1
//! resync, source G2           S             G1 ...           S = G1 + 2^48, or random
//! resync, target S            -             ...
//! resync done    G2           -             S G1 ...         on both sides
//! ```
//!
//! The events are those of DRBD 8.4, on either metadata format. `peer` is the index of the peer's entry (v08: 0, v09:
//! its node id). On v09, the entries of other nodes are also set if their bitmap would otherwise start from a
//! generation that is no longer recorded.
//!
//! Invariant: after every event, a bitmap slot covers all changes since the generation in its entry. The caller must
//! write and flush the set before any action that relies on it.

use shimai_model::generation_id::{GenerationId, GenerationSet};
use shimai_model::ids::NodeId;
use shimai_model::mutants::Mutant;

use super::tuple::Tuple;

/// The limit on consecutive resync starts missing from the target's superblock. The target writes it at each start, so
/// there are few.
const TRIES_MAX: u64 = 256;

/// How a metadata format keeps identifiers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryRules {
    /// One peer, two history entries.
    V08,
    /// An entry per node id, 32 history entries without duplicates.
    V09 {
        /// Our node id: its entry is never used.
        own: NodeId,
        /// A mask, by node id, of the other nodes that keep receiving this node's writes during the event.
        in_step: u32,
    },
}

/// The set as one peer sees it. Flags and the number of changed blocks are left for the caller to fill in.
#[must_use]
pub fn tuple_of(set: &GenerationSet, peer: usize) -> Tuple {
    Tuple {
        current: set.current,
        bitmap: set.bitmap[peer],
        history: [set.history[0], set.history[1]],
        ..Tuple::default()
    }
}

/// Adds `id` as the newest history entry, unless it is empty.
///
/// v09 stores no duplicates (an existing entry moves to the front, where the lost-packet rules look for it), no Primary
/// flags, and neither "just created" nor the current generation. Unlike DRBD 9, this keeps a UUID that another node's
/// entry also holds, because this protocol does not send those entries to the peer.
pub fn push(set: &mut GenerationSet, id: GenerationId, rules: HistoryRules) {
    if id.is_none() || Mutant::ShortGenerationHistory.active() {
        return;
    }
    match rules {
        HistoryRules::V08 => push_unchecked(&mut set.history[..2], id),
        HistoryRules::V09 { .. } if id.is_just_created() || id.same_as(set.current) => {}
        HistoryRules::V09 { .. } => {
            let end = set.history.iter().position(|known| known.same_as(id)).unwrap_or(set.history.len() - 1);
            push_unchecked(&mut set.history[..=end], id.with_primary_flag(false));
        }
    }
}

/// Puts `id` in front; the oldest entry falls off.
pub(super) fn push_unchecked(history: &mut [GenerationId], id: GenerationId) {
    history.rotate_right(1);
    if let Some(first) = history.first_mut() {
        *first = id;
    }
}

/// Starts a new current generation from `random`, before writes that `peer` will not receive. The old one becomes the
/// bitmap UUID for that peer.
///
/// If a bitmap UUID is already set, it stays, because the bitmap tracks changes since then; the old current UUID goes
/// into the history instead. (DRBD 8.4 overwrites it, which only a forced promotion can cause, and so loses the
/// bitmap's starting point.)
pub fn new_current(set: &mut GenerationSet, peer: usize, random: u64, primary: bool, rules: HistoryRules) {
    let ended = set.current;
    if Mutant::NoGenerationOnFreshDisk.active() && ended.is_just_created() {
        return;
    }
    let parent = match rules {
        _ if !ended.is_just_created() && !ended.is_none() => ended,
        HistoryRules::V08 => GenerationId::JUST_CREATED,
        HistoryRules::V09 { .. } => new_id(mix(random)),
    };
    set.current = new_id(random).with_primary_flag(primary);
    if set.bitmap[peer].is_none() {
        set.bitmap[peer] = parent;
    } else if !set.bitmap[peer].same_as(ended) {
        push(set, ended.with_primary_flag(false), rules);
    }
    set_bitmap_of_others(set, peer, parent, rules);
}

/// Replaces the current UUID before a write, when no other disk has that generation but applications elsewhere may know
/// it. The old UUID is not added to the history, which so keeps the generations that other disks may have.
pub fn rename_current(set: &mut GenerationSet, random: u64) {
    set.current = new_id(random).with_primary_flag(set.current.primary_flag());
}

/// Starts a new generation on the operator's command while StandAlone: moves the bitmap UUID to the history, then calls
/// [`new_current`]. Bitmap bits stay unless the operator also clears them.
pub fn new_current_by_admin(set: &mut GenerationSet, peer: usize, random: u64, primary: bool, rules: HistoryRules) {
    retire_bitmap(set, peer, rules);
    new_current(set, peer, random, primary, rules);
}

/// Declares two fresh, connected disks equal: starts a new generation without a bitmap UUID. The peer adopts it
/// ([`adopt_skip_initial_sync`]), and both clear their bitmaps.
pub fn skip_initial_sync(set: &mut GenerationSet, peer: usize, random: u64, primary: bool, rules: HistoryRules) {
    new_current(set, peer, random, primary, rules);
    set.bitmap[peer] = GenerationId::NONE;
}

/// Adopts the peer's generation after the peer has declared both fresh disks equal.
pub fn adopt_skip_initial_sync(set: &mut GenerationSet, peer: usize, peer_current: GenerationId) {
    set.current = peer_current.with_primary_flag(set.current.primary_flag());
    set.bitmap[peer] = GenerationId::NONE;
}

/// Rotates the source's UUIDs at the start of a resync to a disk of generation `target`. Returns the resync UUID, to be
/// sent once the set is on disk. It derives from the bitmap UUID, or else from the current one, so that
/// [`resync_may_have_ended`] can detect the start.
///
/// The resync's bitmap covers everything that the target lacks, so `target` becomes the bitmap UUID first if it is in
/// the history. DRBD 8.4 keeps the old bitmap UUID, and may then not recognize a target that missed the start.
pub fn resync_started_source(
    set: &mut GenerationSet,
    peer: usize,
    target: GenerationId,
    rules: HistoryRules,
) -> GenerationId {
    // After a resolved split brain, the target's generation is not in the history. Keep 8.4's behaviour then, so that
    // the split brain is detected again if the target misses the start.
    let known = set.history[..2].iter().any(|id| id.same_as(target));
    if known && is_bitmap_of_other_generation(set.bitmap[peer], set.current, target) {
        retire_bitmap(set, peer, rules);
        set.bitmap[peer] = target.with_primary_flag(false);
    }
    let parent = set.bitmap[peer];
    let sync_id =
        if parent.is_none() || parent.is_just_created() { orphan_sync_id(set.current) } else { derived(parent) };
    push(set, parent, rules);
    set.bitmap[peer] = sync_id;
    sync_id
}

/// Whether the bitmap UUID differs from the resync target's generation. False if the target is fresh or has the
/// `current` generation.
fn is_bitmap_of_other_generation(bitmap: GenerationId, current: GenerationId, target: GenerationId) -> bool {
    let known = target.is_none() || target.is_just_created() || target.same_as(current);
    !known && !bitmap.same_as(target)
}

/// Applies to the target's copy of the `source` tuple the bitmap UUID change that [`resync_started_source`] made on the
/// source. `target` is the local generation. Does nothing for a DRBD 8.4 source, which derives `sync_id` from its old
/// bitmap UUID.
pub fn follow_source_start(source: &mut Tuple, target: GenerationId, sync_id: GenerationId) {
    if is_bitmap_of_other_generation(source.bitmap, source.current, target) && sync_id.same_as(derived(target)) {
        push_unchecked(&mut source.history, source.bitmap);
        source.bitmap = target.with_primary_flag(false);
    }
}

/// The resync UUID for the bitmap UUID `parent`. Uses DRBD's offset, which DRBD checks for.
fn derived(parent: GenerationId) -> GenerationId {
    GenerationId(parent.masked().wrapping_add(GenerationId::SYNC_OFFSET))
}

/// Whether `id` derives from `parent` by one or more `derived` steps. Each resync attempt derives its UUID from the
/// previous one.
pub(super) fn is_derived(id: GenerationId, parent: GenerationId) -> bool {
    let tries = id.masked().wrapping_sub(parent.masked());
    tries != 0 && tries.is_multiple_of(GenerationId::SYNC_OFFSET) && tries <= GenerationId::SYNC_OFFSET * TRIES_MAX
}

/// The resync UUID to use when there is no bitmap UUID; DRBD uses a random one. Its offset from `current` is larger
/// than repeated `derived` steps reach.
pub(super) fn orphan_sync_id(current: GenerationId) -> GenerationId {
    let id = GenerationId(current.masked().wrapping_add(GenerationId::SYNC_OFFSET << 14));
    if id.is_none() || id.is_just_created() { new_id(id.0) } else { id }
}

/// Whether this node started a resync as source under the current generation. The target may then have finished and
/// hold that generation too, without this node knowing.
#[must_use]
pub fn resync_may_have_ended(set: &GenerationSet, peer: usize) -> bool {
    let bitmap = set.bitmap[peer];
    // v09 stores the history in other sectors. After a torn write, only the history may be new; it then starts with a
    // UUID that the other fields still hold.
    let is_ahead = set.history[0].same_as(bitmap) || set.history[0].same_as(set.current);
    let orphan = orphan_sync_id(set.current);
    let started = [derived(set.history[0]), derived(set.history[usize::from(is_ahead)]), orphan];
    // Or the torn write of a later attempt updated everything except the history.
    let is_retry = is_derived(bitmap, orphan);
    let has_hash = embed_resync_hash(set, peer, set.current.0) == set.current.0;
    !bitmap.is_none() && (has_hash || is_retry || started.into_iter().any(|id| id.same_as(bitmap)))
}

/// The UUID bits that [`embed_resync_hash`] sets. One in 16 million other UUIDs also matches, which causes one unnecessary
/// new generation.
const RESYNC_HASH_BITS: u64 = 0x01ff_fffe;

/// Adjusts `random` for a new generation that a resync target will adopt. If the resync already has a UUID, the history
/// will no longer show its origin, so a hash of it is embedded in the result for [`resync_may_have_ended`].
#[must_use]
pub fn embed_resync_hash(set: &GenerationSet, peer: usize, random: u64) -> u64 {
    match set.bitmap[peer] {
        id if id.is_none() => random,
        id => random & !RESYNC_HASH_BITS | mix(id.masked()) & RESYNC_HASH_BITS,
    }
}

/// Whether `generation` contains the hash of `resync`, which shows that the source created it during that resync.
#[must_use]
pub fn has_resync_hash(generation: GenerationId, resync: GenerationId) -> bool {
    (generation.0 ^ mix(resync.masked())) & RESYNC_HASH_BITS == 0
}

/// Returns an identifier for a *continuation* of `parent`: a generation that a Secondary begins for the writes of a Primary
/// without a disk. Its upper half is from `random`, and its lower half is a hash of the upper half and the parent.
pub fn continuation_of(parent: GenerationId, random: u64) -> u64 {
    const HASH_BITS: u64 = 0xffff_ffff;
    let upper = random & !HASH_BITS;
    upper | mix(mix(parent.masked()) ^ upper) & HASH_BITS & !1
}

/// Whether `generation` was made by [`continuation_of`] from `parent`. One random identifier in 2³¹ also passes.
pub fn is_continuation_of(generation: GenerationId, parent: GenerationId) -> bool {
    !parent.is_none() && generation.masked() == continuation_of(parent, generation.0)
}

/// Rotates the target's UUIDs at the start of a resync. The peer's `sync_id` becomes the current UUID, because the data
/// no longer matches any generation.
pub fn resync_started_target(set: &mut GenerationSet, peer: usize, sync_id: GenerationId, rules: HistoryRules) {
    let ended = set.current;
    if !ended.is_just_created() && !ended.is_none() && !ended.same_as(sync_id) {
        set_bitmap_of_others(set, peer, ended, rules);
    }
    set.current = sync_id.with_primary_flag(ended.primary_flag());
    set.bitmap[peer] = GenerationId::NONE;
}

/// Rotates the source's UUIDs at the end of a resync: moves the bitmap UUID into the history.
pub fn resync_finished_source(set: &mut GenerationSet, peer: usize, rules: HistoryRules) {
    retire_bitmap(set, peer, rules);
}

/// Rotates the target's UUIDs after a resync without failed blocks. Adopts the current UUID and history that `source`
/// had at the handshake, then adds the entries that the source has added since.
pub fn resync_finished_target(
    set: &mut GenerationSet,
    peer: usize,
    source: &Tuple,
    primary: bool,
    rules: HistoryRules,
) {
    let sync_id = set.current;
    set.current = source.current.with_primary_flag(primary);
    set.bitmap[peer] = GenerationId::NONE;
    if rules == HistoryRules::V08 {
        set.history[..2].copy_from_slice(&source.history);
    } else {
        push(set, source.history[1], rules);
        push(set, source.history[0], rules);
    }
    push(set, source.bitmap, rules);
    push(set, sync_id, rules);
}

/// Sets the Primary flag in the current UUID.
pub fn become_primary(set: &mut GenerationSet) {
    set.current = set.current.with_primary_flag(true);
}

/// Clears the Primary flag in the current UUID.
pub fn become_secondary(set: &mut GenerationSet) {
    set.current = set.current.with_primary_flag(false);
}

fn retire_bitmap(set: &mut GenerationSet, peer: usize, rules: HistoryRules) {
    let retired = std::mem::take(&mut set.bitmap[peer]);
    push(set, retired, rules);
}

/// On v09, sets `parent` as the bitmap UUID of every other node that has none and misses the writes. For unconfigured
/// node ids this is "day 0": all get the same UUID at the first change, and a new peer may later inherit such a slot,
/// which records every write since.
fn set_bitmap_of_others(set: &mut GenerationSet, peer: usize, parent: GenerationId, rules: HistoryRules) {
    let HistoryRules::V09 { own, in_step } = rules else { return };
    for (index, entry) in set.bitmap.iter_mut().enumerate() {
        let is_concerned = index != peer && index != own.index() && in_step >> index & 1 == 0;
        if is_concerned && entry.is_none() {
            *entry = parent;
        }
    }
}

/// An id from random bits that cannot be taken for "none" or "just created".
fn new_id(random: u64) -> GenerationId {
    let id = GenerationId(random & !1);
    if id.is_none() || id.is_just_created() { GenerationId(mix(random) & !1 | 1 << 63) } else { id }
}

/// A second value from the same random bits, where an event needs two (the mixer of SplitMix64).
fn mix(random: u64) -> u64 {
    let mut bits = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}
