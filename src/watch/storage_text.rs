//! The text about pools and catalog volumes in `status` and `why`.

use shimai_api::view::{CopyView, PoolView, StorageView, VolumeView};
use shimai_cluster::catalog::{
    Catalog, MountState, OldData, Operation, OperationKind, SnapshotState, Stage, Volume, check_take_back,
    disks_of_former_hosts, format_size, is_online,
};
use shimai_cluster::state::ClusterState;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::finding::{Code, Finding};
use shimai_model::shell;

/// The sections `Volumes` and `Pools` of `status`. A section without lines is left out.
pub fn status_sections(view: &StorageView, catalog: &Catalog) -> Vec<String> {
    let volumes = view.volumes.iter().flat_map(|volume| {
        let notes = [explain(catalog, &volume.name), explain_hosts(volume)].concat();
        let notes = if view.is_stale { Vec::new() } else { notes };
        let notes = notes.into_iter().map(|note| format!("    * {}", note.fact));
        std::iter::once(volume_line(volume)).chain(notes)
    });
    let pools = view.pools.iter().flat_map(|pool| {
        std::iter::once(pool_line(pool)).chain(unlisted_disks(pool).map(|note| format!("    * {note}")))
    });
    let sections: [(&str, Vec<String>); 2] = [("Volumes:", volumes.collect()), ("Pools:", pools.collect())];
    let render = |(title, lines): (&str, Vec<String>)| {
        let lines = lines.iter().map(|line| line.replace(char::is_control, " "));
        std::iter::once(title.to_owned()).chain(lines).collect::<Vec<_>>().join("\n")
    };
    sections.into_iter().filter(|(_, lines)| !lines.is_empty()).map(render).collect()
}

fn volume_line(volume: &VolumeView) -> String {
    let VolumeView { name, state, pool, .. } = volume;
    let size = format_size(volume.size);
    let count = volume.snapshots.len();
    match volume.snapshots.last().map(|snapshot| &snapshot.name) {
        None => format!("  * {name}: {state}, {size} in the pool {pool}, no snapshots"),
        Some(latest) if count == 1 => format!("  * {name}: {state}, {size} in the pool {pool}, the snapshot {latest}"),
        Some(latest) => format!("  * {name}: {state}, {size} in the pool {pool}, {count} snapshots up to {latest}"),
    }
}

/// The note about the disks of a pool that belong to no volume, if it has any.
pub fn unlisted_disks(pool: &PoolView) -> Option<String> {
    let node = &pool.node;
    let paths = pool.unlisted_disks.join(", ");
    let (directory, _) = pool.unlisted_disks.first()?.rsplit_once('/')?;
    let command = shell::command(&["pool", "scan", directory]);
    Some(format!(
        "{node} keeps disks that belong to no volume: {paths}; `{command}` there describes them; import or delete them"
    ))
}

fn pool_line(pool: &PoolView) -> String {
    let PoolView { name, node, .. } = pool;
    match &pool.usage {
        Some(usage) => {
            let free = format_size(usage.free);
            let total = format_size(usage.total);
            format!("  * {name} on {node}: {free} of {total} free")
        }
        None => {
            let error = pool.error.as_deref().unwrap_or_default();
            format!("  * {name} on {node}: the free space is unknown: {error}")
        }
    }
}

/// Explains the unfinished work and the lasting failures that the log has for a volume, which may be deleted.
pub fn explain(catalog: &Catalog, name: &str) -> Vec<Finding> {
    let Some(volume) = catalog.volumes.get(name) else { return pending_removal(catalog, name).into_iter().collect() };
    let mut found: Vec<Finding> = volume.operation.iter().map(|operation| waiting(name, operation)).collect();
    found.extend(remaining_step(name, volume));
    if let Some(failure) = volume.failure.as_ref().filter(|failure| failure.operation == volume.id) {
        let rule = "the cluster cannot repair this by itself";
        found.push(Code::StepFailed.finding(name, failure.reason.clone(), rule, format!("shimai volume show {name}")));
    }
    for (snapshot, record) in &volume.snapshots {
        let nodes = list(record.parts.iter().filter(|(_, part)| !part.is_ready).map(|(node, _)| node));
        if record.state != SnapshotState::Taken || !nodes.is_empty() {
            let fact = format!("the snapshot {snapshot} is being written on {nodes}");
            let rule = "other snapshots and changes of the volume are refused until it is complete";
            found.push(Code::InProgress.finding(name, fact, rule, format!("shimai snapshot list {name}")));
        }
        if !record.incoming.is_empty() && !record.is_lost() {
            let sources = list(record.parts.keys());
            let nodes = list(record.incoming.keys());
            let fact = format!("the snapshot {snapshot} has yet to be copied from {sources} to {nodes}");
            let rule = "a copy that is in sync gets the snapshot from an online node that has it";
            found.push(Code::InProgress.finding(name, fact, rule, format!("shimai snapshot list {name}")));
        }
    }
    for (job, schedule) in volume.all_schedules() {
        if let Some(error) = &schedule.last_error {
            let fact = format!("the last scheduled {job} failed: {error}");
            let rule = "a failed job runs again at its next interval";
            found.push(Code::Schedule.finding(name, fact, rule, format!("shimai schedule list {name}")));
        }
    }
    found.extend(pending_removal(catalog, name));
    found
}

/// Offers the replaced disks of a volume that has lost its in-sync copies.
pub fn explain_replaced_disks(state: &ClusterState, name: &str) -> Vec<Finding> {
    let nodes = state.catalog.volumes.get(name).into_iter().flat_map(|volume| volume.copies.keys());
    let explain = |node: &str, command: String| {
        let copy = state.catalog.volumes.get(name).and_then(|volume| volume.copies.get(node));
        if copy.is_some_and(|copy| copy.backlog.old_data == Some(OldData::BeforeRollback)) {
            return Code::OldDisk.finding(
                name,
                format!("no copy that is in sync is available, but {node} still has its disk from before the rollback"),
                "that disk lacks the rollback and all writes since it was last in sync; primary --force does not serve it",
                command,
            );
        }
        Code::OldDisk.finding(
            name,
            format!("no copy that is in sync is available, but {node} still has the disk that was replaced"),
            "the old disk lacks the writes since its replacement; primary --force would serve the new disk, even if it is not filled",
            command,
        )
    };
    let offer = |node: &String| {
        explain(
            node,
            format!(
                "shimai volume replace-disk {name} {node} --undo    (on {node}, only if every up-to-date copy is lost for good)"
            ),
        )
    };
    let imports = disks_of_former_hosts(state, name).into_iter().map(|(node, disk)| {
        let id = disk.id;
        let command = format!(
            "shimai volume import NEW --disk {id} --force    (on {node}; first: shimai node state {node} storing)"
        );
        explain(node, command)
    });
    let can_undo = |node: &&String| is_online(state, node) && check_take_back(state, name, node).is_ok();
    nodes.filter(can_undo).map(offer).chain(imports).collect()
}

/// Explains the changes of a volume's hosts that are in progress or due.
pub fn explain_hosts(volume: &VolumeView) -> Vec<Finding> {
    let name = &volume.name;
    let rebuild_after = volume.options.get("rebuild-after").filter(|time| *time != "off");
    let is_single_site = volume.copies.iter().all(|copy| !copy.is_asynchronous);
    let explain = |host: &CopyView| {
        let node = &host.node;
        let (fact, rule) = match (&host.replaced_by, rebuild_after) {
            _ if host.is_leaving => (
                format!("{node} is being removed"),
                "a host is removed when it is not the Primary, and the other copies reach the minimum",
            ),
            (Some(new), _) => (
                format!("the copy on {node} is being replaced by one on {new}"),
                "the old copy stays until the new one has all data",
            ),
            _ if host.is_filling => {
                (format!("the copy on {node} has not finished its first resync"), "the Primary fills a new copy")
            }
            (None, Some(time)) if !host.is_online && !host.path.is_empty() && is_single_site => (
                format!("the copy on {node} is replaced when that node has been offline for {time}"),
                "a rebuild needs another node with room in the pool",
            ),
            _ => return None,
        };
        Some(Code::InProgress.finding(name, fact, rule, format!("shimai volume show {name}")).on_node(node))
    };
    let site_change = volume.moving_to.as_ref().zip(volume.primary.as_ref()).map(|(node, primary)| {
        Code::InProgress.finding(
            name,
            format!("the volume is moving to the site of {node}"),
            "the Primary moves as soon as the copies of that site are connected and have every write",
            Advice::from(StorageAction::MoveSite { volume: name.into(), node: primary.into() })
                .note("only to cancel the change"),
        )
    });
    volume.copies.iter().chain(&volume.diskless_hosts).filter_map(explain).chain(site_change).collect()
}

/// Explains why the last operation or snapshot of a volume had no effect, if so.
pub fn last_undone(catalog: &Catalog, name: &str) -> Option<Finding> {
    let volume = catalog.volumes.get(name)?;
    let reason = &volume.failure.as_ref().filter(|failure| failure.operation != volume.id)?.reason;
    let rule = "an operation that cannot finish leaves the volume unchanged, and is not retried";
    Some(Code::OperationUndone.finding(
        name,
        format!("the last change or snapshot was undone: {reason}"),
        rule,
        "shimai timeline -1",
    ))
}

/// Explains a step that a node keeps retrying.
pub fn failing_step(name: &str, node: &str, problem: &str) -> Finding {
    let fact = format!("a step keeps failing on {node}: {problem}");
    Code::StepFailed.finding(
        name,
        fact,
        "the node retries the step until the cause is fixed",
        format!("shimai volume show {name}"),
    )
}

/// Explains a pool that could not be measured.
pub fn unusable_pool(pool: &PoolView) -> Option<Finding> {
    let node = &pool.node;
    let error = pool.error.as_ref()?;
    let rule = "a node creates and deletes no disks in a pool that it cannot reach";
    Some(
        Code::PoolUnusable
            .finding(&pool.name, format!("the pool cannot be checked on {node}: {error}"), rule, "shimai pool list")
            .on_node(node),
    )
}

fn waiting(name: &str, operation: &Operation) -> Finding {
    let at = |stage| list(operation.nodes.iter().filter(|(_, it)| it.stage == stage).map(|(node, _)| node));
    let command = operation.kind.command();
    let preparing = at(Stage::Planned);
    let stopping = at(Stage::Prepared);
    let (fact, rule) = if !preparing.is_empty() {
        let fact = format!("`shimai {command}` is waiting for the disks on {preparing}");
        (fact, "the operation is undone if one of its nodes fails before it is committed")
    } else if !stopping.is_empty() && operation.kind != OperationKind::Grow {
        let fact = format!("`shimai {command}` is waiting until the volume has stopped on {stopping}");
        (fact, "the cluster stops the services that use a volume first, and then the volume")
    } else {
        let fact = format!("`shimai {command}` is waiting to be committed");
        (fact, "the leader commits an operation when its disks are ready and no longer in use")
    };
    Code::OperationWaiting.finding(name, fact, rule, "shimai status").on_nodes(operation.nodes.keys())
}

/// The work that remains on the Primary after an operation was committed.
fn remaining_step(name: &str, volume: &Volume) -> Option<Finding> {
    let (fact, rule) = match volume.mount.as_ref().map(|mount| mount.state) {
        _ if volume.operation.is_some() => return None,
        _ if volume.needs_resize => (
            "the disks have grown, but the volume has not",
            "the Primary resizes the volume when all copies are connected",
        ),
        Some(MountState::Unformatted) => {
            ("the file system has not been created yet", "the Primary creates the file system before the first mount")
        }
        Some(MountState::NeedsGrow) => {
            ("the file system is smaller than the volume", "the Primary grows the file system while it is mounted")
        }
        _ => return None,
    };
    Some(Code::InProgress.finding(name, fact, rule, format!("shimai volume show {name}")))
}

fn pending_removal(catalog: &Catalog, name: &str) -> Option<Finding> {
    let tombstones = catalog.tombstones.values().filter(|tombstone| tombstone.disk.volume == name);
    let holders: Vec<&String> = tombstones.map(|tombstone| &tombstone.node).collect();
    let nodes = list(holders.iter().copied());
    let fact = format!("discarded disks have yet to be deleted on {nodes}");
    let rule = "a node deletes its discarded disks when it is online, and the copies or snapshots that replace them are complete and intact";
    (!nodes.is_empty()).then(|| Code::OldDisk.finding(name, fact, rule, "shimai pool list").on_nodes(holders))
}

/// Joins node names in order, without duplicates.
fn list<'a>(nodes: impl Iterator<Item = &'a String>) -> String {
    let nodes: std::collections::BTreeSet<&str> = nodes.map(String::as_str).collect();
    Vec::from_iter(nodes).join(", ")
}

#[cfg(test)]
mod tests {
    use shimai_api::build;
    use shimai_api::view::PoolUsage;
    use shimai_cluster::catalog::{Failure, Progress};

    use super::*;

    fn catalog(change: impl FnOnce(&mut Volume)) -> Catalog {
        let mut catalog = Catalog::default();
        let mut volume = Volume::default();
        volume.id = 7;
        change(&mut volume);
        catalog.volumes.insert("data".into(), volume);
        catalog
    }

    fn facts(catalog: &Catalog) -> Vec<String> {
        explain(catalog, "data").into_iter().map(|note| note.fact).collect()
    }

    #[test]
    fn operation_names_only_the_nodes_that_it_waits_for() {
        for (stages, expected) in [
            ([Stage::Prepared, Stage::Planned], "is waiting for the disks on bravo"),
            ([Stage::Prepared, Stage::Stopped], "is waiting until the volume has stopped on alpha"),
            ([Stage::Stopped, Stage::Stopped], "is waiting to be committed"),
        ] {
            let mut operation = Operation::default();
            operation.kind = OperationKind::Replace;
            for (node, stage) in ["alpha", "bravo"].into_iter().zip(stages) {
                operation.nodes.insert(node.into(), Progress { stage, ..Progress::default() });
            }
            let catalog = catalog(|volume| volume.operation = Some(operation));
            assert_eq!(facts(&catalog), [format!("`shimai volume replace-disk` {expected}")]);
        }
    }

    #[test]
    fn undone_operation_is_not_a_lasting_failure() {
        for (operation, is_lasting) in [(7, true), (8, false)] {
            let failure = Failure { operation, reason: "no room".into(), kind: None };
            let catalog = catalog(|volume| volume.failure = Some(failure));
            assert_eq!(facts(&catalog).len(), usize::from(is_lasting));
            assert_eq!(last_undone(&catalog, "data").is_none(), is_lasting);
        }
    }

    #[test]
    fn thin_pool_warns_early_and_another_when_it_is_full_and_has_disks() {
        for (is_thin, percent, disks, warnings) in
            [(true, 79, 1, 0), (true, 80, 0, 1), (false, 94, 1, 0), (false, 95, 1, 1), (false, 100, 0, 0)]
        {
            let usage = build!(PoolUsage { is_thin, used_percent: percent });
            let pools = [build!(PoolView { usage: Some(usage), disks })];
            assert_eq!(crate::storage_view::pool_warnings(&pools).len(), warnings);
        }
    }
}
