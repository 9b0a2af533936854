//! Converts the configurations of other cluster managers into shimai commands.
//!
//! ```text
//! text ─▶ paste ─▶ transcript (pcs, crm, tools) · xml (cib, rgmanager) · blocks (corosync, keepalived) · heartbeat
//!      ─▶ steps ─▶ builder ─▶ hazards ─▶ disks ─▶ the commands that create the configuration
//! ```
//!
//! `typed` gives single commands of a running cluster to the same readers, and `adaptation` gives each change its disks.
//!
//! Invariants: every step passes the checks of a typed command. A step that fails is reported with its line, and
//! changes nothing. The members of a group keep their order.
//!
//! Not here: DRBD's own files, which need no conversion, and hazards that single lines show (`config`).

mod adaptation;
mod agents;
mod blocks;
mod builder;
mod cib;
mod cib_file;
mod crm;
mod disks;
mod heartbeat;
mod keepalived;
mod lines;
mod omission;
mod options;
mod paste;
mod pcs;
mod result_check;
mod rgmanager;
mod script;
mod shell;
mod step;
#[cfg(test)]
mod tests;
mod tools;
mod transcript;
mod typed;
mod xml;

pub use adaptation::{AdaptationError, DrbdSetup, adapt};
pub use cib_file::{CibEdit, CibEditError, edit_cib};
pub use typed::{TypedError, TypedFileError, import_typed, interpret_typed};

use std::collections::BTreeSet;

use agents::InstalledAgents;
use builder::{Builder, LocatedStep};
use shimai_cluster::agents::AgentMetadata;
use shimai_cluster::commands::{hazards, render};
use shimai_cluster::configuration::Primitive;
use shimai_cluster::configuration::tree::for_each_primitive;
use step::{ImportStep, ImportSteps, command};

/// The most changes in one file. That is more than the daemon accepts in one `config load`.
const STEPS_MAX: usize = 5000;

/// The one hazard that import fixes, and how. The fix changes nothing while the cluster has quorum.
const AUTO_FIXED_HAZARD: (&str, &str) = ("UNSAFE-2NODE", "property unset no-quorum-policy");

/// Collects input files, and converts them together.
#[derive(Debug, Default)]
pub struct Importer {
    devices: disks::DevicePaths,
    /// The names of the files, without their directories.
    files: BTreeSet<String>,
    steps: Vec<LocatedStep>,
    warnings: Vec<String>,
}

/// The result of an import.
#[derive(Debug, Default)]
pub struct Imported {
    /// Commands for `config load`, with notes and warnings as comments. Empty if no file configures a cluster.
    pub text: String,
    /// Warnings, and hazards with the commands that fix them.
    pub remarks: Vec<String>,
    /// What is missing from `text`, with file and line.
    pub left_out: Vec<String>,
}

impl Importer {
    /// Declares that the device at `path` belongs to `volume`, written as `RESOURCE/NUMBER`.
    pub fn name_device(&mut self, path: String, volume: String) {
        self.devices.insert(path, volume);
    }

    /// Adds a file. Its format is detected from the text.
    pub fn read(&mut self, file: &str, text: &str) {
        let text = paste::clean(text);
        for (device, volume) in disks::devices_in(&text) {
            self.devices.entry(device).or_insert(volume);
        }
        self.files.insert(paste::program(file).to_owned());
        let mut steps = steps(&text);
        let count = steps.iter().filter(|(_, step)| step.is_change() && !matches!(step, ImportStep::Remove(_))).count();
        if count > STEPS_MAX {
            steps = vec![(0, ImportStep::LeftOut(format!("{count} commands exceed the limit of {STEPS_MAX}")))];
        } else if count == 0 && !steps.iter().any(|(_, step)| matches!(step, ImportStep::LeftOut(_))) {
            self.warnings.push(format!("{file}: it contains no cluster configuration"));
        }
        let place = |line| if line == 0 { file.to_owned() } else { format!("{file}:{line}") };
        self.steps.extend(steps.into_iter().map(|(line, step)| (place(line), step)));
    }

    /// Converts the files without information about the installed agents.
    #[must_use]
    pub fn finish(self) -> Imported {
        self.finish_with_agents(&[], &mut |_| None)
    }

    /// Converts the files. `installed` lists the OCF agents as `ocf:PROVIDER:TYPE`, and `describe` returns the metadata
    /// of one of them. pcs takes the provider of an agent and the default timeouts from there.
    #[must_use]
    pub fn finish_with_agents(
        self,
        installed: &[String],
        describe: &mut dyn FnMut(&str) -> Option<AgentMetadata>,
    ) -> Imported {
        let Self { devices, files, mut steps, warnings: mut remarks } = self;
        steps.retain(|(_, step)| !matches!(step, ImportStep::Include(file) if files.contains(paste::program(file))));
        // An operation stores its timeout, so the default must be known before the first resource.
        let is_default = |words: &[String]| words.iter().take(3).eq(["resource", "op", "defaults"]);
        steps.sort_by_key(|(_, step)| match step {
            ImportStep::Fallback(_) => 0,
            ImportStep::Command(words) if is_default(words) => 1,
            _ => 2,
        });
        let mut builder = Builder::new(InstalledAgents::new(installed, describe));
        builder.run(&steps);
        let (id, fix) = AUTO_FIXED_HAZARD;
        if let Some(hazard) = hazards(builder.configuration()).into_iter().find(|hazard| hazard.id == id) {
            remarks.push(format!("{id}: {}\n  cured by: shimai {fix}", hazard.sentence));
            builder.run(&[(id.into(), command(fix, [""; 0]))]);
        }
        remarks.extend(hazards(builder.configuration()).iter().map(ToString::to_string));
        for_each_primitive(&mut builder.configuration_mut().services, &mut convert_fence_action);
        disks::convert_drbd_resources(&mut builder, &devices);
        result_check::check(&mut builder);
        report(&builder, remarks)
    }
}

fn report(builder: &Builder<'_>, mut remarks: Vec<String>) -> Imported {
    let mut comments = Vec::new();
    let mut left_out = Vec::new();
    let mut seen = BTreeSet::new();
    for (place, message) in &builder.messages {
        let (text, list) = match message {
            ImportStep::Warning(warning) | ImportStep::Unrecognized(warning) => {
                (format!("{place}: warning: {warning}"), Some(&mut remarks))
            }
            ImportStep::LeftOut(why) => (format!("{place}: LEFT-OUT: {why}"), Some(&mut left_out)),
            ImportStep::Note(note) => (note.clone(), None),
            _ => continue,
        };
        if seen.insert(text.clone()) {
            comments.push(format!("# {}", text.replace(['\n', '\\'], " ")));
            list.into_iter().for_each(|list| list.push(text.clone()));
        }
    }
    let commands = render(builder.configuration());
    if commands.is_empty() && left_out.is_empty() {
        remarks.extend((!comments.is_empty()).then(|| "the imported configuration is empty".to_owned()));
    }
    Imported { text: comments.into_iter().chain(commands).map(|line| line + "\n").collect(), remarks, left_out }
}

/// Pacemaker reads a fence device's `action=off` as `pcmk_reboot_action=off`. shimai accepts only the latter.
fn convert_fence_action(primitive: &mut Primitive) {
    if primitive.is_device()
        && let Some(action) = primitive.parameters.remove("action").filter(|it| !it.is_empty() && it != "reboot")
    {
        primitive.parameters.entry("pcmk_reboot_action".into()).or_insert(action);
    }
}

/// Splits a statement of crmsh that was typed as one argument. The error is a quote that is not closed.
pub fn split_statement(text: &str) -> Result<Vec<String>, char> {
    shell::plain_words(text)
}

fn steps(text: &str) -> ImportSteps {
    let is_command = |line: &str| {
        let line = paste::after_prompt(line).unwrap_or(line);
        paste::is_cluster_command(line) || crm::is_listing(line)
    };
    if text.trim_start().starts_with('<') && !paste::without_markup(text).lines().any(is_command) {
        return xml::steps(text);
    }
    if heartbeat::is_haresources(text) {
        return heartbeat::steps(text);
    }
    let mut steps = transcript::steps(text);
    let has_commands = steps.iter().any(|(_, step)| step.is_change());
    if blocks::is_present(text) {
        let has_prompts = text.lines().any(|line| paste::after_prompt(line).is_some() || line.starts_with("```"));
        let commands = std::mem::replace(&mut steps, blocks::steps(text, has_commands || has_prompts));
        steps.extend(commands.into_iter().filter(|_| has_commands || has_prompts));
    }
    if !has_commands && text.contains("(class=") {
        let hint = "the output of `pcs config` is not read; import the output of `pcs cluster cib` instead";
        steps.push((0, ImportStep::LeftOut(hint.into())));
    }
    match xml::embedded(text) {
        Some(_) if !has_commands => steps.extend(xml::steps(text)),
        // With Pacemaker on CMAN, cluster.conf has the nodes and commands define the rest.
        Some((document, _)) if document.trim_start().starts_with("<cluster") => {
            drop(steps.splice(0..0, xml::steps(text)))
        }
        Some(_) => {
            steps.push((0, ImportStep::Warning("only the commands are imported, not the XML between them".into())))
        }
        None => {}
    }
    steps
}
