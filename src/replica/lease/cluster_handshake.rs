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
use std::time::Duration;

use crate::generation::Tuple;
use crate::model::member::{Charter, Incarnation, Introduction};
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, Role};
use crate::replica::Resource;
use crate::replica::action::Action;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::Packet;

/// The delay before reconnecting to a refused peer, whose manager may start or catch up with the log meanwhile.
const AGAIN: Duration = Duration::from_secs(1);

/// The reason for refusing a resync when the generations favor the peer but the cluster log favors this node.
const AGAINST_RECORD: &str = "the generations show newer data on the peer, but the cluster records that only this node has all acknowledged \
     writes; run `shimai primary --force` on the peer to keep its data, or `shimai invalidate` on the peer to keep \
     this node's";

/// The reason for refusing a resync when the generations favor this node but the cluster log favors the peer.
const AGAINST_OUR_RECORD: &str = "the generations show newer data on this node, but the cluster records that only the peer has all acknowledged \
     writes; run `shimai primary --force` here to keep this node's data, or `shimai invalidate` here to keep the \
     peer's";

/// The reason for postponing a resync until one node has a grant.
const BEFORE_GRANT: &str =
    "both copies are in the in-sync set, and will be resynced after the cluster has promoted one of them";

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
    Refuse(Objection),
    /// The peer knows of a later grant, with this epoch, than the locally applied log.
    WaitForLog(u64),
}

/// Why a peer's cluster handshake is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Objection {
    /// The peer sent no cluster handshake, or it was removed in transit.
    Silent,
    /// The peer names another resource, or is another node.
    Stranger {
        /// The expected name.
        expected: String,
        /// The name that the peer sent.
        found: String,
    },
    /// The peer belongs to another cluster, or one of the two nodes missed a rewrite of the voter set.
    Charter {
        /// This node's voter-set epoch.
        own: Charter,
        /// The peer's voter-set epoch.
        found: Charter,
    },
    /// A later incarnation of the peer's daemon is known, so this is a clone or a stale process.
    OldStart {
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

impl fmt::Display for Objection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str(
                "the peer did not send its grant: its manager is off, or the offer was removed in transit; declare \
                 a kernel DRBD peer with `shimai resource update VOLUME peer-kind=kernel`",
            ),
            Self::Stranger { expected, found } => write!(f, "this is {found:?}, not {expected:?}"),
            Self::Charter { own, found } => {
                write!(
                    f,
                    "the peer belongs to another cluster or an outdated membership: its membership epoch is \
                     {found}, and this node's is {own}"
                )
            }
            Self::OldStart { latest, found } => {
                write!(f, "the peer's daemon has restarted: its known incarnation is {latest}, not {found}")
            }
            Self::Epoch { epoch, floor } => {
                write!(f, "grant {epoch} has expired: grants before {floor} are not accepted")
            }
        }
    }
}

/// Checks a peer's cluster handshake. `found` is `None` if it sent none.
fn judge(expected: &Expectation, found: Option<&Introduction>) -> Verdict {
    let Some(found) = found else {
        return Verdict::Refuse(Objection::Silent);
    };
    let own = &expected.own;
    for (expected, found) in [(&own.resource, &found.resource), (&expected.peer, &found.node)] {
        if !is_name(found, expected) {
            return Verdict::Refuse(Objection::Stranger { expected: expected.clone(), found: found.clone() });
        }
    }
    if own.charter != found.charter && !Mutant::IgnoreMembershipEpoch.active() {
        return Verdict::Refuse(Objection::Charter { own: own.charter, found: found.charter });
    }
    if let Some(latest) = expected.latest.filter(|latest| latest.counter > found.incarnation.counter) {
        return Verdict::Refuse(Objection::OldStart { latest, found: found.incarnation });
    }
    // Either side may have raised its lowest accepted epoch above the other's grant.
    for (epoch, floor) in [(found.epoch, own.floor), (own.epoch, found.floor)] {
        if let Some(epoch) = epoch.filter(|epoch| *epoch < floor) {
            if Mutant::AcceptOldHolderData.active() {
                return Verdict::Accept;
            }
            return Verdict::Refuse(Objection::Epoch { epoch, floor });
        }
    }
    match found.epoch.unwrap_or_default().max(found.floor) {
        epoch if epoch > expected.epoch => Verdict::WaitForLog(epoch),
        _ => Verdict::Accept,
    }
}

/// True if a received name matches the expected one. The wire truncates names and replaces invalid characters with `?`.
fn is_name(found: &str, expected: &str) -> bool {
    let is_cut = found.len() == 63 && expected.len() > 63;
    let is_it = |(found, expected): (u8, u8)| found == expected || found == b'?';
    (found.len() == expected.len() || is_cut) && found.bytes().zip(expected.bytes()).all(is_it)
}

impl Resource {
    /// Stores the manager's new data for the cluster handshake, and resends this node's part if it changed.
    pub(in crate::replica) fn on_acquainted(&mut self, expected: Vec<Expectation>) {
        let former = std::mem::replace(&mut self.lease.expected, expected);
        for peer in self.peers.indices() {
            let own = |all: &[Expectation]| all.get(peer.0).map(|expected| expected.own.clone());
            let has_spoken = self.peers[peer].link().is_some_and(|link| link.phase.is_authenticated());
            if has_spoken && own(&former) != own(&self.lease.expected) {
                self.introduce(peer);
            }
        }
        self.out.needs_another_pass = true;
    }

    /// True if a connection to the peer may start. Under a cluster manager, that needs the peer's `Expectation`.
    pub(in crate::replica) fn can_judge(&self, peer: PeerIndex) -> bool {
        !self.lease.gate.is_managed() || self.lease.expected.get(peer.0).is_some()
    }

    /// Sends this node's cluster handshake, if the peer supports grants.
    pub(in crate::replica) fn introduce(&mut self, peer: PeerIndex) {
        let own = self.lease.expected.get(peer.0).map(|expected| expected.own.clone());
        if let Some(own) = own.filter(|_| self.has_feature(peer, Features::GRANTS)) {
            self.send_connection(peer, Stream::Data, &Packet::Introduction(own));
        }
    }

    /// Checks the peer's cluster handshake (`None` if it sends none), and disconnects if it is refused. Returns true if
    /// the connection continues.
    pub(in crate::replica) fn on_introduction(&mut self, peer: PeerIndex, found: Option<&Introduction>) -> bool {
        let Some(expected) = self.lease.expected.get(peer.0).filter(|_| self.lease.gate.is_managed()) else {
            return true;
        };
        let objection = match judge(expected, found) {
            // A grant that the local log lacks came from the peer's log, so it is valid. This node ends every
            // connection before it serves.
            Verdict::Accept | Verdict::WaitForLog(_) => return true,
            Verdict::Refuse(objection) => objection,
        };
        if let Objection::Epoch { epoch, floor } = objection
            && expected.own.epoch == Some(epoch)
        {
            self.out.actions.push(Action::TellOvertaken { floor });
        }
        self.turn_away(peer, &objection.to_string());
        false
    }

    /// Why the in-sync set forbids making this volume the resync target, regardless of the generations.
    pub(in crate::replica) fn objection_to_resync(
        &self,
        volume: VolumeIndex,
        peer: PeerIndex,
        peer_role: Role,
    ) -> Option<&'static str> {
        // A Primary connects only after the lost replica has left the in-sync set, although the local log may not show
        // that yet.
        let nobody_serves = self.role != Role::Primary && peer_role != Role::Primary;
        let is_candidate = nobody_serves && self.own_tuple(volume, peer).is_some_and(|own| !own.inconsistent);
        match self.lease.expected.get(peer.0)?.precedence {
            Precedence::Own => Some(AGAINST_RECORD),
            Precedence::NextHolder if is_candidate => Some(BEFORE_GRANT),
            Precedence::NextHolder | Precedence::Theirs | Precedence::Generations => None,
        }
    }

    /// Why the in-sync set forbids making the peer the resync target. The peer would object itself, but its log may
    /// lag.
    pub(in crate::replica) fn objection_to_source(
        &self,
        peer: PeerIndex,
        peer_role: Role,
        theirs: &Tuple,
    ) -> Option<&'static str> {
        if self.role == Role::Primary && self.is_secondary_counted_alone(peer) && !theirs.inconsistent {
            return Some(AGAINST_OUR_RECORD);
        }
        let is_candidate = self.role != Role::Primary && peer_role != Role::Primary && !theirs.inconsistent;
        match self.lease.expected.get(peer.0).filter(|_| is_candidate)?.precedence {
            Precedence::Theirs => Some(AGAINST_OUR_RECORD),
            Precedence::NextHolder => Some(BEFORE_GRANT),
            Precedence::Own | Precedence::Generations => None,
        }
    }

    /// Disconnects because the two nodes' states are incompatible. Retries under a cluster manager; otherwise goes
    /// StandAlone until an operator intervenes.
    pub(in crate::replica) fn refuse_as_we_are(&mut self, peer: PeerIndex, reason: &str) {
        if self.lease.gate.is_managed() { self.turn_away(peer, reason) } else { self.stand_alone(peer, reason) }
    }

    /// Ends a connection that the cluster log currently forbids, and retries after `AGAIN` because the log may change.
    pub(in crate::replica) fn turn_away(&mut self, peer: PeerIndex, reason: &str) {
        self.lose_connection(peer, ConnectionState::NetworkFailure, reason);
        if !self.going_down {
            self.start_connecting(peer, AGAIN);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATEST: Incarnation = Incarnation { counter: 4, random: 9 };

    fn introduction(node: &str, epoch: Option<u64>, floor: u64) -> Introduction {
        Introduction {
            charter: Charter { number: 1, random: 5 },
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
        assert_eq!(judge(&expectation(), Some(found)), expected, "{found:?}");
    }

    #[test]
    fn grant_holder_is_accepted_or_refused_by_its_epoch() {
        check(&introduction("a", Some(7), 7), Verdict::Accept);
        check(&introduction("a", None, 3), Verdict::Accept);
        check(&introduction("a", Some(6), 6), Verdict::Refuse(Objection::Epoch { epoch: 6, floor: 7 }));
        check(&introduction("a", Some(8), 8), Verdict::WaitForLog(8));
        check(&introduction("a", None, 9), Verdict::WaitForLog(9));
        let mut old_holder = expectation();
        old_holder.own.epoch = Some(7);
        let objection = Objection::Epoch { epoch: 7, floor: 8 };
        assert_eq!(
            judge(&old_holder, Some(&introduction("a", None, 8))),
            Verdict::Refuse(objection),
            "it learns it here"
        );
    }

    #[test]
    fn wrong_name_old_incarnation_or_other_voter_set_is_refused() {
        let stranger = |expected: &str, found: &str| {
            Verdict::Refuse(Objection::Stranger { expected: expected.into(), found: found.into() })
        };
        check(&introduction("c", None, 7), stranger("a", "c"));
        check(&Introduction { resource: "logs".into(), ..introduction("a", None, 7) }, stranger("data", "logs"));
        let (own, found) = (Charter { number: 1, random: 5 }, Charter { number: 1, random: 6 });
        check(
            &Introduction { charter: found, ..introduction("a", None, 7) },
            Verdict::Refuse(Objection::Charter { own, found }),
        );
        let found = Incarnation { counter: 3, random: 9 };
        let objection = Objection::OldStart { latest: LATEST, found };
        check(&Introduction { incarnation: found, ..introduction("a", None, 7) }, Verdict::Refuse(objection));
        let restarted = Incarnation { counter: 5, random: 1 };
        check(&Introduction { incarnation: restarted, ..introduction("a", None, 7) }, Verdict::Accept);
    }

    #[test]
    fn names_match_after_wire_truncation_and_replacement() {
        let long = "x".repeat(70);
        assert!(is_name(&long[..63], &long) && is_name("d?ta", "däta".replace('ä', "~").as_str()));
        assert!(!is_name("dat", "data") && !is_name("data", "dat") && !is_name("dato", "data"));
    }

    #[test]
    fn peer_without_a_cluster_handshake_is_refused() {
        assert_eq!(judge(&expectation(), None), Verdict::Refuse(Objection::Silent));
    }
}
