//! Feeds the progress checks with disk completions, reports and probes, and leaves a faulty copy behind.

use std::time::Duration;

use shimai_model::copies::CopyFault;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, Role};
use shimai_model::time::Instant;
use shimai_wire::progress::{DiskTimes, ProgressMessage};

use crate::Resource;
use crate::action::{Area, Closing, DiskOperation, LogLevel};
use crate::connection::RECONNECT_PAUSE;
use crate::connection::reason::DisconnectReason;
use crate::connection::state::SharedConnectionState;
use crate::disk::error::Attempt;
use crate::disk::io::{Pending, Ticketed};
use crate::event::{DiskError, Event};
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peers;
use crate::progress::meter::{Class, Operation};
use crate::progress::monitor::{Monitor, STALL_SUSPECT, Sample};
use crate::volume::Volume;

/// The position of the local disks among the monitor's copies. The peers follow.
const OWN: usize = 0;

/// Measuring.
impl Resource {
    /// True if the resource is managed, and any of the timeouts is automatic.
    #[inline]
    pub(crate) fn checks_progress(&self) -> bool {
        let automatic = self.out.automatic;
        (automatic.request_timeout || automatic.ping || automatic.disk_timeout) && self.lease.gate().is_managed()
    }

    /// False for timers, completed sends and renewals of a live lease, which would keep an idle resource ticking.
    #[inline]
    pub(crate) fn may_start_work(&self, event: &Event) -> bool {
        match event {
            Event::Timer | Event::Sent { .. } => false,
            Event::Permitted(_) => self.lease.gate().is_lapsed(self.out.now) || self.lease.gate().is_frozen(),
            _ => true,
        }
    }

    fn timed_operation(&self, ticketed: &Ticketed) -> Option<Operation> {
        use Pending as P;
        let class = match ticketed.pending {
            P::Abandoned(_) => return None,
            P::LocalWrite(_) | P::LocalFlush(..) | P::PeerWrite(_) | P::EpochFlush(..) | P::ActivityRecord(_) => {
                Class::Application
            }
            P::LocalRead(_) | P::ReadBeforeWrite(_) => Class::ApplicationRead,
            P::PeerRead(_)
            | P::SourceRead(_)
            | P::Comparison(_)
            | P::LockedRead(..)
            | P::Healing(_, _, Attempt::Read) => Class::Read,
            P::ProbeFlush(_) => Class::Probe,
            _ => Class::Background,
        };
        Some(Operation { volume: self.volume_of_pending(&ticketed.pending).0, class, since: ticketed.since? })
    }

    /// Accounts for a disk operation that has just completed.
    #[inline]
    pub(super) fn time_disk_operation(&mut self, ticketed: &Ticketed) {
        if self.lease.gate().is_managed()
            && let Some(operation) = self.timed_operation(ticketed)
        {
            self.connection.progress.meter.on_completed(self.out.now, operation);
        }
    }

    fn disk_times(&self) -> DiskTimes {
        let sectors = self.volumes.iter().map(|it| it.counters.sectors_read + it.counters.sectors_written).sum();
        let in_flight = self.pending.iter().filter_map(|(_, ticketed)| self.timed_operation(ticketed));
        self.connection.progress.meter.times(self.out.now, sectors, in_flight)
    }

    pub(crate) fn on_progress_message(&mut self, peer: PeerIndex, message: ProgressMessage) {
        let Some(link) = self.peers[peer].connection.any_link_mut() else { return };
        link.on_progress(self.out.now, message);
        match message {
            ProgressMessage::Probe => self.probe_own_disks(),
            ProgressMessage::Probed(time) => {
                let reference = self.connection.longest_probe(self.out.now, &self.peers);
                self.peers[peer].connection.probation.on_probed(time, reference);
                self.rules.note_change(&mut self.out);
            }
            ProgressMessage::Report(_) | ProgressMessage::Park(_) => {}
        }
    }
}

/// Probes.
impl Resource {
    /// Probes the local disks and the connected copies, where that is due.
    pub(crate) fn probe_copies(&mut self) {
        if self.connection.progress.probes.is_due(self.out.now) {
            self.probe_own_disks();
        }
        for peer in self.peers.indices() {
            if self.is_synchronous_copy(peer)
                && let Some(link) = self.peers[peer].link_mut()
            {
                link.probe(&mut self.out);
            }
        }
    }

    /// Rewrites each superblock and flushes each data area, unless a probe is running.
    fn probe_own_disks(&mut self) {
        if self.connection.progress.probes.running_for(self.out.now).is_some() {
            return;
        }
        self.connection.progress.probes.begin(self.out.now);
        self.connection.progress.probe_versions.clear();
        for volume in self.volumes.indices() {
            let Some(version) = self.local_disk(volume).usable().map(|disk| disk.writer.record_changed()) else {
                break;
            };
            self.connection.progress.probe_versions.push(version);
            if self.volumes[volume].flushes_data() {
                self.disk_operation(volume, Pending::ProbeFlush(volume), DiskOperation::Flush { area: Area::Data });
            }
        }
        self.out.needs_another_pass = true;
        self.settle_own_probe();
    }

    pub(super) fn on_probe_flushed(&mut self, volume: VolumeIndex, result: Result<(), DiskError>) {
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Flush);
        }
    }

    /// Ends the probe of the local disks if its I/O has completed, or a disk is gone.
    #[inline]
    pub(super) fn settle_own_probe(&mut self) {
        let progress = &mut self.connection.progress;
        let Some(time) = progress.probes.running_for(self.out.now) else { return };
        let has_disks = self.volumes.iter().all(Volume::has_disk);
        let is_writing = |(volume, version): (&Volume, &u64)| {
            volume.disk.as_ref().is_some_and(|disk| !disk.writer.is_durable(*version))
        };
        let is_running = self.volumes.iter().zip(&progress.probe_versions).any(is_writing)
            || self.pending.iter().any(|(_, ticketed)| matches!(ticketed.pending, Pending::ProbeFlush(_)));
        if has_disks && is_running {
            return;
        }
        let time = has_disks.then_some(time);
        progress.probes.end(self.out.now, time);
        self.rules.note_change(&mut self.out);
        for link in self.peers.iter_mut().filter_map(|peer| peer.connection.any_link_mut()) {
            link.reply_to_probe(&mut self.out, time);
        }
    }
}

/// Judging.
impl Resource {
    pub(crate) fn on_progress_timer(&mut self) {
        let now = self.out.now;
        self.connection.progress.own_fault = None;
        if self.connection.progress.next_tick.take_if(|at| *at <= now).is_none() {
            return;
        }
        self.settle_own_probe();
        // Without a lease, writes wait anyway, and the fault is probably this node's.
        if self.role == Role::Primary && !self.lease.gate().is_lapsed(now) {
            self.judge_copies();
        } else {
            self.connection.progress.monitor = Monitor::default();
            self.send_reports();
        }
        self.peers.indices().for_each(|peer| self.settle_probation(peer));
        if self.rules.is_asked_for_reach(self.role) {
            self.probe_copies();
            self.connection.wake_progress(self.out.now, &self.peers);
        }
        if self.pending.iter().any(|(_, ticketed)| !ticketed.is_abandoned()) {
            self.connection.wake_progress(self.out.now, &self.peers);
        }
    }

    fn send_reports(&mut self) {
        let disk = self.disk_times();
        // If only a snapshot holds the writes, a probe ends the stall. The Primary's may be queued behind those writes.
        if disk.stall >= STALL_SUSPECT && self.connection.progress.probes.is_due(self.out.now) {
            self.probe_own_disks();
        }
        for peer in self.peers.iter_mut().filter(|peer| peer.role == Role::Primary) {
            if let Some(link) = peer.link_mut().filter(|link| link.is_up() && link.has_progress()) {
                link.send_report(&mut self.out, disk);
            }
        }
    }

    fn judge_copies(&mut self) {
        let now = self.out.now;
        let own = self.is_own_copy_in_sync().then(|| Sample {
            is_in_sync: true,
            is_awaited: true,
            probe: self.connection.progress.probes.result(now),
            disk: Some(self.disk_times()),
            is_reading: self.pending.iter().any(|(_, it)| it.is_read && !it.is_abandoned()),
            ..Sample::default()
        });
        let samples: Vec<_> =
            [own].into_iter().chain(self.peers.indices().map(|peer| self.sample_peer(peer))).collect();
        if samples.iter().flatten().filter_map(|sample| sample.link).any(|link| link.receives[0].is_some()) {
            self.connection.wake_progress(self.out.now, &self.peers);
        }
        let minimum = self.rules.minimum_copies();
        self.connection.progress.monitor.extension = self.out.timeout_extension;
        self.connection.progress.monitor.observe(now, &samples, minimum);
        if self.connection.progress.monitor.wants_probes() {
            self.probe_copies();
        }
        let mut has_lost_copy = false;
        for peer in self.peers.indices() {
            if let Some(fault) = self.fault_of(peer).filter(|fault| fault.is_of_link() || !has_lost_copy) {
                self.leave_behind(peer, fault);
                has_lost_copy = true;
            }
        }
        self.connection.progress.own_fault = self.connection.progress.monitor.fault(OWN).filter(|_| !has_lost_copy);
    }

    fn sample_peer(&mut self, peer: PeerIndex) -> Option<Sample> {
        let is_judged = self.is_synchronous_copy(peer);
        let is_in_sync = self.is_peer_in_sync(peer);
        let has_writes = self.oldest_wait(peer).is_some();
        let link = self.peers[peer].link_mut().filter(|link| is_judged && link.has_progress())?;
        Some(link.sample(&mut self.out, is_in_sync, has_writes))
    }

    /// The monitor's verdict on a peer, unless an option overrides it or the peer has the only good copy of a pair.
    fn fault_of(&self, peer: PeerIndex) -> Option<CopyFault> {
        let fault = self.connection.progress.monitor.fault(OWN + 1 + peer.0)?;
        let automatic = self.out.automatic;
        let is_automatic = if fault == CopyFault::LinkSilent { automatic.ping } else { automatic.request_timeout };
        let can_continue = self.rules.follow_view() || self.is_own_copy_in_sync();
        (is_automatic && can_continue && self.peers[peer].link().is_some()).then_some(fault)
    }

    fn leave_behind(&mut self, peer: PeerIndex, fault: CopyFault) {
        let name = &self.peers[peer].settings.name;
        let reason = DisconnectReason::peer_left_behind(fault);
        self.out.log(LogLevel::Warn, format!("connection to {name}: {reason}"));
        if !Mutant::ReadmitWithoutProbe.active() {
            self.peers[peer].connection.probation.on_fault(self.out.now, fault);
        }
        self.close_link(peer, ConnectionState::Timeout, Closing::AtOnce);
        self.peers[peer].connection.record_loss(reason);
        self.reconnect(peer, RECONNECT_PAUSE);
    }
}

/// The copies, under either set of rules.
impl Resource {
    fn is_own_copy_in_sync(&self) -> bool {
        self.volumes.are_disks_up_to_date()
            && (self.rules.follow_view() || self.lease.gate().counts_own() && !self.lease.is_own_loss_reported())
    }

    /// True if the in-sync copies that make progress do not reach the minimum.
    pub(super) fn needs_more_copies(&self) -> bool {
        let monitor = &self.connection.progress.monitor;
        let works = |peer: &PeerIndex| self.is_peer_in_sync(*peer) && !monitor.is_stalled(OWN + 1 + peer.0);
        usize::from(self.is_own_copy_in_sync()) + self.peers.indices().filter(works).count()
            < self.rules.minimum_copies()
    }
}

impl SharedConnectionState {
    /// Makes sure that a tick follows an event that may have started work.
    #[inline]
    pub(crate) fn wake_progress(&mut self, now: Instant, peers: &Peers) {
        // A peer that has negotiated reports expects them, even if the local options have changed since.
        if self.progress.next_tick.is_none() && peers.iter().any(|peer| peer.connection.has_progress_checks()) {
            self.progress.wake(now);
        }
    }

    /// The longest time that a copy in service has just taken for a probe, or is taking on this node.
    fn longest_probe(&self, now: Instant, peers: &Peers) -> Duration {
        let own = self.progress.probes;
        let others = peers.iter().filter_map(|peer| peer.link()?.probes().result(now));
        others.chain(own.result(now)).chain(own.running_for(now)).max().unwrap_or_default()
    }

    /// The verdict on this Primary's own disks. There is one only if the other copies can serve without them.
    pub(crate) fn own_disk_fault(&self) -> Option<CopyFault> {
        self.progress.own_fault
    }
}
