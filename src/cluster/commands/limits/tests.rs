//! Each limit at its boundary, and the trimming of the history.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::configuration::OrderConstraint;
use crate::state::stored::StoredEntry;
use crate::state::{Entry, Revision};
use crate::status::{NodeStatus, OperationRecord, Timestamp};

fn load(text: &str) -> Configuration {
    commands::load(&Configuration::default(), text).unwrap().configuration
}

fn with_orders(count: usize) -> Configuration {
    let orders = (0..count).map(|number| OrderConstraint::new(format!("o{number}"), "a", "b")).collect();
    Configuration { orders, ..load("resource create a Dummy\nresource create b Dummy") }
}

fn with_rule(rule: &str) -> Configuration {
    load(&format!("resource create a Dummy\nconstraint location a rule score=1 {rule}"))
}

fn revision(number: u64, configuration: Configuration) -> Revision {
    Revision { number, at: Timestamp(0), by: String::new(), sentence: String::new(), configuration }
}

#[test]
fn limit_admits_small_changes_in_its_margin_and_any_change_that_does_not_grow() {
    let check = |before, after| check_change(Some(&with_orders(before)), &with_orders(after));
    assert_eq!(check(0, 5000), Ok(()));
    assert_eq!(check(0, 5001), Err(LimitExceeded::Constraints(5001)));
    assert_eq!(check(5000, 5001), Ok(()));
    assert_eq!(check(5250, 5251), Err(LimitExceeded::Constraints(5251)));
    assert_eq!(check(7000, 6999), Ok(()));
}

#[test]
fn long_values_many_conditions_and_large_templates_are_refused() {
    let check = |configuration: Configuration| check_change(None, &configuration).unwrap_err();
    let with_value = |bytes: usize| load(&format!("resource create a Dummy state={}", "x".repeat(bytes)));
    assert!(matches!(check(with_value(950 << 10)), LimitExceeded::Text(_)));
    assert!(matches!(check(with_value(5 << 20)), LimitExceeded::Stored(_)));
    assert_eq!(
        check(with_rule(&format!("defined a{}", " or defined b".repeat(10_000)))),
        LimitExceeded::Conditions(10_001)
    );

    let mut templated = with_value(100 << 10);
    let ServiceKind::Primitive(primitive) = &mut templated.services[0].kind else { panic!("expected a primitive") };
    let id = "large".to_owned();
    let meta = Default::default();
    templated.templates.push(crate::configuration::template::Template { id, meta, primitive: primitive.clone() });
    primitive.parameters.clear();
    primitive.template = Some("large".into());
    templated.services = vec![templated.services[0].clone(); 100];
    assert!(matches!(check(templated), LimitExceeded::Expanded(_)));
}

#[test]
fn every_accepted_rule_can_be_decoded_with_the_default_nesting_limit() {
    let mut accepted = 0;
    for levels in 1..=32 {
        let configuration =
            with_rule(&("( defined a or defined b and ".repeat(levels) + "defined c" + &" )".repeat(levels)));
        if check_change(None, &configuration).is_ok() {
            accepted += 1;
            // The log and Raft's messages wrap an entry in fewer than eight levels.
            let entry = Entry::Configure { from: 0, revision: revision(0, configuration) };
            let entry = serde_json::to_string(&StoredEntry::from(entry));
            let wrapped = format!("[[[[[[[[{}]]]]]]]]", entry.unwrap());
            assert!(serde_json::from_str::<serde_json::Value>(&wrapped).is_ok(), "{levels}");
        }
    }
    assert_eq!(accepted, 23);
}

#[test]
fn history_keeps_what_fits_and_the_definition_of_a_deleted_resource_that_still_runs() {
    let mut state = ClusterState::default();
    for number in 1..=10 {
        let text = if number <= 2 { "resource create old Dummy" } else { "resource create new Dummy" };
        state.revisions.push(Arc::new(revision(number, load(text))));
    }
    let kept = |state: &ClusterState, size: usize| -> Vec<u64> {
        let surplus = surplus_revisions(state, &mut (1..=10).map(|number| (number, size)).collect());
        (1..=10).filter(|number| !surplus.contains(number)).collect()
    };
    assert_eq!(kept(&state, 1000).len(), 10);
    assert_eq!(kept(&state, 2 << 20), [7, 8, 9, 10]);
    assert_eq!(kept(&state, 20 << 20), [9, 10]);

    let operation = "start".to_owned();
    let interval = Duration::ZERO;
    let at = None;
    let digests = None;
    let peer = None;
    let started = OperationRecord {
        call: 1,
        operation,
        interval,
        is_answered: true,
        code: 0,
        expected: 0,
        at,
        told: digests,
        peer,
    };
    let history = BTreeMap::from([("old".to_owned(), vec![started])]);
    state.status.nodes.insert("a".into(), NodeStatus { history, ..NodeStatus::default() });
    assert_eq!(kept(&state, 2 << 20), [2, 7, 8, 9, 10]);
}

#[test]
fn long_command_is_cut_at_a_character_boundary() {
    assert_eq!(truncate_command("node standby a".into()), "node standby a");
    assert_eq!(truncate_command("\u{3042}".repeat(2000)), "\u{3042}".repeat(1365) + "...");
}

#[test]
fn file_with_too_many_constraints_is_refused_at_the_first_surplus_line() {
    let text: String = (1..=1000).map(|score| format!("constraint colocation add a with b {score}\n")).collect();
    let error = commands::load(&with_orders(4999), &text).unwrap_err();
    assert!(error.line == 2 && error.to_string().contains("5000"), "{error}");
}
