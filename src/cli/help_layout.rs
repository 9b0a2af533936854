//! Lays out the help of `shimai`: the commands in groups, and examples below each common command.
//!
//! clap can only list subcommands under one heading, so the groups become part of the help template.

use clap::Command;
use clap::builder::Styles;
use shimai_cluster::state::timeline::Language;

use super::examples;
use super::language::{translate, translate_help};

/// The commands of the default help, which fits one screen.
const EVERYDAY: &[&str] = &[
    "status", "why", "volume", "snapshot", "backup", "restore", "mount", "schedule", "pool", "cluster", "node",
    "resource", "alert", "timeline", "demo",
];

/// The arguments of `help` that list more commands.
const ALL: &str = "all";
const DRBD: &str = "drbd";
const PCS: &str = "pcs";

/// Each group's topic, heading and commands, the most common first. The topic `all` lists every group.
const GROUPS: &[(&str, &str, &[&str])] = &[
    (ALL, "Getting started", &["status", "why", "wait", "demo", "import", "help"]),
    (ALL, "Volumes on a cluster", &["volume", "snapshot", "pool", "schedule", "operation"]),
    (
        ALL,
        "Backups and block devices",
        &[
            "backup",
            "backups",
            "restore",
            "mount",
            "umount",
            "checkpoint",
            "map",
            "attach-device",
            "detach-device",
            "check-device",
            "docker-plugin",
        ],
    ),
    (
        ALL,
        "Diagnosis and monitoring",
        &["top", "timeline", "lint", "check", "simulate", "drill", "bench", "runbook", "snmp"],
    ),
    (ALL, "Daemon commands", &["run-as-root", "shutdown", "replace-daemon", "wait-resume", "ready", "guard-devices"]),
    (
        PCS,
        "Cluster commands",
        &[
            "cluster",
            "resource",
            "constraint",
            "node",
            "quorum",
            "stonith",
            "fence",
            "property",
            "config",
            "alert",
            "service",
            "domain",
        ],
    ),
    (
        DRBD,
        "Resources in .res files",
        &["create-md", "up", "primary", "secondary", "down", "adjust", "resize", "sample-config"],
    ),
    (
        DRBD,
        "Replication commands",
        &[
            "verify",
            "differences",
            "repair",
            "split-brain",
            "connect",
            "disconnect",
            "attach",
            "detach",
            "invalidate",
            "invalidate-remote",
            "wait-connect",
            "wait-sync",
            "pause-sync",
            "resume-sync",
        ],
    ),
    (
        DRBD,
        "DRBD compatibility",
        &[
            "role",
            "cstate",
            "dstate",
            "proc",
            "events2",
            "dump",
            "dump-xml",
            "outdate",
            "new-current-uuid",
            "suspend-io",
            "resume-io",
            "disk-options",
            "net-options",
            "resource-options",
            "peer-device-options",
        ],
    ),
    (
        DRBD,
        "Metadata commands",
        &["dump-md", "restore-md", "wipe-md", "apply-al", "check-resize", "show-gi", "get-gi", "set-gi"],
    ),
];

/// The heading for commands that [`GROUPS`] does not name, so that a new command is never missing from the help.
const OTHER_HEADING: &str = "Other commands";

const FOOTER: &str = "Run `shimai help COMMAND` for the options of a command, and examples.";

const TOPICS_FOOTER: &str = "See also `shimai help drbd`, `shimai help pcs` and `shimai help all`.";

/// The start of a help template.
pub(super) const HEADER: &str = "{about-with-newline}\n{usage-heading} {usage}\n\n";

/// The width at which the help is wrapped on a wide terminal.
pub(super) const WIDTH_MAX: usize = 100;

/// A heading in clap's style.
pub(super) fn heading(text: &str) -> String {
    let style = *Styles::default().get_header();
    format!("{style}{text}:{style:#}\n")
}

/// Returns the program with its help translated and, for `shimai`, shortened and illustrated.
pub(super) fn with_help(language: Language, program: Command) -> Command {
    let program = translate_help(language, program);
    if program.get_name() != "shimai" {
        return program;
    }
    let everyday = section("Commands", list(EVERYDAY.iter().filter_map(|name| program.find_subcommand(name))));
    let template =
        [HEADER, &everyday, &translate(language, FOOTER), "\n", &translate(language, TOPICS_FOOTER)].concat();
    let program = program.mut_args(|it| if it.is_global_set() { it.help_heading("Global options") } else { it });
    let with_examples = |command: Command, name: &str| {
        let examples = examples::for_command(language, name);
        let lines: Vec<String> = examples.map(|(purpose, line)| format!("  # {purpose}\n  {line}\n")).collect();
        if lines.is_empty() { command } else { command.after_help(heading("Examples") + &lines.join("\n")) }
    };
    program.help_template(template).mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        with_examples(command, &name).mut_subcommands(|inner| {
            let name = format!("{name}-{}", inner.get_name());
            with_examples(inner, &name)
        })
    })
}

/// The help for `all`, `drbd` or `pcs`. `None` for any other topic.
pub(super) fn topic(language: Language, program: Command, topic: &str) -> Option<Command> {
    if ![ALL, DRBD, PCS].contains(&topic) {
        return None;
    }
    let program = translate_help(language, program);
    let mut template = HEADER.to_owned();
    template.extend(groups_of(language, &program, topic).into_iter().map(|(title, group)| section(&title, group)));
    if topic == ALL {
        template += &[&heading("Options"), "{options}\n\n"].concat();
    }
    Some(program.help_template(template + &translate(language, FOOTER)))
}

/// Splits the program into one copy per group, each with only that group's commands and preceded by its heading.
pub(super) fn groups(language: Language, program: &Command) -> Vec<(String, Command)> {
    groups_of(language, program, ALL)
}

fn groups_of(language: Language, program: &Command, topic: &str) -> Vec<(String, Command)> {
    let is_listed = |command: &Command| GROUPS.iter().any(|(.., names)| names.contains(&command.get_name()));
    let selected = GROUPS.iter().filter(|(own, ..)| topic == ALL || topic == *own);
    let others = program.get_subcommands().filter(|it| topic == ALL && !it.is_hide_set() && !is_listed(it));
    selected
        .map(|(_, title, names)| (*title, list(names.iter().filter_map(|name| program.find_subcommand(name)))))
        .chain([(OTHER_HEADING, list(others))])
        .filter(|(_, group)| group.has_subcommands())
        .map(|(title, group)| (translate(language, title), group))
        .collect()
}

/// A program that has only these commands, in this order.
fn list<'a>(commands: impl Iterator<Item = &'a Command>) -> Command {
    let ordered = commands.enumerate().map(|(position, command)| command.clone().display_order(position));
    Command::new("shimai").disable_help_subcommand(true).subcommands(ordered)
}

/// The part of a template that lists the commands of `group`.
fn section(title: &str, group: Command) -> String {
    let list = group.max_term_width(WIDTH_MAX).help_template("{subcommands}").render_help();
    [&heading(title), list.ansi().to_string().trim_end(), "\n\n"].concat()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::arguments::Arguments;

    fn help(language: Language, program: Command) -> String {
        topic(language, program, ALL).unwrap().render_help().to_string()
    }

    #[test]
    fn every_command_is_listed_exactly_once() {
        let program = Arguments::command();
        let help = help(Language::English, program.clone());
        for command in program.get_subcommands() {
            let count = help.lines().filter(|line| line.starts_with(&format!("  {command} "))).count();
            assert_eq!(
                count,
                usize::from(!command.is_hide_set()),
                "{command}: see GROUPS in cli/help_layout.rs\n{help}"
            );
        }
        for name in GROUPS.iter().flat_map(|(.., names)| *names).chain(EVERYDAY) {
            assert!(program.find_subcommand(name).is_some(), "GROUPS names {name}, which is not a command");
        }
    }

    #[test]
    fn groups_appear_in_order_with_status_first() {
        let help = help(Language::English, Arguments::command());
        let positions: Vec<usize> =
            GROUPS.iter().map(|(_, title, _)| help.find(&format!("\n{title}:\n")).unwrap()).collect();
        assert!(positions.is_sorted(), "{help}");
        assert!(help.contains("\nGetting started:\n  status "), "{help}");
        assert!(help.contains("\nOptions:\n  -c, --config <FILE>"), "{help}");
    }

    #[test]
    fn command_without_a_group_is_listed_under_other_commands() {
        let help = help(Language::English, Arguments::command().subcommand(Command::new("brand-new").about("New")));
        let (_, others) = help.split_once("\nOther commands:\n").expect("the heading is printed");
        assert!(others.contains("  brand-new "), "{help}");
    }

    #[test]
    fn japanese_help_translates_headings_and_example_purposes() {
        let mut program = with_help(Language::Japanese, Arguments::command());
        let all = help(Language::Japanese, Arguments::command());
        for (title, _) in groups(Language::Japanese, &program) {
            assert!(!title.is_ascii() && all.contains(&title), "{title}");
        }
        let help = program.find_subcommand_mut("up").unwrap().render_help().to_string();
        assert!(help.contains("\n  shimai up data\n"), "{help}");
        assert!(help.lines().filter(|line| line.starts_with("  # ")).all(|line| !line.is_ascii()), "{help}");
    }

    #[test]
    fn every_common_command_shows_an_example() {
        let mut program = with_help(Language::English, Arguments::command());
        for name in [0, 1, 4, 6, 7].into_iter().flat_map(|group| GROUPS[group].2).chain(EVERYDAY) {
            let help = program.find_subcommand_mut(name).unwrap().render_long_help().to_string();
            let (_, examples) = help.split_once("\nExamples:\n").unwrap_or_default();
            assert!(examples.contains(&format!("  shimai {name}")), "add an example for {name} to cli/examples.rs");
        }
    }
}
