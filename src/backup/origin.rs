//! The header extension that says whose data a backup has. `docs/dev/disk-formats.md` has its layout.

use bytes::{Buf, BufMut};
use crc32c::crc32c;
use serde::{Deserialize, Serialize};
use shimai_control::identity::DataIdentity;

use super::requests::RestoredFrom;

/// The longest stored cluster name. The extension must end before the name of the backing file.
const CLUSTER_NAME_BYTES_MAX: usize = 255;

/// The resource that a backup was taken from. Releases before 0.3.0 did not record it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    /// Shared by backups that are known to be of one resource: the checkpoint of the first of them.
    pub(super) series: u64,
    /// The volume's id in the catalog.
    pub(super) volume_id: Option<u64>,
    /// The current generation of the first volume's disk.
    pub(super) generation: Option<u64>,
    /// The name of the cluster. It is empty outside a cluster.
    pub(super) cluster: Vec<u8>,
    /// The backup of a deleted volume that this one was filled from. The extension has no room for it, so the description has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) restored_from: Option<RestoredFrom>,
}

impl Origin {
    pub(super) fn new(series: u64, identity: &DataIdentity) -> Self {
        let cluster = identity.cluster.iter().flat_map(|name| name.bytes()).take(CLUSTER_NAME_BYTES_MAX).collect();
        Self {
            series,
            volume_id: identity.volume_id,
            generation: identity.generations.first().copied(),
            cluster,
            restored_from: None,
        }
    }

    /// Whether the two name different volumes or different clusters.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        self.volume_id.zip(other.volume_id).is_some_and(|(one, other)| one != other)
            || !self.cluster.is_empty() && !other.cluster.is_empty() && self.cluster != other.cluster
    }

    /// Whether the resource has this volume id, or has had this generation.
    pub(super) fn matches(&self, identity: &DataIdentity) -> bool {
        self.volume_id.is_some() && self.volume_id == identity.volume_id
            || self.generation.is_some_and(|generation| identity.generations.contains(&generation))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let numbers = [self.series, self.volume_id.unwrap_or(0), self.generation.unwrap_or(0)];
        let mut bytes = numbers.map(u64::to_be_bytes).concat();
        bytes.put_slice(&self.cluster);
        bytes.put_u32(crc32c(&bytes));
        bytes
    }

    /// Decodes the data of the extension. `None` if it is damaged.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut rest, _) = bytes.split_last_chunk().filter(|(rest, sum)| crc32c(rest).to_be_bytes() == **sum)?;
        let series = rest.try_get_u64().ok()?;
        let volume_id = Some(rest.try_get_u64().ok()?).filter(|id| *id != 0);
        let generation = Some(rest.try_get_u64().ok()?).filter(|id| *id != 0);
        Some(Self { series, volume_id, generation, cluster: rest.to_vec(), restored_from: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_origin_decodes_and_a_damaged_one_does_not() {
        let stored = include_bytes!("../../tests/compat/fixtures/backup-origin.bin");
        let origin = Origin {
            series: 1,
            volume_id: Some(2),
            generation: Some(0x30),
            cluster: b"lab".to_vec(),
            restored_from: None,
        };
        assert_eq!((origin.encode(), Origin::decode(stored)), (stored.to_vec(), Some(origin)));
        for at in 0..stored.len() {
            let mut damaged = *stored;
            damaged[at] ^= 1;
            assert_eq!((Origin::decode(&damaged), Origin::decode(&stored[..at])), (None, None));
        }
    }
}
