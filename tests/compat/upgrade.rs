//! A three-member cluster is upgraded one member at a time while a client verifies its writes.
//!
//! `cargo xtask full compat` sets `SHIMAI_RELEASE_PROGRAMS` to the directory of the release's programs. Without that
//! variable the cluster starts with the current programs, and the test covers a rolling restart.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use crate::cluster_store::member_numbers;
use crate::nbd::Nbd;
use crate::site::{MEMBERS, NEW_NODE, NODES, Site, current_programs};
use crate::wait::{SHORT, pause, until};

const BLOCK_BYTES: u64 = 4096;
/// The client writes to this many blocks in turn. A prime, so that a stride visits them all.
const BLOCKS: u64 = 4001;
const STRIDE: u64 = 1237;

#[test]
fn rolling_upgrade_keeps_every_acknowledged_write() {
    let earlier = std::env::var_os("SHIMAI_RELEASE_PROGRAMS").map_or_else(current_programs, PathBuf::from);
    println!("upgrading from the programs in {}", earlier.display());
    let mut site = Site::empty();
    site.programs.extend(MEMBERS.map(|member| (member, earlier.clone())));
    create_cluster(&mut site);
    let numbers = member_numbers(&site.json("alpha", "cluster status --json"));
    let client = Client::start(&site);

    // The two nodes run different versions for two steps, and the arbiter changes sides between them.
    for member in ["bravo", "charlie", "alpha"] {
        client.wait_for_progress();
        site.stop(member);
        client.wait_for_progress();
        site.programs.remove(member);
        site.start(member);
        site.wait_for_health();
        change_configuration_from_each_member(&site, member);
        assert_volumes_need_upgrade(&site);
        move_primary(&site);
    }
    client.wait_for_progress();
    let ledger = client.stop();

    assert_eq!(member_numbers(&site.json("alpha", "cluster status --json")), numbers, "a member had to join again");
    site.run("charlie", "volume create new --size 2M");
    assert_ledger("the export", &site.read_export(site.wait_for_health(), "data"), &ledger);
    for node in NODES {
        assert_ledger(node, &fs::read(site.path(&format!("{node}/disk"))).unwrap(), &ledger);
    }
    add_third_copy(&mut site, &ledger);
    println!("verified {} acknowledged writes", ledger.values().max().unwrap());
}

/// The upgraded pair gains a copy on a new node, which then serves the data.
fn add_third_copy(site: &mut Site, ledger: &Ledger) {
    site.start(NEW_NODE);
    let token = site.retry("alpha", "cluster token");
    site.try_run(NEW_NODE, &format!("cluster join --address {}.4", site.net), &token).unwrap();
    site.retry("alpha", "volume adopt data");
    site.retry("alpha", &format!("volume add-copy data {NEW_NODE}"));
    site.retry("alpha", &format!("resource move data-clone {NEW_NODE} --promoted"));
    site.retry(NEW_NODE, "check primary data");
    assert_ledger("the third copy", &site.read_export(NEW_NODE, "data"), ledger);
}

fn create_cluster(site: &mut Site) {
    for node in NODES {
        fs::create_dir(site.path(node)).unwrap();
        File::create(site.path(&format!("{node}/disk"))).unwrap().set_len(16 << 20).unwrap();
        site.run(node, "create-md data");
    }
    MEMBERS.into_iter().for_each(|member| site.start(member));
    site.run("alpha", &format!("cluster init upgraded --address {}.1", site.net));
    for (member, options) in [("bravo", ".2"), ("charlie", ".3 --arbiter")] {
        let token = site.retry("alpha", "cluster token");
        site.try_run(member, &format!("cluster join --address {}{options}", site.net), &token).unwrap();
    }
    site.retry("alpha", "resource create data volume promotable");
    site.retry("alpha", "primary --force --yes data");
    site.wait_for_health();
}

/// Sends proposals, surveys and a rollout between the versions, in both directions.
fn change_configuration_from_each_member(site: &Site, step: &str) {
    for member in MEMBERS {
        site.retry(member, &format!("node attribute alpha {member}=after-{step}"));
        assert!(site.retry(member, "resource agents").contains("volume"));
    }
    for member in MEMBERS {
        until("every member has every change", SHORT, || {
            let configuration = site.try_run(member, "config save", "")?;
            let has_all = MEMBERS.iter().all(|author| configuration.contains(&format!("{author}=after-{step}")));
            has_all.then_some(()).ok_or(configuration)
        });
    }
    NODES.iter().for_each(|node| drop(site.retry(node, "adjust --dry-run --all-nodes data")));
}

/// While members run the release, an upgraded one refuses to write the catalog, and names them.
fn assert_volumes_need_upgrade(site: &Site) {
    let old = site.programs.iter().filter(|(_, programs)| **programs != current_programs());
    let old: Vec<&str> = old.map(|(member, _)| *member).collect();
    if !old.is_empty() {
        for line in
            ["volume create new --size 2M", "volume create new --size 2M --copies 3", "volume add-copy data charlie"]
        {
            let error = site.try_run("bravo", line, "").unwrap_err();
            assert!(error.contains(&format!("a newer shimai on {};", old.join(", "))), "{line}: {error}");
        }
    }
}

fn move_primary(site: &Site) {
    let from = site.wait_for_health();
    let to = NODES.into_iter().find(|node| *node != from).unwrap();
    site.retry("charlie", &format!("resource move data-clone {to} --promoted"));
    site.retry(to, "check primary data");
    site.retry("charlie", "resource clear data-clone");
    site.wait_for_health();
}

/// The number of the last acknowledged write to each block.
type Ledger = BTreeMap<u64, u64>;

fn payload(write: u64) -> Vec<u8> {
    write.to_le_bytes().repeat(BLOCK_BYTES as usize / 8)
}

fn assert_ledger(place: &str, volume: &[u8], ledger: &Ledger) {
    for (block, found) in (0..BLOCKS).zip(volume.chunks(BLOCK_BYTES as usize)) {
        let write = ledger.get(&block).copied().unwrap_or(0);
        assert!(found == payload(write), "{place}: block {block} does not hold write {write}");
    }
}

/// A thread that writes to whichever node is Primary, and reads its earlier writes back.
struct Client {
    acknowledged: Arc<AtomicU64>,
    should_stop: Arc<AtomicBool>,
    thread: JoinHandle<Ledger>,
}

impl Client {
    fn start(site: &Site) -> Self {
        let (acknowledged, should_stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, stop) = (Arc::clone(&acknowledged), Arc::clone(&should_stop));
        let sockets = NODES.map(|node| site.nbd_socket(node));
        let thread = std::thread::spawn(move || {
            let (mut ledger, mut connection) = (Ledger::new(), None);
            for write in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                // An unacknowledged write is repeated on the next Primary, so each block has one possible content.
                until("a write is acknowledged", SHORT, || {
                    let open = || sockets.iter().find_map(|socket| Nbd::open(socket, "data").ok());
                    let mut nbd = connection.take().or_else(open).ok_or("no node serves the volume")?;
                    write_and_verify(&mut nbd, write, &mut ledger)?;
                    connection = Some(nbd);
                    Ok::<(), String>(())
                });
                count.store(write, Ordering::Relaxed);
                pause(std::time::Duration::ZERO);
            }
            ledger
        });
        Self { acknowledged, should_stop, thread }
    }

    fn wait_for_progress(&self) {
        let goal = self.acknowledged.load(Ordering::Relaxed) + 20;
        until("the client makes progress", SHORT, || {
            assert!(!self.thread.is_finished(), "the client has failed");
            (self.acknowledged.load(Ordering::Relaxed) >= goal).then_some(()).ok_or("too few writes")
        });
    }

    fn stop(self) -> Ledger {
        self.should_stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the client has failed")
    }
}

/// Makes one write, and reads back the one before it and an old one.
fn write_and_verify(nbd: &mut Nbd, write: u64, ledger: &mut Ledger) -> Result<(), String> {
    let block_of = |write: u64| write * STRIDE % BLOCKS;
    nbd.write(block_of(write) * BLOCK_BYTES, &payload(write))?;
    ledger.insert(block_of(write), write);
    for block in [write - 1, write / 2].map(block_of) {
        let expected = ledger.get(&block).copied().unwrap_or(0);
        let found = nbd.read(block * BLOCK_BYTES, BLOCK_BYTES as u32)?;
        assert!(found == payload(expected), "block {block} has lost the acknowledged write {expected}");
    }
    Ok(())
}
