//! Block status: the metadata contexts that a client may query, and the extents in the reply.
//!
//! Each context reports one property of a byte, such as being in a hole or out of sync, so a reply is built from the
//! ranges that have it. A reply may cover less than the query; the client then queries the rest.

use std::ops::Range;

/// The maximum extents per context in one reply: 16 KiB on the wire, and about a millisecond of seeks in a file.
pub const EXTENTS_MAX: usize = 1024;

/// An NBD metadata context: a property that `BLOCK_STATUS` can report.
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
        /// The index among the export's checkpoints.
        place: u8,
    },
}

impl Context {
    /// The contexts that every volume has.
    pub const ALL: [Self; 2] = [Self::Allocation, Self::Dirty];

    /// The context's name in the protocol.
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Allocation => "base:allocation".into(),
            Self::Dirty => "shimai:dirty".into(),
            Self::Bitmap { name, .. } => format!("qemu:dirty-bitmap:{name:016x}"),
        }
    }

    /// The context id in a session that has selected it.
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

/// A validated NBD `BLOCK_STATUS` request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    /// The bytes asked about: inside the export, not empty.
    pub range: Range<u64>,
    /// The contexts to report; not empty.
    pub contexts: Vec<Context>,
    /// The maximum extents per context in the reply: 1 with `REQ_ONE`, else [`EXTENTS_MAX`].
    pub extents_max: usize,
}

/// A run of bytes with the same status flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The length in bytes; never 0.
    pub bytes: u64,
    /// The context's status flags.
    pub flags: u32,
}

/// The reply to `BLOCK_STATUS` for one metadata context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The context that the extents describe.
    pub context: Context,
    /// Consecutive extents from the query's first byte: at least one, and none beyond its end.
    pub extents: Vec<Extent>,
}

impl Query {
    /// Builds the reply for a context whose flags are set exactly in `marked`. The ranges must ascend and may extend
    /// beyond the query; the first `extents_max` that overlap it suffice.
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

    /// The maximum size of the reply's extents on the wire.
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
