//! Command lines and the requests that they become.

use clap::CommandFactory;
use shimai_control::{Options, Request, Verb};

use super::*;

fn parse(line: &str) -> Arguments {
    Arguments::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn request(line: &str) -> Request {
    parse(line).command.request().expect("the command needs the daemon")
}

#[test]
fn the_definitions_are_consistent() {
    Arguments::command().debug_assert();
}

#[test]
fn a_command_becomes_a_request() {
    let forced = request("shimai primary --force data");
    assert_eq!((forced.verb, forced.resource.as_deref(), forced.options.force), (Verb::Primary, Some("data"), true));
    let volume = request("shimai invalidate data/3");
    assert_eq!((volume.resource.as_deref(), volume.volume), (Some("data"), Some(3)));
    assert_eq!(request("shimai up all").resource, None);
    assert_eq!(request("shimai adjust -d data").verb, Verb::AdjustPlan);
    assert_eq!(request("shimai status").verb, Verb::Status);
    assert!(request("shimai status").options.with_cluster);
    assert!(!request("shimai status --json").options.with_cluster);
    assert_eq!(request("shimai fence --off c").options.words, ["fence", "--off", "c"]);
    assert_eq!(request("shimai resource --help").options.words, ["resource", "--help"]);
    assert!(parse("shimai create-md data").command.request().is_none(), "metadata is written without the daemon");
}

#[test]
fn a_place_on_a_volume_is_given_in_sectors_or_bytes() {
    let part = |line: &str| {
        let request = request(line);
        (request.options.start_sector, request.options.stop_sector)
    };
    assert_eq!(part("shimai verify data"), (None, None));
    assert_eq!(part("shimai verify data/0 --start 4096 --stop 1M"), (Some(4096), Some(2048)));
    assert_eq!(part("shimai verify -s 8s -S 4k all"), (Some(8), Some(8)));
    assert!(Arguments::try_parse_from(["shimai", "verify", "data", "--start", "half"]).is_err());
}

#[test]
fn commands_are_spelt_like_the_verbs() {
    for verb in Verb::ALL {
        let command = Arguments::command();
        let part = verb.name().rsplit_once('-').and_then(|(group, name)| Some((name, command.find_subcommand(group)?)));
        let is_part = part.is_some_and(|(name, command)| command.find_subcommand(name).is_some());
        let is_command = is_part || command.find_subcommand(verb.name()).is_some();
        let is_internal =
            matches!(verb, Verb::AdjustPlan | Verb::AgentTool | Verb::Report | Verb::DrillPassed | Verb::Version);
        assert!(is_command || is_internal, "{verb} cannot be typed");
    }
}

#[test]
fn a_size_is_given_in_sectors_or_bytes() {
    let options = |line: &str| request(line).options;
    assert_eq!(options("shimai resize data"), Options::default());
    assert_eq!(options("shimai resize data/0 --size 10G").size_sectors, Some(10 << 21));
    let all = options("shimai resize all --size=4096 --assume-peer-has-space --assume-clean");
    assert_eq!((all.size_sectors, all.assume_peer_has_space, all.assume_clean), (Some(4096), true, true));
}

#[test]
fn global_options_stand_anywhere() {
    let arguments = parse("shimai status --run-dir /x --json --timeout 5");
    assert_eq!(arguments.common.socket(), PathBuf::from("/x/control.sock"));
    assert_eq!(arguments.common.deadline(true), Some(Duration::from_secs(5)));
}

#[test]
fn only_commands_that_wait_have_no_deadline() {
    let common = parse("shimai role data").common;
    assert_eq!(common.deadline(Verb::Role.waits()), Some(Duration::from_secs(60)));
    assert_eq!(common.deadline(Verb::WaitSync.waits()), None);
}

#[test]
fn a_target_is_written_as_it_is_read() {
    for text in ["all", "data", "data/1"] {
        assert_eq!(text.parse::<Target>().map(|target| target.to_string()).as_deref(), Ok(text));
    }
}

#[test]
fn a_target_that_cannot_be_is_refused_in_words() {
    for (text, error_message) in [
        ("", "the name of a resource is missing"),
        ("data/x", "invalid volume number \"x\": expected 0 to 65535"),
        ("all/0", "`all` has no volumes; name a resource"),
    ] {
        assert_eq!(text.parse::<Target>(), Err(error_message.to_owned()));
    }
}

#[test]
fn force_reaches_the_request() {
    for line in ["resize --force r", "attach r --force", "invalidate r --force", "outdate r --force"] {
        let options = |line: &str| parse(&format!("shimai {line}")).command.request().unwrap().options;
        assert!(options(line).force, "{line}");
        assert!(!options(&line.replace(" --force", "")).force, "{line}");
    }
}

#[test]
fn wait_full_and_json_reach_the_request() {
    let options = |line: &str| parse(line).command.request().unwrap().options;
    assert_eq!(options("shimai verify r --wait").words, ["wait"]);
    assert_eq!(options("shimai simulate --json --fail a").words, ["simulate", "--fail=a", "--json"]);
    assert!(options("shimai status --full").full);
    assert!(options("shimai why --json").json);
}
