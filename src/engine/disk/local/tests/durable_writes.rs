//! A durable write makes its own bytes durable, and no others.

use super::*;

/// Submits the operations together, and returns the names of all steps that they take.
fn steps_of(fixture: &mut Fixture, operations: impl IntoIterator<Item = DiskOperation>) -> Vec<&'static str> {
    (0..).zip(operations).for_each(|(ticket, operation)| fixture.submit(ticket, operation));
    let mut names = Vec::new();
    while !fixture.disks.is_idle() {
        let steps = fixture.reap();
        names.extend(steps.iter().map(|(_, step)| step.operation.name()));
        fixture.deliver(steps);
    }
    names
}

#[test]
fn flush_syncs_only_if_a_write_without_fua_has_completed() {
    for direct in [false, true] {
        let fixture = &mut Fixture::new(direct);
        steps_of(fixture, [FLUSH]);
        assert_eq!(steps_of(fixture, [write(0, true, true), FLUSH]), ["durable write"]);
        assert!(steps_of(fixture, [FLUSH]).is_empty());
        steps_of(fixture, [write(1, false, false)]);
        assert_eq!(steps_of(fixture, [write(0, false, true), FLUSH]), ["durable write", "sync"]);
    }
}

#[test]
fn flush_after_a_failed_durable_write_syncs() {
    let fixture = &mut Fixture::new(true);
    steps_of(fixture, [FLUSH]);
    fixture.submit(0, write(0, false, true));
    fixture.fail_first(RingError::NotDurable(std::io::ErrorKind::StorageFull.into()));
    fixture.disks.on_failure_reported(Ticket(0));
    assert_eq!(steps_of(fixture, [FLUSH]), ["sync"]);
}

#[test]
fn fua_write_with_a_partial_block_ends_with_a_sync() {
    let fixture = &mut Fixture::new(true);
    let has_blocks = fixture.disks.data(0).unwrap().offset_alignment() > 1;
    let payload = vec![1; 4096 + 256].into();
    let write = DiskOperation::Write { area: Area::Data, offset: 0, payload, preflush: false, fua: true };
    let expected: &[_] = if has_blocks { &["read", "write", "write", "sync"] } else { &["durable write"] };
    assert_eq!(steps_of(fixture, [write]), expected);
}

#[test]
fn flush_of_a_probe_syncs_after_its_durable_metadata_write() {
    let fixture = &mut Fixture::new(true);
    steps_of(fixture, [FLUSH]);
    let payload = vec![1; 4096].into();
    steps_of(fixture, [DiskOperation::Write { area: Area::Metadata, offset: 0, payload, preflush: false, fua: true }]);
    assert_eq!(steps_of(fixture, [FLUSH]), ["sync"]);
}
