//! Counts the work that the log entries of one volume cause in a small and in a full cluster.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::scale::with_volumes;
use super::*;
use crate::reconciler::{Duty, Outcome, Reconciler};
use crate::state::changes::ChangeCursor;
use crate::state::writer::StateWriter;
use shimai_model::time::Instant;

/// The entries that create a volume in `cluster`, each followed by a repetition that is refused, and by a report.
fn creation(cluster: &mut Cluster, name: &str) -> Vec<Entry> {
    let request = NewVolume { nodes: vec!["a".into(), "b".into()], ..request(name) };
    let origin = Origin::Blank { size: MIB };
    let mut entries = Vec::new();
    for builder in [None, Some("a"), Some("b"), Some("a"), Some("b")] {
        let proposal = cluster.propose(|edit, offers| {
            let Some(node) = builder else {
                let volume = check_new_volume(edit, &request, origin)?;
                return plan_create(edit, &request, origin, volume, offers).map(drop);
            };
            let step = due_steps(edit.state, node, name).remove(0);
            record_step(edit, node, name, &step, &success(edit.state, name, &step));
            Ok(())
        });
        let entry = proposal.unwrap().1.unwrap();
        assert!(cluster.apply(&entry));
        let report = Report::Attribute { node: "a".into(), name: name.into(), value: builder.map(str::to_owned) };
        entries.extend([entry.clone(), entry, Entry::Report(report)]);
    }
    assert!(cluster.volume(name).operation.is_none());
    entries
}

#[test]
fn published_states_are_exact_and_are_not_copied_while_readers_lag() {
    let mut cluster = with_volumes(2);
    let mut expected = cluster.state.clone();
    let mut published = Arc::new(cluster.state.clone());
    let mut writer = StateWriter::default();
    let mut held = VecDeque::new();
    let mut cursors = [ChangeCursor::default(), ChangeCursor::default()];
    let _held_for_ever = Arc::clone(&published);
    let mut copies = 0;
    let mut catalogs = BTreeSet::new();
    for (index, entry) in (0..18).flat_map(|number| creation(&mut cluster, &format!("new{number}"))).enumerate() {
        held.push_front(Arc::clone(&published));
        held.truncate(if index % 100 < 20 { 3 } else { 0 });
        let mut state = writer.begin(published);
        // A clone does not keep the capacity.
        copies += usize::from(state.name.capacity() == 0);
        state.name.reserve(1);
        let by = LeaderId::default();
        assert_eq!(writer.apply(&mut state, by, &entry), expected.apply(by, &entry));
        assert!(state == expected, "after entry {index}");
        assert_eq!(cursors[0].advance(&state), cursors[1].advance(&expected));
        catalogs.insert(std::ptr::from_ref(&*state.catalog));
        published = Arc::new(state);
    }
    assert_eq!((copies, catalogs.len()), (4, 4), "270 entries need one state more than the readers hold");
}

/// The reconciler of node `a`, after its first pass.
fn settled_reconciler(state: &ClusterState) -> Reconciler {
    let mut reconciler = Reconciler::new("a".into(), state.start_of("a").unwrap());
    run_duties(&mut reconciler, state, true);
    reconciler.reads = 0;
    reconciler
}

fn run_duties(reconciler: &mut Reconciler, state: &ClusterState, has_quorum: bool) -> Vec<Duty> {
    reconciler.observe(state, has_quorum);
    let mut duties = Vec::new();
    while let Some((name, duty)) = reconciler.start_next(Instant::default()) {
        let waits = duty == Duty::Steps && !due_steps(state, "a", &name).is_empty();
        reconciler.finish(Instant::default(), &name, duty, if waits { Outcome::Waiting } else { Outcome::Done });
        duties.push(duty);
    }
    duties
}

#[test]
fn create_costs_the_reconciler_the_same_among_ten_and_a_thousand_volumes() {
    for count in [10, VOLUMES_MAX - 1] {
        let mut cluster = with_volumes(count);
        let mut reconciler = settled_reconciler(&cluster.state);
        let mut runs = 0;
        for entry in creation(&mut cluster.clone(), "new") {
            cluster.apply(&entry);
            runs += run_duties(&mut reconciler, &cluster.state, true).len();
        }
        assert_eq!((reconciler.reads, runs), (5, 11));
        assert!(reconciler.audit(&cluster.state).is_empty() && reconciler.next_deadline().is_none());
    }
}

#[test]
fn audit_wakes_a_volume_that_has_changed_without_a_key_and_its_steps_wait_for_quorum() {
    let mut state = with_volumes(3).state;
    let mut reconciler = settled_reconciler(&state);
    state.catalog_mut().volumes.remove("data");
    assert_eq!(run_duties(&mut reconciler, &state, true), []);
    assert_eq!(reconciler.audit(&state), ["data"]);
    assert_eq!(run_duties(&mut reconciler, &state, false), [Duty::ClientRules, Duty::Descriptions]);
    assert_eq!(reconciler.next_deadline(), None);
    assert_eq!(run_duties(&mut reconciler, &state, true), [Duty::Steps]);
    assert!(reconciler.audit(&state).is_empty());
}

#[test]
fn client_rules_follow_a_mount_of_a_resource_outside_the_catalog() {
    let mut cluster = with_volumes(3);
    let mut reconciler = settled_reconciler(&cluster.state);
    for commands in [
        "resource create r0 volume promotable\nresource create fs mount volume=r0 directory=/srv/r0 fstype=ext4",
        "resource disable fs",
    ] {
        cluster.configure(commands);
        assert_eq!(run_duties(&mut reconciler, &cluster.state, true), [Duty::ClientRules]);
    }
}
