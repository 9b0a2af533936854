//! Dispatches an admin request to its handler, and enforces its timeout.

use std::sync::Arc;
use std::time::Duration;

use shimai_control::private_request::PrivateRequest;
use shimai_control::{Options, Request, Response, Verb};

use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::monitoring::io_backend;
use crate::monitoring::{cluster_advice, collector, events};
use crate::node::Node;
use crate::resources::{adjust, checkpoints, generation_ids, operate, options, rollout, split_brain};
use crate::service::{cluster, private_requests, query};
use crate::storage::forward;

/// Runs a request and returns its final response.
pub(crate) async fn handle_request(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Response {
    let work = async { perform(node, request, out).await.map_err(|error| with_unknown_name(node, request, error)) };
    match within_timeout(request, out, Box::pin(work)).await {
        Ok(response) => response,
        // Cluster commands are reviewed earlier, because `--json` prints their refusal too.
        Err(error) if request.verb == Verb::Cluster => error.response(),
        Err(error) => {
            let advice = error.all_advice();
            let replacements = cluster_advice::replacements(node, advice).await;
            error.reviewed_response(&replacements)
        }
    }
}

/// Reports a misspelt name in place of the missing `.res` file, which a cluster does not need.
fn with_unknown_name(node: &Node, request: &Request, error: RequestError) -> RequestError {
    match (&error, &request.resource) {
        (RequestError::NoConfiguration { .. }, Some(name)) if request.options.config.is_none() => {
            node.check_is_known(name).err().map_or(error, RequestError::Command)
        }
        _ => error,
    }
}

/// Runs the work of a request until its timeout.
pub(super) async fn within_timeout(
    request: &Request,
    out: &ReplySink,
    work: impl Future<Output = Result<Response, RequestError>>,
) -> Result<Response, RequestError> {
    let subject = request.resource.as_deref().unwrap_or("all");
    out.set_waiting_for(format!("{} {subject}", request.verb));
    tracing::debug!(id = request.id, verb = %request.verb, resource = subject, "asked");
    // Keep the future alive after a timeout, so that `waited_for` still sees its subtasks.
    tokio::pin!(work);
    match request.options.timeout_ms.map(Duration::from_millis) {
        None => work.await,
        Some(limit) => tokio::time::timeout(limit, &mut work).await.unwrap_or_else(|_| {
            Err(RequestError::TimedOut {
                seconds: limit.as_secs_f64(),
                waited_for: out.waited_for(),
                verb: request.verb,
            })
        }),
    }
}

async fn perform(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<Response, RequestError> {
    let private =
        PrivateRequest::decode(request).map_err(|error| RequestError::Unknown { message: error.to_string() })?;
    let inapplicable = match &private {
        Some(PrivateRequest::Verify(command)) => inapplicable_option(&command.without_own_options(request)),
        _ => inapplicable_option(request),
    };
    if let Some(option) = inapplicable {
        return Err(RequestError::Unknown { message: format!("{} has no option {option}", request.verb) });
    }
    if let (None, Some(volume)) = (&request.resource, request.volume) {
        return Err(RequestError::Unknown { message: format!("volume {volume} needs a resource name") });
    }
    if let Some(response) = forward::to_primary(node, request, out).await? {
        return Ok(response);
    }
    if let Some(private) = private {
        return private_requests::perform(node, private, request, out).await.map(|()| Response::done());
    }
    match request.verb {
        Verb::Status => query::status(node, request, out).await?,
        Verb::Role | Verb::CState | Verb::DState => query::states(node, request, out).await?,
        Verb::Why => crate::service::why::answer(node, request, out).await?,
        Verb::ShowGi | Verb::GetGi => generation_ids::show(node, request, out).await?,
        Verb::Adjust | Verb::AdjustPlan if request.options.all_nodes => rollout::adjust(node, request, out).await?,
        Verb::AdjustPlan => adjust::dry_run(node, request, out).await?,
        Verb::Adjust => adjust::adjust(node, request, out).await?,
        Verb::Cluster => cluster::perform(node, request, out).await?,
        Verb::AgentTool => cluster::reply_to_tool(node, request, out).await?,
        Verb::Primary if request.options.force && cluster::is_managed(node, request.resource.as_deref()).await => {
            crate::service::force::force(node, request, out).await?;
        }
        Verb::Up => operate::up(node, request, out).await?,
        Verb::Down => operate::down(node, request, out).await?,
        Verb::DiskOptions | Verb::NetOptions | Verb::ResourceOptions | Verb::PeerDeviceOptions => {
            options::change(node, request, out).await?;
        }
        Verb::Report => crate::monitoring::health::send_report(node, request.resource.is_some(), out).await,
        Verb::DrillPassed => collector::record_drill(node).await,
        Verb::Version if request.options.json => out.send(io_backend::describe(node).await).await,
        Verb::Version => out.send(Response::Text(format!("shimaid {}", env!("CARGO_PKG_VERSION")))).await,
        Verb::Shutdown => operate::shut_down(node, out).await,
        Verb::Events => events::watch(node, request, Clone::clone, out).await?,
        Verb::SplitBrainShow | Verb::SplitBrainUndo | Verb::SplitBrainForget | Verb::SplitBrainResolve => {
            // The CLI sends this query before `primary --force`, to find out what that would discard.
            if request.options.json && cluster::is_managed(node, request.resource.as_deref()).await {
                let name = request.resource.as_deref().unwrap_or_default();
                cluster::wait_for_disks(node, name, out).await;
                crate::service::force::check_is_prepared(node, name)?;
            }
            split_brain::perform(node, request, out).await?;
        }
        Verb::CheckpointCreate | Verb::CheckpointList | Verb::CheckpointRelease | Verb::CheckpointForget => {
            checkpoints::perform(node, request, out).await?;
        }
        _ => operate::run_on_all(node, request, out).await?,
    }
    Ok(Response::done())
}

/// Returns the name of an option that is set but does not apply to the verb. Ignoring it would suggest that it had an
/// effect.
fn inapplicable_option(request: &Request) -> Option<&'static str> {
    use Verb as V;
    let Options { force, discard_my_data, clear_bitmap, assume_clean, checkpoint, .. } = &request.options;
    let Options { assume_peer_has_space, size_sectors, trial_seconds, all_nodes, .. } = &request.options;
    let Options { start_sector, stop_sector, now, statistics, timestamps, full, config, .. } = &request.options;
    let Options { all, json, stop, keep, no_undo, set, defaults, diff, wait_after_sb, words, with_cluster, .. } =
        &request.options;
    let is_one_of = |verbs: &[Verb]| verbs.contains(&request.verb);
    let settable = [V::DiskOptions, V::NetOptions, V::ResourceOptions, V::PeerDeviceOptions];
    let reads_file = [&settable[..], &[V::Up, V::Adjust, V::AdjustPlan]].concat();
    let rows = [
        (*force, "force", is_one_of(&[V::Primary, V::Detach, V::Disconnect, V::Attach, V::Resize])),
        (*discard_my_data, "discard_my_data", is_one_of(&[V::Connect])),
        (*clear_bitmap, "clear_bitmap", is_one_of(&[V::NewCurrentUuid])),
        (*assume_clean, "assume_clean", is_one_of(&[V::Resize])),
        (*assume_peer_has_space, "assume_peer_has_space", is_one_of(&[V::Resize])),
        (size_sectors.is_some(), "size_sectors", is_one_of(&[V::Resize])),
        (start_sector.is_some(), "start_sector", is_one_of(&[V::Verify])),
        (stop_sector.is_some(), "stop_sector", is_one_of(&[V::Verify])),
        (*now, "now", is_one_of(&[V::Events])),
        (*statistics, "statistics", is_one_of(&[V::Events])),
        (*timestamps, "timestamps", is_one_of(&[V::Events])),
        (*full, "full", is_one_of(&[V::Events, V::Status])),
        (*diff, "diff", is_one_of(&[V::Events])),
        (*wait_after_sb, "wait_after_sb", is_one_of(&[V::WaitConnect, V::WaitSync])),
        (*no_undo, "no_undo", is_one_of(&[V::Connect, V::SplitBrainResolve])),
        (*all, "all", is_one_of(&[V::SplitBrainShow])),
        (
            *json,
            "json",
            is_one_of(&[V::SplitBrainShow, V::CheckpointCreate, V::CheckpointList, V::Events, V::Version, V::Why]),
        ),
        (
            checkpoint.is_some(),
            "checkpoint",
            is_one_of(&[V::CheckpointCreate, V::CheckpointRelease, V::CheckpointForget]),
        ),
        (*stop, "stop", is_one_of(&[V::SplitBrainUndo])),
        (keep.is_some(), "keep", is_one_of(&[V::SplitBrainResolve])),
        (!set.is_empty(), "set", is_one_of(&settable)),
        (trial_seconds.is_some(), "trial_seconds", is_one_of(&[V::Adjust])),
        (*all_nodes, "all_nodes", is_one_of(&[V::Adjust, V::AdjustPlan])),
        (*defaults, "defaults", is_one_of(&settable)),
        (config.is_some(), "config", is_one_of(&reads_file)),
        (!words.is_empty(), "words", is_one_of(&[V::Cluster, V::AgentTool])),
        (*with_cluster, "with_cluster", is_one_of(&[V::Status])),
    ];
    rows.into_iter().find(|(is_set, _, is_known)| *is_set && !is_known).map(|(_, name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_of_another_verb_is_named() {
        let mut request = Request::new(Verb::Secondary, Some("data"));
        assert_eq!(inapplicable_option(&request), None);
        request.options.force = true;
        assert_eq!(inapplicable_option(&request), Some("force"));
        request.verb = Verb::Primary;
        assert_eq!(inapplicable_option(&request), None);
    }
}
