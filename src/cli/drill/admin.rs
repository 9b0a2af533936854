//! The drill's access to the cluster, through the admin sockets of the reachable daemons.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use shimai_cluster::commands;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::report::overview::Overview;
use shimai_cluster::state::timeline::TimelineEvent;
use shimai_control::{Request, Response, Verb};

use crate::client::{ClientError, collect_responses};

/// The timeout for a status query. After it, the next member is asked.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a command. It is long because fencing power-cycles a machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster member and its daemon's admin socket.
pub(crate) struct MemberSocket {
    pub(crate) name: String,
    pub(crate) socket: PathBuf,
}

/// The members whose admin sockets are reachable. On a real cluster, that is only the local one.
pub(crate) struct AdminClient(pub(crate) Vec<MemberSocket>);

impl AdminClient {
    /// Returns the cluster status from a member other than `victim` that has quorum.
    pub(super) fn overview(&self, victim: Option<&str>) -> anyhow::Result<Overview> {
        let mut last = None;
        for member in self.others(victim) {
            match overview_from(member) {
                Ok(overview) if overview.has_quorum => return Ok(overview),
                Ok(_) => last = Some(anyhow::anyhow!("{} has no quorum", member.name)),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no daemon is reachable")))
    }

    /// Returns the timeline events whose number is greater than `after`.
    pub(super) fn events_after(&self, after: u64) -> anyhow::Result<Vec<TimelineEvent>> {
        serde_json::from_str(&self.run_command(None, &["timeline", "--after", &after.to_string()])?)
            .context("cannot decode the timeline")
    }

    /// Returns the current cluster configuration.
    pub(super) fn configuration(&self) -> anyhow::Result<Configuration> {
        let text = self.run_command(None, &["config", "show", "--secrets"])?;
        let read = commands::load(&Configuration::default(), &text);
        Ok(read.map_err(|error| anyhow::anyhow!("the configuration cannot be read: {error}"))?.configuration)
    }

    /// Runs a cluster command on a reachable member other than `victim`, and returns its output.
    pub(super) fn run_command(&self, victim: Option<&str>, arguments: &[&str]) -> anyhow::Result<String> {
        let mut last = None;
        for member in self.others(victim) {
            match run_on_member(member, arguments, COMMAND_TIMEOUT) {
                // Try the next member only after a connection error. A refusal would be the same on all.
                Err(error) if error.downcast_ref::<ClientError>().is_some() => last = Some(error),
                reply => return reply,
            }
        }
        last.map_or_else(|| bail!("no daemon is reachable to record the result"), Err)
    }

    /// True if a member other than `victim` can be queried.
    pub(super) fn can_query_without(&self, victim: &str) -> bool {
        self.others(Some(victim)).next().is_some()
    }

    fn others<'a>(&'a self, victim: Option<&'a str>) -> impl Iterator<Item = &'a MemberSocket> {
        self.0.iter().filter(move |member| victim != Some(member.name.as_str()))
    }
}

fn overview_from(member: &MemberSocket) -> anyhow::Result<Overview> {
    let text = run_on_member(member, &["cluster", "status", "--json"], QUERY_TIMEOUT)?;
    serde_json::from_str(&text).with_context(|| format!("cannot decode the status of {}", member.name))
}

/// Runs a cluster command on `member`, and returns its text output.
pub(crate) fn run_on_member(member: &MemberSocket, arguments: &[&str], timeout: Duration) -> anyhow::Result<String> {
    let mut request = Request::new(Verb::Cluster, None);
    request.options.words = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    let reply = collect_responses(&member.socket, request, timeout);
    let lines = reply.with_context(|| format!("{}: {}", member.name, arguments.join(" ")))?;
    let text = lines.into_iter().filter_map(|line| match line {
        Response::Text(text) => Some(text),
        _ => None,
    });
    Ok(text.collect::<Vec<_>>().join("\n"))
}
