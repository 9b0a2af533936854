//! Collects the cluster status for operators and programs.
//!
//! Not here: formatting (`cluster::{picture, overview, quorum}`).

use std::time::Duration;

use super::Manager;
use super::consensus::{MemberStatus, PathState, PathStatus};
use super::member::message;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::controller::LeaderActivity;
use shimai_cluster::fencing::unfencing;
use shimai_cluster::grants::quorum::VoterSet;
use shimai_cluster::grants::self_stop;
use shimai_cluster::report::forecast::explain_losses;
use shimai_cluster::report::overview::{MemberLine, Overview, PathLine, RejectedPeer};
use shimai_cluster::report::status_text;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_cluster::status::{Status, Timestamp};
use shimai_io::clock;
use shimai_io::watched::Watched;
use shimai_model::shell;
use shimai_model::time::Instant;

/// The silence after which the status shows a member as missing. The leader decides sooner, but a display is slightly
/// stale anyway.
const MISSING_AFTER: Duration = Duration::from_millis(1500);

pub(super) fn now() -> Timestamp {
    Timestamp(clock::time_of_day().as_secs())
}

impl Manager {
    /// The scheduler's input status, as seen from this member.
    pub(super) fn scheduler_status(&self, state: &ClusterState, configuration: &Configuration) -> Status {
        let mut status = effective::status(state, self.consensus().has_quorum().current());
        let leader = self.consensus().leadership().current().leader;
        effective::add_cluster_attributes(&mut status, &state.name, leader.as_deref());
        let members = self.consensus().members().into_iter();
        let last_contacts = members.filter_map(|(name, member)| Some((name, member.last_contact?))).collect();
        self_stop::mark_possibly_running(configuration, &mut status, &last_contacts, (clock::now(), now()), &|node| {
            shimai_cluster::grants::LeaseBounds::new(self.timing).of(state, node)
        });
        status
    }

    /// The text of `status`: the services and members. `selectors` selects sections or services; empty selects all.
    #[must_use]
    pub fn status(&self, selectors: &[String]) -> String {
        let (state, configuration, plan) = self.plan();
        let arbiters = state.members.iter().filter(|(_, member)| member.kind == MemberKind::Arbiter);
        let heading = status_text::StatusHeader {
            cluster: state.name.clone(),
            leader: self.consensus().leadership().current().leader,
            has_quorum: self.consensus().has_quorum().current(),
            arbiters: arbiters.map(|(name, _)| name.clone()).collect(),
            revision: state.revisions.last().map(|revision| {
                (revision.number, shimai_io::date::date(revision.at.0), revision.by.clone(), revision.sentence.clone())
            }),
            warnings: [self.electorate(&state).warnings(), unfencing::warnings(&state.status)].concat(),
        };
        if let Some(isolation) = self.isolation() {
            return isolation.render(&heading, &configuration, &plan, selectors);
        }
        match selectors {
            [] => status_text::render(&heading, &configuration, &state, &plan),
            selectors => status_text::render_sections(&heading, &configuration, &plan, selectors),
        }
    }

    /// The whole cluster status as structured data, including the leader's work in progress.
    pub async fn overview(&self) -> Overview {
        let seen = self.glance();
        Overview { work: self.leader_work().await, ..seen }
    }

    /// The cluster status from local data only, without the leader's work in progress.
    #[must_use]
    pub fn glance(&self) -> Overview {
        let (state, planned) = self.planned();
        let described = planned.overview.get_or_init(|| {
            let mut overview = Overview::default();
            overview.describe(&state, &planned.plan);
            overview
        });
        let consensus = self.consensus();
        let now = clock::now();
        let leader = consensus.leadership().current().leader;
        let ago = |at: Instant| now.since(at).as_secs_f64();
        let rejected = consensus.turned_away();
        let has_quorum = consensus.has_quorum().current();
        let mut overview = Overview {
            seen_by: consensus.node().to_owned(),
            has_quorum,
            survives_any_loss: self.electorate(&state).survives_any_loss(),
            failure: consensus.failure().or_else(|| self.removal(&state.name)),
            members: consensus.members().into_iter().map(|(name, member)| member_line(now, name, &member)).collect(),
            turned_away: rejected
                .into_iter()
                .map(|(caller, it)| RejectedPeer { who: caller, why: it.why, ago_s: ago(it.at) })
                .collect(),
            leader,
            ..described.clone()
        };
        if let Some(isolation) = self.isolation() {
            isolation.mask(&mut overview, &planned.configuration);
        }
        overview
    }

    /// The message for a node that the other members have removed or replaced. Its own log may never receive that change.
    fn removal(&self, cluster: &str) -> Option<String> {
        if self.consensus().has_quorum().current() {
            return None;
        }
        let voters = self.consensus().voters_denying_membership()?.join(", ");
        let cluster = shell::quote(cluster);
        Some(format!(
            "this node is refused by {voters}, because it was removed or replaced; to join it again, first run `shimai cluster destroy --force --confirm {cluster}` on it, which keeps its disks"
        ))
    }

    /// Asks the leader for its work in progress.
    pub(super) async fn leader_work(&self) -> LeaderActivity {
        // A leader that is cut off still calls itself the leader.
        let leader = self.consensus().leadership().current().leader;
        let leader = leader.filter(|_| self.isolation().is_none());
        let idle = |why: String| LeaderActivity { doing: Vec::new(), idle: Some(why) };
        let Some(leader) = leader else {
            return idle("there is no leader; `shimai quorum status` lists the missing members".into());
        };
        let reply = self.consensus().call(&leader, message::WORK, Vec::new(), message::QUICK_REPLY_TIMEOUT).await;
        let work = reply.map_err(message::MessageError::from).and_then(|body| message::decode(&body));
        work.unwrap_or_else(|why| idle(format!("the leader {leader} did not report its activity: {why}")))
    }

    pub(super) fn electorate(&self, state: &ClusterState) -> VoterSet {
        let now = clock::now();
        let members = self.consensus().members().into_iter();
        let voters = members.map(|(name, it)| (name, (it.votes, has_recent_contact(now, &it)))).collect();
        VoterSet::of(state, &voters, self.readiness.current())
    }

    /// The members from which this one has received nothing recently.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let members = self.consensus().members().into_iter();
        members.filter(|(_, member)| !has_recent_contact(clock::now(), member)).map(|(name, _)| name).collect()
    }

    /// The quorum status as text: the votes and missing members. With `is_explained`, also the effect of losing one
    /// more.
    #[must_use]
    pub fn votes(&self, is_explained: bool) -> String {
        let state = self.consensus().latest();
        let electorate = self.electorate(&state);
        if !is_explained {
            return electorate.status();
        }
        explain_losses(&electorate, &self.loss_risks(&state))
    }

    /// Whether grants control the writes to this replicated resource. `None` if no service manages it.
    #[must_use]
    pub fn has_grants(&self, resource: &str) -> Option<bool> {
        let state = self.consensus().latest();
        let configuration = state.configuration()?;
        let (service, _) = effective::volumes(configuration).into_iter().find(|(_, found)| found == resource)?;
        Some(effective::granted_volumes(configuration).contains_key(&service))
    }
}

pub(super) fn has_recent_contact(now: Instant, member: &MemberStatus) -> bool {
    member.last_contact.is_some_and(|at| now.since(at) < MISSING_AFTER)
}

fn member_line(now: Instant, name: String, member: &MemberStatus) -> MemberLine {
    MemberLine {
        name,
        number: member.number,
        start: member.start.map(|start| start.to_string()),
        is_arbiter: member.kind == MemberKind::Arbiter,
        is_voter: member.votes > 0,
        is_leaving: member.is_leaving,
        is_heard: has_recent_contact(now, member),
        silent_for_s: member.last_contact.map(|at| now.since(at).as_secs_f64()),
        paths: member.paths.iter().map(|path| path_line(now, path)).collect(),
    }
}

fn path_line(now: Instant, path: &PathStatus) -> PathLine {
    let (round_trip_ms, why) = match &path.state {
        PathState::Up { round_trip } => (Some(round_trip.as_secs_f64() * 1000.0), None),
        PathState::Down { why } => (None, Some(why.clone())),
    };
    let for_s = now.since(path.since).as_secs_f64();
    PathLine { address: path.address.to_string(), is_up: why.is_none(), for_s, round_trip_ms, why }
}
