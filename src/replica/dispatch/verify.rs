//! Calls online verify and repair, and routes their outcomes.

use bytes::Bytes;
use shimai_control::refusal::StateRefusal;
use shimai_metadata::disk_record::DifferenceState;
use shimai_model::ids::CommandId;
use shimai_model::state::{ConnectionState, StateWord};
use shimai_model::units::{Sector, SectorRange};
use shimai_wire::extension::RepairStep;
use shimai_wire::packet::{BlockAck, BlockRequest};

use crate::Resource;
use crate::admin::handler::Handler;
use crate::disk::error::Attempt;
use crate::event::DiskError;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::rules::pair::peer_request::RequestedChange;
use crate::rules::pair::verify::context::{Context, Facts, Outcome};
use crate::rules::pair::verify::differences::{self, Differences};
use crate::rules::pair::verify::repair::Repairer;
use crate::rules::pair::verify::state::{PeerVolumeVerify, VerifyState, VolumeVerify};
use crate::rules::pair::verify::{ComparisonKey, RunKey, Verifier, VerifyRange};
use crate::state::{Origin, View};
use crate::undo::create::Purpose;
use crate::volume::Volume;

/// The contexts and outcomes.
impl Resource {
    fn verify_parts(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> (&mut VerifyState, &mut VolumeVerify, &mut PeerVolumeVerify, Context<'_>) {
        let facts = self.peers[peer].verify_facts(self.view(volume, peer), &self.volumes[volume], volume, peer);
        let must_throttle = self.must_throttle(peer);
        let local = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        let remote = self.peers[peer].parts(volume, local.disk.settings.number, must_throttle);
        let context = Context {
            out: &mut self.out,
            disk: local.disk,
            locks: local.locks,
            sender: remote.sender,
            random: &mut self.random,
            snapshots: local.snapshots,
            receiver: remote.receiver,
            resync: remote.resync,
            counters: remote.counters,
            resource_name: &self.settings.name,
            peer,
            peer_settings: remote.settings,
            facts,
        };
        (&mut self.rules.pair_mut().verify, local.verify, remote.verify, context)
    }

    fn with_verifier<T>(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut Verifier<'_>, &mut Context<'_>) -> T,
    ) -> T {
        let (all, of_volume, of_peer, mut context) = self.verify_parts(volume, peer);
        call(&mut Verifier::new(all, of_volume, of_peer), &mut context)
    }

    pub(crate) fn with_repairer<T>(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut Repairer<'_>, &mut Context<'_>) -> T,
    ) -> T {
        let (all, of_volume, _, mut context) = self.verify_parts(volume, peer);
        call(&mut Repairer::new(all, of_volume), &mut context)
    }

    /// Calls the verifier and routes its outcome.
    fn run_verifier(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        call: impl FnOnce(&mut Verifier<'_>, &mut Context<'_>) -> Outcome,
    ) {
        let outcome = self.with_verifier(volume, peer, call);
        self.route_verify(volume, peer, outcome);
    }

    fn route_verify(&mut self, volume: VolumeIndex, peer: PeerIndex, outcome: Outcome) {
        match outcome {
            Outcome::Continue => {}
            Outcome::Finished { has_differences } => {
                if self.peers[peer].volumes[volume].verify.completed_at() == Some(self.out.now) {
                    self.volumes[volume].healing.on_verified(self.out.now, true);
                }
                if has_differences {
                    self.commands.run_handler(
                        &mut self.out,
                        &self.settings,
                        Handler::OutOfSync,
                        Some(volume),
                        Some(peer),
                    );
                }
                self.force_change(volume, peer, View { conn: ConnectionState::Connected, ..self.view(volume, peer) });
            }
            Outcome::NeedsSnapshot => self.begin_snapshot(volume, peer, Purpose::Repair),
            Outcome::ProtocolError(reason) => self.lose_connection(peer, ConnectionState::ProtocolError, reason),
        }
    }
}

/// Online verify.
impl Resource {
    /// Handles the `verify` command: starts a verify, or changes the end of the running one.
    pub(crate) fn verify(&mut self, id: CommandId, volume: VolumeIndex, range: VerifyRange) {
        let Some(peer) = self.sole_peer() else {
            return self.out.reply_to_command(id, Err(StateRefusal::NoNetConfig.into()));
        };
        match self.with_verifier(volume, peer, |verifier, context| verifier.on_command(context, range)) {
            Err(refusal) => self.out.reply_to_command(id, Err(refusal)),
            Ok(None) => self.request_connection_change(
                volume,
                peer,
                ConnectionState::VerifyS,
                RequestedChange::Verify(id, range),
            ),
            Ok(Some(outcome)) => {
                self.route_verify(volume, peer, outcome);
                self.out.reply_to_command(id, Ok(()));
            }
        }
    }

    /// Starts the verify once the peer has agreed.
    pub(crate) fn begin_verify(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        range: VerifyRange,
    ) -> Result<(), StateRefusal> {
        if let Some(refusal) =
            self.peers[peer].verify_refusal(self.view(volume, peer), &self.volumes[volume], volume, peer)
        {
            // The state changed while the request was pending. The peer has been or will be notified.
            return Err(refusal);
        }
        self.change(
            volume,
            peer,
            View { conn: ConnectionState::VerifyS, ..self.view(volume, peer) },
            Origin::Requested,
        )?;
        let rate = self.resync_settings(volume, peer);
        self.run_verifier(volume, peer, |verifier, context| verifier.start_source(context, range, rate));
        Ok(())
    }

    pub(crate) fn become_verify_target(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.with_verifier(volume, peer, |verifier, context| verifier.start_target(context));
    }

    pub(crate) fn leave_verify(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.with_verifier(volume, peer, |verifier, context| verifier.abort(context));
    }

    pub(super) fn on_verify_tick(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.peers[peer].volumes[volume].verify.is_running() {
            self.run_verifier(volume, peer, |verifier, context| verifier.on_tick(context));
        }
    }

    pub(super) fn on_verify_request(&mut self, volume: VolumeIndex, peer: PeerIndex, request: BlockRequest) {
        self.run_verifier(volume, peer, |verifier, context| verifier.on_request(context, request));
    }

    pub(crate) fn on_verify_reply(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        request: BlockRequest,
        digest: Bytes,
    ) {
        let range = SectorRange::from_bytes(request.sector, u64::from(request.bytes));
        self.run_verifier(volume, peer, |verifier, context| verifier.on_reply(context, range, Some(digest)));
    }

    pub(crate) fn on_verify_refused(&mut self, volume: VolumeIndex, peer: PeerIndex, sector: Sector, bytes: u32) {
        let range = SectorRange::from_bytes(sector, u64::from(bytes));
        self.run_verifier(volume, peer, |verifier, context| verifier.on_reply(context, range, None));
    }

    pub(crate) fn on_verify_result(&mut self, volume: VolumeIndex, peer: PeerIndex, ack: &BlockAck) {
        self.run_verifier(volume, peer, |verifier, context| verifier.on_result(context, ack));
    }

    pub(crate) fn check_end_of_verify(&mut self, volume: VolumeIndex, peer: PeerIndex, state: StateWord) {
        self.with_verifier(volume, peer, |verifier, context| verifier.on_peer_state(context, state));
    }

    /// Finishes a verify whose final ping is acknowledged, so that no results are in flight.
    pub(super) fn on_ping_ack_for_verify(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            if self.peers[peer].volumes[volume]
                .verify
                .final_ping()
                .is_some_and(|ping| self.peers[peer].is_ping_acked(ping))
            {
                self.run_verifier(volume, peer, |verifier, context| verifier.finish(context));
            }
        }
    }

    pub(crate) fn continue_comparison(&mut self, key: ComparisonKey) {
        let volume = self.rules.pair().verify.comparison_volume(key);
        let peer = self.rules.pair().verify.comparison_peer(key);
        self.with_verifier(volume, peer, |verifier, context| verifier.continue_comparison(context, key));
    }

    pub(super) fn on_comparison_read(&mut self, key: ComparisonKey, result: Result<Bytes, DiskError>) {
        let volume = self.rules.pair().verify.comparison_volume(key);
        let peer = self.rules.pair().verify.comparison_peer(key);
        self.run_verifier(volume, peer, |verifier, context| verifier.on_read(context, key, result.as_ref().ok()));
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Read);
        }
    }
}

/// Repairing the blocks that online verify found to differ.
impl Resource {
    pub(crate) fn on_repair_step(&mut self, volume: VolumeIndex, peer: PeerIndex, id: u64, step: RepairStep) {
        if step == RepairStep::Finished {
            // The target now has the data of the damaged blocks under good checksums.
            self.volumes[volume].healing.retry();
        }
        let outcome = self.with_repairer(volume, peer, |repairer, context| repairer.on_step(context, id, step));
        self.route_verify(volume, peer, outcome);
    }

    pub(super) fn on_repair_snapshot(&mut self, volume: VolumeIndex, result: Result<(), &str>) {
        if let Some(peer) = self.volumes[volume].verify.repair_peer() {
            self.with_repairer(volume, peer, |repairer, context| repairer.on_snapshot(context, result));
        }
    }

    pub(crate) fn settle_repair(&mut self, volume: VolumeIndex) {
        if let Some(peer) = self.volumes[volume].verify.repair_peer() {
            self.with_repairer(volume, peer, |repairer, context| repairer.settle(context));
        }
    }

    pub(crate) fn continue_repair_run(&mut self, key: RunKey) {
        let volume = self.rules.pair().verify.run_volume(key);
        let peer = self.rules.pair().verify.run_peer(key);
        self.with_repairer(volume, peer, |repairer, context| repairer.continue_run(context, key));
    }

    pub(super) fn on_repair_io(&mut self, key: RunKey, result: Result<Bytes, DiskError>) {
        let volume = self.rules.pair().verify.run_volume(key);
        let peer = self.rules.pair().verify.run_peer(key);
        let done = self.with_repairer(volume, peer, |repairer, context| repairer.on_disk(context, key, result));
        if let Err((error, attempt)) = done {
            self.on_data_error(volume, &error, attempt);
        }
    }
}

/// Requests about the blocks that online verify found to differ.
impl Resource {
    /// The differences of a volume, with at most `ranges_max` ranges. `None` unless both copies are connected and up to date: the
    /// bitmap then also marks ordinary writes that the peer lacks.
    #[must_use]
    pub fn differences(&self, volume: usize, ranges_max: usize) -> Option<Differences> {
        let volume = VolumeIndex(volume);
        if let Some(findings) = self.rules.findings(&self.volumes[volume], volume, ranges_max) {
            return Some(findings);
        }
        let peer = self.sole_peer().filter(|peer| {
            self.peers[*peer]
                .verify_facts(self.view(volume, *peer), &self.volumes[volume], volume, *peer)
                .are_both_current()
        })?;
        Some(differences::list(&self.volumes[volume], self.peers[peer].settings.node_id, ranges_max))
    }

    /// The size of the differences of all volumes. `None` while it is changing or unknown: during a verify, a repair or a
    /// resync, or without the peer.
    pub fn settled_difference_bytes(&self) -> Option<u64> {
        let marked =
            self.volumes.indices().filter(|volume| self.volumes[*volume].difference_state() != DifferenceState::None);
        marked
            .map(|volume| {
                let is_verifying = self.peers.iter().any(|peer| peer.volumes[volume].verify.is_running());
                let is_settled = !is_verifying && self.volumes[volume].verify.repair_peer().is_none();
                self.differences(volume.0, 0).filter(|_| is_settled).map(|differences| differences.bytes)
            })
            .sum()
    }

    pub(crate) fn note_differences_kept(&mut self, volume: VolumeIndex) {
        let mut parts = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
        differences::record_kept(&mut self.out, &mut parts.disk);
    }

    /// Records the differences of a disk that was attached without a disk record.
    pub(crate) fn infer_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let found = self.own_tuple(volume, peer).zip(self.superblock(volume.0));
        if found.is_some_and(|(own, superblock)| differences::has_marks_of_verify(&own, superblock)) {
            let mut parts = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready);
            differences::record_found(&mut self.out, &mut parts.disk);
        }
    }

    /// For a resync that begins without a bitmap exchange: true if it has to wait for a snapshot.
    pub(crate) fn awaits_snapshot_of_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        if self.volumes[volume].snapshots.is_creating(Purpose::OnlineResync) {
            return true;
        }
        let must_keep = self.peers[peer].must_keep_differences(&self.volumes[volume], volume, false);
        if must_keep {
            self.begin_snapshot(volume, peer, Purpose::OnlineResync);
        }
        must_keep
    }

    pub(crate) fn settle_differences(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.volumes[volume].difference_state() != DifferenceState::None {
            let (_, of_volume, _, mut context) = self.verify_parts(volume, peer);
            differences::update_record(&mut context, of_volume.repair_peer().is_some());
        }
        if self.volumes[volume].verify.has_waiters() {
            self.with_verifier(volume, peer, |verifier, context| verifier.reply_to_waiters(context));
        }
    }
}

impl Volume {
    fn difference_state(&self) -> DifferenceState {
        self.record.record().differences
    }
}

impl Peer {
    fn verify_facts(&self, view: View, local: &Volume, volume: VolumeIndex, peer: PeerIndex) -> Facts {
        Facts {
            view,
            version: self.version(),
            has_extension: self.has_extension(),
            is_resizing: local.backing.is_resizing(),
            will_resync_added_space: local.will_resync_added_space(&self.volumes[volume], peer),
        }
    }

    pub(crate) fn verify_refusal(
        &self,
        view: View,
        local: &Volume,
        volume: VolumeIndex,
        peer: PeerIndex,
    ) -> Option<StateRefusal> {
        self.verify_facts(view, local, volume, peer).verify_refusal(&self.settings)
    }

    /// Whether a resync onto this disk has to make a snapshot first. `trusts_peer` is true if the differences that the
    /// peer reported count too: the generations were just compared, and this disk is consistent.
    pub(crate) fn must_keep_differences(&self, local: &Volume, volume: VolumeIndex, trusts_peer: bool) -> bool {
        let peer_has_differences = self.volumes[volume].handshake.records.peer_has_differences();
        differences::needs_snapshot(local, trusts_peer && peer_has_differences) && self.split_brain.wants_undo()
    }
}
