//! The online verify of one block: lock the range, request the peer's digest, read, compare. Source and target share
//! this code; only the source sends requests.

use bytes::Bytes;
use shimai_model::time::Instant;
use shimai_model::units::{Sector, SectorRange};
use shimai_wire::framing::Stream;
use shimai_wire::packet::{BlockId, BlockRequest, Packet};

use super::context::{Context, Outcome};
use super::state::VerifyState;
use super::{ComparisonKey, Verdict, Verifier};
use crate::disk::io::Pending;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::conflicts::{Held, Kind};
use crate::volume::Owner;

/// One block being verified or, on the target, one requested range.
#[derive(Debug)]
pub(super) struct Comparison {
    volume: VolumeIndex,
    peer: PeerIndex,
    range: SectorRange,
    held: Held,
    stage: Stage,
    /// True on the verify target, which sends its digest to the peer.
    is_reply: bool,
    /// The peer's digest, once the source has it.
    peer_digest: Bytes,
    /// True if the verify that started this comparison has ended.
    is_abandoned: bool,
}

/// The progress of a `Comparison`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The source waits for overlapping local writes before it sends the request.
    Waiting,
    /// The source has waited for the peer's digest since this time.
    Requested(Instant),
    /// The local block will be read once no conflicting I/O remains.
    Due,
    /// The local block is being read.
    Reading,
}

impl Comparison {
    /// True if the request is not sent yet because it waits for a local write.
    pub(super) fn is_unsent(&self) -> bool {
        self.stage == Stage::Waiting
    }

    /// The range, if the request is sent and awaits the peer's digest.
    pub(super) fn requested_range(&self) -> Option<SectorRange> {
        matches!(self.stage, Stage::Requested(_)).then_some(self.range)
    }

    /// True if it belongs to the running verify of this volume with this peer.
    fn is_open(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        self.volume == volume && self.peer == peer && !self.is_abandoned
    }
}

impl VerifyState {
    pub(crate) fn comparison_start(&self, key: ComparisonKey) -> Sector {
        self.comparisons[key].range.start
    }

    pub(crate) fn comparison_volume(&self, key: ComparisonKey) -> VolumeIndex {
        self.comparisons[key].volume
    }

    pub(crate) fn comparison_peer(&self, key: ComparisonKey) -> PeerIndex {
        self.comparisons[key].peer
    }

    /// The time since which this comparison has waited for `peer`'s digest, if it does.
    pub(crate) fn digest_awaited_since(&self, key: ComparisonKey, peer: PeerIndex) -> Option<Instant> {
        match self.comparisons[key] {
            Comparison { stage: Stage::Requested(since), peer: awaited, .. } if awaited == peer => Some(since),
            _ => None,
        }
    }

    /// The number of open verify requests: those sent to the peer, and those received from it.
    pub(crate) fn open_comparisons(&self, volume: VolumeIndex, peer: PeerIndex) -> (u64, u64) {
        let open = self.comparisons.iter().map(|(_, state)| state).filter(|state| state.is_open(volume, peer));
        open.fold((0, 0), |(sent, received), state| {
            (sent + u64::from(state.requested_range().is_some()), received + u64::from(state.is_reply))
        })
    }
}

impl Verifier<'_> {
    /// Starts verifying a block on the source and returns the comparison's key. New application writes to the range
    /// wait. The request is sent once earlier ones finish.
    pub(super) fn begin_comparison(&mut self, context: &mut Context<'_>, range: SectorRange) -> ComparisonKey {
        self.insert_comparison(context, range, false)
    }

    /// Starts serving a digest request on the verify target.
    pub(super) fn begin_reply(&mut self, context: &mut Context<'_>, range: SectorRange) {
        context.receiver.begin_serving(range.bytes());
        self.insert_comparison(context, range, true);
    }

    fn insert_comparison(&mut self, context: &mut Context<'_>, range: SectorRange, is_reply: bool) -> ComparisonKey {
        let (stage, kind) =
            if is_reply { (Stage::Due, Kind::ResyncRead) } else { (Stage::Waiting, Kind::ResyncPending) };
        let key = self.comparisons.vacant_key();
        let (held, is_granted) = context.locks.hold(range, kind, Owner::Comparison(key));
        let volume = context.disk.volume;
        let peer = context.peer;
        let peer_digest = Bytes::new();
        self.comparisons.insert(Comparison {
            volume,
            peer,
            range,
            held,
            stage,
            is_reply,
            peer_digest,
            is_abandoned: false,
        });
        if is_granted {
            self.continue_comparison(context, key);
        }
        key
    }

    /// Handles the peer's digest. The local read runs after the peer's earlier writes and before its later ones.
    pub(super) fn compare_with(&mut self, context: &mut Context<'_>, key: ComparisonKey, digest: Bytes) {
        let state = &mut self.comparisons[key];
        (state.stage, state.peer_digest) = (Stage::Due, digest);
        if context.locks.convert_to_write(state.held, Owner::Comparison(key)) {
            self.continue_comparison(context, key);
        }
    }

    /// Sends the request or starts the local read, once no conflicting I/O remains.
    pub(crate) fn continue_comparison(&mut self, context: &mut Context<'_>, key: ComparisonKey) {
        let state = &mut self.comparisons[key];
        if state.is_abandoned {
            self.remove_comparison(context, key);
        } else if state.stage == Stage::Waiting {
            state.stage = Stage::Requested(context.out.now);
            context.sender.send(context.out, Stream::Data, &Packet::OnlineVerifyRequest(request_for(state.range)));
        } else {
            state.stage = Stage::Reading;
            context.disk.read(context.out, Pending::Comparison(key), state.range);
        }
    }

    /// Handles the local read: the target sends its digest, the source compares. An unreadable block (`None`) counts as
    /// different.
    pub(crate) fn on_read(
        &mut self,
        context: &mut Context<'_>,
        key: ComparisonKey,
        contents: Option<&Bytes>,
    ) -> Outcome {
        let Comparison { range, is_reply, peer_digest, is_abandoned, .. } = self.remove_comparison(context, key);
        let Some(algorithm) = context.facts.algorithm(context.peer_settings).filter(|_| !is_abandoned) else {
            return Outcome::Continue;
        };
        let own = contents.map(|own| algorithm.digest(own));
        if !is_reply {
            let verdict = if own == Some(peer_digest) { Verdict::Same } else { Verdict::Differs };
            return self.on_compared(context, range, verdict);
        }
        // After a read error, send an all-zero digest, which matches no real data.
        let digest = own.unwrap_or_else(|| Bytes::from(vec![0; algorithm.bytes()]));
        let packet = Packet::OnlineVerifyReply { request: request_for(range), digest };
        context.sender.send(context.out, Stream::Data, &packet);
        Outcome::Continue
    }

    /// Removes a finished or abandoned comparison and releases its range.
    pub(super) fn remove_comparison(&mut self, context: &mut Context<'_>, key: ComparisonKey) -> Comparison {
        let state = self.comparisons.remove(key);
        context.locks.release(state.held);
        if state.is_reply && !state.is_abandoned {
            context.receiver.count_served(state.range.bytes());
        }
        state
    }

    /// Abandons the volume's open comparisons and queued verify requests when the verify ends.
    pub(super) fn abandon_comparisons(&mut self, context: &mut Context<'_>) {
        let volume = context.disk.volume;
        let peer = context.peer;
        context.receiver.drop_verify_requests(volume);
        let open = self.comparisons.iter().filter(|(_, state)| state.is_open(volume, peer));
        for key in open.map(|(key, _)| key).collect::<Vec<_>>() {
            let state = &mut self.comparisons[key];
            if state.stage != Stage::Reading && !context.locks.is_ready(Owner::Comparison(key)) {
                self.remove_comparison(context, key);
                continue;
            }
            // A disk read or the ready queue still refers to this key.
            state.is_abandoned = true;
            if state.is_reply {
                context.receiver.count_served(state.range.bytes());
            }
        }
    }
}

fn request_for(range: SectorRange) -> BlockRequest {
    BlockRequest { sector: range.start, block_id: BlockId::RESYNC, bytes: range.bytes() as u32 }
}
