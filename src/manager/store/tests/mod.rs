//! Tests of truncated, damaged and copied stores, and openraft's storage test suite.

mod received_snapshots;

use std::fs;
use std::path::PathBuf;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{RaftLogReader, StorageError};
use tempfile::TempDir;

use super::*;

fn header() -> StoreHeader {
    StoreHeader::new("cluster".into(), "a".into(), 1, MembershipEpoch { number: 1, random: 7 })
}

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<u64>> {
        let dir = tempfile::tempdir().unwrap();
        Store::create(dir.path(), header(), Vec::new()).unwrap();
        let store = Store::open(dir.path(), "cluster").unwrap();
        // The suite purges logs without taking snapshots.
        store.machine.file.mark_covered(Some(log_id(u64::MAX, u64::MAX)));
        Ok((dir, store.log, store.machine))
    }
}

#[test]
fn store_passes_the_openraft_storage_suite() {
    Suite::test_all(Builder).unwrap();
}

#[test]
fn state_machine_stops_at_a_transaction_of_a_later_release() {
    let name = "#catalog".into();
    let value = Some(r#"{"id":1,"level":99}"#.into());
    let report = shimai_cluster::state::history::Report::Attribute { node: "a".into(), name, value };
    let later = LogEntry { log_id: log_id(1, 1), payload: EntryPayload::Normal(Entry::Report(report).into()) };
    run(async {
        let (_dir, _log, mut machine) = Builder.build().await.unwrap();
        let error = machine.apply([later, entry(1, 2)]).await.unwrap_err();
        assert!(error.to_string().contains("needs catalog level 99"), "{error}");
        assert_eq!(machine.applied_state().await.unwrap().0, None);
    });
}

#[test]
fn state_machine_stops_with_an_error_at_an_entry_that_panics() {
    let membership_epoch = MembershipEpoch { number: u64::MAX, random: 1 };
    let entries = [
        (1, Entry::Found { name: "c".into(), membership_epoch }),
        (2, Entry::Rewrite { membership_epoch, dead: None }),
    ];
    run(async {
        let (_dir, _log, mut machine) = Builder.build().await.unwrap();
        let entries = entries
            .map(|(index, entry)| LogEntry { log_id: log_id(1, index), payload: EntryPayload::Normal(entry.into()) });
        let error = machine.apply(entries).await.unwrap_err();
        assert!(error.to_string().contains("overflow"), "{error}");
        assert_eq!(machine.applied_state().await.unwrap().0, None);
    });
}

/// The contents of a store, as Raft would read them.
#[derive(Clone, Debug, PartialEq)]
struct StoreContents {
    vote: Option<Vote<u64>>,
    committed: Option<LogId<u64>>,
    purged: Option<LogId<u64>>,
    entries: Vec<LogEntry>,
    epoch: MembershipEpoch,
}

fn read_store(dir: &Path) -> Result<StoreContents, StoreError> {
    let (_, log) = Journal::open(&dir.join("log"), Copies::Refused)?;
    let entries = log.entries.into_values().map(std::sync::Arc::unwrap_or_clone).collect();
    let vote = log.vote;
    let committed = log.committed;
    let purged = log.purged;
    let epoch = log.header.epoch;
    Ok(StoreContents { vote, committed, purged, entries, epoch })
}

fn run<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn log_id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

fn entry(term: u64, index: u64) -> LogEntry {
    let change = Entry::Leave { node: format!("node {index} of {term}") };
    LogEntry { log_id: log_id(term, index), payload: EntryPayload::Normal(change.into()) }
}

/// Builds a store with a few operations. Also returns the file's length and contents after each one.
fn history() -> (TempDir, PathBuf, Vec<(u64, StoreContents)>) {
    let dir = tempfile::tempdir().unwrap();
    Store::create(dir.path(), header(), Vec::new()).unwrap();
    let mut store = Store::open(dir.path(), "cluster").unwrap();
    store.machine.file.mark_covered(Some(log_id(1, 0)));
    let path = dir.path().join("log");
    let mut steps = Vec::new();
    let record_step = |steps: &mut Vec<(u64, StoreContents)>| {
        steps.push((fs::metadata(&path).unwrap().len(), read_store(dir.path()).unwrap()));
    };
    record_step(&mut steps);
    run(async {
        store.log.save_vote(&Vote::new(1, 1)).await.unwrap();
        record_step(&mut steps);
        store.log.blocking_append([entry(1, 0), entry(1, 1), entry(1, 2)]).await.unwrap();
        record_step(&mut steps);
        store.log.save_committed(Some(log_id(1, 1))).await.unwrap();
        record_step(&mut steps);
        store.log.truncate(log_id(1, 2)).await.unwrap();
        record_step(&mut steps);
        store.log.blocking_append([entry(2, 2)]).await.unwrap();
        record_step(&mut steps);
        store.log.purge(log_id(1, 0)).await.unwrap();
        record_step(&mut steps);
        assert_eq!(store.log.try_get_log_entries(..).await.unwrap(), [entry(1, 1), entry(2, 2)]);
    });
    store.log.close();
    drop(Store::rewrite(dir.path(), MembershipEpoch { number: 2, random: 5 }, None, store.machine.clone()).unwrap());
    record_step(&mut steps);
    (dir, path, steps)
}

#[test]
fn a_log_that_was_cut_anywhere_has_all_that_was_durable_before() {
    let (dir, path, steps) = history();
    let whole = fs::read(&path).unwrap();
    let begin = steps[0].0;
    for cut in (begin..=whole.len() as u64).rev() {
        // Overwrite the same file, because a copy would be refused.
        fs::write(&path, &whole[..usize::try_from(cut).unwrap()]).unwrap();
        let found = read_store(dir.path()).unwrap();
        let last = steps.iter().rposition(|(end, _)| *end <= cut).unwrap();
        // The padding at the end of a record may be missing.
        let is_next = steps.get(last + 1).is_some_and(|(end, next)| *end < cut + 16 && *next == found);
        assert!(found == steps[last].1 || is_next, "cut at {cut}: {found:?}");
        assert_eq!(read_store(dir.path()).unwrap(), found, "the truncated tail stays removed");
    }
    for cut in 0..usize::try_from(begin).unwrap() {
        fs::write(&path, &whole[..cut]).unwrap();
        match read_store(dir.path()) {
            Ok(found) => assert_eq!(found, steps[0].1, "cut at {cut}"),
            Err(error) => assert!(matches!(error, StoreError::Damaged { .. }), "cut at {cut}: {error}"),
        }
    }
}

#[test]
fn flipped_bit_in_the_log_is_never_applied() {
    let (dir, path, steps) = history();
    let whole = fs::read(&path).unwrap();
    let expected = &steps.last().unwrap().1;
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << (at % 8);
        fs::write(&path, &damaged).unwrap();
        match read_store(dir.path()) {
            Ok(found) => assert_eq!(found, *expected, "byte {at}"),
            Err(error) => assert!(matches!(error, StoreError::Damaged { .. }), "byte {at}: {error}"),
        }
    }
}

#[test]
fn store_refuses_another_cluster_a_second_daemon_and_a_copy() {
    let dir = tempfile::tempdir().unwrap();
    Store::create(dir.path(), header(), Vec::new()).unwrap();
    assert!(matches!(Store::open(dir.path(), "other"), Err(StoreError::Foreign { .. })));
    let store = Store::open(dir.path(), "cluster").unwrap();
    assert!(matches!(Store::open(dir.path(), "cluster"), Err(StoreError::InUse { .. })));
    store.log.close();
    let starts = Store::open(dir.path(), "cluster").unwrap().header.starts;
    assert_eq!(starts.iter().map(|start| start.counter).collect::<Vec<_>>(), [1, 2]);
    let copy = tempfile::tempdir().unwrap();
    fs::copy(dir.path().join("log"), copy.path().join("log")).unwrap();
    assert!(matches!(Store::open(copy.path(), "cluster"), Err(StoreError::Copied { .. })));
    assert!(matches!(Store::open(&copy.path().join("none"), "cluster"), Err(StoreError::Missing { .. })));
}

#[test]
fn restarted_leader_must_be_elected_again() {
    let dir = tempfile::tempdir().unwrap();
    Store::create(dir.path(), header(), Vec::new()).unwrap();
    for (vote, expected) in [
        (Vote::new_committed(3, 1), Vote::new(3, 1)),
        (Vote::new_committed(4, 2), Vote::new_committed(4, 2)),
        (Vote::new(5, 1), Vote::new(5, 1)),
    ] {
        let mut log = Store::open(dir.path(), "cluster").unwrap().log;
        run(log.save_vote(&vote)).unwrap();
        assert_eq!(run(log.read_vote()).unwrap(), Some(vote));
        log.close();
        let mut log = Store::open(dir.path(), "cluster").unwrap().log;
        assert_eq!(run(log.read_vote()).unwrap(), Some(expected));
        log.close();
    }
}

fn is_damaged(dir: &Path) -> bool {
    matches!(Store::header(dir), Err(StoreError::Damaged { .. }))
}

#[test]
fn log_that_lost_durable_records_is_refused_and_its_epoch_stays_known() {
    let (dir, path, steps) = history();
    let whole = fs::read(&path).unwrap();
    assert!(!is_damaged(dir.path()));
    assert_eq!(Store::epoch_of_lost_store(store_with_vote().path()), None, "an intact store is not lost");
    for cut in 0..whole.len() - 16 {
        fs::write(&path, &whole[..cut]).unwrap();
        assert!(is_damaged(dir.path()), "cut at {cut}");
    }
    let mut zeroed = whole.clone();
    zeroed[usize::try_from(steps[1].0).unwrap()..].fill(0);
    fs::write(&path, zeroed).unwrap();
    assert!(is_damaged(dir.path()));
    let epoch = Some(MembershipEpoch { number: 2, random: 5 });
    assert_eq!(Store::epoch_of_lost_store(dir.path()), epoch);
    fs::remove_file(&path).unwrap();
    assert_eq!(Store::epoch_of_lost_store(dir.path()), epoch);

    let copy = tempfile::tempdir().unwrap();
    fs::copy(dir.path().join("log-end"), copy.path().join("log-end")).unwrap();
    assert_eq!(Store::epoch_of_lost_store(copy.path()), None, "a copy of the mark may be old");
}

/// A closed store with one vote.
fn store_with_vote() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    Store::create(dir.path(), header(), Vec::new()).unwrap();
    run(Store::open(dir.path(), "cluster").unwrap().log.save_vote(&Vote::new(7, 2))).unwrap();
    dir
}

fn stored_vote(dir: &Path) -> Option<Vote<u64>> {
    run(Store::open(dir, "cluster").unwrap().log.read_vote()).unwrap()
}

fn append_bytes(path: &Path, bytes: &[u8]) {
    std::io::Write::write_all(&mut fs::File::options().append(true).open(path).unwrap(), bytes).unwrap();
}

#[test]
fn records_past_the_end_mark_are_kept_if_complete_and_dropped_if_torn() {
    let dir = store_with_vote();
    // As after a crash between the two writes, or after release 0.1.0 has used the store.
    let vote = record::encode(&serde_json::to_vec(&[LogChange::Vote(Vote::new(8, 2))]).unwrap());
    append_bytes(&dir.path().join("log"), &vote[..20]);
    assert_eq!(stored_vote(dir.path()), Some(Vote::new(7, 2)));
    append_bytes(&dir.path().join("log"), &vote);
    assert_eq!(stored_vote(dir.path()), Some(Vote::new(8, 2)));
}

#[test]
fn damaged_end_mark_is_replaced_unless_the_log_is_incomplete_too() {
    let dir = store_with_vote();
    let log = dir.path().join("log");
    let mark = dir.path().join("log-end");
    fs::remove_file(&mark).unwrap();
    assert_eq!(stored_vote(dir.path()), Some(Vote::new(7, 2)));
    fs::write(&mark, "x").unwrap();
    assert_eq!(stored_vote(dir.path()), Some(Vote::new(7, 2)));
    fs::write(&mark, "x").unwrap();
    append_bytes(&log, b"smRC");
    assert!(is_damaged(dir.path()) && is_damaged(dir.path()));
}

#[test]
fn open_log_has_space_reserved_past_its_end() {
    let dir = store_with_vote();
    let file = fs::metadata(dir.path().join("log")).unwrap();
    assert!(std::os::unix::fs::MetadataExt::blocks(&file) * 512 >= file.len() + (512 << 10), "{file:?}");
}

#[test]
fn open_store_is_rewritten_from_memory_after_its_files_are_removed_or_cut() {
    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;
    let faults: [fn(&Path); 4] = [
        |dir| fs::remove_dir_all(dir).unwrap(),
        |dir| fs::write(dir.join("log"), "smRC").unwrap(),
        |dir| fs::remove_file(dir.join("log-end")).unwrap(),
        |dir| fs::write(dir.join("snapshot"), "").unwrap(),
    ];
    for fault in faults {
        let dir = store_with_vote();
        let mut store = Store::open(dir.path(), "cluster").unwrap();
        run(async {
            store.log.blocking_append([entry(1, 0), entry(1, 1)]).await.unwrap();
            store.machine.apply([entry(1, 0)]).await.unwrap();
            store.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
            store.log.purge(log_id(1, 0)).await.unwrap();
            fault(dir.path());
            store.log.blocking_append([entry(1, 2)]).await.unwrap();
        });
        store.machine.repair().unwrap();
        assert!(matches!(Store::open(dir.path(), "cluster"), Err(StoreError::InUse { .. })));
        store.log.close();
        assert_eq!(stored_vote(dir.path()), Some(Vote::new(7, 2)));
        assert_eq!(read_store(dir.path()).unwrap().entries, [entry(1, 1), entry(1, 2)]);
    }
}

#[test]
fn store_that_was_moved_away_while_open_is_refused_when_it_returns() {
    let parent = tempfile::tempdir().unwrap();
    let [dir, old, new] = ["cluster", "old", "new"].map(|name| parent.path().join(name));
    fs::create_dir(&dir).unwrap();
    Store::create(&dir, header(), Vec::new()).unwrap();
    let mut log = Store::open(&dir, "cluster").unwrap().log;
    fs::rename(&dir, &old).unwrap();
    run(log.save_vote(&Vote::new(8, 2))).unwrap();
    log.close();
    assert_eq!(stored_vote(&dir), Some(Vote::new(8, 2)));

    fs::rename(&dir, &new).and_then(|()| fs::rename(&old, &dir)).unwrap();
    assert!(matches!(Store::open(&dir, "cluster"), Err(StoreError::Copied { .. })));
    assert_eq!(Store::epoch_of_lost_store(&dir), None, "the member may have taken part in a later epoch");
}

#[test]
fn stored_rule_that_nests_deeper_than_the_json_default_loads() {
    use shimai_cluster::configuration::Configuration;
    let rule = "( defined a or defined b and ".repeat(32) + "defined c" + &" )".repeat(32);
    let text = format!("resource create x Dummy\nconstraint location x rule score=1 {rule}");
    let configuration = shimai_cluster::commands::load(&Configuration::default(), &text).unwrap().configuration;
    let at = shimai_cluster::status::Timestamp(0);
    let by = String::new();
    let message = String::new();
    let revision = shimai_cluster::state::Revision { number: 0, at, by, sentence: message, configuration };
    let dir = tempfile::tempdir().unwrap();
    Store::create(dir.path(), header(), vec![Entry::Configure { from: 0, revision }]).unwrap();
    assert_eq!(read_store(dir.path()).unwrap().entries.len(), 2);
}
