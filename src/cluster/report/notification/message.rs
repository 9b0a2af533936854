//! The message of a health alert: what has happened, what it means, and which command to run.
//!
//! Findings quote agents and operators. Each such text is escaped to one line, so it cannot add a line or a header of its own.

use serde::{Deserialize, Serialize};
use shimai_model::text::single_line;

use crate::report::health::{Cause, Health, causes};
use crate::report::name_list;
use crate::state::catalog::reported::ReportedProblem;
use shimai_model::finding::{Finding, Severity};

/// The number of new problems that the text lists, and likewise of ended ones and of the consequences of each.
const LISTED_MAX: usize = 10;

/// The longest summary and the longest line of the text, in characters.
const SUMMARY_MAX: usize = 150;
const LINE_MAX: usize = 500;

/// Where and when a message was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster's name.
    pub cluster: String,
    /// The member that has seen the changes.
    pub node: String,
    /// The date and the time of day, in UTC.
    pub time: String,
}

/// One message. Its JSON form is the body of a webhook, so the keys are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Message {
    #[serde(flatten)]
    origin: Origin,
    /// `OK`, `DEGRADED` or `NO QUORUM`, and `TEST` for `alert test`.
    status: String,
    /// One line.
    pub summary: String,
    /// The whole message, as lines of plain text.
    pub text: String,
    begun: Vec<Finding>,
    ended: Vec<EndedProblem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct EndedProblem {
    code: String,
    subject: String,
    fact: String,
}

impl Message {
    /// The message of `alert test`.
    #[must_use]
    pub fn test(origin: Origin, alert: &str) -> Self {
        let summary = format!("test of the alert {alert} from {}", origin.node);
        let lines =
            vec![format!("Test: an operator has run `shimai alert test`, and {alert} works. Nothing is to be done.")];
        Self::new(origin, "TEST", &summary, lines)
    }

    pub(super) fn of_changes(origin: &Origin, health: &Health, begun: &[&Finding], ended: &[ReportedProblem]) -> Self {
        let is_shown = |finding: &&Finding| begun.iter().any(|new| new == finding || new.explains(finding));
        let shown = Vec::from_iter(health.warnings.iter().filter(is_shown).cloned());
        let mut new_causes = causes(&shown);
        let is_error = |cause: &Cause| shown.iter().any(|it| it.fact == cause.fact && it.severity == Severity::Error);
        new_causes.sort_by_key(|cause| !is_error(cause));
        let ends = headlines_of_ends(ended);

        let mut lines = Vec::new();
        for cause in new_causes.iter().take(LISTED_MAX) {
            lines.extend(describe(cause));
            lines.push(String::new());
        }
        lines.extend(rest(new_causes.len(), "new problems"));
        lines.extend(ends.iter().take(LISTED_MAX).map(|end| format!("Ended: {end}")));
        lines.extend(rest(ends.len(), "ended problems"));
        lines.push(String::new());
        lines.push(match health.causes.len() {
            0 => format!("Health: {}", health.status),
            count => format!("Health: {}. `shimai status` lists all warnings ({count}).", health.status),
        });
        lines.dedup_by(|line, previous| line.is_empty() && previous.is_empty());

        let mut headlines = new_causes.iter().map(headline).chain(ends.iter().map(|end| format!("ended: {end}")));
        let first = headlines.next().unwrap_or_default();
        let summary = match headlines.count() {
            0 => first,
            more => format!("{first} (+{more})"),
        };
        let end = |problem: &ReportedProblem| EndedProblem {
            code: problem.id.code.clone(),
            subject: problem.id.subject.clone(),
            fact: problem.fact.clone(),
        };
        Self {
            begun: begun.iter().copied().cloned().collect(),
            ended: ended.iter().map(end).collect(),
            ..Self::new(origin.clone(), health.status, &summary, lines)
        }
    }

    fn new(origin: Origin, status: &str, summary: &str, mut lines: Vec<String>) -> Self {
        let Origin { cluster, node, time } = &origin;
        lines.push(format!("Reported by {node} of cluster {cluster} at {time}."));
        Self {
            summary: shortened(&format!("[{cluster}] {status}: {summary}"), SUMMARY_MAX),
            text: lines.iter().map(|line| shortened(line, LINE_MAX) + "\n").collect(),
            status: status.to_owned(),
            origin,
            ..Self::default()
        }
    }

    /// The body of a webhook. Chat services show `text` and take `<…>` in it for a link or a mention, so it has their escapes.
    #[must_use]
    pub fn to_json(&self) -> String {
        let text = self.text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        serde_json::to_string(&Self { text, ..self.clone() }).expect("its keys are strings")
    }
}

fn headline(cause: &Cause) -> String {
    format!("{}: {}", name_list(&cause.subjects), cause.fact)
}

fn describe(cause: &Cause) -> Vec<String> {
    let mut lines = vec![format!("Problem: {}", headline(cause)), format!("  Meaning: {}", cause.rule)];
    let listed = cause.consequences.iter().take(LISTED_MAX);
    lines.extend(listed.map(|it| format!("  Effect: {}: {}", name_list(&it.subjects), it.fact)));
    lines.extend(rest(cause.consequences.len(), "effects").map(|line| format!("  {line}")));
    lines.push(format!("  Next: {}", if cause.command.is_empty() { "shimai status" } else { &cause.command }));
    lines
}

/// One line for each ended fact, with all its subjects.
fn headlines_of_ends(ended: &[ReportedProblem]) -> Vec<String> {
    let mut groups: Vec<(&str, Vec<String>)> = Vec::new();
    for ReportedProblem { id, fact } in ended {
        match groups.iter_mut().find(|(known, _)| known == fact) {
            Some((_, subjects)) => subjects.push(id.subject.clone()),
            None => groups.push((fact, vec![id.subject.clone()])),
        }
    }
    groups.iter().map(|(fact, subjects)| format!("{}: {fact}", name_list(subjects))).collect()
}

/// The line that counts the items beyond [`LISTED_MAX`].
fn rest(count: usize, what: &str) -> Option<String> {
    (count > LISTED_MAX).then(|| format!("Further {what}: {}", count - LISTED_MAX))
}

fn shortened(text: &str, characters_max: usize) -> String {
    let mut line = single_line(text);
    if let Some((end, _)) = line.char_indices().nth(characters_max) {
        line.replace_range(end.., "...");
    }
    line
}
