//! A cluster state for unit tests: nodes `a` and `b`, and the volume `data`, which `a` serves.

mod copies;

use std::sync::Arc;
use std::time::Duration;

use crate::commands;
use crate::configuration::Configuration;
use crate::grants::quorum::VoterSet;
use crate::grants::{Grantee, Record as GrantRecord};
use crate::report::overview::Overview;
use crate::scheduler::{effective, schedule};
use crate::state::changes::ChangedKey;
use crate::state::grants::GrantLedger;
use crate::state::history::Report;
use crate::state::{ClusterState, Entry, Incarnation, LeaderId, Member, MemberKind, Revision};
use crate::status::plan::Plan;
use crate::status::{OperationRecord, Timestamp};

pub(crate) const INCARNATION: Incarnation = Incarnation { counter: 1, random: 1 };

#[derive(Clone)]
pub(crate) struct Sample {
    pub(crate) state: ClusterState,
    calls: i64,
}

impl Sample {
    /// `commands` are applied after the volume was created.
    pub(crate) fn new(commands: &str) -> Self {
        let mut sample = Self { state: ClusterState::default(), calls: 0 };
        for (number, node) in [(1, "a"), (2, "b")] {
            let kind = MemberKind::Node;
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member = Member { number, kind, addresses, fingerprint, incarnation: Some(INCARNATION) };
            sample.state.members.insert(node.into(), member);
            sample.report(Report::Joined { node: node.into(), daemon: Some(INCARNATION), at: None });
        }
        let text = format!("property set stonith-enabled=false\nresource create data volume promotable\n{commands}");
        sample.configure(commands::load(&effective::written(&sample.state), &text).unwrap().configuration);
        sample.grant(Some("a"), &["a", "b"]);
        for (node, operation) in [("a", "start"), ("b", "start"), ("a", "promote")] {
            sample.result("data", node, operation, 0);
        }
        sample
    }

    pub(crate) fn configure(&mut self, configuration: Configuration) {
        let by = String::new();
        let description = String::new();
        self.state.revisions =
            vec![Arc::new(Revision { number: 1, at: Timestamp(0), by, sentence: description, configuration })];
    }

    pub(crate) fn grant(&mut self, holder: Option<&str>, in_sync: &[&str]) {
        let record = GrantRecord {
            holder: holder.map(|node| Grantee { node: node.into(), incarnation: INCARNATION }),
            counted: in_sync.iter().map(|node| ((*node).to_owned(), INCARNATION)).collect(),
            ..GrantRecord::default()
        };
        self.state.grants = GrantLedger::with_record("data", record);
        self.state.changes.record(ChangedKey::Everything);
    }

    pub(crate) fn report(&mut self, report: Report) {
        self.state.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
    }

    /// Records the result of an operation that should have returned 0, and returns its report.
    pub(crate) fn result(&mut self, service: &str, node: &str, operation: &str, code: u8) -> Report {
        self.timed_result(service, node, (operation, Duration::ZERO), code, None)
    }

    /// As `result`, for an operation with its interval, at a time.
    pub(crate) fn timed_result(
        &mut self,
        service: &str,
        node: &str,
        (operation, interval): (&str, Duration),
        code: u8,
        at: Option<Timestamp>,
    ) -> Report {
        self.calls += 1;
        let record = OperationRecord {
            call: self.calls,
            operation: operation.into(),
            interval,
            is_answered: true,
            code,
            expected: 0,
            at,
            told: None,
            peer: None,
        };
        let node = node.into();
        let service = service.into();
        let reason = String::new();
        let took = Duration::ZERO;
        let report = Report::Operation {
            node,
            service,
            incarnation: INCARNATION,
            joins: None,
            ticket: None,
            record,
            reason,
            took,
        };
        self.report(report.clone());
        report
    }

    /// Adds the arbiter `z`, and returns the voters: all members, with one vote each.
    pub(crate) fn add_arbiter(&mut self) -> VoterSet {
        let arbiter = Member { number: 99, kind: MemberKind::Arbiter, ..self.state.members["a"].clone() };
        self.state.members.insert("z".into(), arbiter);
        let voters = self.state.members.keys().map(|name| (name.clone(), (1, true))).collect();
        VoterSet::of(&self.state, &voters, Default::default())
    }

    pub(crate) fn plan(&self) -> Plan {
        schedule(&effective::configuration(&self.state), &effective::status(&self.state, true), Timestamp(0))
    }

    pub(crate) fn overview(&self) -> Overview {
        let mut overview =
            Overview { seen_by: "a".into(), has_quorum: true, survives_any_loss: true, ..Overview::default() };
        overview.describe(&self.state, &self.plan());
        overview
    }
}
