//! Tests of the Debian package: installation, the tutorial, upgrade and removal.

use super::clients::Verifier;
use super::room::{CHARLIE, PACKAGE, Room, package};
use super::{CLIENTS, MONITORING, OPERATIONS, TUTORIAL, own};
use crate::harness::clients::qemu_io;
use crate::harness::tools::{run, tool};
use crate::site::{commands, section};
use std::fs;

/// The minimal Debian root created by debootstrap.
const CLEAN: &str = "target/debian";

#[test]
fn six_commands_make_a_replicated_volume_and_removing_the_package_loses_nothing() {
    assert!(commands(section(TUTORIAL, "Replicate a disk")).len() <= 6);
    let mut room = Room::with(2, 32, &own(CLEAN), &PACKAGE);
    room.follow(TUTORIAL, "Replicate a disk");
    let uri =
        |room: &Room, side| format!("nbd+unix:///data?socket={}", room.path(side, "/run/shimai/data.nbd").display());
    qemu_io(&uri(&room, 0), &["write -P 7 0 1M"]);
    room.both(
        "grep -E 'shared-secret \"[0-9a-f]{32}\"' /etc/drbd.d/data.res && ! runuser -u nobody cat /etc/drbd.d/data.res",
    );
    let status = room.sh(0, "cat /proc/$(systemctl show -P MainPID shimaid)/status");
    // CAP_NET_ADMIN and CAP_NET_RAW, and CAP_SYS_RESOURCE if the host can grant it.
    let own = fs::read_to_string("/proc/self/status").unwrap();
    let bounding = own.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapBnd:\t")?, 16).ok()).unwrap();
    let capabilities = format!("CapEff:\t{:016x}", 0x3000 | (bounding & (1 << 24)));
    assert!(status.contains(&capabilities) && !status.contains("Uid:\t0"), "{status}");
    room.sh(0, "systemd-analyze security --threshold=35 shimaid && cd /lib/systemd/system && systemd-analyze verify --recursive-errors=no --man=no shimai*.service");
    room.sh(0, "ls /usr/share/man/man8/shimai-primary.8.gz && bash /usr/share/bash-completion/completions/shimai");
    room.sh(0, "cd /usr/share && grep -q primary zsh/vendor-completions/_shimai && grep -q primary fish/vendor_completions.d/shimai.fish");
    run(tool("xmllint")
        .args(["--xpath", "/service/port[@port=7780]"])
        .arg(room.path(0, "/usr/lib/firewalld/services/shimai.xml")));

    // systemd restarts a hung daemon, and the volume comes back after a power loss.
    room.put("/run/systemd/system/shimaid.service.d/quick.conf", "[Service]\nWatchdogSec=5\nWatchdogSignal=KILL\n");
    let fed = room
        .sh(1, "systemctl daemon-reload && systemctl restart shimaid && systemctl show -P WatchdogTimestamp shimaid");
    room.wait(1, &format!("[ \"$(systemctl show -P WatchdogTimestamp shimaid)\" != '{fed}' ]"));
    room.sh(1, "[ $(systemctl show -P NRestarts shimaid) = 0 ] && systemctl kill --signal STOP shimaid");
    room.wait(1, "[ $(systemctl show -P NRestarts shimaid) = 1 ] && shimai check replica");
    room.pull_plug(1);
    room.switch_on(1);
    room.wait(1, "shimai check replica");

    room.both("dpkg --purge shimai && ! systemctl is-active shimaid && ! command -v shimai");
    room.both("dpkg -i shimai.deb");
    room.wait(1, "shimai check replica && shimai primary data");
    qemu_io(&uri(&room, 1), &["read -P 7 0 1M"]);
}

/// Upgrades from the current binaries under a lower version number, unless `cargo xtask full upgrade` has built an
/// earlier package.
#[test]
fn an_upgrade_is_no_error_for_a_client_also_from_a_damaged_state() {
    let earlier = std::env::var("SHIMAI_EARLIER_PACKAGE").map_or_else(|_| package("0.0.1"), |path| own(&path));
    let room = Room::with(3, 32, &own(CLEAN), &earlier).clustered();
    room.sh(0, "shimai resource create address vip address=10.77.0.100/24 --with data");
    let client = Verifier::start(&room, "10.77.0.100");
    (0..3).for_each(|side| _ = fs::copy(&*PACKAGE, room.path(side, "/shimai.deb")).unwrap());
    room.sh(1, "cd /var/lib/shimai && echo '{' >proofs.json && head -c 200 /dev/urandom | dd of=cluster/log bs=1 seek=40 conv=notrunc");
    assert_eq!(room.follow(OPERATIONS, "Upgrade").matches("shimaid keeps running the old version").count(), 3);
    room.sh(1, "journalctl -p err -u shimaid | grep cluster/log");
    room.both("readlink /proc/$(systemctl show -P MainPID shimaid)/exe | grep -x /usr/sbin/shimaid");
    client.goes_on();
    room.both("p=$(systemctl show -P MainPID shimaid) && dpkg -i shimai.deb && readlink /proc/$p/exe | grep deleted");
    // The runbook's indented commands are safe to run at any time. The first one fails if the cluster is unhealthy.
    let runbook = room.sh(0, "shimai runbook");
    assert!(runbook.contains("    shimai node standby alpha") && runbook.contains("/dev/vg/data"), "{runbook}");
    runbook.lines().filter(|line| line.starts_with("    ")).for_each(|line| drop(room.wait(0, line)));
    client.goes_on();
}

/// A stub for the `aws` CLI that records route changes.
const AWS: &str = "#!/bin/sh\ncase $2 in replace-route) echo \"$4 $6 $8\" >>/routes ;; *) tail -n 1 /routes | cut -d' ' -f3 ;; esac\n";

#[test]
fn the_tutorials_database_survives_its_machine_and_a_route_follows() {
    let mut room = Room::of(3, 192);
    ["Replicate a disk", "Create the cluster"].iter().for_each(|title| drop(room.follow(TUTORIAL, title)));
    room.serving();
    room.follow_all(TUTORIAL, "Run PostgreSQL");
    room.sh(
        CHARLIE,
        "PGPASSWORD=wrong psql -h 10.77.0.100 -U postgres -l 2>&1 | grep 'password authentication failed'",
    );
    room.put("/usr/local/sbin/aws", AWS);
    room.both("ln -sf /usr/local/sbin/aws /usr/sbin/aws && echo eni-$(hostname) >/etc/shimai/interface");
    room.follow(CLIENTS, "Cloud routes");
    let lost = room.serving();
    room.pull_plug(lost);
    assert!(room.follow(TUTORIAL, "Test a failover").contains(" 42\n"));
    room.wait(1 - lost, "[ \"$(cat /routes)\" = \"rtb-0123 192.168.9.9/32 eni-$(hostname)\" ]");
    room.switch_on(lost);
    room.wait(CHARLIE, "shimai top -1");
    let journal = room.follow(MONITORING, "Journal");
    assert!(
        journal.contains("up resource=data") && journal.contains(" is lost") && !journal.contains("run directory"),
        "{journal}"
    );
}

#[test]
fn lintian_has_no_complaint() {
    // The packager sets the maintainer, and the test package is not compressed.
    let excused = "bogus-mail-host,bogus-mail-host-in-debian-changelog,root-in-contact,\
                   uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball";
    run(tool("lintian")
        .args(["--allow-root", "--fail-on", "error,warning", "--suppress-tags", excused])
        .arg(&*PACKAGE));
}
