//! Orders as pairs: which action of one part comes before which action of another one, and how strictly.
//!
//! A set says less than one thinks: inside it each action comes after the one before it, if it is sequential; and all actions of a
//! set come after all of the set before it.

use super::Round;
use super::part::{Kind, PartIndex};
use super::steps::Force;
use crate::configuration::{Order, OrderKind, OrderSet, OrderedAction, OrderedSet};
use crate::plan::Task;

/// "`begin` of `first` comes before `end` of `then`".
#[derive(Clone, Debug)]
pub(super) struct Link {
    /// Several of them only if any few are enough.
    pub(super) first: Vec<PartIndex>,
    pub(super) begin: Task,
    pub(super) then: PartIndex,
    pub(super) end: Task,
    pub(super) force: Force,
    /// So many of the parts that `first` consists of are enough.
    pub(super) least: Option<usize>,
}

/// Which way an order is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    /// As it was written, and there is no other way.
    Only,
    /// As it was written.
    Forth,
    /// Opposite actions in the opposite order.
    Back,
}

impl Round<'_> {
    /// All orders of the configuration.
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
        // Sets do not ask for this.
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

    /// One order both ways, if there are two.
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
                        // Sequential sets hold on to each other by their ends.
                        let is_inside = (pair[0].set.is_sequential && firsts.last() != Some(first))
                            || (pair[1].set.is_sequential && place > 0);
                        let kind = if is_inside { OrderKind::Optional } else { order.kind };
                        self.link((*first, begin), (then, end), kind, is_symmetric, links);
                    } else if is_symmetric {
                        // Of a clone one instance is enough to start, but all of them stop after what came then. Of several
                        // services each may go alone.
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

/// The opposite actions in the opposite order.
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
