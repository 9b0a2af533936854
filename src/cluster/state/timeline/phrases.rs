//! Formats timeline events with the phrases of their kinds. Translations are in the command line tool's message catalogue.

use super::{EventKind, TimelineEvent};
use crate::status::Timestamp;

/// The maximum number of services named in one line. The rest are only counted.
const SERVICES_MAX: usize = 8;

/// A language in which the timeline can be shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Language {
    /// English.
    #[default]
    English,
    /// Japanese.
    Japanese,
}

impl Language {
    /// Selects the language from a code such as `ja`, or a locale such as `ja_JP.UTF-8`. Anything else gives English.
    #[must_use]
    pub fn of(code: &str) -> Self {
        if code == "ja" || code.starts_with("ja_") { Self::Japanese } else { Self::English }
    }
}

/// A function that translates an English phrase and keeps its placeholders.
pub type Translator<'a> = &'a dyn Fn(&str) -> String;

/// Formats events as lines, each with its time. Consecutive identical role changes of several services on one node
/// share a line.
#[must_use]
pub fn format_events<'a>(
    events: impl IntoIterator<Item = &'a TimelineEvent>,
    translate: Translator<'_>,
) -> Vec<(Timestamp, String)> {
    let mut lines: Vec<TimelineEvent> = Vec::new();
    for event in events {
        let is_same = |last: &&mut TimelineEvent| {
            let is_step =
                matches!(last.kind, EventKind::Started | EventKind::Stopped | EventKind::Promoted | EventKind::Demoted);
            is_step && last.kind == event.kind && last.node == event.node
        };
        match lines.last_mut().filter(is_same) {
            Some(last) => last.services.extend(event.services.iter().cloned()),
            None => lines.push(event.clone()),
        }
    }
    lines.iter().map(|event| (event.at, format_translated(event, translate))).collect()
}

/// Formats one line per event, with its number and that of its cause: `#8 <- #7  web started on b`.
#[must_use]
pub fn format_with_causes<'a>(
    events: impl IntoIterator<Item = &'a TimelineEvent>,
    translate: Translator<'_>,
) -> Vec<(Timestamp, String)> {
    let line = |event: &TimelineEvent| {
        let cause = event.cause.map(|cause| format!(" <- #{cause}")).unwrap_or_default();
        (event.at, format!("#{}{cause}  {}", event.number, format_translated(event, translate)))
    };
    events.into_iter().map(line).collect()
}

/// Formats one event in English.
#[must_use]
pub fn format_event(event: &TimelineEvent) -> String {
    format_translated(event, &str::to_owned)
}

fn format_translated(event: &TimelineEvent, translate: Translator<'_>) -> String {
    let TimelineEvent { kind, node, services, detail, .. } = event;
    let left = services.len().saturating_sub(SERVICES_MAX);
    let mut named = services[..services.len() - left].join(", ");
    if left > 0 {
        named = fill_placeholders(&translate("{services} and {detail} more"), node, &named, &left.to_string());
    }
    fill_placeholders(&translate(kind.phrase()), node, &named, detail)
}

fn fill_placeholders(mut rest: &str, node: &str, services: &str, detail: &str) -> String {
    let mut text = String::new();
    // Substitute in one pass, because the values may contain braces.
    while let Some((before, (name, after))) = rest.split_once('{').and_then(|(a, b)| Some((a, b.split_once('}')?))) {
        text += before;
        text += match name {
            "node" => node,
            "services" => services,
            _ => detail,
        };
        rest = after;
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventKind, services: &[&str]) -> TimelineEvent {
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        TimelineEvent {
            number: 1,
            cause: None,
            at: Timestamp(7),
            kind,
            node: "N".into(),
            services,
            detail: "{node}".into(),
        }
    }

    /// Monitoring systems match these phrases: lines may be added, but never changed.
    #[test]
    fn phrases_stay_as_they_are() {
        let english = "\
Node N has joined
Node N is lost
Node N has left
Fencing of N begins, by {node}
Fencing of N succeeded, as {node} says
Fencing of N failed: {node}
Start to fail-over from N: S, T
Fail-over from N succeeded: S, T
S, T started on N
S, T stopped on N
S, T promoted on N
S, T demoted on N
S, T moved from {node} to N
S, T failed on N: {node}
N changed the configuration: {node}";
        assert_eq!(EventKind::NON_STORAGE.map(|kind| format_event(&event(kind, &["S", "T"]))).join("\n"), english);
    }

    #[test]
    fn services_that_start_one_after_the_other_are_one_line() {
        let names: Vec<String> = (1..=10).map(|number| format!("s{number}")).collect();
        let mut all: Vec<TimelineEvent> = names.iter().map(|name| event(EventKind::Started, &[name])).collect();
        all.push(event(EventKind::Failed, &["s1"]));
        all.push(event(EventKind::Failed, &["s2"]));
        let lines: Vec<String> = format_events(&all, &str::to_owned).into_iter().map(|(_, texts)| texts).collect();
        let expected = [
            "s1, s2, s3, s4, s5, s6, s7, s8 and 2 more started on N",
            "s1 failed on N: {node}",
            "s2 failed on N: {node}",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn the_language_is_that_of_the_environment() {
        for (code, language) in [
            ("ja", Language::Japanese),
            ("ja_JP.UTF-8", Language::Japanese),
            ("jam", Language::English),
            ("C", Language::English),
            ("", Language::English),
        ] {
            assert_eq!(Language::of(code), language, "{code}");
        }
    }
}
