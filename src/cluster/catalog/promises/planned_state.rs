//! A state with the scheduler's plans for it. Each is computed when a promise first needs it, and most changes need none.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::results::carried_out;
use crate::catalog::placement::scheduler_status;
use crate::configuration::dependencies::{Dependencies, ResourceIndex};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, Meta, Role, Service, tree};
use crate::scheduler::volume_users::{self, VolumeUse};
use crate::scheduler::{bans, effective, pins, schedule};
use crate::state::ClusterState;
use crate::status::plan::{Action, Assignment, Plan, Task};
use crate::status::{Status, Timestamp};

/// What a command on one node does to a replicated resource without a log entry. Each string is the name of that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LocalEffect {
    /// The Primary can no longer use the node's copy.
    CopyUnused(String),
    /// The node's copy is unused, and its disk is closed.
    CopyClosed(String),
    /// The node's copy is unused, and its data is given up.
    CopyDiscarded(String),
    /// The node is the Primary, and can no longer use the other copies.
    OnlyCopyInUse(String),
    Demoted(String),
    ReplicaStopped(String),
    /// A client writes to the volume with this number.
    WriteLoad(u16),
    /// The node gets a block device that the cluster does not manage.
    Device,
}

pub(super) struct PlannedState<'a> {
    pub(super) state: &'a ClusterState,
    pub(super) now: Timestamp,
    /// The hypothetical effect of a local command, after the name of its replicated resource.
    local: Option<(String, LocalEffect)>,
    written: OnceCell<Configuration>,
    compiled: OnceCell<Configuration>,
    status: OnceCell<Status>,
    plan: OnceCell<Plan>,
    interruptions: OnceCell<BTreeSet<Action>>,
    uses: OnceCell<BTreeSet<VolumeUse>>,
    /// The primitive that runs each volume with grants.
    volume_services: OnceCell<BTreeMap<String, String>>,
    /// For each outermost resource, those with which it must run.
    leaders: OnceCell<BTreeMap<String, BTreeSet<String>>>,
}

impl<'a> PlannedState<'a> {
    pub(super) const fn new(state: &'a ClusterState, now: Timestamp) -> Self {
        Self {
            state,
            now,
            local: None,
            written: OnceCell::new(),
            compiled: OnceCell::new(),
            status: OnceCell::new(),
            plan: OnceCell::new(),
            interruptions: OnceCell::new(),
            uses: OnceCell::new(),
            volume_services: OnceCell::new(),
            leaders: OnceCell::new(),
        }
    }

    /// The same state after a local command has had an effect on a replicated resource.
    pub(super) fn with(&self, resource: &str, effect: LocalEffect) -> Self {
        Self { local: Some((resource.into(), effect)), ..Self::new(self.state, self.now) }
    }

    pub(super) fn local_effect(&self, resource: &str) -> Option<&LocalEffect> {
        self.local.as_ref().filter(|(name, _)| name == resource).map(|(_, effect)| effect)
    }

    /// Whether the Primary loses the use of a node's copy, because the plan stops it or by a local command.
    pub(super) fn loses_copy(&self, volume: &str, node: &str) -> bool {
        use LocalEffect::{CopyClosed, CopyDiscarded, CopyUnused, OnlyCopyInUse};
        match self.local_effect(volume) {
            Some(CopyUnused(own) | CopyClosed(own) | CopyDiscarded(own)) if own == node => true,
            Some(OnlyCopyInUse(own)) if own != node => true,
            _ => self.asks_for(Task::Stop, volume, node),
        }
    }

    /// Whether the disk of a node's copy is closed, because the plan stops it or by a local command.
    pub(super) fn closes_copy(&self, volume: &str, node: &str) -> bool {
        let Some(service) = self.volume_service(volume) else { return self.is_closed_locally(volume, node) };
        let stop = Action { service: service.into(), task: Task::Stop, node: node.into() };
        self.is_closed_locally(volume, node) || self.interruptions_without_pins(self.compiled().clone()).contains(&stop)
    }

    /// Whether a stop of a node's copy is asked for, and no maintenance delays it.
    pub(super) fn stops_copy_now(&self, volume: &str, node: &str) -> bool {
        self.asks_for(Task::Stop, volume, node) && self.closes_copy(volume, node)
    }

    fn is_closed_locally(&self, volume: &str, node: &str) -> bool {
        use LocalEffect::{CopyClosed, ReplicaStopped};
        matches!(self.local_effect(volume), Some(CopyClosed(own) | ReplicaStopped(own)) if own == node)
    }

    pub(super) fn discards_copy(&self, volume: &str, node: &str) -> bool {
        matches!(self.local_effect(volume), Some(LocalEffect::CopyDiscarded(own)) if own == node)
    }

    pub(super) fn written(&self) -> &Configuration {
        self.written.get_or_init(|| effective::written(self.state))
    }

    /// The stored configuration, for questions about resources alone. Unlike [`Self::written`], it costs no copy.
    pub(super) fn stored(&self) -> &Configuration {
        self.state.configuration().unwrap_or_else(|| self.written())
    }

    pub(super) fn compiled(&self) -> &Configuration {
        self.compiled.get_or_init(|| effective::compiled(self.written()))
    }

    pub(super) fn status(&self) -> &Status {
        self.status.get_or_init(|| scheduler_status(self.state))
    }

    /// The plan that the leader would make.
    pub(super) fn plan(&self) -> &Plan {
        self.plan.get_or_init(|| schedule(&effective::configuration(self.state), self.status(), self.now))
    }

    /// The plan that follows when [`Self::plan`] is carried out, and the leader has removed the temporary constraints of moves.
    pub(super) fn plan_after_moves(&self) -> Plan {
        let mut configuration = effective::configuration(self.state);
        configuration.locations.retain(|location| !location.is_temporary);
        schedule(&configuration, &carried_out(self.status(), self.plan()), self.now)
    }

    pub(super) fn uses(&self) -> &BTreeSet<VolumeUse> {
        self.uses.get_or_init(|| volume_users::uses(self.stored()))
    }

    /// The primitive that runs a volume under the control of grants.
    pub(super) fn volume_service(&self, volume: &str) -> Option<&str> {
        let by_volume = || effective::granted_volumes(self.stored()).into_iter().map(|(id, name)| (name, id)).collect();
        self.volume_services.get_or_init(by_volume).get(volume).map(String::as_str)
    }

    pub(super) fn is_enabled(&self, service: &str) -> bool {
        tree::find(&self.stored().services, service).is_some() && effective::disabled(self.stored(), service).is_none()
    }

    /// Where a primitive runs when the plan is carried out.
    pub(super) fn assignments<'s>(&'s self, primitive: &'s str) -> impl Iterator<Item = &'s Assignment> {
        let own = self.plan().placements.iter().filter(move |it| it.service.split(':').next() == Some(primitive));
        own.map(|it| &it.after).filter(|it| !it.nodes.is_empty())
    }

    /// Whether the plan leaves a volume with a Primary.
    pub(super) fn has_primary(&self, volume: &str) -> bool {
        self.volume_service(volume).is_some_and(|id| self.assignments(id).any(|it| it.role == Role::Promoted))
    }

    /// Whether the plan would give a volume a Primary if it did not run on `node`.
    pub(super) fn has_primary_without(&self, volume: &str, node: &str) -> bool {
        let Some(service) = self.volume_service(volume) else { return false };
        let root = tree::root(&self.stored().services, service).map_or(service, |root| &root.id);
        let mut configuration = effective::configuration(self.state);
        configuration.locations.push(Location::new(format!("{volume}-stops-on-{node}"), root, node, Score::NEVER));
        let placements = schedule(&configuration, self.status(), self.now).placements;
        let own = placements.iter().filter(|it| it.service.split(':').next() == Some(service));
        own.map(|it| &it.after).any(|it| it.role == Role::Promoted && it.nodes.iter().any(|other| other != node))
    }

    /// Whether mandatory colocations keep a resource on the nodes of a volume.
    pub(super) fn follows_volume(&self, service: &str, volume: &str) -> bool {
        let root = |id: &str| tree::root(&self.stored().services, id).map(|root| &root.id);
        let Some((own, leader)) = root(service).zip(self.volume_service(volume).and_then(root)) else { return false };
        own == leader || self.leaders().get(own).is_some_and(|leaders| leaders.contains(leader))
    }

    fn leaders(&self) -> &BTreeMap<String, BTreeSet<String>> {
        self.leaders.get_or_init(|| {
            let configuration = self.compiled();
            let graph = Dependencies::of_colocations(configuration, &ResourceIndex::of(configuration));
            let leaders_of = |id: &str| graph.needed_by(&[id]).into_iter().map(str::to_owned).collect();
            configuration.services.iter().map(|root| (root.id.clone(), leaders_of(&root.id))).collect()
        })
    }

    /// Whether the configuration or a local command asks for a stop or a demotion of a volume on a node.
    ///
    /// The real plan does not show that for an attached volume, which the scheduler leaves where it is. So this asks a plan in
    /// which attachments only outweigh preferences. That plan manages every resource, because a maintenance only delays an action.
    pub(super) fn asks_for(&self, task: Task, volume: &str, node: &str) -> bool {
        let Some(service) = self.volume_service(volume) else { return false };
        match self.local_effect(volume) {
            Some(LocalEffect::ReplicaStopped(own)) if own == node => return true,
            Some(LocalEffect::Demoted(own)) if own == node && task == Task::Demote => return true,
            _ => {}
        }
        let action = Action { service: service.into(), task, node: node.into() };
        let interruptions = || self.interruptions_without_pins(all_managed(self.compiled()));
        self.interruptions.get_or_init(interruptions).contains(&action)
    }

    fn interruptions_without_pins(&self, mut configuration: Configuration) -> BTreeSet<Action> {
        bans::add_bans(&mut configuration, self.state);
        let mut status = self.status().clone();
        let prefix = effective::promotion_limit_attribute("");
        for (name, value) in status.nodes.values_mut().flat_map(|node| &mut node.attributes) {
            if name.starts_with(&prefix) && value == pins::PINNED {
                *value = pins::PROMOTED_FIRST.into();
            }
        }
        let actions = schedule(&configuration, &status, self.now).actions.into_iter();
        actions.filter(|action| matches!(action.task, Task::Demote | Task::Stop)).collect()
    }
}

/// A configuration as it is when every maintenance has ended, and every resource is managed again.
fn all_managed(configuration: &Configuration) -> Configuration {
    let mut managed = configuration.clone();
    let manage = |meta: &mut Meta| (meta.is_managed, meta.is_maintained) = (None, None);
    managed.options.is_maintained = false;
    manage(&mut managed.defaults);
    for node in &mut managed.nodes {
        node.attributes.remove("maintenance");
    }
    let has_setting = |service: &&Service| service.meta.is_managed.or(service.meta.is_maintained).is_some();
    for service in tree::all(&configuration.services).into_iter().filter(has_setting) {
        tree::find_mut(&mut managed.services, &service.id).into_iter().for_each(|it| manage(&mut it.meta));
    }
    managed
}
