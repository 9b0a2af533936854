//! Expands ordering constraints into links: pairs of actions with the strength of their ordering.
//!
//! Within a sequential set, each action follows the previous one. All actions of a set follow all actions of the
//! previous set.

use super::Round;
use super::part::{Kind, PartIndex};
use super::steps::Force;
use crate::configuration::{Order, OrderKind, OrderSet, OrderedAction, OrderedSet};
use crate::plan::Task;

/// An ordering between two actions: task `begin` of `first` precedes task `end` of `then`.
#[derive(Clone, Debug)]
pub(super) struct Link {
    /// The parts that act first. There are several only if `least` is set.
    pub(super) first: Vec<PartIndex>,
    pub(super) begin: Task,
    pub(super) then: PartIndex,
    pub(super) end: Task,
    pub(super) force: Force,
    /// If set, `then` needs only this many of the parts or clone instances in `first`.
    pub(super) least: Option<usize>,
}

/// The direction of an ordering constraint that a link represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    /// The written direction of an asymmetric constraint.
    Only,
    /// The written direction of a symmetric constraint.
    Forth,
    /// The implied reverse direction: opposite actions in the opposite order.
    Back,
}

impl Round<'_> {
    /// The links of all ordering constraints in the configuration.
    pub(super) fn links(&self) -> Vec<Link> {
        let mut links = Vec::new();
        for order in &self.configuration.orders {
            self.link_order(order, &mut links);
        }
        for set in &self.configuration.order_sets {
            self.link_sets(set, &mut links);
        }
        links
    }

    fn link_order(&self, order: &Order, links: &mut Vec<Link>) {
        let (Some(first), Some(then)) = (self.named(&order.first), self.named(&order.then)) else { return };
        let kind = if order.is_mandatory { OrderKind::Mandatory } else { OrderKind::Optional };
        let (one, other) = ((first, order.first_action), (then, order.then_action));
        // `clone-min` does not apply to ordered sets.
        let least = self[first].meta.clone_min.filter(|least| *least > 0 && self[first].kind == Kind::Clone);
        if least.is_none() {
            return self.link(one, other, kind, order.is_symmetric, links);
        }
        links.push(Link {
            first: vec![first],
            begin: task(one.1),
            then,
            end: task(other.1),
            force: Force::WAITS,
            least,
        });
        links.extend(order.is_symmetric.then(|| back(one, other, kind)));
    }

    /// Adds the link for one ordering, and its reverse if it is symmetric.
    fn link(
        &self,
        (first, begin): (PartIndex, OrderedAction),
        (then, end): (PartIndex, OrderedAction),
        kind: OrderKind,
        is_symmetric: bool,
        links: &mut Vec<Link>,
    ) {
        let force = force(kind, begin, if is_symmetric { Direction::Forth } else { Direction::Only });
        links.push(Link { first: vec![first], begin: task(begin), then, end: task(end), force, least: None });
        if is_symmetric {
            links.push(back((first, begin), (then, end), kind));
        }
    }

    fn link_sets(&self, order: &OrderSet, links: &mut Vec<Link>) {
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
                    self.link((*first, set.action), (*then, set.action), order.kind, is_symmetric, links);
                }
            }
        }
        for pair in order.sets.windows(2) {
            let (firsts, thens) = (self.parts_of(&pair[0]), self.parts_of(&pair[1]));
            let (begin, end) = (pair[0].action, pair[1].action);
            let any_is_enough = !pair[0].needs_all && matches!(begin, OrderedAction::Start | OrderedAction::Promote);
            for (place, then) in thens.into_iter().enumerate() {
                if any_is_enough && !firsts.is_empty() {
                    let (first, begin, end) = (firsts.clone(), task(begin), task(end));
                    links.push(Link { first, begin, then, end, force: Force::WAITS, least: Some(1) });
                }
                for first in &firsts {
                    if !any_is_enough {
                        // Between sequential sets, only the link from the last member to the first keeps the
                        // constraint's kind.
                        let is_inside = (pair[0].set.is_sequential && firsts.last() != Some(first))
                            || (pair[1].set.is_sequential && place > 0);
                        let kind = if is_inside { OrderKind::Optional } else { order.kind };
                        self.link((*first, begin), (then, end), kind, is_symmetric, links);
                    } else if is_symmetric {
                        // One clone instance is enough for the start, but all instances stop after `then`. Of several
                        // services, each may stop on its own.
                        let kind = if firsts.len() == 1 { order.kind } else { OrderKind::Optional };
                        links.push(back((*first, begin), (then, end), kind));
                    }
                }
            }
        }
    }

    fn parts_of(&self, set: &OrderedSet) -> Vec<PartIndex> {
        set.set.services.iter().filter_map(|name| self.named(name)).collect()
    }
}

/// The reverse link of a symmetric ordering: opposite actions in the opposite order.
fn back((first, begin): (PartIndex, OrderedAction), (then, end): (PartIndex, OrderedAction), kind: OrderKind) -> Link {
    let (begin, end) = (end.opposite(), begin.opposite());
    let force = force(kind, begin, Direction::Back);
    Link { first: vec![then], begin: task(begin), then: first, end: task(end), force, least: None }
}

fn force(kind: OrderKind, begin: OrderedAction, direction: Direction) -> Force {
    match (kind, direction) {
        (OrderKind::Optional, _) => Force::OPTIONAL,
        (OrderKind::Serialize, _) => Force::LOOSE,
        (OrderKind::Mandatory, Direction::Only) => Force::HOLDS_UP,
        (OrderKind::Mandatory, Direction::Forth) => match begin {
            OrderedAction::Start | OrderedAction::Promote => Force::NEEDS,
            OrderedAction::Stop | OrderedAction::Demote => Force::DRAGS,
        },
        (OrderKind::Mandatory, Direction::Back) => Force::GROUNDS,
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
