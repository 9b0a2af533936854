//! A volume whose checksums are on a `checksum-disk`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use shimai_replica::event::Command;

use super::node::{TestNode, addresses};
use crate::ChecksumSpec;

#[test]
fn a_checksum_disk_must_be_blank_and_then_detects_damage_over_a_restart() {
    let mut node = TestNode::new(0, addresses());
    let path = node.disk().with_file_name("checksums");
    let attach = |node: &TestNode| {
        let spec = ChecksumSpec { is_enabled: true, disk: Some(path.clone()), cache_bytes: None };
        node.handle.set_checksums(vec![spec]).unwrap();
        node.attach().and_then(|()| node.command(Command::Primary { force: true }))
    };
    fs::write(&path, vec![1; 1 << 20]).unwrap();
    assert!(attach(&node).unwrap_err().sentence.contains("holds other data"));

    fs::write(&path, vec![0; 1 << 20]).unwrap();
    attach(&node).unwrap();
    node.open("data").unwrap().write(0, &[7; 8192], false).unwrap();
    node.stop().unwrap();

    let disk = File::options().write(true).open(node.disk()).unwrap();
    disk.write_all_at(b"damage", 100).and_then(|()| disk.sync_data()).unwrap();
    drop(disk);
    while !node.handle.is_finished() {
        std::thread::yield_now();
    }
    node.start();
    attach(&node).unwrap();
    let mut client = node.open("data").unwrap();
    assert_eq!(client.read(0, 4096).unwrap_err().0, libc::EIO as u32);
    assert_eq!(client.read(4096, 4096).unwrap(), vec![7; 4096]);
}
