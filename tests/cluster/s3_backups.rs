//! Backups to an S3 server whose connections break and whose replies fail, and their encryption.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::harness::clients::qemu_io;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{read_at, write_at};
use crate::harness::tools::{ended, kill, output, run, spawn, tool};
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Node, Options};
use crate::s3_server::{S3Server, SECRETS};
use crate::volume_lab::VolumeLab;

fn assert_prints(mut command: Command, expected: &str) {
    let text = run(&mut command);
    assert!(text.contains(expected), "{text}");
}

fn assert_fails(mut command: Command, expected: &str) {
    let result = output(&mut command);
    let text = String::from_utf8_lossy(&result.stderr);
    assert!(!result.status.success() && text.contains(expected), "{command:?}: {text}");
    assert!(!SECRETS.iter().chain(&["AGE-SECRET"]).any(|secret| text.contains(secret)), "{text}");
}

fn contents(node: &Node, volume: usize) -> Vec<u8> {
    read_at(&node.disks[volume], 0, node.status().volumes[volume].size_sectors as usize * 512)
}

/// The keys in a reply of the server, without their tags.
fn untagged(keys: &str) -> Vec<String> {
    let is_tag = |part: &str| part.len() == 24 && part.chars().all(|it| it.is_ascii_hexdigit());
    keys.split_whitespace().map(|key| Vec::from_iter(key.split('.').filter(|it| !is_tag(it))).join(".")).collect()
}

/// Makes the files `NAME.key` and `NAME.pub`.
fn make_key(s3: &S3Server, name: &str) {
    for line in [format!("-o {name}.key"), format!("-y -o {name}.pub {name}.key")] {
        run(tool("age-keygen").args(line.split(' ')).current_dir(&s3.dir));
    }
}

#[test]
fn chain_is_written_and_restored_through_cut_connections_and_error_replies() {
    let cluster = Cluster::with_primary(Options { volumes: 2, disk_mib: 24, ..Options::default() });
    let node = &cluster.a;
    let mut s3 = S3Server::start(&cluster.a);
    let [backup, restore] = ["backup", "restore --yes"].map(|verb| format!("{verb} {RESOURCE} s3://vault/a+ü"));
    s3.ask(&format!("fill-page a+ü/{RESOURCE}"));
    qemu_io(&node.nbd_uri(0), &["write -P 1 0 9M", "write -P 2 11M 9M"]);
    s3.inject(&[
        "lose-reply PUT.*/manifest",
        "524 continuation-token",
        "503 POST.*uploads",
        "cut-request partNumber=2",
    ]);
    s3.inject(&["lose-reply partNumber=1", "200 POST.*uploadId", "lose-reply POST.*uploadId"]);
    assert_prints(s3.shimai(node, &backup), "000001: full");
    qemu_io(&node.nbd_uri(0), &["write -z 1M 1M", "write -P 3 22M 4k"]);
    qemu_io(&node.nbd_uri(1), &["write -P 4 0 4k"]);
    assert_prints(s3.shimai(node, &backup), "000002: incremental, 1152 KiB");
    let expected = [0, 1].map(|volume| contents(node, volume));

    // Without a temporary file, the verification reads the right data, and the copy does not.
    qemu_io(&node.nbd_uri(0), &["write -P 9 0 23M"]);
    s3.inject(&["none 000001/volume-0.*bytes=2[0-9]{5}-", "garble 000001/volume-0.*bytes=2[0-9]{5}-"]);
    let mut reads_twice = s3.shimai(node, &restore);
    reads_twice.env("TMPDIR", "missing");
    assert_fails(reads_twice, "only partly restored");
    s3.inject(&["cut-reply 000001/volume-0.*bytes=[0-9]{7}-", "429 GET.*000002/volume-1"]);
    assert_prints(s3.shimai(node, &restore), "was restored from s3://vault/a+ü/");
    assert!([0, 1].map(|volume| contents(&cluster.b, volume)) == expected);
    s3.ask("download");
    let convert = format!("qemu-img convert vault/a+ü/{RESOURCE}/000002/volume-0.*.qcow2 raw");
    run(tool("sh").args(["-c", &convert]).current_dir(&s3.dir));
    assert!(fs::read(s3.dir.join("raw")).unwrap() == expected[0]);

    assert_prints(s3.shimai(node, &format!("{backup} --keep 1")), "old backups deleted: 2");
    let left = ["manifest", "volume-0.qcow2", "volume-1.qcow2"].map(|it| format!("a+ü/{RESOURCE}/000003/{it}"));
    assert_eq!(untagged(&s3.ask("keys")), left);
    assert_eq!(["uploads", "faults"].map(|it| s3.ask(it)), ["", ""]);
    assert!(!s3.ask("requests").contains("X-Amz-"));
}

#[test]
fn second_writer_overwrites_nothing_and_aborted_uploads_are_removed() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    let node = &cluster.a;
    let mut s3 = S3Server::start(&cluster.a);
    let backup = format!("backup {RESOURCE} s3://vault");
    let log = s3.dir.join("backup.log");
    let check = format!("restore --dry-run {RESOURCE}");
    qemu_io(&node.nbd_uri(0), &["write -P 1 0 9M"]);
    s3.inject(&["403 partNumber"]);
    assert_fails(s3.shimai(node, &backup), "denied the request");
    assert_eq!(["uploads", "keys"].map(|it| s3.ask(it)), ["", ""]);

    s3.inject(&["hold PUT.*manifest"]);
    let mut first = spawn(&mut s3.shimai(node, &backup), &log);
    s3.wait_for_faults();
    assert_prints(s3.shimai(node, &backup), "000001: full");
    s3.ask("release");
    assert_eq!(ended("the backup", &mut first, LONG), Some(0));
    assert_fails(s3.shimai(node, &format!("{check} s3://vault/{RESOURCE}/000001")), "written at the same time");
    let listed: Value = serde_json::from_str(&run(&mut s3.shimai(node, "backups s3://vault --json"))).unwrap();
    for location in [0, 1].map(|index| listed[index]["location"].as_str().unwrap()) {
        assert_prints(s3.shimai(node, &format!("{check} {location}")), location);
    }

    s3.inject(&["hold POST.*uploadId"]);
    let mut killed = spawn(&mut s3.shimai(node, &format!("{backup} --full")), &log);
    s3.wait_for_faults();
    kill(&mut killed);
    assert_eq!(untagged(&s3.ask("uploads")), [format!("{RESOURCE}/000002/volume-0.qcow2")]);
    assert_prints(s3.shimai(node, &backup), "000002: incremental");
    s3.ask(&format!("start-upload {RESOURCE}/foreign"));
    s3.inject(&["white-space POST.*uploadId"]);
    assert_prints(s3.shimai(node, &format!("{backup} --keep 1 --stall-timeout 10s")), "old backups deleted: 3");
    assert_eq!(s3.ask("uploads"), format!("{RESOURCE}/foreign"));

    s3.inject(&["307 GET"]);
    assert_fails(s3.shimai(node, &backup), "does not follow");
    assert!(!s3.ask("requests").contains("redirected"));
    assert_fails(s3.shimai(node, &backup.replace("s3:", "ftp:")), "URL scheme ftp");
    assert_fails(s3.shimai(node, &backup.replace("//", &format!("//{}@", SECRETS.join(":")))), "invalid S3 location");
    let over_tls = |variables: &[(&str, &str)]| {
        let mut command = s3.shimai(node, "backups s3://vault");
        command.env("AWS_ENDPOINT_URL", "https://127.0.0.1:9443").envs(variables.iter().copied());
        command
    };
    assert_fails(over_tls(&[]), "certificate");
    assert_prints(over_tls(&[("AWS_CA_BUNDLE", "cert.pem")]), "000003");
}

#[test]
fn versioned_bucket_with_a_lifecycle_rule_takes_backups_while_the_key_changes() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    let node = &cluster.a;
    let mut s3 = S3Server::start(&cluster.a);
    let backup = format!("backup {RESOURCE} s3://vault");
    s3.ask("expire 30");
    // Each command gets a wrong key first. moto checks no signature, so it needs the fault.
    let [key, secret] = SECRETS;
    let script = format!(
        r#"rm used && secret={secret} || touch used; echo '{{"AccessKeyId":"{key}","SecretAccessKey":"'$secret'"}}'"#
    );
    fs::write(s3.dir.join("keys"), script).unwrap();
    fs::write(s3.dir.join("credentials"), "endpoint_url = http://127.0.0.1:9000\ncredential_process = sh keys")
        .unwrap();
    s3.inject(&["403 list-type"]);
    let announces_rules = ["ceph", "minio"].contains(&s3.kind.as_str());
    assert_prints(s3.shimai(node, &backup), if announces_rules { "a lifecycle rule" } else { "000001: full" });
    // Ceph does not announce the rule for an object with a version.
    s3.ask("versioning");
    assert_prints(s3.shimai(node, &format!("{backup} --keep 1")), "old backups deleted: 1");
    assert_prints(s3.shimai(node, &backup), "000003: incremental");
    s3.ask(&format!("delete {RESOURCE}/000003"));
    assert_prints(s3.shimai(node, &format!("restore --dry-run {RESOURCE} s3://vault")), "000002 of");
    let listed = run(&mut s3.shimai(node, "backups s3://vault"));
    // SeaweedFS keeps listing a deleted object that was written before versioning was turned on.
    let unusable = usize::from(s3.kind == "seaweedfs");
    assert_eq!(s3.ask("keys").contains("000001/manifest"), unusable == 1);
    assert_eq!((listed.lines().count(), listed.matches("unusable").count()), (2 + unusable, unusable), "{listed}");
    assert_prints(s3.shimai(node, &format!("{backup} --keep 1")), "old backups deleted");
    assert_prints(s3.shimai(node, &format!("restore --dry-run {RESOURCE} s3://vault")), "000003 of");
}

/// `tests/compat` reads the same objects from a directory, and lists their writes.
#[test]
fn bucket_that_release_0_4_0_has_written_is_checked_and_restored() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    let node = &cluster.a;
    let mut s3 = S3Server::start(&cluster.a);
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/fixtures/level-4");
    let unpack = r#"cp -R "$0/vault" "$0/identity.gz" . && gzip -dr vault identity.gz"#;
    run(tool("sh").args(["-c", unpack, fixture]).current_dir(&s3.dir));
    s3.ask("upload");

    for (prefix, backup, second_write) in
        [("plain", "triple/000002", 0x22), ("encrypted", "triple/000001", 0), ("target", "pair/000002", 0x22)]
    {
        run(&mut s3.shimai(node, &format!("backups --check s3://vault/{prefix}")));
        qemu_io(&node.nbd_uri(0), &["write -P 9 0 4M"]);
        let restore = format!("restore --yes --identity identity {RESOURCE} s3://vault/{prefix}/{backup}");
        assert_prints(s3.shimai(node, &restore), "was restored");
        let mut expected = vec![0; 4 << 20];
        expected[..64 << 10].fill(0x11);
        expected[1 << 20..][..8 << 10].fill(second_write);
        assert!(contents(node, 0)[..4 << 20] == expected, "{prefix}");
    }
}

#[test]
fn encrypted_chain_is_restored_by_shimai_and_by_the_commands_of_the_guide() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    let node = &cluster.a;
    let mut s3 = S3Server::start(&cluster.a);
    let [backup, restore] = ["backup", "restore --yes"].map(|verb| format!("{verb} {RESOURCE} s3://vault"));
    make_key(&s3, "backup");
    make_key(&s3, "other");
    // The second backup has the keys of the first.
    for (write, keys, kind) in
        [("write -P 1 0 9M", " --encrypt-to backup.pub", ": full"), ("write -P 2 12M 4k", "", ": incremental")]
    {
        qemu_io(&node.nbd_uri(0), &[write]);
        assert_prints(s3.shimai(node, &format!("{backup}{keys}")), kind);
    }
    let expected = contents(node, 0);
    qemu_io(&node.nbd_uri(0), &["write -P 9 0 15M"]);
    assert_fails(s3.shimai(node, &format!("{backup} --encrypt-to backup.key")), "a secret key");
    assert_fails(s3.shimai(node, &restore), "with --identity");
    assert_fails(s3.shimai(node, &format!("{restore} --identity other.key")), "not encrypted to a key");
    assert_fails(s3.shimai(node, &format!("{backup} --encrypt-to ssh-ed25519\tAAAA")), "do not support SSH keys");
    let mut piped = s3.shimai(node, &format!("{restore} --identity -"));
    let result = piped.stdin(fs::File::open(s3.dir.join("backup.key")).unwrap()).output().unwrap();
    assert!(result.status.success(), "{result:?}");
    assert!(contents(node, 0) == expected);

    s3.ask("download");
    run(tool("cp").args(["-r", &format!("vault/{RESOURCE}"), "data"]).current_dir(&s3.dir));
    let blocks = include_str!("../../docs/reference/backups.md").split("```");
    let script = blocks.filter_map(|block| block.strip_prefix("sh\n")).find(|block| block.contains("age --decrypt"));
    run(tool("sh").args(["-ec", script.unwrap()]).current_dir(&s3.dir));
    assert!(fs::read(s3.dir.join("data.raw")).unwrap() == expected);

    // The decrypted files serve a restore without a key, and hide neither a wrong key nor damage.
    let dry_run = format!("restore -d {RESOURCE} data");
    let check = "backups --check data";
    assert_prints(s3.shimai(node, &dry_run), "is intact");
    assert_fails(s3.shimai(node, &format!("{dry_run} --identity other.key")), "not encrypted to a key");
    for (damage, error) in [
        ("truncate -s 1M data/000001/*.age", ".qcow2.age: it is truncated"),
        ("rm data/000001/*.age data/000001/*.qcow2", ".qcow2.age: No such file"),
        ("rm -r data/000001", ".qcow2.age: No such file"),
    ] {
        run(tool("sh").args(["-ec", damage]).current_dir(&s3.dir));
        assert_fails(s3.shimai(node, check), error);
    }

    // The retention finds damage without a secret key.
    let to_directory = || s3.shimai(node, &format!("backup {RESOURCE} vault --keep 2 --encrypt-to other.pub"));
    assert_prints(to_directory(), "000003: full");
    write_at(&s3.dir.join(format!("vault/{RESOURCE}/000003/volume-0.qcow2.age")), 1 << 20, &[0; 16]);
    assert_fails(to_directory(), "000003/volume-0.qcow2.age: its checksum is wrong");
    assert_fails(
        s3.shimai(node, &format!("restore -d {RESOURCE} vault/{RESOURCE}/000004 --identity other.key")),
        "nothing was restored",
    );
    for (option, file) in [("--full", "000006/volume-0.qcow2.age"), ("--no-encryption", "000007/volume-0.qcow2")] {
        assert_prints(s3.shimai(node, &format!("backup {RESOURCE} vault {option}")), ": full");
        assert!(s3.dir.join(format!("vault/{RESOURCE}/{file}")).exists(), "{file}");
    }
}

#[test]
fn scheduled_backup_becomes_a_new_volume_and_leaves_no_credentials_behind() {
    let mut lab = VolumeLab::unjoined(1, None);
    let s3 = S3Server::start(lab.node(0));
    lab.kill(0);
    let variables = [
        ("AWS_ACCESS_KEY_ID", SECRETS[0]),
        ("AWS_SECRET_ACCESS_KEY", SECRETS[1]),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9000"),
    ];
    lab.nodes[0].environment.extend(variables.map(|(name, value)| (name, value.to_owned())));
    lab.start(0, None);
    lab.ok(0, &format!("cluster init lab --address {}", crate::harness::network::address(0)));
    lab.wait_for_members();
    lab.ok(0, "volume create data --size 8M --copies 1");
    lab.fill("data", 7);
    make_key(&s3, "backup");
    let shimai = |line: &str| s3.shimai(lab.node(0), line);
    run(&mut shimai("schedule create data backup --every 2s --to s3://vault/lab --encrypt-to backup.pub"));
    until("the schedule has continued its chain", LONG, || {
        let listed: Value = serde_json::from_str(&run(&mut shimai("backups s3://vault/lab --json"))).unwrap();
        let is_done = listed[1]["is-encrypted"] == true && listed[1]["is-full"] == false;
        is_done.then_some(()).ok_or_else(|| format!("{listed} {}", lab.ok(0, "schedule list")))
    });
    lab.ok(0, "schedule delete data backup");
    run(&mut shimai("volume create again --from-backup s3://vault/lab/data/000002 --identity backup.key"));
    assert_eq!(lab.size_and_fill("again"), (8 << 20, 7));
    let found = output(tool("grep").args(["-rlF", "-e", SECRETS[0], "-e", SECRETS[1]]).arg(&lab.node(0).dir));
    assert_eq!(String::from_utf8_lossy(&found.stdout), "");
}
