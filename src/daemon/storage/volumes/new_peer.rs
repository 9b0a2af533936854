//! Gives a running pair the node to which its other copy has moved.
//!
//! The new peer has the node id of the former one and a blank disk, so the replica fills it as after `replace-disk`.

use shimai_config::Resource;
use shimai_replica::event::Command;

use crate::host::error::RequestError;
use crate::resources::adjust;
use crate::resources::running::RunningResource;
use crate::settings;

/// The peer of a pair, if another node has taken its place and nothing else needs a restart.
pub(super) fn replaced_peer<'a>(now: &'a Resource, wanted: &Resource) -> Option<&'a str> {
    let ([former], [new]) = (&now.peers[..], &wanted.peers[..]) else { return None };
    if now.is_multi_copy() || former.name == new.name {
        return None;
    }
    let mut renamed = now.clone();
    renamed.peers[0].name.clone_from(&new.name);
    adjust::needs_restart(&renamed, wanted).is_none().then_some(&former.name)
}

/// Disconnects from the former peer, and connects to the new one unless the former one is in the in-sync set.
pub(super) async fn connect(
    running: &RunningResource,
    wanted: &Resource,
    is_former_in_sync: bool,
) -> Result<(), RequestError> {
    running.command(Command::Disconnect { force: true }).await?;
    if is_former_in_sync {
        // It has returned just after the move. The entry that drops it runs the volume's task again.
        return Ok(());
    }
    let attached = adjust::attached(&running.status().await?, wanted);
    adjust::apply_options(running, wanted, &settings::settings(wanted, [0; 32])?, &attached).await?;
    running.command(Command::Connect { discard_my_data: false, without_undo: false }).await
}
