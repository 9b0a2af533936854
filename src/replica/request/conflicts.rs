//! Range locks that order overlapping I/O on a volume.
//!
//! Two concurrent writes to the same sectors may land in a different order on each node, so overlapping writes are
//! never in flight together. Every write, and every resync read or write, holds an interval from its arrival until it
//! can no longer affect other I/O. A new entry waits, in arrival order, for the earlier entries that its kind conflicts
//! with.
//!
//! Rows wait for columns:
//!
//! ```text
//!                local write   peer write   resync write   resync read   resync pending
//! local write         x            x             x              x              x
//! peer write          x            x             x              x
//! resync write        x            x             x
//! resync read         x            x             x
//! resync pending      x                          x
//! peer read                        x             x
//! ```
//!
//! *Healing* is taken in addition to another lock. It waits only for its own kind, and resync writes wait for it.
//!
//! Nothing waits for a peer read: a concurrent write was not yet acknowledged when the read was issued.
//!
//! A local write that is not yet submitted lets peer writes pass ([`Conflicts::defer`]). A peer write therefore waits
//! only for local writes that were also sent to the peer; `concurrent_writes` explains how that wait ends.
//!
//! *Resync pending* is a block that this node, as target, has requested. A local write must not run in between and then
//! be overwritten by the older resync data. Peer writes need not wait: the resync data follows them in the same stream,
//! so it is at least as new. When the data arrives, the interval *turns* into a resync write. Waiting local writes keep
//! waiting until it is written, and it waits for earlier peer writes.
//!
//! Invariants: an entry's `blockers` is the number of preceding overlapping entries that it waits for, and it is ready
//! at 0. Of two entries that wait for each other's kind, exactly one precedes.

use std::collections::BTreeMap;

use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;

/// Why an interval is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    LocalWrite,
    PeerWrite,
    ResyncWrite,
    ResyncRead,
    ResyncPending,
    PeerRead,
    Healing,
}

impl Kind {
    fn waits_for(self, other: Self) -> bool {
        use Kind::{Healing, LocalWrite, PeerRead, PeerWrite, ResyncPending, ResyncRead, ResyncWrite};
        match self {
            _ if other == Healing => matches!(self, Healing | ResyncWrite),
            Healing => false,
            LocalWrite if Mutant::PromoteWithQueuedPeerWrites.active() && other == PeerWrite => false,
            LocalWrite => !matches!(other, PeerRead),
            PeerWrite if Mutant::ConcurrentPeerWritesToOneBlock.active() && other == PeerWrite => false,
            PeerWrite => !matches!(other, ResyncPending | PeerRead),
            PeerRead => matches!(other, PeerWrite | ResyncWrite),
            ResyncWrite | ResyncRead => matches!(other, LocalWrite | PeerWrite | ResyncWrite),
            ResyncPending => matches!(other, LocalWrite | ResyncWrite),
        }
    }
}

/// The key of a held interval: its first sector and an increasing sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Held {
    start: u64,
    number: u64,
}

impl Held {
    /// A number that orders the intervals by their requests.
    pub(super) fn arrival(self) -> u64 {
        self.number
    }
}

/// The state of one held interval.
#[derive(Debug)]
struct Entry<T> {
    sectors: u64,
    /// The sequence number from which the lock has had its current [`Kind`]: that of its request, or of a later change.
    since: u64,
    kind: Kind,
    blockers: u32,
    owner: T,
}

impl<T> Entry<T> {
    /// True if this entry waits for the overlapping `entry`. A local write keeps its original position relative to an
    /// interval that has turned.
    fn waits(&self, held: Held, other: Held, entry: &Self) -> bool {
        let local = self.kind == Kind::LocalWrite || entry.kind == Kind::LocalWrite;
        let precedes = if local { other.number < held.number } else { entry.since < self.since };
        precedes && self.kind.waits_for(entry.kind)
    }
}

/// The held intervals of one volume. `T` identifies an interval's owner, and is returned when the owner may start.
#[derive(Debug)]
pub(crate) struct Conflicts<T> {
    entries: BTreeMap<Held, Entry<T>>,
    next_number: u64,
    /// The longest interval since the set was last empty; bounds the search to the left.
    longest: u64,
    /// The number of entries with blockers. Usually zero, which lets `release` skip its search.
    waiting: usize,
    /// Resync or verify intervals that block a local write and may depend on the peer, with the time the wait began.
    awaited: BTreeMap<Held, Instant>,
}

impl<T: Copy + PartialEq> Conflicts<T> {
    pub(crate) fn new() -> Self {
        Self { entries: BTreeMap::new(), next_number: 0, longest: 0, waiting: 0, awaited: BTreeMap::new() }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Holds `range`. True: begin now. False: `owner` is returned by a later [`Conflicts::release`].
    pub(crate) fn hold(&mut self, range: SectorRange, kind: Kind, owner: T) -> (Held, bool) {
        assert!(range.sectors > 0, "an empty interval conflicts with nothing");
        let blockers = self.overlapping(range).filter(|(_, entry)| kind.waits_for(entry.kind)).count() as u32;
        let held = Held { start: range.start.0, number: self.next_number };
        self.next_number += 1;
        self.longest = if self.entries.is_empty() { range.sectors } else { self.longest.max(range.sectors) };
        self.entries.insert(held, Entry { sectors: range.sectors, since: held.number, kind, blockers, owner });
        self.waiting += usize::from(blockers > 0);
        (held, blockers == 0)
    }

    /// Converts a [`Kind::ResyncPending`] interval into a resync write. Returns true if the write may start now.
    pub(crate) fn convert_to_write(&mut self, held: Held, owner: T) -> bool {
        let since = self.next_number;
        self.next_number += 1;
        let converted = self.entries.get_mut(&held).expect("an interval turns while it is held");
        (converted.since, converted.kind, converted.owner) = (since, Kind::ResyncWrite, owner);
        let range = gone_range(held, converted.sectors);
        let converted = &self.entries[&held];
        let blockers =
            self.overlapping(range).filter(|&(other, entry)| converted.waits(held, *other, entry)).count() as u32;
        self.waiting = self.waiting + usize::from(blockers > 0) - usize::from(converted.blockers > 0);
        self.entries.get_mut(&held).expect("it has just been looked at").blockers = blockers;
        blockers == 0
    }

    /// Transfers an interval to another owner, keeping its position in the queue.
    pub(super) fn set_owner(&mut self, held: Held, owner: T) {
        self.entries.get_mut(&held).expect("an interval is handed over while it is held").owner = owner;
    }

    /// Gives an interval up; owners that waited only for it are appended to `ready`, in order of arrival.
    pub(crate) fn release(&mut self, held: Held, ready: &mut Vec<T>) {
        let gone = self.entries.remove(&held).expect("an interval is released once");
        self.awaited.remove(&held);
        self.waiting -= usize::from(gone.blockers > 0);
        if self.waiting == 0 {
            return;
        }
        let mut freed: Vec<(u64, T)> = Vec::new();
        let left = gone_range(held, gone.sectors);
        let from = Held { start: held.start.saturating_sub(self.longest), number: 0 };
        let to = Held { start: left.end().0, number: 0 };
        for (other, entry) in self.entries.range_mut(from..to) {
            if other.start + entry.sectors > held.start && entry.waits(*other, held, &gone) {
                entry.blockers -= 1;
                if entry.blockers == 0 {
                    freed.push((other.number, entry.owner));
                }
            }
        }
        self.waiting -= freed.len();
        freed.sort_unstable_by_key(|(number, _)| *number);
        ready.extend(freed.into_iter().map(|(_, owner)| owner));
    }

    /// Requeues the listed intervals, none of which is running, behind all others in the order given. Returns their new
    /// keys. Owners that waited only for them are appended to `ready`.
    pub(crate) fn defer(&mut self, list: &[(Held, SectorRange, Kind, T)], ready: &mut Vec<T>) -> Vec<Held> {
        let mut freed = Vec::new();
        list.iter().for_each(|(held, ..)| self.release(*held, &mut freed));
        ready.extend(freed.into_iter().filter(|owner| !list.iter().any(|(.., deferred)| deferred == owner)));
        list.iter().map(|&(_, range, kind, owner)| self.hold(range, kind, owner).0).collect()
    }

    /// The owners of the intervals of `kind` that overlap `range`, in arrival order.
    pub(crate) fn holders(&self, range: SectorRange, kind: Kind) -> Vec<T> {
        let mut found: Vec<_> = self
            .overlapping(range)
            .filter(|(_, entry)| entry.kind == kind)
            .map(|(held, entry)| (held.number, entry.owner))
            .collect();
        found.sort_unstable_by_key(|(number, _)| *number);
        found.into_iter().map(|(_, owner)| owner).collect()
    }

    /// Records that a local write starts waiting, on each earlier resync or verify interval whose release may depend on
    /// the peer.
    pub(crate) fn note_wait(&mut self, held: Held, now: Instant) {
        let range = gone_range(held, self.entries[&held].sectors);
        let may_depend_on_peer = |entry: &Entry<T>| matches!(entry.kind, Kind::ResyncRead | Kind::ResyncPending);
        let overlapping_locks: Vec<Held> = self
            .overlapping(range)
            .filter(|(other, entry)| other.number < held.number && may_depend_on_peer(entry))
            .map(|(other, _)| *other)
            .collect();
        for other in overlapping_locks {
            self.awaited.entry(other).or_insert(now);
        }
    }

    /// The owner of each interval recorded by `note_wait`, and the time since which a local write has waited for it.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = (T, Instant)> {
        self.awaited.iter().map(|(held, since)| (self.entries[held].owner, *since))
    }

    /// True if a held interval has no blockers, so its I/O may be running.
    pub(crate) fn is_running(&self, held: Held) -> bool {
        self.waiting == 0 || self.entries[&held].blockers == 0
    }

    fn overlapping(&self, range: SectorRange) -> impl Iterator<Item = (&Held, &Entry<T>)> {
        let from = Held { start: range.start.0.saturating_sub(self.longest), number: 0 };
        // `take_while` needs one descent of the tree; an upper bound would need a second.
        let near = self.entries.range(from..).take_while(move |(held, _)| held.start < range.end().0);
        near.filter(move |(held, entry)| held.start + entry.sectors > range.start.0)
    }
}

fn gone_range(held: Held, sectors: u64) -> SectorRange {
    SectorRange { start: shimai_model::units::Sector(held.start), sectors }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use shimai_model::units::Sector;

    use super::*;

    fn range(start: u64, sectors: u64) -> SectorRange {
        SectorRange { start: Sector(start), sectors }
    }

    #[test]
    fn an_overlapping_write_waits_and_begins_when_the_first_ends() {
        let mut set = Conflicts::new();
        let (first, now) = set.hold(range(0, 8), Kind::LocalWrite, 1);
        assert!(now);
        let (_, now) = set.hold(range(7, 8), Kind::LocalWrite, 2);
        assert!(!now);
        let (_, now) = set.hold(range(15, 1), Kind::LocalWrite, 3);
        assert!(now, "touching is not overlapping");
        let mut ready = Vec::new();
        set.release(first, &mut ready);
        assert_eq!(ready, [2]);
    }

    #[test]
    fn peer_write_does_not_wait_for_a_pending_resync_request() {
        let mut set = Conflicts::new();
        let _ = set.hold(range(0, 8), Kind::ResyncPending, 1);
        assert!(set.hold(range(0, 8), Kind::PeerWrite, 2).1);
        assert!(!set.hold(range(0, 8), Kind::LocalWrite, 3).1);
    }

    #[test]
    fn local_write_behind_a_resync_request_waits_for_the_resync_write() {
        let mut set = Conflicts::new();
        let (requested, _) = set.hold(range(0, 8), Kind::ResyncPending, 1);
        let (peer, _) = set.hold(range(0, 8), Kind::PeerWrite, 2);
        let (own, now) = set.hold(range(0, 8), Kind::LocalWrite, 3);
        assert!(!now);
        assert!(!set.convert_to_write(requested, 4), "the peer's write came before the answer");
        let (late, now) = set.hold(range(4, 8), Kind::PeerWrite, 5);
        assert!(!now);
        for (ended, next) in [(peer, vec![4]), (requested, vec![3]), (own, vec![5]), (late, vec![])] {
            let mut ready = Vec::new();
            set.release(ended, &mut ready);
            assert_eq!(ready, next);
        }
        assert_eq!(set.len(), 0);
    }

    /// The deadlock possible in a dual-Primary resync: the resync data waits for a peer write, which waits for a local
    /// write, which waits for the resync data.
    #[test]
    fn deferred_local_writes_let_a_peer_write_pass() {
        let mut set = Conflicts::new();
        let (requested, _) = set.hold(range(0, 8), Kind::ResyncPending, 1);
        let (first, _) = set.hold(range(0, 8), Kind::LocalWrite, 2);
        let (second, _) = set.hold(range(4, 8), Kind::LocalWrite, 3);
        let (peer, now) = set.hold(range(0, 8), Kind::PeerWrite, 4);
        assert!(!now);
        assert_eq!(set.holders(range(0, 9), Kind::LocalWrite), [2, 3]);
        let mut ready = Vec::new();
        let waiting = [(first, range(0, 8), Kind::LocalWrite, 2), (second, range(4, 8), Kind::LocalWrite, 3)];
        let deferred = set.defer(&waiting, &mut ready);
        assert_eq!(ready, [4], "only the peer's: the two wait for it, and one for the other");
        assert!(!set.convert_to_write(requested, 5));
        for (ended, next) in [(peer, vec![5]), (requested, vec![2]), (deferred[0], vec![3]), (deferred[1], vec![])] {
            let mut ready = Vec::new();
            set.release(ended, &mut ready);
            assert_eq!(ready, next);
        }
        assert_eq!(set.len(), 0);
    }

    #[test]
    fn peer_read_waits_for_peer_writes_but_not_local_writes() {
        let mut set = Conflicts::new();
        let _ = set.hold(range(0, 8), Kind::LocalWrite, 1);
        assert!(set.hold(range(0, 8), Kind::PeerRead, 2).1);
        let mut set = Conflicts::new();
        let _ = set.hold(range(0, 8), Kind::PeerWrite, 1);
        assert!(!set.hold(range(0, 8), Kind::PeerRead, 2).1);
        assert!(set.hold(range(8, 8), Kind::PeerRead, 3).1);
        assert!(set.hold(range(8, 8), Kind::PeerWrite, 4).1, "nobody waits for it");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn nothing_overlapping_runs_at_once_and_everything_runs(
            steps in proptest::collection::vec((0u64..64, 1u64..16, any::<bool>()), 1..80)
        ) {
            let mut set = Conflicts::new();
            let mut running: Vec<(usize, Held, SectorRange)> = Vec::new();
            let mut all: Vec<(Held, SectorRange)> = Vec::new();
            let mut started = 0;
            for (start, sectors, finish) in steps {
                let wanted = range(start, sectors);
                let owner = all.len();
                let (held, now) = set.hold(wanted, Kind::LocalWrite, owner);
                all.push((held, wanted));
                let mut ready = if now { vec![owner] } else { Vec::new() };
                if finish && !running.is_empty() {
                    let (_, held, _) = running.remove(0);
                    set.release(held, &mut ready);
                }
                for owner in ready {
                    for (_, _, other) in &running {
                        prop_assert!(!other.overlaps(all[owner].1));
                    }
                    running.push((owner, all[owner].0, all[owner].1));
                    started += 1;
                }
            }
            while !running.is_empty() {
                let (_, held, _) = running.remove(0);
                let mut ready = Vec::new();
                set.release(held, &mut ready);
                for owner in ready {
                    running.push((owner, all[owner].0, all[owner].1));
                    started += 1;
                }
            }
            prop_assert_eq!(started, all.len());
            prop_assert_eq!((set.len(), set.waiting), (0, 0));
        }
    }
}
