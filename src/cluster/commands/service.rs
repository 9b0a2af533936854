//! Commands from rgmanager: failover domains, recovery policies, resource trees and the operations of `clusvcadm`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::arguments::{Argument, ArgumentCursor, Pair};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::service_control::ServiceOperation;
use super::{AdminOperation, HandlerOutcome, render};
use crate::configuration::domain::{
    Branch, Domain, FailurePolicy, PRIORITY_DEFAULT, PRIORITY_MAX, Policy, RecoveryPolicy, RestartLimit,
};
use crate::configuration::option_value::OptionValue;
use crate::configuration::tree::{children, root};
use crate::configuration::{Service, ServiceKind};

/// The recovery policies by name. `restart` may get a limit afterwards.
const RECOVERIES: [(&str, RecoveryPolicy); 4] = [
    ("restart", RecoveryPolicy::Restart(None)),
    ("relocate", RecoveryPolicy::Relocate),
    ("restart-disable", RecoveryPolicy::RestartDisable),
    ("disable", RecoveryPolicy::Disable),
];

/// The name of a recovery policy.
pub(super) fn recovery_name(recovery: RecoveryPolicy) -> &'static str {
    match recovery {
        RecoveryPolicy::Restart(_) => "restart",
        RecoveryPolicy::Relocate => "relocate",
        RecoveryPolicy::RestartDisable => "restart-disable",
        RecoveryPolicy::Disable => "disable",
    }
}

/// Handles the command `domain create NAME [ordered] [restricted] [failback|nofailback] NODE[:PRIORITY]...`.
pub(super) fn domain_create(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let id = draft.new_name(cursor.next("a name for the domain")?)?;
    let domain = domain(draft, cursor, id)?;
    let message =
        format!("the domain {} was created; bind a service to it with `service update ID domain={0}`", domain.id);
    draft.configuration.domains.push(domain);
    Ok(HandlerOutcome::Changed(message))
}

/// `domain update NAME ...`: replaces the whole definition.
pub(super) fn domain_update(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("a domain")?;
    let index = domain_index(draft, argument)?;
    draft.configuration.domains[index] = domain(draft, cursor, argument.text.to_owned())?;
    Ok(HandlerOutcome::Changed(format!("the domain {} was updated, which affects its services", argument.text)))
}

fn domain_index(draft: &Draft, argument: Argument<'_>) -> Result<usize, CommandError> {
    let domains = &draft.configuration.domains;
    let index = domains.iter().position(|domain| domain.id == argument.text);
    index.ok_or_else(|| argument.unknown("domain", domains.iter().map(|domain| domain.id.clone())))
}

fn domain(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>, id: String) -> Result<Domain, CommandError> {
    let mut is_ordered = false;
    let mut is_restricted = false;
    let mut fails_back = None;
    while let Some(flag) = cursor.peek() {
        match flag.text {
            "ordered" => is_ordered = true,
            "restricted" => is_restricted = true,
            "failback" => fails_back = Some(true),
            "nofailback" => fails_back = Some(false),
            // These are the defaults.
            "unordered" | "unrestricted" => {}
            _ => break,
        }
        cursor.next("a flag")?;
    }
    let mut members = BTreeMap::new();
    for argument in cursor.rest("a node")? {
        let (node, priority) = match argument.split(':') {
            None => (argument, PRIORITY_DEFAULT),
            Some((node, index)) => {
                let number = index.text.parse().ok().filter(|number| (1..=PRIORITY_MAX).contains(number));
                (node, index.value(node.text, number, "a priority from 1 (the highest) to 100")?)
            }
        };
        if members.insert(draft.node(node)?, priority).is_some() {
            return Err(node.inapplicable(Inapplicable::IsItself));
        }
    }
    if fails_back.is_none() {
        draft.hint("a service stays on its node when a preferred node returns; rgmanager's default is `failback`");
    }
    Ok(Domain { id, members, is_ordered, is_restricted, fails_back: fails_back.unwrap_or(false) })
}

/// Handles the command `domain remove NAME`.
pub(super) fn domain_remove(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("a domain")?;
    let index = domain_index(draft, argument)?;
    let is_bound = |policy: &Policy| policy.domain.as_deref() == Some(argument.text);
    if let Some((service, _)) = draft.configuration.policies.iter().find(|(_, policy)| is_bound(policy)) {
        return Err(argument.inapplicable(Inapplicable::IsUsedBy(service.clone())));
    }
    draft.configuration.domains.remove(index);
    Ok(HandlerOutcome::Changed(format!("the domain {} was removed", argument.text)))
}

/// Handles the command `domain list`.
pub(super) fn domain_list(draft: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Text(render::domains(&draft.configuration).join("\n")))
}

/// The top-level service that an argument names. Nested services are refused, because they have no policy of their own.
fn service(draft: &Draft, argument: Argument<'_>) -> Result<String, CommandError> {
    draft.service(argument)?;
    match root(&draft.configuration.services, argument.text) {
        Some(Service { kind: ServiceKind::Primitive(primitive), .. }) if primitive.is_device() => {
            Err(argument.inapplicable(Inapplicable::IsDevice))
        }
        Some(root) if root.id != argument.text => Err(argument.inapplicable(Inapplicable::IsIn(root.id.clone()))),
        _ => Ok(argument.text.to_owned()),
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

/// Handles the command `service recovery ID POLICY [max-restarts=N per=TIME]`.
pub(super) fn recovery(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let service = service(draft, cursor.next("a service")?)?;
    let argument = cursor.next("restart, relocate, restart-disable or disable")?;
    let recovery = read_recovery(argument)?;
    let recovery = with_restart_limit(recovery, &cursor.pairs())?;
    change(draft, &service, |policy| policy.recovery = Some(recovery));
    Ok(HandlerOutcome::Changed(format!("the recovery policy of {service} is {}", argument.text)))
}

fn read_recovery(argument: Argument<'_>) -> Result<RecoveryPolicy, CommandError> {
    let known = RECOVERIES.iter().find(|(name, _)| *name == argument.text);
    known.map(|(_, recovery)| *recovery).ok_or_else(|| argument.unknown("recovery", RECOVERIES.map(|(name, _)| name)))
}

/// Adds a restart limit to `recovery`. `max-restarts` and `per` must be given together.
fn with_restart_limit(recovery: RecoveryPolicy, pairs: &[Pair<'_>]) -> Result<RecoveryPolicy, CommandError> {
    let mut count = None;
    let mut time = None;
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
        (RecoveryPolicy::Restart(_), Some((count_max, _)), Some((per, _))) => {
            Ok(RecoveryPolicy::Restart(Some(RestartLimit { count_max, per })))
        }
        (RecoveryPolicy::Restart(_), Some((_, pair)), None) => Err(pair.inapplicable(Inapplicable::Needs("per=TIME"))),
        (RecoveryPolicy::Restart(_), None, Some((_, pair))) => {
            Err(pair.inapplicable(Inapplicable::Needs("max-restarts=N")))
        }
        (_, Some((_, pair)), _) | (_, _, Some((_, pair))) => {
            Err(pair.inapplicable(Inapplicable::Needs("the recovery `restart`")))
        }
    }
}

/// Handles the command `service update ID NAME=VALUE...`.
pub(super) fn update(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let service = service(draft, cursor.next("a service")?)?;
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        return Err(cursor.missing("an option"));
    }
    let mut policy = draft.configuration.policies.get(&service).cloned().unwrap_or_default();
    let is_limit =
        |pair: &Pair<'_>| matches!(pair.name, "max-restarts" | "max_restarts" | "per" | "restart_expire_time");
    let (limits, others): (Vec<Pair<'_>>, Vec<Pair<'_>>) = pairs.into_iter().partition(is_limit);
    for pair in others {
        set(draft, &mut policy, pair)?;
    }
    if !limits.is_empty() {
        policy.recovery = Some(with_restart_limit(policy.recovery.unwrap_or(RecoveryPolicy::Restart(None)), &limits)?);
    }
    change(draft, &service, |old| *old = policy);
    Ok(HandlerOutcome::Changed(format!("{service} was updated")))
}

fn set(draft: &Draft, policy: &mut Policy, pair: Pair<'_>) -> Result<(), CommandError> {
    let argument = Argument { index: pair.index, text: pair.value };
    let is_unset = pair.value.is_empty();
    let flag = || pair.parse::<bool>();
    match pair.name {
        "domain" if is_unset => policy.domain = None,
        "domain" => policy.domain = Some(draft.configuration.domains[domain_index(draft, argument)?].id.clone()),
        "recovery" if is_unset => policy.recovery = None,
        "recovery" => policy.recovery = Some(read_recovery(argument)?),
        "exclusive" => policy.is_exclusive = !is_unset && flag()?,
        "autostart" => policy.starts_itself = if is_unset { None } else { Some(flag()?) },
        "paused" => policy.is_paused = !is_unset && flag()?,
        "frozen" if is_unset => policy.frozen_on = None,
        // A stopped service can be frozen too.
        "frozen" if pair.value == "nowhere" => policy.frozen_on = Some(Vec::new()),
        "frozen" => {
            let nodes = pair.value.split(',').map(|node| draft.node(Argument { index: pair.index, text: node }));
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
pub(super) fn tree(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("a group")?;
    let service = service(draft, argument)?;
    let group = draft.service(argument)?;
    if !matches!(group.kind, ServiceKind::Group(_)) {
        return Err(argument.inapplicable(Inapplicable::IsNoGroup));
    }
    let members: Vec<String> = children(group).iter().map(|member| member.id.clone()).collect();
    let member = |argument: Argument<'_>| match members.iter().any(|member| member == argument.text) {
        true => Ok(argument.text.to_owned()),
        false => Err(argument.unknown("member of this service", members.clone())),
    };
    let mut branches = BTreeMap::new();
    for argument in cursor.rest("a member")? {
        let (path, failure_policy) = match argument.split(':') {
            None => (argument, FailurePolicy::Whole),
            Some((path, failure_policy)) => match failure_policy.text {
                "independent" => (path, FailurePolicy::Independent),
                "non-critical" => (path, FailurePolicy::NonCritical),
                _ => return Err(failure_policy.unknown("bond", ["independent", "non-critical"])),
            },
        };
        let (parent, child) = match path.split('/') {
            None => (None, member(path)?),
            Some((parent, child)) => (Some(member(parent)?), member(child)?),
        };
        if parent.as_ref() == Some(&child) || branches.contains_key(&child) {
            return Err(argument.inapplicable(Inapplicable::IsItself));
        }
        branches.insert(child, Branch { parent, failure_policy });
    }
    change(draft, &service, |policy| policy.branches = branches);
    Ok(HandlerOutcome::Changed(format!(
        "{service} is a tree: parents start before their children, and stop after them"
    )))
}

/// Parses a `clusvcadm`-style operation such as `service enable ID [NODE]`.
pub(super) fn operate(
    draft: &Draft,
    cursor: &mut ArgumentCursor<'_>,
    operation: ServiceOperation,
) -> Result<HandlerOutcome, CommandError> {
    let is_forced = cursor.flag("--force");
    let service = service(draft, cursor.next("a service")?)?;
    let node = match cursor.peek() {
        Some(_) if operation.has_target() => Some(draft.node(cursor.next("a node")?)?),
        _ => None,
    };
    Ok(HandlerOutcome::Admin(AdminOperation::Operate { service, operation, node, is_forced }))
}

/// Handles the command `service lock`.
pub(super) fn lock(draft: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    draft.configuration.options.is_locked = true;
    draft.hint("no service is recovered until `shimai service unlock`");
    Ok(HandlerOutcome::Changed("running services continue, and no others are started".into()))
}

/// Handles the command `service unlock`.
pub(super) fn unlock(draft: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    draft.configuration.options.is_locked = false;
    Ok(HandlerOutcome::Changed("services can start again".into()))
}
