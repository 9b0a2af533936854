//! The CSI driver accepts the released parameters of a StorageClass and of a VolumeSnapshotClass, with the same effect.
//!
//! The driver is a workspace of its own with a long build, so this module compiles only the file of its parser.

#[path = "../../csi/src/request/parameters.rs"]
#[allow(dead_code, reason = "the driver uses the rest")]
mod parameters;

use crate::interfaces::assert_lines_remain;

/// One class on each line. The names with a prefix are added by Kubernetes or its sidecars.
const STORAGE_CLASSES: [&str; 9] = [
    "",
    "copies=1",
    "copies=5",
    "copies=3 pool=default csi.storage.k8s.io/fstype=ext4",
    "c-max-rate=100M checksums=off quorum=majority rebuild-after=30m",
    "csi.storage.k8s.io/pvc/name=db csi.storage.k8s.io/pvc/namespace=shop",
    "csi.storage.k8s.io/pv/name=pvc-1",
    "migratable=true",
    "copies=3 migratable=false",
];
const SNAPSHOT_CLASSES: [&str; 4] = [
    "",
    "csi.storage.k8s.io/volumesnapshot/name=daily csi.storage.k8s.io/volumesnapshot/namespace=shop",
    "csi.storage.k8s.io/volumesnapshotcontent/name=snapcontent-1",
    "backup-target=vault",
];

/// Replaces `tonic::Status` in the parser.
#[derive(Debug)]
pub(crate) struct Status(String);

impl Status {
    fn invalid_argument(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

/// Replaces the function with which the parser quotes a name.
fn quoted(text: &str) -> String {
    format!("{text:?}")
}

#[test]
fn released_class_parameters_keep_their_effect() {
    let given = |class: &str| {
        let pairs = class.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    };
    // The driver stores a fingerprint of the canonical text in each volume, to recognize a repeated request.
    let volumes = STORAGE_CLASSES.map(|class| match parameters::Parameters::parse(&given(class)) {
        Ok(it) => format!("StorageClass [{class}]: {} copies, {}, labels {:?}", it.copies(), it.canonical(), it.labels),
        Err(Status(why)) => panic!("the StorageClass [{class}] is refused: {why}"),
    });
    let snapshots = SNAPSHOT_CLASSES.map(|class| match parameters::snapshot_labels(&given(class)) {
        Ok(labels) => format!("VolumeSnapshotClass [{class}]: labels {labels:?}"),
        Err(Status(why)) => panic!("the VolumeSnapshotClass [{class}] is refused: {why}"),
    });
    assert_lines_remain("class-parameters.txt", || volumes.iter().chain(&snapshots).cloned().collect());
}
