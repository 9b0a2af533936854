//! Counts the work that the log entries of one volume cause in a small and in a full cluster.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::scale::with_volumes;
use super::*;
use crate::state::changes::ChangeCursor;
use crate::state::writer::StateWriter;

/// The entries that create a volume in `cluster`, each followed by a repetition that is refused, and by a report.
fn creation(cluster: &mut Cluster, name: &str) -> Vec<Entry> {
    let (request, origin) =
        (NewVolume { nodes: vec!["a".into(), "b".into()], ..request(name) }, Origin::Blank { size: MIB });
    let mut entries = Vec::new();
    for builder in [None, Some("a"), Some("b")] {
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
    entries
}

#[test]
fn published_states_are_exact_and_are_not_copied_while_readers_lag() {
    let mut cluster = with_volumes(2).at_safety_level();
    let (mut expected, mut published) = (cluster.state.clone(), Arc::new(cluster.state.clone()));
    let (mut writer, mut held) = (StateWriter::default(), VecDeque::new());
    let mut cursors = [ChangeCursor::default(), ChangeCursor::default()];
    let (_held_for_ever, mut copies, mut catalogs) = (Arc::clone(&published), 0, BTreeSet::new());
    for (index, entry) in (0..30).flat_map(|number| creation(&mut cluster, &format!("new{number}"))).enumerate() {
        held.push_front(Arc::clone(&published));
        held.truncate(if index % 100 < 20 { 3 } else { 0 });
        let mut state = writer.begin(published);
        // A clone does not keep the capacity.
        copies += usize::from(state.name.capacity() == 0);
        state.name.reserve(1);
        let by = LeaderId::default();
        assert_eq!(writer.apply(&mut state, by, &entry).unwrap(), expected.apply(by, &entry));
        assert!(state == expected, "after entry {index}");
        assert_eq!(cursors[0].advance(&state), cursors[1].advance(&expected));
        catalogs.insert(std::ptr::from_ref(state.catalog()));
        published = Arc::new(state);
    }
    assert_eq!((copies, catalogs.len()), (4, 4), "270 entries need one state more than the readers hold");
}
