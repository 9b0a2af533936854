//! The warnings and the advice about nodes that are leaving or gone.

use super::{Code, Finding};
use crate::catalog::{self, HostMove, MemberState};
use crate::state::ClusterState;
use shimai_model::advice::{Advice, StorageAction};

/// What replaces the advice to start a node, if an operator has declared it gone.
#[must_use]
pub fn gone_command(state: &ClusterState, node: &str) -> Option<Advice> {
    (catalog::member_state(state, node)? == MemberState::Gone).then(|| match catalog::is_evacuated(state, node) {
        true => Advice::cluster(&["cluster", "leave", node]).note(format!("{node} is gone, and has no volumes left")),
        false => Advice::from(StorageAction::Evacuate { node: node.into() })
            .note(format!("{node} is gone; this waits until its copies are rebuilt")),
    })
}

/// Replaces the commands of the findings that the start of a gone node would end.
pub fn adapt_to_gone_nodes(state: &ClusterState, findings: &mut [Finding]) {
    for node in catalog::evacuated_nodes(state) {
        let Some(command) = gone_command(state, node) else { continue };
        let needs_node = |finding: &&mut Finding| match finding.code {
            Code::NodeUnreachable => finding.subject == node,
            Code::LinkDown | Code::CopyMissing | Code::CopyBehind | Code::Stalled | Code::Replica => {
                finding.nodes == [node]
            }
            _ => false,
        };
        findings.iter_mut().filter(needs_node).for_each(|finding| finding.advice.clone_from(&command));
    }
}

/// Warnings about the volumes that cannot leave an evacuated node, or about the node if only its snapshots cannot.
#[must_use]
pub fn of_evacuations(state: &ClusterState) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in catalog::evacuated_nodes(state) {
        // Only the leader learns that no other node can take a copy.
        let mut requests = catalog::running_evacuations(state).filter(|(evacuated, _)| *evacuated == node);
        let recorded = requests.find_map(|(_, request)| request.obstacle.as_deref());
        let warning = |subject: &str, why: &str, advice: Option<Advice>| {
            let why = why.replace('\n', "; ");
            Code::EvacuationBlocked.finding(
                subject,
                format!("the evacuation of {node} is blocked: {why}"),
                "the evacuation continues by itself when the cause is gone",
                advice.unwrap_or_else(|| "shimai node list".into()),
            )
        };
        let mut moves = catalog::host_moves(state, node).peekable();
        if moves.peek().is_none() {
            found.extend(recorded.map(|why| warning(node, why, Some("shimai snapshot list".into()))));
        }
        found.extend(moves.filter_map(|(volume, progress)| match progress {
            HostMove::Blocked(error) if !error.is_transient || recorded.is_some() => {
                Some(warning(volume, &error.message, error.advice.map(|advice| *advice)))
            }
            HostMove::Due => Some(warning(volume, recorded?, None)),
            HostMove::Blocked(_) | HostMove::Running(_) => None,
        }));
    }
    found
}
