//! The Proxmox VE plugin against real daemons and QEMU. No code of Proxmox VE runs: `host` replays its calls.

mod host;

use self::host::{DEFAULTS, DISK, Host, ROOT};
use crate::guests::guest::{BLOCKS, Reports};
use crate::harness::tools::find;
use crate::volume_file_systems::Machines;
use serde_json::json;

const THREE_COPIES: &str = r#"'{"shimai-copies": 3}'"#;

/// Runs a guest that verifies its writes on alpha and bravo. Each round is a live migration, and a power cut of the new host.
fn guest_survives(mut cluster: Machines, settings: &str, rounds: usize) {
    ["perl", "qemu-system-x86_64", "objcopy"].into_iter().for_each(|program| drop(find(program)));
    let reports = Reports::receive(&cluster);
    Host::new(&cluster, 0).install_guest(settings);
    Host::new(&cluster, 0).start_guest("");
    reports.wait_for_rounds(1);

    // A cancelled migration leaves the guest where it was.
    Host::new(&cluster, 1).start_guest("-S -incoming tcp:0.0.0.0:60000");
    Host::new(&cluster, 1).stop_guest();

    let mut side = 0;
    for round in 0..rounds {
        // An odd round has two migrations, so that both hosts lose power in turn.
        for _ in 0..=round % 2 {
            Host::new(&cluster, side).migrate_guest(Host::new(&cluster, 1 - side));
            side = 1 - side;
            println!("migration: the guest paused for {:.2?}", reports.wait_for_rounds(BLOCKS));
        }
        cluster.wait(side, "shimai volume show vms-vm-100-disk-0 | grep '^state *ready'");
        cluster.power_off(side);
        // The other host is now the first machine of the list.
        Host::new(&cluster, 0).start_guest("");
        println!("power cut: the guest paused for {:.2?}", reports.wait_for_rounds(BLOCKS));
        cluster.power_on(side);
        side = 1 - side;
    }

    let host = Host::new(&cluster, side);
    host.call(&format!("volume_resize {settings} vms {DISK} {} 1", 12 << 20));
    host.monitor(&format!(r#"block_resize '{{"node-name": "disk", "size": {}}}'"#, 12 << 20));
    host.call(&format!("volume_snapshot {settings} vms {DISK} running"));
    let other = Host::new(&cluster, 1 - side);
    other.assert_refused(&format!("volume_snapshot_rollback {settings} vms {DISK} running"), "still in use");
    other.assert_refused(&format!("free_image vms {settings} {DISK}"), "still in use");
    reports.wait_for_rounds(BLOCKS);
    host.stop_guest();
    other.call(&format!("free_image vms {settings} {DISK}"));
    assert_eq!(other.disks(), [""; 0]);
}

#[test]
fn guest_migrates_restarts_and_grows_on_two_nodes_with_an_arbiter() {
    guest_survives(Machines::with_arbiter(), DEFAULTS, 1);
}

/// The long runs, which belong to `cargo xtask full guests`.
mod guests {
    use super::{DEFAULTS, Machines, THREE_COPIES, guest_survives};

    #[test]
    fn guest_survives_ten_power_cuts_on_two_nodes_with_an_arbiter() {
        guest_survives(Machines::with_arbiter(), DEFAULTS, 10);
    }

    #[test]
    fn guest_survives_ten_power_cuts_with_three_copies() {
        guest_survives(Machines::new(), THREE_COPIES, 10);
    }
}

#[test]
fn leftover_activations_block_no_rollback_clone_rename_or_deletion() {
    let cluster = Machines::new();
    let [alpha, bravo, charlie] = [0, 1, 2].map(|side| Host::new(&cluster, side));
    assert_eq!(alpha.allocate(THREE_COPIES, 100, 4096), DISK);
    alpha.io(DISK, "write -P 1 0 1M");
    alpha.call(&format!("volume_snapshot {DEFAULTS} vms {DISK} first"));
    bravo.io(DISK, "read -P 1 0 1M");
    charlie.io(DISK, "write -P 2 0 1M");
    bravo.io(&format!("{DISK} first"), "read -P 1 0 1M");

    alpha.assert_refused(&format!("volume_rollback_is_possible {DEFAULTS} vms {DISK} other"), "missing");
    alpha.call(&format!("volume_rollback_is_possible {DEFAULTS} vms {DISK} first"));
    alpha.call(&format!("volume_snapshot_rollback {DEFAULTS} vms {DISK} first"));
    assert!(!alpha.sh("shimai snapshot list").contains("before-rollback"));
    bravo.io(DISK, "read -P 1 0 1M");
    bravo.io(DISK, "write -P 3 0 1M");

    assert_eq!(alpha.call(&format!("clone_image {DEFAULTS} vms {DISK} 101 first")), json!(["vm-101-disk-0"]));
    charlie.io(&format!("{DISK} first"), "read -P 1 0 1M");
    alpha.call(&format!("volume_snapshot_delete {DEFAULTS} vms {DISK} first"));
    assert_eq!(alpha.call(&format!("create_base vms {DEFAULTS} {DISK}")), json!(["base-100-disk-0"]));
    assert_eq!(alpha.call(&format!("clone_image {DEFAULTS} vms base-100-disk-0 101")), json!(["vm-101-disk-1"]));
    charlie.io("base-100-disk-0", "read -P 3 0 1M");
    alpha.call(&format!("free_image vms {DEFAULTS} base-100-disk-0"));
    charlie.io("vm-101-disk-0", "read -P 1 0 1M");
    charlie.io("vm-101-disk-1", "read -P 3 0 1M");

    assert_eq!(alpha.call(&format!("rename_volume {DEFAULTS} vms vm-101-disk-1 102")), json!(["vms:vm-102-disk-0"]));
    bravo.io("vm-102-disk-0", "read -P 3 0 1M");
    assert_eq!(alpha.disks(), ["vms:vm-101-disk-0 4194304", "vms:vm-102-disk-0 4194304"]);
}

#[test]
fn check_of_a_rollback_refuses_what_the_rollback_would_refuse() {
    const SMALL_POOL: &str = r#"'{"shimai-pool": "small"}'"#;
    let cluster = Machines::with_arbiter();
    let mount =
        "truncate -s 160M /srv/image; mkfs.ext4 -q /srv/image; mkdir /srv/pool; mount -o loop /srv/image /srv/pool";
    (0..2).for_each(|side| drop(cluster.sh(side, mount)));
    let alpha = Host::new(&cluster, 0);
    alpha.sh("shimai pool create small --dir /srv/pool --nodes alpha,bravo");
    alpha.allocate(SMALL_POOL, 100, 8192);
    alpha.call(&format!("volume_snapshot {SMALL_POOL} vms {DISK} first"));
    let check = format!("volume_rollback_is_possible {SMALL_POOL} vms {DISK} first");
    alpha.sh(&format!("shimai volume attach vms-{DISK} --owner admin"));
    alpha.assert_refused(&check, "is attached on alpha for admin");
    alpha.sh(&format!("shimai volume detach vms-{DISK}"));

    // The guest still runs during the check.
    alpha.activate(DISK);
    alpha.call(&check);
    alpha.sh("fallocate -l $(($(df --output=avail -k /srv/pool | tail -1) - 4096))K /srv/pool/filler");
    alpha.assert_refused(&check, "are needed");
}

#[test]
fn migration_to_a_host_with_a_leftover_activation_survives_the_first_write_of_the_source() {
    let cluster = Machines::with_arbiter();
    let [alpha, bravo] = [0, 1].map(|side| Host::new(&cluster, side));
    alpha.allocate(DEFAULTS, 100, 4096);
    alpha.activate(DISK);
    let path = bravo.activate(DISK);
    bravo.sh(&format!("setsid sleep 600 <{path} >/dev/null 2>&1 &"));

    alpha.activate(DISK);
    bravo.sh(&format!("qemu-io -f raw -t none -c 'write -P 1 0 4k' {path}"));
    alpha.sh(&format!("qemu-io -f raw -t none -c 'read -P 1 0 4k' -c 'write -P 2 0 4k' {path}"));
}

#[test]
fn cut_off_host_reports_its_lack_of_quorum_and_its_activation_waits_for_the_cluster() {
    let cluster = Machines::with_arbiter();
    let [alpha, bravo] = [0, 1].map(|side| Host::new(&cluster, side));
    alpha.allocate(DEFAULTS, 100, 4096);
    alpha.io(DISK, "write -P 1 0 4k");
    cluster.network.unplug(0);
    cluster.wait(1, "shimai status | grep 'OFFLINE: . alpha'");
    bravo.io(DISK, "write -P 2 0 4k");
    cluster.wait(0, r#"shimai quorum status --json | grep '"has-quorum": *false'"#);
    alpha.assert_refused(&format!("status vms {DEFAULTS}"), "has no quorum");
    std::thread::scope(|scope| {
        scope.spawn(|| alpha.io(DISK, "read -P 2 0 4k"));
        cluster.wait(0, "pgrep -f '^shimai volume attach'");
        cluster.network.heal();
    });
}

#[test]
fn snapshot_of_a_frozen_container_mounts_without_its_journal() {
    let cluster = Machines::with_arbiter();
    let [alpha, bravo] = [0, 1].map(|side| Host::new(&cluster, side));
    alpha.allocate(DEFAULTS, 100, 16384);
    let path = alpha.activate(DISK);
    alpha.sh(&format!("mkfs.ext4 -q {path}; mkdir /srv/guest; mount {path} /srv/guest"));
    alpha.assert_refused(&format!("deactivate_volume vms {DEFAULTS} {DISK}"), "still in use");
    for primary in ["bravo", "alpha"] {
        alpha.sh(&format!("shimai volume move vms-{DISK} {primary}"));
        alpha.sh(&format!("echo {primary} >/srv/guest/{primary}; fsfreeze --freeze /srv/guest"));
        let snapshot = alpha.try_call(&format!("volume_snapshot {DEFAULTS} vms {DISK} vzdump"));
        alpha.sh("fsfreeze --unfreeze /srv/guest");
        snapshot.unwrap();
        let snapshot = alpha.activate(&format!("{DISK} vzdump"));
        alpha.sh(&format!("mount -o ro,noload {snapshot} /mnt; grep {primary} /mnt/{primary}; umount /mnt"));
        alpha.call(&format!("volume_snapshot_delete {DEFAULTS} vms {DISK} vzdump"));
    }
    alpha.sh("umount /srv/guest");
    alpha.deactivate(DISK);
    bravo.sh(&format!("mount {} /mnt; grep alpha /mnt/alpha; umount /mnt", bravo.activate(DISK)));
}

#[test]
fn disks_keep_their_names_and_sizes_while_a_node_is_down() {
    let mut cluster = Machines::with_arbiter();
    cluster.sh(0, "shimai volume create vms-other --size 1M");
    cluster.power_off(1);
    cluster.wait(0, "shimai status | grep 'OFFLINE: . bravo'");
    let alpha = Host::new(&cluster, 0);
    let memory = format!("vm-999999999-state-{}", "a".repeat(40));
    assert_eq!(alpha.allocate(DEFAULTS, 100, 528), DISK);
    alpha.call(&format!("alloc_image vms {DEFAULTS} 100 raw vm-100-cloudinit 4"));
    alpha.call(&format!("alloc_image vms {DEFAULTS} 999999999 raw {memory}b 1024"));
    let expected =
        ["vms:vm-100-cloudinit 131072".into(), format!("vms:{DISK} 540672"), format!("vms:{memory}b 1048576")];
    assert_eq!(alpha.disks(), expected);
    alpha.io(&format!("{memory}b"), "write 0 1M");
    alpha.call(&format!("free_image vms {DEFAULTS} {memory}b"));

    let status = alpha.call(&format!("status vms {DEFAULTS}"));
    assert!(status[1].as_u64() > Some(0) && status[0].as_u64() > status[1].as_u64() && status[3] == 1, "{status}");
    alpha.assert_refused(&format!("alloc_image vms {DEFAULTS} 100 raw {DISK} 1024"), "exists already");
    alpha.assert_refused(&format!("alloc_image vms {DEFAULTS} 100 qcow2 - 1024"), "use raw");
    alpha.assert_refused(&format!("alloc_image vms {DEFAULTS} 100 raw vm-101-disk-0 1024"), "must begin with vm-100-");
    alpha.assert_refused(&format!("path {DEFAULTS} vm-100-../x vms"), "invalid disk name");
    alpha.assert_refused(&format!("on_add_hook a.b {DEFAULTS}"), "cannot begin the name of a volume");
    alpha.assert_refused(r#"on_add_hook vms '{"shimai-pool": "fast"}'"#, "there is no pool");
    alpha.assert_refused(&format!("on_add_hook vms {THREE_COPIES}"), "3 copies need as many nodes");
    assert_eq!(alpha.call(&format!("check_config vms {THREE_COPIES} 1")), json!([{ "shimai-copies": 3, "shared": 1 }]));
}

#[test]
fn package_installs_the_plugin_where_proxmox_loads_it() {
    let dir = tempfile::tempdir().unwrap();
    let script = format!("{ROOT}/packaging/build-proxmox-deb p.deb 1.0; dpkg-deb -f p.deb Depends; dpkg-deb -c p.deb");
    let result = std::process::Command::new("sh").args(["-ec", &script]).current_dir(&dir).output().unwrap();
    assert!(result.status.success(), "{result:?}");
    let listed = String::from_utf8(result.stdout).unwrap();
    for expected in ["shimai (>= 1.0)", "./usr/share/perl5/PVE/Storage/Custom/ShimaiPlugin.pm", "proxmox.conf"] {
        assert!(listed.contains(expected), "{listed}");
    }
}
