//! Commands for location, colocation and ordering constraints, including `move`, `ban` and `clear`.

use super::arguments::{Argument, ArgumentCursor, Pair};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::repeats::add_once;
use super::{HandlerOutcome, render, rule};
use crate::configuration::option_value::{OptionValue, ROLES, action};
use crate::configuration::rule::{Relation, Rule, ValueKind};
use crate::configuration::score::Score;
use crate::configuration::tree::{self, find, parent};
use crate::configuration::{
    Colocation, Configuration, Discovery, Location, LocationRule, OrderConstraint, OrderKind, OrderSet, OrderedAction,
    OrderedSet, Role, ScoreSource, Service, ServiceKind, ServiceSet, values,
};

/// The actions of an ordering constraint, by name.
pub(super) const ACTIONS: [(&str, OrderedAction); 4] = [
    ("start", OrderedAction::Start),
    ("stop", OrderedAction::Stop),
    ("promote", OrderedAction::Promote),
    ("demote", OrderedAction::Demote),
];

/// A kind of constraint, including its rules or sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConstraintKind {
    Location,
    Colocation,
    Order,
}

impl ConstraintKind {
    /// Removes the constraints of the other kinds. `None` keeps all.
    pub(super) fn select(kind: Option<Self>, mut configuration: Configuration) -> Configuration {
        let is_other = |it| kind.is_some_and(|kind| kind != it);
        if is_other(Self::Location) {
            configuration.locations.clear();
            configuration.location_rules.clear();
        }
        if is_other(Self::Colocation) {
            configuration.colocations.clear();
            configuration.colocation_sets.clear();
        }
        if is_other(Self::Order) {
            configuration.orders.clear();
            configuration.order_sets.clear();
        }
        configuration
    }
}

/// The default id of a location constraint.
pub(super) fn location_name(service: &str, node: &str, score: Score) -> String {
    format!("location-{service}-{node}-{score}")
}

/// The default id of a colocation constraint.
pub(super) fn colocation_name(dependent: &str, primary: &str, score: Score) -> String {
    format!("colocation-{dependent}-{primary}-{score}")
}

/// The default id of an ordering constraint.
pub(super) fn order_name(first: &str, then: &str, is_mandatory: bool) -> String {
    format!("order-{first}-{then}-{}", if is_mandatory { "mandatory" } else { "optional" })
}

/// The service that a constraint applies to. A clone's inner resource stands for the clone, unless `is_literal`
/// (`--force`).
pub(super) fn constrained_service(
    draft: &Draft,
    argument: Argument<'_>,
    is_literal: bool,
) -> Result<String, CommandError> {
    draft.service(argument)?;
    let outer = parent(&draft.configuration.services, argument.text);
    Ok(match outer {
        Some(Service { id, kind: ServiceKind::Clone(_), .. }) if !is_literal => id.clone(),
        _ => argument.text.to_owned(),
    })
}

/// Handles the command `constraint location RESOURCE prefers|avoids NODE[=SCORE]...`.
pub(super) fn location_preference(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    if cursor.peek_second() == Some("rule") {
        return rule::location_rule(draft, cursor);
    }
    let is_literal = cursor.flag("--force");
    let argument = cursor.next("a resource")?;
    let service = constrained_service(draft, argument, is_literal)?;
    let verb = cursor.next("prefers, avoids or rule")?;
    let is_preferred = match verb.text {
        "prefers" => true,
        "avoids" => false,
        _ => return Err(verb.unknown("argument here", ["prefers", "avoids", "rule"])),
    };
    for argument in cursor.rest("a node")? {
        let (node, score) = match argument.split('=') {
            None => (argument, Score::ALWAYS),
            Some((node, score)) => (node, score.value(node.text, Score::read(score.text), Score::ALLOWED)?),
        };
        let score = if is_preferred { score } else { -score };
        let node = draft.node(node)?;
        // Replace an earlier preference for the same node instead of adding to it.
        let is_same = |old: &Location| {
            old.service == service
                && old.node == node
                && !old.is_for_promoted
                && !old.is_temporary
                && old.id == location_name(&service, &node, old.score)
        };
        draft.configuration.locations.retain(|old| !is_same(old));
        let id = draft.unused(&location_name(&service, &node, score));
        draft.configuration.locations.push(Location::new(id, &service, node, score));
    }
    Ok(HandlerOutcome::Changed(format!("{service} now {} the given nodes", verb.text)))
}

/// Handles the command `constraint location add ID RESOURCE NODE SCORE [role=Promoted] [temporary]`.
pub(super) fn location_add(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_literal = cursor.flag("--force");
    let id = draft.new_name(cursor.next("a name")?)?;
    let service = constrained_service(draft, cursor.next("a resource")?, is_literal)?;
    let node = draft.node(cursor.next("a node")?)?;
    let argument = cursor.next("a score")?;
    let score = argument.value("the score", Score::read(argument.text), Score::ALLOWED)?;
    let mut location = Location::new(&id, &service, node, score);
    let mut discovery = Discovery::Always;
    for pair in cursor.pairs() {
        match pair.name {
            "role" => location.is_for_promoted = role(pair)? == Some(Role::Promoted),
            "resource-discovery" => discovery = pair.parse()?,
            _ => return Err(pair.unknown("option here", ["role", "resource-discovery"])),
        }
    }
    if discovery != Discovery::Always {
        let Location { id, service, node, score, is_for_promoted, .. } = location;
        let attribute = "#uname".into();
        let relation = Relation::Equal;
        let kind = ValueKind::Text;
        let rule = Rule::Attribute { attribute, relation, value: node, kind };
        let message = format!("{id} was created");
        let rule_score = ScoreSource::Score(score);
        draft.configuration.location_rules.push(LocationRule {
            id,
            service,
            rule,
            worth: rule_score,
            is_for_promoted,
            discovery,
        });
        return Ok(HandlerOutcome::Changed(message));
    }
    location.is_temporary = cursor.take_if("temporary");
    draft.configuration.locations.push(location);
    Ok(HandlerOutcome::Changed(format!("{id} was created")))
}

/// Parses a role in a constraint. Started matches every running service, so it gives `None`.
pub(super) fn role(pair: Pair<'_>) -> Result<Option<Role>, CommandError> {
    let role = values::role(pair.value).filter(|role| *role != Role::Stopped);
    Ok(Some(pair.read(role, "Started, Unpromoted or Promoted")?).filter(|role| *role != Role::Started))
}

/// Handles the command `constraint colocation add [ROLE] A with [ROLE] B [SCORE] [NAME=VALUE]...`.
pub(super) fn colocation(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_literal = cursor.flag("--force");
    // Started matches every running service, so it is no restriction.
    let started = |role: Option<Role>| role.filter(|role| *role != Role::Started);
    let mut dependent_role = started(cursor.take_one_of(&ROLES));
    let dependent = constrained_service(draft, cursor.next("a resource")?, is_literal)?;
    if !cursor.take_if("with") {
        return Err(cursor.missing("the word `with`"));
    }
    let mut primary_role = started(cursor.take_one_of(&ROLES));
    let argument = cursor.next("another resource")?;
    let primary = constrained_service(draft, argument, is_literal)?;
    if dependent == primary {
        return Err(argument.inapplicable(Inapplicable::IsItself));
    }
    let mut strength = Score::ALWAYS;
    if let Some(found) = cursor.peek().and_then(|argument| Score::read(argument.text)) {
        strength = found;
        cursor.next("a score")?;
    }
    let mut id = None;
    for pair in cursor.pairs() {
        match pair.name {
            "score" => strength = pair.parse()?,
            "id" => id = Some(draft.new_name(Argument { index: pair.index, text: pair.value })?),
            "rsc-role" => dependent_role = role(pair)?,
            "with-rsc-role" => primary_role = role(pair)?,
            _ => return Err(pair.unknown("option here", ["score", "id", "rsc-role", "with-rsc-role"])),
        }
    }
    let id = id.unwrap_or_default();
    let prefix = colocation_name(&dependent, &primary, strength);
    let message = match strength {
        Score::ALWAYS => format!("{dependent} runs only where {primary} runs"),
        Score::NEVER => format!("{dependent} never runs where {primary} runs"),
        _ if strength > Score::ZERO => format!("{dependent} prefers to run where {primary} runs"),
        _ => format!("{dependent} prefers not to run where {primary} runs"),
    };
    let colocation = Colocation::new(id, dependent, primary, strength);
    Ok(add_once(draft, Colocation { dependent_role, primary_role, ..colocation }, &prefix, |_| message))
}

/// Handles the command `constraint order [ACTION] A then [ACTION] B [NAME=VALUE]...`.
pub(super) fn order(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_literal = cursor.flag("--force");
    let first_action = cursor.take_one_of(&ACTIONS);
    let first = constrained_service(draft, cursor.next("a resource")?, is_literal)?;
    if !cursor.take_if("then") {
        return Err(cursor.missing("the word `then`"));
    }
    let then_action = cursor.take_one_of(&ACTIONS);
    let argument = cursor.next("another resource")?;
    let then = constrained_service(draft, argument, is_literal)?;
    if first == then {
        return Err(argument.inapplicable(Inapplicable::IsItself));
    }
    let first_action = first_action.unwrap_or(OrderedAction::Start);
    let then_action = then_action.unwrap_or(OrderedAction::Start);
    let mut id = None;
    let mut kind = OrderKind::Mandatory;
    let mut is_symmetric = true;
    let mut require_all = true;
    for pair in cursor.pairs() {
        match pair.name {
            "kind" => kind = order_kind(pair)?,
            // The old syntax, from before `kind` existed.
            "score" if pair.parse::<Score>()? == Score::ZERO => kind = OrderKind::Optional,
            "score" => kind = OrderKind::Mandatory,
            "require-all" => require_all = pair.parse()?,
            "symmetrical" => is_symmetric = pair.parse()?,
            "id" => id = Some(draft.new_name(Argument { index: pair.index, text: pair.value })?),
            _ => return Err(pair.unknown("option here", ["kind", "symmetrical", "require-all", "id"])),
        }
    }
    let is_mandatory = kind == OrderKind::Mandatory;
    let id = id.unwrap_or_default();
    let prefix = order_name(&first, &then, is_mandatory);
    let message = format!("{} {first} comes before {} {then}", action(first_action), action(then_action));
    if kind == OrderKind::Serialize || !require_all {
        let alone = |service, action, require_all| {
            let set = ServiceSet { services: vec![service], is_sequential: true };
            OrderedSet { set, action, needs_all: require_all }
        };
        let sets = vec![alone(first, first_action, require_all), alone(then, then_action, true)];
        return Ok(add_once(draft, OrderSet { id, kind, is_symmetric, sets }, &prefix, |_| message));
    }
    let order = OrderConstraint {
        first_action,
        then_action,
        is_mandatory,
        is_symmetric,
        ..OrderConstraint::new(id, first, then)
    };
    Ok(add_once(draft, order, &prefix, |_| message))
}

/// Parses the `kind` of an ordering constraint.
pub(super) fn order_kind(pair: Pair<'_>) -> Result<OrderKind, CommandError> {
    let kind = match pair.value.to_ascii_lowercase().as_str() {
        "mandatory" => Some(OrderKind::Mandatory),
        "optional" => Some(OrderKind::Optional),
        "serialize" => Some(OrderKind::Serialize),
        _ => None,
    };
    pair.read(kind, "Mandatory, Optional or Serialize")
}

/// Handles the command `constraint remove ID...`.
pub(super) fn remove(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("the name of a constraint")?;
    for id in &ids {
        if !tree::constraints(&draft.configuration).any(|known| known == id.text) {
            return Err(id.unknown("constraint", tree::constraints(&draft.configuration).cloned()));
        }
        let configuration = &mut draft.configuration;
        configuration.locations.retain(|it| it.id != id.text);
        configuration.location_rules.retain(|it| it.id != id.text);
        configuration.colocations.retain(|it| it.id != id.text);
        configuration.colocation_sets.retain(|it| it.id != id.text);
        configuration.orders.retain(|it| it.id != id.text);
        configuration.order_sets.retain(|it| it.id != id.text);
    }
    Ok(HandlerOutcome::Changed(format!("{} was removed", super::resource::join_arguments(&ids))))
}

/// `constraint list`: shows constraints as the commands that create them.
pub(super) fn show(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("--full");
    Ok(list_constraints(draft, None, None))
}

/// Handles the commands `constraint location list`, `constraint colocation list` and `constraint order list`.
pub(super) fn show_kind(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
    kind: ConstraintKind,
) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("--full");
    Ok(list_constraints(draft, None, Some(kind)))
}

fn list_constraints(draft: &Draft, only: Option<&str>, kind: Option<ConstraintKind>) -> HandlerOutcome {
    let stored = render::constraints(&ConstraintKind::select(kind, draft.configuration.clone()), only);
    HandlerOutcome::Text([stored, super::implied::lines(&draft.configuration, only, kind)].concat().join("\n"))
}

/// Handles the command `constraint ref RESOURCE`.
pub(super) fn references(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = cursor.next("a resource")?;
    draft.service(id)?;
    Ok(list_constraints(draft, Some(id.text), None))
}

/// The top-level service that `move`, `ban` and `clear` act on, and whether it is promotable. A member moves with its
/// group.
fn movable_service(draft: &Draft, argument: Argument<'_>) -> Result<(String, bool), CommandError> {
    draft.service(argument)?;
    let root = tree::root(&draft.configuration.services, argument.text).expect("every existing service has a root");
    if let ServiceKind::Primitive(primitive) = &root.kind
        && primitive.is_device()
    {
        return Err(argument.inapplicable(Inapplicable::IsDevice));
    }
    let is_promotable = root.meta.is_promotable == Some(true);
    Ok((root.id.clone(), is_promotable))
}

/// Handles the command `resource move ID [NODE] [--promoted]`.
pub(super) fn relocate(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_asked = cursor.flag("--promoted") | cursor.flag("--master");
    let argument = cursor.next("a resource")?;
    let (service, is_promotable) = movable_service(draft, argument)?;
    let is_clone = matches!(draft.service(Argument { text: &service, ..argument })?.kind, ServiceKind::Clone(_));
    match (is_clone, is_promotable) {
        (true, false) => return Err(argument.inapplicable(Inapplicable::IsEverywhere)),
        (_, false) if is_asked => return Err(argument.inapplicable(Inapplicable::IsNotPromotable)),
        _ => {}
    }
    let Some(node) = cursor.peek() else {
        return Ok(HandlerOutcome::Admin(super::AdminOperation::MoveAway {
            service,
            is_lasting: false,
            is_for_promoted: is_promotable,
        }));
    };
    cursor.next("a node")?;
    let node = draft.node(node)?;
    draft.configuration.locations.retain(|it| !(it.service == service && it.is_temporary));
    for location in move_constraints(draft, &service, &node, is_promotable) {
        draft.configuration.locations.push(location);
    }
    Ok(HandlerOutcome::Changed(format!(
        "{service} will move to {node}; the temporary constraint is removed afterwards"
    )))
}

/// The temporary constraints that move a service to `node`. A service with infinite stickiness is banned from all other
/// nodes instead.
fn move_constraints(draft: &Draft, service: &str, node: &str, is_for_promoted: bool) -> Vec<Location> {
    let location = |id: String, node: &str, score| {
        let id = draft.unused(&id);
        Location { is_for_promoted, is_temporary: true, ..Location::new(id, service, node, score) }
    };
    let services = &draft.configuration.services;
    let all = find(services, service).map(|it| tree::all(std::slice::from_ref(it))).unwrap_or_default();
    let is_sticky = |it: &&Service| {
        draft.configuration.meta_of(it).or(&draft.configuration.defaults).stickiness == Some(Score::ALWAYS)
    };
    if !all.iter().any(is_sticky) || is_for_promoted {
        return vec![location(format!("cli-prefer-{service}"), node, Score::ALWAYS)];
    }
    let others = draft.configuration.nodes.iter().filter(|other| other.name != node);
    others.map(|other| location(format!("cli-ban-{service}-on-{}", other.name), &other.name, Score::NEVER)).collect()
}

/// Handles the command `resource ban ID [NODE] [--promoted]`.
pub(super) fn ban(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_for_promoted = cursor.flag("--promoted") | cursor.flag("--master");
    let argument = cursor.next("a resource")?;
    let (service, is_promotable) = movable_service(draft, argument)?;
    if is_for_promoted && !is_promotable {
        return Err(argument.inapplicable(Inapplicable::IsNotPromotable));
    }
    let Some(node) = cursor.peek() else {
        return Ok(HandlerOutcome::Admin(super::AdminOperation::MoveAway {
            service,
            is_lasting: true,
            is_for_promoted,
        }));
    };
    cursor.next("a node")?;
    let node = draft.node(node)?;
    let id = format!("cli-ban-{service}-on-{node}");
    draft.configuration.locations.retain(|it| it.id != id);
    let ban = Location { is_for_promoted, ..Location::new(id.clone(), &service, &node, Score::NEVER) };
    draft.configuration.locations.push(ban);
    draft.hint(format!("the constraint {id} stays until `shimai resource clear {service}`"));
    Ok(HandlerOutcome::Changed(format!("{service} is banned from {node}")))
}

/// `resource clear ID [NODE]`: removes the constraints that `move` and `ban` created.
pub(super) fn clear(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let (service, _) = movable_service(draft, cursor.next("a resource")?)?;
    let node = match cursor.peek() {
        Some(_) => Some(draft.node(cursor.next("a node")?)?),
        None => None,
    };
    let is_left = |it: &Location| {
        let is_from_move_or_ban = it.is_temporary || it.id.starts_with("cli-ban-") || it.id.starts_with("cli-prefer-");
        is_from_move_or_ban && it.service == service && node.as_ref().is_none_or(|node| *node == it.node)
    };
    let before = draft.configuration.locations.len();
    draft.configuration.locations.retain(|it| !is_left(it));
    match before - draft.configuration.locations.len() {
        0 => draft.hint(format!("{service} has no constraints from `move` or `ban`")),
        _ => draft.hint(format!(
            "{service} may move back if its preference for another node exceeds its resource-stickiness"
        )),
    }
    Ok(HandlerOutcome::Changed(format!("{service} may run wherever its other constraints allow")))
}
