//! What operators do about the differences that a verify finds: `verify --wait`, `differences` and `repair`.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use shimai_cluster::state::differences::{self as cluster, VerifyDifferences};
use shimai_cluster::status::Timestamp;
use shimai_config::Rules;
use shimai_control::private_request::VerifyCommand;
use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_control::split_brain::size;
use shimai_control::status::ResourceStatus;
use shimai_control::{Options, Request, Response};
use shimai_io::clock;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_model::shell;
use shimai_model::state::ConnectionState;
use shimai_pacemaker::agent_tools::{self, AttributeScope};
use shimai_replica::event::Command;
use shimai_replica::refusal::Refusal;
use shimai_replica::{DifferenceRequest, DifferenceSample, Differences};
use tokio::sync::{RwLock, watch};

use super::node::Node;
use super::only_copy;
use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// Ranges of a volume that are listed by default, and with `--all`.
const RANGES_SHOWN: usize = 16;
const RANGES_MAX: usize = 10_000;
/// How often progress is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How often known differences are reported to the cluster again: it forgets them when a node rejoins.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a subcommand on each resource that is meant. One that fails does not stop the others.
pub(crate) async fn perform(
    node: &Node,
    subcommand: VerifyCommand,
    request: &Request,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let names = match &request.resource {
        Some(name) => vec![name.clone()],
        None if subcommand == VerifyCommand::Repair => {
            return Err(RequestError::Unknown { message: "repair takes one resource; name it".to_owned() });
        }
        None => node.all()?,
    };
    let mut errors = Vec::new();
    let mut listed = Vec::new();
    for name in names {
        let work = async {
            let running = node.require(&name)?;
            let is_only_copy = only_copy::is_checked_here(&running).await;
            let result = match (running.rules(), subcommand) {
                (_, VerifyCommand::VerifyAndWait) if is_only_copy => only_copy::verify(&running, request, out).await,
                (_, VerifyCommand::Repair) if is_only_copy => only_copy::repair(&running, request, out).await,
                (Rules::MultiCopy, _) => {
                    super::multi_copy::run_subcommand(&running, subcommand, request, out, &mut listed).await
                }
                (Rules::Pair, VerifyCommand::VerifyAndWait) => verify_and_wait(&running, request, out).await,
                (Rules::Pair, VerifyCommand::List) => list(&running, request, out, &mut listed).await,
                (Rules::Pair, VerifyCommand::Repair) => repair(&running, request, out).await,
            };
            if !request.options.json && !is_only_copy && (result.is_err() || subcommand == VerifyCommand::List) {
                mention_bad_blocks(&running, out).await;
            }
            result
        };
        match work.await {
            Err(error) if request.resource.is_some() => return Err(error),
            result => errors.extend(result.err().map(|error| (name, error))),
        }
    }
    if request.options.json {
        out.send(Response::Text(format!("{:#}", json!(listed)))).await;
    }
    RequestError::of_several(errors)
}

/// Explains differences for which no node has the right data.
async fn mention_bad_blocks(running: &RunningResource, out: &ReplySink) {
    let Ok(resource) = running.detailed_status().await else { return };
    for status in resource.checksums().filter(|status| status.bad_blocks > 0) {
        let name = running.name();
        let number = status.volume;
        let amount = size(status.bad_blocks * 4096);
        out.send(Response::Text(format!(
            "{name}/{number}: {amount} are damaged, and no connected copy can heal them. A snapshot or a backup may \
             have the data; repair --from NODE accepts what that node has."
        )))
        .await;
    }
}

/// Verifies the volumes one after the other. Fails with the first problem, after all have been verified.
async fn verify_and_wait(running: &RunningResource, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let mut result = Ok(());
    for volume in running.volumes(request.volume)? {
        let status = running.status().await?;
        let number = status.volumes[volume].number;
        let link = status.peers.first().and_then(|peer| peer.volume(number));
        let is_running = link.is_some_and(|link| link.replication == ConnectionState::VerifyS);
        let Options { start_sector, stop_sector: stop, .. } = request.options;
        // Success must mean that everything was compared, so an interrupted verify is not resumed.
        let start = start_sector.or((!is_running && stop.is_none()).then_some(0));
        let verified = async {
            running.command(Command::Verify { volume, start, stop }).await?;
            with_progress(running, volume, DifferenceRequest::WaitForVerify, out).await
        };
        let verified = verified.await;
        if verified.is_ok() {
            out.send(Response::Text(format!("{}/{number}: verify found no differences", status.name))).await;
        }
        result = result.and(verified);
    }
    result
}

async fn with_progress(
    running: &RunningResource,
    volume: usize,
    request: DifferenceRequest,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let work = running.request_difference(volume, request);
    tokio::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            return result;
        }
        let status = running.status().await?;
        let name = &status.name;
        let number = status.volumes[volume].number;
        let Some(link) = status.peers.first().and_then(|peer| peer.volume(number)) else { continue };
        let message = match request {
            DifferenceRequest::WaitForVerify => format!("verify of {name}/{number}"),
            _ => format!("repair of {name}/{number}, {} KiB left", link.out_of_sync_kib),
        };
        out.set_waiting_for(message.clone());
        out.send(Response::Progress {
            sentence: message,
            percent: link.sync.map(|sync| sync.done_percent),
            rate_bytes_per_s: link.sync.map(|sync| sync.rate_kib_per_s.saturating_mul(1024)),
            seconds_left: link.sync.and_then(|sync| sync.seconds_left),
        })
        .await;
    }
}

async fn repair(running: &RunningResource, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let status = running.status().await?;
    let name = &status.name;
    let own = status.node_name.as_str();
    let peer =
        status.peers.first().ok_or_else(|| RequestError::Refused(StateRefusal::NoNetConfig.into()))?.name.as_str();
    let Some(source) = request.options.keep.as_deref() else {
        let message =
            format!("two copies have no majority; name the node with the right data: --from {own} or --from {peer}");
        return Err(RequestError::Unknown { message });
    };
    if ![own, peer].contains(&source) {
        return Err(RequestError::Unknown {
            message: format!("{source} is not a node of {name}; --from takes {own} or {peer}"),
        });
    }
    let from_peer = source != own;
    let keeps_undo = !request.options.no_undo;
    let target = if from_peer { own } else { peer };
    let before = running.differences(0).await?;
    let mut result = Ok(());
    let mut has_copied = false;
    for volume in running.volumes(request.volume)? {
        let repaired = with_progress(running, volume, DifferenceRequest::Repair { from_peer, keeps_undo }, out).await;
        if repaired.is_ok() {
            let number = status.volumes[volume].number;
            let bytes = before[volume].as_ref().map_or(0, |differences| differences.bytes);
            has_copied |= bytes > 0;
            out.send(Response::Text(match bytes {
                0 => format!("{name}/{number}: no blocks are marked as different"),
                _ => format!("{name}/{number}: copied {} from {source} to {target}", size(bytes)),
            }))
            .await;
        }
        result = result.and(repaired);
    }
    if has_copied && keeps_undo {
        out.send(Response::Text(undo_hint(name, target))).await;
    }
    result
}

async fn list(
    running: &RunningResource,
    request: &Request,
    out: &ReplySink,
    listed: &mut Vec<serde_json::Value>,
) -> Result<(), RequestError> {
    let status = running.status().await?;
    let name = &status.name;
    let own = status.node_name.as_str();
    let peer = status.peers.first().map_or("", |peer| peer.name.as_str());
    for volume in running.volumes(request.volume)? {
        // The marks can be listed without the contents: during a verify, or with a peer that cannot send them.
        let inspected = running.request_difference(volume, DifferenceRequest::Inspect).await;
        let number = status.volumes[volume].number;
        let Some(differences) = running.differences(ranges_max(request)).await?.swap_remove(volume) else {
            let message = format!("volume {number} is not connected and UpToDate on both nodes");
            let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message);
            return inspected
                .and(Err(RequestError::Refused(refusal.next(format!("why {name}", name = shell::quote(name))))));
        };
        if request.options.json {
            listed.push(as_json(&status, number, peer, &differences));
            continue;
        }
        let mut text = as_text(&format!("{name}/{number}"), (own, peer), &differences);
        match inspected {
            _ if differences.bytes == 0 => {}
            Ok(()) => {
                text += &format!(
                    "\nnext: shimai repair {name}/{number} --from NODE    (NODE has the right data)",
                    name = shell::quote(name)
                )
            }
            Err(RequestError::Refused(refusal)) => {
                text += &format!("\nthe contents are not shown: {}", refusal.sentence)
            }
            Err(error) => return Err(error),
        }
        out.send(Response::Text(text)).await;
    }
    Ok(())
}

pub(super) fn ranges_max(request: &Request) -> usize {
    if request.options.all { RANGES_MAX } else { RANGES_SHOWN }
}

pub(super) fn undo_hint(name: &str, target: &str) -> String {
    format!(
        "to see what {target} has saved of the overwritten blocks, run there: shimai split-brain show {name}",
        name = shell::quote(name)
    )
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

fn sample_at(differences: &Differences, offset: u64) -> Option<&DifferenceSample> {
    differences.samples.iter().find(|sample| sample.compared.start == offset)
}

fn as_text(target: &str, (own, peer): (&str, &str), differences: &Differences) -> String {
    if differences.bytes == 0 {
        return format!("{target}: no blocks are marked as different");
    }
    format!("{target}: {} differ between {own} and {peer}", size(differences.bytes))
        + &ranges_text(differences, Some((own, peer)))
}

/// The ranges with their contents, each line after a line break. `pair` names this node and its peer.
pub(super) fn ranges_text(differences: &Differences, pair: Option<(&str, &str)>) -> String {
    let mut text = String::new();
    let mut unlisted = differences.bytes;
    for range in &differences.ranges {
        let bytes = range.end - range.start;
        unlisted = unlisted.saturating_sub(bytes.next_multiple_of(4096));
        let _ = write!(text, "\n  {} +{bytes} ({})", range.start, size(bytes));
        let Some(sample) = sample_at(differences, range.start) else { continue };
        let differing = sample.differing_bytes;
        let compared = sample.compared.end - range.start;
        let offset = sample.offset;
        let _ = write!(text, "\n    {differing} of {compared} compared bytes differ; contents at offset {offset}:");
        let versions = match pair {
            Some((own, peer)) => vec![(own, &sample.local), (peer, &sample.peer)],
            None => sample.copies.iter().map(|(node, bytes)| (node.as_str(), bytes)).collect(),
        };
        let width = versions.iter().map(|(node, _)| node.len()).max().unwrap_or(0);
        for (node, bytes) in versions {
            let _ = write!(text, "\n      {node:width$}  {}", hexadecimal(bytes));
        }
    }
    if unlisted > 0 {
        let _ = write!(text, "\n  {} more are not listed; --all lists up to {RANGES_MAX} ranges", size(unlisted));
    }
    text
}

pub(super) fn ranges_json(differences: &Differences) -> Vec<serde_json::Value> {
    let ranges = differences.ranges.iter().map(|range| {
        let sample = sample_at(differences, range.start).map(|sample| {
            let mut value = json!({
                "compared_bytes": sample.compared.end - sample.compared.start,
                "differing_bytes": sample.differing_bytes,
                "offset": sample.offset,
            });
            if sample.copies.is_empty() {
                value["local"] = hexadecimal(&sample.local).into();
                value["peer"] = hexadecimal(&sample.peer).into();
            } else {
                value["copies"] =
                    sample.copies.iter().map(|(node, bytes)| (node.clone(), hexadecimal(bytes))).collect();
            }
            value
        });
        json!({"offset": range.start, "bytes": range.end - range.start, "sample": sample})
    });
    ranges.collect()
}

fn as_json(status: &ResourceStatus, number: u16, peer: &str, differences: &Differences) -> serde_json::Value {
    json!({
        "name": status.name, "volume": number, "node_name": status.node_name, "peer_name": peer,
        "bytes": differences.bytes, "ranges": ranges_json(differences),
    })
}

/// A line for `status` about each volume whose copies differ.
pub(crate) fn status_lines(statuses: &[ResourceStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for status in statuses {
        for peer in &status.peers {
            for link in peer.volumes.iter().filter(|link| status.differing_kib(link) > 0) {
                let name = &status.name;
                let number = link.number;
                let kib = link.out_of_sync_kib;
                let other = &peer.name;
                lines.push(format!(
                    "{name}/{number}: warning: {kib} KiB differ from the copy on {other}; see shimai differences {name}", name = shell::quote(name)
                ));
            }
        }
    }
    lines
}

/// Refuses a planned switchover that would change what applications read.
pub(crate) async fn refuse_promotion(running: &RunningResource) -> Result<(), RequestError> {
    let all = running.differences(0).await?;
    let bytes: u64 = all.iter().flatten().filter(|it| it.peer_was_primary).map(|it| it.bytes).sum();
    if bytes == 0 {
        return Ok(());
    }
    let message = format!(
        "{} of this copy differ from the copy that applications have used. Repair them first, or promote with --force",
        size(bytes)
    );
    let refusal = Refusal::state(StateRefusal::NoUpToDateDisk, message);
    Err(RequestError::Refused(refusal.next(format!("differences {}", shell::quote(running.name())))))
}

/// Keeps the cluster informed of a resource's differences, for its timeline and for planned moves. Ends with the resource.
pub(crate) async fn report_to_cluster(
    manager: Arc<RwLock<Option<Arc<Manager>>>>,
    resource: String,
    mut sizes: watch::Receiver<u64>,
) {
    let mut notice: Option<VerifyDifferences> = None;
    let mut is_pending = false;
    loop {
        let changed = match is_pending || notice.is_some() {
            true => tokio::time::timeout(REPORT_INTERVAL, sizes.changed()).await.unwrap_or(Ok(())),
            false => sizes.changed().await,
        };
        if changed.is_err() {
            return;
        }
        let kib = sizes.current_and_update() / 1024;
        let found = || VerifyDifferences::new(kib, Timestamp(clock::time_of_day().as_secs()));
        notice = (kib > 0).then(|| notice.filter(|known| known.kib() == kib).unwrap_or_else(found));
        let manager = manager.read().await.clone();
        let Some(manager) = manager else { continue };
        let request = agent_tools::ToolRequest::Write {
            subject: AttributeScope::Node { name: None, is_for_good: false },
            name: cluster::attribute(&resource),
            value: notice.map(|notice| notice.to_string()),
        };
        is_pending = matches!(manager.answer_tool(request).await, agent_tools::ToolReply::Refused(_));
    }
}
