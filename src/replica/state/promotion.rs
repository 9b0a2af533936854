//! Promotion to Primary and demotion to Secondary.
//!
//! ```text
//! promote: rules ─▶ (peer agrees, volume by volume) ─▶ (forced: new generation durable, sent) ─▶ role ─▶ superblock ─▶ writes
//! demote:  no client has it open ─▶ no I/O in flight, every epoch confirmed ─▶ role ─▶ pages, superblock ─▶ done
//! ```

use shimai_control::refusal::StateRefusal;
use shimai_generation as generation;
use shimai_model::advice::{Advice, ReplicaVerb, Step};
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::{Origin, View, transition};
use crate::Resource;
use crate::action::LogLevel;
use crate::admin::command::Commands;
use crate::admin::refusal::Refusal;
use crate::disk::metadata_writer::Then;
use crate::index::{IndexVec, PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::{Peer, Peers};
use crate::settings::{Fencing, Settings};
use crate::volume::{Volume, Volumes};

/// The progress of the `fence-peer` run for an absent peer during a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fence {
    NotStarted,
    Running,
    Finished,
}

/// The result of checking a promotion against the state rules.
enum PromotionCheck {
    Allowed,
    /// This peer must be fenced first.
    Fence(PeerIndex),
    Refuse(Refusal),
}

/// A promotion in progress.
#[derive(Clone, Debug)]
pub(crate) struct Promotion {
    id: CommandId,
    force: bool,
    /// Per volume: true if `--force` declares its data UpToDate.
    forced: IndexVec<VolumeIndex, bool>,
    /// Per volume: true if its Consistent disk becomes UpToDate because the peer is known not to be in use.
    raised: IndexVec<VolumeIndex, bool>,
    fence: Fence,
    /// True if `--force` treats the peer's disk as Outdated despite the fence handler's result.
    outdates_peer: bool,
    /// True if a refusal because the peer is Primary has had its one retry after a ping.
    retried: bool,
    waiting_for_ping: bool,
    /// True while the promotion waits for the lost Primary's last writes, or for a handshake.
    waiting_for_drain: bool,
    /// The number of superblocks with forced generations that are not durable yet.
    superblocks_left: usize,
    /// True if the caller stopped waiting. The promotion is cancelled if that is still possible.
    is_cancelled: bool,
}

impl Promotion {
    /// The command that requested the promotion.
    pub(crate) fn id(&self) -> CommandId {
        self.id
    }

    /// True while the promotion waits for fencing. The peer may reconnect meanwhile.
    pub(super) fn is_fencing(&self) -> bool {
        self.fence == Fence::Running
    }

    /// True if the promotion makes this volume UpToDate, whatever its state is now.
    fn makes_current(&self, volume: VolumeIndex) -> bool {
        self.forced[volume] || self.raised[volume]
    }

    /// The state that the promotion assumes for the peer's disk.
    fn assumed_peer_disk(&self, view: View) -> DiskState {
        let is_peer_disconnected = view.conn < ConnectionState::Connected && view.pdsk > DiskState::Outdated;
        if self.outdates_peer && is_peer_disconnected { DiskState::Outdated } else { view.pdsk }
    }

    /// Marks the promotion as abandoned by its caller. Completing it anyway would leave the caller wrong about which
    /// node is Primary.
    pub(crate) fn cancel(&mut self) {
        self.is_cancelled = true;
    }
}

impl Resource {
    pub(crate) fn begin_promotion(&mut self, id: CommandId, force: bool) {
        if self.role == Role::Primary {
            if force && !self.volumes.indices().all(|volume| self.reaches_data(volume)) {
                let name = &self.settings.name;
                let message = "this node is Primary without UpToDate data; a disk cannot be forced UpToDate while \
                     applications use the volume";
                let refusal = Refusal::state(StateRefusal::NoUpToDateDisk, message);
                return self.out.reply_to_command(
                    id,
                    Err(refusal.advise(Advice::verb(ReplicaVerb::Secondary, name).then(Step::force_primary(name)))),
                );
            }
            return self.out.reply_to_command(id, Ok(()));
        }
        if self.commands.promotion.is_some() || self.commands.demotion.is_some() {
            let refusal =
                Refusal::state(StateRefusal::InTransientState, "another role change is in progress; try again");
            return self.out.reply_to_command(id, Err(refusal));
        }
        // An earlier promotion that failed on one volume's disk may have left another volume's superblock in flight.
        self.volumes.iter_mut().filter_map(|volume| volume.disk.as_mut()).for_each(|disk| disk.writer.forget_forced());
        self.commands.promotion = Some(Promotion {
            id,
            force,
            forced: self.volumes.iter().map(|_| false).collect(),
            raised: self.volumes.iter().map(|_| false).collect(),
            fence: Fence::NotStarted,
            outdates_peer: false,
            retried: false,
            waiting_for_ping: false,
            waiting_for_drain: false,
            superblocks_left: 0,
            is_cancelled: false,
        });
        self.check_promotion();
    }

    /// Checks the pending promotion for every volume and peer, then proceeds, fences, waits or refuses.
    fn check_promotion(&mut self) {
        let Some(mut promotion) = self.commands.promotion.clone() else { return };
        let handshakes = self.peers.indices().any(|peer| self.is_in_handshake(peer));
        let ends = |peer: PeerIndex| {
            self.receiver.is_drained(&self.peers[peer], peer)
                || self.peers[peer].may_write_concurrently(&self.lease)
                || Mutant::PromoteWithQueuedPeerWrites.active()
        };
        if handshakes || !self.peers.indices().all(ends) {
            // The lost Primary's last writes must be on disk before any new ones, and the role must not change during a
            // handshake.
            promotion.waiting_for_drain = true;
            self.commands.promotion = Some(promotion);
            return;
        }
        promotion.waiting_for_drain = false;
        match self.check_promotion_states(&mut promotion) {
            PromotionCheck::Allowed => {
                self.commands.promotion = Some(promotion);
                self.request_promotion_from_peers(VolumeIndex::FIRST);
            }
            PromotionCheck::Fence(peer) => {
                promotion.fence = Fence::Running;
                self.commands.promotion = Some(promotion);
                self.begin_fence(peer);
            }
            PromotionCheck::Refuse(refusal) if self.peers.may_retry(&refusal, &promotion) => {
                promotion.retried = true;
                promotion.waiting_for_ping = true;
                self.commands.promotion = Some(promotion);
                self.peers.indices().for_each(|peer| self.peers[peer].ping(&mut self.out));
            }
            PromotionCheck::Refuse(refusal) => {
                self.commands.promotion = None;
                self.out.reply_to_command(promotion.id, Err(refusal));
            }
        }
    }

    fn check_promotion_states(&mut self, promotion: &mut Promotion) -> PromotionCheck {
        for volume in self.volumes.indices() {
            let owner = self.check_owner_for_promotion(volume, promotion.force);
            if let Err(refusal) = owner.and_then(|()| self.check_contents_for_promotion(volume)) {
                return PromotionCheck::Refuse(refusal);
            }
            if self.peers.is_empty() && self.volumes[volume].disk_state < DiskState::UpToDate {
                let code = StateRefusal::NoUpToDateDisk;
                let state = &self.volumes[volume];
                let message = format!("{}; volume {} is {}", code.text(), state.settings.number, state.disk_state);
                return PromotionCheck::Refuse(Refusal::state(code, message));
            }
            for peer in self.peers.indices() {
                while let Some(code) = self.promotion_refusal(promotion, volume, peer) {
                    let old = self.view(volume, peer);
                    let is_fenced = old.pdsk <= DiskState::Outdated;
                    match code {
                        StateRefusal::NoUpToDateDisk if promotion.force && old.peer == Role::Primary => {
                            return PromotionCheck::Refuse(
                                self.volumes[volume].refuse_force_if_peer_is_primary(&self.settings, &self.peers[peer]),
                            );
                        }
                        StateRefusal::NoUpToDateDisk if promotion.force && may_be_forced(old.disk) => {
                            promotion.forced[volume] = true;
                        }
                        StateRefusal::NoUpToDateDisk if self.peers.may_become_up_to_date(old) && is_fenced => {
                            promotion.raised[volume] = true;
                        }
                        StateRefusal::NoUpToDateDisk
                            if self.peers.may_become_up_to_date(old) && promotion.fence == Fence::NotStarted =>
                        {
                            return PromotionCheck::Fence(peer);
                        }
                        StateRefusal::PrimaryNop if promotion.fence == Fence::NotStarted => {
                            return PromotionCheck::Fence(peer);
                        }
                        StateRefusal::PrimaryNop if promotion.force && !promotion.outdates_peer => {
                            self.out.log(LogLevel::Warn, "Forced into split brain situation!");
                            promotion.outdates_peer = true;
                        }
                        code => return PromotionCheck::Refuse(self.explain_promotion(volume, peer, code)),
                    }
                }
            }
        }
        if self.has_unfinished_restore()
            && let Err(refusal) = self.check_no_other_primary()
        {
            return PromotionCheck::Refuse(refusal);
        }
        PromotionCheck::Allowed
    }

    /// The state rules' objection to the promotion of one volume, after applying the overrides decided so far.
    fn promotion_refusal(&self, promotion: &Promotion, volume: VolumeIndex, peer: PeerIndex) -> Option<StateRefusal> {
        let old = self.view(volume, peer);
        let is_current = promotion.makes_current(volume);
        let disk = if is_current { DiskState::UpToDate } else { old.disk };
        let wanted = View { role: Role::Primary, disk, pdsk: promotion.assumed_peer_disk(old), ..old };
        let code = transition(old, wanted, self.constraints(volume), Origin::Requested).err()?;
        // For data that the promotion makes UpToDate, only the peer's fencing state still matters.
        (!is_current || code == StateRefusal::PrimaryNop).then_some(code)
    }

    fn explain_promotion(&self, volume: VolumeIndex, peer: PeerIndex, code: StateRefusal) -> Refusal {
        let resource = &self.settings.name;
        let number = self.volumes[volume].settings.number;
        let disk = self.volumes[volume].disk_state;
        let towards = &self.peers[peer];
        let name = &towards.settings.name;
        match code {
            StateRefusal::TwoPrimaries => Refusal::state(code, format!("{}: {name} is Primary", code.text()))
                .advise(Advice::verb(ReplicaVerb::Secondary, resource).on(name)),
            StateRefusal::NoUpToDateDisk => {
                let view = self.view(volume, peer);
                let is_connected = view.conn >= ConnectionState::Connected;
                let message = format!("{}: volume {number} is {disk} here and {} on {name}", code.text(), view.pdsk);
                let attach = Advice::command(&["attach", &format!("{resource}/{number}")]);
                let last_resort = format!(
                    "if there is no other copy: shimai primary --force {resource}",
                    resource = shell::quote(resource)
                );
                let advice = if disk == DiskState::Diskless && view.pdsk <= DiskState::Failed && is_connected {
                    attach.at("on the node whose disk was in use last")
                } else if disk == DiskState::Diskless {
                    attach
                } else if is_connected && view.pdsk <= DiskState::Failed {
                    // Forcing this node would discard acknowledged writes that only the peer's disk has.
                    let message = format!("{message}, where the disk that is not attached may hold newer data");
                    let force = format!(
                        "if that disk is permanently lost: shimai primary --force {resource}",
                        resource = shell::quote(resource)
                    );
                    return Refusal::state(code, message).advise(attach.on(name).note(force));
                } else if is_connected {
                    Advice::force_primary(resource)
                } else if view.conn == ConnectionState::StandAlone {
                    Advice::command(&["connect", resource]).note(last_resort)
                } else {
                    let up = Advice::verb(ReplicaVerb::Up, resource).on(name);
                    up.note("this node is already trying to connect").note(last_resort)
                };
                Refusal::state(code, message).advise(advice)
            }
            StateRefusal::PrimaryNop => {
                let found = towards.changes.fence_result.as_deref().unwrap_or("its state is unknown");
                let force = format!(
                    "if it is certainly not in use: shimai primary --force {resource}",
                    resource = shell::quote(resource)
                );
                let advice = Advice::verb(ReplicaVerb::Up, resource).on(name).note(force);
                Refusal::state(code, format!("{}: {found}", code.text())).advise(advice)
            }
            code => {
                Refusal::state(code, code.text()).next(format!("why {resource}", resource = shell::quote(resource)))
            }
        }
    }

    /// Asks the peer to agree to the promotion, one volume at a time starting at `from`, then promotes.
    fn request_promotion_from_peers(&mut self, from: VolumeIndex) {
        let Some(promotion) = self.commands.promotion.clone() else { return };
        for volume in self.volumes.indices().skip(from.0) {
            let asked = self.peers.indices().find(|peer| self.view(volume, *peer).conn >= ConnectionState::Connected);
            if let Some(peer) = asked {
                return self.request_promotion(volume, peer, promotion.forced[volume], promotion.id);
            }
        }
        self.promote();
    }

    pub(crate) fn on_promotion_accepted(&mut self, volume: VolumeIndex, id: CommandId) {
        if self.commands.promotion.as_ref().is_some_and(|promotion| promotion.id == id) {
            return self.request_promotion_from_peers(VolumeIndex(volume.0 + 1));
        }
        // The promotion was cancelled meanwhile, but the peer now considers this node Primary.
        self.resend_role();
    }

    /// Resends the state of all volumes, because the peer may have agreed to a promotion that does not happen.
    fn resend_role(&mut self) {
        for volume in self.volumes.indices() {
            for peer in self.peers.indices() {
                if self.view(volume, peer).conn >= ConnectionState::Connected {
                    self.send_state(volume, peer);
                }
            }
        }
    }

    /// Cancels an abandoned promotion, unless it has already forced data or changed the role.
    fn end_abandoned_promotion(&mut self) {
        let is_early = |promotion: &Promotion| promotion.is_cancelled && promotion.superblocks_left == 0;
        if self.role == Role::Primary || !self.commands.promotion.as_ref().is_some_and(is_early) {
            return;
        }
        self.out.log(LogLevel::Info, "the promotion was cancelled, because its caller stopped waiting");
        self.fail_promotion(Refusal::state(StateRefusal::InTransientState, "the promotion was cancelled"));
    }

    /// Fails the pending promotion, and notifies peers that may have agreed to it.
    pub(crate) fn fail_promotion(&mut self, refusal: Refusal) {
        if let Some(promotion) = self.commands.promotion.take() {
            self.resend_role();
            self.out.reply_to_command(promotion.id, Err(refusal));
        }
    }

    /// Advances or finishes the pending promotion. Called at the end of each event.
    pub(crate) fn settle_promotion(&mut self) {
        if self.commands.promotion.is_none() && !self.commands.recheck_promotion {
            return;
        }
        self.end_abandoned_promotion();
        let waits = self.commands.promotion.as_ref();
        let fenced = waits.is_some_and(Promotion::is_fencing)
            && self.peers.iter().all(|peer| peer.changes.fence.is_none())
            && !self.lease.awaits_manager();
        let drain = waits.is_some_and(|promotion| promotion.waiting_for_drain);
        let ping = waits.is_some_and(|promotion| promotion.waiting_for_ping)
            && self.peers.iter().all(|peer| peer.link().is_none());
        if self.role == Role::Primary && self.volumes.indices().all(|volume| !self.volumes[volume].role_is_pending()) {
            return self.commands.promotion_is_done(&mut self.out);
        }
        if std::mem::take(&mut self.commands.recheck_promotion) || drain || ping || fenced {
            if let Some(promotion) = self.commands.promotion.as_mut() {
                promotion.waiting_for_ping = false;
                if fenced {
                    promotion.fence = Fence::Finished;
                }
            }
            self.check_promotion();
        }
    }

    /// Performs a promotion that all peers have agreed to. Forced volumes first get a new generation.
    fn promote(&mut self) {
        let Some(mut promotion) = self.commands.promotion.clone() else { return };
        if let Some(volume) =
            self.volumes.indices().find(|volume| !promotion.makes_current(*volume) && !self.reaches_data(*volume))
        {
            // The disk was lost while the peer's agreement was pending.
            let disk = self.volumes[volume].disk_state;
            let number = self.volumes[volume].settings.number;
            let message = format!("{}: volume {number} is {disk} now", StateRefusal::NoUpToDateDisk.text());
            return self.fail_promotion(Refusal::state(StateRefusal::NoUpToDateDisk, message));
        }
        let is_other_primary = |peer: &PeerIndex| {
            self.peers[*peer].role == Role::Primary && !self.peers[*peer].allows_two_primaries(&self.lease)
        };
        if let Some(peer) = self.peers.indices().find(is_other_primary) {
            // A local P_STATE made the peer forget its agreement, and this node agreed to the peer's promotion before
            // the reply arrived.
            return self.fail_promotion(self.explain_promotion(VolumeIndex::FIRST, peer, StateRefusal::TwoPrimaries));
        }
        let needs_peer = |volume: VolumeIndex| {
            !promotion.makes_current(volume) && self.volumes[volume].disk_state != DiskState::UpToDate
        };
        if self.volumes.indices().any(needs_peer)
            && self.peers.indices().any(|peer| self.peers[peer].awaits_added_space_resync())
        {
            // The new role would end the connection to the only good copy.
            let message = "a volume is growing, and the data is on the peer; try again";
            return self.fail_promotion(Refusal::state(StateRefusal::InTransientState, message));
        }
        // A handshake may have made the disk UpToDate meanwhile. A new generation that the peer lacks would then
        // separate equal replicas.
        let is_forced =
            |volume: &VolumeIndex| promotion.forced[*volume] && self.volumes[*volume].disk_state != DiskState::UpToDate;
        let forced: Vec<VolumeIndex> = self.volumes.indices().filter(is_forced).collect();
        if forced.iter().any(|volume| self.will_be_resync_target(*volume)) {
            let message =
                "the peer's disk was attached in the meantime, and this disk is being resynced from it; try again";
            return self.fail_promotion(Refusal::state(StateRefusal::InTransientState, message));
        }
        if forced.is_empty() {
            return self.become_primary();
        }
        promotion.superblocks_left = forced.len();
        self.commands.promotion = Some(promotion);
        for volume in forced {
            for peer in self.peers.indices() {
                self.begin_generation(volume, peer);
            }
            self.volumes[volume].after_superblock(Then::Forced);
        }
    }

    fn will_be_resync_target(&self, volume: VolumeIndex) -> bool {
        let mut views = self.peers.indices().map(|peer| self.view(volume, peer));
        views.any(|view| view.conn > ConnectionState::Connected && view.pdsk == DiskState::UpToDate)
    }

    /// True if the local disk or a connected peer's disk is UpToDate.
    pub(crate) fn reaches_data(&self, volume: VolumeIndex) -> bool {
        let remote = self.peers.indices().map(|peer| self.view(volume, peer));
        self.volumes[volume].disk_state == DiskState::UpToDate
            || remote.into_iter().any(|it| it.conn >= ConnectionState::Connected && it.pdsk == DiskState::UpToDate)
    }

    /// Continues once a forced generation is durable. The peer must receive it before the new role.
    pub(crate) fn on_forced_generation_durable(&mut self, volume: VolumeIndex) {
        self.send_new_generation(volume);
        let Some(promotion) = self.commands.promotion.as_mut() else { return };
        promotion.superblocks_left -= 1;
        if promotion.superblocks_left == 0 {
            self.become_primary();
        }
    }

    fn become_primary(&mut self) {
        let Some(promotion) = self.commands.promotion.clone() else { return };
        for volume in self.volumes.indices() {
            for peer in self.peers.indices() {
                let view = self.view(volume, peer);
                let forced = promotion.forced[volume] && view.disk >= DiskState::Inconsistent;
                // A disconnected node's Consistent disk becomes UpToDate through the promotion.
                let raised = promotion.raised[volume] && view.disk == DiskState::Consistent;
                let disk = if forced || raised { DiskState::UpToDate } else { view.disk };
                let pdsk = promotion.assumed_peer_disk(view);
                self.force_change(volume, peer, View { role: Role::Primary, disk, pdsk, ..view });
            }
        }
        self.role = Role::Primary;
        self.send_role_of_other_volumes();
        self.peers.iter_mut().for_each(|peer| peer.split_brain.keep_my_data());
        // From now on, applications may write beyond the size that the shrink requested.
        self.volumes.iter_mut().for_each(|volume| volume.backing.forget_unanswered_shrink());
        self.commands.promotion = Some(promotion);
        for volume in self.volumes.indices().filter(|volume| self.volumes[*volume].has_disk()).collect::<Vec<_>>() {
            self.record_primary_role(volume);
        }
        if self.lease.gate().is_frozen() {
            // The peer was lost while the promotion was being prepared.
            self.peers.indices().for_each(|peer| self.fence_lost_peer(peer));
        }
        self.peers.indices().for_each(|peer| self.reconnect_if_awaiting_added_space(peer));
    }

    fn record_primary_role(&mut self, volume: VolumeIndex) {
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            generation::become_primary(&mut disk.superblock.generations);
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            if view.conn < ConnectionState::Connected || view.pdsk <= DiskState::Failed {
                self.change_generation_after_diskless_primary(volume, peer);
                if self.lease.gate().counts(peer) {
                    // The peer may hold a newer grant by now, so the cluster log decides whether this node continues.
                    self.continue_alone(volume, peer);
                } else {
                    self.begin_generation_alone(volume, peer);
                }
            }
        }
        let version = self.superblock_changed(volume);
        self.volumes[volume].generations.promotion_gate = version;
        self.volumes[volume].after_superblock(Then::Promoted);
    }

    pub(crate) fn on_primary_role_durable(&mut self, volume: VolumeIndex) {
        self.volumes[volume].generations.promotion_gate = None;
        self.settle_blocked(volume);
    }

    /// Performs the pending demotion once no I/O is in flight. Called at the end of each event.
    pub(crate) fn settle_demotion(&mut self) {
        let is_stuck = self.lease.has_lost_every_copy();
        let has_successor =
            self.lease.gate().is_managed() && !self.lease.gate().is_over() && (is_stuck || !self.reaches_all_data());
        let left = self.commands.demotion_with_open_clients.filter(|_| has_successor);
        if let Some(id) = self.commands.demotion.take_if(|id| left == Some(*id)) {
            // Requests that wait for data can never complete here, and the successor has the data.
            self.revoke_tenure(id);
        }
        let Some(id) = self.commands.demotion else { return };
        // The clients left without a flush that would have waited for these writes.
        self.volumes.indices().for_each(|volume| self.fail_retransmissions(volume));
        let awaits_copies = self.prepare_demotion();
        // The role must not change during a handshake.
        let busy = awaits_copies
            || self.peers.indices().any(|peer| self.is_in_handshake(peer))
            || self.lease.awaits_manager()
            || self.volumes.indices().any(|volume| !self.volumes[volume].has_no_requests_in_flight())
            || self.peers.iter().any(|peer| peer.log.len() > 0)
            || !self.requests.writes.is_empty();
        if busy {
            self.peers.indices().for_each(|peer| self.peers[peer].close_epoch(&mut self.out));
            return;
        }
        self.commands.demotion = None;
        let ignores_open_clients = self.lease.gate().is_over() || self.commands.demotion_with_open_clients == Some(id);
        if let Some(refusal) = self.volumes.refuse_while_open().filter(|_| !ignores_open_clients) {
            // A client opened a volume meanwhile. A Primary's data is never discarded.
            self.peers.iter_mut().for_each(|peer| peer.split_brain.keep_my_data());
            return self.out.reply_to_command(id, Err(refusal));
        }
        self.demote(id);
    }

    fn demote(&mut self, id: CommandId) {
        self.thaw_for_demotion();
        for volume in self.volumes.indices() {
            if self.lease.gate().is_over() {
                // Writes that waited for the log or for each other have since reached only this disk.
                self.mark_writes_in_doubt(volume);
            }
            if let Some(disk) = self.volumes[volume].disk.as_mut() {
                generation::become_secondary(&mut disk.superblock.generations);
            }
        }
        for volume in self.volumes.indices() {
            for peer in self.peers.indices() {
                let view = self.view(volume, peer);
                self.force_change(volume, peer, View { role: Role::Secondary, susp_nod: false, ..view });
            }
        }
        self.role = Role::Secondary;
        self.end_tenure();
        self.on_demoted();
        self.outdate_stale_disks();
        self.connection.end_rejoin();
        self.volumes.iter_mut().for_each(|volume| volume.requests.is_missing_writes = false);
        self.send_role_of_other_volumes();
        self.out.log(LogLevel::Info, "this node is Secondary");
        let disks: Vec<VolumeIndex> =
            self.volumes.indices().filter(|volume| self.volumes[*volume].has_disk()).collect();
        if disks.is_empty() {
            return self.out.reply_to_command(id, Ok(()));
        }
        self.commands.demoted.push((id, disks.len()));
        for volume in &disks {
            // Write the bitmap first: the activity log covers it only while PRIMARY_IND is set.
            if let Some(disk) = self.volumes[*volume].disk.as_mut() {
                disk.after_pages(Then::DemotedPages);
            }
        }
    }

    pub(crate) fn on_demotion_bitmap_written(&mut self, volume: VolumeIndex) {
        self.after_superblock(volume, Then::Demoted);
    }
}

impl Commands {
    /// Checks the promotion again, because the connection ended while the peer's agreement was pending.
    pub(crate) fn restart_promotion(&mut self) {
        self.recheck_promotion = true;
    }

    /// Retries a refused promotion once the ping that it waited for has a result.
    pub(crate) fn retry_promotion(&mut self) {
        if self.promotion.as_ref().is_some_and(|promotion| promotion.waiting_for_ping) {
            self.recheck_promotion = true;
        }
    }

    /// True if a forced promotion is about to make this volume UpToDate.
    pub(crate) fn is_being_forced(&self, role: Role, volume: VolumeIndex) -> bool {
        let promotion = self.promotion.as_ref();
        role != Role::Primary && promotion.is_some_and(|it| it.superblocks_left > 0 && it.forced[volume])
    }

    /// Fails a forced promotion whose disk was lost while its generation was being written.
    pub(super) fn on_disk_lost_during_promotion(
        &mut self,
        out: &mut Output,
        role: Role,
        local: &mut Volume,
        volume: VolumeIndex,
    ) {
        local.generations.promotion_gate = None;
        let waits = self.promotion.as_ref();
        if role == Role::Primary || !waits.is_some_and(|promotion| promotion.forced[volume]) {
            return;
        }
        if let Some(promotion) = self.promotion.take() {
            let refusal = Refusal::state(StateRefusal::NoUpToDateDisk, "the disk failed during the promotion");
            out.reply_to_command(promotion.id, Err(refusal));
        }
    }

    fn promotion_is_done(&mut self, out: &mut Output) {
        if let Some(promotion) = self.promotion.take() {
            out.log(LogLevel::Info, "this node is Primary");
            out.reply_to_command(promotion.id, Ok(()));
        }
    }

    pub(crate) fn begin_demotion(&mut self, out: &mut Output, role: Role, volumes: &Volumes, id: CommandId) {
        if role == Role::Secondary && self.promotion.is_none() {
            return out.reply_to_command(id, Ok(()));
        }
        if self.promotion.is_some() || self.demotion.is_some() {
            let refusal =
                Refusal::state(StateRefusal::InTransientState, "another role change is in progress; try again");
            return out.reply_to_command(id, Err(refusal));
        }
        if let Some(refusal) = volumes.refuse_while_open().filter(|_| self.demotion_with_open_clients != Some(id)) {
            return out.reply_to_command(id, Err(refusal));
        }
        self.demotion = Some(id);
    }

    pub(crate) fn on_secondary_role_durable(&mut self, out: &mut Output) {
        let Some((_, left)) = self.demoted.first_mut() else { return };
        *left -= 1;
        if *left == 0 {
            let (id, _) = self.demoted.remove(0);
            out.reply_to_command(id, Ok(()));
        }
    }
}

impl Volume {
    /// The other Primary has no good disk either. Its applications would read this node's old data.
    fn refuse_force_if_peer_is_primary(&self, settings: &Settings, peer: &Peer) -> Refusal {
        let resource = &settings.name;
        let name = &peer.settings.name;
        let number = self.settings.number;
        let message = format!(
            "cannot declare volume {number} UpToDate: {name} is Primary, and its applications would read this older data"
        );
        Refusal::state(StateRefusal::NoUpToDateDisk, message)
            .advise(Advice::verb(ReplicaVerb::Secondary, resource).on(name))
    }

    /// True if no request may start, because the Primary role is not durable yet or a demotion is pending.
    pub(crate) fn promotion_is_pending(&self, commands: &Commands) -> bool {
        self.role_is_pending() || commands.demotion.is_some()
    }

    fn role_is_pending(&self) -> bool {
        let durable = |version| self.disk.as_ref().is_none_or(|disk| disk.writer.is_durable(version));
        self.has_disk() && self.generations.promotion_gate.is_some_and(|version| !durable(version))
    }
}

impl Peers {
    fn may_retry(&self, refusal: &Refusal, promotion: &Promotion) -> bool {
        let two = refusal.code == crate::admin::refusal::Code::State(StateRefusal::TwoPrimaries);
        two && !promotion.retried && self.iter().any(|peer| peer.link().is_some())
    }

    /// True if the disk becomes UpToDate as soon as the absent peer is known not to be in use.
    fn may_become_up_to_date(&self, view: View) -> bool {
        let has_policy = self.iter().any(|peer| peer.settings.fencing != Fencing::DontCare);
        has_policy && view.disk == DiskState::Consistent && view.conn < ConnectionState::Connected
    }
}

fn may_be_forced(disk: DiskState) -> bool {
    (DiskState::Inconsistent..DiskState::UpToDate).contains(&disk)
}
