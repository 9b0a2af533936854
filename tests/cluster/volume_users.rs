//! The users of a volume, and the commands that must not destroy data under them.

use crate::harness::nbd::Nbd;
use crate::harness::network::address;
use crate::harness::tools::find;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_file_systems::Machines;
use crate::volume_lab::{NAMES, Rules, VolumeLab, under_both_rules};
use serde_json::{Value, json};

const DELETE: &str = "volume delete data --yes";
const ROLL_BACK: &str = "snapshot rollback data one --yes";

fn show(lab: &VolumeLab, side: usize) -> Value {
    serde_json::from_str(&lab.ok(side, "volume show data --json")).unwrap()
}

/// The export name with the id of the current contents.
fn export(lab: &VolumeLab) -> String {
    show(lab, lab.primary("data"))["export"].as_str().unwrap().to_owned()
}

fn try_open(lab: &VolumeLab, export: &str) -> Result<Nbd, String> {
    Nbd::open(&lab.socket(lab.primary("data"), "data"), export)
}

fn open(lab: &VolumeLab, export: &str) -> Nbd {
    until(&format!("{export} opens"), WAIT_TIMEOUT, || try_open(lab, export))
}

fn assert_replaced(lab: &VolumeLab, export: &str) {
    let error = try_open(lab, export).err().expect("the old export name is refused");
    assert!(error.contains("does not have the contents with this id"), "{error}");
}

fn client_protects_the_data_through_a_failover(copies: usize) {
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("volume create data --size 8M --nodes {}", NAMES[..copies].join(",")));
    lab.fill("data", 1);
    lab.ok(0, "snapshot create data one");
    let first = lab.primary("data");
    let backups = lab.backup_location("backups");
    lab.ok(first, &format!("backup data {backups}"));
    lab.fill("data", 2);
    let restore = format!("restore --yes data {backups}");
    let assert_refused = |lab: &VolumeLab, expected: &str| {
        for line in [DELETE, ROLL_BACK, &restore] {
            let error = lab.refused(lab.primary("data"), line);
            assert!(error.contains(expected) && error.contains("--force"), "{line}: {error}");
        }
        assert_eq!(lab.size_and_fill("data").1, 2);
    };

    let original = export(&lab);
    let guest = format!("guest@{}", NAMES[first]);
    let _idle = open(&lab, "data/client=guest");
    assert_refused(&lab, &format!("on {} by an NBD client ({guest})", NAMES[first]));
    lab.kill(first);
    let second = lab.primary("data");
    let users = show(&lab, second)["users"].clone();
    assert_eq!(users[0], json!({"kind": "disconnected-client", "node": null, "description": guest}));
    lab.start(first, None);
    lab.wait_for_members();
    lab.wait_until_idle();
    assert_refused(&lab, &format!("({guest}) that has lost its connection"));
    assert_eq!(open(&lab, &original).read(0, 512).unwrap()[0], 2, "a failover keeps the id");

    assert!(lab.ok(second, &format!("{ROLL_BACK} --force")).contains(&guest));
    assert_eq!(lab.size_and_fill("data").1, 1);
    assert_replaced(&lab, &original);

    let rolled_back = export(&lab);
    let mut client = open(&lab, &format!("{rolled_back}/writethrough/client=other"));
    client.write(0, &[3; 512]).unwrap();
    lab.ok(lab.primary("data"), &format!("{restore} --force"));
    assert!(client.write(0, &[4; 512]).is_err(), "the restore disconnects the client");
    assert_eq!(lab.size_and_fill("data").1, 1);
    assert_replaced(&lab, &rolled_back);

    let restored = export(&lab);
    lab.ok(0, DELETE);
    lab.ok(0, "volume create data --size 8M");
    assert_replaced(&lab, &restored);
}

#[test]
fn client_of_a_pair_blocks_delete_rollback_and_restore_through_a_failover() {
    client_protects_the_data_through_a_failover(2);
}

#[test]
fn client_of_three_copies_blocks_delete_rollback_and_restore_through_a_failover() {
    client_protects_the_data_through_a_failover(3);
}

/// A client that opens `$1`, and runs each command that is appended to `/srv/commands`.
const QEMU: &str = ": >/srv/commands; tail -f /srv/commands 2>/dev/null | qemu-io --image-opts $1 >/srv/replies 2>&1 &";

/// Starts QEMU on charlie, and waits until it has written.
fn start_qemu(cluster: &Machines, host: &str) {
    find("qemu-io");
    let options =
        format!("driver=nbd,export=data,server.type=inet,server.host={host},server.port=10809,reconnect-delay=5");
    cluster.sh(2, &format!("set -- {options}\n{QEMU}\necho 'write -f 0 512' >>/srv/commands"));
    cluster.wait(2, "grep wrote /srv/replies");
}

fn assert_fails(cluster: &Machines, side: usize, line: &str, expected: &str) {
    let error = cluster.sh(side, &format!("if {line} 2>&1; then exit 1; fi"));
    assert!(error.contains(expected), "{line}: {error}");
}

#[test]
fn network_client_is_remembered_after_a_move_until_it_disconnects() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 8M --nodes alpha,bravo --vip 10.77.0.100/24");
    start_qemu(&cluster, "10.77.0.100");
    let primary = cluster.sh(2, "shimai volume show data | awk '$1 == \"client\" { print $2 }'");
    cluster.sh(2, &format!("shimai node standby {} --wait", primary.trim()));
    assert_fails(&cluster, 2, &format!("shimai {DELETE}"), &format!("({}) that has lost its connection", address(2)));
    cluster.wait(2, "grep 'read 512/512' /srv/replies || { echo 'read 0 512' >>/srv/commands; false; }");
    cluster.wait(2, "echo quit >>/srv/commands; ! shimai volume show data | grep client");
    cluster.sh(2, &format!("shimai {DELETE}"));
}

#[test]
fn network_client_writes_to_a_mounted_volume_only_if_that_is_allowed() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --fs ext4 --mount /srv/data");
    let host = address(cluster.mounted());
    let is_read_only = format!("nbdinfo --is read-only nbd://{host}/data");
    // ext4 does not use its first sector.
    let write = format!("qemu-io -f raw -c 'write 0 512' nbd://{host}/data");
    cluster.sh(2, &is_read_only);
    assert!(cluster.try_sh(2, &write).is_err());
    cluster.sh(2, "shimai volume set data allow-network-writes=yes");
    cluster.wait(2, &write);
    cluster.sh(2, "shimai volume set data allow-network-writes=");
    cluster.wait(2, &is_read_only);

    cluster.sh(2, "shimai resource disable data-mount --wait");
    cluster.wait(2, &write);
    start_qemu(&cluster, &host);
    cluster.sh(2, "shimai resource enable data-mount --wait; echo 'write -P 7 0 512' >>/srv/commands");
    cluster.wait(2, "grep 'write failed' /srv/replies");
    cluster.sh(2, &format!("qemu-io -r -f raw -c 'read -P 0xcd 0 512' nbd://{host}/data"));
}

#[test]
fn container_blocks_delete_rollback_and_restore_until_they_are_forced() {
    let cluster = Machines::new();
    cluster.sh(2, "shimai volume create data --size 32M --nodes alpha,bravo --mount /srv/data");
    let primary = cluster.mounted();
    cluster.sh(
        primary,
        "shimai snapshot create data one; mkdir /srv/backups /srv/app; shimai backup data /srv/backups
        setsid unshare -m sh -c 'mount --bind /srv/data /srv/app && umount /srv/data && exec sleep 999 3>>/srv/app/journal' \
            </dev/null >/dev/null 2>&1 &",
    );
    cluster.wait(2, "shimai volume show data | grep 'local .* sleep ('");
    for line in [DELETE, ROLL_BACK, "restore --yes --force data /srv/backups"] {
        assert_fails(&cluster, primary, &format!("shimai {line}"), "sleep (");
    }
    cluster.sh(primary, "test -e /srv/data/journal");
    cluster.sh(2, &format!("shimai {ROLL_BACK} --force"));
    let primary = cluster.mounted();
    cluster.sh(primary, "test ! -e /srv/data/journal; mkdir /srv/later; shimai backup data /srv/later");
    let restore = "shimai restore --yes data /srv/later";
    assert_fails(&cluster, primary, restore, "shimai resource disable data-mount");
    cluster.sh(primary, &format!("shimai resource disable data-mount --wait; {restore}"));
}

fn forced_rollback_is_undone_if_a_service_fails_to_stop(rules: Rules) {
    let lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.ok(0, "snapshot create data one");
    lab.fill("data", 2);
    let disks = lab.copies("data");
    let marker = format!("{}/running-$(readlink /proc/self/ns/net)", lab.scratch().display());
    let start = format!("start=touch \"{marker}\"");
    let monitor = format!("monitor=test -e \"{marker}\" || exit 7");
    lab.node(0).ok(&["resource", "create", "app", "exec", &start, "stop=false", &monitor, "--with", "data", "--wait"]);
    let error = lab.refused(2, &format!("{ROLL_BACK} --force"));
    assert!(error.contains("data is unchanged: the stop of app failed"), "{error}");
    assert!(lab.refused(2, ROLL_BACK).contains("resource cleanup app"));
    assert_eq!((lab.copies("data"), lab.size_and_fill("data").1), (disks, 2));
}

fn low_level_commands_leave_the_last_copy_of_a_created_volume_alone(rules: Rules) {
    let mut lab = VolumeLab::under(rules);
    lab.ok(0, "volume create data --size 8M --nodes alpha,bravo");
    lab.kill(1);
    lab.wait_for_output(0, "status", "up to date on [ alpha ]");
    lab.fill("data", 7);
    let disk = lab.copies("data").remove(0);
    lab.ok(0, "resource meta data-clone target-role=Unpromoted");
    lab.wait_for_output(0, "role data", "Secondary");
    lab.ok(0, "disconnect data");
    let error = lab.refused(0, "invalidate data");
    let causes: &[&str] = match rules {
        Rules::Pair => &["alpha has the only copy that is in sync"],
        // The release of the grant follows the demotion.
        Rules::MultiCopy => &["another copy in the in-sync set", "this node is the Primary"],
    };
    assert!(causes.iter().any(|cause| error.contains(cause)), "{error}");
    lab.ok(0, "resource disable data --wait");
    let before = std::fs::read(&disk).unwrap();
    for line in ["create-md --force data", "wipe-md --force data"] {
        lab.refused(0, line);
    }
    lab.ok(0, "cluster destroy --force --confirm lab");
    assert!(before[0] == 7 && std::fs::read(&disk).unwrap() == before);
}

under_both_rules!(
    forced_rollback_is_undone_if_a_service_fails_to_stop,
    low_level_commands_leave_the_last_copy_of_a_created_volume_alone
);
