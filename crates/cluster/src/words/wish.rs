//! Admin operations: commands that need the cluster's state, and so are executed by the manager.

use std::time::Duration;

use super::Outcome;
use super::draft::{self, Draft};
use super::error::WordError;
use super::member::Membership;
use super::phrase::{Phrase, Word};
use super::spelling::Spelled;
use crate::configuration::ServiceKind;
use crate::date::Date;
use crate::domain::Operation;
use crate::status::Moment;
use crate::timeline::Language;

/// An admin operation for the manager to execute. The services and nodes that it names exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Show where services run.
    Status {
        /// The sections or services to show. Empty for all.
        words: Vec<String>,
    },
    /// Move a service off its current node. `domain::leave` turns this into a configuration change.
    Leave {
        /// The service to move.
        service: String,
        /// Whether the service is banned from returning.
        is_lasting: bool,
        /// Whether only its promoted instance leaves.
        is_for_promoted: bool,
    },
    /// A `clusvcadm` operation. `domain::operate` turns this into a configuration change.
    Operate {
        /// The service to act on.
        service: String,
        /// The operation.
        operation: Operation,
        /// The target node, if any.
        node: Option<String>,
        /// Whether to override the manager's safety checks.
        is_forced: bool,
    },
    /// Clear failures, and probe again.
    Cleanup {
        /// The primitives to clean up. Empty for all.
        services: Vec<String>,
        /// The node to clean up. `None` for all.
        node: Option<String>,
        /// Whether to also probe services that have not failed.
        is_whole: bool,
    },
    /// Restart a service.
    Restart {
        /// The service to restart.
        service: String,
        /// For a clone, restart only the instance on this node.
        node: Option<String>,
    },
    /// Run an agent directly on the local node, and show its result.
    Debug {
        /// The primitive whose agent to run.
        service: String,
        /// `start`, `stop`, `promote`, `demote` or `monitor`.
        operation: String,
    },
    /// Show the fail counts of services.
    Failures {
        /// The primitives to show. Empty for all.
        services: Vec<String>,
        /// The node to show. `None` for all.
        node: Option<String>,
    },
    /// Fence a node.
    Fence {
        /// The node to fence.
        node: String,
        /// Whether the node stays off instead of rebooting.
        stays_off: bool,
    },
    /// Record the operator's confirmation that a node is off.
    Confirm {
        /// The node that is off.
        node: String,
    },
    /// Save the configuration to a file. The client writes the file.
    Save {
        /// The file's path.
        file: String,
        /// As a CIB.
        is_xml: bool,
    },
    /// Apply a configuration file (`import`).
    Load {
        /// The file's path, or `-` for standard input.
        file: String,
        /// The file's contents, once the client has read them.
        text: Option<String>,
        /// Whether the file replaces the whole configuration.
        replaces: bool,
        /// Whether to skip validation against the agents.
        is_forced: bool,
    },
    /// List the revisions of the configuration.
    Revisions,
    /// Show the differences between two revisions (`difference`).
    Difference {
        /// The older revision. `None` for the preceding one.
        from: Option<u64>,
        /// The newer revision. `None` for the current one.
        to: Option<u64>,
    },
    /// Restore an earlier revision of the configuration.
    Return {
        /// The revision to restore.
        to: u64,
    },
    /// Show the fencing history.
    FencingHistory {
        /// The node to show. `None` for all.
        node: Option<String>,
    },
    /// Test all fence devices, without fencing any node.
    CheckFencing,
    /// List the fence devices, how each node is fenced, and past fencing actions.
    Devices,
    /// Initialize a shared disk with a poison-pill slot for each node.
    Prepare {
        /// The disk's path.
        disk: String,
        /// The nodes that get a slot.
        nodes: Vec<String>,
        /// Whether to overwrite other data on the disk.
        is_forced: bool,
    },
    /// List the resource agents.
    Agents {
        /// List only agents whose names contain this text.
        part: String,
    },
    /// Show an agent's parameters.
    Describe {
        /// The agent's name.
        agent: String,
    },
    /// Show the mounts, processes and addresses that remain of a service, on every node.
    Leftovers {
        /// The service's primitives.
        services: Vec<String>,
    },
    /// List the fence agents on this node.
    FencingAgents,
    /// Explain why a service runs where it does, or nowhere.
    Why {
        /// The service to explain.
        service: String,
    },
    /// Show the timeline of cluster events.
    Timeline(Telling),
    /// Set a member's number of votes.
    Weigh {
        /// The member.
        node: String,
        /// The new number of votes.
        votes: usize,
    },
    /// A request that concerns cluster membership.
    Membership(Membership),
    /// Predict the effect of hypothetical failures.
    Forecast {
        /// The members assumed to be lost.
        lost: Vec<String>,
        /// The pairs of members assumed to be disconnected, as `a-b`.
        cuts: Vec<String>,
        /// The nodes whose disks are assumed to fail.
        bad_disks: Vec<String>,
    },
    /// Show the members' votes.
    Votes {
        /// Whether to also show the effect of losing one more member.
        is_explained: bool,
    },
}

/// The options of the `timeline` command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Telling {
    /// Show only events after the one with this number.
    pub after: u64,
    /// Show only events from this time on.
    pub since: Option<Since>,
    /// The output language. `None` uses that of the environment.
    pub language: Option<Language>,
    /// Whether to show only past events, without following new ones.
    pub is_once: bool,
    /// Whether to print JSON.
    pub is_json: bool,
    /// Whether to show the causes of each event.
    pub has_causes: bool,
}

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// An absolute time.
    Date(Moment),
    /// A duration before now.
    Ago(Duration),
}

impl Since {
    fn read(text: &str) -> Option<Self> {
        Date::parse(text).map(Self::Date).or_else(|| Duration::read(text).map(Self::Ago))
    }
}

fn wish(wish: Wish) -> Result<Outcome, WordError> {
    Ok(Outcome::Wish(wish))
}

/// The ids of all primitives in the service that an argument names.
fn primitives(draft: &Draft, word: Word<'_>) -> Result<Vec<String>, WordError> {
    let all = draft::all(std::slice::from_ref(draft.service(word)?));
    let primitives = all.into_iter().filter(|service| matches!(service.kind, ServiceKind::Primitive(_)));
    Ok(primitives.map(|service| service.id.clone()).collect())
}

/// `[ID] [node=NODE]`, also as `--node NODE`.
fn part(draft: &Draft, phrase: &mut Phrase<'_>) -> Result<(Vec<String>, Option<String>), WordError> {
    let mut node = phrase.option("--node", "a node")?.map(|word| draft.node(word)).transpose()?;
    let mut services = Vec::new();
    for word in phrase.until(&[]) {
        services.extend(primitives(draft, word)?);
    }
    for pair in phrase.pairs() {
        match pair.name {
            "node" => node = Some(draft.node(Word { at: pair.at, text: pair.value })?),
            _ => return Err(pair.unknown("option here", ["node"])),
        }
    }
    Ok((services, node))
}

pub(super) fn status(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_full = phrase.flag("--full");
    if is_full && phrase.peek().is_none() {
        return wish(Wish::Status { words: vec!["--full".to_owned()] });
    }
    let words = if phrase.peek().is_some() { phrase.rest("a word")? } else { Vec::new() };
    for word in words.iter().filter(|word| !["resources", "nodes"].contains(&word.text)) {
        draft.service(*word)?;
    }
    wish(Wish::Status { words: words.iter().map(|word| word.text.to_owned()).collect() })
}

pub(super) fn forecast(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let mut all = |name: &str, what: &'static str| {
        let mut found = Vec::new();
        while let Some(word) = phrase.option(name, what)? {
            found.push(word.text.to_owned());
        }
        Ok::<_, WordError>(found)
    };
    let (lost, cuts) = (all("--fail", "a member")?, all("--cut", "two members, as a-b")?);
    wish(Wish::Forecast { lost, cuts, bad_disks: all("--disk-fail", "a node")? })
}

pub(super) fn cleanup(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (services, node) = part(draft, phrase)?;
    wish(Wish::Cleanup { services, node, is_whole: false })
}

pub(super) fn refresh(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    phrase.flag("--full");
    let (services, node) = part(draft, phrase)?;
    wish(Wish::Cleanup { services, node, is_whole: true })
}

pub(super) fn failures(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let resets = phrase.one_of(&[("show", false), ("reset", true)]).unwrap_or(false);
    let (services, node) = part(draft, phrase)?;
    wish(match resets {
        true => Wish::Cleanup { services, node, is_whole: false },
        false => Wish::Failures { services, node },
    })
}

pub(super) fn restart(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let service = draft.service(phrase.next("a resource")?)?.id.clone();
    let node = match phrase.peek() {
        Some(_) => Some(draft.node(phrase.next("a node")?)?),
        None => None,
    };
    wish(Wish::Restart { service, node })
}

pub(super) fn debug(draft: &Draft, phrase: &mut Phrase<'_>, operation: &str) -> Result<Outcome, WordError> {
    phrase.flag("--full");
    let word = phrase.next("a resource")?;
    match primitives(draft, word)?.as_slice() {
        [service] => wish(Wish::Debug { service: service.clone(), operation: operation.to_owned() }),
        several => Err(word.unknown("single resource", several.to_vec())),
    }
}

pub(super) fn fence(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let stays_off = phrase.flag("--off");
    let node = draft.node(phrase.next("a node")?)?;
    wish(Wish::Fence { node, stays_off })
}

pub(super) fn confirm(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let node = draft.node(phrase.next("a node")?)?;
    wish(Wish::Confirm { node })
}

pub(super) fn history(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    phrase.follows("show");
    let node = match phrase.peek() {
        Some(_) => Some(draft.node(phrase.next("a node")?)?),
        None => None,
    };
    wish(Wish::FencingHistory { node })
}

pub(super) fn check_fencing(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::CheckFencing)
}

pub(super) fn devices(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::Devices)
}

pub(super) fn prepare(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_forced = phrase.flag("--force");
    let disk = phrase.next("a disk")?.text.to_owned();
    let nodes = phrase.rest("a node")?.into_iter().map(|word| draft.node(word)).collect::<Result<_, _>>()?;
    wish(Wish::Prepare { disk, nodes, is_forced })
}

pub(super) fn fencing_agents(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::FencingAgents)
}

pub(super) fn why(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let service = draft.service(phrase.next("a resource")?)?.id.clone();
    wish(Wish::Why { service })
}

pub(super) fn timeline(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let mut telling = Telling {
        is_once: phrase.flag("-1"),
        is_json: phrase.flag("--json"),
        has_causes: phrase.flag("--causes"),
        ..Telling::default()
    };
    if let Some(word) = phrase.option("--after", "a number")? {
        telling.after = word.value("--after", word.text.parse().ok(), "the number of a timeline event")?;
    }
    if let Some(word) = phrase.option("--since", "a time")? {
        let allowed = "a date (2026-12-22 20:15, UTC) or an age (30min, 2h)";
        telling.since = Some(word.value("--since", Since::read(word.text), allowed)?);
    }
    telling.language = match phrase.option("--lang", "a language")? {
        None => None,
        Some(Word { text: "en", .. }) => Some(Language::English),
        Some(Word { text: "ja", .. }) => Some(Language::Japanese),
        Some(word) => return Err(word.unknown("language", ["en", "ja"])),
    };
    wish(Wish::Timeline(telling))
}

pub(super) fn revisions(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::Revisions)
}

fn revision(word: Word<'_>) -> Result<u64, WordError> {
    word.value("the revision", word.text.parse().ok(), "a number that `config history` shows")
}

pub(super) fn difference(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let mut next = || match phrase.peek() {
        Some(_) => revision(phrase.next("a revision")?).map(Some),
        None => Ok(None),
    };
    wish(Wish::Difference { from: next()?, to: next()? })
}

pub(super) fn back(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::Return { to: revision(phrase.next("a revision")?)? })
}

pub(super) fn save(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    phrase.flag("-");
    let mut rest = phrase.clone();
    let is_xml = rest.flag("--xml");
    rest.flag("--secrets");
    if rest.peek().is_none_or(|word| word.text.starts_with("--")) {
        return super::property::configuration(draft, phrase);
    }
    *phrase = rest;
    wish(Wish::Save { file: phrase.next("a file")?.text.to_owned(), is_xml })
}

pub(super) fn load(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let text = phrase.option(super::TEXT.trim_end_matches('='), "a text")?.map(|word| word.text.to_owned());
    let (replaces, is_forced) = (phrase.flag("--replace"), phrase.flag("--force"));
    wish(Wish::Load { file: phrase.next("a file")?.text.to_owned(), text, replaces, is_forced })
}

pub(super) fn agents(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let part = if phrase.peek().is_some() { phrase.next("a word")?.text } else { "" };
    wish(Wish::Agents { part: part.to_owned() })
}

pub(super) fn describe(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::Describe { agent: super::create::agent(phrase.next("an agent")?)? })
}

pub(super) fn describe_device(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let kind = phrase.next("a fence agent")?.text.trim_start_matches("stonith:");
    wish(Wish::Describe { agent: format!("stonith:{kind}") })
}

pub(super) fn leftovers(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    wish(Wish::Leftovers { services: primitives(draft, phrase.next("a service")?)? })
}
