//! Handles the `split-brain` verbs: showing a split brain, resolving it, and managing the undo snapshot of the
//! discarded data.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::split_brain::SplitBrainReport;
use shimai_control::status::ResourceStatus;
use shimai_control::{Request, Response, Verb};
use shimai_io::date::date;
use shimai_model::advice::Advice;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, Role};
use shimai_replica::event::Command;
use shimai_replica::refusal::Refusal;

use super::node::Node;
use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// The number of ranges shown per volume by default.
const RANGES_SHOWN: usize = 10;
/// The maximum number of ranges per volume that fit into a reply.
const RANGES_MAX: usize = 10_000;
/// The timeout for the peer to apply a resolution: several times `connect-int`, and less than the timeout of an admin
/// command.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Handles `split-brain-show`, `-undo`, `-forget` and `-resolve`.
pub(crate) async fn perform(node: &Arc<Node>, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    if request.verb == Verb::SplitBrainShow {
        return show(node, request, out).await;
    }
    let Some(name) = &request.resource else {
        return Err(RequestError::Unknown { message: format!("{} needs a single resource; name one", request.verb) });
    };
    let running = node.require(name)?;
    let volumes = running.volumes(request.volume)?;
    if running.is_multi_copy() && request.verb == Verb::SplitBrainResolve {
        let message = format!(
            "{name} has more than two hosts or a quorum, so it has no split brain; `shimai primary --force` keeps a \
             node's copy, and `shimai invalidate` discards it"
        );
        return Err(refusal(message, Some(Advice::command(&["why", name]))));
    }
    match request.verb {
        Verb::SplitBrainUndo => undo(&running, &volumes, request, out).await,
        Verb::SplitBrainForget => forget(&running, &volumes).await,
        _ => resolve(node, &running, request, out).await,
    }
}

/// Handles `split-brain-show`. With several resources, it shows those that reply and returns the errors of the others.
async fn show(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let names = request.resource.clone().map_or_else(|| node.names(), |name| vec![name]);
    let mut reports = Vec::new();
    let mut errors = Vec::new();
    for name in names {
        match report(node, &name, request).await {
            Ok(report) => reports.push(report),
            Err(problem) if request.resource.is_some() => return Err(problem),
            // Ignore the error if the resource went down in the meantime.
            Err(problem) => errors.extend(node.find(&name).map(|_| (name, problem))),
        }
    }
    if request.options.json {
        let text = serde_json::to_string_pretty(&reports)
            .map_err(|error| RequestError::Unknown { message: error.to_string() })?;
        out.send(Response::Text(text)).await;
    } else {
        for report in reports {
            let name = &report.name;
            let text = match node.find(name).is_some_and(|running| running.is_multi_copy()) {
                true => {
                    format!("{name} has more than two hosts or a quorum, so it has no split brain")
                        + &report.undo_text(date)
                }
                false => report.text(date),
            };
            out.send(Response::Text(text)).await;
        }
    }
    RequestError::of_several(errors)
}

async fn report(node: &Node, name: &str, request: &Request) -> Result<SplitBrainReport, RequestError> {
    let running = node.require(name)?;
    running.volumes(request.volume)?;
    let ranges_max = if request.options.all { RANGES_MAX } else { RANGES_SHOWN };
    let mut report = running.split_brain(ranges_max).await?;
    report.volumes.retain(|volume| request.volume.is_none_or(|only| only == volume.number));
    Ok(report)
}

fn refusal(message: String, advice: Option<Advice>) -> RequestError {
    let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message);
    RequestError::Refused(advice.into_iter().fold(refusal, Refusal::advise))
}

/// Returns those of `volumes` that have a complete undo snapshot. Fails if none has one.
async fn with_undo_snapshot(running: &RunningResource, volumes: &[usize]) -> Result<Vec<usize>, RequestError> {
    let report = running.split_brain(0).await?;
    let has = |volume: &usize| {
        let volume = report.volumes.get(*volume);
        volume.and_then(|volume| volume.kept.as_ref()).is_some_and(|snapshot| snapshot.is_whole)
    };
    let found: Vec<usize> = volumes.iter().copied().filter(has).collect();
    if found.is_empty() {
        let message = format!("this node has no split-brain undo snapshot of {}", running.name());
        return Err(refusal(message, Some(Advice::command(&["split-brain", "show", running.name()]))));
    }
    Ok(found)
}

async fn undo(
    running: &RunningResource,
    volumes: &[usize],
    request: &Request,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let show = !request.options.stop;
    for volume in with_undo_snapshot(running, volumes).await? {
        running.undo(volume, show).await?;
    }
    if !show {
        return Ok(());
    }
    let report = running.split_brain(0).await?;
    for volume in report.volumes.iter().filter(|volume| request.volume.is_none_or(|only| only == volume.number)) {
        let Some(snapshot) = &volume.kept else { continue };
        let name = &report.name;
        out.send(Response::Text(format!(
            "{name}/{}: {} as it was on {} is exported, read-only:",
            volume.number,
            report.node_name,
            date(snapshot.made)
        )))
        .await;
        for export in &snapshot.exports {
            out.send(Response::Text(format!("  {export}"))).await;
        }
    }
    Ok(())
}

async fn forget(running: &RunningResource, volumes: &[usize]) -> Result<(), RequestError> {
    for volume in with_undo_snapshot(running, volumes).await? {
        running.command(Command::ForgetSnapshot { volume }).await?;
    }
    Ok(())
}

/// Resolves a split brain by keeping one node's writes and discarding the other's. If the peer runs shimai and is
/// reachable, it needs no command of its own.
async fn resolve(
    node: &Arc<Node>,
    running: &RunningResource,
    request: &Request,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let status = running.status().await?;
    let name = running.name();
    let own = node.name();
    let Some(keep) = request.options.keep.as_deref() else {
        return Err(RequestError::Unknown {
            message: "name the node whose writes to keep with --keep NODE".to_owned(),
        });
    };
    let Some(peer) = status.peers.first().map(|peer| peer.name.clone()) else {
        return Err(refusal(format!("{name} has no peer here"), None));
    };
    let keeps_ours = keep == own;
    if !keeps_ours && keep != peer {
        let message = format!("{keep} is not a node of {name}; --keep takes {own} or {peer}");
        return Err(RequestError::Unknown { message });
    }
    if keeps_ours && request.options.no_undo {
        let message = format!("--no-undo applies to the node whose writes are discarded; run the command on {peer}");
        return Err(RequestError::Unknown { message });
    }
    let is_connected = status.peers.iter().any(|peer| peer.connection >= ConnectionState::Connected);
    if !is_connected {
        check_cluster_allows(node, name, keep)?;
    }
    if !keeps_ours && !is_connected && status.role == Role::Primary {
        // This is refused while the volume is in use.
        super::automatic_devices::demote(node, name, out).await?;
    }
    out.set_waiting_for(format!("{peer} to apply the resolution"));
    let without_undo = request.options.no_undo;
    let work = running.command(Command::Resolve { keeps_ours, without_undo });
    let resolution = Resolution { name, own, peer: &peer, keeps_ours, without_undo };
    let text = match tokio::time::timeout(RESOLVE_TIMEOUT, work).await {
        Ok(Ok(())) => resolution.resolved_message(),
        Ok(Err(error)) => {
            let is_split = running.split_brain(0).await?.volumes.iter().any(|volume| volume.is_split);
            return Err(resolution.explain(error, is_split));
        }
        // The timeout has abandoned the command, so a peer that connects later does not receive it.
        Err(_) => resolution.no_reply_message(&running.status().await?),
    };
    out.send(Response::Text(text)).await;
    Ok(())
}

/// Refuses to keep a copy outside the in-sync set while the other node holds the grant. The replicas would refuse that resync,
/// and the manager would promote the demoted holder again.
fn check_cluster_allows(node: &Node, name: &str, keep: &str) -> Result<(), RequestError> {
    let Some(manager) = node.try_manager() else { return Ok(()) };
    let state = manager.consensus().latest();
    let holder = catalog::holder(&state, name).filter(|it| *it != keep && !catalog::is_in_sync(&state, name, keep));
    let Some(holder) = holder else { return Ok(()) };
    let message = format!("cannot keep the writes of {keep} while the cluster grants {name} to {holder}");
    let rest = format!(
        "then `shimai primary --force {name}` on {keep}, then `shimai node unstandby {holder}`, and resolve again",
        name = shell::quote(name)
    );
    Err(refusal(message, Some(Advice::cluster(&["node", "standby", holder, "--wait"]).note(rest))))
}

/// The two nodes of a split-brain resolution and the chosen winner, for building messages.
struct Resolution<'a> {
    name: &'a str,
    own: &'a str,
    peer: &'a str,
    keeps_ours: bool,
    without_undo: bool,
}

impl Resolution<'_> {
    fn resolved_message(&self) -> String {
        let Self { name, own, peer, keeps_ours, without_undo } = self;
        let (winner, loser) = if *keeps_ours { (own, peer) } else { (peer, own) };
        let snapshot = match (*without_undo, *keeps_ours) {
            (true, _) => "are discarded permanently".to_owned(),
            (false, true) => {
                format!(
                    "are discarded, and saved in an undo snapshot (on {peer}: shimai split-brain show {name})",
                    name = shell::quote(name)
                )
            }
            (false, false) => format!(
                "are discarded, and saved in an undo snapshot (shimai split-brain show {name})",
                name = shell::quote(name)
            ),
        };
        format!("{winner} keeps its writes; those of {loser} {snapshot}")
    }

    /// Returns the command to run on a peer that runs kernel DRBD or was unreachable.
    fn peer_command(&self) -> Advice {
        let Self { name, own, peer, keeps_ours, .. } = self;
        let (keep, drbd) = if *keeps_ours {
            let loses = format!(
                "drbdadm secondary {name}; drbdadm connect --discard-my-data {name}",
                name = shell::quote(name)
            );
            (own, format!("drbdadm disconnect {name}; {loses}", name = shell::quote(name)))
        } else {
            (peer, format!("drbdadm connect {name}", name = shell::quote(name)))
        };
        Advice::command(&["split-brain", "resolve", "--keep", keep, name]).note(format!("{peer} runs DRBD: {drbd}"))
    }

    fn no_reply_message(&self, status: &ResourceStatus) -> String {
        let Self { own, peer, keeps_ours, .. } = self;
        let found = status.peers.first();
        if found.is_some_and(|peer| peer.connection >= ConnectionState::Connected) {
            return format!("{own} and {peer} are resolving it; the discarded writes are being saved first");
        }
        let reason = found.and_then(|peer| peer.reason.clone()).map_or(String::new(), |reason| format!(" ({reason})"));
        let seconds = RESOLVE_TIMEOUT.as_secs();
        let side = if *keeps_ours { "keeps its writes" } else { "discards its writes" };
        format!(
            "{own} {side} and is waiting for {peer}, which did not connect within {seconds} s{reason}\nnow on {peer}: {}",
            self.peer_command()
        )
    }

    /// Adds the command to run on the peer to a refusal, if the split brain persists. In that case the peer has not
    /// received this resolution.
    fn explain(&self, error: RequestError, is_split: bool) -> RequestError {
        match error {
            RequestError::Refused(refusal) if is_split => {
                RequestError::Refused(refusal.advise(self.peer_command().on(self.peer)))
            }
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_name_the_command_to_run_on_the_peer() {
        let resolution =
            |keeps_ours| Resolution { name: "data", own: "alpha", peer: "bravo", keeps_ours, without_undo: false };
        assert!(resolution(true).peer_command().to_string().contains("--keep alpha data"));
        assert!(resolution(true).peer_command().to_string().contains("connect --discard-my-data data"));
        assert!(resolution(false).peer_command().to_string().contains("--keep bravo data"));
        assert!(!resolution(false).peer_command().to_string().contains("discard"));
        assert!(resolution(true).resolved_message().starts_with("alpha keeps its writes; those of bravo"));
        assert!(resolution(false).resolved_message().starts_with("bravo keeps its writes; those of alpha"));
    }
}
