//! Groups warnings, so that one fault is shown once, with its consequences.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::report::name_list;
use shimai_model::finding::{Code, Finding, FindingId, Relation, Severity};

/// The number of consequences that the text of a cause lists.
const CONSEQUENCES_MAX: usize = 5;

/// A problem that the operator has to solve, with the warnings that will end with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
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

    fn add_consequence(&mut self, Finding { subject, fact, .. }: &Finding) {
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

/// Groups warnings by their cause, and merges equal ones. Every warning appears, as a cause or as a consequence.
#[must_use]
pub fn causes(warnings: &[Finding]) -> Vec<Cause> {
    let mut found: Vec<Cause> = Vec::new();
    for (cause, consequences) in groups(warnings) {
        let Finding { subject, fact, rule, advice, relation, .. } = cause.clone();
        // Nodes stay apart, each with its consequences.
        let equal = found.iter().position(|it| it.fact == fact && it.rule == rule && relation != Relation::NodeFault);
        let position = equal.unwrap_or_else(|| {
            found.push(Cause { fact, rule, command: advice.to_string(), ..Cause::default() });
            found.len() - 1
        });
        if !found[position].subjects.contains(&subject) {
            found[position].subjects.push(subject);
        }
        consequences.into_iter().for_each(|it| found[position].add_consequence(it));
    }
    found
}

/// Puts each cause directly before its consequences, and records in those what they follow from.
#[must_use]
pub fn causes_first(findings: &[Finding]) -> Vec<Finding> {
    let mut ordered = Vec::with_capacity(findings.len());
    for (cause, consequences) in groups(findings) {
        let id = FindingId { code: cause.code, subject: cause.subject.clone() };
        ordered.push(Finding { follows: None, ..cause.clone() });
        for consequence in consequences {
            // The cluster repeats the start of a copy by itself, so only the pool needs a remedy.
            let is_retried = cause.code == Code::PoolUnusable && !consequence.pools.is_empty();
            let advice = if is_retried { &cause.advice } else { &consequence.advice };
            ordered.push(Finding { follows: Some(id.clone()), advice: advice.clone(), ..consequence.clone() });
        }
    }
    ordered
}

/// Returns each cause with its consequences, of which the errors are first.
fn groups(findings: &[Finding]) -> Vec<(&Finding, Vec<&Finding>)> {
    let mut sorted: Vec<&Finding> = findings.iter().collect();
    sorted.sort_by_key(|finding| match finding.relation {
        _ if finding.severity == Severity::Notice => 5,
        Relation::ClusterFault | Relation::NodeFault => 0,
        _ if finding.code == Code::PoolUnusable => 1,
        // A failed action often explains a missing link or copy, but those keep their own remedies.
        _ if matches!(finding.code, Code::ServiceBlocked | Code::ServiceFailed) => 2,
        Relation::VolumeFault | Relation::Independent => 3,
        Relation::Follows(_) => 4,
    });
    let mut found: Vec<(&Finding, Vec<&Finding>)> = Vec::new();
    // The positions in `found` of the causes that explain each node, each volume and the cluster.
    let mut nodes = BTreeMap::<&String, usize>::new();
    let mut volumes = BTreeMap::<&String, usize>::new();
    let mut cluster = None;
    // Likewise for each unusable pool, with its node.
    let mut pools = BTreeMap::<(&String, &String), usize>::new();
    for finding in sorted {
        let mut cause = finding.nodes.iter().find_map(|node| nodes.get(node).copied());
        let of_pools = finding.pools.iter().map(|(pool, node)| pools.get(&(pool, node)).copied());
        cause = cause.or(of_pools.min().flatten());
        if let Relation::Follows(volume) = &finding.relation {
            cause = cause.or(volumes.get(volume).copied()).or(cluster);
        }
        let position = cause.unwrap_or(found.len());
        match found.get_mut(position) {
            Some((_, consequences)) => consequences.push(finding),
            None => found.push((finding, Vec::new())),
        }
        if finding.code == Code::PoolUnusable {
            pools.extend(finding.nodes.iter().map(|node| ((&finding.subject, node), position)));
        }
        match &finding.relation {
            Relation::NodeFault => _ = nodes.entry(&finding.subject).or_insert(position),
            Relation::VolumeFault if cause.is_none() => _ = volumes.insert(&finding.subject, position),
            Relation::VolumeFault => _ = volumes.entry(&finding.subject).or_insert(position),
            Relation::ClusterFault => cluster = cluster.or(Some(position)),
            Relation::Follows(volume) if cause.is_some() => _ = volumes.entry(volume).or_insert(position),
            Relation::Follows(_) | Relation::Independent => {}
        }
    }
    found.iter_mut().for_each(|(_, consequences)| consequences.sort_by_key(|it| it.severity != Severity::Error));
    found
}
