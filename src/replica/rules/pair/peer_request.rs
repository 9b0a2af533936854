//! State changes that both nodes must agree to: sending requests to the peer and handling its requests.
//!
//! The requester sends the fields of *its* state that should change. The receiver mirrors them (role ↔ peer, disk ↔
//! peer disk), checks its rules, applies them and replies. If both request at once, the node with the conflict flag
//! refuses.

use shimai_control::refusal::StateRefusal;
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role, StateWord};
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::{Packet, StateChange};

use super::managed_invalidate::AFTER_RECONNECT;
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::connection::reason::DisconnectReason;
use crate::disk::metadata_writer::Then;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;
use crate::rules::pair::verify::VerifyRange;
use crate::settings::Fencing;
use crate::state::{Origin, View, transition};
use crate::volume::Volumes;

const ROLE_MASK: u8 = 3;
const CONN_MASK: u8 = 31;
const DISK_MASK: u8 = 15;

/// Which node's disks become Outdated in a graceful disconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DisconnectMode {
    /// No disk state changes.
    Plain,
    /// The peer's disks become Outdated: this node is Primary and continues alone.
    OutdatesPeer,
    /// The local disks become Outdated: the peer is Primary and continues alone.
    OutdatesLocal,
}

/// The operation to perform once the peer agrees to a state change request.
#[derive(Clone, Debug)]
pub(crate) enum RequestedChange {
    Promote(CommandId),
    Detach(CommandId),
    Disconnect(CommandId, DisconnectMode),
    Invalidate(CommandId),
    InvalidateRemote(CommandId),
    Verify(CommandId, VerifyRange),
}

impl RequestedChange {
    fn command(&self) -> CommandId {
        match self {
            Self::Promote(id)
            | Self::Detach(id)
            | Self::Disconnect(id, _)
            | Self::Invalidate(id)
            | Self::InvalidateRemote(id)
            | Self::Verify(id, _) => *id,
        }
    }
}

/// A state change request that awaits the peer's reply.
#[derive(Clone, Debug)]
pub(crate) struct PeerRequest {
    volume: VolumeIndex,
    agreement: RequestedChange,
}

/// Builds a state change request from its mask and value.
fn change(mask: StateWord, value: StateWord) -> StateChange {
    StateChange { mask, value }
}

impl Resource {
    /// Sends a state change request. Refuses the command if another request is outstanding.
    fn send_change_request(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        change: StateChange,
        agreement: RequestedChange,
    ) {
        if self.peers[peer].changes.request.is_some() || self.peers[peer].changes.ignores_next_reply {
            let refusal =
                Refusal::state(StateRefusal::InTransientState, "another state change is being negotiated; try again");
            return self.on_change_refused(agreement, refusal);
        }
        let whole = matches!(agreement, RequestedChange::Disconnect(..)) && self.peers[peer].version() >= 100;
        self.peers[peer].changes.request = Some(PeerRequest { volume, agreement });
        if whole {
            self.peers[peer].send_connection(
                &mut self.out,
                Stream::Data,
                &Packet::ConnectionStateChangeRequest(change),
            );
        } else {
            self.send(peer, Stream::Data, volume, &Packet::StateChangeRequest(change));
        }
    }

    pub(crate) fn request_promotion(&mut self, volume: VolumeIndex, peer: PeerIndex, forced: bool, id: CommandId) {
        let mut mask = StateWord::default().with_role(ROLE_MASK);
        let mut value = StateWord::default().with_role(Role::Primary.number());
        if forced {
            mask = mask.with_disk(DISK_MASK);
            value = value.with_disk(DiskState::UpToDate.number());
        }
        self.send_change_request(volume, peer, change(mask, value), RequestedChange::Promote(id));
    }

    pub(crate) fn request_detach(&mut self, volume: VolumeIndex, peer: PeerIndex, id: CommandId) {
        let mask = StateWord::default().with_disk(DISK_MASK);
        let value = StateWord::default().with_disk(DiskState::Failed.number());
        self.send_change_request(volume, peer, change(mask, value), RequestedChange::Detach(id));
    }

    pub(crate) fn request_connection_change(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        conn: ConnectionState,
        agreement: RequestedChange,
    ) {
        let mask = StateWord::default().with_conn(CONN_MASK);
        let value = StateWord::default().with_conn(conn.number());
        self.send_change_request(volume, peer, change(mask, value), agreement);
    }

    pub(crate) fn request_disconnect(&mut self, peer: PeerIndex, mode: DisconnectMode, id: CommandId) {
        let outdated = DiskState::Outdated.number();
        let mask = StateWord::default().with_conn(CONN_MASK);
        let value = StateWord::default().with_conn(ConnectionState::Disconnecting.number());
        let (mask, value) = match mode {
            DisconnectMode::Plain => (mask, value),
            DisconnectMode::OutdatesPeer => (mask.with_pdsk(DISK_MASK), value.with_pdsk(outdated)),
            DisconnectMode::OutdatesLocal => (mask.with_disk(DISK_MASK), value.with_disk(outdated)),
        };
        self.send_change_request(VolumeIndex::FIRST, peer, change(mask, value), RequestedChange::Disconnect(id, mode));
    }

    /// Treats the start of the peer's resync as agreement to a pending `invalidate`, whose reply is still on the other
    /// stream.
    pub(crate) fn assume_request_accepted(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let request = self.peers[peer].changes.request.as_ref();
        if request.is_some_and(|it| it.volume == volume && matches!(it.agreement, RequestedChange::Invalidate(_))) {
            self.on_change_reply(peer, 1);
            self.peers[peer].changes.ignores_next_reply = true;
        }
    }

    /// Handles the peer's reply to a state change request.
    pub(crate) fn on_change_reply(&mut self, peer: PeerIndex, code: i32) {
        if std::mem::take(&mut self.peers[peer].changes.ignores_next_reply) {
            return;
        }
        let Some(PeerRequest { volume, agreement }) = self.peers[peer].changes.request.take() else { return };
        if let RequestedChange::Disconnect(id, DisconnectMode::Plain) = agreement
            && code == StateRefusal::PrimaryNop.number()
        {
            // The peer is Primary, and continues alone only if the local disk is outdated.
            return self.request_disconnect(peer, DisconnectMode::OutdatesLocal, id);
        }
        if code < 1 {
            let theirs = StateRefusal::from_number(code);
            let text = theirs.map_or("unknown error", StateRefusal::text);
            let name = &self.peers[peer].settings.name;
            let message = format!("State change was refused by peer node {name}: ({code}) {text}");
            // Keep a transient code, as when both nodes asked at once, so that the caller knows to retry.
            let code = theirs.filter(|code| code.is_transient()).unwrap_or(StateRefusal::FailedByPeer);
            return self.on_change_refused(agreement, Refusal::state(code, message));
        }
        match agreement {
            RequestedChange::Promote(id) => self.on_promotion_accepted(volume, id),
            RequestedChange::Detach(id) if self.commands.is_detaching(id) => self.begin_close(volume),
            RequestedChange::Detach(_) => {}
            RequestedChange::Disconnect(id, mode) => {
                if let Some(link) = self.peers[peer].link_mut() {
                    link.set_peer_outdated(mode == DisconnectMode::OutdatesPeer);
                }
                self.end_link(peer, ConnectionState::Disconnecting);
                self.peers[peer].connection.set_reason(Some(DisconnectReason::by_operator()));
                if mode == DisconnectMode::OutdatesLocal {
                    self.outdate_local_disks();
                }
                self.out.reply_to_command(id, Ok(()));
            }
            RequestedChange::Invalidate(id)
                if code == AFTER_RECONNECT && self.peers[peer].has_feature(Features::LAST_DISK) =>
            {
                self.await_full_resync(id, volume, peer);
            }
            RequestedChange::Invalidate(id) => {
                match self.start_full_sync(volume, peer, ConnectionState::StartingSyncT) {
                    // Once the superblock is durable, the data stays invalidated whatever happens.
                    Ok(()) => self.after_superblock(volume, Then::Answer(id)),
                    Err(refusal) => self.out.reply_to_command(id, Err(refusal.into())),
                }
            }
            RequestedChange::InvalidateRemote(id) if self.view(volume, peer).conn > ConnectionState::Connected => {
                // The peer would mistake the running resync's UUID for the new one's. A handshake finds its data
                // invalidated.
                self.lose_connection(
                    peer,
                    ConnectionState::NetworkFailure,
                    "another resync has started in the meantime",
                );
                self.out.reply_to_command(id, Ok(()));
            }
            RequestedChange::InvalidateRemote(id) => {
                let begun = self.start_full_sync(volume, peer, ConnectionState::StartingSyncS);
                let view = self.view(volume, peer);
                if begun.is_err() && view.pdsk > DiskState::Inconsistent {
                    // The peer has invalidated its data anyway, and does not report that until a resync begins.
                    self.force_change(volume, peer, View { pdsk: DiskState::Inconsistent, ..view });
                }
                self.out.reply_to_command(id, begun.map_err(Refusal::from));
            }
            RequestedChange::Verify(id, part) => {
                let begun = self.begin_verify(volume, peer, part);
                if begun == Err(StateRefusal::ResyncRunning) {
                    // The peer waits for verify requests, and the protocol cannot cancel a verify.
                    self.lose_connection(peer, ConnectionState::NetworkFailure, "a resync has started in the meantime");
                }
                self.out.reply_to_command(id, begun.map_err(Refusal::from));
            }
        }
    }

    fn on_change_refused(&mut self, agreement: RequestedChange, refusal: Refusal) {
        if let RequestedChange::Detach(id) = agreement
            && !self.commands.forget_detach(id)
        {
            // The disk was lost meanwhile, and the command already has its reply.
            return;
        }
        if let RequestedChange::Promote(id) = agreement {
            // Other volumes may have been agreed on already.
            if self.commands.promotion.as_ref().is_some_and(|promotion| promotion.id() == id) {
                self.fail_promotion(refusal);
            }
            return;
        }
        self.out.reply_to_command(agreement.command(), Err(refusal));
    }

    /// Resolves the outstanding state change request after the connection is lost.
    pub(crate) fn abort_change_request(&mut self, peer: PeerIndex) {
        self.peers[peer].changes.ignores_next_reply = false;
        let Some(PeerRequest { volume, agreement }) = self.peers[peer].changes.request.take() else { return };
        match agreement {
            // Check the promotion again without the peer.
            RequestedChange::Promote(_) => self.commands.restart_promotion(),
            // Check the detach again: this may be the only replica now.
            RequestedChange::Detach(id) if self.commands.forget_detach(id) => self.detach(id, volume, false),
            RequestedChange::Detach(_) => {}
            RequestedChange::Disconnect(id, mode) => {
                self.commands.disconnect_now.push(peer);
                if mode == DisconnectMode::OutdatesLocal {
                    // The peer may have agreed, and may continue without fencing this node.
                    self.outdate_local_disks();
                }
                self.out.reply_to_command(id, Ok(()));
            }
            RequestedChange::Invalidate(id)
            | RequestedChange::InvalidateRemote(id)
            | RequestedChange::Verify(id, _) => {
                let refusal = Refusal::state(StateRefusal::NeedConnection, "the connection was lost in the meantime");
                self.out.reply_to_command(id, Err(refusal));
            }
        }
    }

    /// Handles the peer's state change request for a volume, and replies.
    pub(crate) fn on_change_request(&mut self, volume: VolumeIndex, peer: PeerIndex, change: StateChange) {
        if is_disconnect_request(change) {
            let code = self.peers[peer].check_disconnect_request(self.role, &self.volumes, change);
            self.send(peer, Stream::Meta, volume, &Packet::StateChangeReply(code));
            return self.apply_accepted_disconnect(peer, change, code);
        }
        let before = self.view(volume, peer).conn;
        let code = self.check_change_request(volume, peer, change);
        self.send(peer, Stream::Meta, volume, &Packet::StateChangeReply(code));
        if code >= 1 && self.view(volume, peer).conn != before {
            self.apply_accepted_change(volume, peer);
        }
    }

    fn check_change_request(&mut self, volume: VolumeIndex, peer: PeerIndex, change: StateChange) -> i32 {
        let busy = self.peers[peer].changes.request.is_some()
            && self.peers[peer].link().is_some_and(|link| link.resolves_conflicts());
        // A local P_STATE that crossed the peer's reply may have made it forget that it agreed to this node's
        // promotion.
        let has_open_conflict = change.mask.role() == ROLE_MASK
            && self.volumes.indices().any(|it| self.commands.is_being_forced(self.role, it));
        // The peer may have agreed to the local detach before it requested its own.
        let leaves_no_disk = self.role == Role::Primary
            && self.commands.detaches(volume)
            && (change.mask.disk(), change.value.disk()) == (DISK_MASK, DiskState::Failed.number());
        if busy || has_open_conflict || leaves_no_disk {
            return StateRefusal::ConcurrentStateChange.number();
        }
        let old = self.view(volume, peer);
        let new = match mirror(old, change) {
            Ok(new) => new,
            Err(refusal) => return refusal.number(),
        };
        let is_forced = change.mask.disk() == DISK_MASK && new.pdsk == DiskState::UpToDate;
        if is_forced
            && old.role == Role::Primary
            && old.disk != DiskState::UpToDate
            && self.peers[peer].allows_two_primaries(&self.lease)
        {
            // Applications here would go on with data that is older than what they have written.
            return StateRefusal::NoUpToDateDisk.number();
        }
        if change.mask.conn() != 0
            && new.conn == ConnectionState::VerifyT
            && self.peers[peer].volumes[volume].verify.has_served_request()
        {
            // The source has ended its last verify and this node has not yet. That end would drop the new verify's requests.
            return StateRefusal::InTransientState.number();
        }
        let wants_verify = old.conn != new.conn && new.conn == ConnectionState::VerifyT;
        let unverified = wants_verify
            .then(|| self.peers[peer].verify_refusal(self.view(volume, peer), &self.volumes[volume], volume, peer))
            .flatten();
        if let Some(refusal) = full_sync_refusal(old, new.conn).or(unverified) {
            return refusal.number();
        }
        let wants_full_sync = old.conn == ConnectionState::Connected && new.conn == ConnectionState::StartingSyncS;
        if wants_full_sync
            && self.lease.must_drop_peer_first(self.role, peer)
            && self.peers[peer].has_feature(Features::LAST_DISK)
        {
            return self.mark_for_full_resync(volume, peer).map_or_else(StateRefusal::number, |()| AFTER_RECONNECT);
        }
        // Local clients are no reason to refuse a change of the peer's state.
        let openers = std::mem::take(&mut self.volumes[volume].openers);
        // A Primary that misses the reply keeps using its disk. So only validate here, and start the new generation
        // when it reports the disk gone.
        let changed = match old.peer == Role::Primary && new.pdsk == DiskState::Failed {
            true => transition(old, new, self.constraints(volume), Origin::Requested).map(|_| ()),
            false => self.change(volume, peer, new, Origin::Requested),
        };
        self.volumes[volume].openers = openers;
        match changed {
            Ok(()) => {
                self.peers[peer].volumes[volume].handshake.detach_agreed |=
                    new.pdsk == DiskState::Failed && old.pdsk > new.pdsk;
                1
            }
            Err(refusal) => {
                self.out.log(LogLevel::Info, format!("refused a state change that the peer requested: {refusal}"));
                refusal.number()
            }
        }
    }

    /// Starts the full resync or verify that the peer requested and this node has agreed to.
    fn apply_accepted_change(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let conn = self.view(volume, peer).conn;
        if matches!(conn, ConnectionState::StartingSyncS | ConnectionState::StartingSyncT) {
            // The rules have just allowed this state, so both disks exist.
            let _ = self.start_full_sync(volume, peer, conn);
        }
        if conn == ConnectionState::VerifyT && !self.peers[peer].volumes[volume].verify.is_running() {
            self.become_verify_target(volume, peer);
        }
    }

    /// Starts a full resync. Each node sets all its bits, and no bitmaps are exchanged.
    fn start_full_sync(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        conn: ConnectionState,
    ) -> Result<(), StateRefusal> {
        let view = self.view(volume, peer);
        if let Some(refusal) = full_sync_refusal(view, conn) {
            // A disk was lost while the request was pending. The peer has been or will be notified.
            return Err(refusal);
        }
        // The target's data stays invalid even if the source is lost before the first block arrives.
        let disk = if conn == ConnectionState::StartingSyncT {
            self.volumes[volume].set_full_sync_flag(&self.peers[peer]);
            DiskState::Inconsistent
        } else {
            view.disk
        };
        self.force_change(volume, peer, View { conn, disk, ..view });
        self.set_all_bits(volume, peer);
        let view = self.view(volume, peer);
        if view.conn == ConnectionState::StartingSyncT {
            if !Mutant::TargetNotInconsistentFirst.active() {
                self.hold_peer_writes(volume, peer);
            }
            self.force_change(volume, peer, View { conn: ConnectionState::WfSyncUuid, ..view });
        } else if let Some(disk) = self.volumes[volume].disk.as_mut() {
            // A resync of added space may have been about to start.
            disk.writer.forget_resync(peer);
            disk.after_pages(Then::SourcePages(peer));
        }
        Ok(())
    }

    /// Handles the peer's state change request for the whole connection. Only a disconnect is supported.
    pub(crate) fn on_connection_change_request(&mut self, peer: PeerIndex, change: StateChange) {
        let code = match is_disconnect_request(change) {
            true => self.peers[peer].check_disconnect_request(self.role, &self.volumes, change),
            false => StateRefusal::NotSupported.number(),
        };
        self.peers[peer].send_connection(&mut self.out, Stream::Meta, &Packet::ConnectionStateChangeReply(code));
        self.apply_accepted_disconnect(peer, change, code);
    }

    fn apply_accepted_disconnect(&mut self, peer: PeerIndex, change: StateChange, code: i32) {
        if code < 1 {
            return;
        }
        if outdates(change.mask.disk(), change.value.disk()) {
            // Its data is gone at once, with a new generation before the next answer, not when its streams end.
            if let Some(link) = self.peers[peer].link_mut() {
                link.set_peer_outdated(true);
            }
            self.lose_connection(peer, ConnectionState::TearDown, "the peer disconnected and outdated itself");
        } else if outdates(change.mask.pdsk(), change.value.pdsk()) {
            self.lose_connection(peer, ConnectionState::TearDown, "the peer disconnected and continues alone");
            self.outdate_local_disks();
        } else {
            self.peers[peer].note_disconnect_request();
        }
    }

    /// Outdates all local disks, because the disconnected peer continues alone.
    fn outdate_local_disks(&mut self) {
        for volume in self.volumes.indices() {
            if self.volumes[volume].disk_state > DiskState::Outdated {
                self.set_disk_state(volume, DiskState::Outdated);
            }
        }
    }
}

impl Peer {
    /// True if the peer's disk is UpToDate and will stay so. A peer with a pending `invalidate-remote` may already have
    /// discarded its data.
    pub(crate) fn is_peer_up_to_date(&self, view: View, volume: VolumeIndex) -> bool {
        view.pdsk == DiskState::UpToDate && !self.is_invalidate_remote_pending(volume)
    }

    pub(crate) fn is_invalidate_remote_pending(&self, volume: VolumeIndex) -> bool {
        let request = self.changes.request.as_ref();
        request.is_some_and(|it| it.volume == volume && matches!(it.agreement, RequestedChange::InvalidateRemote(_)))
    }

    /// The reply code for the peer's disconnect request. A Primary refuses to be outdated. With a fencing policy, it
    /// agrees only if the peer outdates its own disks.
    fn check_disconnect_request(&mut self, role: Role, volumes: &Volumes, change: StateChange) -> i32 {
        let primary = role == Role::Primary;
        if primary && outdates(change.mask.pdsk(), change.value.pdsk()) {
            return StateRefusal::NoUpToDateDisk.number();
        }
        let becomes_outdated = outdates(change.mask.disk(), change.value.disk());
        let has_data = volumes.iter().any(|volume| volume.disk_state == DiskState::UpToDate);
        if primary && becomes_outdated && !has_data {
            // No UpToDate replica would remain.
            return StateRefusal::NoUpToDateDisk.number();
        }
        let fences = primary && has_data && self.settings.fencing != Fencing::DontCare;
        if fences && !becomes_outdated {
            return StateRefusal::PrimaryNop.number();
        }
        1
    }

    fn note_disconnect_request(&mut self) {
        if let Some(link) = self.link_mut() {
            link.note_peer_disconnecting();
        }
    }
}

/// True if the requested change is a deliberate disconnect.
fn is_disconnect_request(change: StateChange) -> bool {
    change.mask.conn() == CONN_MASK && change.value.conn() == ConnectionState::Disconnecting.number()
}

/// True if this mask and value set a disk state to Outdated.
fn outdates(mask: u8, value: u8) -> bool {
    mask == DISK_MASK && value == DiskState::Outdated.number()
}

/// Why a full resync cannot start: a disk is missing or still attaching, or the source is not UpToDate. The state rules
/// alone would silently stay Connected, or treat the source as good.
pub(crate) fn full_sync_refusal(view: View, conn: ConnectionState) -> Option<StateRefusal> {
    let source = match conn {
        ConnectionState::StartingSyncS => view.disk,
        ConnectionState::StartingSyncT => view.pdsk,
        _ => return None,
    };
    match (view.disk < DiskState::Inconsistent, view.pdsk < DiskState::Inconsistent) {
        (true, _) => Some(StateRefusal::NoLocalDisk),
        (false, true) => Some(StateRefusal::NoRemoteDisk),
        (false, false) => (source != DiskState::UpToDate).then_some(StateRefusal::NoUpToDateDisk),
    }
}

/// Translates the peer's request into the resulting local state. A peer may request only a promotion (optionally
/// forced), a detach, a full resync in either direction, or a verify. Disconnects are handled separately, and all other
/// states result from events.
fn mirror(old: View, StateChange { mask, value }: StateChange) -> Result<View, StateRefusal> {
    use ConnectionState as C;
    let mut new = old;
    if mask.role() == ROLE_MASK {
        new.peer = Role::from_number(value.role()).ok_or(StateRefusal::NotSupported)?;
    }
    if mask.disk() == DISK_MASK {
        new.pdsk = match DiskState::from_number(value.disk()) {
            Some(DiskState::Failed) => DiskState::Failed,
            Some(DiskState::UpToDate) if new.peer == Role::Primary => DiskState::UpToDate,
            _ => return Err(StateRefusal::NotSupported),
        };
    }
    if mask.pdsk() == DISK_MASK {
        // A Primary that believes it is disconnected requests this, then retries without it.
        return Err(StateRefusal::ConnectedOutdates);
    }
    if mask.conn() == CONN_MASK {
        new.conn = match C::from_number(value.conn()) {
            Some(C::StartingSyncS) => C::StartingSyncT,
            Some(C::StartingSyncT) => C::StartingSyncS,
            Some(C::VerifyS) => C::VerifyT,
            _ => return Err(StateRefusal::NotSupported),
        };
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use ConnectionState::{StartingSyncS, StartingSyncT};

    use super::*;

    #[test]
    fn a_full_sync_needs_two_disks_and_a_good_source() {
        use DiskState::{Attaching, Diskless, Inconsistent, Outdated, UpToDate};
        let view = |disk, pdsk| View {
            role: Role::Secondary,
            peer: Role::Secondary,
            conn: ConnectionState::Connected,
            disk,
            pdsk,
            user_isp: false,
            peer_isp: false,
            aftr_isp: false,
            susp: false,
            susp_nod: false,
            susp_fen: false,
        };
        for (conn, disk, pdsk, expected) in [
            (StartingSyncS, UpToDate, Inconsistent, None),
            (StartingSyncS, UpToDate, UpToDate, None),
            (StartingSyncS, Inconsistent, UpToDate, Some(StateRefusal::NoUpToDateDisk)),
            (StartingSyncS, Outdated, UpToDate, Some(StateRefusal::NoUpToDateDisk)),
            (StartingSyncS, Inconsistent, Inconsistent, Some(StateRefusal::NoUpToDateDisk)),
            (StartingSyncT, UpToDate, UpToDate, None),
            (StartingSyncT, UpToDate, Inconsistent, Some(StateRefusal::NoUpToDateDisk)),
            (StartingSyncT, Attaching, UpToDate, Some(StateRefusal::NoLocalDisk)),
            (StartingSyncS, UpToDate, Diskless, Some(StateRefusal::NoRemoteDisk)),
            (ConnectionState::Connected, Diskless, Diskless, None),
        ] {
            assert_eq!(full_sync_refusal(view(disk, pdsk), conn), expected, "{conn} {disk} {pdsk}");
        }
    }
}
