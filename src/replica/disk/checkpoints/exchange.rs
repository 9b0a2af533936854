//! Creates and deletes checkpoints, announces them to the peer, and fetches those that only the peer has.

use shimai_model::ids::{CheckpointId, NodeId};
use shimai_model::mutants::Mutant;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES, SectorRange};
use shimai_wire::framing::Stream;
use shimai_wire::packet::{CheckpointContent, CheckpointMessage, Packet};

use super::{CHECKPOINTS_MAX, Changes, Checkpoints, IDS_MAX};
use crate::action::LogLevel;
use crate::connection::sender::Sender;
use crate::disk::attached::Disk;
use crate::index::PeerIndex;
use crate::output::Output;
use crate::receiver::read_queue::SERVING_BYTES_MAX;

/// The services and facts for the checkpoints of one volume.
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    /// The peer that the call concerns, if any.
    pub(crate) peer: Option<PeerIndex>,
    pub(crate) sender: Option<Sender<'a>>,
    /// The peer, if it supports checkpoints and its disk equals the local one except for writes in flight.
    pub(crate) peer_in_sync: Option<NodeId>,
    /// The bytes of replies that are queued for the peer.
    pub(crate) reply_bytes: u64,
    pub(crate) disk: Option<&'a Disk>,
    /// The size of the replicated device.
    pub(crate) sectors: u64,
    /// Lists the ranges of the writes that may have reached only one of the two disks.
    pub(crate) writes_in_flight: &'a dyn Fn() -> Vec<SectorRange>,
}

impl Context<'_> {
    fn send(&mut self, id: CheckpointId, round: u32, says: CheckpointContent) {
        if let Some(sender) = &mut self.sender {
            sender.send(self.out, Stream::Data, &Packet::Checkpoint(CheckpointMessage { id, round, says }));
        }
    }

    /// Sends a message if the peer is in sync. Otherwise `Checkpoints::settle` announces the checkpoints once it is.
    fn send_if_in_sync(&mut self, id: CheckpointId, round: u32, says: CheckpointContent) {
        if self.peer_in_sync.is_some() {
            self.send(id, round, says);
        }
    }
}

/// What the resource must do after a call.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// There are too many checkpoints: delete this one on every volume.
    Evict(CheckpointId),
    /// Drop the connection for this reason.
    ProtocolError(&'static str),
}

impl Checkpoints {
    /// Creates a checkpoint of the disk as it is now.
    pub(crate) fn create(&mut self, cx: &mut Context<'_>, id: CheckpointId) -> Outcome {
        self.add(cx, id, Changes::new(cx.sectors * SECTOR_BYTES))
    }

    /// Deletes a checkpoint on all nodes.
    pub(crate) fn delete(&mut self, cx: &mut Context<'_>, id: CheckpointId) {
        self.pass_on(cx, id);
        self.forget(id);
        cx.send_if_in_sync(id, 0, CheckpointContent::Forgot);
    }

    /// Has the creation or deletion of a checkpoint announced to the peers that the call does not concern.
    fn pass_on(&mut self, cx: &mut Context<'_>, id: CheckpointId) {
        for (index, peer) in self.peers.iter_mut().enumerate() {
            if peer.was_in_sync && cx.peer != Some(PeerIndex(index)) && !Mutant::CheckpointsStayOnOneCopy.active() {
                peer.unsent.push(id);
                cx.out.needs_another_pass = true;
            }
        }
    }

    fn add(&mut self, cx: &mut Context<'_>, id: CheckpointId, changes: Changes) -> Outcome {
        self.complete.insert(id, changes);
        self.pass_on(cx, id);
        cx.send_if_in_sync(id, 0, CheckpointContent::Has);
        let Some(&oldest) = self.complete.keys().next().filter(|_| self.complete.len() > CHECKPOINTS_MAX) else {
            return Outcome::Continue;
        };
        cx.out.log(LogLevel::Warn, format!("deleted checkpoint {oldest}: only {CHECKPOINTS_MAX} are kept"));
        Outcome::Evict(oldest)
    }

    /// True if [`Self::settle`] has anything to do. Checked after each event.
    #[inline]
    pub(crate) fn has_work(&self, peer: PeerIndex, is_peer_in_sync: impl FnOnce() -> bool) -> bool {
        let state = &self.peers[peer.0];
        if self.complete.is_empty() && state.announced.is_empty() && self.deleted.is_empty() && !state.was_in_sync {
            return false;
        }
        is_peer_in_sync() != state.was_in_sync
            || !state.unsent.is_empty()
            || (state.was_in_sync && self.fetching.is_none() && state.may_fetch)
    }

    /// Announces checkpoints when the peer comes in sync, and starts fetching a missing one.
    pub(crate) fn settle(&mut self, cx: &mut Context<'_>, peer: PeerIndex) {
        let state = &mut self.peers[peer.0];
        let is_in_sync = cx.peer_in_sync.is_some();
        if std::mem::replace(&mut state.was_in_sync, is_in_sync) != is_in_sync {
            // Another peer may have the checkpoint.
            cx.out.needs_another_pass |= self.fetching.take_if(|_| self.fetched_from == Some(peer)).is_some();
            (state.unsent, state.may_fetch) =
                (self.deleted.iter().chain(self.complete.keys()).copied().collect(), true);
        }
        for id in state.unsent.drain(..) {
            if self.complete.contains_key(&id) {
                cx.send_if_in_sync(id, 0, CheckpointContent::Has);
            } else if self.deleted.contains(&id) {
                cx.send_if_in_sync(id, 0, CheckpointContent::Forgot);
            }
        }
        if is_in_sync
            && self.fetching.is_none()
            && std::mem::take(&mut state.may_fetch)
            && let Some(&id) = state.announced.iter().rfind(|id| !self.complete.contains_key(id))
        {
            (self.round, self.fetched_from) = (self.round.wrapping_add(1), Some(peer));
            self.fetching = Some((id, Changes::new(cx.sectors * SECTOR_BYTES)));
            self.mark_differences(cx);
            cx.send(id, self.round, CheckpointContent::Wants(0));
        }
    }

    /// Handles a checkpoint message from the peer.
    pub(crate) fn on_message(&mut self, cx: &mut Context<'_>, peer: PeerIndex, message: CheckpointMessage) -> Outcome {
        let CheckpointMessage { id, round, says } = message;
        self.peers[peer.0].may_fetch = true;
        let fetched = self
            .fetching
            .as_mut()
            .filter(|(fetched, _)| (*fetched, self.round, self.fetched_from) == (id, round, Some(peer)));
        match (says, fetched) {
            (CheckpointContent::Has, _) if !self.deleted.contains(&id) => {
                self.peers[peer.0].announced.insert(id);
                if self.peers[peer.0].announced.len() > IDS_MAX {
                    self.peers[peer.0].announced.pop_first();
                }
            }
            (CheckpointContent::Forgot, _) => {
                if !self.deleted.contains(&id) {
                    self.pass_on(cx, id);
                }
                self.forget(id);
            }
            (CheckpointContent::Wants(from), _) => return self.send_page(cx, peer, id, round, from),
            (CheckpointContent::Page(number, page), Some((_, changes))) => {
                changes.merge(number, &page);
                cx.send_if_in_sync(id, round, CheckpointContent::Wants(number.saturating_add(1)));
            }
            (CheckpointContent::End(known_bytes), Some((_, changes))) => {
                changes.limit(known_bytes);
                self.mark_differences(cx);
                let (_, changes) = self.fetching.take().expect("it was there just now");
                return self.add(cx, id, changes);
            }
            (CheckpointContent::Lacks, Some(_)) => {
                self.fetching = None;
                self.peers[peer.0].announced.remove(&id);
            }
            (
                CheckpointContent::Has
                | CheckpointContent::Page(..)
                | CheckpointContent::End(_)
                | CheckpointContent::Lacks,
                _,
            ) => {}
        }
        Outcome::Continue
    }

    /// Replies to the peer's request for the first page of a checkpoint at or after page `from`.
    fn send_page(&mut self, cx: &mut Context<'_>, peer: PeerIndex, id: CheckpointId, round: u32, from: u64) -> Outcome {
        if cx.reply_bytes > 2 * SERVING_BYTES_MAX {
            return Outcome::ProtocolError("the peer requests checkpoint pages faster than it reads them");
        }
        if from == 0 && self.complete.contains_key(&id) {
            self.peers[peer.0].announced.remove(&id);
            self.mark_differences(cx);
        }
        let says = match self.complete.get(&id).filter(|_| cx.peer_in_sync.is_some()) {
            None => CheckpointContent::Lacks,
            Some(changes) => match changes.pages(from).next() {
                Some((number, page)) => CheckpointContent::Page(number, Box::new(*page)),
                None => CheckpointContent::End(changes.known_bytes()),
            },
        };
        cx.send(id, round, says);
        Outcome::Continue
    }

    /// Marks, in all checkpoints, the ranges where this disk may differ from the peer's.
    fn mark_differences(&mut self, cx: &Context<'_>) {
        let Some(peer) = cx.peer_in_sync.filter(|_| !Mutant::CheckpointOmitsWritesInFlight.active()) else { return };
        for range in (cx.writes_in_flight)() {
            self.mark(&(range.start.byte()..range.end().byte()));
        }
        // A diskless Primary has no slot.
        for blocks in cx
            .disk
            .iter()
            .filter(|disk| disk.try_slot(peer.index()).is_some())
            .flat_map(|disk| disk.marked_ranges(peer, 0))
        {
            self.mark(&(blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES));
        }
    }
}
