//! Prints the replies of the API, as text or as JSON.

use serde::Serialize;
use shimai_api::view::{
    CopyView, ExportView, List, OperationView, PoolKind, PoolView, ScheduleView, SnapshotView, UserKind, UserView,
    VolumeView,
};
use shimai_api::{Action, ApiError, OperationQuery, Reply, Request};
use shimai_cluster::catalog::{format_interval, format_size};
use shimai_io::date::date;
use shimai_model::advice::BEFORE_NOTES;
use shimai_model::text::table;

use super::arguments::Format;
use crate::language::translated;

/// The cell of a value that does not exist.
const NONE: &str = "-";

/// Prints a reply, and returns the exit code.
pub(super) fn print_reply(request: &Request, reply: &Reply, format: Format) -> u8 {
    match (request, reply) {
        (_, Reply::Change(change)) if format.json => print_json(change),
        // Standard output has only the path, for scripts.
        (Request::Change { action, options }, Reply::Change(change))
            if matches!(**action, Action::AttachVolume(_)) && !options.no_wait && !options.dry_run =>
        {
            change.lines().for_each(|line| remark!("{line}"));
            let snapshot = if let Action::AttachVolume(request) = &**action { &request.snapshot } else { &None };
            // The path is the same on every node.
            let all = change.volume.iter().flat_map(|volume| volume.attachment.iter().chain(&volume.readers));
            all.filter(|it| it.snapshot == *snapshot)
                .filter_map(|it| it.device.as_ref())
                .take(1)
                .for_each(|it| emit!("{it}"));
        }
        (_, Reply::Change(change)) => change.lines().for_each(|line| tell!("{line}")),
        (Request::Volumes(selection), Reply::Volumes(list)) if selection.name.is_some() => {
            items(list).iter().for_each(|it| print(it, volume, format))
        }
        (_, Reply::Volumes(list)) => print(items(list), volumes, format),
        (_, Reply::Pools(list)) => print(items(list), pools, format),
        (_, Reply::Snapshots(list)) => print(items(list), snapshots, format),
        (_, Reply::Schedules(list)) => print(items(list), schedules, format),
        (_, Reply::Operations(list)) => print(items(list), operations, format),
        (_, Reply::Operation(operation)) => {
            if let (Request::Operation(OperationQuery { wait: true, .. }), Some(error)) = (request, &operation.error) {
                return print_error(error, format);
            }
            print(&**operation, |it| operations(std::slice::from_ref(it)), format);
        }
        _ => remark!("cannot decode shimaid's reply"),
    }
    0
}

/// Prints an error, and returns the exit code. Standard error has the message with `--json` too.
pub(super) fn print_error(error: &ApiError, format: Format) -> u8 {
    use std::io::Write as _;
    if format.json {
        print_json(&serde_json::json!({ "error": error }));
    }
    let _ = writeln!(std::io::stderr(), "shimai: {}", translated(&error.message));
    error.next.iter().for_each(|next| remark!("next: shimai {next}"));
    error.exit_code.max(1)
}

/// The `next` of an error for use inside a sentence. Its notes follow the backticks, because they are not to be pasted.
pub(crate) fn in_backticks(next: &str) -> String {
    match next.split_once(BEFORE_NOTES) {
        Some((command, notes)) => format!("`shimai {command}` {notes}"),
        None => format!("`shimai {next}`"),
    }
}

fn items<T>(list: &List<T>) -> &[T] {
    if list.is_stale {
        remark!("shimai: this node has no quorum, so its view of the volumes may be out of date");
    }
    &list.items
}

fn print<T: Serialize + ?Sized>(value: &T, as_text: fn(&T) -> String, format: Format) {
    if format.json { print_json(value) } else { emit!("{}", as_text(value)) }
}

pub(super) fn print_json<T: Serialize + ?Sized>(value: &T) {
    emit!("{}", serde_json::to_string_pretty(value).expect("all keys are text"));
}

fn operations(operations: &[OperationView]) -> String {
    let row = |it: &OperationView| {
        let words: Vec<&str> =
            [&it.command].into_iter().chain(&it.volume).chain(&it.object).map(String::as_str).collect();
        [
            it.id.to_string(),
            date(it.started),
            it.state.to_string(),
            it.caller.clone(),
            words.join(" "),
            it.activity.clone().or_else(|| it.obstacle.clone()).unwrap_or_else(|| or_none(&it.error)),
        ]
    };
    table(["OPERATION", "STARTED", "STATE", "CALLER", "COMMAND", "DETAIL"], operations.iter().map(row))
}

fn pools(pools: &[PoolView]) -> String {
    let row = |pool: &PoolView| {
        let storage = match &pool.kind {
            PoolKind::Directory { path } => format!("dir:{path}"),
            PoolKind::ThinDirectory { path } => format!("thin-dir:{path}"),
            PoolKind::Lvm { group } => format!("lvm:{group}"),
            PoolKind::LvmThin { group, pool } => format!("lvm-thin:{group}/{pool}"),
            _ => "dir".to_owned(),
        };
        let [size, free, used] = pool.usage.as_ref().map_or_else(
            || [NONE; 3].map(str::to_owned),
            |usage| [format_size(usage.total), format_size(usage.free), format!("{}%", usage.used_percent)],
        );
        let [disks, reserved, other] =
            pool.space.map_or([None; 3], |it| [it.disks, it.reserved, it.other].map(Some)).map(bytes);
        [pool.name.clone(), pool.node.clone(), storage, size, free, used, disks, reserved, other, or_none(&pool.error)]
    };
    let header = ["POOL", "NODE", "STORAGE", "SIZE", "FREE", "USED", "DISKS", "RESERVED", "OTHER", "ERROR"];
    let rows = table(header, pools.iter().map(row));
    let notes = pools.iter().filter_map(shimai_watch::storage_text::unlisted_disks);
    Vec::from_iter(std::iter::once(rows).chain(notes.map(|note| translated(&note)))).join("\n")
}

fn volumes(volumes: &[VolumeView]) -> String {
    let row = |volume: &VolumeView| {
        let nodes: Vec<&str> = volume.copies.iter().map(|copy| copy.node.as_str()).collect();
        [
            volume.name.clone(),
            format_size(volume.size),
            volume.pool.clone(),
            volume.state.to_string(),
            or_none(&volume.primary),
            nodes.join(","),
            or_none(&volume.mount),
            or_none(&volume.file_system.as_ref().map(|it| format!("{}%", it.used_percent()))),
            bytes(volume.used),
            bytes(volume.snapshots_used),
        ]
    };
    let header = ["VOLUME", "SIZE", "POOL", "STATE", "PRIMARY", "NODES", "MOUNT", "FULL", "USED", "SNAPSHOTS"];
    table(header, volumes.iter().map(row))
}

fn volume(volume: &VolumeView) -> String {
    let optional = [
        ("primary", &volume.primary),
        ("uri", &volume.uri),
        ("export", &volume.export),
        ("mount", &volume.mount),
        ("vip", &volume.vip),
        ("problem", &volume.problem),
    ];
    let mut rows =
        vec![("size", format_size(volume.size)), ("pool", volume.pool.clone()), ("state", volume.state.to_string())];
    rows.extend(optional.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))));
    rows.extend(volume.used.map(|used| ("used", format_size(used))));
    rows.extend(volume.snapshots_used.map(|used| ("snapshots-used", format_size(used))));
    if let Some(it) = &volume.file_system {
        let used = format_size(it.used);
        let size = format_size(it.used + it.available);
        rows.push(("file-system", format!("{used} / {size} ({}%)", it.used_percent())));
        let used = it.used_inodes;
        let all = it.used_inodes + it.available_inodes;
        rows.push(("inodes", format!("{used} / {all} ({}%)", it.used_inodes_percent())));
    }
    rows.extend(volume.network_uris.iter().map(|uri| ("network-uri", uri.clone())));
    if let Some(attachment) = &volume.attachment {
        rows.extend([("attached", attachment.node.clone()), ("device", or_none(&attachment.device))]);
        rows.extend(attachment.owner.clone().map(|owner| ("owner", owner)));
        rows.extend(attachment.migratable.then(|| ("migratable", "yes".to_owned())));
    }
    rows.extend(volume.readers.iter().map(|reader| match &reader.snapshot {
        Some(snapshot) => ("reader", format!("{} ({snapshot})", reader.node)),
        None => ("incoming", reader.node.clone()),
    }));
    rows.extend(volume.id.map(|id| ("id", id.to_string())));
    rows.extend(volume.labels.iter().map(|(name, value)| ("label", format!("{name}={value}"))));
    rows.extend(volume.minimum.map(|minimum| ("minimum", minimum.to_string())));
    rows.extend(volume.options.iter().map(|(name, value)| (name.as_str(), value.clone())));
    let mut sections = vec![
        table(["volume", &volume.name], rows.into_iter().map(|(name, value)| [name.to_owned(), value])),
        hosts(volume),
    ];
    sections.extend(volume.copies.iter().any(|copy| copy.checksums.is_some()).then(|| checksums(&volume.copies)));
    sections.extend((!volume.exports.is_empty()).then(|| exports(&volume.exports)));
    sections.extend(volume.users.as_deref().filter(|all| !all.is_empty()).map(users));
    sections.extend((!volume.snapshots.is_empty()).then(|| snapshots(&volume.snapshots)));
    sections.extend((!volume.schedules.is_empty()).then(|| schedules(&volume.schedules)));
    sections.join("\n\n")
}

fn checksums(copies: &[CopyView]) -> String {
    let row = |copy: &CopyView| {
        let found = copy.checksums.as_ref();
        [
            copy.node.clone(),
            or_none(&found.map(|it| if it.is_incomplete { "incomplete" } else { "complete" })),
            or_none(&found.map(|it| it.healed_blocks)),
            or_none(&found.map(|it| it.bad_blocks)),
            or_none(&found.map(|it| it.unverified_blocks)),
            or_none(&found.and_then(|it| it.scrub_percent).map(|percent| format!("{percent}%"))),
            or_none(&found.and_then(|it| it.last_scrub).map(date)),
        ]
    };
    table(["NODE", "CHECKSUMS", "HEALED", "BAD", "UNVERIFIED", "SCRUB", "LAST-SCRUB"], copies.iter().map(row))
}

fn exports(exports: &[ExportView]) -> String {
    let row = |export: &ExportView| {
        let access = match (export.is_read_only, export.is_shared) {
            (true, _) => "read-only",
            (false, true) => "shared",
            (false, false) => "exclusive",
        };
        [export.client.clone(), access.to_owned(), export.uri()]
    };
    table(["CLIENT", "ACCESS", "URI"], exports.iter().map(row))
}

fn users(users: &[UserView]) -> String {
    let row = |user: &UserView| {
        let kind = match user.kind {
            UserKind::Resource => "resource",
            UserKind::Client => "client",
            UserKind::DisconnectedClient => "disconnected-client",
            UserKind::Device => "device",
            UserKind::Local => "local",
            _ => "unknown",
        };
        [kind.to_owned(), or_none(&user.node), user.description.clone()]
    };
    table(["KIND", "NODE", "USER"], users.iter().map(row))
}

fn hosts(volume: &VolumeView) -> String {
    let yes_no = |value| if value { "yes" } else { "no" }.to_owned();
    if volume.minimum.is_none() {
        let row =
            |copy: &CopyView| [copy.node.clone(), yes_no(copy.is_online), yes_no(copy.is_in_sync), copy.path.clone()];
        return table(["NODE", "ONLINE", "IN-SYNC", "DISK"], volume.copies.iter().map(row));
    }
    let row = |host: &CopyView| {
        let kind = match host {
            _ if host.path.is_empty() => "diskless",
            CopyView { is_asynchronous: true, .. } => "async",
            _ => "sync",
        };
        let change = match &host.replaced_by {
            _ if host.is_leaving => Some("leaving".to_owned()),
            Some(new) => Some(format!("replaced-by:{new}")),
            None => host.is_filling.then(|| "filling".to_owned()),
        };
        [
            host.node.clone(),
            or_none(&host.site),
            kind.to_owned(),
            yes_no(host.is_online),
            yes_no(host.is_in_sync),
            or_none(&host.lag_ms.map(|lag| format!("{}.{}s", lag / 1000, lag % 1000 / 100))),
            or_none(&change),
            or_none(&Some(&host.path).filter(|path| !path.is_empty())),
        ]
    };
    let header = ["NODE", "SITE", "KIND", "ONLINE", "IN-SYNC", "LAG", "CHANGE", "DISK"];
    table(header, volume.copies.iter().chain(&volume.diskless_hosts).map(row))
}

fn snapshots(snapshots: &[SnapshotView]) -> String {
    let row = |snapshot: &SnapshotView| {
        [
            snapshot.volume.clone(),
            snapshot.name.clone(),
            date(snapshot.at),
            format_size(snapshot.size),
            snapshot.state().to_owned(),
            snapshot.nodes.join(","),
            bytes(snapshot.used),
        ]
    };
    table(["VOLUME", "SNAPSHOT", "TAKEN", "SIZE", "STATE", "NODES", "USED"], snapshots.iter().map(row))
}

fn schedules(schedules: &[ScheduleView]) -> String {
    let row = |schedule: &ScheduleView| {
        let every = format_interval(schedule.every_seconds);
        [
            schedule.with.iter().fold(schedule.volume.clone(), |all, other| format!("{all},{other}")),
            schedule.label(),
            schedule.at.iter().fold(every, |every, at| format!("{every}@{at}")),
            or_none(&schedule.keep),
            or_none(&schedule.directory),
            or_none(&schedule.last_success.map(date)),
            or_none(&schedule.last_error),
        ]
    };
    table(["VOLUME", "JOB", "EVERY", "KEEP", "DIRECTORY", "LAST-SUCCESS", "ERROR"], schedules.iter().map(row))
}

fn bytes(value: Option<u64>) -> String {
    or_none(&value.map(format_size))
}

pub(super) fn or_none(value: &Option<impl ToString>) -> String {
    value.as_ref().map_or_else(|| NONE.to_owned(), ToString::to_string)
}
