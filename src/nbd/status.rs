//! Block status: the metadata contexts that a client may ask about, and the extents that answer.
//!
//! Each context has one thing to say of a byte: that it is in a hole, that the peer lacks it. So an answer is made from the ranges
//! of which that holds. It may end before the question does; the client then asks again from there.

use std::ops::Range;

/// Extents of one context in one reply: 16 KiB on the wire, and as many seeks in a file as take a millisecond.
pub const EXTENTS_MAX: usize = 1024;

/// What can be asked about the bytes of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    /// `base:allocation`: flags 3 (a hole that reads as zeroes), or 0, which promises nothing.
    Allocation,
    /// `shimai:dirty`: flag 1 where the bitmap says that the peer's copy may differ.
    Dirty,
    /// `qemu:dirty-bitmap:NAME`: flag 1 where something may have changed since a checkpoint.
    Bitmap {
        /// The checkpoint; NAME is its 16 hexadecimal digits.
        name: u64,
        /// Which of the export's it is.
        place: u8,
    },
}

impl Context {
    /// Those that every volume has.
    pub const ALL: [Self; 2] = [Self::Allocation, Self::Dirty];

    /// What clients call it.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Allocation => "base:allocation".into(),
            Self::Dirty => "shimai:dirty".into(),
            Self::Bitmap { name, .. } => format!("qemu:dirty-bitmap:{name:016x}"),
        }
    }

    /// Its number in a session that has chosen it.
    #[must_use]
    pub const fn id(self) -> u32 {
        match self {
            Self::Allocation => 1,
            Self::Dirty => 2,
            Self::Bitmap { place, .. } => 3 + place as u32,
        }
    }

    const fn flags(self) -> u32 {
        match self {
            Self::Allocation => 0b11,
            Self::Dirty | Self::Bitmap { .. } => 0b1,
        }
    }
}

/// A validated `BLOCK_STATUS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The bytes asked about: inside the export, not empty.
    pub range: Range<u64>,
    /// What is asked about them, not empty.
    pub contexts: Vec<Context>,
    /// Extents of each in the reply: 1 with `REQ_ONE`, else [`EXTENTS_MAX`].
    pub extents_max: usize,
}

/// Bytes of which a context says the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// How many; not 0.
    pub bytes: u64,
    /// What it says.
    pub flags: u32,
}

/// One context's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Which.
    pub context: Context,
    /// One after the other from the query's first byte: at least one, none beyond its end.
    pub extents: Vec<Extent>,
}

impl Query {
    /// The answer of a context whose flags hold in `marked` and nowhere else. Those ranges ascend and may reach beyond the query's;
    /// the first `extents_max` that meet it are enough.
    #[must_use]
    pub fn answer(&self, context: Context, marked: impl Iterator<Item = Range<u64>>) -> Status {
        let Range { start: mut at, end } = self.range;
        let ends = marked.flat_map(|range| [(range.start, 0), (range.end, context.flags())]).chain([(end, 0)]);
        let extents = ends.map_while(|(to, flags)| {
            let from = at;
            at = to.clamp(from, end);
            (from < end).then_some(Extent { bytes: at - from, flags })
        });
        Status { context, extents: extents.filter(|extent| extent.bytes > 0).take(self.extents_max).collect() }
    }

    /// Bytes that its extents may take on the wire.
    pub(super) fn reply_bytes_max(&self) -> u64 {
        (self.contexts.len() * self.extents_max * 2 * size_of::<u64>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extents_begin_with_the_query_and_do_not_outrun_it() {
        let check = |marked: &[(u64, u64)], extents_max, expected: &[(u64, u32)]| {
            let query = Query { range: 10..50, contexts: vec![Context::Dirty], extents_max };
            let status = query.answer(Context::Dirty, marked.iter().map(|&(start, end)| start..end));
            let extents: Vec<_> = status.extents.iter().map(|extent| (extent.bytes, extent.flags)).collect();
            assert_eq!(extents, expected, "{marked:?}");
        };
        check(&[], 9, &[(40, 0)]);
        check(&[(0, 99)], 9, &[(40, 1)]);
        check(&[(0, 5), (60, 70)], 9, &[(40, 0)]);
        check(&[(8, 20), (30, 35)], 9, &[(10, 1), (10, 0), (5, 1), (15, 0)]);
        check(&[(8, 20), (30, 35)], 2, &[(10, 1), (10, 0)]);
        check(&[(45, 60)], 1, &[(35, 0)]);
    }
}
