//! Two Primaries that write the same sectors at the same time.
//!
//! Each has written its own first and sent it; now each finds the other's. Both must end with the same one. The node with the
//! conflict flag decides, the other waits to hear.
//!
//! ```text
//! the flag's node                                      the other one
//! ours is on its way, theirs comes:                    ours is on its way, theirs comes: theirs waits for ours
//!   ours covers it  ─ ours stable ──▶ Superseded ────▶ ours is answered ─▶ theirs is written
//!   else            ─ ours written ─▶ RetryWrite ────▶ ours goes behind theirs ─▶ theirs is written ─▶ ours is done anew
//! ```
//!
//! What the flag's node refuses so has no place in an epoch: both sides take it out. The receiver keeps the epoch open until
//! its own write has been acknowledged, since a kernel counts a write until it has come to an end there. So no end of an
//! epoch will tell the other node's flush that a superseded write is safe: what covers it is flushed before that is said.
//!
//! If the connection ends before the flag's node is heard, the other one does as if its write had been sent back.
//!
//! The flag's node must know what the peer had heard when it sent a write. Writes and acknowledgements bear numbers of one
//! row, on two streams: a write is not looked at before everything with a lower number has come
//! ([`Resource::take_in_turn`]).
//!
//! **Nobody waits in a circle.** A peer write waits only for what came before it: for peer writes and their epochs; for writes
//! and reads of a resync; and for local writes *that have been submitted*, since all others let it pass
//! ([`Resource::pass_local_writes`]).
//!
//! - On the flag's node a submitted local write that the peer has not acknowledged makes no peer write wait: it is refused at
//!   once, and told when our own disk has answered. So a peer write waits for our disks only.
//! - On the other node a submitted local write waits for the flag's node: for a refusal, or for being written there. Both end,
//!   by the line above. So peer writes come to their end here as well.
//! - A resync adds nothing. Its target submits no write to sectors that it has asked for, and asks for none that it is writing,
//!   so no write of its waits for a read of its source. The answer waits for the peer's writes that came before it, and they
//!   for no local write that waits for the answer. That was the circle which letting pass cuts.
//! - A local write that waits for sectors holds no place in the activity log, but for one that is done anew; and that one waits
//!   for peer writes that need none.
//!
//! Not here: who may be Primary (`promotion`), what becomes of two that have parted (`generation`).

use super::Resource;
use super::action::{Area, DiskOperation};
use super::completion::Frozen;
use super::conflicts::Kind;
use super::disk_error::Attempt;
use super::event::DiskError;
use super::link::Phase;
use super::request::{Local, Net, Write};
use super::volume::{Owner, Pending};
use crate::model::ids::VolumeNumber;
use crate::model::state::Role;
use crate::model::units::SectorRange;
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockAck, Packet, ReplicationProtocol};

/// How far a peer's write has come that met one of ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contest {
    /// Ours is not on the disk yet.
    Undecided,
    /// Ours covers it, and is being made durable; whether all about ours is over meanwhile.
    Flushing { is_over: bool },
    /// The peer has been told.
    Told,
}

/// The first version in which a write can be sent back to be done anew.
const VERSION_MIN: u32 = 100;

impl Resource {
    /// Whether this node and that peer may be Primary at once.
    pub(super) fn allows_two_primaries(&self, peer: usize) -> bool {
        let settings = &self.peers[peer].settings;
        let is_new_enough = self.peers[peer].link().is_none_or(|link| {
            let is_agreed = matches!(link.phase, Phase::Up);
            !is_agreed || link.version >= VERSION_MIN
        });
        let is_allowed = settings.allow_two_primaries && !self.door.is_managed();
        is_allowed && settings.protocol == ReplicationProtocol::C && is_new_enough
    }

    /// Whether the peer's writes need not come to an end before we write as well.
    pub(super) fn may_write_beside(&self, peer: usize) -> bool {
        let is_there = self.peers[peer].link().is_some() && self.peers[peer].role == Role::Primary;
        is_there && self.allows_two_primaries(peer)
    }

    /// How many writes an epoch may have. A kernel never confirms one of which it has refused a write, so what may be refused
    /// is an epoch of its own.
    pub(super) fn epoch_writes_max(&self, peer: usize) -> usize {
        let may_be_refused = self.may_write_beside(peer) && !self.decides(peer);
        if may_be_refused { 1 } else { self.peers[peer].settings.epoch_writes_max as usize }
    }

    fn decides(&self, peer: usize) -> bool {
        self.allows_two_primaries(peer) && self.peers[peer].link().is_some_and(|link| link.resolve)
    }

    /// A packet of the data stream: it waits for what the peer has said before it on the other one.
    pub(super) fn take_in_turn(&mut self, peer: usize, number: VolumeNumber, packet: Packet) {
        let sequence = match &packet {
            Packet::Data(data) => Some(data.sequence),
            Packet::Trim(trim) | Packet::Zeroes(trim) => Some(trim.sequence),
            Packet::WriteSame(pattern) => Some(pattern.range.sequence),
            _ => None,
        };
        let volume = self.volumes.iter().position(|volume| volume.settings.number == number);
        if let (Some(sequence), Some(volume)) = (sequence, volume) {
            let is_early = is_after(sequence.wrapping_sub(1), self.peers[peer].volumes[volume].peer_sequence);
            if is_early && self.decides(peer) {
                let now = self.now;
                if let Some(link) = self.peers[peer].link_mut() {
                    link.early = Some((now, number, packet));
                }
                return self.regulate(peer);
            }
            self.note_sequence(volume, peer, sequence);
        }
        self.on_packet(peer, Stream::Data, number, packet);
    }

    /// So far the peer's numbers have come.
    pub(super) fn note_sequence(&mut self, volume: usize, peer: usize, sequence: u32) {
        let known = &mut self.peers[peer].volumes[volume].peer_sequence;
        if is_after(sequence, *known) {
            *known = sequence;
        }
    }

    /// Something has come on the other stream: what waited for it may go on.
    pub(super) fn resume_early(&mut self, peer: usize) {
        let Some((since, number, packet)) = self.peers[peer].link_mut().and_then(|link| link.early.take()) else {
            return;
        };
        self.take_in_turn(peer, number, packet);
        match self.peers[peer].link_mut().and_then(|link| link.early.as_mut()) {
            Some(early) => early.0 = since,
            None => {
                self.regulate(peer);
                self.read_packets(peer, Stream::Data);
            }
        }
    }

    /// A write of ours that the peer has not acknowledged and that decides about one of the peer's: only on the node with the
    /// conflict flag.
    pub(super) fn rival(&self, volume: usize, peer: usize, range: SectorRange) -> Option<usize> {
        let own = self.volumes[volume].conflicts.holders(range, Kind::LocalWrite).into_iter();
        own.filter_map(|owner| if let Owner::Write(write) = owner { Some(write) } else { None })
            .find(|write| matches!(self.writes[*write].net[peer], Net::Sent | Net::Accepted) && self.decides(peer))
    }

    /// Whether a write of the peer's is being decided about. What comes behind it waits until the peer has acknowledged ours,
    /// which may wait for something of its own that we have not read.
    pub(super) fn is_contested(&self, peer: usize) -> bool {
        self.role == Role::Primary
            && self.peer_writes.iter().any(|(_, write)| write.peer == peer && write.contest.is_some())
    }

    /// A peer's write meets ours, and is not done here.
    pub(super) fn contest(&mut self, write: usize, own: usize) {
        let state = &mut self.peer_writes[write];
        state.contest = Some(Contest::Undecided);
        let (peer, epoch) = (state.peer, state.epoch);
        self.peers[peer].receive.will_not_start(epoch, write);
        self.drop_content(write);
        self.writes[own].contenders.push(write);
        if self.writes[own].local != Local::Running {
            self.judge_conflict(write, own);
        }
    }

    /// Our own disk has answered: the peer is told what becomes of its writes.
    pub(super) fn judge_contenders(&mut self, own: usize) {
        for write in self.writes[own].contenders.clone() {
            self.judge_conflict(write, own);
        }
    }

    fn judge_conflict(&mut self, write: usize, own: usize) {
        let rival = &self.writes[own];
        let theirs = &self.peer_writes[write];
        let (volume, range) = (theirs.volume, theirs.range);
        let is_covered = rival.range.contains(range);
        if rival.local != Local::Done || !self.volumes[volume].has_disk() {
            self.fail_contender(write);
        } else if !is_covered {
            self.tell_contender(write, Packet::RetryWrite);
        } else if self.volumes[volume].flushes_data() {
            self.peer_writes[write].contest = Some(Contest::Flushing { is_over: false });
            self.disk_operation(volume, Pending::ContestFlush(write), DiskOperation::Flush { area: Area::Data });
        } else {
            self.tell_contender(write, Packet::Superseded);
        }
    }

    /// Ours does not stand on our disk, so it covers nothing here; and nothing else will be written.
    fn fail_contender(&mut self, write: usize) {
        self.writes.iter_mut().for_each(|(_, own)| own.contenders.retain(|other| *other != write));
        let range = self.peer_writes[write].range;
        let (offset, bytes) = (range.start.byte(), range.bytes());
        let reason = "the write that was to come first has failed".into();
        self.finish_peer_write(write, Err(DiskError { operation: "write", offset, bytes, reason }));
    }

    fn tell_contender(&mut self, write: usize, word: fn(BlockAck) -> Packet) {
        let state = &mut self.peer_writes[write];
        state.contest = Some(Contest::Told);
        let (volume, peer, range, block_id) = (state.volume, state.peer, state.range, state.block_id);
        let ack = self.block_ack(volume, peer, range, block_id);
        self.send(peer, Stream::Meta, volume, &word(ack));
        let at = &mut self.peers[peer].volumes[volume];
        at.unacked = at.unacked.saturating_sub(1);
    }

    /// What covers a write of the peer is durable.
    pub(super) fn on_contest_flushed(&mut self, write: usize, result: Result<(), DiskError>) {
        let state = &self.peer_writes[write];
        let (volume, is_over) = (state.volume, state.contest == Some(Contest::Flushing { is_over: true }));
        let is_wanted = !state.orphaned;
        let failed = result.is_err();
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Flush);
        }
        match (is_wanted, failed) {
            (true, true) => self.fail_contender(write),
            (true, false) => {
                self.tell_contender(write, Packet::Superseded);
                if is_over {
                    self.withdraw_peer_write(write);
                }
            }
            (false, _) => self.withdraw_peer_write(write),
        }
    }

    /// Ours is acknowledged: the peer has brought to an end what met it.
    pub(super) fn dismiss_contenders(&mut self, own: usize) {
        for write in std::mem::take(&mut self.writes[own].contenders) {
            self.end_contest(write);
        }
    }

    fn end_contest(&mut self, write: usize) {
        match &mut self.peer_writes[write].contest {
            Some(Contest::Flushing { is_over }) => *is_over = true,
            _ => self.withdraw_peer_write(write),
        }
    }

    fn withdraw_peer_write(&mut self, write: usize) {
        let state = self.peer_writes.remove(write);
        let mut steps = Vec::new();
        self.peers[state.peer].receive.withdraw(state.epoch, &mut steps);
        self.perform_epoch_steps(state.peer, steps);
    }

    /// The connection is gone, and with it whoever would be told.
    pub(super) fn forget_contenders(&mut self, peer: usize) {
        let writes = self.peer_writes.iter().filter(|(_, write)| write.contest.is_some() && write.peer == peer);
        for write in writes.map(|(key, _)| key).collect::<Vec<_>>() {
            self.writes.iter_mut().for_each(|(_, own)| own.contenders.retain(|other| *other != write));
            self.end_contest(write);
        }
    }

    /// A peer's write has to wait: writes of ours that are on nobody's way yet, and those that are to be done anew, let it
    /// pass.
    pub(super) fn pass_local_writes(&mut self, write: usize) {
        let (volume, peer, range) = {
            let state = &self.peer_writes[write];
            (state.volume, state.peer, state.range)
        };
        let own = self.volumes[volume].conflicts.holders(range, Kind::LocalWrite);
        let own: Vec<usize> =
            own.into_iter().filter_map(|it| if let Owner::Write(own) = it { Some(own) } else { None }).collect();
        let needs_log = self.peer_writes[write].for_diskless;
        let waiting = own.iter().copied().filter(|own| self.writes[*own].local == Local::Waiting);
        let waiting: Vec<usize> = waiting.collect();
        self.go_behind(volume, &waiting);
        for own in own {
            if self.writes[own].net[peer] == Net::Retry && self.writes[own].local != Local::Running {
                self.restart_behind(own);
            }
        }
        if needs_log {
            self.unpin_waiting(volume, range);
        }
    }

    fn go_behind(&mut self, volume: usize, writes: &[usize]) {
        let list: Vec<_> = writes
            .iter()
            .map(|&write| {
                let state = &self.writes[write];
                let held = state.held.expect("a write that is not completed holds its interval");
                (held, state.range, Kind::LocalWrite, Owner::Write(write))
            })
            .collect();
        if list.is_empty() {
            return;
        }
        let mut ready = Vec::new();
        let held = self.volumes[volume].conflicts.defer(&list, &mut ready);
        for (write, held) in writes.iter().zip(held) {
            self.writes[*write].held = Some(held);
            self.volumes[volume].conflicts.note_wait(held, self.now);
        }
        self.ready.extend(ready.into_iter().map(|owner| (volume, owner)));
    }

    /// A peer's write needs a place in our log: what waits behind it gives its own up. The peer has no disk, so the range
    /// differs, whatever comes.
    fn unpin_waiting(&mut self, volume: usize, range: SectorRange) {
        for owner in self.volumes[volume].conflicts.holders(range, Kind::LocalWrite) {
            if let Owner::Write(own) = owner
                && self.writes[own].local == Local::Waiting
                && self.writes[own].pin.is_some()
            {
                let range = self.writes[own].range;
                self.mark_out_of_sync(volume, range);
                self.unpin(own);
            }
        }
    }

    /// The peer's write covers ours: it has it, as it were, already overwritten.
    pub(super) fn on_superseded(&mut self, volume: usize, peer: usize, ack: &BlockAck) {
        if let Some(write) = self.acknowledged_write(volume, peer, ack) {
            self.withdraw_write(write, peer);
            self.on_net(write, peer, Net::Written);
            self.retire(write);
            self.settle_flushes();
        }
    }

    /// The peer's write comes first. It is on its way, or here already and waits for ours.
    pub(super) fn on_retry(&mut self, volume: usize, peer: usize, ack: &BlockAck) {
        if let Some(write) = self.acknowledged_write(volume, peer, ack) {
            self.withdraw_write(write, peer);
            self.on_net(write, peer, Net::Retry);
            self.do_anew(write);
            self.settle_flushes();
        }
    }

    fn withdraw_write(&mut self, write: usize, peer: usize) {
        let epoch = self.leave_epoch(write, peer);
        if let Some(barrier) = epoch.and_then(|epoch| self.peers[peer].log.withdraw(epoch, write)) {
            self.send_connection(peer, Stream::Data, &Packet::Barrier(barrier));
        }
    }

    /// Does a write anew that the peer has sent back, once it has ended here and what it must let pass has come. True: it is
    /// another one now.
    pub(super) fn do_anew(&mut self, write: usize) -> bool {
        let state = &self.writes[write];
        let is_sent_back = state.net.contains(&Net::Retry) && state.local != Local::Running;
        let theirs = |volume: usize, range| self.volumes[volume].conflicts.holders(range, Kind::PeerWrite);
        if !is_sent_back || theirs(state.volume, state.range).is_empty() {
            return false;
        }
        self.restart_behind(write);
        true
    }

    /// Whether a write of a peer that is gone waits for this one, which has ended here. Ours must let it pass and be done anew: the
    /// peer's may be long over for its sender, and must not land on one that is answered; and ours may be frozen until the peer
    /// is back, which it cannot be before its own are written.
    pub(super) fn is_in_the_way(&self, write: usize) -> bool {
        let state = &self.writes[write];
        let is_gone = |peer: usize| {
            self.peers[peer].link().is_none() && state.epoch[peer].is_none() && self.allows_two_primaries(peer)
        };
        (0..self.peers.len()).any(is_gone)
            && !self.volumes[state.volume].conflicts.holders(state.range, Kind::PeerWrite).is_empty()
    }

    /// The connection is gone: what is frozen lets pass what was received.
    pub(super) fn make_way(&mut self) {
        let frozen = self.writes.iter().filter(|(_, write)| write.frozen && !write.completed);
        for write in frozen.map(|(key, _)| key).collect::<Vec<_>>() {
            if self.is_in_the_way(write) {
                self.restart_behind(write);
            }
        }
    }

    /// The same again, behind everybody who waits. It keeps its extents hot: until it is done anew, the disks differ.
    pub(super) fn restart_behind(&mut self, old: usize) {
        let state = &mut self.writes[old];
        let (volume, range) = (state.volume, state.range);
        let mut again = Write::new(state.parent, volume, range, state.content.clone(), state.fua);
        again.pin = state.pin.take();
        let held = state.held.take().expect("a write that is not completed holds its interval");
        state.completed = true;
        self.volumes[volume].writes_running -= 1;
        self.volumes[volume].frozen.retain(|frozen| *frozen != Frozen::Write(old));
        let new = self.writes.insert(again);
        self.hand_over_late_reads(old, new);
        self.release_interval(volume, held);
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::LocalWrite, Owner::Write(new));
        self.writes[new].held = Some(held);
        self.retire(old);
        if now {
            self.admit_write(new);
        }
    }

    /// The connection is gone: what was sent back waits no longer for what has not come.
    pub(super) fn give_up_retries(&mut self, peer: usize) {
        let writes = self.writes.iter().filter(|(_, write)| write.net[peer] == Net::Retry);
        for write in writes.map(|(key, _)| key).collect::<Vec<_>>() {
            self.on_net(write, peer, Net::Lost);
            self.retire(write);
        }
    }
}

/// Whether one number comes after another, in a row that begins anew at its end.
const fn is_after(number: u32, other: u32) -> bool {
    (number.wrapping_sub(other) as i32) > 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_go_round() {
        assert!(is_after(1, 0) && !is_after(0, 0) && !is_after(0, 1));
        assert!(is_after(3, u32::MAX - 3) && !is_after(u32::MAX - 3, 3));
    }
}
