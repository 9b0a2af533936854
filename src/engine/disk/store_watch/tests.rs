//! Tests which thread checks which disk, and that no disk delays another.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, mpsc};
use std::thread::ThreadId;
use std::time::Duration;

use super::*;
use crate::specification::BackingPaths;

const BYTES: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The use of a file that has its size. It is full of zeroes, so only the read of the superblock finds damage.
const WHOLE: StoreUse = StoreUse { data_bytes: BYTES, metadata_bytes: 0, superblock: 0 };
/// The use of a file that counts as truncated.
const LARGER: StoreUse = StoreUse { data_bytes: 2 * BYTES, ..WHOLE };

struct Disk {
    opened: OpenStores,
    path: PathBuf,
    _directory: tempfile::TempDir,
}

/// A file that counts as being on this file system. Each test has its own numbers, because the threads belong to the process.
fn disk(file_system: u64) -> Disk {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("disk");
    fs::File::create(&path).unwrap().set_len(BYTES).unwrap();
    let paths = BackingPaths { data: path.clone(), metadata: None, slot: None };
    let mut opened = OpenStores::open(&paths, false, Duration::ZERO).unwrap();
    assert_eq!(opened.location.file_systems.len(), 1);
    opened.location.file_systems = [u64::MAX - file_system].into();
    Disk { opened, path, _directory: directory }
}

/// Watches a disk, and returns the thread of each finding. `report` then runs on that thread.
fn watch(
    disk: &Disk,
    used: StoreUse,
    report: impl Fn() -> bool + Send + Sync + 'static,
) -> (StoreWatch, mpsc::Receiver<ThreadId>) {
    let (sender, threads) = mpsc::channel();
    let report = move |_| {
        let _ = sender.send(std::thread::current().id());
        report()
    };
    let mut watch = StoreWatch::start(&disk.opened, report).unwrap();
    watch.set_use(used);
    (watch, threads)
}

/// Returns a report that blocks its thread as a hung disk would, until the sender is dropped.
fn hanging() -> (mpsc::Sender<()>, impl Fn() -> bool + Send + Sync) {
    let (release, released) = mpsc::channel();
    let released = Mutex::new(released);
    (release, move || released.lock().unwrap().recv().is_err())
}

#[test]
fn disks_of_one_file_system_share_a_thread_and_a_hung_one_delays_no_other() {
    let disks = [1, 1, 1, 2].map(disk);
    let (_release, hang) = hanging();
    let (_hung, hung_threads) = watch(&disks[3], LARGER, hang);
    let hung = hung_threads.recv_timeout(TIMEOUT).unwrap();
    let watches: Vec<_> = disks[..3].iter().map(|disk| watch(disk, LARGER, || true)).collect();
    let threads: Vec<_> = watches.iter().map(|(_, threads)| threads.recv_timeout(TIMEOUT).unwrap()).collect();
    assert_eq!(threads, [threads[0]; 3]);
    assert_ne!(threads[0], hung);
}

#[test]
fn hung_read_and_busy_resource_delay_no_disk_of_the_same_file_system() {
    let disks = [3, 3, 3, 3].map(disk);
    let (_release, hang) = hanging();
    let (_hung, hung_threads) = watch(&disks[0], WHOLE, hang);
    let (_busy, busy_threads) = watch(&disks[1], LARGER, || false);
    hung_threads.recv_timeout(TIMEOUT).unwrap();
    busy_threads.recv_timeout(TIMEOUT).unwrap();
    let watches = [watch(&disks[2], WHOLE, || true), watch(&disks[3], LARGER, || true)];
    watches.iter().for_each(|(_, threads)| _ = threads.recv_timeout(TIMEOUT).unwrap());
}

/// The checks of a disk without a shared thread, the switch that makes its resource refuse findings, and the accepted ones.
fn unshared(disk: &Disk) -> (Arc<Stores>, WatchedDisk, Arc<AtomicBool>, mpsc::Receiver<Found>) {
    let stores = Arc::new(Stores { data: disk.opened.data.clone(), metadata: None });
    let (sender, findings) = mpsc::channel();
    let is_busy = Arc::new(AtomicBool::new(false));
    let refuses = Arc::clone(&is_busy);
    let report = move |finding: StoreFinding| !refuses.load(Ordering::SeqCst) && sender.send(finding.found).is_ok();
    let watched = WatchedDisk::new(Arc::downgrade(&stores), false, Arc::new(report));
    (stores, watched, is_busy, findings)
}

#[test]
fn reads_that_get_no_thread_are_repeated_and_an_idle_disk_then_has_none() {
    let disk = disk(0);
    let (_stores, mut watched, _, findings) = unshared(&disk);
    watched.own_thread.set_fails_to_start(true);
    watched.set_use(WHOLE);
    (0..5).for_each(|_| watched.check());
    watched.own_thread.set_fails_to_start(false);
    let mut reads = Vec::new();
    // Denying other readers may change the file once more.
    while reads.last() != Some(&0) {
        watched.check();
        watched.own_thread.wait_for_end();
        reads.push(findings.try_iter().count());
    }
    assert!(matches!(reads[..], [1, 1, 0] | [1, 1, 1, 0]), "{reads:?}");
}

#[test]
fn findings_that_a_busy_resource_refuses_are_reported_again() {
    let disk = disk(0);
    let (_stores, mut watched, is_busy, findings) = unshared(&disk);
    is_busy.store(true, Ordering::SeqCst);
    watched.set_use(WHOLE);
    fs::remove_file(&disk.path).unwrap();
    (0..3).for_each(|_| watched.check());
    is_busy.store(false, Ordering::SeqCst);
    assert!(matches!(findings.recv_timeout(TIMEOUT), Ok(Found::Damage(_, WHOLE))));
    (0..3).for_each(|_| watched.check());
    assert_eq!(findings.try_iter().filter(|it| matches!(it, Found::Path(Some(_)))).count(), 1);
}
