//! `pcs constraint`.

use super::super::crm::score;
use super::super::omission::Omission;
use super::super::step::{ImportStep, Removal, SourceTool, Words, no_equivalent, unsupported, words};
use super::QUERIES;
use super::arguments::PcsArguments;
use shimai_cluster::configuration::score::Score;
use shimai_cluster::configuration::values::role;

pub(super) fn steps(all: &[&str], arguments: &PcsArguments<'_>) -> Result<Vec<ImportStep>, Omission> {
    let origin = SourceTool::Pcs;
    let constraint = |mut words: Words| {
        words.extend((arguments.has("--force") && !arguments.has("--autocorrect")).then(|| "--force".to_owned()));
        ImportStep::Constraint(words, origin)
    };
    let remove = |id: &&str| ImportStep::Remove(Removal::Id((*id).into(), origin));
    // A location on a node replaces earlier ones of the same resource on that node.
    let replace = |id: &str, node: &str| ImportStep::Remove(Removal::Locations(id.into(), node.into()));
    Ok(match *all {
        [_] => Vec::new(),
        ["location" | "order" | "colocation" | "ticket", verb, ..] if QUERIES.contains(&verb) => Vec::new(),
        ["remove" | "delete" | "rm", ref ids @ ..] | ["location", "remove" | "delete" | "rm", ref ids @ ..] => {
            ids.iter().map(remove).collect()
        }
        ["order", "remove" | "delete" | "rm", ref ids @ ..] => {
            ids.iter().map(|id| ImportStep::Remove(Removal::Orders((*id).into()))).collect()
        }
        ["colocation", "remove" | "delete" | "rm", one, other] => {
            vec![ImportStep::Remove(Removal::Colocations(one.into(), other.into()))]
        }
        ["location", "add", id, resource, node, score_text, ref rest @ ..] => {
            let score_text = score(score_text.trim_start_matches("score="));
            let head = [id, target(resource), node, &score_text];
            let add = constraint(words("constraint location add", head.into_iter().chain(rest.iter().copied())));
            vec![replace(target(resource), node), add]
        }
        ["location", resource, "rule", ref rest @ ..] => vec![constraint(rule(target(resource), rest))],
        ["location", resource, verb @ ("prefers" | "avoids"), ref nodes @ ..] if !nodes.is_empty() => {
            let one = |word: &&str| {
                let (node, score_text) = word.split_once('=').unwrap_or((word, "INFINITY"));
                let words =
                    words("constraint location", [target(resource), verb, &format!("{node}={}", score(score_text))]);
                [replace(target(resource), node), constraint(words)]
            };
            nodes.iter().flat_map(one).collect()
        }
        [kind @ ("order" | "colocation"), "set", ref rest @ ..] => {
            // pcs accepts both options in both kinds of set, and Pacemaker ignores the one that does not apply.
            let unused: &[&str] = if kind == "order" { &["role="] } else { &["action=", "require-all="] };
            let rest = rest.iter().filter(|word| !unused.iter().any(|name| word.starts_with(name)));
            let rest = rest.map(|word| match word.strip_prefix("score=").map(score) {
                Some(score) if kind == "order" => {
                    format!("kind={}", if score == "0" { "Optional" } else { "Mandatory" })
                }
                Some(score) => format!("score={score}"),
                None => (*word).to_owned(),
            });
            vec![constraint(words(&format!("constraint {kind} set"), rest))]
        }
        ["colocation", "add", ref rest @ ..] | ["colocation", ref rest @ ..] => vec![constraint(colocation(rest))],
        ["order", "add", first, then, ref rest @ ..] if !rest.contains(&"then") && then != "then" => {
            vec![constraint(order(&[&[first, "then", then], rest].concat()))]
        }
        ["order", "add", ref rest @ ..] | ["order", ref rest @ ..] => {
            order_chain(rest).into_iter().map(constraint).collect()
        }
        ["ticket", ..] => return Err(no_equivalent("pcs constraint ticket")),
        _ => return Err(unsupported(&format!("pcs constraint {}", all.first().unwrap_or(&"")))),
    })
}

fn target(word: &str) -> &str {
    word.strip_prefix("resource%").unwrap_or(word)
}

fn rule(resource: &str, rest: &[&str]) -> Words {
    let count = rest.iter().take_while(|word| word.contains('=')).count();
    let option = |word: &&str| match word.split_once('=')? {
        // `id` names the rule, and `constraint-id` the constraint.
        ("id", _) => None,
        ("constraint-id", id) => Some(format!("id={id}")),
        ("score", score_text) if score(score_text).parse::<Score>().is_ok() => {
            Some(format!("score={}", score(score_text)))
        }
        // pcs 0.9 takes any other score for the attribute `pingd`.
        ("score", "pingd") => Some("score-attribute=pingd".into()),
        _ => Some((*word).to_owned()),
    };
    let options = rest[..count].iter().filter_map(option);
    // Parentheses need no blanks around them.
    let spaced = |word: &&str| word.replace('(', " ( ").replace(')', " ) ");
    let condition = rest[count..].iter().flat_map(|word| match word.starts_with('(') || word.ends_with(')') {
        true => spaced(word).split_whitespace().map(str::to_owned).collect(),
        false => vec![(*word).to_owned()],
    });
    let condition = condition.filter(|word| word != "operation=date_spec");
    words("constraint location rule", [resource.to_owned()].into_iter().chain(options).chain(condition))
}

/// pcs 0.9 needs no `with`, and all versions accept roles in any case.
fn colocation(rest: &[&str]) -> Words {
    let with = rest.iter().position(|word| *word == "with");
    let (dependent, primary) = match with {
        Some(at) => (&rest[..at], &rest[at + 1..]),
        None => rest.split_at(rest.len().min(1)),
    };
    let is_value = |word: &str| word.contains('=') || score(word).parse::<Score>().is_ok();
    let (primary, values) =
        primary.split_at(primary.iter().skip(1).take_while(|word| !is_value(word)).count() + primary.len().min(1));
    let side = |side: &[&str]| match *side {
        [written, id] => vec![role(written).map_or_else(|| written.to_owned(), |role| role.to_string()), id.to_owned()],
        _ => side.iter().map(|word| (*word).to_owned()).collect(),
    };
    // shimai expects the score before the options.
    let value = |word: &&str| match word.split_once('=') {
        None => format!("score={}", score(word)),
        Some(("score", score_text)) => format!("score={}", score(score_text)),
        Some(_) => (*word).to_owned(),
    };
    let all = side(dependent).into_iter().chain(["with".into()]).chain(side(primary)).chain(values.iter().map(value));
    words("constraint colocation add", all)
}

/// pcs 0.9 accepts `a then b then c`.
fn order_chain(rest: &[&str]) -> Vec<Words> {
    let is_option = |word: &&str| word.contains('=') || ["symmetrical", "nonsymmetrical"].contains(word);
    let (options, names): (Vec<&str>, Vec<&str>) = rest.iter().copied().partition(is_option);
    let parts: Vec<&[&str]> = names.split(|word| *word == "then").collect();
    match parts.len() {
        1 => vec![order(rest)],
        _ => parts.windows(2).map(|pair| order(&[pair[0], &["then"], pair[1], &options].concat())).collect(),
    }
}

fn order(rest: &[&str]) -> Words {
    let value = |name: &str| rest.iter().find_map(|word| word.strip_prefix(name));
    let mut all: Vec<&str> = value("first-action=").into_iter().collect();
    for &word in rest {
        match word {
            "then" => all.extend(["then"].into_iter().chain(value("then-action="))),
            "symmetrical" => all.push("symmetrical=true"),
            "nonsymmetrical" => all.push("symmetrical=false"),
            _ if word.starts_with("first-action=") || word.starts_with("then-action=") => {}
            _ => all.push(word),
        }
    }
    words("constraint order", all)
}
