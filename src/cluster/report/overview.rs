//! One member's view of the cluster as plain values: JSON for programs, and the text sections that `status_text` does
//! not cover.
//!
//! `manager` collects the data, and `status_text` formats services and nodes.

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use crate::configuration::Configuration;
use crate::controller::LeaderActivity;
use crate::scheduler::effective;
use crate::scheduler::past_failures::past_failures;
use crate::state::ClusterState;
use crate::status::NodeState;
use crate::status::plan::{Assignment, Placement, Plan};
use crate::status::{Status, Timestamp};

/// The status of the cluster as one member sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// The cluster's name.
    pub cluster: String,
    /// The member whose view this is.
    pub seen_by: String,
    /// The current leader, if one is known.
    pub leader: Option<String>,
    /// Whether this partition has quorum.
    pub has_quorum: bool,
    /// Whether the cluster would continue without an operator after the loss of any one member.
    pub survives_any_loss: bool,
    /// The current configuration revision.
    pub revision: u64,
    /// Why this member has stopped applying the cluster log, if it has.
    pub failure: Option<String>,
    /// All members by name.
    pub members: Vec<MemberLine>,
    /// The connections that this member rejected.
    pub turned_away: Vec<RejectedPeer>,
    /// The leader's current activity.
    pub work: LeaderActivity,
    /// The nodes that can run services, with their states.
    pub nodes: Vec<NodeLine>,
    /// Every primitive, with one entry per clone instance.
    pub services: Vec<ServiceLine>,
    /// Replicated volumes.
    pub volumes: Vec<VolumeLine>,
    /// The recorded failures.
    pub failures: Vec<FailureLine>,
}

/// The status of one cluster member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberLine {
    /// The member's name.
    pub name: String,
    /// The member's node id.
    pub number: u64,
    /// The last incarnation of its daemon that was seen.
    pub start: Option<String>,
    /// Whether the member is an arbiter, which only votes.
    pub is_arbiter: bool,
    /// Whether the member has a vote yet.
    pub is_voter: bool,
    /// Whether the member is about to leave the cluster.
    pub is_leaving: bool,
    /// Whether the member is considered reachable.
    pub is_heard: bool,
    /// Seconds since the last message from the member; `None` if it was never reached.
    pub silent_for_s: Option<f64>,
    /// The network paths to the member; empty for the local member.
    pub paths: Vec<PathLine>,
}

/// The status of the network path to one address of a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathLine {
    /// The member's address.
    pub address: String,
    /// Whether the path works.
    pub is_up: bool,
    /// Seconds since the path entered its current state.
    pub for_s: f64,
    /// The round-trip time in milliseconds.
    pub round_trip_ms: Option<f64>,
    /// Why the path is down.
    pub why: Option<String>,
}

/// A peer whose connection was rejected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RejectedPeer {
    /// The peer's name or address.
    pub who: String,
    /// Why it was rejected.
    pub why: String,
    /// Seconds since the last rejection.
    pub ago_s: f64,
}

/// The name and state of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLine {
    /// The node's name.
    pub name: String,
    /// The node's state.
    pub state: NodeState,
}

/// The current and planned placement of a service or clone instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLine {
    /// The service's name.
    pub service: String,
    /// `Started`, `Promoted` and so on.
    pub role: String,
    /// The nodes where the service runs.
    pub nodes: Vec<String>,
    /// The planned role, if the plan changes the role or the node.
    pub next_role: Option<String>,
    /// The planned nodes; empty if nothing changes.
    pub next_nodes: Vec<String>,
    /// Why the service is stopped or blocked.
    pub reason: Option<String>,
}

/// The grant and in-sync set of a replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLine {
    /// The resource's name.
    pub resource: String,
    /// The node that holds the grant, if any.
    pub granted_to: Option<String>,
    /// The nodes in the in-sync set.
    pub current_on: Vec<String>,
    /// The primitives that must be colocated with the volume.
    #[serde(default)]
    pub dependents: Vec<String>,
}

/// The failures of one operation of a service on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureLine {
    /// The service's name.
    pub service: String,
    /// The node on which the operation failed.
    pub node: String,
    /// The operation that failed.
    pub operation: String,
    /// The fail count. INFINITY (one million) bans the service from the node.
    pub count: String,
    /// The agent's exit reason.
    pub reason: String,
}

impl Overview {
    /// Fills in the nodes, services, volumes and failures from the cluster state and a plan.
    pub fn describe(&mut self, state: &ClusterState, plan: &Plan) {
        self.cluster.clone_from(&state.name);
        self.revision = state.revision();
        let node = |(name, state): &(String, NodeState)| NodeLine { name: name.clone(), state: *state };
        self.nodes = plan.nodes.iter().map(node).collect();
        self.services = plan.placements.iter().map(service_line).collect();
        let mut dependents = effective::dependents(&effective::configuration(state));
        let volume = |(resource, record): (&str, &crate::grants::Record)| VolumeLine {
            resource: resource.to_owned(),
            granted_to: record.holder.as_ref().map(|holder| holder.node.clone()),
            current_on: record.counted.keys().cloned().collect(),
            dependents: dependents.remove(resource).unwrap_or_default(),
        };
        let deleted = crate::catalog::deleted_records(state);
        self.volumes = state.grants.records().filter(|(name, _)| !deleted.contains(name)).map(volume).collect();
        for (node, known) in &state.status.nodes {
            self.failures.extend(known.failures.iter().map(|failure| FailureLine {
                service: failure.service.clone(),
                node: node.clone(),
                operation: failure.operation.clone(),
                count: failure.count.to_string(),
                reason: known.reasons.get(&failure.service).cloned().unwrap_or_default(),
            }));
        }
    }

    /// The overview for the health: without the failures that no longer affect a placement or a failover. The arguments are
    /// the scheduler's.
    #[must_use]
    pub fn without_past_failures(mut self, configuration: &Configuration, status: &Status, now: Timestamp) -> Self {
        let past = past_failures(configuration, status, now);
        self.failures.retain(|failure| !past.contains(&(failure.service.as_str(), failure.node.as_str())));
        self
    }

    /// Formats the overview as JSON.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("strings and numbers always serialize")
    }

    /// The status text for the members and their paths, rejected connections, and the leader's activity.
    #[must_use]
    pub fn members_and_work(&self) -> String {
        let mut text = String::from("Members:");
        for member in &self.members {
            let _ = write!(text, "\n  * {} ({}): {}", member.name, member.number, self.describe_member(member));
            for path in &member.paths {
                let _ = write!(text, "\n      {} {}", path.address, path.describe());
            }
        }
        if let Some(failure) = &self.failure {
            let _ = write!(text, "\n\n{} HAS STOPPED APPLYING THE CLUSTER LOG: {failure}", self.seen_by);
        }
        if !self.turned_away.is_empty() {
            text.push_str("\n\nRejected Connections:");
        }
        for RejectedPeer { who: peer, why, ago_s } in &self.turned_away {
            let _ = write!(text, "\n  * {peer}: {why} ({} ago)", format_seconds(*ago_s));
        }
        text.push_str("\n\nCurrent Activity:");
        for line in &self.work.doing {
            let _ = write!(text, "\n  {line}");
        }
        match (&self.work.idle, self.work.doing.is_empty()) {
            (Some(idle), _) => _ = write!(text, "\n  nothing: {idle}"),
            (None, true) => text.push_str("\n  none: the cluster is in its configured state"),
            (None, false) => {}
        }
        text
    }

    fn describe_member(&self, member: &MemberLine) -> String {
        let mut parts = vec![if member.is_arbiter { "arbiter".to_owned() } else { "node".to_owned() }];
        if self.leader.as_ref() == Some(&member.name) {
            parts.push("leads".to_owned());
        }
        if !member.is_voter {
            parts.push("has no vote".to_owned());
        }
        if member.is_leaving {
            parts.push("is leaving".to_owned());
        }
        parts.push(match member.silent_for_s {
            _ if member.name == self.seen_by => "this one".to_owned(),
            _ if member.is_heard => "heard".to_owned(),
            Some(silent) => format!("UNREACHABLE for {}", format_seconds(silent)),
            None => "NEVER REACHED".to_owned(),
        });
        parts.join(", ")
    }
}

impl PathLine {
    fn describe(&self) -> String {
        match (&self.why, self.round_trip_ms) {
            (Some(why), _) => format!("DOWN for {}: {why}", format_seconds(self.for_s)),
            (None, Some(milliseconds)) => format!("up, {milliseconds:.1} ms"),
            (None, None) => "up".to_owned(),
        }
    }
}

pub(super) fn service_line(placement: &Placement) -> ServiceLine {
    let Placement { service, before, after, reason } = placement;
    let is_same = before == after;
    let role = |place: &Assignment| if place.nodes.is_empty() { "Stopped".to_owned() } else { place.role.to_string() };
    ServiceLine {
        service: service.clone(),
        role: role(before),
        nodes: before.nodes.clone(),
        next_role: (!is_same).then(|| role(after)),
        next_nodes: if is_same { Vec::new() } else { after.nodes.clone() },
        reason: reason.as_ref().map(ToString::to_string),
    }
}

pub(crate) fn format_seconds(duration_s: f64) -> String {
    match duration_s {
        short if short < 10.0 => format!("{short:.1} s"),
        long if long < 120.0 => format!("{long:.0} s"),
        minutes if minutes < 7200.0 => format!("{:.0} min", minutes / 60.0),
        hours => format!("{:.0} h", hours / 3600.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, number: u64, silent_for_s: Option<f64>) -> MemberLine {
        MemberLine {
            name: name.into(),
            number,
            start: None,
            is_arbiter: name == "charlie",
            is_voter: true,
            is_leaving: false,
            is_heard: silent_for_s.is_some_and(|silent| silent < 1.0),
            silent_for_s,
            paths: Vec::new(),
        }
    }

    fn path(is_up: bool) -> PathLine {
        let why = (!is_up).then(|| "connection refused".to_owned());
        let round_trip_ms = is_up.then_some(0.42);
        PathLine { address: "10.0.0.2:7780".into(), is_up, for_s: 130.0, round_trip_ms, why }
    }

    #[test]
    fn status_text_lists_members_paths_and_activity() {
        let overview = Overview {
            seen_by: "alpha".into(),
            leader: Some("bravo".into()),
            members: vec![
                member("alpha", 1, Some(0.0)),
                MemberLine { paths: vec![path(true)], ..member("bravo", 2, Some(0.1)) },
                MemberLine { paths: vec![path(false)], ..member("charlie", 3, Some(130.0)) },
                MemberLine { is_voter: false, ..member("delta", 4, None) },
            ],
            turned_away: vec![RejectedPeer { who: "old".into(), why: "it has another certificate".into(), ago_s: 3.0 }],
            work: LeaderActivity {
                doing: vec!["transition 7: 1 of 2 actions are complete".into(), "  start web on a: for 3 s".into()],
                idle: None,
            },
            ..Overview::default()
        };
        let expected = "\
Members:
  * alpha (1): node, this one
  * bravo (2): node, leads, heard
      10.0.0.2:7780 up, 0.4 ms
  * charlie (3): arbiter, UNREACHABLE for 2 min
      10.0.0.2:7780 DOWN for 2 min: connection refused
  * delta (4): node, has no vote, NEVER REACHED

Rejected Connections:
  * old: it has another certificate (3.0 s ago)

Current Activity:
  transition 7: 1 of 2 actions are complete
    start web on a: for 3 s";
        assert_eq!(overview.members_and_work(), expected);
    }

    #[test]
    fn status_text_gives_the_reason_for_an_idle_leader() {
        let idle = |idle: Option<&str>| {
            let work = LeaderActivity { doing: Vec::new(), idle: idle.map(str::to_owned) };
            let text = Overview { work, ..Overview::default() }.members_and_work();
            text.lines().last().unwrap_or_default().to_owned()
        };
        assert_eq!(idle(None), "  none: the cluster is in its configured state");
        assert_eq!(idle(Some("nobody leads")), "  nothing: nobody leads");
    }
}
