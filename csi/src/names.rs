//! The names that the driver stores in the catalog and gives to its callers. They must not change between releases.
//!
//! The handle of a volume is its name in the catalog. So it also finds a volume that was restored from a backup.

use ring::digest::{SHA256, digest};
use shimai_api::view::SnapshotView;

pub(crate) use crate::request::parameters::{MIGRATABLE_LABEL, TARGET_LABEL, TARGET_PARAMETER};

/// The driver's name.
pub const DRIVER: &str = "csi.shimai";

/// The topology key whose value is the name of a node.
pub const NODE_TOPOLOGY_KEY: &str = "csi.shimai/node";

/// The owner of the driver's attachments.
pub const OWNER: &str = "csi";

/// The label with the name that the caller has given a volume or snapshot.
pub(crate) const NAME_LABEL: &str = "csi.shimai/name";

/// The label with a fingerprint of the request that has created a volume.
pub(crate) const REQUEST_LABEL: &str = "csi.shimai/request";

/// The longest name in the catalog. A snapshot's handle has two, and fits the 128 bytes that CSI allows.
const NAME_BYTES_MAX: usize = 63;

const HASHED_PREFIX: &str = "csi--";

/// The catalog's name for the volume or snapshot that a caller names. Different names give different results.
#[must_use]
pub fn catalog_name(name: &str) -> String {
    if is_catalog_name(name) && !name.starts_with(HASHED_PREFIX) {
        return name.into();
    }
    let readable: String = name.chars().filter(|it| is_name_character(*it)).take(24).collect();
    format!("{HASHED_PREFIX}{readable}-{}", fingerprint(name))
}

/// The id under which callers know a snapshot.
#[must_use]
pub fn snapshot_handle(snapshot: &SnapshotView) -> String {
    format!("{}@{}", snapshot.volume, snapshot.name)
}

/// The names of the volume and the snapshot in a handle.
pub(crate) fn parse_snapshot_handle(handle: &str) -> Option<(&str, &str)> {
    handle.split_once('@').filter(|(volume, snapshot)| is_catalog_name(volume) && is_catalog_name(snapshot))
}

/// Whether the catalog accepts a name. Such a name is also a safe file name.
pub(crate) fn is_catalog_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.len() <= NAME_BYTES_MAX
        && name.chars().all(is_name_character)
        && name != "all"
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-')
}

/// The first 128 bits of a text's SHA-256, in hexadecimal.
pub(crate) fn fingerprint(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    format!("{:032x}", hash.as_ref().iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte)))
}
