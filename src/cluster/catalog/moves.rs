//! Plans `volume move`.

use super::attachments::{check_can_serve, check_not_pinned};
use super::create::check_node;
use super::{Edit, holder, volume_service};
use crate::configuration::tree;
use crate::state::ClusterState;
use crate::state::differences::{VerifyDifferences, reported_differences};
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::shell;

/// Plans `volume move`, as a temporary constraint. It changes nothing if the node is the Primary already.
///
/// # Errors
/// The volume is attached or has a service that cannot stop, the node cannot become its Primary, or the copies differ and the move is not forced.
pub fn plan_move(edit: &mut Edit<'_>, name: &str, node: &str, is_forced: bool) -> Result<(), Error> {
    if let Some(super::Attachment { node: own, forwarding: Some(forwarding), .. }) = &mut edit.volume(name)?.attachment
    {
        forwarding.attracts_primary = Some(own == node);
    }
    let state = edit.state;
    let volume = edit.catalog.volume(name)?;
    check_node(state, node)?;
    if holder(state, name) == Some(node) && !is_moving(state, name) {
        return Ok(());
    }
    check_not_pinned(state, name, |_| true)?;
    let Some(root) = root_of(state, name).filter(|_| volume.host(node).is_some()) else {
        let message = format!("cannot move {name} to {node}, which has no copy of it; add a copy or a diskless host");
        return Err(Error::new(message).advise(StorageAction::AddCopy {
            volume: name.into(),
            node: node.into(),
            is_asynchronous: false,
        }));
    };
    check_can_serve(edit, name, node)?;
    if holder(state, name) != Some(node) {
        super::placement::check_no_obstacle(state, name, edit.now, |_| true)?;
    }
    if !is_forced {
        check_copies_agree(state, name, node)?;
    }
    edit.configure(
        &format!("resource move {root} {} --promoted", shell::quote(node)),
        &format!("volume move {name} {node}"),
    )
}

/// Refuses to make a node the Primary in place of another while a verify has found that the copies differ.
///
/// # Errors
/// The message has the size of the differences.
pub fn check_copies_agree(state: &ClusterState, name: &str, node: &str) -> Result<(), Error> {
    let kib = reported_differences(&state.status, name).map(VerifyDifferences::kib).max();
    let Some((kib, primary)) = kib.zip(holder(state, name).filter(|primary| *primary != node)) else { return Ok(()) };
    let message = format!(
        "this would move {name} from {primary} to {node}, but its copies differ in {kib} KiB; repair them first, or add --force"
    );
    Err(Error::new(message).next(format!("differences {name}")))
}

/// Whether the temporary constraint of a move still applies to a volume.
pub(super) fn is_moving(state: &ClusterState, name: &str) -> bool {
    let mut locations = state.configuration().into_iter().flat_map(|configuration| &configuration.locations);
    locations.any(|it| it.is_temporary && root_of(state, name) == Some(&it.service))
}

/// The id of the clone that runs a volume.
fn root_of<'a>(state: &'a ClusterState, name: &str) -> Option<&'a String> {
    let configuration = state.configuration()?;
    Some(&tree::root(&configuration.services, &volume_service(configuration, name)?)?.id)
}
