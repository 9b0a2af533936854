//! Handles the read-only verbs.

use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_control::{Request, Response, Verb};
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::why::Explanation;
use shimai_watch::Warning;

use super::cluster;
use super::why_output::WhyOutput;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::monitoring::storage_status;
use crate::monitoring::{cluster_advice, explain};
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
    let has_cluster_status = cluster_status.is_some();
    if let Some(cluster_status) = cluster_status {
        out.send(Response::Text(cluster_status + "\n")).await;
    }
    let (mut statuses, mut errors) = (Vec::new(), Vec::new());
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

/// Lines about the resources' block devices and backing stores, for the text that people read.
async fn store_notes(node: &Node, statuses: &[ResourceStatus], number: Option<u16>) -> Option<String> {
    let (mut lines, devices) = (Vec::new(), crate::resources::local_devices::list(node).await);
    for ResourceStatus { name, .. } in statuses {
        for device in devices.iter().filter(|it| it.resource == *name && number.is_none_or(|only| only == it.volume)) {
            let (volume, path, front_end) = (device.volume, device.path.display(), device.front_end);
            lines.push(format!("{name}/{volume}: block device {path} ({front_end})"));
        }
        let Some(running) = node.find(name) else { continue };
        for note in running.store_notes(number).await {
            let (volume, Explanation { fact, rule, .. }) = (note.volume, note.explanation);
            lines.push(match note.is_warning {
                true => format!("{name}/{volume}: warning: {fact}"),
                false => format!("{name}/{volume}: {fact}; {rule}"),
            });
        }
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Restricts a status to one volume, if `number` is given.
fn restrict_to_volume(mut status: ResourceStatus, number: Option<u16>) -> ResourceStatus {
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

/// Handles `why`: prints each notable fact, the rule that caused it, and the command to run next.
pub(crate) async fn why(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let mut output = WhyOutput::new(out, request.options.json);
    let result = find_explanations(node, request, &mut output).await;
    output.finish(result).await
}

async fn find_explanations(node: &Node, request: &Request, out: &mut WhyOutput<'_>) -> Result<(), RequestError> {
    let mut warnings = cluster_advice::warnings(node, request.resource.as_deref()).await;
    let mut explained = Vec::new();
    for Warning { subject, fact, rule, command } in storage_status::explain(node, request.resource.as_deref()).await {
        warnings.retain(|(other, warning)| *other != subject || warning.fact != fact);
        out.explain(&subject, &[Explanation { fact, rule, command }]).await;
        explained.push(subject);
    }
    if let Some(name) = request.resource.as_deref().filter(|_| request.volume.is_none())
        && out.explain_placement(node, name).await
    {
        // A service may have the same name as the volume that it manages.
        if !is_local(node, name) {
            print_cluster_warnings(node, Some(name), warnings, true, out).await;
            return Ok(());
        }
    } else if let Some(name) = request.resource.as_deref()
        && (is_in_catalog(node, name) || !explained.is_empty())
        && !is_local(node, name)
    {
        if !print_cluster_warnings(node, Some(name), warnings, !explained.is_empty(), out).await && explained.is_empty()
        {
            out.explain(name, &[]).await;
        }
        return Ok(());
    } else if node.arguments().arbiter
        && print_cluster_warnings(node, request.resource.as_deref(), warnings.clone(), !explained.is_empty(), out).await
    {
        return Ok(());
    } else if request.resource.is_none() {
        // The resources have their own, more detailed, explanations below.
        let local = node.all().unwrap_or_default();
        for (subject, warning) in warnings.iter().filter(|(subject, _)| !local.contains(subject)) {
            out.explain(subject, std::slice::from_ref(warning)).await;
        }
    }
    let config_error = node.config(None).err();
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None if config_error.is_some() => node.names(),
        None => node.all()?,
    };
    for name in names {
        let explanations = match node.find(&name) {
            Some(running) if running.has_died() => vec![why_ended(&name, node.has_grants(&name).is_some())],
            Some(running) => {
                running.volumes(request.volume)?;
                let status = restrict_to_volume(running.status().await?, request.volume);
                let warnings = running.store_notes(request.volume).await.into_iter().filter(|note| note.is_warning);
                let found = explain::explain(node, &running, &status).await;
                warnings.map(|note| note.explanation).chain(found).collect()
            }
            None => vec![why_not_up(node, &name, request.volume)?],
        };
        let mut explanations = cluster_advice::adapt(node, &name, explanations).await;
        if explanations.is_empty() && request.volume.is_none() {
            // A healthy replica can still stall, or be unable to fail over. Past failures are no problem of the replica.
            let cleanup = Some(format!("shimai resource cleanup {name}"));
            let own = warnings.iter().filter(|(subject, warning)| *subject == name && warning.command != cleanup);
            explanations.extend(own.map(|(_, warning)| warning.clone()));
        }
        if !explanations.is_empty() || !explained.contains(&name) {
            out.explain(&name, &explanations).await;
        }
    }
    if let (None, Some(error)) = (&request.resource, config_error) {
        out.explain("all", &[unusable_configuration(&error)]).await;
    }
    Ok(())
}

/// Whether a resource is up or defined on this node.
fn is_local(node: &Node, name: &str) -> bool {
    node.find(name).is_some() || node.config_for(name).is_ok_and(|config| config.lookup(name).is_some())
}

/// Whether the cluster's current catalog has a volume or a pool of that name.
fn is_in_catalog(node: &Node, name: &str) -> bool {
    let state = node.try_manager().and_then(|manager| manager.current_state());
    state.is_some_and(|state| state.catalog().volumes.contains_key(name) || state.catalog().pool_kind(name).is_some())
}

/// Prints the cluster's warnings about a name, or all of them. Returns false if the cluster knows no such resource.
///
/// `follows_text`: the placement or another explanation was printed, so nothing is added if there are no warnings.
async fn print_cluster_warnings(
    node: &Node,
    name: Option<&str>,
    mut warnings: Vec<(String, Explanation)>,
    follows_text: bool,
    out: &mut WhyOutput<'_>,
) -> bool {
    let Some(manager) = node.try_manager() else { return false };
    if name.is_some_and(|name| manager.has_grants(name).is_none()) {
        return false;
    }
    if let Some(name) = name {
        warnings.retain(|(_, warning)| warning.command != Some(format!("shimai why {name}")));
    }
    if warnings.is_empty() && !follows_text {
        out.explain(name.unwrap_or("all"), &[]).await;
    }
    for (subject, warning) in warnings {
        out.explain(&subject, &[warning]).await;
    }
    true
}

/// Explains a resource whose thread died from an internal error.
fn why_ended(name: &str, is_managed: bool) -> Explanation {
    Explanation {
        fact: RequestError::ThreadExited { name: name.to_owned() }.to_string(),
        rule:
            "an internal error stops the resource immediately; acknowledged writes are on the disks, as after a crash"
                .into(),
        command: Some(if is_managed { "shimai status".to_owned() } else { format!("shimai up {name}") }),
    }
}

/// Explains why a resource is not up: it was never brought up, or it cannot be.
fn why_not_up(node: &Node, name: &str, volume: Option<u16>) -> Result<Explanation, RequestError> {
    if node.try_manager().is_none() && crate::host::volume_files::definition_path(node, name).is_some() {
        return Ok(Explanation {
            fact: crate::host::membership::no_manager_message(node),
            rule: "only the cluster manager starts a volume".into(),
            command: None,
        });
    }
    let config = match node.config_for(name) {
        Ok(config) => config,
        Err(problem) => return Ok(unusable_configuration(&problem)),
    };
    let resource = node.resolve(&config, name)?;
    volumes(&resource, volume)?;
    let here = format!("{name} is configured for node {} but not up", node.name());
    let random = [0; 32];
    let settings = crate::settings::extended_settings(&resource, random).map_err(RequestError::from);
    if let Err(error) = multi_copy::check_configuration(node, &config, &resource).and(settings) {
        return Ok(Explanation {
            fact: error.to_string(),
            rule: "a resource with an unsupported setting is not started at all".into(),
            command: Some(format!("shimai dump {name}")),
        });
    }
    let is_in_cluster = node.try_manager().is_some_and(|manager| manager.has_grants(name).is_some());
    if resource.is_multi_copy()
        && !is_in_cluster
        && let Err(RequestError::Cluster { message, next, .. }) = multi_copy::check_management(node, name)
    {
        let rule = "the cluster's log records which copies have every acknowledged write".into();
        return Ok(Explanation { fact: message, rule, command: next.map(|next| format!("shimai {next}")) });
    }
    Ok(match node.up_failure(name) {
        Some(failure) => Explanation {
            fact: format!("{here}: the last attempt to bring it up failed: {failure}"),
            rule: "a resource must bind its addresses to come up".into(),
            command: Some(format!("shimai up {name}    (after you have fixed the cause)")),
        },
        None if is_in_cluster => Explanation {
            fact: here,
            rule: "the cluster starts and stops this resource, and does not run it on this node".into(),
            command: Some(format!("shimai up {name}")),
        },
        None => Explanation {
            fact: here,
            rule: "a newly started daemon runs no resources until they are brought up, or it is started with --up"
                .into(),
            command: Some(format!("shimai up {name}")),
        },
    })
}

fn unusable_configuration(error: &RequestError) -> Explanation {
    Explanation {
        fact: format!("the configuration cannot be used: {error}"),
        rule: "no resource is started from an invalid configuration; running resources keep their settings".into(),
        command: Some("shimai lint".into()),
    }
}
