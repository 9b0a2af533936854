//! The cluster handshake, which is checked before any other message of a member is processed.
//!
//! TLS has already verified the certificate. The handshake checks that the peer is the listed member, is in the same
//! membership epoch, and has a store that has not gone back in time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use shimai_cluster::catalog::{CATALOG_LEVEL, MINIMUM_LEVEL};
use shimai_cluster::state::{Incarnation, Member, MembershipEpoch};

/// The version of the member protocol.
const VERSION: u32 = 3;

/// The handshake message, which both ends send first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: u32,
    pub(super) node: String,
    pub(super) number: u64,
    #[serde(rename = "charter")]
    pub(super) epoch: MembershipEpoch,
    /// The incarnations in the sender's store, oldest first.
    pub(super) starts: Vec<Incarnation>,
    /// The version of the catalog's format that the sender applies. Without it, the sender is refused as too old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) catalog_level: Option<u32>,
    /// Whether the sender's daemon is shutting down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_exiting: bool,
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
    /// The peer's program is older than release 0.5.0. It cannot decode this variant, and receives [`Self::into_sent`].
    #[error("{node} runs a release before 0.5.0; upgrade it to 0.5.0 first, or upgrade with all nodes stopped")]
    #[serde(skip)]
    TooOld {
        /// The refused peer.
        node: String,
        /// The peer's catalog level.
        level: u32,
    },
    /// The peer is not in the member list.
    #[error("{0} is not a member of this cluster")]
    #[serde(rename = "Stranger")]
    UnknownMember(String),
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
    #[serde(rename = "Charter")]
    Epoch {
        /// The refused peer.
        node: String,
        /// This member's epoch.
        expected: MembershipEpoch,
        /// The peer's epoch.
        found: MembershipEpoch,
    },
    /// The peer's store lacks a known incarnation, so it was restored or copied.
    #[error("the store of {node} lacks its incarnation {start}: it was copied or restored")]
    #[serde(rename = "Forgetful")]
    MissingIncarnation {
        /// The refused peer.
        node: String,
        /// The missing incarnation.
        start: Incarnation,
    },
}

/// The membership that handshakes are checked against.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberDirectory {
    /// This member's membership epoch.
    pub(crate) epoch: MembershipEpoch,
    /// The members by name.
    pub(crate) members: BTreeMap<String, Member>,
    /// The catalog level that a peer needs. A program with a lower one would drop the catalog from its state and its snapshots.
    pub(crate) catalog_level: u32,
}

impl Rejection {
    /// The form in which the refused peer receives this rejection. An old program logs no other text than its name.
    pub(super) fn into_sent(self) -> Self {
        let Self::TooOld { node, level } = self else { return self };
        let node = format!("{node} (upgrade it to 0.5.0 first, or upgrade with all nodes stopped)");
        Self::Version { node, expected: VERSION + MINIMUM_LEVEL, found: VERSION + level }
    }

    /// Whether a member that receives this rejection has a store that is permanently obsolete.
    pub(super) fn makes_store_obsolete(&self) -> bool {
        match self {
            Self::Epoch { expected, found, .. } => expected.number > found.number,
            Self::Number { expected, found, .. } => expected > found,
            Self::MissingIncarnation { .. } => true,
            Self::Version { .. } | Self::TooOld { .. } | Self::UnknownMember(_) | Self::Certificate(_) => false,
        }
    }

    /// Whether the sender's member list lacks the refused peer, or has another machine under its name.
    pub(super) const fn denies_membership(&self) -> bool {
        matches!(self, Self::UnknownMember(_) | Self::Certificate(_))
    }
}

impl Hello {
    pub(super) fn new(node: &str, number: u64, epoch: MembershipEpoch, starts: Vec<Incarnation>) -> Self {
        let node = node.to_owned();
        let catalog_level = Some(CATALOG_LEVEL);
        Self { version: VERSION, node, number, epoch, starts, catalog_level, is_exiting: false }
    }

    /// The sender's current incarnation.
    pub(super) fn latest(&self) -> Option<Incarnation> {
        self.starts.last().copied()
    }
}

impl MemberDirectory {
    /// Validates a peer's handshake. `seen` is the latest incarnation of that member that this one has seen.
    pub(super) fn validate(
        &self,
        hello: &Hello,
        fingerprint: &str,
        seen: Option<Incarnation>,
    ) -> Result<(), Rejection> {
        let node = hello.node.clone();
        if hello.version != VERSION {
            return Err(Rejection::Version { node, expected: VERSION, found: hello.version });
        }
        let Some(member) = self.members.get(&node) else { return Err(Rejection::UnknownMember(node)) };
        if member.fingerprint != fingerprint {
            return Err(Rejection::Certificate(node));
        }
        let level = hello.catalog_level.unwrap_or(0);
        if level < MINIMUM_LEVEL {
            return Err(Rejection::TooOld { node, level });
        }
        if level < self.catalog_level {
            // Release 0.5.0 can decode no rejection that names a level.
            return Err(Rejection::Version { node, expected: VERSION + self.catalog_level, found: VERSION + level });
        }
        // Check the epoch first, since a peer from an old epoch also has another number.
        if hello.epoch != self.epoch {
            let expected = self.epoch;
            let found = hello.epoch;
            return Err(Rejection::Epoch { node, expected, found });
        }
        if member.number != hello.number {
            return Err(Rejection::Number { node, expected: member.number, found: hello.number });
        }
        for start in [member.incarnation, seen].into_iter().flatten() {
            // A store cannot be expected to have incarnations older than its oldest one.
            let is_too_old = hello.starts.first().is_some_and(|oldest| start.counter < oldest.counter);
            if !hello.starts.contains(&start) && !is_too_old {
                return Err(Rejection::MissingIncarnation { node, start });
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
        let epoch = MembershipEpoch { number: 2, random: 9 };
        let member = Member {
            number: 3,
            kind: MemberKind::Node,
            addresses: Vec::new(),
            fingerprint: "f".into(),
            incarnation: starts(&[5, 6]).pop(),
        };
        let directory =
            MemberDirectory { epoch, members: BTreeMap::from([("b".to_owned(), member)]), catalog_level: 1 };
        let hello = Hello::new("b", 3, epoch, starts(&[5, 6, 7]));
        let validate = |change: &dyn Fn(&mut Hello), seen| {
            let mut hello = hello.clone();
            change(&mut hello);
            directory.validate(&hello, "f", seen)
        };
        assert_eq!(validate(&|_| (), None), Ok(()));
        let older = validate(&|hello| hello.version = 1, None).unwrap_err();
        assert_eq!(older.to_string(), "b uses protocol version 1, but this member uses 3");
        assert!(!older.makes_store_obsolete(), "an upgrade lets the node rejoin");
        for catalog_level in [None, Some(2), Some(4)] {
            let too_old = validate(&|hello| hello.catalog_level = catalog_level, None).unwrap_err();
            assert!(too_old.to_string().starts_with("b runs a release before 0.5.0; upgrade it to 0.5.0 first"));
            assert!(!too_old.makes_store_obsolete() && !too_old.denies_membership());
            let received: Rejection =
                serde_json::from_slice(&serde_json::to_vec(&too_old.into_sent()).unwrap()).unwrap();
            assert!(matches!(received, Rejection::Version { node, .. } if node.contains("with all nodes stopped")));
        }
        let released = Hello { catalog_level: Some(MINIMUM_LEVEL), ..hello.clone() };
        assert_eq!(directory.validate(&released, "f", None), Ok(()));
        assert_eq!(
            MemberDirectory { catalog_level: 6, ..directory.clone() }.validate(&released, "f", None),
            Err(Rejection::Version { node: "b".into(), expected: 9, found: 8 })
        );
        assert_eq!(directory.validate(&hello, "g", None), Err(Rejection::Certificate("b".into())));
        assert!(matches!(validate(&|hello| hello.node = "c".into(), None), Err(Rejection::UnknownMember(_))));
        assert!(matches!(
            validate(&|hello| hello.number = 2, None),
            Err(Rejection::Number { expected: 3, found: 2, .. })
        ));
        assert!(matches!(validate(&|hello| hello.epoch.number = 1, None), Err(Rejection::Epoch { .. })));
        assert!(matches!(validate(&|hello| hello.epoch.random = 1, None), Err(Rejection::Epoch { .. })));
        // A backup from before the second start, and a copy that was started next to the original.
        assert!(matches!(
            validate(&|hello| hello.starts = starts(&[5]), None),
            Err(Rejection::MissingIncarnation { .. })
        ));
        assert!(matches!(
            validate(&|hello| hello.starts = starts(&[5, 8]), None),
            Err(Rejection::MissingIncarnation { .. })
        ));
        let seen = starts(&[5, 6, 8]).pop();
        assert!(
            matches!(validate(&|_| (), seen), Err(Rejection::MissingIncarnation { .. })),
            "seen, though not in the log yet"
        );
    }

    #[test]
    fn released_handshake_keeps_every_field() {
        crate::samples::assert_samples_survive::<Hello>("members/hello");
        crate::samples::assert_samples_survive::<Rejection>("members/rejection");
    }
}
