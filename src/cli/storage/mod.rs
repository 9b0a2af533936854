//! The commands `volume`, `snapshot`, `pool`, `schedule` and `operation`. Each becomes one request of the API.

mod arguments;
mod backups;
mod export;
mod flags;
mod from_backup;
mod from_source;
mod mount;
mod original_directory;
pub(crate) mod output;
mod request;
pub(super) mod saved;
mod scan;
mod snapshot_name;

use std::path::Path;
use std::time::Duration;

use clap::{Args, FromArgMatches};
use shimai_api::action::{EvacuateNode, SetNodeState};
use shimai_api::view::{StorageView, VolumeView};
use shimai_api::{
    self as api, Action, ApiError, Client, ErrorKind, OperationQuery, Reply, Request, Selection, Watch, build,
};
use shimai_backup::encryption::read_recipients;
use shimai_watch::storage_query;
use shimai_watch::storage_view::api_error;

pub(super) use self::arguments::StorageArguments;
use self::arguments::{Format, SnapshotArguments, SnapshotName, VolumeArguments};
use self::flags::{ChangeFlags, Invocation};
use super::administer::width;
use super::arguments::{Arguments, Common};
use super::client::connect;
use super::confirmation::require_confirmation;
use super::language::translated;
use super::progress::{Progress, ProgressLine};

/// How long `dump` waits for the daemon. Pacemaker's agents run it, and must not time out on a daemon that hangs.
const DUMP_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the command and returns its exit code.
pub(super) fn perform(arguments: &Arguments, command: &StorageArguments) -> u8 {
    let common = &arguments.common;
    if let StorageArguments::Pool(self::arguments::PoolArguments::Scan { paths, format }) = command {
        return scan::perform(paths, *format);
    }
    if let StorageArguments::Pool(self::arguments::PoolArguments::Extract { path, image, force, format }) = command {
        return scan::extract(path, image, *force, *format);
    }
    if let StorageArguments::Volume(VolumeArguments::Export(arguments)) = command {
        return export::perform(common, arguments.clone());
    }
    if let StorageArguments::Backups { location, check, format } = command {
        return if *check { backups::check(common, location, *format) } else { backups::list(location, *format) };
    }
    if let StorageArguments::Mounts(command) = command {
        return mount::perform(common, command);
    }
    let mut resolved = command.clone();
    if let StorageArguments::Schedule(arguments::ScheduleArguments::Create { recipients, .. }) = &mut resolved {
        match recipients.iter().map(|it| read_recipients(it)).collect::<anyhow::Result<Vec<_>>>() {
            Ok(keys) => *recipients = keys.concat(),
            Err(error) => {
                let format = request::invocation(resolved).format;
                return output::print_error(&ApiError::new(ErrorKind::Invalid, format!("{error:#}")), format);
            }
        }
    }
    let invocation = request::invocation(resolved);
    if let StorageArguments::Volume(VolumeArguments::Create { backup, .. }) = command
        && backup.from_backup.is_some()
    {
        return from_backup::create(common, backup, &invocation);
    }
    if let StorageArguments::Volume(VolumeArguments::Create { source, .. }) = command
        && source.from.is_some()
    {
        return from_source::create(common, source, &invocation);
    }
    if invocation.is_dry_run() {
        return run(common, &invocation);
    }
    match confirm(common, command) {
        Ok(true) => run(common, &invocation),
        Ok(false) if !invocation.format.json => ErrorKind::Invalid.exit_code(),
        Ok(false) => output::print_error(
            &ApiError::new(ErrorKind::Invalid, "this command needs confirmation; add --yes"),
            invocation.format,
        ),
        Err(error) => output::print_error(&error, invocation.format),
    }
}

/// Runs a command of the cluster manager's groups that works on the catalog: `node evacuate` or `node state`. `None` for any other.
pub(super) fn perform_group_command(arguments: &Arguments, words: &[String]) -> Option<u8> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let usage = match words[..] {
        ["node", "evacuate", ..] => {
            "this command takes one node; usage: node evacuate NODE [--force] [--dry-run] [--no-wait] [--key TEXT] [--json]"
        }
        ["node", "state", ..] => {
            "this command takes a node and a state; usage: node state NODE storing|attach-only|restarting|leaving|gone [--force] [--dry-run] [--no-wait] [--key TEXT] [--json]"
        }
        _ => return None,
    };
    Some(match node_invocation(&words) {
        Some(invocation) => run(&arguments.common, &invocation),
        None => {
            output::print_error(&ApiError::new(ErrorKind::Invalid, usage), Format { json: words.contains(&"--json") })
        }
    })
}

fn node_invocation(words: &[&str]) -> Option<Invocation> {
    let grammar = clap::Command::new("node").args(["verb", "node", "state"].map(clap::Arg::new));
    let grammar = grammar.arg(clap::Arg::new("force").long("force").action(clap::ArgAction::SetTrue));
    let matches = ChangeFlags::augment_args(grammar).try_get_matches_from(words).ok()?;
    let word = |name: &str| matches.get_one::<String>(name).map(String::as_str);
    let node = word("node")?.to_owned();
    let force = matches.get_flag("force");
    let action = match (word("verb")?, word("state")) {
        ("evacuate", None) => Action::EvacuateNode(build!(EvacuateNode { node, force })),
        ("state", Some(state)) => Action::SetNodeState(build!(SetNodeState {
            node,
            force,
            state: serde_json::from_value(state.into()).ok()?
        })),
        _ => return None,
    };
    Some(ChangeFlags::from_arg_matches(&matches).ok()?.invoke(action))
}

/// Sends the request, shows its progress, prints the result and returns the exit code.
fn run(common: &Common, Invocation { request, format, wait_limit }: &Invocation) -> u8 {
    // A change takes as long as there is data to copy, and so has no default timeout.
    let waits = matches!(request, Request::Change { .. } | Request::Operation(OperationQuery { wait: true, .. }));
    if waits {
        super::interrupt::explain("operation list");
    }
    let mut line = ProgressLine::on_stderr(width(std::io::stderr()));
    let timeout = wait_limit.map(Duration::from_secs).or(common.deadline(waits));
    let result = call(&common.socket(), request, timeout, &mut |progress| {
        let sentence = &translated(&progress.activity);
        let percent = progress.percent;
        let _ = line.show(&Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None });
    });
    let _ = line.clear();
    match result {
        Ok(reply) => output::print_reply(request, &reply, *format),
        Err(error) => output::print_error(&error, *format),
    }
}

/// Sends a request to the daemon, and waits for its reply.
pub(super) fn call(
    socket: &Path,
    request: &Request,
    timeout: Option<Duration>,
    on_progress: &mut dyn FnMut(api::Progress),
) -> Result<Reply, ApiError> {
    let stream = connect(socket).map_err(|error| ApiError::new(ErrorKind::Unavailable, error.to_string()))?;
    Ok(Client::new(stream).with_timeout(timeout).call(request.clone(), on_progress)?)
}

/// Returns the catalog as the local daemon has it.
pub(super) fn fetch_view(socket: &Path, timeout: Option<Duration>) -> Result<StorageView, ApiError> {
    match call(socket, &Request::Watch(Watch::default()), timeout, &mut drop)? {
        Reply::Storage(view) => Ok(view),
        _ => Err(ApiError::new(ErrorKind::Failed, "cannot decode shimaid's reply")),
    }
}

/// Asks for confirmation of a command that gives up data without `--yes`, and returns whether the command may run.
fn confirm(common: &Common, command: &StorageArguments) -> Result<bool, ApiError> {
    let (name, warning, again) = match command {
        StorageArguments::Volume(VolumeArguments::Delete { name, keep_disks: false, yes: false, .. }) => {
            (name, format!("this deletes {name} with all its data and snapshots"), "volume delete --yes")
        }
        StorageArguments::Volume(VolumeArguments::Delete { name, keep_disks: true, yes: false, .. }) => (
            name,
            format!("this stops {name} and deletes its snapshots; its disks stay"),
            "volume delete --keep-disks --yes",
        ),
        StorageArguments::Snapshot(SnapshotArguments::Rollback {
            snapshot: SnapshotName { volume, name },
            yes: false,
            ..
        }) => {
            let warning = format!("this stops the services on {volume} and returns its data to the snapshot {name}");
            (volume, warning, "snapshot rollback --yes")
        }
        StorageArguments::Volume(VolumeArguments::ReplaceDisk { name, node, undo: true, yes: false, .. }) => (
            name,
            format!(
                "this returns {name} to its old disk on {node}, and gives up the writes since that disk was replaced"
            ),
            "volume replace-disk --undo --yes",
        ),
        _ => return Ok(true),
    };
    let view = fetch_view(&common.socket(), common.deadline(false))?;
    if !matches!(command, StorageArguments::Volume(VolumeArguments::Delete { if_exists: true, .. })) {
        storage_query::answer(&view, &Request::Volumes(build!(Selection { name: Some(name.clone()) })))
            .map_err(api_error)?;
    }
    let mut warnings = vec![warning];
    for volume in view.volumes.iter().filter(|it| it.name == *name && matches!(command, StorageArguments::Snapshot(_)))
    {
        for copy in volume.copies.iter().filter(|copy| copy.is_adopted) {
            let node = &copy.node;
            let path = &copy.path;
            let pool = &volume.pool;
            warnings.push(format!("this moves {name} on {node} from the adopted disk {path} to pool {pool}"));
        }
    }
    Ok(require_confirmation(&warnings, "Continue?", again).is_ok())
}

/// Returns the names and `.res` texts of the catalog's volumes, or of the one named. `dump` also works without a daemon
/// and outside a cluster, so there are none in those cases.
pub(super) fn definitions(common: &Common, only: Option<&str>) -> Vec<(String, String)> {
    let timeout = Some(common.timeout.map_or(DUMP_TIMEOUT, Duration::from_secs));
    let socket = common.socket();
    let mut found = Vec::new();
    let mut fetch = || {
        for VolumeView { name, .. } in
            fetch_view(&socket, timeout)?.volumes.into_iter().filter(|it| only.is_none_or(|name| name == it.name))
        {
            match call(&socket, &Request::Definition(name.clone()), timeout, &mut drop) {
                Ok(Reply::Definition(text)) => found.push((name, text + "\n")),
                Err(error) if error.kind == ErrorKind::OutcomeUnknown => return Err(error),
                // A volume that is being created, or was just deleted, has no definition.
                _ => {}
            }
        }
        Ok(())
    };
    if let Err(error @ ApiError { kind: ErrorKind::OutcomeUnknown, .. }) = fetch() {
        remark!("the volumes of the cluster are left out: {error}");
    }
    found
}
