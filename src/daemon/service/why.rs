//! Handles `why`: adds the findings about this node's resources to those of the cluster.

use std::time::Duration;

use shimai_cluster::catalog::Catalog;
use shimai_control::{Request, Response};
use shimai_model::Error;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::finding::{Code, Finding};
use shimai_watch::why::Why;

use super::cluster_json::send_error;
use super::query::restrict_to_volume;
use crate::host::error::RequestError;
use crate::host::reply_sink::{ReplySink, send_json};
use crate::monitoring::{cluster_advice, explain};
use crate::node::Node;
use crate::resources::running::volumes;
use crate::resources::{automatic_devices, multi_copy};

/// The wait for a resource's thread, after which its silence is the finding.
const THREAD_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn answer(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let mut why = explain::of_cluster(node, request.resource.as_deref()).await;
    why.placement.take_if(|_| request.volume.is_some());
    let mut notes = Vec::new();
    match (add_local(node, request.volume, &mut why, &mut notes).await, request.options.json) {
        (Err(error), true) => return Err(send_error(error.into(), out).await.into()),
        (Ok(()), true) => send_json(&why.json(), out).await,
        (result, false) => {
            for paragraph in why.text().into_iter().chain(notes) {
                out.send(Response::Text(paragraph)).await;
            }
            result?;
        }
    }
    Ok(())
}

/// Adds the findings about this node's resources, and the `notes` that are no problems. Fails for a name that neither the cluster
/// nor this node knows.
async fn add_local(
    node: &Node,
    volume: Option<u16>,
    why: &mut Why,
    notes: &mut Vec<String>,
) -> Result<(), RequestError> {
    let is_arbiter = node.arguments().arbiter && node.try_manager().is_some();
    let is_known = why.placement.is_some() || why.dependents.is_some() || !why.details.is_empty();
    let names = match why.name.clone() {
        Some(name) if (is_known || is_known_to_cluster(node, &name)) && (is_arbiter || !is_local(node, &name)) => {
            why.checked.extend(why.placement.is_none().then_some(name));
            return Ok(());
        }
        Some(name) => vec![name],
        None if is_arbiter => {
            why.checked.extend((why.health.is_empty() && why.details.is_empty()).then(|| "all".to_owned()));
            return Ok(());
        }
        None => match node.config(None) {
            Ok(_) => node.all()?,
            Err(error) => {
                why.details.push(unusable_configuration("all", &error));
                node.names()
            }
        },
    };
    for name in names {
        let found = match node.find(&name) {
            Some(running) if running.has_died() => vec![why_ended(&name, node.has_grants(&name).is_some())],
            Some(running) => {
                running.volumes(volume)?;
                match tokio::time::timeout(THREAD_TIMEOUT, running.status()).await {
                    Ok(status) => {
                        let status = restrict_to_volume(status?, volume);
                        notes.extend(automatic_devices::missing_notes(node, &status));
                        explain::of_running(node, &running, status, volume).await
                    }
                    Err(_) => vec![shimai_watch::silent_thread(&name)],
                }
            }
            None => vec![why_not_up(node, &name, volume)?],
        };
        why.add_replica(&name, node.name(), cluster_advice::review_findings(node, Some(&name), found).await);
    }
    Ok(())
}

/// Whether a resource is up or defined on this node.
fn is_local(node: &Node, name: &str) -> bool {
    node.find(name).is_some() || node.config_for(name).is_ok_and(|config| config.lookup(name).is_some())
}

/// Whether the cluster has a member of that name, or its current catalog a volume or a pool.
fn is_known_to_cluster(node: &Node, name: &str) -> bool {
    let Some(manager) = node.try_manager() else { return false };
    let is_in_catalog = |catalog: &Catalog| catalog.volumes.contains_key(name) || catalog.pool_kind(name).is_some();
    manager.consensus().members().contains_key(name)
        || manager.current_state().is_some_and(|it| is_in_catalog(&it.catalog))
}

/// Explains a resource whose thread died from an internal error.
fn why_ended(name: &str, is_managed: bool) -> Finding {
    Code::ThreadFailed.finding(
        name,
        RequestError::ThreadExited { name: name.to_owned() }.to_string(),
        "an internal error stops the resource immediately; acknowledged writes are on the disks, as after a crash",
        if is_managed { "shimai status".into() } else { Advice::verb(ReplicaVerb::Up, name) },
    )
}

/// Explains why a resource is not up: it was never brought up, or it cannot be.
fn why_not_up(node: &Node, name: &str, volume: Option<u16>) -> Result<Finding, RequestError> {
    if node.try_manager().is_none() && crate::host::volume_files::definition_path(node, name).is_some() {
        let fact = crate::host::membership::no_manager_message(node);
        return Ok(Code::ManagerStopped.finding(name, fact, "only the cluster manager starts a volume", ""));
    }
    let config = match node.config_for(name) {
        Ok(config) => config,
        Err(problem) => {
            node.check_is_known(name)?;
            return Ok(unusable_configuration(name, &problem));
        }
    };
    let resource = node.resolve(&config, name)?;
    volumes(&resource, volume)?;
    let here = format!("{name} is configured for node {} but not up", node.name());
    let random = [0; 32];
    let settings = crate::settings::settings(&resource, random).map_err(RequestError::from);
    if let Err(error) = multi_copy::check_configuration(node, &config, &resource).and(settings) {
        let rule = "a resource with an unsupported setting is not started at all";
        return Ok(Code::Configuration.finding(name, error.to_string(), rule, format!("shimai dump {name}")));
    }
    let is_in_cluster = node.try_manager().is_some_and(|manager| manager.has_grants(name).is_some());
    if resource.is_multi_copy()
        && !is_in_cluster
        && let Err(RequestError::Command(Error { message, advice, .. })) = multi_copy::check_management(node, name)
    {
        let rule = "the cluster's log records which copies have every acknowledged write";
        return Ok(Code::NotUp.finding(name, message, rule, *advice.unwrap_or_default()));
    }
    if let Some(failure) = node.up_failure(name) {
        let fact = format!("{here}: the last attempt to bring it up failed: {failure}");
        let command = Advice::verb(ReplicaVerb::Up, name).condition("after you have fixed the cause");
        return Ok(Code::NotUp.finding(name, fact, "a resource must bind its addresses to come up", command));
    }
    let rule = match is_in_cluster {
        true => "the cluster starts and stops this resource, and does not run it on this node",
        false => "a newly started daemon runs no resources until they are brought up, or it is started with --up",
    };
    Ok(Code::NotUp
        .finding(name, here, rule, Advice::verb(ReplicaVerb::Up, name))
        .on_nodes(is_in_cluster.then(|| node.name())))
}

fn unusable_configuration(name: &str, error: &RequestError) -> Finding {
    let rule = "no resource is started from an invalid configuration; running resources keep their settings";
    Code::Configuration.finding(name, format!("the configuration cannot be used: {error}"), rule, "shimai lint")
}
