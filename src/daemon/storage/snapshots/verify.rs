//! The part of `verify --wait` that checks the snapshots of a volume.
//!
//! The command's daemon has each node check its own part, in short steps. So the work ends when the command does.

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{self, Disk, DiskId};
use shimai_control::Response;
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_manager::Manager;
use shimai_manager::consensus::MemberCall;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::exports::ready_parts;
use super::scrub::{self, Checked, STEP_BLOCKS, STEP_TIMEOUT};
use super::transfer::TransferError;
use super::{Question, SnapshotError, ask_online, healing, scrub_records};
use crate::host::member_calls::reply;
use crate::host::reply_sink::ReplySink;
use crate::storage::node::Node;

/// How long a node reads for one question, and how long its disk then has for other work.
const STEP_TIME: Duration = Duration::from_millis(500);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The reply to `Verify`.
#[derive(Debug, Serialize, Deserialize)]
struct StepReply {
    /// The number of blocks that this step has healed.
    healed: u64,
    outcome: Outcome,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Outcome {
    /// The blocks from this one on are left.
    Until(u64),
    Intact,
    BadBlocks(u64),
    LostChecksums,
    NoChecksums,
    Deleted,
}

/// Checks and heals all snapshots of a volume. Fails if one stays damaged, or if an online node cannot read it.
pub(crate) async fn verify_snapshots(node: &Node, volume: &str, out: &ReplySink) -> Result<(), Error> {
    let Some((state, manager)) = node.try_manager().map(|it| (it.consensus().latest(), Arc::downgrade(&it))) else {
        return Ok(());
    };
    let (Some(record), mut failed) = (state.catalog.volumes.get(volume), Vec::new()) else { return Ok(()) };
    // A layer skips the blocks of an ancestor that has just been verified.
    let mut snapshots = Vec::from_iter(&record.snapshots);
    snapshots.sort_by_key(|(_, snapshot)| snapshot.order());
    for (name, snapshot) in snapshots {
        let target = format!("{volume}@{name}");
        let mut checks = JoinSet::new();
        for (host, part) in snapshot.parts.iter().filter(|(_, part)| part.is_ready) {
            let manager = manager.clone();
            let host = host.clone();
            let disk = part.disk.clone();
            checks.spawn(boxed(async move { (verify_part(&manager, &host, &disk).await, host) }));
        }
        let mut results = with_progress(checks.join_all(), format!("verify of the snapshot {target}"), out).await;
        results.sort_by(|one, other| one.1.cmp(&other.1));
        for (result, host) in results {
            let (line, has_failed) = describe(&target, &host, result);
            out.send(Response::Text(line)).await;
            failed.extend(has_failed.then(|| target.clone()));
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    failed.dedup();
    let message = format!("verify found snapshots that are damaged or unreadable: {}", failed.join(", "));
    Err(Error::of(ErrorKind::Failed, message).next("status"))
}

async fn with_progress<T>(work: impl Future<Output = T>, activity: String, out: &ReplySink) -> T {
    tokio::pin!(work);
    out.set_waiting_for(activity.clone());
    loop {
        if let Ok(result) = timeout(PROGRESS_INTERVAL, &mut work).await {
            return result;
        }
        let sentence = activity.clone();
        out.send(Response::Progress { sentence, percent: None, rate_bytes_per_s: None, seconds_left: None }).await;
    }
}

/// Returns the last reply for a part, with the healed blocks of all steps.
async fn verify_part(manager: &Weak<Manager>, host: &str, disk: &Disk) -> Result<StepReply, SnapshotError> {
    if manager.upgrade().is_some_and(|it| !catalog::is_online(&it.consensus().latest(), host)) {
        return Err(SnapshotError::Offline { node: host.into() });
    }
    let mut block = 0;
    let mut healed = 0;
    loop {
        let question = Question::Verify { volume: disk.volume.clone(), disk: disk.id, block };
        // The step may have to wait for one of a scrub.
        let step: StepReply = ask_online(manager, host, &question, 2 * STEP_TIMEOUT).await?;
        healed += step.healed;
        let Outcome::Until(next) = step.outcome else { return Ok(StepReply { healed, ..step }) };
        block = next;
        sleep(STEP_TIME).await;
    }
}

/// Returns the line about one part, and whether that part fails the command.
fn describe(target: &str, node: &str, result: Result<StepReply, SnapshotError>) -> (String, bool) {
    let StepReply { healed, outcome } = match result {
        Ok(step) => step,
        Err(why) => {
            let is_absent = matches!(why, SnapshotError::Offline { .. });
            return (format!("{target} on {node} was not verified: {why}"), !is_absent);
        }
    };
    let line = match outcome {
        Outcome::Intact if healed == 0 => format!("{target} on {node}: verify found no damage"),
        Outcome::Intact => format!("{target} on {node}: damaged blocks that were healed: {healed}"),
        Outcome::BadBlocks(bad) => format!("{target} on {node}: damaged blocks that no node could heal: {bad}"),
        Outcome::LostChecksums => format!("{target} on {node} has lost checksums that could not be recovered"),
        Outcome::NoChecksums => format!("{target} on {node} was not verified, because it has no checksums"),
        Outcome::Deleted | Outcome::Until(_) => format!("{target} on {node} was removed during the verify"),
    };
    (line, matches!(outcome, Outcome::BadBlocks(_) | Outcome::LostChecksums))
}

/// Replies to `Verify`.
pub(super) async fn serve(node: Arc<Node>, volume: String, disk: DiskId, block: u64, call: MemberCall) {
    let state = node.try_manager().map(|manager| manager.consensus().latest()).unwrap_or_default();
    let part = ready_parts(&state, &volume, node.name()).find(|(.., it)| it.id == disk).map(|(.., it)| it.clone());
    let result = match part {
        Some(part) => scrub::on_part(&node, &part, move |node, disk| step(node, disk, block)).await,
        None => Some(Err(TransferError::NoPart)),
    };
    let result = match result {
        Some(Err(TransferError::NoPart)) => Ok(StepReply { healed: 0, outcome: Outcome::Deleted }),
        Some(result) => result.map_err(|error| Error::of(ErrorKind::Failed, error.to_string())),
        None => Err((&SnapshotError::DiskHangs).into()),
    };
    reply(call, result);
}

/// Checks a part from `block` on, for about `STEP_TIME`. It blocks.
fn step(node: &Arc<Node>, disk: &Disk, mut block: u64) -> Result<StepReply, TransferError> {
    let began = Instant::now();
    let healed_before = scrub_records::of(node, disk.id).healed;
    let outcome = loop {
        match scrub::check(node, disk, block, STEP_BLOCKS)? {
            Checked::Until(next) if began.elapsed() < STEP_TIME => block = next,
            Checked::Until(next) => break Outcome::Until(next),
            Checked::NoChecksums => break Outcome::NoChecksums,
            Checked::All => break finish(node, disk),
        }
    };
    Ok(StepReply { healed: scrub_records::of(node, disk.id).healed.saturating_sub(healed_before), outcome })
}

/// Ends the verify of a part, which counts as a scrub. It blocks.
fn finish(node: &Arc<Node>, disk: &Disk) -> Outcome {
    healing::heal_known_damage(node, disk);
    scrub_records::change(node, disk.id, |record| record.on_scrubbed(clock::time_of_day().as_secs()));
    scrub_records::save(node);
    match scrub_records::of(node, disk.id) {
        record if record.has_lost_checksums => Outcome::LostChecksums,
        record if record.bad.is_empty() => Outcome::Intact,
        record => Outcome::BadBlocks(record.bad.len() as u64),
    }
}
