//! Renders the status as shell variable assignments, like `sh-status` of DRBD 8.4. Resource agents evaluate this
//! output.
//!
//! There is one block per volume, which ends with a call to the consumer's function `_sh_status_process`. DRBD 8.4 has
//! only one peer, so the first peer is shown. Names are quoted if they contain characters that a shell would interpret.

use shimai_model::state::{ConnectionState, DiskState, Role};

use super::{PeerVolumeStatus, ResourceStatus, VolumeStatus};

/// Renders one block of shell assignments per volume, in the order of `resources`.
#[must_use]
pub fn shell(resources: &[ResourceStatus]) -> String {
    let volumes = resources.iter().flat_map(|resource| resource.volumes.iter().map(move |volume| (resource, volume)));
    volumes.map(|(resource, volume)| block(resource, volume)).collect()
}

fn block(resource: &ResourceStatus, volume: &VolumeStatus) -> String {
    let peer = resource.main_peer();
    let peer_volume = peer.and_then(|peer| peer.volume(volume.number));
    let connection =
        peer_volume.map(|peer_volume| peer_volume.replication).filter(|state| *state >= ConnectionState::Connected);
    let connection = connection.or(peer.map(|peer| peer.connection)).unwrap_or(ConnectionState::StandAlone);
    let suspended = &resource.suspended;
    let is_held = |of: fn(&PeerVolumeStatus) -> bool| peer_volume.is_some_and(of);
    let percent =
        peer_volume.and_then(|peer_volume| peer_volume.sync.as_ref()).map(|sync| format!("{:.1}", sync.done_percent));
    let rows = [
        ("minor", volume.minor.to_string()),
        ("res_name", quoted(&resource.name)),
        ("volume", volume.number.to_string()),
        ("known", "Configured".to_owned()),
        ("cstate", connection.to_string()),
        ("role", resource.role.to_string()),
        ("peer", peer.map_or(Role::Unknown, |peer| peer.role).to_string()),
        ("disk", volume.disk.to_string()),
        ("pdsk", peer_volume.map_or(DiskState::Unknown, |peer_volume| peer_volume.peer_disk).to_string()),
        ("flags_susp", flag(suspended.user || suspended.no_data || suspended.fencing)),
        ("flags_aftr_isp", flag(is_held(|peer_volume| peer_volume.resync_suspended.dependency))),
        ("flags_peer_isp", flag(is_held(|peer_volume| peer_volume.resync_suspended.peer))),
        ("flags_user_isp", flag(is_held(|peer_volume| peer_volume.resync_suspended.user))),
        ("resynced_percent", percent.unwrap_or_default()),
    ];
    let lines: String = rows.iter().map(|(name, value)| format!("_{name}={value}\n")).collect();
    format!("{lines}_sh_status_process\n\n")
}

fn flag(is_set: bool) -> String {
    if is_set { "1".to_owned() } else { String::new() }
}

/// Quotes a word if necessary, so that a shell reads it literally.
fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+._-".contains(&byte);
    if word.bytes().all(is_plain) { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::super::samples;
    use super::*;

    #[test]
    fn an_agent_reads_every_state() {
        let expected = "_minor=0\n_res_name=data\n_volume=0\n_known=Configured\n_cstate=Connected\n_role=Primary\n\
                        _peer=Secondary\n_disk=UpToDate\n_pdsk=UpToDate\n_flags_susp=\n_flags_aftr_isp=\n_flags_peer_isp=\n\
                        _flags_user_isp=\n_resynced_percent=\n_sh_status_process\n\n";
        assert_eq!(shell(&[samples::pair()]), expected);
    }

    #[test]
    fn names_are_shell_quoted() {
        assert_eq!(quoted("r-2.x_y"), "r-2.x_y");
        assert_eq!(quoted("a$(b)'c"), r"'a$(b)'\''c'");
    }
}
