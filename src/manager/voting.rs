//! The commands that change the votes, and the reports about them.
//!
//! Not here: choosing the voters (`cluster::state::voting`), and changing them (`consensus::voters`).

use std::time::Duration;

use shimai_model::warning;
use tokio::time::{Instant, sleep};

use super::{AdminReply, Manager};
use shimai_cluster::catalog::promises::{ReviewOptions, Verdict};
use shimai_cluster::state::voting::{self, VotingChange};
use shimai_cluster::state::{ClusterState, Entry, MemberKind};
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::finding::{Code, Finding};
use shimai_model::lookup::Object;

/// How long a command waits for its effect. It is below the 60 s after which `shimai` gives up.
const EFFECT_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The shortest distance that the quorum status shows.
const SHOWN_DISTANCE_MIN: Duration = Duration::from_millis(25);

/// What the commands can change.
fn rules(state: &ClusterState) -> impl PartialEq + use<> {
    (state.votes.clone(), state.catalog.voters_max)
}

impl Manager {
    /// Commits a change unless the cluster would lose quorum, and waits until the new votes count.
    pub(super) async fn change_voting(
        &self,
        change: VotingChange,
        options: &ReviewOptions,
    ) -> Result<AdminReply, Error> {
        self.check_voting_change(&change)?;
        if options.is_dry_run {
            return self.review_voting(change, options).await;
        }
        let before = rules(&self.consensus.latest());
        if let VotingChange::Votes { node, votes: Some(votes @ 1..) } = &change {
            // Members of every release apply this entry.
            self.commit_entry(Entry::Votes { node: node.clone(), votes: *votes }).await?;
            self.poll(|state| state.votes.get(node) == Some(votes)).await;
        } else {
            let committed = self.update_catalog(|edit| {
                edit.change_voting(change.clone());
                Ok(())
            });
            committed.await?;
        }
        if !self.wait_for_votes().await {
            return Err(Error::of(
                ErrorKind::Unfinished,
                "the change is stored, but the votes have not changed yet; see `shimai quorum status`",
            ));
        }
        let is_changed = rules(&self.consensus.latest()) != before;
        Ok(AdminReply::new(format!("After the change:\n{}", self.quorum_report(true)), is_changed))
    }

    async fn review_voting(&self, change: VotingChange, options: &ReviewOptions) -> Result<AdminReply, Error> {
        self.check_can_commit().await?;
        if !matches!(change, VotingChange::Votes { votes: Some(1..), .. }) {
            // An older member refuses this change.
            let reviewed = self.commit(options, |edit| {
                edit.change_voting(change.clone());
                Ok(())
            });
            reviewed.await?;
        }
        let before = self.consensus.latest();
        let mut after = ClusterState::clone(&before);
        change.apply(&mut after);
        Ok(AdminReply::of_dry_run(Verdict::default(), rules(&after) != rules(&before)))
    }

    fn check_voting_change(&self, change: &VotingChange) -> Result<(), Error> {
        let mut state = ClusterState::clone(&self.consensus.latest());
        if let VotingChange::Votes { node, .. } = change {
            Object::Node.find(&state.members, node)?;
        }
        change.apply(&mut state);
        let view = self.consensus.voting_view(&state);
        if view.wanted.keys().all(|name| state.votes_of(name) == 0) {
            return Err(Error::new(
                "no member would have a vote; first give one to another member with `shimai quorum votes`",
            ));
        }
        if !voting::has_majority(&view.wanted, |name| view.present.contains(name)) {
            return Err(Error::new(format!(
                "bring back the missing members first, or the cluster would lose quorum:\n{}",
                self.votes(false)
            )));
        }
        Ok(())
    }

    /// Waits until every member that is present has the votes that it should. Returns false after a timeout.
    pub async fn wait_for_votes(&self) -> bool {
        self.poll(|state| self.consensus.voting_view(state).is_settled()).await
    }

    /// Waits until this member, which has just joined, is online and has its vote, if it gets one. Returns false after a timeout.
    pub async fn wait_until_admitted(&self) -> bool {
        let node = self.consensus.node();
        let incarnation = self.consensus.incarnation();
        self.poll(|state| {
            let is_arbiter = state.members.get(node).is_some_and(|member| member.kind == MemberKind::Arbiter);
            let view = self.consensus.voting_view(state);
            (is_arbiter || state.joins_of(node, incarnation).is_some()) && view.is_committed && !view.lacks_votes(node)
        })
        .await
    }

    async fn poll(&self, is_done: impl Fn(&ClusterState) -> bool) -> bool {
        let deadline = Instant::now() + EFFECT_TIMEOUT;
        while !self.current_state().is_some_and(|state| is_done(&state)) {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// The output of `quorum status` or `quorum explain`.
    pub(super) fn quorum_report(&self, is_explained: bool) -> String {
        let state = self.consensus.latest();
        let view = self.consensus.voting_view(&state);
        let mut lines = Vec::new();
        if let Some(peer) = self.lost_peer() {
            lines.push(format!(
                "If you are certain that {peer} is off, run `shimai stonith confirm {peer}`. It can rejoin later."
            ));
        }
        if is_explained && !self.consensus.has_quorum().current() {
            lines.push("If the missing members are lost for good, run `shimai cluster rebuild --dry-run`.".to_owned());
        }
        lines.extend(state.catalog.voters_max.map(|limit| format!("The cluster keeps {limit} voters.")));
        let others: Vec<&str> =
            view.current.iter().filter(|(_, votes)| **votes == 0).map(|(name, _)| name.as_str()).collect();
        lines.extend((!others.is_empty()).then(|| format!("Members without a vote: {}", others.join(", "))));
        for name in view.wanted.keys().filter(|name| view.lacks_votes(name)) {
            lines.push(format!("{name} gets its votes when it is online and has the cluster log."));
        }
        for (name, distance) in self.consensus.distances().into_iter().filter(|(_, it)| *it >= SHOWN_DISTANCE_MIN) {
            lines.push(format!("{name} has a round trip of {} ms to a majority of the votes.", distance.as_millis()));
        }
        lines.extend(
            self.member_warnings().iter().map(|it| warning!(Cost, "WARNING: {}: {}; {}", it.subject, it.fact, it.rule)),
        );
        [self.votes(is_explained), lines.join("\n")].join("\n\n").trim_end().to_owned()
    }

    /// Warnings about voters that are too far away, and about volumes that need the votes of their asynchronous sites. Members that
    /// reach each other compute the same.
    #[must_use]
    pub fn member_warnings(&self) -> Vec<Finding> {
        let Some(state) = self.current_state() else { return Vec::new() };
        let view = self.consensus.voting_view(&state);
        let limit = self.consensus.inner().timing().round_trip_max();
        let distances = self.consensus.distances();
        let distant = distances.iter().filter(|(name, it)| **it > limit && view.current.get(*name) > Some(&0));
        let distant = distant.map(|(name, _)| {
            Code::DistantVotes.finding(
                name,
                format!("its round trip to the other voters exceeds {} ms", limit.as_millis()),
                "a failover that needs its vote can fail, so give the vote to a nearer member",
                "shimai quorum status",
            )
        });
        let dependent = voting::volumes_that_need_remote_votes(&state, &view.wanted).into_iter().map(|volume| {
            Code::DistantVotes.finding(
                volume,
                "its asynchronous copies are on members with at least half of the votes",
                "their loss stops the volume, so add members or votes to the serving site",
                "shimai quorum status",
            )
        });
        distant.chain(dependent).collect()
    }
}
