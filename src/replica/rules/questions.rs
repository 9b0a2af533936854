//! What shared code may ask about the rules, without knowing which set applies.

use shimai_model::ids::NodeId;
use shimai_model::member::Incarnation;
use shimai_model::state::Role;
use shimai_model::time::Instant;
use shimai_wire::framing::Features;

use super::Rules;
use super::multi_copy::states::CATCH_UP_RATE;
use crate::Differences;
use crate::index::{PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::{Peer, Peers};
use crate::resume::ResumeRecord;
use crate::settings::ResyncSettings;
use crate::volume::Volume;

/// The fixed differences.
impl Rules {
    /// True if a handshake compares the two disks' generations, and so decides which data is current.
    #[inline]
    pub(crate) fn compare_generations(&self) -> bool {
        matches!(self, Self::Pair(_))
    }

    /// True if the nodes exchange their states, sizes and rates, and ask each other before a change.
    #[inline]
    pub(crate) fn negotiate_changes(&self) -> bool {
        matches!(self, Self::Pair(_))
    }

    /// True if a resync may skip the blocks whose checksums are equal.
    #[inline]
    pub(crate) fn compare_checksums(&self) -> bool {
        matches!(self, Self::Pair(_))
    }

    /// True if the peers, their bitmap slots and the in-sync set come from the cluster manager's view.
    #[inline]
    pub(crate) fn follow_view(&self) -> bool {
        matches!(self, Self::MultiCopy(_))
    }

    /// True if a request completes whatever the state of the copies, and only its reply waits for them.
    #[inline]
    pub(crate) fn hold_replies_for_copies(&self) -> bool {
        matches!(self, Self::MultiCopy(_))
    }

    /// True if writes are retired in the order of their submission, and not each when it is confirmed.
    #[inline]
    pub(crate) fn retire_in_order(&self) -> bool {
        matches!(self, Self::MultiCopy(_))
    }

    /// True if a resync source releases a range as soon as its data is sent.
    #[inline]
    pub(crate) fn unlock_resync_when_sent(&self) -> bool {
        matches!(self, Self::MultiCopy(_))
    }
}

/// The state.
impl Rules {
    /// The feature flags that announce these rules.
    #[inline]
    pub(crate) fn features(&self) -> Features {
        match self {
            Self::Pair(_) => Features::NONE,
            Self::MultiCopy(_) => Features::MULTI_COPY
                .with(Features::LOG_EXTENTS)
                .with(Features::COPY_RECOVERY)
                .with(Features::END_SESSION),
        }
    }

    /// True if the link to the peer has negotiated what these rules need.
    #[inline]
    pub(crate) fn are_supported_by(&self, peer: &Peer) -> bool {
        match self {
            Self::Pair(_) => true,
            Self::MultiCopy(_) => peer.has_multi_copy_link(),
        }
    }

    /// When the rules need their next timer event.
    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => copies.next_deadline(),
        }
    }

    /// Whether writes and flushes wait for the peer. `None` if its `protocol` option decides that.
    #[inline]
    pub(crate) fn awaits(&self, peer: PeerIndex) -> Option<bool> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => Some(copies.is_awaited(peer)),
        }
    }

    /// Whether this node has accepted a Primary, or is being promoted. `None` if the states of the peers show that.
    #[inline]
    pub(crate) fn expects_writes(&self, volume: VolumeIndex) -> Option<bool> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => Some(copies.expects_writes(volume)),
        }
    }

    /// The number of copies that writes on this node need.
    #[inline]
    pub(crate) fn minimum_copies(&self) -> usize {
        match self {
            Self::Pair(_) => 1,
            Self::MultiCopy(copies) => copies.minimum_copies(),
        }
    }

    /// True if this node is Primary, and holds its replies until more copies are reachable.
    #[inline]
    pub(crate) fn is_below_minimum(&self, lease: &LeaseState) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.is_below_minimum(lease),
        }
    }

    /// True if a failed request can succeed on the next Primary, so that it gets no I/O error.
    #[inline]
    pub(crate) fn awaits_end_of_tenure(&self, lease: &LeaseState) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.awaits_end_of_tenure(lease),
        }
    }

    /// True if the cluster manager wants this node to probe the other copies.
    #[inline]
    pub(crate) fn is_asked_for_reach(&self, role: Role) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.is_asked_for_reach(role),
        }
    }

    /// True while a promotion runs that `Commands` does not hold.
    #[inline]
    pub(crate) fn is_promoting(&self) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.is_promoting(),
        }
    }

    /// True if writes from the Primary pin their extents although the disk may have completed them.
    #[inline]
    pub(crate) fn has_received_writes(&self, volume: VolumeIndex) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.has_received_writes(volume),
        }
    }

    /// The peer from which this diskless Primary reads the data for other copies.
    #[inline]
    pub(crate) fn source_peer(&self) -> Option<PeerIndex> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => copies.source_peer(),
        }
    }

    /// True while requests wait for the source of this diskless Primary to reconnect.
    #[inline]
    pub(crate) fn awaits_source(&self) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.awaits_source(),
        }
    }

    /// True if replies wait for the resync with the peer.
    #[inline]
    pub(crate) fn is_catch_up(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        match self {
            Self::Pair(_) => false,
            Self::MultiCopy(copies) => copies.is_catch_up(volume, peer),
        }
    }

    /// The node whose bitmap slot counts towards the peer. For a copy, that is its Primary's source.
    #[inline]
    pub(crate) fn slot_node(&self, volume: VolumeIndex, peer: PeerIndex, remote: &Peer) -> NodeId {
        match self {
            Self::Pair(_) => remote.settings.node_id,
            Self::MultiCopy(copies) => copies.slot_node(volume, peer),
        }
    }

    /// Whether a verify or repair runs that the connection states do not show, and whether it has findings.
    #[inline]
    pub(crate) fn verify_condition(&self, volume: VolumeIndex) -> Option<(bool, bool)> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => Some(copies.verify_condition(volume)),
        }
    }

    /// The findings of such a verify.
    pub(crate) fn findings(&self, local: &Volume, volume: VolumeIndex, ranges_max: usize) -> Option<Differences> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => copies.differences(local, volume, ranges_max),
        }
    }

    /// When such a verify of every block last ended.
    #[inline]
    pub(crate) fn verified_at(&self, volume: VolumeIndex) -> Option<Instant> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => copies.verified_at(volume),
        }
    }

    /// The numbers of verify requests and replies that are open with the peer.
    #[inline]
    pub(crate) fn open_comparisons(&self, volume: VolumeIndex, peer: PeerIndex) -> (u64, u64) {
        match self {
            Self::Pair(pair) => pair.verify.open_comparisons(volume, peer),
            Self::MultiCopy(_) => (0, 0),
        }
    }

    /// Keeps later views from starting connections.
    #[inline]
    pub(crate) fn stop_connecting(&mut self) {
        match self {
            Self::Pair(_) => {}
            Self::MultiCopy(copies) => copies.stop_connecting(),
        }
    }

    /// Has the rules look for new work before the event ends.
    #[inline]
    pub(crate) fn note_change(&mut self, out: &mut Output) {
        match self {
            Self::Pair(_) => out.needs_another_pass = true,
            Self::MultiCopy(copies) => copies.note_change(out),
        }
    }

    /// Takes over the pin of a peer's write that has ended, or returns it.
    #[inline]
    pub(crate) fn on_received_write_done(&mut self, volume: VolumeIndex, number: u64, pin: Option<u64>) -> Option<u64> {
        match self {
            Self::Pair(_) => pin,
            Self::MultiCopy(copies) => copies.on_received_write_done(volume, number, pin),
        }
    }

    /// Handles the end of a metadata commit that the rules have started.
    pub(crate) fn on_commit_durable(&mut self, volume: VolumeIndex, number: u64) {
        self.copies_mut().on_commit_durable(volume, number);
    }

    /// Handles the end of a repair write that the rules have started.
    pub(crate) fn on_repair_written(&mut self, out: &mut Output, id: u64, is_ok: bool) {
        self.copies_mut().on_repair_written(out, id, is_ok);
    }

    /// The local rate settings for a resync with the peer.
    pub(crate) fn resync_rate(&self, volume: VolumeIndex, peer: PeerIndex, local: &Volume) -> ResyncSettings {
        if self.is_catch_up(volume, peer) { CATCH_UP_RATE } else { local.settings.resync }
    }
}

/// Continuing a promotion in the next daemon.
impl Rules {
    /// The epoch of the grant that this process holds, if any, and the epoch of the latest grant in the log.
    #[inline]
    pub(crate) fn grant_epochs(&self, lease: &LeaseState) -> Option<(Option<u64>, u64)> {
        match self {
            Self::Pair(_) => lease.grant_epochs(),
            Self::MultiCopy(copies) => copies.grant_epochs(),
        }
    }

    /// Whether the next daemon would find every acknowledged write. `None` if the state of the local disks decides that.
    #[inline]
    pub(crate) fn has_resumable_source(&self, peers: &Peers) -> Option<bool> {
        match self {
            Self::Pair(_) => None,
            Self::MultiCopy(copies) => Some(copies.has_resumable_source(peers)),
        }
    }

    /// The new value for [`ResumeRecord::sources`], if it differs from `known`.
    #[inline]
    pub(crate) fn changed_sources(&self, peers: &Peers, known: &[Incarnation]) -> Option<Vec<Incarnation>> {
        let Self::MultiCopy(copies) = self else { return None };
        copies.resume_sources(peers).ne(known.iter().copied()).then(|| copies.resume_sources(peers).collect())
    }

    /// Limits the first source of a diskless Primary to those of the previous daemon.
    pub(crate) fn inherit_sources(&mut self, record: &ResumeRecord) {
        match self {
            Self::Pair(_) => {}
            Self::MultiCopy(copies) => copies.inherit_sources(record),
        }
    }
}
