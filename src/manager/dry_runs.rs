//! The dry runs of the commands that write reports to the log, which no review refuses: fencing and cleanups.
//!
//! Each runs the checks of its command, and then plans the state that the reports would produce.

use shimai_cluster::catalog::promises::{Verdict, effects_of_reports};
use shimai_cluster::state::history::Report;
use shimai_model::Error;

use super::panics::contain;
use super::status::now;
use super::{AdminReply, Manager};

impl Manager {
    /// Fails without quorum. A dry run proposes nothing, so it would not notice that.
    pub(super) async fn check_can_commit(&self) -> Result<(), Error> {
        self.wait_for_current_state().await.map(drop)
    }

    /// The reply to a dry run that has found the fencing of `node`, or its confirmation, acceptable.
    pub(super) fn fencing_effects(&self, node: String) -> AdminReply {
        self.reply_with_effects(vec![Report::Fenced { node, daemon: None, at: now() }])
    }

    /// The dry run of a cleanup of `services`, or of all. It assumes that the probes find each service as it is known now.
    pub(super) async fn review_cleanup(
        &self,
        services: &[String],
        only_node: Option<&str>,
    ) -> Result<AdminReply, Error> {
        self.check_can_commit().await?;
        let state = self.consensus.latest();
        let mut reports = Vec::new();
        for (node, status) in state.status.nodes.iter().filter(|(node, _)| only_node.is_none_or(|it| it == *node)) {
            let cleaned = status.history.keys().filter(|service| services.is_empty() || services.contains(service));
            reports.extend(cleaned.map(|service| Report::Forgiven { node: node.clone(), service: service.clone() }));
        }
        Ok(self.reply_with_effects(reports))
    }

    fn reply_with_effects(&self, reports: Vec<Report>) -> AdminReply {
        // These commands also work while the scheduler fails.
        let effects = contain(|| effects_of_reports(&self.consensus.latest(), reports, now())).unwrap_or_default();
        AdminReply::of_dry_run(Verdict { effects, ..Verdict::default() }, true)
    }
}
