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
}

impl WriteCache {
    #[inline]
    pub(crate) fn is_clean(&self) -> bool {
        self.flushed == Some(self.writes)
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
            (CacheEffect::Write, _) | (_, false) => self.writes += 1,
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
