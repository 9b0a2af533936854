//! Commands for constraints on resource sets.

use super::HandlerOutcome;
use super::arguments::{Argument, ArgumentCursor, Pair};
use super::constraint::{ACTIONS, constrained_service, order_kind, role};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::repeats::add_once;
use crate::configuration::option_value::action;
use crate::configuration::score::Score;
use crate::configuration::{ColocationSet, OrderKind, OrderSet, OrderedAction, OrderedSet, Role, ServiceSet};

/// A parsed set, with the options that depend on the kind of constraint.
struct ParsedSet<'a> {
    set: ServiceSet,
    others: Vec<Pair<'a>>,
}

/// Parses resource sets: `ID... [NAME=VALUE]... {set ID... [NAME=VALUE]...} [setoptions NAME=VALUE...]`.
fn sets<'a>(
    draft: &Draft,
    cursor: &mut ArgumentCursor<'a>,
) -> Result<(Vec<ParsedSet<'a>>, Vec<Pair<'a>>), CommandError> {
    let is_literal = cursor.flag("--force");
    let mut found = Vec::new();
    let mut seen: Vec<String> = Vec::new();
    loop {
        let mut services = Vec::new();
        for argument in cursor.take_until(&["set", "setoptions"]) {
            let service = constrained_service(draft, argument, is_literal)?;
            if seen.contains(&service) {
                return Err(argument.inapplicable(Inapplicable::IsItself));
            }
            seen.push(service.clone());
            services.push(service);
        }
        if services.is_empty() {
            return Err(cursor.missing("a resource"));
        }
        let mut set = ServiceSet { services, is_sequential: true };
        let mut others = Vec::new();
        for pair in cursor.pairs() {
            match pair.name {
                "sequential" => set.is_sequential = pair.parse()?,
                _ => others.push(pair),
            }
        }
        found.push(ParsedSet { set, others });
        if !cursor.take_if("set") {
            break;
        }
    }
    let options = if cursor.take_if("setoptions") { cursor.pairs() } else { Vec::new() };
    Ok((found, options))
}

fn id_of(draft: &Draft, pair: Pair<'_>) -> Result<String, CommandError> {
    draft.new_name(Argument { index: pair.index, text: pair.value })
}

/// Handles the command `constraint colocation set ...`.
pub(super) fn colocation(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let (parsed, options) = sets(draft, cursor)?;
    let mut id = None;
    let mut score = Score::ALWAYS;
    for pair in options {
        match pair.name {
            "id" => id = Some(id_of(draft, pair)?),
            "score" => score = pair.parse()?,
            _ => return Err(pair.unknown("option here", ["id", "score"])),
        }
    }
    let mut sets = Vec::new();
    for ParsedSet { set, others } in parsed {
        let mut wanted = None;
        for pair in others {
            match pair.name {
                "role" => wanted = role(pair)?,
                _ => return Err(pair.unknown("set option", ["sequential", "role"])),
            }
        }
        sets.push((set, wanted));
    }
    let constraint = ColocationSet { id: id.unwrap_or_default(), score, sets };
    Ok(add_once(draft, constraint, "colocation-set", |id| format!("the colocation set {id} was created")))
}

/// Handles the command `constraint order set ...`.
pub(super) fn order(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let (parsed, options) = sets(draft, cursor)?;
    let mut id = None;
    let mut kind = OrderKind::Mandatory;
    let mut is_symmetric = true;
    for pair in options {
        match pair.name {
            "id" => id = Some(id_of(draft, pair)?),
            "kind" => kind = order_kind(pair)?,
            "symmetrical" => is_symmetric = pair.parse()?,
            _ => return Err(pair.unknown("option here", ["id", "kind", "symmetrical"])),
        }
    }
    let mut sets = Vec::new();
    for ParsedSet { set, others } in parsed {
        let mut ordered = OrderedSet { set, action: OrderedAction::Start, needs_all: true };
        for pair in others {
            match pair.name {
                "action" => {
                    let action = ACTIONS.iter().find(|(name, _)| *name == pair.value).map(|(_, action)| *action);
                    ordered.action = pair.read(action, "start, stop, promote or demote")?;
                }
                "require-all" => ordered.needs_all = pair.parse()?,
                _ => return Err(pair.unknown("set option", ["sequential", "action", "require-all"])),
            }
        }
        sets.push(ordered);
    }
    let constraint = OrderSet { id: id.unwrap_or_default(), kind, is_symmetric, sets };
    Ok(add_once(draft, constraint, "order-set", |id| format!("the order set {id} was created")))
}

fn set_arguments(set: &ServiceSet, others: Vec<String>) -> Vec<String> {
    let mut arguments = vec!["set".to_owned()];
    arguments.extend(set.services.iter().cloned());
    arguments.extend((!set.is_sequential).then(|| "sequential=false".to_owned()));
    arguments.extend(others);
    arguments
}

/// Formats a colocation of sets as the arguments after `constraint colocation`.
pub(super) fn colocation_arguments(constraint: &ColocationSet) -> Vec<String> {
    let role = |role: &Option<Role>| role.map(|role| format!("role={role}")).into_iter().collect();
    let mut arguments: Vec<String> =
        constraint.sets.iter().flat_map(|(set, it)| set_arguments(set, role(it))).collect();
    arguments.extend(["setoptions".to_owned(), format!("score={}", constraint.score), format!("id={}", constraint.id)]);
    arguments
}

/// Formats an ordering of sets as the arguments after `constraint order`.
pub(super) fn order_arguments(constraint: &OrderSet) -> Vec<String> {
    let others = |it: &OrderedSet| {
        let action = (it.action != OrderedAction::Start).then(|| format!("action={}", action(it.action)));
        action.into_iter().chain((!it.needs_all).then(|| "require-all=false".to_owned())).collect()
    };
    let mut arguments: Vec<String> = constraint.sets.iter().flat_map(|it| set_arguments(&it.set, others(it))).collect();
    arguments.push("setoptions".into());
    let kind = match constraint.kind {
        OrderKind::Mandatory => None,
        OrderKind::Optional => Some("kind=Optional"),
        OrderKind::Serialize => Some("kind=Serialize"),
    };
    arguments.extend(kind.map(str::to_owned));
    arguments.extend((!constraint.is_symmetric).then(|| "symmetrical=false".to_owned()));
    arguments.push(format!("id={}", constraint.id));
    arguments
}
