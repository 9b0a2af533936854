//! What people want to be done, rather than to hold: the manager does it, and knows the state that it takes.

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

/// Something to do. Services are those that exist, and nodes, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Say what runs where.
    Status {
        /// What it is about: nothing is all.
        words: Vec<String>,
    },
    /// A service leaves the node where it runs. `domain::leave` makes a change of it.
    Leave {
        /// Which service.
        service: String,
        /// Whether it may not come back.
        is_lasting: bool,
        /// Whether only its promoted instance leaves.
        is_for_promoted: bool,
    },
    /// What `clusvcadm` does. `domain::operate` makes a change of it.
    Operate {
        /// With which service.
        service: String,
        /// What.
        operation: Operation,
        /// Where to.
        node: Option<String>,
        /// Whether the operator knows better than the manager what is safe.
        is_forced: bool,
    },
    /// Forget failures, and look anew.
    Cleanup {
        /// Of which primitives; of all.
        services: Vec<String>,
        /// On which node; on all.
        node: Option<String>,
        /// Whether also what has not failed is looked at.
        is_whole: bool,
    },
    /// Stop a service and start it.
    Restart {
        /// Which.
        service: String,
        /// Of a clone: only there.
        node: Option<String>,
    },
    /// Run an agent by hand, on the node where it was typed, and show what it says.
    Debug {
        /// Of which primitive.
        service: String,
        /// `start`, `stop`, `promote`, `demote` or `monitor`.
        operation: String,
    },
    /// Say how often services have failed.
    Failures {
        /// Which primitives; all.
        services: Vec<String>,
        /// Where; everywhere.
        node: Option<String>,
    },
    /// Make sure that a node does nothing any more.
    Fence {
        /// Which.
        node: String,
        /// Whether it is to stay off.
        stays_off: bool,
    },
    /// An operator has made sure of it.
    Confirm {
        /// Of which node.
        node: String,
    },
    /// Write the configuration to a file. Whoever has typed it does that.
    Save {
        /// Which.
        file: String,
        /// As a CIB.
        is_xml: bool,
    },
    /// Follow a file (`import`).
    Load {
        /// Its name; `-` is standard input.
        file: String,
        /// What stands in it, once it has been read where it was typed.
        text: Option<String>,
        /// Whether nothing else is to hold.
        replaces: bool,
        /// Whatever agents say about it.
        is_forced: bool,
    },
    /// Say which configurations there were.
    Revisions,
    /// Say what differs between two configurations (`difference`).
    Difference {
        /// The number of the older one; the one before.
        from: Option<u64>,
        /// The number of the newer one; the one that holds.
        to: Option<u64>,
    },
    /// A former configuration is to hold again.
    Return {
        /// Its number.
        to: u64,
    },
    /// Say which nodes were fenced.
    FencingHistory {
        /// Which node; all.
        node: Option<String>,
    },
    /// Ask all fencing devices whether they would work. Nobody is fenced.
    CheckFencing,
    /// Say which devices there are, how each node is fenced, and what was done.
    Devices,
    /// Give nodes places on a shared disk, by which they are told to end.
    Prepare {
        /// Its path.
        disk: String,
        /// Which nodes.
        nodes: Vec<String>,
        /// Although it has other data.
        is_forced: bool,
    },
    /// Say which agents for services there are.
    Agents {
        /// What their names have in them.
        part: String,
    },
    /// Say what an agent can be told.
    Describe {
        /// Which.
        agent: String,
    },
    /// Say what is still there of a service, on every node.
    Leftovers {
        /// Its primitives.
        services: Vec<String>,
    },
    /// Say which fencing agents there are on this node.
    FencingAgents,
    /// Say why a service is where it is, or runs nowhere.
    Why {
        /// Which.
        service: String,
    },
    /// Tell what has happened.
    Timeline(Telling),
    /// A member is to have so many votes.
    Weigh {
        /// Which.
        node: String,
        /// How many.
        votes: usize,
    },
    /// Something about the members.
    Membership(Membership),
    /// Say what would follow if something went wrong.
    Forecast {
        /// Members that are lost.
        lost: Vec<String>,
        /// Pairs of members that do not hear each other, with `-` between.
        cuts: Vec<String>,
        /// Nodes whose disks fail.
        bad_disks: Vec<String>,
    },
    /// Say who has a vote.
    Votes {
        /// And what would follow if one more were lost.
        is_explained: bool,
    },
}

/// How the story of the cluster is told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Telling {
    /// Only what came after the happening with this number.
    pub after: u64,
    /// Only what is not older.
    pub since: Option<Since>,
    /// Nobody has said: that of the environment.
    pub language: Option<Language>,
    /// Only what has happened so far.
    pub is_once: bool,
    /// For programs.
    pub is_json: bool,
    /// With what has led to each thing.
    pub has_causes: bool,
}

/// A moment in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// By its date.
    Date(Moment),
    /// By how long ago it was.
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

/// The primitives that a name stands for.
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
