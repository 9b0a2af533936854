//! Reviews advice on the current state, and replaces what the cluster would refuse.
//!
//! Invariant: a gate plans at most [`REVIEWS_MAX`] changes, however much advice it gets.

use std::collections::BTreeMap;

use super::storage;
use crate::catalog::promises::{self, Consent, LocalChange, ReviewOptions};
use crate::catalog::{Edit, plan_configuration, users};
use crate::commands::{self, AdminOperation, ClusterCommand, MembershipCommand, ParsedCommand, service_control};
use crate::configuration::tree;
use crate::scheduler::effective;
use crate::state::{ClusterState, Entry, LeaderId};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::advice::{Advice, Place, ReplicaVerb, Step};

/// The number of different lines that one gate reviews. Each can cost a few runs of the scheduler.
const REVIEWS_MAX: usize = 8;

/// How many refusals the gate follows from one line.
const FOLLOWED_MAX: usize = 3;

/// The arguments that the operator has to fill in.
const PLACEHOLDERS: [&str; 5] = ["NODE", "OLD", "CLIENT", "DIRECTORY", "DISK"];

/// Returns the advice that starts a resource on a node, or `None` if it runs there.
pub type StartAdvice<'a> = &'a dyn Fn(&str, &str) -> Option<Advice>;

/// The review of the advice in one reply.
pub struct AdviceGate<'a> {
    state: &'a ClusterState,
    now: Timestamp,
    /// The node that prints the advice.
    node: &'a str,
    /// Without quorum the state may be old, so only DRBD's commands are reviewed.
    has_quorum: bool,
    start: StartAdvice<'a>,
    /// The replacement of each line that was reviewed, or `None` if it was accepted. Many findings have the same advice.
    reviewed: BTreeMap<Advice, Option<Advice>>,
}

impl<'a> AdviceGate<'a> {
    /// A gate for the advice that `node` prints.
    #[must_use]
    pub fn new(
        state: &'a ClusterState,
        now: Timestamp,
        node: &'a str,
        has_quorum: bool,
        start: StartAdvice<'a>,
    ) -> Self {
        Self { state, now, node, has_quorum, start, reviewed: BTreeMap::new() }
    }

    /// Reviews the advice of a finding.
    pub fn review(&mut self, advice: &mut Advice) {
        if let Some(replacement) = self.replacement(advice) {
            *advice = replacement;
        }
    }

    /// Reviews the advice of a refusal. A reply cannot advise another program, such as `systemctl`, but `why` can.
    pub fn review_refusal(&mut self, advice: &mut Advice) {
        if let Some(replacement) = self.replacement(advice) {
            *advice = if replacement.to_next().is_some() { replacement } else { self.why(advice) };
        }
    }

    /// What to print in place of `advice`, or `None` if that is accepted.
    fn replacement(&mut self, advice: &Advice) -> Option<Advice> {
        if !advice.steps.iter().any(|step| self.needs_review(advice, step)) {
            return None;
        }
        if let Some(known) = self.reviewed.get(advice) {
            return known.clone();
        }
        if self.reviewed.len() >= REVIEWS_MAX {
            return Some(self.why(advice));
        }
        let replacement = match cluster_equivalent(advice, self.node, self.start).filter(|_| self.is_managed(advice)) {
            Some(equivalent) => self.follow(&equivalent, 0).or(Some(equivalent)),
            None => self.follow(advice, 0),
        };
        self.reviewed.insert(advice.clone(), replacement.clone());
        replacement
    }

    /// Returns `None` if `advice` is accepted. Otherwise it returns what its refusal advises, with the reason as a note.
    fn follow(&self, advice: &Advice, followed: usize) -> Option<Advice> {
        let refusal = self.review_steps(advice).err()?;
        // The operator has not seen the message that explains why something should be discarded.
        let may_follow =
            |own: &Advice| own.is_text() || followed < FOLLOWED_MAX && !own.steps.iter().any(is_destructive);
        let replacement = match refusal.advice.filter(|own| may_follow(own)) {
            Some(own) => match self.follow(&own, followed + 1) {
                Some(replacement) => return Some(replacement),
                None => *own,
            },
            None => self.explanation(advice),
        };
        Some(replacement.note(abridged(&refusal.message)))
    }

    fn needs_review(&self, advice: &Advice, step: &Step) -> bool {
        match step {
            // No repair makes the cluster accept such a command.
            Step::Verb { .. } => self.is_managed(advice),
            Step::Cluster(_) | Step::Storage(_) => {
                self.has_quorum && advice.condition.is_none() && !has_placeholder(step)
            }
            Step::Text(_) => false,
        }
    }

    /// Whether the advice has one of DRBD's commands for a resource that the cluster runs.
    fn is_managed(&self, advice: &Advice) -> bool {
        let is_managed =
            |resource: &str| self.state.configuration().and_then(|it| effective::service_of(it, resource)).is_some();
        advice.steps.iter().any(|it| matches!(it, Step::Verb { resource, .. } if is_managed(resource)))
    }

    /// Reviews each command on the state that the commands before it would leave.
    fn review_steps(&self, advice: &Advice) -> Result<(), Error> {
        let mut changed: Option<ClusterState> = None;
        let mut pending: Option<Entry> = None;
        for step in advice.steps.iter().filter(|step| self.needs_review(advice, step)) {
            if let Some(entry) = pending.take() {
                let applied = changed.get_or_insert_with(|| self.state.clone()).apply(LeaderId::default(), &entry);
                applied.map_err(|refusal| Error::new(refusal.to_string()))?;
            }
            let state = changed.as_ref().unwrap_or(self.state);
            match step {
                Step::Verb { verb, resource, is_forced, .. } => {
                    let consent = if *is_forced { Consent::Forced } else { Consent::Plain };
                    self.review_verb(state, &advice.place, *verb, resource, consent)?;
                }
                Step::Storage(action) => {
                    let mut edit = Edit::new(state, self.now, self.now.0);
                    storage::plan(action, &mut edit, self.node)?;
                    pending = edit.into_reviewed_entry(0, self.node);
                    if let Some(entry) = &pending {
                        promises::review(state, entry, &ReviewOptions::default(), self.now)?;
                    }
                }
                Step::Cluster(words) => pending = self.review_command(state, words)?,
                Step::Text(_) => {}
            }
        }
        Ok(())
    }

    fn review_verb(
        &self,
        state: &ClusterState,
        place: &Place,
        verb: ReplicaVerb,
        resource: &str,
        consent: Consent,
    ) -> Result<(), Error> {
        let change = LocalChange::Verb { resource: resource.into(), verb };
        let review_on = |node: &str| promises::review_local(state, node, &change, consent, self.now).map(drop);
        match place {
            Place::Here => review_on(self.node),
            Place::Node(node) if state.members.contains_key(node) => review_on(node),
            // The peer runs kernel DRBD.
            Place::Node(_) => Ok(()),
            Place::Described(_) if state.members.keys().any(|node| review_on(node).is_ok()) => Ok(()),
            Place::Described(_) => review_on(self.node),
        }
    }

    /// Reviews a command of the cluster language, and returns its entry if it has one.
    fn review_command(&self, state: &ClusterState, words: &[String]) -> Result<Option<Entry>, Error> {
        let command = ClusterCommand::parse(words);
        let options = ReviewOptions::of_command(&command);
        let mut edit = Edit::new(state, self.now, self.now.0);
        plan_command(&mut edit, command.words(), options.consent)?;
        let Some(entry) = edit.into_reviewed_entry(0, self.node) else { return Ok(None) };
        match promises::review(state, &entry, &options, self.now)?.unreached_goal {
            Some(warning) if command.flags.wait.is_some() => Err(Error::new(warning.trim_start_matches("WARNING: "))),
            _ => Ok(Some(entry)),
        }
    }

    /// The volume, service or member that the advice concerns.
    fn subject<'b>(&self, advice: &'b Advice) -> Option<&'b str> {
        let is_service = |id: &str| self.state.configuration().is_some_and(|it| tree::find(&it.services, id).is_some());
        advice.steps.iter().find_map(|step| match step {
            Step::Verb { resource, .. } => Some(resource.as_str()),
            Step::Storage(action) => Some(action.subject()),
            Step::Cluster(words) => words
                .iter()
                .map(String::as_str)
                .skip(2)
                .find(|word| is_service(word) || self.state.members.contains_key(*word)),
            Step::Text(_) => None,
        })
    }

    /// The `why` that reviews the advice about the same subject first.
    fn why(&self, advice: &Advice) -> Advice {
        self.subject(advice).map_or_else(|| Advice::command(&["status"]), |subject| Advice::command(&["why", subject]))
    }

    /// The command that shows the subject of refused advice.
    fn explanation(&self, advice: &Advice) -> Advice {
        match self.subject(advice).filter(|subject| self.state.catalog.volumes.contains_key(*subject)) {
            Some(volume) => Advice::command(&["volume", "show", volume]),
            None => self.why(advice),
        }
    }
}

/// Whether the operator has to fill in an argument, such as `NODE`.
fn has_placeholder(step: &Step) -> bool {
    let is_placeholder = |word: &str| PLACEHOLDERS.contains(&word.rsplit('=').next().unwrap_or(word));
    match step {
        Step::Cluster(words) => words.iter().any(|word| is_placeholder(word)),
        Step::Storage(action) => action.words().into_iter().any(is_placeholder),
        Step::Verb { .. } | Step::Text(_) => false,
    }
}

/// Whether the command discards data, a cluster resource or a member.
fn is_destructive(step: &Step) -> bool {
    match step {
        Step::Cluster(words) => {
            matches!(
                Vec::from_iter(words.iter().map(String::as_str))[..],
                ["resource", "delete", ..] | ["cluster", "leave", ..]
            )
        }
        Step::Storage(action) => action.is_destructive(),
        Step::Verb { verb, is_forced, .. } => *is_forced || *verb == ReplicaVerb::Invalidate,
        Step::Text(_) => false,
    }
}

/// The beginning of a message, which says what has failed, to fit into a note.
fn abridged(message: &str) -> &str {
    let end = ["\n", "; ", ". "].into_iter().filter_map(|separator| message.find(separator)).min();
    &message[..end.unwrap_or(message.len())]
}

/// Plans a command of the cluster language as the admin API does. One that does not change the log leaves the edit unchanged.
fn plan_command(edit: &mut Edit<'_>, arguments: &[String], consent: Consent) -> Result<(), Error> {
    let state = edit.state;
    let written = effective::written(state);
    let refused = |refusal: &dyn ToString| Error::new(refusal.to_string());
    let mut change = match commands::read(&written, arguments) {
        Ok(ParsedCommand::Edit(change)) => *change,
        Ok(ParsedCommand::Admin(AdminOperation::MoveAway { service, is_lasting, is_for_promoted })) => {
            let ban = (service.as_str(), is_lasting, is_for_promoted);
            service_control::ban_from_current_nodes(&written, &effective::status(state, true), edit.now, ban)
                .map_err(|refusal| refused(&refusal))?
        }
        Ok(ParsedCommand::Admin(AdminOperation::Operate { service, operation, node, is_forced })) => {
            let wanted = (service.as_str(), operation, node.as_deref(), is_forced);
            service_control::operate(&written, &effective::status(state, true), edit.now, wanted)
                .map_err(|refusal| refused(&refusal))?
        }
        Ok(ParsedCommand::Admin(AdminOperation::Membership(MembershipCommand::Leave { node, is_forced }))) => {
            if !is_forced {
                users::check_runs_nothing(state, &node)?;
                edit.remove_member(&node);
            }
            return Ok(());
        }
        Ok(_) => return Ok(()),
        Err(error) => return Err(refused(&error)),
    };
    plan_configuration(edit, &mut change, consent, "", "")
}

/// Replaces `up` and `down` in advice about a resource that the cluster manages. Unlike the gate, it plans nothing.
pub fn for_managed_resource(advice: &mut Advice, node: &str, start: StartAdvice<'_>) {
    if let Some(equivalent) = cluster_equivalent(advice, node, start) {
        *advice = equivalent;
    }
}

/// The commands by which the cluster starts or restarts a replica, for advice to do that by hand.
fn cluster_equivalent(advice: &Advice, own: &str, start: StartAdvice<'_>) -> Option<Advice> {
    let (node, notes) = match &advice.place {
        Place::Here => (own, &advice.notes[..]),
        // The first note says that the command is for the peer.
        Place::Node(peer) => (peer.as_str(), advice.notes.get(1..).unwrap_or_default()),
        Place::Described(_) => return None,
    };
    let mut equivalent = match &advice.steps[..] {
        [Step::Verb { verb: ReplicaVerb::Up, resource, .. }] => start(resource, node)?,
        [Step::Verb { verb: ReplicaVerb::Down, resource, .. }, _, ..] => {
            Advice::cluster(&["resource", "restart", resource, node])
        }
        _ => return None,
    };
    equivalent.condition = equivalent.condition.or_else(|| advice.condition.clone());
    equivalent.notes.extend_from_slice(notes);
    Some(equivalent)
}
