//! Commits the changes of the configuration, through the review that all changes pass.

use std::time::Duration;

use shimai_cluster::catalog::promises::{Consent, ReviewOptions, USERS_REFUSAL, Verdict};
use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::commands::{self, ConfigurationChange};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::Entry;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

use super::Manager;
use super::commit::Subject;
use super::member::message::{self, ROLLOUT};

/// The topic of a [`ROLLOUT`] call with a list of volumes. The daemon replies with a warning for each user that would be ended or cut
/// off if their Primaries moved.
pub const LEFT_BEHIND_REQUEST: &str = "users-left-behind";

/// Longer than the daemon waits for a Primary.
const USERS_TIMEOUT: Duration = Duration::from_secs(15);

/// The sender of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Requester {
    Operator,
    /// An agent, or the daemon. Its command may be part of a failover, which never waits for the users of a Primary.
    Program,
}

/// An operator's change, as a command has made it from one revision.
pub(super) struct RequestedChange<'a> {
    pub(super) from: u64,
    pub(super) change: &'a ConfigurationChange,
    pub(super) arguments: &'a [String],
    pub(super) by: &'a str,
    pub(super) requester: Requester,
    pub(super) options: &'a ReviewOptions,
}

/// A change that was committed, or that a dry run has found acceptable.
pub(super) struct AcceptedChange {
    /// The change with what the cluster has added to it.
    pub(super) change: ConfigurationChange,
    pub(super) verdict: Verdict,
    /// Whether it is a new revision.
    pub(super) is_changed: bool,
}

impl Manager {
    /// Returns `None` if another revision has come first, so that the command must be read again.
    pub(super) async fn commit_configuration(
        &self,
        request: RequestedChange<'_>,
    ) -> Result<Option<AcceptedChange>, Error> {
        let RequestedChange { from, arguments, by, requester, options, .. } = request;
        let description = commands::mask_secret_arguments(arguments).join(" ");
        let mut planned = None;
        let mut plan = |edit: &mut Edit<'_>| {
            planned = None;
            if edit.state.revision() == from {
                let mut change = request.change.clone();
                catalog::plan_configuration(edit, &mut change, options.consent, by, &description)?;
                planned = Some((change, edit.has_new_configuration()));
            }
            Ok(())
        };
        let mut first = options.clone();
        first.keeps_primaries = requester == Requester::Operator;
        let mut verdict = self.commit_change(Subject::Cluster, Some(&first), &mut plan).await?;
        if !verdict.displaced.is_empty() {
            // The nodes are asked between two commits, because each records its clients before it replies.
            let warnings = self.review_users(&verdict.displaced, options.consent).await?;
            verdict = self.commit_change(Subject::Cluster, Some(options), &mut plan).await?;
            verdict.warnings.extend(warnings);
        }
        let Some((change, is_changed)) = planned else { return Ok(None) };
        if !options.is_dry_run {
            if !is_changed && !self.confirm_revision(from).await? {
                return Ok(None);
            }
            for report in &change.reports {
                self.commit_entry(Entry::Report(report.clone())).await?;
            }
        }
        Ok(Some(AcceptedChange { change, verdict, is_changed }))
    }

    /// Refuses to take the role from Primaries that have users which cannot follow. With consent, returns a warning for each.
    async fn review_users(&self, volumes: &[String], consent: Consent) -> Result<Vec<String>, Error> {
        let request = format!("{LEFT_BEHIND_REQUEST} {}", serde_json::json!(volumes)).into_bytes();
        let reply = self.consensus.call(self.consensus.node(), ROLLOUT, request, USERS_TIMEOUT).await;
        // A volume must be able to leave a node that hangs.
        let warnings: Vec<String> = reply.ok().and_then(|reply| message::decode(&reply).ok()).unwrap_or_default();
        if warnings.is_empty() || consent >= Consent::Forced {
            return Ok(warnings);
        }
        Err(Error::of(ErrorKind::InUse, [USERS_REFUSAL.to_owned(), warnings.join("\n")].join("\n")))
    }

    /// Commits a change of the configuration that has no command, and so no option with which to agree to anything.
    pub(super) async fn edit_configuration(
        &self,
        edit_with: impl Fn(&mut Configuration) + Sync,
        message: &str,
        by: &str,
        is_dry_run: bool,
    ) -> Result<Verdict, Error> {
        let mut options = ReviewOptions::with(Consent::Forced);
        options.is_dry_run = is_dry_run;
        let mut plan = |edit: &mut Edit<'_>| {
            let configuration = effective::written(edit.state);
            let mut change = ConfigurationChange { configuration, ..ConfigurationChange::default() };
            edit_with(&mut change.configuration);
            catalog::plan_configuration(edit, &mut change, options.consent, by, message)
        };
        self.commit_change(Subject::Cluster, Some(&options), &mut plan).await
    }
}
