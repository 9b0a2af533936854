//! Commands for location, colocation and ordering constraints, including `move`, `ban` and `clear`.

use super::draft::{self, Draft, find, parent};
use super::error::{Unfit, WordError};
use super::phrase::{Pair, Phrase, Word};
use super::spelling::{ROLES, Spelled, action};
use super::{Outcome, render, rule};
use crate::cib::values;
use crate::configuration::{
    Colocation, Discovery, Location, LocationRule, Order, OrderKind, OrderSet, OrderedAction, OrderedSet, Role,
    Service, ServiceKind, ServiceSet, Worth,
};
use crate::rule::{Relation, Rule, ValueKind};
use crate::score::Score;

/// The actions of an ordering constraint, by name.
pub(super) const ACTIONS: [(&str, OrderedAction); 4] = [
    ("start", OrderedAction::Start),
    ("stop", OrderedAction::Stop),
    ("promote", OrderedAction::Promote),
    ("demote", OrderedAction::Demote),
];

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
pub(super) fn subject(draft: &Draft, word: Word<'_>, is_literal: bool) -> Result<String, WordError> {
    draft.service(word)?;
    let outer = parent(&draft.configuration.services, word.text);
    Ok(match outer {
        Some(Service { id, kind: ServiceKind::Clone(_), .. }) if !is_literal => id.clone(),
        _ => word.text.to_owned(),
    })
}

/// `constraint location RESOURCE prefers|avoids NODE[=SCORE]...`
pub(super) fn location_wish(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    if phrase.second() == Some("rule") {
        return rule::location_rule(draft, phrase);
    }
    let is_literal = phrase.flag("--force");
    let word = phrase.next("a resource")?;
    let service = subject(draft, word, is_literal)?;
    let verb = phrase.next("prefers, avoids or rule")?;
    let is_liked = match verb.text {
        "prefers" => true,
        "avoids" => false,
        _ => return Err(verb.unknown("argument here", ["prefers", "avoids", "rule"])),
    };
    for word in phrase.rest("a node")? {
        let (node, score) = match word.split('=') {
            None => (word, Score::ALWAYS),
            Some((node, score)) => (node, score.value(node.text, Score::read(score.text), Score::ALLOWED)?),
        };
        let score = if is_liked { score } else { -score };
        let node = draft.node(node)?;
        let id = draft.unused(&location_name(&service, &node, score));
        // Replace an earlier preference for the same node instead of adding to it.
        let is_same = |old: &Location| {
            old.service == service
                && old.node == node
                && !old.is_for_promoted
                && !old.is_temporary
                && old.id == location_name(&service, &node, old.score)
        };
        draft.configuration.locations.retain(|old| !is_same(old));
        draft.configuration.locations.push(Location::new(id, &service, node, score));
    }
    Ok(Outcome::Changed(format!("{service} now {} the given nodes", verb.text)))
}

/// `constraint location add ID RESOURCE NODE SCORE [role=Promoted] [temporary]`
pub(super) fn location_add(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_literal = phrase.flag("--force");
    let id = draft.fresh(phrase.next("a name")?)?;
    let service = subject(draft, phrase.next("a resource")?, is_literal)?;
    let node = draft.node(phrase.next("a node")?)?;
    let word = phrase.next("a score")?;
    let score = word.value("the score", Score::read(word.text), Score::ALLOWED)?;
    let mut location = Location::new(&id, &service, node, score);
    let mut discovery = Discovery::Always;
    for pair in phrase.pairs() {
        match pair.name {
            "role" => location.is_for_promoted = role(pair)? == Some(Role::Promoted),
            "resource-discovery" => discovery = pair.spelled()?,
            _ => return Err(pair.unknown("option here", ["role", "resource-discovery"])),
        }
    }
    if discovery != Discovery::Always {
        let Location { id, service, node, score, is_for_promoted, .. } = location;
        let (attribute, relation, kind) = ("#uname".into(), Relation::Equal, ValueKind::Text);
        let rule = Rule::Attribute { attribute, relation, value: node, kind };
        let sentence = format!("{id} was created");
        let worth = Worth::Score(score);
        draft.configuration.location_rules.push(LocationRule { id, service, rule, worth, is_for_promoted, discovery });
        return Ok(Outcome::Changed(sentence));
    }
    location.is_temporary = phrase.follows("temporary");
    draft.configuration.locations.push(location);
    Ok(Outcome::Changed(format!("{id} was created")))
}

/// Parses a role in a constraint. Started matches every running service, so it gives `None`.
pub(super) fn role(pair: Pair<'_>) -> Result<Option<Role>, WordError> {
    let role = values::role(pair.value).filter(|role| *role != Role::Stopped);
    Ok(Some(pair.read(role, "Started, Unpromoted or Promoted")?).filter(|role| *role != Role::Started))
}

/// `constraint colocation add [ROLE] A with [ROLE] B [SCORE] [NAME=VALUE]...`
pub(super) fn colocation(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_literal = phrase.flag("--force");
    // Started matches every running service, so it is no restriction.
    let started = |role: Option<Role>| role.filter(|role| *role != Role::Started);
    let mut dependent_role = started(phrase.one_of(&ROLES));
    let dependent = subject(draft, phrase.next("a resource")?, is_literal)?;
    if !phrase.follows("with") {
        return Err(phrase.missing("the word `with`"));
    }
    let mut primary_role = started(phrase.one_of(&ROLES));
    let word = phrase.next("another resource")?;
    let primary = subject(draft, word, is_literal)?;
    if dependent == primary {
        return Err(word.unfit(Unfit::IsItself));
    }
    let mut strength = Score::ALWAYS;
    if let Some(found) = phrase.peek().and_then(|word| Score::read(word.text)) {
        strength = found;
        phrase.next("a score")?;
    }
    let mut id = None;
    for pair in phrase.pairs() {
        match pair.name {
            "score" => strength = pair.spelled()?,
            "id" => id = Some(draft.fresh(Word { at: pair.at, text: pair.value })?),
            "rsc-role" => dependent_role = role(pair)?,
            "with-rsc-role" => primary_role = role(pair)?,
            _ => return Err(pair.unknown("option here", ["score", "id", "rsc-role", "with-rsc-role"])),
        }
    }
    let id = id.unwrap_or_else(|| draft.unused(&colocation_name(&dependent, &primary, strength)));
    let sentence = match strength {
        Score::ALWAYS => format!("{dependent} runs only where {primary} runs"),
        Score::NEVER => format!("{dependent} never runs where {primary} runs"),
        _ if strength > Score::ZERO => format!("{dependent} prefers to run where {primary} runs"),
        _ => format!("{dependent} prefers not to run where {primary} runs"),
    };
    let colocation = Colocation::new(id, dependent, primary, strength);
    draft.configuration.colocations.push(Colocation { dependent_role, primary_role, ..colocation });
    Ok(Outcome::Changed(sentence))
}

/// `constraint order [ACTION] A then [ACTION] B [NAME=VALUE]...`
pub(super) fn order(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_literal = phrase.flag("--force");
    let first_action = phrase.one_of(&ACTIONS);
    let first = subject(draft, phrase.next("a resource")?, is_literal)?;
    if !phrase.follows("then") {
        return Err(phrase.missing("the word `then`"));
    }
    let then_action = phrase.one_of(&ACTIONS);
    let word = phrase.next("another resource")?;
    let then = subject(draft, word, is_literal)?;
    if first == then {
        return Err(word.unfit(Unfit::IsItself));
    }
    let first_action = first_action.unwrap_or(OrderedAction::Start);
    let then_action = then_action.unwrap_or(OrderedAction::Start);
    let (mut id, mut kind, mut is_symmetric, mut needs_all) = (None, OrderKind::Mandatory, true, true);
    for pair in phrase.pairs() {
        match pair.name {
            "kind" => kind = order_kind(pair)?,
            // The old syntax, from before `kind` existed.
            "score" if pair.spelled::<Score>()? == Score::ZERO => kind = OrderKind::Optional,
            "score" => kind = OrderKind::Mandatory,
            "require-all" => needs_all = pair.spelled()?,
            "symmetrical" => is_symmetric = pair.spelled()?,
            "id" => id = Some(draft.fresh(Word { at: pair.at, text: pair.value })?),
            _ => return Err(pair.unknown("option here", ["kind", "symmetrical", "require-all", "id"])),
        }
    }
    let is_mandatory = kind == OrderKind::Mandatory;
    let id = id.unwrap_or_else(|| draft.unused(&order_name(&first, &then, is_mandatory)));
    let sentence = format!("{} {first} comes before {} {then}", action(first_action), action(then_action));
    if kind == OrderKind::Serialize || !needs_all {
        let alone = |service, action, needs_all| {
            let set = ServiceSet { services: vec![service], is_sequential: true };
            OrderedSet { set, action, needs_all }
        };
        let sets = vec![alone(first, first_action, needs_all), alone(then, then_action, true)];
        draft.configuration.order_sets.push(OrderSet { id, kind, is_symmetric, sets });
        return Ok(Outcome::Changed(sentence));
    }
    draft.configuration.orders.push(Order {
        first_action,
        then_action,
        is_mandatory,
        is_symmetric,
        ..Order::new(id, first, then)
    });
    Ok(Outcome::Changed(sentence))
}

/// Parses the `kind` of an ordering constraint.
pub(super) fn order_kind(pair: Pair<'_>) -> Result<OrderKind, WordError> {
    let kind = match pair.value.to_ascii_lowercase().as_str() {
        "mandatory" => Some(OrderKind::Mandatory),
        "optional" => Some(OrderKind::Optional),
        "serialize" => Some(OrderKind::Serialize),
        _ => None,
    };
    pair.read(kind, "Mandatory, Optional or Serialize")
}

/// `constraint remove ID...`
pub(super) fn remove(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let ids = phrase.rest("the name of a constraint")?;
    for id in &ids {
        if !draft::constraints(&draft.configuration).any(|known| known == id.text) {
            return Err(id.unknown("constraint", draft::constraints(&draft.configuration).cloned()));
        }
        let configuration = &mut draft.configuration;
        configuration.locations.retain(|it| it.id != id.text);
        configuration.location_rules.retain(|it| it.id != id.text);
        configuration.colocations.retain(|it| it.id != id.text);
        configuration.colocation_sets.retain(|it| it.id != id.text);
        configuration.orders.retain(|it| it.id != id.text);
        configuration.order_sets.retain(|it| it.id != id.text);
    }
    Ok(Outcome::Changed(format!("{} was removed", super::resource::list(&ids))))
}

/// `constraint list`: shows constraints as the commands that create them.
pub(super) fn show(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    phrase.flag("--full");
    Ok(listed(draft, None))
}

fn listed(draft: &Draft, only: Option<&str>) -> Outcome {
    let implied = super::implied::lines(&draft.configuration, only);
    Outcome::Text([render::constraints(&draft.configuration, only), implied].concat().join("\n"))
}

/// `constraint ref RESOURCE`
pub(super) fn references(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let id = phrase.next("a resource")?;
    draft.service(id)?;
    Ok(listed(draft, Some(id.text)))
}

/// The top-level service that `move`, `ban` and `clear` act on, and whether it is promotable. A member moves with its
/// group.
fn movable(draft: &Draft, word: Word<'_>) -> Result<(String, bool), WordError> {
    draft.service(word)?;
    let root = draft::root(&draft.configuration.services, word.text).expect("what exists has a root");
    if let ServiceKind::Primitive(primitive) = &root.kind
        && primitive.is_device()
    {
        return Err(word.unfit(Unfit::IsDevice));
    }
    let is_promotable = root.meta.is_promotable == Some(true);
    Ok((root.id.clone(), is_promotable))
}

/// `resource move ID [NODE] [--promoted]`
pub(super) fn relocate(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_asked = phrase.flag("--promoted") | phrase.flag("--master");
    let word = phrase.next("a resource")?;
    let (service, is_promotable) = movable(draft, word)?;
    let is_clone = matches!(draft.service(Word { text: &service, ..word })?.kind, ServiceKind::Clone(_));
    match (is_clone, is_promotable) {
        (true, false) => return Err(word.unfit(Unfit::IsEverywhere)),
        (_, false) if is_asked => return Err(word.unfit(Unfit::IsNotPromotable)),
        _ => {}
    }
    let Some(node) = phrase.peek() else {
        return Ok(Outcome::Wish(super::Wish::Leave { service, is_lasting: false, is_for_promoted: is_promotable }));
    };
    phrase.next("a node")?;
    let node = draft.node(node)?;
    draft.configuration.locations.retain(|it| !(it.service == service && it.is_temporary));
    for location in toward(draft, &service, &node, is_promotable) {
        draft.configuration.locations.push(location);
    }
    Ok(Outcome::Changed(format!("{service} will move to {node}; the temporary constraint is removed afterwards")))
}

/// The temporary constraints that move a service to `node`. A service with infinite stickiness is banned from all other
/// nodes instead.
fn toward(draft: &Draft, service: &str, node: &str, is_for_promoted: bool) -> Vec<Location> {
    let wish = |id: String, node: &str, score| {
        let id = draft.unused(&id);
        Location { is_for_promoted, is_temporary: true, ..Location::new(id, service, node, score) }
    };
    let services = &draft.configuration.services;
    let all = find(services, service).map(|it| draft::all(std::slice::from_ref(it))).unwrap_or_default();
    let sticks = |it: &&Service| {
        draft.configuration.meta_of(it).or(&draft.configuration.defaults).stickiness == Some(Score::ALWAYS)
    };
    if !all.iter().any(sticks) || is_for_promoted {
        return vec![wish(format!("cli-prefer-{service}"), node, Score::ALWAYS)];
    }
    let others = draft.configuration.nodes.iter().filter(|other| other.name != node);
    others.map(|other| wish(format!("cli-ban-{service}-on-{}", other.name), &other.name, Score::NEVER)).collect()
}

/// `resource ban ID [NODE] [--promoted]`
pub(super) fn ban(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_for_promoted = phrase.flag("--promoted") | phrase.flag("--master");
    let word = phrase.next("a resource")?;
    let (service, is_promotable) = movable(draft, word)?;
    if is_for_promoted && !is_promotable {
        return Err(word.unfit(Unfit::IsNotPromotable));
    }
    let Some(node) = phrase.peek() else {
        return Ok(Outcome::Wish(super::Wish::Leave { service, is_lasting: true, is_for_promoted }));
    };
    phrase.next("a node")?;
    let node = draft.node(node)?;
    let id = format!("cli-ban-{service}-on-{node}");
    draft.configuration.locations.retain(|it| it.id != id);
    let ban = Location { is_for_promoted, ..Location::new(id.clone(), &service, &node, Score::NEVER) };
    draft.configuration.locations.push(ban);
    draft.hint(format!("the constraint {id} stays until `shimai resource clear {service}`"));
    Ok(Outcome::Changed(format!("{service} is banned from {node}")))
}

/// `resource clear ID [NODE]`: removes the constraints that `move` and `ban` created.
pub(super) fn clear(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (service, _) = movable(draft, phrase.next("a resource")?)?;
    let node = match phrase.peek() {
        Some(_) => Some(draft.node(phrase.next("a node")?)?),
        None => None,
    };
    let is_left = |it: &Location| {
        let is_ours = it.is_temporary || it.id.starts_with("cli-ban-") || it.id.starts_with("cli-prefer-");
        is_ours && it.service == service && node.as_ref().is_none_or(|node| *node == it.node)
    };
    let before = draft.configuration.locations.len();
    draft.configuration.locations.retain(|it| !is_left(it));
    match before - draft.configuration.locations.len() {
        0 => draft.hint(format!("{service} has no constraints from `move` or `ban`")),
        _ => draft.hint(format!(
            "{service} may move back if its preference for another node exceeds its resource-stickiness"
        )),
    }
    Ok(Outcome::Changed(format!("{service} may run wherever its other constraints allow")))
}
