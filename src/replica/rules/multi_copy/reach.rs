//! Which copies count towards the minimum, and whether a Secondary would reach it in place of a Primary that is cut off.

use shimai_model::mutants::Mutant;
use shimai_model::state::Role;
use shimai_model::time::Instant;

use super::state::MultiCopyState;
use crate::connection::state::SharedConnectionState;
use crate::index::PeerIndex;
use crate::peer::Peers;

impl MultiCopyState {
    /// The number of copies that writes on this node need.
    pub(crate) fn minimum_copies(&self) -> usize {
        let set = self.view.as_ref().map(|view| &view.set);
        set.and_then(|set| Some(set.minimum(set.site_of(&self.node_name)?))).unwrap_or(1)
    }

    /// True if the peer has a copy for which writes on this node wait.
    pub(crate) fn is_awaited_copy(&self, peer: PeerIndex) -> bool {
        self.peers[peer].is_member && self.members.others.contains(self.node_of(peer)) && self.is_awaited(peer)
    }

    /// True if the peer's copy is in the in-sync set, or is joining it.
    pub(crate) fn is_required(&self, peer: PeerIndex) -> bool {
        self.peers[peer].is_member && self.members.required.contains(self.node_of(peer))
    }

    /// True if writes wait for the peer's copy, and it is in the in-sync set.
    pub(crate) fn is_counted_copy(&self, peer: PeerIndex) -> bool {
        self.is_awaited_copy(peer) && self.members.counted.contains(self.node_of(peer))
    }

    /// True if the peer's copy is in the in-sync set, and synchronized with this Primary.
    pub(crate) fn is_synchronized_member(&self, peer: PeerIndex) -> bool {
        self.members.counted.contains(self.node_of(peer)) && self.is_synchronized(peer)
    }

    /// True if this node must probe the other copies. An idle connection does not prove that it reaches them.
    pub(crate) fn is_asked_for_reach(&self, role: Role) -> bool {
        role == Role::Secondary && self.view.as_ref().is_some_and(|view| view.asks_for_reach)
    }

    /// True if this node is asked, and the minimum of copies in its site, with its own, have just completed a probe.
    pub(super) fn reaches_minimum(
        &self,
        now: Instant,
        role: Role,
        connection: &SharedConnectionState,
        peers: &Peers,
    ) -> bool {
        let members = self.members;
        let is_reached = |peer: &PeerIndex| {
            // A diskless host must not stay barred because its peers take no probes.
            let has_replied = peers[*peer].link().is_some_and(|link| {
                link.probes().result(now).is_some() || members.is_diskless && link.is_up() && !link.has_progress()
            });
            (members.local & members.others).contains(self.node_of(*peer))
                && (has_replied || Mutant::HandOverWithoutReach.active())
        };
        self.is_asked_for_reach(role)
            && (members.is_diskless || connection.progress.probes.result(now).is_some())
            && usize::from(!members.is_diskless) + self.peers.indices().filter(is_reached).count()
                >= self.minimum_copies()
    }
}
