//! Turns a parsed command line into a request of the API.

use shimai_api::view::{Job, PoolKind};
use shimai_api::{Action, ChangeOptions, OperationQuery, Request, Selection, action, build};

use super::arguments::{
    self, NewCopyArguments, NewVolumeArguments, OperationArguments, OperationId, PoolArguments, ScheduleArguments,
    ServiceArguments, SnapshotArguments, SnapshotName, StorageArguments, VolumeArguments,
};
use super::flags::Invocation;

/// The [`Action`] with these fields.
macro_rules! act {
    ($name:ident $fields:tt) => { Action::$name(build!(action::$name $fields)) };
}

pub(super) fn invocation(command: StorageArguments) -> Invocation {
    match command {
        StorageArguments::Volume(command) => volume(command),
        StorageArguments::Snapshot(command) => snapshot(command),
        StorageArguments::Pool(command) => pool(command),
        StorageArguments::Schedule(command) => schedule(command),
        StorageArguments::Operation(command) => operation(command),
        StorageArguments::Mounts(_) => unreachable!("these commands send their own requests"),
        StorageArguments::Backups { .. } => unreachable!("this command needs no daemon"),
    }
}

fn volume(command: VolumeArguments) -> Invocation {
    use VolumeArguments as V;
    match command {
        V::Create { name, size, new, options, if_not_exists, force, flags, .. } => {
            flags.invoke(new_volume(name, size, None, new, options, force)).if_not_exists(if_not_exists)
        }
        V::Clone { source: (volume, snapshot), name, size, new, options, if_not_exists, flags, force } => {
            let source = Some(build!(action::SnapshotName { volume, snapshot }));
            flags.invoke(new_volume(name, size, source, new, options, force)).if_not_exists(if_not_exists)
        }
        V::List { labels, format } => {
            Invocation::query(Request::Volumes(build!(Selection { labels: labels.into_iter().collect() })), format)
        }
        V::Show { name, format } => Invocation::query(Request::Volumes(build!(Selection { name: Some(name) })), format),
        V::Set { name, options, labels, services, flags } => {
            let options = options.into_iter().collect();
            let labels = labels.into_iter().collect();
            let ServiceArguments { mount, fs, mkfs, no_mount, vip, no_vip, force } = services;
            let mount = no_mount.then(String::new).or(mount);
            let vip = no_vip.then(String::new).or(vip);
            flags.invoke(act!(SetVolume { volume: name, options, labels, mount, fs, mkfs, vip, force }))
        }
        V::Attach { name, node, owner, migratable, incoming, snapshot, force, flags } => {
            flags.invoke(act!(AttachVolume { volume: name, node, owner, migratable, incoming, snapshot, force }))
        }
        V::Detach { name, from: node, owner, snapshot, force, flags } => {
            flags.invoke(act!(DetachVolume { volume: name, node, owner, snapshot, force }))
        }
        V::Move { name, node, force, flags } => flags.invoke(act!(MoveVolume { volume: name, node, force })),
        V::Rename { name, new_name, flags, force } => {
            flags.invoke(act!(RenameVolume { volume: name, new_name, force }))
        }
        V::Grow { name, size, flags } => flags.invoke(act!(GrowVolume { volume: name, size })),
        V::Delete { name, keep_disks, if_exists, flags, force, .. } => {
            flags.invoke(act!(DeleteVolume { volume: name, keep_disks, force })).if_exists(if_exists)
        }
        V::Export(_) => unreachable!("this command builds its request from the client's credentials"),
        V::ForgetClient { client, if_exists, flags } => {
            flags.invoke(act!(ForgetClient { client })).if_exists(if_exists)
        }
        V::Unexport { name, client, if_exists, flags } => {
            flags.invoke(act!(UnexportVolume { volume: name, client })).if_exists(if_exists)
        }
        V::Adopt { name, pool, if_not_exists, flags } => {
            flags.invoke(act!(AdoptVolume { volume: name, pool })).if_not_exists(if_not_exists)
        }
        V::Import { name, pool, disk, nodes, bare, force, if_not_exists, flags } => flags
            .invoke(act!(ImportVolume { volume: name, pool, disk, nodes, bare, force }))
            .if_not_exists(if_not_exists),
        V::ReplaceDisk { name, node, pool, undo, force, flags, .. } => {
            flags.invoke(act!(ReplaceDisk { volume: name, node, pool, undo, force }))
        }
        V::AddCopy {
            name,
            node,
            is_asynchronous: asynchronous,
            diskless,
            site_of,
            new,
            if_not_exists,
            force,
            flags,
        } => {
            let NewCopyArguments { pool, address } = new;
            let action = act!(AddCopy { volume: name, node, pool, asynchronous, diskless, site_of, address, force });
            flags.invoke(action).if_not_exists(if_not_exists)
        }
        V::ReplaceCopy { name, old, node, new: NewCopyArguments { pool, address }, if_not_exists, force, flags } => {
            let action = act!(AddCopy { volume: name, node, pool, address, replaces: Some(old), force });
            flags.invoke(action).if_not_exists(if_not_exists)
        }
        V::RemoveCopy { name, node, if_exists, force, flags } => {
            flags.invoke(act!(RemoveCopy { volume: name, node, force })).if_exists(if_exists)
        }
        V::MoveSite { name, node, force, flags } => flags.invoke(act!(MoveSite { volume: name, node, force })),
        V::MovePool { name, pool, flags, force } => flags.invoke(act!(MovePool { volume: name, pool, force })),
        V::Rebalance { flags, force } => flags.invoke(act!(RebalanceCopies { force })),
        V::Convert { name, multi_copy, force, flags, .. } => {
            flags.invoke(act!(ConvertVolume { volume: name, multi_copy, force }))
        }
    }
}

fn new_volume(
    name: String,
    size: Option<u64>,
    source: Option<action::SnapshotName>,
    new: NewVolumeArguments,
    options: Vec<(String, String)>,
    force: bool,
) -> Action {
    let NewVolumeArguments { pool, copies, nodes, mount, fs, vip, multi_copy, labels } = new;
    let options = options.into_iter().collect();
    let labels = labels.into_iter().collect();
    act!(CreateVolume { name, size, source, pool, nodes, copies, multi_copy, mount, fs, vip, options, labels, force })
}

fn snapshot(command: SnapshotArguments) -> Invocation {
    use SnapshotArguments as S;
    match command {
        S::Create { snapshot: SnapshotName { volume, name }, with, labels, if_not_exists, flags } => {
            let labels = labels.into_iter().collect();
            flags.invoke(act!(CreateSnapshot { volume, snapshot: name, labels, with })).if_not_exists(if_not_exists)
        }
        S::List { volume, labels, format } => {
            let labels = labels.into_iter().collect();
            Invocation::query(Request::Snapshots(build!(Selection { volume, labels })), format)
        }
        S::Delete { snapshot: SnapshotName { volume, name }, if_exists, flags } => {
            flags.invoke(act!(DeleteSnapshot { volume, snapshot: name })).if_exists(if_exists)
        }
        S::Rollback { snapshot: SnapshotName { volume, name }, flags, force, .. } => {
            flags.invoke(act!(Rollback { volume, snapshot: name, force }))
        }
    }
}

fn pool(command: PoolArguments) -> Invocation {
    match command {
        PoolArguments::Create { name, dir, thin, lvm, lvm_thin, nodes, if_not_exists, force, flags } => {
            let kind = (dir
                .map(|path| if thin { PoolKind::ThinDirectory { path } } else { PoolKind::Directory { path } }))
            .or(lvm.map(|group| PoolKind::Lvm { group }))
            .or(lvm_thin.map(|(group, pool)| PoolKind::LvmThin { group, pool }))
            .expect("clap requires one");
            flags.invoke(act!(CreatePool { name, kind, nodes, force })).if_not_exists(if_not_exists)
        }
        PoolArguments::List(format) => Invocation::query(Request::Pools(Selection::default()), format),
        PoolArguments::Scan { .. } | PoolArguments::Extract { .. } => unreachable!("this command sends no request"),
        PoolArguments::Delete { name, if_exists, flags } => {
            flags.invoke(act!(DeletePool { name })).if_exists(if_exists)
        }
    }
}

fn schedule(command: ScheduleArguments) -> Invocation {
    let kind = |job| match job {
        arguments::Job::Snapshot => Job::Snapshot,
        arguments::Job::Backup => Job::Backup,
        arguments::Job::Verify => Job::Verify,
    };
    match command {
        ScheduleArguments::Create {
            volume,
            job,
            every,
            check_every,
            keep,
            to,
            name,
            at,
            with,
            recipients,
            from_snapshot,
            stall_seconds,
            if_not_exists,
            flags,
        } => {
            let action = act!(SetSchedule {
                volume,
                job: kind(job),
                every_seconds: every,
                check_every_seconds: check_every,
                keep,
                directory: to,
                name,
                at,
                with,
                recipients,
                from_snapshot,
                stall_seconds
            });
            flags.invoke(action).if_not_exists(if_not_exists)
        }
        ScheduleArguments::List { volume, format } => {
            Invocation::query(Request::Schedules(build!(Selection { volume })), format)
        }
        ScheduleArguments::Delete { volume, job, name, if_exists, flags } => {
            flags.invoke(act!(DeleteSchedule { volume, job: kind(job), name })).if_exists(if_exists)
        }
    }
}

fn operation(command: OperationArguments) -> Invocation {
    use OperationArguments as O;
    let (request, format) = match command {
        O::List { volume, format } => (Request::Operations(build!(Selection { volume })), format),
        O::Show(OperationId { id, format }) => (Request::Operation(build!(OperationQuery { id })), format),
        O::Wait(OperationId { id, format }) => (Request::Operation(build!(OperationQuery { id, wait: true })), format),
        O::Cancel { operation: OperationId { id, format }, dry_run } => {
            (Request::change(act!(CancelOperation { id }), build!(ChangeOptions { dry_run })), format)
        }
    };
    Invocation::query(request, format)
}
