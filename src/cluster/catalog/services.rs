//! Adds and removes the mount and the virtual IP of an existing volume.
//!
//! Such a volume may have data. So its Primary first looks at the contents, and creates a file system only if the operator has
//! asked for one and the volume is blank.

use super::change::{check_managed, idle_volume};
use super::create::{check_address, check_mount_point_is_free, new_mount};
use super::writers::record_writer;
use super::{ContentsCheck, Edit, Failure, Mount, MountState, NewVolume, address_service, mount_service, resources};
use crate::configuration::dependencies::{Dependencies, ResourceIndex};
use crate::configuration::tree;
use crate::scheduler::{effective, volume_users};
use shimai_model::Error;
use shimai_model::advice::{Advice, Step, StorageAction};
use shimai_model::error_kind::ErrorKind;

/// What the Primary has found at the beginning of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeContents {
    /// Only zeroes.
    Blank,
    /// The signature of this file system or other format, as `blkid` names it.
    Signature(String),
    /// Other data.
    Unknown,
}

/// Plans `volume set --mount`, and returns the id under which the volume records a failure. `None` if it has that mount already.
///
/// # Errors
/// The request is invalid, or the volume has another mount or writer, or is busy.
pub fn plan_mount(
    edit: &mut Edit<'_>,
    name: &str,
    (directory, fs): (&str, Option<&str>),
    may_format: bool,
) -> Result<Option<u64>, Error> {
    let volume = idle_volume(edit, name)?;
    let configuration = edit.configuration();
    let request = NewVolume { mount: Some(directory.into()), fs: fs.map(str::to_owned), ..NewVolume::default() };
    // The smallest size is that of a new file system.
    let mut mount = new_mount(&request, if may_format { volume.size } else { u64::MAX }, None)?.unwrap_or_default();
    if let Some(existing) = &volume.mount {
        if existing.directory == mount.directory && fs.is_none_or(|fs| fs == existing.fs) {
            let is_pending = existing.check.is_some() || existing.state == MountState::Unformatted;
            if !is_pending && tree::find(&configuration.services, &mount_service(name)).is_none() {
                return Err(missing_service(name, &mount_service(name)));
            }
            return Ok(existing.check.map(|check| check.id));
        }
        if fs.is_none_or(|fs| fs == existing.fs) {
            let message = format!("{name} has a mount at {} already", existing.directory);
            let users = resources::foreign_users(&configuration, name, &volume);
            return Err(Error::of(ErrorKind::Conflict, message).advise(directory_advice(
                name,
                &mount.directory,
                &users,
            )));
        }
        let message = format!("{name} has a mount at {} already; remove that first", existing.directory);
        return Err(Error::of(ErrorKind::Conflict, message).advise(StorageAction::RemoveMount { volume: name.into() }));
    }
    if let Some(user) = volume_users::uses(&configuration).into_iter().find(|it| it.resource == name) {
        let message = format!("cannot mount {name}: it is in use by the cluster resource {}", user.user);
        return Err(Error::of(ErrorKind::InUse, message).advise(Advice::cluster(&["resource", "delete", &user.user])));
    }
    record_writer(edit, name)?;
    check_managed(edit, name, &volume)?;
    check_mount_point_is_free(edit, &configuration, &mount)?;
    Edit::new(edit.state, edit.now, 0).configure(&resources::mount_command(name, &mount), "")?;
    let id = edit.random();
    mount.check = Some(ContentsCheck { id, may_format, accepts_any_fs: fs.is_none() });
    let volume = edit.volume(name)?;
    (volume.mount, volume.failure) = (Some(mount), None);
    Ok(Some(id))
}

/// The commands that change the mount point. The `users` would restart with the old path, which is then on the node's own disk.
fn directory_advice(name: &str, directory: &str, users: &[String]) -> Advice {
    let update = Step::cluster(&["resource", "update", &mount_service(name), &format!("directory={directory}")]);
    if users.is_empty() {
        return update.into();
    }
    let mut disable = vec!["resource", "disable"];
    disable.extend(users.iter().map(String::as_str));
    disable.push("--wait");
    Advice::cluster(&disable).then(update).note("then correct their paths, and enable them")
}

/// Records the result of the check `id`: the mount starts, the volume is formatted next, or the mount is given up.
pub fn record_contents(edit: &mut Edit<'_>, name: &str, id: u64, contents: &VolumeContents) {
    let Some(mut mount) = edit.catalog.volumes.get(name).and_then(|volume| volume.mount.clone()) else { return };
    let Some(check) = mount.check.take().filter(|check| check.id == id) else { return };
    let judged = judge_contents(name, mount, check, contents).and_then(|mount| {
        if mount.state == MountState::Ready {
            let command = resources::mount_command(name, &mount);
            edit.configure(&command, &command)?;
        }
        Ok(mount)
    });
    let Ok(volume) = edit.volume(name) else { return };
    volume.failure =
        judged.as_ref().err().map(|error| Failure { operation: id, reason: error.message.clone(), kind: None });
    volume.mount = judged.ok();
}

fn judge_contents(name: &str, mount: Mount, check: ContentsCheck, found: &VolumeContents) -> Result<Mount, Error> {
    let is_wanted = |fs: &str| fs == mount.fs || check.accepts_any_fs && ["ext4", "xfs"].contains(&fs);
    Err(Error::new(match found {
        VolumeContents::Blank if check.may_format => return Ok(mount),
        VolumeContents::Signature(fs) if is_wanted(fs) => {
            // The volume may be a clone, which XFS does not mount beside its source.
            let options = (fs == "xfs").then(|| "nouuid".to_owned());
            return Ok(Mount { fs: fs.clone(), options, state: MountState::Ready, ..mount });
        }
        VolumeContents::Blank => format!("cannot mount {name}: it has no file system; add --mkfs to create one"),
        VolumeContents::Signature(found) => format!("cannot mount {name}: it contains {found}, and not {}", mount.fs),
        VolumeContents::Unknown => format!(
            "cannot mount {name}: it has data but no file system; to overwrite that, run mkfs on the device of `shimai volume attach {name}`"
        ),
    }))
}

/// Plans `volume set --no-mount`. The file system stays on the volume.
///
/// # Errors
/// Another cluster resource needs the mount, or the volume is busy or cannot be stopped.
pub fn plan_unmount(edit: &mut Edit<'_>, name: &str) -> Result<(), Error> {
    if edit.volume(name)?.mount.is_some() {
        delete_service(edit, name, &mount_service(name))?;
        edit.volume(name)?.mount = None;
    }
    Ok(())
}

/// Plans `volume set --vip`, or `--no-vip` if `address` is `None`.
///
/// # Errors
/// The address is invalid or taken, another cluster resource needs the old one, or the volume is busy.
pub fn plan_address(edit: &mut Edit<'_>, name: &str, address: Option<&str>) -> Result<(), Error> {
    match (edit.volume(name)?.vip.clone(), address) {
        (None, None) => return Ok(()),
        (Some(old), Some(new)) if old == new => {
            let is_idle = edit.volume(name)?.operation.is_none();
            if is_idle && tree::find(&edit.configuration().services, &address_service(name)).is_none() {
                return Err(missing_service(name, &address_service(name)));
            }
        }
        (_, None) => delete_service(edit, name, &address_service(name))?,
        (Some(old), Some(new)) => {
            let message = format!("{name} has the address {old} already");
            let update = Advice::cluster(&["resource", "update", &address_service(name), &format!("address={new}")]);
            return Err(Error::of(ErrorKind::Conflict, message).advise(update));
        }
        (None, Some(new)) => {
            let configuration = edit.configuration();
            let mut volume = idle_volume(edit, name)?;
            check_managed(edit, name, &volume)?;
            volume.vip = Some(new.to_owned());
            // After a restore from a backup, `config load` has created the service without the catalog.
            if !resources::own_services(&configuration, name, &volume).contains(&address_service(name)) {
                check_address(edit, &configuration, new)?;
                let service = resources::volume_service(&configuration, name).unwrap_or_else(|| name.to_owned());
                let command = resources::address_command(name, &service, new);
                edit.configure(&command, &command)?;
            }
        }
    }
    edit.volume(name)?.vip = address.map(str::to_owned);
    Ok(())
}

/// The refusal for a mount or an address that the catalog has and the configuration lacks.
fn missing_service(name: &str, id: &str) -> Error {
    let advice = Advice::from(removal_of_record(name, id)).note("then repeat this command");
    Error::of(ErrorKind::Conflict, format!("the cluster resource {id} was deleted")).advise(advice)
}

/// The command that removes the mount or the address with the cluster resource `id` from the record of the volume `name`.
pub(super) fn removal_of_record(name: &str, id: &str) -> StorageAction {
    match id == mount_service(name) {
        true => StorageAction::RemoveMount { volume: name.into() },
        false => StorageAction::RemoveAddress { volume: name.into() },
    }
}

/// Deletes one of the volume's own cluster resources, unless an operator has deleted or changed it.
fn delete_service(edit: &mut Edit<'_>, name: &str, id: &str) -> Result<(), Error> {
    let volume = idle_volume(edit, name)?;
    let written = edit.configuration();
    if !resources::own_services(&written, name, &volume).iter().any(|own| own == id) {
        return Ok(());
    }
    check_managed(edit, name, &volume)?;
    let compiled = effective::compiled(&written);
    let index = ResourceIndex::of(&compiled);
    let graphs = [Dependencies::of_orders(&compiled, &index), Dependencies::of_colocations(&compiled, &index)];
    let mut others = tree::all(&compiled.services).into_iter().map(|it| it.id.as_str()).filter(|other| *other != id);
    if let Some(user) = others.find(|other| graphs.iter().any(|graph| graph.needed_by(&[*other]).contains(id))) {
        let message = format!("cannot remove {id}: the cluster resource {user} depends on it");
        return Err(Error::of(ErrorKind::InUse, message).advise(Advice::cluster(&["resource", "delete", user])));
    }
    let command = format!("resource delete {id}");
    edit.configure(&command, &command)
}
