//! Manages this node's self-fencing mechanisms: its watchdog, and its slots on shared disks.
//!
//! Other nodes rely on both. So they start as soon as the configuration names them for this node, and stop only when
//! nothing that needs them runs here.
//!
//! Not here: timely feeding (`fencing::keeper`), polling the slot (`fencing::watcher`), and relying on them
//! (`cluster::fencing`).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::{Event, Member, Rest};
use crate::fencing::keeper::Keeper;
use crate::fencing::watchdog::{STARVE, TIMEOUT, WHOLE};
use crate::fencing::watcher::{Listener, Watcher};
use shimai_cluster::effective;
use shimai_cluster::fencing::built_in::{POISON_PILL, WATCHDOG, guards_whole_node, timeout_of};
use shimai_cluster::fencing::device::Device;
use shimai_cluster::fencing::slot::Ending;
use shimai_io::clock;
use shimai_io::watchdog::{Watchdog, end_machine};
use shimai_model::time::Instant;

/// The delay before retrying a watchdog or slot that failed to start.
const AGAIN: Duration = Duration::from_secs(10);

/// How far ahead the feeding deadline is set while the node runs nothing.
const REST: Duration = Duration::from_secs(2);

/// The state of this node's watchdog and poison-pill slots.
#[derive(Debug, Default)]
pub(super) struct Guard {
    keeper: Option<Keeper>,
    /// Whether `whole-node` is set: another manager runs services here, so the node never counts as empty.
    is_whole: bool,
    /// The slot watchers by disk. `None` while one is starting.
    slots: BTreeMap<PathBuf, Option<Watcher>>,
    /// When the configuration was last checked.
    looked: Option<Instant>,
    /// The daemon is exiting, so nothing more is started.
    is_over: bool,
}

impl Guard {
    /// Makes the next pass check the configuration immediately.
    pub(super) fn has_news(&mut self) {
        self.looked = None;
    }
}

impl Member {
    /// Starts the configured watchdog and slot watchers that are not running yet.
    pub(super) fn stand_guard(&mut self) {
        let now = clock::now();
        if self.guard.is_over || self.guard.looked.is_some_and(|at| now.since(at) < AGAIN) {
            return;
        }
        self.guard.looked = Some(now);
        let devices = Device::all_of(&effective::configuration(&self.state), &self.node).0;
        let dogs = || devices.iter().filter(|device| device.agent == WATCHDOG && device.hosts.names(&self.node));
        self.guard.is_whole = dogs().any(|device| guards_whole_node(&device.parameters));
        match dogs().filter_map(|device| timeout_of(&device.parameters)).min().filter(|_| self.guard.keeper.is_none()) {
            // Opening the watchdog arms it, so a node that boots alone would reset in a loop. The slots wait too,
            // because they announce the watchdog only once.
            Some(_) if self.guard.is_whole && !self.is_in_good_standing() => return self.guard.has_news(),
            Some(timeout) => self.open_watchdog(timeout),
            None => {}
        }
        let pills = devices.iter().filter(|device| device.agent == POISON_PILL);
        let disks: Vec<PathBuf> =
            pills.filter_map(|device| device.parameters.0.get("disk").map(PathBuf::from)).collect();
        self.guard.slots.retain(|disk, _| disks.contains(disk));
        for disk in disks {
            if !self.guard.slots.contains_key(&disk) {
                self.guard.slots.insert(disk.clone(), None);
                self.listen_at(disk, self.guard.keeper.as_ref().map_or(Duration::ZERO, Keeper::timeout));
            }
        }
    }

    /// Whether no node can be waiting for this node's watchdog: it recently had quorum, and was not told to stop
    /// feeding.
    fn is_in_good_standing(&self) -> bool {
        clock::now() < self.quorate_until && self.state.attribute(&self.node, STARVE).is_none()
    }

    /// Opens the watchdog. It is not fed until `tell_guard` allows that.
    fn open_watchdog(&mut self, timeout: Duration) {
        let path = &self.host.watchdog;
        let opened = Watchdog::open(path, timeout).map_err(|error| error.to_string());
        if opened.as_ref().is_ok_and(|dog| !dog.can_stop()) {
            tracing::warn!("{} cannot be stopped (nowayout): stopping shimaid resets this machine", path.display());
        }
        match opened.and_then(|dog| Keeper::start(dog, clock::now()).map_err(|error| error.to_string())) {
            Ok(keeper) => {
                tracing::info!("{} resets this node {:?} after it loses its lease", path.display(), keeper.timeout());
                self.guard.keeper = Some(keeper);
            }
            Err(error) => tracing::error!("other nodes rely on this node's watchdog, but it cannot be opened: {error}"),
        }
    }

    /// Starts polling a slot, on a blocking thread because the disk may hang.
    fn listen_at(&self, disk: PathBuf, watchdog: Duration) {
        let (node, incarnation) = (self.node.clone(), self.consensus.incarnation());
        let (events, program) = (self.events.clone(), self.host.self_fence.clone());
        tokio::task::spawn_blocking(move || {
            let listener = Listener { disk: disk.clone(), node, incarnation, watchdog };
            let watcher = Watcher::start(listener, move |ending, why| end(program.as_deref(), ending, why));
            let watcher = watcher.map_err(|error| error.to_string());
            let _ = events.send(Event::Listens { disk, watcher });
        });
    }

    pub(super) fn on_listens(&mut self, disk: PathBuf, watcher: Result<Watcher, String>) {
        match watcher {
            Ok(watcher) if self.guard.slots.contains_key(&disk) => _ = self.guard.slots.insert(disk, Some(watcher)),
            // The disk was removed from the configuration meanwhile.
            Ok(_) => {}
            Err(error) => {
                tracing::error!("this node cannot be fenced through the shared disk: {error}");
                self.guard.slots.remove(&disk);
            }
        }
    }

    /// Updates the deadlines of the watchdog and the slots, and announces the watchdog to the other members.
    pub(super) fn tell_guard(&mut self) {
        let (now, lent) = (clock::now(), self.quorate_until);
        let is_wanted = self.state.attribute(&self.node, STARVE).is_some();
        if let Some(keeper) = self.guard.keeper.as_ref().filter(|_| self.controller.may_feed_watchdog(now)) {
            match self.controller.rest() {
                Some(Rest::Empty) if !self.guard.is_whole && self.state.attribute(&self.node, WHOLE).is_none() => {
                    keeper.feed_until(now + REST)
                }
                _ if is_wanted => {}
                _ => keeper.feed_until(lent),
            }
        }
        self.guard.slots.values().flatten().for_each(|watcher| watcher.leased_until(lent));
        self.announce(TIMEOUT, self.guard.keeper.as_ref().map(|keeper| keeper.timeout().as_millis().to_string()));
        self.announce(WHOLE, self.guard.is_whole.then(|| true.to_string()));
    }

    pub(super) fn end_itself(&self, why: &'static str) {
        let program = self.host.self_fence.clone();
        tokio::task::spawn_blocking(move || end(program.as_deref(), Ending::Reboot, why));
    }

    /// Stops the slot watchers and disarms the watchdog, when the daemon exits with nothing running.
    pub(super) fn stand_down(&mut self) {
        self.guard.slots.clear();
        self.guard.is_over = true;
        if self.guard.is_whole && self.guard.keeper.is_some() && self.state.attribute(&self.node, TIMEOUT).is_some() {
            return tracing::error!(
                "other nodes still rely on the watchdog, so it stays armed and will reset this machine"
            );
        }
        if let Some(Err(error)) = self.guard.keeper.take().map(Keeper::stop) {
            tracing::error!("cannot disarm the watchdog, so it will reset this machine: {error}");
        }
    }
}

/// Fences this machine, with `program` if there is one and otherwise through the kernel.
fn end(program: Option<&Path>, ending: Ending, why: &str) {
    tracing::error!("this node is fencing itself: {why}");
    let is_reboot = ending == Ending::Reboot;
    let error = match program {
        Some(program) => match Command::new(program).arg(if is_reboot { "reboot" } else { "off" }).status() {
            Ok(status) => format!("{} exited with {status}, but this node is still running", program.display()),
            Err(error) => format!("{}: {error}", program.display()),
        },
        None => end_machine(is_reboot).to_string(),
    };
    tracing::error!("self-fencing failed: {error}");
}
