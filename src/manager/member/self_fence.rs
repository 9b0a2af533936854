//! Manages this node's self-fencing mechanisms: its watchdog, and its slots on shared disks.
//!
//! Other nodes rely on both. So they start as soon as the configuration names them for this node, and stop only when
//! nothing that needs them runs here.
//!
//! Not here: timely feeding (`fencing::watchdog_feeder`), polling the slot (`fencing::slot_watcher`), and relying on
//! them (`cluster::fencing`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{MemberTask, SelfStopOutcome, TaskEvent};
use crate::fencing::pill::PillError;
use crate::fencing::slot_watcher::{SlotSettings, SlotWatcher};
use crate::fencing::watchdog::{STOP_FEEDING_ATTRIBUTE, TIMEOUT_ATTRIBUTE, WHOLE_NODE_ATTRIBUTE};
use crate::fencing::watchdog_feeder::WatchdogFeeder;
use shimai_cluster::fencing::built_in::{
    POISON_PILL, WATCHDOG, WATCHDOG_ERROR_ATTRIBUTE, guards_whole_node, timeout_of,
};
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::slot::SelfFenceAction;
use shimai_io::clock;
use shimai_io::task::spawn_blocking;
use shimai_io::watchdog::{Watchdog, reboot_or_power_off};
use shimai_model::time::Instant;

/// The delay before retrying a watchdog or slot that failed to start.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// How far ahead the feeding deadline is set while the node runs nothing.
const IDLE_FEED_AHEAD: Duration = Duration::from_secs(2);

/// The state of this node's watchdog and poison-pill slots.
#[derive(Debug, Default)]
pub(super) struct SelfFence {
    /// The fence devices that this node may use.
    devices: Vec<FenceDevice>,
    feeder: Option<WatchdogFeeder>,
    /// Why the last attempt to open the configured watchdog has failed.
    watchdog_error: Option<String>,
    /// Whether `whole-node` is set: another manager runs services here, so the node never counts as empty.
    is_whole_node: bool,
    /// The slot watchers by disk. `None` while one is starting.
    slots: BTreeMap<PathBuf, Option<SlotWatcher>>,
    /// When the configuration was last checked.
    checked_at: Option<Instant>,
    /// The daemon is exiting, so nothing more is started.
    is_exiting: bool,
}

impl SelfFence {
    pub(super) fn watchdog_timeout(&self) -> Option<Duration> {
        self.feeder.as_ref().map(WatchdogFeeder::timeout)
    }

    /// Takes the fence devices of a new configuration.
    pub(super) fn set_devices(&mut self, devices: &[FenceDevice]) {
        self.devices = devices.to_vec();
        self.recheck_now();
    }

    /// Makes the next pass check the configuration immediately.
    pub(super) fn recheck_now(&mut self) {
        self.checked_at = None;
    }
}

impl MemberTask {
    /// Starts the configured watchdog and slot watchers that are not running yet.
    pub(super) fn start_self_fencing(&mut self) {
        let now = clock::now();
        if self.self_fence.is_exiting || self.self_fence.checked_at.is_some_and(|at| now.since(at) < RETRY_DELAY) {
            return;
        }
        self.self_fence.checked_at = Some(now);
        let devices = self.self_fence.devices.clone();
        let watchdog_devices =
            || devices.iter().filter(|device| device.agent == WATCHDOG && device.hosts.names(&self.node));
        self.self_fence.is_whole_node = watchdog_devices().any(|device| guards_whole_node(&device.parameters));
        match watchdog_devices()
            .filter_map(|device| timeout_of(&device.parameters))
            .min()
            .filter(|_| self.self_fence.feeder.is_none())
        {
            // Opening the watchdog arms it, so a node that boots alone would reset in a loop. The slots wait too,
            // because they announce the watchdog only once.
            Some(_) if self.self_fence.is_whole_node && !self.is_safe_from_fencing() => {
                return self.self_fence.recheck_now();
            }
            Some(timeout) => self.open_watchdog(timeout),
            None => self.self_fence.watchdog_error = None,
        }
        let pill_devices = devices.iter().filter(|device| device.agent == POISON_PILL);
        let disks: Vec<PathBuf> =
            pill_devices.filter_map(|device| device.parameters.0.get("disk").map(PathBuf::from)).collect();
        self.self_fence.slots.retain(|disk, _| disks.contains(disk));
        for disk in disks {
            if !self.self_fence.slots.contains_key(&disk) {
                self.self_fence.slots.insert(disk.clone(), None);
                self.start_slot_watcher(
                    disk,
                    self.self_fence.feeder.as_ref().map_or(Duration::ZERO, WatchdogFeeder::timeout),
                );
            }
        }
    }

    /// Whether no node can be waiting for this node's watchdog: it recently had quorum, and was not told to stop
    /// feeding.
    fn is_safe_from_fencing(&self) -> bool {
        clock::now() < self.quorate_until && self.state.attribute(&self.node, STOP_FEEDING_ATTRIBUTE).is_none()
    }

    /// Opens the watchdog. It is not fed until `update_self_fence_deadlines` allows that.
    fn open_watchdog(&mut self, timeout: Duration) {
        let path = &self.host.watchdog;
        let opened = Watchdog::open(path, timeout).map_err(|error| error.to_string());
        if opened.as_ref().is_ok_and(|opened_watchdog| !opened_watchdog.can_stop()) {
            tracing::warn!("{} cannot be stopped (nowayout): stopping shimaid resets this machine", path.display());
        }
        match opened.and_then(|opened_watchdog| {
            WatchdogFeeder::start(opened_watchdog, clock::now()).map_err(|error| error.to_string())
        }) {
            Ok(feeder) => {
                tracing::info!("{} resets this node {:?} after it loses its lease", path.display(), feeder.timeout());
                self.self_fence.feeder = Some(feeder);
                self.self_fence.watchdog_error = None;
            }
            Err(error) => {
                tracing::error!("other nodes rely on this node's watchdog, but it cannot be opened: {error}");
                self.self_fence.watchdog_error = Some(error);
            }
        }
    }

    /// Starts polling a slot, on a blocking thread because the disk may hang.
    fn start_slot_watcher(&self, disk: PathBuf, watchdog: Duration) {
        let node = self.node.clone();
        let incarnation = self.consensus.incarnation();
        let events = self.events.clone();
        let program = self.host.self_fence.clone();
        spawn_blocking(move || {
            let settings = SlotSettings { disk: disk.clone(), node, incarnation, watchdog };
            let watcher =
                SlotWatcher::start(settings, move |ending, why| fence_machine(program.as_deref(), ending, why));
            let _ = events.send(TaskEvent::SlotWatcherStarted { disk, watcher });
        });
    }

    pub(super) fn on_slot_watcher_started(&mut self, disk: PathBuf, watcher: Result<SlotWatcher, PillError>) {
        match watcher {
            Ok(watcher) if self.self_fence.slots.contains_key(&disk) => {
                _ = self.self_fence.slots.insert(disk, Some(watcher))
            }
            // The disk was removed from the configuration meanwhile.
            Ok(_) => {}
            Err(error) => {
                tracing::error!("this node cannot be fenced through the shared disk: {error}");
                self.self_fence.slots.remove(&disk);
            }
        }
    }

    /// Updates the deadlines of the watchdog and the slots, and announces the watchdog to the other members.
    pub(super) fn update_self_fence_deadlines(&mut self) {
        let now = clock::now();
        let lease_end = self.quorate_until;
        let is_wanted = self.state.attribute(&self.node, STOP_FEEDING_ATTRIBUTE).is_some();
        if let Some(feeder) = self.self_fence.feeder.as_ref().filter(|_| self.controller.may_feed_watchdog(now)) {
            match self.controller.rest() {
                Some(SelfStopOutcome::Empty)
                    if !self.self_fence.is_whole_node
                        && self.state.attribute(&self.node, WHOLE_NODE_ATTRIBUTE).is_none() =>
                {
                    feeder.feed_until(now + IDLE_FEED_AHEAD)
                }
                _ if is_wanted => {}
                _ => feeder.feed_until(lease_end),
            }
        }
        // After a pause, the slot has not been reached for as long.
        let extended_end = lease_end + self.controller.timing().extension();
        self.self_fence.slots.values().flatten().for_each(|watcher| watcher.leased_until(extended_end));
        self.announce(
            TIMEOUT_ATTRIBUTE,
            self.self_fence.feeder.as_ref().map(|feeder| feeder.timeout().as_millis().to_string()),
        );
        self.announce(WATCHDOG_ERROR_ATTRIBUTE, self.self_fence.watchdog_error.clone());
        self.announce(WHOLE_NODE_ATTRIBUTE, self.self_fence.is_whole_node.then(|| true.to_string()));
    }

    pub(super) fn fence_self(&self, why: &'static str) {
        let program = self.host.self_fence.clone();
        spawn_blocking(move || fence_machine(program.as_deref(), SelfFenceAction::Reboot, why));
    }

    /// Stops the slot watchers and disarms the watchdog, when the daemon exits with nothing running.
    pub(super) fn stop_self_fencing(&mut self) {
        self.self_fence.slots.clear();
        self.self_fence.is_exiting = true;
        if self.self_fence.is_whole_node
            && self.self_fence.feeder.is_some()
            && self.state.attribute(&self.node, TIMEOUT_ATTRIBUTE).is_some()
        {
            return tracing::error!(
                "other nodes still rely on the watchdog, so it stays armed and will reset this machine"
            );
        }
        if let Some(Err(error)) = self.self_fence.feeder.take().map(WatchdogFeeder::stop) {
            tracing::error!("cannot disarm the watchdog, so it will reset this machine: {error}");
        }
    }
}

/// Fences this machine, with `program` if there is one and otherwise through the kernel.
fn fence_machine(program: Option<&Path>, ending: SelfFenceAction, why: &str) {
    tracing::error!("this node is fencing itself: {why}");
    let is_reboot = ending == SelfFenceAction::Reboot;
    let error = match program {
        Some(program) => match Command::new(program).arg(if is_reboot { "reboot" } else { "off" }).status() {
            Ok(status) => format!("{} exited with {status}, but this node is still running", program.display()),
            Err(error) => format!("{}: {error}", program.display()),
        },
        None => reboot_or_power_off(is_reboot).to_string(),
    };
    tracing::error!("self-fencing failed: {error}");
}
