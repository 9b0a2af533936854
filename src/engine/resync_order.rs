//! Tracks the `resync-after` ordering across all resources of a daemon.
//!
//! Each resource's thread reports when one of its volumes starts or stops blocking others. Every affected resource gets
//! a message, and then reads its state here. A volume whose resource is down blocks nothing.
//!
//! The replica's pause flags apply the result. `daemon` refuses cyclic configurations, which would only stall here.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::handle::{Control, Post};
use crate::model::ids::VolumeNumber;
use crate::replica::settings::{ResyncAfter, VolumeSettings};

type Place = (String, VolumeNumber);

struct Entry {
    minor: u32,
    /// The volume's index in its resource.
    index: usize,
    after: Option<ResyncAfter>,
    holds_up: bool,
    is_held: bool,
    post: Post,
}

/// The `resync-after` state shared by all resources of a daemon. Clones refer to the same state.
#[derive(Clone, Default)]
pub struct ResyncOrder(Arc<Mutex<BTreeMap<Place, Entry>>>);

impl std::fmt::Debug for ResyncOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResyncOrder").finish_non_exhaustive()
    }
}

impl ResyncOrder {
    /// Registers a resource's volumes when it starts or its settings change.
    pub(super) fn enter(&self, resource: &str, volumes: &[VolumeSettings], post: &Post) {
        let mut board = self.board();
        for (index, volume) in volumes.iter().enumerate() {
            let entry = board.entry((resource.to_owned(), volume.number)).or_insert_with(|| Entry {
                minor: volume.minor,
                index,
                after: None,
                holds_up: false,
                is_held: false,
                post: post.clone(),
            });
            entry.after.clone_from(&volume.resync_after);
        }
        tell(&mut board);
    }

    /// Records whether a volume blocks the resyncs that are ordered after it.
    pub(super) fn note(&self, resource: &str, volume: VolumeNumber, holds_up: bool) {
        let mut board = self.board();
        if let Some(entry) = board.get_mut(&(resource.to_owned(), volume)) {
            entry.holds_up = holds_up;
            tell(&mut board);
        }
    }

    /// Removes a resource whose thread has exited.
    pub(super) fn leave(&self, resource: &str) {
        let mut board = self.board();
        board.retain(|(name, _), _| name != resource);
        tell(&mut board);
    }

    /// Returns each of a resource's volume indexes, with whether its resync is blocked.
    pub(super) fn held(&self, resource: &str) -> Vec<(usize, bool)> {
        let board = self.board();
        let own = board.iter().filter(|((name, _), _)| name == resource);
        own.map(|(_, entry)| (entry.index, entry.is_held)).collect()
    }

    fn board(&self) -> MutexGuard<'_, BTreeMap<Place, Entry>> {
        // A panic cannot leave half an entry behind.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Recomputes which volumes are blocked, and notifies the resources whose state has changed.
fn tell(board: &mut BTreeMap<Place, Entry>) {
    let held: Vec<bool> = board.values().map(|entry| is_held(board, entry)).collect();
    for (entry, held) in board.values_mut().zip(held) {
        if std::mem::replace(&mut entry.is_held, held) != held {
            // If the mailbox is full, the thread checks this state anyway after reading its messages.
            let _ = entry.post.post(Control::ResyncOrder);
        }
    }
}

/// Whether any direct or indirect `resync-after` predecessor blocks this volume.
fn is_held(board: &BTreeMap<Place, Entry>, entry: &Entry) -> bool {
    let mut next = entry.after.as_ref();
    // Limit the steps to the number of volumes, so that a cycle terminates.
    for _ in 0..board.len() {
        let found = match next {
            None => return false,
            Some(ResyncAfter::Volume(name, number)) => board.get(&(name.clone(), *number)),
            Some(ResyncAfter::Minor(minor)) => board.values().find(|other| other.minor == *minor),
        };
        let Some(found) = found else { return false };
        if found.holds_up {
            return true;
        }
        next = found.after.as_ref();
    }
    false
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;
    use crate::io::wake::Mailbox;

    fn post() -> Post {
        let mailbox = Mailbox::new(16).expect("a mailbox");
        Post { mailbox, is_closed: Arc::new(AtomicBool::new(false)) }
    }

    /// Drains the mailbox, and returns the number of notifications in it.
    fn told(post: &Post) -> usize {
        let mut messages = Vec::new();
        post.mailbox.drain(&mut messages)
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
        let [first, second, third] = [post(), post(), post()];
        order.enter("first", &[volume(0, 10, None)], &first);
        order.enter("second", &[volume(0, 20, None), volume(1, 21, named("first", 0))], &second);
        order.note("first", VolumeNumber(0), true);
        assert_eq!((told(&second), order.held("second")), (1, vec![(0, false), (1, true)]));
        order.enter("third", &[volume(0, 30, Some(ResyncAfter::Minor(21)))], &third);
        assert_eq!((told(&third), order.held("third")), (1, vec![(0, true)]), "through the second");
        order.note("first", VolumeNumber(0), false);
        assert_eq!((told(&second), order.held("second")), (1, vec![(0, false), (1, false)]));
        assert_eq!((told(&third), order.held("third")), (1, vec![(0, false)]));
        order.note("second", VolumeNumber(1), true);
        assert_eq!((told(&first), told(&second), told(&third)), (0, 0, 1));
        assert_eq!(order.held("third"), [(0, true)]);
        order.leave("second");
        assert_eq!((told(&third), order.held("third")), (1, vec![(0, false)]), "what is not there holds up nobody");
    }

    #[test]
    fn new_settings_apply_immediately_and_a_cycle_terminates() {
        let order = ResyncOrder::default();
        let [first, second] = [post(), post()];
        order.enter("first", &[volume(0, 10, named("second", 0))], &first);
        order.enter("second", &[volume(0, 20, named("first", 0))], &second);
        assert_eq!((told(&first), told(&second)), (0, 0));
        order.note("first", VolumeNumber(0), true);
        assert_eq!((told(&second), order.held("second")), (1, vec![(0, true)]));
        order.enter("second", &[volume(0, 20, None)], &second);
        assert_eq!((told(&second), order.held("second")), (1, vec![(0, false)]));
    }

    #[test]
    fn state_is_updated_even_if_the_mailbox_is_full() {
        let order = ResyncOrder::default();
        let [first, second] = [post(), post()];
        order.enter("first", &[volume(0, 10, None)], &first);
        order.enter("second", &[volume(0, 20, named("first", 0))], &second);
        while second.mailbox.post(Control::ResyncOrder).is_ok() {}
        order.note("first", VolumeNumber(0), true);
        assert_eq!(order.held("second"), [(0, true)]);
    }
}
