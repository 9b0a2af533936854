//! Expands ordering constraints into links: pairs of actions with the strength of their ordering.
//!
//! Within a sequential set, each action follows the previous one. All actions of a set follow all actions of the
//! previous set.

use super::Scheduler;
use super::action_graph::EdgeFlags;
use super::part::{PartIndex, PartKind};
use crate::configuration::{OrderConstraint, OrderKind, OrderSet, OrderedAction, OrderedSet};
use crate::status::plan::Task;

/// An ordering between two actions: task `first_task` of `first` precedes task `then_task` of `then`.
#[derive(Clone, Debug)]
pub(super) struct OrderingLink {
    /// The parts that act first. There are several only if `required_count` is set.
    pub(super) first: Vec<PartIndex>,
    pub(super) first_task: Task,
    pub(super) then: PartIndex,
    pub(super) then_task: Task,
    pub(super) flags: EdgeFlags,
    /// If set, `then` needs only this many of the parts or clone instances in `first`.
    pub(super) required_count: Option<usize>,
}

/// The direction of an ordering constraint that a link represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkDirection {
    /// The written direction of an asymmetric constraint.
    Asymmetric,
    /// The written direction of a symmetric constraint.
    Forward,
    /// The implied reverse direction: opposite actions in the opposite order.
    Reverse,
}

impl Scheduler<'_> {
    /// The links of all ordering constraints in the configuration.
    pub(super) fn ordering_links(&self) -> Vec<OrderingLink> {
        let mut links = Vec::new();
        for order in &self.configuration.orders {
            self.link_order(order, &mut links);
        }
        for set in &self.configuration.order_sets {
            self.link_sets(set, &mut links);
        }
        links
    }

    fn link_order(&self, order: &OrderConstraint, links: &mut Vec<OrderingLink>) {
        let (Some(first), Some(then)) = (self.find_part(&order.first), self.find_part(&order.then)) else { return };
        let kind = if order.is_mandatory { OrderKind::Mandatory } else { OrderKind::Optional };
        let one = (first, order.first_action);
        let other = (then, order.then_action);
        // `clone-min` does not apply to ordered sets.
        let required_count = self[first]
            .meta
            .clone_min
            .filter(|required_count| *required_count > 0 && self[first].kind == PartKind::Clone);
        if required_count.is_none() {
            return self.add_link(one, other, kind, order.is_symmetric, links);
        }
        links.push(OrderingLink {
            first: vec![first],
            first_task: task(one.1),
            then,
            then_task: task(other.1),
            flags: EdgeFlags::REQUIRES_FIRST,
            required_count,
        });
        links.extend(order.is_symmetric.then(|| reverse_link(one, other, kind)));
    }

    /// Adds the link for one ordering, and its reverse if it is symmetric.
    fn add_link(
        &self,
        (first, first_task): (PartIndex, OrderedAction),
        (then, then_task): (PartIndex, OrderedAction),
        kind: OrderKind,
        is_symmetric: bool,
        links: &mut Vec<OrderingLink>,
    ) {
        let flags =
            edge_flags(kind, first_task, if is_symmetric { LinkDirection::Forward } else { LinkDirection::Asymmetric });
        links.push(OrderingLink {
            first: vec![first],
            first_task: task(first_task),
            then,
            then_task: task(then_task),
            flags,
            required_count: None,
        });
        if is_symmetric {
            links.push(reverse_link((first, first_task), (then, then_task), kind));
        }
    }

    fn link_sets(&self, order: &OrderSet, links: &mut Vec<OrderingLink>) {
        let is_symmetric = order.is_symmetric && order.kind != OrderKind::Serialize;
        for set in &order.sets {
            let parts = self.parts_of(set);
            for (place, then) in parts.iter().enumerate().skip(1) {
                let before: &[PartIndex] = match order.kind {
                    OrderKind::Serialize => &parts[..place],
                    _ if set.set.is_sequential => &parts[place - 1..place],
                    _ => &[],
                };
                for first in before {
                    self.add_link((*first, set.action), (*then, set.action), order.kind, is_symmetric, links);
                }
            }
        }
        for pair in order.sets.windows(2) {
            let firsts = self.parts_of(&pair[0]);
            let thens = self.parts_of(&pair[1]);
            let first_task = pair[0].action;
            let then_task = pair[1].action;
            let any_is_enough =
                !pair[0].needs_all && matches!(first_task, OrderedAction::Start | OrderedAction::Promote);
            for (place, then) in thens.into_iter().enumerate() {
                if any_is_enough && !firsts.is_empty() {
                    let first = firsts.clone();
                    let first_task = task(first_task);
                    let then_task = task(then_task);
                    links.push(OrderingLink {
                        first,
                        first_task,
                        then,
                        then_task,
                        flags: EdgeFlags::REQUIRES_FIRST,
                        required_count: Some(1),
                    });
                }
                for first in &firsts {
                    if !any_is_enough {
                        // Between sequential sets, only the link from the last member to the first keeps the
                        // constraint's kind.
                        let is_inside = (pair[0].set.is_sequential && firsts.last() != Some(first))
                            || (pair[1].set.is_sequential && place > 0);
                        let kind = if is_inside { OrderKind::Optional } else { order.kind };
                        self.add_link((*first, first_task), (then, then_task), kind, is_symmetric, links);
                    } else if is_symmetric {
                        // One clone instance is enough for the start, but all instances stop after `then`. Of several
                        // services, each may stop on its own.
                        let kind = if firsts.len() == 1 { order.kind } else { OrderKind::Optional };
                        links.push(reverse_link((*first, first_task), (then, then_task), kind));
                    }
                }
            }
        }
    }

    fn parts_of(&self, set: &OrderedSet) -> Vec<PartIndex> {
        set.set.services.iter().filter_map(|name| self.find_part(name)).collect()
    }
}

/// The reverse link of a symmetric ordering: opposite actions in the opposite order.
fn reverse_link(
    (first, first_task): (PartIndex, OrderedAction),
    (then, then_task): (PartIndex, OrderedAction),
    kind: OrderKind,
) -> OrderingLink {
    let (first_task, then_task) = (then_task.opposite(), first_task.opposite());
    let flags = edge_flags(kind, first_task, LinkDirection::Reverse);
    OrderingLink {
        first: vec![then],
        first_task: task(first_task),
        then: first,
        then_task: task(then_task),
        flags,
        required_count: None,
    }
}

fn edge_flags(kind: OrderKind, first_task: OrderedAction, direction: LinkDirection) -> EdgeFlags {
    match (kind, direction) {
        (OrderKind::Optional, _) => EdgeFlags::OPTIONAL,
        (OrderKind::Serialize, _) => EdgeFlags::ORDER_ONLY,
        (OrderKind::Mandatory, LinkDirection::Asymmetric) => EdgeFlags::BLOCKS_IF_PENDING,
        (OrderKind::Mandatory, LinkDirection::Forward) => match first_task {
            OrderedAction::Start | OrderedAction::Promote => EdgeFlags::MANDATORY,
            OrderedAction::Stop | OrderedAction::Demote => EdgeFlags::IMPLIES_THEN,
        },
        (OrderKind::Mandatory, LinkDirection::Reverse) => EdgeFlags::DEPENDENT_STOP,
    }
}

const fn task(action: OrderedAction) -> Task {
    match action {
        OrderedAction::Start => Task::Start,
        OrderedAction::Stop => Task::Stop,
        OrderedAction::Promote => Task::Promote,
        OrderedAction::Demote => Task::Demote,
    }
}
