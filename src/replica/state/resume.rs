//! Keeps the resume record of a Primary current, and continues a promotion after a restart of the daemon.
//!
//! ```text
//!  the old daemon:  Running ─▶ Paused ─▶ Demoted ─▶ Closing   (a planned replacement; a crash can end any stage)
//!  the new daemon:  Waiting ─┬─▶ Running, with the same promotion id
//!                            └─▶ Running, without the record: the devices must fail
//! ```
//!
//! Without a cluster manager, a waiting resource promotes itself. Under the manager it waits for a grant in the same tenure.
//!
//! Invariant: the caller stores a changed record before it performs the actions of the same event. The stored record therefore
//! never claims more than is true, whenever the daemon dies.

use std::time::Duration;

use sha2::{Digest as _, Sha256};
use shimai_model::ids::CommandId;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::{Instant, earlier};

use crate::Resource;
use crate::action::LogLevel;
use crate::admin::command::Commands;
use crate::event::Command;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::Peers;
use crate::resume::{ResumeRecord, ResumeRefusal, check_view, is_peer_accounted_for};
use crate::rules::Rules;
use crate::settings::{Fencing, Settings};
use crate::state::View;
use crate::volume::{Volume, Volumes};

/// The least time between two attempts of a waiting resource to promote itself.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long a fenced peer has to connect before it counts as absent. It may have been promoted by force, or have finished a resync.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The resume record, and what this daemon does about it.
#[derive(Debug, Default)]
pub(crate) struct ResumeState {
    stage: Stage,
    record: Option<ResumeRecord>,
    /// Whether the caller has yet to store `record`.
    has_changed: bool,
    /// The end of the wait, until the caller has taken it.
    outcome: Option<Result<u64, ResumeRefusal>>,
    /// The number of promotions in this process.
    promotions: u64,
    has_inherited_promotion: bool,
}

#[derive(Debug, Default)]
enum Stage {
    /// The record exists exactly while this node is Primary.
    #[default]
    Running,
    /// The daemon is being replaced, so the next demotion keeps the record.
    Paused,
    /// That demotion has happened.
    Demoted,
    /// The resource is going down after that demotion, or is down.
    Closing,
    /// The record is from the previous daemon.
    Waiting(Waiting),
}

#[derive(Debug)]
struct Waiting {
    deadline: Instant,
    /// For each volume, whether its attach has begun.
    is_attached: Vec<bool>,
    /// For each volume, whether its disk had a generation of the record.
    is_verified: Vec<bool>,
    /// When this resource may promote itself again.
    retry_at: Option<Instant>,
    has_promoted_itself: bool,
    /// Since when this resource tries to connect, and whether that has lasted [`CONNECT_TIMEOUT`].
    connecting: Option<(Instant, bool)>,
}

impl ResumeState {
    /// True if this process has started with the record of a previous daemon.
    pub(crate) fn has_inherited_promotion(&self) -> bool {
        self.has_inherited_promotion
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let Stage::Waiting(waiting) = &self.stage else { return None };
        let connect_timeout =
            waiting.connecting.filter(|(_, is_over)| !is_over).map(|(since, _)| since + CONNECT_TIMEOUT);
        earlier(earlier(Some(waiting.deadline), waiting.retry_at), connect_timeout)
    }

    /// True if the record is that of a diskless Primary, or of one whose own copy is behind.
    fn is_diskless(&self) -> bool {
        self.record.as_ref().is_some_and(|record| !record.sources.is_empty())
    }

    fn set_caught_up(&mut self, has_caught_up: bool) {
        let Some(record) = &mut self.record else { return };
        self.has_changed |= std::mem::replace(&mut record.has_caught_up, has_caught_up) != has_caught_up;
    }

    /// Continues from the local disks if their `AddInSync` was committed too late for the previous daemon's record.
    fn on_own_copy_counted(&mut self) {
        if let Some(record) = self.record.as_mut().filter(|record| record.has_caught_up) {
            (record.sources, record.has_caught_up, self.has_changed) = (Vec::new(), false, true);
        }
    }

    fn set_record(&mut self, record: Option<ResumeRecord>) {
        self.has_changed |= self.record != record;
        self.record = record;
    }
}

/// The interface for the engine.
impl Resource {
    /// Makes a new resource continue the promotion of the previous daemon, if it can prove by `deadline` that this is safe. Call it
    /// before the first event.
    pub fn resume_promotion(&mut self, record: ResumeRecord, deadline: Instant) {
        self.rules.inherit_sources(&record);
        self.commands.resume.has_inherited_promotion = true;
        let unset = vec![false; self.volumes.len()];
        let waiting = Waiting {
            deadline,
            is_attached: unset.clone(),
            is_verified: unset,
            retry_at: None,
            has_promoted_itself: false,
            connecting: None,
        };
        (self.commands.resume.stage, self.commands.resume.record) = (Stage::Waiting(waiting), Some(record));
    }

    /// The result of [`Self::resume_promotion`], once: the id of the promotion that continues, or why it does not.
    pub fn take_resume_outcome(&mut self) -> Option<Result<u64, ResumeRefusal>> {
        self.commands.resume.outcome.take()
    }

    /// Whether [`Self::resume_record`] has changed since the last call. The caller must store it before it performs any action.
    #[inline]
    pub fn take_resume_record_change(&mut self) -> bool {
        std::mem::take(&mut self.commands.resume.has_changed)
    }

    /// The record for the next daemon. `None` if no promotion may continue.
    #[must_use]
    pub fn resume_record(&self) -> Option<&ResumeRecord> {
        self.commands.resume.record.as_ref()
    }

    /// The id of this node's unbroken period as Primary. A local block device may be served only under the id that it was made with.
    #[must_use]
    pub fn promotion_id(&self) -> Option<u64> {
        let is_serving = self.role == Role::Primary && matches!(self.commands.resume.stage, Stage::Running);
        self.resume_record().filter(|_| is_serving).map(|record| record.promotion)
    }

    /// Checks that the next daemon could continue the promotion, if nothing changes meanwhile. A Secondary has none, and passes.
    ///
    /// # Errors
    /// The reason why it could not.
    pub fn check_resumable(&self) -> Result<(), ResumeRefusal> {
        match self.resume_record() {
            Some(record) if !record.is_complete => Err(ResumeRefusal::Incomplete),
            Some(_) if !self.lease.gate().is_managed() && !self.are_peers_accounted_for() => {
                Err(ResumeRefusal::PeerUnknown)
            }
            _ => Ok(()),
        }
    }

    /// Makes the record outlast the next demotion, because the daemon is being replaced. The caller must have stopped passing on
    /// requests and replies.
    pub fn pause_promotion(&mut self) {
        if matches!(self.commands.resume.stage, Stage::Running) && self.role == Role::Primary {
            self.commands.resume.stage = Stage::Paused;
        }
    }
}

impl Resource {
    /// Updates the record, and advances the wait. Called in each pass, before a pending promotion proceeds.
    #[inline]
    pub(crate) fn settle_resume(&mut self) {
        if matches!(self.commands.resume.stage, Stage::Waiting(_)) {
            self.settle_wait();
        }
        let resume = &mut self.commands.resume;
        match (&resume.stage, self.role == Role::Primary) {
            (Stage::Running | Stage::Paused, true) => {
                self.commands.update_record(&self.settings, &self.rules, &self.lease, &self.volumes, &self.peers)
            }
            (Stage::Running, false) if resume.record.is_some() => resume.set_record(None),
            (Stage::Paused | Stage::Demoted | Stage::Closing, _) => self.settle_demoted(),
            (Stage::Running | Stage::Waiting(_), _) => {}
        }
    }

    /// Removes the record of a paused resource if the promotion could not continue after all.
    fn settle_demoted(&mut self) {
        // The demotion's superblock has flushed the data, so closing the disks cannot lose any.
        let is_closing =
            matches!(self.commands.resume.stage, Stage::Closing) || self.going_down && self.commands.demoted.is_empty();
        self.commands.resume.stage = if is_closing { Stage::Closing } else { Stage::Demoted };
        if !is_closing && !self.volumes.iter().all(Volume::has_disk) {
            self.commands.resume.set_caught_up(false);
        }
        let needs_no_disk = is_closing || self.commands.resume.is_diskless();
        let is_intact = |volume: VolumeIndex| {
            (needs_no_disk || self.volumes[volume].disk_state == DiskState::UpToDate)
                && self.check_views(volume).is_ok()
        };
        if self.role == Role::Primary || !self.volumes.indices().all(is_intact) {
            self.commands.resume.set_record(None);
            self.commands.resume.stage = Stage::Running;
        } else {
            self.volumes.indices().for_each(|volume| self.commands.follow_generation(&self.volumes[volume]));
        }
    }

    fn check_views(&self, volume: VolumeIndex) -> Result<(), ResumeRefusal> {
        self.peers.indices().map(|peer| self.view(volume, peer)).try_for_each(|view| {
            let disk = if self.commands.resume.is_diskless() { DiskState::Diskless } else { view.disk };
            check_view(View { disk, ..view })
        })
    }

    fn are_peers_accounted_for(&self) -> bool {
        let has_fencing = |peer: PeerIndex| self.peers[peer].settings.fencing != Fencing::DontCare;
        let is_accounted_for = |peer| {
            self.volumes.indices().all(|volume| is_peer_accounted_for(self.view(volume, peer), has_fencing(peer)))
        };
        self.peers.indices().all(is_accounted_for)
    }

    #[cold]
    fn settle_wait(&mut self) {
        if self.volumes.are_disks_up_to_date() {
            self.commands.resume.on_own_copy_counted();
        }
        if let Err(refusal) = self.commands.check_record(&self.rules, &self.lease).and_then(|()| self.check_disks()) {
            return self.commands.end_wait(&mut self.out, self.role, &self.volumes, Err(refusal));
        }
        let is_managed = self.lease.gate().is_managed();
        let is_unknown = !is_managed
            && (self.commands.may_peer_still_connect(self.out.now, &self.peers) || !self.are_peers_accounted_for());
        let has_data = match self.commands.resume.is_diskless() {
            true => self.rules.source_peer().is_some(),
            false => self.volumes.are_disks_up_to_date(),
        };
        let is_proven = has_data && !is_unknown && (!is_managed || self.lease.held_grant(&self.rules).is_some());
        // The superblock of the promotion is written with a flush, which covers the previous daemon's writes (conditions 3 and 6).
        let is_primary = self.role == Role::Primary && self.commands.promotion.is_none();
        let now = self.out.now;
        let ResumeState { stage: Stage::Waiting(waiting), record: Some(record), .. } = &mut self.commands.resume else {
            return;
        };
        waiting.retry_at.take_if(|at| *at <= now);
        // A promotion can end after a pause that has outlasted the lease, when another node may have written.
        if is_proven && (is_primary && !self.lease.gate().is_lapsed(now) || Mutant::ResumeBeforePromotion.active()) {
            let promotion = record.promotion;
            self.commands.end_wait(&mut self.out, self.role, &self.volumes, Ok(promotion));
        } else if waiting.deadline <= now {
            self.commands.end_wait(
                &mut self.out,
                self.role,
                &self.volumes,
                Err(if is_unknown { ResumeRefusal::PeerUnknown } else { ResumeRefusal::TimedOut }),
            );
        } else if !is_proven {
            self.commands.cancel_own_promotion();
        } else if !is_managed && waiting.retry_at.is_none() && self.commands.promotion.is_none() {
            (waiting.retry_at, waiting.has_promoted_itself) = (Some(now + RETRY_DELAY), true);
            self.begin_promotion(CommandId::OF_THE_MACHINE, false);
        }
    }

    /// Checks that each disk is the one that the previous daemon wrote to, and that nothing has replaced its data.
    fn check_disks(&mut self) -> Result<(), ResumeRefusal> {
        for volume in self.volumes.indices() {
            self.check_views(volume)?;
            let state = &self.volumes[volume];
            let ResumeState { stage: Stage::Waiting(waiting), record: Some(record), .. } = &mut self.commands.resume
            else {
                return Ok(());
            };
            let is_present = !matches!(state.disk_state, DiskState::Diskless | DiskState::Failed);
            let is_lost = std::mem::replace(&mut waiting.is_attached[volume.0], is_present) && !is_present;
            if !record.sources.is_empty() {
                // The local copy has been counted or forced since, but may lack writes that were not flushed.
                if self.role == Role::Primary && state.disk_state == DiskState::UpToDate {
                    return Err(ResumeRefusal::Incomplete);
                }
                if is_lost {
                    self.commands.resume.set_caught_up(false);
                }
                continue;
            }
            if is_lost {
                return Err(ResumeRefusal::DiskLost);
            }
            let Some(disk) = state.disk.as_ref().filter(|_| state.has_disk()) else { continue };
            let current = disk.superblock.generations.current.masked();
            let is_known =
                record.generations.get(&state.settings.number.0).is_some_and(|known| known.contains(&current));
            if !std::mem::replace(&mut waiting.is_verified[volume.0], true) && !is_known {
                return Err(ResumeRefusal::OtherGeneration);
            }
            self.commands.follow_generation(&self.volumes[volume]);
        }
        Ok(())
    }
}

impl Volumes {
    /// Whether the next daemon would have every acknowledged write (condition 6).
    fn has_every_write(&self, rules: &Rules, peers: &Peers) -> bool {
        if let Some(has_source) = rules.has_resumable_source(peers) {
            return has_source || Mutant::ResumeWithoutEveryWrite.active();
        }
        let is_on_disks = self.iter().all(|volume| {
            volume.disk_state == DiskState::UpToDate
                && !volume.requests.is_missing_writes
                && !volume.generations.disk_missed_writes
                && volume.requests.to_retransmit.is_empty()
        });
        (is_on_disks || Mutant::ResumeWithoutEveryWrite.active()) && peers.iter().all(|peer| peer.role != Role::Primary)
    }

    /// True only if `follow_generation` would change nothing. It runs after each event, so it walks the volumes and the
    /// record side by side instead of searching the record for each volume.
    fn record_has_current_generations(&self, commands: &Commands) -> bool {
        let Some(record) = &commands.resume.record else { return false };
        record.generations.len() == self.len()
            && self.iter().zip(&record.generations).all(|(volume, (number, known))| {
                *number == volume.settings.number.0
                    && volume.disk.as_ref().is_some_and(|disk| *known == [disk.superblock.generations.current.masked()])
            })
    }
}

impl LeaseState {
    /// The epoch and the tenure of the grant that this process holds.
    fn held_grant(&self, rules: &Rules) -> Option<(u64, u64)> {
        rules.grant_epochs(self)?.0.zip(self.gate().tenure())
    }
}

impl Commands {
    /// Ends the wait if a command wants this node to be Secondary.
    pub(crate) fn end_wait_for_command(&mut self, out: &mut Output, role: Role, volumes: &Volumes, command: &Command) {
        if matches!(command, Command::Secondary | Command::StepDown | Command::RevokeTenure | Command::Down) {
            self.end_wait(out, role, volumes, Err(ResumeRefusal::Demoted));
        }
        // The replacement itself demotes with `StepDown`.
        let resume = &mut self.resume;
        if matches!((command, &resume.stage), (Command::Secondary, Stage::Paused | Stage::Demoted | Stage::Closing)) {
            resume.set_record(None);
            resume.stage = Stage::Demoted;
        }
    }

    fn update_record(
        &mut self,
        settings: &Settings,
        rules: &Rules,
        lease: &LeaseState,
        volumes: &Volumes,
        peers: &Peers,
    ) {
        if self.resume.record.is_none() {
            self.resume.promotions += 1;
            let count = self.resume.promotions.to_be_bytes();
            let hash = Sha256::new().chain_update(settings.seed).chain_update(count).finalize();
            let promotion = u64::from_be_bytes(hash[..8].try_into().expect("a hash has 32 bytes"));
            let record = ResumeRecord {
                promotion,
                grant: None,
                is_complete: false,
                generations: Default::default(),
                sources: Vec::new(),
                has_caught_up: false,
            };
            self.resume.set_record(Some(record));
        }
        if !volumes.record_has_current_generations(self) {
            volumes.indices().for_each(|volume| self.follow_generation(&volumes[volume]));
        }
        let grant = lease.held_grant(rules);
        let has_every_write = volumes.has_every_write(rules, peers);
        let is_managed = lease.gate().is_managed();
        let ResumeState { record: Some(record), has_changed, .. } = &mut self.resume else { return };
        let grant = grant.or(record.grant);
        let wanted = (grant, has_every_write && grant.is_some() == is_managed);
        *has_changed |= (record.grant, record.is_complete) != wanted;
        (record.grant, record.is_complete) = wanted;
        if let Some(sources) = rules.changed_sources(peers, &record.sources) {
            (record.sources, *has_changed) = (sources, true);
        }
        self.resume.set_caught_up(self.resume.is_diskless() && volumes.are_disks_up_to_date());
    }

    fn follow_generation(&mut self, volume: &Volume) {
        let ResumeState { record: Some(record), has_changed, .. } = &mut self.resume else { return };
        let Some(disk) = volume.disk.as_ref().filter(|_| volume.has_disk()) else { return };
        let current = disk.superblock.generations.current.masked();
        let known = record.generations.entry(volume.settings.number.0).or_default();
        if known.last() != Some(&current) {
            known.push(current);
            *has_changed = true;
        }
        if known.len() > 1 && disk.writer.superblock_is_durable() {
            *known = vec![current];
            *has_changed = true;
        }
    }

    /// Whether a peer is not connected, and has not had [`CONNECT_TIMEOUT`] yet.
    fn may_peer_still_connect(&mut self, now: Instant, peers: &Peers) -> bool {
        let is_connecting = peers.iter().any(|peer| peer.conn == ConnectionState::WfConnection);
        let Stage::Waiting(Waiting { connecting, .. }) = &mut self.resume.stage else { return false };
        let since = connecting.map(|(since, _)| since).or(is_connecting.then_some(now));
        *connecting = since.map(|since| (since, now.since(since) >= CONNECT_TIMEOUT));
        is_connecting && matches!(connecting, Some((_, false))) && !Mutant::ResumeWithoutPeer.active()
    }

    /// Checks the record against the settings and the cluster's grants (conditions 2 and 6), and follows a grant in its tenure.
    fn check_record(&mut self, rules: &Rules, lease: &LeaseState) -> Result<(), ResumeRefusal> {
        let gate = *lease.gate();
        let epochs = rules.grant_epochs(lease);
        let held = lease.held_grant(rules);
        let ResumeState { record: Some(record), has_changed, .. } = &mut self.resume else { return Ok(()) };
        if !record.is_complete {
            return Err(ResumeRefusal::Incomplete);
        }
        let Some((epoch, tenure)) = record.grant else {
            return if gate.is_managed() { Err(ResumeRefusal::TenureEnded) } else { Ok(()) };
        };
        let is_granted_elsewhere = epochs.is_some_and(|(own, latest)| own.is_none() && latest > epoch);
        if !gate.is_managed() || is_granted_elsewhere || gate.tenure().is_some_and(|current| current != tenure) {
            return Err(ResumeRefusal::TenureEnded);
        }
        if held.is_some_and(|held| held != (epoch, tenure)) {
            (record.grant, *has_changed) = (held, true);
        }
        Ok(())
    }

    /// A promotion that has lost its proof would continue without the peer, and could cause a split brain.
    fn cancel_own_promotion(&mut self) {
        if let Some(promotion) = self.promotion.as_mut().filter(|it| it.id() == CommandId::OF_THE_MACHINE) {
            promotion.cancel();
        }
    }

    fn end_wait(&mut self, out: &mut Output, role: Role, volumes: &Volumes, outcome: Result<u64, ResumeRefusal>) {
        let resume = &mut self.resume;
        let Stage::Waiting(Waiting { has_promoted_itself, .. }) = resume.stage else { return };
        (resume.stage, resume.outcome) = (Stage::Running, Some(outcome));
        let Err(refusal) = outcome else {
            return out
                .log(LogLevel::Info, "this node continues as Primary, because no other node has written meanwhile");
        };
        resume.set_record(None);
        out.log(LogLevel::Warn, format!("this node does not continue as Primary: {refusal}"));
        self.cancel_own_promotion();
        // After a command to demote, that command does it.
        if has_promoted_itself && role == Role::Primary && refusal != ResumeRefusal::Demoted {
            self.begin_demotion(out, role, volumes, CommandId::OF_THE_MACHINE);
        }
    }
}
