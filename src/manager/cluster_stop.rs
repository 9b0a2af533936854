//! Runs `cluster stop --all` and `cluster start --all`, and waits for their effect.

use super::{AdminReply, Manager, Progress};
use shimai_cluster::catalog;
use shimai_cluster::catalog::promises::ReviewOptions;
use shimai_cluster::commands::{ClusterCommand, WaitCondition};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

impl Manager {
    pub(super) async fn set_cluster_stopped(
        &self,
        is_stopped: bool,
        command: &ClusterCommand,
        options: &ReviewOptions,
        progress: &Progress,
    ) -> Result<AdminReply, Error> {
        let committed = self.commit(options, |edit| catalog::set_cluster_stopped(edit, is_stopped)).await;
        let (is_changed, verdict) =
            committed.map_err(|error| if error.advice.is_some() { error } else { error.next("status") })?;
        if options.is_dry_run {
            return Ok(AdminReply::of_dry_run(verdict, is_changed));
        }
        let wait = self.wait_condition(&self.consensus().latest(), command).unwrap_or(WaitCondition::IDLE);
        self.wait_until_idle(&wait, 0, progress).await?;
        if !is_stopped {
            return Ok(AdminReply::new("the cluster is started; `shimai status` shows its health".into(), is_changed));
        }
        let (_, configuration, plan) = self.plan();
        let names = Vec::from_iter(catalog::unstopped_services(&configuration, &plan)).join(", ");
        if !names.is_empty() {
            let message = format!(
                "these resources have not stopped, because they are unmanaged or a stop has failed: {names}; see `shimai status`"
            );
            return Err(Error::of(ErrorKind::Failed, message));
        }
        let text = "all services have stopped; they start again after `shimai cluster start --all`, or when all nodes have restarted";
        Ok(AdminReply::new(text.into(), is_changed))
    }
}
