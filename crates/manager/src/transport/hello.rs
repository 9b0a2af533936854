//! Who may speak: looked at before anything that is said goes further.
//!
//! Certificates have been verified by then. What is left is whether it is the member that the list names, of the same history of the
//! voter set, with a store that remembers all that it ever promised.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use shimai_cluster::state::{Charter, Incarnation, Member};

/// Of what is spoken behind it.
const VERSION: u32 = 3;

/// What both ends say first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    pub(super) version: u32,
    pub(super) node: String,
    pub(super) number: u64,
    pub(super) charter: Charter,
    /// The starts that its store remembers, the latest last.
    pub(super) starts: Vec<Incarnation>,
}

/// Why somebody is not listened to.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub(super) enum Rejection {
    /// The programs are too different.
    #[error("{node} uses protocol version {found}, but this member uses {expected}")]
    Version {
        /// Who.
        node: String,
        /// What is spoken here.
        expected: u32,
        /// What it speaks.
        found: u32,
    },
    /// It is not in the list of members.
    #[error("{0} is not a member of this cluster")]
    Stranger(String),
    /// The certificate is another one than the list has.
    #[error("the certificate does not match the one recorded for {0}")]
    Certificate(String),
    /// The member was taken in anew since.
    #[error("{node} is member {expected}, but its store belongs to member {found}")]
    Number {
        /// Who.
        node: String,
        /// Its number.
        expected: u64,
        /// The number in the store that speaks.
        found: u64,
    },
    /// The voter set went on without it.
    #[error("{node} is in membership epoch {found}, but this member is in {expected}")]
    Charter {
        /// Who.
        node: String,
        /// What holds here.
        expected: Charter,
        /// What it has.
        found: Charter,
    },
    /// The store was put back to what it was earlier, or is a copy.
    #[error("the store of {node} lacks its incarnation {start}: it was copied or restored")]
    Forgetful {
        /// Who.
        node: String,
        /// What it should know.
        start: Incarnation,
    },
}

/// Who is a member, as far as is known here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Directory {
    /// The history that this member takes part in.
    pub(crate) charter: Charter,
    /// By name.
    pub(crate) members: BTreeMap<String, Member>,
}

impl Rejection {
    /// Whether who hears this about itself has a store that does not count, and never will again.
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

    /// The start that speaks.
    pub(super) fn latest(&self) -> Option<Incarnation> {
        self.starts.last().copied()
    }
}

impl Directory {
    /// Judges who speaks; `seen` is the latest start of that member that was ever seen here.
    pub(super) fn judge(&self, hello: &Hello, fingerprint: &str, seen: Option<Incarnation>) -> Result<(), Rejection> {
        let node = hello.node.clone();
        if hello.version != VERSION {
            return Err(Rejection::Version { node, expected: VERSION, found: hello.version });
        }
        let Some(member) = self.members.get(&node) else { return Err(Rejection::Stranger(node)) };
        if member.fingerprint != fingerprint {
            return Err(Rejection::Certificate(node));
        }
        // Whoever is behind is told so first: it will also have another number.
        if hello.charter != self.charter {
            let (expected, found) = (self.charter, hello.charter);
            return Err(Rejection::Charter { node, expected, found });
        }
        if member.number != hello.number {
            return Err(Rejection::Number { node, expected: member.number, found: hello.number });
        }
        for start in [member.incarnation, seen].into_iter().flatten() {
            // What is older than the oldest start that a store keeps cannot be asked for.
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
    fn only_the_very_member_is_listened_to() {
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
        // A backup from before the second start, and a copy that was started beside the original.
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
