//! The checkpoint messages that two shimai nodes exchange.
//!
//! ```text
//!   | u64 checkpoint | u32 kind | u32 round | u64 number |   and for kind 3 a page of 4096 bytes
//! ```

use bytes::BufMut;
use shimai_model::ids::CheckpointId;

use super::error::WireError;
use super::fields::Fields;

const PAGE_BYTES: usize = 4096;

/// A message about one checkpoint of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointMessage {
    /// The checkpoint that the message concerns.
    pub id: CheckpointId,
    /// The requester's attempt counter, which a reply repeats.
    pub round: u32,
    /// The message type and its arguments.
    pub says: CheckpointContent,
}

/// The content of a checkpoint message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckpointContent {
    /// The sender has the set of changes since the checkpoint.
    Has,
    /// The checkpoint is no longer needed.
    Forgot,
    /// Asks for the first page of changes that has this number or a higher one.
    Wants(u64),
    /// The reply to `Wants`: a page number, and that page of changed-block bits.
    Page(u64, Box<[u8; PAGE_BYTES]>),
    /// There is no further page. From this byte on everything counts as changed.
    End(u64),
    /// The sender cannot provide the changes now, and will send `Has` when it can.
    Lacks,
}

impl CheckpointMessage {
    pub(super) const BYTES_MIN: u32 = 24;
    pub(super) const BYTES_MAX: u32 = Self::BYTES_MIN + PAGE_BYTES as u32;

    pub(super) fn decode(fields: &mut Fields) -> Result<Self, WireError> {
        let id = CheckpointId(fields.u64()?);
        let kind = fields.u32()?;
        let round = fields.u32()?;
        let number = fields.u64()?;
        let content = match kind {
            0 => CheckpointContent::Has,
            1 => CheckpointContent::Forgot,
            2 => CheckpointContent::Wants(number),
            3 => CheckpointContent::Page(number, Box::new(fields.array()?)),
            4 => CheckpointContent::End(number),
            5 => CheckpointContent::Lacks,
            value => return Err(WireError::UnknownValue { command: fields.command(), field: "kind", value }),
        };
        Ok(Self { id, round, says: content })
    }

    pub(super) fn encode(&self, out: &mut impl BufMut) {
        let (kind, number) = match self.says {
            CheckpointContent::Has => (0, 0),
            CheckpointContent::Forgot => (1, 0),
            CheckpointContent::Wants(number) => (2, number),
            CheckpointContent::Page(number, _) => (3, number),
            CheckpointContent::End(number) => (4, number),
            CheckpointContent::Lacks => (5, 0),
        };
        out.put_u64(self.id.0);
        out.put_u32(kind);
        out.put_u32(self.round);
        out.put_u64(number);
        if let CheckpointContent::Page(_, page) = &self.says {
            out.put_slice(&page[..]);
        }
    }
}
