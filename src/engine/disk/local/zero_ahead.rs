//! Writes zeroes ahead of logs that grow into the unwritten extents of a preallocated pool file.
//!
//! The first durable write to such a block also commits the pool's journal. After the zeroes, one commit covers their
//! whole range. The range reads as zeroes before and after, so the replica, its checksums and snapshots are not involved.
//! The zeroes are never synced on their own, because such a sync could consume the error of a client's write. A file
//! system without a journal is excluded: after a power loss it could show the extent without its zeroes.
//!
//! Invariants:
//!
//! - No job changes the range from before the file system is asked for its extents until the zeroes have completed.
//!   That includes the metadata and the checksum table, which a resize moves within the file.
//! - The zeroes use the descriptor that holds the disk's lock, so no later attach or daemon precedes them.
//! - A metadata write with a preflush waits for them. A detach ends with one, so it finds zeroes that hang.
//! - They never reach the end of the file, where they could hide a truncation.
//! - Their failure fails nothing else.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use shimai_io::ring::{Completion, Ring};
use shimai_model::mutants::Mutant;
use shimai_replica::action::Area;
use shimai_replica::event::Event;

use super::log_streams::LogStreams;
use super::{DiskJob, JOBS_MAX, LocalDisks};
use crate::tag::Tag;

/// The number in the tag of the first volume's zeroes. The keys of all jobs are lower.
const FIRST_NUMBER: u64 = 2 * JOBS_MAX as u64;

/// The volume whose zeroes have this number in their tag, or `None` for the key of a job.
pub(super) fn volume_of(number: u64) -> Option<usize> {
    number.checked_sub(FIRST_NUMBER).map(|volume| volume as usize)
}

/// The state of one volume. It outlives a detach, as the zeroes in flight can.
#[derive(Debug, Default)]
pub(super) struct ZeroAhead {
    pub(super) streams: LogStreams,
    /// The range in flight. It consists of whole blocks, so a job outside it patches no block inside it.
    running: Option<Range<u64>>,
    /// The jobs whose first step waits for that range.
    held: Vec<usize>,
}

impl ZeroAhead {
    /// Holds a new job if it must wait for the zeroes in flight, and returns whether it did.
    pub(super) fn hold(&mut self, key: usize, job: &DiskJob) -> bool {
        let Some(range) = &self.running else { return false };
        let may_close_disk = job.area == Area::Metadata && job.steps.syncs_before.iter().any(Option::is_some);
        let waits = may_close_disk || changes(job, range) && !Mutant::WriteOvertakesZeroAhead.active();
        self.held.extend(waits.then_some(key));
        waits
    }
}

/// Whether a job may change a range of the data store. The same offsets of external metadata also count.
fn changes(job: &DiskJob, range: &Range<u64>) -> bool {
    !job.is_read && job.offset < range.end && range.start < job.offset + job.bytes
}

impl LocalDisks {
    /// Records a write of data, and starts the zeroes that are due ahead of it.
    pub(super) fn zero_ahead_of(&mut self, volume: usize, written: Range<u64>, ring: &mut Ring) {
        let Some(disk) = self.disks[volume].as_ref().filter(|disk| disk.zeroes_ahead) else { return };
        let ZeroAhead { streams, running, .. } = &mut self.zero_ahead[volume];
        let stream = streams.on_write(written);
        let Some(range) = running.is_none().then(|| stream.take_range_to_zero()).flatten() else { return };
        let is_changing = self.jobs.iter().any(|(_, job)| job.volume == volume && changes(job, &range))
            && !Mutant::ZeroAheadOvertakesWrite.active();
        if is_changing
            || self.may_restore_size(volume, Area::Data, range.end)
            || self.damage(volume, Area::Data).is_some()
        {
            return;
        }
        let tag = Tag::Disk(FIRST_NUMBER + volume as u64).encode();
        if ring.fill_unwritten(disk.data.descriptor().clone(), range.clone(), tag).is_ok() {
            self.zero_ahead[volume].running = Some(range);
        }
    }

    pub(super) fn on_zeroed_ahead(
        &mut self,
        volume: usize,
        completion: &Completion,
        ring: &mut Ring,
        events: &mut VecDeque<Event>,
    ) {
        if let Err(error) = &completion.result {
            tracing::debug!(%error, "zero-ahead");
        }
        self.zero_ahead[volume].running = None;
        for key in std::mem::take(&mut self.zero_ahead[volume].held) {
            self.advance(key, Ok(Bytes::new()), ring, events);
        }
    }
}
