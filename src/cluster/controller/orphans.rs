//! What deleted resources leave on this node: services that still run, and node attributes.

use super::Controller;
use crate::scheduler::effective;
use crate::state::grants::reach::Reach;
use crate::state::history::Report;
use crate::state::storage::{self, StorageReport};
use crate::state::{ClusterState, differences};
use crate::status::code;

impl Controller {
    /// Has the scheduler stop what runs here without being configured, and removes the reports about deleted volumes.
    pub(super) fn settle_orphans(&mut self) {
        let joins = self.state.joins_of(&self.node, self.incarnation).filter(|_| self.membership.has_quorum);
        let Some((configuration, joins)) = self.state.configuration().zip(joins) else { return };
        self.executor.report_orphans((self.now, self.date), configuration, joins);
        for resource in self.deleted_volumes_with_reports() {
            self.propose_attribute(&differences::attribute(&resource), None);
            self.propose_attribute(&storage::attribute(&resource), None);
        }
        for name in leftover_attributes(&self.state, &self.node, |resource| self.is_up(resource)) {
            self.propose_attribute(&name, None);
        }
    }

    /// Keeps a service that the self-stop has stopped from being reported as an orphan. Its address or its mount point may
    /// have a new owner.
    pub(super) fn note_self_stop_result(&mut self, report: &Report) {
        if let Report::Operation { service, record, .. } = report
            && record.operation == "stop"
            && record.code == code::OK
        {
            self.executor.on_stopped_elsewhere(service);
        }
    }

    /// The resources that this node reports as down, and that neither the catalog nor the configuration has.
    fn deleted_volumes_with_reports(&self) -> Vec<String> {
        let state = &self.state;
        let attributes = state.status.nodes.get(&self.node).into_iter().flat_map(|status| &status.attributes);
        let down = attributes.filter_map(|(name, value)| {
            let resource =
                storage::resource_of(name).filter(|it| !state.catalog.volumes.contains_key(*it) && !self.is_up(it))?;
            (!StorageReport::parse(value)?.condition.is_up).then(|| resource.to_owned())
        });
        let mut names: Vec<String> = down.collect();
        if let Some(configuration) = state.configuration().filter(|_| !names.is_empty()) {
            let configured = effective::volumes(configuration);
            names.retain(|name| configured.values().all(|resource| resource != name));
        }
        names
    }
}

/// The attributes with which a node has limited its promotion for resources that are down and have no grant record.
fn leftover_attributes(state: &ClusterState, node: &str, is_up: impl Fn(&str) -> bool) -> Vec<String> {
    let prefixes = [effective::diskless_attribute(""), Reach::attribute("")];
    let is_leftover = |name: &&String| {
        prefixes
            .iter()
            .find_map(|it| name.strip_prefix(it))
            .is_some_and(|resource| state.grants.record(resource).is_none() && !is_up(resource))
    };
    state.status.nodes.get(node).into_iter().flat_map(|it| it.attributes.keys()).filter(is_leftover).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    #[test]
    fn promotion_limits_are_leftovers_only_without_a_grant_record() {
        let mut sample = Sample::new("");
        for name in ["#diskless-data", "#diskless-old", "#reach-data", "#reach-old", "reach-old"] {
            sample.report(Report::Attribute { node: "a".into(), name: name.into(), value: Some("true".into()) });
        }
        assert_eq!(leftover_attributes(&sample.state, "a", |_| false), ["#diskless-old", "#reach-old"]);
    }
}
