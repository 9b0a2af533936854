//! Tests the container image and compose file with Podman on two machines. The arbiter uses the Debian package.
//!
//! No registry is contacted: the build stage is replaced by one that copies a ready binary. That is
//! `SHIMAI_STATIC_PROGRAM`, which `cargo xtask full container` builds with the full recipe, or else the binary under
//! test plus its libraries.

use super::clients::Verifier;
use super::testbed::{CHARLIE, Testbed};
use super::{INSTALL, LoopDevice, RES_FILES, repo_path};
use crate::doc_cluster::{commands, section};
use crate::harness::tools::find;
use std::fs;

/// Podman settings for the test machines, whose root is already an overlay and which cannot raise resource limits.
const PODMAN: &str = r#"cd /etc/containers
    printf '[storage]\ndriver="vfs"\ngraphroot="/var/lib/containers/storage"\nrunroot="/run/containers/storage"\n' >storage.conf
    printf '[containers]\ncgroups="disabled"\ndefault_ulimits=["nofile=4096:4096","nproc=4096:4096"]\n' >containers.conf"#;

const SOURCE: &str = r#"set -e; mkdir -p /source/packaging/container /source/libraries /etc/drbd.d; ln -s /source /usr/src/shimai
    dpkg-deb -x shimai.deb /tmp/package; mv /tmp/package/usr/bin/shimai /source; rm -r /tmp/package"#;

fn prepare(testbed: &Testbed, side: usize) -> LoopDevice {
    let read = |name| fs::read_to_string(repo_path("packaging/container").join(name)).unwrap();
    let put =
        |name, text: String| fs::write(testbed.path(side, "/source/packaging/container").join(name), text).unwrap();
    [PODMAN, SOURCE].iter().for_each(|lines| drop(testbed.sh(side, lines)));
    match std::env::var("SHIMAI_STATIC_PROGRAM") {
        Ok(path) => _ = fs::copy(repo_path(&path), testbed.path(side, "/source/shimai")).unwrap(),
        Err(_) => _ = testbed.sh(side, "cp --parents $(ldd /source/shimai | grep -o '/[^ ]*') /source/libraries"),
    }
    let recipe = read("Containerfile");
    let last = &recipe[recipe.rfind("\nFROM ").unwrap()..];
    put(
        "Containerfile",
        format!("FROM scratch AS build\nCOPY shimai /source/target/dist/shimai{last}COPY libraries /\n"),
    );
    put("compose.yaml", read("compose.yaml").replace("ulimits:", "#"));
    // The container needs a block device, not a file.
    let disk = LoopDevice::attach(&testbed.disk(side));
    testbed.sh(side, &format!("umount /dev/vg/data && ln -sf {} /dev/vg/data", disk.0));
    disk
}

#[test]
fn a_volume_and_its_address_fail_over_between_containers() {
    ["podman", "docker-compose"].into_iter().for_each(|program| drop(find(program)));
    let mut testbed = Testbed::new(3, 32);
    let _disks = [0, 1].map(|side| prepare(&testbed, side));
    // Without the package there is no group `shimai`.
    testbed.sh(0, &commands(section(RES_FILES, "Replicate a disk"))[1].replace(" -g shimai", ""));
    testbed.write_file("/etc/drbd.d/data.res", &testbed.sh(0, "cat /etc/drbd.d/data.res"));
    testbed.run_section(INSTALL, "Containers");
    (0..2).for_each(|side| drop(testbed.wait(side, "shimai check liveness")));
    testbed.run_section(&RES_FILES.replace("systemctl disable --now shimai@data", ":"), "Create the cluster");
    testbed.sh(CHARLIE, "shimai resource create address vip address=10.77.0.100/24 --with data");
    let client = Verifier::start(&testbed, "10.77.0.100");
    testbed.sh_on_both("podman healthcheck run shimai && grep 'CapEff.*0003000$' /proc/$(podman inspect -f {{.State.Pid}} shimai)/status");
    let first = testbed.wait_until_serving();
    testbed.sh(first, "podman stop shimai && [ $(podman inspect -f {{.State.ExitCode}} shimai) = 0 ]");
    client.assert_progress();
    testbed.sh(first, "podman start shimai");
    let lost = testbed.wait_until_serving();
    testbed.power_off(lost);
    client.assert_progress();
    testbed.power_on(lost);
    // The unit belongs to `default.target`, which these machines do not reach.
    testbed.sh(lost, "systemctl start podman-restart");
    testbed.wait_until_serving();
}
