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
//! | `state` | Role, disk and connection states: their transitions, promotion, attach and detach |
//! | `admin` | Commands, status, `why` and handlers |
//! | `dispatch` | Routing packets and disk completions, and calling the sub-machines |
//! | `rules` | The rules of a pair, the multi-copy rules, and every choice between them |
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
//! | `healing` | Healing blocks that fail their checksums, and the scrub |
//! | `undo` | Undo snapshots of data that a resync or a repair overwrites |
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
mod healing;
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

pub use admin::status::VolumeCondition;
pub use admin::tenure_facts::{TenureFacts, VolumeTenure};
pub use admin::{handler, inspect, refusal, why};
pub use automatic::AutomaticOptions;
pub use connection::digests;
pub use disk::checkpoints;
pub use disk::store;
pub use dispatch::checksums::ChecksumDriver;
pub use healing::ScrubOptions;
pub use lease::cluster_handshake::{Expectation, Precedence};
pub use lease::in_sync_set::LostCopy;
pub use lease::reply_gate::Grant;
pub use request::block_status;
pub use resume::{ResumeRecord, ResumeRefusal};
pub use resync::sharing::ResyncClaim;
pub use rules::multi_copy::MultiCopyOptions;
pub use rules::pair::split_brain::divergence;
pub use rules::pair::verify::differences::{DifferenceRequest, DifferenceSample, Differences};
pub use rules::path_change::LinkFacts;
use shimai_model::ids::Ticket;
pub use shimai_model::mutants::mutant;
use shimai_model::state::Role;
use shimai_model::time::{Instant, earlier};
pub use state::known_generations::KnownGenerations;
pub use undo::snapshot;

use crate::action::Action;
use crate::admin::changes::is_routine_event;
use crate::admin::command::Commands;
use crate::connection::state::SharedConnectionState;
use crate::disk::io::Ticketed;
use crate::event::{Event, Request};
use crate::index::{KeyedSlab, PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::{Peer, Peers};
use crate::random::Random;
use crate::range_locks::ReadyQueue;
use crate::receiver::state::ReceiverState;
use crate::request::state::RequestState;
use crate::resync::state::ResyncState;
use crate::rules::Rules;
use crate::rules::pair::PairState;
use crate::settings::{PEERS_MAX, Settings};
use crate::undo::state::UndoState;
use crate::undo::store::StoreError;
use crate::volume::{Owner, Volume, Volumes};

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
    volumes: Volumes,
    peers: Peers,
    /// The disk operations in flight, by ticket.
    pending: KeyedSlab<Ticket, Ticketed>,
    commands: Commands,
    random: Random,
    ready: ReadyQueue,
    out: Output,
    requests: RequestState,
    receiver: ReceiverState,
    resync: ResyncState,
    undo: UndoState,
    lease: LeaseState,
    connection: SharedConnectionState,
    rules: Rules,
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
        Self::with_rules(settings, Rules::Pair(PairState::default()))
    }

    fn with_rules(settings: Settings, rules: Rules) -> Self {
        let volumes: Volumes = settings.volumes.iter().cloned().map(Volume::new).collect();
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
            resync: ResyncState::new(settings.seed),
            undo: UndoState::default(),
            lease: LeaseState::new(settings.is_managed, settings.peers.len()),
            connection: SharedConnectionState::default(),
            rules,
            settings,
        }
    }

    /// Handles one event and appends the resulting actions. `now` must have been read after the event was reaped.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        self.enter(now, actions, |resource| resource.dispatch(event));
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
        let events = requests.into_iter().map(Event::Request);
        self.enter(now, actions, |resource| events.for_each(|event| resource.dispatch(event)));
    }

    /// Runs `input`, starts the work that has become possible, and appends the resulting actions.
    #[inline]
    fn enter(&mut self, now: Instant, actions: &mut Vec<Action>, input: impl FnOnce(&mut Self)) {
        self.out.now = now;
        std::mem::swap(&mut self.out.actions, actions);
        self.check_changes_are_noted(|resource| {
            input(resource);
            resource.settle_by_rules();
        });
        std::mem::swap(&mut self.out.actions, actions);
    }

    /// Starts the work that an input other than an event has made possible.
    fn settle(&mut self) {
        self.out.may_have_changed = true;
        self.settle_by_rules();
    }

    fn dispatch(&mut self, event: Event) {
        self.out.may_have_changed |= !is_routine_event(&event);
        if self.may_start_work(&event) {
            self.connection.wake_progress(self.out.now, &self.peers);
        }
        match event {
            Event::Request(request) => self.on_request(request),
            Event::ConfirmReads(reads) => self.lease.require_confirmation(reads),
            Event::Command { id, command } => self.on_command(id, command),
            Event::CommandGivenUp(id) => self.on_command_given_up(id),
            Event::Disk { ticket, result } => self.on_disk_event(ticket, result),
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
            Event::Advance(_) | Event::InSync(_) | Event::Expectations(_) if self.rules.follow_view() => {}
            Event::Permitted(grant) => self.on_grant(grant),
            Event::Advance(generations) => self.on_generations_assigned(generations),
            Event::InSync(counts) => self.lease.on_membership(counts),
            Event::Expectations(expected) => self.peers.on_expectations(&mut self.out, &mut self.lease, expected),
            Event::Timer => self.on_timer(),
        }
    }

    /// The latest time at which the caller must deliver [`Event::Timer`].
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let own = earlier(self.disk_deadline(), self.connection.rejoin_deadline());
        let own = earlier(own, self.commands.resume.next_deadline());
        let own = earlier(own, self.rules.next_deadline());
        let own = earlier(own, self.connection.progress.next_tick);
        let with_volumes = self.volumes.iter().map(Volume::next_deadline).fold(own, earlier);
        self.peers.indices().map(|peer| self.peer_deadline(peer)).fold(with_volumes, earlier)
    }

    fn on_timer(&mut self) {
        self.rules.note_change(&mut self.out);
        self.on_progress_timer();
        self.fail_timed_out_disks();
        self.settle_rejoin();
        for peer in self.peers.indices() {
            self.on_peer_timer(peer);
        }
        for volume in self.volumes.indices() {
            self.on_write_back_timer(volume);
            self.volumes[volume].on_checksum_timer(self.out.now);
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
            // Healing polls its locks in the same pass.
            Owner::Healing => {}
        }
    }
}
