//! Expands the configured services into parts, with separate parts for each clone instance.

use std::collections::{BTreeMap, BTreeSet};

use super::Round;
use super::part::{Assignment, Kind, Part, PartIndex};
use super::ties::{Reach, Tie};
use crate::configuration::{Colocation, ColocationSet, Meta, Role, Service, ServiceKind, ServiceSet};
use crate::score::Score;

impl<'a> Round<'a> {
    /// Creates all parts and their colocations.
    pub(super) fn expand(&mut self) {
        let configuration = self.configuration;
        for service in &configuration.services {
            self.add(service, None);
        }
        for service in self.leftovers {
            if self.named(&service.id).is_some() {
                continue;
            }
            let part = self.add(service, None);
            self[part].is_surplus = true;
            self[part].is_managed &= configuration.options.stops_leftovers;
        }
        for (place, colocation) in configuration.colocations.iter().enumerate() {
            self.add_tie(place, colocation);
        }
        for colocation in &configuration.colocation_sets {
            self.add_tie_set(colocation);
        }
        self.tie_members(0);
    }

    fn add_tie(&mut self, place: usize, colocation: &'a Colocation) {
        let Colocation { dependent, dependent_role, primary, primary_role, score, .. } = colocation;
        if let (Some(dependent), Some(primary)) = (self.named(dependent), self.named(primary)) {
            let has_say = colocation.has_say.or(self[dependent].meta.is_critical).unwrap_or(true);
            let reach = if colocation.attribute.is_some() { Reach::AttributeOf(place) } else { Reach::Node };
            let (dependent_role, primary_role, score) = (*dependent_role, *primary_role, *score);
            self.ties.push(Tie {
                dependent,
                dependent_role,
                primary,
                primary_role,
                score,
                reach,
                has_say,
                is_internal: false,
            });
        }
    }

    fn tie(
        &mut self,
        (dependent, dependent_role): (PartIndex, Option<Role>),
        (primary, primary_role): (PartIndex, Option<Role>),
        score: Score,
        is_internal: bool,
    ) {
        let has_say = self[dependent].meta.is_critical.unwrap_or(true);
        let reach = Reach::Node;
        self.ties.push(Tie { dependent, dependent_role, primary, primary_role, score, reach, has_say, is_internal });
    }

    /// Expands a colocation of sets. In a sequential set each member depends on the previous one, and each set depends
    /// on the next set.
    fn add_tie_set(&mut self, colocation: &'a ColocationSet) {
        let ColocationSet { score, sets, .. } = colocation;
        if *score == Score::ZERO {
            return;
        }
        let parts = |round: &Self, set: &ServiceSet| -> Vec<PartIndex> {
            set.services.iter().filter_map(|name| round.named(name)).collect()
        };
        // Order matters: of several colocations with the same service, the latest is processed first.
        for (turn, (set, role)) in sets.iter().enumerate() {
            let members = parts(self, set);
            for (place, member) in members.iter().enumerate().skip(1).filter(|_| set.is_sequential) {
                // Anti-colocation is not transitive, so it is needed with every earlier member.
                let first = if *score > Score::ZERO { place - 1 } else { 0 };
                for other in &members[first..place] {
                    self.tie((*member, *role), (*other, *role), *score, false);
                }
            }
            let Some((one, one_role)) = turn.checked_sub(1).map(|before| &sets[before]) else { continue };
            let (other, other_role) = (set, role);
            let (mut dependents, mut primaries) = (parts(self, one), parts(self, other));
            if one.is_sequential {
                dependents.truncate(1);
            }
            if other.is_sequential {
                primaries.drain(..primaries.len().saturating_sub(1));
            }
            for dependent in dependents {
                for primary in &primaries {
                    self.tie((dependent, *one_role), (*primary, *other_role), *score, false);
                }
            }
        }
    }

    /// The first part with this name. Only parts inside a clone share a name.
    pub(super) fn named(&self, id: &str) -> Option<PartIndex> {
        self.alike(id).first().copied()
    }

    /// All parts of that name.
    pub(super) fn alike(&self, id: &str) -> &[PartIndex] {
        self.names.get(id).map_or(&[], Vec::as_slice)
    }

    fn add(&mut self, service: &'a Service, parent: Option<PartIndex>) -> PartIndex {
        let all = self.configuration;
        let outer = match parent {
            Some(parent) => self[parent].meta.clone(),
            None => all.metas(None, &all.defaults, self.now),
        };
        let mut meta = all.metas(Some(&service.id), &service.meta, self.now).or(&outer);
        let kind = match &service.kind {
            ServiceKind::Primitive(_) => Kind::Primitive,
            ServiceKind::Group(_) => Kind::Group,
            ServiceKind::Clone(_) => {
                // By default, instances prefer their current node.
                meta.stickiness = meta.stickiness.or(Some(Score::LEAST));
                Kind::Clone
            }
        };
        let index = PartIndex(self.parts.len());
        let part = self.fresh(service, kind, parent, meta);
        self.parts.push(part);
        self.names.entry(self[index].name().to_owned()).or_default().push(index);
        match &service.kind {
            ServiceKind::Primitive(_) => {}
            ServiceKind::Group(members) => {
                for member in members {
                    let child = self.add(member, Some(index));
                    self[index].children.push(child);
                }
            }
            ServiceKind::Clone(inner) => {
                for _ in 0..self.instances_wanted(index).max(1) {
                    let child = self.add(inner, Some(index));
                    self[index].children.push(child);
                }
            }
        }
        index
    }

    /// How many instances a clone may have.
    pub(super) fn instances_wanted(&self, clone: PartIndex) -> usize {
        self[clone].meta.clone_max.unwrap_or(self.machines.len())
    }

    /// Adds a surplus (orphan) instance to a clone, to represent an active instance beyond `clone-max`.
    pub(super) fn add_surplus(&mut self, clone: PartIndex) -> Option<PartIndex> {
        let ServiceKind::Clone(inner) = &self[clone].source.kind else { return None };
        let first = self.parts.len();
        let child = self.add(inner, Some(clone));
        self[clone].children.push(child);
        for part in &mut self.parts[first..] {
            part.is_surplus = true;
        }
        self.tie_members(first);
        Some(child)
    }

    fn fresh(&self, source: &'a Service, kind: Kind, parent: Option<PartIndex>, meta: Meta) -> Part<'a> {
        let options = &self.configuration.options;
        let is_maintained = options.is_maintained || meta.is_maintained.unwrap_or(false);
        let nodes = self.nodes().filter(|_| options.is_symmetric);
        // Started and Promoted impose no limit, so treat them as unset.
        let target = meta.target_role.filter(|role| matches!(role, Role::Stopped | Role::Unpromoted));
        // An instance is added to `children` only when it is complete, so their count is its number.
        let clone = parent.map(|parent| &self[self.root(parent)]).filter(|root| root.is_unique());
        Part {
            source,
            numbered: clone.map(|clone| format!("{}:{}", source.id, clone.children.len())),
            kind,
            parent,
            children: Vec::new(),
            priority: meta.priority.unwrap_or_default(),
            is_surplus: false,
            role: Role::Stopped,
            running_on: Vec::new(),
            known_on: BTreeSet::new(),
            watched: BTreeSet::new(),
            is_managed: meta.is_managed.unwrap_or(true) && !is_maintained,
            is_maintained,
            is_failed: false,
            is_forgiven: false,
            is_demoted_for_failure: false,
            cannot_migrate: false,
            half_way: None,
            dangling: BTreeSet::new(),
            change: None,
            is_exclusive: false,
            discovery: BTreeMap::new(),
            is_blocked: false,
            scores: nodes.map(|node| (node, Score::ZERO)).collect::<BTreeMap<_, _>>(),
            assignment: Assignment::Open,
            next_role: target,
            promotion: meta.priority.unwrap_or_default(),
            is_asked: false,
            obstacle: None,
            meta,
        }
    }

    /// Colocates each group member with the previous one, for all groups from part index `first` on.
    fn tie_members(&mut self, first: usize) {
        for group in
            (first..self.parts.len()).map(PartIndex).filter(|part| self[*part].keeps_together()).collect::<Vec<_>>()
        {
            let members = self[group].children.clone();
            for pair in members.windows(2) {
                self.tie((pair[1], None), (pair[0], None), Score::ALWAYS, true);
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
        if self[parent].kind == Kind::Clone { Some(part) } else { self.instance(parent) }
    }

    /// The part to ban when `part` fails: the whole clone if that is anonymous, otherwise `part` itself.
    pub(super) fn culprit(&self, part: PartIndex) -> PartIndex {
        if self.instance(part).is_some() && self[part].numbered.is_none() { self.root(part) } else { part }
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
        root.kind == Kind::Clone && root.meta.is_promotable.unwrap_or(false)
    }
}
