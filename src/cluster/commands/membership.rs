//! Commands for cluster membership and votes. They also work on a node that has no cluster yet.

use super::HandlerOutcome;
use super::admin_operation::AdminOperation;
use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use crate::state::VOTES_MAX;
use crate::state::timeouts::Timeouts;
use crate::state::voting::VotingChange;

/// A request that concerns cluster membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipCommand {
    /// `cluster init`: create a cluster on this node.
    Init {
        /// The cluster's name.
        name: String,
        /// The addresses at which other members reach this node, as typed. Empty for the default.
        addresses: Vec<String>,
        /// How long the cluster waits for a silent member.
        timeouts: Timeouts,
    },
    /// `cluster token`: create a token that lets one node join.
    Invite {
        /// The only node that may use the token. It may replace a lost member of that name.
        node: Option<String>,
    },
    /// `cluster join`: make this node a member.
    Join {
        /// The token from an existing member, read from standard input.
        token: Option<String>,
        /// Whether this node only votes.
        is_arbiter: bool,
        /// The addresses at which other members reach this node, as typed. Empty for the default.
        addresses: Vec<String>,
    },
    /// `cluster leave`: remove a member permanently.
    Leave {
        /// The member to remove.
        node: String,
        /// Whether to remove the member even if it runs services.
        is_forced: bool,
    },
    /// `cluster status`: show the members and the actions in progress.
    Status {
        /// Whether to print JSON.
        is_json: bool,
    },
    /// `cluster promote --alone`: serve a volume on this node without a grant from a majority.
    Promote {
        /// The replicated resource to serve.
        resource: String,
        /// The missing members. By naming them, the operator confirms that they are off.
        lost: Vec<String>,
    },
    /// `cluster resume`: take part in the cluster again after `cluster promote --alone`.
    Resume,
    /// `cluster rebuild`: continue with this node as the only member.
    Rebuild {
        /// The cluster's name, typed to confirm it. `None` for a dry run.
        name: Option<String>,
        /// This node's new addresses, as typed. Empty if they stay.
        addresses: Vec<String>,
    },
    /// `cluster readdress`: each member with a new address, as typed.
    Readdress(Vec<(String, String)>),
    /// `cluster accept-store`: use a store that was moved.
    AcceptStore {
        /// Whether to show only how old the store is.
        is_dry_run: bool,
        /// Whether to give up the members that do not reply.
        is_forced: bool,
    },
    /// `cluster destroy`: delete the cluster state on this node.
    Destroy {
        /// The cluster's name, typed to confirm it.
        name: String,
        /// Whether to proceed even if other members depend on this node, or it runs services.
        is_forced: bool,
    },
}

pub(super) fn admin_outcome(membership: MembershipCommand) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Admin(AdminOperation::Membership(membership)))
}

pub(super) fn addresses(cursor: &mut ArgumentCursor<'_>) -> Result<Vec<String>, CommandError> {
    let mut found = Vec::new();
    while let Some(argument) = cursor.option("--address", "an address")? {
        found.push(argument.text.to_owned());
    }
    Ok(found)
}

fn optional_argument(cursor: &mut ArgumentCursor<'_>, what: &'static str) -> Result<Option<String>, CommandError> {
    cursor.peek().map(|_| cursor.next(what).map(|argument| argument.text.to_owned())).transpose()
}

pub(super) fn init(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let timeouts = super::timeouts::read_option(cursor)?;
    let addresses = addresses(cursor)?;
    let name = cursor.next("the cluster's name")?.text.to_owned();
    admin_outcome(MembershipCommand::Init { name, addresses, timeouts })
}

pub(super) fn token(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(MembershipCommand::Invite { node: optional_argument(cursor, "a node")? })
}

pub(super) fn join(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_arbiter = cursor.flag("--arbiter");
    let addresses = addresses(cursor)?;
    admin_outcome(MembershipCommand::Join { token: optional_argument(cursor, "a token")?, is_arbiter, addresses })
}

pub(super) fn leave(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_forced = cursor.flag("--force");
    admin_outcome(MembershipCommand::Leave { node: cursor.next("a member")?.text.to_owned(), is_forced })
}

pub(super) fn status(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(MembershipCommand::Status { is_json: cursor.flag("--json") | cursor.flag("-j") })
}

pub(super) fn destroy(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_forced = cursor.flag("--force");
    let name = cursor.option("--confirm", "the cluster's name")?;
    let name = name.ok_or_else(|| cursor.missing("--confirm with the cluster's name"))?.text.to_owned();
    admin_outcome(MembershipCommand::Destroy { name, is_forced })
}

pub(super) fn promote(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let resource = cursor.next("a replicated resource")?.text.to_owned();
    if !cursor.take_if("--alone") {
        return Err(cursor.missing("--alone"));
    }
    let lost = cursor.rest("the missing members")?.iter().map(|argument| argument.text.to_owned()).collect();
    admin_outcome(MembershipCommand::Promote { resource, lost })
}

pub(super) fn resume(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(MembershipCommand::Resume)
}

pub(super) fn set_stopped(cursor: &mut ArgumentCursor<'_>, is_stopped: bool) -> Result<HandlerOutcome, CommandError> {
    if !cursor.flag("--all") {
        return Err(cursor.missing("--all"));
    }
    Ok(HandlerOutcome::Admin(AdminOperation::SetClusterStopped(is_stopped)))
}

pub(super) fn votes(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Admin(AdminOperation::QuorumStatus { is_explained: false }))
}

pub(super) fn explain_votes(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    Ok(HandlerOutcome::Admin(AdminOperation::QuorumStatus { is_explained: true }))
}

pub(super) fn set_votes(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let node = cursor.next("a member")?.text.to_owned();
    let argument = cursor.next("a number of votes")?;
    let votes = match argument.text {
        "auto" => Some(None),
        text => text.parse::<usize>().ok().filter(|votes| *votes <= VOTES_MAX).map(Some),
    };
    let votes = argument.value("votes", votes, &format!("1 to {VOTES_MAX}, 0 or auto"))?;
    Ok(HandlerOutcome::Admin(AdminOperation::ChangeVoting(VotingChange::Votes { node, votes })))
}

pub(super) fn limit_voters(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("a number of voters")?;
    let limit = match argument.text {
        "3" => Some(Some(3)),
        "5" => Some(Some(5)),
        "all" => Some(None),
        _ => None,
    };
    let limit = argument.value("voters", limit, "3, 5 or all")?;
    Ok(HandlerOutcome::Admin(AdminOperation::ChangeVoting(VotingChange::Limit(limit))))
}
