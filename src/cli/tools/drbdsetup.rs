//! Parses a `drbdsetup` command line, for queries and state changes. It identifies resources by name, volumes by minor
//! number and peers by node ID.

use super::wait::Typed;
use super::{Asked, Complaint, OWN_OPTIONS, Tool, flag, option, refuse_unserved, take_net_timeout};

/// Exit code: wrong usage. It differs from that of `drbdadm`.
const EXIT_USAGE: u8 = 20;

/// The positional arguments that a command takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `[RESOURCE|all]`
    Any,
    /// `RESOURCE`, or the `MINOR` of 8.4.
    Resource,
    /// `RESOURCE PEER`, or the `MINOR` of 8.4.
    Peer,
    /// `RESOURCE PEER VOLUME`, or the `MINOR` of 8.4.
    PeerVolume,
    /// `MINOR`
    Minor,
}

/// Each `drbdsetup` command, with its `shimai` equivalent and its argument form.
const COMMANDS: [(&str, &str, Form); 36] = [
    ("status", "status", Form::Any),
    ("events2", "events2", Form::Any),
    ("sh-status", "status", Form::Any),
    ("role", "role", Form::Resource),
    ("state", "role", Form::Resource),
    ("primary", "primary", Form::Resource),
    ("secondary", "secondary", Form::Resource),
    ("down", "down", Form::Resource),
    ("wait-connect-resource", "wait-connect", Form::Resource),
    ("wait-sync-resource", "wait-sync", Form::Resource),
    ("cstate", "cstate", Form::Peer),
    ("connect", "connect", Form::Peer),
    ("disconnect", "disconnect", Form::Peer),
    ("wait-connect-connection", "wait-connect", Form::Peer),
    ("wait-sync-connection", "wait-sync", Form::Peer),
    ("show-gi", "show-gi", Form::PeerVolume),
    ("get-gi", "get-gi", Form::PeerVolume),
    ("invalidate-remote", "invalidate-remote", Form::PeerVolume),
    ("pause-sync", "pause-sync", Form::PeerVolume),
    ("resume-sync", "resume-sync", Form::PeerVolume),
    ("wait-connect-volume", "wait-connect", Form::PeerVolume),
    ("wait-sync-volume", "wait-sync", Form::PeerVolume),
    ("wait-connect", "wait-connect", Form::Minor),
    ("dstate", "dstate", Form::Minor),
    ("detach", "detach", Form::Minor),
    ("invalidate", "invalidate", Form::Minor),
    ("outdate", "outdate", Form::Minor),
    ("resize", "resize", Form::Minor),
    ("check-resize", "check-resize", Form::Minor),
    ("suspend-io", "suspend-io", Form::Minor),
    ("resume-io", "resume-io", Form::Minor),
    ("new-current-uuid", "new-current-uuid", Form::Minor),
    ("disk-options", "disk-options", Form::Minor),
    ("net-options", "net-options", Form::Peer),
    ("resource-options", "resource-options", Form::Resource),
    ("peer-device-options", "peer-device-options", Form::PeerVolume),
];

/// The unsupported commands, each with the alternative.
const REFUSED: [(&str, &str); 2] = [
    (
        "show",
        "is not supported: `drbdadm dump` prints the configuration, and `drbdadm -d adjust` shows how the running \
         state differs",
    ),
    ("events", "is not supported: it is a DRBD 8.4 command, so use `events2` instead"),
];

impl Form {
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
pub(super) fn understood(words: &[String]) -> Result<Asked, Complaint> {
    let (mut common, mut options, mut positional) = (Vec::new(), Vec::new(), Vec::new());
    let mut rest = words.iter();
    while let Some(word) = rest.next() {
        match option(word) {
            Some(("help", _)) => return Ok(Asked::Text(help())),
            Some((own, value)) if OWN_OPTIONS.contains(&own) || own == "config" => {
                let value = value.map(str::to_owned).or_else(|| rest.next().cloned());
                let value = value.ok_or_else(|| usage(format!("option --{own} needs a value")))?;
                common.extend([format!("--{own}"), value]);
            }
            Some(("color", value)) => options.extend(color(value)?),
            Some(_) => options.extend(flag(word)),
            None if word.starts_with('-') => return Err(usage(format!("invalid option {word}"))),
            None => positional.push(word.as_str()),
        }
    }
    let Some((&command, about)) = positional.split_first() else { return Err(usage("a command is missing".into())) };
    if command == "help" {
        return Ok(Asked::Text(help()));
    }
    if let Some((_, why)) = REFUSED.iter().find(|(name, _)| *name == command) {
        return Err(usage(format!("{command} {why}")));
    }
    let Some(&(_, verb, form)) = COMMANDS.iter().find(|(name, ..)| *name == command) else {
        return Err(usage(format!(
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
    refuse_unserved(verb, &options).map_err(usage)?;
    take_net_timeout(verb, &mut common, &mut options);
    let has_own_limit = common.iter().any(|word| word == "--timeout");
    let waits = verb.starts_with("wait-") && !has_own_limit;
    let typed = waits.then(|| Typed::of(command, &options)).transpose().map_err(usage)?;
    let named = |target: String| {
        let common = common.clone();
        if let Some(typed) = typed {
            return Asked::Wait { tool: Tool::Drbdsetup, command: verb, typed, common, targets: vec![target] };
        }
        let words = common.into_iter().chain([verb.to_owned()]).chain(options.iter().cloned());
        Asked::Commands(vec![words.chain([target]).collect()])
    };
    let wrong = || usage(format!("{command} needs {}", form.text()));
    let number = |word: &str| word.parse().map_err(|_| usage(format!("invalid node id {word:?}: expected 0 to 31")));
    match (form, about) {
        (Form::Any, []) => Ok(named("all".into())),
        (Form::Any, [resource]) => Ok(named((*resource).into())),
        (Form::Resource | Form::Peer | Form::PeerVolume | Form::Minor, [only]) => {
            let target = match (minor(only), form) {
                (Some(minor), _) => format!("minor-{minor}"),
                (None, Form::Resource) => (*only).into(),
                _ => return Err(wrong()),
            };
            Ok(named(target))
        }
        (Form::Peer, [resource, peer]) => Ok(Asked::OfPeer {
            peer: number(peer)?,
            resource: (*resource).into(),
            common: common.clone(),
            asked: Box::new(named((*resource).into())),
        }),
        (Form::PeerVolume, [resource, peer, volume]) => Ok(Asked::OfPeer {
            peer: number(peer)?,
            resource: (*resource).into(),
            common: common.clone(),
            asked: Box::new(named(format!("{resource}/{volume}"))),
        }),
        _ => Err(wrong()),
    }
}

/// Parses a minor number, written as `N` or `/dev/drbdN`.
fn minor(word: &str) -> Option<u32> {
    word.strip_prefix("/dev/drbd").unwrap_or(word).parse().ok()
}

fn color(value: Option<&str>) -> Result<Option<String>, Complaint> {
    match value {
        None | Some("always" | "yes") => Ok(Some("--color=always".into())),
        Some("never" | "no") => Ok(Some("--color=never".into())),
        Some("auto") => Ok(Some("--color=auto".into())),
        Some(other) => Err(usage(format!("invalid colour mode {other:?}: expected always, auto or never"))),
    }
}

fn usage(sentence: String) -> Complaint {
    Complaint { sentence, exit: EXIT_USAGE }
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
    use super::*;
    use crate::cli::arguments::Arguments;
    use clap::{CommandFactory, Parser};

    fn asked(line: &str) -> Result<Asked, Complaint> {
        understood(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    /// Returns the `shimai` command that `line` translates to, followed by `@` and the required peer, if any.
    fn command(line: &str) -> String {
        fn words(asked: Asked) -> String {
            match asked {
                Asked::Commands(commands) => commands.concat().join(" "),
                Asked::Wait { tool: Tool::Drbdsetup, command, targets, .. } => {
                    format!("{command} {}", targets.join(" "))
                }
                Asked::OfPeer { peer, asked, .. } => format!("{} @{peer}", words(*asked)),
                other => panic!("{other:?}"),
            }
        }
        let words = words(asked(line).unwrap_or_else(|complaint| panic!("{line}: {complaint:?}")));
        let parsed = format!("shimai {}", words.split(" @").next().unwrap_or_default());
        assert!(Arguments::try_parse_from(parsed.split(' ')).is_ok(), "{parsed}");
        words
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
        for (line, complaint) in [
            ("", "a command is missing"),
            ("cstate data", "cstate needs RESOURCE PEER_NODE_ID, or a minor number"),
            ("dstate data", "dstate needs a minor number"),
            ("role", "role needs RESOURCE, or a minor number"),
            ("status data logs", "status needs [RESOURCE|all]"),
            ("cstate data bravo", "invalid node id \"bravo\": expected 0 to 31"),
            ("status -x", "invalid option -x"),
            ("status --color=blue", "invalid colour mode \"blue\": expected always, auto or never"),
        ] {
            assert_eq!(asked(line), Err(Complaint { sentence: complaint.into(), exit: 20 }), "{line}");
        }
        for line in ["attach 0 /dev/a /dev/a internal", "new-resource data 0", "lint"] {
            assert!(asked(line).unwrap_err().sentence.contains("unknown command"), "{line}");
        }
        for (name, why) in REFUSED {
            assert_eq!(asked(name), Err(usage(format!("{name} {why}"))));
        }
    }
}
