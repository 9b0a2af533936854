//! Interprets completions: the operation finishes, continues, or falls back to another method.

use std::io;

use super::helper::Job;
use super::in_flight::{InFlight, Stage, Step, ZeroMethod};
use super::operation::{Operation, Outcome, RingError, Span};
use crate::buffer::Chunk;
use crate::descriptor::{DescriptorKind, owned};
use crate::zeroing::Zeroing;

/// The limit on consecutive retries without progress (EAGAIN, EINTR). Without it, a file system that always returns
/// these would spin a CPU forever.
const RETRIES_MAX: u32 = 64;

impl InFlight {
    /// Decides the next step once all entries of a stage have completed.
    pub(super) fn next_step(&mut self) -> Step {
        let has_failed = |result: &i32| *result < 0 && !is_transient(-result) && *result != -libc::ECANCELED;
        let sync = if matches!(self.stage, Stage::Sync) || self.is_dsync_write() { self.main } else { self.linked };
        if let (Operation::WriteAt { .. }, Some(result)) = (&self.operation, sync.filter(has_failed)) {
            // Report a failed sync whatever the write returned, because the kernel reports it only once.
            return Step::Finished(Err(RingError::NotDurable(io::Error::from_raw_os_error(-result))));
        }
        let result = self.main.unwrap_or(-libc::EIO);
        let Ok(count) = usize::try_from(result) else { return self.on_error(-result) };
        self.retries = 0;
        match self.stage {
            Stage::Main => self.on_success(count, result),
            Stage::Sync => Step::Finished(Ok(Outcome::Transferred(self.done))),
            Stage::Ready => {
                self.stage = Stage::Main;
                Step::Resubmit
            }
        }
    }

    fn on_success(&mut self, count: usize, result: i32) -> Step {
        match &mut self.operation {
            Operation::ReadAt { buffer, .. } => {
                let total = buffer.len();
                self.on_transferred(count, total as u64)
            }
            Operation::SendMsg { pieces, .. } => {
                let total = pieces.len();
                self.on_transferred(count, total as u64)
            }
            Operation::WriteAt { pieces, durable, .. } => {
                let total = pieces.len();
                let durable = *durable;
                match self.on_transferred(count, total as u64) {
                    Step::Finished(Ok(_)) if durable && !self.is_dsync_write() => self.on_written_durably(),
                    step => step,
                }
            }
            Operation::WriteZeroes { file, offset, len, .. } => {
                let file = file.clone();
                let range = *offset..*offset + *len;
                let total = *len;
                let count = match self.zero_part() {
                    (ZeroMethod::OverwriteData, _) => return Step::Offload(Job::OverwriteData { file, range }),
                    (ZeroMethod::FillUnwritten, _) => return Step::Offload(Job::FillUnwritten { file, range }),
                    (ZeroMethod::Write, _) => count,
                    // `fallocate` returns 0 after handling the whole part.
                    (ZeroMethod::Punch | ZeroMethod::Zero, part) => usize::try_from(part).expect("u64 fits in usize"),
                };
                match self.on_transferred(count, total) {
                    Step::Finished(Ok(_)) => Step::Finished(Ok(Outcome::Done)),
                    step => step,
                }
            }
            Operation::Recv { chunk, .. } => {
                chunk.skip(count.min(chunk.remaining()));
                Step::Finished(Ok(Outcome::Transferred(count)))
            }
            Operation::RecvMsg { chunks, layout, .. } => {
                distribute(chunks, layout, count);
                Step::Finished(Ok(Outcome::Transferred(count)))
            }
            Operation::Accept { .. } => Step::Finished(match owned(result) {
                Ok(connection) => Ok(Outcome::Accepted(connection)),
                Err(source) => Err(RingError::System { operation: "accept", source }),
            }),
            Operation::FindHoles { file, range, holes_max } => {
                Step::Offload(Job::FindHoles { file: file.clone(), range: range.clone(), holes_max: *holes_max })
            }
            Operation::PollAdd { .. } => Step::Finished(Ok(Outcome::Ready(result.cast_unsigned()))),
            Operation::Timeout { .. } => Step::Finished(Ok(Outcome::Expired)),
            Operation::Fsync { .. }
            | Operation::WriteBack { .. }
            | Operation::ReadAhead { .. }
            | Operation::Fallocate { .. }
            | Operation::Discard { .. }
            | Operation::Connect { .. }
            | Operation::Cancel { .. }
            | Operation::Shutdown { .. }
            | Operation::Close { .. } => Step::Finished(Ok(Outcome::Done)),
        }
    }

    /// Counts bytes of an operation that must move all of its `total`.
    fn on_transferred(&mut self, count: usize, total: u64) -> Step {
        self.done += count;
        if self.done as u64 >= total {
            Step::Finished(Ok(Outcome::Transferred(self.done)))
        } else if count == 0 {
            Step::Finished(Err(self.short_transfer(total)))
        } else {
            Step::Resubmit
        }
    }

    /// Finishes a fully written durable write if the linked sync covered it, and otherwise schedules a separate sync.
    fn on_written_durably(&mut self) -> Step {
        match self.linked {
            Some(0) if self.linked_in_order => Step::Finished(Ok(Outcome::Transferred(self.done))),
            // The link was broken or the sync did not come after the write: sync now.
            _ => {
                self.stage = Stage::Sync;
                Step::Resubmit
            }
        }
    }

    fn on_error(&mut self, errno: i32) -> Step {
        match &self.operation {
            Operation::Timeout { .. } if errno == libc::ETIME => Step::Finished(Ok(Outcome::Expired)),
            Operation::Connect { .. } if self.linked == Some(-libc::ETIME) => {
                Step::Finished(Err(RingError::TimedOut { operation: self.operation.name() }))
            }
            _ if errno == libc::ECANCELED => Step::Finished(Err(self.cancellation())),
            Operation::Connect { .. } | Operation::Close { .. } => Step::Finished(Err(self.system(errno))),
            _ if is_transient(errno) => self.retry(errno),
            // Every fallback would zero data.
            _ if self.zero_method == ZeroMethod::FillUnwritten => Step::Finished(Err(self.system(errno))),
            // Marking extents as unwritten can need free space, which overwriting them does not.
            Operation::WriteZeroes { file, .. }
                if (is_unsupported(errno) || matches!(errno, libc::EINVAL | libc::ENOSPC))
                    && (file.zeroing(), self.zero_method) == (Some(Zeroing::Preallocated), ZeroMethod::Zero) =>
            {
                self.zero_method = ZeroMethod::OverwriteData;
                Step::Resubmit
            }
            // EINVAL means that the file does not support this range or mode.
            Operation::WriteZeroes { .. }
                if (is_unsupported(errno) || errno == libc::EINVAL) && self.zero_part().0 != ZeroMethod::Write =>
            {
                self.zero_method =
                    if self.zero_method == ZeroMethod::Punch { ZeroMethod::Zero } else { ZeroMethod::Write };
                Step::Resubmit
            }
            Operation::Discard { file, offset, len }
                if file.kind() == DescriptorKind::BlockDevice && (is_unsupported(errno) || errno == libc::EINVAL) =>
            {
                // Kernels before 6.12 know the discard of a block device only as an ioctl, which blocks.
                Step::Offload(Job::Discard { file: file.clone(), offset: *offset, len: *len })
            }
            // After a short O_DIRECT read at the end of the file, the retry is unaligned and fails with EINVAL.
            Operation::ReadAt { buffer, .. } if errno == libc::EINVAL && self.done > 0 => {
                Step::Finished(Err(self.short_transfer(buffer.len() as u64)))
            }
            _ => Step::Finished(Err(self.system(errno))),
        }
    }

    fn retry(&mut self, errno: i32) -> Step {
        self.retries += 1;
        if self.retries > RETRIES_MAX {
            return Step::Finished(Err(self.system(errno)));
        }
        let waits_for_peer = matches!(
            self.operation,
            Operation::Recv { .. } | Operation::RecvMsg { .. } | Operation::SendMsg { .. } | Operation::Accept { .. }
        );
        if waits_for_peer && errno == libc::EAGAIN {
            self.stage = Stage::Ready;
        }
        Step::Resubmit
    }

    pub(super) fn cancellation(&self) -> RingError {
        RingError::Cancelled { operation: self.operation.name() }
    }

    fn system(&self, errno: i32) -> RingError {
        RingError::System { operation: self.operation.name(), source: io::Error::from_raw_os_error(errno) }
    }

    fn short_transfer(&self, wanted: u64) -> RingError {
        RingError::ShortTransfer { operation: self.operation.name(), done: self.done as u64, wanted }
    }
}

/// Gives each chunk its share of `count` received bytes.
pub(super) fn distribute(chunks: &mut [Chunk], layout: &[Span], count: usize) {
    let mut left = count;
    for span in layout {
        let share = span.len.min(left);
        if let Some(chunk) = chunks.get_mut(span.chunk) {
            chunk.skip(share.min(chunk.remaining()));
        }
        left -= share;
    }
}

pub(super) fn is_transient(errno: i32) -> bool {
    errno == libc::EAGAIN || errno == libc::EINTR
}

fn is_unsupported(errno: i32) -> bool {
    matches!(errno, libc::EOPNOTSUPP | libc::ENOSYS | libc::ENOTTY | libc::ENODEV)
}
