//! Parses a `drbdsetup` command line, for queries and state changes. It identifies resources by name, volumes by minor
//! number and peers by node ID.

use super::wait::WaitOptions;
use super::{OWN_OPTIONS, Tool, ToolCommand, ToolError, convert_flag, option, refuse_unsupported, take_net_timeout};

/// Exit code: wrong usage. It differs from that of `drbdadm`.
const EXIT_USAGE: u8 = 20;

/// The positional arguments that a command takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArgumentForm {
    /// The command takes an optional resource name or `all`.
    Any,
    /// `RESOURCE`, or the `MINOR` of 8.4.
    Resource,
    /// `RESOURCE PEER`, or the `MINOR` of 8.4.
    Peer,
    /// `RESOURCE PEER VOLUME`, or the `MINOR` of 8.4.
    PeerVolume,
    /// The command takes a minor number.
    Minor,
}

/// Each `drbdsetup` command, with its `shimai` equivalent and its argument form.
const COMMANDS: [(&str, &str, ArgumentForm); 36] = [
    ("status", "status", ArgumentForm::Any),
    ("events2", "events2", ArgumentForm::Any),
    ("sh-status", "status", ArgumentForm::Any),
    ("role", "role", ArgumentForm::Resource),
    ("state", "role", ArgumentForm::Resource),
    ("primary", "primary", ArgumentForm::Resource),
    ("secondary", "secondary", ArgumentForm::Resource),
    ("down", "down", ArgumentForm::Resource),
    ("wait-connect-resource", "wait-connect", ArgumentForm::Resource),
    ("wait-sync-resource", "wait-sync", ArgumentForm::Resource),
    ("cstate", "cstate", ArgumentForm::Peer),
    ("connect", "connect", ArgumentForm::Peer),
    ("disconnect", "disconnect", ArgumentForm::Peer),
    ("wait-connect-connection", "wait-connect", ArgumentForm::Peer),
    ("wait-sync-connection", "wait-sync", ArgumentForm::Peer),
    ("show-gi", "show-gi", ArgumentForm::PeerVolume),
    ("get-gi", "get-gi", ArgumentForm::PeerVolume),
    ("invalidate-remote", "invalidate-remote", ArgumentForm::PeerVolume),
    ("pause-sync", "pause-sync", ArgumentForm::PeerVolume),
    ("resume-sync", "resume-sync", ArgumentForm::PeerVolume),
    ("wait-connect-volume", "wait-connect", ArgumentForm::PeerVolume),
    ("wait-sync-volume", "wait-sync", ArgumentForm::PeerVolume),
    ("wait-connect", "wait-connect", ArgumentForm::Minor),
    ("dstate", "dstate", ArgumentForm::Minor),
    ("detach", "detach", ArgumentForm::Minor),
    ("invalidate", "invalidate", ArgumentForm::Minor),
    ("outdate", "outdate", ArgumentForm::Minor),
    ("resize", "resize", ArgumentForm::Minor),
    ("check-resize", "check-resize", ArgumentForm::Minor),
    ("suspend-io", "suspend-io", ArgumentForm::Minor),
    ("resume-io", "resume-io", ArgumentForm::Minor),
    ("new-current-uuid", "new-current-uuid", ArgumentForm::Minor),
    ("disk-options", "disk-options", ArgumentForm::Minor),
    ("net-options", "net-options", ArgumentForm::Peer),
    ("resource-options", "resource-options", ArgumentForm::Resource),
    ("peer-device-options", "peer-device-options", ArgumentForm::PeerVolume),
];

/// The unsupported commands, each with the alternative.
const UNSUPPORTED: [(&str, &str); 2] = [
    (
        "show",
        "is not supported: `drbdadm dump` prints the configuration, and `drbdadm -d adjust` shows how the running \
         state differs",
    ),
    ("events", "is not supported: it is a DRBD 8.4 command, so use `events2` instead"),
];

impl ArgumentForm {
    const fn text(self) -> &'static str {
        match self {
            Self::Any => "[RESOURCE|all]",
            Self::Resource => "RESOURCE, or a minor number",
            Self::Peer => "RESOURCE PEER_NODE_ID, or a minor number",
            Self::PeerVolume => "RESOURCE PEER_NODE_ID VOLUME, or a minor number",
            Self::Minor => "a minor number",
        }
    }
}

/// Parses the arguments of `drbdsetup`.
pub(super) fn parse(arguments: &[String]) -> Result<ToolCommand, ToolError> {
    let mut common = Vec::new();
    let mut options = Vec::new();
    let mut positional = Vec::new();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        match option(argument) {
            Some(("help", _)) => return Ok(ToolCommand::Text(help())),
            Some((own, value)) if OWN_OPTIONS.contains(&own) || own == "config" => {
                let value = value.map(str::to_owned).or_else(|| rest.next().cloned());
                let value = value.ok_or_else(|| usage_error(format!("option --{own} needs a value")))?;
                common.extend([format!("--{own}"), value]);
            }
            Some(("color", value)) => options.extend(color(value)?),
            Some(_) => options.extend(convert_flag(argument)),
            None if argument.starts_with('-') => return Err(usage_error(format!("invalid option {argument}"))),
            None => positional.push(argument.as_str()),
        }
    }
    let Some((&command, about)) = positional.split_first() else {
        return Err(usage_error("a command is missing".into()));
    };
    if command == "help" {
        return Ok(ToolCommand::Text(help()));
    }
    if let Some((_, why)) = UNSUPPORTED.iter().find(|(name, _)| *name == command) {
        return Err(usage_error(format!("{command} {why}")));
    }
    let Some(&(_, verb, form)) = COMMANDS.iter().find(|(name, ..)| *name == command) else {
        return Err(usage_error(format!(
            "unknown command {command:?}: see `drbdsetup help`; bring resources up with `drbdadm up`"
        )));
    };
    if verb == "events2" {
        // Events have no colours.
        options.retain(|option| option != "--color=never" && option != "--color=auto");
    }
    if command == "sh-status" {
        options.push("--shell".to_owned());
    }
    refuse_unsupported(verb, &options).map_err(|error| usage_error(error.to_string()))?;
    take_net_timeout(verb, &mut common, &mut options);
    let has_own_limit = common.iter().any(|argument| argument == "--timeout");
    let waits = verb.starts_with("wait-") && !has_own_limit;
    let wait_options = waits
        .then(|| WaitOptions::parse(command, &options))
        .transpose()
        .map_err(|error| usage_error(error.to_string()))?;
    let named = |target: String| {
        let common = common.clone();
        if let Some(wait_options) = wait_options {
            return ToolCommand::Wait {
                tool: Tool::Drbdsetup,
                command: verb,
                wait_options,
                common,
                targets: vec![target],
            };
        }
        let arguments = common.into_iter().chain([verb.to_owned()]).chain(options.iter().cloned());
        ToolCommand::Commands(vec![arguments.chain([target]).collect()])
    };
    let wrong = || usage_error(format!("{command} needs {}", form.text()));
    let number = |argument: &str| {
        argument.parse().map_err(|_| usage_error(format!("invalid node id {argument:?}: expected 0 to 31")))
    };
    match (form, about) {
        (ArgumentForm::Any, []) => Ok(named("all".into())),
        (ArgumentForm::Any, [resource]) => Ok(named((*resource).into())),
        (ArgumentForm::Resource | ArgumentForm::Peer | ArgumentForm::PeerVolume | ArgumentForm::Minor, [only]) => {
            let target = match (minor(only), form) {
                (Some(minor), _) => format!("minor-{minor}"),
                (None, ArgumentForm::Resource) => (*only).into(),
                _ => return Err(wrong()),
            };
            Ok(named(target))
        }
        (ArgumentForm::Peer, [resource, peer]) => Ok(ToolCommand::OfPeer {
            peer: number(peer)?,
            resource: (*resource).into(),
            common: common.clone(),
            command_to_run: Box::new(named((*resource).into())),
        }),
        (ArgumentForm::PeerVolume, [resource, peer, volume]) => Ok(ToolCommand::OfPeer {
            peer: number(peer)?,
            resource: (*resource).into(),
            common: common.clone(),
            command_to_run: Box::new(named(format!("{resource}/{volume}"))),
        }),
        _ => Err(wrong()),
    }
}

/// Parses a minor number, written as `N` or `/dev/drbdN`.
fn minor(argument: &str) -> Option<u32> {
    argument.strip_prefix("/dev/drbd").unwrap_or(argument).parse().ok()
}

fn color(value: Option<&str>) -> Result<Option<String>, ToolError> {
    match value {
        None | Some("always" | "yes") => Ok(Some("--color=always".into())),
        Some("never" | "no") => Ok(Some("--color=never".into())),
        Some("auto") => Ok(Some("--color=auto".into())),
        Some(other) => Err(usage_error(format!("invalid colour mode {other:?}: expected always, auto or never"))),
    }
}

fn usage_error(message: String) -> ToolError {
    ToolError { message, exit: EXIT_USAGE }
}

fn help() -> String {
    let mut text = "USAGE: drbdsetup command {arguments} [options]\n\nThis is shimai running as drbdsetup. For the \
                    options of a command, see `shimai COMMAND --help`.\n\nCommands:\n"
        .to_owned();
    for (name, _, form) in COMMANDS {
        text.push_str(&format!("    {name}: {}\n", form.text()));
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::arguments::Arguments;

    fn parse_line(line: &str) -> Result<ToolCommand, ToolError> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    /// Returns the `shimai` command that `line` translates to, followed by `@` and the required peer, if any.
    fn command(line: &str) -> String {
        fn command_text(tool_command: ToolCommand) -> String {
            match tool_command {
                ToolCommand::Commands(commands) => commands.concat().join(" "),
                ToolCommand::Wait { tool: Tool::Drbdsetup, command, targets, .. } => {
                    format!("{command} {}", targets.join(" "))
                }
                ToolCommand::OfPeer { peer, command_to_run: tool_command, .. } => {
                    format!("{} @{peer}", command_text(*tool_command))
                }
                other => panic!("{other:?}"),
            }
        }
        let arguments =
            command_text(parse_line(line).unwrap_or_else(|error_message| panic!("{line}: {error_message:?}")));
        let parsed = format!("shimai {}", arguments.split(" @").next().unwrap_or_default());
        assert!(Arguments::try_parse_from(parsed.split(' ')).is_ok(), "{parsed}");
        arguments
    }

    #[test]
    fn commands_are_known_to_shimai() {
        for (_, verb, _) in COMMANDS {
            assert!(Arguments::command().find_subcommand(verb).is_some(), "{verb}");
        }
    }

    #[test]
    fn drbdsetup_syntax_of_versions_8_and_9_is_accepted() {
        for (line, expected) in [
            ("status", "status all"),
            (
                "status data --verbose --statistics --json --color=no",
                "status --verbose --statistics --json --color=never data",
            ),
            ("status all --color", "status --color=always all"),
            ("events2", "events2 all"),
            ("events2 --now --color=never data", "events2 --now data"),
            ("events2 --full --poll", "events2 --full --poll all"),
            ("role data", "role data"),
            ("role 3", "role minor-3"),
            ("state /dev/drbd3", "role minor-3"),
            ("cstate data 1", "cstate data @1"),
            ("cstate 0", "cstate minor-0"),
            ("dstate 7", "dstate minor-7"),
            ("show-gi data 1 2", "show-gi data/2 @1"),
            ("show-gi 4", "show-gi minor-4"),
            ("primary data --force", "primary --force data"),
            ("disconnect data 0 --force", "disconnect --force data @0"),
            ("--run-dir /r role data", "--run-dir /r role data"),
            ("disk-options 3 --set-defaults --disk-timeout=9", "disk-options --set-defaults --disk-timeout=9 minor-3"),
            ("primary data --force=yes", "primary --force data"),
            ("sh-status data", "status --shell data"),
            (
                "wait-connect /dev/drbd3 --wfc-timeout=5 --degr-wfc-timeout=5 --outdated-wfc-timeout=5",
                "wait-connect minor-3",
            ),
            ("wait-connect-resource data --wfc-timeout=0", "wait-connect data"),
            ("wait-sync-volume data 1 2", "wait-sync data/2 @1"),
            ("--timeout 5 wait-connect 3", "--timeout 5 wait-connect minor-3"),
        ] {
            assert_eq!(command(line), expected, "{line}");
        }
    }

    #[test]
    fn invalid_command_line_is_refused_with_a_message() {
        for (line, error_message) in [
            ("", "a command is missing"),
            ("cstate data", "cstate needs RESOURCE PEER_NODE_ID, or a minor number"),
            ("dstate data", "dstate needs a minor number"),
            ("role", "role needs RESOURCE, or a minor number"),
            ("status data logs", "status needs [RESOURCE|all]"),
            ("cstate data bravo", "invalid node id \"bravo\": expected 0 to 31"),
            ("status -x", "invalid option -x"),
            ("status --color=blue", "invalid colour mode \"blue\": expected always, auto or never"),
        ] {
            assert_eq!(parse_line(line), Err(ToolError { message: error_message.into(), exit: 20 }), "{line}");
        }
        for line in ["attach 0 /dev/a /dev/a internal", "new-resource data 0", "lint"] {
            assert!(parse_line(line).unwrap_err().message.contains("unknown command"), "{line}");
        }
        for (name, why) in UNSUPPORTED {
            assert_eq!(parse_line(name), Err(usage_error(format!("{name} {why}"))));
        }
    }
}
