//! Commands for cluster membership and votes. They also work on a node that has no cluster yet.

use super::Outcome;
use super::draft::Draft;
use super::error::WordError;
use super::phrase::Phrase;
use super::wish::Wish;
use crate::state::VOTES_MAX;

/// A request that concerns cluster membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// `cluster init`: create a cluster on this node.
    Found {
        /// The cluster's name.
        name: String,
        /// The addresses at which other members reach this node, as typed. Empty for the default.
        addresses: Vec<String>,
        /// Whether to use short failure-detection timeouts (`--tight`).
        is_tight: bool,
    },
    /// `cluster token`: create a token that lets one node join.
    Invite {
        /// The only node that may use the token. It may replace a lost member of that name.
        node: Option<String>,
    },
    /// `cluster join`: make this node a member.
    Join {
        /// The token from an existing member, read from standard input.
        token: Option<String>,
        /// Whether this node only votes.
        is_arbiter: bool,
        /// The addresses at which other members reach this node, as typed. Empty for the default.
        addresses: Vec<String>,
    },
    /// `cluster leave`: remove a member permanently.
    Leave {
        /// The member to remove.
        node: String,
        /// Whether to remove the member even if it runs services.
        is_forced: bool,
    },
    /// `cluster status`: show the members and the actions in progress.
    Status {
        /// Whether to print JSON.
        is_json: bool,
    },
    /// `cluster promote --alone`: serve a volume on this node without a grant from a majority.
    Promote {
        /// The replicated resource to serve.
        resource: String,
        /// The missing members. By naming them, the operator confirms that they are off.
        lost: Vec<String>,
    },
    /// `cluster resume`: take part in the cluster again after `cluster promote --alone`.
    Resume,
    /// `cluster destroy`: delete the cluster state on this node.
    Destroy {
        /// The cluster's name, typed to confirm it.
        name: String,
        /// Whether to proceed even if other members depend on this node, or it runs services.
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
