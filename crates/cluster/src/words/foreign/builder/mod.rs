//! Applies steps to a configuration. A step that fails changes nothing, and is reported with its place.
//!
//! Copying and checking the configuration costs as much as its size, so steps run in batches with one copy and one
//! check each. A batch that fails is undone and split.

mod constraint;
mod resource;

use std::collections::{BTreeMap, BTreeSet};

use super::super::check::{self, check};
use super::super::draft::Draft;
use super::super::{Outcome, Wish, WordError, table};
use super::agents::{Agents, replace_plugin};
use super::step::{Step, Words, joined, pairs, words};
use crate::configuration::Configuration;

const BATCH_STEPS: usize = 256;

/// A step, and its place in the input as `FILE:LINE`.
pub(super) type Placed = (String, Step);

/// What a failed batch must restore.
#[derive(Clone)]
struct State {
    draft: Draft,
    tags: BTreeMap<String, Words>,
    /// The constraint commands since the last removal. pcs refuses a duplicate.
    constraints: BTreeSet<Words>,
    /// Whether the input lists the nodes, so that another name is probably a mistake.
    has_node_list: bool,
}

pub(super) struct Builder<'a> {
    state: State,
    pub(super) agents: Agents<'a>,
    /// Notes, warnings and omissions.
    pub(super) messages: Vec<Placed>,
    /// The place of the step that is being applied.
    place: String,
}

impl<'a> Builder<'a> {
    pub(super) fn new(agents: Agents<'a>) -> Self {
        let draft = Draft { nests_devices: true, ..Draft::new(&Configuration::default()) };
        let state = State { draft, tags: BTreeMap::new(), constraints: BTreeSet::new(), has_node_list: false };
        Self { state, agents, messages: Vec::new(), place: String::new() }
    }

    pub(super) const fn configuration(&self) -> &Configuration {
        &self.state.draft.configuration
    }

    pub(super) const fn configuration_mut(&mut self) -> &mut Configuration {
        &mut self.state.draft.configuration
    }

    pub(super) fn run(&mut self, steps: &[Placed]) {
        steps.chunks(BATCH_STEPS).for_each(|batch| self.run_batch(batch));
    }

    fn run_batch(&mut self, mut steps: &[Placed]) {
        while !steps.is_empty() {
            let (saved, count) = (self.state.clone(), self.messages.len());
            let failure = steps.iter().enumerate().find_map(|(index, (place, step))| {
                self.place.clone_from(place);
                Some((Some(index), self.apply(step).err()?))
            });
            let Some((index, why)) = failure.or_else(|| Some((None, self.check().err()?))) else { return };
            self.state = saved;
            self.messages.truncate(count);
            let failed = index.or((steps.len() == 1).then_some(0));
            let (before, after) = steps.split_at(failed.unwrap_or(steps.len() / 2));
            self.run_batch(before);
            self.messages.extend(failed.map(|_| (after[0].0.clone(), Step::LeftOut(why))));
            steps = &after[usize::from(failed.is_some())..];
        }
    }

    fn check(&mut self) -> Result<(), String> {
        self.state.draft.hints.clear();
        let configuration = self.configuration_mut();
        let result = check::uncover(configuration, &Configuration::default()).and_then(|()| check(configuration));
        result.map_err(|fault| fault.to_string())
    }

    fn say(&mut self, messages: impl IntoIterator<Item = Step>) {
        self.messages.extend(messages.into_iter().map(|message| (self.place.clone(), message)));
    }

    fn apply(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::Command(words) | Step::Fallback(words) => self.command(words),
            Step::Create(definition) => self.create(definition),
            Step::Update(definition) => self.update(definition),
            Step::AddOperation(id, operation) => self.add_operation(id, operation),
            Step::Group { id, members, position, origin } => self.group(id, members, position, *origin),
            Step::Clone { id, inner, is_promotable, meta, origin } => {
                self.clone_resource(id.as_deref(), inner, *is_promotable, meta, *origin)
            }
            Step::Constraint(words, origin) => self.constraint(words, *origin),
            Step::Remove(removal) => self.remove(removal),
            Step::Rename(from, to) => self.rename(from, to),
            Step::Tag(id, members) => {
                self.state.tags.insert(id.clone(), members.clone());
                Ok(())
            }
            Step::Teardown if self.configuration().services.is_empty() => Ok(()),
            Step::Teardown => {
                self.say([Step::Warning("the cluster is destroyed here; its resources are imported anyway".into())]);
                Ok(())
            }
            Step::Include(file) => {
                Err(format!("this loads {file}, which is not among the imported files; add it to them"))
            }
            Step::Note(_) | Step::Warning(_) | Step::LeftOut(_) => {
                self.say([step.clone()]);
                Ok(())
            }
        }
    }

    fn command(&mut self, all: &[String]) -> Result<(), String> {
        match all.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["node", "add", ..] => self.state.has_node_list = true,
            ["resource", "enable" | "disable" | "manage" | "unmanage", id] if self.state.tags.contains_key(id) => {
                let members = self.state.tags[id].clone();
                let each = |member: String| self.follow(&[&all[..2], &[member][..]].concat());
                return members.into_iter().try_for_each(each);
            }
            // A CIB may name one of Linux-HA's plugins.
            ["stonith", "create", id, kind, ref rest @ ..] => {
                let count = rest.iter().take_while(|word| word.contains('=')).count();
                let (mut kind, mut parameters) = (kind.to_owned(), pairs(&rest[..count])?);
                self.say(replace_plugin(&mut kind, &mut parameters)?);
                let head = [id.to_owned(), kind].into_iter().chain(joined(&parameters));
                return self.follow(&words("stonith create", head.chain(all[4 + count..].iter().cloned())));
            }
            _ => {}
        }
        self.follow(all)
    }

    /// Runs a shimai command. A node that it names is added if it is missing.
    fn follow(&mut self, words: &[String]) -> Result<(), String> {
        loop {
            match table::follow(&mut self.state.draft, words) {
                Ok(Outcome::Wish(Wish::Leave { .. })) => {
                    self.say([Step::Note(format!("once the cluster is running: shimai {}", words.join(" ")))]);
                }
                Ok(_) => {}
                Err(WordError::Unknown { what: "node", word, .. })
                    if !word.starts_with('-') && self.configuration().nodes.iter().all(|node| node.name != word) =>
                {
                    let add = super::step::words("node add", [&word]);
                    table::follow(&mut self.state.draft, &add).map_err(|error| error.to_string())?;
                    let warning = format!("{word} is not among the nodes that the input lists, and is added to them");
                    self.say(self.state.has_node_list.then_some(Step::Warning(warning)));
                    if self.configuration().nodes.iter().any(|node| node.name == word) {
                        continue;
                    }
                }
                Err(error) => return Err(error.to_string()),
            }
            return Ok(());
        }
    }
}
