//! A part: a primitive, a group, a clone, or an instance of what is cloned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::machine::NodeIndex;
use crate::configuration::{Discovery, Meta, Operation, Role, Service, ServiceKind};
use crate::plan::Reason;
use crate::score::Score;

/// A part of this round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartIndex(pub(super) usize);

/// How much a part likes each node; a node that is missing is out of the question.
pub(super) type Scores = BTreeMap<NodeIndex, Score>;

/// What a part is. In the order in which colocations look at them, the last first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Primitive,
    Group,
    Clone,
}

/// Where a part is to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Assignment {
    /// Nobody has asked yet.
    Open,
    /// It is being thought about; who asks now depends on itself.
    Underway,
    /// There, or nowhere.
    Done(Option<NodeIndex>),
}

/// What follows from parameters that have changed since a service was told them, the gravest last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    /// The agent takes them while the service runs.
    Reload,
    /// It has to be stopped and started.
    Restart,
}

/// Everything about a part.
#[derive(Clone, Debug)]
pub(super) struct Part<'a> {
    pub(super) source: &'a Service,
    /// In a clone whose instances differ: its name with the number of its instance.
    pub(super) numbered: Option<String>,
    pub(super) kind: Kind,
    pub(super) parent: Option<PartIndex>,
    pub(super) children: Vec<PartIndex>,
    /// Everything that it says or inherits.
    pub(super) meta: Meta,
    pub(super) priority: Score,
    /// An instance too many, or no part of the configuration any more: it is stopped where it runs.
    pub(super) is_surplus: bool,

    pub(super) role: Role,
    pub(super) running_on: Vec<NodeIndex>,
    /// Whether it is looked for on some nodes alone, and runs on these alone.
    pub(super) is_exclusive: bool,
    /// Whether it is looked for there; where nothing is said, it is.
    pub(super) discovery: BTreeMap<NodeIndex, Discovery>,
    /// Where its state is known.
    pub(super) known_on: BTreeSet<NodeIndex>,
    /// Monitors that run there.
    pub(super) watched: BTreeSet<(NodeIndex, Duration)>,
    pub(super) is_managed: bool,
    /// Not managed, and not watched either.
    pub(super) is_maintained: bool,
    /// It has failed and must be stopped before it is started again.
    pub(super) is_failed: bool,
    /// It has failed, and nobody minds.
    pub(super) is_forgiven: bool,
    /// For its failure it is enough to demote it.
    pub(super) is_demoted_for_failure: bool,
    /// It cannot move while it runs.
    pub(super) cannot_migrate: bool,
    /// It was sent there while it runs, and has not arrived.
    pub(super) half_way: Option<NodeIndex>,
    /// Where it has to be stopped although it runs elsewhere already.
    pub(super) dangling: BTreeSet<NodeIndex>,
    /// It was told something else than the configuration says now.
    pub(super) change: Option<Change>,
    /// It has failed in a way that nobody but an operator may clear up.
    pub(super) is_blocked: bool,

    pub(super) scores: Scores,
    pub(super) assignment: Assignment,
    /// What it is to become; `None` is whatever its assignment allows.
    pub(super) next_role: Option<Role>,
    /// How much an instance wants to be the promoted one.
    pub(super) promotion: Score,
    /// Its wishes are being asked for; who asks again has come round in a circle.
    pub(super) is_asked: bool,
    /// Why it does not run.
    pub(super) obstacle: Option<Reason>,
}

impl Part<'_> {
    pub(super) const fn is_primitive(&self) -> bool {
        matches!(self.kind, Kind::Primitive)
    }

    /// The name in histories and in plans; instances that are all the same share it.
    pub(super) fn name(&self) -> &str {
        self.numbered.as_ref().unwrap_or(&self.source.id)
    }

    /// Whether it is a group whose members run on one node.
    pub(super) fn keeps_together(&self) -> bool {
        self.kind == Kind::Group && self.meta.is_together.unwrap_or(true)
    }

    /// Whether it is a clone whose instances differ.
    pub(super) fn is_unique(&self) -> bool {
        self.kind == Kind::Clone && self.meta.is_unique.unwrap_or(false)
    }

    /// How many instances of a clone a node may have. Nobody could tell two apart that are the same.
    pub(super) fn crowd_max(&self) -> usize {
        let said = self.meta.clone_node_max.unwrap_or(1);
        if self.is_unique() { said } else { said.min(1) }
    }

    /// Whether it has left the configuration.
    pub(super) fn is_leftover(&self) -> bool {
        self.is_surplus && self.parent.is_none()
    }

    /// Whether it is what fences nodes.
    pub(super) fn is_device(&self) -> bool {
        matches!(&self.source.kind, ServiceKind::Primitive(primitive) if primitive.is_device())
    }

    /// Where it runs. One that is stopped may still be known to have been on its way somewhere.
    pub(super) fn places(&self) -> Vec<NodeIndex> {
        if self.role == Role::Stopped { Vec::new() } else { self.running_on.clone() }
    }

    /// The node it was given.
    pub(super) const fn node(&self) -> Option<NodeIndex> {
        match self.assignment {
            Assignment::Done(node) => node,
            Assignment::Open | Assignment::Underway => None,
        }
    }

    pub(super) const fn is_done(&self) -> bool {
        matches!(self.assignment, Assignment::Done(_))
    }

    /// What is said about its operations; nothing for what has members.
    pub(super) fn operations(&self) -> &[Operation] {
        match &self.source.kind {
            ServiceKind::Primitive(primitive) => &primitive.operations,
            _ => &[],
        }
    }
}
