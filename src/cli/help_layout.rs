//! Lays out the help of `shimai`: the commands in groups, and examples below each common command.
//!
//! clap can only list subcommands under one heading, so the groups become part of the help template.

use clap::Command;

use super::examples;
use super::language::{translate, translate_help};
use crate::cluster::report::timeline::Language;

/// Each heading with its commands, the most common first.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Getting started",
        &["status", "why", "create-md", "up", "primary", "secondary", "down", "demo", "import", "help"],
    ),
    ("Volumes on a cluster", &["volume", "snapshot", "pool", "schedule", "operation", "run-as-root"]),
    (
        "Volume commands",
        &[
            "adjust",
            "resize",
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
            "sample-config",
            "shutdown",
            "replace-daemon",
            "wait-resume",
        ],
    ),
    (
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
        "Backups and block devices",
        &["backup", "restore", "checkpoint", "map", "attach-device", "detach-device", "check-device"],
    ),
    (
        "Diagnosis and monitoring",
        &["top", "timeline", "lint", "check", "simulate", "drill", "bench", "runbook", "snmp"],
    ),
    (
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
        "Metadata commands",
        &["dump-md", "restore-md", "wipe-md", "apply-al", "check-resize", "show-gi", "get-gi", "set-gi"],
    ),
];

/// The heading for commands that [`GROUPS`] does not name, so that a new command is never missing from the help.
const OTHER_HEADING: &str = "Other commands";

const FOOTER: &str = "Run `shimai help COMMAND` for the options of a command, and examples.";

/// Returns the program with its help translated and, for `shimai`, grouped and illustrated.
pub(super) fn with_help(language: Language, program: Command) -> Command {
    let program = translate_help(language, program);
    if program.get_name() != "shimai" {
        return program;
    }
    let style = *program.get_styles().get_header();
    let heading = |text: &str| format!("{style}{text}:{style:#}\n");
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (title, group) in groups(language, &program) {
        let list = group.max_term_width(100).help_template("{subcommands}").render_help();
        template += &[&heading(&title), list.ansi().to_string().trim_end(), "\n\n"].concat();
    }
    template += &[&heading("Options"), "{options}{after-help}"].concat();
    let with_examples = |command: Command, name: &str| {
        let examples = examples::for_command(language, name);
        let lines: Vec<String> = examples.map(|(purpose, line)| format!("  # {purpose}\n  {line}\n")).collect();
        if lines.is_empty() { command } else { command.after_help(heading("Examples") + &lines.join("\n")) }
    };
    program.help_template(template).after_help(translate(language, FOOTER)).mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        with_examples(command, &name).mut_subcommands(|inner| {
            let name = format!("{name}-{}", inner.get_name());
            with_examples(inner, &name)
        })
    })
}

/// Splits the program into one copy per group, each with only that group's commands and preceded by its heading.
pub(super) fn groups(language: Language, program: &Command) -> Vec<(String, Command)> {
    let visible = || program.get_subcommands().filter(|command| !command.is_hide_set());
    let is_listed = |command: &Command| GROUPS.iter().any(|(_, names)| names.contains(&command.get_name()));
    let find = |name: &&str| visible().find(|command| command.get_name() == *name);
    let mut groups: Vec<(&str, Vec<&Command>)> =
        GROUPS.iter().map(|(title, names)| (*title, names.iter().filter_map(find).collect())).collect();
    groups.push((OTHER_HEADING, visible().filter(|command| !is_listed(command)).collect()));
    groups.retain(|(_, commands)| !commands.is_empty());
    let copy = |commands: Vec<&Command>| {
        let ordered =
            commands.into_iter().enumerate().map(|(position, command)| command.clone().display_order(position));
        Command::new("shimai").disable_help_subcommand(true).subcommands(ordered)
    };
    groups.into_iter().map(|(title, commands)| (translate(language, title), copy(commands))).collect()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::arguments::Arguments;

    fn help(language: Language, program: Command) -> String {
        with_help(language, program).render_help().to_string()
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
        for name in GROUPS.iter().flat_map(|(_, names)| *names) {
            assert!(program.find_subcommand(name).is_some(), "GROUPS names {name}, which is not a command");
        }
    }

    #[test]
    fn groups_appear_in_order_with_status_first() {
        let help = help(Language::English, Arguments::command());
        let positions: Vec<usize> =
            GROUPS.iter().map(|(title, _)| help.find(&format!("\n{title}:\n")).unwrap()).collect();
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
        for (title, _) in groups(Language::Japanese, &program) {
            assert!(!title.is_ascii() && program.render_help().to_string().contains(&title), "{title}");
        }
        let help = program.find_subcommand_mut("up").unwrap().render_help().to_string();
        assert!(help.contains("\n  shimai up data\n"), "{help}");
        assert!(help.lines().filter(|line| line.starts_with("  # ")).all(|line| !line.is_ascii()), "{help}");
    }

    #[test]
    fn every_common_command_shows_an_example() {
        let mut program = with_help(Language::English, Arguments::command());
        for name in GROUPS[..3].iter().flat_map(|(_, names)| *names) {
            let help = program.find_subcommand_mut(name).unwrap().render_long_help().to_string();
            let (_, examples) = help.split_once("\nExamples:\n").unwrap_or_default();
            assert!(examples.contains(&format!("  shimai {name}")), "add an example for {name} to cli/examples.rs");
        }
    }
}
