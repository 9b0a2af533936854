//! Tracks whether a flush of the data area would make any completed write durable.
//!
//! Invariants: only completions count, never a property of the device. A flush covers the writes that had completed when
//! it was issued. A new attach and any failed operation need a flush.

use shimai_model::mutants::Mutant;

use crate::action::{Area, DiskOperation};

/// What the successful completion of an operation means for the cache.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CacheEffect {
    None,
    /// The cache may hold one more write.
    Write,
    /// So many writes are durable.
    Flush(u64),
}

/// The volatile write cache of one attached disk.
#[derive(Debug, Default)]
pub(crate) struct WriteCache {
    /// The number of completed writes without FUA.
    writes: u64,
    /// How many of them are durable. `None` before the first flush, because an earlier daemon may have left writes.
    flushed: Option<u64>,
    /// The value of `writes` after the last one that succeeded.
    last_success: u64,
    /// True if a flush has failed while the cache held such a write. No later flush proves that write durable.
    has_failed_flush: bool,
}

impl WriteCache {
    #[inline]
    pub(crate) fn is_clean(&self) -> bool {
        self.flushed == Some(self.writes)
    }

    /// True if a write has succeeded since the attach and is not known to be durable.
    pub(crate) fn may_lose_writes(&self) -> bool {
        self.has_failed_flush || self.last_success > self.flushed.unwrap_or(0)
    }

    /// The effect of an operation that is issued now.
    #[inline]
    pub(super) fn effect_of(&self, operation: &DiskOperation) -> CacheEffect {
        match operation {
            DiskOperation::Write { area: Area::Data, fua: false, .. }
            | DiskOperation::Zero { area: Area::Data, fua: false, .. } => CacheEffect::Write,
            DiskOperation::Flush { area: Area::Data } => CacheEffect::Flush(self.writes),
            DiskOperation::Write { .. } if Mutant::FuaWriteFlushesDisk.active() => CacheEffect::Flush(self.writes),
            _ => CacheEffect::None,
        }
    }

    #[inline]
    pub(super) fn on_completed(&mut self, effect: CacheEffect, is_ok: bool) {
        match (effect, is_ok) {
            (CacheEffect::None, true) => {}
            (CacheEffect::Write, true) => {
                self.writes += 1;
                self.last_success = self.writes;
            }
            (_, false) => {
                self.has_failed_flush |= matches!(effect, CacheEffect::Flush(_)) && self.may_lose_writes();
                self.writes += 1;
            }
            (CacheEffect::Flush(_), true) if Mutant::FlushCoversLaterWrites.active() => {
                self.flushed = Some(self.writes)
            }
            (CacheEffect::Flush(writes), true) => self.flushed = self.flushed.max(Some(writes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLUSH: DiskOperation = DiskOperation::Flush { area: Area::Data };

    #[test]
    fn only_a_successful_write_whose_first_flush_has_not_succeeded_may_be_lost() {
        for (is_written, flushes, may_lose) in [
            (false, &[false][..], false),
            (true, &[], true),
            (true, &[true, false], false),
            (true, &[false, true], true),
        ] {
            let mut cache = WriteCache::default();
            cache.on_completed(CacheEffect::Write, is_written);
            for is_ok in flushes {
                cache.on_completed(cache.effect_of(&FLUSH), *is_ok);
            }
            assert_eq!(cache.may_lose_writes(), may_lose, "{is_written}, {flushes:?}");
        }
    }

    #[test]
    fn flush_is_needed_after_the_attach_a_failure_and_a_write_beside_a_flush() {
        let mut cache = WriteCache::default();
        assert!(!cache.is_clean());
        for (effect, is_ok, is_clean) in
            [(CacheEffect::Write, true, false), (CacheEffect::None, true, true), (CacheEffect::None, false, false)]
        {
            let flush = cache.effect_of(&FLUSH);
            cache.on_completed(effect, is_ok);
            cache.on_completed(flush, true);
            assert_eq!(cache.is_clean(), is_clean, "{effect:?}, {is_ok}");
        }
    }
}
