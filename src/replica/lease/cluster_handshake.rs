//! The cluster handshake: two cluster members exchange identities and grant epochs on a connection before any data.
//!
//! A connection carries the data of one grant. A replica that knows of a later grant accepts nothing from an earlier
//! holder, so delayed packets cannot overwrite the successor's data. The old holder also learns here that it was
//! replaced, even if it gets no other notice.
//!
//! Without a cluster manager this handshake is neither sent nor expected. Kernel DRBD never sends it, so a resource
//! with a kernel peer has no grants.
//!
//! `wire` encodes the packet, and `cluster::grants` issues the grants.

use std::fmt;

use shimai_model::member::{Incarnation, Introduction, MembershipEpoch};
use shimai_model::mutants::Mutant;

use super::state::LeaseState;
use crate::action::Action;
use crate::connection::reason::DisconnectReason;
use crate::index::PeerIndex;
use crate::output::Output;

/// What the local cluster manager knows about one peer, against which that peer's cluster handshake is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// The identity and grant that this node sends.
    pub own: Introduction,
    /// The expected node name of the peer.
    pub peer: String,
    /// The latest incarnation of the peer's daemon in the locally applied log.
    pub latest: Option<Incarnation>,
    /// The epoch of the latest grant in the locally applied log.
    pub epoch: u64,
    /// Whether the peer's replica may overwrite the local one.
    pub precedence: Precedence,
}

/// Which replica may overwrite the other, according to the in-sync set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// Neither replica is in the in-sync set, so their generations decide.
    Generations,
    /// Only the peer's replica is in the in-sync set.
    Theirs,
    /// Only the local replica is in the in-sync set.
    Own,
    /// Both replicas are in the in-sync set. The next grant may make either the only member at any moment, so it must
    /// stay consistent. Also, a crashed Primary, which DRBD makes the source, may have lost unflushed writes.
    NextHolder,
}

/// The result of checking a peer's cluster handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    /// Continue with the connection.
    Accept,
    /// Close the connection and say why.
    Refuse(Rejection),
    /// The peer knows of a later grant, with this epoch, than the locally applied log.
    WaitForLog(u64),
}

/// Why a peer's cluster handshake is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Rejection {
    /// The peer sent no cluster handshake, or it was removed in transit.
    Missing,
    /// The peer names another resource, or is another node.
    WrongName {
        /// The expected name.
        expected: String,
        /// The name that the peer sent.
        found: String,
    },
    /// The peer belongs to another cluster, or one of the two nodes missed a rewrite of the voter set.
    MembershipEpoch {
        /// This node's voter-set epoch.
        own: MembershipEpoch,
        /// The peer's voter-set epoch.
        found: MembershipEpoch,
    },
    /// A later incarnation of the peer's daemon is known, so this is a clone or a stale process.
    OldIncarnation {
        /// The latest known incarnation.
        latest: Incarnation,
        /// The incarnation that the peer sent.
        found: Incarnation,
    },
    /// One side's grant has been superseded.
    Epoch {
        /// The epoch of the grant under which data would be sent.
        epoch: u64,
        /// The lowest epoch that the other side accepts.
        floor: u64,
    },
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str(
                "the peer did not send its grant: its manager is off, or the offer was removed in transit; declare \
                 a kernel DRBD peer with `shimai resource update VOLUME peer-kind=kernel`",
            ),
            Self::WrongName { expected, found } => write!(f, "this is {found:?}, not {expected:?}"),
            Self::MembershipEpoch { own, found } => {
                write!(
                    f,
                    "the peer belongs to another cluster or an outdated membership: its membership epoch is \
                     {found}, and this node's is {own}"
                )
            }
            Self::OldIncarnation { latest, found } => {
                write!(f, "the peer's daemon has restarted: its known incarnation is {latest}, not {found}")
            }
            Self::Epoch { epoch, floor } => {
                write!(f, "grant {epoch} has expired: grants before {floor} are not accepted")
            }
        }
    }
}

/// Checks a peer's cluster handshake. `found` is `None` if it sent none.
fn check_peer(expected: &Expectation, found: Option<&Introduction>) -> Verdict {
    let Some(found) = found else {
        return Verdict::Refuse(Rejection::Missing);
    };
    let own = &expected.own;
    for (expected, found) in [(&own.resource, &found.resource), (&expected.peer, &found.node)] {
        if !name_matches(found, expected) {
            return Verdict::Refuse(Rejection::WrongName { expected: expected.clone(), found: found.clone() });
        }
    }
    if own.membership_epoch != found.membership_epoch && !Mutant::IgnoreMembershipEpoch.active() {
        return Verdict::Refuse(Rejection::MembershipEpoch {
            own: own.membership_epoch,
            found: found.membership_epoch,
        });
    }
    if let Some(latest) = expected.latest.filter(|latest| latest.counter > found.incarnation.counter) {
        return Verdict::Refuse(Rejection::OldIncarnation { latest, found: found.incarnation });
    }
    // Either side may have raised its lowest accepted epoch above the other's grant.
    for (epoch, floor) in [(found.epoch, own.floor), (own.epoch, found.floor)] {
        if let Some(epoch) = epoch.filter(|epoch| *epoch < floor) {
            if Mutant::AcceptOldHolderData.active() || Mutant::AcceptOldSession.active() {
                return Verdict::Accept;
            }
            return Verdict::Refuse(Rejection::Epoch { epoch, floor });
        }
    }
    match found.epoch.unwrap_or_default().max(found.floor) {
        epoch if epoch > expected.epoch => Verdict::WaitForLog(epoch),
        _ => Verdict::Accept,
    }
}

/// True if a received name matches the expected one. The wire truncates names and replaces invalid characters with `?`.
fn name_matches(found: &str, expected: &str) -> bool {
    let is_truncated = found.len() == 63 && expected.len() > 63;
    let byte_matches = |(found, expected): (u8, u8)| found == expected || found == b'?';
    (found.len() == expected.len() || is_truncated) && found.bytes().zip(expected.bytes()).all(byte_matches)
}

impl LeaseState {
    /// Stores the manager's new data for the cluster handshake. Returns the peers for which this node's part changed.
    pub(crate) fn replace_expectations(&mut self, expected: Vec<Expectation>) -> Vec<PeerIndex> {
        let former = std::mem::replace(&mut self.expected, expected);
        let has_changed = |peer: &PeerIndex| former.get(peer.0).map(|former| &former.own) != self.own_handshake(*peer);
        self.peer_loss_reported.indices().filter(has_changed).collect()
    }

    /// The identity and grant that this node sends to the peer, once the manager has supplied them.
    pub(crate) fn own_handshake(&self, peer: PeerIndex) -> Option<&Introduction> {
        self.expected.get(peer.0).map(|expected| &expected.own)
    }

    /// The epoch of the grant that this process holds, if any, and the epoch of the latest grant in the log.
    pub(crate) fn grant_epochs(&self) -> Option<(Option<u64>, u64)> {
        self.expected.first().map(|expected| (expected.own.epoch, expected.epoch))
    }

    /// True if a connection to the peer may start: the tenure is not ending, and under a cluster manager the peer's
    /// `Expectation` is known.
    pub(crate) fn allows_connection(&self, peer: PeerIndex) -> bool {
        !self.gate.is_over() && (!self.gate.is_managed() || self.expected.get(peer.0).is_some())
    }

    /// Checks the peer's cluster handshake (`None` if it sends none), and returns the reason if it is refused. Notifies
    /// the manager if the peer knows that this node's grant has been superseded.
    pub(crate) fn check_handshake(
        &self,
        out: &mut Output,
        peer: PeerIndex,
        found: Option<&Introduction>,
    ) -> Result<(), DisconnectReason> {
        let Some(expected) = self.expected.get(peer.0).filter(|_| self.gate.is_managed()) else { return Ok(()) };
        let rejection = match check_peer(expected, found) {
            // A grant that the local log lacks came from the peer's log, so it is valid. This node ends every
            // connection before it serves.
            Verdict::Accept | Verdict::WaitForLog(_) => return Ok(()),
            Verdict::Refuse(rejection) => rejection,
        };
        if let Rejection::Epoch { epoch, floor } = rejection
            && expected.own.epoch == Some(epoch)
        {
            out.actions.push(Action::TellOvertaken { floor });
        }
        Err(rejection.to_string().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATEST: Incarnation = Incarnation { counter: 4, random: 9 };

    fn introduction(node: &str, epoch: Option<u64>, floor: u64) -> Introduction {
        Introduction {
            membership_epoch: MembershipEpoch { number: 1, random: 5 },
            resource: "data".into(),
            node: node.into(),
            incarnation: LATEST,
            epoch,
            floor,
        }
    }

    /// This node is `b`. It knows of grant 7 and accepts no earlier one.
    fn expectation() -> Expectation {
        let own = introduction("b", None, 7);
        Expectation { own, peer: "a".into(), latest: Some(LATEST), epoch: 7, precedence: Precedence::Generations }
    }

    fn check(found: &Introduction, expected: Verdict) {
        assert_eq!(check_peer(&expectation(), Some(found)), expected, "{found:?}");
    }

    #[test]
    fn grant_holder_is_accepted_or_refused_by_its_epoch() {
        check(&introduction("a", Some(7), 7), Verdict::Accept);
        check(&introduction("a", None, 3), Verdict::Accept);
        check(&introduction("a", Some(6), 6), Verdict::Refuse(Rejection::Epoch { epoch: 6, floor: 7 }));
        check(&introduction("a", Some(8), 8), Verdict::WaitForLog(8));
        check(&introduction("a", None, 9), Verdict::WaitForLog(9));
        let mut old_holder = expectation();
        old_holder.own.epoch = Some(7);
        let rejection = Rejection::Epoch { epoch: 7, floor: 8 };
        assert_eq!(
            check_peer(&old_holder, Some(&introduction("a", None, 8))),
            Verdict::Refuse(rejection),
            "the old holder learns that it was replaced"
        );
    }

    #[test]
    fn wrong_name_old_incarnation_or_other_voter_set_is_refused() {
        let wrong_name = |expected: &str, found: &str| {
            Verdict::Refuse(Rejection::WrongName { expected: expected.into(), found: found.into() })
        };
        check(&introduction("c", None, 7), wrong_name("a", "c"));
        check(&Introduction { resource: "logs".into(), ..introduction("a", None, 7) }, wrong_name("data", "logs"));
        let own = MembershipEpoch { number: 1, random: 5 };
        let found = MembershipEpoch { number: 1, random: 6 };
        check(
            &Introduction { membership_epoch: found, ..introduction("a", None, 7) },
            Verdict::Refuse(Rejection::MembershipEpoch { own, found }),
        );
        let found = Incarnation { counter: 3, random: 9 };
        let rejection = Rejection::OldIncarnation { latest: LATEST, found };
        check(&Introduction { incarnation: found, ..introduction("a", None, 7) }, Verdict::Refuse(rejection));
        let restarted = Incarnation { counter: 5, random: 1 };
        check(&Introduction { incarnation: restarted, ..introduction("a", None, 7) }, Verdict::Accept);
    }

    #[test]
    fn names_match_after_wire_truncation_and_replacement() {
        let long = "x".repeat(70);
        assert!(name_matches(&long[..63], &long) && name_matches("d?ta", "däta".replace('ä', "~").as_str()));
        assert!(!name_matches("dat", "data") && !name_matches("data", "dat") && !name_matches("dato", "data"));
    }

    #[test]
    fn peer_without_a_cluster_handshake_is_refused() {
        assert_eq!(check_peer(&expectation(), None), Verdict::Refuse(Rejection::Missing));
    }
}
