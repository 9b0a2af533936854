//! Predicts the effect of a failure on quorum, replicated volumes and services.
//!
//! The real scheduler runs on a copy of the live state with the failure applied. Nothing is changed. `simulate`,
//! `quorum explain`, the health and the warnings before a command all use this prediction, so they agree.
//!
//! `manager` determines which members are currently reachable.

mod json;
mod partitions;
mod prediction;
mod risks;
mod volume;

use std::collections::BTreeSet;
use std::fmt::Write;

pub use self::json::{forecast_json, losses_json};
use self::prediction::{Prediction, Predictor};
pub use self::risks::{LossRisk, PlannedChange, explain_losses, loss_risks, stop_warnings};
use crate::grants::FailoverMethod;
use crate::grants::quorum::VoterSet;
use crate::state::{ClusterState, MemberKind};
use crate::status::Timestamp;
use crate::status::plan::Plan;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

/// The maximum number of actions that a forecast lists.
const ACTIONS_MAX: usize = 30;

/// The failures to simulate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimulatedFailures {
    /// Members that are lost.
    lost: BTreeSet<String>,
    /// Pairs of members that cannot reach each other, the smaller name first.
    cuts: BTreeSet<(String, String)>,
    /// Nodes whose disks of replicated volumes fail.
    bad_disks: BTreeSet<String>,
}

impl SimulatedFailures {
    /// Parses the failures from member names. Each cut has the form `NODE-NODE`.
    ///
    /// # Errors
    /// A name is unknown, or no failure is given.
    pub fn parse(state: &ClusterState, lost: &[String], cuts: &[String], bad_disks: &[String]) -> Result<Self, Error> {
        let members: Vec<&str> = state.members.keys().map(String::as_str).collect();
        let known = |name: &String| Object::Node.find(&state.members, name).map(|_| name.clone());
        let invalid = |message: String| Error::new(message).with_kind(ErrorKind::Invalid);
        let pair = |text: &String| {
            // Names may have hyphens, too.
            let both = |at: usize| {
                Some((
                    *members.iter().find(|it| ***it == text[..at])?,
                    *members.iter().find(|it| ***it == text[at + 1..])?,
                ))
            };
            let found = text.match_indices('-').find_map(|(at, _)| both(at)).filter(|(one, other)| one != other);
            found.map(|(one, other)| (one.min(other).to_owned(), one.max(other).to_owned())).ok_or_else(|| {
                let example = members.iter().take(2).copied().collect::<Vec<_>>().join("-");
                invalid(format!("{text:?} does not name two members, as in {example}"))
            })
        };
        if lost.is_empty() && cuts.is_empty() && bad_disks.is_empty() {
            return Err(invalid("name a failure to simulate: --fail NODE, --cut NODE-NODE or --disk-fail NODE".into()));
        }
        Ok(Self {
            lost: lost.iter().map(known).collect::<Result<_, _>>()?,
            cuts: cuts.iter().map(pair).collect::<Result<_, _>>()?,
            bad_disks: bad_disks.iter().map(known).collect::<Result<_, _>>()?,
        })
    }

    fn loss_of(node: &str) -> Self {
        Self { lost: [node.to_owned()].into(), ..Self::default() }
    }

    fn can_reach(&self, one: &str, other: &str) -> bool {
        !self.cuts.contains(&(one.min(other).to_owned(), one.max(other).to_owned()))
    }

    fn describe(&self) -> String {
        let lost = self.lost.iter().map(|node| format!("{node} is lost"));
        let cuts = self.cuts.iter().map(|(one, other)| format!("{one} and {other} cannot reach each other"));
        let disks = self.bad_disks.iter().map(|node| format!("the disks of {node} fail"));
        lost.chain(cuts).chain(disks).collect::<Vec<_>>().join(", and ")
    }
}

/// Describes in text what would happen to the members, volumes and services after the failures in `failures`.
#[must_use]
pub fn forecast(state: &ClusterState, voting: &VoterSet, failures: &SimulatedFailures, now: Timestamp) -> String {
    let predictor = Predictor::new(state, voting, now);
    let Prediction { partitions, plan, unfenceable, volumes } = predictor.predict(failures);
    let mut text = format!("If {}:\n\nMembers:", failures.describe());
    let left = voting.votes(|voter| partitions.is_quorate(&voter.name));
    let needed = voting.needed();
    let names = partitions.quorate.join(" and ");
    let _ = match partitions.failover_method {
        Some(FailoverMethod::Fencing) => write!(text, "\n  * {names} fences the other node and continues alone"),
        Some(FailoverMethod::Register) => {
            write!(text, "\n  * {names} claims the vote of the quorum disk and continues alone")
        }
        None if left == 0 => {
            write!(text, "\n  * NO partition has quorum, which needs {needed} votes: {}", voting.without_majority())
        }
        None => write!(text, "\n  * {names} have quorum, with {left} of {} votes", voting.all()),
    };
    for node in partitions.alive.iter().filter(|node| left > 0 && !partitions.is_quorate(node)) {
        let is_arbiter = state.members.get(node).is_some_and(|member| member.kind == MemberKind::Arbiter);
        let then =
            if is_arbiter { "its vote is missing" } else { "its writes block immediately, and it stops its services" };
        let _ = write!(text, "\n  * {node} is cut off from the majority: {then}");
    }
    for node in &unfenceable {
        let _ = write!(text, "\n  * {node} must be fenced first, but no device can fence it");
    }
    if !volumes.is_empty() {
        text.push_str("\n\nVolumes:");
    }
    for (resource, outcome) in &volumes {
        let _ = write!(text, "\n  * {resource}: {}", outcome.text);
    }
    if left > 0 {
        write_services(&predictor, &plan, &mut text);
    }
    text
}

/// Where the instances of a service are, before a plan or after it.
fn places(plan: &Plan, service: &str, is_after: bool) -> String {
    let placements = plan.placements.iter().filter(|placement| placement.service == service);
    let places = placements
        .map(|placement| if is_after { &placement.after } else { &placement.before })
        .filter(|it| !it.nodes.is_empty());
    let places: Vec<String> = places.map(ToString::to_string).collect();
    if places.is_empty() { "Stopped".into() } else { places.join(" and ") }
}

/// Appends the service moves and planned actions to `text`.
fn write_services(predictor: &Predictor<'_>, plan: &Plan, text: &mut String) {
    let current = &predictor.predict(&SimulatedFailures::default()).plan;
    text.push_str("\n\nServices:");
    let services: BTreeSet<&str> = plan.placements.iter().map(|placement| placement.service.as_str()).collect();
    let mut count = 0;
    let others = services.into_iter().filter(|it| !predictor.volumes.contains_key(*it));
    for service in others {
        let before = places(current, service, false);
        let after = places(plan, service, true);
        if before != after {
            count += 1;
            let placement =
                plan.placements.iter().find(|placement| placement.service == service && placement.reason.is_some());
            let why = placement
                .and_then(|placement| placement.reason.as_ref())
                .map(|reason| format!(": {reason}"))
                .unwrap_or_default();
            let _ = write!(text, "\n  * {service}: {before} -> {after}{why}");
        }
    }
    if count == 0 {
        text.push_str("\n  * no service moves");
    }
    if !plan.actions.is_empty() {
        text.push_str("\n\nIn this order:");
    }
    for action in plan.actions.iter().take(ACTIONS_MAX) {
        let _ = write!(text, "\n  {action}");
    }
    if let Some(left) = plan.actions.len().checked_sub(ACTIONS_MAX).filter(|left| *left > 0) {
        let _ = write!(text, "\n  and {left} more");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::commands;
    use crate::grants;
    use crate::scheduler::effective;
    use crate::state::history::Report;
    use crate::state::{Entry, Incarnation, LeaderId, Member, Revision};
    use crate::status::{self, code};

    const SERVICES: &str = "\
property set stonith-enabled=false
resource create data volume promotable
resource create vip IPaddr2 ip=192.0.2.9
constraint colocation add vip with Promoted data-clone
constraint order promote data-clone then start vip
";

    /// Two nodes and an arbiter. `a` serves the volume and has the address, and `b` is in sync.
    fn cluster() -> (ClusterState, VoterSet) {
        let mut state = ClusterState::default();
        let leader = LeaderId::default();
        let incarnation = Incarnation { counter: 1, random: 1 };
        let mut apply = |entry: Entry| state.apply(leader, &entry).expect("the entry is valid");
        for (number, node) in [(1, "a"), (2, "b"), (3, "c")] {
            let kind = if node == "c" { MemberKind::Arbiter } else { MemberKind::Node };
            let member = Member {
                number,
                kind,
                addresses: Vec::new(),
                fingerprint: String::new(),
                incarnation: Some(incarnation),
            };
            apply(Entry::Admit { node: node.into(), member });
            if node != "c" {
                apply(Entry::Report(Report::Joined { node: node.into(), daemon: Some(incarnation), at: None }));
            }
        }
        let grantee = grants::Grantee { node: "a".into(), incarnation };
        let found = BTreeMap::from([(0, 2)]);
        let generations = BTreeMap::from([(0, 4)]);
        let lost = BTreeSet::new();
        let version = 0;
        let expiry_checked_by = None;
        let force = grants::GrantEntry::Force { grantee, lost, version, found, generations, expiry_checked_by };
        apply(Entry::Grant { resource: "data".into(), entry: force });
        let claim = grants::HolderClaim { epoch: 1, incarnation, version: 1 };
        let replica = grants::Grantee { node: "b".into(), incarnation };
        apply(Entry::Grant { resource: "data".into(), entry: grants::GrantEntry::AddInSync { claim, replica } });
        let configuration =
            commands::load(&effective::written(&state), SERVICES).expect("the configuration is valid").configuration;
        let revision =
            Revision { number: 0, at: Timestamp(0), by: String::new(), sentence: String::new(), configuration };
        state.apply(leader, &Entry::Configure { from: 0, revision }).expect("it fits");
        let done = [("a", "data", "start"), ("a", "data", "promote"), ("b", "data", "start"), ("a", "vip", "start")];
        for (call, (node, service, operation)) in done.into_iter().enumerate() {
            let record = status::OperationRecord {
                call: call as i64,
                operation: operation.into(),
                interval: std::time::Duration::ZERO,
                is_answered: true,
                code: code::OK,
                expected: code::OK,
                at: None,
                told: None,
                peer: None,
            };
            let node = node.into();
            let service = service.into();
            let reason = String::new();
            let took = std::time::Duration::ZERO;
            let report =
                Report::Operation { node, service, incarnation, joins: None, ticket: None, record, reason, took };
            state.apply(leader, &Entry::Report(report)).expect("the entry is valid");
        }
        let voting = VoterSet::of(
            &state,
            &state.members.keys().map(|name| (name.clone(), (1, true))).collect(),
            Default::default(),
        );
        (state, voting)
    }

    /// Asserts that the forecast for these failures contains each `expected` text.
    fn check(lost: &str, cuts: &str, bad_disks: &str, expected: &[&str]) {
        let (state, voting) = cluster();
        let split = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let failures =
            SimulatedFailures::parse(&state, &split(lost), &split(cuts), &split(bad_disks)).expect("known names");
        let output = forecast(&state, &voting, &failures, Timestamp(100));
        for line in expected {
            assert!(output.contains(line), "{line:?} is missing:\n{output}");
        }
    }

    #[test]
    fn volumes_and_services_go_where_the_data_and_the_votes_are() {
        let promotes =
            "data: b takes over with every acknowledged write; there is no second copy until the failure is repaired";
        check(
            "a",
            "",
            "",
            &["If a is lost:", "b and c have quorum, with 2 of 3 votes", promotes, "vip: Started on a -> Started on b"],
        );
        check("b", "", "", &["data: a continues to serve it; there is no second copy", "a and c have quorum"]);
        check("c", "", "", &["a and b have quorum", "data: a continues to serve it; b follows", "no service moves"]);
        check("a c", "", "", &["NO partition has quorum", "data: writes block until quorum is restored"]);
        check(
            "",
            "a-b a-c",
            "",
            &["b and c have quorum", "a is cut off from the majority: its writes block immediately", promotes],
        );
        check("", "", "a", &["data: b takes over with every acknowledged write", "promote data on b"]);
        check("b", "", "a", &["no node can serve it: only a and b has all acknowledged writes"]);
    }

    #[test]
    fn simulated_failure_must_name_existing_members() {
        let (state, _) = cluster();
        let parse = |lost: &[&str], cuts: &[&str]| {
            let owned = |split: &[&str]| split.iter().map(|argument| (*argument).to_owned()).collect::<Vec<_>>();
            SimulatedFailures::parse(&state, &owned(lost), &owned(cuts), &[]).unwrap_err().message
        };
        assert_eq!(parse(&["d"], &[]), "there is no node \"d\"");
        assert_eq!(parse(&[], &["a-d"]), "\"a-d\" does not name two members, as in a-b");
        assert!(parse(&[], &[]).starts_with("name a failure to simulate"));
    }
}
