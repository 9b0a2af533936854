//! Block checksums under torture. No fault damages data silently, so every alarm is false.

use crate::harness::Node;
use crate::harness::configuration::RESOURCE;

/// Turns checksums on before the first start. The last MiB of each disk is left for the table and the metadata.
pub(super) fn enable_checksums(nodes: &[Node]) {
    let mebibytes = (std::fs::metadata(&nodes[0].disks[0]).expect("the disk exists").len() >> 20) - 1;
    nodes.iter().for_each(|node| node.edit_config("disk {", &format!("disk {{ checksums on; size {mebibytes}M;")));
}

/// Checks that the copies have checksums, and that none of their daemons has ever found damage.
pub(super) fn assert_no_alarm(copies: &[Node]) {
    for node in copies {
        node.assert_no_checksum_alarm();
    }
}

/// Has the Primary check every block of every copy.
pub(super) fn assert_scrub_finds_nothing(copies: &[Node], primary: usize) {
    copies[primary].ok(&["verify", "--wait", RESOURCE]);
    assert_no_alarm(copies);
}
