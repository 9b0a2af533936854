//! Serves a resync's hole queries from the file system's allocation map, without reading.
//!
//! "Allocated" is always a valid result, because the range is then read and sent as usual. It is the result on a block
//! device, and after an error.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use shimai_io::ring::{Completion, Operation, Outcome, Ring};
use shimai_model::ids::Ticket;
use shimai_replica::action::Area;
use shimai_replica::event::Event;

use super::{DiskJob, JobSteps, LocalDisks};

/// The result for a range that is not a hole; see `Resource::is_hole_query`.
const ALLOCATED: &[u8] = &[1];

/// For each volume, the bytes ahead of the last query that had no hole. A search runs until the next hole, so repeating
/// it for each query would take quadratic time on a full file.
pub(super) type AllocatedRanges = BTreeMap<usize, Range<u64>>;

impl LocalDisks {
    pub(crate) fn query_hole(
        &mut self,
        (volume, ticket): (usize, Ticket),
        (offset, bytes): (u64, u64),
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let file = self.regular_file(volume).filter(|_| self.may_begin());
        let known = self.allocated.entry(volume).or_default();
        let Some(file) = file.filter(|_| !known.contains(&offset)) else {
            known.start = known.start.max(offset + bytes);
            return events.push_back(Event::Disk { ticket, result: Ok(Bytes::from_static(ALLOCATED)) });
        };
        let transfer = Some(Operation::FindHoles { file, range: offset..u64::MAX, holes_max: 1 });
        let name = "read";
        let area = Area::Data;
        let steps = JobSteps { transfer, ..JobSteps::default() };
        // As a read, the job fails if another program has made the hole by truncating the file.
        let job = DiskJob {
            volume,
            ticket,
            name,
            offset,
            bytes,
            is_read: true,
            area,
            sync_error: None,
            steps,
            shortage: None,
        };
        let key = self.jobs.insert(job);
        self.advance(key, Ok(Bytes::new()), ring, events);
    }

    pub(super) fn on_holes_found(
        &mut self,
        key: usize,
        completion: &Completion,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        let DiskJob { volume, offset, bytes, .. } = self.jobs[key];
        let hole = match &completion.result {
            Ok(Outcome::Holes(holes)) => holes.first(),
            _ => None,
        };
        self.allocated.insert(volume, offset + bytes..hole.map_or(u64::MAX, |hole| hole.start));
        self.check_size_after_read(volume);
        let is_hole = hole.is_some_and(|hole| hole.start == offset && offset + bytes <= hole.end);
        self.advance(key, Ok(if is_hole { Bytes::new() } else { Bytes::from_static(ALLOCATED) }), ring, events);
    }
}
