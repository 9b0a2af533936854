//! Tests the container image and compose file with Podman on two machines. The arbiter uses the Debian package.
//!
//! No registry is contacted: the build stage is replaced by one that copies a ready binary. That is
//! `SHIMAI_STATIC_PROGRAM`, which `cargo xtask full container` builds with the full recipe, or else the binary under
//! test plus its libraries.

use super::clients::Verifier;
use super::room::{CHARLIE, Room};
use super::{INSTALL, LoopDevice, TUTORIAL, own};
use crate::harness::tools::find;
use crate::site::{commands, section};
use std::fs;

/// Podman settings for the test machines, whose root is already an overlay and which cannot raise resource limits.
const PODMAN: &str = r#"cd /etc/containers
    printf '[storage]\ndriver="vfs"\ngraphroot="/var/lib/containers/storage"\nrunroot="/run/containers/storage"\n' >storage.conf
    printf '[containers]\ncgroups="disabled"\ndefault_ulimits=["nofile=4096:4096","nproc=4096:4096"]\n' >containers.conf"#;

const SOURCE: &str = r#"set -e; mkdir -p /source/packaging/container /source/libraries /etc/drbd.d; ln -s /source /usr/src/shimai
    dpkg-deb -x shimai.deb /tmp/package; mv /tmp/package/usr/bin/shimai /source; rm -r /tmp/package"#;

fn prepare(room: &Room, side: usize) -> LoopDevice {
    let read = |name| fs::read_to_string(own("packaging/container").join(name)).unwrap();
    let put = |name, text: String| fs::write(room.path(side, "/source/packaging/container").join(name), text).unwrap();
    [PODMAN, SOURCE].iter().for_each(|lines| drop(room.sh(side, lines)));
    match std::env::var("SHIMAI_STATIC_PROGRAM") {
        Ok(path) => _ = fs::copy(own(&path), room.path(side, "/source/shimai")).unwrap(),
        Err(_) => _ = room.sh(side, "cp --parents $(ldd /source/shimai | grep -o '/[^ ]*') /source/libraries"),
    }
    let recipe = read("Containerfile");
    let last = &recipe[recipe.rfind("\nFROM ").unwrap()..];
    put(
        "Containerfile",
        format!("FROM scratch AS build\nCOPY shimai /source/target/dist/shimai{last}COPY libraries /\n"),
    );
    put("compose.yaml", read("compose.yaml").replace("ulimits:", "#"));
    // The container needs a block device, not a file.
    let disk = LoopDevice::of(&room.disk(side));
    room.sh(side, &format!("umount /dev/vg/data && ln -sf {} /dev/vg/data", disk.0));
    disk
}

#[test]
fn a_volume_and_its_address_fail_over_between_containers() {
    ["podman", "docker-compose"].into_iter().for_each(|program| drop(find(program)));
    let mut room = Room::of(3, 32);
    let _disks = [0, 1].map(|side| prepare(&room, side));
    // Without the package there is no group `shimai`.
    room.sh(0, &commands(section(TUTORIAL, "Replicate a disk"))[1].replace(" -g shimai", ""));
    room.put("/etc/drbd.d/data.res", &room.sh(0, "cat /etc/drbd.d/data.res"));
    room.follow(INSTALL, "Containers");
    room.follow(&TUTORIAL.replace("systemctl disable --now shimai@data", ":"), "Create the cluster");
    room.sh(CHARLIE, "shimai resource create address vip address=10.77.0.100/24 --with data");
    let client = Verifier::start(&room, "10.77.0.100");
    room.both("podman healthcheck run shimai && grep 'CapEff.*0003000$' /proc/$(podman inspect -f {{.State.Pid}} shimai)/status");
    let first = room.serving();
    room.sh(first, "podman stop shimai && [ $(podman inspect -f {{.State.ExitCode}} shimai) = 0 ]");
    client.goes_on();
    room.sh(first, "podman start shimai");
    let lost = room.serving();
    room.pull_plug(lost);
    client.goes_on();
    room.switch_on(lost);
    // The unit belongs to `default.target`, which these machines do not reach.
    room.sh(lost, "systemctl start podman-restart");
    room.serving();
}
