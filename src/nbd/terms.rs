//! The parameters that a client and the server have negotiated when an export is opened.

use std::fmt;

use super::export::Export;
use super::status::Context;
use super::wire::{RequestHeader, TransmissionFlags};

const WRITETHROUGH: &str = "/writethrough";
/// The suffix with which a client declines the write-through that it would otherwise get.
pub const WRITEBACK: &str = "/writeback";
const CLIENT: &str = "/client=";

/// The suffix of a volume's name with which `restore` disconnects all other clients, and keeps new ones out while it writes.
pub const EXCLUSIVE: &str = "/exclusive";

/// The suffix of a volume's name with which a client on the unix socket can write beside the volume's writer.
pub const UNPROTECTED: &str = "/unprotected";

/// Options that a reconnecting client appends to the export name: `NAME[/writethrough|/writeback][/client=WHO]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Suffix {
    /// Treat every request as `FUA`, because the client's application would not notice a lost write cache.
    pub writes_through: bool,
    /// The name of a client that uses one connection at a time. Its first command on this connection closes its earlier
    /// ones, which may still carry writes that it has since resent and overwritten.
    pub client: Option<String>,
}

impl Suffix {
    /// Splits a requested name into the export's name and the suffix.
    #[must_use]
    pub fn split(name: &str) -> (&str, Self) {
        let (name, writes_through, client) = Self::parse(name);
        (name, Self { writes_through: writes_through == Some(true), client })
    }

    /// The options that apply to a requested name. A client that reconnects by itself writes through unless it declines,
    /// because its next flush would succeed for writes that a power loss has taken. Each named client counts as such.
    pub(crate) fn with_defaults(name: &str, reconnects: bool) -> Self {
        let (_, writes_through, client) = Self::parse(name);
        Self { writes_through: writes_through.unwrap_or(reconnects || client.is_some()), client }
    }

    /// Returns the export's name, the client's choice of write-through, and the client's name.
    fn parse(name: &str) -> (&str, Option<bool>, Option<String>) {
        let named = name.rsplit_once(CLIENT).filter(|(_, who)| !who.is_empty() && !who.contains('/'));
        let (name, client) = named.map_or((name, None), |(name, who)| (name, Some(who.to_owned())));
        match (name.strip_suffix(WRITETHROUGH), name.strip_suffix(WRITEBACK)) {
            (Some(plain), _) => (plain, Some(true), client),
            (_, Some(plain)) => (plain, Some(false), client),
            (None, None) => (name, None, client),
        }
    }
}

impl fmt::Display for Suffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.writes_through { WRITETHROUGH } else { "" })?;
        self.client.iter().try_for_each(|who| write!(f, "{CLIENT}{who}"))
    }
}

/// The framing of requests and replies. Each variant can express everything that the previous one can.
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
    /// The negotiated format of request and reply headers.
    pub headers: Headers,
    /// The distinct contexts selected for `BLOCK_STATUS`. Empty with simple replies.
    pub contexts: Vec<Context>,
    /// The options from the export name's suffix.
    pub suffix: Suffix,
}

impl Terms {
    /// The transmission flags of `export` with these negotiated parameters.
    #[must_use]
    pub fn flags(&self, export: &Export) -> TransmissionFlags {
        TransmissionFlags(export.transmission_flags())
            | TransmissionFlags::SEND_DF.when(self.headers >= Headers::Structured)
            | TransmissionFlags::BLOCK_STATUS_PAYLOAD
                .when(self.headers == Headers::Extended && !self.contexts.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_of_an_export_writes_through_unless_it_declines() {
        let names = ["data", "data/id=1", "data/writeback", "data/writeback/client=db"];
        assert_eq!(names.map(|name| Suffix::with_defaults(name, true).writes_through), [true, true, false, false]);
    }

    #[test]
    fn a_suffix_that_is_not_understood_stays_in_the_name() {
        let table = [
            ("data/0@7/writethrough/client=db", "data/0@7"),
            ("/client=db", ""),
            ("data/client=db/writethrough", "data/client=db"),
            ("data/client=", "data/client="),
        ];
        for (whole, expected) in table {
            let (name, suffix) = Suffix::split(whole);
            assert_eq!((name, format!("{name}{suffix}").as_str()), (expected, whole));
        }
    }
}
