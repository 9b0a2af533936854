//! Where the acknowledged writes of a promotion are, so that the next daemon can continue it.
//!
//! That is a failover to the same node, and the catch-up makes the other copies equal to its source. So the source must still
//! have the writes that were not flushed. A local disk has, because the machine has not restarted. A diskless Primary records
//! the incarnations of its synchronized copies instead, and so does one whose copy is outside the in-sync set.
//!
//! Invariant: in a tenure that it has inherited, a diskless Primary begins only with one of those incarnations as its source.

use shimai_model::member::Incarnation;
use shimai_model::mutants::Mutant;

use super::context::Context;
use super::state::MultiCopyState;
use crate::index::PeerIndex;
use crate::peer::Peers;
use crate::resume::ResumeRecord;

/// What the previous daemon of a diskless Primary has recorded.
#[derive(Debug)]
pub(super) struct InheritedSources {
    epoch: u64,
    tenure: u64,
    incarnations: Vec<Incarnation>,
}

impl MultiCopyState {
    pub(crate) fn inherit_sources(&mut self, record: &ResumeRecord) {
        self.earlier.inherited = record.grant.map(|(epoch, tenure)| InheritedSources {
            epoch,
            tenure,
            incarnations: record.sources.clone(),
        });
    }

    /// True until it has a source, if this node is to continue a promotion whose own copy was behind. Only the first period of the
    /// grant that directly follows may do that.
    pub(super) fn resumes_without_own_copy(&self) -> bool {
        let (Some(inherited), Some(view)) = (&self.earlier.inherited, &self.view) else { return false };
        !inherited.incarnations.is_empty()
            && !self.members.counted.contains(self.node_id)
            && self.earlier.last_epoch.is_none()
            && view.epoch == inherited.epoch + u64::from(self.held_epoch().is_some())
    }

    /// False if the peer may lack writes that the previous daemon has acknowledged in this tenure.
    pub(super) fn has_inherited_writes(&self, cx: &Context<'_>, peer: PeerIndex) -> bool {
        let is_current = |it: &&InheritedSources| cx.lease.gate().tenure().is_none_or(|tenure| tenure == it.tenure);
        let Some(inherited) = self.earlier.inherited.as_ref().filter(is_current) else { return true };
        let incarnation = cx.peers[peer].link().and_then(|link| link.incarnation());
        incarnation.is_some_and(|it| inherited.incarnations.contains(&it)) || Mutant::ResumeFromRestartedCopy.active()
    }

    /// The incarnations of the copies that have every write which this Primary has acknowledged, unless its own is in the
    /// in-sync set.
    pub(crate) fn resume_sources(&self, peers: &Peers) -> impl Iterator<Item = Incarnation> {
        let needs_others = !self.members.counted.contains(self.node_id) && self.source_node().is_some();
        let count = if needs_others { self.peers.len() } else { 0 };
        let members = self.peers.indices().take(count).filter(move |peer| self.is_synchronized_member(*peer));
        members.filter_map(move |peer| peers[peer].link()?.incarnation())
    }

    /// True if the next daemon could get the grant, and would find a source with every acknowledged write.
    pub(crate) fn has_resumable_source(&self, peers: &Peers) -> bool {
        self.has_local_source() && self.members.counted.contains(self.node_id)
            || self.resume_sources(peers).next().is_some()
    }

    /// The epoch of the grant that this process holds, if any, and the epoch of the latest grant.
    pub(crate) fn grant_epochs(&self) -> Option<(Option<u64>, u64)> {
        self.view.as_ref().map(|view| (view.handshake.epoch, view.epoch))
    }
}
