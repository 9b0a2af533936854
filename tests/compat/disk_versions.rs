//! The versions of a pair's disks in the cluster log.

use shimai::cluster::grants::{GrantEntry, Record};

#[test]
fn record_and_entry_with_disk_versions_keep_every_field() {
    let fixture = include_bytes!("fixtures/disk-versions.json");
    crate::samples::assert_survives::<(Record, GrantEntry)>("the versions of the disks", fixture);
}
