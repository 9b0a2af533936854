//! Handles the read-only verbs.

use super::cluster;
use super::cluster_advice;
use super::differences;
use super::node::Node;
use super::problem::Problem;
use super::running::volumes;
use super::server::Out;
use crate::control::status::{PeerStatus, ResourceStatus};
use crate::control::{Request, Response, Verb};
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::replica::why;
use crate::replica::why::Explanation;

/// Handles `status`: sends the structured status of the requested resources, and the cluster status if requested.
pub(super) async fn status(node: &Node, request: &Request, out: &Out) -> Result<(), Problem> {
    if let Some(name) =
        request.resource.as_deref().filter(|name| request.options.with_cluster && node.find(name).is_none())
        && let Some(part) = cluster::part(node, name).await
    {
        out.say(Response::Text(part)).await;
        return Ok(());
    }
    let names = match &request.resource {
        Some(name) => {
            let running = node.need(name).map_err(|problem| match problem {
                Problem::Unknown { .. } => Problem::NoSuchResource,
                problem => problem,
            })?;
            running.volumes(request.volume)?;
            vec![name.clone()]
        }
        None => node.names(),
    };
    let is_whole = request.options.with_cluster && request.resource.is_none();
    let picture = if is_whole { cluster::picture(node, request.options.full).await } else { None };
    let has_picture = picture.is_some();
    if let Some(picture) = picture {
        out.say(Response::Text(picture + "\n")).await;
    }
    let (mut statuses, mut problems) = (Vec::new(), Vec::new());
    for name in names {
        let Some(running) = node.find(&name) else { continue };
        match running.status().await {
            Ok(status) => statuses.push(only(status, request.volume)),
            Err(problem) if request.resource.is_some() => return Err(problem),
            // The resource went down in the meantime. A thread that died is reported while it is still registered.
            Err(Problem::NotUp { .. }) => {}
            Err(problem) => problems.extend(node.find(&name).map(|_| (name, problem))),
        }
    }
    let warnings = if request.options.with_cluster { differences::status_lines(&statuses) } else { Vec::new() };
    // Send an empty status only if there is nothing else to report. An arbiter never has resources.
    if !statuses.is_empty() || (problems.is_empty() && !has_picture) {
        let notes =
            if request.options.with_cluster { store_notes(node, &statuses, request.volume).await } else { None };
        out.say(Response::Status(statuses)).await;
        if let Some(notes) = notes {
            out.say(Response::Text(notes)).await;
        }
    }
    for warning in warnings {
        out.say(Response::Text(warning)).await;
    }
    Problem::of_several(problems)
}

/// Lines about the resources' backing stores, for the text that people read.
async fn store_notes(node: &Node, statuses: &[ResourceStatus], number: Option<u16>) -> Option<String> {
    let mut lines = Vec::new();
    for ResourceStatus { name, .. } in statuses {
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
fn only(mut status: ResourceStatus, number: Option<u16>) -> ResourceStatus {
    if let Some(number) = number {
        status.volumes.retain(|volume| volume.number == number);
        status.peers.iter_mut().for_each(|peer| peer.volumes.retain(|volume| volume.number == number));
    }
    status
}

/// Handles `role`, `cstate` and `dstate`: prints one line per selected resource or volume.
pub(super) async fn states(node: &Node, request: &Request, out: &Out) -> Result<(), Problem> {
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None => node.all()?,
    };
    let mut lines = Vec::new();
    for name in names {
        let Some(running) = node.find(&name) else {
            volumes(&node.resolve(&node.config(None)?, &name)?, request.volume)?;
            lines.push("Unconfigured".to_owned());
            continue;
        };
        running.volumes(request.volume)?;
        lines.extend(state_lines(request.verb, &running.status().await?, request.volume));
    }
    if !lines.is_empty() {
        out.say(Response::Text(lines.join("\n"))).await;
    }
    Ok(())
}

/// Formats one line per resource for `role`, and one line per volume for `cstate` and `dstate`.
fn state_lines(verb: Verb, status: &ResourceStatus, number: Option<u16>) -> Vec<String> {
    let peer = status.peers.first();
    if verb == Verb::Role {
        return vec![format!("{}/{}", status.role, peer.map_or(Role::Unknown, |peer| peer.role))];
    }
    let is_meant = |candidate: u16| number.is_none_or(|number| number == candidate);
    let volumes = status.volumes.iter().filter(|volume| is_meant(volume.number));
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
pub(super) async fn why(node: &Node, request: &Request, out: &Out) -> Result<(), Problem> {
    if let Some(name) = request.resource.as_deref().filter(|_| request.volume.is_none())
        && let Some(placement) = cluster::why(node, name).await
    {
        out.say(Response::Text(placement)).await;
        // A service may have the same name as the volume that it manages.
        let is_volume =
            node.find(name).is_some() || node.config(None).is_ok_and(|config| config.lookup(name).is_some());
        if !is_volume {
            say_cluster_warnings(node, Some(name), true, out).await;
            return Ok(());
        }
    } else if node.arguments().arbiter && say_cluster_warnings(node, request.resource.as_deref(), false, out).await {
        return Ok(());
    } else if request.resource.is_none() {
        // The resources have their own, more detailed, explanations below.
        let local = node.all().unwrap_or_default();
        for (subject, warning) in cluster_advice::warnings(node, None).await {
            if !local.contains(&subject) {
                out.say(Response::Text(page(&subject, &[warning]))).await;
            }
        }
    }
    let mistake = node.config(None).err();
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None if mistake.is_some() => node.names(),
        None => node.all()?,
    };
    for name in names {
        let explanations = match node.find(&name) {
            Some(running) if running.has_died() => vec![why_ended(&name)],
            Some(running) => {
                running.volumes(request.volume)?;
                let found = why::explain(&only(running.status().await?, request.volume));
                let warnings = running.store_notes(request.volume).await.into_iter().filter(|note| note.is_warning);
                warnings.map(|note| note.explanation).chain(found).collect()
            }
            None => vec![why_not_up(node, &name, request.volume)?],
        };
        let explanations = cluster_advice::adapt(node, &name, explanations).await;
        out.say(Response::Text(page(&name, &explanations))).await;
    }
    if let (None, Some(problem)) = (&request.resource, mistake) {
        out.say(Response::Text(page("all", &[unusable_configuration(&problem)]))).await;
    }
    Ok(())
}

/// Prints the cluster's warnings about a name, or all of them. Returns false if the cluster knows no such resource.
///
/// `follows_placement`: the placement of that service was printed, with its advice; only warnings about storage are added.
async fn say_cluster_warnings(node: &Node, name: Option<&str>, follows_placement: bool, out: &Out) -> bool {
    let Some(manager) = node.manager_now() else { return false };
    if name.is_some_and(|name| manager.has_grants(name).is_none()) {
        return false;
    }
    let mut warnings = cluster_advice::warnings(node, name).await;
    if let Some(name) = name {
        warnings.retain(|(_, warning)| warning.command != Some(format!("shimai why {name}")));
    }
    if warnings.is_empty() && !follows_placement {
        out.say(Response::Text(page(name.unwrap_or("all"), &[]))).await;
    }
    for (subject, warning) in warnings {
        out.say(Response::Text(page(&subject, &[warning]))).await;
    }
    true
}

/// Explains a resource whose thread died from an internal error.
fn why_ended(name: &str) -> Explanation {
    Explanation {
        fact: Problem::Ended { name: name.to_owned() }.to_string(),
        rule:
            "an internal error stops the resource immediately; acknowledged writes are on the disks, as after a crash"
                .into(),
        command: Some(format!("shimai up {name}")),
    }
}

/// Explains why a resource is not up: it was never brought up, or it cannot be.
fn why_not_up(node: &Node, name: &str, volume: Option<u16>) -> Result<Explanation, Problem> {
    let config = match node.config(None) {
        Ok(config) => config,
        Err(problem) => return Ok(unusable_configuration(&problem)),
    };
    let resource = node.resolve(&config, name)?;
    volumes(&resource, volume)?;
    let here = format!("{name} is configured for node {} but not up", node.name());
    let random = [0; 32];
    if let Err(error) = super::settings::extended_settings(&resource, random) {
        return Ok(Explanation {
            fact: error.to_string(),
            rule: "a resource with an unsupported setting is not started at all".into(),
            command: Some(format!("shimai dump {name}")),
        });
    }
    Ok(match node.up_failure(name) {
        Some(failure) => Explanation {
            fact: format!("{here}: the last attempt to bring it up failed: {failure}"),
            rule: "a resource must bind its addresses to come up".into(),
            command: Some(format!("shimai up {name}    (after you have fixed the cause)")),
        },
        None if node.manager_now().is_some_and(|manager| manager.has_grants(name).is_some()) => Explanation {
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

fn unusable_configuration(problem: &Problem) -> Explanation {
    Explanation {
        fact: format!("the configuration cannot be used: {problem}"),
        rule: "no resource is started from an invalid configuration; running resources keep their settings".into(),
        command: Some("shimai lint".into()),
    }
}

/// Formats explanations as the text output of `why`.
fn page(name: &str, explanations: &[Explanation]) -> String {
    if explanations.is_empty() {
        return format!("{name}: all is well");
    }
    let mut lines = Vec::new();
    for explanation in explanations {
        lines.push(format!("{name}: {}", explanation.fact));
        lines.push(format!("    rule: {}", explanation.rule));
        lines.extend(explanation.command.iter().map(|command| format!("    next: {command}")));
    }
    lines.join("\n")
}
