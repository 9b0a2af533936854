//! Applies each P_STATE from the peer to the local state and, in the handshake, chooses the resync direction.
//!
//! Both nodes run the same rules on the same exchanged facts with the sides swapped, so they reach complementary
//! results. The deciding rule is logged and kept for `why`.

use shimai_control::causes::{DetachCause, DisconnectCause};
use shimai_control::refusal::StateRefusal;
use shimai_generation::{
    self as generation, AfterSplitBrain0, AfterSplitBrain1, AfterSplitBrain2, Context, Outcome, Policies, RefuseReason,
    RoleConflict,
};
use shimai_model::ids::CommandId;
use shimai_model::state::{ConnectionState, DiskState, Role, StateWord};
use shimai_wire::framing::Features;
use shimai_wire::packet::AfterSplitBrain;

use crate::Resource;
use crate::action::LogLevel;
use crate::admin::command::Commands;
use crate::admin::handler::Handler;
use crate::connection::reason::DisconnectReason;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::in_sync_set::Roles;
use crate::lease::state::LeaseState;
use crate::peer::{Peer, PeerVolume};
use crate::receiver::state::ReceiverState;
use crate::state::{Origin, View};
use crate::undo::create::discards;
use crate::volume::Volume;

/// The peer's state, decoded from a P_STATE.
#[derive(Clone, Copy, Debug)]
struct PeerState {
    role: Role,
    conn: ConnectionState,
    /// The disk state as sent, which may be Negotiating.
    disk: DiskState,
    /// The effective disk state, with Negotiating resolved to Consistent or Inconsistent.
    real_disk: DiskState,
    paused: bool,
}

fn decode_peer_state(word: StateWord, inconsistent: bool) -> Option<PeerState> {
    let disk = DiskState::from_number(word.disk())?;
    let real_disk = match disk {
        DiskState::Negotiating if inconsistent => DiskState::Inconsistent,
        DiskState::Negotiating => DiskState::Consistent,
        disk => disk,
    };
    Some(PeerState {
        role: Role::from_number(word.role())?,
        conn: ConnectionState::from_number(word.conn())?,
        disk,
        real_disk,
        paused: word.user_isp() == 1 || word.aftr_isp() == 1,
    })
}

/// Why a generation comparison does not yield a connection state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NoConnection {
    Refused(RefuseReason),
    /// A policy makes this Primary the loser, and it can be demoted.
    DemoteFirst,
    /// The peer's operator has chosen to discard this node's data, and that is possible now.
    DiscardOwnFirst,
    /// The local operator has chosen to discard the peer's data. The peer has the decision and will end the connection.
    AwaitPeerDiscard,
    /// The resync would overwrite a replica that the cluster manager relies on. Holds the explanation.
    ContradictsGrantRecord(&'static str),
    /// Both replicas are in the in-sync set, so the next grant decides the direction of the resync. Holds the explanation.
    AwaitGrant(&'static str),
    /// Writes were kept for retransmission to the peer, but its data differs by more than those.
    PeerChangedSinceLoss,
    /// This node has grown to the peer's size, and still writes zeroes where a resync would read or write.
    Zeroing,
}

/// Makes a Consistent or Outdated disk UpToDate, after a comparison found no difference.
fn settle_disk(disk: &mut DiskState) {
    if matches!(disk, DiskState::Consistent | DiskState::Outdated) {
        *disk = DiskState::UpToDate;
    }
}

fn none_primary(policy: AfterSplitBrain) -> AfterSplitBrain0 {
    use AfterSplitBrain as ResolutionField;
    match policy {
        ResolutionField::DiscardYoungerPrimary => AfterSplitBrain0::DiscardYoungerPrimary,
        ResolutionField::DiscardOlderPrimary => AfterSplitBrain0::DiscardOlderPrimary,
        ResolutionField::DiscardZeroChanges => AfterSplitBrain0::DiscardZeroChanges,
        ResolutionField::DiscardLeastChanges => AfterSplitBrain0::DiscardLeastChanges,
        ResolutionField::DiscardLocal => AfterSplitBrain0::DiscardLocal,
        ResolutionField::DiscardRemote => AfterSplitBrain0::DiscardRemote,
        _ => AfterSplitBrain0::Disconnect,
    }
}

fn one_primary(policy: AfterSplitBrain) -> AfterSplitBrain1 {
    use AfterSplitBrain as ResolutionField;
    match policy {
        ResolutionField::Consensus => AfterSplitBrain1::Consensus,
        ResolutionField::DiscardSecondary => AfterSplitBrain1::DiscardSecondary,
        ResolutionField::CallPriLost => AfterSplitBrain1::CallPriLost,
        ResolutionField::ViolentlyAs0p => AfterSplitBrain1::Violently,
        _ => AfterSplitBrain1::Disconnect,
    }
}

fn two_primaries(policy: AfterSplitBrain) -> AfterSplitBrain2 {
    match policy {
        AfterSplitBrain::CallPriLost => AfterSplitBrain2::CallPriLost,
        AfterSplitBrain::ViolentlyAs0p => AfterSplitBrain2::Violently,
        _ => AfterSplitBrain2::Disconnect,
    }
}

impl Resource {
    /// Handles a P_STATE from the peer.
    pub(crate) fn on_state(&mut self, volume: VolumeIndex, peer: PeerIndex, word: StateWord) {
        let tuple = self.peers[peer].volumes[volume].peer_tuple();
        let Some(mut theirs) = decode_peer_state(word, tuple.is_some_and(|tuple| tuple.inconsistent)) else {
            let reason = format!("invalid state word: {:#010x}", word.0);
            return self.lose_connection(peer, ConnectionState::ProtocolError, reason);
        };
        if self.peers[peer].volumes[volume].resync.is_due_after_grow()
            && self.view(volume, peer).conn == ConnectionState::WfSyncUuid
            && theirs.role != self.peers[peer].role
        {
            // The roles determine the resync source for the added space, so the peer might end up waiting for this
            // node.
            return self.lose_connection(
                peer,
                ConnectionState::NetworkFailure,
                "the peer's role changed while a volume was growing",
            );
        }
        if theirs.conn == ConnectionState::StartingSyncS && self.view(volume, peer).conn == ConnectionState::Connected {
            self.assume_request_accepted(volume, peer);
        }
        let attaches =
            theirs.disk == DiskState::Negotiating && self.view(volume, peer).conn == ConnectionState::Connected;
        self.peers[peer].volumes[volume].handshake.deferred_state = (attaches
            && !self.volumes[volume].is_ready_to_compare(self.role, &self.commands, &self.receiver, volume))
        .then_some(word);
        if self.peers[peer].volumes[volume].handshake.deferred_state.is_some() {
            return;
        }
        self.peers[peer].volumes[volume].ignore_stale_state_after_detach(&mut theirs);
        self.peers[peer].volumes[volume].ignore_stale_state_after_skipped_sync(word, &mut theirs);
        self.check_end_of_verify(volume, peer, word);
        // The local disk may have been lost since the peer's generations were accepted, and then nothing is compared.
        let is_first = self.view(volume, peer).conn == ConnectionState::WfReportParams;
        if is_first || theirs.disk == DiskState::Negotiating {
            theirs.real_disk = self.state_of_arriving_disk(volume, peer, theirs.role, theirs.real_disk);
        }
        if self.is_peer_disk_stale(volume, peer)
            || is_first && self.volumes[volume].is_other_than_exposed(self.role, &self.peers[peer].volumes[volume])
        {
            theirs.real_disk = theirs.real_disk.min(DiskState::Outdated);
        }
        let old = self.view(volume, peer);
        self.check_end_of_resync(volume, peer, word, old, &mut theirs);
        let old = self.view(volume, peer);
        let mut new = old;
        if new.conn == ConnectionState::WfReportParams {
            new.conn = ConnectionState::Connected;
        }
        if self.peers[peer].volumes[volume].must_decide(&mut self.volumes[volume], old, theirs) {
            if old.conn == ConnectionState::Connected && theirs.conn <= ConnectionState::Connected {
                // The peer decides from these UUIDs, so send the ones compared here, before any repair changes them.
                self.send_uuids(volume, peer);
            }
            match self.decide(volume, peer, theirs) {
                Ok(conn) => {
                    new.conn = conn;
                    if conn == ConnectionState::Connected {
                        // The comparison needs no resync, so both disks are UpToDate regardless of their previous
                        // states.
                        [&mut new.disk, &mut theirs.real_disk].into_iter().for_each(settle_disk);
                    }
                }
                Err(NoConnection::Refused(reason)) => return self.refuse_handshake(volume, peer, theirs, reason),
                Err(NoConnection::DemoteFirst) => return self.demote_and_reconnect(peer),
                Err(NoConnection::DiscardOwnFirst) => return self.reconnect_to_discard(peer),
                Err(NoConnection::ContradictsGrantRecord(why)) => return self.disconnect_and_retry(peer, why),
                Err(NoConnection::AwaitGrant(why)) => return self.disconnect_until_grant(peer, why),
                Err(NoConnection::PeerChangedSinceLoss) => return self.give_up_kept_writes(peer),
                Err(NoConnection::Zeroing) => {
                    let reason = "the peer has grown before this node had zeroed the added space";
                    return self.disconnect_and_retry(peer, reason);
                }
                Err(NoConnection::AwaitPeerDiscard) => return self.peers[peer].await_peer_resolution(),
            }
            // If the peer may have the current generation while the bitmap is relative to another, continuing alone
            // needs a new one.
            self.peers[peer].volumes[volume].handshake.target_may_be_done = self.has_same_generation(volume, peer);
        }
        self.apply_peer_state(volume, peer, old, new, theirs);
        self.accept_peer_data(volume, peer, word);
    }

    /// Handles a P_STATE in which the target reports the end of the resync, or a late one from a finished resync. The
    /// target stays Inconsistent while its acknowledgements are outstanding.
    fn check_end_of_resync(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        word: StateWord,
        old: View,
        theirs: &mut PeerState,
    ) {
        use ConnectionState as C;
        let is_source = matches!(old.conn, C::SyncSource | C::PausedSyncS);
        let peer_reports_done = old.pdsk == DiskState::Inconsistent
            && theirs.real_disk == DiskState::UpToDate
            && old.conn > C::Connected
            && old.disk == DiskState::UpToDate;
        if peer_reports_done && theirs.conn > C::Connected && theirs.conn < C::SyncSource {
            theirs.real_disk = DiskState::Inconsistent;
        } else if is_source
            && theirs.conn == C::Connected
            && (peer_reports_done || theirs.real_disk == DiskState::Inconsistent)
        {
            if !self.on_target_final_state(volume, peer, word, peer_reports_done) {
                (theirs.disk, theirs.real_disk) = (DiskState::Inconsistent, DiskState::Inconsistent);
            }
            return;
        }
        self.peers[peer].volumes[volume].resync.discard_final_state();
        if old.pdsk == DiskState::UpToDate
            && theirs.real_disk == DiskState::Inconsistent
            && old.conn == C::Connected
            && theirs.conn > C::SyncSource
        {
            theirs.real_disk = DiskState::UpToDate;
        }
    }

    /// Retries the P_STATE packets of attaching peers that were deferred until the local disk was at rest.
    fn retry_deferred_states(&mut self) {
        for volume in self.volumes.indices() {
            for peer in self.peers.indices() {
                if let Some(word) = self.peers[peer].volumes[volume].handshake.deferred_state.take() {
                    self.on_state(volume, peer, word);
                }
            }
        }
    }

    /// Applies deferred peer states: those of attaching peers, then those of targets whose resync was aborted.
    pub(crate) fn settle_deferred_states(&mut self) {
        self.retry_deferred_states();
        while let Some((volume, peer, word)) = self.resync.pop_deferred_state() {
            let is_established = self.view(volume, peer).conn >= ConnectionState::Connected;
            if is_established && self.peers[peer].link().is_some() {
                self.on_state(volume, peer, word);
            }
        }
    }

    /// Compares generations, prepares the outcome (UUID repairs, all bits set for a full resync), and returns the new
    /// connection state.
    fn decide(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        theirs: PeerState,
    ) -> Result<ConnectionState, NoConnection> {
        let is_last_copy = self.may_last_copy_return(peer);
        if self.lease.is_peer_loss_reported(peer) && self.peers[peer].kept.is_none() && !is_last_copy {
            // The peer's disk must stay consistent while it is in the in-sync set.
            return Err(NoConnection::ContradictsGrantRecord(
                "the peer's disk is back, and will be compared once the cluster has recorded its loss",
            ));
        }
        let mut own = self.own_tuple(volume, peer).expect("asked only with a disk");
        // Both nodes must use the same counts, and applications may have written since the local count was sent.
        own.changed_blocks =
            self.peers[peer].volumes[volume].handshake.sent_changed_blocks.unwrap_or(own.changed_blocks);
        let mut other = self.peers[peer].volumes[volume].peer_tuple().expect("asked only with the peer's tuple");
        let link = self.peers[peer].link().expect("a packet came from it");
        let context = Context {
            version: link.version(),
            wsame: link.has_feature(Features::WSAME),
            role: self.role,
            peer_role: theirs.role,
            resolve: link.resolves_conflicts(),
        };
        let verdict = generation::compare(&own, &other, &context);
        let dry_run = link.peer_protocol().is_some_and(|protocol| protocol.dry_run);
        let verdict = self.volumes[volume].check_disk_records(
            &mut self.out,
            &mut self.peers[peer],
            volume,
            verdict,
            (own, other),
            (self.role, theirs.role, theirs.disk),
        );
        self.lease.note_records_compared(&self.volumes, peer);
        let own_disk = self.volumes[volume].disk_state;
        let policies = self.peers[peer].policies(self.role, &self.lease, own_disk, theirs);
        let decision = generation::decide(verdict, (&own, own_disk), (&other, theirs.disk), &context, &policies);
        if !is_last_copy && !self.lease.may_accept_outcome(peer, verdict, decision.outcome) {
            return Err(NoConnection::PeerChangedSinceLoss);
        }
        let number = self.volumes[volume].settings.number;
        self.out.log(LogLevel::Info, format!("volume {number}: self {own}"));
        self.out.log(LogLevel::Info, format!("volume {number}: peer {other}"));
        self.out.log(LogLevel::Info, format!("volume {number}: {verdict}: {}", decision.sentence()));
        let at = &mut self.peers[peer].volumes[volume];
        at.handshake.refused_attach = None;
        at.handshake.is_crash_witness = decision.outcome == Outcome::Source { full: false }
            && self.volumes[volume].generations.shared_at_attach.is_some_and(|it| it.same_as(other.current))
            && other.bitmap.is_none()
            && !other.inconsistent;
        at.split_brain.record(decision.split_brain.then_some(other));
        if decision.split_brain {
            self.commands.run_handler(
                &mut self.out,
                &self.settings,
                Handler::InitialSplitBrain,
                Some(volume),
                Some(peer),
            );
        }
        // An attaching disk is simply refused. Operators resolve only split brains found on connect.
        let is_connecting = self.view(volume, peer).conn < ConnectionState::Connected;
        let roles = Roles { own: self.role, peer: theirs.role };
        let refusal = match decision.outcome {
            Outcome::Target { .. } => self.lease.refusal_as_target(peer, roles, self.own_tuple(volume, peer).as_ref()),
            Outcome::Source { .. } => self.lease.refusal_as_source(peer, roles, &other),
            _ => None,
        };
        // When both attach at once, neither may be Negotiating any more.
        let appears = self.view(volume, peer).pdsk < DiskState::Negotiating;
        let disk_arrives = appears || [own_disk, theirs.disk].contains(&DiskState::Negotiating);
        if let Some(why) = refusal.filter(|_| is_connecting || disk_arrives) {
            let awaits_grant = self.role == Role::Secondary && self.lease.are_both_in_sync(peer);
            return Err(if awaits_grant {
                NoConnection::AwaitGrant(why)
            } else {
                NoConnection::ContradictsGrantRecord(why)
            });
        }
        if let Outcome::Refuse(reason) = decision.outcome {
            if is_connecting && reason == RefuseReason::SplitBrain {
                if self.peers[peer].peer_keeps_its_data() && self.commands.may_discard_own_data(&self.volumes) {
                    return Err(NoConnection::DiscardOwnFirst);
                }
                if self.peers[peer].own_resolution_field().is_some() {
                    return Err(NoConnection::AwaitPeerDiscard);
                }
            }
            let handler = match reason {
                RefuseReason::SplitBrain => Some(Handler::SplitBrain),
                RefuseReason::PrimaryWouldBecomeTarget => {
                    let calls = self.peers[peer].settings.role_conflict == RoleConflict::CallPriLost;
                    calls.then_some(Handler::PriLost)
                }
                _ => None,
            };
            if let Some(handler) = handler {
                self.commands.run_handler(&mut self.out, &self.settings, handler, Some(volume), Some(peer));
            }
            return Err(NoConnection::Refused(reason));
        }
        if dry_run {
            self.out.log(LogLevel::Info, format!("volume {number}: dry run: nothing was changed"));
            return Err(NoConnection::Refused(RefuseReason::DryRun));
        }
        if self.volumes[volume].backing.has_unzeroed_space() {
            return Err(NoConnection::Zeroing);
        }
        if decision.demote_first {
            if self.volumes.iter().all(|volume| volume.openers == 0) {
                return Err(NoConnection::DemoteFirst);
            }
            self.commands.run_handler(&mut self.out, &self.settings, Handler::PriLostAfterSb, Some(volume), Some(peer));
            self.commands.run_handler(&mut self.out, &self.settings, Handler::SplitBrain, Some(volume), Some(peer));
            return Err(NoConnection::Refused(RefuseReason::LoserInUse));
        }
        let is_target = matches!(decision.outcome, Outcome::Target { .. });
        let wants_undo = self.volumes[volume].settings.split_brain_undo && self.peers[peer].split_brain.wants_undo();
        let for_writes = is_target && wants_undo && discards(verdict.strategy, &own);
        let for_differences =
            is_target && self.peers[peer].must_keep_differences(&self.volumes[volume], volume, !own.inconsistent);
        self.peers[peer].volumes[volume].split_brain.plan_snapshot(for_writes, for_differences);
        self.accept_peer_disk(volume, peer, decision.outcome);
        // The split brain, if any, is resolved.
        self.peers[peer].volumes[volume].split_brain.record(None);
        if let Some(repair) = verdict.repair {
            self.repair_uuids(volume, peer, repair, &mut other);
        }
        Ok(self.apply_decision(volume, peer, decision.outcome))
    }

    /// Disconnects and demotes an unused Primary that a split-brain policy makes the loser. The role must not change
    /// during a handshake, so a new one is needed. That one applies the policy for one Primary fewer, which may decide
    /// differently, so this node also sets discard-my-data. A promotion cancels that.
    fn demote_and_reconnect(&mut self, peer: PeerIndex) {
        self.lose_connection(
            peer,
            ConnectionState::NetworkFailure,
            "demoting first, because a policy discards this node's data",
        );
        if self.role == Role::Primary {
            self.commands.discard_own_data(self.role, &mut self.peers[peer]);
        }
    }

    fn repair_uuids(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        repair: generation::Repair,
        other: &mut generation::Tuple,
    ) {
        let rules = self.volumes[volume].history_rules(&self.settings);
        let index = self.volumes[volume].generation_index(&self.peers[peer]);
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            repair.apply(&mut disk.superblock.generations, index, rules, other);
        }
        if let Some(uuids) = self.peers[peer].volumes[volume].handshake.uuids.as_mut() {
            uuids.bitmap = other.bitmap;
            uuids.history = other.history;
        }
        self.superblock_changed(volume);
    }

    fn apply_decision(&mut self, volume: VolumeIndex, peer: PeerIndex, outcome: Outcome) -> ConnectionState {
        let (conn, full) = match outcome {
            Outcome::Source { full } => (ConnectionState::WfBitMapS, full),
            Outcome::Target { full } => (ConnectionState::WfBitMapT, full),
            Outcome::NoSync | Outcome::Refuse(_) => (ConnectionState::Connected, false),
        };
        if full {
            self.local_disk(volume).mark_in_checkpoints(None);
        }
        let node = self.peers[peer].settings.node_id.index();
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            let slot = disk.slot(node);
            if full {
                disk.bitmap.set_all(slot);
            }
            let bits = disk.bitmap.count(slot);
            if conn == ConnectionState::Connected && bits > 0 {
                let number = self.volumes[volume].settings.number;
                self.out.log(LogLevel::Warn, format!("volume {number}: No resync, but {bits} bits in bitmap!"));
            }
        }
        conn
    }

    fn refuse_handshake(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: PeerState, reason: RefuseReason) {
        let message = reason.to_string();
        if matches!(reason, RefuseReason::UnrelatedData | RefuseReason::SplitBrain) {
            self.note_if_unrelated(volume, peer);
        }
        if self.volumes[volume].disk_state == DiskState::Negotiating
            && self.view(volume, peer).conn == ConnectionState::Connected
        {
            let message = format!("attach refused by the handshake: {message}");
            self.volumes[volume].backing.set_detach_reason(DetachCause::RefusedByHandshake, message.clone());
            self.out.log(LogLevel::Error, message);
            self.begin_close(volume);
            return;
        }
        if theirs.disk == DiskState::Negotiating && self.view(volume, peer).conn >= ConnectionState::Connected {
            self.out.log(LogLevel::Error, format!("the peer's attach was refused: {message}"));
            self.peers[peer].volumes[volume].handshake.refused_attach = Some(reason);
            // The peer must reach the same result so that it detaches its disk.
            self.send_uuids(volume, peer);
            self.send_state(volume, peer);
            return;
        }
        let retries =
            self.peers[peer].settings.role_conflict == RoleConflict::RetryConnect || self.lease.gate().is_managed();
        // While frozen, this node continued under the generation of a peer that may still see it as its resync target.
        if reason == RefuseReason::PrimaryWouldBecomeTarget
            && (retries || self.begin_due_generations_if_equal(volume, peer))
        {
            return self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        }
        if matches!(reason, RefuseReason::SplitBrain | RefuseReason::LoserInUse) {
            return self.stand_alone_and_listen(peer, reason);
        }
        self.stand_alone(peer, reason);
    }

    /// Applies the peer's reported state together with the local decision.
    fn apply_peer_state(&mut self, volume: VolumeIndex, peer: PeerIndex, old: View, mut new: View, theirs: PeerState) {
        use ConnectionState as C;
        new.peer = theirs.role;
        new.pdsk = theirs.real_disk;
        new.peer_isp = theirs.paused;
        if theirs.conn == C::Ahead && old.conn >= C::Connected && old.disk > DiskState::Negotiating {
            new.conn = C::Behind;
        }
        let is_compared = theirs.disk >= DiskState::Negotiating;
        if new.disk == DiskState::Negotiating && !is_compared && self.may_lack_exposed_data(volume) {
            let message = "the disk being attached is outdated, and the disk to compare it with is gone";
            self.volumes[volume].backing.set_detach_reason(DetachCause::Other, message.to_owned());
            self.out.log(LogLevel::Error, message);
            self.fail_disk(volume);
            if self.peers[peer].link().is_none() {
                // The disk had writes from another Primary, so its failure ended the link. The next handshake starts
                // over.
                return;
            }
            new.disk = self.view(volume, peer).disk;
        }
        // A P_STATE sent before the peer learned of the local disk decides nothing about that disk.
        let comparable = is_compared && old.conn >= C::Connected;
        let waits = comparable && self.peers[peer].volumes[volume].handshake.uuids.is_none();
        if waits && new.disk == DiskState::Negotiating && new.pdsk == DiskState::Outdated {
            // The state rules would treat both disks as compared, and therefore as current.
            new.pdsk = old.pdsk;
        }
        if new.disk == DiskState::Negotiating && matches!(new.conn, C::Connected | C::WfBitMapS) && !waits {
            let state = &self.volumes[volume];
            // The peer may have acknowledged the refused writes from its own disk before losing that disk.
            let is_behind = !is_compared && state.receiver.has_refused_writes();
            new.disk = if is_behind {
                state.backing.metadata_disk_state().min(DiskState::Outdated)
            } else {
                state.backing.metadata_disk_state()
            };
        }
        if !is_compared {
            let arrives = old.conn < C::Connected || old.disk == DiskState::Negotiating;
            match self.state_with_diskless_peer(volume, peer, new.disk, arrives) {
                Some(disk) => new.disk = disk,
                None => return self.refuse_as_stale_primary(peer),
            }
        }
        let is_only_copy = new.disk == DiskState::UpToDate && old.pdsk != DiskState::UpToDate;
        if old.disk == DiskState::Negotiating && is_only_copy && self.exchanges_last_disk(peer) {
            self.volumes[volume].report_lost_cache(&mut self.out, self.role);
        }
        if new.pdsk == DiskState::Unknown {
            new.pdsk = DiskState::Diskless;
        }
        let origin =
            if old.conn < C::Connected && new.conn >= C::Connected { Origin::Requested } else { Origin::Forced };
        if new.conn >= C::Connected && old.disk == DiskState::Negotiating && is_compared {
            // The disks were compared, so a resync supplies the writes that the local disk missed.
            self.volumes[volume].generations.disk_missed_writes = false;
        }
        if is_compared && (old.conn < C::Connected || old.disk == DiskState::Negotiating && new.disk != old.disk) {
            self.volumes[volume].receiver.on_disk_compared();
        }
        if self.role == Role::Primary && theirs.role == Role::Primary && !self.constraints(volume).allow_two_primaries {
            // The peer did not ask before its promotion, or did not wait for the reply.
            let message = format!("{}: the peer is Primary too", StateRefusal::TwoPrimaries);
            return self.refuse_incompatible_state(peer, DisconnectReason::new(DisconnectCause::TwoPrimaries, message));
        }
        let has_writes = self.suspended_no_data || !self.volumes[volume].requests.to_retransmit.is_empty();
        if has_writes
            && old.conn == C::Connected
            && theirs.disk == DiskState::Negotiating
            && old.disk <= DiskState::Failed
        {
            // Waiting writes are sent at once. The peer must first learn that nothing is compared, and start a
            // generation for them.
            self.send_state(volume, peer);
        }
        let openers = std::mem::take(&mut self.volumes[volume].openers);
        let changed = self.change(volume, peer, new, origin);
        self.volumes[volume].openers = openers;
        if let Err(refusal) = changed {
            let cause = if refusal == StateRefusal::TwoPrimaries {
                DisconnectCause::TwoPrimaries
            } else {
                DisconnectCause::Other
            };
            return self.refuse_incompatible_state(
                peer,
                DisconnectReason::new(cause, format!("{refusal}: the states of the two nodes conflict")),
            );
        }
        if old.conn < C::Connected {
            self.peers[peer].connection.set_reason(None);
            self.clear_connect_options_if_connected(peer);
            self.volumes[volume].exchange_generations(self.role, &self.peers[peer].volumes[volume]);
        }
        let decided = self.view(volume, peer).conn;
        if decided == C::Behind && theirs.conn == C::Ahead {
            self.become_behind(volume, peer);
        }
        let peer_undecided = theirs.conn <= C::Connected && theirs.disk != DiskState::Negotiating;
        let is_resync_decided = decided > C::Connected && peer_undecided;
        // An attaching peer waits for the local generations, even if the local disk was attaching at the same time.
        let peer_attaches = theirs.disk == DiskState::Negotiating;
        if old.conn == C::Connected && (is_resync_decided || peer_attaches) {
            self.send_state(volume, peer);
        }
        if decided == C::Ahead && theirs.conn == C::Connected {
            // Kernel DRBD ends a resync whose last blocks arrive while it is Behind, and then ignores the next resync
            // UUID.
            self.send_state(volume, peer);
        }
        let disk = self.view(volume, peer).disk;
        let is_by_record = !is_compared && old.conn >= C::Connected && self.exchanges_last_disk(peer);
        if old.disk == DiskState::Negotiating && disk == DiskState::Outdated || is_by_record && disk != old.disk {
            // A diskless peer compares nothing, and treats an attaching disk as current unless it receives another
            // state.
            self.send_state(volume, peer);
        }
        self.begin_exchange(volume, peer, old.conn);
    }

    /// Clears `discard_my_data` and the note of changed options once all volumes are connected. Both apply only until then.
    fn clear_connect_options_if_connected(&mut self, peer: PeerIndex) {
        let all = self.volumes.indices().all(|volume| self.view(volume, peer).conn >= ConnectionState::Connected);
        if all {
            self.peers[peer].split_brain.keep_my_data();
            self.peers[peer].connection.set_new_options(false);
        }
    }
}

impl Peer {
    /// The `after-sb-*` policies to apply to a split brain. The handshake has checked that they match the peer's.
    fn policies(&self, own_role: Role, lease: &LeaseState, own_disk: DiskState, theirs: PeerState) -> Policies {
        if lease.gate().is_managed() {
            // Under the cluster manager, only a manual override can cause a split brain, and no policy knows which
            // replica is right.
            return Policies::default();
        }
        let attaches = |role, disk| (role, disk) == (Role::Primary, DiskState::Negotiating);
        // Kernel DRBD applies the policy anyway, and would wait for this node forever.
        let peer_attaches = attaches(theirs.role, theirs.disk) && self.has_feature(Features::WORDS);
        if attaches(own_role, own_disk) || peer_attaches {
            // Applications run on the other disk. A policy would treat the attaching disk as theirs and overwrite their
            // writes.
            return Policies::default();
        }
        let [none, one, two] = self.settings.after_split_brain;
        Policies {
            none: none_primary(none),
            one: one_primary(one),
            two: two_primaries(two),
            always: self.settings.always_ask,
            role_conflict: self.settings.role_conflict,
        }
    }
}

impl Commands {
    /// Demotes this node if necessary and sets discard-my-data, as an operator would.
    pub(crate) fn discard_own_data(&mut self, role: Role, peer: &mut Peer) {
        if role == Role::Primary {
            if self.demotion.is_some() || self.promotion.is_some() {
                return;
            }
            self.demotion = Some(CommandId::OF_THE_MACHINE);
        }
        peer.split_brain.discard_my_data();
    }
}

impl PeerVolume {
    /// Ignores the disk state in a P_STATE that was in flight when this node agreed to the peer's detach.
    fn ignore_stale_state_after_detach(&mut self, theirs: &mut PeerState) {
        let agreed = &mut self.handshake.detach_agreed;
        if *agreed && theirs.disk > DiskState::Negotiating {
            (theirs.disk, theirs.real_disk) = (DiskState::Failed, DiskState::Failed);
        } else {
            *agreed = false;
        }
    }

    /// Ignores the Inconsistent disk state in a P_STATE that was in flight when this node skipped the initial sync.
    fn ignore_stale_state_after_skipped_sync(&mut self, word: StateWord, theirs: &mut PeerState) {
        let declared = &mut self.handshake.declared_equal;
        let is_old = word.pdsk() < DiskState::UpToDate.number();
        if *declared && is_old && theirs.disk == DiskState::Inconsistent {
            (theirs.disk, theirs.real_disk) = (DiskState::UpToDate, DiskState::UpToDate);
        } else {
            *declared = false;
        }
    }

    fn must_decide(&mut self, volume: &mut Volume, old: View, theirs: PeerState) -> bool {
        use ConnectionState as C;
        let known = self.handshake.uuids.is_some() && volume.has_disk();
        if !known || theirs.disk < DiskState::Negotiating {
            return false;
        }
        let negotiating = theirs.disk == DiskState::Negotiating || old.disk == DiskState::Negotiating;
        let forced = std::mem::take(&mut self.handshake.must_compare_again);
        // The same case as `forced`, but an older P_STATE has undone the agreed state. This is the next P_STATE.
        let declared_good = old.disk == DiskState::Inconsistent
            && old.pdsk == DiskState::Inconsistent
            && theirs.disk == DiskState::UpToDate;
        let starting = (C::StartingSyncS..=C::WfBitMapT).contains(&theirs.conn);
        // A peer disk that was never compared, as when both nodes attach at once and each learns of the other's disk
        // too late.
        let appears = old.pdsk < DiskState::Negotiating && theirs.disk > DiskState::Negotiating;
        old.conn < C::Connected
            || (old.conn == C::Connected && (negotiating || forced || declared_good || starting || appears))
    }
}

impl Volume {
    /// True if the local disk can be compared: all received writes are done, and the superblock that would be reported
    /// is durable.
    fn is_ready_to_compare(
        &self,
        role: Role,
        commands: &Commands,
        receiver: &ReceiverState,
        volume: VolumeIndex,
    ) -> bool {
        let is_written = receiver.has_writes_on(volume);
        // A disk that is also attaching has already been announced to the peer.
        self.disk_state == DiskState::Negotiating
            || (!is_written && !commands.is_being_forced(role, volume) && self.superblock_is_durable())
    }

    /// After connecting, a diskless node adopts the peer's generation as the exposed one, unless its applications have
    /// seen a different one.
    fn exchange_generations(&mut self, role: Role, at: &PeerVolume) {
        if !self.has_disk()
            && !self.is_other_than_exposed(role, at)
            && let Some(tuple) = at.peer_tuple()
        {
            self.generations.exposed = tuple.current;
        }
    }
}
