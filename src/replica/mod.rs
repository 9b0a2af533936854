//! The replication state machine of one resource, with its volumes, peers and role. It decides what is written where,
//! and when it is acknowledged.
//!
//! All events enter through [`Resource::handle`], and all I/O leaves as actions, in the order in which it must start.
//! After each event, `settle` starts the work that has become possible. The same code runs under `engine` and under the
//! simulator.
//!
//! Five folders coordinate. Only they and the files at this level contain `impl Resource`.
//!
//! | Folder | Responsible for |
//! |---|---|
//! | `request` | Application writes, reads and flushes. Start here: its `mod.rs` lists the steps of a write. |
//! | `state` | Role, disk and connection states: DRBD's rules, promotion, data generations, fencing |
//! | `admin` | Commands, status, `why` and handlers |
//! | `dispatch` | Routing packets and disk completions, and calling the sub-machines |
//! | `multi_copy` | The rules for more than two copies, in place of the handshake and the state rules of `state` |
//!
//! The other folders are sub-machines. Each owns its state, borrows a small context for one call, and returns an
//! outcome for what it cannot do itself. `dispatch` describes the pattern.
//!
//! | Folder | Responsible for |
//! |---|---|
//! | `connection` | The two sockets to a peer, the handshake, flow control and timeouts |
//! | `disk` | Local I/O, the order of metadata writes, attach, detach, resize and checkpoints |
//! | `receiver` | The peer's writes and reads on the local disk |
//! | `resync` | The bitmap exchange, and copying out-of-sync blocks |
//! | `verify` | Online verify and repair |
//! | `split_brain` | Split-brain resolution and undo snapshots |
//! | `progress` | Finding hung and slow copies, and deciding when they return |
//! | `lease` | The reply gate, the in-sync set and the cluster handshake |
//!
//! The state is held by [`Resource`], `Volume`, `Peer` and `PeerVolume`. `index` defines the keys into them.
//!
//! Invariants (asserted by [`Resource::check`]): no overlapping writes are in flight; a write runs only in a hot
//! extent; the peer's ordered writes run only in its oldest epoch; no reply is sent while the generation that it needs
//! is not durable.
//!
//! Other modules handle encodings (`wire`, `metadata`), the data structures (`bitmap`, `activity_log`), generation
//! comparison (`generation`), and sockets and files (`engine`).

pub mod action;
pub mod event;
pub mod settings;

mod admin;
mod automatic;
mod connection;
mod disk;
mod dispatch;
mod index;
mod invariants;
mod lease;
mod node_set;
mod output;
mod peer;
mod progress;
mod random;
mod range_locks;
mod receiver;
mod request;
mod resume;
mod resync;
mod rules;
mod state;
mod undo;
mod volume;

#[cfg(test)]
mod tests;

pub use crate::model::mutants::mutant;
pub(crate) use admin::status::VolumeCondition;
pub use admin::tenure_facts::{TenureFacts, VolumeTenure};
pub use admin::{handler, inspect, refusal, why};
#[doc(hidden)]
pub use automatic::AutomaticOptions;
pub(crate) use connection::digests;
pub use disk::checkpoints;
pub(crate) use disk::store;
pub use lease::cluster_handshake::{Expectation, Precedence};
pub use lease::in_sync_set::LostCopy;
pub use lease::reply_gate::Grant;
pub use request::block_status;
pub use resume::{ResumeRecord, ResumeRefusal};
pub(crate) use resync::sharing::ResyncClaim;
pub use rules::multi_copy::MultiCopyOptions;
pub use rules::pair::split_brain::divergence;
pub use rules::pair::verify::differences::{DifferenceRequest, DifferenceSample, Differences};
pub use state::known_generations::KnownGenerations;
pub use undo::snapshot;

use crate::model::ids::Ticket;
use crate::model::state::Role;
use crate::model::time::{Instant, earlier};
use crate::replica::action::{Action, LogLevel};
use crate::replica::admin::command::Commands;
use crate::replica::connection::state::SharedConnectionState;
use crate::replica::disk::io::Ticketed;
use crate::replica::event::{Event, Request};
use crate::replica::index::{IndexVec, KeyedSlab, PeerIndex, VolumeIndex};
use crate::replica::lease::state::LeaseState;
use crate::replica::output::Output;
use crate::replica::peer::Peer;
use crate::replica::random::Random;
use crate::replica::range_locks::ReadyQueue;
use crate::replica::receiver::state::ReceiverState;
use crate::replica::request::state::RequestState;
use crate::replica::resync::state::ResyncState;
use crate::replica::rules::multi_copy::state::MultiCopyState;
use crate::replica::rules::pair::verify::state::VerifyState;
use crate::replica::settings::{PEERS_MAX, Settings};
use crate::replica::undo::state::UndoState;
use crate::replica::undo::store::StoreError;
use crate::replica::volume::{Owner, Volume};

/// A replicated resource on this node.
#[derive(Debug)]
pub struct Resource {
    settings: Settings,
    role: Role,
    /// I/O frozen by the operator.
    suspended: bool,
    /// I/O frozen because no copy of the data can be reached.
    suspended_no_data: bool,
    /// True while `Down` runs: no new connection or request is accepted.
    going_down: bool,
    volumes: IndexVec<VolumeIndex, Volume>,
    peers: IndexVec<PeerIndex, Peer>,
    /// The disk operations in flight, by ticket.
    pending: KeyedSlab<Ticket, Ticketed>,
    commands: Commands,
    random: Random,
    ready: ReadyQueue,
    out: Output,
    requests: RequestState,
    receiver: ReceiverState,
    resync: ResyncState,
    verify: VerifyState,
    undo: UndoState,
    lease: LeaseState,
    connection: SharedConnectionState,
    copies: MultiCopyState,
}

impl Resource {
    /// Creates a resource from its settings: Secondary, Diskless and StandAlone.
    ///
    /// # Panics
    ///
    /// If there are more than [`PEERS_MAX`] peers. The code that reads the configuration rejects that with an error.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        assert!(settings.peers.len() <= PEERS_MAX, "more peers than the protocol's rules cover");
        Self::with_rules(settings, None)
    }

    /// Creates a resource with multi-copy rules if it has options for them, and otherwise with two-copy rules.
    fn with_rules(settings: Settings, multi_copy: Option<MultiCopyOptions>) -> Self {
        let volumes: IndexVec<_, _> = settings.volumes.iter().cloned().map(Volume::new).collect();
        let peers = settings.peers.iter().map(|peer| Peer::new(peer.clone(), volumes.len())).collect();
        Self {
            role: Role::Secondary,
            suspended: false,
            suspended_no_data: false,
            going_down: false,
            volumes,
            peers,
            pending: KeyedSlab::default(),
            commands: Commands::default(),
            random: Random::new(settings.seed),
            ready: ReadyQueue::new(),
            out: Output::new(),
            requests: RequestState::default(),
            receiver: ReceiverState::default(),
            resync: ResyncState::default(),
            verify: VerifyState::default(),
            undo: UndoState::default(),
            lease: LeaseState::new(settings.is_managed, settings.peers.len()),
            connection: SharedConnectionState::default(),
            copies: MultiCopyState::new(multi_copy, &settings),
            settings,
        }
    }

    /// Handles one event and appends the resulting actions. `now` must have been read after the event was reaped.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        self.dispatch(event);
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
    }

    /// Handles requests that have arrived together, as [`Self::handle`] handles one. They start in order, like requests
    /// that have waited for I/O to resume. Other work is checked once for all of them, and writes to cold extents share
    /// an activity log record.
    pub fn handle_requests(
        &mut self,
        now: Instant,
        requests: impl IntoIterator<Item = Request>,
        actions: &mut Vec<Action>,
    ) {
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        requests.into_iter().for_each(|request| self.dispatch(Event::Request(request)));
        self.settle();
        std::mem::swap(&mut self.out.actions, actions);
    }

    fn dispatch(&mut self, event: Event) {
        if self.may_start_work(&event) {
            self.wake_progress();
        }
        match event {
            Event::Request(request) => self.on_request(request),
            Event::Command { id, command } => self.on_command(id, command),
            Event::CommandGivenUp(id) if self.is_multi_copy() => self.cancel_multi_copy_command(id),
            Event::CommandGivenUp(id) => self.cancel_command(id),
            Event::Disk { ticket, result } => self.on_disk(ticket, result),
            Event::Stored { ticket, result } => self.on_stored(ticket, result.map_err(StoreError)),
            Event::SnapshotFound { volume, found } => self.volumes[VolumeIndex(volume)].snapshots.on_found(found),
            Event::SnapshotNumbersTaken { volume, last } => self.volumes[VolumeIndex(volume)].snapshots.skip_to(last),
            Event::SnapshotExpired { volume, number } => {
                self.with_snapshots(VolumeIndex(volume), |snapshots, context| snapshots.on_expired(context, number));
            }
            Event::GenerationsNoted { volume, began } => {
                self.volumes[VolumeIndex(volume)].generations.start_times = began
            }
            Event::CheckpointsFound { volume, kept } => self.volumes[VolumeIndex(volume)].checkpoints.load_saved(kept),
            Event::UndoRead { id, volume, range } => {
                self.with_snapshots(VolumeIndex(volume), |snapshots, context| snapshots.read_image(context, id, range));
            }
            Event::Dialled { peer, socket } => self.on_dialled(PeerIndex(peer), socket),
            Event::DialFailed { peer, reason } => self.on_dial_failed(PeerIndex(peer), &reason),
            Event::Accepted { peer, socket } => self.on_accepted(PeerIndex(peer), socket),
            Event::Received { socket, bytes } => self.on_received(socket, bytes),
            Event::Sent { socket, total } => self.on_sent(socket, total),
            Event::Closed { socket, reason } => self.on_closed(socket, &reason),
            Event::Openers { volume, openers } => self.volumes[VolumeIndex(volume)].openers = openers,
            Event::ResyncOrder { volume, held } => self.on_resync_order(VolumeIndex(volume), held),
            Event::Measured { volume, data_bytes, metadata_bytes } => {
                self.on_measured(VolumeIndex(volume), data_bytes, metadata_bytes);
            }
            Event::HandlerEnded { id, exit } => self.on_handler_ended(id, exit),
            Event::Advance(_) | Event::Standing(_) | Event::Acquainted(_) if self.is_multi_copy() => {}
            Event::Permitted(grant) => self.on_grant(grant),
            Event::Advance(generations) => self.on_generations_assigned(generations),
            Event::Standing(counts) => self.lease.on_membership(counts),
            Event::Acquainted(expected) => self.on_expectations(expected),
            Event::Timer => self.on_timer(),
        }
    }

    /// Starts all work that has become possible, and repeats until nothing changes. Never blocks.
    fn settle(&mut self) {
        if self.is_multi_copy() {
            return self.settle_multi_copy();
        }
        loop {
            let before = self.out.actions.len();
            self.out.needs_another_pass = false;
            while let Some((volume, owner)) = self.ready.pop_front() {
                self.run_owner(volume, owner);
            }
            self.peers.indices().for_each(|peer| self.settle_kept_writes(peer));
            for volume in self.volumes.indices() {
                self.settle_repair(volume);
                for peer in self.peers.indices() {
                    self.settle_disk_record(volume, peer);
                    self.settle_differences(volume, peer);
                }
                self.settle_snapshot(volume);
                self.settle_disk(volume);
                self.settle_attach(volume);
                self.settle_blocked(volume);
                self.settle_checkpoints(volume);
            }
            self.apply_in_sync_set();
            self.settle_deferred_states();
            for peer in self.peers.indices() {
                self.volumes.indices().for_each(|volume| self.settle_generation_before_resync(volume, peer));
            }
            self.settle_fencing();
            for peer in self.peers.indices() {
                self.start_queued_reads(peer);
                self.volumes.indices().for_each(|volume| self.settle_ahead(volume, peer));
                self.update_throttle(peer);
            }
            self.peers.indices().for_each(|peer| self.link_if_ready(peer));
            self.settle_resume();
            self.settle_commands();
            if self.ready.is_empty() && !self.out.needs_another_pass && self.out.actions.len() == before {
                return;
            }
        }
    }

    /// The latest time at which the caller must deliver [`Event::Timer`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let own = earlier(self.disk_deadline(), self.connection.rejoin_deadline());
        let own = earlier(own, self.commands.resume.next_deadline());
        let own = earlier(own, self.copies.next_deadline());
        let own = earlier(own, self.connection.progress.next_tick);
        let with_volumes = self.volumes.iter().map(Volume::next_deadline).fold(own, earlier);
        self.peers.indices().map(|peer| self.peer_deadline(peer)).fold(with_volumes, earlier)
    }

    fn on_timer(&mut self) {
        self.note_copy_change();
        self.on_progress_timer();
        self.fail_timed_out_disks();
        self.settle_rejoin();
        for peer in self.peers.indices() {
            self.on_peer_timer(peer);
        }
        for volume in self.volumes.indices() {
            self.on_write_back_timer(volume);
            self.on_peer_uuid_timer(volume);
        }
    }

    fn run_owner(&mut self, volume: VolumeIndex, owner: Owner) {
        match owner {
            Owner::Write(write) => self.on_write_locked(write),
            Owner::PeerWrite(write) => self.advance_peer_write(write, ReceiverState::on_lock_granted),
            Owner::PeerRead(read) => self.start_peer_read(read),
            Owner::ResyncWrite(write) => self.start_resync_write(write),
            Owner::ResyncRead(read) => self.start_source_read(read),
            Owner::ResyncPending(first) => self.send_resync_request(volume, first),
            Owner::Comparison(key) => self.continue_comparison(key),
            Owner::Repair(key) => self.continue_repair_run(key),
            Owner::LockedRead(id) => self.on_read_locked(id),
        }
    }

    /// The only peer of a two-copy resource. Code that would be wrong with several peers calls this.
    fn sole_peer(&self) -> Option<PeerIndex> {
        self.peers.indices().next().filter(|_| !self.is_multi_copy())
    }

    fn log(&mut self, level: LogLevel, message: impl Into<String>) {
        self.out.log(level, message);
    }
}
