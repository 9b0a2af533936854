//! The CIB with its status section, as `cibadmin --query` prints it.

use std::collections::BTreeMap;

use super::{ClusterView, has_failed, operation_key};
use crate::cib::tag::Tag;
use crate::cib::write::{document, set, with_agent};
use crate::configuration::Node;
use crate::effective;
use crate::status::{Join, NodeStatus, Record};

/// A transition key ends with the UUID of the controller that planned the operation. No reader needs its value.
const CONTROLLER: &str = "00000000-0000-0000-0000-000000000000";

impl ClusterView<'_> {
    /// The output of `cibadmin --query`.
    #[must_use]
    pub fn cib(&self) -> String {
        let known = self.configuration.nodes.iter().filter_map(|node| Some((node, self.status.nodes.get(&node.name)?)));
        document(&effective::written(self.state), self.state.revision().max(1))
            .with("have-quorum", if self.status.has_quorum { "1" } else { "0" })
            .with_some("dc-uuid", self.leader.and_then(|leader| self.node_id(leader)))
            .holding([Tag::new("status").holding(known.map(|(node, status)| self.node_state(node, status)))])
            .to_string()
    }

    fn node_state(&self, node: &Node, status: &NodeStatus) -> Tag {
        let join = match status.join {
            Join::Down => "down",
            Join::Pending => "pending",
            Join::Member => "member",
        };
        let attributes = set("instance_attributes", &format!("status-{}", node.id), transient_attributes(status));
        let resources = status.history.iter().filter_map(|(service, records)| {
            let tag = with_agent(Tag::new("lrm_resource").with("id", service), self.agents.get(service.as_str())?);
            Some(tag.holding(records.iter().map(|record| operation(service, &node.name, record))))
        });
        Tag::new("node_state")
            .with("id", &node.id)
            .with("uname", &node.name)
            .with_flag("in_ccm", status.is_member)
            .with("crmd", if status.has_manager { "online" } else { "offline" })
            .with("join", join)
            .with("expected", if status.is_expected { "member" } else { "down" })
            .holding(Tag::new("transient_attributes").with("id", &node.id).holding(attributes).unless_empty())
            .holding([Tag::new("lrm").with("id", &node.id).holding([Tag::new("lrm_resources").holding(resources)])])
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

fn operation(service: &str, node: &str, record: &Record) -> Tag {
    let id = match (has_failed(record), record.interval.is_zero()) {
        (true, _) => format!("{service}_last_failure_0"),
        (false, true) => format!("{service}_last_0"),
        (false, false) => operation_key(service, record),
    };
    // Pacemaker's execution states: 0 is complete, 2 is timed out.
    let state = if record.is_answered { "0" } else { "2" };
    let key = format!("{}:0:{}:{CONTROLLER}", record.call, record.expected);
    let (source, target) = match (record.operation.as_str(), record.peer.as_deref()) {
        ("migrate_to", peer) => (Some(node), peer),
        ("migrate_from", peer) => (peer, Some(node)),
        _ => (None, None),
    };
    Tag::new("lrm_rsc_op")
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
        .with_some("last-rc-change", record.at.map(|at| at.0.to_string()))
        .with_some("op-digest", record.told.as_ref().map(|told| &told.digest))
        .with_some("migrate_source", source)
        .with_some("migrate_target", target)
}
