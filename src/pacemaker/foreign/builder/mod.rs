//! Applies steps to a configuration. A step that fails changes nothing, and is reported with its place.
//!
//! Copying and checking the configuration costs as much as its size, so steps run in batches with one copy and one
//! check each. A batch that fails is undone and split.

mod constraint;
mod resource;

use std::collections::{BTreeMap, BTreeSet};

use super::agents::{InstalledAgents, replace_plugin};
use super::omission::Omission;
use super::step::{ImportStep, Words, joined, no_equivalent, pairs, words};
use shimai_cluster::commands::check;
use shimai_cluster::commands::draft::Draft;
use shimai_cluster::commands::secrets;
use shimai_cluster::commands::{AdminOperation, CommandError, HandlerOutcome, table};
use shimai_cluster::configuration::Configuration;
use shimai_model::shell;

const BATCH_STEPS: usize = 256;

/// A step, and its place in the input as `FILE:LINE`.
pub(super) type LocatedStep = (String, ImportStep);

/// What a failed batch must restore.
#[derive(Clone)]
struct BuilderState {
    draft: Draft,
    tags: BTreeMap<String, Words>,
    /// The constraint commands since the last removal. pcs refuses a duplicate.
    constraints: BTreeSet<Words>,
    /// Whether the input lists the nodes, so that another name is probably a mistake.
    has_node_list: bool,
}

pub(super) struct Builder<'a> {
    state: BuilderState,
    pub(super) agents: InstalledAgents<'a>,
    /// Notes, warnings and omissions.
    pub(super) messages: Vec<LocatedStep>,
    /// The place of the step that is being applied.
    location: String,
    /// Whether the steps are those of one typed command, and change a running cluster.
    is_typed: bool,
}

impl<'a> Builder<'a> {
    pub(super) fn new(agents: InstalledAgents<'a>) -> Self {
        Self::over(Draft { nests_devices: true, ..Draft::new(&Configuration::default()) }, agents)
    }

    fn over(draft: Draft, agents: InstalledAgents<'a>) -> Self {
        let state = BuilderState { draft, tags: BTreeMap::new(), constraints: BTreeSet::new(), has_node_list: false };
        Self { state, agents, messages: Vec::new(), location: String::new(), is_typed: false }
    }

    /// Applies the steps of a typed command, and returns the draft with the messages. The first step that fails ends that.
    pub(super) fn edit(
        mut draft: Draft,
        agents: InstalledAgents<'a>,
        steps: &[ImportStep],
    ) -> Result<(Draft, Vec<ImportStep>), Omission> {
        draft.hints.clear();
        let mut builder = Self { is_typed: true, ..Self::over(draft, agents) };
        steps.iter().try_for_each(|step| builder.apply(step))?;
        Ok((builder.state.draft, builder.messages.into_iter().map(|(_, message)| message).collect()))
    }

    pub(super) const fn configuration(&self) -> &Configuration {
        &self.state.draft.configuration
    }

    pub(super) const fn configuration_mut(&mut self) -> &mut Configuration {
        &mut self.state.draft.configuration
    }

    pub(super) fn run(&mut self, steps: &[LocatedStep]) {
        steps.chunks(BATCH_STEPS).for_each(|batch| self.run_batch(batch));
    }

    fn run_batch(&mut self, mut steps: &[LocatedStep]) {
        while !steps.is_empty() {
            let saved = self.state.clone();
            let count = self.messages.len();
            let failure = steps.iter().enumerate().find_map(|(index, (location, step))| {
                self.location.clone_from(location);
                Some((Some(index), self.apply(step).err()?))
            });
            let Some((index, why)) = failure.or_else(|| Some((None, self.check().err()?))) else { return };
            self.state = saved;
            self.messages.truncate(count);
            let failed = index.or((steps.len() == 1).then_some(0));
            let (before, after) = steps.split_at(failed.unwrap_or(steps.len() / 2));
            self.run_batch(before);
            self.messages.extend(failed.map(|_| (after[0].0.clone(), ImportStep::from(why))));
            steps = &after[usize::from(failed.is_some())..];
        }
    }

    fn check(&mut self) -> Result<(), Omission> {
        self.state.draft.hints.clear();
        let configuration = self.configuration_mut();
        let result =
            secrets::restore_secrets(configuration, &Configuration::default()).and_then(|()| check(configuration));
        result.map_err(Omission::from)
    }

    fn add_messages(&mut self, messages: impl IntoIterator<Item = ImportStep>) {
        self.messages.extend(messages.into_iter().map(|message| (self.location.clone(), message)));
    }

    fn apply(&mut self, step: &ImportStep) -> Result<(), Omission> {
        match step {
            ImportStep::Command(words) | ImportStep::Fallback(words) => self.command(words),
            ImportStep::Create(definition) => self.create(definition),
            ImportStep::Update(definition) => self.update(definition),
            ImportStep::AddOperation(id, operation) => self.add_operation(id, operation),
            ImportStep::Group { id, members, position, origin } => self.group(id, members, position, *origin),
            ImportStep::Clone { id, inner, is_promotable, meta, origin } => {
                self.clone_resource(id.as_deref(), inner, *is_promotable, meta, *origin)
            }
            ImportStep::Constraint(words, origin) => self.constraint(words, *origin),
            ImportStep::Remove(removal) => self.remove(removal),
            ImportStep::Rename(from, to) => self.rename(from, to),
            // Nothing stores a tag, so it would end with the command.
            ImportStep::Tag(..) if self.is_typed => Err(no_equivalent("tag")),
            ImportStep::Teardown if self.is_typed => Err(Omission::NoChange),
            ImportStep::Tag(id, members) => {
                self.state.tags.insert(id.clone(), members.clone());
                Ok(())
            }
            ImportStep::Teardown if self.configuration().services.is_empty() => Ok(()),
            ImportStep::Teardown => {
                self.add_messages([ImportStep::Warning(
                    "the cluster is destroyed here; its resources are imported anyway".into(),
                )]);
                Ok(())
            }
            ImportStep::Include(file) => Err(Omission::MissingFile { file: file.to_string() }),
            ImportStep::Note(_) | ImportStep::Warning(_) | ImportStep::Unrecognized(_) | ImportStep::LeftOut(_) => {
                self.add_messages([step.clone()]);
                Ok(())
            }
        }
    }

    fn command(&mut self, all: &[String]) -> Result<(), Omission> {
        match all.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["node", "add", ..] => self.state.has_node_list = true,
            ["resource", "enable" | "disable" | "manage" | "unmanage", id] if self.state.tags.contains_key(id) => {
                let members = self.state.tags[id].clone();
                let each = |member: String| self.run_command(&[&all[..2], &[member][..]].concat());
                return members.into_iter().try_for_each(each);
            }
            // A CIB may name one of Linux-HA's plugins.
            ["stonith", "create", id, kind, ref rest @ ..] => {
                let count = rest.iter().take_while(|word| word.contains('=')).count();
                let mut kind = kind.to_owned();
                let mut parameters = pairs(&rest[..count])?;
                self.add_messages(replace_plugin(&mut kind, &mut parameters)?);
                let head = [id.to_owned(), kind].into_iter().chain(joined(&parameters));
                return self.run_command(&words("stonith create", head.chain(all[4 + count..].iter().cloned())));
            }
            _ => {}
        }
        self.run_command(all)
    }

    /// Runs a shimai command. In an import, a node that it names is added if it is missing.
    fn run_command(&mut self, words: &[String]) -> Result<(), Omission> {
        loop {
            match table::run_command(&mut self.state.draft, words) {
                Ok(HandlerOutcome::Admin(_) | HandlerOutcome::Text(_)) if self.is_typed => {
                    return Err(Omission::NoChange);
                }
                Err(error) if self.is_typed => return Err(error.into()),
                Ok(HandlerOutcome::Admin(AdminOperation::MoveAway { .. })) => {
                    self.add_messages([ImportStep::Note(format!(
                        "once the cluster is running: shimai {}",
                        shell::join(words)
                    ))]);
                }
                Ok(_) => {}
                Err(CommandError::Unknown { what: "node", word, .. })
                    if !word.starts_with('-') && self.configuration().nodes.iter().all(|node| node.name != word) =>
                {
                    let add = super::step::words("node add", [&word]);
                    table::run_command(&mut self.state.draft, &add)?;
                    let warning = format!("{word} is not among the nodes that the input lists, and is added to them");
                    self.add_messages(self.state.has_node_list.then_some(ImportStep::Warning(warning)));
                    if self.configuration().nodes.iter().any(|node| node.name == word) {
                        continue;
                    }
                }
                Err(error) => return Err(error.into()),
            }
            return Ok(());
        }
    }
}
