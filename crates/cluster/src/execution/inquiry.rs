//! What a new leader asks before its first plan: is anything under way that the one before it has begun?
//!
//! Every node is asked until it has nothing in flight, so that no operation is begun a second time while the first one runs, and
//! no plan is made before its result is known. A node that is lost does nothing that a plan would have to wait for.
//!
//! An answer counts once this leader has applied what the node had applied when it answered: results that are in the log are not
//! in flight any more.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Key;
use shimai_model::time::Instant;

/// How long to wait before a node is asked again. What it waits for ends at any time, and a question is cheap.
const PATIENCE: Duration = Duration::from_secs(1);

/// Something that a node has been told to do, and whose result the log does not have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InFlight {
    /// What.
    pub key: Key,
    /// For how long.
    pub age: Duration,
}

/// What is known about a node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Asked {
    /// When it is asked again.
    due: Instant,
    /// What it does; `None` before its first answer.
    in_flight: Option<Vec<InFlight>>,
}

/// The questions of a new leader.
#[derive(Clone, Debug, Default)]
pub struct Inquiry {
    /// By name; who has nothing in flight is left out.
    open: BTreeMap<String, Asked>,
}

impl Inquiry {
    /// Asks all nodes that take part.
    pub fn new(now: Instant, nodes: impl IntoIterator<Item = String>) -> Self {
        Self { open: nodes.into_iter().map(|node| (node, Asked { due: now, in_flight: None })).collect() }
    }

    /// Whether nothing is under way any more.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.open.is_empty()
    }

    /// Whom to ask now.
    pub fn ask(&mut self, now: Instant) -> Vec<String> {
        let due = self.open.iter_mut().filter(|(_, asked)| asked.due <= now);
        due.map(|(node, asked)| {
            asked.due = now + PATIENCE;
            node.clone()
        })
        .collect()
    }

    /// When to ask again.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.open.values().map(|asked| asked.due).min()
    }

    /// A node has answered.
    pub fn on_answer(&mut self, node: &str, in_flight: Vec<InFlight>) {
        if in_flight.is_empty() {
            self.open.remove(node);
        } else if let Some(asked) = self.open.get_mut(node) {
            asked.in_flight = Some(in_flight);
        }
    }

    /// A node does not take part any more.
    pub fn on_lost(&mut self, node: &str) {
        self.open.remove(node);
    }

    /// Who is waited for, and what it does, as far as it has answered.
    pub fn status(&self) -> impl Iterator<Item = (&str, &[InFlight])> {
        self.open.iter().map(|(node, asked)| (node.as_str(), asked.in_flight.as_deref().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_waits_for_what_is_under_way() {
        let now = Instant::from_nanos(0);
        let mut inquiry = Inquiry::new(now, ["a".into(), "b".into(), "c".into()]);
        assert_eq!(inquiry.ask(now), ["a", "b", "c"]);
        assert_eq!(inquiry.ask(now), [""; 0]);
        let key = Key { service: "web".into(), operation: "start".into(), interval: Duration::ZERO };
        let start = InFlight { key, age: Duration::from_secs(3) };
        inquiry.on_answer("a", vec![]);
        inquiry.on_answer("b", vec![start.clone()]);
        assert_eq!(inquiry.status().collect::<Vec<_>>(), [("b", &[start][..]), ("c", &[])]);
        let later = inquiry.next_deadline().unwrap();
        assert_eq!(inquiry.ask(later), ["b", "c"]);
        inquiry.on_lost("c");
        assert!(!inquiry.is_over());
        inquiry.on_answer("b", vec![]);
        assert!(inquiry.is_over() && inquiry.next_deadline().is_none());
    }
}
