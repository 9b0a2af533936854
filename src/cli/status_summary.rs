//! `status` on a terminal: the health, then one row for each node, volume and service.
//!
//! A pipe, a target and every option that selects a format get the formats of `crm_mon` and DRBD, which scripts parse.

use std::io::{self, IsTerminal};
use std::time::Duration;

use clap::builder::styling::{AnsiColor, Style};
use shimai_api::view::{
    CauseView, ConsequenceView, CopyState, HealthStatus, NodeSummary, ServiceSummary, SummaryView, VolumeSummary,
};
use shimai_api::{ApiError, ErrorKind, Reply, Request};
use shimai_cluster::catalog::{format_age, format_size};
use shimai_cluster::report::health::{Cause, Consequence};
use shimai_model::text::table;

use super::arguments::{Arguments, Command};
use super::language::translated;
use super::storage::call;

/// Returns the text, or `None` if the command line or the daemon calls for the detailed status.
pub(super) fn fetch(arguments: &Arguments, timeout: Option<Duration>) -> Result<Option<String>, ApiError> {
    let Command::Status(status) = &arguments.command else { return Ok(None) };
    let has_format = status.verbose || status.statistics || status.json || status.shell || status.volumes;
    if has_format || status.target.resource.is_some() || !io::stdout().is_terminal() {
        return Ok(None);
    }
    match call(&arguments.common.socket(), &Request::Summary, timeout, &mut drop) {
        Ok(Reply::Summary(view)) if view.cluster.is_some() => {
            Ok(Some(render(&view, super::administer::has_color(&status.color, true))))
        }
        Ok(Reply::Summary(view)) if view.volumes.is_empty() && view.causes.is_empty() => {
            Ok(Some(translated("this node is in no cluster, and has no volumes\nnext: shimai cluster init NAME")))
        }
        // The daemon hangs, so a second request would only double the wait.
        Err(error) if error.kind == ErrorKind::OutcomeUnknown => Err(error),
        _ => Ok(None),
    }
}

fn render(view: &SummaryView, has_color: bool) -> String {
    let mut sections = vec![health(view, has_color)];
    if !view.nodes.is_empty() {
        let header = ["NODE", "STATE", "ROLE", "PRIMARIES", "COPIES"];
        sections.push(table(header, view.nodes.iter().map(|it| node(it, view))));
    }
    if view.volumes.iter().any(|it| it.backup_age_seconds.is_some()) {
        let header = ["VOLUME", "STATE", "SIZE", "PRIMARY", "BACKUP-AGE", "COPIES"];
        sections.push(table(header, view.volumes.iter().map(volume_with_backup)));
    } else if !view.volumes.is_empty() {
        sections.push(table(["VOLUME", "STATE", "SIZE", "PRIMARY", "COPIES"], view.volumes.iter().map(volume)));
    }
    if !view.services.is_empty() {
        sections.push(table(["SERVICE", "STATE", "NODES"], view.services.iter().map(service)));
    }
    sections.join("\n\n")
}

fn health(view: &SummaryView, has_color: bool) -> String {
    let (verdict, color) = match view.status {
        HealthStatus::Ok => ("OK", AnsiColor::Green),
        HealthStatus::NoQuorum => ("NO QUORUM", AnsiColor::Red),
        _ => ("DEGRADED", AnsiColor::Yellow),
    };
    let style = if has_color { color.on_default().bold() } else { Style::new() };
    let mut text = format!("{style}{}{style:#}", translated(&format!("Health: {verdict}")));
    for CauseView { subjects, fact, command, consequences, .. } in view.causes.iter().cloned() {
        let consequence = |ConsequenceView { subjects, fact, .. }| Consequence { subjects, fact };
        let consequences = consequences.into_iter().map(consequence).collect();
        let lines = Cause { subjects, fact, command, consequences, ..Cause::default() }.lines();
        text += &translated(&format!("\n  * WARNING: {}", lines.join("\n      ")));
    }
    text
}

fn node(node: &NodeSummary, SummaryView { volumes, status, .. }: &SummaryView) -> [String; 5] {
    let role = [if node.is_arbiter { "arbiter" } else { "node" }, if node.is_leader { ", leader" } else { "" }];
    let primaries = volumes.iter().filter(|it| it.primary.as_ref() == Some(&node.name)).count();
    let primaries = if *status == HealthStatus::NoQuorum { "-".to_owned() } else { primaries.to_string() };
    let copies = volumes.iter().filter_map(|it| it.copies.get(&node.name)).filter(|it| **it != CopyState::Diskless);
    [node.name.clone(), node.state.clone(), role.concat(), primaries, copies.count().to_string()]
}

fn volume(volume: &VolumeSummary) -> [String; 5] {
    let copy = |(node, state): (&String, &CopyState)| match state {
        CopyState::InSync => node.clone(),
        _ => format!("{node} ({})", state.name()),
    };
    [
        volume.name.clone(),
        volume.state.to_string(),
        volume.size.map_or_else(|| "-".to_owned(), format_size),
        volume.primary.clone().unwrap_or_else(|| "-".to_owned()),
        Vec::from_iter(volume.copies.iter().map(copy)).join(", "),
    ]
}

fn volume_with_backup(summary: &VolumeSummary) -> [String; 6] {
    let [name, state, size, primary, copies] = volume(summary);
    [name, state, size, primary, summary.backup_age_seconds.map_or_else(|| "-".to_owned(), format_age), copies]
}

fn service(service: &ServiceSummary) -> [String; 3] {
    let nodes = if service.nodes.is_empty() { "-".to_owned() } else { service.nodes.join(", ") };
    let reason = service.reason.as_ref().map(|reason| format!(" ({})", translated(reason))).unwrap_or_default();
    [service.name.clone(), service.state.clone(), nodes + &reason]
}
