//! Who belongs to the cluster, and who has a vote. These commands also work where there is no cluster yet.

use super::Outcome;
use super::draft::Draft;
use super::error::WordError;
use super::phrase::Phrase;
use super::wish::Wish;
use crate::state::VOTES_MAX;

/// Something to do with the members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// Begin a cluster here.
    Found {
        /// Its name.
        name: String,
        /// Where others reach this node, as typed; none: its own.
        addresses: Vec<String>,
        /// Whether members lose patience early.
        is_tight: bool,
    },
    /// Let one more node in.
    Invite {
        /// Only one of this name, which may take the place of a member that is lost.
        node: Option<String>,
    },
    /// Become a member.
    Join {
        /// What another member has made. It comes from standard input.
        token: Option<String>,
        /// Whether this node only votes.
        is_arbiter: bool,
        /// Where others reach this node, as typed; none: its own.
        addresses: Vec<String>,
    },
    /// Let a member go for good.
    Leave {
        /// Which.
        node: String,
        /// Although services run there.
        is_forced: bool,
    },
    /// Say who is there, and what is being done.
    Status {
        /// For programs.
        is_json: bool,
    },
    /// This node serves a volume although no majority can grant it.
    Promote {
        /// Which.
        resource: String,
        /// The members that are missing, typed by who answers for them.
        lost: Vec<String>,
    },
    /// This node takes part again after that.
    Resume,
    /// This node forgets the cluster.
    Destroy {
        /// The cluster's name, typed to confirm it.
        name: String,
        /// Although others count on this node, or services run here.
        is_forced: bool,
    },
}

fn wish(membership: Membership) -> Result<Outcome, WordError> {
    Ok(Outcome::Wish(Wish::Membership(membership)))
}

fn addresses(phrase: &mut Phrase<'_>) -> Result<Vec<String>, WordError> {
    let mut found = Vec::new();
    while let Some(word) = phrase.option("--address", "an address")? {
        found.push(word.text.to_owned());
    }
    Ok(found)
}

fn maybe_next(phrase: &mut Phrase<'_>, what: &'static str) -> Result<Option<String>, WordError> {
    phrase.peek().map(|_| phrase.next(what).map(|word| word.text.to_owned())).transpose()
}

pub(super) fn init(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (is_tight, addresses) = (phrase.flag("--tight"), addresses(phrase)?);
    let name = phrase.next("the cluster's name")?.text.to_owned();
    wish(Membership::Found { name, addresses, is_tight })
}

pub(super) fn token(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Membership::Invite { node: maybe_next(phrase, "a node")? })
}

pub(super) fn join(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (is_arbiter, addresses) = (phrase.flag("--arbiter"), addresses(phrase)?);
    wish(Membership::Join { token: maybe_next(phrase, "a token")?, is_arbiter, addresses })
}

pub(super) fn leave(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_forced = phrase.flag("--force");
    wish(Membership::Leave { node: phrase.next("a member")?.text.to_owned(), is_forced })
}

pub(super) fn status(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Membership::Status { is_json: phrase.flag("--json") | phrase.flag("-j") })
}

pub(super) fn destroy(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_forced = phrase.flag("--force");
    let name = phrase.option("--confirm", "the cluster's name")?;
    let name = name.ok_or_else(|| phrase.missing("--confirm with the cluster's name"))?.text.to_owned();
    wish(Membership::Destroy { name, is_forced })
}

pub(super) fn promote(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let resource = phrase.next("a replicated resource")?.text.to_owned();
    if !phrase.follows("--alone") {
        return Err(phrase.missing("--alone"));
    }
    let lost = phrase.rest("the missing members")?.iter().map(|word| word.text.to_owned()).collect();
    wish(Membership::Promote { resource, lost })
}

pub(super) fn resume(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Membership::Resume)
}

pub(super) fn votes(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    Ok(Outcome::Wish(Wish::Votes { is_explained: false }))
}

pub(super) fn votes_explained(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    Ok(Outcome::Wish(Wish::Votes { is_explained: true }))
}

pub(super) fn weigh(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (node, word) = (phrase.next("a member")?.text.to_owned(), phrase.next("a number of votes")?);
    let votes = word.text.parse().ok().filter(|votes| (1..=VOTES_MAX).contains(votes));
    Ok(Outcome::Wish(Wish::Weigh { node, votes: word.value("votes", votes, &format!("1 to {VOTES_MAX}"))? }))
}
