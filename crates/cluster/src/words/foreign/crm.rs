//! The language of crmsh (crm(8)) in that of `pcs`, which is ours.

use super::{Step, Words, command};

/// What Pacemaker writes among the options by itself.
const BOOKKEEPING: [&str; 6] = [
    "dc-version=",
    "cluster-infrastructure=",
    "cluster-name=",
    "have-watchdog=",
    "last-lrm-refresh=",
    "expected-quorum-votes=",
];

/// What stands behind `crm`.
pub(super) fn typed(words: &[&str]) -> Vec<Step> {
    match words {
        [option, rest @ ..] if option.starts_with('-') && !rest.first().is_some_and(|it| it.starts_with('-')) => {
            typed(rest)
        }
        ["configure", rest @ ..] => configure(rest),
        [] | ["status" | "cluster", ..] => Vec::new(),
        [first, rest @ ..] => vec![command(first, rest.iter().copied())],
    }
}

/// What stands behind `crm configure`.
pub(super) fn configure(words: &[&str]) -> Vec<Step> {
    let words: Vec<&str> = words.iter().copied().filter(|it| !it.starts_with("$id=") && *it != "params").collect();
    let pairs = |rest: &[&str]| -> Words {
        let is_said = |it: &&&str| it.contains('=') && !BOOKKEEPING.iter().any(|name| it.starts_with(name));
        rest.iter().filter(is_said).map(|it| (*it).to_owned()).collect()
    };
    let set = |head: &str, subject: Option<&str>, rest: &[&str]| {
        let pairs = pairs(rest);
        (!pairs.is_empty()).then(|| command(head, subject.map(str::to_owned).into_iter().chain(pairs)))
    };
    let is_involved = words.iter().any(|it| it.starts_with(['(', '[', '{']) || ["rule", "utilization"].contains(it));
    match &words[..] {
        [] | ["show" | "edit" | "commit" | "verify" | "end" | "quit" | "bye", ..] => Vec::new(),
        ["location", id, resource, "rule", rest @ ..] if !rest.contains(&"rule") => vec![rule(id, resource, rest)],
        _ if is_involved => vec![unknown(&words)],
        ["primitive", id, agent, rest @ ..] => {
            let (head, agent) =
                agent.strip_prefix("stonith:").map_or(("resource create", *agent), |it| ("stonith create", it));
            vec![command(head, [&[*id, agent], rest].concat())]
        }
        ["group", id, rest @ ..] => {
            let members = words[1..].iter().copied().take_while(|it| *it != "meta");
            [command("resource group add", members)].into_iter().chain(set("resource meta", Some(id), rest)).collect()
        }
        [kind @ ("clone" | "ms" | "master"), id, inner, rest @ ..] => {
            let head = if *kind == "clone" { "resource clone" } else { "resource promotable" };
            vec![command(head, [*inner, *id].map(str::to_owned).into_iter().chain(pairs(rest)))]
        }
        ["location", id, resource, roles @ .., worth, node] => {
            vec![command("constraint location add", [&[*id, resource, node, &score(worth)], roles].concat())]
        }
        ["colocation", id, worth, one, other] => {
            let last: [&str; 2] = [&score(worth), &format!("id={id}")];
            vec![command("constraint colocation add", [&turned(one)[..], &["with"], &turned(other), &last].concat())]
        }
        ["order", id, rest @ ..] => order(id, rest),
        ["property", rest @ ..] => pairs(rest).into_iter().map(|pair| command("property set", [pair])).collect(),
        ["rsc_defaults", rest @ ..] => set("resource defaults", None, rest).into_iter().collect(),
        ["op_defaults", rest @ ..] => set("resource op defaults", None, rest).into_iter().collect(),
        ["node", rest @ ..] => {
            let name = rest.iter().copied().find(|it| !it.ends_with(':'));
            [command("node add", name)].into_iter().chain(set("node attribute", name, rest)).collect()
        }
        _ => vec![unknown(&words)],
    }
}

fn unknown(words: &[&str]) -> Step {
    Step::LeftOut(format!("this form of `{}` is not read; import what `cibadmin --query` prints instead", words[0]))
}

/// `inf:` and its like.
fn score(word: &str) -> String {
    word.trim_end_matches(':').to_lowercase().replace("infinity", "inf").replace("inf", "INFINITY")
}

/// `data:promote` is `promote data`.
fn turned(word: &str) -> Vec<&str> {
    word.rsplit(':').collect()
}

fn rule(id: &str, resource: &str, rest: &[&str]) -> Step {
    let Some(place) = rest.iter().position(|word| word.ends_with(':')) else { return unknown(&["location"]) };
    let worth = score(rest[place]);
    let worth = match worth.ends_with("INFINITY") || worth.parse::<i32>().is_ok() {
        true => format!("score={worth}"),
        false => format!("score-attribute={}", rest[place].trim_end_matches(':')),
    };
    let (id, roles) = (format!("id={id}"), rest[..place].iter().map(|it| it.trim_start_matches('$')));
    command(
        "constraint location rule",
        [resource, &worth, &id].into_iter().chain(roles).chain(rest[place + 1..].iter().copied()),
    )
}

/// Each comes after the one before it.
fn order(id: &str, rest: &[&str]) -> Vec<Step> {
    let (kind, rest) = match rest {
        [kind, rest @ ..] if kind.ends_with(':') => (kind.to_lowercase(), rest),
        _ => (String::new(), rest),
    };
    let kind = match kind.as_str() {
        "optional:" | "advisory:" | "0:" => "kind=Optional",
        "serialize:" => "kind=Serialize",
        _ => "kind=Mandatory",
    };
    let (options, parts): (Vec<&str>, Vec<&str>) = rest.iter().partition(|it| it.contains('='));
    let pair = |(place, pair): (usize, &[&str])| {
        let id = if place == 0 { format!("id={id}") } else { format!("id={id}-{place}") };
        // Of just two, as in the CIB, the second has the action of the first unless it names one.
        let same = pair[0].split_once(':').map(|it| it.1).filter(|_| parts.len() == 2 && !pair[1].contains(':'));
        command(
            "constraint order",
            [&turned(pair[0])[..], &["then"], same.as_slice(), &turned(pair[1]), &[kind, &id], &options].concat(),
        )
    };
    if parts.len() < 2 { vec![unknown(&["order"])] } else { parts.windows(2).enumerate().map(pair).collect() }
}
