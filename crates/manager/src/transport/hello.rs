//! The cluster handshake, which is checked before any other message of a member is processed.
//!
//! TLS has already verified the certificate. The handshake checks that the peer is the listed member, is in the same
//! membership epoch, and has a store that has not gone back in time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use shimai_cluster::state::{Charter, Incarnation, Member};

/// The version of the member protocol.
const VERSION: u32 = 3;

/// The handshake message, which both ends send first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: u32,
    pub(super) node: String,
    pub(super) number: u64,
    pub(super) charter: Charter,
    /// The incarnations in the sender's store, oldest first.
    pub(super) starts: Vec<Incarnation>,
}

/// The reason why a peer's handshake is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub(super) enum Rejection {
    /// The protocol versions differ.
    #[error("{node} uses protocol version {found}, but this member uses {expected}")]
    Version {
        /// The refused peer.
        node: String,
        /// This member's protocol version.
        expected: u32,
        /// The peer's protocol version.
        found: u32,
    },
    /// The peer is not in the member list.
    #[error("{0} is not a member of this cluster")]
    Stranger(String),
    /// The peer's certificate differs from the one in the member list.
    #[error("the certificate does not match the one recorded for {0}")]
    Certificate(String),
    /// The peer's store has another member number, because the member has rejoined since.
    #[error("{node} is member {expected}, but its store belongs to member {found}")]
    Number {
        /// The refused peer.
        node: String,
        /// The number in the member list.
        expected: u64,
        /// The number in the peer's store.
        found: u64,
    },
    /// The peer is in another membership epoch.
    #[error("{node} is in membership epoch {found}, but this member is in {expected}")]
    Charter {
        /// The refused peer.
        node: String,
        /// This member's epoch.
        expected: Charter,
        /// The peer's epoch.
        found: Charter,
    },
    /// The peer's store lacks a known incarnation, so it was restored or copied.
    #[error("the store of {node} lacks its incarnation {start}: it was copied or restored")]
    Forgetful {
        /// The refused peer.
        node: String,
        /// The missing incarnation.
        start: Incarnation,
    },
}

/// The membership that handshakes are checked against.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Directory {
    /// This member's membership epoch.
    pub(crate) charter: Charter,
    /// The members by name.
    pub(crate) members: BTreeMap<String, Member>,
}

impl Rejection {
    /// Whether a member that receives this rejection has a store that is permanently obsolete.
    pub(super) fn ends_the_store(&self) -> bool {
        match self {
            Self::Charter { expected, found, .. } => expected.number > found.number,
            Self::Number { expected, found, .. } => expected > found,
            Self::Forgetful { .. } => true,
            Self::Version { .. } | Self::Stranger(_) | Self::Certificate(_) => false,
        }
    }
}

impl Hello {
    pub(super) fn new(node: &str, number: u64, charter: Charter, starts: Vec<Incarnation>) -> Self {
        Self { version: VERSION, node: node.to_owned(), number, charter, starts }
    }

    /// The sender's current incarnation.
    pub(super) fn latest(&self) -> Option<Incarnation> {
        self.starts.last().copied()
    }
}

impl Directory {
    /// Validates a peer's handshake. `seen` is the latest incarnation of that member that this one has seen.
    pub(super) fn judge(&self, hello: &Hello, fingerprint: &str, seen: Option<Incarnation>) -> Result<(), Rejection> {
        let node = hello.node.clone();
        if hello.version != VERSION {
            return Err(Rejection::Version { node, expected: VERSION, found: hello.version });
        }
        let Some(member) = self.members.get(&node) else { return Err(Rejection::Stranger(node)) };
        if member.fingerprint != fingerprint {
            return Err(Rejection::Certificate(node));
        }
        // Check the epoch first, since a peer from an old epoch also has another number.
        if hello.charter != self.charter {
            let (expected, found) = (self.charter, hello.charter);
            return Err(Rejection::Charter { node, expected, found });
        }
        if member.number != hello.number {
            return Err(Rejection::Number { node, expected: member.number, found: hello.number });
        }
        for start in [member.incarnation, seen].into_iter().flatten() {
            // A store cannot be expected to have incarnations older than its oldest one.
            let is_too_old = hello.starts.first().is_some_and(|oldest| start.counter < oldest.counter);
            if !hello.starts.contains(&start) && !is_too_old {
                return Err(Rejection::Forgetful { node, start });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::state::MemberKind;

    fn starts(randoms: &[u64]) -> Vec<Incarnation> {
        (1..).zip(randoms).map(|(counter, random)| Incarnation { counter, random: *random }).collect()
    }

    #[test]
    fn handshake_is_refused_on_any_mismatch_with_the_member_list() {
        let charter = Charter { number: 2, random: 9 };
        let member = Member {
            number: 3,
            kind: MemberKind::Node,
            addresses: Vec::new(),
            fingerprint: "f".into(),
            incarnation: starts(&[5, 6]).pop(),
        };
        let directory = Directory { charter, members: BTreeMap::from([("b".to_owned(), member)]) };
        let hello = Hello::new("b", 3, charter, starts(&[5, 6, 7]));
        let judge = |change: &dyn Fn(&mut Hello), seen| {
            let mut hello = hello.clone();
            change(&mut hello);
            directory.judge(&hello, "f", seen)
        };
        assert_eq!(judge(&|_| (), None), Ok(()));
        let older = judge(&|hello| hello.version = 1, None).unwrap_err();
        assert_eq!(older.to_string(), "b uses protocol version 1, but this member uses 3");
        assert!(!older.ends_the_store(), "another program makes it a member again");
        assert_eq!(directory.judge(&hello, "g", None), Err(Rejection::Certificate("b".into())));
        assert!(matches!(judge(&|hello| hello.node = "c".into(), None), Err(Rejection::Stranger(_))));
        assert!(matches!(judge(&|hello| hello.number = 2, None), Err(Rejection::Number { expected: 3, found: 2, .. })));
        assert!(matches!(judge(&|hello| hello.charter.number = 1, None), Err(Rejection::Charter { .. })));
        assert!(matches!(judge(&|hello| hello.charter.random = 1, None), Err(Rejection::Charter { .. })));
        // A backup from before the second start, and a copy that was started next to the original.
        assert!(matches!(judge(&|hello| hello.starts = starts(&[5]), None), Err(Rejection::Forgetful { .. })));
        assert!(matches!(judge(&|hello| hello.starts = starts(&[5, 8]), None), Err(Rejection::Forgetful { .. })));
        let seen = starts(&[5, 6, 8]).pop();
        assert!(matches!(judge(&|_| (), seen), Err(Rejection::Forgetful { .. })), "seen, though not in the log yet");
    }

    #[test]
    fn released_handshake_keeps_every_field() {
        crate::samples::assert_samples_survive::<Hello>("members/hello");
        crate::samples::assert_samples_survive::<Rejection>("members/rejection");
    }
}
