//! `verify --wait`, `differences` and `repair` of a multi-copy resource.
//!
//! The Primary compares all synchronized copies at once. For each block, the contents that more than half of them have
//! win, and the other copies are *outvoted*. A block without a majority is *undecided*.

use std::time::Duration;

use serde_json::{Value, json};
use shimai_control::copies::{CopyStatus, VerifyStatus};
use shimai_control::private_request::VerifyCommand;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::split_brain::size;
use shimai_control::{Request, Response};
use shimai_model::ids::NodeId;
use shimai_model::shell;
use shimai_replica::event::Command;
use shimai_replica::refusal::Refusal;
use shimai_replica::{DifferenceRequest, Differences};
use shimai_watch::copies::findings;

use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::differences::{ranges_json, ranges_max, ranges_text, undo_hint};
use crate::resources::running::RunningResource;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a subcommand on each volume that is meant, and fails with the first problem. `listed` collects JSON output.
pub(crate) async fn run_subcommand(
    running: &RunningResource,
    subcommand: VerifyCommand,
    request: &Request,
    out: &ReplySink,
    listed: &mut Vec<Value>,
) -> Result<(), RequestError> {
    let resource = running.resource();
    let name = &resource.name;
    let own = &resource.me.name;
    match copy_status(running).await?.primary {
        Some(primary) if primary == *own => {}
        Some(primary) => {
            let message = format!("the Primary compares the copies of {name}; run this command on {primary}");
            return Err(refusal(message, format!("status {name}", name = shell::quote(name))));
        }
        None => {
            let message = format!("the Primary compares the copies of {name}, and no node is Primary");
            return Err(refusal(message, format!("why {name}", name = shell::quote(name))));
        }
    }
    let mut result = Ok(());
    for index in running.volumes(request.volume)? {
        let volume = Volume { running, index, number: resource.volumes[index].number.0 };
        result = result.and(match subcommand {
            VerifyCommand::VerifyAndWait => volume.verify(request, out).await,
            VerifyCommand::List if request.options.json => volume.inspect(request).await.map(|(found, differences)| {
                listed.push(as_json(name, own, volume.number, &found, &differences));
            }),
            VerifyCommand::List => volume.list(request, out).await,
            VerifyCommand::Repair => volume.repair(request, out).await,
        });
    }
    result
}

fn refusal(message: String, next: String) -> RequestError {
    RequestError::Refused(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message).next(next))
}

async fn copy_status(running: &RunningResource) -> Result<CopyStatus, RequestError> {
    Ok(running.copy_status().await?.unwrap_or_default())
}

fn as_json(name: &str, own: &str, number: u16, found: &VerifyStatus, differences: &Differences) -> Value {
    let outvoted: serde_json::Map<String, Value> =
        found.outvoted_kib.iter().map(|(node, kib)| (node.clone(), json!(kib * 1024))).collect();
    json!({
        "name": name, "volume": number, "node_name": own, "compared": found.compared,
        "bytes": found.differing_kib() * 1024,
        "outvoted_bytes": outvoted, "undecided_bytes": found.undecided_kib * 1024,
        "unchecked": found.unchecked,
        "ranges": ranges_json(differences),
    })
}

/// One volume of a resource that is Primary here.
struct Volume<'a> {
    running: &'a RunningResource,
    index: usize,
    number: u16,
}

impl Volume<'_> {
    fn target(&self) -> String {
        format!("{}/{}", self.running.name(), self.number)
    }

    /// The state of the running or the last verify, if there was one in this period as Primary.
    async fn findings(&self) -> Result<Option<VerifyStatus>, RequestError> {
        Ok(copy_status(self.running).await?.verify.into_iter().find(|verify| verify.volume == self.number))
    }

    async fn verify(&self, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
        let name = self.running.name();
        let target = self.target();
        if !self.findings().await?.is_some_and(|verify| verify.is_running) {
            let start = request.options.start_sector;
            let stop = request.options.stop_sector;
            self.running.command(Command::Verify { volume: self.index, start, stop }).await?;
        }
        let message = format!("verify of {target}");
        out.set_waiting_for(message.clone());
        let found = loop {
            match self.findings().await? {
                Some(verify) if verify.is_running || verify.is_rechecking => {
                    let sentence = message.clone();
                    let percent = Some(f64::from(verify.done_percent));
                    out.send(Response::Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None })
                        .await;
                }
                Some(verify) => break verify,
                None => {
                    let message = format!("the verify of {target} has ended, because this node is no longer Primary");
                    return Err(refusal(message, format!("why {name}", name = shell::quote(name))));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let differences = findings(&found);
        if let Some(error) = &found.error {
            return Err(refusal(
                format!("the verify of {target} is incomplete: {error}"),
                format!("why {name}", name = shell::quote(name)),
            ));
        }
        if !differences.is_empty() {
            let verb = if found.undecided_kib > 0 { "differences" } else { "repair" };
            return Err(refusal(differences.join("\n"), format!("{verb} {target}")));
        }
        let nodes = found.compared.join(", ");
        out.send(Response::Text(format!("{target}: verify found no differences between {nodes}"))).await;
        Ok(())
    }

    /// The findings, once the Primary has compared earlier ones again.
    async fn rechecked_findings(&self) -> Result<VerifyStatus, RequestError> {
        loop {
            match self.findings().await?.unwrap_or_default() {
                found if found.is_rechecking => tokio::time::sleep(POLL_INTERVAL).await,
                found => return Ok(found),
            }
        }
    }

    async fn inspect(&self, request: &Request) -> Result<(VerifyStatus, Differences), RequestError> {
        let found = self.rechecked_findings().await?;
        self.running.request_difference(self.index, DifferenceRequest::Inspect).await?;
        Ok((found, self.running.differences(ranges_max(request)).await?.swap_remove(self.index).unwrap_or_default()))
    }

    fn unchecked_notice(&self, found: &VerifyStatus) -> Option<String> {
        let target = self.target();
        let nodes = found.unchecked.join(", ");
        (!nodes.is_empty() && !found.is_running).then(|| {
            format!("{target}: an earlier verify found differences, which could not be compared again on: {nodes}")
        })
    }

    async fn list(&self, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
        let target = self.target();
        let (found, differences) = self.inspect(request).await?;
        let mut lines: Vec<String> = findings(&found).iter().map(|fact| format!("{target}: {fact}")).collect();
        lines.extend(ranges_text(&differences, None).lines().skip(1).map(str::to_owned));
        lines.extend(self.unchecked_notice(&found));
        lines.push(match (found.differing_kib(), found.undecided_kib) {
            _ if lines.is_empty() => format!("{target}: no blocks are marked as different"),
            (0, _) => format!("next: shimai why {}", shell::quote(self.running.name())),
            (_, 0) => format!(
                "next: shimai repair {target}    (add --from NODE if the majority is wrong)",
                target = shell::quote(&target)
            ),
            _ => format!(
                "next: shimai repair {target} --from NODE    (NODE has the right data)",
                target = shell::quote(&target)
            ),
        });
        out.send(Response::Text(lines.join("\n"))).await;
        Ok(())
    }

    async fn node_id(&self, node: &str) -> Result<NodeId, RequestError> {
        let status = self.running.status().await?;
        let peer = status.peers.iter().find(|peer| peer.name == node).map(|peer| peer.node_id);
        let id = peer.or((status.node_name == node).then_some(status.node_id)).and_then(NodeId::new);
        id.ok_or_else(|| {
            refusal(
                format!("{node} is not a node of {}", status.name),
                format!("differences {}", shell::quote(&self.target())),
            )
        })
    }

    /// An absent copy gets the repaired blocks by its resync, which saves nothing.
    async fn check_no_copy_is_absent(&self) -> Result<(), RequestError> {
        let status = copy_status(self.running).await?;
        let absent = status.disks().find(|copy| copy.is_synchronized == Some(false));
        let Some(node) = absent.map(|copy| &copy.node) else { return Ok(()) };
        let message = format!(
            "the copy on {node} is not synchronized, and may have the right data; the repair would overwrite that without \
             saving it. Bring that copy back, or repeat with --no-undo"
        );
        Err(refusal(message, format!("why {}", shell::quote(self.running.name()))))
    }

    async fn repair(&self, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
        let name = self.running.name();
        let target = self.target();
        let source = request.options.keep.as_deref();
        let from = match source {
            Some(node) => Some(self.node_id(node).await?),
            None => None,
        };
        out.set_waiting_for(format!("the repair of {target}"));
        let before = self.rechecked_findings().await?;
        if findings(&before).is_empty() && !before.is_running {
            if let Some(notice) = self.unchecked_notice(&before) {
                return Err(refusal(notice, format!("why {name}", name = shell::quote(name))));
            }
            out.send(Response::Text(format!("{target}: no blocks are marked as different"))).await;
            return Ok(());
        }
        let bytes = self.running.differences(0).await?.swap_remove(self.index).map_or(0, |it| it.bytes);
        let keeps_undo = !request.options.no_undo && self.running.resource().options.split_brain_undo;
        if keeps_undo {
            self.check_no_copy_is_absent().await?;
        }
        self.running.request_difference(self.index, DifferenceRequest::RepairCopies { from, keeps_undo }).await?;
        let mut lines = Vec::new();
        if let Some(source) = source {
            lines.push(format!("{target}: copied {} from {source} to the other copies", size(bytes)));
        } else {
            for (node, kib) in &before.outvoted_kib {
                let amount = size(kib * 1024);
                lines.push(format!("{target}: repaired {amount} on {node} from the majority"));
            }
        }
        let overrules = source.is_some_and(|it| before.undecided_kib > 0 || before.outvoted_kib.contains_key(it));
        let has_saved = |node: &&String| {
            keeps_undo && Some(node.as_str()) != source && (overrules || before.outvoted_kib.contains_key(*node))
        };
        lines.extend(before.compared.iter().filter(has_saved).map(|node| undo_hint(name, node)));
        out.send(Response::Text(lines.join("\n"))).await;
        Ok(())
    }
}
