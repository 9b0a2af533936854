//! The commands `cluster rebuild`, `readdress` and `accept-store`, which work without quorum and without a running manager.

use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use super::membership::{MembershipCommand, addresses, admin_outcome};
use super::{DRY_RUN, HandlerOutcome};

pub(super) fn accept_store(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    admin_outcome(MembershipCommand::AcceptStore {
        is_dry_run: cursor.flag(DRY_RUN),
        is_forced: cursor.flag("--force"),
    })
}

pub(super) fn rebuild(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let is_dry_run = cursor.flag(DRY_RUN);
    let addresses = addresses(cursor)?;
    let name = match cursor.option("--confirm", "the cluster's name")? {
        _ if is_dry_run => None,
        Some(name) => Some(name.text.to_owned()),
        None => return Err(cursor.missing("--confirm with the cluster's name")),
    };
    admin_outcome(MembershipCommand::Rebuild { name, addresses })
}

pub(super) fn readdress(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let mut moves = Vec::new();
    for argument in cursor.rest("NODE=IP")? {
        let (node, address) = argument.value("address", argument.text.split_once('='), "NODE=IP")?;
        moves.push((node.to_owned(), address.to_owned()));
    }
    admin_outcome(MembershipCommand::Readdress(moves))
}
