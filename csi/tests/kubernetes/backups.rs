//! The recovery of a lost cluster from S3, with the commands of the guide.

use std::process::Command;
use std::{fs, thread};

use tempfile::TempDir;

use crate::lab::api::{self, kubectl};
use crate::lab::machines::{cluster, directory};
use crate::lab::postgres::{self, Postgres};
use crate::lab::{self, guide, scenario, wait_until};
use crate::s3_server::S3Server;

const KEY: &str = "backup.key";

/// Starts an S3 server on the network of the control machine, and makes it the target `vault` with encryption.
fn add_target(objects: &TempDir) -> S3Server {
    const SECTION: &str = "Add a backup target";
    let control = fs::read_to_string(directory().join("control/init")).unwrap();
    let server = S3Server::start(control.trim().parse().unwrap(), "10.0.0.254", objects.path());
    fs::write(directory().join("s3-credentials"), &server.credentials).unwrap();
    let values =
        guide::blocks(SECTION, "yaml").replace('}', &format!(", encryptTo: [{}]}}", age_keygen("-y", objects)));
    fs::write(directory().join("backup-targets.yaml"), values).unwrap();
    kubectl("--namespace=shimai delete secret vault --ignore-not-found");
    guide::run(SECTION);
    lab::wait_until_healthy();
    server
}

fn age_keygen(option: &str, objects: &TempDir) -> String {
    let output = Command::new("age-keygen").arg(option).arg(objects.path().join(KEY)).output();
    String::from_utf8_lossy(&output.expect("the package age is installed").stdout).trim().into()
}

fn bind_snapshots() {
    wait_until("the VolumeSnapshot is ready", || {
        cluster("on control csi/tests/kubernetes/tools/bind-snapshots");
        let all = api::list("/apis/snapshot.storage.k8s.io/v1/volumesnapshots");
        !all.is_empty() && all.iter().all(|it| it["status"]["readyToUse"] == true)
    });
}

#[test]
fn postgresql_returns_from_s3_after_etcd_and_all_nodes_are_destroyed() {
    scenario(|| {
        let objects = TempDir::new().unwrap();
        age_keygen("-o", &objects);
        let mut s3 = add_target(&objects);
        let database = Postgres::start();
        database.commit_rows();
        thread::scope(|scope| {
            scope.spawn(bind_snapshots);
            guide::run("Back up a claim");
        });
        s3.ask("download");
        drop(s3);

        lab::recreate();
        lab::install();
        let _s3 = add_target(&objects);
        fs::copy(objects.path().join(KEY), directory().join(KEY)).unwrap();
        guide::run("Encrypt backups");
        guide::run("Recover a lost cluster");
        bind_snapshots();
        postgres::prepare();
        kubectl("create secret generic postgres --from-literal=POSTGRES_PASSWORD=unused");
        kubectl("apply --filename=target/kubernetes/cluster/postgres.yaml");
        api::bound_volume(postgres::CLAIM);
        database.assert_nothing_lost();
        database.commit_rows();
    });
}
