//! Commands for constraints on resource sets.

use super::Outcome;
use super::constraint::{ACTIONS, order_kind, role, subject};
use super::draft::Draft;
use super::error::{Unfit, WordError};
use super::phrase::{Pair, Phrase, Word};
use super::spelling::action;
use crate::configuration::{ColocationSet, OrderKind, OrderSet, OrderedAction, OrderedSet, Role, ServiceSet};
use crate::score::Score;

/// A parsed set, with the options that depend on the kind of constraint.
struct Said<'a> {
    set: ServiceSet,
    others: Vec<Pair<'a>>,
}

/// `ID... [NAME=VALUE]... {set ID... [NAME=VALUE]...} [setoptions NAME=VALUE...]`
fn sets<'a>(draft: &Draft, phrase: &mut Phrase<'a>) -> Result<(Vec<Said<'a>>, Vec<Pair<'a>>), WordError> {
    let is_literal = phrase.flag("--force");
    let mut found = Vec::new();
    let mut seen: Vec<String> = Vec::new();
    loop {
        let mut services = Vec::new();
        for word in phrase.until(&["set", "setoptions"]) {
            let service = subject(draft, word, is_literal)?;
            if seen.contains(&service) {
                return Err(word.unfit(Unfit::IsItself));
            }
            seen.push(service.clone());
            services.push(service);
        }
        if services.is_empty() {
            return Err(phrase.missing("a resource"));
        }
        let mut set = ServiceSet { services, is_sequential: true };
        let mut others = Vec::new();
        for pair in phrase.pairs() {
            match pair.name {
                "sequential" => set.is_sequential = pair.spelled()?,
                _ => others.push(pair),
            }
        }
        found.push(Said { set, others });
        if !phrase.follows("set") {
            break;
        }
    }
    let options = if phrase.follows("setoptions") { phrase.pairs() } else { Vec::new() };
    Ok((found, options))
}

fn id_of(draft: &Draft, pair: Pair<'_>) -> Result<String, WordError> {
    draft.fresh(Word { at: pair.at, text: pair.value })
}

/// `constraint colocation set ...`
pub(super) fn colocation(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (said, options) = sets(draft, phrase)?;
    let (mut id, mut score) = (None, Score::ALWAYS);
    for pair in options {
        match pair.name {
            "id" => id = Some(id_of(draft, pair)?),
            "score" => score = pair.spelled()?,
            _ => return Err(pair.unknown("option here", ["id", "score"])),
        }
    }
    let mut sets = Vec::new();
    for Said { set, others } in said {
        let mut wanted = None;
        for pair in others {
            match pair.name {
                "role" => wanted = role(pair)?,
                _ => return Err(pair.unknown("set option", ["sequential", "role"])),
            }
        }
        sets.push((set, wanted));
    }
    let id = id.unwrap_or_else(|| draft.unused("colocation-set"));
    let sentence = format!("the colocation set {id} was created");
    draft.configuration.colocation_sets.push(ColocationSet { id, score, sets });
    Ok(Outcome::Changed(sentence))
}

/// `constraint order set ...`
pub(super) fn order(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (said, options) = sets(draft, phrase)?;
    let (mut id, mut kind, mut is_symmetric) = (None, OrderKind::Mandatory, true);
    for pair in options {
        match pair.name {
            "id" => id = Some(id_of(draft, pair)?),
            "kind" => kind = order_kind(pair)?,
            "symmetrical" => is_symmetric = pair.spelled()?,
            _ => return Err(pair.unknown("option here", ["id", "kind", "symmetrical"])),
        }
    }
    let mut sets = Vec::new();
    for Said { set, others } in said {
        let mut ordered = OrderedSet { set, action: OrderedAction::Start, needs_all: true };
        for pair in others {
            match pair.name {
                "action" => {
                    let action = ACTIONS.iter().find(|(name, _)| *name == pair.value).map(|(_, action)| *action);
                    ordered.action = pair.read(action, "start, stop, promote or demote")?;
                }
                "require-all" => ordered.needs_all = pair.spelled()?,
                _ => return Err(pair.unknown("set option", ["sequential", "action", "require-all"])),
            }
        }
        sets.push(ordered);
    }
    let id = id.unwrap_or_else(|| draft.unused("order-set"));
    let sentence = format!("the order set {id} was created");
    draft.configuration.order_sets.push(OrderSet { id, kind, is_symmetric, sets });
    Ok(Outcome::Changed(sentence))
}

fn set_words(set: &ServiceSet, others: Vec<String>) -> Vec<String> {
    let mut words = vec!["set".to_owned()];
    words.extend(set.services.iter().cloned());
    words.extend((!set.is_sequential).then(|| "sequential=false".to_owned()));
    words.extend(others);
    words
}

/// Formats a colocation of sets as the arguments after `constraint colocation`.
pub(super) fn colocation_words(constraint: &ColocationSet) -> Vec<String> {
    let role = |role: &Option<Role>| role.map(|role| format!("role={role}")).into_iter().collect();
    let mut words: Vec<String> = constraint.sets.iter().flat_map(|(set, it)| set_words(set, role(it))).collect();
    words.extend(["setoptions".to_owned(), format!("score={}", constraint.score), format!("id={}", constraint.id)]);
    words
}

/// Formats an ordering of sets as the arguments after `constraint order`.
pub(super) fn order_words(constraint: &OrderSet) -> Vec<String> {
    let others = |it: &OrderedSet| {
        let action = (it.action != OrderedAction::Start).then(|| format!("action={}", action(it.action)));
        action.into_iter().chain((!it.needs_all).then(|| "require-all=false".to_owned())).collect()
    };
    let mut words: Vec<String> = constraint.sets.iter().flat_map(|it| set_words(&it.set, others(it))).collect();
    words.push("setoptions".into());
    let kind = match constraint.kind {
        OrderKind::Mandatory => None,
        OrderKind::Optional => Some("kind=Optional"),
        OrderKind::Serialize => Some("kind=Serialize"),
    };
    words.extend(kind.map(str::to_owned));
    words.extend((!constraint.is_symmetric).then(|| "symmetrical=false".to_owned()));
    words.push(format!("id={}", constraint.id));
    words
}
