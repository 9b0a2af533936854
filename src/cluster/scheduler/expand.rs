//! Expands the configured services into parts, with separate parts for each clone instance.

use std::collections::{BTreeMap, BTreeSet};

use super::Scheduler;
use super::colocation::{ColocationEdge, LocationScope};
use super::part::{AssignmentState, Part, PartIndex, PartKind};
use crate::configuration::score::Score;
use crate::configuration::{Colocation, ColocationSet, Meta, Role, Service, ServiceKind, ServiceSet};

impl<'a> Scheduler<'a> {
    /// Creates all parts and their colocations.
    pub(super) fn expand(&mut self) {
        let configuration = self.configuration;
        for service in &configuration.services {
            self.add_part(service, None);
        }
        for service in self.orphans {
            if self.find_part(&service.id).is_some() {
                continue;
            }
            let part = self.add_part(service, None);
            self[part].is_orphan = true;
            self[part].is_managed &= configuration.options.stops_leftovers;
        }
        for (index, colocation) in configuration.colocations.iter().enumerate() {
            self.add_colocation(index, colocation);
        }
        for colocation in &configuration.colocation_sets {
            self.add_colocation_set(colocation);
        }
        self.colocate_members(0);
    }

    fn add_colocation(&mut self, index: usize, colocation: &'a Colocation) {
        let Colocation { dependent, dependent_role, primary, primary_role, score, .. } = colocation;
        if let (Some(dependent), Some(primary)) = (self.find_part(dependent), self.find_part(primary)) {
            let has_influence = colocation.has_say.or(self[dependent].meta.is_critical).unwrap_or(true);
            let scope =
                if colocation.attribute.is_some() { LocationScope::AttributeOf(index) } else { LocationScope::Node };
            let dependent_role = *dependent_role;
            let primary_role = *primary_role;
            let score = *score;
            self.colocations.push(ColocationEdge {
                dependent,
                dependent_role,
                primary,
                primary_role,
                score,
                scope,
                has_influence,
                is_internal: false,
            });
        }
    }

    fn colocate(
        &mut self,
        (dependent, dependent_role): (PartIndex, Option<Role>),
        (primary, primary_role): (PartIndex, Option<Role>),
        score: Score,
        is_internal: bool,
    ) {
        let has_influence = self[dependent].meta.is_critical.unwrap_or(true);
        let scope = LocationScope::Node;
        self.colocations.push(ColocationEdge {
            dependent,
            dependent_role,
            primary,
            primary_role,
            score,
            scope,
            has_influence,
            is_internal,
        });
    }

    /// Expands a colocation of sets. In a sequential set each member depends on the previous one, and each set depends
    /// on the next set.
    fn add_colocation_set(&mut self, colocation: &'a ColocationSet) {
        let ColocationSet { score, sets, .. } = colocation;
        if *score == Score::ZERO {
            return;
        }
        let parts = |scheduler: &Self, set: &ServiceSet| -> Vec<PartIndex> {
            set.services.iter().filter_map(|name| scheduler.find_part(name)).collect()
        };
        // Order matters: of several colocations with the same service, the latest is processed first.
        for (position, (set, role)) in sets.iter().enumerate() {
            let members = parts(self, set);
            for (index, member) in members.iter().enumerate().skip(1).filter(|_| set.is_sequential) {
                // Anti-colocation is not transitive, so it is needed with every earlier member.
                let first = if *score > Score::ZERO { index - 1 } else { 0 };
                for other in &members[first..index] {
                    self.colocate((*member, *role), (*other, *role), *score, false);
                }
            }
            let Some((one, one_role)) = position.checked_sub(1).map(|before| &sets[before]) else { continue };
            let other = set;
            let other_role = role;
            let mut dependents = parts(self, one);
            let mut primaries = parts(self, other);
            if one.is_sequential {
                dependents.truncate(1);
            }
            if other.is_sequential {
                primaries.drain(..primaries.len().saturating_sub(1));
            }
            for dependent in dependents {
                for primary in &primaries {
                    self.colocate((dependent, *one_role), (*primary, *other_role), *score, false);
                }
            }
        }
    }

    /// The first part with this name. Only parts inside a clone share a name.
    pub(super) fn find_part(&self, id: &str) -> Option<PartIndex> {
        self.parts_named(id).first().copied()
    }

    /// All parts of that name.
    pub(super) fn parts_named(&self, id: &str) -> &[PartIndex] {
        self.names.get(id).map_or(&[], Vec::as_slice)
    }

    fn add_part(&mut self, service: &'a Service, parent: Option<PartIndex>) -> PartIndex {
        let all = self.configuration;
        let outer = match parent {
            Some(parent) => self[parent].meta.clone(),
            None => all.meta_with_rules(None, &all.defaults, self.now),
        };
        let mut meta = all.meta_with_rules(Some(&service.id), &service.meta, self.now).or(&outer);
        let kind = match &service.kind {
            ServiceKind::Primitive(_) => PartKind::Primitive,
            ServiceKind::Group(_) => PartKind::Group,
            ServiceKind::Clone(_) => {
                // By default, instances prefer their current node.
                meta.stickiness = meta.stickiness.or(Some(Score::LEAST));
                PartKind::Clone
            }
        };
        let index = PartIndex(self.parts.len());
        let part = self.new_part(service, kind, parent, meta);
        self.parts.push(part);
        self.names.entry(self[index].name().to_owned()).or_default().push(index);
        match &service.kind {
            ServiceKind::Primitive(_) => {}
            ServiceKind::Group(members) => {
                for member in members {
                    let child = self.add_part(member, Some(index));
                    self[index].children.push(child);
                }
            }
            ServiceKind::Clone(inner) => {
                for _ in 0..self.clone_max(index).max(1) {
                    let child = self.add_part(inner, Some(index));
                    self[index].children.push(child);
                }
            }
        }
        index
    }

    /// How many instances a clone may have.
    pub(super) fn clone_max(&self, clone: PartIndex) -> usize {
        self[clone].meta.clone_max.unwrap_or(self.nodes.len())
    }

    /// Adds a surplus (orphan) instance to a clone, to represent an active instance beyond `clone-max`.
    pub(super) fn add_orphan(&mut self, clone: PartIndex) -> Option<PartIndex> {
        let ServiceKind::Clone(inner) = &self[clone].source.kind else { return None };
        let first = self.parts.len();
        let child = self.add_part(inner, Some(clone));
        self[clone].children.push(child);
        for part in &mut self.parts[first..] {
            part.is_orphan = true;
        }
        self.colocate_members(first);
        Some(child)
    }

    fn new_part(&self, source: &'a Service, kind: PartKind, parent: Option<PartIndex>, meta: Meta) -> Part<'a> {
        let options = &self.configuration.options;
        let is_in_maintenance = options.is_maintained || meta.is_maintained.unwrap_or(false);
        let nodes = self.nodes().filter(|_| options.is_symmetric);
        // Started and Promoted impose no limit, so treat them as unset.
        let target = meta.target_role.filter(|role| matches!(role, Role::Stopped | Role::Unpromoted));
        // An instance is added to `children` only when it is complete, so their count is its number.
        let clone = parent.map(|parent| &self[self.root(parent)]).filter(|root| root.is_unique());
        Part {
            source,
            instance_name: clone.map(|clone| format!("{}:{}", source.id, clone.children.len())),
            kind,
            parent,
            children: Vec::new(),
            priority: meta.priority.unwrap_or_default(),
            is_orphan: false,
            role: Role::Stopped,
            running_on: Vec::new(),
            known_on: BTreeSet::new(),
            active_monitors: BTreeSet::new(),
            is_managed: meta.is_managed.unwrap_or(true) && !is_in_maintenance,
            is_in_maintenance,
            is_failed: false,
            is_failure_ignored: false,
            is_demoted_for_failure: false,
            cannot_migrate: false,
            partial_migration_target: None,
            dangling_migrations: BTreeSet::new(),
            change: None,
            is_exclusive: false,
            discovery: BTreeMap::new(),
            is_blocked: false,
            scores: nodes.map(|node| (node, Score::ZERO)).collect::<BTreeMap<_, _>>(),
            assignment: AssignmentState::Unassigned,
            next_role: target,
            promotion_priority: meta.priority.unwrap_or_default(),
            is_merging: false,
            stop_reason: None,
            meta,
        }
    }

    /// Colocates each group member with the previous one, for all groups from part index `first` on.
    fn colocate_members(&mut self, first: usize) {
        for group in
            (first..self.parts.len()).map(PartIndex).filter(|part| self[*part].is_colocated_group()).collect::<Vec<_>>()
        {
            let members = self[group].children.clone();
            for pair in members.windows(2) {
                self.colocate((pair[1], None), (pair[0], None), Score::ALWAYS, true);
            }
        }
    }

    /// The top-level part that contains `part`, or `part` itself.
    pub(super) fn root(&self, part: PartIndex) -> PartIndex {
        self[part].parent.map_or(part, |parent| self.root(parent))
    }

    /// The clone instance that is or contains `part`, if any.
    pub(super) fn instance(&self, part: PartIndex) -> Option<PartIndex> {
        let parent = self[part].parent?;
        if self[parent].kind == PartKind::Clone { Some(part) } else { self.instance(parent) }
    }

    /// The part to ban when `part` fails: the whole clone if that is anonymous, otherwise `part` itself.
    pub(super) fn part_to_ban(&self, part: PartIndex) -> PartIndex {
        if self.instance(part).is_some() && self[part].instance_name.is_none() { self.root(part) } else { part }
    }

    /// All primitives in `part`, in order, or `part` itself if it is a primitive.
    pub(super) fn leaves(&self, part: PartIndex) -> Vec<PartIndex> {
        if self[part].is_primitive() {
            return vec![part];
        }
        self[part].children.iter().flat_map(|child| self.leaves(*child)).collect()
    }

    /// Whether `part` belongs to a promotable clone.
    pub(super) fn can_be_promoted(&self, part: PartIndex) -> bool {
        let root = &self[self.root(part)];
        root.kind == PartKind::Clone && root.meta.is_promotable.unwrap_or(false)
    }
}
