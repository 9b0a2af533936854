//! Passes trims and write-zeroes to the replica in segments, and limits how much of them is in flight.
//!
//! While a backup or a snapshot copies before writing, on either node, a trim waits until all data that it replaces is
//! saved. Without the limit, `fstrim` would hold gigabytes at once, for longer than the peer waits for a reply.

use std::collections::{BTreeMap, VecDeque};

use shimai_model::ids::RequestId;
use shimai_model::units::{SECTOR_BYTES, SectorRange};
use shimai_replica::event::{Request, RequestKind};

use super::unaligned::UnalignedWork;

/// The most that the replica gets at a time of one command: 4 GiB, the limit without 64-bit headers. With them, one
/// command can cover the whole volume, and the replica keeps state for every few MiB.
const SEGMENT_SECTORS: u64 = (4 << 30) / SECTOR_BYTES;

/// The most of all commands together while the queue is limited: 128 MiB, which a slow disk copies in a few seconds.
const LIMITED_SECTORS: u64 = (128 << 20) / SECTOR_BYTES;

/// A request, and the extra work if it is unaligned.
pub(crate) type Submission = (Request, Option<UnalignedWork>);

/// The trims and write-zeroes of all clients.
#[derive(Debug, Default)]
pub(crate) struct ZeroingQueue {
    /// Whether [`LIMITED_SECTORS`] applies.
    pub(crate) is_limited: bool,
    waiting: VecDeque<Submission>,
    /// The length of each segment in flight, and the remainder of its command.
    running: BTreeMap<RequestId, (u64, Option<Request>)>,
    running_sectors: u64,
}

impl ZeroingQueue {
    /// Takes any request. Returns what the replica gets of it now.
    pub(crate) fn submit(&mut self, request: Request, unaligned: Option<UnalignedWork>) -> Option<Submission> {
        if !matches!(request.kind, RequestKind::Trim { .. } | RequestKind::WriteZeroes { .. }) {
            return Some((request, unaligned));
        }
        self.waiting.push_back((request, unaligned));
        if self.waiting.len() == 1 { self.start_next() } else { None }
    }

    /// Returns the next segment, if there is room for it.
    pub(crate) fn start_next(&mut self) -> Option<Submission> {
        let sectors_max = if self.is_limited { LIMITED_SECTORS } else { SEGMENT_SECTORS };
        let sectors = self.waiting.front()?.0.kind.range().map_or(0, |range| range.sectors).min(sectors_max);
        if self.is_limited && !self.running.is_empty() && self.running_sectors + sectors > LIMITED_SECTORS {
            return None;
        }
        let (mut request, unaligned) = self.waiting.pop_front()?;
        let remainder = split_off_remainder(&mut request.kind, sectors_max).map(|kind| Request { kind, ..request });
        self.running.insert(request.id, (sectors, remainder));
        self.running_sectors += sectors;
        Some((request, unaligned))
    }

    /// Records the result of any request. Returns true if its command has another segment, which is then queued.
    pub(crate) fn finish(&mut self, id: RequestId, has_succeeded: bool) -> bool {
        let Some((sectors, remainder)) = self.running.remove(&id) else { return false };
        self.running_sectors -= sectors;
        let Some(remainder) = remainder.filter(|_| has_succeeded) else { return false };
        self.waiting.push_back((remainder, None));
        true
    }

    /// Removes the commands that have no segment in flight, and returns their ids.
    pub(crate) fn abandon(&mut self) -> Vec<RequestId> {
        self.waiting.drain(..).map(|(request, _)| request.id).collect()
    }
}

/// Truncates a trim or write-zeroes to `sectors_max`, and returns the remainder, if any.
fn split_off_remainder(kind: &mut RequestKind, sectors_max: u64) -> Option<RequestKind> {
    let cut = |range: &mut SectorRange| {
        let sectors = range.sectors.checked_sub(sectors_max).filter(|sectors| *sectors > 0)?;
        range.sectors = sectors_max;
        Some(SectorRange { start: range.end(), sectors })
    };
    match kind {
        RequestKind::Trim { range, fua } => Some(RequestKind::Trim { range: cut(range)?, fua: *fua }),
        RequestKind::WriteZeroes { range, may_unmap, fua } => {
            Some(RequestKind::WriteZeroes { range: cut(range)?, may_unmap: *may_unmap, fua: *fua })
        }
        RequestKind::Read(_) | RequestKind::Write { .. } | RequestKind::Flush => None,
    }
}

#[cfg(test)]
mod tests {
    use shimai_model::units::Sector;

    use super::*;

    const GIB: u64 = (1 << 30) / SECTOR_BYTES;

    /// Runs three adjacent trims of 6 GiB. Returns the most sectors that were in flight at once.
    fn most_in_flight(is_limited: bool) -> u64 {
        let mut queue = ZeroingQueue { is_limited, ..ZeroingQueue::default() };
        let trim = |id: u64| {
            let range = SectorRange { start: Sector(id * 6 * GIB), sectors: 6 * GIB };
            Request { id: RequestId(id), volume: 0, kind: RequestKind::Trim { range, fua: false } }
        };
        let mut running: VecDeque<Submission> = (0..3).filter_map(|id| queue.submit(trim(id), None)).collect();
        let flush = Request { id: RequestId(9), volume: 0, kind: RequestKind::Flush };
        assert!(queue.submit(flush, None).is_some(), "other requests never wait");
        let mut most = 0;
        let mut done = Vec::new();
        let mut replies = 0;
        while !running.is_empty() {
            most = most.max(running.iter().map(|(request, _)| request.kind.range().unwrap().sectors).sum());
            let (request, _) = running.pop_front().unwrap();
            done.extend(request.kind.range().map(|range| (range.start.0, range.end().0)));
            replies += u32::from(!queue.finish(request.id, true));
            running.extend(std::iter::from_fn(|| queue.start_next()));
        }
        done.sort_unstable();
        assert!(done.windows(2).all(|pair| pair[0].1 == pair[1].0), "{done:?}");
        assert_eq!((done[0].0, done[done.len() - 1].1, replies), (0, 18 * GIB, 3));
        most
    }

    #[test]
    fn trims_cover_their_ranges_and_stay_within_the_limit() {
        assert_eq!([true, false].map(most_in_flight), [LIMITED_SECTORS, 3 * SEGMENT_SECTORS]);
    }
}
