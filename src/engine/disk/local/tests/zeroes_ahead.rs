//! The invariants of `zero_ahead`.

use shimai_replica::store::StoreUse;

use super::*;

/// A block in the first range that is zeroed ahead of a log that starts at block 0.
const AHEAD: u64 = 40;

fn preallocated() -> Fixture {
    let mut fixture = Fixture::new(true);
    let disk = fixture.disks.disks[0].as_mut().unwrap();
    assert!(!disk.zeroes_ahead, "a sparse file gets no zeroes");
    nix::fcntl::posix_fallocate(disk.data.descriptor(), 0, DISK_BYTES.cast_signed()).unwrap();
    disk.zeroes_ahead = true;
    fixture
}

/// Commits twelve blocks. Returns the completions of the zeroes without delivering them, as if they hung.
fn grow_log(fixture: &mut Fixture) -> Vec<(u64, Completion)> {
    let mut zeroes = Vec::new();
    for block in 0..12 {
        fixture.submit(block, write(block, false, true));
        let mut steps = fixture.reap();
        zeroes.extend(steps.extract_if(.., |(number, _)| zero_ahead::volume_of(*number).is_some()));
        fixture.deliver(steps);
        assert_eq!(fixture.succeeded(), [block].into(), "a commit takes one step");
    }
    zeroes
}

fn metadata_write(block: u64, preflush: bool) -> DiskOperation {
    DiskOperation::Write {
        area: Area::Metadata,
        offset: block * 4096,
        payload: vec![1; 4096].into(),
        preflush,
        fua: false,
    }
}

fn changes_of_the_range() -> [DiskOperation; 3] {
    let trim = DiskOperation::Zero { area: Area::Data, offset: 20 * 4096, bytes: 200 * 4096, unmap: true, fua: false };
    [write(AHEAD, false, false), metadata_write(AHEAD, false), trim]
}

#[test]
fn changes_of_the_range_and_superblock_writes_wait_for_the_zeroes() {
    for operation in changes_of_the_range().into_iter().chain([metadata_write(255, true)]) {
        let mut fixture = preallocated();
        let zeroes = grow_log(&mut fixture);
        fixture.submit(100, operation);
        assert!(fixture.ring.is_empty());
        assert_eq!(fixture.disks.tickets_in_flight(0), [Ticket(100)].into());
        fixture.deliver(zeroes);
        assert_eq!(fixture.finish(), [100].into());
    }
}

#[test]
fn reads_flushes_and_other_writes_do_not_wait_for_the_zeroes() {
    let mut fixture = preallocated();
    assert_eq!(grow_log(&mut fixture).len(), 1);
    fixture.read(AHEAD * 8);
    for (ticket, operation) in (100..).zip([FLUSH, write(200, false, false), metadata_write(255, false)]) {
        fixture.submit(ticket, operation);
    }
    assert_eq!(fixture.ring.len(), 4);
}

#[test]
fn range_with_a_change_in_flight_is_not_zeroed() {
    for operation in changes_of_the_range() {
        let mut fixture = preallocated();
        fixture.submit(100, operation);
        let _undelivered = fixture.reap();
        let is_beyond = |(_, step): &(u64, Completion)| matches!(step.operation, Operation::WriteZeroes { offset, .. } if offset > AHEAD * 4096);
        assert!(grow_log(&mut fixture).iter().all(is_beyond));
    }
}

#[test]
fn failed_zeroes_fail_nothing_else() {
    let mut fixture = preallocated();
    let mut zeroes = grow_log(&mut fixture);
    fixture.submit(100, write(AHEAD, false, true));
    zeroes[0].1.result = Err(RingError::System { operation: "it", source: nix::errno::Errno::ENOSPC.into() });
    fixture.deliver(zeroes);
    assert_eq!(fixture.finish(), [100].into());
    assert!(fixture.disks.take_errors().is_empty() && !fixture.disks.take_lack_of_space(0));
}

#[test]
fn zeroes_in_flight_keep_a_released_disk_locked() {
    let mut fixture = preallocated();
    let zeroes = grow_log(&mut fixture);
    fixture.disks.release_all(&mut fixture.ring);
    let paths = BackingPaths { data: fixture.directory.path().join("disk"), metadata: None, slot: None };
    OpenStores::open(&paths, true, Duration::ZERO).unwrap_err();
    fixture.deliver(zeroes);
    OpenStores::open(&paths, true, Duration::from_secs(60)).unwrap();
}

#[test]
fn zeroes_never_reach_the_end_of_the_store() {
    let mut fixture = preallocated();
    let disk = fixture.disks.disks[0].as_mut().unwrap();
    let mut watch = StoreWatch::start(disk, |_| true).unwrap();
    watch.set_use(StoreUse { data_bytes: AHEAD * 4096, metadata_bytes: 0, superblock: 0 });
    disk.watch = Some(watch);
    assert!(grow_log(&mut fixture).is_empty());
}
