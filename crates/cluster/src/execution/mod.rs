//! Carrying out a plan: one machine on the leader, and one on every node.
//!
//! ```text
//! leader   Inquiry ─ nothing is under way any more ─▶ schedule ─▶ Round ─▶ Demand ─────┐        Round ends ─▶ schedule …
//!                                                                   ▲                  ▼
//! log                                                          Report ◀── Report ── Executor ─▶ Call, one for each service at a time
//! ```
//!
//! Results reach the leader through the log and no other way, so it never knows more than its successor will. A demand may be sent
//! twice, and a result reported twice: the ticket of a demand and the number of a call tell the second one apart.
//!
//! Not here: what should be done (`schedule`), running agents and carrying messages (`manager`).

mod errand;
pub mod inquiry;
pub mod node;
pub mod round;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::agent::Call;
use super::configuration::{Configuration, Meta, Service, ServiceKind};
use super::state::LeaderId;
use super::status::{Status, Told};

pub use inquiry::Inquiry;
pub use node::Executor;
pub use round::Round;

/// Tells a demand from all others: those of later leaders and rounds are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// Who wants it.
    pub leader: LeaderId,
    /// In which of its rounds.
    pub round: u64,
    /// As which step of that round.
    pub step: usize,
}

/// What a leader wants of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// Which demand it is.
    pub ticket: Ticket,
    /// The configuration that it was made from.
    pub revision: u64,
    /// What is wanted.
    pub wish: Wish,
}

/// What can be wanted of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
    /// Call an agent: once, or from now on at an interval.
    Call {
        /// How.
        call: Call,
        /// What its result is kept with.
        terms: Terms,
        /// How long to wait before the first time.
        delay: Duration,
    },
    /// Call it no more at that interval.
    Cancel(Key),
}

/// What the scheduler wants to read beside a result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// What the agent should answer.
    pub expected: u8,
    /// What it was told, so that a change can be noticed.
    pub told: Option<Told>,
    /// Of a service that moves while it runs, the other node.
    pub peer: Option<String>,
    /// How often the node had joined when this was planned; a result from before its last time says nothing.
    #[serde(default)]
    pub joins: Option<u64>,
}

impl Terms {
    /// An answer is expected, and nothing else is to be known.
    #[must_use]
    pub const fn of(expected: u8) -> Self {
        Self { expected, told: None, peer: None, joins: None }
    }
}

/// An operation of a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Key {
    /// Which service.
    pub service: String,
    /// `start`, `stop`, `monitor` and so on.
    pub operation: String,
    /// Zero for what is done once.
    pub interval: Duration,
}

/// Whether a service may be touched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Care {
    /// Yes.
    #[default]
    Full,
    /// It is looked at, and neither started nor stopped.
    Watched,
    /// It is left alone.
    None,
}

/// How far each primitive may be touched on a node, for its [`Executor`]. What is missing may be.
#[must_use]
pub fn cares(configuration: &Configuration, status: &Status, node: &str) -> BTreeMap<String, Care> {
    let is_true = |value: &String| matches!(value.to_ascii_lowercase().as_str(), "true" | "on" | "yes" | "y" | "1");
    let for_now = status.nodes.get(node).and_then(|node| node.attributes.get("maintenance"));
    let known = configuration.nodes.iter().find(|known| known.name == node);
    let for_good = known.and_then(|node| node.attributes.get("maintenance"));
    let is_node_maintained = for_now.or(for_good).is_some_and(is_true);
    let is_left_alone = configuration.options.is_maintained || is_node_maintained;
    let mut cares = BTreeMap::new();
    for primitive in primitives(configuration) {
        let meta = primitive.meta(configuration);
        let care = match (is_left_alone || meta.is_maintained == Some(true), meta.is_managed) {
            (true, _) => Care::None,
            (false, Some(false)) => Care::Watched,
            (false, _) => continue,
        };
        cares.insert(primitive.service.id.clone(), care);
    }
    cares
}

/// A primitive, and what it is in, the outermost first.
#[derive(Clone, Debug)]
struct Found<'a> {
    service: &'a Service,
    outer: Vec<&'a Service>,
}

impl<'a> Found<'a> {
    /// How it is to be treated, from all that says something about it.
    fn meta(&self, configuration: &Configuration) -> Meta {
        let outer = self.outer.iter().fold(configuration.defaults.clone(), |meta, outer| outer.meta.or(&meta));
        configuration.meta_of(self.service).or(&outer)
    }

    /// The clone that it is in.
    fn clone_of(&self) -> Option<&'a Service> {
        self.outer.iter().find(|outer| matches!(outer.kind, ServiceKind::Clone(_))).copied()
    }
}

/// All primitives, however deep.
fn primitives(configuration: &Configuration) -> Vec<Found<'_>> {
    let mut found = Vec::new();
    configuration.services.iter().for_each(|service| collect(service, &[], &mut found));
    found
}

fn collect<'a>(service: &'a Service, outer: &[&'a Service], found: &mut Vec<Found<'a>>) {
    let within = || [outer, &[service]].concat();
    match &service.kind {
        ServiceKind::Primitive(_) => found.push(Found { service, outer: outer.to_vec() }),
        ServiceKind::Group(members) => members.iter().for_each(|member| collect(member, &within(), found)),
        ServiceKind::Clone(inner) => collect(inner, &within(), found),
    }
}

#[cfg(test)]
mod tests;
