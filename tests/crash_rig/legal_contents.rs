//! Tracks the legal contents of each sector, from the client's acknowledgements and reads. Writes are numbered, and
//! zeroes are number 0.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

#[derive(Debug, Default)]
pub(crate) struct LegalContents {
    /// For each sector, the last acknowledged write and later ones with unknown outcome. An absent sector holds zeroes.
    legal: BTreeMap<u64, BTreeSet<u64>>,
    /// For each sector, the writes that were overwritten by unflushed ones.
    replaced: BTreeMap<u64, BTreeSet<u64>>,
    /// For each sector, the write last acknowledged or read.
    latest: BTreeMap<u64, u64>,
}

impl LegalContents {
    fn legal(&mut self, sector: u64) -> &mut BTreeSet<u64> {
        self.legal.entry(sector).or_insert_with(|| [0].into())
    }

    pub(crate) fn begin(&mut self, sectors: Range<u64>, number: u64) {
        sectors.for_each(|sector| _ = self.legal(sector).insert(number));
    }

    /// Records the acknowledgement of write `number`. No other write to these sectors may be in flight.
    pub(crate) fn acknowledge(&mut self, sectors: Range<u64>, number: u64, is_durable: bool) {
        for sector in sectors {
            self.latest.insert(sector, number);
            let previous = std::mem::replace(self.legal(sector), [number].into());
            match is_durable {
                true => _ = self.replaced.remove(&sector),
                false => self.replaced.entry(sector).or_default().extend(previous),
            }
        }
    }

    /// Records a completed flush. No other request may have been in flight with it.
    pub(crate) fn flush(&mut self) {
        self.replaced.clear();
    }

    /// Allows unflushed writes to be lost, after all copies lost power at once. The loss of a single copy excuses
    /// nothing.
    pub(crate) fn allow_unflushed_loss(&mut self) {
        self.latest.clear();
        std::mem::take(&mut self.replaced)
            .into_iter()
            .for_each(|(sector, previous)| self.legal(sector).extend(previous));
    }

    /// Records that a read returned write `found`, so the previous contents may not reappear. Zeroes still may, because
    /// another write can produce them.
    pub(crate) fn record_read(&mut self, sector: u64, found: u64) {
        if let Some(previous) = self.latest.insert(sector, found).filter(|previous| ![0, found].contains(previous)) {
            self.legal(sector).remove(&previous);
            self.replaced.entry(sector).or_default().insert(previous);
        }
    }

    /// Checks that `sector` may hold write `found`. `None` means data that matches no write.
    pub(crate) fn check(&mut self, sector: u64, found: Option<u64>) -> Result<(), String> {
        let is_unflushed =
            self.replaced.get(&sector).zip(found).is_some_and(|(previous, found)| previous.contains(&found));
        match self.legal(sector) {
            legal if found.is_some_and(|found| legal.contains(&found)) => Ok(()),
            legal => {
                Err(format!("sector {sector} holds {found:?}, and not one of {legal:?} (unflushed: {is_unflushed})"))
            }
        }
    }
}

#[test]
fn only_what_was_not_flushed_may_go_back_and_only_if_all_copies_lose_power() {
    let mut contents = LegalContents::default();
    let legal =
        |contents: &mut LegalContents| (0..5).filter(|it| contents.check(0, Some(*it)).is_ok()).collect::<Vec<_>>();
    contents.acknowledge(0..1, 1, false);
    contents.flush();
    contents.acknowledge(0..1, 2, false);
    contents.begin(0..1, 3);
    assert_eq!(legal(&mut contents), [2, 3]);
    contents.allow_unflushed_loss();
    assert_eq!(legal(&mut contents), [1, 2, 3]);
    contents.acknowledge(0..1, 4, true);
    contents.allow_unflushed_loss();
    assert_eq!(legal(&mut contents), [4]);
}

#[test]
fn a_write_in_doubt_that_was_read_stays() {
    let mut contents = LegalContents::default();
    contents.acknowledge(0..1, 1, true);
    contents.begin(0..1, 2);
    contents.record_read(0, 1);
    assert_eq!([1, 2].map(|it| contents.check(0, Some(it)).is_ok()), [true, true]);
    contents.record_read(0, 2);
    assert_eq!([1, 2].map(|it| contents.check(0, Some(it)).is_ok()), [false, true]);
}
