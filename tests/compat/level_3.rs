//! The cluster that release 0.3.0 has left with checksums, votes, exports, disk descriptions and an encrypted backup.
//!
//! `level_3` in `tools/make-fixtures` lists the commands and writes.

use std::fs::{self, File};
use std::io::{Read, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use serde_json::{Value, json};
use shimai::cluster::catalog::DiskDescription;

use crate::catalog::assert_catalog;
use crate::cluster_store::member_numbers;
use crate::relocation::{read_records, relocate_store, start_fixture};
use crate::samples::{assert_survives, first_loss};
use crate::site::{COPY_NODES, NEW_NODE, Site};
use crate::volumes::{FIRST_WRITE, assert_image, image};
use crate::wait::{SHORT, until};

/// charlie is an arbiter, and echo has no vote.
pub(crate) const ALL_MEMBERS: [&str; 4] = ["alpha", "bravo", "charlie", NEW_NODE];

const VOLUMES: [&str; 2] = ["pair", "triple"];
const BYTES: usize = 4 << 20;
const BLOCK_BYTES: u64 = 4096;

/// The contents of both snapshots and of the backup.
fn first_contents() -> Vec<u8> {
    image(BYTES, &[FIRST_WRITE])
}

fn contents(volume: &str) -> Vec<u8> {
    image(BYTES, &[FIRST_WRITE, if volume == "pair" { (0x22, 1 << 20, 8 << 10) } else { (0x33, 2 << 20, 8 << 10) }])
}

/// What the release has printed before it stopped.
pub(crate) fn released(site: &Site, name: &str) -> Value {
    serde_json::from_str(&site.text(&format!("{name}.json"))).unwrap()
}

#[test]
fn cluster_restarts_with_its_votes_volumes_exports_and_encrypted_backup() {
    let mut site = start_fixture("level-3", &ALL_MEMBERS);
    site.wait_for_members();
    let state: Value = serde_json::from_str(&read_records(&site.path("alpha/state/cluster/snapshot"))[1]).unwrap();
    assert_eq!([&state["grants"]["level"], &state["grants"]["catalog"]["voters_max"]], [3, 3]);
    for member in ALL_MEMBERS {
        let status = site.json(member, "cluster status --json");
        assert_eq!(member_numbers(&status), member_numbers(&released(&site, "status")), "on {member}");
        let quorum = site.json(member, "quorum status --json");
        assert_eq!(first_loss(&released(&site, "quorum"), &quorum), None, "on {member}");
    }
    // The time of each copy's last scrub is part of this comparison.
    assert_catalog(&site, &VOLUMES.map(|volume| released(&site, volume)));
    let repeated = "volume create pair --size 4M --pool thin --label app=db --key create-pair scrub-interval=off";
    assert_eq!(site.json(NEW_NODE, &format!("{repeated} --json"))["changed"], false);

    for (volume, client, nodes) in [("pair", "reader", &COPY_NODES[..2]), ("triple", "writer", &COPY_NODES[..])] {
        assert_image(&site.read_volume(volume), &contents(volume));
        for node in nodes {
            assert_image(&site.read_export(node, &format!("{volume}@first")), &first_contents());
        }
        let (is_read_only, data) = until("the export opens", SHORT, || read_as_client(&site, volume, client));
        assert_eq!(is_read_only, client == "reader");
        assert_image(&data, &contents(volume));
    }

    site.retry(site.primary("triple"), "restore --yes triple backups --identity identity");
    assert_image(&site.read_volume("triple"), &first_contents());
    site.retry("alpha", "snapshot rollback pair first --yes");
    assert_image(&site.read_volume("pair"), &first_contents());

    // The catalog level has been raised, which would be impossible now.
    let log = read_records(&site.path("alpha/state/cluster/log"));
    assert!(log.iter().any(|record| record.contains(r#"\"level\":6"#)), "no transaction has raised the level to 6");
    site.stop(NEW_NODE);
    site.retry("alpha", &format!("node state {NEW_NODE} restarting"));
    assert_eq!(site.json("alpha", "node list --json")["nodes"][3]["storage"], "restarting");
}

/// A daemon that discarded the stored tables would compute new checksums from the damaged data, and serve that data.
#[test]
fn stored_checksums_reveal_blocks_that_were_damaged_before_the_upgrade() {
    let mut site = Site::with_fixture("level-3");
    // Each copy and each snapshot loses another block, so that one of the others has it.
    let disks = disks(&site);
    assert_eq!(disks.len(), 10);
    for (block, disk) in (0..).zip(&disks) {
        File::options().write(true).open(disk).unwrap().write_all_at(b"damage", block * BLOCK_BYTES).unwrap();
    }
    for member in ALL_MEMBERS {
        relocate_store(&site, member);
        site.start(member);
    }
    for (volume, nodes) in [("pair", &COPY_NODES[..2]), ("triple", &COPY_NODES[..])] {
        nodes.iter().for_each(|node| drop(site.retry(node, &format!("wait-sync {volume}"))));
        assert_image(&site.read_volume(volume), &contents(volume));
        for node in nodes {
            assert_image(&site.read_export(node, &format!("{volume}@first")), &first_contents());
        }
        site.retry("alpha", &format!("verify --wait {volume}"));
        for copy in released(&site, volume)["copies"].as_array().unwrap() {
            assert_image(&fs::read(copy["path"].as_str().unwrap()).unwrap()[..BYTES], &contents(volume));
        }
    }
}

#[test]
fn stored_descriptions_let_a_new_cluster_import_a_volume() {
    let mut site = Site::with_fixture("level-3");
    for disk in disks(&site) {
        let name = format!(".{}.description", disk.file_stem().unwrap().display());
        let text = fs::read_to_string(disk.with_file_name(&name)).unwrap();
        assert_survives::<DiskDescription>(&name, text.lines().next().unwrap().as_bytes());
    }
    // Only the pool of echo has survived.
    fs::remove_dir_all(site.path("alpha/state")).unwrap();
    fs::create_dir(site.path("alpha/state")).unwrap();
    fs::rename(site.path("echo/state/pools"), site.path("alpha/state/pools")).unwrap();
    site.start("alpha");
    site.run("alpha", &format!("cluster init recovered --address {}.1", site.net));
    site.retry("alpha", "volume import triple");

    assert_image(&site.read_volume("triple"), &contents("triple"));
    assert_image(&site.read_export("alpha", "triple@first"), &first_contents());
    let triple = released(&site, "triple");
    let expected = json!({"size": BYTES, "options": triple["options"], "snapshots": [{"name": "first"}]});
    assert_eq!(first_loss(&expected, &site.json("alpha", "volume show triple --json")), None);
}

/// The files of all copies and snapshots.
fn disks(site: &Site) -> Vec<std::path::PathBuf> {
    let pools = COPY_NODES.map(|node| format!("{node}/state/pools/default")).into_iter().chain(["pool".into()]);
    let files = pools.flat_map(|pool| fs::read_dir(site.path(&pool)).unwrap()).map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|it| it == "img")).collect()
}

/// Reads a volume over TLS, with the credentials and the export name that the release has given to a client.
///
/// Also returns whether the export is read-only.
pub(crate) fn read_as_client(site: &Site, volume: &str, client: &str) -> anyhow::Result<(bool, Vec<u8>)> {
    const OPTION_EXPORT_NAME: u32 = 1;
    const OPTION_STARTTLS: u32 = 5;
    const FIXED_NEWSTYLE_WITHOUT_ZEROES: u32 = 3;
    const FLAG_READ_ONLY: u8 = 2;
    const REQUEST_MAGIC: u32 = 0x2560_9513;
    const COMMAND_READ: u32 = 0;
    const COMMAND_DISCONNECT: u32 = 2;
    // The flags, the cookie and the offset are 0.
    let request = |command: u32, bytes: u32| [REQUEST_MAGIC, command, 0, 0, 0, 0, bytes].map(u32::to_be_bytes).concat();
    let option = |number: u32, data: &[u8]| {
        [b"IHAVEOPT", &number.to_be_bytes()[..], &(data.len() as u32).to_be_bytes(), data].concat()
    };

    let file = |name: &str| site.path(&format!("{client}/{name}.pem"));
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_file_iter(file("ca-cert"))? {
        roots.add(authority?)?;
    }
    #[expect(deprecated, reason = "the provider that the daemon uses")]
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_client_auth_cert(
        vec![CertificateDer::from_pem_file(file("client-cert"))?],
        PrivateKeyDer::from_pem_file(file("client-key"))?,
    )?;
    let export = released(site, volume)["exports"][0].take();
    let host = match site.primary(volume) {
        "alpha" => 1,
        "bravo" => 2,
        _ => 4,
    };
    let address = format!("{}.{host}", site.net);

    let mut plain = TcpStream::connect(format!("{address}:{}", export["port"]))?;
    plain.set_read_timeout(Some(SHORT))?;
    plain.read_exact(&mut [0; 18])?;
    plain.write_all(&[&FIXED_NEWSTYLE_WITHOUT_ZEROES.to_be_bytes()[..], &option(OPTION_STARTTLS, &[])].concat())?;
    plain.read_exact(&mut [0; 20])?;
    let mut tls = StreamOwned::new(ClientConnection::new(Arc::new(config), ServerName::try_from(address)?)?, plain);
    tls.write_all(&option(OPTION_EXPORT_NAME, export["name"].as_str().unwrap().as_bytes()))?;
    let mut size_and_flags = [0; 10];
    tls.read_exact(&mut size_and_flags)?;
    tls.write_all(&request(COMMAND_READ, BYTES as u32))?;
    let mut reply = [0; 16];
    let mut data = vec![0; BYTES];
    tls.read_exact(&mut reply)?;
    anyhow::ensure!(reply[4..8] == [0; 4], "the read has failed: {reply:?}");
    tls.read_exact(&mut data)?;
    // A client that only closes its connection may reconnect, so the volume would stay in use.
    tls.write_all(&request(COMMAND_DISCONNECT, 0))?;
    Ok((size_and_flags[9] & FLAG_READ_ONLY != 0, data))
}
