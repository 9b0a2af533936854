//! The space that volumes take: merges the nodes' measurements into a view, and warns of full file systems.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_api::view::{FileSystemView, VolumeView};
use shimai_model::finding::{Code, Finding};

/// The used share of the bytes or inodes from which the health warns.
const WARNING_PERCENT: u8 = 90;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// What one volume takes on one node, in bytes. Whatever the node could not measure is absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSpace {
    pub copy: Option<u64>,
    /// The parts, by the name of the snapshot.
    pub snapshots: BTreeMap<String, u64>,
    pub file_system: Option<FileSystemView>,
}

impl VolumeSpace {
    /// Adds the measurement of `node`. The volume and its snapshots show the most that any node needs.
    pub fn add_to(self, volume: &mut VolumeView, node: &str) {
        volume.copies.iter_mut().filter(|copy| copy.node == node).for_each(|copy| copy.used = self.copy);
        volume.used = volume.used.max(self.copy);
        for snapshot in &mut volume.snapshots {
            snapshot.used = snapshot.used.max(self.snapshots.get(&snapshot.name).copied());
        }
        let of_snapshots = (!self.snapshots.is_empty()).then(|| self.snapshots.values().sum());
        volume.snapshots_used = volume.snapshots_used.max(of_snapshots);
        volume.file_system = volume.file_system.take().or(self.file_system);
    }
}

/// The warning about the file system of a volume of `size` bytes, if that is nearly out of bytes or inodes.
pub fn file_system_warning(name: &str, size: u64, file_system: &FileSystemView) -> Option<Finding> {
    let directory = &file_system.directory;
    let bytes = file_system.used_percent();
    let inodes = file_system.used_inodes_percent();
    let fact = match (bytes, inodes) {
        _ if file_system.is_read_only => return None,
        (WARNING_PERCENT.., _) => format!("the file system on {directory} is {bytes}% full"),
        (_, WARNING_PERCENT..) => format!("the file system on {directory} has used {inodes}% of its inodes"),
        _ => return None,
    };
    Some(Code::FileSystemFull.finding(
        name,
        fact,
        "a file system without free bytes or inodes refuses writes, and a larger volume has more of both",
        format!("shimai volume grow {name} --size {}    (or delete files)", advised_size(size)),
    ))
}

/// A round size that is at least half as large again.
fn advised_size(size: u64) -> String {
    match size + size / 2 {
        bytes @ ..GIB => format!("{}M", bytes.div_ceil(MIB)),
        bytes => format!("{}G", bytes.div_ceil(GIB)),
    }
}

#[cfg(test)]
mod tests {
    use shimai_api::build;
    use shimai_api::view::{CopyView, SnapshotView};

    use super::*;

    #[test]
    fn health_warns_from_nine_tenths_of_the_bytes_or_inodes() {
        let warning = |used: u64, used_inodes: u64, is_read_only| {
            let available = 100 - used;
            let available_inodes = 100 - used_inodes;
            let found = build!(FileSystemView { used, available, used_inodes, available_inodes, is_read_only });
            file_system_warning("data", 10 * GIB, &found)
        };
        assert_eq!(warning(89, 89, false), None);
        assert_eq!(warning(100, 100, true), None);
        assert!(warning(90, 0, false).unwrap().fact.ends_with("is 90% full"));
        let inodes = warning(1, 95, false).unwrap();
        assert!(
            inodes.fact.ends_with("95% of its inodes") && inodes.advice.to_string().contains("grow data --size 15G")
        );
        assert_eq!(file_system_warning("data", GIB, &FileSystemView::default()), None);
        assert_eq!(advised_size(32 * MIB), "48M");
    }

    #[test]
    fn volume_shows_the_most_that_any_node_needs() {
        let copies = ["a", "b", "c"].map(|node| build!(CopyView { node: node.into() })).to_vec();
        let snapshots = ["one", "two"].map(|name| build!(SnapshotView { name: name.into() })).to_vec();
        let mut volume = build!(VolumeView { copies, snapshots });
        for (node, copy, one, two) in [("a", 5, 10, 1), ("b", 7, 2, 4)] {
            let snapshots = BTreeMap::from([("one".into(), one), ("two".into(), two)]);
            VolumeSpace { copy: Some(copy), snapshots, file_system: None }.add_to(&mut volume, node);
        }
        assert_eq!((volume.used, volume.snapshots_used), (Some(7), Some(11)));
        assert_eq!(Vec::from_iter(volume.copies.iter().map(|it| it.used)), [Some(5), Some(7), None]);
        assert_eq!(Vec::from_iter(volume.snapshots.iter().map(|it| it.used)), [Some(10), Some(4)]);
    }
}
