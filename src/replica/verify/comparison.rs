//! The online verify of one block: lock the range, request the peer's digest, read, compare. Source and target share
//! this code; only the source sends requests.

use bytes::Bytes;

use super::Verdict;
use crate::model::time::Instant;
use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::action::{Area, DiskOperation};
use crate::replica::disk::error::Attempt;
use crate::replica::disk::io::Pending;
use crate::replica::event::DiskError;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::request::conflicts::{Held, Kind};
use crate::replica::volume::Owner;
use crate::wire::framing::Stream;
use crate::wire::packet::{BlockId, BlockRequest, Packet};

/// One block being verified or, on the target, one requested range.
#[derive(Debug)]
pub(in crate::replica) struct Comparison {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    held: Option<Held>,
    stage: Stage,
    /// True on the verify target, which sends its digest to the peer.
    is_answer: bool,
    /// The peer's digest, once the source has it.
    theirs: Bytes,
    /// True if the verify that started this comparison has ended.
    abandoned: bool,
}

/// The progress of a `Comparison`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The source waits for overlapping local writes before it sends the request.
    Waiting,
    /// The source has waited for the peer's digest since this time.
    Asked(Instant),
    /// The local block will be read once no conflicting I/O remains.
    Due,
    /// The local block is being read.
    Reading,
}

impl Comparison {
    /// True if the request is not sent yet because it waits for a local write.
    pub(in crate::replica) fn is_unasked(&self) -> bool {
        self.stage == Stage::Waiting
    }
}

impl Resource {
    /// Starts verifying a block on the source and returns the comparison's key. New application writes to the range
    /// wait. The request is sent once earlier ones finish.
    pub(in crate::replica) fn begin_comparison(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        range: SectorRange,
    ) -> usize {
        self.insert_comparison(volume, peer, range, false)
    }

    /// Starts serving a digest request on the verify target.
    pub(in crate::replica) fn begin_answer(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        self.peers[peer].receiver.serving_bytes += range.bytes();
        self.insert_comparison(volume, peer, range, true);
    }

    fn insert_comparison(
        &mut self,
        volume: VolumeIndex,
        peer: PeerIndex,
        range: SectorRange,
        is_answer: bool,
    ) -> usize {
        let (stage, kind) =
            if is_answer { (Stage::Due, Kind::ResyncRead) } else { (Stage::Waiting, Kind::ResyncPending) };
        let (theirs, abandoned) = (Bytes::new(), false);
        let comparison = Comparison { volume, peer, range, held: None, stage, is_answer, theirs, abandoned };
        let key = self.verify.comparisons.insert(comparison);
        let (held, now) = self.volumes[volume].conflicts.hold(range, kind, Owner::Comparison(key));
        self.verify.comparisons[key].held = Some(held);
        if now {
            self.continue_comparison(key);
        }
        key
    }

    /// Handles the peer's digest. The local read runs after the peer's earlier writes and before its later ones.
    pub(in crate::replica) fn compare_with(&mut self, key: usize, theirs: Bytes) {
        let state = &mut self.verify.comparisons[key];
        (state.stage, state.theirs) = (Stage::Due, theirs);
        let (volume, held) = (state.volume, state.held.expect("held from its beginning to its end"));
        if self.volumes[volume].conflicts.turn(held, Owner::Comparison(key)) {
            self.continue_comparison(key);
        }
    }

    /// The comparison's range, if its request is sent and awaits the peer's digest.
    pub(in crate::replica) fn asked_range(&self, key: usize) -> Option<SectorRange> {
        let state = &self.verify.comparisons[key];
        matches!(state.stage, Stage::Asked(_)).then_some(state.range)
    }

    /// The time since which this comparison has waited for `peer`'s digest, if it does.
    pub(in crate::replica) fn compared_since(&self, key: usize, peer: PeerIndex) -> Option<Instant> {
        match &self.verify.comparisons[key] {
            Comparison { stage: Stage::Asked(since), peer: asked, .. } if *asked == peer => Some(*since),
            _ => None,
        }
    }

    /// Sends the request or starts the local read, once no conflicting I/O remains.
    pub(in crate::replica) fn continue_comparison(&mut self, key: usize) {
        let state = &mut self.verify.comparisons[key];
        let (volume, peer, range) = (state.volume, state.peer, state.range);
        if state.abandoned {
            return self.forget_comparison(key);
        }
        if state.stage == Stage::Waiting {
            state.stage = Stage::Asked(self.out.now);
            let packet = Packet::OnlineVerifyRequest(request_for(range));
            return self.send(peer, Stream::Data, volume, &packet);
        }
        state.stage = Stage::Reading;
        self.volumes[volume].counters.sectors_read += range.sectors;
        let operation = DiskOperation::Read { area: Area::Data, offset: range.start.byte(), bytes: range.bytes() };
        self.disk_operation(volume, Pending::Comparison(key), operation);
    }

    /// Handles the local read: the target sends its digest, the source compares. An unreadable block counts as
    /// different.
    pub(in crate::replica) fn on_comparison_read(&mut self, key: usize, result: Result<Bytes, DiskError>) {
        let state = &mut self.verify.comparisons[key];
        let (volume, peer, range, theirs) = (state.volume, state.peer, state.range, std::mem::take(&mut state.theirs));
        let (is_answer, abandoned) = (state.is_answer, state.abandoned);
        self.forget_comparison(key);
        if !abandoned && let Some(algorithm) = self.verify_algorithm(peer) {
            let own = result.as_ref().ok().map(|own| algorithm.digest(own));
            if is_answer {
                // After a read error, send an all-zero digest, which matches no real data.
                let digest = own.unwrap_or_else(|| Bytes::from(vec![0; algorithm.bytes()]));
                let packet = Packet::OnlineVerifyReply { request: request_for(range), digest };
                self.send(peer, Stream::Data, volume, &packet);
            } else {
                let verdict = if own == Some(theirs) { Verdict::Same } else { Verdict::Differs };
                self.on_compared(volume, peer, range, verdict);
            }
        }
        if let Err(error) = result {
            self.on_data_error(volume, &error, Attempt::Read);
        }
    }

    pub(in crate::replica) fn comparison_volume(&self, key: usize) -> VolumeIndex {
        self.verify.comparisons[key].volume
    }

    /// The number of open verify requests: those sent to the peer, and those received from it.
    pub(in crate::replica) fn open_comparisons(&self, volume: VolumeIndex, peer: PeerIndex) -> (u64, u64) {
        let ours = self.verify.comparisons.iter().map(|(_, state)| state);
        let ours = ours.filter(|state| state.volume == volume && state.peer == peer && !state.abandoned);
        ours.fold((0, 0), |(asked, answering), state| {
            (asked + u64::from(matches!(state.stage, Stage::Asked(_))), answering + u64::from(state.is_answer))
        })
    }

    /// Removes a finished or abandoned comparison and releases its range.
    pub(in crate::replica) fn forget_comparison(&mut self, key: usize) {
        let state = self.verify.comparisons.remove(key);
        if let Some(held) = state.held {
            self.release_interval(state.volume, held);
        }
        if state.is_answer && !state.abandoned {
            self.peers[state.peer].receiver.count_served(state.range.bytes());
        }
    }

    /// Abandons the volume's open comparisons and queued verify requests when the verify ends.
    pub(in crate::replica) fn give_up_comparisons(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        self.peers[peer].receiver.read_queue.retain(|(of, wish)| *of != volume || !wish.is_for_verify());
        let is_mine = |state: &Comparison| state.volume == volume && state.peer == peer && !state.abandoned;
        let mine: Vec<usize> =
            self.verify.comparisons.iter().filter(|(_, state)| is_mine(state)).map(|(key, _)| key).collect();
        for key in mine {
            let is_reading = self.verify.comparisons[key].stage == Stage::Reading;
            if !is_reading && !self.is_ready_to_run(volume, Owner::Comparison(key)) {
                self.forget_comparison(key);
                continue;
            }
            // A disk read or the ready queue still refers to this key.
            let state = &mut self.verify.comparisons[key];
            state.abandoned = true;
            if state.is_answer {
                let bytes = state.range.bytes();
                self.peers[peer].receiver.count_served(bytes);
            }
        }
    }
}

fn request_for(range: SectorRange) -> BlockRequest {
    BlockRequest { sector: range.start, block_id: BlockId::RESYNC, bytes: range.bytes() as u32 }
}
