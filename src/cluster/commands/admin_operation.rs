//! Admin operations: commands that need the cluster's state, and so are executed by the manager.

use std::time::Duration;

use super::arguments::{Argument, ArgumentCursor};
use super::draft::Draft;
use super::error::CommandError;
use super::membership::MembershipCommand;
use super::service_control::ServiceOperation;
use super::{DRY_RUN, HandlerOutcome};
use crate::configuration::date::Date;
use crate::configuration::option_value::OptionValue;
use crate::configuration::{Alert, ServiceKind, tree};
use crate::state::timeline::Language;
use crate::state::timeouts::Timeouts;
use crate::state::voting::VotingChange;
use crate::status::Timestamp;

/// An admin operation for the manager to execute. The services and nodes that it names exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminOperation {
    /// Show where services run.
    Status {
        /// The sections or services to show. Empty for all.
        words: Vec<String>,
    },
    /// List the members with their state, version and resources.
    NodeList,
    /// Move a service off its current node. `domain::leave` turns this into a configuration change.
    MoveAway {
        /// The service to move.
        service: String,
        /// Whether the service is banned from returning.
        is_lasting: bool,
        /// Whether only its promoted instance leaves.
        is_for_promoted: bool,
    },
    /// A `clusvcadm` operation. `domain::operate` turns this into a configuration change.
    Operate {
        /// The service to act on.
        service: String,
        /// The operation.
        operation: ServiceOperation,
        /// The target node, if any.
        node: Option<String>,
        /// Whether to override the manager's safety checks.
        is_forced: bool,
    },
    /// Clear failures, and probe again.
    Cleanup {
        /// The primitives to clean up. Empty for all.
        services: Vec<String>,
        /// The node to clean up. `None` for all.
        node: Option<String>,
        /// Whether to also probe services that have not failed.
        is_whole: bool,
    },
    /// Restart a service.
    Restart {
        /// The service to restart.
        service: String,
        /// For a clone, restart only the instance on this node.
        node: Option<String>,
    },
    /// Run an agent directly on the local node, and show its result.
    Debug {
        /// The primitive whose agent to run.
        service: String,
        /// `start`, `stop`, `promote`, `demote` or `monitor`.
        operation: String,
    },
    /// Show the fail counts of services.
    Failures {
        /// The primitives to show. Empty for all.
        services: Vec<String>,
        /// The node to show. `None` for all.
        node: Option<String>,
    },
    /// Fence a node.
    Fence {
        /// The node to fence.
        node: String,
        /// Whether the node stays off instead of rebooting.
        stays_off: bool,
    },
    /// Record the operator's confirmation that a node is off.
    Confirm {
        /// The node that is off.
        node: String,
    },
    /// Save the configuration to a file. The client writes the file.
    Save {
        /// The file's path.
        file: String,
        /// Whether to save the configuration as CIB XML.
        is_xml: bool,
    },
    /// Apply a configuration file (`import`).
    Load {
        /// The file's path, or `-` for standard input.
        file: String,
        /// The file's contents, once the client has read them.
        text: Option<String>,
        /// Whether the file replaces the whole configuration.
        replaces: bool,
        /// Whether to skip validation against the agents.
        is_forced: bool,
    },
    /// List the revisions of the configuration.
    Revisions,
    /// Show the differences between two revisions (`difference`).
    Difference {
        /// The older revision. `None` for the preceding one.
        from: Option<u64>,
        /// The newer revision. `None` for the current one.
        to: Option<u64>,
    },
    /// Restore an earlier revision of the configuration.
    Rollback {
        /// The revision to restore.
        to: u64,
    },
    /// Show the fencing history.
    FencingHistory {
        /// The node to show. `None` for all.
        node: Option<String>,
    },
    /// Test all fence devices, without fencing any node.
    CheckFencing,
    /// List the fence devices, how each node is fenced, and past fencing actions.
    Devices,
    /// Initialize a shared disk with a poison-pill slot for each node.
    Prepare {
        /// The disk's path.
        disk: String,
        /// The nodes that get a slot.
        nodes: Vec<String>,
        /// Whether to overwrite other data on the disk.
        is_forced: bool,
    },
    /// List the resource agents.
    Agents {
        /// List only agents whose names contain this text.
        part: String,
    },
    /// Show an agent's parameters.
    Describe {
        /// The agent's name.
        agent: String,
    },
    /// Show the mounts, processes and addresses that remain of a service, on every node.
    Leftovers {
        /// The service's primitives.
        services: Vec<String>,
    },
    /// List the fence agents on this node.
    FencingAgents,
    /// Explain why a service runs where it does, or nowhere.
    Why {
        /// The service to explain.
        service: String,
    },
    /// Show the timeline of cluster events.
    Timeline(TimelineOptions),
    /// Set a member's votes, or the number of voters.
    ChangeVoting(VotingChange),
    /// Show how long the cluster waits for a silent member.
    ShowTimeouts,
    /// Set how long the cluster waits for a silent member.
    SetTimeouts(Timeouts),
    /// Stop all services and volumes, or with `false` start them again.
    SetClusterStopped(bool),
    /// Send a test message to the recipients of these alerts. The daemon does that.
    TestAlerts(Vec<Alert>),
    /// A request that concerns cluster membership.
    Membership(MembershipCommand),
    /// Predict the effect of hypothetical failures.
    Forecast {
        /// The members assumed to be lost.
        lost: Vec<String>,
        /// The pairs of members assumed to be disconnected, as `a-b`.
        cuts: Vec<String>,
        /// The nodes whose disks are assumed to fail.
        bad_disks: Vec<String>,
    },
    /// Show the members' votes.
    QuorumStatus {
        /// Whether to also show the effect of losing one more member.
        is_explained: bool,
    },
}

/// The options of the `timeline` command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TimelineOptions {
    /// Show only events after the one with this number.
    pub after: u64,
    /// Show only events from this time on.
    pub since: Option<Since>,
    /// The output language. `None` uses that of the environment.
    pub language: Option<Language>,
    /// Whether to show only past events, without following new ones.
    pub is_once: bool,
    /// Whether to print JSON.
    pub is_json: bool,
    /// Whether to show the causes of each event.
    pub has_causes: bool,
}

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// An absolute time.
    Date(Timestamp),
    /// A duration before now.
    Ago(Duration),
}

impl Since {
    fn read(text: &str) -> Option<Self> {
        Date::parse(text).map(Self::Date).or_else(|| Duration::read(text).map(Self::Ago))
    }
}

fn admin_outcome(operation: AdminOperation) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Admin(operation))
}

/// The ids of all primitives in the service that an argument names.
fn primitives(draft: &Draft, argument: Argument<'_>) -> Result<Vec<String>, CommandError> {
    let all = tree::all(std::slice::from_ref(draft.service(argument)?));
    let primitives = all.into_iter().filter(|service| matches!(service.kind, ServiceKind::Primitive(_)));
    Ok(primitives.map(|service| service.id.clone()).collect())
}

/// `[ID] [node=NODE]`, also as `--node NODE`.
fn services_and_node(
    draft: &Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<(Vec<String>, Option<String>), CommandError> {
    let mut node = cursor.option("--node", "a node")?.map(|argument| draft.node(argument)).transpose()?;
    let mut services = Vec::new();
    for argument in cursor.take_until(&[]) {
        services.extend(primitives(draft, argument)?);
    }
    for pair in cursor.pairs() {
        match pair.name {
            "node" => node = Some(draft.node(Argument { index: pair.index, text: pair.value })?),
            _ => return Err(pair.unknown("option here", ["node"])),
        }
    }
    Ok((services, node))
}

pub(super) fn status(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_full = cursor.flag("--full");
    if is_full && cursor.peek().is_none() {
        return admin_outcome(AdminOperation::Status { words: vec!["--full".to_owned()] });
    }
    let arguments = if cursor.peek().is_some() { cursor.rest("a word")? } else { Vec::new() };
    for argument in arguments.iter().filter(|argument| !["resources", "nodes"].contains(&argument.text)) {
        draft.service(*argument)?;
    }
    admin_outcome(AdminOperation::Status { words: arguments.iter().map(|argument| argument.text.to_owned()).collect() })
}

pub(super) fn forecast(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let mut all = |name: &str, what: &'static str| {
        let mut found = Vec::new();
        while let Some(argument) = cursor.option(name, what)? {
            found.push(argument.text.to_owned());
        }
        Ok::<_, CommandError>(found)
    };
    let lost = all("--fail", "a member")?;
    let cuts = all("--cut", "two members, as a-b")?;
    admin_outcome(AdminOperation::Forecast { lost, cuts, bad_disks: all("--disk-fail", "a node")? })
}

pub(super) fn cleanup(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let (services, node) = services_and_node(draft, cursor)?;
    admin_outcome(AdminOperation::Cleanup { services, node, is_whole: false })
}

pub(super) fn refresh(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("--full");
    let (services, node) = services_and_node(draft, cursor)?;
    admin_outcome(AdminOperation::Cleanup { services, node, is_whole: true })
}

pub(super) fn failures(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let resets = cursor.take_one_of(&[("show", false), ("reset", true)]).unwrap_or(false);
    let (services, node) = services_and_node(draft, cursor)?;
    admin_outcome(match resets {
        true => AdminOperation::Cleanup { services, node, is_whole: false },
        false => AdminOperation::Failures { services, node },
    })
}

pub(super) fn restart(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let service = draft.service(cursor.next("a resource")?)?.id.clone();
    let node = match cursor.peek() {
        Some(_) => Some(draft.node(cursor.next("a node")?)?),
        None => None,
    };
    admin_outcome(AdminOperation::Restart { service, node })
}

pub(super) fn debug(
    draft: &Draft,
    cursor: &mut ArgumentCursor<'_>,
    operation: &str,
) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("--full");
    let argument = cursor.next("a resource")?;
    match primitives(draft, argument)?.as_slice() {
        [service] => admin_outcome(AdminOperation::Debug { service: service.clone(), operation: operation.to_owned() }),
        several => Err(argument.unknown("single resource", several.to_vec())),
    }
}

pub(super) fn fence(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let stays_off = cursor.flag("--off");
    let node = draft.node(cursor.next("a node")?)?;
    admin_outcome(AdminOperation::Fence { node, stays_off })
}

pub(super) fn confirm(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    // With it, `pcs` does not ask. This command never asks.
    cursor.flag("--force");
    let node = draft.node(cursor.next("a node")?)?;
    admin_outcome(AdminOperation::Confirm { node })
}

pub(super) fn history(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    cursor.take_if("show");
    let node = match cursor.peek() {
        Some(_) => Some(draft.node(cursor.next("a node")?)?),
        None => None,
    };
    admin_outcome(AdminOperation::FencingHistory { node })
}

pub(super) fn check_fencing(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::CheckFencing)
}

pub(super) fn devices(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::Devices)
}

pub(super) fn prepare(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_forced = cursor.flag("--force");
    let disk = cursor.next("a disk")?.text.to_owned();
    let nodes = cursor.rest("a node")?.into_iter().map(|argument| draft.node(argument)).collect::<Result<_, _>>()?;
    admin_outcome(AdminOperation::Prepare { disk, nodes, is_forced })
}

pub(super) fn fencing_agents(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::FencingAgents)
}

pub(super) fn why(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let service = draft.service(cursor.next("a resource")?)?.id.clone();
    admin_outcome(AdminOperation::Why { service })
}

pub(super) fn timeline(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let mut options = TimelineOptions {
        is_once: cursor.flag("-1"),
        is_json: cursor.flag("--json"),
        has_causes: cursor.flag("--causes"),
        ..TimelineOptions::default()
    };
    if let Some(argument) = cursor.option("--after", "a number")? {
        options.after = argument.value("--after", argument.text.parse().ok(), "the number of a timeline event")?;
    }
    if let Some(argument) = cursor.option("--since", "a time")? {
        let allowed = "a date (2026-12-22 20:15, UTC) or an age (30min, 2h)";
        options.since = Some(argument.value("--since", Since::read(argument.text), allowed)?);
    }
    options.language = match cursor.option("--lang", "a language")? {
        None => None,
        Some(Argument { text: "en", .. }) => Some(Language::English),
        Some(Argument { text: "ja", .. }) => Some(Language::Japanese),
        Some(argument) => return Err(argument.unknown("language", ["en", "ja"])),
    };
    admin_outcome(AdminOperation::Timeline(options))
}

pub(super) fn revisions(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::Revisions)
}

fn revision(argument: Argument<'_>) -> Result<u64, CommandError> {
    argument.value("the revision", argument.text.parse().ok(), "a number that `config history` shows")
}

pub(super) fn difference(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let mut next = || match cursor.peek() {
        Some(_) => revision(cursor.next("a revision")?).map(Some),
        None => Ok(None),
    };
    admin_outcome(AdminOperation::Difference { from: next()?, to: next()? })
}

pub(super) fn rollback(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::Rollback { to: revision(cursor.next("a revision")?)? })
}

pub(super) fn save(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("-");
    let mut rest = cursor.clone();
    let is_xml = rest.flag("--xml");
    rest.flag("--secrets");
    if rest.peek().is_none_or(|argument| argument.text.starts_with("--")) {
        return super::property::configuration(draft, cursor);
    }
    *cursor = rest;
    admin_outcome(AdminOperation::Save { file: cursor.next("a file")?.text.to_owned(), is_xml })
}

pub(super) fn load(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let text =
        cursor.option(super::TEXT_PREFIX.trim_end_matches('='), "a text")?.map(|argument| argument.text.to_owned());
    // The manager acts on it.
    cursor.flag(DRY_RUN);
    let replaces = cursor.flag("--replace");
    let is_forced = cursor.flag("--force");
    admin_outcome(AdminOperation::Load { file: cursor.next("a file")?.text.to_owned(), text, replaces, is_forced })
}

pub(super) fn agents(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let services_and_node = if cursor.peek().is_some() { cursor.next("a word")?.text } else { "" };
    admin_outcome(AdminOperation::Agents { part: services_and_node.to_owned() })
}

pub(super) fn describe(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::Describe { agent: super::create::agent(cursor.next("an agent")?)? })
}

pub(super) fn describe_device(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let kind = cursor.next("a fence agent")?.text.trim_start_matches("stonith:");
    admin_outcome(AdminOperation::Describe { agent: format!("stonith:{kind}") })
}

pub(super) fn leftovers(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(AdminOperation::Leftovers { services: primitives(draft, cursor.next("a service")?)? })
}

/// Selects the named alerts, or without a name all enabled ones.
pub(super) fn test_alerts(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let alerts = &draft.configuration.alerts;
    let mut names = Vec::new();
    while cursor.peek().is_some_and(|argument| !argument.text.starts_with('-')) {
        let name = cursor.next("an alert")?;
        if alerts.iter().all(|alert| alert.id != name.text) {
            return Err(name.unknown("alert", alerts.iter().map(|alert| alert.id.clone())));
        }
        names.push(name.text);
    }
    cursor.refuse_flag(DRY_RUN)?;
    let is_chosen =
        |alert: &&Alert| if names.is_empty() { alert.is_enabled } else { names.contains(&alert.id.as_str()) };
    admin_outcome(AdminOperation::TestAlerts(alerts.iter().filter(is_chosen).cloned().collect()))
}
