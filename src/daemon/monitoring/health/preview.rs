//! Tells a client which volumes its command would stop, before the client sends that command.

use shimai_cluster::catalog::promises::{Consent, LocalChange};
use shimai_cluster::commands::ClusterCommand;
use shimai_cluster::report::forecast::PlannedChange;
use shimai_control::Response;
use shimai_control::private_request::Preview;
use shimai_manager::Manager;

use crate::host::reply_sink::ReplySink;
use crate::monitoring::cluster_advice::run_blocking;
use crate::monitoring::node::Node;

/// Sends the warnings or the refusal of a command. It changes nothing.
pub(crate) async fn preview(node: &Node, preview: Preview, out: &ReplySink) {
    let found = run_blocking(node, move |manager| {
        let node = manager.consensus().node();
        match preview {
            Preview::Shutdown => manager.stop_warnings(PlannedChange::Shutdown(node)),
            Preview::Detach { resource } => {
                manager.stop_warnings(PlannedChange::Detach { node, resource: resource.as_deref() })
            }
            Preview::Command(words) => manager.preview(&ClusterCommand::parse(words)),
            Preview::Bench { resource, volume } => {
                writer_refusal(manager, &LocalChange::WriteLoad { resource, number: volume }, Consent::Plain)
            }
            Preview::AttachDevice { resource, is_forced } => {
                let consent = if is_forced { Consent::Forced } else { Consent::Plain };
                writer_refusal(manager, &LocalChange::Device { resource }, consent)
            }
        }
    });
    for warning in found.await.unwrap_or_default() {
        out.send(Response::Text(warning)).await;
    }
}

/// The refusal of a writer as one line of JSON, or no line.
fn writer_refusal(manager: &Manager, writer: &LocalChange, consent: Consent) -> Vec<String> {
    let refusal = manager.review_local(writer, consent).err();
    Vec::from_iter(refusal.map(|it| serde_json::to_string(&it).expect("an error has only string keys")))
}
