//! Tracks the `resync-after` ordering across all resources of a daemon, and the resyncs that wait for room in a pool.
//!
//! Each resource's thread reports when one of its volumes starts or stops blocking others. Every affected resource gets
//! a message, and then reads its state here. A volume whose resource is down blocks nothing.
//!
//! The replica's pause flags apply the result. `daemon` refuses cyclic configurations, which would only stall here.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use shimai_model::ids::VolumeNumber;
use shimai_replica::settings::{ResyncAfter, VolumeSettings};

use super::handle::{Control, ResourceMailbox};
use super::resync_budget::{BudgetShare, ResyncBudget};

type VolumeKey = (String, VolumeNumber);

struct Entry {
    minor: u32,
    /// The volume's index in its resource.
    index: usize,
    after: Option<ResyncAfter>,
    blocks_others: bool,
    is_blocked: bool,
    /// Whether the volume's pool has no room for its resync.
    lacks_room: bool,
    mailbox: ResourceMailbox,
}

/// The `resync-after` state and the resync budget of all resources of a daemon. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct ResyncOrder(Arc<Mutex<BTreeMap<VolumeKey, Entry>>>, ResyncBudget);

impl std::fmt::Debug for ResyncOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResyncOrder").finish_non_exhaustive()
    }
}

impl ResyncOrder {
    /// Adds a resource to the budget, until the result is dropped.
    pub(super) fn join_budget(&self, resource: &str) -> BudgetShare {
        self.1.join(resource)
    }

    /// Registers a resource's volumes when it starts or its settings change.
    pub(super) fn register(&self, resource: &str, volumes: &[VolumeSettings], mailbox: &ResourceMailbox) {
        let mut entries = self.0.lock();
        for (index, volume) in volumes.iter().enumerate() {
            let entry = entries.entry((resource.to_owned(), volume.number)).or_insert_with(|| Entry {
                minor: volume.minor,
                index,
                after: None,
                blocks_others: false,
                is_blocked: false,
                lacks_room: false,
                mailbox: mailbox.clone(),
            });
            entry.after.clone_from(&volume.resync_after);
        }
        notify_changes(&mut entries);
    }

    /// Records whether a volume blocks the resyncs that are ordered after it.
    pub(super) fn set_blocking(&self, resource: &str, volume: VolumeNumber, blocks_others: bool) {
        let mut entries = self.0.lock();
        if let Some(entry) = entries.get_mut(&(resource.to_owned(), volume)) {
            entry.blocks_others = blocks_others;
            notify_changes(&mut entries);
        }
    }

    /// Pauses or continues the resyncs of a running resource, for the sake of its pool.
    pub fn set_lacks_room(&self, resource: &str, lacks_room: bool) {
        let mut entries = self.0.lock();
        entries.iter_mut().filter(|((name, _), _)| name == resource).for_each(|(_, it)| it.lacks_room = lacks_room);
        notify_changes(&mut entries);
    }

    /// Whether [`Self::set_lacks_room`] has paused the resyncs of a resource since its start.
    #[must_use]
    pub fn lacks_room(&self, resource: &str) -> bool {
        self.0.lock().iter().any(|((name, _), entry)| entry.lacks_room && name == resource)
    }

    /// Removes a resource whose thread has exited.
    pub(super) fn unregister(&self, resource: &str) {
        let mut entries = self.0.lock();
        entries.retain(|(name, _), _| name != resource);
        notify_changes(&mut entries);
    }

    /// Returns each of a resource's volume indexes, with whether its resync is blocked.
    pub(super) fn blocked_volumes(&self, resource: &str) -> Vec<(usize, bool)> {
        let entries = self.0.lock();
        let own = entries.iter().filter(|((name, _), _)| name == resource);
        own.map(|(_, entry)| (entry.index, entry.is_blocked)).collect()
    }
}

/// Recomputes which volumes are blocked, and notifies the resources whose state has changed.
fn notify_changes(entries: &mut BTreeMap<VolumeKey, Entry>) {
    let blocked: Vec<bool> = entries.values().map(|entry| entry.lacks_room || is_blocked(entries, entry)).collect();
    for (entry, blocked) in entries.values_mut().zip(blocked) {
        if std::mem::replace(&mut entry.is_blocked, blocked) != blocked {
            // If the mailbox is full, the thread checks this state anyway after reading its messages.
            let _ = entry.mailbox.try_send(Control::ResyncOrder);
        }
    }
}

/// Whether any direct or indirect `resync-after` predecessor blocks this volume.
fn is_blocked(entries: &BTreeMap<VolumeKey, Entry>, entry: &Entry) -> bool {
    let mut next = entry.after.as_ref();
    // Limit the steps to the number of volumes, so that a cycle terminates.
    for _ in 0..entries.len() {
        let found = match next {
            None => return false,
            Some(ResyncAfter::Volume(name, number)) => entries.get(&(name.clone(), *number)),
            Some(ResyncAfter::Minor(minor)) => entries.values().find(|other| other.minor == *minor),
        };
        let Some(found) = found else { return false };
        if found.blocks_others {
            return true;
        }
        next = found.after.as_ref();
    }
    false
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use shimai_io::wake::Mailbox;

    use super::*;

    fn new_mailbox() -> ResourceMailbox {
        let mailbox = Mailbox::new(16).expect("a mailbox can be created");
        ResourceMailbox {
            mailbox,
            is_closed: Arc::new(AtomicBool::new(false)),
            progress: Default::default(),
            liveness: Arc::default(),
        }
    }

    /// Drains the mailbox, and returns the number of notifications in it.
    fn count_notifications(mailbox: &ResourceMailbox) -> usize {
        let mut messages = Vec::new();
        mailbox.mailbox.drain(&mut messages)
    }

    fn volume(number: u16, minor: u32, after: Option<ResyncAfter>) -> VolumeSettings {
        let number = VolumeNumber(number);
        VolumeSettings { minor, resync_after: after, ..VolumeSettings::with_defaults(number) }
    }

    fn named(name: &str, number: u16) -> Option<ResyncAfter> {
        Some(ResyncAfter::Volume(name.into(), VolumeNumber(number)))
    }

    #[test]
    fn blocking_propagates_along_the_resync_after_chain() {
        let order = ResyncOrder::default();
        let [first, second, third] = [new_mailbox(), new_mailbox(), new_mailbox()];
        order.register("first", &[volume(0, 10, None)], &first);
        order.register("second", &[volume(0, 20, None), volume(1, 21, named("first", 0))], &second);
        order.set_blocking("first", VolumeNumber(0), true);
        assert_eq!((count_notifications(&second), order.blocked_volumes("second")), (1, vec![(0, false), (1, true)]));
        order.register("third", &[volume(0, 30, Some(ResyncAfter::Minor(21)))], &third);
        assert_eq!(
            (count_notifications(&third), order.blocked_volumes("third")),
            (1, vec![(0, true)]),
            "blocked indirectly, through the second resource"
        );
        order.set_blocking("first", VolumeNumber(0), false);
        assert_eq!((count_notifications(&second), order.blocked_volumes("second")), (1, vec![(0, false), (1, false)]));
        assert_eq!((count_notifications(&third), order.blocked_volumes("third")), (1, vec![(0, false)]));
        order.set_blocking("second", VolumeNumber(1), true);
        assert_eq!((count_notifications(&first), count_notifications(&second), count_notifications(&third)), (0, 0, 1));
        assert_eq!(order.blocked_volumes("third"), [(0, true)]);
        order.unregister("second");
        assert_eq!(
            (count_notifications(&third), order.blocked_volumes("third")),
            (1, vec![(0, false)]),
            "a removed resource blocks nothing"
        );
    }

    #[test]
    fn new_settings_apply_immediately_and_a_cycle_terminates() {
        let order = ResyncOrder::default();
        let [first, second] = [new_mailbox(), new_mailbox()];
        order.register("first", &[volume(0, 10, named("second", 0))], &first);
        order.register("second", &[volume(0, 20, named("first", 0))], &second);
        assert_eq!((count_notifications(&first), count_notifications(&second)), (0, 0));
        order.set_blocking("first", VolumeNumber(0), true);
        assert_eq!((count_notifications(&second), order.blocked_volumes("second")), (1, vec![(0, true)]));
        order.register("second", &[volume(0, 20, None)], &second);
        assert_eq!((count_notifications(&second), order.blocked_volumes("second")), (1, vec![(0, false)]));
    }

    #[test]
    fn state_is_updated_even_if_the_mailbox_is_full() {
        let order = ResyncOrder::default();
        let [first, second] = [new_mailbox(), new_mailbox()];
        order.register("first", &[volume(0, 10, None)], &first);
        order.register("second", &[volume(0, 20, named("first", 0))], &second);
        while second.mailbox.post(Control::ResyncOrder).is_ok() {}
        order.set_blocking("first", VolumeNumber(0), true);
        assert_eq!(order.blocked_volumes("second"), [(0, true)]);
    }
}
