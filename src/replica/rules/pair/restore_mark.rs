//! Marks the disks of a pair while a restore overwrites them in place, so that neither node serves a mix of old and restored data.
//!
//! The mark is a flag in the disk record, and belongs to the data: a node takes it from the source of its resync, and a Secondary from
//! its Primary. The nodes exchange their marks only on a connection on which one of them has had one.
//!
//! Invariants: a node reports its mark only when that is durable. The command ends when each replicating disk has the new mark.
//! A Primary takes no mark from another Primary, so a restore and a second Primary exclude each other.
//!
//! Not here: refusing clients (`engine`), and the volumes of the catalog, whose restores the cluster log records.

use shimai_control::refusal::StateRefusal;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_wire::extension::Extension;
use shimai_wire::framing::Features;

use crate::Resource;
use crate::admin::refusal::Refusal;
use crate::index::{PeerIndex, VolumeIndex};
use crate::state::View;

/// The marks of one volume as exchanged on the current connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MarkExchange {
    sent: Option<bool>,
    pub(crate) received: Option<bool>,
}

impl Resource {
    /// Whether the data that this node would serve is from a restore that has not finished.
    #[must_use]
    pub fn has_unfinished_restore(&self) -> bool {
        self.volumes.indices().any(|volume| {
            let is_marked_on = |peer| self.mark_exchange(volume, peer).received == Some(true);
            let state = &self.volumes[volume];
            if state.has_disk() { self.own_mark(volume) } else { self.peers.indices().any(is_marked_on) }
        })
    }

    /// Sets or clears the mark of all volumes.
    pub(super) fn mark_restore(&mut self, id: CommandId, is_unfinished: bool) {
        if let Err(refusal) = self.check_can_mark(is_unfinished) {
            return self.out.reply_to_command(id, Err(refusal));
        }
        for volume in self.volumes.indices() {
            self.set_own_mark(volume, is_unfinished);
        }
        self.commands.marking_restore.push(id);
    }

    fn check_can_mark(&self, is_unfinished: bool) -> Result<(), Refusal> {
        if self.role == Role::Primary && self.volumes.iter().all(|volume| volume.disk_state == DiskState::UpToDate) {
            return if is_unfinished { self.check_no_other_primary() } else { Ok(()) };
        }
        let name = &self.settings.name;
        let message = format!("only a Primary with UpToDate disks can record a restore of {name}");
        Err(Refusal::state(StateRefusal::NoUpToDateDisk, message)
            .next(format!("why {name}", name = shell::quote(name))))
    }

    /// Refuses a restore, or a promotion during one, while the peer is Primary.
    pub(crate) fn check_no_other_primary(&self) -> Result<(), Refusal> {
        let Some(peer) = self.peers.iter().find(|peer| peer.role == Role::Primary) else { return Ok(()) };
        let resource = &self.settings.name;
        let name = &peer.settings.name;
        let message =
            format!("{resource} can have only one Primary until its restore has finished, and {name} is Primary");
        Err(Refusal::state(StateRefusal::TwoPrimaries, message)
            .advise(Advice::verb(ReplicaVerb::Secondary, resource).on(name)))
    }

    /// Takes the peer's mark if this disk follows the peer's data, and reports a change. Called after each event.
    pub(super) fn settle_restore_mark(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let MarkExchange { sent, received } = self.mark_exchange(volume, peer);
        let is_unused = !self.own_mark(volume) && sent.is_none() && received.is_none();
        if is_unused || !self.volumes[volume].has_disk() || !self.exchanges_marks(peer) {
            return;
        }
        let view = self.view(volume, peer);
        if let Some(theirs) = received.filter(|_| follows_peer(view)) {
            self.set_own_mark(volume, theirs);
        }
        let own = self.own_mark(volume);
        if sent != Some(own) && view.conn >= ConnectionState::Connected && self.is_mark_durable(volume) {
            self.peers[peer].volumes[volume].handshake.restore_marks.sent = Some(own);
            self.peers[peer].send_extension(&mut self.out, &self.volumes[volume], &Extension::RestoreMark(own));
        }
    }

    /// Replies to the commands whose mark has reached the disks. Called after each event.
    pub(super) fn settle_restore_commands(&mut self) {
        if self.commands.marking_restore.is_empty() {
            return;
        }
        let is_unfinished = self.has_unfinished_restore();
        if self.check_can_mark(is_unfinished).is_err()
            || self.volumes.indices().all(|volume| self.is_mark_stored(volume))
        {
            for id in std::mem::take(&mut self.commands.marking_restore) {
                let result = self.check_can_mark(is_unfinished);
                self.out.reply_to_command(id, result);
            }
        }
    }

    /// Whether this disk has its mark durably, and so has each disk that follows it.
    fn is_mark_stored(&mut self, volume: VolumeIndex) -> bool {
        let lacks_mark = |peer| {
            let theirs = self.mark_exchange(volume, peer).received.unwrap_or(false);
            self.exchanges_marks(peer) && is_followed(self.view(volume, peer)) && theirs != self.own_mark(volume)
        };
        !self.peers.indices().any(lacks_mark) && self.is_mark_durable(volume)
    }

    fn own_mark(&self, volume: VolumeIndex) -> bool {
        self.volumes[volume].record.record().has_unfinished_restore
    }

    fn set_own_mark(&mut self, volume: VolumeIndex, is_set: bool) {
        let mut disk = self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk;
        disk.update_record(&mut self.out, |record| record.has_unfinished_restore = is_set);
    }

    fn is_mark_durable(&mut self, volume: VolumeIndex) -> bool {
        self.volumes[volume].parts(volume, &mut self.pending, &mut self.ready).disk.is_record_durable()
    }

    fn mark_exchange(&self, volume: VolumeIndex, peer: PeerIndex) -> MarkExchange {
        self.peers[peer].volumes[volume].handshake.restore_marks
    }

    fn exchanges_marks(&self, peer: PeerIndex) -> bool {
        self.peers[peer].has_extension() && self.peers[peer].has_feature(Features::RESTORE_MARK)
    }
}

/// Whether the local disk gets its data from the peer.
fn follows_peer(view: View) -> bool {
    let is_target = matches!(view.conn, ConnectionState::SyncTarget | ConnectionState::PausedSyncT);
    is_target || is_equal(view) && view.role == Role::Secondary && view.peer == Role::Primary
}

/// [`follows_peer`] as the peer sees it, for a Primary.
fn is_followed(view: View) -> bool {
    let is_source = matches!(view.conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS);
    is_source || is_equal(view) && view.peer == Role::Secondary
}

fn is_equal(view: View) -> bool {
    let is_connected = view.conn == ConnectionState::Connected || super::verify::is_verify(view.conn);
    is_connected && view.disk == DiskState::UpToDate && view.pdsk == DiskState::UpToDate
}
