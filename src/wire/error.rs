//! Protocol violations by the peer, which close the connection.
//!
//! Messages that the kernel also prints use its wording, so that both logs of an incident match.

use shimai_model::units::DEVICE_SECTORS_MAX;
use thiserror::Error;

use super::command::{Command, CommandNumber};
use super::framing::{PROTOCOL_MAX, PROTOCOL_MIN, Stream};

/// The peer broke the protocol. The stream cannot be read any further.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The stream is not at the beginning of a packet, or the peer uses another header than agreed.
    #[error("Wrong magic value {magic:#010x} in protocol version {version}")]
    WrongMagic {
        /// The first four bytes.
        magic: u32,
        /// The version whose headers were expected.
        version: u32,
    },
    /// The padding field of the 16-byte header is not zero.
    #[error("Header padding is not zero")]
    HeaderPadding,
    /// A command that does not exist, or not on this stream.
    #[error("Unexpected {stream} packet {command}")]
    Unexpected {
        /// The stream on which it arrived.
        stream: Stream,
        /// The received command.
        command: CommandNumber,
    },
    /// More bytes than the fixed part where nothing follows it.
    #[error("No payload expected {command} l:{length}")]
    NoPayloadExpected {
        /// The received command.
        command: Command,
        /// Length in the header.
        length: u32,
    },
    /// Fewer bytes than the fixed part.
    #[error("{command}: unexpected packet size, expected:{expected} received:{received}")]
    TooShort {
        /// The received command.
        command: Command,
        /// The smallest payload length in bytes that the command may have.
        expected: u32,
        /// Length in the header.
        received: u32,
    },
    /// More bytes than such a packet can have.
    #[error("{command}: unexpected packet size, at most:{max} received:{received}")]
    TooLong {
        /// The received command.
        command: CommandNumber,
        /// The largest payload length in bytes that the command may have.
        max: u32,
        /// Length in the header.
        received: u32,
    },
    /// A packet on the meta stream does not have its fixed size.
    #[error("Wrong packet size on meta (c: {number}, l: {length})", number = command.number())]
    WrongMetaSize {
        /// The received command.
        command: Command,
        /// Length in the header.
        length: u32,
    },
    /// The `ConnectionFeatures` packet has the wrong length.
    #[error("expected ConnectionFeatures length: 72, received: {received}")]
    FeaturesLength {
        /// Length in the header.
        received: u32,
    },
    /// The nodes have no protocol version in common.
    #[error("incompatible DRBD dialects: I support {PROTOCOL_MIN}-{PROTOCOL_MAX}, peer supports {min}-{max}")]
    IncompatibleDialects {
        /// The lowest protocol version that the peer supports.
        min: u32,
        /// The highest protocol version that the peer supports.
        max: u32,
    },
    /// A range that is empty, not whole sectors, too large, or beyond what 64 bits of bytes can name.
    #[error("{command}: bad range, sector {sector} +{bytes}")]
    BadRange {
        /// The received command.
        command: Command,
        /// The first sector of the invalid range.
        sector: u64,
        /// Length of the range in bytes.
        bytes: u64,
    },
    /// A device size exceeds DRBD's limit.
    #[error("{command}: a device of {sectors} sectors, at most {DEVICE_SECTORS_MAX} are possible")]
    BadSize {
        /// The received command.
        command: Command,
        /// The stated size in sectors.
        sectors: u64,
    },
    /// A field has an unknown value.
    #[error("{command}: {field} has unknown value {value}")]
    UnknownValue {
        /// The received command.
        command: Command,
        /// The name of the packet field that has the unknown value.
        field: &'static str,
        /// The received value.
        value: u32,
    },
    /// A compressed payload is invalid or too large.
    #[error("{command}: the payload is not a valid LZ4 block, or is too large")]
    NotLz4 {
        /// The received command.
        command: Command,
    },
}

impl WireError {
    /// Whether reconnecting would only repeat the error, so the connection goes StandAlone until an administrator acts.
    /// After any other error the node reconnects.
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Unexpected { stream: Stream::Meta, .. }
                | Self::FeaturesLength { .. }
                | Self::IncompatibleDialects { .. }
        )
    }
}
