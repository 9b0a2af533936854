//! DRBD-style fencing of a peer that is unreachable and may be in use.
//!
//! ```text
//! Primary loses it ─▶ (resource-and-stonith: replies and requests freeze) ─▶ fence-peer ─┬─▶ peer Outdated ─▶ new generation ─▶ thaw
//!                                                                                        └─▶ unknown: no change
//! promotion alone  ─▶ fence-peer ─▶ peer Outdated ─▶ role
//! frozen, and the peer returns ─▶ local bits apply: it becomes target ─▶ new generation ─▶ thaw ─▶ resync, now or later
//! ```
//!
//! Exit codes and policies are DRBD 8.4's. No generation starts while replies are frozen, so if the peer fences this
//! node meanwhile, its data is newer rather than diverged. If the peer returns, frozen replies are released once it has
//! accepted being the target, which outdates its disk, and this node has a generation that the peer lacks. They do not
//! wait for the resync to start.
//!
//! `state` decides which states are allowed, and `engine` runs the handlers.

use shimai_control::status::Parting;
use shimai_metadata::flags::{DeviceFlags, PeerFlags};
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::generations::has_contents;
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::command::Commands;
use crate::admin::handler::{Handler, describe_exit};
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::{Peer, PeerVolume, Peers};
use crate::settings::{Fencing, Settings};
use crate::state::{Origin, View};
use crate::volume::Volume;

/// The meaning of a `fence-peer` exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FenceResult {
    /// The peer's disk is in this state at best.
    Peer(DiskState),
    /// The peer is Primary, so the local disk is outdated.
    Own,
    /// Fencing gave no usable information about the peer.
    Nothing,
}

/// Maps a `fence-peer` exit code to its verdict and log text. `None` means that the handler is broken. `is_good` is
/// true if a local disk is UpToDate.
fn interpret_exit_code(exit: Option<u8>, is_good: bool) -> Option<(FenceResult, &'static str)> {
    Some(match exit? {
        3 => (FenceResult::Peer(DiskState::Inconsistent), "peer is inconsistent or worse"),
        4 => (FenceResult::Peer(DiskState::Outdated), "peer was fenced"),
        // This node has started its own generation, or will.
        5 if is_good => (FenceResult::Peer(DiskState::Outdated), "peer is unreachable, assumed to be dead"),
        5 => (FenceResult::Nothing, "peer unreachable, doing nothing since disk != UpToDate"),
        6 => (FenceResult::Own, "peer is active"),
        7 => (FenceResult::Peer(DiskState::Outdated), "peer was stonithed"),
        _ => return None,
    })
}

impl Resource {
    /// With a fencing policy, restores an absent peer's Outdated state from the metadata of a newly attached disk.
    pub(crate) fn restore_outdated_peers(&mut self, volume: VolumeIndex) {
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            let is_unknown = view.conn < ConnectionState::WfReportParams && view.pdsk == DiskState::Unknown;
            let has_policy = self.peers[peer].settings.fencing != Fencing::DontCare;
            if is_unknown && has_policy && self.volumes[volume].was_peer_outdated(&self.peers[peer]) {
                self.force_change(volume, peer, View { pdsk: DiskState::Outdated, ..view });
            }
        }
    }

    /// Starts fencing after a link has ended, if this node is Primary and the peer's disk state is unknown.
    pub(crate) fn fence_lost_peer(&mut self, peer: PeerIndex) {
        let is_lost = |volume: VolumeIndex| self.view(volume, peer).pdsk >= DiskState::Unknown;
        if self.role == Role::Primary && self.volumes.indices().any(is_lost) {
            self.begin_fence(peer);
        }
    }

    /// Runs `fence-peer` unless it is already running. Under a cluster manager, reports the lost replica instead.
    pub(crate) fn begin_fence(&mut self, peer: PeerIndex) {
        let is_asked = self.lease.gate().is_managed() || self.peers[peer].settings.fencing != Fencing::DontCare;
        if self.peers[peer].changes.fence.is_some() || !is_asked {
            return;
        }
        if self.lease.gate().is_managed() {
            if !self.lease.report_peer_loss(&mut self.out, peer) {
                self.on_peer_left_in_sync_set(peer);
            }
            return;
        }
        if self.volumes.iter().all(|volume| volume.disk_state < DiskState::Consistent) {
            self.out.log(LogLevel::Warn, "Not fencing peer, I'm not even Consistent myself.");
            return self.thaw("this node has no usable data to continue with");
        }
        self.peers[peer].changes.fence =
            self.commands.run_handler(&mut self.out, &self.settings, Handler::FencePeer, None, Some(peer));
        if self.peers[peer].changes.fence.is_none() {
            let name = self.peers[peer].settings.name.clone();
            self.out.log(LogLevel::Error, format!("{name} cannot be fenced: no fence-peer handler is configured"));
            self.peers[peer].changes.fence_result = Some("no fence-peer handler is configured".into());
        }
    }

    /// Applies the result of `fence-peer`. Called only if the peer has not reconnected since the handler started.
    pub(crate) fn on_fence_ended(&mut self, peer: PeerIndex, exit: Option<u8>) {
        self.drop_stalled_handshake(peer);
        self.peers[peer].changes.fence = None;
        self.out.needs_another_pass = true;
        let is_good = self.volumes.iter().any(|volume| volume.disk_state == DiskState::UpToDate);
        let ended = describe_exit(exit);
        self.peers[peer].changes.fence_result = Some(format!("the fence-peer handler {ended}"));
        let Some((verdict, words)) = interpret_exit_code(exit, is_good) else {
            return self.out.log(LogLevel::Error, format!("fence-peer helper broken: it {ended}"));
        };
        self.out.log(LogLevel::Info, format!("fence-peer helper {ended} ({words})"));
        if exit == Some(7) && self.peers[peer].settings.fencing != Fencing::ResourceAndStonith {
            self.out.log(LogLevel::Error, "fence-peer returned 7, and fencing is not resource-and-stonith");
        }
        self.apply_fence_result(peer, verdict);
    }

    /// Handles the removal of the peer from the in-sync set: its disk is Outdated while it is disconnected.
    pub(crate) fn on_peer_left_in_sync_set(&mut self, peer: PeerIndex) {
        self.give_up_kept_writes(peer);
        let was_reported = self.lease.clear_peer_loss(peer);
        self.out.needs_another_pass = true;
        if was_reported
            && self
                .volumes
                .indices()
                .any(|volume| self.peers[peer].volumes[volume].begins_without_handshake(self.view(volume, peer)))
        {
            // The peer was only about to join the in-sync set, so the cluster log did not advance, which would have
            // ended the connection.
            self.lose_connection(
                peer,
                ConnectionState::NetworkFailure,
                "the peer's copy has left the in-sync set, and can be resynced",
            );
        }
        if self.peers[peer].link().is_none() {
            self.apply_fence_result(peer, FenceResult::Peer(DiskState::Outdated));
        }
    }

    fn apply_fence_result(&mut self, peer: PeerIndex, verdict: FenceResult) {
        for volume in self.volumes.indices() {
            let view = self.view(volume, peer);
            let new = match verdict {
                // The disk was attached on a Primary and has waited for this verdict, as a promotion would.
                FenceResult::Peer(pdsk) if (view.role, view.disk) == (Role::Primary, DiskState::Consistent) => {
                    View { disk: DiskState::UpToDate, pdsk: view.pdsk.min(pdsk), ..view }
                }
                FenceResult::Peer(pdsk) => View { pdsk: view.pdsk.min(pdsk), ..view },
                FenceResult::Own => View { disk: view.disk.min(DiskState::Outdated), ..view },
                FenceResult::Nothing => view,
            };
            if let Err(refusal) = self.change(volume, peer, new, Origin::Requested) {
                let number = self.volumes[volume].settings.number;
                self.out.log(
                    LogLevel::Warn,
                    format!("volume {number}: cannot apply the result of fencing the peer: {refusal}"),
                );
            }
        }
    }

    /// Drops a link whose handshake is unfinished. A hung peer's kernel still accepts connections, so such a peer does
    /// not count as back, and must delay neither the `fence-peer` result nor an operator.
    pub(crate) fn drop_stalled_handshake(&mut self, peer: PeerIndex) {
        if self.peers[peer].link().is_some_and(|link| !link.is_up()) {
            let reason = "the peer accepted the connection but did not send its state";
            self.lose_connection(peer, ConnectionState::Timeout, reason);
        }
    }

    /// Thaws I/O once the peer is known to be fenced or back. Called after each event.
    pub(crate) fn settle_fencing(&mut self) {
        if !self.lease.gate().is_frozen() || self.lease.awaits_manager() {
            return;
        }
        if self.lease.gate().is_managed() {
            return self.thaw("every in-sync copy has all acknowledged writes");
        }
        let pairs = || self.peers.indices().flat_map(|peer| self.volumes.indices().map(move |volume| (volume, peer)));
        if pairs().all(|(volume, peer)| {
            self.view(volume, peer).pdsk <= DiskState::Outdated && self.peers[peer].is_peer_disconnected()
        }) {
            return self.thaw("the peer is not in use");
        }
        if pairs()
            .all(|(volume, peer)| self.peers[peer].volumes[volume].is_peer_replicating_again(self.view(volume, peer)))
        {
            self.thaw("the peer is back");
        }
    }

    /// Ends a fencing freeze. Volumes that continue without the peer first start a new generation, and their replies
    /// wait until it is durable.
    pub(crate) fn thaw(&mut self, why: &str) {
        if !self.lease.gate().is_frozen() {
            return;
        }
        self.peers.indices().for_each(|peer| self.give_up_kept_writes(peer));
        self.lease.thaw();
        self.out.log(LogLevel::Info, format!("I/O is no longer suspended by fencing: {why}"));
        for peer in self.peers.indices() {
            for volume in self.volumes.indices() {
                let is_due = std::mem::take(&mut self.peers[peer].volumes[volume].handshake.generation_due);
                let view = self.view(volume, peer);
                let is_replicated = view.conn >= ConnectionState::Connected && has_contents(view.pdsk);
                if is_due && !is_replicated && view.disk == DiskState::UpToDate {
                    self.continue_alone(volume, peer);
                }
            }
        }
        self.volumes.indices().for_each(|volume| self.release_frozen(volume));
        self.out.needs_another_pass = true;
    }

    /// Thaws a frozen Primary that is being demoted. A volume without out-of-sync blocks needs no new generation.
    pub(crate) fn thaw_for_demotion(&mut self) {
        for peer in self.peers.indices() {
            for volume in self.volumes.indices() {
                let has_written = self.bits_left(volume, peer) > 0;
                self.peers[peer].volumes[volume].handshake.generation_due &= has_written;
            }
        }
        self.thaw("this node is being demoted");
    }

    /// Runs `unfence-peer` on the source after a resync, if all disks on both nodes are UpToDate.
    pub(super) fn run_unfence_handler(&mut self, peer: PeerIndex) {
        let is_good = |volume: VolumeIndex| {
            let view = self.view(volume, peer);
            view.disk == DiskState::UpToDate && view.pdsk == DiskState::UpToDate
        };
        if self.peers[peer].settings.fencing != Fencing::DontCare && self.volumes.indices().all(is_good) {
            self.commands.run_handler(&mut self.out, &self.settings, Handler::UnfencePeer, None, Some(peer));
        }
    }
}

impl Commands {
    /// Runs `pri-on-incon-degr` when a Primary has just lost its last UpToDate disk.
    pub(crate) fn run_degraded_primary_handler(
        &mut self,
        out: &mut Output,
        settings: &Settings,
        volume: VolumeIndex,
        peer: PeerIndex,
        old: View,
        new: View,
    ) {
        let has_none = |view: View| {
            view.role == Role::Primary && view.disk < DiskState::UpToDate && view.pdsk < DiskState::UpToDate
        };
        if has_none(new) && !has_none(old) {
            self.run_handler(out, settings, Handler::PriOnInconDegr, Some(volume), Some(peer));
        }
    }
}

impl PeerVolume {
    /// True if the peer is connected again and either lacks nothing, or its own superblock shows that it lacks data.
    fn is_peer_replicating_again(&self, view: View) -> bool {
        let is_settled = view.conn == ConnectionState::Connected || !self.handshake.target_may_be_done;
        view.conn >= ConnectionState::Connected && (is_settled || !self.handshake.generation_due)
    }
}

impl Peer {
    fn is_peer_disconnected(&self) -> bool {
        self.link().is_none()
    }
}

impl LeaseState {
    /// Freezes replies. This must happen before any work in flight on the lost link is abandoned.
    pub(crate) fn freeze_for_fencing(&mut self, out: &mut Output, peer: &Peer) {
        if self.freeze() {
            let name = peer.settings.name.clone();
            out.log(LogLevel::Warn, format!("I/O is suspended until {name} is fenced"));
        }
    }
}

impl Peers {
    /// True if an attaching consistent disk needs the peer, the fence handler or the cluster log to confirm that it is
    /// UpToDate.
    pub(crate) fn needs_fence(&self, role: Role, lease: &LeaseState, volume: &Volume) -> bool {
        let awaits_record = lease.gate().is_managed() && role == Role::Secondary && lease.is_in_sync_set().is_none();
        awaits_record
            || self
                .indices()
                .any(|peer| self[peer].settings.fencing != Fencing::DontCare && !volume.was_peer_outdated(&self[peer]))
    }

    /// Derives from the metadata how this node last went down. Must run before the metadata is rewritten.
    pub(crate) fn load_last_shutdown(&mut self, role: Role, local: &Volume, volume: VolumeIndex) {
        for peer in self.indices() {
            self[peer].volumes[volume].handshake.last_shutdown = local.last_shutdown(role, &self[peer]);
        }
    }
}

impl Volume {
    /// The strictest fencing policy of all peers, for the state rules. A volume without a disk gets `dont-care`.
    pub(crate) fn fencing_rule(&self, peers: &Peers) -> Fencing {
        let policies = peers.iter().map(|peer| peer.settings.fencing);
        policies.max().filter(|_| self.disk_state >= DiskState::Inconsistent).unwrap_or_default()
    }

    /// True if the local metadata records the peer's disk as outdated.
    fn was_peer_outdated(&self, peer: &Peer) -> bool {
        let index = self.generation_index(peer);
        let disk = self.disk.as_ref();
        disk.is_some_and(|disk| disk.superblock.peer_flag(index, PeerFlags::OUTDATED))
    }

    fn last_shutdown(&self, role: Role, peer: &Peer) -> Parting {
        let index = self.generation_index(peer);
        let crashed_alone = self.disk.as_ref().is_some_and(|disk| {
            let was_connected = disk.superblock.peer_flag(index, PeerFlags::CONNECTED);
            disk.superblock.flags.contains(DeviceFlags::PRIMARY_IND) && !was_connected
        });
        match self.was_peer_outdated(peer) {
            true => Parting::PeerOutdated,
            // A Primary that attaches a disk has not crashed.
            false if crashed_alone && role != Role::Primary => Parting::Alone,
            false => Parting::Ordinary,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_mean_what_they_mean_to_drbd() {
        use DiskState::{Inconsistent, Outdated};
        for (exit, is_good, expected) in [
            (Some(3), false, Some(FenceResult::Peer(Inconsistent))),
            (Some(4), false, Some(FenceResult::Peer(Outdated))),
            (Some(5), true, Some(FenceResult::Peer(Outdated))),
            (Some(5), false, Some(FenceResult::Nothing)),
            (Some(6), true, Some(FenceResult::Own)),
            (Some(7), false, Some(FenceResult::Peer(Outdated))),
            (Some(0), true, None),
            (Some(20), true, None),
            (None, true, None),
        ] {
            assert_eq!(interpret_exit_code(exit, is_good).map(|(verdict, _)| verdict), expected, "{exit:?} {is_good}");
        }
    }
}
