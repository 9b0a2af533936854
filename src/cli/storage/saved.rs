//! The pools, volumes and schedules in the file of `config save`.
//!
//! They are comments with shell commands. `config load` must not create them: an empty volume would take the place of lost data.

use std::collections::BTreeMap;

use shimai_api::view::{ExportView, PoolKind, ScheduleView, StorageView, VolumeView};
use shimai_cluster::catalog::format_interval;
use shimai_model::shell;

const HEADING: &str = "
# `config load` does not create the following pools, volumes and schedules. On a new cluster, create them first.
# `volume create` makes an empty volume; `volume import` and `volume create --from-backup` bring the data back.
";

/// The comment lines for a catalog. Empty if it has nothing.
pub(crate) fn as_comments(view: &StorageView) -> String {
    let mut commands = pools(view);
    commands.extend(view.volumes.iter().flat_map(volume));
    let mut schedules: Vec<_> = view.volumes.iter().flat_map(|volume| &volume.schedules).collect();
    // `--from-snapshot` needs the schedule that it names.
    schedules.sort_by_key(|it| it.from_snapshot.is_some());
    commands.extend(schedules.into_iter().map(schedule));
    let lines: String = commands.iter().map(|command| format!("# shimai {command}\n")).collect();
    if lines.is_empty() { lines } else { [HEADING, &lines].concat() }
}

fn pools(view: &StorageView) -> Vec<String> {
    let mut nodes: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for pool in &view.pools {
        let storage = match &pool.kind {
            PoolKind::Directory { path } => option("dir", Some(path)),
            PoolKind::ThinDirectory { path } => option("dir", Some(path)) + " --thin",
            PoolKind::Lvm { group } => option("lvm", Some(group)),
            PoolKind::LvmThin { group, pool } => option("lvm-thin", Some(format!("{group}/{pool}"))),
            _ => continue,
        };
        nodes.entry(format!("pool create {}{storage}", pool.name)).or_default().push(&pool.node);
    }
    nodes.into_iter().map(|(command, nodes)| command + &option("nodes", Some(nodes.join(",")))).collect()
}

fn volume(volume: &VolumeView) -> Vec<String> {
    let nodes: Vec<&str> = volume.copies.iter().filter(|it| !it.is_asynchronous).map(|it| it.node.as_str()).collect();
    let name = &volume.name;
    let rules = if volume.minimum.is_some() { " --multi-copy" } else { "" };
    let mut create = format!("volume create {name} --size {}K --pool {}{rules}", volume.size >> 10, volume.pool);
    create += &option("nodes", Some(nodes.join(",")));
    create += &(option("mount", volume.mount.as_ref()) + &option("vip", volume.vip.as_ref()));
    if !volume.options.contains_key("disk.checksums") {
        create += " checksums=off";
    }
    // The view masks the secret, and only an adopted volume has a checksum disk.
    let options = volume.options.iter().map(|(key, value)| (key.rsplit('.').next().unwrap_or(key), value));
    for (key, value) in options.filter(|(key, _)| !["shared-secret", "cram-hmac-alg", "checksum-disk"].contains(key)) {
        create += &format!(" {key}={}", shell::quote(value));
    }
    let remote = volume.copies.iter().filter(|copy| copy.is_asynchronous).map(|copy| (copy, "--async"));
    let hosts = remote.chain(volume.diskless_hosts.iter().map(|host| (host, "--diskless")));
    [create]
        .into_iter()
        .chain(hosts.map(|(host, kind)| format!("volume add-copy {name} {} {kind}", host.node)))
        .chain(volume.exports.iter().map(|it| export(volume, it)))
        .collect()
}

fn export(volume: &VolumeView, export: &ExportView) -> String {
    let vip = volume.vip.as_deref().and_then(|vip| vip.split('/').next());
    let address = Some(&export.address).filter(|it| export.follows_primary && Some(it.as_str()) != vip);
    let mut command = format!("volume export {} --client {} --port {}", volume.name, export.client, export.port);
    command += &option("address", address);
    command.extend(export.is_read_only.then_some(" --read-only"));
    command.extend(export.is_shared.then_some(" --shared"));
    command
}

fn schedule(schedule: &ScheduleView) -> String {
    let mut command = format!("schedule create {} {}", schedule.volume, schedule.job);
    command.extend([
        option("name", schedule.name.as_ref()),
        option("every", Some(format_interval(schedule.every_seconds))),
        option("at", schedule.at.as_ref()),
        option("keep", schedule.keep),
        option("to", schedule.directory.as_ref()),
        option("with", &schedule.with),
        option("encrypt-to", &schedule.recipients),
        option("from-snapshot", schedule.from_snapshot.as_ref()),
        option("stall-timeout", schedule.stall_seconds.map(format_interval)),
    ]);
    command
}

/// A command-line option, once for each value.
fn option(name: &str, values: impl IntoIterator<Item: ToString>) -> String {
    values.into_iter().map(|value| format!(" --{name} {}", shell::quote(&value.to_string()))).collect()
}
