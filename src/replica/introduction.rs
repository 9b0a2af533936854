//! What two members of a cluster tell each other on a connection before any data, and what follows from it.
//!
//! A connection carries the data of one grant. A replica that knows of a later one takes nothing of an older holder, so an old holder
//! cannot write behind its successor's back, however late its packets arrive; and it hears here that it was followed, though it may
//! hear nothing else.
//!
//! Without a cluster manager nobody says or expects any of this. DRBD's kernel module never does, so a resource with such a peer has no
//! grants.
//!
//! Not here: the packet's bytes (`wire`), who is granted what (`cluster::grants`).

use std::fmt;
use std::time::Duration;

use super::Resource;
use super::action::Action;
use super::mutant;
use crate::generation::Tuple;
use crate::model::member::{Charter, Incarnation, Introduction};
use crate::model::state::{ConnectionState, Role};
use crate::wire::framing::{Features, Stream};
use crate::wire::packet::Packet;

/// A peer that was refused may say something else a while later: its manager begins, or reads the log.
const AGAIN: Duration = Duration::from_secs(1);

/// Why nobody syncs, if the two ways to know who has the data do not agree.
const AGAINST_RECORD: &str = "the generations show newer data on the peer, but the cluster records that only this node has all acknowledged \
     writes; run `shimai primary --force` on the peer to keep its data, or `shimai invalidate` on the peer to keep \
     this node's";

/// The same on the other node.
const AGAINST_OUR_RECORD: &str = "the generations show newer data on this node, but the cluster records that only the peer has all acknowledged \
     writes; run `shimai primary --force` here to keep this node's data, or `shimai invalidate` here to keep the \
     peer's";

/// Why nobody syncs yet.
const BEFORE_GRANT: &str =
    "both copies are in the in-sync set, and will be resynced after the cluster has promoted one of them";

/// What the listener knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// What it says itself.
    pub own: Introduction,
    /// Who should be there.
    pub peer: String,
    /// The latest start of that node's daemon, as far as the log was followed.
    pub latest: Option<Incarnation>,
    /// The last grant, as far as the log was followed.
    pub epoch: u64,
    /// Whether the peer's copy may replace ours.
    pub precedence: Precedence,
}

/// What the manager's record says about whose copy may replace whose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precedence {
    /// Neither counts: their generations decide.
    Generations,
    /// The peer's counts, and ours does not.
    Theirs,
    /// Ours counts, and the peer's does not.
    Own,
    /// Both count. The next grant may come here at any moment, and leave ours the only copy that counts: it must
    /// be whole then. And a Primary that has crashed, which DRBD makes the source, may have lost what nobody had flushed.
    NextHolder,
}

/// What follows.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Verdict {
    /// Go on.
    Accept,
    /// Close the connection and say why.
    Refuse(Objection),
    /// The peer knows more: follow the log up to this grant, and judge again.
    WaitForLog(u64),
}

/// Why a connection is not used.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Objection {
    /// It does not say who it is, or somebody on the way has kept that back.
    Silent,
    /// It talks about another resource, or is another node.
    Stranger {
        /// What should be there.
        expected: String,
        /// What is there.
        found: String,
    },
    /// It belongs to another cluster, or the voter set was rewritten, and one of the two was not there.
    Charter {
        /// Ours.
        own: Charter,
        /// Theirs.
        found: Charter,
    },
    /// A later start of the daemon there is known: this is a copy, or a process that should be gone.
    OldStart {
        /// The latest.
        latest: Incarnation,
        /// The one that speaks.
        found: Incarnation,
    },
    /// The holder was followed by another.
    Epoch {
        /// Under which grant data would be sent.
        epoch: u64,
        /// The smallest that is accepted.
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

/// Judges what a peer has said of itself; `None` if it said nothing.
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
    if own.charter != found.charter && !mutant(122) {
        return Verdict::Refuse(Objection::Charter { own: own.charter, found: found.charter });
    }
    if let Some(latest) = expected.latest.filter(|latest| latest.counter > found.incarnation.counter) {
        return Verdict::Refuse(Objection::OldStart { latest, found: found.incarnation });
    }
    // Either side may have sealed itself against the other.
    for (epoch, floor) in [(found.epoch, own.floor), (own.epoch, found.floor)] {
        if let Some(epoch) = epoch.filter(|epoch| *epoch < floor) {
            if mutant(109) {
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

/// Whether a name that was sent is this one. The wire carries its beginning, with `?` for what no name should have.
fn is_name(found: &str, expected: &str) -> bool {
    let is_cut = found.len() == 63 && expected.len() > 63;
    let is_it = |(found, expected): (u8, u8)| found == expected || found == b'?';
    (found.len() == expected.len() || is_cut) && found.bytes().zip(expected.bytes()).all(is_it)
}

impl Resource {
    /// What the manager knows of each peer, and what this node says of itself from now on.
    pub(super) fn on_acquainted(&mut self, expected: Vec<Expectation>) {
        let former = std::mem::replace(&mut self.expected, expected);
        for peer in 0..self.peers.len() {
            let own = |all: &[Expectation]| all.get(peer).map(|expected| expected.own.clone());
            let has_spoken = self.peers[peer].link().is_some_and(|link| link.phase.is_authenticated());
            if has_spoken && own(&former) != own(&self.expected) {
                self.introduce(peer);
            }
        }
        self.stirred = true;
    }

    /// Whether a connection to a peer may begin.
    pub(super) fn can_judge(&self, peer: usize) -> bool {
        !self.door.is_managed() || self.expected.get(peer).is_some()
    }

    /// Says who this node is, if the peer wants to know.
    pub(super) fn introduce(&mut self, peer: usize) {
        let own = self.expected.get(peer).map(|expected| expected.own.clone());
        if let Some(own) = own.filter(|_| self.has_feature(peer, Features::GRANTS)) {
            self.send_connection(peer, Stream::Data, &Packet::Introduction(own));
        }
    }

    /// Whether the connection goes on; `None`: the peer does not say who it is.
    pub(super) fn on_introduction(&mut self, peer: usize, found: Option<&Introduction>) -> bool {
        let Some(expected) = self.expected.get(peer).filter(|_| self.door.is_managed()) else { return true };
        let objection = match judge(expected, found) {
            // Of a grant that our log does not know yet the peer has read there, so it is right; and before this node serves itself it
            // ends every connection.
            Verdict::Accept | Verdict::WaitForLog(_) => return true,
            Verdict::Refuse(objection) => objection,
        };
        if let Objection::Epoch { epoch, floor } = objection
            && expected.own.epoch == Some(epoch)
        {
            self.actions.push(Action::TellOvertaken { floor });
        }
        self.turn_away(peer, &objection.to_string());
        false
    }

    /// Why the record forbids that this volume becomes the peer's target, whatever their generations say.
    pub(super) fn objection_to_resync(&self, volume: usize, peer: usize, peer_role: Role) -> Option<&'static str> {
        // A Primary meets nobody before the record has dropped the copy that it lacks, though our log may not say so yet.
        let nobody_serves = self.role != Role::Primary && peer_role != Role::Primary;
        let is_candidate = nobody_serves && self.own_tuple(volume, peer).is_some_and(|own| !own.inconsistent);
        match self.expected.get(peer)?.precedence {
            Precedence::Own => Some(AGAINST_RECORD),
            Precedence::NextHolder if is_candidate => Some(BEFORE_GRANT),
            Precedence::NextHolder | Precedence::Theirs | Precedence::Generations => None,
        }
    }

    /// Why the record forbids that the peer's volume becomes our target. The peer would say so itself, but its log may lag.
    pub(super) fn objection_to_source(&self, peer: usize, peer_role: Role, theirs: &Tuple) -> Option<&'static str> {
        if self.role == Role::Primary && self.is_secondary_counted_alone(peer) && !theirs.inconsistent {
            return Some(AGAINST_OUR_RECORD);
        }
        let is_candidate = self.role != Role::Primary && peer_role != Role::Primary && !theirs.inconsistent;
        match self.expected.get(peer).filter(|_| is_candidate)?.precedence {
            Precedence::Theirs => Some(AGAINST_OUR_RECORD),
            Precedence::NextHolder => Some(BEFORE_GRANT),
            Precedence::Own | Precedence::Generations => None,
        }
    }

    /// The two do not go together as they are. Without a manager it takes an operator to change that, and to connect them again.
    pub(super) fn refuse_as_we_are(&mut self, peer: usize, reason: &str) {
        if self.door.is_managed() { self.turn_away(peer, reason) } else { self.stand_alone(peer, reason) }
    }

    /// Ends a connection for what the log says now; it may say something else soon.
    pub(super) fn turn_away(&mut self, peer: usize, reason: &str) {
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

    /// We are `b`, have sealed ourselves for grant 7, and know of it.
    fn expectation() -> Expectation {
        let own = introduction("b", None, 7);
        Expectation { own, peer: "a".into(), latest: Some(LATEST), epoch: 7, precedence: Precedence::Generations }
    }

    fn check(found: &Introduction, expected: Verdict) {
        assert_eq!(judge(&expectation(), Some(found)), expected, "{found:?}");
    }

    #[test]
    fn a_holder_is_judged_by_its_epoch() {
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
    fn strangers_old_starts_and_old_charters_are_refused() {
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
    fn long_names_are_known_by_what_the_wire_carries() {
        let long = "x".repeat(70);
        assert!(is_name(&long[..63], &long) && is_name("d?ta", "däta".replace('ä', "~").as_str()));
        assert!(!is_name("dat", "data") && !is_name("data", "dat") && !is_name("dato", "data"));
    }

    #[test]
    fn who_says_nothing_is_refused() {
        assert_eq!(judge(&expectation(), None), Verdict::Refuse(Objection::Silent));
    }
}
