//! The multi-copy rules: replication to three or more copies, under the cluster manager.
//!
//! Data flows only between the Primary and each copy, in a *session*. The grant record decides the direction of a resync,
//! and the bitmaps decide its blocks. `docs/dev/multi-copy.md` describes the protocol and its invariants R1 to R5.
//!
//! These rules replace the handshake, the state transitions and the generations of `state`. Writes, reads, epochs and the
//! copying of blocks use the same code as a pair.
//!
//! | Files | Subject |
//! |---|---|
//! | `state`, `members`, `view`, `peers` | The state, the grant view, and the peers that follow it |
//! | `link`, `messages`, `exchange` | `Status`, the packets that each side accepts, and bitmap transfers |
//! | `primary`, `copy` | The two sides of a session |
//! | `writes`, `received`, `gate` | Pending writes on the Primary and on a copy, and the reply gate |
//! | `reach` | The minimum, and whether a Secondary would reach it |
//! | `clear_bits` | Clearing the bits that the copies keep for each other |
//! | `role`, `commands`, `disk`, `metadata` | Promotion, admin commands, the local disk, and the order of metadata writes |
//! | `diskless`, `remote_reads` | A Primary that reads another node's copy |
//! | `grow`, `verify`, `findings`, `repair`, `locked_reads` | Resize, verify and repair |
//! | `states`, `report`, `status`, `lag`, `inspect` | What DRBD's states, the manager, operators and the simulator see |
//!
//! Invariants: a connection has at most one session per volume, which ends only with the connection. Every irregularity
//! closes the connection, so no packet is ever late. The Primary takes every decision of a session.
//!
//! A message handler only records what has arrived. `settle_sessions` then takes each step whose conditions hold. It runs
//! after `note_copy_change`, and on every pass while a step waits for I/O (`Schedule::poll`).

mod clear_bits;
mod commands;
mod copy;
mod disk;
mod diskless;
mod exchange;
mod findings;
mod gate;
mod grow;
mod inspect;
mod lag;
mod link;
mod locked_reads;
mod members;
mod messages;
mod metadata;
mod peers;
mod primary;
mod reach;
mod received;
mod remote_reads;
mod repair;
mod report;
mod role;
pub(in crate::replica) mod state;
mod states;
mod status;
mod verify;
mod view;
mod writes;

#[cfg(test)]
mod tests;

use crate::model::time::Instant;
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::index::PEER_SLOTS;
use crate::replica::settings::Settings;

/// The settings that only a multi-copy resource has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MultiCopyOptions {
    /// True if requests fail while too few copies are reachable (`on-no-quorum io-error`). Otherwise they wait.
    pub fails_without_quorum: bool,
    /// True if the resource runs without the cluster and without connections (`promote --alone`).
    pub is_alone: bool,
}

impl Resource {
    /// Creates a resource with multi-copy rules: Secondary, Diskless and StandAlone. Unless it runs alone, it is managed
    /// and does nothing before [`Self::handle_view`].
    ///
    /// # Panics
    ///
    /// If there are more than seven peers. The code that reads the configuration rejects that with an error.
    #[must_use]
    pub fn new_multi_copy(mut settings: Settings, options: MultiCopyOptions) -> Self {
        assert!(settings.peers.len() <= PEER_SLOTS, "more peers than a copy set can have");
        settings.is_managed = !options.is_alone;
        settings.peers.iter_mut().for_each(peers::drop_two_copy_options);
        Self::with_rules(settings, Some(options))
    }

    /// True if the resource was created with multi-copy rules.
    #[must_use]
    #[inline]
    pub fn is_multi_copy(&self) -> bool {
        self.copies.options.is_some()
    }

    /// Applies the options that can change at run time, as [`Self::handle`] takes an event. `is_alone` is not one of them.
    pub fn set_multi_copy_options(&mut self, now: Instant, options: MultiCopyOptions, actions: &mut Vec<Action>) {
        self.handle_call(now, actions, |resource| {
            if let Some(current) = &mut resource.copies.options {
                current.fails_without_quorum = options.fails_without_quorum;
            }
        });
    }

    /// Changes `on-no-quorum`, as [`Self::handle`] takes an event. Whether the resource runs alone cannot change.
    pub(crate) fn set_fails_without_quorum(&mut self, now: Instant, fails: bool, actions: &mut Vec<Action>) {
        self.handle_call(now, actions, |resource| {
            resource.copies.options.iter_mut().for_each(|options| options.fails_without_quorum = fails);
        });
    }

    /// Runs `call` as [`Self::handle`] runs an event.
    fn handle_call<T>(&mut self, now: Instant, actions: &mut Vec<Action>, call: impl FnOnce(&mut Self) -> T) -> T {
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        let result = call(self);
        self.wake_progress();
        self.note_copy_change();
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
        result
    }

    /// Has `settle_sessions` run before the event ends.
    pub(in crate::replica) fn note_copy_change(&mut self) {
        self.copies.schedule.note_change();
        self.out.needs_another_pass = true;
    }

    /// Starts all work that has become possible, and repeats until nothing changes.
    pub(in crate::replica) fn settle_multi_copy(&mut self) {
        loop {
            let before = self.out.actions.len();
            self.out.needs_another_pass = false;
            while let Some((volume, owner)) = self.ready.pop_front() {
                self.run_owner(volume, owner);
            }
            for volume in self.volumes.indices() {
                // A volume that was a pair may still have an undo snapshot.
                self.settle_snapshot(volume);
                self.settle_disk(volume);
                self.settle_attach(volume);
                self.settle_blocked(volume);
                self.settle_checkpoints(volume);
                self.settle_pending_writes(volume);
            }
            if self.copies.schedule.begin_pass() {
                self.settle_sessions();
            }
            self.fail_requests_without_quorum();
            for peer in self.peers.indices() {
                self.start_queued_reads(peer);
                self.update_throttle(peer);
                self.link_if_ready(peer);
            }
            self.settle_resume();
            self.settle_commands();
            if self.ready.is_empty() && !self.out.needs_another_pass && self.out.actions.len() == before {
                return;
            }
        }
    }

    /// All work that an ordinary write does not need.
    fn settle_sessions(&mut self) {
        self.settle_multi_copy_promotion();
        for volume in self.volumes.indices() {
            self.settle_invalidation(volume);
            self.settle_copy_session(volume);
            self.measure_if_too_small(volume);
            self.settle_secondary_disk(volume);
        }
        if self.copies.period.is_some() {
            self.choose_source();
            self.settle_primary_sessions();
            for volume in self.volumes.indices() {
                self.settle_grow(volume);
                self.settle_clear_bits(volume);
                self.settle_verify(volume);
                self.settle_majority_repair(volume);
            }
            self.settle_gate();
        }
        for volume in self.volumes.indices() {
            self.note_stored_generation(volume);
            for peer in self.peers.indices() {
                self.send_bitmap_pieces(volume, peer);
                self.settle_status(volume, peer);
                self.refresh_view(volume, peer);
            }
        }
        self.copies.report.invalidate();
    }
}
