//! Handles the verbs that print the status or a state.

use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_control::{Request, Response, Verb};
use shimai_model::finding::Finding;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::cluster;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::resources::differences;
use crate::resources::multi_copy;
use crate::resources::running::volumes;

/// Handles `status`: sends the structured status of the requested resources, and the cluster status if requested.
pub(crate) async fn status(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    if let Some(name) =
        request.resource.as_deref().filter(|name| request.options.with_cluster && node.find(name).is_none())
        && let Some(part) = cluster::status_section(node, name).await
    {
        out.send(Response::Text(part)).await;
        return Ok(());
    }
    let names = match &request.resource {
        Some(name) => {
            let running = node.require(name).map_err(|error| match error {
                RequestError::Unknown { .. } => RequestError::NoSuchResource,
                error => error,
            })?;
            running.volumes(request.volume)?;
            vec![name.clone()]
        }
        None => node.names(),
    };
    let is_whole = request.options.with_cluster && request.resource.is_none();
    let cluster_status = if is_whole { cluster::status_text(node, request.options.full).await } else { None };
    if is_whole && cluster_status.is_none() && is_unconfigured(node) {
        let text = match node.arguments().arbiter {
            true => "this arbiter is in no cluster\nnext: shimai cluster join < FILE",
            false => "this node is in no cluster, and has no volumes\nnext: shimai cluster init NAME",
        };
        out.send(Response::Text(text.into())).await;
        return Ok(());
    }
    let has_cluster_status = cluster_status.is_some();
    if let Some(cluster_status) = cluster_status {
        out.send(Response::Text(cluster_status + "\n")).await;
    }
    let mut statuses = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        let Some(running) = node.find(&name) else { continue };
        match running.status().await {
            Ok(status) => statuses.push(restrict_to_volume(status, request.volume)),
            Err(error) if request.resource.is_some() => return Err(error),
            // The resource went down in the meantime. A thread that died is reported while it is still registered.
            Err(RequestError::NotUp { .. }) => {}
            Err(error) => errors.extend(node.find(&name).map(|_| (name, error))),
        }
    }
    let mut warnings = Vec::new();
    if request.options.with_cluster {
        warnings.extend(multi_copy::status_lines(node, &statuses).await);
        warnings.extend(differences::status_lines(&statuses));
    }
    // Send an empty status only if there is nothing else to report. An arbiter never has resources.
    if !statuses.is_empty() || (errors.is_empty() && !has_cluster_status) {
        let notes =
            if request.options.with_cluster { store_notes(node, &statuses, request.volume).await } else { None };
        out.send(Response::Status(statuses)).await;
        if let Some(notes) = notes {
            out.send(Response::Text(notes)).await;
        }
    }
    for warning in warnings {
        out.send(Response::Text(warning)).await;
    }
    RequestError::of_several(errors)
}

/// Whether no resource runs or is defined. A file with errors may define some.
fn is_unconfigured(node: &Node) -> bool {
    node.names().is_empty()
        && match node.config(None) {
            Ok(config) => config.resources().is_empty(),
            Err(error) => matches!(error, RequestError::NoConfiguration { .. }),
        }
}

/// Lines about the resources' block devices and backing stores, for the text that people read.
async fn store_notes(node: &Node, statuses: &[ResourceStatus], number: Option<u16>) -> Option<String> {
    let mut lines = Vec::new();
    let devices = crate::resources::local_devices::list(node).await;
    for status @ ResourceStatus { name, .. } in statuses {
        for device in devices.iter().filter(|it| it.resource == *name && number.is_none_or(|only| only == it.volume)) {
            let volume = device.volume;
            let path = device.path.display();
            let front_end = device.front_end;
            lines.push(format!("{name}/{volume}: block device {path} ({front_end})"));
        }
        let Some(running) = node.find(name) else { continue };
        // A Primary for NBD clients lacks nothing.
        if running.wants_devices.load(std::sync::atomic::Ordering::Relaxed) {
            lines.extend(crate::resources::automatic_devices::missing_notes(node, status));
        }
        for note in running.store_notes(number).await {
            let volume = note.volume;
            let Finding { fact, rule, .. } = note.finding;
            lines.push(match note.is_warning {
                true => format!("{name}/{volume}: warning: {fact}"),
                false => format!("{name}/{volume}: {fact}; {rule}"),
            });
        }
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Restricts a status to one volume, if `number` is given.
pub(super) fn restrict_to_volume(mut status: ResourceStatus, number: Option<u16>) -> ResourceStatus {
    if let Some(number) = number {
        status.volumes.retain(|volume| volume.number == number);
        status.peers.iter_mut().for_each(|peer| peer.volumes.retain(|volume| volume.number == number));
    }
    status
}

/// Handles `role`, `cstate` and `dstate`: prints one line per selected resource or volume.
pub(crate) async fn states(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None => node.all()?,
    };
    let mut lines = Vec::new();
    for name in names {
        let Some(running) = node.find(&name) else {
            volumes(&node.resolve(&node.config_for(&name)?, &name)?, request.volume)?;
            lines.push("Unconfigured".to_owned());
            continue;
        };
        running.volumes(request.volume)?;
        lines.extend(state_lines(request.verb, &running.status().await?, request.volume));
    }
    if !lines.is_empty() {
        out.send(Response::Text(lines.join("\n"))).await;
    }
    Ok(())
}

/// Formats one line per resource for `role`, and one line per volume for `cstate` and `dstate`.
fn state_lines(verb: Verb, status: &ResourceStatus, number: Option<u16>) -> Vec<String> {
    let peer = status.main_peer();
    if verb == Verb::Role {
        return vec![format!("{}/{}", status.role, peer.map_or(Role::Unknown, |peer| peer.role))];
    }
    let matches = |candidate: u16| number.is_none_or(|number| number == candidate);
    let volumes = status.volumes.iter().filter(|volume| matches(volume.number));
    volumes
        .map(|volume| match verb {
            Verb::CState => connection_state(peer, volume.number).to_string(),
            _ => format!("{}/{}", volume.disk, peer_disk(peer, volume.number)),
        })
        .collect()
}

fn connection_state(peer: Option<&PeerStatus>, number: u16) -> ConnectionState {
    let Some(peer) = peer else { return ConnectionState::StandAlone };
    let volume = peer.volume(number).filter(|volume| volume.replication >= ConnectionState::Connected);
    volume.map_or(peer.connection, |volume| volume.replication)
}

fn peer_disk(peer: Option<&PeerStatus>, number: u16) -> DiskState {
    peer.and_then(|peer| peer.volume(number)).map_or(DiskState::Unknown, |volume| volume.peer_disk)
}
