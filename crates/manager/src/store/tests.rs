//! Tests of truncated, damaged and copied stores, and openraft's storage test suite.

use std::fs;
use std::path::PathBuf;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{RaftLogReader, StorageError};
use tempfile::TempDir;

use super::*;

fn head() -> Head {
    Head::new("cluster".into(), "a".into(), 1, Charter { number: 1, random: 7 })
}

struct Builder;

impl StoreBuilder<Types, LogStore, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, Machine), StorageError<u64>> {
        let folder = tempfile::tempdir().unwrap();
        Store::create(folder.path(), head(), Vec::new()).unwrap();
        let store = Store::open(folder.path(), "cluster").unwrap();
        Ok((folder, store.log, store.machine))
    }
}

#[test]
fn store_passes_the_openraft_storage_suite() {
    Suite::test_all(Builder).unwrap();
}

/// The contents of a store, as Raft would read them.
#[derive(Clone, Debug, PartialEq)]
struct Found {
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    entries: Vec<LogEntry>,
    charter: Charter,
}

fn look(folder: &Path) -> Result<Found, StoreError> {
    let (_, log) = Journal::open(&folder.join("log"))?;
    let entries = log.entries.into_values().collect();
    let (vote, committed, purged, charter) = (log.vote, log.committed, log.purged, log.head.charter);
    Ok(Found { vote, committed, purged, entries, charter })
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn log_id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

fn entry(term: u64, index: u64) -> LogEntry {
    let change = Entry::Leave { node: format!("node {index} of {term}") };
    LogEntry { log_id: log_id(term, index), payload: EntryPayload::Normal(change) }
}

/// Builds a store with a few operations. Also returns the file's length and contents after each one.
fn history() -> (TempDir, PathBuf, Vec<(u64, Found)>) {
    let folder = tempfile::tempdir().unwrap();
    Store::create(folder.path(), head(), Vec::new()).unwrap();
    let mut store = Store::open(folder.path(), "cluster").unwrap();
    let path = folder.path().join("log");
    let mut steps = Vec::new();
    let note = |steps: &mut Vec<(u64, Found)>| {
        steps.push((fs::metadata(&path).unwrap().len(), look(folder.path()).unwrap()));
    };
    note(&mut steps);
    run(async {
        store.log.save_vote(&Vote::new(1, 1)).await.unwrap();
        note(&mut steps);
        store.log.blocking_append([entry(1, 0), entry(1, 1), entry(1, 2)]).await.unwrap();
        note(&mut steps);
        store.log.save_committed(Some(log_id(1, 1))).await.unwrap();
        note(&mut steps);
        store.log.truncate(log_id(1, 2)).await.unwrap();
        note(&mut steps);
        store.log.blocking_append([entry(2, 2)]).await.unwrap();
        note(&mut steps);
        store.log.purge(log_id(1, 0)).await.unwrap();
        note(&mut steps);
        assert_eq!(store.log.try_get_log_entries(..).await.unwrap(), [entry(1, 1), entry(2, 2)]);
    });
    store.log.close();
    drop(Store::rewrite(folder.path(), Charter { number: 2, random: 5 }, None, store.machine.clone()).unwrap());
    note(&mut steps);
    (folder, path, steps)
}

#[test]
fn a_log_that_was_cut_anywhere_has_all_that_was_durable_before() {
    let (folder, path, steps) = history();
    let whole = fs::read(&path).unwrap();
    let begin = steps[0].0;
    for cut in (begin..=whole.len() as u64).rev() {
        // Overwrite the same file, because a copy would be refused.
        fs::write(&path, &whole[..usize::try_from(cut).unwrap()]).unwrap();
        let found = look(folder.path()).unwrap();
        let last = steps.iter().rposition(|(end, _)| *end <= cut).unwrap();
        // The padding at the end of a record may be missing.
        let is_next = steps.get(last + 1).is_some_and(|(end, next)| *end < cut + 16 && *next == found);
        assert!(found == steps[last].1 || is_next, "cut at {cut}: {found:?}");
        assert_eq!(look(folder.path()).unwrap(), found, "what was cut off stays off");
    }
    for cut in 0..usize::try_from(begin).unwrap() {
        fs::write(&path, &whole[..cut]).unwrap();
        match look(folder.path()) {
            Ok(found) => assert_eq!(found, steps[0].1, "cut at {cut}"),
            Err(error) => assert!(matches!(error, StoreError::Damaged { .. }), "cut at {cut}: {error}"),
        }
    }
}

#[test]
fn flipped_bit_in_the_log_is_never_applied() {
    let (folder, path, steps) = history();
    let whole = fs::read(&path).unwrap();
    let expected = &steps.last().unwrap().1;
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << (at % 8);
        fs::write(&path, &damaged).unwrap();
        match look(folder.path()) {
            Ok(found) => assert_eq!(found, *expected, "byte {at}"),
            Err(error) => assert!(matches!(error, StoreError::Damaged { .. }), "byte {at}: {error}"),
        }
    }
}

#[test]
fn store_refuses_another_cluster_a_second_daemon_and_a_copy() {
    let folder = tempfile::tempdir().unwrap();
    Store::create(folder.path(), head(), Vec::new()).unwrap();
    assert!(matches!(Store::open(folder.path(), "other"), Err(StoreError::Foreign { .. })));
    let store = Store::open(folder.path(), "cluster").unwrap();
    assert!(matches!(Store::open(folder.path(), "cluster"), Err(StoreError::InUse { .. })));
    store.log.close();
    let starts = Store::open(folder.path(), "cluster").unwrap().head.starts;
    assert_eq!(starts.iter().map(|start| start.counter).collect::<Vec<_>>(), [1, 2]);
    let copy = tempfile::tempdir().unwrap();
    fs::copy(folder.path().join("log"), copy.path().join("log")).unwrap();
    assert!(matches!(Store::open(copy.path(), "cluster"), Err(StoreError::Copied { .. })));
    assert!(matches!(Store::open(&copy.path().join("none"), "cluster"), Err(StoreError::Missing { .. })));
}

#[test]
fn restarted_leader_must_be_elected_again() {
    let folder = tempfile::tempdir().unwrap();
    Store::create(folder.path(), head(), Vec::new()).unwrap();
    for (vote, expected) in [
        (Vote::new_committed(3, 1), Vote::new(3, 1)),
        (Vote::new_committed(4, 2), Vote::new_committed(4, 2)),
        (Vote::new(5, 1), Vote::new(5, 1)),
    ] {
        let mut log = Store::open(folder.path(), "cluster").unwrap().log;
        run(log.save_vote(&vote)).unwrap();
        assert_eq!(run(log.read_vote()).unwrap(), Some(vote));
        log.close();
        let mut log = Store::open(folder.path(), "cluster").unwrap().log;
        assert_eq!(run(log.read_vote()).unwrap(), Some(expected));
        log.close();
    }
}

fn is_damaged(folder: &Path) -> bool {
    matches!(Store::head(folder), Err(StoreError::Damaged { .. }))
}

#[test]
fn log_that_lost_durable_records_is_refused_and_its_epoch_stays_known() {
    let (folder, path, steps) = history();
    let whole = fs::read(&path).unwrap();
    assert!(!is_damaged(folder.path()));
    assert_eq!(Store::epoch_of_lost_store(voted().path()), None, "an intact store is not lost");
    for cut in 0..whole.len() - 16 {
        fs::write(&path, &whole[..cut]).unwrap();
        assert!(is_damaged(folder.path()), "cut at {cut}");
    }
    let mut zeroed = whole.clone();
    zeroed[usize::try_from(steps[1].0).unwrap()..].fill(0);
    fs::write(&path, zeroed).unwrap();
    assert!(is_damaged(folder.path()));
    let epoch = Some(Charter { number: 2, random: 5 });
    assert_eq!(Store::epoch_of_lost_store(folder.path()), epoch);
    fs::remove_file(&path).unwrap();
    assert_eq!(Store::epoch_of_lost_store(folder.path()), epoch);

    let copy = tempfile::tempdir().unwrap();
    fs::copy(folder.path().join("log-end"), copy.path().join("log-end")).unwrap();
    assert_eq!(Store::epoch_of_lost_store(copy.path()), None, "a copy of the mark may be old");
}

/// A closed store with one vote.
fn voted() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    Store::create(folder.path(), head(), Vec::new()).unwrap();
    run(Store::open(folder.path(), "cluster").unwrap().log.save_vote(&Vote::new(7, 2))).unwrap();
    folder
}

fn stored_vote(folder: &Path) -> Option<Vote<u64>> {
    run(Store::open(folder, "cluster").unwrap().log.read_vote()).unwrap()
}

fn append_bytes(path: &Path, bytes: &[u8]) {
    std::io::Write::write_all(&mut fs::File::options().append(true).open(path).unwrap(), bytes).unwrap();
}

#[test]
fn records_past_the_end_mark_are_kept_if_complete_and_dropped_if_torn() {
    let folder = voted();
    // As after a crash between the two writes, or after release 0.1.0 has used the store.
    let vote = record::encode(&serde_json::to_vec(&[Change::Vote(Vote::new(8, 2))]).unwrap());
    append_bytes(&folder.path().join("log"), &vote[..20]);
    assert_eq!(stored_vote(folder.path()), Some(Vote::new(7, 2)));
    append_bytes(&folder.path().join("log"), &vote);
    assert_eq!(stored_vote(folder.path()), Some(Vote::new(8, 2)));
}

#[test]
fn damaged_end_mark_is_replaced_unless_the_log_is_incomplete_too() {
    let folder = voted();
    let (log, mark) = (folder.path().join("log"), folder.path().join("log-end"));
    fs::remove_file(&mark).unwrap();
    assert_eq!(stored_vote(folder.path()), Some(Vote::new(7, 2)));
    fs::write(&mark, "x").unwrap();
    assert_eq!(stored_vote(folder.path()), Some(Vote::new(7, 2)));
    fs::write(&mark, "x").unwrap();
    append_bytes(&log, b"smRC");
    assert!(is_damaged(folder.path()) && is_damaged(folder.path()));
}

#[test]
fn open_log_has_space_reserved_past_its_end() {
    let folder = voted();
    let file = fs::metadata(folder.path().join("log")).unwrap();
    assert!(std::os::unix::fs::MetadataExt::blocks(&file) * 512 >= file.len() + (512 << 10), "{file:?}");
}

#[test]
fn open_store_is_rewritten_from_memory_after_its_files_are_removed_or_cut() {
    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;
    let faults: [fn(&Path); 4] = [
        |folder| fs::remove_dir_all(folder).unwrap(),
        |folder| fs::write(folder.join("log"), "smRC").unwrap(),
        |folder| fs::remove_file(folder.join("log-end")).unwrap(),
        |folder| fs::write(folder.join("snapshot"), "").unwrap(),
    ];
    for fault in faults {
        let folder = voted();
        let mut store = Store::open(folder.path(), "cluster").unwrap();
        run(async {
            store.log.blocking_append([entry(1, 0), entry(1, 1)]).await.unwrap();
            store.machine.apply([entry(1, 0)]).await.unwrap();
            store.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
            store.log.purge(log_id(1, 0)).await.unwrap();
            fault(folder.path());
            store.log.blocking_append([entry(1, 2)]).await.unwrap();
        });
        store.machine.repair().unwrap();
        assert!(matches!(Store::open(folder.path(), "cluster"), Err(StoreError::InUse { .. })));
        store.log.close();
        assert_eq!(stored_vote(folder.path()), Some(Vote::new(7, 2)));
        assert_eq!(look(folder.path()).unwrap().entries, [entry(1, 1), entry(1, 2)]);
    }
}

#[test]
fn stored_rule_that_nests_deeper_than_the_json_default_loads() {
    use shimai_cluster::configuration::Configuration;
    let rule = "( defined a or defined b and ".repeat(32) + "defined c" + &" )".repeat(32);
    let text = format!("resource create x Dummy\nconstraint location x rule score=1 {rule}");
    let configuration = shimai_cluster::words::load(&Configuration::default(), &text).unwrap().configuration;
    let (at, by, sentence) = (shimai_cluster::status::Moment(0), String::new(), String::new());
    let revision = shimai_cluster::state::Revision { number: 0, at, by, sentence, configuration };
    let folder = tempfile::tempdir().unwrap();
    Store::create(folder.path(), head(), vec![Entry::Configure { from: 0, revision }]).unwrap();
    assert_eq!(look(folder.path()).unwrap().entries.len(), 2);
}
