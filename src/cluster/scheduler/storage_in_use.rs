//! Keeps volumes, mounts and disks under a service that the cluster cannot stop.
//!
//! Under Pacemaker's rules, an unmanaged or blocked service holds back only its direct neighbours. A mount would stop under a running
//! group, and a volume would be demoted under its mount, which discards the cache. If a plan wants that, the scheduler runs again:
//!
//! | The node | The second run |
//! |---|---|
//! | May keep the storage | Keeps it like a busy mount (`busy`) |
//! | Must give it up: after a failure, for a shutdown, or without quorum | Stops the other services and the mount in spite of it |
//! | Shuts down, and the mount itself is blocked | Neither demotes the volume nor promotes another copy |
//!
//! Only the built-in agents count as storage, so the plans for Pacemaker's configurations do not change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::action_graph::EdgeFlags;
use super::node_info::NodeIndex;
use super::part::PartIndex;
use super::planned_stop::QUORUM_ENDS_ATTRIBUTE;
use super::{Scheduler, effective, volume_users};
use crate::configuration::dependencies::{Dependencies, ResourceIndex};
use crate::configuration::{Configuration, ServiceKind};
use crate::status::plan::Task;
use crate::status::{Status, Timestamp};
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::error_kind::ErrorKind;

/// What the second run of the scheduler does differently. Both runs number their parts alike.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Corrections {
    /// The storage that stays on a node.
    pub(super) kept: BTreeSet<(PartIndex, NodeIndex)>,
    /// The unmanaged and blocked services for which no other stop waits. A shutdown still waits for a blocked one.
    pub(super) skipped: BTreeSet<PartIndex>,
    /// The blocked mounts and disks on nodes that shut down, each with storage below it.
    awaited: BTreeSet<(PartIndex, PartIndex)>,
}

/// A service that cannot stop, and needs storage on its node.
struct StuckUser {
    node: NodeIndex,
    /// The unmanaged or blocked service: the user itself, or one that must stop before it.
    cause: PartIndex,
    storage: Vec<PartIndex>,
}

/// An unmanaged or blocked service that keeps storage on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopObstacle {
    service: String,
    node: String,
    /// The volumes, mounts and disks that stay.
    pub(crate) storage: BTreeSet<String>,
    /// True if the service has failed, and false if it is unmanaged.
    pub(crate) is_blocked: bool,
    /// Whether the storage would stop or move now without the service.
    pub delays_change: bool,
}

impl StopObstacle {
    /// Finds all obstacles. It runs the scheduler only if an active service is unmanaged or blocked.
    #[must_use]
    pub fn all(configuration: &Configuration, status: &Status, now: Timestamp) -> Vec<Self> {
        let mut scheduler = Scheduler::new(configuration, &[], status, now);
        scheduler.replay_histories();
        if scheduler.parts.iter().all(|part| part.is_managed || part.running_on.is_empty()) {
            return Vec::new();
        }
        scheduler.decide();
        let mut by_cause: BTreeMap<_, Vec<PartIndex>> = BTreeMap::new();
        for user in scheduler.stuck_users().into_iter().filter(|user| scheduler.may_keep(user)) {
            for part in user.storage.into_iter().filter(|part| scheduler[*part].is_managed) {
                by_cause.entry((user.cause, user.node)).or_default().push(part);
            }
        }
        let obstacle = |((cause, node), storage): ((PartIndex, NodeIndex), Vec<PartIndex>)| Self {
            service: scheduler[cause].source.id.clone(),
            node: scheduler[node].name.clone(),
            storage: storage.iter().map(|part| scheduler[*part].source.id.clone()).collect(),
            is_blocked: scheduler[cause].is_blocked,
            delays_change: storage.iter().any(|part| scheduler.is_leaving(*part)),
        };
        by_cause.into_iter().map(obstacle).collect()
    }

    /// The nodes on which a primitive of `service` runs, and is unmanaged or blocked.
    #[must_use]
    pub fn nodes_of(configuration: &Configuration, status: &Status, now: Timestamp, service: &str) -> Vec<String> {
        let mut scheduler = Scheduler::new(configuration, &[], status, now);
        scheduler.replay_histories();
        let ids = effective::primitives(configuration, service);
        let stuck = scheduler.parts.iter().filter(|part| !part.is_managed && ids.contains(&part.source.id));
        stuck.flat_map(|part| &part.running_on).map(|node| scheduler[*node].name.clone()).collect()
    }

    /// The refusal of a change that has to stop the storage.
    pub(crate) fn refusal(&self) -> Error {
        let Self { service, node, .. } = self;
        if self.is_blocked {
            return Error::of(ErrorKind::InUse, self.to_string());
        }
        let names = Vec::from_iter(self.storage.clone()).join(", ");
        let message = format!("the cluster keeps {names} on {node}, because {service} runs there and is unmanaged");
        let advice = Advice::cluster(&["resource", "manage", service]).note("or end the maintenance");
        Error::of(ErrorKind::InUse, message).advise(advice)
    }

    /// Whether this primitive is the obstacle, or is kept by it.
    pub(crate) fn concerns(&self, id: &str) -> bool {
        self.service == id || self.storage.contains(id)
    }
}

impl fmt::Display for StopObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, node, .. } = self;
        let names = Vec::from_iter(self.storage.clone()).join(", ");
        f.write_str(&if self.is_blocked {
            format!(
                "the cluster keeps {names} on {node}, because {service} has failed and may still run there; fix the cause or stop it by hand, then run `shimai resource cleanup {service}`"
            )
        } else {
            format!(
                "the cluster keeps {names} on {node}, because {service} runs there and is unmanaged; run `shimai resource manage {service}`, or end its maintenance"
            )
        })
    }
}

impl Scheduler<'_> {
    /// The corrections that the decided steps need.
    pub(super) fn find_corrections(&self) -> Corrections {
        let mut found = Corrections::default();
        if !self.all_parts().any(|part| self.is_leaving(part) && self.is_storage(part)) {
            return found;
        }
        for user in self.stuck_users().iter().filter(|user| user.storage.iter().any(|part| self.is_leaving(*part))) {
            if self.may_keep(user) {
                found.kept.extend(user.storage.iter().map(|part| (*part, user.node)));
            } else if self.may_skip(user.cause) {
                found.skipped.insert(user.cause);
            } else if self.must_await(user) {
                found.awaited.extend(user.storage.iter().map(|part| (user.cause, *part)));
            }
        }
        found
    }

    /// Makes the end of a volume's role wait for the stop of its blocked mount. A clone does not wait for that by itself.
    pub(super) fn order_after_blocked_mounts(&mut self) {
        for (mount, storage) in self.corrections.awaited.clone() {
            let mut waiting = [Task::Demote, Task::Stop].map(|task| self.steps.of_task(storage, task)).concat();
            for instance in self.parts_named(&self[storage].source.id) {
                waiting.extend(self.steps.of_task(*instance, Task::Promote));
            }
            for stop in self.steps.of_task(mount, Task::Stop) {
                waiting.iter().for_each(|step| self.steps.add_edge(stop, *step, EdgeFlags::REQUIRES_FIRST));
            }
        }
    }

    fn stuck_users(&self) -> Vec<StuckUser> {
        let stops = self.steps.with_tasks(&[Task::Stop]).into_iter().map(|step| &self.steps.all[step.0]);
        let stuck: Vec<_> = stops
            .filter(|step| !step.is_possible)
            .filter_map(|step| Some((step.part?, step.node?, step.blocked_by.or(step.part)?)))
            .filter(|(_, node, cause)| self[*node].is_online && !self[*node].is_unclean && !self[*cause].is_managed)
            .collect();
        if stuck.is_empty() {
            return Vec::new();
        }
        let resources = ResourceIndex::of(self.configuration);
        let orders = Dependencies::of_orders(self.configuration, &resources);
        let colocations = Dependencies::of_colocations(self.configuration, &resources);
        let user = |(part, node, cause): (PartIndex, NodeIndex, PartIndex)| {
            // An order alone does not show that a service uses the storage of its own node.
            let mut beside = colocations.needed_by(&[self[self.root(part)].name()]);
            beside.insert(self[self.root(part)].name());
            let needed = orders.needed_by(&[&self[part].source.id]).into_iter().flat_map(|id| self.parts_named(id));
            let storage = needed.copied().filter(|it| {
                self.is_storage(*it)
                    && self[*it].running_on.contains(&node)
                    && beside.contains(self[self.root(*it)].name())
            });
            StuckUser { node, cause, storage: storage.collect() }
        };
        stuck.into_iter().map(user).collect()
    }

    fn may_keep(&self, StuckUser { node, cause, storage }: &StuckUser) -> bool {
        // The self-stop would follow anyway, and could no longer write the cache.
        let stops_now = self[*node].attributes.contains_key(QUORUM_ENDS_ATTRIBUTE) && self.may_skip(*cause);
        self.can_keep_resources(*node) && !stops_now && storage.iter().all(|part| self.serves_on(*part, *node))
    }

    /// Whether a node that shuts down can still write the cache of a blocked mount.
    fn must_await(&self, StuckUser { node, cause, storage }: &StuckUser) -> bool {
        self.status.has_quorum
            && self[*node].is_shutting_down
            && self[*cause].is_blocked
            && storage.iter().all(|part| self.serves_on(*part, *node))
    }

    fn may_skip(&self, cause: PartIndex) -> bool {
        !self.is_storage(cause)
    }

    fn is_storage(&self, part: PartIndex) -> bool {
        let ServiceKind::Primitive(primitive) = &self[part].source.kind else { return false };
        effective::is_volume(primitive) || volume_users::is_mount_or_disk(&primitive.agent)
    }

    /// Whether a stop or a demotion is wanted, even if it is impossible.
    fn is_leaving(&self, part: PartIndex) -> bool {
        let mut steps = [Task::Demote, Task::Stop].into_iter().flat_map(|task| self.steps.of_task(part, task));
        steps.any(|step| self.steps.all[step.0].is_wanted)
    }
}

#[cfg(test)]
mod tests;
