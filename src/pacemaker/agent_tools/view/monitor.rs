//! The XML output of `crm_mon`.
//!
//! Agents match these lines with regular expressions, so the order of the attributes is Pacemaker's.

use std::collections::BTreeSet;

use super::{ClusterView, has_failed, operation_key};
use crate::agent_tools::VERSION;
use shimai_cluster::agents::result;
use shimai_cluster::cib::xml_builder::XmlBuilder;
use shimai_cluster::configuration::option_value::OptionValue;
use shimai_cluster::configuration::rule_text::format_moment;
use shimai_cluster::configuration::{Meta, Node, Role, Service, ServiceKind, tree};
use shimai_cluster::state::history::SHUTDOWN_ATTRIBUTE;
use shimai_cluster::status::plan::Reason;
use shimai_cluster::status::{JoinState, OperationRecord};

/// The version of the output schema in Pacemaker 2.1.5.
const API_VERSION: &str = "2.25";

/// Which of a resource's active copies an element describes.
#[derive(Clone, Copy)]
enum InstanceSelector<'a> {
    /// The resource is not in a clone.
    Only,
    /// The clone instance with this number, and its node if it is active.
    OfClone(usize, Option<&'a str>),
}

impl ClusterView<'_> {
    /// The output of `crm_mon --output-as=xml`.
    #[must_use]
    pub fn status_xml(&self) -> String {
        XmlBuilder::new("pacemaker-result")
            .with("api-version", API_VERSION)
            .with("request", "crm_mon --output-as=xml")
            .with_children(self.sections())
            .with_children([XmlBuilder::new("status").with("code", "0").with("message", "OK")])
            .to_string()
    }

    /// The output of `crm_mon --as-xml`, which has another root element.
    #[must_use]
    pub fn legacy_status_xml(&self) -> String {
        XmlBuilder::new("crm_mon").with("version", VERSION).with_children(self.sections()).to_string()
    }

    fn sections(&self) -> Vec<XmlBuilder> {
        let nodes = &self.configuration.nodes;
        let defaults = &self.configuration.defaults;
        let resources =
            self.configuration.services.iter().map(|it| self.resource(it, defaults, InstanceSelector::Only));
        let attributes = nodes.iter().filter_map(|node| self.node_attributes(node));
        let mut sections = vec![
            self.summary(),
            XmlBuilder::new("nodes").with_children(nodes.iter().map(|node| self.node(node))),
            XmlBuilder::new("resources").with_children(resources),
        ];
        sections.extend(XmlBuilder::new("node_attributes").with_children(attributes).unless_empty());
        sections.extend(XmlBuilder::new("failures").with_children(self.failures()).unless_empty());
        sections
    }

    fn summary(&self) -> XmlBuilder {
        let options = &self.configuration.options;
        let revision = self.state.revisions.last();
        let mut controller = XmlBuilder::new("current_dc").with_flag("present", self.leader.is_some());
        if let Some(leader) = self.leader {
            let number = self.state.members.get(leader).map_or(0, |member| member.number);
            controller = controller.with("version", VERSION).with("name", leader).with("id", number.to_string());
            controller = controller.with_flag("with_quorum", true).with_flag("mixed_version", false);
        }
        let count =
            |reason: Reason| self.plan.placements.iter().filter(|it| it.reason.as_ref() == Some(&reason)).count();
        XmlBuilder::new("summary").with_children([
            XmlBuilder::new("stack").with("type", "shimai"),
            controller,
            XmlBuilder::new("last_update").with("time", format_moment(self.now)),
            XmlBuilder::new("last_change")
                .with("time", revision.map(|it| format_moment(it.at)).unwrap_or_default())
                .with("user", revision.map(|it| it.by.clone()).unwrap_or_default())
                .with("client", "shimai")
                .with("origin", ""),
            XmlBuilder::new("nodes_configured").with("number", self.configuration.nodes.len().to_string()),
            XmlBuilder::new("resources_configured")
                .with("number", self.plan.placements.len().to_string())
                .with("disabled", count(Reason::Disabled).to_string())
                .with("blocked", count(Reason::Blocked).to_string()),
            XmlBuilder::new("cluster_options")
                .with_flag("stonith-enabled", options.fences)
                .with_flag("symmetric-cluster", options.is_symmetric)
                .with("no-quorum-policy", options.no_quorum.show())
                .with_flag("maintenance-mode", options.is_maintained)
                .with_flag("stop-all-resources", options.stops_all)
                .with("stonith-timeout-ms", self.configuration.pace.fencing.as_millis().to_string())
                .with("priority-fencing-delay-ms", options.priority_fencing_delay.as_millis().to_string()),
        ])
    }

    fn node(&self, node: &Node) -> XmlBuilder {
        let status = self.status.nodes.get(&node.name);
        let attribute = |name: &str| status.and_then(|it| it.attributes.get(name)).or(node.attributes.get(name));
        let is_on = |name: &str| attribute(name).and_then(|value| bool::read(value)).unwrap_or(false);
        let is_unclean = self.plan.nodes.iter().any(|(name, state)| *name == node.name && state.is_unclean());
        let running = self.roles.values().filter(|roles| roles.contains_key(node.name.as_str())).count();
        XmlBuilder::new("node")
            .with("name", &node.name)
            .with("id", &node.id)
            .with_flag("online", status.is_some_and(|it| it.is_member && it.has_manager))
            .with_flag("standby", is_on("standby"))
            .with_flag("standby_onfail", false)
            .with_flag("maintenance", is_on("maintenance"))
            .with_flag("pending", status.is_some_and(|it| it.join == JoinState::Pending))
            .with_flag("unclean", is_unclean)
            .with_flag("shutdown", attribute(SHUTDOWN_ATTRIBUTE).is_some_and(|since| since != "0"))
            .with_flag("expected_up", status.is_some_and(|it| it.is_expected))
            .with_flag("is_dc", self.leader == Some(node.name.as_str()))
            .with("resources_running", running.to_string())
            .with("type", "member")
    }

    fn node_attributes(&self, node: &Node) -> Option<XmlBuilder> {
        let mut all = node.attributes.clone();
        all.extend(self.status.nodes.get(&node.name).map(|it| it.attributes.clone()).unwrap_or_default());
        all.retain(|name, _| !name.starts_with('#') && ![SHUTDOWN_ATTRIBUTE, "standby"].contains(&name.as_str()));
        let attribute = |(name, value)| XmlBuilder::new("attribute").with("name", name).with("value", value);
        XmlBuilder::new("node").with("name", &node.name).with_children(all.into_iter().map(attribute)).unless_empty()
    }

    /// `inherited` holds the meta attributes that the resource inherits.
    fn resource(&self, service: &Service, inherited: &Meta, instance: InstanceSelector<'_>) -> XmlBuilder {
        let meta = service.meta.or(inherited);
        let is_disabled = meta.target_role == Some(Role::Stopped);
        match &service.kind {
            ServiceKind::Primitive(primitive) => self.primitive(&service.id, &primitive.agent, &meta, instance),
            ServiceKind::Group(members) => {
                let id = match instance {
                    InstanceSelector::Only => service.id.clone(),
                    InstanceSelector::OfClone(number, _) => format!("{}:{number}", service.id),
                };
                XmlBuilder::new("group")
                    .with("id", id)
                    .with("number_resources", members.len().to_string())
                    .with_flag("managed", self.is_managed(&meta))
                    .with_flag("disabled", is_disabled)
                    .with_children(members.iter().map(|member| self.resource(member, &meta, instance)))
            }
            ServiceKind::Clone(inner) => {
                let parts = tree::all(std::slice::from_ref(&**inner));
                let active = || parts.iter().flat_map(|it| self.active_nodes(&it.id).map(|node| (&it.id, node)));
                let nodes: BTreeSet<&str> = active().map(|(_, node)| node).collect();
                // A clone has at most one instance on each node.
                let count = meta.clone_max.unwrap_or(usize::MAX).min(self.configuration.nodes.len()).max(nodes.len());
                let locations = nodes.into_iter().map(Some).chain(std::iter::repeat(None)).take(count).enumerate();
                XmlBuilder::new("clone")
                    .with("id", &service.id)
                    .with_flag("multi_state", meta.is_promotable == Some(true))
                    .with_flag("unique", false)
                    .with_flag("managed", self.is_managed(&meta))
                    .with_flag("disabled", is_disabled)
                    .with_flag("failed", active().any(|(id, node)| self.is_failed(id, node)))
                    .with_flag("failure_ignored", false)
                    .with_children(
                        locations
                            .map(|(number, node)| self.resource(inner, &meta, InstanceSelector::OfClone(number, node))),
                    )
            }
        }
    }

    fn primitive(&self, id: &str, agent: &str, meta: &Meta, instance: InstanceSelector<'_>) -> XmlBuilder {
        let matches = |node: &&str| match instance {
            InstanceSelector::Only => true,
            InstanceSelector::OfClone(_, own) => own == Some(*node),
        };
        let nodes: Vec<&str> = self.active_nodes(id).filter(matches).collect();
        let role = nodes.iter().map(|node| self.role(id, node)).max().unwrap_or_default();
        let is_blocked = self.plan.placements.iter().any(|it| it.service == id && it.reason == Some(Reason::Blocked));
        let node = |name: &&str| {
            let id = self.node_id(name).unwrap_or_default();
            XmlBuilder::new("node").with("name", *name).with("id", id).with_flag("cached", true)
        };
        XmlBuilder::new("resource")
            .with("id", id)
            .with("resource_agent", agent)
            .with("role", role.to_string())
            .with_optional("target_role", meta.target_role.map(|role| role.to_string()))
            .with_flag("active", !nodes.is_empty())
            .with_flag("orphaned", false)
            .with_flag("blocked", is_blocked)
            .with_flag("managed", self.is_managed(meta))
            .with_flag("failed", nodes.iter().any(|node| self.is_failed(id, node)))
            .with_flag("failure_ignored", false)
            .with("nodes_running_on", nodes.len().to_string())
            .with_children(nodes.iter().map(node))
    }

    fn failures(&self) -> Vec<XmlBuilder> {
        let mut failures = Vec::new();
        for (node, status) in &self.status.nodes {
            for (service, records) in &status.history {
                let reason = status.reasons.get(service).map_or("", String::as_str);
                let last = records.iter().filter(|record| has_failed(record)).max_by_key(|record| record.call);
                failures.extend(last.map(|record| failure(service, node, record, reason)));
            }
        }
        failures
    }

    fn active_nodes(&self, service: &str) -> impl Iterator<Item = &str> {
        self.roles.get(service).into_iter().flat_map(|roles| roles.keys().copied())
    }

    fn is_managed(&self, meta: &Meta) -> bool {
        meta.is_managed != Some(false) && meta.is_maintained != Some(true) && !self.configuration.options.is_maintained
    }

    /// Whether the latest operation of a resource on a node has failed.
    fn is_failed(&self, service: &str, node: &str) -> bool {
        let records = self.status.nodes.get(node).and_then(|status| status.history.get(service));
        records.into_iter().flatten().max_by_key(|record| record.call).is_some_and(has_failed)
    }
}

fn failure(service: &str, node: &str, record: &OperationRecord, reason: &str) -> XmlBuilder {
    XmlBuilder::new("failure")
        .with("op_key", operation_key(service, record))
        .with("node", node)
        .with("exitstatus", result::describe_code(record.code))
        .with("exitreason", reason)
        .with("exitcode", record.code.to_string())
        .with("call", record.call.to_string())
        .with("status", if record.is_answered { "complete" } else { "Timed Out" })
}
