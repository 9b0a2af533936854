//! A crash at any write while a member stores a snapshot from the leader.

use std::io::Cursor;
use std::time::Duration;

use openraft::{SnapshotMeta, StorageHelper};
use shimai_cluster::state::ClusterState;

use super::*;

/// The last entry of the received snapshot. The member's own log ends before it, in a later term.
fn received() -> LogId<u64> {
    log_id(2, 9)
}

/// The last entry of the member's own log.
fn own_last() -> LogId<u64> {
    log_id(3, 1)
}

async fn store_that_is_behind() -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    Store::create(dir.path(), header(), Vec::new()).unwrap();
    let mut store = Store::open(dir.path(), "cluster").unwrap();
    store.log.blocking_append([entry(1, 0), entry(3, 1)]).await.unwrap();
    (dir, store)
}

async fn install(machine: &mut StateMachine, data: Vec<u8>) -> bool {
    let meta = SnapshotMeta { last_log_id: Some(received()), ..SnapshotMeta::default() };
    machine.install_snapshot(&meta, Box::new(Cursor::new(data))).await.is_ok()
}

fn encoded_state() -> Vec<u8> {
    serde_json::to_vec(&ClusterState::default()).unwrap()
}

/// Opens the store as a starting daemon does, and returns the last entry that Raft finds.
async fn last_after_restart(dir: &Path) -> LogId<u64> {
    let Store { mut log, mut machine, .. } = Store::open(dir, "cluster").unwrap();
    StorageHelper::new(&mut log, &mut machine).get_initial_state().await.unwrap();
    log.last().unwrap()
}

#[test]
fn log_is_purged_only_after_the_snapshot_is_saved() {
    run(async {
        let (dir, Store { mut log, mut machine, .. }) = store_that_is_behind().await;
        let mut purge = std::pin::pin!(log.purge(received()));
        assert!(tokio::time::timeout(Duration::from_millis(50), &mut purge).await.is_err());
        assert_eq!(read_store(dir.path()).unwrap().purged, None);

        assert!(install(&mut machine, encoded_state()).await);
        purge.await.unwrap();
        assert_eq!(read_store(dir.path()).unwrap().purged, Some(received()));
    });
}

#[test]
fn snapshot_that_cannot_be_saved_fails_the_purge_and_keeps_the_log() {
    run(async {
        let (dir, Store { mut log, mut machine, .. }) = store_that_is_behind().await;
        fs::create_dir(dir.path().join("snapshot.new")).unwrap();
        let (purged, is_installed) = tokio::join!(log.purge(received()), install(&mut machine, encoded_state()));
        assert!(purged.is_err() && !is_installed);
        drop((log, machine));
        assert_eq!(last_after_restart(dir.path()).await, own_last());
    });
}

#[test]
fn store_opens_after_a_cut_at_every_write() {
    run(async {
        let (dir, Store { mut log, mut machine, .. }) = store_that_is_behind().await;
        let path = |name: &str| dir.path().join(name);
        let read = |name: &str| fs::read(path(name)).unwrap();
        let old_length = read("log").len();
        let old_mark = read("log-end");
        let (purged, is_installed) = tokio::join!(log.purge(received()), install(&mut machine, encoded_state()));
        assert!(purged.is_ok() && is_installed);
        drop((log, machine));
        let [new_log, new_mark, snapshot] = ["log", "log-end", "snapshot"].map(read);
        let leave = |log_length: usize, mark: &[u8]| {
            fs::write(path("log"), &new_log[..log_length]).unwrap();
            fs::write(path("log-end"), mark).unwrap();
        };

        fs::remove_file(path("snapshot")).unwrap();
        for length in [0, snapshot.len() / 2, snapshot.len()] {
            leave(old_length, &old_mark);
            fs::write(path("snapshot.new"), &snapshot[..length]).unwrap();
            assert_eq!(last_after_restart(dir.path()).await, own_last(), "{length} bytes of the snapshot");
        }
        fs::rename(path("snapshot.new"), path("snapshot")).unwrap();
        for length in (old_length..=new_log.len()).step_by(8) {
            leave(length, &old_mark);
            assert_eq!(last_after_restart(dir.path()).await, received(), "{length} bytes of the log");
        }
        leave(new_log.len(), &new_mark);
        assert_eq!(last_after_restart(dir.path()).await, received());
    });
}

#[test]
fn rebuild_after_a_cut_before_the_purge_continues_after_the_snapshot() {
    run(async {
        let (dir, mut store) = store_that_is_behind().await;
        assert!(install(&mut store.machine, encoded_state()).await);
        drop(store);
        let epoch = MembershipEpoch { number: 2, random: 8 };
        StoppedStore::open(dir.path()).unwrap().commit_alone(epoch, Vec::new()).unwrap();
        let contents = read_store(dir.path()).unwrap();
        assert_eq!(contents.purged, Some(received()));
        assert_eq!(Vec::from_iter(contents.entries.iter().map(|entry| entry.log_id.index)), [10]);
    });
}
