//! The commands `volume`, `snapshot`, `pool` and `schedule`. The daemon performs every change; lists are formatted here, from
//! one view of the catalog.

mod arguments;
mod output;

use std::time::Duration;

use anyhow::Context;
use serde::Serialize;

pub(super) use self::arguments::StorageArguments;
use self::arguments::{
    Format, Job, NewCopyArguments, NewVolumeArguments, PoolArguments, ScheduleArguments, SnapshotArguments,
    SnapshotName, VolumeArguments,
};
use super::administer::{print_failure, run_admin_command};
use super::arguments::{Arguments, Common};
use super::client::{ClientError, manager_request, send_request};
use super::confirmation::require_confirmation;
use crate::cluster::catalog::{
    JobKind, NewCopy, NewVolume, PoolCommand, PoolKind, STORAGE_COMMAND, ScheduleCommand, SnapshotCommand,
    StorageCommand, VolumeCommand,
};
use crate::control::{Request, Response};
use crate::watch::storage_view::{StorageView, UserView, VolumeView};

/// Exit code: the command names a volume that does not exist.
const EXIT_USAGE: u8 = 1;

/// How long `dump` waits for the daemon. Pacemaker's agents run it, and must not time out on a daemon that hangs.
const DUMP_TIMEOUT: Duration = Duration::from_secs(1);

/// The outcome of a step. The inner error is the exit code of a refusal that has been printed.
type Outcome<T> = anyhow::Result<Result<T, u8>>;

/// Runs the command and returns its exit code.
pub(super) fn perform(arguments: &Arguments, command: &StorageArguments) -> anyhow::Result<u8> {
    let common = &arguments.common;
    let Some(change) = change(command.clone()) else { return list(common, command) };
    if let Err(exit) = confirm(common, command)? {
        return Ok(exit);
    }
    let change = match change {
        StorageCommand::Volume(change) if common.added.force => StorageCommand::Forced(change),
        change => change,
    };
    Ok(run_admin_command(arguments, request(&change))?.unwrap_or(EXIT_USAGE))
}

/// Runs the command of the cluster manager's groups that works on the catalog, `node evacuate NODE`. `None` for any other.
pub(super) fn perform_group_command(arguments: &Arguments, words: &[String]) -> Option<anyhow::Result<u8>> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    Some(match words.strip_prefix(&["node", "evacuate"])? {
        [node] if !node.starts_with('-') => {
            let command = StorageCommand::Volume(VolumeCommand::Evacuate { node: (*node).to_owned() });
            run_admin_command(arguments, request(&command)).map(|exit| exit.unwrap_or(EXIT_USAGE))
        }
        _ => {
            remark!("shimai: this command takes one node and no options; usage: node evacuate NODE");
            Ok(EXIT_USAGE)
        }
    })
}

/// Whether a request takes as long as there is data to copy, and so has no default timeout.
pub(super) fn is_long_running(request: &Request) -> bool {
    request.options.words.first().is_some_and(|word| word == STORAGE_COMMAND)
}

pub(super) fn request(command: &StorageCommand) -> Request {
    manager_request([STORAGE_COMMAND, &serde_json::to_string(command).expect("a command has no maps")])
}

/// The change that a command line asks for. `None` if it only lists.
fn change(command: StorageArguments) -> Option<StorageCommand> {
    Some(match command {
        StorageArguments::Volume(VolumeArguments::ResyncSnapshot { event, name }) => {
            StorageCommand::ResyncSnapshot { volume: name, has_finished: event == "end" }
        }
        StorageArguments::Volume(command) => StorageCommand::Volume(volume_change(command)?),
        StorageArguments::Snapshot(SnapshotArguments::Create(SnapshotName { volume, name })) => {
            StorageCommand::Snapshot(SnapshotCommand::Create { volume, name })
        }
        StorageArguments::Snapshot(SnapshotArguments::Delete(SnapshotName { volume, name })) => {
            StorageCommand::Snapshot(SnapshotCommand::Delete { volume, name })
        }
        StorageArguments::Snapshot(SnapshotArguments::Rollback { snapshot, .. }) => {
            StorageCommand::Volume(VolumeCommand::Rollback { name: snapshot.volume, snapshot: snapshot.name })
        }
        StorageArguments::Pool(PoolArguments::Create { name, dir, lvm, lvm_thin, nodes }) => {
            let kind = (dir.map(|path| PoolKind::Directory { path }))
                .or(lvm.map(|group| PoolKind::Lvm { group }))
                .or(lvm_thin.map(|(group, pool)| PoolKind::LvmThin { group, pool }));
            StorageCommand::Pool(PoolCommand::Create { name, kind: kind.expect("clap requires one"), nodes })
        }
        StorageArguments::Pool(PoolArguments::Delete { name }) => StorageCommand::Pool(PoolCommand::Delete { name }),
        StorageArguments::Schedule(ScheduleArguments::Create { volume, job, every, keep, to }) => {
            let job = job_kind(job);
            StorageCommand::Schedule(match every {
                Some(every_seconds) => ScheduleCommand::Create { volume, job, every_seconds, keep, directory: to },
                None => ScheduleCommand::Change { volume, job, keep, directory: to },
            })
        }
        StorageArguments::Schedule(ScheduleArguments::Delete { volume, job }) => {
            StorageCommand::Schedule(ScheduleCommand::Delete { volume, job: job_kind(job) })
        }
        StorageArguments::Snapshot(SnapshotArguments::List { .. })
        | StorageArguments::Pool(PoolArguments::List(_))
        | StorageArguments::Schedule(ScheduleArguments::List { .. }) => return None,
    })
}

fn volume_change(command: VolumeArguments) -> Option<VolumeCommand> {
    Some(match command {
        VolumeArguments::Create { name, size, new, options } => {
            VolumeCommand::Create { volume: new_volume(name, new, options), size }
        }
        VolumeArguments::Clone { source: (source, snapshot), name, new, options } => {
            VolumeCommand::Clone { source, snapshot, volume: new_volume(name, new, options) }
        }
        VolumeArguments::Set { name, options } => VolumeCommand::Set { name, options },
        VolumeArguments::Grow { name, size } => VolumeCommand::Grow { name, size },
        VolumeArguments::Delete { name, keep_disks, .. } => VolumeCommand::Delete { name, keeps_disks: keep_disks },
        VolumeArguments::Adopt { name, pool } => VolumeCommand::Adopt { name, pool },
        VolumeArguments::ReplaceDisk { name, node, pool } => VolumeCommand::ReplaceDisk { name, node, pool },
        VolumeArguments::AddCopy { name, node, is_asynchronous, diskless, site_of, new } => {
            let mut copy = new_copy(node, new);
            (copy.is_asynchronous, copy.is_diskless, copy.site_of) = (is_asynchronous, diskless, site_of);
            VolumeCommand::AddCopy { name, copy }
        }
        VolumeArguments::ReplaceCopy { name, old, node, new } => {
            let mut copy = new_copy(node, new);
            copy.replaces = Some(old);
            VolumeCommand::AddCopy { name, copy }
        }
        VolumeArguments::RemoveCopy { name, node } => VolumeCommand::RemoveCopy { name, node },
        VolumeArguments::MoveSite { name, node } => VolumeCommand::MoveSite { name, node },
        VolumeArguments::Convert { name, .. } => VolumeCommand::Convert { name },
        VolumeArguments::List(_) | VolumeArguments::Show { .. } | VolumeArguments::ResyncSnapshot { .. } => {
            return None;
        }
    })
}

fn new_copy(node: String, new: NewCopyArguments) -> NewCopy {
    let mut copy = NewCopy::default();
    (copy.node, copy.pool, copy.address) = (node, new.pool, new.address);
    copy
}

fn new_volume(name: String, new: NewVolumeArguments, options: Vec<(String, String)>) -> NewVolume {
    let mut volume = NewVolume::default();
    NewVolumeArguments {
        pool: volume.pool,
        copies: volume.copies,
        nodes: volume.nodes,
        mount: volume.mount,
        fs: volume.fs,
        vip: volume.vip,
    } = new;
    (volume.name, volume.options) = (name, options);
    volume
}

fn job_kind(job: Job) -> JobKind {
    match job {
        Job::Snapshot => JobKind::Snapshot,
        Job::Backup => JobKind::Backup,
        Job::Verify => JobKind::Verify,
    }
}

/// Asks for confirmation of a delete or a rollback without `--yes`.
fn confirm(common: &Common, command: &StorageArguments) -> Outcome<()> {
    let (name, warning, again) = match command {
        StorageArguments::Volume(VolumeArguments::Delete { name, keep_disks: false, yes: false }) => {
            (name, format!("this deletes {name} with all its data and snapshots"), "volume delete --yes")
        }
        StorageArguments::Volume(VolumeArguments::Delete { name, keep_disks: true, yes: false }) => (
            name,
            format!("this stops {name} and deletes its snapshots; its disks stay"),
            "volume delete --keep-disks --yes",
        ),
        StorageArguments::Snapshot(SnapshotArguments::Rollback {
            snapshot: SnapshotName { volume, name },
            yes: false,
        }) => {
            let warning = format!("this stops the services on {volume} and returns its data to the snapshot {name}");
            (volume, warning, "snapshot rollback --yes")
        }
        _ => return Ok(Ok(())),
    };
    let found = fetch_view(common, false)?.and_then(|view| select(view, Some(name)));
    let mut warnings = vec![warning];
    for volume in found.iter().flatten().filter(|_| matches!(command, StorageArguments::Snapshot(_))) {
        for copy in volume.copies.iter().filter(|copy| copy.is_adopted) {
            let (node, path, pool) = (&copy.node, &copy.path, &volume.pool);
            warnings.push(format!("this moves {name} on {node} from the adopted disk {path} to pool {pool}"));
        }
    }
    Ok(found.and_then(|_| require_confirmation(&warnings, "Continue?", again)))
}

/// Prints what a `list` or `show` command asks for.
fn list(common: &Common, command: &StorageArguments) -> anyhow::Result<u8> {
    let asks_nodes = matches!(command, StorageArguments::Pool(_) | StorageArguments::Volume(_));
    let text = fetch_view(common, asks_nodes)?.and_then(|view| match command {
        StorageArguments::Pool(PoolArguments::List(format)) => Ok(render(*format, &view.pools[..], output::pools)),
        StorageArguments::Volume(VolumeArguments::List(format)) => {
            Ok(render(*format, &view.volumes[..], output::volumes))
        }
        StorageArguments::Volume(VolumeArguments::Show { name, format }) => {
            let volume = select(view, Some(name))?.remove(0);
            let users =
                fetch_users(common, name).map_err(|error| remark!("shimai: cannot list the users of {name}: {error}"));
            Ok(render(*format, &VolumeView { users: users.ok(), ..volume }, output::volume))
        }
        StorageArguments::Snapshot(SnapshotArguments::List { volume, format }) => {
            let all: Vec<_> = select(view, volume.as_ref())?.into_iter().flat_map(|volume| volume.snapshots).collect();
            Ok(render(*format, &all[..], output::snapshots))
        }
        StorageArguments::Schedule(ScheduleArguments::List { volume, format }) => {
            let all: Vec<_> = select(view, volume.as_ref())?.into_iter().flat_map(|volume| volume.schedules).collect();
            Ok(render(*format, &all[..], output::schedules))
        }
        _ => unreachable!("the other commands are changes"),
    });
    Ok(text.map(|text| emit!("{text}")).err().unwrap_or(0))
}

fn render<T: Serialize + ?Sized>(format: Format, value: &T, as_text: fn(&T) -> String) -> String {
    if format.json { serde_json::to_string_pretty(value).expect("all keys are text") } else { as_text(value) }
}

/// Returns the named volume, or all without a name. Prints an error and returns the exit code if there is no such volume.
fn select(mut view: StorageView, name: Option<&String>) -> Result<Vec<VolumeView>, u8> {
    let Some(name) = name else { return Ok(view.volumes) };
    view.volumes.retain(|volume| volume.name == *name);
    if view.volumes.is_empty() {
        remark!("shimai: there is no volume {name:?}");
        remark!("next: shimai volume list");
        return Err(EXIT_USAGE);
    }
    Ok(view.volumes)
}

fn fetch_view(common: &Common, asks_nodes: bool) -> Outcome<StorageView> {
    match request_view(common, asks_nodes, common.deadline(false))? {
        Ok(view) => {
            if view.is_stale {
                remark!("shimai: this node has no quorum, so its view of the volumes may be out of date");
            }
            Ok(Ok(view))
        }
        Err(failure) => Ok(Err(print_failure(&mut std::io::stderr(), "shimai", failure))),
    }
}

fn fetch_users(common: &Common, name: &str) -> anyhow::Result<Vec<UserView>> {
    match request_text(common, &StorageCommand::Users { volume: name.to_owned() }, common.deadline(false))? {
        Ok(json) => serde_json::from_str(&json).context("cannot decode shimaid's reply"),
        Err(_) => anyhow::bail!("shimaid is older than this command; restart it"),
    }
}

/// Asks the daemon for the view. The inner error is its refusal.
fn request_view(
    common: &Common,
    asks_nodes: bool,
    timeout: Option<Duration>,
) -> anyhow::Result<Result<StorageView, Response>> {
    Ok(match request_text(common, &StorageCommand::Show { with_usage: asks_nodes }, timeout)? {
        Ok(json) => Ok(serde_json::from_str(&json).context("cannot decode shimaid's reply")?),
        Err(failure) => Err(failure),
    })
}

/// Sends a command, and joins the parts of its reply. The inner error is the daemon's refusal.
fn request_text(
    common: &Common,
    command: &StorageCommand,
    timeout: Option<Duration>,
) -> Result<Result<String, Response>, ClientError> {
    let (mut reply, mut text) = (send_request(&common.socket(), request(command), timeout)?, String::new());
    while let Some(response) = reply.next_response()? {
        match response {
            Response::Text(part) => text += &part,
            Response::Refused { .. } | Response::Failed { .. } => return Ok(Err(response)),
            _ => {}
        }
    }
    Ok(Ok(text))
}

/// Returns the names and `.res` texts of the catalog's volumes, or of the one named. `dump` also works without a daemon
/// and outside a cluster, so there are none in those cases.
pub(super) fn definitions(common: &Common, only: Option<&str>) -> Vec<(String, String)> {
    let timeout = Some(common.timeout.map_or(DUMP_TIMEOUT, Duration::from_secs));
    let fetch = || -> anyhow::Result<Vec<(String, String)>> {
        let volumes = request_view(common, false, timeout)?.map(|view| view.volumes).unwrap_or_default();
        let mut found = Vec::new();
        for VolumeView { name, .. } in volumes.into_iter().filter(|it| only.is_none_or(|name| name == it.name)) {
            // A volume that is being created, or was just deleted, has no definition.
            let text =
                request_text(common, &StorageCommand::Volume(VolumeCommand::Dump { name: name.clone() }), timeout)?;
            found.extend(text.ok().map(|text| (name, text + "\n")));
        }
        Ok(found)
    };
    fetch().unwrap_or_else(|error| {
        if !matches!(error.downcast_ref(), Some(ClientError::Unreachable { .. } | ClientError::OutOfReach { .. })) {
            remark!("the volumes of the cluster are left out: {error}");
        }
        Vec::new()
    })
}
