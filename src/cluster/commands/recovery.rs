//! The commands `cluster rebuild`, `readdress` and `accept-store`, which work without quorum and without a running manager.

use super::HandlerOutcome;
use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use super::membership::{addresses, resume};
use super::table::find_command;

/// A request that the released [`MembershipCommand`](super::MembershipCommand) cannot express.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryCommand {
    /// `cluster rebuild`: continue with this node as the only member.
    Rebuild {
        /// The cluster's name, typed to confirm it. `None` for a dry run.
        name: Option<String>,
        /// This node's new addresses, as typed. Empty if they stay.
        addresses: Vec<String>,
    },
    /// `cluster readdress`: each member with a new address, as typed.
    Readdress(Vec<(String, String)>),
}

/// Parses a valid `cluster rebuild` or `cluster readdress`. [`read`](super::read) only checks those, and returns
/// [`Resume`](super::MembershipCommand::Resume) for them, so the daemon calls this first.
#[must_use]
pub fn recovery_command(arguments: &[String]) -> Option<RecoveryCommand> {
    let (spec, count) = find_command(arguments).ok()?;
    let mut cursor = ArgumentCursor::new(arguments, count, String::new());
    match spec.path {
        "cluster rebuild" => read_rebuild(&mut cursor).ok(),
        "cluster readdress" => read_readdress(&mut cursor).ok(),
        _ => None,
    }
}

/// The options of `cluster accept-store`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptStore {
    /// Whether to show only how old the store is.
    pub is_dry_run: bool,
    /// Whether to give up the members that do not reply.
    pub is_forced: bool,
}

impl AcceptStore {
    /// Like [`recovery_command`], for this command.
    #[must_use]
    pub fn parse(arguments: &[String]) -> Option<Self> {
        let (_, count) = find_command(arguments).ok().filter(|(spec, _)| spec.path == "cluster accept-store")?;
        Some(Self::read(&mut ArgumentCursor::new(arguments, count, String::new())))
    }

    fn read(cursor: &mut ArgumentCursor<'_>) -> Self {
        Self { is_dry_run: cursor.flag("--dry-run"), is_forced: cursor.flag("--force") }
    }
}

pub(super) fn accept_store(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    AcceptStore::read(cursor);
    resume(draft, cursor)
}

pub(super) fn rebuild(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    read_rebuild(cursor).and_then(|_| resume(draft, cursor))
}

pub(super) fn readdress(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    read_readdress(cursor).and_then(|_| resume(draft, cursor))
}

fn read_rebuild(cursor: &mut ArgumentCursor<'_>) -> Result<RecoveryCommand, CommandError> {
    let (is_dry_run, addresses) = (cursor.flag("--dry-run"), addresses(cursor)?);
    let name = match cursor.option("--confirm", "the cluster's name")? {
        _ if is_dry_run => None,
        Some(name) => Some(name.text.to_owned()),
        None => return Err(cursor.missing("--confirm with the cluster's name")),
    };
    Ok(RecoveryCommand::Rebuild { name, addresses })
}

fn read_readdress(cursor: &mut ArgumentCursor<'_>) -> Result<RecoveryCommand, CommandError> {
    let mut moves = Vec::new();
    for argument in cursor.rest("NODE=IP")? {
        let (node, address) = argument.value("address", argument.text.split_once('='), "NODE=IP")?;
        moves.push((node.to_owned(), address.to_owned()));
    }
    Ok(RecoveryCommand::Readdress(moves))
}
