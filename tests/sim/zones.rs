//! Whether the requests to one register fit into one order in which each read returns the last write.
//!
//! Every write has a value of its own, so this can be decided exactly (Gibbons and Korach, "Testing shared memories"): a write and its
//! reads are a *zone*, from the first end to the last beginning of one of them. If that runs forward, the value certainly stood all the
//! time between; two such zones must not overlap, and a backward zone must not lie within a forward one.

/// A value, and when it certainly stood, or could have stood for a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Zone {
    pub(crate) value: u64,
    first_end: u64,
    last_begin: u64,
}

impl Zone {
    /// A write without an end is in doubt: it happens at any later time, or never.
    pub(crate) fn of_write(value: u64, began: u64, ended: Option<u64>) -> Self {
        Self { value, first_end: ended.unwrap_or(u64::MAX), last_begin: began }
    }

    pub(crate) fn add_read(&mut self, began: u64, ended: u64) {
        self.first_end = self.first_end.min(ended);
        self.last_begin = self.last_begin.max(began);
    }
}

/// Two values for which there is no such order.
pub(crate) fn contradiction(mut zones: Vec<Zone>) -> Option<(Zone, Zone)> {
    zones.sort_by_key(|zone| zone.first_end.min(zone.last_begin));
    let forward: Vec<Zone> = zones.iter().copied().filter(|zone| zone.first_end < zone.last_begin).collect();
    let overlap = forward.windows(2).find(|pair| pair[1].first_end < pair[0].last_begin).map(|pair| (pair[0], pair[1]));
    let backward = zones.iter().copied().filter(|zone| zone.first_end >= zone.last_begin);
    let mut within = backward.filter_map(|zone| {
        // Forward zones do not overlap, so only the last one that has begun can be around it.
        let around = forward[..forward.partition_point(|it| it.first_end < zone.last_begin)].last()?;
        (zone.first_end < around.last_begin).then_some((*around, zone))
    });
    overlap.or_else(|| within.next())
}
