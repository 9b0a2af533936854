//! Groups warnings, so that one fault is shown once, with its consequences.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::HealthWarning;
use crate::report::name_list;

/// The number of consequences that the text of a cause lists.
const CONSEQUENCES_MAX: usize = 5;

/// How a warning relates to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Relation {
    #[default]
    Independent,
    /// The subject is a node, and this explains the warnings on that node.
    NodeFault,
    /// The subject is a volume, and this explains the warnings that follow it.
    VolumeFault,
    /// This explains the warnings that follow a volume without a fault of its own.
    ClusterFault,
    /// A consequence of any fault of the named volume.
    Follows(String),
}

/// A problem that the operator has to solve, with the warnings that will end with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Cause {
    /// The resources, services or members that have the problem.
    pub subjects: Vec<String>,
    /// A description of the problem.
    pub fact: String,
    /// Why it matters.
    pub rule: String,
    /// The next command for the first subject; empty if the operator only has to wait.
    pub command: String,
    /// What follows from the problem.
    pub consequences: Vec<Consequence>,
}

/// One effect of a [`Cause`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Consequence {
    /// The affected resources or services, or the cluster.
    pub subjects: Vec<String>,
    /// A description of the effect.
    pub fact: String,
}

impl Cause {
    /// The text: one line for the problem, then its first consequences and the next command.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("{}: {}", name_list(&self.subjects), self.fact)];
        let listed = self.consequences.iter().take(CONSEQUENCES_MAX);
        lines.extend(listed.map(|it| format!("- {}: {}", name_list(&it.subjects), it.fact)));
        if let left @ 1.. = self.consequences.len().saturating_sub(CONSEQUENCES_MAX) {
            lines.push(format!("- and {left} more"));
        }
        if !self.command.is_empty() {
            lines.push(format!("next: {}", self.command));
        }
        lines.iter().map(|line| line.replace(char::is_control, " ")).collect()
    }

    fn add_consequence(&mut self, HealthWarning { subject, fact, .. }: &HealthWarning) {
        if self.fact == *fact && self.subjects.contains(subject) {
            return;
        }
        match self.consequences.iter_mut().find(|it| it.fact == *fact) {
            Some(known) if known.subjects.contains(subject) => {}
            Some(known) => known.subjects.push(subject.clone()),
            None => self.consequences.push(Consequence { subjects: vec![subject.clone()], fact: fact.clone() }),
        }
    }
}

/// Groups warnings by their cause. Every warning appears, as a cause or as a consequence.
#[must_use]
pub fn causes(warnings: &[HealthWarning]) -> Vec<Cause> {
    let mut sorted: Vec<&HealthWarning> = warnings.iter().collect();
    sorted.sort_by_key(|warning| match warning.relation {
        Relation::ClusterFault | Relation::NodeFault => 0,
        Relation::VolumeFault | Relation::Independent => 1,
        Relation::Follows(_) => 2,
    });
    let mut found: Vec<Cause> = Vec::new();
    // The positions in `found` of the causes that explain each node, each volume and the cluster.
    let (mut nodes, mut volumes) = (BTreeMap::<&String, usize>::new(), BTreeMap::<&String, usize>::new());
    let mut cluster = None;
    for warning in sorted {
        let mut cause = warning.node.as_ref().and_then(|node| nodes.get(node).copied());
        if let Relation::Follows(volume) = &warning.relation {
            cause = cause.or(volumes.get(volume).copied()).or(cluster);
        }
        let position = match cause {
            Some(position) => {
                found[position].add_consequence(warning);
                position
            }
            None => add_cause(&mut found, warning),
        };
        match &warning.relation {
            Relation::NodeFault => _ = nodes.entry(&warning.subject).or_insert(position),
            Relation::VolumeFault => _ = volumes.insert(&warning.subject, position),
            Relation::ClusterFault => cluster = cluster.or(Some(position)),
            Relation::Follows(volume) if cause.is_some() => _ = volumes.entry(volume).or_insert(position),
            Relation::Follows(_) | Relation::Independent => {}
        }
    }
    found
}

/// Adds a cause, or its subject to an equal one, and returns the position. Nodes stay apart, each with its consequences.
fn add_cause(found: &mut Vec<Cause>, warning: &HealthWarning) -> usize {
    let HealthWarning { subject, fact, rule, command, relation, .. } = warning.clone();
    let equal = found.iter().position(|it| it.fact == fact && it.rule == rule && relation != Relation::NodeFault);
    let position = equal.unwrap_or_else(|| {
        found.push(Cause { fact, rule, command, ..Cause::default() });
        found.len() - 1
    });
    if !found[position].subjects.contains(&subject) {
        found[position].subjects.push(subject);
    }
    position
}
