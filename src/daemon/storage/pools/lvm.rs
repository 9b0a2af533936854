//! A pool of logical volumes in an LVM volume group or thin pool, driven through the `lvm` command.
//!
//! `lvcreate` gives each volume a tag with the disk's id. A volume without that tag is never changed, whatever its name.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use shimai_cluster::catalog::{Disk, DiskId, PoolUsage};
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::superblock::UnverifiedSuperblock;
use shimai_model::destruction::Permit;
use shimai_pool_disks::lvm::{self as names, id_tag, inherit_tags, parse_volume_name, run};
use shimai_snapshot_chain::{Form, Name};

use super::lvm_report::{self, LogicalVolume};
use super::{
    Filling, MIB, PoolError, THIN_PERCENT_MAX, WriteBudget, check_room, copy, extended_bytes, failed, volume_label,
};

pub(super) struct LvmPool<'a> {
    pub(super) name: &'a str,
    pub(super) group: &'a str,
    pub(super) thin_pool: Option<&'a str>,
}

impl LvmPool<'_> {
    pub(super) fn usage(&self) -> Result<PoolUsage, PoolError> {
        self.measure(true)
    }

    /// Measures the pool. An inactive thin pool is activated if `may_activate`, and is an error otherwise.
    pub(super) fn measure(&self, may_activate: bool) -> Result<PoolUsage, PoolError> {
        let mut usage = PoolUsage::default();
        let Some(thin_pool) = self.thin_pool else {
            let group = lvm_report::group(&report("vgs", lvm_report::GROUP_COLUMNS, &[self.group])?)?;
            (usage.total, usage.free) = (group.bytes, group.free_bytes.min(group.bytes));
            usage.used_percent = (100 - u128::from(usage.free) * 100 / u128::from(usage.total.max(1))) as u8;
            return Ok(usage);
        };
        let mut found = self.thin_pool_report(thin_pool)?;
        if found.used_percent.is_none() && !found.has_failed {
            if !may_activate {
                return Err(PoolError::ThinPoolInactive { name: self.qualified(thin_pool) });
            }
            lvm(&["lvchange", "--activate", "y", &self.qualified(thin_pool)])?;
            found = self.thin_pool_report(thin_pool)?;
        }
        let (data, metadata) = found.used_percent.filter(|_| !found.has_failed).unwrap_or((100.0, 100.0));
        (usage.total, usage.used_percent) = (found.bytes, data.max(metadata) as u8);
        if usage.used_percent < THIN_PERCENT_MAX {
            usage.free = (found.bytes as f64 * (100.0 - data) / 100.0) as u64;
        }
        (usage.is_thin, usage.has_fast_snapshots, usage.reads_zeroes) = (true, true, found.zeroes_new_chunks);
        Ok(usage)
    }

    fn thin_pool_report(&self, thin_pool: &str) -> Result<LogicalVolume, PoolError> {
        let name = self.qualified(thin_pool);
        let found = lvm_report::logical_volumes(&report("lvs", lvm_report::VOLUME_COLUMNS, &[&name])?)?;
        found.into_iter().find(|it| it.is_thin_pool).ok_or(PoolError::NotThinPool { name })
    }

    /// Fails unless the pool can take `bytes` more. A thin pool may be overcommitted until it is nearly full, unless it
    /// skips zeroing: a resync then allocates the whole disk.
    fn check_room(&self, bytes: u64) -> Result<PoolUsage, PoolError> {
        let usage = self.usage()?;
        if usage.is_thin && usage.used_percent >= THIN_PERCENT_MAX {
            return Err(PoolError::ThinPoolFull { name: self.name.to_owned(), percent: usage.used_percent });
        }
        if !usage.reads_zeroes {
            check_room(self.name, usage.bulk_room().unwrap_or(usage.free), bytes)?;
        }
        Ok(usage)
    }

    /// Lists the logical volumes of the group, if LVM can report them.
    pub(super) fn all_volumes(&self) -> Option<Vec<LogicalVolume>> {
        lvm_report::logical_volumes(&report("lvs", lvm_report::VOLUME_COLUMNS, &[self.group]).ok()?).ok()
    }

    /// Lists the logical volumes of the group. For a thin pool, these are the pool and its thin volumes.
    pub(super) fn own_volumes(&self) -> Result<Vec<LogicalVolume>, PoolError> {
        let selection = self.thin_pool.map(|pool| format!("pool_lv=\"{pool}\" || lv_name=\"{pool}\""));
        let arguments = selection.iter().flat_map(|it| ["--select", it]).chain([self.group]);
        Ok(lvm_report::logical_volumes(&report("lvs", lvm_report::VOLUME_COLUMNS, &Vec::from_iter(arguments))?)?)
    }

    pub(super) fn qualified(&self, volume: &str) -> String {
        format!("{}/{volume}", self.group)
    }

    fn device(&self, volume: &str) -> PathBuf {
        Path::new("/dev").join(self.group).join(volume)
    }

    pub(super) fn path_of(&self, disk: &Disk, form: Form) -> PathBuf {
        self.device(&name_of(disk, form))
    }

    /// The logical volumes whose names begin like those of `disk`.
    pub(super) fn names_beside(&self, disk: &Disk) -> Result<Vec<Name>, PoolError> {
        let all = lvm_report::logical_volumes(&report("lvs", lvm_report::VOLUME_COLUMNS, &[self.group])?)?;
        let name = |volume: &LogicalVolume| {
            let (_, name) = parse_volume_name(&volume.name).filter(|(found, _)| *found == prefix(disk))?;
            volume.tags.contains(&id_tag(DiskId(name.id))).then_some(name)
        };
        Ok(all.iter().filter_map(name).collect())
    }

    /// Lists the volumes of a disk that exist, in the order of their forms.
    fn volumes_of(&self, disk: &Disk) -> Result<Vec<LogicalVolume>, PoolError> {
        let selection = Form::ALL.map(|form| format!("lv_name=\"{}\"", name_of(disk, form))).join(" || ");
        let output = report("lvs", lvm_report::VOLUME_COLUMNS, &["--select", &selection, self.group])?;
        let mut volumes = lvm_report::logical_volumes(&output)?;
        volumes.sort_by_key(form_of);
        if let Some(foreign) = volumes.iter().find(|it| !it.tags.contains(&tag(disk))) {
            return Err(PoolError::ForeignVolume { name: self.qualified(&foreign.name) });
        }
        Ok(volumes)
    }

    pub(super) fn finished_volume(&self, disk: &Disk) -> Result<Option<LogicalVolume>, PoolError> {
        Ok(self.volumes_of(disk)?.into_iter().find(|it| form_of(it) <= Form::Layer))
    }

    pub(super) fn exists(&self, disk: &Disk) -> Result<bool, PoolError> {
        self.finished_volume(disk).map(|found| found.is_some())
    }

    /// Creates the partial volume, active and with its contents in place.
    pub(super) fn create_partial(
        &self,
        disk: &Disk,
        bytes: u64,
        contents: Filling<'_>,
        progress: &dyn Fn(u64) -> bool,
    ) -> Result<PathBuf, PoolError> {
        let is_snapshot = self.thin_pool.is_some()
            && matches!(contents, Filling::CopyOf { disk: source, .. } if source.pool == disk.pool);
        let reads_zeroes = self.check_room(if is_snapshot { 0 } else { bytes })?.reads_zeroes;
        let name = partial_name(disk);
        let tag = tag(disk);
        let size = format!("{bytes}b");
        let device = self.device(&name);
        let create = |how: &[&str]| {
            lvm(&[&["lvcreate", "--yes", "--activate", "y", "--name", &name, "--addtag", &tag], how].concat())
        };
        match (self.thin_pool, contents) {
            (_, Filling::CopyOf { disk: source, .. }) if is_snapshot => {
                create(&["--setactivationskip", "n", "--snapshot", &self.qualified(&volume_name(source))])?;
                let current = File::open(&device).and_then(|mut file| file.seek(SeekFrom::End(0)));
                if current.map_err(failed("read", &device))? < bytes {
                    lvm(&["lvextend", "--size", &size, &self.qualified(&name)])?;
                }
                return Ok(device);
            }
            (Some(thin_pool), _) => create(&["--virtualsize", &size, "--thin", &self.qualified(thin_pool)])?,
            (None, _) => create(&["--size", &size, self.group])?,
        };
        match contents {
            Filling::CopyOf { disk, chain } => {
                let measure = || self.usage();
                copy::copy(
                    (Path::new(&disk.path), chain),
                    &device,
                    reads_zeroes,
                    WriteBudget::new(self.name, &measure),
                    progress,
                )?
            }
            // The caller writes or zeroes every block that a client can read.
            Filling::Blank | Filling::ForCloning(_) => {}
        }
        Ok(device)
    }

    /// Creates the partial volume of a snapshot, active and with undefined contents.
    pub(super) fn create_unzeroed(&self, disk: &Disk, bytes: u64) -> Result<PathBuf, PoolError> {
        self.check_room(bytes)?;
        let name = partial_name(disk);
        let size = format!("{bytes}b");
        lvm(&[
            "lvcreate",
            "--yes",
            "--activate",
            "y",
            "--name",
            &name,
            "--addtag",
            &tag(disk),
            "--size",
            &size,
            self.group,
        ])?;
        Ok(self.device(&name))
    }

    pub(super) fn extend_partial(&self, disk: &Disk, bytes: u64) -> Result<(), PoolError> {
        let size = format!("{}b", bytes.next_multiple_of(MIB));
        let name = self.qualified(&partial_name(disk));
        // `lvextend` refuses a size that the volume has after LVM's rounding.
        let current = File::open(self.path_of(disk, Form::Partial)).and_then(|mut file| file.seek(SeekFrom::End(0)));
        if current.is_ok_and(|current| current >= bytes) {
            return Ok(());
        }
        lvm(&["lvextend", "--autobackup", "n", "--size", &size, &name]).map(drop)
    }

    /// Renames a volume of a snapshot. It first gets the tags of the volume whose place it takes.
    pub(super) fn rename(&self, (from, old): (&Disk, Form), (to, new): (&Disk, Form)) -> Result<(), PoolError> {
        let name = name_of(from, old);
        if let Some(replaced) = self.finished_volume(to)?.filter(|it| it.name != name) {
            let own = self.volumes_of(from)?.into_iter().find(|it| it.name == name);
            let own = own.ok_or_else(|| PoolError::MissingVolume { name: self.qualified(&name) })?;
            inherit_tags(&self.qualified(&name), from.id, &own.tags, &replaced.tags)?;
        }
        lvm(&["lvrename", self.group, &name, &name_of(to, new)]).map(drop)
    }

    /// Makes the partial volume durable, and gives it its final name.
    pub(super) fn finish(&self, disk: &Disk) -> Result<(), PoolError> {
        flush(&self.device(&partial_name(disk)))?;
        lvm(&["lvrename", self.group, &partial_name(disk), &volume_name(disk)]).map(drop)
    }

    /// Returns the path of a finished disk, which is activated if necessary.
    pub(super) fn finished_path(&self, disk: &Disk) -> Result<String, PoolError> {
        self.activate(disk)?;
        Ok(self.device(&volume_name(disk)).display().to_string())
    }

    /// Takes a thin snapshot. Writes are paused meanwhile, so it runs a single command, and does not activate the result.
    pub(super) fn snapshot(&self, of: &Disk, new: &Disk) -> Result<String, PoolError> {
        if self.thin_pool.is_none() {
            return Err(PoolError::NoThinSnapshots { pool: self.name.to_owned() });
        }
        // With `--buffered`, acknowledged writes may still be in the page cache.
        flush(&self.device(&volume_name(of)))?;
        let name = volume_name(new);
        let origin = self.qualified(&volume_name(of));
        let created = lvm(&[
            "lvcreate",
            "--autobackup",
            "n",
            "--setactivationskip",
            "y",
            "--name",
            &name,
            "--addtag",
            &tag(new),
            "--snapshot",
            &origin,
        ]);
        match created {
            Err(error) if !self.exists(new).unwrap_or(false) => Err(error),
            _ => Ok(self.device(&name).display().to_string()),
        }
    }

    pub(super) fn extend(&self, disk: &Disk, bytes: u64) -> Result<(), PoolError> {
        let name = self.qualified(&volume_name(disk));
        let current = self.finished_volume(disk)?.ok_or_else(|| PoolError::MissingVolume { name: name.clone() })?.bytes;
        if let Some(bytes) = extended_bytes(current, bytes) {
            self.check_room(bytes - current)?;
            lvm(&["lvextend", "--size", &format!("{bytes}b"), &name])?;
        }
        Ok(())
    }

    /// The space that an active thin volume takes.
    pub(super) fn allocated_bytes(&self, disk: &Disk) -> Option<u64> {
        let volume = self.volumes_of(disk).ok()?.pop()?;
        Some((volume.bytes as f64 * volume.data_percent? / 100.0) as u64)
    }

    pub(super) fn stored_bytes(&self, disk: &Disk) -> Result<Option<u64>, PoolError> {
        Ok(self.finished_volume(disk)?.map(|volume| volume.bytes))
    }

    pub(super) fn activate(&self, disk: &Disk) -> Result<(), PoolError> {
        let is_active = |form| shimai_io::files::exists(&self.path_of(disk, form));
        if is_active(Form::Image)? || is_active(Form::Layer)? {
            return Ok(());
        }
        self.activate_volume(&volume_name(disk))
            .or_else(|error| if self.activate_all_forms(disk)? { Ok(()) } else { Err(error) })
    }

    /// Activates the volumes of a disk other than a partial one. Returns whether it has any.
    pub(super) fn activate_all_forms(&self, disk: &Disk) -> Result<bool, PoolError> {
        let mut volumes = self.volumes_of(disk)?;
        volumes.retain(|volume| form_of(volume) != Form::Partial);
        volumes.iter().try_for_each(|volume| self.activate_volume(&volume.name))?;
        Ok(!volumes.is_empty())
    }

    fn activate_volume(&self, name: &str) -> Result<(), PoolError> {
        lvm(&["lvchange", "--activate", "y", "--ignoreactivationskip", &self.qualified(name)]).map(drop)
    }

    pub(super) fn remove(&self, permit: &Permit<Disk>) -> Result<(), PoolError> {
        // The volume that counts goes after those that it hides.
        self.remove_volumes(self.volumes_of(permit.target())?.into_iter().rev().collect())
    }

    /// Deletes one of the volumes of a snapshot.
    pub(super) fn remove_form(&self, disk: &Disk, permit: &Permit<Name>) -> Result<(), PoolError> {
        self.remove_volumes(
            self.volumes_of(disk)?.into_iter().filter(|it| form_of(it) == permit.target().form).collect(),
        )
    }

    /// Deletes what an unfinished build has left.
    pub(super) fn remove_partial(&self, disk: &Disk) -> Result<(), PoolError> {
        self.remove_volumes(self.volumes_of(disk)?.into_iter().filter(|it| it.name == partial_name(disk)).collect())
    }

    fn remove_volumes(&self, volumes: Vec<LogicalVolume>) -> Result<(), PoolError> {
        for volume in volumes {
            if self.thin_pool.is_none() {
                // This fails for an inactive volume, which is no reason to keep it.
                let _ = erase_superblock(&self.device(&volume.name), volume.bytes);
            }
            lvm(&["lvremove", "--yes", &self.qualified(&volume.name)])?;
        }
        Ok(())
    }
}

/// The start of the names of a volume's logical volumes. It has no underscores, because LVM reserves parts such as `_tdata`.
fn prefix(disk: &Disk) -> String {
    format!("shimai-{}-", volume_label(disk, |_| false))
}

fn name_of(disk: &Disk, form: Form) -> String {
    names::volume_name(&prefix(disk), form.of(disk.id.0))
}

fn form_of(volume: &LogicalVolume) -> Form {
    parse_volume_name(&volume.name).map_or(Form::Partial, |(_, name)| name.form)
}

pub(super) fn volume_name(disk: &Disk) -> String {
    name_of(disk, Form::Image)
}

fn partial_name(disk: &Disk) -> String {
    name_of(disk, Form::Partial)
}

fn tag(disk: &Disk) -> String {
    id_tag(disk.id)
}

/// Overwrites a range of a device with zeroes, unless another program has claimed the device.
fn zero(device: &Path, offset: u64, bytes: u64) -> Result<(), PoolError> {
    let file = File::options().write(true).custom_flags(libc::O_EXCL).open(device).map_err(failed("open", device))?;
    file.write_all_at(&vec![0; bytes as usize], offset).and_then(|()| file.sync_data()).map_err(failed("write", device))
}

/// Erases the superblock at the end of a device, if it has one. Otherwise a volume that later grows into these extents
/// could find a second superblock at its new end.
fn erase_superblock(device: &Path, bytes: u64) -> Result<(), PoolError> {
    let mut block = [0; METADATA_BLOCK_BYTES];
    let offset = bytes.saturating_sub(METADATA_BLOCK_BYTES as u64);
    File::open(device).and_then(|file| file.read_exact_at(&mut block, offset)).map_err(failed("read", device))?;
    if UnverifiedSuperblock::is_metadata(&block) { zero(device, offset, block.len() as u64) } else { Ok(()) }
}

fn flush(device: &Path) -> Result<(), PoolError> {
    File::open(device).and_then(|file| file.sync_data()).map_err(failed("write", device))
}

/// Runs a reporting command, with sizes in bytes.
fn report(command: &str, columns: &str, arguments: &[&str]) -> Result<Vec<u8>, PoolError> {
    lvm(&[&[command, "--reportformat", "json", "--units", "b", "--nosuffix", "--options", columns], arguments].concat())
}

/// Runs an LVM command, and returns its standard output.
fn lvm(arguments: &[&str]) -> Result<Vec<u8>, PoolError> {
    if !nix::unistd::geteuid().is_root() {
        return Err(PoolError::LvmNeedsRoot);
    }
    Ok(run(arguments)?)
}
