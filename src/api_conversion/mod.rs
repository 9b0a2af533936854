//! Converts between the API and the catalog's types of release 0.2.0.
//!
//! That release sends a [`StorageCommand`] in JSON as a word of a cluster command. The daemon still accepts this form, and
//! the command line uses it for a daemon that has not been restarted since a package upgrade.

use shimai_api::action::{self, AddCopy, CreateVolume};
use shimai_api::view::{Job, PoolKind, PoolUsage};
use shimai_api::{Action, build};
use shimai_cluster::catalog::{
    self, JobKind, NewCopy, NewVolume, PoolCommand, ScheduleCommand, SnapshotCommand, StorageCommand, VolumeCommand,
};

/// The action that a command asks for. `None` if it is a query.
pub fn action_of(command: StorageCommand) -> Option<Action> {
    use StorageCommand as S;
    Some(match command {
        S::Volume(command) => volume_action(command)?,
        S::Pool(PoolCommand::Create { name, kind, nodes }) => {
            Action::CreatePool(build!(action::CreatePool { name, kind: pool_kind(kind), nodes }))
        }
        S::Pool(PoolCommand::Delete { name }) => Action::DeletePool(build!(action::DeletePool { name })),
        S::Snapshot(SnapshotCommand::Create { volume, name }) => {
            Action::CreateSnapshot(build!(action::CreateSnapshot { volume, snapshot: name }))
        }
        S::Snapshot(SnapshotCommand::Delete { volume, name }) => {
            Action::DeleteSnapshot(build!(action::DeleteSnapshot { volume, snapshot: name }))
        }
        S::Schedule(ScheduleCommand::Create { volume, job: kind, every_seconds, keep, directory }) => {
            let (job, every_seconds) = (job(kind), Some(every_seconds));
            Action::SetSchedule(build!(action::SetSchedule { volume, job, every_seconds, keep, directory }))
        }
        S::Schedule(ScheduleCommand::Delete { volume, job: kind }) => {
            Action::DeleteSchedule(build!(action::DeleteSchedule { volume, job: job(kind) }))
        }
        _ => return None,
    })
}

fn volume_action(command: VolumeCommand) -> Option<Action> {
    use VolumeCommand as V;
    let create = |NewVolume { name, pool, nodes, copies, mount, fs, vip, options, .. }, size, source| {
        let options = options.into_iter().collect();
        Action::CreateVolume(build!(CreateVolume { name, size, source, pool, nodes, copies, mount, fs, vip, options }))
    };
    Some(match command {
        V::Create { volume, size } => create(volume, Some(size), None),
        V::Clone { source, snapshot, volume } => {
            create(volume, None, Some(build!(action::SnapshotName { volume: source, snapshot })))
        }
        V::Set { name, options } => {
            Action::SetVolume(build!(action::SetVolume { volume: name, options: options.into_iter().collect() }))
        }
        V::Grow { name, size } => Action::GrowVolume(build!(action::GrowVolume { volume: name, size })),
        V::Delete { name, keeps_disks } => {
            Action::DeleteVolume(build!(action::DeleteVolume { volume: name, keep_disks: keeps_disks }))
        }
        V::Adopt { name, pool } => Action::AdoptVolume(build!(action::AdoptVolume { volume: name, pool })),
        V::ReplaceDisk { name, node, pool } => {
            Action::ReplaceDisk(build!(action::ReplaceDisk { volume: name, node, pool }))
        }
        V::AddCopy {
            name,
            copy: NewCopy { node, pool, is_asynchronous, is_diskless, site_of, address, replaces, .. },
        } => {
            let (volume, asynchronous, diskless) = (name, is_asynchronous, is_diskless);
            Action::AddCopy(build!(AddCopy { volume, node, pool, asynchronous, diskless, site_of, address, replaces }))
        }
        V::RemoveCopy { name, node } => Action::RemoveCopy(build!(action::RemoveCopy { volume: name, node })),
        V::MoveSite { name, node } => Action::MoveSite(build!(action::MoveSite { volume: name, node })),
        V::Convert { name } => Action::ConvertVolume(build!(action::ConvertVolume { volume: name })),
        V::Evacuate { node } => Action::EvacuateNode(build!(action::EvacuateNode { node })),
        V::Rollback { name, snapshot } => Action::Rollback(build!(action::Rollback { volume: name, snapshot })),
        _ => return None,
    })
}

/// The command for an action. `None` if release 0.2.0 does not know the action, or would ignore a part of it.
pub fn command_of(action: &Action) -> Option<StorageCommand> {
    use {StorageCommand as S, VolumeCommand as V};
    let command = match action.clone() {
        Action::CreatePool(it) => {
            S::Pool(PoolCommand::Create { name: it.name, kind: stored_pool_kind(it.kind), nodes: it.nodes })
        }
        Action::DeletePool(it) => S::Pool(PoolCommand::Delete { name: it.name }),
        Action::CreateVolume(it) => S::Volume(match (new_volume(&it), it.source) {
            (volume, Some(source)) => V::Clone { source: source.volume, snapshot: source.snapshot, volume },
            (volume, None) => V::Create { volume, size: it.size? },
        }),
        Action::SetVolume(it) => S::Volume(V::Set { name: it.volume, options: it.options.into_iter().collect() }),
        Action::GrowVolume(it) => S::Volume(V::Grow { name: it.volume, size: it.size }),
        Action::DeleteVolume(it) => S::Volume(V::Delete { name: it.volume, keeps_disks: it.keep_disks }),
        Action::AdoptVolume(it) => S::Volume(V::Adopt { name: it.volume, pool: it.pool }),
        Action::ReplaceDisk(it) => S::Volume(V::ReplaceDisk { name: it.volume, node: it.node, pool: it.pool }),
        Action::AddCopy(it) => S::Volume(V::AddCopy { copy: new_copy(&it), name: it.volume }),
        Action::RemoveCopy(it) => S::Volume(V::RemoveCopy { name: it.volume, node: it.node }),
        Action::MoveSite(it) => S::Volume(V::MoveSite { name: it.volume, node: it.node }),
        Action::ConvertVolume(it) => S::Volume(V::Convert { name: it.volume }),
        Action::EvacuateNode(it) => S::Volume(V::Evacuate { node: it.node }),
        Action::Rollback(it) => S::Volume(V::Rollback { name: it.volume, snapshot: it.snapshot }),
        Action::CreateSnapshot(it) => S::Snapshot(SnapshotCommand::Create { volume: it.volume, name: it.snapshot }),
        Action::DeleteSnapshot(it) => S::Snapshot(SnapshotCommand::Delete { volume: it.volume, name: it.snapshot }),
        Action::SetSchedule(action::SetSchedule {
            volume,
            job,
            every_seconds: Some(every_seconds),
            keep,
            directory,
            ..
        }) => S::Schedule(ScheduleCommand::Create { volume, job: stored_job(job), every_seconds, keep, directory }),
        Action::DeleteSchedule(it) => {
            S::Schedule(ScheduleCommand::Delete { volume: it.volume, job: stored_job(it.job) })
        }
        _ => return None,
    };
    // The way back has only the fields of the release, so a later field is never dropped silently.
    (action_of(command.clone())? == *action).then_some(command)
}

pub fn new_volume(request: &CreateVolume) -> NewVolume {
    let CreateVolume { name, pool, nodes, copies, mount, fs, vip, options, .. } = request.clone();
    let (options, is_multi_copy) = (options.into_iter().collect(), request.multi_copy);
    let clone_size = request.size.filter(|_| request.source.is_some());
    build!(NewVolume { name, pool, nodes, copies, mount, fs, vip, options, is_multi_copy, clone_size })
}

pub fn new_copy(request: &AddCopy) -> NewCopy {
    let AddCopy { node, pool, asynchronous, diskless, site_of, address, replaces, .. } = request.clone();
    build!(NewCopy { node, pool, is_asynchronous: asynchronous, is_diskless: diskless, site_of, address, replaces })
}

pub fn job(kind: JobKind) -> Job {
    match kind {
        JobKind::Backup => Job::Backup,
        JobKind::Verify => Job::Verify,
        _ => Job::Snapshot,
    }
}

pub fn stored_job(job: Job) -> JobKind {
    match job {
        Job::Backup => JobKind::Backup,
        Job::Verify => JobKind::Verify,
        _ => JobKind::Snapshot,
    }
}

pub fn pool_kind(kind: catalog::PoolKind) -> PoolKind {
    match kind {
        catalog::PoolKind::Directory { path } => PoolKind::Directory { path },
        catalog::PoolKind::ThinDirectory { path } => PoolKind::ThinDirectory { path },
        catalog::PoolKind::Lvm { group } => PoolKind::Lvm { group },
        catalog::PoolKind::LvmThin { group, pool } => PoolKind::LvmThin { group, pool },
        _ => PoolKind::Default,
    }
}

pub fn pool_usage(usage: &catalog::PoolUsage) -> PoolUsage {
    let catalog::PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots, .. } = *usage;
    build!(PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots })
}

pub fn stored_pool_kind(kind: PoolKind) -> catalog::PoolKind {
    match kind {
        PoolKind::Directory { path } => catalog::PoolKind::Directory { path },
        PoolKind::ThinDirectory { path } => catalog::PoolKind::ThinDirectory { path },
        PoolKind::Lvm { group } => catalog::PoolKind::Lvm { group },
        PoolKind::LvmThin { group, pool } => catalog::PoolKind::LvmThin { group, pool },
        _ => catalog::PoolKind::Default,
    }
}

pub fn measured_pool_usage(usage: &PoolUsage) -> catalog::PoolUsage {
    let PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots, .. } = *usage;
    build!(catalog::PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_of_the_release_survives_both_conversions() {
        for line in include_str!("../../tests/compat/golden/0.2.0/control/storage-command.jsonl").lines() {
            let command: StorageCommand = serde_json::from_str(line).unwrap();
            let is_query = ["{\"show\"", "{\"dump\"", "{\"resync-snapshot\""].iter().any(|it| line.contains(it));
            let again = action_of(command.clone()).and_then(|action| command_of(&action));
            assert_eq!(again, (!is_query).then_some(command), "{line}");
        }
    }

    #[test]
    fn action_with_a_later_field_has_no_released_form() {
        for json in [
            r#"{"create-volume":{"name":"a","size":1,"labels":{"a":"b"}}}"#,
            r#"{"create-volume":{"name":"a","size":1,"multi-copy":true}}"#,
            r#"{"create-volume":{"name":"a","size":1,"source":{}}}"#,
            r#"{"convert-volume":{"volume":"a","multi-copy":true}}"#,
            r#"{"delete-volume":{"volume":"a","force":true}}"#,
        ] {
            assert_eq!(command_of(&serde_json::from_str(json).unwrap()), None, "{json}");
        }
    }
}
