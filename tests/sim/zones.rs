//! A linearizability check for one register: is there an order of requests in which each read returns the latest write?
//!
//! Every write has a unique value, so this can be decided exactly (Gibbons and Korach, "Testing shared memories"). A
//! write and its reads form a *zone*, from their earliest end to their latest start. If that interval runs forward, the
//! register held the value throughout. Two forward zones must not overlap, and a backward zone must not lie inside a
//! forward one.

/// A value with its zone: the interval in which the register certainly held it or, if backward, held it at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Zone {
    pub(crate) value: u64,
    first_end: u64,
    last_begin: u64,
}

impl Zone {
    /// Creates the zone of a write. A write without an end may take effect at any later time, or never.
    pub(crate) fn of_write(value: u64, began: u64, ended: Option<u64>) -> Self {
        Self { value, first_end: ended.unwrap_or(u64::MAX), last_begin: began }
    }

    pub(crate) fn add_read(&mut self, began: u64, ended: u64) {
        self.first_end = self.first_end.min(ended);
        self.last_begin = self.last_begin.max(began);
    }
}

/// Returns two zones that make the history non-linearizable, if any.
pub(crate) fn find_conflict(mut zones: Vec<Zone>) -> Option<(Zone, Zone)> {
    zones.sort_by_key(|zone| zone.first_end.min(zone.last_begin));
    let forward: Vec<Zone> = zones.iter().copied().filter(|zone| zone.first_end < zone.last_begin).collect();
    let overlap = forward.windows(2).find(|pair| pair[1].first_end < pair[0].last_begin).map(|pair| (pair[0], pair[1]));
    let backward = zones.iter().copied().filter(|zone| zone.first_end >= zone.last_begin);
    let mut within = backward.filter_map(|zone| {
        // Forward zones do not overlap, so only the last one that has started can contain this zone.
        let around = forward[..forward.partition_point(|it| it.first_end < zone.last_begin)].last()?;
        (zone.first_end < around.last_begin).then_some((*around, zone))
    });
    overlap.or_else(|| within.next())
}
