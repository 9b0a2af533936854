//! Snapshots with the parameter `backup-target`, on an S3 server.

use std::fs;

use serde_json::{Value, json};
use shimai_api::build;
use shimai_csi::proto::csi::{CreateSnapshotRequest, CreateVolumeRequest, Snapshot};
use tempfile::TempDir;
use tonic::{Code, Status};

use crate::calls::{MIB, assert_refused, at_least, new_clone, new_volume};
use crate::machines::{Machine, Switch, cluster, until};
use crate::s3_server::S3Server;

const SERVER: &str = "10.0.0.254";

/// Starts a server, and defines it on the machines as the target `vault`.
fn start_target(switch: &Switch, machines: &[Machine], objects: &TempDir, keys: &[&str]) -> S3Server {
    let server = S3Server::start(switch.add_address(SERVER), SERVER, objects.path());
    for directory in machines.iter().map(|it| it.path("targets/vault")) {
        fs::create_dir_all(&directory).unwrap();
        let settings = json!({ "url": "s3://vault/lab", "encrypt-to": keys });
        fs::write(directory.join("target.json"), settings.to_string()).unwrap();
        fs::write(directory.join("credentials"), &server.credentials).unwrap();
    }
    server
}

/// Repeats a call as an orchestrator does, until it returns a value. It must have no final error.
async fn repeat<T>(what: &str, mut call: impl AsyncFnMut() -> Result<Option<T>, Status>) -> T {
    let mut value = None;
    until(what, async || {
        match call().await {
            Ok(result) => value = result,
            Err(error) if matches!(error.code(), Code::Aborted | Code::Unavailable) => eprintln!("{}", error.message()),
            Err(error) => panic!("{what}: {error:?}"),
        }
        value.is_some()
    })
    .await;
    value.unwrap()
}

impl Machine {
    async fn ask_for_backup(&self, name: &str, target: &str) -> Result<Snapshot, Status> {
        let parameters = [("backup-target".into(), target.into())].into();
        let request = build!(CreateSnapshotRequest { source_volume_id: "data".into(), name: name.into(), parameters });
        Ok(self.controller().create_snapshot(request).await?.into_inner().snapshot.unwrap())
    }

    async fn back_up(&self, name: &str) -> Snapshot {
        repeat(name, async || Ok(Some(self.ask_for_backup(name, "vault").await?).filter(|it| it.ready_to_use))).await
    }

    async fn restore(&self, request: CreateVolumeRequest) {
        repeat("the volume is restored", async || self.create(request.clone()).await.map(Some)).await;
    }

    /// Changes one MiB of the device `data`, and returns the checksum of the device.
    fn overwrite(&self, mebibyte: u32) -> String {
        self.sh(&format!("dd if=/dev/urandom of=/srv/data bs=1M count=1 seek={mebibyte} conv=fsync; cksum </srv/data"))
    }

    async fn checksum_of(&self, backup: &Snapshot, copies: usize) -> String {
        let parameters = new_volume("", "block", copies).parameters;
        self.restore(CreateVolumeRequest { parameters, ..new_clone("restored", "block", &backup.snapshot_id) }).await;
        self.mount("restored", "block").await.unwrap();
        let checksum = self.sh("cksum </srv/restored");
        self.unmount("restored").await.unwrap();
        self.delete("restored").await.unwrap();
        checksum
    }
}

#[tokio::test]
async fn backup_keeps_its_instant_when_the_uploader_dies_and_survives_the_deletion_of_earlier_ones() {
    let (switch, mut machines) = cluster::<3>().await;
    let objects = TempDir::new().unwrap();
    let mut s3 = start_target(&switch, &machines, &objects, &[]);
    let [uploader, other, user] = &mut machines;
    user.create(CreateVolumeRequest { capacity_range: at_least(8 * MIB), ..new_volume("data", "block", 3) })
        .await
        .unwrap();
    user.mount("data", "block").await.unwrap();
    assert_refused(user.ask_for_backup("first", "typo").await, Code::InvalidArgument, "backup target typo");
    user.overwrite(0);
    let first = user.back_up("first").await;

    // The first attempt leaves its image without a manifest.
    s3.ask("fault hold PUT.*/manifest");
    let expected = user.overwrite(1);
    let captured = user.ask_for_backup("second", "vault").await.unwrap();
    assert!(!captured.ready_to_use);
    user.overwrite(1);
    until("the upload hangs", async || s3.ask("faults").is_empty()).await;
    uploader.power_off();
    other.until_online(2).await;
    let second = other.back_up("second").await;
    assert_eq!(second, Snapshot { ready_to_use: true, ..captured });
    assert_eq!(user.back_up("second").await, second);
    assert_eq!(user.checksum_of(&second, 2).await, expected);

    let expected = user.overwrite(7);
    let third = user.back_up("third").await;
    other.sh("grep '000003: incremental, 2048 KiB read' ~/daemon.log");
    assert_eq!(user.view("data").await.snapshots, []);
    for backup in [&second, &first, &second] {
        user.delete_snapshot(&backup.snapshot_id).await.unwrap();
    }
    assert_refused(
        user.create(new_clone("late", "block", &second.snapshot_id)).await,
        Code::NotFound,
        "does not exist",
    );
    assert_eq!(user.checksum_of(&third, 1).await, expected);

    s3.ask("fault hold PUT.*/manifest");
    let unfinished = user.ask_for_backup("fourth", "vault").await.unwrap();
    until("the upload hangs", async || s3.ask("faults").is_empty()).await;
    for backup in [&third, &unfinished] {
        user.delete_snapshot(&backup.snapshot_id).await.unwrap();
    }
    assert_eq!((s3.ask("keys"), user.view("data").await.snapshots), (String::new(), Vec::new()));
}

#[tokio::test]
async fn another_cluster_finds_an_encrypted_backup_and_serves_it_only_when_it_is_whole() {
    let (switch, machines) = cluster::<1>().await;
    let objects = TempDir::new().unwrap();
    let [old] = &machines;
    assert!(old.succeeds("command -v age-keygen"), "age-keygen is missing; install the package age");
    let identity = old.sh("age-keygen | tee ~/key");
    let key = old.sh("age-keygen -y ~/key");
    let mut s3 = start_target(&switch, &machines, &objects, &[&key]);
    old.create(new_volume("data", "ext4", 1)).await.unwrap();
    old.sh("shimai volume set data --label kubernetes/namespace=shop --label kubernetes/claim=orders");
    let blank = old.back_up("blank").await;
    old.mount("data", "ext4").await.unwrap();
    old.sh("echo confidential >/srv/data/file");
    old.restart_driver("backup:uploaded", "").await;
    until("the driver has died", async || old.ask_for_backup("newest", "vault").await.is_err()).await;
    old.until_exit("driver").await;
    old.sh("echo later >/srv/data/file");
    old.start_driver("", "").await;
    let newest = old.back_up("newest").await;
    s3.ask("download");
    assert!(!old.succeeds(&format!("grep -r confidential {}", objects.path().display())));
    drop((s3, machines, switch));

    let (switch, machines) = cluster::<1>().await;
    let mut s3 = start_target(&switch, &machines, &objects, &[]);
    let [new] = &machines;
    let printed: Value = new.sh(concat!(env!("CARGO_BIN_EXE_shimai-csi"), " backups vault")).parse().unwrap();
    assert_eq!(printed["items"][0]["spec"]["source"]["snapshotHandle"], newest.snapshot_id);
    let request = new_clone("restored", "ext4", &newest.snapshot_id);
    assert_refused(new.create(request.clone()).await, Code::Aborted, "add its secret key");
    assert!(new.view("restored").await.awaits_restore);
    new.delete("restored").await.unwrap();

    fs::write(new.path("targets/vault/identity"), identity).unwrap();
    s3.ask("fault garble GET.*000002/volume-0.*age.*bytes=[1-9]");
    assert_refused(new.create(request.clone()).await, Code::Aborted, "will be repeated");
    new.restore(request.clone()).await;
    new.mount("restored", "ext4").await.unwrap();
    new.sh("echo more >>/srv/restored/file; sync /srv/restored/file");
    new.unmount("restored").await.unwrap();
    new.create(request).await.unwrap();
    new.mount("restored", "ext4").await.unwrap();
    assert_eq!(new.sh("cat /srv/restored/file"), "confidential\nmore");

    new.restore(new_clone("unused", "ext4", &blank.snapshot_id)).await;
    new.mount("unused", "ext4").await.unwrap();
}
