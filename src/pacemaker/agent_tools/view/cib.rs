//! The CIB with its status section, as `cibadmin --query` prints it.

use std::collections::BTreeMap;

use super::{ClusterView, has_failed, operation_key};
use shimai_cluster::cib::write::{document, set, with_agent};
use shimai_cluster::cib::xml_builder::XmlBuilder;
use shimai_cluster::configuration::Node;
use shimai_cluster::scheduler::effective;
use shimai_cluster::status::{JoinState, NodeStatus, OperationRecord};

/// A transition key ends with the UUID of the controller that planned the operation. No reader needs its value.
const CONTROLLER_UUID: &str = "00000000-0000-0000-0000-000000000000";

impl ClusterView<'_> {
    /// The output of `cibadmin --query`.
    #[must_use]
    pub fn cib(&self) -> String {
        let known = self.configuration.nodes.iter().filter_map(|node| Some((node, self.status.nodes.get(&node.name)?)));
        document(&effective::written(self.state), self.state.revision().max(1))
            .with("have-quorum", if self.status.has_quorum { "1" } else { "0" })
            .with_optional("dc-uuid", self.leader.and_then(|leader| self.node_id(leader)))
            .with_children([
                XmlBuilder::new("status").with_children(known.map(|(node, status)| self.node_state(node, status)))
            ])
            .to_string()
    }

    fn node_state(&self, node: &Node, status: &NodeStatus) -> XmlBuilder {
        let join = match status.join {
            JoinState::Down => "down",
            JoinState::Pending => "pending",
            JoinState::Member => "member",
        };
        let attributes = set("instance_attributes", &format!("status-{}", node.id), transient_attributes(status));
        let resources = status.history.iter().filter_map(|(service, records)| {
            let tag =
                with_agent(XmlBuilder::new("lrm_resource").with("id", service), self.agents.get(service.as_str())?);
            Some(tag.with_children(records.iter().map(|record| operation(service, &node.name, record))))
        });
        XmlBuilder::new("node_state")
            .with("id", &node.id)
            .with("uname", &node.name)
            .with_flag("in_ccm", status.is_member)
            .with("crmd", if status.has_manager { "online" } else { "offline" })
            .with("join", join)
            .with("expected", if status.is_expected { "member" } else { "down" })
            .with_children(
                XmlBuilder::new("transient_attributes").with("id", &node.id).with_children(attributes).unless_empty(),
            )
            .with_children([XmlBuilder::new("lrm")
                .with("id", &node.id)
                .with_children([XmlBuilder::new("lrm_resources").with_children(resources)])])
    }
}

/// Pacemaker stores fail counts as node attributes.
fn transient_attributes(status: &NodeStatus) -> BTreeMap<String, String> {
    let mut all = status.attributes.clone();
    for failure in &status.failures {
        let key = format!("{}#{}_{}", failure.service, failure.operation, failure.interval.as_millis());
        all.insert(format!("fail-count-{key}"), failure.count.to_string());
        all.extend(failure.last.map(|last| (format!("last-failure-{key}"), last.0.to_string())));
    }
    all
}

fn operation(service: &str, node: &str, record: &OperationRecord) -> XmlBuilder {
    let id = match (has_failed(record), record.interval.is_zero()) {
        (true, _) => format!("{service}_last_failure_0"),
        (false, true) => format!("{service}_last_0"),
        (false, false) => operation_key(service, record),
    };
    // Pacemaker's execution states: 0 is complete, 2 is timed out.
    let state = if record.is_answered { "0" } else { "2" };
    let key = format!("{}:0:{}:{CONTROLLER_UUID}", record.call, record.expected);
    let (source, target) = match (record.operation.as_str(), record.peer.as_deref()) {
        ("migrate_to", peer) => (Some(node), peer),
        ("migrate_from", peer) => (peer, Some(node)),
        _ => (None, None),
    };
    XmlBuilder::new("lrm_rsc_op")
        .with("id", id)
        .with("operation_key", operation_key(service, record))
        .with("operation", &record.operation)
        .with("transition-magic", format!("{state}:{};{key}", record.code))
        .with("transition-key", key)
        .with("on_node", node)
        .with("call-id", record.call.to_string())
        .with("rc-code", record.code.to_string())
        .with("op-status", state)
        .with("interval", record.interval.as_millis().to_string())
        .with_optional("last-rc-change", record.at.map(|at| at.0.to_string()))
        .with_optional("op-digest", record.told.as_ref().map(|digests| &digests.digest))
        .with_optional("migrate_source", source)
        .with_optional("migrate_target", target)
}
