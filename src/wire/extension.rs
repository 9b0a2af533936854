//! The packet that two shimai nodes exchange when both offer [`Features::REPAIR`](super::framing::Features::REPAIR).
//!
//! It travels on the data stream with command number 0x534d, from protocol version 100 on. The first byte of the body selects the
//! message; all numbers are big-endian. It carries the disk record, the steps of an online repair,
//! the resource's NBD port, and the messages of a multi-copy resource.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use shimai_model::ids::VolumeNumber;

use super::command::CommandNumber;
use super::copy_message::CopyMessage;
use super::framing::{Header, header_bytes};
use super::healing_message::HealingMessage;
use super::progress::ProgressMessage;
use super::resync_message::ResyncMessage;

/// The command number of the packet that carries shimai's protocol extensions.
pub const EXTENSION: u16 = 0x534d;
/// The first protocol version whose header has room for a volume number and a long body.
pub const EXTENSION_VERSION_MIN: u32 = 100;

/// One message of shimai's extensions to the DRBD protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    Record(RecordMessage),
    Resync(ResyncMessage),
    /// A step of the repair with this id.
    Repair(u64, RepairStep),
    /// The sender serves the resource this far above its first NBD port.
    NbdPortOffset(u32),
    /// Whether the sender's disk durably has the mark of an unfinished restore.
    RestoreMark(bool),
    /// It concerns the connection, whatever volume its header names.
    Progress(ProgressMessage),
    Copy(CopyMessage),
    Healing(HealingMessage),
}

/// What a node reports of its disk record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordMessage {
    pub disk: u64,
    /// The write counter that is durable on the sender's disk.
    pub counter: u64,
    /// The disk that the sender last replicated with; 0 for none.
    pub peer_disk: u64,
    pub peer_counter: u64,
    /// The sender's current generation.
    pub generation: u64,
    /// The counter has just grown, and the receiver is to store it.
    pub is_update: bool,
    pub is_consistent: bool,
    /// A verify found differences that are not repaired.
    pub has_differences: bool,
}

/// The steps of a repair. The target, whose blocks are overwritten, drives it. Ranges count 4 KiB blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// Source to target: begin a repair from me.
    Offer { keeps_undo: bool },
    /// Target to source: list your marked blocks from this one on.
    ListMarks { from: u64 },
    /// The reply. With `has_more`, the target asks again from the end of the last range.
    Marks { ranges: Vec<Range<u64>>, has_more: bool },
    /// Target to source: send these blocks, and hold writes to them until `Release`.
    Read(Range<u64>),
    /// The reply. On the wire a CRC-32C precedes the contents.
    Data(Bytes),
    /// Target to source: the blocks last read are done with. If `is_repaired`, the target has them durably.
    Release { is_repaired: bool },
    /// Target to source, and back as the acknowledgement.
    Finished,
    /// Either way: the repair is over, for this reason.
    Failed(String),
}

impl Extension {
    /// Appends the header and the head to `out`. Returns the payload that follows them, if any.
    pub fn encode(&self, version: u32, volume: VolumeNumber, out: &mut BytesMut) -> Option<Bytes> {
        let start = out.len();
        let header = header_bytes(version);
        out.put_bytes(0, header);
        let payload = match self {
            Self::Record(record) => {
                out.put_u8(0);
                out.put_u8(
                    u8::from(record.is_update)
                        | u8::from(record.is_consistent) << 1
                        | u8::from(record.has_differences) << 2,
                );
                for number in [record.disk, record.counter, record.peer_disk, record.peer_counter, record.generation] {
                    out.put_u64(number);
                }
                None
            }
            Self::Resync(message) => {
                out.put_u8(8);
                message.encode(out);
                None
            }
            Self::Repair(id, step) => {
                out.put_u8(1);
                out.put_u64(*id);
                step.encode(out)
            }
            Self::Progress(message) => {
                out.put_u8(3);
                message.encode(out);
                None
            }
            Self::NbdPortOffset(offset) => {
                out.put_u8(2);
                out.put_u32(*offset);
                None
            }
            Self::RestoreMark(is_set) => {
                out.put_slice(&[12, u8::from(*is_set)]);
                None
            }
            Self::Healing(message) => {
                out.put_u8(9);
                message.encode(out);
                None
            }
            Self::Copy(message) => {
                out.put_u8(16);
                message.encode(out);
                None
            }
        };
        let length = (out.len() - start - header + payload.as_ref().map_or(0, Bytes::len)) as u32;
        Header { volume, command: CommandNumber(EXTENSION), length }.encode(version, &mut out[start..start + header]);
        payload
    }

    /// Decodes a body. `None` if it is truncated, too long, of an unknown kind, or fails its checksum.
    pub fn decode(mut body: Bytes) -> Option<Self> {
        let message = match body.try_get_u8().ok()? {
            0 => {
                let flags = body.try_get_u8().ok()?;
                let mut number = || body.try_get_u64().ok();
                Self::Record(RecordMessage {
                    disk: number()?,
                    counter: number()?,
                    peer_disk: number()?,
                    peer_counter: number()?,
                    generation: number()?,
                    is_update: flags & 1 != 0,
                    is_consistent: flags & 2 != 0,
                    has_differences: flags & 4 != 0,
                })
            }
            1 => Self::Repair(body.try_get_u64().ok()?, RepairStep::decode(&mut body)?),
            2 => Self::NbdPortOffset(body.try_get_u32().ok()?),
            8 => Self::Resync(ResyncMessage::decode(&mut body)?),
            9 => Self::Healing(HealingMessage::decode(&mut body)?),
            12 => Self::RestoreMark(body.try_get_u8().ok()? != 0),
            3 => Self::Progress(ProgressMessage::decode(&mut body)?),
            16 => Self::Copy(CopyMessage::decode(&mut body)?),
            _ => return None,
        };
        body.is_empty().then_some(message)
    }
}

impl RepairStep {
    fn encode(&self, out: &mut BytesMut) -> Option<Bytes> {
        let put_range = |out: &mut BytesMut, range: &Range<u64>| {
            out.put_u64(range.start);
            out.put_u64(range.end);
        };
        match self {
            Self::Offer { keeps_undo } => out.put_slice(&[0, u8::from(*keeps_undo)]),
            Self::ListMarks { from } => {
                out.put_u8(1);
                out.put_u64(*from);
            }
            Self::Marks { ranges, has_more } => {
                out.put_slice(&[2, u8::from(*has_more)]);
                ranges.iter().for_each(|range| put_range(out, range));
            }
            Self::Read(range) => {
                out.put_u8(3);
                put_range(out, range);
            }
            Self::Data(payload) => {
                out.put_u8(4);
                out.put_u32(crc32c::crc32c(payload));
                return Some(payload.clone());
            }
            Self::Release { is_repaired } => out.put_slice(&[5, u8::from(*is_repaired)]),
            Self::Finished => out.put_u8(6),
            Self::Failed(reason) => {
                out.put_u8(7);
                out.put_slice(reason.as_bytes());
            }
        }
        None
    }

    fn decode(body: &mut Bytes) -> Option<Self> {
        let flag = |body: &mut Bytes| body.try_get_u8().ok().map(|byte| byte != 0);
        let range =
            |body: &mut Bytes| Some(body.try_get_u64().ok()?..body.try_get_u64().ok()?).filter(|it| !it.is_empty());
        Some(match body.try_get_u8().ok()? {
            0 => Self::Offer { keeps_undo: flag(body)? },
            1 => Self::ListMarks { from: body.try_get_u64().ok()? },
            2 => {
                let has_more = flag(body)?;
                let mut ranges = Vec::new();
                while !body.is_empty() {
                    ranges.push(range(body)?);
                }
                Self::Marks { ranges, has_more }
            }
            3 => Self::Read(range(body)?),
            4 => {
                let checksum = body.try_get_u32().ok()?;
                Self::Data(Some(std::mem::take(body)).filter(|payload| crc32c::crc32c(payload) == checksum)?)
            }
            5 => Self::Release { is_repaired: flag(body)? },
            6 => Self::Finished,
            7 => {
                // The text ends up in a log and on a terminal.
                let text = std::mem::take(body);
                let text = String::from_utf8_lossy(&text);
                Self::Failed(text.chars().take(1024).map(|it| if it.is_control() { '?' } else { it }).collect())
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
#[path = "../../tests/compat/packets.rs"]
mod released_packets;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framing::{Features, PacketReader, Stream};
    use crate::packet::Packet;

    fn random_message(random: &mut fastrand::Rng) -> Extension {
        let range = |random: &mut fastrand::Rng| {
            let start = random.u64(..1 << 60);
            start..start + random.u64(1..1000)
        };
        let step = match random.u8(..10) {
            0 => RepairStep::Offer { keeps_undo: random.bool() },
            1 => RepairStep::ListMarks { from: random.u64(..) },
            2 => RepairStep::Marks {
                ranges: (0..random.u8(..5)).map(|_| range(random)).collect(),
                has_more: random.bool(),
            },
            3 => RepairStep::Read(range(random)),
            4 => RepairStep::Data((0..random.u16(..600)).map(|_| random.u8(..)).collect()),
            5 => RepairStep::Release { is_repaired: random.bool() },
            6 => RepairStep::Finished,
            7 => RepairStep::Failed((0..random.u8(..40)).map(|_| random.alphanumeric()).collect()),
            8 => return Extension::NbdPortOffset(random.u32(..)),
            _ => {
                return Extension::Record(RecordMessage {
                    disk: random.u64(..),
                    counter: random.u64(..),
                    peer_disk: random.u64(..),
                    peer_counter: random.u64(..),
                    generation: random.u64(..),
                    is_update: random.bool(),
                    is_consistent: random.bool(),
                    has_differences: random.bool(),
                });
            }
        };
        Extension::Repair(random.u64(..), step)
    }

    /// The body of `message` as a reader with these features hands it out.
    fn through_reader(message: &Extension, features: Features) -> Option<Bytes> {
        let mut out = BytesMut::new();
        let payload = message.encode(101, VolumeNumber(3), &mut out);
        let mut reader = PacketReader::new(Stream::Data);
        reader.agree(101, features);
        reader.push(out.freeze());
        reader.push(payload.unwrap_or_default());
        assert_eq!(reader.next(), Ok(Some((VolumeNumber(3), Packet::Ignored(EXTENSION)))));
        assert_eq!(reader.buffered(), 0);
        reader.take_extension()
    }

    #[test]
    fn random_messages_round_trip_and_damaged_ones_do_not_panic() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let message = random_message(&mut random);
            let body = through_reader(&message, Features::REPAIR).unwrap();
            assert_eq!(Extension::decode(body.clone()).as_ref(), Some(&message));
            let mut damaged = body.to_vec();
            damaged[random.usize(..body.len())] ^= 1 << random.u8(..8);
            damaged.truncate(random.usize(..=2 * body.len()));
            if let (Extension::Repair(_, RepairStep::Data(sent)), Some(Extension::Repair(_, RepairStep::Data(got)))) =
                (&message, Extension::decode(damaged.into()))
            {
                assert_eq!(*sent, got, "damaged contents passed the checksum");
            }
        }
    }

    #[test]
    fn restore_mark_keeps_its_bytes() {
        assert_eq!(Features::RESTORE_MARK.0, 1 << 12);
        for is_set in [false, true] {
            let body = through_reader(&Extension::RestoreMark(is_set), Features::REPAIR).unwrap();
            assert_eq!(body[..], [12, u8::from(is_set)]);
            assert_eq!(Extension::decode(body), Some(Extension::RestoreMark(is_set)));
        }
    }

    #[test]
    fn packet_is_skipped_unless_the_feature_is_agreed() {
        assert_eq!(through_reader(&Extension::Repair(1, RepairStep::Finished), Features::OURS), None);
    }
}
