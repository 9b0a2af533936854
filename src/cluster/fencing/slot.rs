//! The format of the shared disk: a directory of nodes and, per node, a poison pill (order), a heartbeat (life) and a
//! vote claim (mark).
//!
//! ```text
//! block  0            1            2          3          4          each 4096 bytes, numbers little-endian
//!      | directory | order to A | A's life | A's mark | order to B | …
//!
//! each:  0 "shimaiPP"   8 kind (1 directory, 2 order, 3 life, 4 mark)   12 version 2   16 body   4092 CRC-32C of all before it
//!
//! directory:  16 disk id (8 bytes, random)   24 count (2)   26 names, each its length (1) and its bytes
//! order:      16 number (8, random)   24 incarnation: counter (8), random (8)   40 action (1: reboot, 2: off)   41 by: length (1), bytes
//! life:       16 incarnation: counter (8), random (8)   32 beat (8)   40 timeout ms (4)   44 watchdog ms (4)   48 order taken (8)
//! mark:       16 voter-set epoch: number (8), random (8)   32 claims (1: yes, 0: no)
//! ```
//!
//! Other nodes write a node's order block, and only the node itself writes its life and mark, so no write can undo
//! another. A block of zeroes was never written. A torn block has a wrong checksum and is read again. An order names
//! the incarnation that it stops, so it has no effect afterwards and need not be removed.

use bytes::{Buf, BufMut};
use thiserror::Error;

use shimai_model::member::{Incarnation, MembershipEpoch};

/// The block size in bytes, which is the largest sector size of any disk.
pub const BLOCK: usize = 4096;

/// The number of blocks per node: order, life and mark.
pub const SLOT_BLOCKS: u64 = 3;

const MAGIC: &[u8; 8] = b"shimaiPP";
const VERSION: u32 = 2;
const BODY_OFFSET: usize = 16;
const CHECKSUM_OFFSET: usize = BLOCK - 4;

/// The maximum length of a name, which is stored in one byte.
const NAME_MAX: usize = 255;

/// Why a block of the shared disk cannot be decoded or encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SlotError {
    /// The block is not in shimai's format.
    #[error("this disk is not prepared as a shared disk; run `shimai fence prepare`")]
    Foreign,
    /// The block has an unsupported format version.
    #[error("the shared disk has the unsupported format version {0}")]
    Version(u32),
    /// The checksum is wrong: a write was torn, or the disk is faulty.
    #[error("a block of the shared disk has a wrong checksum")]
    Checksum,
    /// The checksum is correct, but the contents are invalid.
    #[error("a block of the shared disk is invalid")]
    Contents,
    /// The node names do not fit in the directory block.
    #[error("the node names do not fit on a shared disk; their total length must be below 4000 bytes")]
    Full,
}

/// The first block of the shared disk, which lists the nodes that have a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotDirectory {
    /// A random id that identifies the disk.
    pub disk: u64,
    /// The nodes, in slot order.
    pub names: Vec<String>,
}

/// A poison pill: an order to a node to reset or power off itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoisonPill {
    /// A random id that identifies the order.
    pub number: u64,
    /// The incarnation that the order applies to.
    pub incarnation: Incarnation,
    /// Whether the node must reboot or power off.
    pub ending: SelfFenceAction,
    /// The name of the order's sender.
    pub by: String,
}

/// How a node stops itself when it is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelfFenceAction {
    /// The machine reboots.
    Reboot,
    /// The machine powers off.
    Off,
}

/// A node's heartbeat block, which shows that it is polling its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotHeartbeat {
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// A counter that increases with each heartbeat.
    pub beat: u64,
    /// The node fences itself after this many milliseconds without access to its slot and without a lease.
    pub patience_ms: u32,
    /// The node's watchdog timeout in milliseconds; 0 if it has no watchdog.
    pub watchdog_ms: u32,
    /// The number of the order that the node is executing; 0 if none.
    pub taken: u64,
}

impl SlotDirectory {
    /// The number of a node's order block. Its life and mark blocks follow.
    #[must_use]
    pub fn order_block(&self, node: &str) -> Option<u64> {
        let slot = self.names.iter().position(|name| name == node)?;
        Some(1 + SLOT_BLOCKS * slot as u64)
    }

    /// Encodes the directory as a block.
    ///
    /// # Errors
    /// If the names do not fit.
    pub fn encode(&self) -> Result<Vec<u8>, SlotError> {
        let mut body = Vec::new();
        body.put_u64_le(self.disk);
        body.put_u16_le(u16::try_from(self.names.len()).map_err(|_| SlotError::Full)?);
        for name in &self.names {
            put_text(&mut body, name);
        }
        if BODY_OFFSET + body.len() > CHECKSUM_OFFSET { Err(SlotError::Full) } else { Ok(encode_block(1, &body)) }
    }

    /// Decodes a directory block.
    ///
    /// # Errors
    /// If the block is of another kind, or damaged.
    pub fn decode(block: &[u8]) -> Result<Self, SlotError> {
        let mut body = decode_block(1, block)?.ok_or(SlotError::Foreign)?;
        let disk = body.get_u64_le();
        let count = body.get_u16_le();
        let names = (0..count).map(|_| text(&mut body)).collect::<Result<_, _>>()?;
        Ok(Self { disk, names })
    }
}

impl PoisonPill {
    /// Encodes the order as a block.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u64_le(self.number);
        put_incarnation(&mut body, self.incarnation);
        body.put_u8(match self.ending {
            SelfFenceAction::Reboot => 1,
            SelfFenceAction::Off => 2,
        });
        put_text(&mut body, &self.by);
        encode_block(2, &body)
    }

    /// Decodes an order block; `None` if it was never written.
    ///
    /// # Errors
    /// If the block is of another kind, or damaged.
    pub fn decode(block: &[u8]) -> Result<Option<Self>, SlotError> {
        let Some(mut body) = decode_block(2, block)? else { return Ok(None) };
        let number = body.get_u64_le();
        let incarnation = incarnation(&mut body);
        let action = match body.get_u8() {
            1 => SelfFenceAction::Reboot,
            2 => SelfFenceAction::Off,
            _ => return Err(SlotError::Contents),
        };
        Ok(Some(Self { number, incarnation, ending: action, by: text(&mut body)? }))
    }
}

impl SlotHeartbeat {
    /// Encodes the heartbeat as a block.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        put_incarnation(&mut body, self.incarnation);
        body.put_u64_le(self.beat);
        body.put_u32_le(self.patience_ms);
        body.put_u32_le(self.watchdog_ms);
        body.put_u64_le(self.taken);
        encode_block(3, &body)
    }

    /// Decodes a heartbeat block; `None` if it was never written.
    ///
    /// # Errors
    /// If the block is of another kind, or damaged.
    pub fn decode(block: &[u8]) -> Result<Option<Self>, SlotError> {
        let Some(mut body) = decode_block(3, block)? else { return Ok(None) };
        Ok(Some(Self {
            incarnation: incarnation(&mut body),
            beat: body.get_u64_le(),
            patience_ms: body.get_u32_le(),
            watchdog_ms: body.get_u32_le(),
            taken: body.get_u64_le(),
        }))
    }
}

/// A node's block on the quorum disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumMark {
    /// The node's voter-set epoch.
    pub membership_epoch: MembershipEpoch,
    /// Whether the node claims the vote, to continue alone from that epoch.
    pub claims: bool,
}

impl QuorumMark {
    /// Encodes the vote claim as a block.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_u64_le(self.membership_epoch.number);
        body.put_u64_le(self.membership_epoch.random);
        body.put_u8(self.claims.into());
        encode_block(4, &body)
    }

    /// Decodes a mark block; `None` if it was never written.
    ///
    /// # Errors
    /// If the block is of another kind, or damaged.
    pub fn decode(block: &[u8]) -> Result<Option<Self>, SlotError> {
        let Some(mut body) = decode_block(4, block)? else { return Ok(None) };
        let epoch = MembershipEpoch { number: body.get_u64_le(), random: body.get_u64_le() };
        Ok(Some(Self { membership_epoch: epoch, claims: body.get_u8() != 0 }))
    }
}

fn encode_block(kind: u32, body: &[u8]) -> Vec<u8> {
    let mut block = Vec::with_capacity(BLOCK);
    block.put_slice(MAGIC);
    block.put_u32_le(kind);
    block.put_u32_le(VERSION);
    block.put_slice(body);
    block.resize(CHECKSUM_OFFSET, 0);
    block.put_u32_le(crc32c::crc32c(&block));
    block
}

/// Validates a block of the given kind, and returns its body with the padding; `None` if it was never written.
fn decode_block(kind: u32, block: &[u8]) -> Result<Option<&[u8]>, SlotError> {
    assert_eq!(block.len(), BLOCK, "blocks are read whole");
    if block.iter().all(|byte| *byte == 0) {
        return Ok(None);
    }
    let Some(mut head) = block.strip_prefix(MAGIC) else { return Err(SlotError::Foreign) };
    let found = head.get_u32_le();
    let version = head.get_u32_le();
    if crc32c::crc32c(&block[..CHECKSUM_OFFSET]) != (&block[CHECKSUM_OFFSET..]).get_u32_le() {
        return Err(SlotError::Checksum);
    }
    match (found, version) {
        (_, version) if version != VERSION => Err(SlotError::Version(version)),
        (found, _) if found != kind => Err(SlotError::Contents),
        _ => Ok(Some(&block[BODY_OFFSET..CHECKSUM_OFFSET])),
    }
}

fn put_incarnation(body: &mut Vec<u8>, incarnation: Incarnation) {
    body.put_u64_le(incarnation.counter);
    body.put_u64_le(incarnation.random);
}

fn incarnation(body: &mut &[u8]) -> Incarnation {
    Incarnation { counter: body.get_u64_le(), random: body.get_u64_le() }
}

fn put_text(body: &mut Vec<u8>, text: &str) {
    let end = (0..=text.len().min(NAME_MAX)).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0);
    body.put_u8(u8::try_from(end).expect("the length was truncated to fit"));
    body.put_slice(&text.as_bytes()[..end]);
}

fn text(body: &mut &[u8]) -> Result<String, SlotError> {
    let (length, rest) = body.split_first().ok_or(SlotError::Contents)?;
    let (text, rest) = rest.split_at_checked(usize::from(*length)).ok_or(SlotError::Contents)?;
    *body = rest;
    String::from_utf8(text.to_vec()).map_err(|_| SlotError::Contents)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Incarnation = Incarnation { counter: 7, random: 0x0102 };

    #[test]
    fn blocks_round_trip() {
        let directory = SlotDirectory { disk: 9, names: vec!["n1".into(), "n2".into()] };
        assert_eq!(SlotDirectory::decode(&directory.encode().unwrap()), Ok(directory.clone()));
        assert_eq!((directory.order_block("n2"), directory.order_block("n3")), (Some(4), None));
        let pill = PoisonPill { number: 5, incarnation: START, ending: SelfFenceAction::Off, by: "n1".into() };
        assert_eq!(PoisonPill::decode(&pill.encode()), Ok(Some(pill)));
        let heartbeat = SlotHeartbeat { incarnation: START, beat: 3, patience_ms: 10_000, watchdog_ms: 0, taken: 5 };
        assert_eq!(SlotHeartbeat::decode(&heartbeat.encode()), Ok(Some(heartbeat)));
        let mark = QuorumMark { membership_epoch: MembershipEpoch { number: 3, random: 9 }, claims: true };
        assert_eq!(QuorumMark::decode(&mark.encode()), Ok(Some(mark)));
    }

    proptest::proptest! {
        #[test]
        fn any_body_behind_a_good_checksum_is_read_or_refused(kind in 0..6u32, body: Vec<u8>) {
            let block = encode_block(kind, &body);
            let _ = (SlotDirectory::decode(&block), PoisonPill::decode(&block), SlotHeartbeat::decode(&block), QuorumMark::decode(&block));
        }
    }

    /// Other versions read this format, so it must not change unnoticed.
    #[test]
    fn the_bytes_of_an_order_are_these() {
        let block =
            PoisonPill { number: 5, incarnation: START, ending: SelfFenceAction::Reboot, by: "n1".into() }.encode();
        let expected =
            b"shimaiPP\x02\0\0\0\x02\0\0\0\x05\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\x01\x02n1\0";
        assert_eq!((&block[..expected.len()], block.len()), (&expected[..], BLOCK));
    }

    #[test]
    fn blank_torn_and_foreign_blocks_are_distinguished() {
        let mut block =
            SlotHeartbeat { incarnation: START, beat: 3, patience_ms: 1, watchdog_ms: 2, taken: 0 }.encode();
        assert_eq!(PoisonPill::decode(&block), Err(SlotError::Contents));
        block[40] ^= 1;
        assert_eq!(SlotHeartbeat::decode(&block), Err(SlotError::Checksum));
        assert_eq!(SlotHeartbeat::decode(&[0; BLOCK]), Ok(None));
        assert_eq!(SlotDirectory::decode(&[0; BLOCK]), Err(SlotError::Foreign));
        assert_eq!(SlotHeartbeat::decode(&[0x5a; BLOCK]), Err(SlotError::Foreign));
        let many = SlotDirectory { disk: 1, names: vec!["n".repeat(200); 21] };
        assert_eq!(many.encode(), Err(SlotError::Full));
        // The checksum is valid, but the name count is too high.
        let mut broken = vec![0; 10];
        broken[8] = 0xff;
        broken[9] = 0xff;
        broken.extend([0xff; 4000]);
        assert_eq!(SlotDirectory::decode(&encode_block(1, &broken)), Err(SlotError::Contents));
    }
}
