//! The versions of a pair's disks in the cluster log.

use shimai::cluster::grants::{GrantEntry, Record};

use crate::cluster_store::start_cluster;
use crate::relocation::read_records;
use crate::wait::{SHORT, until};

#[test]
fn upgraded_cluster_without_volumes_records_the_versions_without_a_command() {
    let site = start_cluster();
    until("the store has the versions of the disks", SHORT, || {
        let [log, snapshot] =
            ["log", "snapshot"].map(|name| read_records(&site.path(&format!("alpha/state/cluster/{name}"))).concat());
        (log.contains("DisksStored") || snapshot.contains(r#""disks":{"#)).then_some(()).ok_or("it has none")
    });
}

#[test]
fn record_and_entry_with_disk_versions_keep_every_field() {
    let fixture = include_bytes!("fixtures/disk-versions.json");
    crate::samples::assert_survives::<(Record, GrantEntry)>("the versions of the disks", fixture);
}
