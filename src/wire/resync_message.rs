//! The resync messages of two nodes that both offer `Features::PACED_RESYNC`. They travel in the extension packet.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use shimai_model::units::{SECTOR_BYTES, Sector, SectorRange};

/// The longest range in a message, which is that of a hole query.
pub const HOLE_BYTES_MAX: u32 = 16 << 20;

/// One message between a resync's target and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResyncMessage {
    /// Target to source: send `Load`. A resync that competes with the nodes' other resyncs names the binary logarithm
    /// of the blocks that it has left, and any other 0.
    Poll { size_class: u8 },
    /// The reply to `Poll`.
    Load(SourceLoad),
    /// Target to source: a resync request with a digest of the target's data, in 64 bytes.
    Compare(SectorRange, Bytes),
    /// The reply to `Compare` in place of the data. The target acknowledges it like data.
    Equal(SectorRange),
    /// Target to source: a resync request that is served only if the whole range is unallocated.
    HoleQuery(SectorRange),
    /// The refusal of a `HoleQuery`.
    Allocated(SectorRange),
}

/// What the source's node does beside this resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceLoad {
    /// The application requests so far: the resource's reads, its writes, and all requests of other resources.
    pub requests: [u64; 3],
    /// The number of the volume's copies that are UpToDate.
    pub good_copies: u8,
    /// The number of resyncs that yield to a more urgent one, if this is one of them, and otherwise 0.
    pub yielding: u32,
}

impl ResyncMessage {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        let put_range = |out: &mut BytesMut, kind: u8, range: &SectorRange| {
            out.put_u8(kind);
            out.put_u64(range.start.0);
            out.put_u32(range.bytes() as u32);
        };
        match self {
            Self::Poll { size_class } => out.put_slice(&[0, *size_class]),
            Self::Load(load) => {
                out.put_slice(&[1, load.good_copies]);
                out.put_u32(load.yielding);
                load.requests.iter().for_each(|count| out.put_u64(*count));
            }
            Self::Compare(range, digest) => {
                put_range(out, 2, range);
                out.put_slice(digest);
            }
            Self::Equal(range) => put_range(out, 3, range),
            Self::HoleQuery(range) => put_range(out, 4, range),
            Self::Allocated(range) => put_range(out, 5, range),
        }
    }

    pub(super) fn decode(body: &mut Bytes) -> Option<Self> {
        Some(match body.try_get_u8().ok()? {
            0 => Self::Poll { size_class: body.try_get_u8().ok()? },
            1 => {
                let good_copies = body.try_get_u8().ok()?;
                let yielding = body.try_get_u32().ok()?;
                let mut count = || body.try_get_u64().ok();
                Self::Load(SourceLoad { requests: [count()?, count()?, count()?], good_copies, yielding })
            }
            2 => {
                let range = decode_range(body)?;
                let mut digest = [0_u8; 64];
                body.try_copy_to_slice(&mut digest).ok()?;
                Self::Compare(range, Bytes::copy_from_slice(&digest))
            }
            3 => Self::Equal(decode_range(body)?),
            4 => Self::HoleQuery(decode_range(body)?),
            5 => Self::Allocated(decode_range(body)?),
            _ => return None,
        })
    }
}

fn decode_range(body: &mut Bytes) -> Option<SectorRange> {
    let sector = body.try_get_u64().ok()?;
    let bytes = u64::from(body.try_get_u32().ok()?);
    let is_valid = sector < u64::MAX / SECTOR_BYTES / 2
        && (1..=u64::from(HOLE_BYTES_MAX)).contains(&bytes)
        && bytes.is_multiple_of(SECTOR_BYTES);
    is_valid.then(|| SectorRange::from_bytes(Sector(sector), bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(message: &ResyncMessage) -> Bytes {
        let mut out = BytesMut::new();
        message.encode(&mut out);
        out.freeze()
    }

    #[test]
    fn messages_round_trip_and_truncated_ones_are_refused() {
        let range = SectorRange { start: Sector(24), sectors: 16 };
        for message in [
            ResyncMessage::Poll { size_class: 20 },
            ResyncMessage::Load(SourceLoad { requests: [1, 2, u64::MAX], good_copies: 2, yielding: 7 }),
            ResyncMessage::Compare(range, vec![9; 64].into()),
            ResyncMessage::Equal(range),
            ResyncMessage::HoleQuery(range),
            ResyncMessage::Allocated(range),
        ] {
            let mut body = encoded(&message);
            assert!((0..body.len()).all(|end| ResyncMessage::decode(&mut body.slice(..end)).is_none()), "{message:?}");
            assert_eq!(ResyncMessage::decode(&mut body), Some(message));
            assert!(body.is_empty());
        }
    }

    #[test]
    fn empty_oversized_and_overflowing_ranges_are_refused() {
        for (start, sectors) in [(0, 0), (0, 32_769), (u64::MAX, 8)] {
            let query = ResyncMessage::HoleQuery(SectorRange { start: Sector(start), sectors });
            assert_eq!(ResyncMessage::decode(&mut encoded(&query)), None);
        }
    }
}
