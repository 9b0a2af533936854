//! The oracle: tracks the guarantees given to applications, independently of the state machines.
//!
//! Each write has a unique ID, stored in every sector that it covers. For each copy and sector, the oracle keeps the
//! IDs that the copy may *legally* hold. A submitted write may be on any copy. On each copy that holds it, an
//! acknowledged write replaces all writes that ended before it began. A power loss may bring back data from before an
//! unstable write. A copy that missed a write stays legal; the generation invariants decide whether it may serve.
//!
//! *Exclusive* writes were acknowledged while only one copy held them. A copy is *alone* if it was the only disk under
//! a Primary, so a new generation may have begun there.
//!
//! Protocols A and B acknowledge writes before the other copy has them. Such writes are *in transit* while the
//! connection lasts. They are also *unreplicated*: a takeover may legally lose them, until a new generation begins on
//! the copy that has them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::contents::{BLOCK, Contents, SECTOR};
use crate::disk::Span;

/// A write, trim or write-zeroes of an application.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) volume: usize,
    pub(crate) span: Span,
    /// True if the write stores zeroes instead of its ID.
    pub(crate) zeroes: bool,
    pub(crate) submitted: u64,
    pub(crate) acked: bool,
    /// The logical time at which the write got its reply or its process died.
    pub(crate) ended: Option<u64>,
}

/// One node's copy of a volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copy {
    /// The write IDs that each sector may hold. An absent sector was never written.
    legal: BTreeMap<u64, Vec<u64>>,
    /// Sector → id of an acknowledged write that the other copy lacks.
    pub(crate) exclusive: BTreeMap<u64, u64>,
    /// Sector → ID of a write that was acknowledged before the other copy had it.
    unreplicated: BTreeMap<u64, u64>,
    /// Like `unreplicated`, but only while the connection that carries the write lasts.
    transit: BTreeMap<u64, u64>,
    /// Sector → ID of an acknowledged write that the other copy has lost, even if its replacement there is legal.
    undone: BTreeMap<u64, u64>,
    /// True if this was the only disk under a Primary at some time since the copies were last identical.
    pub(crate) alone: bool,
    /// The logical time at which the copy became alone. `left_behind` is the other disk's generation at that time.
    pub(crate) alone_since: u64,
    pub(crate) left_behind: Option<u64>,
    /// True if the operator has discarded this copy.
    pub(crate) is_discarded: bool,
    /// True if the disk was replaced since the copies were last identical.
    pub(crate) is_new: bool,
}

impl Copy {
    /// Makes every value that is legal on `other` legal on this copy too.
    pub(crate) fn allow(&mut self, other: Self) {
        other.legal.into_iter().for_each(|(sector, ids)| self.legal.entry(sector).or_default().extend(ids));
    }

    /// Marks the copy as discarded, because its disk was replaced.
    pub(crate) fn abandon(&mut self) {
        *self = Self { legal: std::mem::take(&mut self.legal), is_discarded: true, is_new: true, ..Self::default() };
    }

    pub(crate) fn has_exclusive_writes(&self) -> bool {
        self.alone || [&self.exclusive, &self.undone, &self.unreplicated].iter().any(|writes| !writes.is_empty())
    }

    /// Forgets which writes the other copy lacks, because it has them now or this copy will be discarded.
    pub(crate) fn clear_missing_on_peer(&mut self) {
        self.exclusive.clear();
        let transit = &self.transit;
        self.undone.clear();
        self.unreplicated.retain(|sector, _| transit.contains_key(sector));
    }
}

/// What a sector holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SectorValue {
    Zeroes,
    Write(u64),
    Garbage,
}

/// The record of all writes in a simulation run, and of their legal effects.
#[derive(Default)]
pub(crate) struct Oracle {
    records: Vec<Record>,
    /// A logical clock that counts submissions and completions.
    pub(crate) order: u64,
    /// By volume, then node.
    pub(crate) copies: Vec<[Copy; 2]>,
    /// By volume, the silently corrupted blocks, which may hold anything.
    pub(crate) corrupted: Vec<BTreeSet<u64>>,
}

/// The bytes of a write: each sector carries the id and its own number, 32 times.
pub(crate) fn write_payload(id: u64, start: u64, sectors: u64) -> Bytes {
    let mut bytes = Vec::with_capacity((sectors * SECTOR) as usize);
    for sector in start..start + sectors {
        let mut unit = [0; 16];
        unit[..8].copy_from_slice(&id.to_be_bytes());
        unit[8..].copy_from_slice(&sector.to_be_bytes());
        bytes.extend_from_slice([unit; SECTOR as usize / 16].as_flattened());
    }
    Bytes::from(bytes)
}

/// What a sector of a disk or of a reply holds; `None` reads as zeroes.
pub(crate) fn decode_sector(sector: u64, bytes: Option<&[u8]>) -> SectorValue {
    let Some(bytes) = bytes else { return SectorValue::Zeroes };
    let (units, _) = bytes.as_chunks::<16>();
    let Some(first) = units.first() else { return SectorValue::Garbage };
    if units[1..].as_flattened() != units[..units.len() - 1].as_flattened() {
        return SectorValue::Garbage;
    }
    let number = u128::from_be_bytes(*first);
    match ((number >> 64) as u64, number as u64) {
        (0, 0) => SectorValue::Zeroes,
        (id, at) if id > 0 && at == sector => SectorValue::Write(id),
        _ => SectorValue::Garbage,
    }
}

fn record(records: &[Record], id: u64) -> Option<&Record> {
    records.get(id.checked_sub(1)? as usize)
}

/// True if write `old` ended before `new` began, so that `new` permanently replaces it.
fn is_superseded(records: &[Record], old: u64, new: u64) -> bool {
    let Some(new) = record(records, new) else { return false };
    match record(records, old) {
        None => true,
        Some(record) => record.ended.is_some_and(|ended| ended < new.submitted),
    }
}

impl Oracle {
    pub(crate) fn new(volumes: usize) -> Self {
        Self {
            copies: vec![<[Copy; 2]>::default(); volumes],
            corrupted: vec![BTreeSet::new(); volumes],
            ..Self::default()
        }
    }

    /// The id the next write will get.
    pub(crate) fn next_id(&self) -> u64 {
        self.records.len() as u64 + 1
    }

    pub(crate) fn record(&self, id: u64) -> Option<&Record> {
        record(&self.records, id)
    }

    /// Returns all writes ever submitted to a sector, with their IDs.
    pub(crate) fn writes_to(&self, volume: usize, sector: u64) -> impl Iterator<Item = (u64, &Record)> {
        (1..).zip(&self.records).filter(move |(_, it)| (it.span.0..it.span.1).contains(&sector) && it.volume == volume)
    }

    /// True if a write to the sector ended after the logical time `order`, or has not ended.
    pub(crate) fn was_written_since(&self, volume: usize, sector: u64, order: u64) -> bool {
        self.writes_to(volume, sector).any(|(_, write)| write.ended.is_none_or(|ended| ended > order))
    }

    pub(crate) fn submit(&mut self, volume: usize, span: Span, zeroes: bool) -> u64 {
        self.order += 1;
        let record = Record { volume, span, zeroes, submitted: self.order, acked: false, ended: None };
        self.records.push(record);
        let id = self.records.len() as u64;
        for copy in &mut self.copies[volume] {
            let mut known = 0;
            for (_, ids) in copy.legal.range_mut(span.0..span.1) {
                ids.push(id);
                known += 1;
            }
            if known < span.1 - span.0 {
                (span.0..span.1).for_each(|sector| _ = copy.legal.entry(sector).or_insert_with(|| vec![0, id]));
            }
        }
        id
    }

    /// Ends a write that will never be acknowledged. It may or may not have taken effect.
    pub(crate) fn end_in_doubt(&mut self, id: u64) {
        self.order += 1;
        if let Some(record) = self.records.get_mut(id as usize - 1) {
            record.ended.get_or_insert(self.order);
        }
    }

    fn is_superseded(&self, old: u64, new: u64) -> bool {
        is_superseded(&self.records, old, new)
    }

    pub(crate) fn is_corrupted(&self, volume: usize, sector: u64) -> bool {
        self.corrupted[volume].contains(&(sector / BLOCK))
    }

    /// Whether what the sector holds is write `id` or one that could have come after it.
    pub(crate) fn is_at_least(&self, copy: (usize, usize), sector: u64, seen: SectorValue, id: u64) -> bool {
        match seen {
            _ if self.is_corrupted(copy.0, sector) => true,
            SectorValue::Garbage => false,
            SectorValue::Write(found) => found == id || !self.is_superseded(found, id),
            SectorValue::Zeroes => {
                let legal = self.copies[copy.0][copy.1].legal.get(&sector);
                legal.into_iter().flatten().any(|&other| {
                    self.record(other).is_some_and(|record| record.zeroes)
                        && (other == id || !self.is_superseded(other, id))
                })
            }
        }
    }

    /// Like `is_at_least`, for earlier disk contents: zeroes may come from a write that is no longer legal there.
    pub(crate) fn was_at_least(&self, copy: (usize, usize), sector: u64, seen: SectorValue, id: u64) -> bool {
        let zeroed = |(number, record): (usize, &Record)| {
            let covers = record.volume == copy.0 && (record.span.0..record.span.1).contains(&sector);
            record.zeroes && covers && !self.is_superseded(number as u64 + 1, id)
        };
        self.is_at_least(copy, sector, seen, id)
            || (seen == SectorValue::Zeroes && self.records.iter().enumerate().any(zeroed))
    }

    /// Records an acknowledgement. Returns which copies hold the whole write, or as the error a sector that no copy
    /// holds.
    ///
    /// `sender` is the node that will still send the write to the other (protocols A and B, while connected). `lapsed`
    /// means that the other copy may have lost the write in a power loss that has not been noticed yet.
    pub(crate) fn acknowledge(
        &mut self,
        id: u64,
        views: [Option<&Contents>; 2],
        sender: Option<usize>,
        lapsed: bool,
    ) -> Result<[bool; 2], u64> {
        self.order += 1;
        let order = self.order;
        let Some(record) = self.records.get_mut(id as usize - 1) else { return Ok([true; 2]) };
        record.acked = true;
        record.ended = Some(order);
        let volume = record.volume;
        let span = record.span;
        let zeroes = record.zeroes;
        let mut everywhere = [true; 2];
        let mut cursors = views.map(|view| view.map(|view| view.cursor(span.0)));
        for sector in span.0..span.1 {
            let seen =
                cursors.each_mut().map(|it| it.as_mut().map(|it| decode_sector(sector, it.bytes(sector, sector + 1))));
            let holds =
                [0, 1].map(|node| seen[node].is_some_and(|it| self.is_at_least((volume, node), sector, it, id)));
            for node in 0..2 {
                everywhere[node] &= holds[node];
                // If the sector already held zeroes, they do not prove that this write or a later one arrived, so an
                // older write may still land.
                let is_blank = seen[node] == Some(SectorValue::Zeroes);
                if holds[node] && !((zeroes || is_blank) && self.had_zeroes(volume, node, sector, id)) {
                    self.settle(volume, node, sector, id);
                }
            }
            if let Some(sender) = sender {
                let seen = seen.map(|seen| seen.unwrap_or(SectorValue::Zeroes));
                if !zeroes && self.has_arrived(volume, sender, sector, seen, id) {
                    self.copies[volume][sender].transit.remove(&sector);
                } else {
                    self.copies[volume][sender].transit.insert(sector, id);
                }
            }
            let copies = &mut self.copies[volume];
            match (holds, sender) {
                ([false, false], _) => return Err(sector),
                ([true, true], _) => copies.iter_mut().for_each(|copy| {
                    copy.exclusive.remove(&sector);
                    copy.unreplicated.remove(&sector);
                }),
                ([first, _], None) if !lapsed => {
                    copies[usize::from(!first)].exclusive.insert(sector, id);
                }
                ([first, _], _) => {
                    copies[usize::from(!first)].exclusive.remove(&sector);
                    copies[usize::from(!first)].unreplicated.insert(sector, id);
                }
            }
        }
        Ok(everywhere)
    }

    /// Whether the sector may have read as zeroes without that write.
    fn had_zeroes(&self, volume: usize, node: usize, sector: u64, id: u64) -> bool {
        let legal = self.copies[volume][node].legal.get(&sector);
        let others = legal.into_iter().flatten().filter(|&&other| other != id);
        others.into_iter().any(|&other| self.record(other).is_none_or(|record| record.zeroes))
    }

    fn settle(&mut self, volume: usize, node: usize, sector: u64, id: u64) {
        let Self { records, copies, .. } = self;
        if let Some(legal) = copies[volume][node].legal.get_mut(&sector) {
            legal.retain(|&old| !is_superseded(records, old, id));
        }
    }

    /// Marks a copy as the only disk under a Primary.
    pub(crate) fn begin_alone(&mut self, volume: usize, node: usize, others_generation: Option<u64>) {
        let order = self.order;
        let copy = &mut self.copies[volume][node];
        (copy.alone, copy.alone_since, copy.left_behind) = (true, order, others_generation);
    }

    /// True if write `id` began after the other copy continued alone, and this copy never did.
    pub(crate) fn is_newer_than_disconnect(&self, volume: usize, node: usize, id: u64) -> bool {
        let own = &self.copies[volume][node];
        let other = &self.copies[volume][1 - node];
        other.alone && !own.alone && self.record(id).is_some_and(|record| record.submitted > other.alone_since)
    }

    /// Makes this copy's unreplicated writes exclusive. After a new generation has begun, they may no longer be lost
    /// silently.
    pub(crate) fn make_unreplicated_exclusive(&mut self, volume: usize, node: usize) {
        let copy = &mut self.copies[volume][node];
        let unreplicated = std::mem::take(&mut copy.unreplicated);
        for (sector, id) in unreplicated {
            copy.exclusive.entry(sector).and_modify(|other| *other = id.max(*other)).or_insert(id);
        }
    }

    /// Records a write to `span` on a copy, and ends the transit of the writes that have now arrived there.
    pub(crate) fn arrive(&mut self, volume: usize, node: usize, span: Span, views: [&Contents; 2]) {
        let found: Vec<(u64, u64)> = self.copies[volume][1 - node]
            .transit
            .range(span.0..span.1)
            .map(|(&sector, &id)| (sector, id))
            .filter(|&(sector, id)| {
                let seen = views.map(|view| decode_sector(sector, view.sector(sector)));
                // The zeroes may come from an earlier write, with other writes still in transit between the two.
                let is_last =
                    seen[0] != SectorValue::Zeroes || self.record(id).is_none_or(|it| !it.zeroes || it.span == span);
                is_last && self.has_arrived(volume, 1 - node, sector, seen, id)
            })
            .collect();
        for (sector, id) in found {
            self.copies[volume][1 - node].transit.remove(&sector);
            self.copies[volume][1 - node].unreplicated.remove(&sector);
            self.settle(volume, node, sector, id);
        }
    }

    /// True if the receiver's sector matches the sender's or, for a diskless sender, holds write `id`. Concurrent
    /// writes may land in any order, so only the final value counts.
    fn has_arrived(&self, volume: usize, sender: usize, sector: u64, seen: [SectorValue; 2], id: u64) -> bool {
        match self.is_at_least((volume, sender), sector, seen[sender], id) {
            true => seen[0] == seen[1],
            false => self.is_among(seen[1 - sender], &[id]),
        }
    }

    /// Marks the acknowledged writes that the other copy lacks as in transit again.
    pub(crate) fn retransmit(&mut self, volume: usize, node: usize) {
        let copy = &mut self.copies[volume][node];
        copy.transit.extend(copy.undone.iter().chain(&copy.unreplicated));
    }

    /// Clears all writes in transit from `node`.
    pub(crate) fn end_transit(&mut self, volume: usize, node: usize) {
        self.copies[volume][node].transit.clear();
    }

    /// Whether an acknowledged write of these sectors is on its way to the other copy.
    pub(crate) fn is_in_transit(&self, volume: usize, span: Span) -> bool {
        self.copies[volume].iter().any(|copy| copy.transit.range(span.0..span.1).next().is_some())
    }

    /// Returns the IDs that a read on node `reader` may find on `node`'s copy. Writes that `reader` sent there arrive
    /// before its read.
    pub(crate) fn legal_for(&self, reader: usize, volume: usize, node: usize, sector: u64) -> Vec<u64> {
        let mut ids = self.legal(volume, node, sector);
        if let Some(&sent) = self.copies[volume][reader].transit.get(&sector).filter(|_| reader != node) {
            ids.retain(|&id| !self.is_superseded(id, sent));
        }
        ids
    }

    /// Ids that a sector of a copy may hold.
    pub(crate) fn legal(&self, volume: usize, node: usize, sector: u64) -> Vec<u64> {
        self.copies[volume][node].legal.get(&sector).cloned().unwrap_or_else(|| vec![0])
    }

    /// True if `seen` comes from a write that had not ended at the logical time `order`. A slow read may return it
    /// although later writes have replaced it.
    pub(crate) fn was_in_flight(&self, volume: usize, sector: u64, seen: SectorValue, order: u64) -> bool {
        let was_open = |record: &Record| record.ended.is_none_or(|ended| ended > order);
        let zeroes = |it: &&Record| it.zeroes && it.volume == volume && (it.span.0..it.span.1).contains(&sector);
        match seen {
            SectorValue::Write(id) => self.record(id).is_some_and(was_open),
            SectorValue::Zeroes => self.records.iter().filter(zeroes).any(was_open),
            SectorValue::Garbage => false,
        }
    }

    /// Whether what was seen is one of these ids.
    pub(crate) fn is_among(&self, seen: SectorValue, ids: &[u64]) -> bool {
        match seen {
            SectorValue::Garbage => false,
            SectorValue::Write(id) => ids.contains(&id),
            SectorValue::Zeroes => ids.iter().any(|&id| id == 0 || self.record(id).is_some_and(|record| record.zeroes)),
        }
    }

    /// Records that a power loss changed a sector. The old value becomes legal, and a lost write is no longer
    /// exclusive. If both copies held the acknowledged write, the surviving copy (whose value is `other`) now owes it.
    pub(crate) fn regress(
        &mut self,
        volume: usize,
        node: usize,
        sector: u64,
        [before, after]: [SectorValue; 2],
        other: Option<SectorValue>,
    ) {
        let ids = self.legal(volume, node, sector);
        let is_zeroing = |id: &u64| self.record(*id).is_some_and(|record| record.zeroes && record.acked);
        let held = match before {
            SectorValue::Write(id) => Some(id),
            SectorValue::Zeroes => ids.iter().copied().filter(is_zeroing).max(),
            SectorValue::Garbage => None,
        };
        if let Some(id) = held
            && other == Some(before)
            && self.record(id).is_some_and(|record| record.acked)
        {
            self.copies[volume][1 - node].undone.insert(sector, id);
            if !self.is_at_least((volume, node), sector, after, id) {
                self.copies[volume][1 - node].unreplicated.insert(sector, id);
            }
        }
        if !self.is_among(after, &ids) {
            let id = if let SectorValue::Write(id) = after { id } else { 0 };
            self.copies[volume][node].legal.entry(sector).or_insert_with(|| vec![0]).push(id);
        }
        let copy = &self.copies[volume][node];
        if let Some(&id) = copy.exclusive.get(&sector)
            && !self.is_at_least((volume, node), sector, after, id)
        {
            self.copies[volume][node].exclusive.remove(&sector);
        }
    }

    /// Exclusive writes of `node` that are still on its disk and that the other copy does not have.
    pub(crate) fn exclusive(&self, volume: usize, node: usize, views: [&Contents; 2]) -> Vec<(u64, u64)> {
        let holds = |on: usize, sector: u64, id: u64| {
            self.is_at_least((volume, on), sector, decode_sector(sector, views[on].sector(sector)), id)
        };
        let exclusive = self.copies[volume][node].exclusive.iter();
        exclusive
            .map(|(&sector, &id)| (sector, id))
            .filter(|&(s, id)| holds(node, s, id) && !holds(1 - node, s, id))
            .collect()
    }

    /// What the other copy has by now is that node's own no longer, whatever becomes of it there. Neither is an unflushed write
    /// that the node itself has lost: a later write to that sector must not be taken for it.
    pub(crate) fn share(&mut self, volume: usize, node: usize, views: [&Contents; 2]) {
        let mut exclusive = std::mem::take(&mut self.copies[volume][node].exclusive);
        let other = 1 - node;
        exclusive.retain(|&sector, id| {
            let holds = |on: usize| {
                self.is_at_least((volume, on), sector, decode_sector(sector, views[on].sector(sector)), *id)
            };
            holds(node) && !holds(other)
        });
        self.copies[volume][node].exclusive = exclusive;
    }

    /// Groups of `group_blocks` blocks of a volume that any write has touched.
    pub(crate) fn written(&self, volume: usize, group_blocks: u64) -> BTreeSet<u64> {
        let spans = self.records.iter().filter(|record| record.volume == volume).map(|record| record.span);
        spans
            .flat_map(|(from, to)| from / BLOCK / group_blocks..(to.div_ceil(BLOCK)).div_ceil(group_blocks))
            .chain(self.corrupted[volume].iter().map(|block| block / group_blocks))
            .collect()
    }

    /// Gives a resync target the legal values of its source.
    pub(crate) fn adopt(&mut self, volume: usize, target: usize) {
        let source = &self.copies[volume][1 - target];
        if source.legal == self.copies[volume][target].legal {
            return;
        }
        let mut legal = source.legal.clone();
        // Sectors with a write in transit may still hold their old value.
        for sector in source.transit.keys() {
            let before = self.legal(volume, target, *sector);
            legal.entry(*sector).or_default().extend(before);
        }
        self.copies[volume][target].legal = legal;
    }

    /// Returns the first sector of a copy that holds an illegal value.
    pub(crate) fn first_illegal(
        &self,
        volume: usize,
        node: usize,
        view: &Contents,
    ) -> Option<(u64, SectorValue, &[u64])> {
        let sectors = self.copies[volume][node].legal.iter();
        sectors
            .map(|(&sector, ids)| (sector, decode_sector(sector, view.sector(sector)), ids.as_slice()))
            .find(|(sector, seen, ids)| !self.is_among(*seen, ids) && !self.is_corrupted(volume, *sector))
    }

    /// Records that both copies are identical now, so the same values are legal on both.
    pub(crate) fn unify(&mut self, volume: usize, target: Option<usize>, views: [&Contents; 2]) {
        match target {
            Some(target) => self.adopt(volume, target),
            None => self.unify_by_contents(volume, views),
        }
        for copy in &mut self.copies[volume] {
            copy.clear_missing_on_peer();
            copy.alone = false;
            (copy.is_discarded, copy.is_new) = (false, false);
        }
    }

    fn unify_by_contents(&mut self, volume: usize, views: [&Contents; 2]) {
        let [one, other] = self.copies[volume].each_ref().map(|copy| &copy.legal);
        let sectors: Vec<u64> = if one == other { Vec::new() } else { one.keys().copied().collect() };
        for sector in sectors {
            let own = [0, 1].map(|node| {
                let ids = self.legal(volume, node, sector);
                self.is_among(decode_sector(sector, views[node].sector(sector)), &ids)
            });
            match own {
                [true, false] => self.copy_legal(volume, 0, sector),
                [false, true] => self.copy_legal(volume, 1, sector),
                _ => {}
            }
        }
    }

    fn copy_legal(&mut self, volume: usize, from: usize, sector: u64) {
        let ids = self.legal(volume, from, sector);
        self.copies[volume][1 - from].legal.insert(sector, ids);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(id: u64) -> Contents {
        let mut contents = Contents::default();
        contents.write(8, &write_payload(id, 8, 2));
        contents
    }

    #[test]
    fn an_acknowledged_write_replaces_what_had_ended_before() {
        let mut oracle = Oracle::new(1);
        let first = oracle.submit(0, (8, 10), false);
        let view = holding(first);
        assert_eq!(oracle.acknowledge(first, [Some(&view), Some(&view)], None, false), Ok([true, true]));
        let second = oracle.submit(0, (8, 10), false);
        let newer = holding(second);
        assert_eq!(oracle.acknowledge(second, [Some(&newer), Some(&view)], None, false), Ok([true, false]));
        assert_eq!(oracle.legal(0, 0, 8), [second]);
        assert_eq!(
            oracle.legal(0, 1, 8),
            [first, second],
            "the copy that missed the write may have the old or the new data"
        );
        assert_eq!(oracle.exclusive(0, 0, [&newer, &view]).len(), 2);
        assert_eq!(oracle.exclusive(0, 0, [&newer, &newer]).len(), 0, "the write has arrived after all");
    }

    #[test]
    fn writes_at_the_same_time_may_end_in_either_order() {
        let mut oracle = Oracle::new(1);
        let first = oracle.submit(0, (8, 10), false);
        let second = oracle.submit(0, (8, 10), false);
        let view = holding(second);
        assert!(oracle.acknowledge(first, [Some(&view), None], None, false).is_ok());
        assert!(oracle.acknowledge(second, [Some(&view), None], None, false).is_ok());
        assert_eq!(oracle.legal(0, 0, 8), [first, second]);
    }

    #[test]
    fn acknowledging_a_write_that_no_copy_holds_is_an_error() {
        let mut oracle = Oracle::new(1);
        let id = oracle.submit(0, (8, 10), false);
        assert_eq!(oracle.acknowledge(id, [Some(&Contents::default()), None], None, false), Err(8));
    }

    #[test]
    fn a_write_in_transit_is_owed_until_it_arrives_or_a_generation_begins() {
        let mut oracle = Oracle::new(1);
        let id = oracle.submit(0, (8, 10), false);
        let here = holding(id);
        let there = Contents::default();
        assert_eq!(oracle.acknowledge(id, [Some(&here), Some(&there)], Some(0), false), Ok([true, false]));
        assert!(oracle.is_in_transit(0, (8, 16)));
        assert_eq!(oracle.exclusive(0, 0, [&here, &there]), [], "the write may be lost with this node");
        assert_eq!(oracle.legal(0, 1, 8), [0, id]);
        assert_eq!(oracle.legal_for(0, 0, 1, 8), [id], "the writer must not read the older data");
        oracle.end_transit(0, 0);
        oracle.make_unreplicated_exclusive(0, 0);
        assert_eq!(
            oracle.exclusive(0, 0, [&here, &there]).len(),
            2,
            "the write must be kept if this node continued alone"
        );
    }

    #[test]
    fn arrived_write_is_no_longer_in_transit() {
        let mut oracle = Oracle::new(1);
        let id = oracle.submit(0, (8, 10), false);
        let here = holding(id);
        assert!(oracle.acknowledge(id, [Some(&here), Some(&Contents::default())], Some(0), false).is_ok());
        oracle.arrive(0, 1, (8, 10), [&here, &here]);
        assert!(!oracle.is_in_transit(0, (8, 16)));
        assert_eq!(oracle.legal(0, 1, 8), [id]);
    }

    #[test]
    fn misplaced_or_corrupt_sector_reads_as_garbage() {
        let mut bytes = write_payload(7, 3, 1).to_vec();
        assert_eq!(decode_sector(3, Some(&bytes)), SectorValue::Write(7));
        assert_eq!(decode_sector(4, Some(&bytes)), SectorValue::Garbage, "another sector's data");
        bytes[511] ^= 1;
        assert_eq!(decode_sector(3, Some(&bytes)), SectorValue::Garbage);
    }
}
