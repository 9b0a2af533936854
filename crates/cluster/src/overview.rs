//! Everything that a member knows about its cluster, as values: for programs as JSON, and for people the part that `picture` has not.
//!
//! Not here: finding it out (`manager`), services and nodes for people (`picture`).

use std::fmt::Write;

use serde::{Deserialize, Serialize};

use super::effective;
use super::plan::{Fate, Place, Plan};
use super::state::ClusterState;

/// What one member sees.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// The cluster's name.
    pub cluster: String,
    /// Who sees it.
    pub seen_by: String,
    /// Who leads.
    pub leader: Option<String>,
    /// Whether this partition may decide.
    pub has_quorum: bool,
    /// Whether the others would go on by themselves, whichever member were lost now.
    pub survives_any_loss: bool,
    /// The number of the configuration that holds.
    pub revision: u64,
    /// Why nothing is followed here any more.
    pub failure: Option<String>,
    /// All members by name.
    pub members: Vec<MemberLine>,
    /// Who was turned away here.
    pub turned_away: Vec<Stranger>,
    /// What the leader does now.
    pub work: Work,
    /// Nodes that run services, each with its state in words.
    pub nodes: Vec<NodeLine>,
    /// Every primitive; of a clone, every instance.
    pub services: Vec<ServiceLine>,
    /// Replicated volumes.
    pub volumes: Vec<VolumeLine>,
    /// What has failed.
    pub failures: Vec<FailureLine>,
}

/// What the leader does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Work {
    /// What is being done, and what waits for what, a line each; empty if nothing is.
    pub doing: Vec<String>,
    /// Why nothing is done, while that is so.
    pub idle: Option<String>,
}

/// A member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberLine {
    /// Its name.
    pub name: String,
    /// Its number.
    pub number: u64,
    /// Which start of its daemon was heard last.
    pub start: Option<String>,
    /// Whether it only votes.
    pub is_arbiter: bool,
    /// Whether it has a vote yet.
    pub is_voter: bool,
    /// Whether it is about to leave.
    pub is_leaving: bool,
    /// Whether it counts as there.
    pub is_heard: bool,
    /// How long it has said nothing; `None`: it never has.
    pub silent_for_s: Option<f64>,
    /// Its addresses, and whether they work; none of who sees it.
    pub paths: Vec<PathLine>,
}

/// One address of a member.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PathLine {
    /// Which.
    pub address: String,
    /// Whether it works.
    pub is_up: bool,
    /// Since when.
    pub for_s: f64,
    /// How long a question and its answer take.
    pub round_trip_ms: Option<f64>,
    /// Why it does not work.
    pub why: Option<String>,
}

/// Somebody who was not listened to.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stranger {
    /// Its name or address.
    pub who: String,
    /// Why.
    pub why: String,
    /// When last.
    pub ago_s: f64,
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLine {
    /// Its name.
    pub name: String,
    /// `online`, `standby` and so on.
    pub state: String,
}

/// A service, or one instance of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceLine {
    /// Its name.
    pub service: String,
    /// `Started`, `Promoted` and so on.
    pub role: String,
    /// Where.
    pub nodes: Vec<String>,
    /// What it is to become, if that is something else.
    pub next_role: Option<String>,
    /// Where it is to be then.
    pub next_nodes: Vec<String>,
    /// Why it is not running, or not where it should be.
    pub reason: Option<String>,
}

/// A replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLine {
    /// Its resource.
    pub resource: String,
    /// Who may write.
    pub granted_to: Option<String>,
    /// Who has the current data.
    pub current_on: Vec<String>,
    /// The primitives that have to run where it is.
    #[serde(default)]
    pub dependents: Vec<String>,
}

/// What has failed on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureLine {
    /// Which service.
    pub service: String,
    /// Where.
    pub node: String,
    /// Doing what.
    pub operation: String,
    /// How often; a million stands for a failure that forbids the node.
    pub count: String,
    /// Why, in the agent's words.
    pub reason: String,
}

impl Overview {
    /// Takes in what a plan and the log say.
    pub fn describe(&mut self, state: &ClusterState, plan: &Plan) {
        self.cluster.clone_from(&state.name);
        self.revision = state.revision();
        let node = |(name, state): &(String, &str)| NodeLine { name: name.clone(), state: (*state).to_owned() };
        self.nodes = plan.nodes.iter().map(node).collect();
        self.services = plan.fates.iter().map(service_line).collect();
        let mut dependents = effective::dependents(&effective::configuration(state));
        let volume = |(resource, record): (&str, &super::grants::Record)| VolumeLine {
            resource: resource.to_owned(),
            granted_to: record.holder.as_ref().map(|holder| holder.node.clone()),
            current_on: record.counted.keys().cloned().collect(),
            dependents: dependents.remove(resource).unwrap_or_default(),
        };
        self.volumes = state.grants.records().map(volume).collect();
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

    /// As JSON.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("names and numbers can be written")
    }

    /// The members and their paths, who was turned away, and what the leader does.
    #[must_use]
    pub fn members_and_work(&self) -> String {
        let mut text = String::from("Members:");
        for member in &self.members {
            let _ = write!(text, "\n  * {} ({}): {}", member.name, member.number, self.words_about(member));
            for path in &member.paths {
                let _ = write!(text, "\n      {} {}", path.address, path.words());
            }
        }
        if let Some(failure) = &self.failure {
            let _ = write!(text, "\n\n{} HAS STOPPED APPLYING THE CLUSTER LOG: {failure}", self.seen_by);
        }
        if !self.turned_away.is_empty() {
            text.push_str("\n\nRejected Connections:");
        }
        for Stranger { who, why, ago_s } in &self.turned_away {
            let _ = write!(text, "\n  * {who}: {why} ({} ago)", seconds(*ago_s));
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

    fn words_about(&self, member: &MemberLine) -> String {
        let mut words = vec![if member.is_arbiter { "arbiter".to_owned() } else { "node".to_owned() }];
        if self.leader.as_ref() == Some(&member.name) {
            words.push("leads".to_owned());
        }
        if !member.is_voter {
            words.push("has no vote yet".to_owned());
        }
        if member.is_leaving {
            words.push("is leaving".to_owned());
        }
        words.push(match member.silent_for_s {
            _ if member.name == self.seen_by => "this one".to_owned(),
            _ if member.is_heard => "heard".to_owned(),
            Some(silent) => format!("UNREACHABLE for {}", seconds(silent)),
            None => "NEVER REACHED".to_owned(),
        });
        words.join(", ")
    }
}

impl PathLine {
    fn words(&self) -> String {
        match (&self.why, self.round_trip_ms) {
            (Some(why), _) => format!("DOWN for {}: {why}", seconds(self.for_s)),
            (None, Some(milliseconds)) => format!("up, {milliseconds:.1} ms"),
            (None, None) => "up".to_owned(),
        }
    }
}

fn service_line(fate: &Fate) -> ServiceLine {
    let Fate { service, before, after, reason } = fate;
    let is_same = before == after;
    let role = |place: &Place| if place.nodes.is_empty() { "Stopped".to_owned() } else { place.role.to_string() };
    ServiceLine {
        service: service.clone(),
        role: role(before),
        nodes: before.nodes.clone(),
        next_role: (!is_same).then(|| role(after)),
        next_nodes: if is_same { Vec::new() } else { after.nodes.clone() },
        reason: reason.as_ref().map(ToString::to_string),
    }
}

pub(crate) fn seconds(seconds: f64) -> String {
    match seconds {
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
    fn members_their_paths_and_the_work_are_told() {
        let overview = Overview {
            seen_by: "alpha".into(),
            leader: Some("bravo".into()),
            members: vec![
                member("alpha", 1, Some(0.0)),
                MemberLine { paths: vec![path(true)], ..member("bravo", 2, Some(0.1)) },
                MemberLine { paths: vec![path(false)], ..member("charlie", 3, Some(130.0)) },
                MemberLine { is_voter: false, ..member("delta", 4, None) },
            ],
            turned_away: vec![Stranger { who: "old".into(), why: "it has another certificate".into(), ago_s: 3.0 }],
            work: Work {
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
  * delta (4): node, has no vote yet, NEVER REACHED

Rejected Connections:
  * old: it has another certificate (3.0 s ago)

Current Activity:
  transition 7: 1 of 2 actions are complete
    start web on a: for 3 s";
        assert_eq!(overview.members_and_work(), expected);
    }

    #[test]
    fn why_nothing_is_done_is_said() {
        let idle = |idle: Option<&str>| {
            let work = Work { doing: Vec::new(), idle: idle.map(str::to_owned) };
            let text = Overview { work, ..Overview::default() }.members_and_work();
            text.lines().last().unwrap_or_default().to_owned()
        };
        assert_eq!(idle(None), "  none: the cluster is in its configured state");
        assert_eq!(idle(Some("nobody leads")), "  nothing: nobody leads");
    }
}
