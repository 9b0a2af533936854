//! Asks for confirmation before a command discards data.
//!
//! Two commands need it: `invalidate-remote` if the peer is known to have writes that this node lacks, and `primary
//! --force` if the disk is not current. Without `--yes`, they prompt on a terminal and are refused otherwise. Two blank
//! disks need no confirmation, and a command run under DRBD's name never asks.
//!
//! If the daemon cannot report on a resource, that counts as possible data loss. If the command names that single
//! resource, it is not sent, and exits with the daemon's error.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use shimai_control::split_brain::{SplitBrainReport, SplitBrainVolume, size};
use shimai_control::status::{PeerStatus, ResourceStatus, VolumeStatus};
use shimai_control::{Request, Response, Verb};
use shimai_io::clock::time_of_day;
use shimai_io::date::date;
use shimai_model::generation_id::GenerationId;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::administer::print_failure;
use super::arguments::{Common, Target};
use super::client::{daemon_info, send_request};
use super::language::translated;

/// Exit code: the user did not confirm.
const EXIT_REFUSED: u8 = 1;

/// Gets confirmation for `invalidate-remote`. Without it, prints the reason and returns the exit code.
pub(super) fn confirm_invalidate_remote(common: &Common, target: &Target) -> anyhow::Result<Result<(), u8>> {
    let losses = invalidate_losses(common, target)?;
    Ok(losses.and_then(|losses| require_confirmation(&losses, "Discard them?", "invalidate-remote --yes")))
}

/// Gets confirmation for `primary --force`. Without it, prints the reason and returns the exit code.
pub(super) fn confirm_force_primary(common: &Common, target: &Target) -> anyhow::Result<Result<(), u8>> {
    let losses = force_losses(common, target)?;
    Ok(losses
        .and_then(|losses| require_confirmation(&losses, "Continue with this node's data?", "primary --force --yes")))
}

/// Describes the data that `invalidate-remote` would discard.
fn invalidate_losses(common: &Common, target: &Target) -> anyhow::Result<Result<Vec<String>, u8>> {
    let reply = QueryReply::query(common, target, Verb::SplitBrainShow)?;
    let known = losses(&reply.reports()?, target);
    Ok(reply.incomplete_warning(target).map(|unknown| known.into_iter().chain(unknown).collect()))
}

/// Describes the data that `primary --force` would discard.
fn force_losses(common: &Common, target: &Target) -> anyhow::Result<Result<Vec<String>, u8>> {
    let reply = QueryReply::query(common, target, Verb::SplitBrainShow)?;
    let reports = reply.reports()?;
    let unknown = match reply.incomplete_warning(target) {
        Ok(unknown) => unknown,
        Err(exit) => return Ok(Err(exit)),
    };
    let reply = QueryReply::query(common, target, Verb::Status)?;
    let now = time_of_day();
    // Only a managed resource can have more than two copies, unless it is promoted outside the cluster.
    let may_have_copies = reply.statuses().any(|status| status.is_granted);
    let copies = if may_have_copies { daemon_info(&common.socket()).copies } else { Default::default() };
    let of_resource = |status: &ResourceStatus| {
        if let Some(copies) = copies.get(&status.name) {
            let is_inconsistent = status.volumes.iter().any(|volume| volume.disk == DiskState::Inconsistent);
            let warning = shimai_watch::copies::force_warning(&status.name, &status.node_name, is_inconsistent, copies);
            return Vec::from_iter(warning);
        }
        let report = reports.iter().find(|report| report.name == status.name && status.peers.len() < 2);
        let warnings = report.map_or_else(
            || vec![format!("{}: {UNKNOWN_LOSS}", status.name)],
            |report| force_warnings(status, report, now),
        );
        if warnings.is_empty() { Vec::from_iter(unfilled_disk_warning(common, status)) } else { warnings }
    };
    let known: Vec<String> = reply.statuses().flat_map(of_resource).collect();
    Ok(reply.incomplete_warning(target).map(|more| known.into_iter().chain(unknown.or(more)).collect()))
}

/// Warns of a blank disk of a catalog volume. Unlike a new resource of a `.res` file, that never needs a first forced promotion.
fn unfilled_disk_warning(common: &Common, status: &ResourceStatus) -> Option<String> {
    let name = &status.name;
    let node = &status.node_name;
    let is_unfilled = status.is_granted
        && status.role != Role::Primary
        && status.volumes.iter().any(|volume| volume.disk == DiskState::Inconsistent)
        && status.peers.iter().flat_map(|peer| &peer.volumes).all(|it| it.peer_disk != DiskState::UpToDate);
    let view = is_unfilled.then(|| super::storage::fetch_view(&common.socket(), common.deadline(false)))?.ok()?;
    view.volumes.iter().any(|volume| volume.name == *name).then(|| {
        format!("{name}: the disk of {node} was never filled, so this discards the volume's data; see `shimai why {name}` first")
    })
}

/// Prints `losses` and asks the user to confirm, unless there are none. Returns the exit code on refusal.
pub(super) fn require_confirmation(losses: &[String], question: &str, command: &str) -> Result<(), u8> {
    // A prompt that fails counts as a refusal.
    let is_confirmed = losses.is_empty() || prompt(losses, question, command).unwrap_or(false);
    if is_confirmed { Ok(()) } else { Err(EXIT_REFUSED) }
}

fn prompt(losses: &[String], question: &str, command: &str) -> io::Result<bool> {
    let mut err = io::stderr().lock();
    for loss in losses {
        writeln!(err, "{}", translated(loss))?;
    }
    if !io::stdin().is_terminal() {
        remark!("next: shimai {command} …    (if you intend that)");
        return Ok(false);
    }
    write!(err, "{} [yes/no] ", translated(question))?;
    err.flush()?;
    let mut input = String::new();
    io::stdin().read_line(&mut input)?;
    let is_confirmed = input.trim() == "yes";
    if !is_confirmed {
        remark!("nothing was done");
    }
    Ok(is_confirmed)
}

/// The warning for a resource whose possible data loss is unknown.
const UNKNOWN_LOSS: &str = "cannot determine which writes this will discard";

/// The daemon's responses to a query about the target resources.
struct QueryReply {
    lines: Vec<Response>,
    /// The failure that ended the reply early, if any.
    failure: Option<Response>,
}

impl QueryReply {
    fn query(common: &Common, target: &Target, verb: Verb) -> anyhow::Result<Self> {
        let mut request = Request::new(verb, target.resource.as_deref());
        request.options.json = verb == Verb::SplitBrainShow;
        let mut input = send_request(&common.socket(), request, common.deadline(false))?;
        let mut lines = Vec::new();
        while let Some(response) = input.next_response()? {
            lines.push(response);
        }
        let failure = lines.pop_if(|last| !matches!(last, Response::Done { .. }));
        Ok(Self { lines, failure })
    }

    fn statuses(&self) -> impl Iterator<Item = &ResourceStatus> {
        let statuses = self.lines.iter().filter_map(|line| match line {
            Response::Status(statuses) => Some(statuses),
            _ => None,
        });
        statuses.flatten()
    }

    fn reports(&self) -> anyhow::Result<Vec<SplitBrainReport>> {
        let text = self.lines.iter().find_map(|line| match line {
            Response::Text(text) => Some(text),
            _ => None,
        });
        Ok(text.map_or(Ok(Vec::new()), |text| serde_json::from_str(text))?)
    }

    /// Returns a warning if the reply ended early. If the target is a single resource, prints the failure and returns
    /// the exit code instead.
    fn incomplete_warning(self, target: &Target) -> Result<Option<String>, u8> {
        match (self.failure, &target.resource) {
            (Some(failure), Some(name)) => Err(print_failure(&mut io::stderr(), name, failure)),
            (failure, _) => Ok(failure.and_then(|failure| {
                Some(failure.complaint()? + "\ncannot determine which writes this will discard there")
            })),
        }
    }
}

/// Returns a warning for each volume whose data is not current and would be forced to UpToDate.
fn force_warnings(status: &ResourceStatus, report: &SplitBrainReport, now: Duration) -> Vec<String> {
    if status.role == Role::Primary {
        // The node is already Primary, so the command changes nothing.
        return Vec::new();
    }
    let about = |volume: &VolumeStatus| report.volumes.iter().find(|about| about.number == volume.number);
    let volumes = status.volumes.iter().filter_map(|volume| Some((volume, about(volume)?)));
    volumes.filter_map(|(volume, about)| force_warning(status, volume, about, now)).collect()
}

fn force_warning(
    status: &ResourceStatus,
    volume: &VolumeStatus,
    about: &SplitBrainVolume,
    now: Duration,
) -> Option<String> {
    let node = &status.node_name;
    let number = volume.number;
    let peer = status.peers.first()?;
    let theirs = peer.volume(number)?;
    let is_connected = theirs.replication >= ConnectionState::Connected;
    if is_connected && theirs.peer_disk == DiskState::UpToDate {
        // The peer's data is used, with or without `--force`.
        return None;
    }
    let blank = format!("{:016X}", GenerationId::JUST_CREATED.masked());
    let is_blank = about.ours.as_ref().is_some_and(|ours| ours.generation == blank);
    let name = &peer.name;
    let fact = match volume.disk {
        DiskState::Inconsistent if is_blank && !(is_connected && theirs.peer_disk > DiskState::Inconsistent) => {
            return None;
        }
        DiskState::Inconsistent if is_blank => {
            format!("the disk of {node} has never held data, but the disk of {name} has")
        }
        DiskState::Inconsistent => match theirs.out_of_sync_kib {
            0 => format!("the data of {node} is Inconsistent, a mixture of old and new blocks"),
            left => format!(
                "the data of {node} is Inconsistent, a mixture of old and new blocks: {} have not been resynced \
                 from {name}",
                size(left * 1024)
            ),
        },
        DiskState::Outdated => format!("the data of {node} is Outdated: {name} continued without {node}"),
        DiskState::Consistent => format!("it is unknown whether {name} continued without {node}"),
        _ => return None,
    };
    let known = about.theirs.as_ref().filter(|theirs| theirs.bytes > 0);
    let amount = match known {
        Some(theirs) => {
            let started = theirs.since.map_or(String::new(), |since| format!(" since {}", date(since)));
            format!("{}{started} are known", size(theirs.bytes))
        }
        None => format!("only {name} knows the amount"),
    };
    Some(format!(
        "{}/{number}: {fact}; this will discard what {name} has written {} ({amount})",
        status.name,
        since(peer, now)
    ))
}

/// Describes since when the peer may have written without this node.
fn since(peer: &PeerStatus, now: Duration) -> String {
    match peer.away_ms {
        _ if peer.connection >= ConnectionState::Connected => "and this node has not".to_owned(),
        Some(away) => format!(
            "since {}, when it was last connected",
            date(now.saturating_sub(Duration::from_millis(away)).as_secs())
        ),
        None => "since the nodes were last connected, which was before this shimaid started".to_owned(),
    }
}

/// Returns a warning for each target volume on which the peer has writes that this node lacks.
fn losses(reports: &[SplitBrainReport], target: &Target) -> Vec<String> {
    let is_selected = |number: u16| target.volume.is_none_or(|only| only == number);
    let volumes = reports.iter().flat_map(|report| report.volumes.iter().map(move |volume| (report, volume)));
    volumes
        .filter(|(_, volume)| is_selected(volume.number))
        .filter_map(|(report, volume)| {
            let theirs = volume.theirs.as_ref().filter(|theirs| theirs.bytes > 0)?;
            let peer = report.peer_name.as_deref().unwrap_or("the peer");
            let node = &report.node_name;
            let when = match (theirs.since, volume.ours.as_ref().and_then(|ours| ours.since)) {
                (Some(since), _) => format!(" since {}", date(since)),
                // The peer may have started writing alone earlier or later than this node.
                (None, Some(since)) => format!(
                    " ({node} has run alone since {}; run split-brain show on {peer} to see since when {peer} has)",
                    date(since)
                ),
                (None, None) => String::new(),
            };
            Some(format!(
                "{}/{}: this will discard {} written on {peer} without {node}{when}",
                report.name,
                volume.number,
                size(theirs.bytes)
            ))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::os::unix::net::UnixListener;

    use clap::Parser;
    use shimai_control::encode;
    use shimai_control::split_brain::Divergence;

    use super::*;
    use crate::arguments::Arguments;

    #[test]
    fn invalidate_remote_warns_only_about_known_peer_writes() {
        let theirs =
            |bytes| Divergence { generation: String::new(), since: None, bytes, ranges: vec![], ranges_left: 0 };
        let volume = |number, theirs: Option<Divergence>| {
            let is_split = theirs.is_some();
            SplitBrainVolume { number, is_split, ours: None, theirs, kept: None }
        };
        let report = SplitBrainReport {
            name: "data".into(),
            node_name: "alpha".into(),
            peer_name: Some("bravo".into()),
            connection: "StandAlone".into(),
            volumes: vec![volume(0, Some(theirs(5 << 20))), volume(1, Some(theirs(0))), volume(2, None)],
        };
        let found = |target: &str| losses(std::slice::from_ref(&report), &target.parse().expect("the target is valid"));
        assert_eq!(found("data"), ["data/0: this will discard 5 MiB written on bravo without alpha"]);
        let since = Divergence { since: Some(951_782_407), ..theirs(1) };
        let dated = SplitBrainVolume { ours: Some(since), ..volume(0, Some(theirs(4096))) };
        let reply = losses(
            &[SplitBrainReport { volumes: vec![dated], ..report.clone() }],
            &"data".parse().expect("the target is valid"),
        );
        assert!(
            reply[0].contains("alpha has run alone since 2000-02-29") && reply[0].contains("show on bravo"),
            "{reply:?}"
        );
        let reply = Divergence { since: Some(951_782_407), ..theirs(4096) };
        let reply = SplitBrainReport { volumes: vec![volume(0, Some(reply))], ..report.clone() };
        assert_eq!(
            losses(&[reply], &"data".parse().expect("the target is valid")),
            ["data/0: this will discard 4 KiB written on bravo without alpha since 2000-02-29 00:00:07 UTC"]
        );
        assert_eq!((found("data/1").len(), found("data/2").len()), (0, 0));
    }
    fn status(disk: &str, connection: &str, peer_disk: &str, away_ms: Option<u64>) -> ResourceStatus {
        serde_json::from_value(serde_json::json!({
            "name": "data", "node_name": "alpha", "node_id": 0, "role": "Secondary", "write_ordering": "flush",
            "volumes": [{"number": 0, "minor": 0, "device": "/dev/drbd0", "disk": disk, "size_sectors": 0}],
            "peers": [{"name": "bravo", "node_id": 1, "connection": connection, "role": "Unknown", "away_ms": away_ms,
                "volumes": [{"number": 0, "replication": connection, "peer_disk": peer_disk, "out_of_sync_kib": 2048}]}]
        }))
        .unwrap()
    }

    fn report(generation: &str, theirs: u64) -> SplitBrainReport {
        let side = |generation: &str, bytes| {
            Some(Divergence { generation: generation.into(), since: None, bytes, ranges: vec![], ranges_left: 0 })
        };
        let theirs = side("", theirs).filter(|theirs| theirs.bytes > 0);
        SplitBrainReport {
            name: "data".into(),
            node_name: "alpha".into(),
            peer_name: Some("bravo".into()),
            connection: String::new(),
            volumes: vec![SplitBrainVolume {
                number: 0,
                is_split: false,
                ours: side(generation, 0),
                theirs,
                kept: None,
            }],
        }
    }

    const BLANK: &str = "0000000000000004";
    const USED: &str = "1234567890ABCDEE";

    #[test]
    fn forced_promotion_without_data_loss_needs_no_confirmation() {
        for (disk, connection, peer_disk, generation) in [
            ("Inconsistent", "Connected", "Inconsistent", BLANK),
            ("Inconsistent", "WFConnection", "DUnknown", BLANK),
            ("UpToDate", "WFConnection", "DUnknown", USED),
            ("UpToDate", "Connected", "Inconsistent", USED),
            ("Inconsistent", "SyncTarget", "UpToDate", USED),
            ("Diskless", "WFConnection", "DUnknown", USED),
        ] {
            let found =
                force_warnings(&status(disk, connection, peer_disk, None), &report(generation, 0), Duration::ZERO);
            assert_eq!(found, Vec::<String>::new(), "{disk} {connection} {peer_disk}");
        }
    }

    /// Runs `force_losses` against a mock daemon that sends `replies`, one for each request.
    fn force_losses_from(target: &str, replies: Vec<Vec<Response>>) -> Result<Vec<String>, u8> {
        let dir = tempfile::tempdir().unwrap();
        let arguments = ["shimai", "--run-dir", dir.path().to_str().unwrap(), "primary", "--force", target];
        let common = Arguments::parse_from(arguments).common;
        let listener = UnixListener::bind(common.socket()).unwrap();
        std::thread::spawn(move || {
            for input in replies {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream).read_until(b'\n', &mut Vec::new()).unwrap();
                input.iter().for_each(|line| stream.write_all(&encode(line)).unwrap());
            }
        });
        force_losses(&common, &target.parse().unwrap()).unwrap()
    }

    #[test]
    fn failed_daemon_query_counts_as_possible_data_loss() {
        let failed = || Response::Failed { code: None, exit: 20, sentence: "logs: gave up".into(), next: None };
        let reports = |found: &[SplitBrainReport]| Response::Text(serde_json::to_string(found).unwrap());
        let statuses = || Response::Status(vec![status("UpToDate", "WFConnection", "DUnknown", None)]);
        let whole = [reports(&[report(USED, 0)]), statuses()].map(|line| vec![line, Response::done()]);
        assert_eq!(force_losses_from("all", whole.into()), Ok(vec![]));
        let nothing = vec![vec![failed()], vec![failed()]];
        let unknown = format!("logs: gave up\n{UNKNOWN_LOSS} there");
        assert_eq!(force_losses_from("all", nothing.clone()), Ok(vec![unknown]));
        assert_eq!(force_losses_from("logs", nothing), Err(20), "the command itself would exit with the same code");
        let without_report = vec![vec![reports(&[]), Response::done()], vec![statuses(), Response::done()]];
        assert_eq!(force_losses_from("data", without_report), Ok(vec![format!("data: {UNKNOWN_LOSS}")]));
    }

    #[test]
    fn forced_promotion_warning_describes_the_discarded_data() {
        let case = |disk, connection, peer_disk, away, generation, theirs, expected: &str| {
            let status = status(disk, connection, peer_disk, away);
            let found = force_warnings(&status, &report(generation, theirs), Duration::from_secs(951_782_417));
            assert_eq!(found, [format!("data/0: {expected}")]);
        };
        case(
            "Outdated",
            "WFConnection",
            "DUnknown",
            Some(10_000),
            USED,
            0,
            "the data of alpha is Outdated: bravo continued without alpha; this will discard what bravo has \
             written since 2000-02-29 00:00:07 UTC, when it was last connected (only bravo knows the amount)",
        );
        case(
            "Inconsistent",
            "StandAlone",
            "DUnknown",
            None,
            USED,
            5 << 20,
            "the data of alpha is Inconsistent, a mixture of old and new blocks: 2 MiB have not been resynced from bravo; this will discard what \
             bravo has written since the nodes were last connected, which was before this shimaid started (5 MiB are known)",
        );
        case(
            "Inconsistent",
            "Connected",
            "Outdated",
            None,
            BLANK,
            0,
            "the disk of alpha has never held data, but the disk of bravo has; this will discard what bravo has written and this \
             node has not (only bravo knows the amount)",
        );
    }
}
