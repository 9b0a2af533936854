//! Counts what healing finds, and logs the blocks whose data it changes.

use std::ops::Range;
use std::time::Duration;

use shimai_checksums::Entry;
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;

use super::block_set::BlockSet;
use super::context::Context;
use crate::action::LogLevel;

/// The least time between two log lines of one kind. A failing disk can have millions of damaged blocks.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The most ranges in a log line. Beyond that, the ranges also include unchanged blocks.
const LOGGED_RANGES_MAX: usize = 64;

/// Numbers of blocks; see `ChecksumStatus`.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) healed: u64,
    pub(super) corrected: u64,
    pub(super) unverified: u64,
    pub(super) lost_checksums: u64,
    unlogged_healed: BlockSet,
    unlogged_corrected: BlockSet,
    next_log: Instant,
}

impl Counters {
    /// Counts a block that had this entry, and was rewritten.
    pub(super) fn count_change(&mut self, block: u64, entry: Entry) {
        let (count, unlogged) = match entry.is_bad() {
            true => (&mut self.healed, &mut self.unlogged_healed),
            false => (&mut self.corrected, &mut self.unlogged_corrected),
        };
        *count += 1;
        unlogged.insert(block..block + 1);
    }

    pub(super) fn count_lost_checksums(&mut self, cx: &mut Context<'_>, blocks: &Range<u64>) {
        self.lost_checksums += blocks.end - blocks.start;
        let number = cx.disk.settings.number;
        let bytes = bytes_of(blocks);
        let message = format!(
            "volume {number}: the checksums of bytes {bytes} are unreadable or wrong, and are recovered from the other copies"
        );
        cx.out.log(LogLevel::Warn, message);
    }

    /// Logs the changed blocks, or returns the time at which that is due.
    pub(super) fn log_changes(&mut self, cx: &mut Context<'_>) -> Option<Instant> {
        if self.unlogged_healed.is_empty() && self.unlogged_corrected.is_empty() {
            return None;
        } else if cx.out.now < self.next_log && cx.facts.disk.is_some() {
            return Some(self.next_log);
        }
        self.next_log = cx.out.now + LOG_INTERVAL;
        let number = cx.disk.settings.number;
        if let (Some(bytes), count) = (take_list(&mut self.unlogged_healed), self.healed) {
            let message = format!("volume {number}: damaged blocks were rewritten in bytes {bytes} ({count} so far)");
            cx.out.log(LogLevel::Warn, message);
        }
        if let (Some(bytes), count) = (take_list(&mut self.unlogged_corrected), self.corrected) {
            let message = format!(
                "volume {number}: unverified blocks got the data of another copy in bytes {bytes} ({count} so far); the cause \
                 is damage, or a write that was not flushed before a crash"
            );
            cx.out.log(LogLevel::Warn, message);
        }
        None
    }
}

fn take_list(blocks: &mut BlockSet) -> Option<String> {
    let ranges: Vec<String> = std::mem::take(blocks).cover(LOGGED_RANGES_MAX).iter().map(bytes_of).collect();
    (!ranges.is_empty()).then(|| ranges.join(","))
}

fn bytes_of(blocks: &Range<u64>) -> String {
    format!("{}-{}", blocks.start * BLOCK_BYTES, blocks.end * BLOCK_BYTES - 1)
}
