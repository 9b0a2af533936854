//! The planning function of each storage command that can be advised.

use crate::catalog::{
    self, Edit, HostMove, MemberState, NewCopy, NodeOffer, NodeOffers, PoolUsage, forwarded_attachments,
};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::advice::StorageAction;

/// Plans the action as its handler does on the node `own`, without asking any other.
pub(super) fn plan(action: &StorageAction, edit: &mut Edit<'_>, own: &str) -> Result<(), Error> {
    use StorageAction as A;
    let state = edit.state;
    let offers = &offers_with_room(state);
    match action {
        A::Attach { volume } => catalog::plan_attach(edit, volume, (own, None), offers).map(drop),
        A::Detach { volume, snapshot, from } => {
            let from = from.as_deref();
            match forwarded_attachments::select(state, volume, (from, None), snapshot.as_deref())? {
                Some(attachment) => forwarded_attachments::plan_detach(edit, volume, attachment.id, false),
                None if snapshot.is_some() => {}
                None => drop(catalog::plan_detach(edit, volume, (from, None), false)?),
            }
            Ok(())
        }
        A::Move { volume, node } => catalog::plan_move(edit, volume, node, false),
        A::MoveSite { volume, node } => catalog::plan_move_site(edit, volume, node).map(drop),
        A::AddCopy { volume, node, is_asynchronous } => {
            let copy = NewCopy { node: node.into(), is_asynchronous: *is_asynchronous, ..NewCopy::default() };
            catalog::plan_add_copy(edit, volume, &copy, offers).map(drop)
        }
        A::ReplaceCopy { volume, old, node } => {
            let copy = NewCopy { node: node.into(), replaces: Some(old.into()), ..NewCopy::default() };
            catalog::plan_add_copy(edit, volume, &copy, offers).map(drop)
        }
        A::RemoveCopy { volume, node } => catalog::plan_remove_copy(edit, volume, node),
        A::ReplaceDisk { volume, node } => {
            let pool = catalog::copy_pool(state.catalog.volume(volume)?, Some(node));
            catalog::plan_replace(edit, volume, node, pool, offers).map(drop)
        }
        A::Unexport { volume, client } => catalog::unexport_volume(edit, volume, Some(client)).map(drop),
        A::RemoveMount { volume } => catalog::plan_unmount(edit, volume),
        A::RemoveAddress { volume } => catalog::plan_address(edit, volume, None),
        A::RemoveMountAndAddress { volume } => {
            catalog::plan_address(edit, volume, None)?;
            catalog::plan_unmount(edit, volume)
        }
        A::Delete { volume } => catalog::plan_delete(edit, volume, false).map(drop),
        A::DeleteSnapshot { volume, snapshot } => catalog::delete_snapshot(edit, volume, snapshot).map(drop),
        A::Rollback { volume, snapshot } => catalog::plan_rollback(edit, volume, snapshot, offers).map(drop),
        A::Evacuate { node } => plan_evacuation(edit, node, offers),
        A::SetStoring { node } => catalog::set_member_state(edit, node, MemberState::Storing),
        A::SetLeaving { node } => catalog::set_member_state(edit, node, MemberState::Leaving),
    }
}

/// The command only waits for an evacuation that is running.
fn plan_evacuation(edit: &mut Edit<'_>, node: &str, offers: &NodeOffers) -> Result<(), Error> {
    let state = edit.state;
    if catalog::running_evacuations(state).any(|(evacuated, _)| evacuated == node) {
        return Ok(());
    }
    for (volume, progress) in catalog::host_moves(state, node) {
        match progress {
            HostMove::Due => drop(catalog::plan_host_move(edit, volume, node, offers)?),
            HostMove::Blocked(obstacle) => return Err(obstacle),
            HostMove::Running(_) => {}
        }
    }
    Ok(())
}

/// The free space is not in the log, so each online node is assumed to have enough.
fn offers_with_room(state: &ClusterState) -> NodeOffers {
    let usage = PoolUsage { total: u64::MAX / 2, free: u64::MAX / 2, ..PoolUsage::default() };
    let offer = NodeOffer { usage, can_change_peer: true, ..NodeOffer::default() };
    let online = state.members.keys().filter(|node| catalog::is_online(state, node));
    online.map(|node| (node.clone(), offer.clone())).collect()
}
