//! Reviews advice on the current state, and replaces what the cluster would refuse.
//!
//! Invariant: a gate plans at most [`REVIEWS_MAX`] changes, however many lines it gets.

use std::collections::BTreeMap;

use super::{Advice, AdvisedAction, PROGRAM, Place, sentences, with_notes};
use crate::catalog::promises::{self, Consent, LocalChange, ReplicaVerb, ReviewOptions};
use crate::catalog::{Edit, plan_configuration, users};
use crate::commands::{
    self, AdminOperation, ClusterCommand, CommandError, MembershipCommand, ParsedCommand, service_control,
};
use crate::configuration::tree;
use crate::scheduler::effective;
use crate::state::{ClusterState, Entry, LeaderId};
use crate::status::Timestamp;
use shimai_model::Error;

/// The number of different lines that one gate reviews. Each can cost a few runs of the scheduler.
const REVIEWS_MAX: usize = 8;

/// How many refusals the gate follows from one line.
const FOLLOWED_MAX: usize = 3;

/// What precedes the advice at the end of a cluster command's message.
const BEFORE_INLINE_NEXT: &str = " (next: ";

/// Returns the line that starts a resource on a node, or `None` if it runs there.
pub type StartAdvice<'a> = &'a dyn Fn(&str, &str) -> Option<String>;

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
    reviewed: BTreeMap<String, Option<String>>,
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

    /// Reviews the command of a finding.
    pub fn review_line(&mut self, line: &mut String) {
        if let Some(replacement) = Advice::parse(line).and_then(|advice| self.replacement(&advice)) {
            *line = replacement;
        }
    }

    /// Reviews the commands in the message of a refusal, and its `next`, which lacks the program's name.
    pub fn review_refusal(&mut self, message: &mut String, next: &mut Option<String>) {
        if let Some(command) = next {
            *command = self.reviewed_next(&format!("{PROGRAM}{command}"));
        }
        let lines = Vec::from_iter(message.split('\n').map(|line| self.reviewed_sentence(line, next)));
        *message = lines.join("\n");
    }

    /// Reviews one line of a message. A refused command loses its clause, and its replacement becomes `next` if there is none.
    fn reviewed_sentence(&mut self, line: &str, next: &mut Option<String>) -> String {
        if let Some(command) = line.strip_prefix("next: ").filter(|it| it.starts_with(PROGRAM)) {
            return format!("next: {PROGRAM}{}", self.reviewed_next(command));
        }
        let inline = line.strip_suffix(')').and_then(|line| line.split_once(BEFORE_INLINE_NEXT));
        if let Some((sentence, command)) = inline.filter(|(_, command)| command.starts_with(PROGRAM)) {
            let mut own_next = Some(self.reviewed_next(command));
            let sentence = self.reviewed_sentence(sentence, &mut own_next);
            return format!("{sentence}{BEFORE_INLINE_NEXT}{PROGRAM}{})", own_next.unwrap_or_default());
        }
        let Some((position, advice)) = sentences::first_change(line) else { return line.to_owned() };
        // The sentence says in its own words where to run the command.
        let advice = advice.note("on some node");
        let Some(replacement) = self.replacement(&advice) else { return line.to_owned() };
        next.get_or_insert_with(|| self.without_program(&replacement, &advice));
        sentences::without_clause(line, position)
    }

    /// The reviewed `line`, without the program's name.
    fn reviewed_next(&mut self, line: &str) -> String {
        match Advice::parse(line).and_then(|advice| Some((self.replacement(&advice)?, advice))) {
            Some((replacement, advice)) => self.without_program(&replacement, &advice),
            None => line[PROGRAM.len()..].to_owned(),
        }
    }

    /// A refusal cannot advise another program, such as `systemctl`. `why` can.
    fn without_program(&self, replacement: &str, replaced: &Advice<'_>) -> String {
        replacement.strip_prefix(PROGRAM).map_or_else(|| self.why(replaced), str::to_owned)
    }

    /// The line to print in place of `advice`, or `None` if that is accepted.
    fn replacement(&mut self, advice: &Advice<'_>) -> Option<String> {
        if !advice.actions.iter().any(|action| self.needs_review(advice, action)) {
            return None;
        }
        let line = advice.to_string();
        if let Some(known) = self.reviewed.get(&line) {
            return known.clone();
        }
        if self.reviewed.len() >= REVIEWS_MAX {
            return Some(format!("{PROGRAM}{}", self.why(advice)));
        }
        let replacement = match cluster_equivalent(advice, self.node, self.start).filter(|_| self.is_managed(advice)) {
            Some(equivalent) => {
                Advice::parse(&equivalent).and_then(|it| self.follow(&it, 0)).or(Some(equivalent.clone()))
            }
            None => self.follow(advice, 0),
        };
        self.reviewed.insert(line, replacement.clone());
        replacement
    }

    /// Returns `None` if `advice` is accepted. Otherwise it returns what its refusal advises, with the reason as a note.
    fn follow(&self, advice: &Advice<'_>, followed: usize) -> Option<String> {
        let refusal = self.review(advice).err()?;
        let in_message = || sentences::commands(&refusal.message).next().map(|(_, command)| command.to_owned());
        let next = refusal.advice.as_ref().map(|next| format!("{PROGRAM}{next}")).or_else(in_message);
        let next = next.unwrap_or_else(|| self.explanation(advice));
        let line = match Advice::parse(&next) {
            // The operator has not seen the message that explains why something should be discarded.
            Some(own) if followed == FOLLOWED_MAX || own.actions.iter().any(AdvisedAction::is_destructive) => {
                self.explanation(advice)
            }
            Some(own) => match self.follow(&own, followed + 1) {
                Some(replacement) => return Some(replacement),
                None => next.clone(),
            },
            None => next.clone(),
        };
        Some(with_notes(&line, &[sentences::first_clause(&refusal.message)]))
    }

    fn needs_review(&self, advice: &Advice<'_>, action: &AdvisedAction<'_>) -> bool {
        match action {
            // No repair makes the cluster accept such a command.
            AdvisedAction::Verb { .. } => self.is_managed(advice),
            AdvisedAction::Cluster(_) | AdvisedAction::Storage(_) => {
                self.has_quorum && !advice.has_condition() && !action.has_placeholder()
            }
            AdvisedAction::Other(_) => false,
        }
    }

    /// Whether the advice has one of DRBD's commands for a resource that the cluster runs.
    fn is_managed(&self, advice: &Advice<'_>) -> bool {
        let is_managed =
            |resource| self.state.configuration().and_then(|it| effective::service_of(it, resource)).is_some();
        advice.actions.iter().any(|it| matches!(it, AdvisedAction::Verb { resource, .. } if is_managed(*resource)))
    }

    /// Reviews each command on the state that the commands before it would leave.
    fn review(&self, advice: &Advice<'_>) -> Result<(), Error> {
        let mut changed: Option<ClusterState> = None;
        let mut pending: Option<Entry> = None;
        for action in advice.actions.iter().filter(|action| self.needs_review(advice, action)) {
            if let Some(entry) = pending.take() {
                let applied = changed.get_or_insert_with(|| self.state.clone()).apply(LeaderId::default(), &entry);
                applied.map_err(|refusal| Error::new(refusal.to_string()))?;
            }
            let state = changed.as_ref().unwrap_or(self.state);
            match action {
                AdvisedAction::Verb { verb, resource, words } => {
                    let consent = if words.contains(&"--force") { Consent::Forced } else { Consent::Plain };
                    self.review_verb(state, advice.place(), *verb, resource, consent)?;
                }
                AdvisedAction::Storage(action) => {
                    let mut edit = Edit::new(state, self.now, self.now.0);
                    action.plan(&mut edit, self.node)?;
                    pending = edit.into_reviewed_entry(0, self.node);
                    if let Some(entry) = &pending {
                        promises::review(state, entry, &ReviewOptions::default(), self.now)?;
                    }
                }
                AdvisedAction::Cluster(words) => pending = self.review_command(state, words)?,
                AdvisedAction::Other(_) => {}
            }
        }
        Ok(())
    }

    fn review_verb(
        &self,
        state: &ClusterState,
        place: Place<'_>,
        verb: ReplicaVerb,
        resource: &str,
        consent: Consent,
    ) -> Result<(), Error> {
        let change = LocalChange::Verb { resource: resource.into(), verb };
        let review_on = |node: &str| promises::review_local(state, node, &change, consent, self.now).map(drop);
        match place {
            Place::Here => review_on(self.node),
            Place::Named(node) if state.members.contains_key(node) => review_on(node),
            // The peer runs kernel DRBD.
            Place::Named(_) => Ok(()),
            Place::Described if state.members.keys().any(|node| review_on(node).is_ok()) => Ok(()),
            Place::Described => review_on(self.node),
        }
    }

    /// Reviews a command of the cluster language, and returns its entry if it has one.
    fn review_command(&self, state: &ClusterState, words: &[&str]) -> Result<Option<Entry>, Error> {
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
    fn subject<'b>(&self, advice: &Advice<'b>) -> Option<&'b str> {
        let is_service =
            |id: &&str| self.state.configuration().is_some_and(|it| tree::find(&it.services, id).is_some());
        advice.actions.iter().find_map(|action| match action {
            AdvisedAction::Verb { resource, .. } => Some(*resource),
            AdvisedAction::Storage(action) => Some(action.subject()),
            AdvisedAction::Cluster(words) => {
                words.iter().copied().skip(2).find(|word| is_service(word) || self.state.members.contains_key(*word))
            }
            AdvisedAction::Other(_) => None,
        })
    }

    /// The `why` that reviews the advice about the same subject first, without the program's name.
    fn why(&self, advice: &Advice<'_>) -> String {
        self.subject(advice).map_or_else(|| "status".to_owned(), |subject| format!("why {subject}"))
    }

    /// The line that shows the subject of refused advice.
    fn explanation(&self, advice: &Advice<'_>) -> String {
        match self.subject(advice).filter(|subject| self.state.catalog().volumes.contains_key(*subject)) {
            Some(volume) => format!("shimai volume show {volume}"),
            None => format!("{PROGRAM}{}", self.why(advice)),
        }
    }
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
        // A sentence can name a command without its arguments.
        Ok(_) | Err(CommandError::Missing { .. }) => return Ok(()),
        Err(error) => return Err(refused(&error)),
    };
    plan_configuration(edit, &mut change, consent, "", "")
}

/// Replaces `up` and `down` in a line about a resource that the cluster manages. Unlike the gate, it plans nothing.
pub fn for_managed_resource(line: &mut String, node: &str, start: StartAdvice<'_>) {
    if let Some(equivalent) = Advice::parse(line).and_then(|advice| cluster_equivalent(&advice, node, start)) {
        *line = equivalent;
    }
}

/// The line by which the cluster starts or restarts a replica, for advice to do that by hand.
fn cluster_equivalent(advice: &Advice<'_>, own: &str, start: StartAdvice<'_>) -> Option<String> {
    let (node, notes) = match advice.place() {
        Place::Here => (own, &advice.notes[..]),
        // The first two notes say that the command is for the peer.
        Place::Named(peer) => (peer, advice.notes.get(2..).unwrap_or_default()),
        Place::Described => return None,
    };
    let line = match &advice.actions[..] {
        [AdvisedAction::Verb { verb: ReplicaVerb::Up, resource, .. }] => start(resource, node)?,
        [AdvisedAction::Verb { verb: ReplicaVerb::Down, resource, .. }, _, ..] => {
            format!("shimai resource restart {resource} {node}")
        }
        _ => return None,
    };
    Some(with_notes(&line, notes))
}
