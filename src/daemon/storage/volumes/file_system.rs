//! Creates and grows the file system of a volume, on the node that serves it.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use shimai_cluster::agents::AgentResult;
use shimai_cluster::catalog;
use shimai_cluster::state::ClusterState;
use shimai_manager::Device;
use shimai_manager::agents::{FileSystemError, device_contents, mounted_at, sync_device};
use shimai_manager::program::{self, Program, ProgramExit};
use shimai_model::Error;
use shimai_model::destruction::{Permit, Proof, permit};
use shimai_model::text::single_line;
use shimai_model::units::SECTOR_BYTES;

use super::reconciler::VolumeTask;
use super::steps::{Unfinished, serving};
use super::{VolumeError, blocking};
use crate::host::crash_point::crash_point;
use crate::resources::local_devices;

/// The timeout for attaching or detaching the block device.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for creating or growing a file system, which writes gigabytes on a large volume.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(3600);
/// The smallest volume whose ext4 gets blocks of 4 KiB. Their journal takes 4 MiB, which is too much of a smaller one.
const WHOLE_BLOCKS_BYTES_MIN: u64 = 16 << 20;

/// Why a file system tool, or the device that it works on, has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ToolError {
    #[error("{}", .0.reason)]
    Device(AgentResult),
    #[error("{directory}: {error}")]
    Directory {
        directory: PathBuf,
        #[source]
        error: io::Error,
    },
    #[error("the manager has stopped")]
    ManagerStopped,
    #[error(transparent)]
    Catalog(#[from] Error),
    #[error("the file system {fs} is not supported")]
    Unsupported { fs: String },
    #[error("cannot run {name}: {error}")]
    NotRun {
        name: &'static str,
        #[source]
        error: io::Error,
    },
    #[error("{name} did not finish within an hour")]
    TimedOut { name: &'static str },
    #[error("{name} failed: {}", .output)]
    Failed { name: &'static str, output: String },
    #[error(transparent)]
    Flush(FileSystemError),
}

/// Returns the directory that holds the link to the device while a volume is formatted.
fn format_directory(run_dir: &Path, name: &str) -> PathBuf {
    run_dir.join("formatting").join(name)
}

fn device(run_dir: &Path, name: &str) -> Result<Device, ToolError> {
    Device::new(&absolute(run_dir), name, 0, DEVICE_TIMEOUT).map_err(ToolError::Device)
}

/// Programs run in the root directory.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Creates the file system on a volume that has never been mounted.
pub(super) async fn format(task: &VolumeTask, state: &ClusterState, fs: &str) -> Result<(), Unfinished> {
    let run_dir = task.node.run_dir();
    let name = &task.name;
    let (_, bytes) = serving(&task.node, name).await?;
    if let Some(check) = state.catalog.volumes.get(name).and_then(|volume| volume.mount.as_ref()?.check) {
        check_contents(task, check.id).await?;
        // The result decides whether this step is still due.
        return Err(Unfinished::Waiting);
    }
    let formatted = async {
        let device = attach_unformatted(task).await?;
        let has_checksums = task.manager().is_ok_and(|manager| task.has_checksums(&manager.consensus().latest()));
        make_file_system(&device, fs, bytes, has_checksums).await
    };
    let formatted = formatted.await;
    let detached = detach_format_device(run_dir, name).await;
    Ok(formatted.map_err(|why| VolumeError::Format { name: name.clone(), why }).and(detached)?)
}

/// Records what a volume contains that has got its mount later.
async fn check_contents(task: &VolumeTask, id: u64) -> Result<(), VolumeError> {
    let name = &task.name;
    let read =
        async { device_contents(&attach_format_device(task).await?, DEVICE_TIMEOUT).await.map_err(ToolError::Device) };
    let contents = read.await;
    detach_format_device(task.node.run_dir(), name).await?;
    let contents = contents.map_err(|why| VolumeError::Inspect { name: name.clone(), why })?;
    let record = |edit: &mut catalog::Edit<'_>| {
        catalog::record_contents(edit, name, id, &contents);
        Ok(())
    };
    Ok(task.manager()?.update_catalog(record).await?)
}

/// Returns the link to a new device.
async fn attach_format_device(task: &VolumeTask) -> Result<PathBuf, ToolError> {
    let node = &task.node;
    let name = &task.name;
    let directory = absolute(&format_directory(node.run_dir(), name));
    fs::create_dir_all(&directory).map_err(|error| ToolError::Directory { directory: directory.clone(), error })?;
    let link = directory.join("device");
    device(node.run_dir(), name)?.attach(&link).await.map_err(ToolError::Device)?;
    Ok(link)
}

/// Attaches a device, and permits overwriting it if the volume has no file system yet.
async fn attach_unformatted(task: &VolumeTask) -> Result<Permit<PathBuf>, ToolError> {
    let node = &task.node;
    let name = &task.name;
    let link = attach_format_device(task).await?;
    // The device fails when this node stops serving. So if the log confirms after the attach that the volume is still
    // unformatted, mkfs cannot overwrite a file system that another node has made, however long this node pauses.
    let begin = |edit: &mut catalog::Edit<'_>| catalog::begin_format(edit, node.name(), name).map(|()| Proof::Absent);
    let proof = task.manager().map_err(|_| ToolError::ManagerStopped)?.update_catalog(begin).await?;
    crash_point("format:begun");
    Ok(permit(link, proof).expect("absent data needs no successor"))
}

/// Creates the file system on the device of an import. That device reaches the volume only until its first data is complete.
pub(crate) async fn format_for_import(
    name: &str,
    volume: &catalog::Volume,
    device: PathBuf,
    fs: &str,
) -> Result<(), Error> {
    let device = permit(device, Proof::Unwanted).expect("nothing objects to this proof");
    let made = make_file_system(&device, fs, volume.size, volume.has_checksums()).await;
    made.map_err(|why| Error::new(VolumeError::Format { name: name.to_owned(), why }.to_string()))
}

async fn make_file_system(
    device: &Permit<PathBuf>,
    fs: &str,
    bytes: u64,
    has_checksums: bool,
) -> Result<(), ToolError> {
    let link = device.target();
    match fs {
        // A discard frees nothing on a new disk, and a thin volume would be read in full.
        // Below 512 MiB, mkfs chooses blocks of 1 KiB, and a write of such a block cannot replace a bad block of the volume.
        "ext4" if has_checksums && bytes >= WHOLE_BLOCKS_BYTES_MIN => {
            run("mkfs.ext4", &["-q", "-F", "-e", "remount-ro", "-E", "nodiscard", "-b", "4096"], link).await?;
        }
        "ext4" => run("mkfs.ext4", &["-q", "-F", "-e", "remount-ro", "-E", "nodiscard"], link).await?,
        // A write of less than a block would have to read the rest for the checksum.
        "xfs" if has_checksums => run("mkfs.xfs", &["-q", "-f", "-K", "-s", "size=4096"], link).await?,
        "xfs" => run("mkfs.xfs", &["-q", "-f", "-K"], link).await?,
        _ => return Err(ToolError::Unsupported { fs: fs.to_owned() }),
    }
    let synced = tokio::time::timeout(PROGRAM_TIMEOUT, sync_device(link)).await;
    synced.unwrap_or(Err(FileSystemError::TimedOut)).map_err(ToolError::Flush)
}

/// Removes the block device that was attached for mkfs, also after a crash.
pub(super) async fn detach_format_device(run_dir: &Path, name: &str) -> Result<(), VolumeError> {
    let directory = format_directory(run_dir, name);
    if !shimai_io::files::exists(&directory)? {
        return Ok(());
    }
    let failed = |why| VolumeError::DetachFormatDevice { name: name.to_owned(), why };
    device(run_dir, name).map_err(failed)?.detach().await.map_err(ToolError::Device).map_err(failed)?;
    fs::remove_dir_all(&directory).map_err(|error| failed(ToolError::Directory { directory, error }))
}

/// Grows the mounted file system to the volume's size.
pub(super) async fn grow(task: &VolumeTask, state: &ClusterState, size: u64) -> Result<(), Unfinished> {
    let node = &task.node;
    let name = &task.name;
    let (running, bytes) = serving(node, name).await?;
    let mount = state.catalog.volumes.get(name).and_then(|volume| volume.mount.as_ref());
    let mount = mount.filter(|_| bytes >= size).ok_or(Unfinished::Waiting)?;
    let run_dir = absolute(node.run_dir());
    let resource = name.clone();
    let Some((device, directory)) = blocking(move || Ok(mounted_at(&run_dir, &resource)?)).await? else {
        return Err(VolumeError::NotMounted { name: name.clone(), directory: mount.directory.clone() }.into());
    };
    if device_bytes(&device) < size {
        let warning = local_devices::grow(node.run_dir(), &running, 0).await;
        if device_bytes(&device) < size {
            return Err(warning.map_or(Unfinished::Waiting, |warning| VolumeError::DeviceNotGrown { warning }.into()));
        }
    }
    let grown = match mount.fs.as_str() {
        "xfs" => run("xfs_growfs", &["-d"], &directory).await,
        _ => run("resize2fs", &[], &device).await,
    };
    Ok(grown.map_err(|why| VolumeError::GrowFileSystem { name: name.clone(), why })?)
}

/// Returns the size of a block device without opening it, or 0 if it is gone.
fn device_bytes(device: &Path) -> u64 {
    let path = Path::new("/sys/class/block").join(device.file_name().unwrap_or_default()).join("size");
    fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u64>().ok()).unwrap_or(0) * SECTOR_BYTES
}

async fn run(name: &'static str, options: &[&str], target: &Path) -> Result<(), ToolError> {
    let words = [name].into_iter().chain(options.iter().copied()).map(OsStr::new).chain([target.as_os_str()]);
    let program = Program {
        path: "/usr/bin/env".into(),
        arguments: words.map(OsStr::to_owned).collect(),
        environment: vec![("PATH".into(), "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin".into())],
        input: Vec::new(),
    };
    let result = program::run(program, PROGRAM_TIMEOUT).await.map_err(|error| ToolError::NotRun { name, error })?;
    match result.ending {
        ProgramExit::Exited(0) => Ok(()),
        ProgramExit::TimedOut => Err(ToolError::TimedOut { name }),
        _ => {
            // After its error, a program may print a page of usage text.
            let errors = String::from_utf8_lossy(&result.errors);
            let output = single_line(&errors.lines().take(3).collect::<Vec<_>>().join(" "));
            Err(ToolError::Failed { name, output })
        }
    }
}
