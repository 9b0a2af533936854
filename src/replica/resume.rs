//! The rules by which a restarted daemon continues as the same Primary, so that a local block device may reissue its requests.
//!
//! A device belongs to one *promotion*: an unbroken period in which this node is Primary. The device's page cache and its
//! unanswered requests are valid only while no other node has written. So a promotion outlives its daemon only if the next daemon
//! can prove that. `docs/dev/resume.md` lists the six conditions.
//!
//! `state::resume` applies these rules to a resource, and the engine stores the record.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_model::member::Incarnation;
use shimai_model::mutants::Mutant;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::state::View;

/// What the next daemon needs to know about a promotion. It is valid until the machine reboots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeRecord {
    /// The random id of the promotion.
    pub promotion: u64,
    /// Under the cluster manager, the epoch of the latest grant and its tenure.
    pub grant: Option<(u64, u64)>,
    /// Whether the local disks, or the `sources`, have every acknowledged write, and the peer is not Primary too.
    pub is_complete: bool,
    /// By volume number, the current generation. It follows its predecessors while they may still be on the disk.
    pub generations: BTreeMap<u16, Vec<u64>>,
    /// On a Primary without a copy in the in-sync set, the daemons whose copies have every acknowledged write.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<Incarnation>,
    /// Whether the local disks have every acknowledged write as the `sources` do, and are about to join the in-sync set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_caught_up: bool,
}

/// Why a promotion does not continue in a restarted daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResumeRefusal {
    /// Acknowledged writes were only on the peer or in the daemon's memory, or the peer wrote too.
    #[error("the local disk is not UpToDate with every acknowledged write, or the peer is Primary too")]
    Incomplete,
    /// The disk has changed since the record was stored.
    #[error("the local disk has another data generation than before")]
    OtherGeneration,
    /// The disk's cache may have held acknowledged writes.
    #[error("the local disk has failed or was detached")]
    DiskLost,
    /// The peer may have written.
    #[error("the peer has become Primary")]
    PeerIsPrimary,
    /// The handshake, a fence handler or the cluster has found the local data outdated.
    #[error("the peer has newer data")]
    PeerIsNewer,
    /// The tenure has ended.
    #[error("the cluster has granted the volume to another node, or in a new tenure")]
    TenureEnded,
    /// An operator or a cluster manager wants this node to be Secondary.
    #[error("the resource was demoted or brought down")]
    Demoted,
    /// Nothing shows whether the peer has written.
    #[error("the peer is neither connected with a disk nor fenced, so it may have newer data")]
    PeerUnknown,
    /// The time limit has passed for another reason.
    #[error("this node did not become Primary within the time limit")]
    TimedOut,
}

/// Checks the state of one volume for signs that another node has written (conditions 1 and 5).
pub(super) fn check_view(view: View) -> Result<(), ResumeRefusal> {
    use ConnectionState as C;
    if view.peer == Role::Primary && !Mutant::ResumeAfterPeerWasPrimary.active() {
        return Err(ResumeRefusal::PeerIsPrimary);
    }
    let is_target = matches!(
        view.conn,
        C::StartingSyncT | C::WfBitMapT | C::WfSyncUuid | C::SyncTarget | C::PausedSyncT | C::Behind
    );
    let is_outdated = matches!(view.disk, DiskState::Inconsistent | DiskState::Outdated);
    if (is_target || is_outdated) && !Mutant::ResumeAsResyncTarget.active() {
        return Err(ResumeRefusal::PeerIsNewer);
    }
    Ok(())
}

/// Whether the peer's disk is known to have no newer data, given that `check_view` has never failed (conditions 1 and 4). A
/// connected peer has ended its previous connection and compared its generations. A disk that is not attached was not compared.
pub(super) fn is_peer_accounted_for(view: View, has_fencing: bool) -> bool {
    // A connection that is StandAlone may have been refused because of a split brain.
    let is_fenced = has_fencing
        && view.conn == ConnectionState::WfConnection
        && matches!(view.pdsk, DiskState::Inconsistent | DiskState::Outdated);
    let is_compared = view.pdsk >= DiskState::Inconsistent && view.pdsk != DiskState::Unknown;
    if view.conn.is_connected() { is_compared } else { is_fenced || Mutant::ResumeWithoutPeer.active() }
}

#[cfg(test)]
mod tests {
    use ConnectionState as C;
    use DiskState as D;

    use super::*;

    fn view(peer: Role, conn: ConnectionState, disk: DiskState, pdsk: DiskState) -> View {
        let (user_isp, peer_isp, aftr_isp, susp, susp_nod, susp_fen) = Default::default();
        View { role: Role::Secondary, peer, conn, disk, pdsk, user_isp, peer_isp, aftr_isp, susp, susp_nod, susp_fen }
    }

    #[test]
    fn primary_peer_resync_target_and_outdated_disk_are_refused() {
        let check = |peer, conn, disk| check_view(view(peer, conn, disk, D::UpToDate));
        assert_eq!(check(Role::Secondary, C::WfBitMapS, D::UpToDate), Ok(()));
        assert_eq!(check(Role::Secondary, C::WfConnection, D::Consistent), Ok(()));
        assert_eq!(check(Role::Primary, C::Connected, D::UpToDate), Err(ResumeRefusal::PeerIsPrimary));
        assert_eq!(check(Role::Secondary, C::WfBitMapT, D::UpToDate), Err(ResumeRefusal::PeerIsNewer));
        assert_eq!(check(Role::Secondary, C::StandAlone, D::Outdated), Err(ResumeRefusal::PeerIsNewer));
    }

    #[test]
    fn only_a_compared_or_fenced_peer_is_accounted_for() {
        let check =
            |conn, pdsk, fencing| is_peer_accounted_for(view(Role::Secondary, conn, D::UpToDate, pdsk), fencing);
        assert!(check(C::Connected, D::UpToDate, false) && check(C::SyncSource, D::Inconsistent, false));
        assert!(check(C::WfConnection, D::Outdated, true));
        assert!(!check(C::WfConnection, D::Outdated, false) && !check(C::WfConnection, D::Unknown, true));
        assert!(!check(C::Connected, D::Diskless, true));
        assert!(!check(C::StandAlone, D::Outdated, true) && !check(C::WfReportParams, D::Outdated, true));
    }
}
