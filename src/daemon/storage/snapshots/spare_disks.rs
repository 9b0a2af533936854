//! Reads a whole part of a snapshot, and heals it from *spare* disks: discarded ones that had the same or similar data, and
//! copies of the volume.
//!
//! Invariant: a spare disk may differ from the snapshot, so its block is used only if it matches the part's own checksum.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_checksums::block_crc;
use shimai_cluster::catalog::{Disk, DiskId};
use shimai_cluster::state::timeline::EventKind;
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_manager::consensus::MemberCall;
use shimai_model::Error;
use shimai_model::units::BLOCK_BYTES;

use super::transfer::{TransferError, open_chain, pool_of, ready_part};
use super::{Question, SnapshotError, ask_online, healing, part_table, scrub_records};
use crate::host::member_calls;
use crate::storage::node::Node;
use crate::storage::volumes::lock_disk;

/// The blocks that one question checks: 64 MiB.
const STEP_BLOCKS: u64 = 16_384;

/// How long a node may take for one step, and for one block of a spare disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// The check of one part.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartCheck {
    pub(crate) volume: String,
    pub(crate) snapshot: String,
    pub(crate) part: DiskId,
    /// The spare disks, each after its node.
    pub(crate) spares: Vec<(String, DiskId)>,
}

/// The damage that is left after a check.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartDamage {
    /// The number of damaged blocks.
    pub(crate) blocks: u64,
    /// Whether a spare disk may have one of them, although it could not be used.
    pub(crate) needs_spares: bool,
}

/// The damage in the blocks of one step, and the block at which the next step begins.
type StepReply = (PartDamage, Option<u64>);

/// What the spare disks that have replied hold at each byte offset.
type Candidates = BTreeMap<u64, Vec<Vec<u8>>>;

impl PartCheck {
    /// Has `node` check its whole part. Returns `None` if `is_wanted` has cancelled that.
    pub(crate) async fn run(
        &self,
        manager: &Weak<Manager>,
        node: &str,
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<PartDamage>, SnapshotError> {
        let mut total = PartDamage::default();
        let mut first = 0;
        while is_wanted() {
            let question = Question::CheckPart { check: self.clone(), first };
            let (damage, next): StepReply = ask_online(manager, node, &question, STEP_TIMEOUT).await?;
            total.blocks += damage.blocks;
            total.needs_spares |= damage.needs_spares;
            let Some(next) = next else { return Ok(Some(total)) };
            first = next;
        }
        Ok(None)
    }

    /// Replies to `CheckPart`.
    pub(super) async fn serve(self, node: Arc<Node>, first: u64, call: MemberCall) {
        // The lock excludes a removal, and limits a hung pool to one thread.
        let _guard = lock_disk(&node, self.part).await;
        member_calls::reply(call, self.step(node, first).await.map_err(|error| Error::new(error.to_string())));
    }

    async fn step(self, node: Arc<Node>, first: u64) -> Result<StepReply, TransferError> {
        let own = Arc::clone(&node);
        let volume = self.volume.clone();
        let part = self.part;
        let (disk, size) = spawn_blocking(move || ready_part(&own, &volume, part)).await??;
        let all = size.div_ceil(BLOCK_BYTES);
        let own = Arc::clone(&node);
        let part = disk.clone();
        let blocks = first.min(all)..all.min(first.saturating_add(STEP_BLOCKS));
        let next = Some(blocks.end).filter(|end| *end < all);
        let failed = |source| TransferError::Read { path: disk.path.clone(), source };
        let damaged = spawn_blocking(move || part_table::open(&own, &part, size)?.check(blocks)).await?;
        let damaged = Vec::from_iter(damaged.map_err(failed)?.iter().map(|it| it.block));
        // Without its checksums, a block that can be read may still be damaged.
        let needs_spares = scrub_records::of(&node, disk.id).has_lost_checksums;
        if damaged.is_empty() {
            return Ok((PartDamage { blocks: 0, needs_spares }, next));
        }
        let candidates = self.read_spares(&node, &damaged).await;
        let part = disk.clone();
        let left = spawn_blocking(move || self.heal(&node, (&part, size), &damaged, &candidates)).await?;
        let left = left.map_err(failed)?;
        Ok((PartDamage { needs_spares: needs_spares || left.needs_spares, ..left }, next))
    }

    async fn read_spares(&self, node: &Node, blocks: &[u64]) -> Candidates {
        let manager = node.try_manager().as_ref().map(Arc::downgrade).unwrap_or_default();
        let mut found = Candidates::new();
        for (host, disk) in &self.spares {
            for &block in blocks {
                match ask_online(&manager, host, &Question::ReadSpare { disk: *disk, block }, BLOCK_TIMEOUT).await {
                    Ok(data) => found.entry(block * BLOCK_BYTES).or_default().push(data),
                    Err(SnapshotError::Call(member_calls::AskError::Refused(_))) => {}
                    // A node that hangs must not cost its timeout for every block.
                    Err(_) => break,
                }
            }
        }
        found
    }

    /// Heals the sorted `blocks` from the spare disks, and then from the other parts. It blocks.
    fn heal(
        &self,
        node: &Arc<Node>,
        (disk, size): (&Disk, u64),
        blocks: &[u64],
        candidates: &Candidates,
    ) -> io::Result<PartDamage> {
        let mut image = part_table::open(node, disk, size)?;
        let mut lacking = BTreeSet::new();
        let span = blocks[0]..blocks[blocks.len() - 1] + 1;
        let mut find = |range: Range<u64>, expected: u32| {
            let replies = candidates.get(&range.start)?;
            let mut versions = replies.iter().filter_map(|data| data.get(..(range.end - range.start) as usize));
            let found = versions.find(|data| block_crc(data) == expected);
            lacking.extend((found.is_none() && replies.len() == self.spares.len()).then_some(range.start));
            found.map(<[u8]>::to_vec)
        };
        // The operator may have reused an adopted disk that a rollback has left behind.
        let damaged = if disk.pool.is_some() { image.check(span.clone())? } else { Vec::new() };
        if let Some(first) = damaged.first() {
            let count = damaged.len() - image.repair(&damaged, &mut find)?.len();
            if scrub_records::change(node, disk.id, |it| it.on_checked(&[], &[], count as u64)).has_first_healed {
                let snapshot = &self.snapshot;
                let offset = first.offset();
                let detail = format!("{count} in the snapshot {snapshot}, from byte {offset} on");
                node.storage_reports.add(EventKind::BlocksHealed, &self.volume, node.name(), &detail);
            }
        }
        healing::heal(node, disk, blocks);
        let left = image.check(span)?;
        Ok(PartDamage {
            blocks: left.len() as u64,
            needs_spares: left.iter().any(|it| !lacking.contains(&it.offset())),
        })
    }
}

/// Replies to `ReadSpare`.
pub(super) async fn serve_block(node: Arc<Node>, disk: DiskId, block: u64, call: MemberCall) {
    let guard = lock_disk(&node, disk).await;
    spawn_blocking(move || {
        let _guard = guard;
        member_calls::reply(call, read_block(&node, disk, block).map_err(|error| Error::new(error.to_string())));
    });
}

/// Reads a block of a disk that has a tombstone or is a copy on this node. It is empty beyond the end of the disk. It blocks.
fn read_block(node: &Node, disk: DiskId, block: u64) -> Result<Vec<u8>, TransferError> {
    let state = node.try_manager().ok_or(TransferError::Cancelled)?.consensus().latest();
    let tombstone = state.catalog.tombstones.get(&disk).filter(|it| it.node == node.name());
    let mut copies = state.catalog.volumes.values().filter_map(|it| Some(&it.copies.get(node.name())?.disk));
    let disk = tombstone.map(|it| &it.disk).or_else(|| copies.find(|it| it.id == disk)).ok_or(TransferError::NoPart)?;
    let failed = |source| TransferError::Read { path: disk.path.clone(), source };
    let range = block.saturating_mul(BLOCK_BYTES)..block.saturating_add(1).saturating_mul(BLOCK_BYTES);
    let family = disk.pool.as_ref().map(|_| pool_of(node, &state, disk)?.family(disk)).transpose()?;
    let layer = family.map(|family| family.header(disk.id.0)).transpose().map_err(failed)?.flatten();
    // The catalog no longer has the size of a discarded image.
    match open_chain(node, disk, layer.map_or(range.end, |header| header.bytes)) {
        Ok(chain) if range.start < chain.bytes() => {
            chain.read_alone(range.start..range.end.min(chain.bytes())).map_err(failed)
        }
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => Err(failed(error)),
        _ => Ok(Vec::new()),
    }
}
