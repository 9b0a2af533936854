//! `verify --wait`, `differences` and `repair` of a multi-copy resource.
//!
//! The Primary compares all synchronized copies at once. For each block, the contents that more than half of them have
//! win, and the other copies are *outvoted*. A block without a majority is *undecided*.

use std::time::Duration;

use serde_json::{Value, json};

use crate::control::copies::{CopyStatus, VerifyStatus};
use crate::control::refusal::ConfigurationRefusal;
use crate::control::split_brain::size;
use crate::control::{Request, Response};
use crate::daemon::host::error::RequestError;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::resources::differences::Subcommand;
use crate::daemon::resources::running::RunningResource;
use crate::replica::event::Command;
use crate::replica::refusal::Refusal;
use crate::watch::copies::findings;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a subcommand on each volume that is meant, and fails with the first problem. `listed` collects JSON output.
pub(in crate::daemon) async fn run_subcommand(
    running: &RunningResource,
    subcommand: Subcommand,
    request: &Request,
    out: &ReplySink,
    listed: &mut Vec<Value>,
) -> Result<(), RequestError> {
    let resource = running.resource();
    let (name, own) = (&resource.name, &resource.me.name);
    match copy_status(running).await?.primary {
        Some(primary) if primary == *own => {}
        Some(primary) => {
            let message = format!("the Primary compares the copies of {name}; run this command on {primary}");
            return Err(refusal(message, format!("status {name}")));
        }
        None => {
            let message = format!("the Primary compares the copies of {name}, and no node is Primary");
            return Err(refusal(message, format!("why {name}")));
        }
    }
    let mut result = Ok(());
    for index in running.volumes(request.volume)? {
        let volume = Volume { running, index, number: resource.volumes[index].number.0 };
        result = result.and(match subcommand {
            Subcommand::VerifyAndWait => volume.verify(request, out).await,
            Subcommand::List if request.options.json => volume.findings().await.map(|found| {
                listed.push(as_json(name, own, volume.number, found.as_ref()));
            }),
            Subcommand::List => volume.list(out).await,
            Subcommand::Repair => volume.repair(request, out).await,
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

fn as_json(name: &str, own: &str, number: u16, found: Option<&VerifyStatus>) -> Value {
    let found = found.cloned().unwrap_or_default();
    let outvoted: serde_json::Map<String, Value> =
        found.outvoted_kib.iter().map(|(node, kib)| (node.clone(), json!(kib * 1024))).collect();
    json!({
        "name": name, "volume": number, "node_name": own, "compared": found.compared,
        "bytes": found.differing_kib() * 1024,
        "outvoted_bytes": outvoted, "undecided_bytes": found.undecided_kib * 1024,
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
        let (name, target) = (self.running.name(), self.target());
        if !self.findings().await?.is_some_and(|verify| verify.is_running) {
            let (start, stop) = (request.options.start_sector, request.options.stop_sector);
            self.running.command(Command::Verify { volume: self.index, start, stop }).await?;
        }
        let message = format!("verify of {target}");
        out.set_waiting_for(message.clone());
        let found = loop {
            match self.findings().await? {
                Some(verify) if verify.is_running => {
                    let (sentence, percent) = (message.clone(), Some(f64::from(verify.done_percent)));
                    out.send(Response::Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None })
                        .await;
                }
                Some(verify) => break verify,
                None => {
                    let message = format!("the verify of {target} has ended, because this node is no longer Primary");
                    return Err(refusal(message, format!("why {name}")));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let differences = findings(&found);
        if let Some(error) = &found.error {
            return Err(refusal(format!("the verify of {target} is incomplete: {error}"), format!("why {name}")));
        }
        if !differences.is_empty() {
            return Err(refusal(differences.join("\n"), format!("repair {target}")));
        }
        let nodes = found.compared.join(", ");
        out.send(Response::Text(format!("{target}: verify found no differences between {nodes}"))).await;
        Ok(())
    }

    async fn list(&self, out: &ReplySink) -> Result<(), RequestError> {
        let target = self.target();
        let mut lines: Vec<String> =
            self.findings().await?.iter().flat_map(findings).map(|fact| format!("{target}: {fact}")).collect();
        lines.push(match lines.is_empty() {
            true => format!("{target}: no blocks are marked as different"),
            false => format!("next: shimai repair {target}"),
        });
        out.send(Response::Text(lines.join("\n"))).await;
        Ok(())
    }

    async fn repair(&self, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
        let target = self.target();
        if request.options.keep.is_some() {
            let message = format!(
                "the majority of the copies decides the repair of {target}, so it takes no --from; to discard a whole \
                 copy, run `shimai invalidate` on its node"
            );
            return Err(refusal(message, format!("repair {target}")));
        }
        let before = self.findings().await?.unwrap_or_default();
        if findings(&before).is_empty() && !before.is_running {
            out.send(Response::Text(format!("{target}: no blocks are marked as different"))).await;
            return Ok(());
        }
        out.set_waiting_for(format!("the repair of {target}"));
        self.running.repair(self.index).await?;
        for (node, kib) in before.outvoted_kib.iter().filter(|(_, kib)| **kib > 0) {
            let amount = size(kib * 1024);
            out.send(Response::Text(format!("{target}: repaired {amount} on {node} from the majority"))).await;
        }
        Ok(())
    }
}
