//! Tests that a snapshot file keeps its durable data when it is truncated or damaged after that data.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use shimai_io::wake::Mailbox;
use shimai_model::ids::{NodeId, Ticket, VolumeNumber};
use shimai_model::units::BlockIndex;
use shimai_replica::settings::{Settings, VolumeSettings};
use shimai_replica::snapshot::{DiskMark, StoreOperation};

use super::file::StoreFile;
use super::format::{DURABLE_OFFSET, HEADER_BYTES, SnapshotHeader, encode_durable};
use super::scan::{ScanResult, file_name, parse_name, scan};
use super::{Job, ResourceMailbox, SnapshotStore, SnapshotWorker, StoreError, Work, seconds_now};
use crate::specification::UndoSpec;

const BLOCK: usize = 4096;

fn header() -> SnapshotHeader {
    SnapshotHeader {
        resource: "data".to_owned(),
        volume: 0,
        node: "alpha".to_owned(),
        peer: "bravo".to_owned(),
        sectors: 1 << 20,
        created: 1_700_000_000,
        generation: 0x10,
        parent: 0x20,
        peer_generation: 0x30,
        changed_blocks: 7,
    }
}

/// One operation on a snapshot file.
#[derive(Clone, Debug)]
enum Step {
    /// Save this many unsaved blocks, filled with this byte.
    Save(u64, u8),
    Mark(u64, bool),
    Seal,
    Sync,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1..5u64, any::<u8>()).prop_map(|(blocks, byte)| Step::Save(blocks, byte)),
        1 => (any::<u64>(), any::<bool>()).prop_map(|(id, clean)| Step::Mark(id, clean)),
        1 => Just(Step::Seal),
        3 => Just(Step::Sync),
    ];
    proptest::collection::vec(step, 1..24)
}

/// The expected contents of a snapshot file.
#[derive(Clone, Debug, Default, PartialEq)]
struct ExpectedContents {
    blocks: BTreeMap<u64, u8>,
    marks: Vec<DiskMark>,
    is_sealed: bool,
}

/// Runs the steps on a new file. Returns the file length and the expected contents after each sync.
fn run_steps(path: &Path, steps: &[Step]) -> Vec<(u64, ExpectedContents)> {
    let mut store = StoreFile::create(path, header()).unwrap();
    let mut known = ExpectedContents::default();
    let mut next = 5;
    let mut durable = Vec::new();
    for step in steps {
        match step {
            Step::Save(blocks, byte) => {
                store.save(next, &vec![*byte; *blocks as usize * BLOCK]).unwrap();
                known.blocks.extend((next..next + blocks).map(|block| (block, *byte)));
                // Leave some gaps between the runs.
                next += blocks + u64::from(*byte) % 3;
            }
            Step::Mark(generation, is_clean) => {
                let mark = DiskMark { generation: *generation, is_clean: *is_clean };
                store.mark(&[mark]).unwrap();
                known.marks = vec![mark];
            }
            Step::Seal => {
                let mark = DiskMark { generation: 9, is_clean: false };
                store.seal(mark).unwrap();
                known.marks = vec![mark];
                known.is_sealed = true;
            }
            Step::Sync => store.sync().unwrap(),
        }
        if matches!(step, Step::Seal | Step::Sync) {
            durable.push((std::fs::metadata(path).unwrap().len(), known.clone()));
        }
    }
    durable
}

/// Asserts that the file opens with at least the contents `at_least`.
fn assert_contains(path: &Path, at_least: &ExpectedContents) {
    let found = StoreFile::open(path).unwrap();
    let Some(store) = found else {
        assert!(!at_least.is_sealed, "a whole snapshot is found");
        return;
    };
    let saved: BTreeMap<u64, u64> = store.describe(1).saved.into_iter().collect();
    for (block, byte) in &at_least.blocks {
        let bytes = store.read_sectors(block * 8, BLOCK as u64).unwrap();
        assert!(bytes.iter().all(|found| found == byte), "block {block}");
    }
    let found = saved.values().sum::<u64>() as usize;
    assert!(found >= at_least.blocks.len());
    // Any additional records must be intact and readable.
    for (first, blocks) in saved {
        store.read_sectors(first * 8, blocks * BLOCK as u64).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(48) })]

    #[test]
    fn durable_records_survive_a_truncated_or_torn_tail(
        mut steps in steps(),
        cut in 0.0..1.0f64,
        garbage in proptest::collection::vec(any::<u8>(), 0..64),
    ) {
        steps.insert(0, Step::Seal);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("store");
        let durable = run_steps(&path, &steps);
        let whole = std::fs::read(&path).unwrap();
        let first = durable[0].0 as usize;
        let length = first + ((whole.len() - first) as f64 * cut) as usize;
        let mut bytes = whole[..length].to_vec();
        bytes.extend(&garbage);
        let last = durable.iter().rposition(|(end, _)| *end <= length as u64).unwrap();
        // The recorded durable length lags by one sync.
        bytes[DURABLE_OFFSET as usize..HEADER_BYTES as usize]
            .copy_from_slice(&encode_durable(durable[last.saturating_sub(1)].0));
        std::fs::write(&path, &bytes).unwrap();
        assert_contains(&path, &durable[last].1);
        // Simulate a power failure by corrupting arbitrary bytes after the last sync.
        let (end, known) = &durable[durable.len() - 1];
        let mut bytes = whole.clone();
        for (at, byte) in bytes.iter_mut().enumerate().skip(*end as usize) {
            if at % 7 < garbage.len() {
                *byte ^= 0x5a;
            }
        }
        std::fs::write(&path, &bytes).unwrap();
        assert_contains(&path, known);
        // The recovered file accepts further records.
        let mut store = StoreFile::open(&path).unwrap().unwrap();
        store.save(1 << 16, &[3; BLOCK]).unwrap();
        store.sync().unwrap();
        drop(store);
        let mut known = known.clone();
        known.blocks.insert(1 << 16, 3);
        assert_contains(&path, &known);
    }
}

#[test]
fn unsealed_snapshot_is_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    run_steps(&path, &[Step::Save(3, 1), Step::Sync]);
    assert!(StoreFile::open(&path).unwrap().is_none());
    std::fs::write(&path, [0; 100]).unwrap();
    assert!(StoreFile::open(&path).unwrap().is_none());
}

#[test]
fn reading_a_corrupt_block_fails() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    run_steps(&path, &[Step::Seal, Step::Save(2, 0xa7), Step::Sync, Step::Save(1, 0x55), Step::Sync]);
    let mut bytes = std::fs::read(&path).unwrap();
    let at = bytes.iter().rposition(|byte| *byte == 0xa7).unwrap();
    bytes[at] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let store = StoreFile::open(&path).unwrap().unwrap();
    assert!(store.read_sectors(5 * 8, BLOCK as u64).is_ok());
    assert!(store.read_sectors(6 * 8, BLOCK as u64).unwrap_err().to_string().contains("block 6 is damaged"));
}

/// Corruption in the durable part must fail `open` and leave the file unchanged, instead of silently shortening the
/// snapshot.
#[test]
fn corruption_in_the_durable_part_fails_open() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let steps = [Step::Save(2, 0xa7), Step::Sync, Step::Seal, Step::Save(1, 0x55), Step::Sync];
    let durable = run_steps(&path, &steps);
    let whole = std::fs::read(&path).unwrap();
    let heads = [0, 20, 4090, 4096, durable[0].0 as usize, durable[1].0 as usize + 8];
    for at in heads {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        assert!(StoreFile::open(&path).is_err(), "byte {at}");
        assert!(std::fs::read(&path).unwrap() == bytes, "byte {at}: the file has changed");
    }
    for length in [100, 4096, durable[0].0 as usize, whole.len() - 1] {
        std::fs::write(&path, &whole[..length]).unwrap();
        assert!(StoreFile::open(&path).is_err(), "{length} bytes");
    }
    std::fs::write(&path, &whole).unwrap();
    assert!(StoreFile::open(&path).unwrap().is_some());
}

fn settings() -> Settings {
    Settings {
        name: "data".to_owned(),
        node_name: "alpha".to_owned(),
        node_id: NodeId::new(0).unwrap(),
        volumes: vec![VolumeSettings::with_defaults(VolumeNumber(0))],
        peers: Vec::new(),
        suspend_without_data: false,
        is_managed: false,
        handlers: BTreeMap::new(),
        seed: [0; 32],
    }
}

/// The test fixture: a state directory for the snapshot files, and its `UndoSpec`.
struct Fixture {
    directory: tempfile::TempDir,
    spec: UndoSpec,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("snapshots")).unwrap();
        let state_directory = directory.path().to_owned();
        let retention = Duration::from_secs(1000);
        Self { directory, spec: UndoSpec { state_directory, retention, reserve_bytes: 0 } }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("snapshots").join(name)
    }

    /// Creates a sealed snapshot file with this number.
    fn create_sealed(&self, number: u64) -> PathBuf {
        let path = self.path(&file_name("data", 0, number));
        let mut store = StoreFile::create(&path, SnapshotHeader { created: seconds_now(), ..header() }).unwrap();
        store.seal(DiskMark { generation: 9, is_clean: false }).unwrap();
        store.sync().unwrap();
        path
    }

    /// Runs the scan. Returns the current snapshots' numbers, the highest number, and the remaining file names.
    fn scan(&self) -> (Vec<u64>, Option<u64>, Vec<String>) {
        let ScanResult { stores, last } = scan(&self.spec, &settings());
        let entries = std::fs::read_dir(self.path("")).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        (stores.keys().map(|key| key.1).collect(), last.get(&0).copied(), names)
    }
}

#[test]
fn snapshot_found_unusable_once_is_never_used_again() {
    let files = Fixture::new();
    let path = files.create_sealed(3);
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, [1; 5000]).unwrap();
    let aside = vec!["data.0.3.unusable".to_owned()];
    assert_eq!(files.scan(), (vec![], Some(3), aside.clone()));
    // The file becomes readable again, but its disk has been written in the meantime.
    std::fs::write(files.path(&aside[0]), whole).unwrap();
    assert_eq!(files.scan(), (vec![], Some(3), aside));
    // The file is deleted after the retention time.
    let file = std::fs::File::options().write(true).open(files.path("data.0.3.unusable")).unwrap();
    file.set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(files.scan(), (vec![], Some(3), vec![]));
}

#[test]
fn newest_snapshot_is_used_and_possibly_superseded_ones_are_not() {
    let files = Fixture::new();
    (9..=11).for_each(|number| drop(files.create_sealed(number)));
    assert_eq!(files.scan(), (vec![11], Some(11), vec!["data.0.11.undo".to_owned()]));
    // An unfinished snapshot does not supersede the older one.
    StoreFile::create(&files.path("data.0.12.undo"), header()).unwrap();
    assert_eq!(files.scan(), (vec![11], Some(12), vec!["data.0.11.undo".to_owned()]));
    std::fs::write(files.path("data.0.12.undo"), [1; 5000]).unwrap();
    let aside = ["data.0.11.unusable", "data.0.12.unusable"].map(str::to_owned);
    assert_eq!(files.scan(), (vec![], Some(12), aside.to_vec()));
}

#[test]
fn create_never_overwrites_an_existing_file() {
    let files = Fixture::new();
    let path = files.create_sealed(1);
    let before = std::fs::read(&path).unwrap();
    assert!(StoreFile::create(&path, header()).unwrap_err().to_string().contains("exists"));
    assert_eq!(std::fs::read(&path).unwrap(), before);
}

#[test]
fn the_last_block_may_be_cut_off_by_the_end_of_the_device() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let mut store = StoreFile::create(&path, header()).unwrap();
    store.save(4, &[8; BLOCK + 512]).unwrap();
    store.save(9, &[0; 512]).unwrap();
    assert_eq!(store.read_sectors(4 * 8 + 7, 1024).unwrap(), [8; 1024]);
    assert_eq!(store.read_sectors(9 * 8, 512).unwrap(), [0; 512]);
    assert!(store.read_sectors(6 * 8, 512).is_err());
}

#[test]
fn file_name_encodes_resource_volume_and_number() {
    let name = file_name("my.data", 3, 17);
    assert_eq!(parse_name(&name), Some(("my.data", 3, 17, false)));
    assert_eq!(parse_name("data.0.4.unusable"), Some(("data", 0, 4, true)));
    assert_eq!(parse_name("data.0.x.undo"), None);
    assert_eq!(parse_name("data.0.4.old"), None);
}

fn mailbox() -> ResourceMailbox {
    ResourceMailbox {
        mailbox: Mailbox::new(8).unwrap(),
        is_closed: Arc::default(),
        progress: Default::default(),
        liveness: Arc::default(),
    }
}

#[test]
fn thread_runs_while_a_snapshot_exists_and_a_failed_start_fails_one_operation() {
    let directory = tempfile::tempdir().unwrap();
    let spec =
        UndoSpec { state_directory: directory.path().to_owned(), retention: Duration::from_secs(60), reserve_bytes: 0 };
    let open = || SnapshotStore::open(Some(spec.clone()), &settings(), &mailbox()).unwrap().0;
    let begin = || Job { key: (0, 1), ticket: Ticket::default(), work: Work::Begin(Box::new(header())) };
    let mut store = open();
    assert!(!store.thread.as_ref().unwrap().is_running());
    store.thread.as_mut().unwrap().set_fails_to_start(true);
    assert!(matches!(store.send(begin()), Err(StoreError::NoThread { .. })));
    store.thread.as_mut().unwrap().set_fails_to_start(false);
    store.send(begin()).unwrap();
    let seal = StoreOperation::Seal(DiskMark { generation: 9, is_clean: true });
    assert!(store.submit(&settings(), (0, 1), Ticket::default(), seal).is_none());
    drop(store);

    let mut store = open();
    assert!(store.thread.as_ref().unwrap().is_running());
    assert!(store.submit(&settings(), (0, 1), Ticket::default(), StoreOperation::Remove).is_none());
    store.thread.as_ref().unwrap().wait_for_end();
}

#[test]
fn store_refuses_to_use_the_reserved_space() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = directory.path().join("snapshots");
    let mut worker = SnapshotWorker {
        directory: snapshots.clone(),
        stores: BTreeMap::new(),
        mailbox: mailbox(),
        reserve_bytes: 0,
        free_bytes: 0,
    };
    let mut perform = |reserve_bytes, work| {
        worker.reserve_bytes = reserve_bytes;
        worker.perform(vec![Job { key: (0, 1), ticket: Ticket::default(), work }]).remove(0).1
    };
    let save = || Work::Other(StoreOperation::Save { first: BlockIndex(5), payload: vec![1; BLOCK].into() });
    perform(0, Work::Begin(Box::new(header()))).unwrap();
    perform(0, save()).unwrap();
    let words = "would have less than the reserved 17592186044415 MiB free (split-brain-undo-reserve)";
    for work in [save(), Work::Begin(Box::new(header()))] {
        let refused = perform(u64::MAX, work).unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
    }
}
