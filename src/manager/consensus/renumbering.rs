//! The leader's check before a member gets a new number, by a rejoin or as a replaced machine.
//!
//! That entry makes the member's store obsolete at once, but its ballots stay in the voter set until a later change. The other
//! voters must be able to commit that change without it. A request can be older than the leader, so only the leader can check.

use std::collections::BTreeSet;

use super::{Inner, ProposeError, ballots};
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{Entry, Refusal};
use shimai_io::watched::Watched;

impl Inner {
    /// Like [`write`](Self::write), with the check. Earlier releases decode no new refusal, so [`Refusal::Staying`] means that
    /// the member is active, and [`Refusal::Last`] that the quorum needs its vote.
    pub(super) async fn write_checked(&self, entry: StoredEntry) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        let Entry::Admit { node, member } = entry.undecoded() else { return self.write(entry).await };
        if self.state.current().members.get(node).is_none_or(|known| known.number == member.number) {
            return self.write(entry).await;
        }
        let _turn = self.voter_changes.lock().await;
        let next = self.index.current().map_or(0, |applied| applied + 1);
        // An admission with an unknown outcome may yet make another store obsolete.
        let is_pending = self.log.any_since(next, |it| matches!(it.undecoded(), Entry::Admit { .. }));
        if is_pending || !self.channels.leadership.current().is_ours() {
            return Err(ProposeError::NotLeader);
        }
        match self.check_renumbering(node, &member.fingerprint) {
            Ok(()) => self.write(entry).await,
            Err(refusal) => Ok((0, Err(refusal))),
        }
    }

    fn check_renumbering(&self, node: &str, fingerprint: &str) -> Result<(), Refusal> {
        let state = self.state.current();
        let is_active = |name: &str| name == self.node || self.is_reachable(name);
        let known = state.members.get(node).ok_or_else(|| Refusal::Unknown(node.to_owned()))?;
        // A machine with a new certificate has a token for this name, and may displace the member.
        if known.fingerprint == fingerprint && is_active(node) {
            return Err(Refusal::Staying(node.to_owned()));
        }
        let others = state.members.iter().filter(|(name, _)| *name != node && is_active(name));
        let others: BTreeSet<u64> = others.map(|(_, member)| member.number).collect();
        let has_majority = |voters: &BTreeSet<u64>| {
            voters.iter().filter(|ballot| others.contains(&ballots::member(**ballot))).count() > voters.len() / 2
        };
        let keeps_quorum = self.membership().membership().get_joint_config().iter().all(has_majority);
        if keeps_quorum { Ok(()) } else { Err(Refusal::Last(node.to_owned())) }
    }

    /// Fails unless this member has quorum within the time of an election.
    pub(crate) async fn require_quorum(&self) -> Result<(), ProposeError> {
        let mut quorum = self.channels.has_quorum.subscribe();
        let has_quorum = async { quorum.wait_for(|has_quorum| *has_quorum).await.is_ok() };
        let has_quorum = tokio::time::timeout(2 * self.timing().silence, has_quorum).await;
        if has_quorum == Ok(true) { Ok(()) } else { Err(ProposeError::NoLeader) }
    }
}
