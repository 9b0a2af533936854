//! What the engine needs from the replica to move a connection to another network path, under either set of rules.

use std::time::Duration;

use shimai_model::copies::CopyFault;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;

use super::Rules;
use crate::Resource;
use crate::index::PeerIndex;

/// For how long after its announcement the end of a link counts as a change of path.
const PATH_CHANGE_TIME: Duration = Duration::from_secs(1);

/// The state of a link, as far as the choice of its path depends on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFacts {
    /// True at the end that chooses the path: the Primary, and otherwise the node with the lower address.
    pub chooses_path: bool,
    /// True if a reconnect would fail no request and no command.
    pub may_reconnect: bool,
    /// True while the copy is left behind because the link carries no large packets.
    pub is_stalled: bool,
}

impl Resource {
    /// Announces that the link to a peer is about to end, and that the peer already answers on another path.
    pub fn expect_path_change(&mut self, now: Instant, peer: usize) {
        self.peers[PeerIndex(peer)].connection.changes_path_until = now + PATH_CHANGE_TIME;
    }

    /// True if the lost peer of a pair can still return without a resync.
    #[must_use]
    pub fn keeps_writes(&self) -> bool {
        self.peers.keeps_writes()
    }

    /// Describes the link to a peer.
    #[must_use]
    pub fn link_facts(&self, peer: usize) -> LinkFacts {
        use ConnectionState as C;
        let peer = PeerIndex(peer);
        let is_primary = self.role == Role::Primary;
        let views = || self.volumes.indices().map(|volume| self.view(volume, peer));
        let is_steady = views().all(|view| matches!(view.conn, C::Connected | C::SyncSource | C::SyncTarget))
            && self.commands.promotion.is_none()
            && self.commands.demotion.is_none();
        let keeps_serving = match &self.rules {
            Rules::Pair(_) => !is_primary || views().all(|view| view.disk == DiskState::UpToDate),
            Rules::MultiCopy(copies) => copies.may_reconnect(&self.lease, peer),
        };
        let state = &self.peers[peer];
        LinkFacts {
            chooses_path: is_primary || state.role != Role::Primary && state.settings.address_is_lower,
            may_reconnect: is_steady && keeps_serving,
            is_stalled: state.connection.probation.fault() == Some(CopyFault::LinkStalled),
        }
    }
}
