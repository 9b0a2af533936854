//! The multi-copy rules: replication to three or more copies, under the cluster manager.
//!
//! Data flows only between the Primary and each copy, in a *session*. The grant record decides the direction of a resync,
//! and the bitmaps decide its blocks. `docs/dev/multi-copy.md` describes the protocol and its invariants R1 to R5.
//!
//! These rules replace the handshake, the state transitions and the generations of `pair`. Writes, reads, epochs and the
//! copying of blocks use the same code as a pair.
//!
//! `MultiCopyState` and its parts, such as `PrimarySession`, `CopySession`, `PendingWrites`, `Verify` and `Growth`, never see
//! the resource; `context` has what they borrow. The fields of a part are private to its module, whose `impl Resource`
//! has the steps that close a link, complete a write or change the disk.
//!
//! | Files | Subject |
//! |---|---|
//! | `state`, `members`, `view`, `peers` | The state, the grant view, and the peers that follow it |
//! | `link`, `messages`, `exchange` | `Status`, the packets that each side accepts, and bitmap transfers |
//! | `primary`, `copy`, `session_end` | The two sides of a session, and its end at a demotion |
//! | `writes`, `received`, `gate` | Pending writes on the Primary and on a copy, and the reply gate |
//! | `reach` | The minimum, and whether a Secondary would reach it |
//! | `primary::clear_bits` | Clearing the bits that the copies keep for each other |
//! | `role`, `commands`, `disk`, `metadata` | Promotion, admin commands, the local disk, and the order of metadata writes |
//! | `diskless`, `remote_reads` | A Primary that reads another node's copy |
//! | `own_copy` | A Primary that has lost its disk, and the resync of that disk |
//! | `resume` | The source with which the next daemon continues a promotion |
//! | `grow`, `verify`, `verify_steps`, `findings`, `locked_reads` | Resize, verify and repair |
//! | `lost_cache` | A disk that is attached again without its unflushed writes |
//! | `suspects`, `undo` | Findings that outlast a session, and when a copy keeps an undo snapshot |
//! | `witnesses`, `copy_reads` | What healing needs to know, and the reads that wait for it |
//! | `states`, `report`, `status`, `lag`, `inspect` | What DRBD's states, the manager, operators and the simulator see |
//!
//! Invariants: a connection has at most one session per volume, which ends with the connection or while it is idle. Every
//! irregularity closes the connection, so no write is ever late. The Primary takes every decision of a session.
//!
//! A message handler only records what has arrived. `settle_sessions` then takes each step whose conditions hold. It runs
//! after `note_change`, and on every pass while a step waits for I/O (`Schedule::poll`).

pub(super) mod commands;
mod context;
mod copy;
pub(crate) mod copy_reads;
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
mod lost_cache;
mod members;
mod messages;
mod metadata;
mod own_copy;
mod peers;
mod primary;
mod reach;
mod received;
mod remote_reads;
mod report;
mod resume;
mod role;
mod session_end;
mod source_return;
pub(crate) mod state;
pub(super) mod states;
mod status;
mod suspects;
mod undo;
mod verify;
mod verify_steps;
mod view;
mod witnesses;
mod writes;

#[cfg(test)]
mod tests;

use shimai_model::ids::HandlerId;
use shimai_model::time::Instant;

use super::Rules;
use super::multi_copy::state::MultiCopyState;
use crate::ChecksumDriver;
use crate::Resource;
use crate::action::Action;
use crate::dispatch::healing::settle_healing;
use crate::index::PEER_SLOTS;
use crate::output::Output;
use crate::settings::Settings;

/// The settings that only a multi-copy resource has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MultiCopyOptions {
    /// True if requests fail while too few copies are reachable (`on-no-quorum io-error`). Otherwise they wait.
    pub fails_without_quorum: bool,
    /// True if the resource runs without the cluster and without connections (`promote --alone`).
    pub is_alone: bool,
}

impl MultiCopyState {
    /// Has `settle_sessions` run before the event ends.
    pub(crate) fn note_change(&mut self, out: &mut Output) {
        self.schedule.note_change();
        out.needs_another_pass = true;
    }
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
        let copies = MultiCopyState::new(options, &settings);
        Self::with_rules(settings, Rules::MultiCopy(Box::new(copies)))
    }

    /// True if the resource was created with multi-copy rules.
    #[must_use]
    #[inline]
    pub fn is_multi_copy(&self) -> bool {
        matches!(self.rules, Rules::MultiCopy(_))
    }

    /// Changes `on-no-quorum`, as [`Self::handle`] takes an event. Whether the resource runs alone cannot change.
    pub fn set_fails_without_quorum(&mut self, now: Instant, fails: bool, actions: &mut Vec<Action>) {
        self.handle_call(now, actions, |resource| {
            if let Rules::MultiCopy(copies) = &mut resource.rules {
                copies.options.fails_without_quorum = fails;
            }
        });
    }

    /// Notes that the pool has taken a snapshot during this run of `before-resync-target`, so no undo snapshot is needed.
    pub fn note_pool_image(&mut self, id: HandlerId) {
        if let Rules::MultiCopy(copies) = &mut self.rules {
            copies.on_pool_image(id);
        }
    }

    /// Runs `call` as [`Self::handle`] runs an event.
    fn handle_call<T>(&mut self, now: Instant, actions: &mut Vec<Action>, call: impl FnOnce(&mut Self) -> T) -> T {
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        let result = call(self);
        self.connection.wake_progress(self.out.now, &self.peers);
        self.rules.note_change(&mut self.out);
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
        result
    }

    /// Starts all work that has become possible, and repeats until nothing changes.
    pub(crate) fn settle_multi_copy(&mut self) {
        loop {
            let before = self.out.actions.len();
            self.out.needs_another_pass = false;
            while let Some((volume, owner)) = self.ready.pop_front() {
                self.run_owner(volume, owner);
            }
            for volume in self.volumes.indices() {
                settle_healing(self, volume);
                self.settle_snapshot(volume);
                ChecksumDriver::new(self, volume.0).settle();
                self.settle_disk(volume);
                self.settle_attach(volume);
                self.settle_blocked(volume);
                self.settle_checkpoints(volume);
                self.settle_pending_writes(volume);
            }
            if self.rules.copies_mut().schedule.begin_pass() {
                self.settle_sessions();
            }
            self.with_copies(|copies, cx| copies.fail_requests_without_quorum(cx));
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
        self.out.may_have_changed = true;
        self.settle_multi_copy_promotion();
        for volume in self.volumes.indices() {
            self.with_copies(|copies, cx| copies.settle_invalidation(cx, volume));
            self.with_copies(|copies, cx| copies.settle_undo(cx, volume));
            self.settle_copy_session(volume);
            self.with_copies(|copies, cx| copies.measure_if_too_small(cx, volume));
            self.settle_secondary_disk(volume);
        }
        if self.rules.copies().period.is_some() {
            self.with_copies(|copies, cx| copies.choose_source(cx));
            self.settle_returning_source();
            self.settle_own_copy();
            self.settle_primary_sessions();
            for volume in self.volumes.indices() {
                self.settle_grow(volume);
                self.with_copies(|copies, cx| copies.settle_clear_bits(cx, volume));
                self.settle_verify(volume);
            }
            self.with_copies(|copies, cx| copies.settle_gate(cx));
        }
        for volume in self.volumes.indices() {
            self.rules.copies_mut().note_stored_generation(&self.volumes[volume], volume);
            for peer in self.peers.indices() {
                self.send_bitmap_pieces(volume, peer);
                self.with_copies(|copies, cx| copies.settle_status(cx, volume, peer));
                self.refresh_view(volume, peer);
            }
        }
        self.rules.copies_mut().report.invalidate();
    }
}
