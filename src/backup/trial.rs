//! Tries a backup directory with the calls that a backup makes, so that a schedule is refused before its first run fails.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use shimai_io::clock;
use shimai_io::lock_file::Lock;

use super::mount_table::MountTable;
use super::{Daemon, Job, Location, Output, mount_check};

const TRIAL_BYTES: usize = 64 << 10;

/// Checks the mount of a directory and reports it, and then writes, reads and removes a file there.
pub(super) fn run(daemon: &Daemon, job: &Job, report: &dyn Fn(Output)) -> Result<()> {
    // An earlier backup may have created the volume's directory as another user.
    let own = Some(job.directory.join(&job.resource)).filter(|it| shimai_io::files::may_exist(it));
    let path = own.as_ref().unwrap_or(&job.directory).canonicalize()?;
    let directory = path.display();
    let mount = mount_check::check(daemon, &Location::Directory(path.clone()))?;
    if let Some(mount) = &mount {
        mount.check_has(&path, job.expected_mounts.clone())?;
        ensure!(
            !MountTable::read()?.temporary.iter().any(|it| path.starts_with(it) && it.starts_with(&mount.directory)),
            "systemd deletes the files in {directory} when shimaid stops, because of PrivateTmp=; choose another directory"
        );
        report(Output::MountPoint(mount.directory.to_string_lossy().into_owned()));
    }
    try_directory(&path)
        .with_context(|| format!("cannot write and read a trial file in {directory}; check that storage"))
}

fn try_directory(parent: &Path) -> Result<()> {
    let own = parent.join(format!(".shimai-trial-{}-{}", std::process::id(), clock::time_of_day().as_nanos()));
    fs::create_dir(&own)?;
    let tried = write_and_read(&own);
    tried.and(fs::remove_dir_all(&own).map_err(Into::into))
}

/// The mounts of object stores often lack locks, overwrites or the renaming of directories.
fn write_and_read(directory: &Path) -> Result<()> {
    let _lock = Lock::on_file(&directory.join("lock"), Duration::ZERO).map_err(io::Error::from).context("flock")?;
    let [partial, complete] = ["partial", "complete"].map(|name| directory.join(name));
    fs::create_dir(&partial)?;
    let file = File::create_new(partial.join("data"))?;
    let mut data = vec![1; TRIAL_BYTES];
    file.write_all_at(&data, 0)?;
    data[0] = 2;
    file.write_all_at(&data[..1], 0)?;
    file.sync_all().context("fsync")?;
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    fs::rename(partial, &complete).context("rename")?;
    File::open(directory)?.sync_all().context("fsync")?;
    ensure!(fs::read(complete.join("data"))? == data, "the file does not have the data that was written");
    Ok(())
}
