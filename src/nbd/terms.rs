//! What a client and the server have agreed on when an export is opened.

use super::export::Export;
use super::status::Context;
use super::wire::{RequestHeader, TransmissionFlags};

/// How requests and replies are framed. Each form can say all that the one before can.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Headers {
    /// A reply is an error number, and a read's data.
    #[default]
    Simple,
    /// Reads, errors and block status are answered in chunks (`STRUCTURED_REPLY`).
    Structured,
    /// Every reply is chunks, and lengths have 64 bits (`EXTENDED_HEADERS`).
    Extended,
}

impl Headers {
    /// Bytes of a request's header.
    #[must_use]
    pub const fn request_bytes(self) -> usize {
        match self {
            Self::Simple | Self::Structured => RequestHeader::BYTES,
            Self::Extended => RequestHeader::EXTENDED_BYTES,
        }
    }
}

/// The outcome of a negotiation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The framing.
    pub headers: Headers,
    /// What `BLOCK_STATUS` tells of, each once. None with simple replies.
    pub contexts: Vec<Context>,
}

impl Terms {
    /// What an export offers on these terms.
    #[must_use]
    pub fn flags(&self, export: &Export) -> TransmissionFlags {
        TransmissionFlags(export.transmission_flags())
            | TransmissionFlags::SEND_DF.when(self.headers >= Headers::Structured)
            | TransmissionFlags::BLOCK_STATUS_PAYLOAD
                .when(self.headers == Headers::Extended && !self.contexts.is_empty())
    }
}
