//! Runs the scheduled snapshots, backups and verify runs of catalog volumes.
//!
//! A node first claims a run in the cluster log, and starts it when it sees its own claim there. So a claim whose
//! outcome was unknown is still either run or void. `cluster::catalog` decides what is due, and where.

mod backup_job;
mod last_intact;
mod snapshot_job;
pub(crate) mod trial;

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use shimai_cluster::catalog::{self, JobKind, Schedule, ScheduleId};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_control::private_request::VerifyCommand;
use shimai_control::{Request, Verb};
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_manager::Manager;
use tokio::task::JoinSet;

pub(crate) use self::snapshot_job::{cancel_for_rollback, yield_to_rollback};
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// The longest sleep while a job is waiting, so that a step of the wall clock is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// The delay before a failed transaction is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Claims and runs the jobs that are due on this node, until the manager stops.
pub(crate) async fn run(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(mut states) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    let mut tasks = JoinSet::new();
    let mut running = BTreeMap::new();
    loop {
        states.mark_unchanged();
        let Some(current) = manager.upgrade() else { return };
        let mut sleep = None;
        if let Some(state) = current.current_state() {
            for (volume, id, schedule) in claimed_jobs(&state, current.consensus().node()) {
                let key = (volume.clone(), id.clone());
                if !running.values().any(|other| *other == key) {
                    let task = run_and_record(node.clone(), manager.clone(), volume, id, schedule);
                    running.insert(tasks.spawn(boxed(task)).id(), key);
                }
            }
            sleep = claim_next_job(&current, &state).await;
        } else if current.consensus().latest().catalog.volumes.values().any(|it| it.all_schedules().next().is_some()) {
            // The quorum can return without a change of the state.
            sleep = Some(RETRY_DELAY);
        }
        drop(current);
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            Some(ended) = tasks.join_next_with_id() => {
                let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
                running.remove(&id);
            }
            () = tokio::time::sleep(sleep.unwrap_or_default()), if sleep.is_some() => {}
        }
    }
}

fn claimed_jobs(state: &ClusterState, node: &str) -> Vec<(String, ScheduleId, Schedule)> {
    let mut jobs = Vec::new();
    for (name, volume) in &state.catalog.volumes {
        let claimed = volume.all_schedules().filter(|(_, schedule)| catalog::claimed_by(state, schedule) == Some(node));
        jobs.extend(claimed.map(|(id, schedule)| (name.clone(), id, schedule.clone())));
    }
    jobs
}

/// Claims the job that has been due longest. Returns the time after which to look again, or `None` if no job waits.
async fn claim_next_job(manager: &Manager, state: &ClusterState) -> Option<Duration> {
    let node = manager.consensus().node();
    let now = clock::time_of_day();
    let scheduled = state.catalog.volumes.iter().filter(|(_, volume)| volume.all_schedules().next().is_some());
    let next = |name| Some((catalog::next_job(state, name, node, Timestamp(now.as_secs()))?.0, name));
    let (due, volume) = scheduled.filter_map(|(name, _)| next(name.as_str())).min()?;
    let remaining = Duration::from_secs(due.0).saturating_sub(now);
    if !remaining.is_zero() {
        return Some(remaining.min(SLEEP_MAX));
    }
    let claimed = manager.update_catalog(|edit| {
        catalog::claim_job(edit, volume, node);
        Ok(())
    });
    if let Err(error) = claimed.await {
        tracing::warn!(resource = volume, "cannot start a scheduled job: {error}");
    }
    // A committed claim changes the state, which ends this delay.
    Some(RETRY_DELAY)
}

/// Runs a claimed job, and records its result as soon as the cluster has quorum.
async fn run_and_record(node: Weak<Node>, manager: Weak<Manager>, volume: String, id: ScheduleId, schedule: Schedule) {
    let Some(node) = node.upgrade() else { return };
    let mut is_intact = None;
    let result = match id.job {
        JobKind::Snapshot => snapshot_job::run(&node, &volume, &id, &schedule).await,
        JobKind::Backup => backup_job::run(&node, &volume, &schedule, &mut is_intact).await,
        JobKind::Verify => verify(&node, &volume).await,
    };
    let result = result.map_err(|error| error.to_string());
    if let Err(why) = &result {
        tracing::warn!(resource = volume, "the scheduled {} failed: {why}", id);
    }
    while let Some(manager) = manager.upgrade() {
        let runner = manager.consensus().node().to_owned();
        let recorded = manager.update_catalog(|edit| {
            if let Some(is_intact) = is_intact {
                catalog::record_check(edit, &volume, &id, &schedule, is_intact);
            }
            catalog::finish_run(edit, &volume, &id, &runner, &result);
            Ok(())
        });
        if recorded.await.is_ok() {
            return;
        }
        drop(manager);
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn verify(node: &Node, volume: &str) -> Result<String, RequestError> {
    let request = Request::new(Verb::Verify, Some(volume));
    let out = ReplySink::discarding();
    let verified = super::verify::perform(node, VerifyCommand::VerifyAndWait, &request, &out).await;
    verified.map(|()| String::new())
}
