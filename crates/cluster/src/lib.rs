//! The cluster manager's decisions, built around the scheduler: a pure function from configuration and status to a
//! plan.
//!
//! `schedule` places every service, and returns the actions that lead there with their order. It runs again on every
//! change and keeps no state between runs. Its rules are Pacemaker's, including the tie-breaks between equal nodes, so
//! that Pacemaker's scheduler can check its plans.
//!
//! This crate does no I/O: it runs no agents, sends no messages, and learns only plain facts about replicated data.

pub mod address;
pub mod advice;
pub mod agent;
pub mod alert;
pub mod catalog;
pub mod cib;
pub mod commands;
pub mod configuration;
pub mod controller;
pub mod date;
mod dependencies;
pub mod differences;
pub mod digest;
pub mod domain;
pub mod effective;
pub mod execution;
pub mod fencing;
pub mod grants;
pub mod history;
pub mod limits;
pub mod log_command;
mod misconfiguration;
pub mod plan;
pub mod policy;
pub mod quorum;
mod relations;
pub mod report;
pub mod rule;
#[cfg(test)]
mod sample;
mod scheduler;
pub mod score;
pub mod self_stop;
mod start_retry;
pub mod state;
pub mod status;
pub mod storage;
pub mod template;
pub mod volume_definitions;
mod volume_users;
pub mod voting;

use configuration::{Configuration, NoQuorum};
use plan::Plan;
use status::{Status, Timestamp};

// The names that release 0.1.0 used.
#[doc(hidden)]
pub use self::{
    commands as words, report::forecast, report::health, report::isolation, report::overview,
    report::status_text as picture, report::timeline, self_stop as doubt,
};

/// Runs the scheduler: places every service, and returns the actions that lead from `status` to that placement.
#[must_use]
pub fn schedule(configuration: &Configuration, status: &Status, now: Timestamp) -> Plan {
    if configuration.options.is_locked && status.has_quorum {
        // A lock behaves like `no-quorum-policy=freeze` without quorum: running services stay, and nothing starts.
        let mut frozen = configuration.clone();
        frozen.options.no_quorum = NoQuorum::Freeze;
        return schedule(&frozen, &Status { has_quorum: false, ..status.clone() }, now);
    }
    let orphans = scheduler::orphans(configuration, status);
    scheduler::Scheduler::new(configuration, &orphans, status, now).run()
}

/// Explains why a service runs where it does, or is stopped; `None` if there is no such service.
#[must_use]
pub fn why(configuration: &Configuration, status: &Status, now: Timestamp, service: &str) -> Option<String> {
    why_as_written((configuration, configuration), status, now, service)
}

/// As [`why`], given the configuration both as it was written and in its effective form. The advice then names only what
/// commands can change, and no constraint that the cluster has derived.
#[must_use]
pub fn why_as_written(
    (written, configuration): (&Configuration, &Configuration),
    status: &Status,
    now: Timestamp,
    service: &str,
) -> Option<String> {
    let orphans = scheduler::orphans(configuration, status);
    let explanation = scheduler::Scheduler::new(configuration, &orphans, status, now).explain_placement(service)?;
    let plan = schedule(configuration, status, now);
    let parts = effective::primitives(configuration, service);
    let placements = plan.fates.iter().filter(|placement| parts.contains(&placement.service));
    let mut lines = Vec::new();
    for plan::Placement { service, before, after, reason } in placements {
        let next = if before == after { String::new() } else { format!(" -> {after}") };
        let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        lines.push(format!("{service}: {before}{next}{reason}"));
    }
    if lines.is_empty() {
        lines.push(format!("{service}: Stopped"));
    }
    lines.push(explanation);
    let remedy =
        parts.iter().find_map(|part| report::remedy::remedy((written, configuration), status, now, &plan, part));
    lines.extend(remedy.map(|command| format!("  next: {command}")));
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests;
