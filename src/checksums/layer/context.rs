//! What a job can use during one step.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use shimai_model::units::BLOCK_BYTES;

use super::comparison::ComparedBlocks;
use super::locks::Locks;
use super::partial::RecentBlocks;
use crate::interface::{Io, IoFailed, IoId, Poll, Wait};
use crate::table::{Span, Table};

/// The state that all jobs share, besides the table.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) locks: Locks,
    pub(super) recent: RecentBlocks,
    pub(super) compared: ComparedBlocks,
    pub(super) unsent: VecDeque<(IoId, Io)>,
    /// The size of the volume, which may end inside a block.
    pub(super) volume_bytes: u64,
    /// The number of writes and flushes that have failed.
    pub(super) failures: u64,
    /// See `Layer::set_has_other_copy`.
    pub(super) has_other_copy: bool,
}

/// What a job holds until it ends.
#[derive(Debug)]
pub(super) struct Held {
    /// The blocks whose pages are pinned.
    pub(super) span: Span,
    pub(super) lock: Option<usize>,
    /// The checksums of the job's data. The allocation passes from job to job.
    pub(super) crcs: Vec<u32>,
    /// The result of the job's last operation on the data.
    pub(super) data: Option<Result<Bytes, IoFailed>>,
}

pub(super) struct Context<'a> {
    pub(super) key: usize,
    pub(super) held: &'a mut Held,
    pub(super) table: &'a mut Table,
    pub(super) shared: &'a mut Shared,
}

impl Context<'_> {
    /// Succeeds once the job's blocks are locked.
    #[inline]
    pub(super) fn lock(&mut self, may_overlap: bool) -> Poll {
        let locks = &mut self.shared.locks;
        let blocks = self.held.span.blocks.clone();
        let key = *self.held.lock.get_or_insert_with(|| locks.request(blocks, may_overlap));
        locks.acquire(key)
    }

    /// As `try_read`, but an error fails the job.
    pub(super) fn read(&mut self, blocks: Range<u64>) -> Poll<Bytes> {
        self.try_read(blocks)?.map_err(|IoFailed| Wait::Failure)
    }

    /// Starts a read, and returns its result when it is called again.
    #[inline]
    pub(super) fn try_read(&mut self, blocks: Range<u64>) -> Poll<Result<Bytes, IoFailed>> {
        match self.held.data.take() {
            Some(result) => Ok(result),
            None if self.shared.has_other_copy && self.table.skips_any(blocks.clone()) => Ok(Err(IoFailed)),
            None => Err(self.start(IoId::Data, Io::read(blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES))),
        }
    }

    /// Starts an operation on the data. Missing pages are loaded at the same time.
    #[inline]
    pub(super) fn start(&mut self, id: fn(usize) -> IoId, io: Io) -> Wait {
        self.shared.unsent.push_back((id(self.key), io));
        // The job waits for the pages after the data.
        let _ = self.table.fetch(&self.held.span);
        Wait::Data
    }
}
