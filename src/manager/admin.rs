//! The admin API: executes operators' commands, and returns their output.
//!
//! Any member can change the configuration. A change is committed only if the configuration has not changed meanwhile;
//! otherwise the command is applied again to the new one.
//!
//! Not here: parsing commands (`cluster::commands`), and answering queries (`queries`).

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use shimai_model::warning;

use super::commit::Subject;
use super::configuration_changes::{AcceptedChange, RequestedChange, Requester};
use super::fence_commands::prepare_pill_disk;
use super::fencing::watchdog::warn_of_unopened;
use super::joining::Invitation;
use super::node_changes::refuse_node_changes;
use super::panics::contain;
use super::queries::Form;
use super::status::{has_recent_contact, now};
use super::{AdminReply, Manager};
use crate::Boxed;
use shimai_cluster::catalog::Edit;
use shimai_cluster::catalog::promises::{Consent, ReviewOptions, Verdict};
use shimai_cluster::commands;
use shimai_cluster::commands::catalogue;
use shimai_cluster::commands::service_control;
use shimai_cluster::commands::{AdminOperation, ClusterCommand, CommandClass, ConfigurationChange, ParsedCommand};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::history::Report;
use shimai_cluster::state::timeline::TimelineEvent;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::clock;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;
use shimai_model::shell;
use shimai_pacemaker::foreign::{self, TypedFileError};

/// The maximum number of attempts to apply a command against concurrent changes.
const ATTEMPTS_MAX: u32 = 10;

/// How long `dismiss` waits for a member to leave before it reports the removal as pending.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often `dismiss` checks whether the self-stop grace period of a lost member has ended.
const SELF_STOP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The lifetime of a join token.
const TOKEN_LIFETIME: Duration = Duration::from_secs(600);

/// A callback for progress messages while a command waits.
pub type Progress = Arc<dyn Fn(String) + Send + Sync>;

impl Manager {
    /// Executes an admin command of an agent or of the daemon, and returns its output. Progress messages go to `progress`.
    ///
    /// # Errors
    /// The command is invalid, or it failed.
    pub async fn perform(
        self: &Arc<Self>,
        arguments: &[String],
        by: &str,
        progress: &Progress,
    ) -> Result<String, Error> {
        let reply = self.execute_for(Requester::Program, &ClusterCommand::parse(arguments), by, progress).await;
        reply.map(|reply| reply.text)
    }

    /// Executes the admin command of the operator `by`, and reports whether anything has changed, or the kind of the error.
    pub fn execute<'a>(
        self: &'a Arc<Self>,
        command: &'a ClusterCommand,
        by: &'a str,
        progress: &'a Progress,
    ) -> Boxed<'a, Result<AdminReply, Error>> {
        self.execute_for(Requester::Operator, command, by, progress)
    }

    fn execute_for<'a>(
        self: &'a Arc<Self>,
        requester: Requester,
        command: &'a ClusterCommand,
        by: &'a str,
        progress: &'a Progress,
    ) -> Boxed<'a, Result<AdminReply, Error>> {
        crate::panics::request(async move {
            let options = ReviewOptions::of_command(command);
            for _ in 0..ATTEMPTS_MAX {
                if let Some(reply) = self.execute_once(requester, command, &options, by, progress).await? {
                    return Ok(reply);
                }
            }
            Err(concurrent_changes())
        })
    }

    /// Reads a command against the latest revision, and executes it. Returns `None` if another revision has come first.
    async fn execute_once(
        self: &Arc<Self>,
        requester: Requester,
        command: &ClusterCommand,
        options: &ReviewOptions,
        by: &str,
        progress: &Progress,
    ) -> Result<Option<AdminReply>, Error> {
        let state = self.consensus.latest();
        let written = effective::written(&state);
        let with_orphans = with_orphans_for(&state, command);
        let known = with_orphans.as_ref().unwrap_or(&written);
        let (parsed, is_skipped) =
            foreign::interpret_typed(known, &Default::default(), command).map_err(|error| error.explain(command))?;
        let is_rollback = matches!(parsed, ParsedCommand::Admin(AdminOperation::Rollback { .. }));
        let is_file = matches!(parsed, ParsedCommand::Admin(AdminOperation::Load { .. }));
        let mut change = match parsed {
            ParsedCommand::Show(text) => return Ok(Some(AdminReply::new(text, false))),
            ParsedCommand::Edit(change) => self.validate_with_metadata(&written, *change, command).await?,
            ParsedCommand::Admin(AdminOperation::SetClusterStopped(is_stopped)) => {
                return self.set_cluster_stopped(is_stopped, command, options, progress).await.map(Some);
            }
            ParsedCommand::Admin(operation) => {
                match self.run_operation(operation, command, options, by, progress).await? {
                    AdminOutcome::Done(reply) => {
                        return self.wait_if_asked(reply, command, progress).await.map(Some);
                    }
                    AdminOutcome::Change(change) => *change,
                }
            }
        };
        // An old revision has the nodes of its time.
        if !is_rollback {
            refuse_node_changes(&written, &change.configuration, |node| state.members.contains_key(node))?;
        }
        self.check_volumes(&written, &mut change, options.consent >= Consent::Forced, is_rollback).await?;
        let wait = self.wait_condition(&state, command);
        let arguments = command.words();
        let request = RequestedChange { from: state.revision(), change: &change, arguments, by, requester, options };
        let Some(AcceptedChange { mut change, verdict, is_changed }) = self.commit_configuration(request).await? else {
            return Ok(None);
        };
        change.hints.extend(verdict.warnings.iter().chain(&verdict.hints).cloned());
        if options.is_dry_run {
            // A file can also be checked without quorum.
            if !is_file {
                self.check_can_commit().await?;
            }
            let accepted = AcceptedChange { change, verdict, is_changed };
            return Ok(Some(self.dry_run_reply(&state, accepted, is_file)));
        }
        self.announce_stops(&state, &mut change, &verdict);
        let revision = state.revision() + u64::from(is_changed);
        if !is_changed && !is_skipped {
            change.hints.push("nothing has changed".into());
        }
        change.hints.extend(self.remedy_for_unreached_goal(&verdict));
        change.hints.extend(warn_of_unopened(&self.consensus, &written, &change.configuration).await);
        if let Some(wait) = wait {
            change.hints.extend(self.wait_until_idle(&wait, revision, progress).await?);
        }
        Ok(Some(AdminReply { revision: Some(revision), ..AdminReply::new(change_summary(&change), is_changed) }))
    }

    fn dry_run_reply(&self, state: &ClusterState, accepted: AcceptedChange, is_file: bool) -> AdminReply {
        let AcceptedChange { mut change, verdict, is_changed } = accepted;
        let difference = match is_changed {
            true => commands::difference(&effective::written(state), &change.configuration),
            false => Vec::new(),
        };
        let summary = match (is_file, is_changed) {
            (true, true) => "the file is valid, and would make these changes",
            (true, false) => "the file is valid, and would change nothing",
            (false, true) => "the command would be accepted, and would make these changes",
            (false, false) => "the command would be accepted, and would change nothing",
        };
        change.sentence = [vec![summary.to_owned()], difference.clone(), verdict.effect_lines()].concat().join("\n");
        self.announce_stops(state, &mut change, &verdict);
        if !change.hints.is_empty() {
            change.hints.insert(0, "without --dry-run, the command would report:".into());
        }
        change.hints.push("this was a dry run, so nothing has changed".into());
        let reply = AdminReply::new(change_summary(&change), is_changed);
        AdminReply { difference: Some(difference), effects: verdict.effects, ..reply }
    }

    /// Parses the command again with the metadata of its agents, which are known only after a first pass, and validates
    /// it against them.
    async fn validate_with_metadata(
        &self,
        before: &Configuration,
        mut change: ConfigurationChange,
        command: &ClusterCommand,
    ) -> Result<ConfigurationChange, Error> {
        let setup = self.drbd_setup(before, &change.configuration).await;
        foreign::adapt(before, &mut change, &setup, false)?;
        let catalogue = self.catalogue(before, &change.configuration).await;
        if let (ParsedCommand::Edit(advised), _) = foreign::interpret_typed(before, &catalogue, command)? {
            change = *advised;
            foreign::adapt(before, &mut change, &setup, false)?;
        }
        catalogue::validate_change(&catalogue, before, &mut change, false)?;
        Ok(change)
    }

    async fn run_operation(
        self: &Arc<Self>,
        admin_operation: AdminOperation,
        command: &ClusterCommand,
        options: &ReviewOptions,
        by: &str,
        progress: &Progress,
    ) -> Result<AdminOutcome, Error> {
        let state = self.consensus.latest();
        let text_outcome = |text: String| Ok(AdminOutcome::Done(AdminReply::new(text, false)));
        let acted = |text: String| Ok(AdminOutcome::Done(AdminReply::new(text, true)));
        if let Some(Value::String(text)) = self.answer(&state, &admin_operation, Form::Text).await? {
            return text_outcome(text);
        }
        let written = effective::written(&state);
        let status = effective::status(&state, true);
        if options.is_dry_run && command.class() == Some(CommandClass::Local) {
            return Err(invalid("this command has no --dry-run"));
        }
        match admin_operation {
            AdminOperation::ChangeVoting(change) => self.change_voting(change, options).await.map(AdminOutcome::Done),
            AdminOperation::SetTimeouts(value) => self.set_timeouts(value, options).await.map(AdminOutcome::Done),
            AdminOperation::TestAlerts(_) => {
                Err(Error::of(ErrorKind::Unsupported, "only the `shimai` command can test alerts"))
            }
            AdminOperation::Restart { service, node } if options.is_dry_run => {
                Ok(AdminOutcome::Done(self.review_restart(&service, node.as_deref()).await?))
            }
            AdminOperation::Fence { node, .. } if options.is_dry_run => {
                self.check_fence(&node).await?;
                Ok(AdminOutcome::Done(self.fencing_effects(node)))
            }
            AdminOperation::Confirm { node } if options.is_dry_run => {
                self.check_confirmation(&node).await?;
                Ok(AdminOutcome::Done(self.fencing_effects(node)))
            }
            AdminOperation::Cleanup { services, node, .. } if options.is_dry_run => {
                Ok(AdminOutcome::Done(self.review_cleanup(&services, node.as_deref()).await?))
            }
            AdminOperation::Membership(_) => Err(invalid(
                "members cannot be added or removed by a configuration; use `shimai cluster join` and `shimai \
                     cluster leave`",
            )),
            AdminOperation::Restart { service, node } => {
                // Spawn it, so that a client's disconnect cannot leave the service stopped.
                let restart = Arc::clone(self).restart(service, node, by.to_owned(), Arc::clone(progress));
                acted(spawn(restart).await.unwrap_or_else(|_| Err(concurrent_changes()))?)
            }
            AdminOperation::Fence { node, stays_off } => acted(self.fence(node, stays_off, by, progress).await?),
            AdminOperation::Confirm { node } => acted(self.confirm(node, by).await?),
            AdminOperation::Prepare { disk, nodes, is_forced } => acted(
                spawn_blocking(move || prepare_pill_disk(&disk, &nodes, is_forced))
                    .await
                    .unwrap_or_else(|_| Err(concurrent_changes()))?,
            ),
            AdminOperation::MoveAway { service, is_lasting: is_permanent, is_for_promoted } => {
                let change = service_control::ban_from_current_nodes(
                    &written,
                    &status,
                    now(),
                    (&service, is_permanent, is_for_promoted),
                )?;
                Ok(AdminOutcome::Change(Box::new(change)))
            }
            AdminOperation::Operate { service, operation, node, is_forced } => {
                let wanted = (service.as_str(), operation, node.as_deref(), is_forced);
                Ok(AdminOutcome::Change(Box::new(service_control::operate(&written, &status, now(), wanted)?)))
            }
            AdminOperation::Cleanup { services, node, .. } => {
                let mut lines = vec!["the failures were cleared, and the services will be probed again".to_owned()];
                let deleted = effective::with_orphans(&state).services.into_iter().skip(written.services.len());
                for id in deleted.map(|it| it.id).filter(|id| services.is_empty() || services.contains(id)) {
                    lines.push(warning!(
                        Existing,
                        "WARNING: {id} was deleted, and is not probed; if it still runs, stop it by hand"
                    ));
                }
                let all = if services.is_empty() { vec![None] } else { services.into_iter().map(Some).collect() };
                for service in all {
                    let node = node.clone();
                    self.commit_entry(Entry::Report(Report::Cleanup { service, node })).await?;
                }
                acted(lines.join("\n"))
            }
            // The client formats the events, in its own language.
            AdminOperation::Timeline(timeline_options) => {
                let events: Vec<&TimelineEvent> = state.timeline.after(timeline_options.after).collect();
                text_outcome(serde_json::to_string(&events).expect("timeline events have only string keys"))
            }
            AdminOperation::Save { file, .. } | AdminOperation::Load { file, text: None, .. } => {
                Err(Error::new(format!("the daemon cannot read {file} itself; use the `shimai` command")))
            }
            AdminOperation::Load { file, text: Some(text), replaces, is_forced } => {
                let mut change = foreign::import_typed(&written, &text, replaces).map_err(|error| match error {
                    TypedFileError::Import(source) => {
                        Error::usage(format!("{file}: {source}; nothing has changed")).with_kind(source.kind())
                    }
                    other => invalid(format!("{file}: {other}; nothing has changed")),
                })?;
                let setup = self.drbd_setup(&written, &change.configuration).await;
                foreign::adapt(&written, &mut change, &setup, is_forced)?;
                let catalogue = self.catalogue(&written, &change.configuration).await;
                catalogue::validate_change(&catalogue, &written, &mut change, is_forced)?;
                Ok(AdminOutcome::Change(Box::new(change)))
            }
            AdminOperation::Rollback { to } => {
                let revision = state.revisions.iter().find(|revision| revision.number == to);
                let revision = revision.ok_or_else(|| no_revision(to))?;
                let message = format!("revision {to} was restored");
                let configuration = revision.configuration.clone();
                Ok(AdminOutcome::Change(Box::new(ConfigurationChange {
                    hints: commands::maintenance_warnings(&written, &configuration),
                    configuration,
                    sentence: message,
                    ..ConfigurationChange::default()
                })))
            }
            AdminOperation::Debug { service, operation } => {
                let text = self.call_agent_manually(&written, &service, &operation, options.consent).await?;
                if operation == "monitor" { text_outcome(text) } else { acted(text) }
            }
            query => unreachable!("{query:?} was handled before"),
        }
    }

    /// Creates a token that lets one node join.
    ///
    /// # Errors
    /// This member cannot admit nodes, or there are too many unused tokens.
    pub fn invite(&self, node: Option<String>) -> Result<String, Error> {
        let token = self.consensus.invite(Invitation { node, lasts: TOKEN_LIFETIME });
        token.map(|token| token.to_string()).map_err(|error| Error::new(error.to_string()))
    }

    /// Removes a member permanently. For a lost member, it first waits until the self-stop grace period has ended.
    ///
    /// # Errors
    /// There is no such member or no quorum, or the member runs services or may still run them, and `is_forced` is false.
    pub async fn dismiss(&self, node: &str, is_forced: bool) -> Result<String, Error> {
        // The removal deletes the node's history, so the scheduler would start its services elsewhere at once.
        while self.may_be_stopping(node) {
            tokio::time::sleep(SELF_STOP_POLL_INTERVAL).await;
        }
        let verdict = self.commit_removal(node, is_forced, false).await?;
        let is_pending = tokio::time::timeout(LEAVE_TIMEOUT, self.consensus.wait_for_dismissal(node)).await.is_err();
        let state = self.consensus.state().current();
        let is = match is_pending {
            true => "will leave as soon as the other members have quorum without it",
            false => "has left",
        };
        let mut lines = vec![format!(
            "{node} {is}; to remove its cluster state, run `shimai cluster destroy --force --confirm {}` there",
            shell::quote(&state.name)
        )];
        lines.extend(verdict.hints);
        Ok(lines.join("\n"))
    }

    /// The dry run of [`dismiss`](Self::dismiss).
    ///
    /// # Errors
    /// The removal would be refused.
    pub async fn review_dismissal(&self, node: &str, is_forced: bool) -> Result<AdminReply, Error> {
        let mut verdict = self.commit_removal(node, is_forced, true).await?;
        self.check_can_commit().await?;
        // The caller has the other warnings from `check_departure`.
        verdict.warnings = std::mem::take(&mut verdict.hints);
        Ok(AdminReply::of_dry_run(verdict, true))
    }

    /// Whether a lost node is in its self-stop grace period. That of a node which still sends messages would never end.
    fn may_be_stopping(&self, node: &str) -> bool {
        let is_silent = self.consensus.members().get(node).is_some_and(|it| !has_recent_contact(clock::now(), it));
        let has_services = || self.planned().1.status.nodes.get(node).is_some_and(|it| !it.doubtful.is_empty());
        is_silent && contain(has_services).unwrap_or(false)
    }

    /// Begins the removal of a member. The hints of the verdict name the services that may still run there.
    async fn commit_removal(&self, node: &str, is_forced: bool, is_dry_run: bool) -> Result<Verdict, Error> {
        let members = self.consensus.members();
        let member = Object::Node.find(&members, node)?;
        // A real removal has waited for the end of the grace period.
        let running = if is_dry_run && self.may_be_stopping(node) { Vec::new() } else { self.running_on(node) };
        let is_unfenced = !running.is_empty() && self.awaits_fencing(node);
        if is_unfenced && !is_forced {
            let running = running.join(", ");
            return Err(Error::new(format!(
                "{node} is not fenced yet, and may still run {running}; if it is off, first run `shimai stonith confirm {node}`"
            )));
        }
        let is_in_use = !running.is_empty() && has_recent_contact(clock::now(), member);
        if is_in_use && !is_forced {
            let why = format!("{} is running on {node}; move it away first", running.join(", "));
            return Err(Error::new(why).advise(Advice::cluster(&["node", "standby", node])));
        }
        let mut options = ReviewOptions::with(if is_forced { Consent::Unconditional } else { Consent::Plain });
        options.is_dry_run = is_dry_run;
        let mut remove = |edit: &mut Edit<'_>| {
            edit.remove_member(node);
            Ok(())
        };
        let mut verdict = self.commit_change(Subject::Cluster, Some(&options), &mut remove).await?;
        if is_in_use || is_unfenced {
            let running = running.join(", ");
            verdict.hints.push(warning!(Accepted, "WARNING: other nodes may start these services while they still run on {node}, so check that they stop there: {running}"
            ));
        }
        Ok(verdict)
    }

    /// True if the scheduler keeps the node's services stopped elsewhere until the node is fenced.
    fn awaits_fencing(&self, node: &str) -> bool {
        contain(|| self.plan().2.nodes.iter().any(|(name, state)| name == node && state.is_unclean())).unwrap_or(false)
    }

    /// The services that are known to run on a node.
    #[must_use]
    pub fn running_on(&self, node: &str) -> Vec<String> {
        let Ok((_, _, plan)) = contain(|| self.plan()) else {
            // Without a plan, every service that has a history there may still run.
            let state = self.consensus.latest();
            return state.status.nodes.get(node).into_iter().flat_map(|it| it.history.keys().cloned()).collect();
        };
        let is_present = |placement: &&shimai_cluster::status::plan::Placement| {
            placement.before.nodes.iter().any(|other| other == node)
        };
        plan.placements.iter().filter(is_present).map(|placement| placement.service.clone()).collect()
    }
}

/// The error of a command whose every attempt another change of the configuration has defeated.
pub(super) fn concurrent_changes() -> Error {
    Error::of(ErrorKind::Busy, format!("the configuration was changed concurrently {ATTEMPTS_MAX} times; try again"))
}

pub(super) fn no_revision(number: u64) -> Error {
    Error::of(ErrorKind::NotFound, format!("there is no revision {number}; `shimai config history` lists them"))
        .next("config history")
}

/// An error in the input that has the exit code of a refusal.
fn invalid(message: impl Into<String>) -> Error {
    Error::new(message).with_kind(ErrorKind::Invalid)
}

/// For `resource cleanup`, the configuration with the deleted resources that still have failures.
pub(super) fn with_orphans_for(state: &ClusterState, command: &ClusterCommand) -> Option<Configuration> {
    command.is("resource cleanup").then(|| effective::with_orphans(state))
}

/// The result of an admin operation: its reply, or a change to commit.
enum AdminOutcome {
    Done(AdminReply),
    Change(Box<ConfigurationChange>),
}

fn change_summary(change: &ConfigurationChange) -> String {
    let mut text = change.sentence.clone();
    for hint in &change.hints {
        let _ = write!(text, "\n{hint}");
    }
    text
}
