//! Decides whether a volume would accept writes, from its planned instances and its grant record.

use super::partitions::Partitions;
use crate::catalog::{Holding, Survival};
use crate::configuration::Role;
use crate::grants::{CopyRecord, Record};
use crate::state::ClusterState;
use crate::status::plan::Assignment;

/// Where the plan runs a volume in the partition that continues.
#[derive(Default)]
pub(super) struct Instances<'a> {
    running: Vec<&'a str>,
    promoted: Option<&'a str>,
}

impl<'a> Instances<'a> {
    pub(super) fn add(&mut self, assignment: &'a Assignment, partitions: &Partitions) {
        for node in assignment.nodes.iter().filter(|node| partitions.is_quorate(node)) {
            self.running.push(node);
            if assignment.role == Role::Promoted {
                self.promoted = Some(node.as_str());
            }
        }
    }
}

/// What would become of a volume.
pub(super) struct VolumeOutcome {
    /// Whether a node would acknowledge writes.
    pub(super) is_served: bool,
    pub(super) text: String,
}

fn served(text: String) -> VolumeOutcome {
    VolumeOutcome { is_served: true, text }
}

fn stopped(text: impl Into<String>) -> VolumeOutcome {
    VolumeOutcome { is_served: false, text: text.into() }
}

fn not_allowed(nodes: &str) -> VolumeOutcome {
    stopped(format!("no node is allowed to serve it, although [ {nodes} ] would be in sync"))
}

pub(super) fn outcome(
    state: &ClusterState,
    resource: &str,
    partitions: &Partitions,
    instances: &Instances<'_>,
) -> VolumeOutcome {
    let Some(record) = state.grants.record(resource).filter(|record| !record.counted.is_empty()) else {
        return stopped("no copy has been declared UpToDate yet, so no node serves it");
    };
    if partitions.quorate.is_empty() {
        return stopped("writes block until quorum is restored");
    }
    let holder = record.holder.as_ref().map(|holder| holder.node.as_str());
    let mut left: Vec<&str> = record.counted.keys().map(String::as_str).collect();
    left.retain(|node| partitions.has_good_disk(node) && partitions.is_quorate(node));
    if let Some(volume) = state.catalog.volumes.get(resource) {
        let holding = Holding::of_volume(state, resource, volume);
        left.retain(|node| holding.without(|other| other != *node).survival() != Survival::Lost);
    }
    // The holder of a pair keeps serving without its disk, if the other node cannot take over.
    let is_pair = state.grants.copies(resource).is_none();
    let diskless = holder.filter(|node| is_pair && instances.running.contains(node) && !left.contains(node));
    let serving = instances.promoted.or(diskless);
    if let Some(serving) = serving {
        left.retain(|node| instances.running.contains(node) && partitions.failures.can_reach(node, serving));
    }
    let volume = Volume { record, is_takeover: serving != holder, serving, left };
    state.grants.copies(resource).map_or_else(|| volume.of_pair(), |copies| volume.of_multi_copy(copies))
}

struct Volume<'a> {
    record: &'a Record,
    serving: Option<&'a str>,
    is_takeover: bool,
    /// The members of the in-sync set that would remain usable.
    left: Vec<&'a str>,
}

impl Volume<'_> {
    fn in_sync(&self, separator: &str) -> String {
        self.record.counted.keys().map(String::as_str).collect::<Vec<_>>().join(separator)
    }

    fn of_pair(&self) -> VolumeOutcome {
        if self.left.is_empty() {
            return stopped(format!(
                "no node can serve it: only {} has all acknowledged writes",
                self.in_sync(" and ")
            ));
        }
        let Some(serving) = self.serving else { return not_allowed(&self.left.join(" ")) };
        let safety = match self.left.iter().find(|node| **node != serving) {
            None => "there is no second copy until the failure is repaired".to_owned(),
            Some(other) if self.left.len() == 1 => {
                return served(format!("{serving} continues, using the disk of {other}"));
            }
            Some(other) => format!("{other} follows"),
        };
        served(match self.is_takeover {
            false => format!("{serving} continues to serve it; {safety}"),
            true => format!("{serving} takes over with every acknowledged write; {safety}"),
        })
    }

    fn of_multi_copy(&self, copies: &CopyRecord) -> VolumeOutcome {
        let site = self.serving.and_then(|node| copies.set.site_of(node)).unwrap_or(copies.set.site);
        let nodes = self.left.join(" ");
        let minimum = copies.minimum(site);
        match self.serving {
            _ if self.left.is_empty() => {
                stopped(format!("no node can serve it: all acknowledged writes are only on [ {} ]", self.in_sync(" ")))
            }
            _ if self.left.len() < minimum => {
                stopped(format!("writes block: they need {minimum} copies in sync, and only [ {nodes} ] would be"))
            }
            None => not_allowed(&nodes),
            Some(serving) if self.is_takeover => {
                served(format!("{serving} takes over with every acknowledged write, and the copies on [ {nodes} ]"))
            }
            Some(serving) => served(format!("{serving} continues to serve it, with the copies on [ {nodes} ]")),
        }
    }
}
