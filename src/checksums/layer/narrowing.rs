//! Narrows a failed read to the blocks that the disk cannot read (rule 8).
//!
//! ```text
//!   all blocks ─ error ─► probe ─► one block at a time ─► probe, if one has failed
//! ```
//!
//! A *probe* reads a distant block. If that fails too, the whole disk has failed, and so does the request. A disk can take
//! seconds for each error, so the range is not bisected, which would read a bad sector many times. A block whose
//! read has failed that slowly is not read again for a while, so that healing and resyncs do not stall the disk each time.

use std::ops::Range;

use bytes::Bytes;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;

use super::context::Context;
use crate::interface::{IoFailed, Poll};

/// A read of locked blocks that continues past unreadable ones.
#[derive(Debug, Default)]
pub(super) struct NarrowingRead {
    stage: Stage,
    data: Vec<u8>,
    /// When the read of the current block began.
    since: Option<Instant>,
    /// The blocks for which the result has zeroes, in ascending order.
    pub(super) unreadable: Vec<u64>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    All,
    Probe,
    Single,
}

impl NarrowingRead {
    /// A read whose first attempt has failed already.
    pub(super) fn after_error() -> Self {
        Self { stage: Stage::Probe, ..Self::default() }
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>, blocks: Range<u64>) -> Poll<Bytes> {
        loop {
            let next = blocks.start + self.data.len() as u64 / BLOCK_BYTES;
            self.stage = match self.stage {
                Stage::All => match cx.try_read(blocks.clone())? {
                    Ok(data) => return Ok(data),
                    Err(IoFailed) => Stage::Probe,
                },
                Stage::Probe => {
                    let all = cx.shared.volume_bytes.div_ceil(BLOCK_BYTES).max(blocks.end);
                    let distant = (blocks.end + (all - (blocks.end - blocks.start)) / 3) % all;
                    cx.read(distant..distant + 1).map(|_| Stage::Single)?
                }
                Stage::Single if next == blocks.end => return Ok(std::mem::take(&mut self.data).into()),
                Stage::Single => {
                    let since = *self.since.get_or_insert(cx.table.now);
                    let result = cx.try_read(next..next + 1)?.inspect_err(|_| cx.table.on_block_failed(next, since));
                    self.since = None;
                    self.data.extend_from_slice(result.as_deref().unwrap_or(&[0; BLOCK_BYTES as usize]));
                    self.unreadable.extend(result.is_err().then_some(next));
                    if next + 1 == blocks.end && !self.unreadable.is_empty() { Stage::Probe } else { Stage::Single }
                }
            };
        }
    }
}
