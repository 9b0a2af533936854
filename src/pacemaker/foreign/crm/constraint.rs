//! crmsh's constraints, with their rules and resource sets.

use super::super::omission::Omission;
use super::super::step::{ImportStep, SourceTool, Words, no_equivalent, owned, unsupported, words};
use shimai_cluster::configuration::rule_text::FIELDS;
use shimai_cluster::configuration::score::Score;
use shimai_cluster::configuration::values::role;

/// Normalizes a score such as `inf:` or `mandatory`. Any other word stays, without its colon.
pub(in crate::foreign) fn score(word: &str) -> String {
    let word = word.trim_end_matches(':');
    match word.to_ascii_lowercase().trim_start_matches('+') {
        "inf" | "infinity" | "mandatory" => "INFINITY".into(),
        "-inf" | "-infinity" => "-INFINITY".into(),
        "advisory" => "0".into(),
        _ => word.to_owned(),
    }
}

pub(super) fn steps(all: &[&str], origin: SourceTool) -> Result<Vec<ImportStep>, Omission> {
    // Brackets need no blanks around them, and old guides omit the blank after a score.
    let spaced = |word: &&str| match word.split_once(':') {
        Some((rule_score, rest)) if !rest.is_empty() && score(rule_score).parse::<Score>().is_ok() => {
            format!("{rule_score}: {rest}")
        }
        _ if word.starts_with('/') || word.contains(' ') => word.replace(' ', "\0"),
        _ => ["(", ")", "[", "]", "{", "}"]
            .iter()
            .fold((*word).to_owned(), |word, it| word.replace(it, &format!(" {it} "))),
    };
    let split: Words = all
        .iter()
        .map(spaced)
        .flat_map(|it| it.split_whitespace().map(|it| it.replace('\0', " ")).collect::<Words>())
        .collect();
    let split: Vec<&str> = split.iter().map(String::as_str).collect();
    let mut steps = Vec::new();
    let commands = match split[..] {
        ["location", id, ref rest @ ..] => location(id, rest)?,
        ["order", id, ref rest @ ..] => vec![order(id, rest)?],
        [_, id, rule_score, ref rest @ ..] if rule_score.ends_with(':') => {
            vec![colocation(id, &score(rule_score), rest, &mut steps)?]
        }
        _ => return Err(unsupported(all[0])),
    };
    // crmsh takes a resource inside a clone literally.
    steps.extend(
        commands.into_iter().map(|words| ImportStep::Constraint([words, owned(&["--force"])].concat(), origin)),
    );
    Ok(steps)
}

fn location(id: &str, rest: &[&str]) -> Result<Vec<Words>, Omission> {
    let (targets, rest) = match rest {
        ["{", rest @ ..] => {
            let end = rest.iter().position(|word| *word == "}").ok_or_else(|| unsupported("location"))?;
            (owned(&rest[..end]), &rest[end + 1..])
        }
        [target, rest @ ..] => {
            let pattern = target.strip_prefix('/').and_then(|it| it.strip_suffix('/'));
            (vec![pattern.map_or_else(|| (*target).to_owned(), |pattern| format!("regexp%{pattern}"))], rest)
        }
        [] => return Err(unsupported("location")),
    };
    let mut parts = rest.split(|word| *word == "rule");
    let (options, plain): (Vec<&str>, Vec<&str>) =
        parts.next().unwrap_or_default().iter().partition(|it| it.contains('='));
    let options: Words = options.into_iter().filter_map(option).collect();
    let rules: Vec<&[&str]> = parts.collect();
    let mut commands = Vec::new();
    for target in targets.iter().filter(|target| !["(", ")"].contains(&target.as_str())) {
        let id = if targets.len() == 1 { id.to_owned() } else { format!("{id}-{target}") };
        match (&plain[..], rules.len()) {
            ([rule_score, node], 0) => {
                let head = [id.clone(), target.clone(), (*node).to_owned(), score(rule_score)];
                commands.push(words("constraint location add", head.into_iter().chain(options.clone())));
            }
            ([], 1..) => {}
            _ => return Err(unsupported("location")),
        }
        for (place, written) in rules.iter().enumerate() {
            let id = if rules.len() == 1 { format!("id={id}") } else { format!("id={id}-{place}") };
            let head = [target.clone(), id].into_iter().chain(options.clone());
            commands.push(words("constraint location rule", head.chain(rule(written)?)));
        }
    }
    Ok(commands)
}

fn option(word: &str) -> Option<String> {
    (!word.starts_with("$id=")).then(|| word.trim_start_matches('$').to_owned())
}

/// Translates a crmsh rule, `[$id=ID] [$role=ROLE] [SCORE:] CONDITION`, to shimai's arguments.
fn rule(written: &[&str]) -> Result<Words, Omission> {
    let count = written.iter().take_while(|word| word.contains('=') || word.ends_with(':')).count();
    let translate = |word: &&str| match (word.ends_with(':'), score(word)) {
        (true, score) if score.parse::<Score>().is_ok() => Some(format!("score={score}")),
        (true, attribute) => Some(format!("score-attribute={attribute}")),
        (false, _) => option(word),
    };
    let (condition, length) = condition(&written[count..])?;
    if count + length < written.len() {
        return Err(unsupported("rule"));
    }
    Ok(written[..count].iter().filter_map(translate).chain(condition).collect())
}

/// Translates the condition that the words start with. Also returns how many words it has.
pub(super) fn condition(all: &[&str]) -> Result<(Words, usize), Omission> {
    let mut translated = Words::new();
    let mut rest = all;
    loop {
        let is_field = |word: &&&str| {
            let name = word.split_once('=').map_or("", |(name, _)| name);
            FIELDS.iter().any(|(field, _)| *field == name)
                || ["start", "end", "days", "minutes", "seconds"].contains(&name)
        };
        let fields = &rest[rest.len().min(2)..];
        let fields = &fields[..fields.iter().take_while(is_field).count()];
        let (part, length) = match *rest {
            ["defined" | "not_defined", _, ..] => (owned(&rest[..2]), 2),
            ["date", "spec" | "date_spec" | "date-spec", ..] => {
                (words("date-spec", fields.iter().copied()), 2 + fields.len())
            }
            ["date", "in" | "in_range", ..] => (date_range(fields), 2 + fields.len()),
            [attribute, comparison, value, ..] => {
                let (kind, relation) =
                    comparison.split_once(':').map_or((None, comparison), |(kind, it)| (Some(kind), it));
                ([attribute, relation].into_iter().chain(kind).chain([value]).map(str::to_owned).collect(), 3)
            }
            _ => return Err(unsupported("rule")),
        };
        translated.extend(part);
        match &rest[length..] {
            [link @ ("and" | "or"), after @ ..] => {
                translated.push((*link).to_owned());
                rest = after;
            }
            after => return Ok((translated, all.len() - after.len())),
        }
    }
}

fn date_range(fields: &[&str]) -> Words {
    let value = |name: &str| fields.iter().find_map(|word| word.strip_prefix(name));
    let units: Vec<&str> =
        fields.iter().copied().filter(|it| !it.starts_with("start=") && !it.starts_with("end=")).collect();
    let duration = (!units.is_empty()).then_some("duration").into_iter().chain(units);
    words("date in_range", value("start=").into_iter().chain(["to"]).chain(value("end=")).chain(duration))
}

/// `ID:ROLE` or `ID:ACTION` as the words that shimai expects: the qualifier first.
fn qualified(word: &str) -> Words {
    let qualifier = |text: &str| role(text).map_or_else(|| text.to_ascii_lowercase(), |role| role.to_string());
    word.split_once(':').map_or_else(|| owned(&[word]), |(id, text)| vec![qualifier(text), id.to_owned()])
}

fn colocation(id: &str, score: &str, rest: &[&str], messages: &mut Vec<ImportStep>) -> Result<Words, Omission> {
    let (attribute, rest): (Vec<&str>, Vec<&str>) = rest.iter().partition(|word| word.starts_with("node-attribute="));
    let unusual = attribute.into_iter().filter(|word| *word != "node-attribute=#uname");
    messages.extend(unusual.map(|word| ImportStep::from(no_equivalent(word))));
    let options = [format!("score={score}"), format!("id={id}")];
    Ok(match rest[..] {
        [dependent, primary] => {
            let pair = qualified(dependent).into_iter().chain(["with".into()]).chain(qualified(primary));
            words("constraint colocation add", pair.chain(options))
        }
        _ => {
            words("constraint colocation", sets(&rest, "role")?.into_iter().chain(["setoptions".into()]).chain(options))
        }
    })
}

fn order(id: &str, rest: &[&str]) -> Result<Words, Omission> {
    let (kind, rest) = match rest {
        [kind, rest @ ..] if kind.ends_with(':') => (score(kind), rest),
        _ => ("Mandatory".into(), rest),
    };
    let kind = match kind.parse::<Score>() {
        Ok(Score::ZERO) => "Optional",
        Ok(_) => "Mandatory",
        // Old versions print only the colon where the CIB has neither.
        Err(_) if kind.is_empty() => "Mandatory",
        Err(_) => &kind,
    };
    let (symmetrical, rest): (Vec<&str>, Vec<&str>) = rest.iter().partition(|word| word.starts_with("symmetrical="));
    let options = [format!("kind={kind}"), format!("id={id}")].into_iter().chain(owned(&symmetrical));
    let body = match rest[..] {
        [first, then] => {
            let first = qualified(first);
            let mut then = qualified(then);
            // As in the CIB, the second resource has the action of the first unless it names one.
            if let ([action, _], [_]) = (&first[..], &then[..]) {
                then.insert(0, action.clone());
            }
            [first, owned(&["then"]), then].concat()
        }
        _ => [sets(&rest, "action")?, owned(&["setoptions"])].concat(),
    };
    Ok(words("constraint order", body.into_iter().chain(options)))
}

/// `a ( b c ) d:promote` as `set ...` words. A bracket or a different role or action starts a new set.
fn sets(tokens: &[&str], attribute: &str) -> Result<Words, Omission> {
    let mut translated = Words::new();
    let mut members = Words::new();
    let mut qualifier = None::<String>;
    let mut options = Vec::<&str>::new();
    let mut close = |members: &mut Words, qualifier: &Option<String>, options: &[&str]| {
        let options = options.iter().filter(|it| attribute == "action" || !it.starts_with("require-all="));
        let tail = options.map(|it| (*it).to_owned()).chain(qualifier.iter().map(|it| format!("{attribute}={it}")));
        if !members.is_empty() {
            translated.extend(["set".to_owned()].into_iter().chain(std::mem::take(members)).chain(tail));
        }
    };
    for &token in tokens.iter().filter(|token| **token != "_rsc_set_") {
        match token {
            "(" | "[" | ")" | "]" => {
                close(&mut members, &qualifier, &options);
                options = match token {
                    "(" => vec!["sequential=false"],
                    "[" => vec!["sequential=false", "require-all=false"],
                    _ => Vec::new(),
                };
            }
            _ if token.contains('=') => options.push(token),
            _ => {
                let mut parts = qualified(token);
                let id = parts.pop();
                if parts.last() != qualifier.as_ref() {
                    close(&mut members, &qualifier, &options);
                }
                qualifier = parts.pop();
                members.extend(id);
            }
        }
    }
    close(&mut members, &qualifier, &options);
    if translated.is_empty() { Err(unsupported("resource set")) } else { Ok(translated) }
}
