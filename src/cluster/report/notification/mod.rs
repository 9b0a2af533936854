//! Decides which changes of the health are sent to the recipients of health alerts, when, and by which member.
//!
//! ```text
//! health ─▶ compare with what the recipient has been sent ─▶ wait until that is stable ─▶ send ─▶ record in the cluster log
//! ```
//!
//! The leader decides. A partition without quorum has no leader, so its first member decides, and records its messages when the
//! quorum returns. A message is recorded after it was sent: if the member dies in between, the message is repeated and not lost.
//!
//! Invariant: each recipient has at most one message in flight.
//!
//! Not here: the text (`message`), and sending (`daemon::monitoring::alerts`).

mod message;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shimai_model::backoff::Backoff;
use shimai_model::time::Instant;

pub use self::message::{Message, Origin};
use super::health::Health;
use crate::catalog::Edit;
use crate::configuration::{Alert, Recipient, health_alert};
use crate::state::ClusterState;
use crate::state::catalog::reported::{ProblemId, ReportedProblem};
use shimai_model::finding::{Code, Finding, Severity};

/// How long a change must last before it is sent. A failover ends sooner, so its steps are not reported.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// How long a change waits for others while the health keeps changing.
const GATHER_TIME_MAX: Duration = Duration::from_secs(60);

/// The pause after a message, which limits the messages about a problem that comes and goes. A new kind of problem does not wait.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The time without a message after which the pause is short again.
const PAUSE_RESET_TIME: Duration = Duration::from_secs(900);

/// The delay before a failed message is tried again.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(300));

/// Limits of the record in the cluster log. Further problems with the same code are sent when earlier ones have ended.
const PROBLEMS_PER_CODE_MAX: usize = 50;
const FACT_CHARACTERS_MAX: usize = 300;

/// Whether `own` decides about the messages. `leader` is `None` without quorum, and `missing` has the unreachable members.
#[must_use]
pub fn is_sender(state: &ClusterState, own: &str, leader: Option<&str>, missing: &[String]) -> bool {
    let mut reachable = state.members.keys().filter(|name| !missing.contains(name) && !state.leaving.contains(*name));
    leader.or_else(|| reachable.next().map(String::as_str)) == Some(own)
}

/// The recipients of the enabled health alerts.
pub fn enabled_recipients(state: &ClusterState) -> impl Iterator<Item = (&Alert, &Recipient)> {
    state.configuration().into_iter().flat_map(health_alert::recipients).filter(|(alert, _)| alert.is_enabled)
}

/// A message that is due. Pass it to [`Notifier::on_sent`] or [`Notifier::on_failed`] afterwards.
#[derive(Clone, Debug)]
pub struct Notification {
    /// The alert of the recipient.
    pub alert: Alert,
    /// The one recipient of this message.
    pub recipient: Recipient,
    /// What to send.
    pub message: Message,
    changes: Changes,
}

/// What one message reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Changes {
    begun: Vec<ReportedProblem>,
    ended: Vec<ReportedProblem>,
}

impl Changes {
    /// Updates the problems that a recipient knows. Applying it twice has the same result.
    fn apply(&self, reported: &mut Vec<ReportedProblem>) {
        reported.retain(|known| self.begun.iter().chain(&self.ended).all(|changed| changed.id != known.id));
        reported.extend_from_slice(&self.begun);
    }
}

/// The state of one member's decisions.
#[derive(Debug, Default)]
pub struct Notifier {
    /// By the recipient's id.
    recipients: BTreeMap<String, RecipientState>,
}

#[derive(Debug)]
struct RecipientState {
    /// The address. A recipient with the same id and another address starts again.
    value: String,
    /// When each change that is not sent yet was first seen.
    pending: BTreeMap<(Direction, ProblemId), Instant>,
    /// The messages that were sent, and that the cluster log does not have yet.
    unrecorded: Vec<Changes>,
    is_sending: bool,
    last_sent: Option<Instant>,
    pause: Backoff,
    retry_at: Instant,
    retry_delays: Backoff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    Begins,
    Ends,
}

impl Notifier {
    /// Takes one observation of the health on the sender, and returns the messages that are due.
    pub fn observe(
        &mut self,
        now: Instant,
        state: &ClusterState,
        health: &Health,
        origin: &Origin,
    ) -> Vec<Notification> {
        self.forget_removed(state);
        let problems = Problems::of(state, health);
        let mut due = Vec::new();
        for (alert, recipient) in enabled_recipients(state) {
            let known = self.recipients.entry(recipient.id.clone()).or_insert_with(|| RecipientState::new(recipient));
            let mut reported = state.catalog.reported.get(&recipient.id).cloned().unwrap_or_default();
            known.unrecorded.iter().for_each(|changes| changes.apply(&mut reported));
            known.update_pending(now, &problems, &reported);
            if let Some(changes) = known.due_changes(now, &problems, &reported) {
                known.is_sending = true;
                let begun = Vec::from_iter(changes.begun.iter().map(|problem| problems.notable[&problem.id]));
                let message = Message::of_changes(origin, health, &begun, &changes.ended);
                due.push(Notification { alert: alert.clone(), recipient: recipient.clone(), message, changes });
            }
        }
        due
    }

    /// Forgets the observations, because this member is not the sender or has no enabled health alert.
    pub fn stand_by(&mut self, state: &ClusterState) {
        self.forget_removed(state);
        self.recipients.values_mut().for_each(|known| known.pending.clear());
    }

    /// Notes that the recipient has accepted the message.
    pub fn on_sent(&mut self, now: Instant, notification: Notification) {
        let Some(known) = self.end_sending(&notification) else { return };
        match known.last_sent.replace(now) {
            Some(earlier) if now.since(earlier) < PAUSE_RESET_TIME => _ = known.pause.advance(),
            _ => known.pause.reset(),
        }
        known.retry_delays.reset();
        known.unrecorded.push(notification.changes);
    }

    /// Notes that no member could deliver the message. The next attempt reports the health of its own time.
    pub fn on_failed(&mut self, now: Instant, notification: &Notification) {
        if let Some(known) = self.end_sending(notification) {
            known.retry_at = now + known.retry_delays.advance();
        }
    }

    /// Whether a message was sent that the cluster log does not have yet.
    #[must_use]
    pub fn has_unrecorded(&self) -> bool {
        self.recipients.values().any(|known| !known.unrecorded.is_empty())
    }

    /// Adds the sent messages to the catalog. Call [`on_recorded`](Self::on_recorded) when the edit is committed.
    pub fn record(&self, edit: &mut Edit<'_>) {
        for (id, known) in self.recipients.iter().filter(|(id, known)| known.is_configured(edit.state, id)) {
            let reported = edit.catalog.reported.entry(id.clone()).or_default();
            known.unrecorded.iter().for_each(|changes| changes.apply(reported));
        }
        edit.catalog.reported.retain(|_, problems| !problems.is_empty());
    }

    /// Notes that the cluster log has all sent messages.
    pub fn on_recorded(&mut self) {
        self.recipients.values_mut().for_each(|known| known.unrecorded.clear());
    }

    fn end_sending(&mut self, Notification { recipient, .. }: &Notification) -> Option<&mut RecipientState> {
        let known = self.recipients.get_mut(&recipient.id).filter(|known| known.value == recipient.value)?;
        known.is_sending = false;
        Some(known)
    }

    fn forget_removed(&mut self, state: &ClusterState) {
        self.recipients.retain(|id, known| known.is_configured(state, id));
    }
}

impl RecipientState {
    fn new(recipient: &Recipient) -> Self {
        Self {
            value: recipient.value.clone(),
            pending: BTreeMap::new(),
            unrecorded: Vec::new(),
            is_sending: false,
            last_sent: None,
            pause: PAUSES,
            retry_at: Instant::default(),
            retry_delays: RETRY_DELAYS,
        }
    }

    fn is_configured(&self, state: &ClusterState, id: &str) -> bool {
        let mut all = state.configuration().into_iter().flat_map(health_alert::recipients);
        all.any(|(_, recipient)| recipient.id == id && recipient.value == self.value)
    }

    /// Sets `pending` to the differences between the problems and what the recipient knows.
    fn update_pending(&mut self, now: Instant, problems: &Problems<'_>, reported: &[ReportedProblem]) {
        let known = BTreeSet::from_iter(reported.iter().map(|problem| &problem.id));
        let mut counts = BTreeMap::<&str, usize>::new();
        known.iter().for_each(|id| *counts.entry(&id.code).or_default() += 1);
        let begun = problems.notable.keys().filter(|id| !known.contains(id)).filter(|id| {
            let count = counts.entry(&id.code).or_default();
            *count += 1;
            *count <= PROBLEMS_PER_CODE_MAX
        });
        let ended = known.iter().filter(|id| problems.has_ended(id));
        let changes = begun.map(|id| (Direction::Begins, id.clone()));
        let changes = changes.chain(ended.map(|id| (Direction::Ends, (*id).clone())));
        let earlier = std::mem::take(&mut self.pending);
        for change in changes {
            let since = earlier.get(&change).copied().unwrap_or(now);
            self.pending.insert(change, since);
        }
    }

    /// The changes to send now, if a message is due.
    fn due_changes(&self, now: Instant, problems: &Problems<'_>, reported: &[ReportedProblem]) -> Option<Changes> {
        let ages = self.pending.values().map(|since| now.since(*since));
        let is_gathered = ages.clone().min()? >= SETTLE_TIME || ages.max()? >= GATHER_TIME_MAX;
        if !is_gathered || self.is_sending || now < self.retry_at {
            return None;
        }
        let mut changes = Changes::default();
        for ((direction, id), _) in self.pending.iter().filter(|(_, since)| now.since(**since) >= SETTLE_TIME) {
            match direction {
                Direction::Begins => {
                    let fact = problems.notable[id].fact.chars().take(FACT_CHARACTERS_MAX).collect();
                    changes.begun.push(ReportedProblem { id: id.clone(), fact });
                }
                Direction::Ends => changes.ended.extend(reported.iter().find(|known| known.id == *id).cloned()),
            }
        }
        let has_new_kind = changes.begun.iter().any(|new| reported.iter().all(|known| known.id.code != new.id.code));
        let is_paused = self.last_sent.is_some_and(|at| now.since(at) < self.pause.delay());
        (has_new_kind || !is_paused).then_some(changes)
    }
}

/// The findings of one observation, by their ids.
struct Problems<'a> {
    /// The causes, and the consequences that affect clients. Only these begin a message.
    notable: BTreeMap<ProblemId, &'a Finding>,
    present: BTreeSet<ProblemId>,
    /// The members whose own findings are unknown.
    silent: BTreeSet<&'a str>,
    has_quorum: bool,
}

impl<'a> Problems<'a> {
    fn of(state: &ClusterState, health: &'a Health) -> Self {
        let mut problems =
            Self { notable: BTreeMap::new(), present: BTreeSet::new(), silent: BTreeSet::new(), has_quorum: true };
        for finding in health.warnings.iter().filter(|finding| finding.severity != Severity::Notice) {
            let id = problem_id(state, finding);
            if finding.follows.is_none() || finding.severity == Severity::Error {
                problems.notable.entry(id.clone()).or_insert(finding);
            }
            problems.present.insert(id);
            match finding.code {
                Code::NodeUnreachable | Code::HealthUnknown => _ = problems.silent.insert(&finding.subject),
                Code::NoQuorum | Code::ManagerStopped => problems.has_quorum = false,
                _ => {}
            }
        }
        problems
    }

    /// A finding also disappears when the member that reports it is lost, or the quorum. That is not its end.
    ///
    /// Nor is it if a consequence of another problem has taken its place, as a failed start does that of a failed disk after a reboot.
    fn has_ended(&self, id: &ProblemId) -> bool {
        let is_hidden = !self.has_quorum || id.nodes.iter().any(|node| self.silent.contains(node.as_str()));
        let is_replaced = self.present.iter().any(|other| {
            !self.notable.contains_key(other)
                && other.subject == id.subject
                && other.nodes == id.nodes
                && !id.nodes.is_empty()
        });
        !is_hidden && !is_replaced && !self.present.contains(id)
    }
}

/// A finding from another member has its nodes only in its text, so the members' names are searched there.
fn problem_id(state: &ClusterState, finding: &Finding) -> ProblemId {
    // The quorum can return without the voters that this finding names.
    let fact = if finding.code == Code::NoQuorum { "" } else { &finding.fact };
    let words = fact.split(|it: char| !it.is_alphanumeric() && !"-_.".contains(it)).chain([finding.subject.as_str()]);
    let nodes = words.filter(|word| state.members.contains_key(*word)).map(str::to_owned).collect();
    let code = serde_json::to_value(finding.code).expect("a code is a name");
    ProblemId { code: code.as_str().unwrap_or_default().to_owned(), subject: finding.subject.clone(), nodes }
}

#[cfg(test)]
mod tests;
