//! The admin API: executes operators' commands, and returns their output.
//!
//! Any member can change the configuration. A change is committed only if the configuration has not changed meanwhile;
//! otherwise the command is applied again to the new one.
//!
//! Not here: parsing commands (`cluster::words`).

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use super::Manager;
use super::consensus::ProposeError;
use super::joining::{AdmissionError, Invitation};
use super::outlook::{is_heard, now};
use super::power::prepare;
use crate::Boxed;
use shimai_cluster::agent::answer;
use shimai_cluster::agent::catalogue::{self, Objection};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::domain;
use shimai_cluster::effective;
use shimai_cluster::history::Report;
use shimai_cluster::limits;
use shimai_cluster::picture;
use shimai_cluster::state::{Entry, Refusal, Revision};
use shimai_cluster::timeline::Happening;
use shimai_cluster::words::{self, Change, Command, Wish, WordError};
use shimai_io::clock;

/// The maximum number of attempts to apply a command against concurrent changes.
const TRIES: u32 = 10;

/// How long `dismiss` waits for a member to leave before it reports the removal as pending.
const FAREWELL: Duration = Duration::from_secs(10);

/// The lifetime of a join token.
const TOKEN_LASTS: Duration = Duration::from_secs(600);

/// A callback for progress messages while a command waits.
pub type Tell = Arc<dyn Fn(String) + Send + Sync>;

/// The reason why an admin command failed.
#[derive(Debug, Error)]
pub enum DeskError {
    /// The command is invalid.
    #[error(transparent)]
    Words(#[from] WordError),
    /// A resource failed validation against its agent.
    #[error(transparent)]
    Agent(#[from] Objection),
    /// A configuration file is invalid.
    #[error("{file}: {source}; nothing has changed")]
    Import {
        /// The file's name.
        file: String,
        /// The reason why the file was refused.
        source: Box<words::ImportError>,
    },
    /// The change could not be committed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The cluster state refused the log entry.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The operation is not allowed in the service's current state.
    #[error(transparent)]
    Service(#[from] domain::Refusal),
    /// A join token cannot be created.
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    /// The configuration revision does not exist.
    #[error("there is no revision {0}; `shimai config history` lists them")]
    Revision(u64),
    /// The command is not possible in the current state, for the given reason.
    #[error("{0}")]
    Unfit(String),
    /// This partition has no quorum.
    #[error("this partition has no quorum, so it cannot make changes")]
    NoMajority,
    /// Concurrent changes to the configuration defeated every attempt.
    #[error("the configuration was changed concurrently {TRIES} times; try again")]
    Busy,
}

impl DeskError {
    /// A command to suggest next, without the program's name. `typed` is the command that failed.
    #[must_use]
    pub fn next(&self, typed: &[String]) -> Option<String> {
        match self {
            Self::Words(
                WordError::Unknown { at, what: "command", .. } | WordError::Missing { at, what: "a command", .. },
            ) => {
                let known = typed.iter().take(*at).map(String::as_str);
                Some(known.chain(["--help"]).collect::<Vec<_>>().join(" "))
            }
            Self::Propose(_) | Self::NoMajority => Some("quorum status".into()),
            Self::Revision(_) => Some("config history".into()),
            _ => None,
        }
    }

    /// Whether this is a usage error, caused only by the operator's input.
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        matches!(self, Self::Words(_) | Self::Revision(_) | Self::Import { .. } | Self::Agent(_))
    }
}

impl Manager {
    /// Executes an admin command for the user `by`, and returns its output. Progress messages go to `tell`.
    ///
    /// # Errors
    /// The command is invalid, or it failed.
    pub async fn perform(self: &Arc<Self>, words: &[String], by: &str, tell: &Tell) -> Result<String, DeskError> {
        self.perform_boxed(words, by, tell).await
    }

    fn perform_boxed<'a>(
        self: &'a Arc<Self>,
        words: &'a [String],
        by: &'a str,
        tell: &'a Tell,
    ) -> Boxed<'a, Result<String, DeskError>> {
        Box::pin(async move {
            for _ in 0..TRIES {
                let state = self.consensus.state().borrow().clone();
                let written = effective::written(&state);
                let mut change = match words::read(&written, words)? {
                    Command::Show(text) => return Ok(text),
                    Command::Edit(change) => self.advised(&written, *change, words).await?,
                    Command::Wish(wish) => match self.wish(wish, by, tell).await? {
                        Outcome::Said(text) => return Ok(text),
                        Outcome::Change(change) => *change,
                    },
                };
                if words::is_unforced_move(words)
                    && let Some(objection) = self.objection_to_move(&state, &change.configuration)
                {
                    return Err(DeskError::Unfit(objection));
                }
                words::review(&written, &mut change).map_err(DeskError::Unfit)?;
                // A rollback restores what was accepted before, and has no --force.
                let is_forced =
                    words.iter().any(|it| it == "--force") || words.iter().take(2).eq(["config", "rollback"]);
                self.check_volumes(&written, &mut change, is_forced).await?;
                let wait = words::Wait::of(words, || (written.clone(), self.plan().2));
                match self.write(state.revision(), &change, words, by).await {
                    Err(DeskError::Refused(Refusal::Revision { .. })) => continue,
                    written => written?,
                }
                if let Some(wait) = wait {
                    change.hints.extend(self.wait_until_idle(&wait, state.revision(), tell).await?);
                }
                return Ok(said(&change));
            }
            Err(DeskError::Busy)
        })
    }

    /// Parses the command again with the metadata of its agents, which are known only after a first pass, and validates
    /// it against them.
    async fn advised(&self, before: &Configuration, mut change: Change, words: &[String]) -> Result<Change, DeskError> {
        let catalogue = self.catalogue(before, &change.configuration).await;
        if let Command::Edit(advised) = words::read_advised(before, &catalogue, words)? {
            change = *advised;
        }
        catalogue::judge(&catalogue, before, &mut change, false)?;
        Ok(change)
    }

    /// Commits a configuration change that has no command.
    pub(super) async fn amend(
        &self,
        edit: impl Fn(&mut Configuration),
        sentence: &str,
        by: &str,
    ) -> Result<(), DeskError> {
        for _ in 0..TRIES {
            let state = self.consensus.state().borrow().clone();
            let mut configuration = effective::written(&state);
            edit(&mut configuration);
            let change = Change { configuration, ..Change::default() };
            match self.write(state.revision(), &change, &[sentence.to_owned()], by).await {
                Err(DeskError::Refused(Refusal::Revision { .. })) => {}
                written => return written,
            }
        }
        Err(DeskError::Busy)
    }

    async fn write(&self, from: u64, change: &Change, words: &[String], by: &str) -> Result<(), DeskError> {
        limits::check_change(self.consensus.latest().configuration(), &change.configuration)
            .map_err(|excess| DeskError::Unfit(excess.to_string()))?;
        let revision = Revision {
            number: 0,
            at: now(),
            by: by.to_owned(),
            sentence: limits::abridged(shimai_model::text::single_line(&words::without_secret_words(words).join(" "))),
            configuration: change.configuration.clone(),
        };
        self.commit_revision(from, revision).await?;
        for report in &change.reports {
            self.commit(Entry::Report(report.clone())).await?;
        }
        Ok(())
    }

    async fn wish(self: &Arc<Self>, wish: Wish, by: &str, tell: &Tell) -> Result<Outcome, DeskError> {
        let state = self.consensus.state().borrow().clone();
        let (written, status) = (effective::written(&state), effective::status(&state, true));
        let said = |text: String| Ok(Outcome::Said(text));
        match wish {
            Wish::Status { words } if words == [words::NODE_LIST] => said(self.node_list()),
            Wish::Status { words } if words.iter().all(|word| word == "--full") => {
                said(self.status_report(!words.is_empty()).await)
            }
            Wish::Status { words } => said(self.status(&words)),
            Wish::Why { service } => said(self.why(&service).unwrap_or_default()),
            Wish::Votes { is_explained } => said(self.votes(is_explained)),
            Wish::Weigh { node, votes } => said(self.weigh(node, votes).await?),
            Wish::Forecast { lost, cuts, bad_disks } => {
                said(self.forecast(&lost, &cuts, &bad_disks).map_err(DeskError::Unfit)?)
            }
            Wish::Membership(_) => Err(DeskError::Unfit(
                "members cannot be added or removed by a configuration; use `shimai cluster join` and `shimai \
                     cluster leave`"
                    .into(),
            )),
            Wish::Restart { service, node } => {
                // Spawn it, so that a client's disconnect cannot leave the service stopped.
                let restart = Arc::clone(self).restart(service, node, by.to_owned(), Arc::clone(tell));
                said(tokio::spawn(restart).await.unwrap_or_else(|_| Err(DeskError::Busy))?)
            }
            Wish::Fence { node, stays_off } => said(self.fence(node, stays_off, by, tell).await?),
            Wish::Confirm { node } => said(self.confirm(node, by).await?),
            Wish::FencingHistory { node } => said(self.fencing_history(node.as_deref()).await),
            Wish::Devices => said(self.fencing_devices().await),
            Wish::Prepare { disk, nodes, is_forced } => said(
                tokio::task::spawn_blocking(move || prepare(&disk, &nodes, is_forced))
                    .await
                    .unwrap_or(Err(DeskError::Busy))?,
            ),
            Wish::CheckFencing => said(self.check_fencing().await?),
            Wish::Agents { part } => said(self.agents(&part).await),
            Wish::Describe { agent } => said(self.describe(&agent).await?),
            Wish::Leftovers { services } => said(self.leftovers(&written, &services).await),
            Wish::FencingAgents => said(self.fencing_agents().await),
            Wish::Leave { service, is_lasting, is_for_promoted } => {
                let change = domain::leave(&written, &status, now(), (&service, is_lasting, is_for_promoted))?;
                Ok(Outcome::Change(Box::new(change)))
            }
            Wish::Operate { service, operation, node, is_forced } => {
                let wanted = (service.as_str(), operation, node.as_deref(), is_forced);
                Ok(Outcome::Change(Box::new(domain::operate(&written, &status, now(), wanted)?)))
            }
            Wish::Cleanup { services, node, .. } => {
                let all = if services.is_empty() { vec![None] } else { services.into_iter().map(Some).collect() };
                for service in all {
                    let node = node.clone();
                    self.commit(Entry::Report(Report::Cleanup { service, node })).await?;
                }
                said("the failures were cleared, and the services will be probed again".into())
            }
            Wish::Failures { services, node } => said(picture::failures(&state.status, &services, node.as_deref())),
            // The client formats the events, in its own language.
            Wish::Timeline(telling) => {
                let happenings: Vec<&Happening> = state.timeline.after(telling.after).collect();
                said(serde_json::to_string(&happenings).expect("happenings have text for keys"))
            }
            Wish::Save { file, .. } | Wish::Load { file, text: None, .. } => {
                Err(DeskError::Unfit(format!("the daemon cannot read {file} itself; use the `shimai` command")))
            }
            Wish::Load { file, text: Some(text), replaces, is_forced } => {
                let change = words::import(&written, &text, replaces);
                let mut change = change.map_err(|source| DeskError::Import { file, source: Box::new(source) })?;
                let catalogue = self.catalogue(&written, &change.configuration).await;
                catalogue::judge(&catalogue, &written, &mut change, is_forced)?;
                Ok(Outcome::Change(Box::new(change)))
            }
            Wish::Revisions => {
                let mut text = String::new();
                for revision in &state.revisions {
                    let at = shimai_io::date::date(revision.at.0);
                    let _ = writeln!(text, "{:4}  {at}  {}  {}", revision.number, revision.by, revision.sentence);
                }
                said(text.trim_end().to_owned())
            }
            Wish::Difference { from, to } => {
                let latest = state.revision();
                let to = to.unwrap_or(latest);
                let from = from.unwrap_or(to.saturating_sub(1));
                let of = |number: u64| {
                    let revision = state.revisions.iter().find(|revision| revision.number == number);
                    revision.map(|revision| revision.configuration.clone()).ok_or(DeskError::Revision(number))
                };
                said(words::difference(&of(from)?, &of(to)?).join("\n"))
            }
            Wish::Return { to } => {
                let revision = state.revisions.iter().find(|revision| revision.number == to);
                let revision = revision.ok_or(DeskError::Revision(to))?;
                let sentence = format!("revision {to} was restored");
                let configuration = revision.configuration.clone();
                Ok(Outcome::Change(Box::new(Change { configuration, sentence, ..Change::default() })))
            }
            Wish::Debug { service, operation } => said(self.call_by_hand(&written, &service, &operation).await?),
        }
    }

    /// `node list`.
    fn node_list(&self) -> String {
        if self.isolation().is_some() {
            return self.status(&["nodes".to_owned()]);
        }
        let ((state, configuration, plan), missing) = (self.plan(), self.missing());
        let table = words::node_list(&state, &configuration, &plan, |name| missing.iter().all(|it| it != name));
        match *self.consensus.has_quorum().borrow() {
            true => table,
            false => format!("warning: this node has no quorum, so this is the last known state\n{table}"),
        }
    }

    /// Runs an agent operation on this node, bypassing the scheduler, and formats its result.
    async fn call_by_hand(&self, all: &Configuration, service: &str, operation: &str) -> Result<String, DeskError> {
        let call = effective::call_by_hand(all, service, operation, self.consensus.node());
        let call = call.ok_or_else(|| DeskError::Unfit(format!("{service} is not a primitive resource")))?;
        let answer = self.host.run(&call).await;
        let code = answer.code.map_or("no exit code".to_owned(), |code| format!("{code} ({})", answer::words(code)));
        Ok(format!("{operation} of {service} returned {code}\n{}", answer.reason).trim_end().to_owned())
    }

    /// Creates a token that lets one node join.
    ///
    /// # Errors
    /// This member cannot admit nodes, or there are too many unused tokens.
    pub fn invite(&self, node: Option<String>) -> Result<String, DeskError> {
        Ok(self.consensus.invite(Invitation { node, lasts: TOKEN_LASTS })?.to_string())
    }

    /// Sets a member's votes, unless the cluster would lose quorum.
    async fn weigh(&self, node: String, votes: usize) -> Result<String, DeskError> {
        let mut electorate = self.electorate(&self.consensus.latest());
        electorate.voters.iter_mut().filter(|voter| voter.name == node).for_each(|voter| voter.votes = votes);
        if !electorate.has_majority() {
            return Err(DeskError::Unfit(format!(
                "bring back the missing members first, or the cluster would lose quorum:\n{}",
                electorate.status()
            )));
        }
        self.commit(Entry::Votes { node, votes }).await?;
        Ok(format!("After the change:\n{}", electorate.explain()))
    }

    /// Removes a member permanently.
    ///
    /// # Errors
    /// There is no such member or no quorum, or the member runs services and `is_forced` is false.
    pub async fn dismiss(&self, node: &str, is_forced: bool) -> Result<String, DeskError> {
        let members = self.consensus.members();
        let Some(member) = members.get(node) else {
            let known: Vec<&str> = members.keys().map(String::as_str).collect();
            return Err(DeskError::Unfit(format!("there is no member {node:?}; the members are {}", known.join(", "))));
        };
        let running = self.running_on(node);
        if !is_forced && !running.is_empty() && is_heard(clock::now(), member) {
            let why = format!(
                "{} is running on {node}; move it away first with `shimai node standby {node}`",
                running.join(", ")
            );
            return Err(DeskError::Unfit(why));
        }
        self.consensus.dismiss(node).await??;
        let (begun, mut states) = (clock::now(), self.consensus.state());
        while states.borrow().members.contains_key(node) && clock::now().since(begun) < FAREWELL {
            let _ = tokio::time::timeout(FAREWELL, states.changed()).await;
        }
        let state = states.borrow();
        let is = match state.members.contains_key(node) {
            true => "will leave as soon as the other members have quorum without it",
            false => "has left",
        };
        Ok(format!(
            "{node} {is}; to remove its cluster state, run `shimai cluster destroy --force --confirm {}` there",
            state.name
        ))
    }

    /// The services that are known to run on a node.
    #[must_use]
    pub fn running_on(&self, node: &str) -> Vec<String> {
        let (_, _, plan) = self.plan();
        let is_there = |fate: &&shimai_cluster::plan::Fate| fate.before.nodes.iter().any(|other| other == node);
        plan.fates.iter().filter(is_there).map(|fate| fate.service.clone()).collect()
    }
}

/// The result of an admin operation: text to print, or a change to commit.
enum Outcome {
    Said(String),
    Change(Box<Change>),
}

fn said(change: &Change) -> String {
    let mut text = change.sentence.clone();
    for hint in &change.hints {
        let _ = write!(text, "\n{hint}");
    }
    text
}
