//! The drill's access to the cluster, through the admin sockets of the reachable daemons.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::cli::client::{ClientError, answered};
use crate::cluster::configuration::Configuration;
use crate::cluster::overview::Overview;
use crate::cluster::timeline::Happening;
use crate::cluster::words;
use crate::control::{Request, Response, Verb};

/// The timeout for a status query. After it, the next member is asked.
const QUESTION: Duration = Duration::from_secs(5);
/// The timeout for a command. It is long because fencing power-cycles a machine.
const ORDER: Duration = Duration::from_secs(300);

/// A cluster member and its daemon's admin socket.
pub(in crate::cli) struct Member {
    pub(in crate::cli) name: String,
    pub(in crate::cli) socket: PathBuf,
}

/// The members whose admin sockets are reachable. On a real cluster, that is only the local one.
pub(in crate::cli) struct Desk(pub(in crate::cli) Vec<Member>);

impl Desk {
    /// Returns the cluster status from a member other than `victim` that has quorum.
    pub(super) fn overview(&self, victim: Option<&str>) -> anyhow::Result<Overview> {
        let mut last = None;
        for member in self.others(victim) {
            match seen_by(member) {
                Ok(seen) if seen.has_quorum => return Ok(seen),
                Ok(_) => last = Some(anyhow::anyhow!("{} has no quorum", member.name)),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| anyhow::anyhow!("no daemon is reachable")))
    }

    /// Returns the timeline events whose number is greater than `after`.
    pub(super) fn happenings(&self, after: u64) -> anyhow::Result<Vec<Happening>> {
        serde_json::from_str(&self.order(None, &["timeline", "--after", &after.to_string()])?)
            .context("cannot decode the timeline")
    }

    /// Returns the current cluster configuration.
    pub(super) fn configuration(&self) -> anyhow::Result<Configuration> {
        let text = self.order(None, &["config", "show", "--secrets"])?;
        let read = words::load(&Configuration::default(), &text);
        Ok(read.map_err(|error| anyhow::anyhow!("the configuration cannot be read: {error}"))?.configuration)
    }

    /// Runs a cluster command on a reachable member other than `victim`, and returns its output.
    pub(super) fn order(&self, victim: Option<&str>, words: &[&str]) -> anyhow::Result<String> {
        let mut last = None;
        for member in self.others(victim) {
            match told(member, words, ORDER) {
                // Try the next member only after a connection error. A refusal would be the same on all.
                Err(error) if error.downcast_ref::<ClientError>().is_some() => last = Some(error),
                answer => return answer,
            }
        }
        last.map_or_else(|| bail!("no daemon is reachable to record the result"), Err)
    }

    /// True if a member other than `victim` can be queried.
    pub(super) fn sees_without(&self, victim: &str) -> bool {
        self.others(Some(victim)).next().is_some()
    }

    fn others<'a>(&'a self, victim: Option<&'a str>) -> impl Iterator<Item = &'a Member> {
        self.0.iter().filter(move |member| victim != Some(member.name.as_str()))
    }
}

fn seen_by(member: &Member) -> anyhow::Result<Overview> {
    let text = told(member, &["cluster", "status", "--json"], QUESTION)?;
    serde_json::from_str(&text).with_context(|| format!("cannot decode the status of {}", member.name))
}

/// Runs a cluster command on `member`, and returns its text output.
pub(in crate::cli) fn told(member: &Member, words: &[&str], patience: Duration) -> anyhow::Result<String> {
    let mut request = Request::new(Verb::Cluster, None);
    request.options.words = words.iter().map(|word| (*word).to_owned()).collect();
    let answer = answered(&member.socket, request, patience);
    let lines = answer.with_context(|| format!("{}: {}", member.name, words.join(" ")))?;
    let text = lines.into_iter().filter_map(|line| match line {
        Response::Text(text) => Some(text),
        _ => None,
    });
    Ok(text.collect::<Vec<_>>().join("\n"))
}
