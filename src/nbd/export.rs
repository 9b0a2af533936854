//! The description of an NBD export, and the interface for looking exports up.
//!
//! An [`Export`] is a snapshot from the time of the client's request. Later changes (a demotion, a lost quorum) reach
//! the client as command errors.

use super::status::Context;
use super::wire::TransmissionFlags;

/// The preferred block size announced to clients: the bytes covered by one bitmap bit.
pub const BLOCK_BYTES_PREFERRED: u32 = 4096;

/// One volume as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Export {
    /// What clients call it; valid UTF-8 without NUL, at most 4096 bytes.
    pub name: String,
    /// A human-readable description.
    pub description: String,
    /// The size in bytes.
    pub bytes: u64,
    /// Writes are refused.
    pub read_only: bool,
    /// Offsets and lengths are multiples of this: 1, or a sector.
    pub block_bytes_min: u32,
    /// The backing disk is rotational.
    pub rotational: bool,
    /// `TRIM` is supported.
    pub may_trim: bool,
    /// `WRITE_ZEROES` is supported. This also advertises fast zero, so the owner must reply `ENOTSUP` at once to a
    /// `fast` request that would need zeroes written as data.
    pub may_write_zeroes: bool,
    /// A flush on one connection covers the completed writes of all connections of this export.
    pub multi_conn: bool,
    /// The metadata contexts available for `BLOCK_STATUS`.
    pub contexts: Vec<Context>,
    /// The message for the client if the export cannot be opened now. The export is still listed and described.
    pub refusal: Option<String>,
}

impl Export {
    /// The transmission flags sent on opening, except those that depend on the session.
    #[must_use]
    pub fn transmission_flags(&self) -> u16 {
        use TransmissionFlags as F;
        let writable = !self.read_only;
        let flags = F::HAS_FLAGS
            | F::SEND_FLUSH
            | F::SEND_FUA
            | F::SEND_CACHE
            | F::READ_ONLY.when(self.read_only)
            | F::ROTATIONAL.when(self.rotational)
            | F::SEND_TRIM.when(writable && self.may_trim)
            | (F::SEND_WRITE_ZEROES | F::SEND_FAST_ZERO).when(writable && self.may_write_zeroes)
            | F::CAN_MULTI_CONN.when(self.multi_conn);
        flags.0
    }
}

/// Where a session looks exports up.
pub trait ExportLookup {
    /// All exports, in the order to list them.
    fn exports(&self) -> Vec<Export>;

    /// The export of that name; the empty name asks for the default export, if there is one.
    fn find(&self, name: &str) -> Option<Export>;

    /// Like [`Self::find`], for a client that may have given its name with the suffix `/client=NAME`.
    fn find_for_client(&self, name: &str, _client: Option<&str>) -> Option<Export> {
        self.find(name)
    }

    /// True if it is not decided yet whether the export can be opened. The session then holds the client's option, and asks again
    /// at each `handle`.
    fn is_undecided(&self, _name: &str) -> bool {
        false
    }

    /// True if the client is expected to reconnect by itself, also without a name. It then writes through by default.
    fn expects_reconnects(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transmission_flags_reflect_the_export_properties() {
        let plain = Export {
            name: String::new(),
            description: String::new(),
            bytes: 0,
            read_only: false,
            block_bytes_min: 512,
            rotational: false,
            may_trim: false,
            may_write_zeroes: false,
            multi_conn: false,
            contexts: Vec::new(),
            refusal: None,
        };
        let check = |export: Export, expected: &str| {
            assert_eq!(TransmissionFlags(export.transmission_flags()).to_string(), expected);
        };
        check(plain.clone(), "HAS_FLAGS|SEND_FLUSH|SEND_FUA|SEND_CACHE");
        let rich = Export { may_trim: true, may_write_zeroes: true, rotational: true, multi_conn: true, ..plain };
        check(
            rich.clone(),
            "HAS_FLAGS|SEND_FLUSH|SEND_FUA|ROTATIONAL|SEND_TRIM|SEND_WRITE_ZEROES|CAN_MULTI_CONN|SEND_CACHE|SEND_FAST_ZERO",
        );
        let read_only = Export { read_only: true, rotational: false, ..rich };
        check(read_only, "HAS_FLAGS|READ_ONLY|SEND_FLUSH|SEND_FUA|CAN_MULTI_CONN|SEND_CACHE");
    }
}
