//! Where the cluster is asked: the daemons that can be reached from here.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::cli::client::{ClientError, answered};
use crate::cluster::configuration::Configuration;
use crate::cluster::overview::Overview;
use crate::cluster::timeline::Happening;
use crate::cluster::words;
use crate::control::{Request, Response, Verb};

/// How long a question may take. Who does not answer in this time is taken for lost, and the next one asked.
const QUESTION: Duration = Duration::from_secs(5);
/// How long an order may take: a machine that is fenced is switched off and on.
const ORDER: Duration = Duration::from_secs(300);

/// A member, and its daemon's socket.
pub(in crate::cli) struct Member {
    pub(in crate::cli) name: String,
    pub(in crate::cli) socket: PathBuf,
}

/// All of them that can be asked from here; on a real cluster that is one.
pub(in crate::cli) struct Desk(pub(in crate::cli) Vec<Member>);

impl Desk {
    /// What somebody sees who is not `victim`, and hears the majority.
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

    /// What has happened after the happening with this number.
    pub(super) fn happenings(&self, after: u64) -> anyhow::Result<Vec<Happening>> {
        serde_json::from_str(&self.order(None, &["timeline", "--after", &after.to_string()])?)
            .context("cannot decode the timeline")
    }

    /// The configuration that holds.
    pub(super) fn configuration(&self) -> anyhow::Result<Configuration> {
        let text = self.order(None, &["config", "show", "--secrets"])?;
        let read = words::load(&Configuration::default(), &text);
        Ok(read.map_err(|error| anyhow::anyhow!("the configuration cannot be read: {error}"))?.configuration)
    }

    /// Has somebody who is not `victim` do what the words say; what there is to read afterwards.
    pub(super) fn order(&self, victim: Option<&str>, words: &[&str]) -> anyhow::Result<String> {
        let mut last = None;
        for member in self.others(victim) {
            match told(member, words, ORDER) {
                // What one refuses, the others would refuse as well.
                Err(error) if error.downcast_ref::<ClientError>().is_some() => last = Some(error),
                answer => return answer,
            }
        }
        last.map_or_else(|| bail!("no daemon is reachable to record the result"), Err)
    }

    /// Whether anybody is left if `victim` cannot be asked.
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

/// Has a member's daemon follow words of the cluster's language.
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
