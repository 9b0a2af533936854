//! The commands `mount` and `umount`, which show the files of a snapshot or a backup (`docs/guide/single-files.md`).
//!
//! ```text
//!   DIRECTORY ─▶ loop device ─▶ nbdfuse ─▶ the server process: overlay ─▶ a backup, or the device of an attached snapshot
//!   └────────────── kernel ──────────────┘
//! ```
//!
//! The overlay takes the writes of a journal replay. Each part ends when the one to its left has ended, so any unmount ends them all.
//!
//! Invariants: nothing can write to the source. The server never opens the loop device or the file of nbdfuse, because closing those
//! waits for its own replies.

mod kernel;
mod overlay;
mod record;
mod server;
mod snapshot;
mod source;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Subcommand, ValueHint};
use serde::Serialize;
use shimai_api::{ApiError, ErrorKind};
use shimai_io::loop_device::TemporaryDevice;
use shimai_io::{file_system, files, mount_table};
use shimai_manager::agents::mount_users;
use shimai_model::shell;
use shimai_model::text::printable;
use shimai_model::text::table;
use shimai_model::warning;

use self::record::{Record, StateDirectory};
use super::arguments::Format;
use super::backups::fail;
use super::fetch_view;
use super::output::print_json;
use crate::arguments::Common;

/// How long the checks wait for the catalog. A backup can also be mounted without a daemon.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// The commands for read-only mounts.
#[derive(Clone, Debug, Subcommand)]
pub enum MountCommand {
    /// Mount a snapshot or a backup read-only, to restore single files
    Mount(MountArguments),
    /// End the mount of a snapshot or a backup
    #[command(alias = "unmount")]
    Umount {
        /// The directory of `shimai mount`
        #[arg(value_hint = ValueHint::DirPath)]
        directory: PathBuf,
        #[command(flatten)]
        format: Format,
    },
}

// The options of `mount`. clap would show a doc comment as the help of the command.
#[derive(Clone, Debug, Args)]
pub struct MountArguments {
    /// VOLUME@SNAPSHOT, LOCATION/VOLUME for the latest backup, or LOCATION/VOLUME/NUMBER; without it, list the mounts
    #[arg(requires = "directory")]
    source: Option<PathBuf>,
    /// An empty or new directory on this node
    #[arg(value_hint = ValueHint::DirPath)]
    directory: Option<PathBuf>,
    /// The file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE", requires = "source")]
    identity: Option<PathBuf>,
    /// The partition to mount, if several have a file system
    #[arg(long, value_name = "NUMBER", requires = "source")]
    partition: Option<u32>,
    /// The volume to mount, if the backup is of a resource with several
    #[arg(long, value_name = "NUMBER", requires = "source")]
    volume: Option<u16>,
    /// Mount nothing; check the directory, and whether the snapshot or the backup can be opened
    #[arg(long, requires = "source")]
    dry_run: bool,
    #[command(flatten)]
    format: Format,
}

/// A mount, as `--json` prints it.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
struct MountView {
    directory: PathBuf,
    source: String,
    /// Whether the file system is mounted, and its server runs.
    works: bool,
    last_error: Option<String>,
}

impl MountView {
    fn of(state: &StateDirectory, record: &Record) -> Result<Self> {
        let works = state.has_server() && is_mounted(record)?;
        Ok(Self {
            directory: record.directory.clone(),
            source: record.source.clone(),
            works,
            last_error: state.error_log().lines().pop(),
        })
    }
}

/// Runs the command, and returns the exit code.
pub(super) fn perform(common: &Common, command: &MountCommand) -> u8 {
    let (MountCommand::Mount(MountArguments { format, .. }) | MountCommand::Umount { format, .. }) = command;
    let result = check_is_root().and_then(|()| match command {
        MountCommand::Umount { directory, .. } => unmount(common, directory, *format),
        MountCommand::Mount(arguments) => {
            match (arguments.source.as_ref().zip(arguments.directory.as_ref()), server::own_state()) {
                (Some((source, _)), Some(state)) => server::run(common, source, arguments, &state),
                (Some((source, directory)), None) => mount(common, source, directory, arguments),
                (None, _) => list(common, *format),
            }
        }
    });
    result.map_or_else(|error| fail(&error, *format), |()| 0)
}

fn refusal(kind: ErrorKind, message: impl Into<String>) -> anyhow::Error {
    ApiError::new(kind, message).into()
}

fn check_is_root() -> Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(refusal(ErrorKind::Denied, "only root can mount and unmount; run the command as root"))
}

fn mount(common: &Common, source: &Path, directory: &Path, arguments: &MountArguments) -> Result<()> {
    let snapshot = source::snapshot_name(source)?;
    let directory = resolve(directory)?;
    check_directory(common, &directory)?;
    let nbdfuse = kernel::find_nbdfuse()?;
    let mut record = Record { directory, source: source.display().to_string(), snapshot, device: None };
    if arguments.dry_run {
        let source = source::rehearse(common, source, arguments)?;
        if arguments.format.json {
            print_json(&MountView { directory: record.directory, source, works: false, last_error: None });
        } else {
            tell!("{source} can be opened, and nothing was mounted");
        }
        return Ok(());
    }
    if let Some((volume, snapshot)) = record.snapshot.clone() {
        snapshot::check_daemon(&common.socket(), volume, snapshot)?;
    }
    for (earlier, record) in StateDirectory::of_directory(common, &record.directory)? {
        clean_up(common, &earlier, &record)?;
    }
    let state = StateDirectory::create(common, &record)?;
    let errors = state.error_log();
    if let Err(error) = start(&state, &mut record, &nbdfuse, arguments.partition) {
        let error = match errors.lines().first() {
            Some(cause) => anyhow!("{error:#}; a read has failed: {cause}"),
            None => error,
        };
        clean_up(common, &state, &record).unwrap_or_else(|why| remark!("{why:#}"));
        return Err(error);
    }
    if arguments.format.json {
        print_json(&MountView::of(&state, &record)?);
    } else {
        let source = printable(&record.source);
        let directory = record.directory.display();
        let command = shell::command(&["umount", &directory.to_string()]);
        tell!("{source} is mounted read-only on {directory}; to end that, run `{command}`");
    }
    Ok(())
}

/// Starts the server, and mounts its file system.
fn start(state: &StateDirectory, record: &mut Record, nbdfuse: &Path, partition: Option<u32>) -> Result<()> {
    let (opened, connection) = server::start(state)?;
    opened.warnings.iter().for_each(|warning| remark!("{}", printable(warning)));
    record.source = opened.source;
    let image = kernel::open_image(nbdfuse, connection, state)?;
    let found = kernel::find_file_system(&image, record, partition, &|| !state.error_log().lines().is_empty())?;
    let device = TemporaryDevice::create(&image, &found.range)
        .context("cannot set up a loop device, which needs Linux 5.8 and the module loop")?;
    record.device = Some(device.path.clone());
    state.write(record)?;
    std::fs::create_dir_all(&record.directory).with_context(|| record.directory.display().to_string())?;
    kernel::mount(&device.path, &found, record)
}

/// The path of a directory in the mount table. The directory may be missing, or have a file system that has failed.
fn resolve(directory: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(directory).with_context(|| directory.display().to_string())?;
    let resolved = path.ancestors().find_map(|it| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?)));
    let resolved: PathBuf = resolved.as_ref().unwrap_or(&path).components().collect();
    if resolved.to_str().is_none() || resolved.iter().any(|it| it == "..") {
        return Err(refusal(
            ErrorKind::Invalid,
            "the directory needs a path in UTF-8, without `..` after a missing part",
        ));
    }
    Ok(resolved)
}

/// Refuses a directory where the mount would hide files, or would be in the way of a failover.
fn check_directory(common: &Common, path: &Path) -> Result<()> {
    let directory = path.display();
    for (_, record) in StateDirectory::of_directory(common, path)? {
        if is_mounted(&record)? {
            let message = format!("{directory} already has the mount of {}", printable(&record.source));
            let next = shell::join(&["umount", &directory.to_string()]);
            return Err(ApiError::new(ErrorKind::Exists, message).next(next).into());
        }
    }
    for volume in fetch_view(&common.socket(), Some(VIEW_TIMEOUT)).unwrap_or_default().volumes {
        if let Some(mount) = volume.mount.filter(|it| path.starts_with(it) || Path::new(it).starts_with(path)) {
            let name = volume.name;
            let message = format!(
                "the cluster mounts {name} on {mount}, and a mount on {directory} would hinder that; choose another directory"
            );
            return Err(refusal(ErrorKind::InUse, message));
        }
    }
    let is_usable = !files::exists(path)? || files::is_dir(path)? && files::list(path)?.is_empty();
    if !is_usable || mount_table::read()?.iter().any(|it| it.directory == path) {
        return Err(refusal(
            ErrorKind::InUse,
            format!("{directory} is not an empty directory, or is a mount point; choose another directory"),
        ));
    }
    Ok(())
}

fn is_mounted(record: &Record) -> Result<bool> {
    Ok(mount_table::read()?.iter().any(|it| it.directory == record.directory && record.has_device(it)))
}

fn unmount(common: &Common, directory: &Path, format: Format) -> Result<()> {
    let directory = resolve(directory)?;
    let found = StateDirectory::of_directory(common, &directory)?;
    if found.is_empty() {
        let message = format!("{} has no mount of a snapshot or a backup", directory.display());
        return Err(ApiError::new(ErrorKind::NotFound, message).next("mount").into());
    }
    for (state, record) in found {
        let errors = state.error_log().lines();
        if is_mounted(&record)? {
            unmount_file_system(&record)?;
        }
        errors.iter().for_each(|error| remark!("{}", warning!(Existing, "WARNING: a read has failed: {error}")));
        clean_up(common, &state, &record)?;
        if format.json {
            print_json(&MountView {
                directory: record.directory,
                source: record.source,
                works: false,
                last_error: errors.last().cloned(),
            });
        } else {
            tell!("{} is no longer mounted on {}", printable(&record.source), directory.display());
        }
    }
    Ok(())
}

fn unmount_file_system(record: &Record) -> Result<()> {
    let directory = record.directory.display();
    let table = mount_table::read()?;
    let own = table.iter().find(|it| it.directory == record.directory && record.has_device(it)).map(|it| it.id);
    if let Some(other) = table.iter().find(|it| Some(it.id) != own && (record.has_device(it) || Some(it.parent) == own))
    {
        let other = other.directory.display();
        return Err(refusal(
            ErrorKind::InUse,
            format!("another mount on {other} uses {directory}; unmount that first"),
        ));
    }
    match file_system::unmount(&record.directory) {
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
            let users = mount_users(&record.directory).join(", ");
            let message = match users.is_empty() {
                true => format!("{directory} is in use; leave that directory, and repeat the command"),
                false => {
                    format!("{directory} is in use by {users}; end them or have them leave it, and repeat the command")
                }
            };
            Err(refusal(ErrorKind::InUse, message))
        }
        result => result.with_context(|| format!("cannot unmount {directory}")),
    }
}

/// Waits for the server of a file system that is not mounted, and does what it has left undone.
fn clean_up(common: &Common, state: &StateDirectory, record: &Record) -> Result<()> {
    let directory = record.directory.display();
    state.release_image();
    if !state.wait_for_end(common.deadline(false).unwrap_or_default()) {
        let message = format!(
            "the file system of {directory} is still in use, perhaps in a container or after a lazy unmount; it ends with its last user"
        );
        return Err(refusal(ErrorKind::Unfinished, message));
    }
    if state.exists()? {
        let command = shell::command(&["umount", &directory.to_string()]);
        server::finish(&common.socket(), state, record)
            .with_context(|| format!("the mount has not ended completely; run `{command}`"))?;
    }
    Ok(())
}

fn list(common: &Common, format: Format) -> Result<()> {
    let all = StateDirectory::all(common)?;
    let views = all.iter().map(|(state, record)| MountView::of(state, record)).collect::<Result<Vec<_>>>()?;
    if format.json {
        print_json(&views);
        return Ok(());
    }
    let row = |it: MountView| {
        let state = if it.works { "mounted" } else { "failed" };
        [it.directory.display().to_string(), it.source, state.to_owned(), it.last_error.unwrap_or_else(|| "-".into())]
    };
    emit!("{}", table(["DIRECTORY", "SOURCE", "STATE", "LAST-ERROR"], views.into_iter().map(row)));
    Ok(())
}
