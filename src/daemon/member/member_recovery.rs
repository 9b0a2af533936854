//! Keeps this node a member when its cluster store fails, is damaged, or no longer counts.
//!
//! ```text
//!            ┌─────────── the store opens ◀────────────┐
//!            ▼                                         │
//!         Running ── a write fails; services stop ──▶ Unusable ── it turns out to be damaged ──▶ Damaged
//!            │                                         ▲                                            │
//!            └── superseded; services stop ──▶ rejoin ─┴──────────────── rejoin ◀───────────────────┘
//! ```
//!
//! A rejoin gives the member a new number and an empty log, so no vote or entry that it has forgotten is counted.
//!
//! Not here: starting and stopping the manager (`member`).

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::grants::SELF_STOP_TIMEOUT;
use shimai_cluster::state::timeline::format_event;
use shimai_io::retry::{Importance, Retry};
use shimai_io::task::spawn_blocking;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_io::{date::date, files};
use shimai_manager::consensus::NewAddresses;
use shimai_manager::{Manager, joining};
use shimai_model::backoff::Backoff;

use super::member_address::check_can_listen;
use super::member_backup::IdentityBackup;
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::membership::directory;
use crate::host::membership::{MemberFile, StoreProblem};
use crate::host::node::ShutdownPhase;
use crate::member;
use crate::monitoring::collector::without_values;

/// The pause before a store that has failed, or a rejoin, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The time that the controller gets to kill the services that have not stopped within [`SELF_STOP_TIMEOUT`].
const KILL_MARGIN: Duration = Duration::from_secs(10);

/// How often the credentials are compared with their copy while the manager runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The pause grows while the store fails again within [`STABLE_AFTER`] of each start.
const RESTART_DELAYS: Backoff = Backoff::new(RETRY_DELAY, Duration::from_secs(16));
const STABLE_AFTER: Duration = Duration::from_secs(30);

/// Free space that a rejoin or a restart after a failed write needs: enough for a new store and its first entries.
const PROBE_BYTES: usize = 128 << 10;

/// The result of an attempt to start the manager.
#[derive(Debug)]
pub(crate) enum StartOutcome {
    Running(Weak<Manager>),
    /// None of the member's addresses can be bound. The message has been reported.
    NoAddress(String),
    /// The node lacks a thread or a descriptor. The message has been reported.
    Failed(String),
    /// The store cannot be read or written for this reason. Its contents may be intact.
    Unusable(String),
    /// The store has lost data, or is a copy.
    Damaged(String),
}

/// The state of the task that supervises the manager.
#[derive(Debug, Default)]
pub(crate) struct StoreRecovery {
    /// Held while the member's files are restored.
    supervisor: Mutex<Supervisor>,
    /// Held during `cluster rebuild` and `cluster readdress`, and while the supervisor starts the manager.
    pub(crate) commands: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Supervisor {
    /// Counts how often the manager was started or stopped on request. A task with an older number ends.
    supervisor_id: u64,
    backup: Option<IdentityBackup>,
}

impl StoreRecovery {
    /// Ends the current supervisor, and returns the number of the next one.
    pub(crate) fn next_supervisor_id(&self, store_error: &StoreProblem) -> u64 {
        let mut supervisor = self.supervisor.lock();
        *supervisor = Supervisor { supervisor_id: supervisor.supervisor_id + 1, backup: None };
        store_error.clear();
        supervisor.supervisor_id
    }
}

/// Restores damaged credentials from their copy, and updates the copy. A first copy is made only of files that the manager has
/// accepted.
pub(crate) fn repair_files(node: &Node, supervisor_id: u64, are_accepted: bool) -> io::Result<()> {
    let mut supervisor = node.recovery.supervisor.lock();
    if supervisor.supervisor_id != supervisor_id {
        return Ok(());
    }
    let dir = directory(node);
    let stored = IdentityBackup::load(&dir);
    match supervisor.backup.as_ref().or(stored.as_ref()) {
        Some(backup) => backup.restore(&dir)?,
        None if are_accepted => {}
        None => return Ok(()),
    }
    let current = supervisor.backup.insert(IdentityBackup::take(&dir)?);
    if stored.as_ref() == Some(current) { Ok(()) } else { current.save(&dir) }
}

/// Changes the member file while the supervisor does not.
pub(super) fn edit_member_file(node: &Node, change: impl FnOnce(&mut MemberFile)) -> Result<(), RequestError> {
    let _supervisor = node.recovery.supervisor.lock();
    let mut file = MemberFile::read(node)?;
    change(&mut file);
    file.write(node)
}

/// Restarts the manager as often as necessary. Ends when the manager is stopped on request.
pub(crate) async fn supervise(node: Arc<Node>, supervisor_id: u64, mut outcome: StartOutcome) {
    let is_wanted = || {
        node.recovery.supervisor.lock().supervisor_id == supervisor_id
            && node.shutdown_phase.current() == ShutdownPhase::NotRequested
    };
    let mut restart_delays = RESTART_DELAYS;
    // Without a manager the node has no health to report, so `store_error` has the reason.
    let mut retry = Retry::new(Importance::Required);
    while is_wanted() {
        match outcome {
            StartOutcome::Running(manager) => {
                node.store_error.clear();
                retry = Retry::new(Importance::Required);
                let started = tokio::time::Instant::now();
                let Some(manager) = watch(&node, supervisor_id, &manager).await else { return };
                let is_superseded = stop_services_and_manager(&node, manager).await;
                while is_superseded && is_wanted() && !rejoin(&node, "the cluster has gone on without it").await {}
                if !is_superseded {
                    // A disk with too little room for the next entry passes the probe, and the store fails again at once.
                    if started.elapsed() >= STABLE_AFTER {
                        restart_delays.reset();
                    }
                    let mut pause = restart_delays.advance();
                    while is_wanted() && !is_writable_after(&node, supervisor_id, pause).await {
                        restart_delays.reset();
                        pause = restart_delays.advance();
                    }
                }
            }
            StartOutcome::NoAddress(_) | StartOutcome::Failed(_) => retry.pause().await,
            StartOutcome::Unusable(why) => {
                node.store_error.report(unusable_message(&why));
                retry.pause().await;
            }
            StartOutcome::Damaged(why) => _ = rejoin(&node, &why).await,
        }
        // A failure here shows again when the manager starts.
        let shared = Arc::clone(&node);
        let _ = spawn_blocking(move || repair_files(&shared, supervisor_id, false)).await;
        // `cluster readdress` changes the files, and then starts the manager itself.
        let _turn = node.recovery.commands.lock().await;
        if !is_wanted() {
            return;
        }
        outcome = member::start(&node).await.unwrap_or_else(|error| StartOutcome::Unusable(error.to_string()));
    }
}

/// Waits, and then checks the directory. The log's reserve can be enough for a start but not for the entry that failed, so opening
/// the store proves nothing.
async fn is_writable_after(node: &Arc<Node>, supervisor_id: u64, pause: Duration) -> bool {
    tokio::time::sleep(pause).await;
    let node = Arc::clone(node);
    let check = move || repair_files(&node, supervisor_id, false).and_then(|()| probe(&directory(&node)));
    matches!(spawn_blocking(check).await, Ok(Ok(())))
}

/// Writes and removes a file.
fn probe(dir: &Path) -> io::Result<()> {
    let path = dir.join("probe");
    files::replace_privately(&path, &vec![0; PROBE_BYTES]).and_then(|()| std::fs::remove_file(&path))
}

fn unusable_message(why: &str) -> String {
    format!("this node has no vote and runs no services until its state directory works again: {why}")
}

/// Stops all services and the manager. Returns whether the store must be replaced.
async fn stop_services_and_manager(node: &Arc<Node>, manager: Arc<Manager>) -> bool {
    let is_superseded = manager.consensus().is_superseded().current();
    match manager.consensus().failure().filter(|_| !is_superseded) {
        Some(why) => node.store_error.report(unusable_message(&why)),
        None => tracing::warn!("the cluster continued without this node's log, so this node rejoins with an empty one"),
    }
    // The other members assume that a service which does not stop is killed, so the controller must run that long.
    let deadline = tokio::time::Instant::now() + SELF_STOP_TIMEOUT + KILL_MARGIN;
    let mut is_empty = manager.retire().await;
    while !is_empty && !is_superseded && tokio::time::Instant::now() < deadline {
        is_empty = manager.retire().await;
    }
    if is_empty {
        manager.stand_down().await;
    }
    drop(manager);
    if let Err(error) = member::stop(node).await {
        tracing::error!("cannot bring down the cluster's volumes on this node: {error}");
    }
    is_superseded
}

/// Asks the other members for a new store, and pauses if that fails. Returns whether it worked.
async fn rejoin(node: &Node, reason: &str) -> bool {
    let attempt = async {
        let dir = directory(node);
        let MemberFile { others, listen, bind, .. } = MemberFile::read(node).map_err(|problem| problem.to_string())?;
        if others.is_empty() {
            return Err(
                "no other member is known; if the store is lost, run `shimai cluster destroy --force`, and create or join a cluster".into()
            );
        }
        // Each rejoin changes the voters, so none is requested before the new store can be written.
        probe(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        // A clone at another address would make the store of its original obsolete while that reboots.
        if bind.all_local(&listen).into_iter().all(|address| check_can_listen(&[address], &[address]).is_err()) {
            let name = node.name();
            return Err(format!(
                "this machine has no address of {name}; unless it is a clone, run `shimai cluster readdress {name}=IP`"
            ));
        }
        let NewAddresses(mut new) = NewAddresses::read(&dir);
        let own = new.remove(node.name());
        let others: Vec<SocketAddr> = new.into_values().flatten().chain(others).collect();
        joining::rejoin(&dir, &others, own).await.map_err(|error| error.to_string())
    };
    let Err(error) = attempt.await else {
        tracing::warn!("this node has rejoined its cluster with an empty store: {reason}");
        return true;
    };
    node.store_error
        .report(format!("this node has no vote and runs no services until it has rejoined: {reason}; {error}"));
    tokio::time::sleep(RETRY_DELAY).await;
    false
}

/// Watches a running manager: logs its timeline, and keeps the member's files current. Returns the manager when its store has
/// failed or no longer counts, and `None` when the manager was stopped.
async fn watch(node: &Arc<Node>, supervisor_id: u64, manager: &Weak<Manager>) -> Option<Arc<Manager>> {
    let receivers = |it: Arc<Manager>| {
        let consensus = it.consensus();
        (consensus.is_superseded(), consensus.store_failure(), consensus.state())
    };
    let (mut superseded, mut failure, mut state) = manager.upgrade().map(receivers)?;
    let mut last_logged = state.current().timeline.last();
    let mut recorded = Vec::new();
    let mut next_check = tokio::time::Instant::now();
    let mut has_warned = false;
    loop {
        let latest = state.current_and_update();
        for it in latest.timeline.after(std::mem::replace(&mut last_logged, latest.timeline.last())) {
            let it = &without_values(it);
            tracing::info!(event = ?it.kind, at = date(it.at.0), "{}", format_event(it));
        }
        let others = latest.members.iter().filter(|(name, _)| *name != node.name());
        let others: Vec<SocketAddr> = others.flat_map(|(_, member)| member.addresses.clone()).collect();
        drop(latest);
        if others != recorded || tokio::time::Instant::now() >= next_check {
            next_check = tokio::time::Instant::now() + CHECK_INTERVAL;
            recorded.clone_from(&others);
            let node = Arc::clone(node);
            let updated = spawn_blocking(move || update_files(&node, supervisor_id, others)).await.ok()?;
            if let Some(why) = updated.as_ref().err().filter(|_| !has_warned) {
                tracing::warn!("cannot update this member's files, and will keep trying: {why}");
            }
            has_warned = updated.is_err();
        }
        tokio::select! {
            is_done = superseded.wait_for(|is_superseded| *is_superseded) => return is_done.ok().and(manager.upgrade()),
            has_failed = failure.wait_for(Option::is_some) => return has_failed.ok().and(manager.upgrade()),
            changed = state.changed() => changed.ok()?,
            () = tokio::time::sleep_until(next_check) => {}
        }
    }
}

/// Repairs the member's files, and records the addresses of the other members.
fn update_files(node: &Node, supervisor_id: u64, others: Vec<SocketAddr>) -> Result<(), RequestError> {
    let repair = || {
        repair_files(node, supervisor_id, true)
            .map_err(|source| RequestError::System { action: format!("write {}", directory(node).display()), source })
    };
    repair()?;
    let supervisor = node.recovery.supervisor.lock();
    // A new store knows no members before it has received the log.
    if supervisor.supervisor_id != supervisor_id || others.is_empty() {
        return Ok(());
    }
    let member_file = MemberFile::read(node)?;
    if member_file.others == others {
        return Ok(());
    }
    MemberFile { others, ..member_file }.write(node)?;
    drop(supervisor);
    repair()
}
