//! The dry runs of the membership commands, and the API's form of a dry run's effects.

use shimai_api::{Change, Effect as EffectView, LostData, Note, build};
use shimai_cluster::catalog::check_departure;
use shimai_cluster::catalog::promises::{Effect, lost_with};
use shimai_cluster::commands::MembershipCommand;
use shimai_manager::AdminReply;
use shimai_model::Error;

use crate::host::membership::manager;
use crate::node::Node;

pub(super) fn effect_views(effects: &[Effect]) -> Vec<EffectView> {
    let view = |Effect { service, before, after, is_temporary, .. }: Effect| {
        build!(EffectView { resource: service, before, after, is_temporary })
    };
    effects.iter().cloned().map(view).collect()
}

/// Reviews `cluster leave`. The other membership commands act on this node, or on one that is no member yet.
pub(super) async fn of_membership(node: &Node, wanted: MembershipCommand) -> Result<AdminReply, Error> {
    let MembershipCommand::Leave { node: name, is_forced } = wanted else {
        return Err(Error::new("this command has no --dry-run"));
    };
    let manager = manager(node).await?;
    let notes = check_departure(&manager.consensus().latest(), &name, is_forced)?;
    let mut reply = manager.review_dismissal(&name, is_forced).await?;
    if !notes.is_empty() {
        reply.text =
            [vec![reply.text, "without --dry-run, the command would report:".into()], notes].concat().join("\n");
    }
    Ok(reply)
}

/// The API's reply to the dry run of the removal of the member `name`.
pub(super) async fn removal_reply(
    node: &Node,
    reply: &AdminReply,
    name: &str,
    absent: &[String],
) -> Result<Change, Error> {
    let state = manager(node).await?.consensus().latest();
    let lost = lost_with(&state, name, absent).into_iter();
    Ok(build!(Change {
        changed: reply.is_changed,
        dry_run: true,
        effects: effect_views(&reply.effects),
        lost: lost.map(|it| build!(LostData { volume: it.volume, snapshot: it.snapshot })).collect(),
        notes: reply.text.lines().map(|line| Note::DryRun { line: line.into() }.into()).collect(),
    }))
}
