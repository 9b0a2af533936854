//! Checks the clients' history: each block must be a linearizable register across all failovers, until an operator
//! discards data.

use std::collections::BTreeMap;

use crate::zones::{Zone, find_conflict};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    Write(u64),
}

#[derive(Clone, Copy, Debug)]
struct Operation {
    kind: Kind,
    block: usize,
    began: u64,
    /// The completion time, or `None` if the outcome is unknown.
    ended: Option<u64>,
    value: u64,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    operations: BTreeMap<u64, Operation>,
    /// The times at which an operator discarded data with `primary --force`.
    pub(crate) forced: Vec<u64>,
}

impl History {
    pub(crate) fn begin(&mut self, id: u64, kind: Kind, block: usize, began: u64) {
        let value = if let Kind::Write(value) = kind { value } else { 0 };
        self.operations.insert(id, Operation { kind, block, began, ended: None, value });
    }

    pub(crate) fn end(&mut self, id: u64, value: u64, ended: u64, is_reliable: bool) {
        let Some(operation) = self.operations.get_mut(&id) else { return };
        operation.ended = Some(ended);
        match operation.kind {
            Kind::Read if is_reliable => operation.value = value,
            Kind::Read => _ = self.operations.remove(&id),
            Kind::Write(_) => {}
        }
    }

    /// Checks that the operations on `block` are linearizable. The error names two contradicting values.
    pub(crate) fn judge(&self, block: usize) -> Result<(), String> {
        let begin = self.forced.iter().copied().chain([0]).max().unwrap_or_default();
        let mut zones: BTreeMap<u64, Zone> = BTreeMap::new();
        let all = self.operations.values().filter(|it| it.block == block);
        // Any one of the values written before data was discarded may have survived.
        let is_old =
            |value: u64| self.operations.get(&value).is_some_and(|it| it.ended.is_some_and(|ended| ended <= begin));
        zones.insert(0, Zone::of_write(0, begin, Some(begin)));
        for operation in all.clone().filter(|it| matches!(it.kind, Kind::Write(_)) && !is_old(it.value)) {
            zones.insert(operation.value, Zone::of_write(operation.value, operation.began, operation.ended));
        }
        let mut kept = None;
        for read in all.filter(|it| it.kind == Kind::Read && it.began >= begin) {
            let Some(ended) = read.ended else { continue };
            let value = if is_old(read.value) { 0 } else { read.value };
            if value == 0 && *kept.get_or_insert(read.value) != read.value {
                return Err(format!(
                    "block {block}: inconsistent reads of the initial data: {kept:?}, then {}",
                    read.value
                ));
            }
            let zone = zones.get_mut(&value).ok_or_else(|| format!("block {block}: {value} was never written"))?;
            zone.add_read(read.began, ended);
            if value != 0 && ended < self.operations[&value].began {
                return Err(format!("block {block}: {value} was read before it was written"));
            }
        }
        find_conflict(zones.into_values().collect())
            .map_or(Ok(()), |(one, other)| Err(format!("block {block}: {one:?} and {other:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a history of (kind, value, start, end) against the expected result.
    fn check(operations: &[(Kind, u64, u64, u64)], is_linearizable: bool) {
        let mut history = History::default();
        for (id, (kind, value, began, ended)) in (100..).zip(operations) {
            let id = if let Kind::Write(value) = kind { *value } else { id };
            history.begin(id, *kind, 0, *began);
            if *ended > 0 {
                history.end(id, *value, *ended, true);
            }
        }
        assert_eq!(history.judge(0).is_ok(), is_linearizable, "{operations:?}: {:?}", history.judge(0));
    }

    #[test]
    fn histories_of_one_block() {
        use Kind::{Read, Write};
        check(&[(Write(1), 0, 1, 2), (Read, 1, 3, 4)], true);
        check(&[(Write(1), 0, 1, 2), (Read, 0, 3, 4)], false);
        check(&[(Write(1), 0, 1, 5), (Read, 0, 2, 3), (Read, 1, 4, 6)], true);
        check(&[(Write(1), 0, 1, 9), (Read, 1, 2, 3), (Read, 0, 4, 5)], false);
        check(&[(Write(1), 0, 1, 2), (Write(2), 0, 3, 4), (Read, 1, 5, 6)], false);
        // A write with an unknown outcome may take effect late or never, but not twice.
        check(&[(Write(1), 0, 1, 0), (Write(2), 0, 2, 3), (Read, 2, 4, 5), (Read, 1, 6, 7)], true);
        check(&[(Write(1), 0, 1, 0), (Read, 1, 2, 3), (Write(2), 0, 4, 5), (Read, 1, 6, 7)], false);
        check(&[(Write(1), 0, 1, 0), (Write(2), 0, 2, 3), (Read, 2, 4, 5)], true);
        check(&[(Read, 1, 1, 2), (Write(1), 0, 3, 4)], false);
    }
}
