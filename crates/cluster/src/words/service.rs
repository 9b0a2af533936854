//! Commands from rgmanager: failover domains, recovery policies, resource trees and the operations of `clusvcadm`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::draft::{Draft, parts, root};
use super::error::{Unfit, WordError};
use super::phrase::{Pair, Phrase, Word};
use super::spelling::Spelled;
use super::{Outcome, Wish, render};
use crate::configuration::{Service, ServiceKind};
use crate::domain::{Bond, Branch, Domain, Operation, PRIORITY_DEFAULT, PRIORITY_MAX, Policy, Recovery, Restarts};

/// The recovery policies by name. `restart` may get a limit afterwards.
const RECOVERIES: [(&str, Recovery); 4] = [
    ("restart", Recovery::Restart(None)),
    ("relocate", Recovery::Relocate),
    ("restart-disable", Recovery::RestartDisable),
    ("disable", Recovery::Disable),
];

/// The name of a recovery policy.
pub(super) fn recovery_name(recovery: Recovery) -> &'static str {
    match recovery {
        Recovery::Restart(_) => "restart",
        Recovery::Relocate => "relocate",
        Recovery::RestartDisable => "restart-disable",
        Recovery::Disable => "disable",
    }
}

/// `domain create NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]...`
pub(super) fn domain_create(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let id = draft.fresh(phrase.next("a name for the domain")?)?;
    let domain = domain(draft, phrase, id)?;
    let sentence =
        format!("the domain {} was created; bind a service to it with `service update ID domain={0}`", domain.id);
    draft.configuration.domains.push(domain);
    Ok(Outcome::Changed(sentence))
}

/// `domain update NAME ...`: replaces the whole definition.
pub(super) fn domain_update(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let word = phrase.next("a domain")?;
    let place = domain_place(draft, word)?;
    draft.configuration.domains[place] = domain(draft, phrase, word.text.to_owned())?;
    Ok(Outcome::Changed(format!("the domain {} was updated, which affects its services", word.text)))
}

fn domain_place(draft: &Draft, word: Word<'_>) -> Result<usize, WordError> {
    let domains = &draft.configuration.domains;
    let place = domains.iter().position(|domain| domain.id == word.text);
    place.ok_or_else(|| word.unknown("domain", domains.iter().map(|domain| domain.id.clone())))
}

fn domain(draft: &mut Draft, phrase: &mut Phrase<'_>, id: String) -> Result<Domain, WordError> {
    let (mut is_ordered, mut is_restricted, mut fails_back) = (false, false, None);
    while let Some(flag) = phrase.peek() {
        match flag.text {
            "ordered" => is_ordered = true,
            "restricted" => is_restricted = true,
            "failback" => fails_back = Some(true),
            "nofailback" => fails_back = Some(false),
            // These are the defaults.
            "unordered" | "unrestricted" => {}
            _ => break,
        }
        phrase.next("a flag")?;
    }
    let mut members = BTreeMap::new();
    for word in phrase.rest("a node")? {
        let (node, priority) = match word.split(':') {
            None => (word, PRIORITY_DEFAULT),
            Some((node, place)) => {
                let number = place.text.parse().ok().filter(|number| (1..=PRIORITY_MAX).contains(number));
                (node, place.value(node.text, number, "a priority from 1 (the highest) to 100")?)
            }
        };
        if members.insert(draft.node(node)?, priority).is_some() {
            return Err(node.unfit(Unfit::IsItself));
        }
    }
    if fails_back.is_none() {
        draft.hint("a service stays on its node when a preferred node returns; rgmanager's default is `failback`");
    }
    Ok(Domain { id, members, is_ordered, is_restricted, fails_back: fails_back.unwrap_or(false) })
}

/// `domain remove NAME`
pub(super) fn domain_remove(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let word = phrase.next("a domain")?;
    let place = domain_place(draft, word)?;
    let is_bound = |policy: &Policy| policy.domain.as_deref() == Some(word.text);
    if let Some((service, _)) = draft.configuration.policies.iter().find(|(_, policy)| is_bound(policy)) {
        return Err(word.unfit(Unfit::IsUsedBy(service.clone())));
    }
    draft.configuration.domains.remove(place);
    Ok(Outcome::Changed(format!("the domain {} was removed", word.text)))
}

/// `domain list`
pub(super) fn domain_list(draft: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    Ok(Outcome::Text(render::domains(&draft.configuration).join("\n")))
}

/// The top-level service that an argument names. Nested services are refused, because they have no policy of their own.
fn service(draft: &Draft, word: Word<'_>) -> Result<String, WordError> {
    draft.service(word)?;
    match root(&draft.configuration.services, word.text) {
        Some(Service { kind: ServiceKind::Primitive(primitive), .. }) if primitive.is_device() => {
            Err(word.unfit(Unfit::IsDevice))
        }
        Some(root) if root.id != word.text => Err(word.unfit(Unfit::IsIn(root.id.clone()))),
        _ => Ok(word.text.to_owned()),
    }
}

/// Edits a service's policy, and removes it if only defaults remain.
fn change(draft: &mut Draft, service: &str, change: impl FnOnce(&mut Policy)) {
    let mut policy = draft.configuration.policies.remove(service).unwrap_or_default();
    change(&mut policy);
    if policy != Policy::default() {
        draft.configuration.policies.insert(service.to_owned(), policy);
    }
}

/// `service recovery ID POLICY [max-restarts=N per=TIME]`
pub(super) fn recovery(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let service = service(draft, phrase.next("a service")?)?;
    let word = phrase.next("restart, relocate, restart-disable or disable")?;
    let recovery = read_recovery(word)?;
    let recovery = limited(recovery, &phrase.pairs())?;
    change(draft, &service, |policy| policy.recovery = Some(recovery));
    Ok(Outcome::Changed(format!("the recovery policy of {service} is {}", word.text)))
}

fn read_recovery(word: Word<'_>) -> Result<Recovery, WordError> {
    let known = RECOVERIES.iter().find(|(name, _)| *name == word.text);
    known.map(|(_, recovery)| *recovery).ok_or_else(|| word.unknown("recovery", RECOVERIES.map(|(name, _)| name)))
}

/// Adds a restart limit to `recovery`. `max-restarts` and `per` must be given together.
fn limited(recovery: Recovery, pairs: &[Pair<'_>]) -> Result<Recovery, WordError> {
    let (mut count, mut time) = (None, None);
    for pair in pairs {
        match pair.name {
            "max-restarts" | "max_restarts" => {
                let number = pair.value.parse().ok().filter(|number| *number > 0);
                count = Some((pair.read(number, "a number of 1 or more")?, *pair));
            }
            "per" | "restart_expire_time" => {
                let window = Duration::read(pair.value).filter(|window| *window >= Duration::from_secs(1));
                time = Some((pair.read(window, "a duration of 1s or more")?, *pair));
            }
            _ => return Err(pair.unknown("option here", ["max-restarts", "per"])),
        }
    }
    match (recovery, count, time) {
        (recovery, None, None) => Ok(recovery),
        (Recovery::Restart(_), Some((count_max, _)), Some((per, _))) => {
            Ok(Recovery::Restart(Some(Restarts { count_max, per })))
        }
        (Recovery::Restart(_), Some((_, pair)), None) => Err(pair.unfit(Unfit::Needs("per=TIME"))),
        (Recovery::Restart(_), None, Some((_, pair))) => Err(pair.unfit(Unfit::Needs("max-restarts=N"))),
        (_, Some((_, pair)), _) | (_, _, Some((_, pair))) => Err(pair.unfit(Unfit::Needs("the recovery `restart`"))),
    }
}

/// `service update ID NAME=VALUE...`
pub(super) fn update(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let service = service(draft, phrase.next("a service")?)?;
    let pairs = phrase.pairs();
    if pairs.is_empty() {
        return Err(phrase.missing("an option"));
    }
    let mut policy = draft.configuration.policies.get(&service).cloned().unwrap_or_default();
    let is_limit =
        |pair: &Pair<'_>| matches!(pair.name, "max-restarts" | "max_restarts" | "per" | "restart_expire_time");
    let (limits, others): (Vec<Pair<'_>>, Vec<Pair<'_>>) = pairs.into_iter().partition(is_limit);
    for pair in others {
        set(draft, &mut policy, pair)?;
    }
    if !limits.is_empty() {
        policy.recovery = Some(limited(policy.recovery.unwrap_or(Recovery::Restart(None)), &limits)?);
    }
    change(draft, &service, |old| *old = policy);
    Ok(Outcome::Changed(format!("{service} was updated")))
}

fn set(draft: &Draft, policy: &mut Policy, pair: Pair<'_>) -> Result<(), WordError> {
    let word = Word { at: pair.at, text: pair.value };
    let is_unset = pair.value.is_empty();
    let flag = || pair.spelled::<bool>();
    match pair.name {
        "domain" if is_unset => policy.domain = None,
        "domain" => policy.domain = Some(draft.configuration.domains[domain_place(draft, word)?].id.clone()),
        "recovery" if is_unset => policy.recovery = None,
        "recovery" => policy.recovery = Some(read_recovery(word)?),
        "exclusive" => policy.is_exclusive = !is_unset && flag()?,
        "autostart" => policy.starts_itself = if is_unset { None } else { Some(flag()?) },
        "paused" => policy.is_paused = !is_unset && flag()?,
        "frozen" if is_unset => policy.frozen_on = None,
        // A stopped service can be frozen too.
        "frozen" if pair.value == "nowhere" => policy.frozen_on = Some(Vec::new()),
        "frozen" => {
            let nodes = pair.value.split(',').map(|node| draft.node(Word { at: pair.at, text: node }));
            policy.frozen_on = Some(nodes.collect::<Result<_, _>>()?);
        }
        _ => {
            let known = ["domain", "recovery", "max-restarts", "per", "exclusive", "autostart", "paused", "frozen"];
            return Err(pair.unknown("service option", known));
        }
    }
    Ok(())
}

/// `service tree ID MEMBER...`, each as `PARENT/MEMBER[:independent|:non-critical]`, or without parent.
pub(super) fn tree(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let word = phrase.next("a group")?;
    let service = service(draft, word)?;
    let group = draft.service(word)?;
    if !matches!(group.kind, ServiceKind::Group(_)) {
        return Err(word.unfit(Unfit::IsNoGroup));
    }
    let members: Vec<String> = parts(group).iter().map(|member| member.id.clone()).collect();
    let member = |word: Word<'_>| match members.iter().any(|member| member == word.text) {
        true => Ok(word.text.to_owned()),
        false => Err(word.unknown("member of this service", members.clone())),
    };
    let mut branches = BTreeMap::new();
    for word in phrase.rest("a member")? {
        let (path, bond) = match word.split(':') {
            None => (word, Bond::Whole),
            Some((path, bond)) => match bond.text {
                "independent" => (path, Bond::Independent),
                "non-critical" => (path, Bond::NonCritical),
                _ => return Err(bond.unknown("bond", ["independent", "non-critical"])),
            },
        };
        let (parent, child) = match path.split('/') {
            None => (None, member(path)?),
            Some((parent, child)) => (Some(member(parent)?), member(child)?),
        };
        if parent.as_ref() == Some(&child) || branches.contains_key(&child) {
            return Err(word.unfit(Unfit::IsItself));
        }
        branches.insert(child, Branch { parent, bond });
    }
    change(draft, &service, |policy| policy.branches = branches);
    Ok(Outcome::Changed(format!("{service} is a tree: parents start before their children, and stop after them")))
}

/// Parses a `clusvcadm`-style operation such as `service enable ID [NODE]`.
pub(super) fn operate(draft: &Draft, phrase: &mut Phrase<'_>, operation: Operation) -> Result<Outcome, WordError> {
    let is_forced = phrase.flag("--force");
    let service = service(draft, phrase.next("a service")?)?;
    let node = match phrase.peek() {
        Some(_) if operation.has_target() => Some(draft.node(phrase.next("a node")?)?),
        _ => None,
    };
    Ok(Outcome::Wish(Wish::Operate { service, operation, node, is_forced }))
}

/// `service lock`
pub(super) fn lock(draft: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    draft.configuration.options.is_locked = true;
    draft.hint("no service is recovered until `shimai service unlock`");
    Ok(Outcome::Changed("running services continue, and no others are started".into()))
}

/// `service unlock`
pub(super) fn unlock(draft: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    draft.configuration.options.is_locked = false;
    Ok(Outcome::Changed("services can start again".into()))
}
