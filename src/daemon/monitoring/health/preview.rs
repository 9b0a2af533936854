//! Tells a client which volumes its command would stop, before the client sends that command.

use shimai_cluster::catalog::promises::{Consent, LocalChange};
use shimai_cluster::report::forecast::PlannedChange;
use shimai_control::Response;
use shimai_manager::Manager;

use crate::host::reply_sink::ReplySink;
use crate::monitoring::cluster_advice::run_blocking;
use crate::monitoring::node::Node;

/// Sends the warnings for `shutdown`, `detach [RESOURCE]` or a cluster command. It changes nothing.
///
/// For `bench RESOURCE NUMBER` and `attach-device RESOURCE [--force]` it sends the refusal of that writer as JSON, if there is one.
pub(crate) async fn preview(node: &Node, command: &[String], out: &ReplySink) {
    let command = command.to_vec();
    let found = run_blocking(node, move |manager| {
        let (node, resource) = (manager.consensus().node(), command.get(1).map(String::as_str));
        match command.first().map(String::as_str) {
            Some("shutdown") => manager.stop_warnings(PlannedChange::Shutdown(node)),
            Some("detach") => manager.stop_warnings(PlannedChange::Detach { node, resource }),
            Some("bench" | "attach-device") => Vec::from_iter(writer_refusal(manager, &command)),
            _ => manager.preview(&command),
        }
    });
    for warning in found.await.unwrap_or_default() {
        out.send(Response::Text(warning)).await;
    }
}

fn writer_refusal(manager: &Manager, command: &[String]) -> Option<String> {
    let is_forced = command.get(2).is_some_and(|word| word == "--force");
    let (command, consent) = if is_forced { (&command[..2], Consent::Forced) } else { (command, Consent::Plain) };
    let writer = match command {
        [_, resource, number] => LocalChange::WriteLoad { resource: resource.clone(), number: number.parse().ok()? },
        [_, resource] => LocalChange::Device { resource: resource.clone() },
        _ => return None,
    };
    let refusal = manager.review_local(&writer, consent).err()?;
    Some(serde_json::to_string(&refusal).expect("an error has only string keys"))
}
