//! The words of the story, in every language that it is told in.
//!
//! Programs look for these phrases in what is printed (`Node .* is lost`), so they are a promise: a phrase stays as it is once a
//! version has had it, and what is new gets a new one. The test below has them all.

use super::{Happening, Kind};
use crate::cluster::status::Moment;

/// Services that are named in one line; the others are counted.
const SERVICES_MAX: usize = 8;

/// What the story can be told in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Language {
    /// English.
    #[default]
    English,
    /// Japanese.
    Japanese,
}

impl Language {
    /// By its code: `ja`, or as an environment says it, `ja_JP.UTF-8`. Who speaks something else is told in English.
    #[must_use]
    pub fn of(code: &str) -> Self {
        if code == "ja" || code.starts_with("ja_") { Self::Japanese } else { Self::English }
    }
}

/// `{node}`, `{services}` and `{detail}` stand for what a happening says.
const fn phrase(kind: Kind) -> (&'static str, &'static str) {
    match kind {
        Kind::NodeJoined => ("Node {node} has joined", "ノード {node} が参加しました"),
        Kind::NodeLost => ("Node {node} is lost", "ノード {node} が応答しなくなりました"),
        Kind::NodeLeft => ("Node {node} has left", "ノード {node} が離脱しました"),
        Kind::FencingBegun => {
            ("Fencing of {node} begins, by {detail}", "ノード {node} のフェンシングを開始しました (実行: {detail})")
        }
        Kind::FencingSucceeded => (
            "Fencing of {node} succeeded, as {detail} says",
            "ノード {node} のフェンシングに成功しました (確認: {detail})",
        ),
        Kind::FencingFailed => {
            ("Fencing of {node} failed: {detail}", "ノード {node} のフェンシングに失敗しました: {detail}")
        }
        Kind::FailoverBegun => {
            ("Start to fail-over from {node}: {services}", "{node} からのフェイルオーバーを開始しました: {services}")
        }
        Kind::FailoverSucceeded => {
            ("Fail-over from {node} succeeded: {services}", "{node} からのフェイルオーバーに成功しました: {services}")
        }
        Kind::Started => ("{services} started on {node}", "{services} が {node} で起動しました"),
        Kind::Stopped => ("{services} stopped on {node}", "{services} が {node} で停止しました"),
        Kind::Promoted => ("{services} promoted on {node}", "{services} が {node} で昇格しました"),
        Kind::Demoted => ("{services} demoted on {node}", "{services} が {node} で降格しました"),
        Kind::Moved => {
            ("{services} moved from {detail} to {node}", "{services} が {detail} から {node} に移動しました")
        }
        Kind::Failed => ("{services} failed on {node}: {detail}", "{services} が {node} で失敗しました: {detail}"),
        Kind::Configured => ("{node} changed the configuration: {detail}", "{node} が設定を変更しました: {detail}"),
    }
}

/// What has happened, in words and with its time. What happened to several services one after the other is one line.
#[must_use]
pub fn tell<'a>(happenings: impl IntoIterator<Item = &'a Happening>, language: Language) -> Vec<(Moment, String)> {
    let mut told: Vec<Happening> = Vec::new();
    for happening in happenings {
        let is_same = |last: &&mut Happening| {
            let is_step = matches!(last.kind, Kind::Started | Kind::Stopped | Kind::Promoted | Kind::Demoted);
            is_step && last.kind == happening.kind && last.node == happening.node
        };
        match told.last_mut().filter(is_same) {
            Some(last) => last.services.extend(happening.services.iter().cloned()),
            None => told.push(happening.clone()),
        }
    }
    told.iter().map(|happening| (happening.at, words(happening, language))).collect()
}

/// A line for each happening, with its number and that of its cause: `#8 <- #7  web started on b`.
#[must_use]
pub fn tell_with_causes<'a>(
    happenings: impl IntoIterator<Item = &'a Happening>,
    language: Language,
) -> Vec<(Moment, String)> {
    let line = |happening: &Happening| {
        let cause = happening.cause.map(|cause| format!(" <- #{cause}")).unwrap_or_default();
        (happening.at, format!("#{}{cause}  {}", happening.number, words(happening, language)))
    };
    happenings.into_iter().map(line).collect()
}

/// One happening.
#[must_use]
pub fn words(happening: &Happening, language: Language) -> String {
    let Happening { kind, node, services, detail, .. } = happening;
    let (english, japanese) = phrase(*kind);
    let left = services.len().saturating_sub(SERVICES_MAX);
    let mut named = services[..services.len() - left].join(", ");
    if left > 0 {
        named += &match language {
            Language::English => format!(" and {left} more"),
            Language::Japanese => format!(" 他 {left} 件"),
        };
    }
    let mut rest = match language {
        Language::English => english,
        Language::Japanese => japanese,
    };
    let mut said = String::new();
    // What is filled in may have braces of its own.
    while let Some((before, (name, after))) = rest.split_once('{').and_then(|(a, b)| Some((a, b.split_once('}')?))) {
        said += before;
        said += match name {
            "node" => node,
            "services" => &named,
            _ => detail,
        };
        rest = after;
    }
    said + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Kind; 15] = [
        Kind::NodeJoined,
        Kind::NodeLost,
        Kind::NodeLeft,
        Kind::FencingBegun,
        Kind::FencingSucceeded,
        Kind::FencingFailed,
        Kind::FailoverBegun,
        Kind::FailoverSucceeded,
        Kind::Started,
        Kind::Stopped,
        Kind::Promoted,
        Kind::Demoted,
        Kind::Moved,
        Kind::Failed,
        Kind::Configured,
    ];

    fn happening(kind: Kind, services: &[&str]) -> Happening {
        let services = services.iter().map(|name| (*name).to_owned()).collect();
        Happening { number: 1, cause: None, at: Moment(7), kind, node: "N".into(), services, detail: "{node}".into() }
    }

    fn all(language: Language) -> String {
        ALL.map(|kind| words(&happening(kind, &["S", "T"]), language)).join("\n")
    }

    /// Somebody's monitoring looks for these: a line may be added, and none may change.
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
        let japanese = "\
ノード N が参加しました
ノード N が応答しなくなりました
ノード N が離脱しました
ノード N のフェンシングを開始しました (実行: {node})
ノード N のフェンシングに成功しました (確認: {node})
ノード N のフェンシングに失敗しました: {node}
N からのフェイルオーバーを開始しました: S, T
N からのフェイルオーバーに成功しました: S, T
S, T が N で起動しました
S, T が N で停止しました
S, T が N で昇格しました
S, T が N で降格しました
S, T が {node} から N に移動しました
S, T が N で失敗しました: {node}
N が設定を変更しました: {node}";
        assert_eq!(all(Language::English), english);
        assert_eq!(all(Language::Japanese), japanese);
    }

    #[test]
    fn services_that_start_one_after_the_other_are_one_line() {
        let names: Vec<String> = (1..=10).map(|number| format!("s{number}")).collect();
        let mut all: Vec<Happening> = names.iter().map(|name| happening(Kind::Started, &[name])).collect();
        all.push(happening(Kind::Failed, &["s1"]));
        all.push(happening(Kind::Failed, &["s2"]));
        let told: Vec<String> = tell(&all, Language::English).into_iter().map(|(_, words)| words).collect();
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
