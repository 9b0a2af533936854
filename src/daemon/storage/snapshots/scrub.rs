//! Checks this node's snapshot parts against their checksums, one at a time, at the `scrub-interval` of their volumes.
//!
//! A part is open only during a step, so a scrub delays its removal by one step at most.
//!
//! A layer shares most blocks with its ancestors. Its scrub skips those of an ancestor that is intact and not due, so each file
//! is read once. The layer is then due when that ancestor is, so short-lived snapshots keep no old block from being checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Disk, DiskId, Volume};
use shimai_cluster::state::ClusterState;
use shimai_config::ChecksumConfig;
use shimai_io::clock;
use shimai_io::task::spawn_blocking;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_model::units::BLOCK_BYTES;
use tokio::time::{Instant, sleep, timeout};

use super::exports::ready_parts;
use super::part::BusyMark;
use super::transfer::{TransferError, ready_part};
use super::{healing, part_table, scrub_records};
use crate::storage::node::Node;

/// The blocks of one step: 32 MiB.
pub(super) const STEP_BLOCKS: u64 = 8192;

/// Without `scrub-rate`, the pause after a step is this many times as long as the step. A busy disk thus slows the scrub.
const PAUSE_FACTOR: u32 = 4;

/// How long the other parts wait for a step, whose pool may hang.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// How long one part is scrubbed before its position is saved and the catalog is read again.
const TURN_TIME: Duration = Duration::from_secs(30);

/// The first pause before a damaged part is healed again. It doubles up to `RETRY_DELAY`.
const HEALING_DELAY_MIN: Duration = Duration::from_secs(10);

/// The pause before a part that has failed is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(3600);

/// The shortest time between two searches for work while there is none.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Scrubber {
    /// When a step has last failed, by part.
    failed: BTreeMap<DiskId, Instant>,
    /// The last attempt to heal each part that is still damaged.
    tried: BTreeMap<DiskId, HealingAttempt>,
    /// The parts that were opened to record whether they have a table.
    inspected: BTreeSet<DiskId>,
}

struct HealingAttempt {
    at: Instant,
    /// The pause before the next attempt, unless one of the other fields changes.
    delay: Duration,
    /// The nodes that were online with the snapshot.
    online: Vec<String>,
    had_lost_checksums: bool,
}

/// Runs until the manager ends.
pub(super) async fn run(node: &Weak<Node>, manager: &Weak<Manager>) {
    let Some(mut states) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    let Some(loading) = node.upgrade() else { return };
    // After a failure, the first scrub of a part loads them.
    let _ = spawn_blocking(move || scrub_records::load(&loading)).await;
    let mut scrubber = Scrubber::default();
    let mut ending = states.clone();
    let work = async {
        while let Some(node) = node.upgrade() {
            let state = states.current_and_update();
            let pause = scrubber.run_once(&node, &state).await;
            let wanted = Arc::clone(&node.snapshots.scrub_wanted);
            drop((node, state));
            if !pause.is_zero() {
                tokio::select! {
                    _ = timeout(pause, states.changed()) => {}
                    () = wanted.notified() => {}
                }
                sleep(SEARCH_INTERVAL_MIN).await;
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = async { while ending.changed().await.is_ok() {} } => {}
    }
}

impl Scrubber {
    /// Gives the oldest due part of each volume one turn. Returns the time until more is due.
    async fn run_once(&mut self, node: &Arc<Node>, state: &ClusterState) -> Duration {
        self.failed.retain(|_, at| at.elapsed() < RETRY_DELAY);
        self.tried.retain(|disk, _| scrub_records::of(node, *disk).is_damaged());
        let inspected = std::mem::take(&mut self.inspected);
        let mut pause = RETRY_DELAY;
        let mut parts = BTreeSet::new();
        for (name, volume) in state.catalog.volumes.iter().filter(|(_, it)| !it.snapshots.is_empty()) {
            let options = checksum_options(volume);
            let mut own = Vec::from_iter(ready_parts(state, name, node.name()));
            own.sort_by_key(|(_, snapshot, _)| snapshot.order());
            let mut has_had_turn = false;
            for (_, snapshot, disk) in own {
                parts.insert(disk.id.to_string());
                let record = scrub_records::of(node, disk.id);
                if volume.has_checksums() && !record.has_had_table {
                    self.inspected.insert(disk.id);
                    if !inspected.contains(&disk.id) {
                        on_part(node, disk, record_table).await;
                    }
                }
                if record.is_damaged() {
                    let online =
                        snapshot.parts.iter().filter(|(it, part)| part.is_ready && catalog::is_online(state, it));
                    let online = online.map(|(it, _)| it.clone()).collect();
                    pause = pause.min(self.retry_healing(node, disk, online, record.has_lost_checksums).await);
                }
                // A schedule begins scrubs even without an interval.
                let interval = options.scrub_interval.or((record.position > 0).then_some(Duration::ZERO));
                let Some(interval) = interval.filter(|_| !self.failed.contains_key(&disk.id)) else {
                    continue;
                };
                let due_in = record.due_in(snapshot.at.0, interval.as_secs(), clock::time_of_day().as_secs());
                pause = pause.min(Duration::from_secs(due_in));
                // The later parts wait, so that they can skip what they share with this one.
                if due_in == 0
                    && !std::mem::replace(&mut has_had_turn, true)
                    && scrub_for_a_turn(node, disk, options.scrub_rate).await.is_none()
                {
                    self.failed.insert(disk.id, Instant::now());
                }
            }
        }
        if scrub_records::has_others_than(node, &parts) {
            let node = Arc::clone(node);
            let _ = spawn_blocking(move || scrub_records::save(&node)).await;
        }
        pause
    }

    /// Heals a damaged part if that is due. Returns the time until the next attempt.
    async fn retry_healing(
        &mut self,
        node: &Arc<Node>,
        disk: &Disk,
        online: Vec<String>,
        had_lost_checksums: bool,
    ) -> Duration {
        let last =
            self.tried.get(&disk.id).filter(|it| it.online == online && it.had_lost_checksums == had_lost_checksums);
        if let Some(left) = last.and_then(|it| it.delay.checked_sub(it.at.elapsed())) {
            return left;
        }
        let delay = last.map_or(HEALING_DELAY_MIN, |it| RETRY_DELAY.min(2 * it.delay));
        on_part(node, disk, healing::heal_known_damage).await;
        self.tried.insert(disk.id, HealingAttempt { at: Instant::now(), delay, online, had_lost_checksums });
        delay
    }
}

fn checksum_options(volume: &Volume) -> ChecksumConfig {
    ChecksumConfig::parse(|option| volume.options.get(&["disk", option].join(".")).map(String::as_str))
}

/// Records whether a part has a table. Its next reader reports any error. It blocks.
fn record_table(node: &Arc<Node>, disk: &Disk) {
    if let Ok((disk, size)) = ready_part(node, &disk.volume, disk.id) {
        let _ = part_table::open_alone(node, &disk, size);
    }
}

/// Returns `None` if a step has failed.
async fn scrub_for_a_turn(node: &Arc<Node>, disk: &Disk, rate: Option<u64>) -> Option<()> {
    let turn = Instant::now();
    let mut is_finished = false;
    while !is_finished && turn.elapsed() < TURN_TIME {
        let began = Instant::now();
        // With a rate, a step takes a second at most.
        let blocks = rate.map_or(STEP_BLOCKS, |rate| (rate / BLOCK_BYTES).clamp(1, STEP_BLOCKS));
        is_finished = match on_part(node, disk, move |node, disk| step(node, disk, blocks)).await? {
            Ok(is_finished) => is_finished,
            Err(TransferError::NoPart | TransferError::Cancelled) => return None,
            Err(error) => {
                tracing::warn!(resource = disk.volume, "cannot scrub a snapshot: {error}");
                return None;
            }
        };
        let allowed = rate.map(|rate| Duration::from_millis(blocks * BLOCK_BYTES * 1000 / rate));
        sleep(allowed.map_or(began.elapsed() * PAUSE_FACTOR, |time| time.saturating_sub(began.elapsed()))).await;
    }
    let node = Arc::clone(node);
    spawn_blocking(move || scrub_records::save(&node)).await.ok()
}

/// Runs blocking work while the part cannot be removed. Returns `None` if this or earlier work on it hangs.
pub(super) async fn on_part<T: Send + 'static>(
    node: &Arc<Node>,
    disk: &Disk,
    work: impl FnOnce(&Arc<Node>, &Disk) -> T + Send + 'static,
) -> Option<T> {
    let _turn = node.snapshots.check_turns.take(&disk.id.to_string()).await;
    // The task that has built the part keeps its mark for a moment after the part is ready.
    if node.snapshots.parts.lock().contains_key(&disk.id) {
        sleep(SEARCH_INTERVAL_MIN).await;
    }
    let (busy, ..) = BusyMark::set(node, disk.id)?;
    let node = Arc::clone(node);
    let disk = disk.clone();
    let task = spawn_blocking(move || {
        let _busy = busy;
        work(&node, &disk)
    });
    timeout(STEP_TIMEOUT, task).await.ok()?.ok()
}

/// Checks and heals the next `blocks` of a part. Returns whether the scrub has finished. It blocks.
pub(super) fn step(node: &Arc<Node>, disk: &Disk, blocks: u64) -> Result<bool, TransferError> {
    let checked = check(node, disk, scrub_records::of(node, disk.id).position, blocks)?;
    scrub_records::change(node, disk.id, |record| match checked {
        Checked::Until(end) => record.position = end,
        Checked::All | Checked::NoChecksums => record.on_scrubbed(clock::time_of_day().as_secs()),
    });
    Ok(!matches!(checked, Checked::Until(_)))
}

/// How far [`check`] has got.
#[derive(Clone, Copy)]
pub(super) enum Checked {
    /// The blocks from this one on are left.
    Until(u64),
    All,
    /// The snapshot was taken without checksums.
    NoChecksums,
}

/// Checks and heals so many `blocks` of a part, from `first` on. It blocks.
pub(super) fn check(node: &Arc<Node>, disk: &Disk, first: u64, blocks: u64) -> Result<Checked, TransferError> {
    let (_, size) = ready_part(node, &disk.volume, disk.id)?;
    let failed = |source| TransferError::Read { path: disk.path.clone(), source };
    let mut image = part_table::open(node, disk, size).map_err(failed)?;
    let is_start = first == 0 && blocks > 0;
    if is_start && image.chain().mend_index().map_err(failed)? {
        tracing::warn!(
            resource = disk.volume,
            "one copy of the index of the snapshot {} was damaged, and is rewritten",
            disk.path
        );
    }
    if !image.is_checked() {
        return Ok(Checked::NoChecksums);
    }
    let ancestor = checked_ancestor(node, disk, &image.chain().ancestors()).filter(|_| blocks > 0);
    scrub_records::change(node, disk.id, |record| {
        if is_start {
            record.on_scrub_begun();
        }
        let earlier = record.shared_checked_at.filter(|_| !is_start);
        record.shared_checked_at = earlier.into_iter().chain(ancestor.map(|(_, checked_at)| checked_at)).min();
    });
    let (ranges, end) = match ancestor {
        Some((id, _)) => image.chain().blocks_since(id, first, blocks).map_err(failed)?,
        None => {
            let end = image.blocks().min(first.saturating_add(blocks));
            (Vec::from_iter(Some(first..end).filter(|it| !it.is_empty())), end)
        }
    };
    let mut damaged = Vec::new();
    for range in ranges {
        damaged.extend(image.check(range).map_err(failed)?.iter().map(|it| it.block));
    }
    if !damaged.is_empty() {
        healing::heal(node, disk, &damaged);
    }
    Ok(if end == image.blocks() { Checked::All } else { Checked::Until(end) })
}

/// The nearest of a part's `ancestors` whose blocks need no check now, and when they last had one.
fn checked_ancestor(node: &Node, disk: &Disk, ancestors: &[u64]) -> Option<(u64, u64)> {
    let state = node.try_manager()?.consensus().latest();
    let interval = checksum_options(state.catalog.volumes.get(&disk.volume)?).scrub_interval;
    ancestors.iter().find_map(|id| {
        let (_, snapshot, _) = ready_parts(&state, &disk.volume, node.name()).find(|(.., part)| part.id.0 == *id)?;
        let record = scrub_records::of(node, DiskId(*id));
        let is_due =
            interval.is_some_and(|it| record.due_in(snapshot.at.0, it.as_secs(), clock::time_of_day().as_secs()) == 0);
        (record.scrubbed_at.is_some() && !record.is_damaged() && !is_due)
            .then(|| (*id, record.checked_at(snapshot.at.0)))
    })
}
