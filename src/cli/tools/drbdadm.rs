//! Parses a `drbdadm` command line: general options in any position, a command, targets and the command's options.

use shimai_config::options::{Kind, Settable};

use super::shell::Query;
use super::wait::WaitOptions;
use super::{OWN_OPTIONS, Tool, ToolCommand, ToolError, convert_flag, option, refuse_unsupported, take_net_timeout};

/// Exit code: wrong usage.
const EXIT_USAGE: u8 = 1;

/// The `drbdadm` commands that `shimai` has under the same name.
const VERBS: [&str; 37] = [
    "adjust",
    "apply-al",
    "attach",
    "check-resize",
    "connect",
    "create-md",
    "cstate",
    "detach",
    "disk-options",
    "disconnect",
    "down",
    "dstate",
    "dump",
    "dump-md",
    "dump-xml",
    "get-gi",
    "invalidate",
    "invalidate-remote",
    "net-options",
    "new-current-uuid",
    "outdate",
    "pause-sync",
    "peer-device-options",
    "primary",
    "resize",
    "resource-options",
    "resume-io",
    "resume-sync",
    "role",
    "secondary",
    "set-gi",
    "show-gi",
    "status",
    "suspend-io",
    "up",
    "verify",
    "wait-connect",
];
/// Further `drbdadm` commands, each with its `shimai` equivalent.
const RENAMED: [(&str, &str); 7] = [
    ("adjust-with-progress", "adjust"),
    ("sh-status", "status"),
    ("state", "role"),
    ("wait-con-int", "wait-connect"),
    ("wait-connect-resource", "wait-connect"),
    ("wait-sync", "wait-sync"),
    ("wipe-md", "wipe-md"),
];
/// The commands that apply to all resources if no target is given.
const WITHOUT_TARGET: [&str; 3] = ["status", "dump", "dump-xml"];

/// The unsupported commands, each with the reason and the alternative.
const UNSUPPORTED: [(&[&str], &str); 5] = [
    (
        &["new-resource", "new-minor", "new-peer", "new-path"],
        "is a step of configuring the kernel module, which shimai does not use: use `up` to start a resource and \
         `adjust` to apply configuration changes",
    ),
    (
        &["del-minor", "del-peer", "del-path"],
        "is a step of unconfiguring the kernel module, which shimai does not use: use `disconnect` to end a \
         connection, `down` to stop a resource and `adjust` to apply configuration changes",
    ),
    (&["proxy-up", "proxy-down"], "is for DRBD Proxy, which is not supported: the nodes connect directly"),
    (
        &["forget-peer"],
        "is not supported, because a resource has one peer: run `drbdmeta … forget-peer` on the metadata while the \
         resource is down",
    ),
    (
        &[
            "after-resync-target",
            "before-resync-source",
            "before-resync-target",
            "disconnected",
            "fence-peer",
            "initial-split-brain",
            "local-io-error",
            "out-of-sync",
            "pri-lost",
            "pri-lost-after-sb",
            "pri-on-incon-degr",
            "quorum-lost",
            "split-brain",
            "unfence-peer",
        ],
        "is a handler that the kernel calls: shimaid runs the configured handlers itself",
    ),
];

/// The command options that take a value, which may be a separate argument.
const OPTIONS_WITH_VALUE: [&str; 12] = [
    "max-peers",
    "al-stripes",
    "al-stripe-size-kB",
    "peer-max-bio-size",
    "format",
    "color",
    "size",
    "start",
    "stop",
    "wfc-timeout",
    "degr-wfc-timeout",
    "outdated-wfc-timeout",
];

/// The `--version` output that agents parse: the emulated drbd-utils version, and the kernel module version whose
/// protocol shimai speaks.
const VERSIONS: &str = "\
DRBDADM_API_VERSION=2
DRBD_KERNEL_VERSION_CODE=0x08040b
DRBD_KERNEL_VERSION=8.4.11
DRBDADM_VERSION_CODE=0x091600
DRBDADM_VERSION=9.22.0
";

/// The arguments of a command line, grouped by kind.
#[derive(Default)]
struct SortedArguments {
    common: Vec<String>,
    verb: Option<String>,
    /// An argument with colons before the command: the generation identifiers for `set-gi`.
    identifiers: Option<String>,
    /// The peer that all targets refer to (`--peer`, as in DRBD 8.4).
    peer: Option<String>,
    targets: Vec<String>,
    options: Vec<String>,
    is_dry_run: bool,
    is_verbose: bool,
}

/// Parses the arguments of `drbdadm`.
pub(super) fn parse(arguments: &[String]) -> Result<ToolCommand, ToolError> {
    let mut sorted = SortedArguments::default();
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let next = |value: Option<&str>, name: &str, rest: &mut std::slice::Iter<'_, String>| {
            let value = value.map(str::to_owned).or_else(|| rest.next().cloned());
            value.ok_or_else(|| usage_error(format!("option {name} needs a value")))
        };
        if let Some((name, value)) = option(argument) {
            match name {
                "version" => return Ok(ToolCommand::Text(VERSIONS.into())),
                "help" => return Ok(ToolCommand::Text(help())),
                "dry-run" => sorted.is_dry_run = true,
                "verbose" => sorted.is_verbose = true,
                "stacked" => return Err(stacked_error()),
                "config-file" => sorted.configuration(next(value, argument, &mut rest)?),
                "peer" => sorted.peer = Some(next(value, argument, &mut rest)?),
                "sh-varname" => drop(next(value, argument, &mut rest)?),
                "config-to-test" | "config-to-exclude" | "drbdsetup" | "drbdmeta" | "drbd-proxy-ctl"
                | "setup-option" => return Err(unknown_option_error(argument)),
                own if OWN_OPTIONS.contains(&own) => {
                    sorted.common.extend([format!("--{own}"), next(value, argument, &mut rest)?]);
                }
                valued if OPTIONS_WITH_VALUE.contains(&valued) || is_setting(valued) => {
                    let value = next(value, argument, &mut rest)?;
                    sorted.options.push(format!("--{valued}={value}"));
                }
                // The spelling of DRBD 8.4 and earlier.
                "overwrite-data-of-peer" => sorted.options.push("--force".into()),
                _ => sorted.options.extend(convert_flag(argument)),
            }
        } else if let Some(letters) =
            argument.strip_prefix('-').filter(|letters| !letters.is_empty() && *letters != "-")
        {
            for (at, letter) in letters.char_indices() {
                let attached = Some(letters.get(at + letter.len_utf8()..).unwrap_or_default());
                let attached = attached.filter(|text| !text.is_empty());
                match letter {
                    'V' => return Ok(ToolCommand::Text(VERSIONS.into())),
                    'h' => return Ok(ToolCommand::Text(help())),
                    'd' => sorted.is_dry_run = true,
                    'v' => sorted.is_verbose = true,
                    'S' => return Err(stacked_error()),
                    'c' => sorted.configuration(next(attached, argument, &mut rest)?),
                    'n' => drop(next(attached, argument, &mut rest)?),
                    'P' => sorted.peer = Some(next(attached, argument, &mut rest)?),
                    't' | 'E' | 's' | 'm' | 'p' | 'W' => return Err(unknown_option_error(argument)),
                    _ => return Err(usage_error(format!("invalid option -- '{letter}'"))),
                }
                if matches!(letter, 'c' | 'n' | 'P') {
                    break;
                }
            }
        } else if argument == "--" {
            // The command's options follow. They are recognized in the same way as before `--`.
        } else if sorted.verb.is_none() && argument.contains(':') {
            sorted.identifiers = Some(argument.clone());
        } else if sorted.verb.is_none() {
            sorted.verb = Some(argument.clone());
        } else {
            sorted.targets.push(argument.clone());
        }
    }
    sorted.into_command()
}

impl SortedArguments {
    fn configuration(&mut self, path: String) {
        self.common.extend(["--config".to_owned(), path]);
    }

    fn into_command(mut self) -> Result<ToolCommand, ToolError> {
        let Some(verb) = self.verb.take() else { return Err(usage_error("a command is missing".into())) };
        if verb == "help" {
            return Ok(ToolCommand::Text(help()));
        }
        if let Some(peer) = &self.peer {
            self.targets.iter_mut().for_each(|target| *target = with_peer(target, peer));
        }
        if let Some(query) = Query::named(&verb) {
            if let Some(option) = self.options.first() {
                return Err(usage_error(format!("{verb} has no option {option}")));
            }
            if self.targets.is_empty() && query.needs_target() {
                return Err(usage_error("No resource names specified".into()));
            }
            return Ok(ToolCommand::Shell { query, common: self.common, targets: self.targets });
        }
        if let Some((_, why)) = UNSUPPORTED.iter().find(|(verbs, _)| verbs.contains(&verb.as_str())) {
            return Err(usage_error(format!("{verb} {why}")));
        }
        if verb == "hidden-commands" {
            return Ok(ToolCommand::Text(help()));
        }
        if verb == "wait-con-int" {
            // This command runs at boot and waits for all resources.
            self.targets = vec!["all".to_owned()];
        }
        let renamed = RENAMED.iter().find(|(name, _)| *name == verb).map(|(_, name)| *name);
        let Some(command) = renamed.or_else(|| VERBS.iter().copied().find(|name| *name == verb)) else {
            return Err(usage_error(format!("Unknown command '{verb}'")));
        };
        if self.targets.is_empty() && !WITHOUT_TARGET.contains(&command) {
            return Err(usage_error("No resource names specified".into()));
        }
        if self.is_dry_run {
            match command {
                "adjust" => self.options.push("--dry-run".into()),
                "dump" | "dump-xml" => {}
                _ => return Err(dry_run_error(command)),
            }
        }
        if verb == "sh-status" {
            self.options.push("--shell".into());
        } else if self.is_verbose && command == "status" {
            self.options.push("--verbose".into());
        }
        refuse_unsupported(command, &self.options).map_err(|error| usage_error(error.to_string()))?;
        take_net_timeout(command, &mut self.common, &mut self.options);
        let has_own_limit = self.common.iter().any(|argument| argument == "--timeout");
        if command.starts_with("wait-") && !has_own_limit {
            return self.wait(command);
        }
        match (&self.identifiers, command) {
            (None, "set-gi") => {
                return Err(usage_error(
                    "set-gi needs identifiers: drbdadm -- IDENTIFIERS set-gi RESOURCE/VOLUME".into(),
                ));
            }
            (Some(argument), other) if other != "set-gi" => {
                return Err(usage_error(format!("{argument:?} must come after {other}")));
            }
            _ => {}
        }
        let whole = |target: Option<&String>| {
            let mut arguments = self.common.clone();
            arguments.push(command.into());
            arguments.extend(self.options.iter().cloned());
            arguments.extend(target.cloned());
            arguments.extend(self.identifiers.clone());
            arguments
        };
        Ok(ToolCommand::Commands(match &self.targets[..] {
            [] => vec![whole(None)],
            targets => targets.iter().map(|target| whole(Some(target))).collect(),
        }))
    }
}

/// Rewrites a target as `RESOURCE:PEER[/VOLUME]`, unless it already names a peer or names no resource.
fn with_peer(target: &str, peer: &str) -> String {
    if target.contains(':') || target == "all" || target.starts_with("minor-") {
        return target.to_owned();
    }
    match target.split_once('/') {
        Some((name, number)) => format!("{name}:{peer}/{number}"),
        None => format!("{target}:{peer}"),
    }
}

/// True if `name` is a non-boolean option of `disk-options` or a similar command, whose value may be a separate
/// argument.
fn is_setting(name: &str) -> bool {
    let found = Settable::ALL.iter().find_map(|settable| settable.find(name));
    found.is_some_and(|spec| spec.kind != Kind::Boolean)
}

fn usage_error(message: String) -> ToolError {
    ToolError { message, exit: EXIT_USAGE }
}

fn stacked_error() -> ToolError {
    usage_error("stacked resources are not supported, so there is nothing to do in stacked mode".into())
}

fn unknown_option_error(argument: &str) -> ToolError {
    usage_error(format!(
        "option {argument} is not supported: shimai calls no other tool and reads one configuration (-c)"
    ))
}

fn dry_run_error(verb: &str) -> ToolError {
    usage_error(format!("{verb} has no dry run, because it runs no other commands; `adjust --dry-run` has one"))
}

impl SortedArguments {
    /// Builds a wait command, whose timeouts come from its options or else the configuration.
    fn wait(self, command: &'static str) -> Result<ToolCommand, ToolError> {
        let wait_options =
            WaitOptions::parse(command, &self.options).map_err(|error| usage_error(error.to_string()))?;
        Ok(ToolCommand::Wait { tool: Tool::Drbdadm, command, wait_options, common: self.common, targets: self.targets })
    }
}

fn help() -> String {
    let mut verbs: Vec<&str> = VERBS.iter().copied().chain(RENAMED.iter().map(|(name, _)| *name)).collect();
    verbs.extend(Query::ALL.iter().map(|query| query.name()));
    verbs.sort_unstable();
    format!(
        "USAGE: drbdadm COMMAND [OPTION...] {{all|RESOURCE...}}\n\n\
         This is shimai running as drbdadm. For the options of a command, see `shimai COMMAND --help`.\n\n\
         GENERAL OPTIONS: -c FILE, -d (adjust), -v (status), -V, -h\n\n\
         COMMANDS: {}\n",
        verbs.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::arguments::Arguments;

    fn parse_line(line: &str) -> Result<ToolCommand, ToolError> {
        parse(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    /// Returns the `shimai` commands that `line` translates to, separated by slashes.
    fn commands(line: &str) -> String {
        match parse_line(line) {
            Ok(ToolCommand::Commands(commands)) => {
                commands.iter().map(|arguments| arguments.join(" ")).collect::<Vec<_>>().join(" / ")
            }
            Ok(ToolCommand::Wait { command, targets, .. }) => format!("{command} {}", targets.join(" ")),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn drbdadm_command_becomes_one_shimai_command_per_target() {
        for (line, expected) in [
            ("status", "status"),
            ("status --json", "status --json"),
            ("-v status data --statistics", "status --statistics --verbose data"),
            ("role data", "role data"),
            ("secondary data logs/1 minor-3", "secondary data / secondary logs/1 / secondary minor-3"),
            ("primary --force data", "primary --force data"),
            ("-- --overwrite-data-of-peer primary data", "primary --force data"),
            ("-- --discard-my-data connect data", "connect --discard-my-data data"),
            ("-v -c /x/y.conf up all", "--config /x/y.conf up all"),
            ("up all -c/x", "--config /x up all"),
            ("up all --config-file=/x", "--config /x up all"),
            ("-vc /x down all", "--config /x down all"),
            ("-d adjust data", "adjust --dry-run data"),
            ("adjust-with-progress data", "adjust data"),
            ("create-md --max-peers 3 --force data", "create-md --max-peers=3 --force data"),
            ("--node alpha --run-dir=/r dstate data", "--node alpha --run-dir /r dstate data"),
            ("dump -d", "dump"),
            ("state data", "role data"),
            ("sh-status", "status --shell"),
            ("--peer bravo -v adjust data", "adjust data:bravo"),
            ("-P bravo verify data/1 all", "verify data:bravo/1 / verify all"),
            ("connect --discard-my-data=yes data", "connect --discard-my-data data"),
            ("primary --force=no data", "primary data"),
            (
                "disk-options --c-max-rate 4M --disk-flushes=no data",
                "disk-options --c-max-rate=4M --disk-flushes=no data",
            ),
            ("net-options --timeout=50 --ping-int=3 data", "net-options --ping-int=3 --net-timeout=50 data"),
            ("-- 12:34:: set-gi data/0", "set-gi data/0 12:34::"),
            ("--timeout 5 wait-connect data", "--timeout 5 wait-connect data"),
        ] {
            assert_eq!(commands(line), expected, "{line}");
        }
    }

    #[test]
    fn translated_drbdadm_commands_are_valid_shimai_commands() {
        for verb in VERBS.iter().chain(RENAMED.iter().map(|(name, _)| name)) {
            let identifiers = if *verb == "set-gi" { "1:2 " } else { "" };
            let arguments = commands(&format!("{identifiers}{verb} data"));
            let known =
                arguments.split(' ').next().and_then(|name| Arguments::command().find_subcommand(name).cloned());
            assert!(known.is_some(), "{arguments}");
        }
        for line in ["status --json --verbose --statistics --color=never data", "create-md --max-peers 3 data"] {
            let arguments = format!("shimai {}", commands(line));
            assert!(Arguments::try_parse_from(arguments.split(' ')).is_ok(), "{arguments}");
        }
    }

    #[test]
    fn invalid_command_line_is_refused_with_a_message() {
        for (line, error_message) in [
            ("", "a command is missing"),
            ("nosuch data", "Unknown command 'nosuch'"),
            ("bench data", "Unknown command 'bench'"),
            ("events2", "Unknown command 'events2'"),
            ("role", "No resource names specified"),
            ("adjust", "No resource names specified"),
            ("sh-dev", "No resource names specified"),
            ("-x", "invalid option -- 'x'"),
            ("up all -c", "option -c needs a value"),
            ("-S up all", "stacked resources are not supported, so there is nothing to do in stacked mode"),
            ("-d up all", "up has no dry run, because it runs no other commands; `adjust --dry-run` has one"),
            ("sh-dev --force data", "sh-dev has no option --force"),
            ("1:2 role data", "\"1:2\" must come after role"),
            ("wait-sync --force data", "wait-sync has no option --force; it has --wfc-timeout"),
        ] {
            assert_eq!(parse_line(line), Err(ToolError { message: error_message.into(), exit: 1 }), "{line}");
        }
        assert!(parse_line("secondary --force=yes data").unwrap_err().message.contains("stop them first"));
        for (verbs, why) in UNSUPPORTED {
            assert!(
                verbs.iter().all(|verb| parse_line(verb) == Err(usage_error(format!("{verb} {why}")))),
                "{verbs:?}"
            );
        }
        for argument in ["-t", "--config-to-test=x", "--drbdsetup", "-W"] {
            let error_message = parse_line(&format!("dump {argument} x")).unwrap_err();
            assert!(error_message.message.contains(&format!("option {argument}")), "{error_message:?}");
        }
    }

    #[test]
    fn a_wait_has_the_limit_that_was_typed_or_the_configured_one() {
        let wait_options = |line: &str| match parse_line(line) {
            Ok(ToolCommand::Wait { tool: Tool::Drbdadm, wait_options, .. }) => wait_options,
            other => panic!("{line}: {other:?}"),
        };
        assert_eq!(commands("wait-connect data logs"), "wait-connect data logs");
        assert_eq!(commands("wait-con-int"), "wait-connect all");
        assert_eq!(wait_options("wait-con-int"), WaitOptions::default());
        assert_ne!(wait_options("-- --wfc-timeout=7 wait-sync data"), WaitOptions::default());
        assert_eq!(
            wait_options("wait-sync data --degr-wfc-timeout 7"),
            wait_options("-- --degr-wfc-timeout=7 wait-sync data")
        );
    }

    #[test]
    fn version_output_consists_of_key_value_lines() {
        for line in ["--version", "-V", "status -V"] {
            let Ok(ToolCommand::Text(text)) = parse_line(line) else { panic!("{line}") };
            assert!(text.lines().all(|line| line.split_once('=').is_some()), "{text}");
        }
    }
}
