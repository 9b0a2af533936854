//! A disk with checksums raises no alarm after it was written with checksums off.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use crate::nbd::Nbd;
use crate::site::{NODES, Site};
use crate::volumes::{assert_image, image};
use crate::wait::{SHORT, until};

const BYTES: usize = 4 << 20;

fn start(site: &mut Site, configuration: &str, options: &str) {
    fs::write(
        site.path("shimai.conf"),
        configuration.replace("c-min-rate 0;", &format!("c-min-rate 0; size 4M; {options}")),
    )
    .unwrap();
    for node in NODES {
        site.start(node);
        site.run(node, "up data");
    }
    site.retry("alpha", "wait-connect data");
    site.retry("alpha", "primary --force --yes data");
    site.wait_for_sync();
}

fn write_and_stop(site: &mut Site, byte: u8) {
    until("the volume opens", SHORT, || Nbd::open(&site.nbd_socket("alpha", "data"), "data"))
        .write(0, &[byte; 8192])
        .unwrap();
    NODES.into_iter().for_each(|node| site.stop(node));
}

#[test]
fn disk_that_was_written_without_checksums_gets_new_checksums() {
    let mut site = Site::empty();
    let configuration = site.text("shimai.conf");
    for node in NODES {
        fs::create_dir(site.path(node)).unwrap();
        File::create(site.path(&format!("{node}/disk"))).unwrap().set_len(5 << 20).unwrap();
        site.run(node, "create-md data");
    }
    start(&mut site, &configuration, "checksums on;");
    write_and_stop(&mut site, 1);
    start(&mut site, &configuration, "");
    write_and_stop(&mut site, 2);
    start(&mut site, &configuration, "checksums on;");

    let expected = image(BYTES, &[(2, 0, 8192)]);
    assert_image(&site.read_volume("data"), &expected);
    site.run("alpha", "verify --wait data");
    site.wait_for_members();
    File::options().write(true).open(site.path("alpha/disk")).unwrap().write_all_at(b"damage", 0).unwrap();
    assert_image(&site.read_volume("data"), &expected);
}
