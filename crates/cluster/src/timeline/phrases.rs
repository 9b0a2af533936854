//! The English text of timeline events. Translations are in the command line tool's message catalogue.
//!
//! Programs search the output for these phrases (`Node .* is lost`), so they are a stable interface: a released phrase
//! never changes, and a new event gets a new one. The test below lists them all.

use super::{Happening, Kind};
use crate::status::Moment;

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

/// The phrase for an event kind, with the placeholders `{node}`, `{services}` and `{detail}`.
const fn phrase(kind: Kind) -> &'static str {
    match kind {
        Kind::NodeJoined => "Node {node} has joined",
        Kind::NodeLost => "Node {node} is lost",
        Kind::NodeLeft => "Node {node} has left",
        Kind::FencingBegun => "Fencing of {node} begins, by {detail}",
        Kind::FencingSucceeded => "Fencing of {node} succeeded, as {detail} says",
        Kind::FencingFailed => "Fencing of {node} failed: {detail}",
        Kind::FailoverBegun => "Start to fail-over from {node}: {services}",
        Kind::FailoverSucceeded => "Fail-over from {node} succeeded: {services}",
        Kind::Started => "{services} started on {node}",
        Kind::Stopped => "{services} stopped on {node}",
        Kind::Promoted => "{services} promoted on {node}",
        Kind::Demoted => "{services} demoted on {node}",
        Kind::Moved => "{services} moved from {detail} to {node}",
        Kind::Failed => "{services} failed on {node}: {detail}",
        Kind::Configured => "{node} changed the configuration: {detail}",
    }
}

/// A function that translates an English phrase and keeps its placeholders.
pub type Wording<'a> = &'a dyn Fn(&str) -> String;

/// Formats events as lines, each with its time. Consecutive identical role changes of several services on one node
/// share a line.
#[must_use]
pub fn tell<'a>(happenings: impl IntoIterator<Item = &'a Happening>, wording: Wording<'_>) -> Vec<(Moment, String)> {
    let mut told: Vec<Happening> = Vec::new();
    for happening in happenings {
        let is_same = |last: &&mut Happening| {
            let is_step = matches!(last.kind, Kind::Started | Kind::Stopped | Kind::Promoted | Kind::Demoted);
            let is_storage = last.storage().or(happening.storage()).is_some();
            is_step && !is_storage && last.kind == happening.kind && last.node == happening.node
        };
        match told.last_mut().filter(is_same) {
            Some(last) => last.services.extend(happening.services.iter().cloned()),
            None => told.push(happening.clone()),
        }
    }
    told.iter().map(|happening| (happening.at, worded(happening, wording))).collect()
}

/// Formats one line per event, with its number and that of its cause: `#8 <- #7  web started on b`.
#[must_use]
pub fn tell_with_causes<'a>(
    happenings: impl IntoIterator<Item = &'a Happening>,
    wording: Wording<'_>,
) -> Vec<(Moment, String)> {
    let line = |happening: &Happening| {
        let cause = happening.cause.map(|cause| format!(" <- #{cause}")).unwrap_or_default();
        (happening.at, format!("#{}{cause}  {}", happening.number, worded(happening, wording)))
    };
    happenings.into_iter().map(line).collect()
}

/// Formats one event in English.
#[must_use]
pub fn words(happening: &Happening) -> String {
    worded(happening, &str::to_owned)
}

fn worded(happening: &Happening, wording: Wording<'_>) -> String {
    let Happening { kind, node, services, detail, .. } = happening;
    if let Some((kind, subject)) = happening.storage() {
        return filled(&wording(kind.phrase()), node, subject, detail);
    }
    let left = services.len().saturating_sub(SERVICES_MAX);
    let mut named = services[..services.len() - left].join(", ");
    if left > 0 {
        named = filled(&wording("{services} and {detail} more"), node, &named, &left.to_string());
    }
    filled(&wording(phrase(*kind)), node, &named, detail)
}

fn filled(mut rest: &str, node: &str, services: &str, detail: &str) -> String {
    let mut said = String::new();
    // Substitute in one pass, because the values may contain braces.
    while let Some((before, (name, after))) = rest.split_once('{').and_then(|(a, b)| Some((a, b.split_once('}')?))) {
        said += before;
        said += match name {
            "node" => node,
            "services" => services,
            _ => detail,
        };
        rest = after;
    }
    said + rest
}

impl Kind {
    /// Every kind of timeline event, in the order of declaration.
    pub const ALL: [Self; 15] = [
        Self::NodeJoined,
        Self::NodeLost,
        Self::NodeLeft,
        Self::FencingBegun,
        Self::FencingSucceeded,
        Self::FencingFailed,
        Self::FailoverBegun,
        Self::FailoverSucceeded,
        Self::Started,
        Self::Stopped,
        Self::Promoted,
        Self::Demoted,
        Self::Moved,
        Self::Failed,
        Self::Configured,
    ];
}

#[cfg(test)]
mod tests {
    use super::*;

    fn happening(kind: Kind, services: &[&str]) -> Happening {
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        Happening { number: 1, cause: None, at: Moment(7), kind, node: "N".into(), services, detail: "{node}".into() }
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
        assert_eq!(Kind::ALL.map(|kind| words(&happening(kind, &["S", "T"]))).join("\n"), english);
    }

    #[test]
    fn services_that_start_one_after_the_other_are_one_line() {
        let names: Vec<String> = (1..=10).map(|number| format!("s{number}")).collect();
        let mut all: Vec<Happening> = names.iter().map(|name| happening(Kind::Started, &[name])).collect();
        all.push(happening(Kind::Failed, &["s1"]));
        all.push(happening(Kind::Failed, &["s2"]));
        let told: Vec<String> = tell(&all, &str::to_owned).into_iter().map(|(_, words)| words).collect();
        let expected = [
            "s1, s2, s3, s4, s5, s6, s7, s8 and 2 more started on N",
            "s1 failed on N: {node}",
            "s2 failed on N: {node}",
        ];
        assert_eq!(told, expected);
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
