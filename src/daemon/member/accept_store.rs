//! `cluster accept-store`: lets this member use a store that is refused as a copy. The supervisor then starts the manager.

use std::time::Duration;

use shimai_io::date::date;
use shimai_io::task::spawn_blocking;
use shimai_manager::joining::{AdmissionError, MovedStore, StoreError};
use shimai_model::Error;
use shimai_model::warning;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep};

use super::node::Node;
use crate::host::error::RequestError;
use crate::host::membership::{self, MemberFile, alone_warning, cluster_error, directory};

/// How long the supervisor may take for an attempt to rejoin, and for the start after it.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the command waits for the comparison with the other members.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the output, and whether anything has changed. `turn` keeps other recovery commands waiting.
pub(crate) async fn accept_store(
    node: &Node,
    is_dry_run: bool,
    is_forced: bool,
    turn: MutexGuard<'_, ()>,
) -> Result<(String, bool), RequestError> {
    let pending = || node.try_manager().and_then(|manager| manager.consensus().pending_verification());
    let mut lines = Vec::new();
    if let Some(store) = open(node).await? {
        let last = store.state().timeline.after(0).next_back().map_or(0, |event| event.at.0);
        lines.push(format!("the last event in this node's log is from {}", date(last)));
        lines.push(warning!(Requested, "WARNING: if all members have old copies of their stores, the cluster forgets its later changes, and may serve an outdated copy of a volume"));
        refuse_clone(node).await?;
        if is_dry_run {
            return Ok((lines.join("\n"), false));
        }
        let accepted = spawn_blocking(move || store.accept()).await.map_err(|_| RequestError::Interrupted)?;
        accepted.map_err(|error| cluster_error(error.to_string()))?;
        lines.push("the store of this node is accepted".into());
        lines.iter().for_each(|line| tracing::warn!("{line}"));
        if alone_warning(node).is_some() {
            return Ok((lines.join("\n"), true));
        }
        let MemberFile { listen, bind, .. } = MemberFile::read(node)?;
        if let Err(error) = super::check_any_address(bind.all_local(&listen).into_iter()) {
            lines.push(super::no_address_message(node, &error));
            if is_forced {
                lines.push("--force has had no effect yet; repeat it when this node listens".into());
                return Err(cluster_error(lines.join("\n")));
            }
            return Ok((lines.join("\n"), true));
        }
        // The supervisor takes the same lock for its start.
        drop(turn);
        poll(START_TIMEOUT, || node.try_manager().is_some()).await;
    } else if is_dry_run || !is_forced || pending().is_none() {
        let unchanged = || "nothing has changed, because the store of this node is not refused as a copy".to_owned();
        return Ok((pending().unwrap_or_else(unchanged), false));
    }
    if is_forced {
        membership::manager(node).await?.consensus().force_verification();
        let warning = warning!(
            Accepted,
            "WARNING: changes that only the missing members have are given up; replace those members instead of starting them"
        );
        tracing::warn!("{warning}");
        lines.push(warning);
    }
    poll(COMPARISON_TIMEOUT, || pending().is_none()).await;
    lines.extend(membership::manager(node).await?.consensus().pending_verification());
    Ok((lines.join("\n"), true))
}

/// Locks the store if it is a copy. The supervisor also locks it at each of its attempts.
async fn open(node: &Node) -> Result<Option<MovedStore>, RequestError> {
    let deadline = Instant::now() + START_TIMEOUT;
    while node.manager.read().await.is_none() {
        let dir = directory(node);
        match spawn_blocking(move || MovedStore::open(&dir)).await.map_err(|_| RequestError::Interrupted)? {
            Err(StoreError::InUse { .. }) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            opened => return opened.map_err(|error| cluster_error(error.to_string())),
        }
    }
    Ok(None)
}

/// A clone that started would make the others refuse its original.
async fn refuse_clone(node: &Node) -> Result<(), RequestError> {
    let file = MemberFile::read(node)?;
    let is_active = MovedStore::is_original_active(&directory(node), &file.others).await;
    if is_active.map_err(|error| cluster_error(error.to_string()))? {
        let message = AdmissionError::Alive(node.name().to_owned()).to_string();

        return Err(Error::new(message).next("cluster destroy --force --confirm NAME").into());
    }
    Ok(())
}

async fn poll(limit: Duration, is_done: impl Fn() -> bool) {
    let deadline = Instant::now() + limit;
    while !is_done() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}
