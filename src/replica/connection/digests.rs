//! The hash functions of a connection: authentication, data integrity and checksum-based resync.

use bytes::Bytes;
use shimai_wire::auth::Hash;

/// A hash function under its configured name. Peers compare the name, so `crc32c-intel` must be sent as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedHash {
    pub name: String,
    pub(crate) hash: Hash,
}

impl NamedHash {
    pub fn from_name(name: &str) -> Option<Self> {
        Some(Self { hash: Hash::from_name(name)?, name: name.to_owned() })
    }

    /// The name for the wire; empty without a hash.
    pub(super) fn wire_name(hash: Option<&Self>) -> String {
        hash.map(|hash| hash.name.clone()).unwrap_or_default()
    }
}

/// The hash functions of the connection to one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Digests {
    /// The hash and the secret that authenticate the peer (`cram-hmac-alg` and `shared-secret`).
    pub authentication: Option<(Hash, Vec<u8>)>,
    /// The hash that protects data packets in transit (`data-integrity-alg`).
    pub integrity: Option<NamedHash>,
    /// The hash with which a resync skips equal blocks (`csums-alg`).
    pub csums: Option<NamedHash>,
}

impl Digests {
    /// The `data-integrity-alg` digest for an outgoing payload. Empty if the connection uses none.
    pub(crate) fn of_payload(&self, version: u32, payload: &Bytes) -> Bytes {
        match &self.integrity {
            Some(integrity) if version >= 87 => integrity.hash.digest(payload),
            _ => Bytes::new(),
        }
    }
}
