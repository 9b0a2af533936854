//! Asks the nodes what their scrubs know about a snapshot, and has one scrubbed ahead of its time.

use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{self, Disk, DiskId, Snapshot};
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_model::Error;

use super::exports::ready_parts;
use super::scrub::{self, STEP_BLOCKS};
use super::transfer::TransferError;
use super::{Question, ask_online, caught_up, scrub_records};
use crate::storage::node::Node;

/// How long a node may take for its reply, which can include one step of a scrub.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// What is known about a part. A snapshot has the first of these that one of its parts has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Condition {
    /// A scrub has read all of it, and no damage is left.
    Intact,
    /// Its first scrub is running.
    Scrubbing,
    Unread,
    /// Its node does not reply, or cannot open it.
    Unreachable,
    Damaged,
}

impl Condition {
    /// The condition of a snapshot. With `scrubs`, an unread part starts its scrub, preferably that of `own_node`.
    pub(crate) async fn of(manager: &Weak<Manager>, own_node: &str, snapshot: &Snapshot, scrubs: bool) -> Self {
        let Some(state) = manager.upgrade().map(|it| it.consensus().latest()) else { return Self::Unreachable };
        let mut parts = Vec::from_iter(&snapshot.parts);
        let mut best = Self::Damaged;
        parts.sort_by_key(|(node, _)| *node != own_node);
        for (node, part) in parts {
            let volume = part.disk.volume.clone();
            let disk = part.disk.id;
            let version = state.catalog.version;
            let question = Question::Condition { volume, disk, version, scrubs };
            let reply = match catalog::is_online(&state, node) {
                true => ask_online(manager, node, &question, REPLY_TIMEOUT).await.ok(),
                false => None,
            };
            best = best.min(reply.unwrap_or(Self::Unreachable));
            if best <= Self::Scrubbing {
                break;
            }
        }
        best
    }

    fn recorded(node: &Node, disk: DiskId) -> Self {
        match scrub_records::of(node, disk) {
            record if record.is_damaged() => Self::Damaged,
            record if record.scrubbed_at.is_some() => Self::Intact,
            record if record.position > 0 => Self::Scrubbing,
            _ => Self::Unread,
        }
    }
}

/// The reply to `Condition`.
pub(super) async fn of_part(
    node: Arc<Node>,
    (volume, disk): (String, DiskId),
    version: u64,
    scrubs: bool,
) -> Result<Condition, Error> {
    let (_, state) = caught_up(&node, version).await.map_err(|error| Error::from(&error))?;
    let part = ready_parts(&state, &volume, node.name()).find(|(.., it)| it.id == disk).map(|(.., it)| it.clone());
    let (Some(part), loading) = (part, Arc::clone(&node)) else { return Ok(Condition::Unreachable) };
    if !matches!(spawn_blocking(move || scrub_records::load(&loading)).await, Ok(Ok(()))) {
        return Ok(Condition::Unreachable);
    }
    let known = Condition::recorded(&node, disk);
    if known != Condition::Scrubbing && !(scrubs && known == Condition::Unread) {
        return Ok(known);
    }
    let is_readable = matches!(scrub::on_part(&node, &part, begin_scrub).await, Some(Ok(())));
    Ok(if is_readable { Condition::recorded(&node, disk) } else { Condition::Unreachable })
}

/// Takes the first step of a scrub, which the scrub task continues. During a scrub, only opens the part. It blocks.
fn begin_scrub(node: &Arc<Node>, disk: &Disk) -> Result<(), TransferError> {
    if Condition::recorded(node, disk.id) != Condition::Unread {
        return scrub::check(node, disk, 0, 0).map(drop);
    }
    scrub::step(node, disk, STEP_BLOCKS)?;
    scrub_records::save(node);
    node.snapshots.scrub_wanted.notify_one();
    Ok(())
}
