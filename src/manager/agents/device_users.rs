//! Finds what uses a block device on this node: processes, mounts in any namespace, stacked devices and swap areas.
//!
//! Device numbers decide, because a container has a file system at a path of its own. The search reads `/proc`, `/sys` and
//! cached attributes, so it does not wait for a hung file system. It can still wait for a lock of a process that does, and
//! therefore runs on a thread that the caller abandons after a timeout.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::{major, minor};
use thiserror::Error;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use super::mount_table::{MountLocation, location, mounts};
use super::mount_users::{file_links, mapping, mount_id, process_name, processes, read_of_process};
use super::unknown::Unknown;
use shimai_io::file_system::cached_status;
use shimai_io::files::{self, ReadError};
use shimai_io::loop_device::backing_file;
use shimai_io::mount_table::{self, DeviceNumber, MountEntry, parse_device, unescape};
use shimai_io::netlink::socket_file_devices;

/// How long a search may take. It normally takes milliseconds.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The most users that a status line names.
const NAMED_USERS_MAX: usize = 8;

/// Limits the threads that abandoned searches can leave behind.
static SEARCHES: Semaphore = Semaphore::const_new(16);

/// Something that uses a block device, or a file system on it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DeviceUser {
    /// A process has the device open, or has a file, a mapping or its working directory on it.
    Process {
        /// The process id.
        pid: i32,
        /// The process's name.
        name: String,
        /// Whether it uses a file system, and not only the device node.
        uses_files: bool,
    },
    /// A file system on the device is mounted.
    Mount {
        /// The mount point, as its namespace sees it.
        directory: PathBuf,
        /// The id and name of the first process in that namespace. `None` for the daemon's namespace.
        process: Option<(i32, String)>,
    },
    /// Another block device is built on the device: a logical volume, an array or a loop device.
    Holder {
        /// The other device's name.
        name: String,
    },
    /// The kernel swaps to the device, or to a file on it.
    Swap {
        /// The device or file.
        path: PathBuf,
    },
}

impl DeviceUser {
    /// Whether this is a process of a login or a cron job, and so of no service that the daemon has started.
    ///
    /// Linux gives each login an audit session, which its processes keep through `su`, `sudo` and `setsid`.
    ///
    /// # Errors
    /// The session of a running process cannot be read.
    pub fn belongs_to_login(&self) -> Result<bool, ReadError> {
        let Self::Process { pid, .. } = self else { return Ok(false) };
        let session = audit_session(&pid.to_string())?;
        Ok(session.is_some() && session != audit_session("self")?)
    }
}

/// `None` if the process has exited or has no session, or if the kernel has no auditing.
fn audit_session(process: &str) -> Result<Option<u32>, ReadError> {
    let text = files::of_process(files::read_attribute(format!("/proc/{process}/sessionid").as_ref()))?;
    Ok(text.and_then(|text| text.parse().ok()).filter(|id| *id != u32::MAX))
}

impl fmt::Display for DeviceUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Process { pid, name, .. } => format!("{name} ({pid})"),
            Self::Mount { directory, process: None } => format!("a mount at {}", directory.display()),
            Self::Mount { directory, process: Some((pid, name)) } => {
                format!("a mount at {} in the namespace of {name} ({pid})", directory.display())
            }
            Self::Holder { name } => format!("the device {name}"),
            Self::Swap { path } => format!("the swap area {}", path.display()),
        };
        // Any local user chooses these names.
        f.write_str(&shimai_model::text::single_line(&text))
    }
}

/// Names the first few users, for a status line.
pub(super) fn describe(users: &BTreeSet<DeviceUser>) -> String {
    let names = users.iter().take(NAMED_USERS_MAX).map(ToString::to_string);
    names.chain((users.len() > NAMED_USERS_MAX).then(|| "...".to_owned())).collect::<Vec<_>>().join(", ")
}

/// The reason why the users of a device are unknown.
#[derive(Debug, Error)]
pub enum UsersError {
    /// The search waits for the kernel.
    #[error("the search for users has not ended in time; a process may be waiting for a hung disk")]
    TimedOut,
    /// The search could not run.
    #[error("cannot search for users: {0}")]
    Failed(#[from] io::Error),
}

/// Runs a search on a thread of its own, so that a blocked search does not delay the shutdown of the runtime either.
pub(super) async fn search<T: Send + 'static>(
    find: impl FnOnce() -> Result<T, Unknown> + Send + 'static,
) -> Result<T, UsersError> {
    let searching = async {
        let permit = SEARCHES.acquire().await.map_err(io::Error::other)?;
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new().name("find-users".into()).spawn(move || {
            let _ = sender.send(find());
            drop(permit);
        });
        thread.inspect_err(shimai_io::shortage::record_error)?;
        receiver.await.map_err(io::Error::other)
    };
    Ok(timeout(SEARCH_TIMEOUT, searching).await.map_err(|_| UsersError::TimedOut)???)
}

/// A block device and its partitions.
#[derive(Clone, Debug)]
pub(super) struct DeviceTree {
    numbers: BTreeSet<DeviceNumber>,
}

impl DeviceTree {
    /// Looks a device up without opening it. `None` if the path is not a block device.
    pub(super) fn of(device: &Path) -> Result<Option<Self>, Unknown> {
        let status = files::if_present(device, cached_status(device))?;
        let Some(number) = status.and_then(|status| status.block_device) else { return Ok(None) };
        let mut numbers = BTreeSet::from([number]);
        for entry in files::list(&sysfs_directory(number))? {
            if files::exists(&entry.join("partition"))? {
                numbers.extend(attribute(&entry, "dev")?.as_deref().and_then(parse_device));
            }
        }
        Ok(Some(Self { numbers }))
    }

    /// Whether the mount's file system is on one of the devices.
    pub(super) fn has(&self, mount: &MountEntry) -> bool {
        // Btrfs reports a device number of its own.
        self.numbers.contains(&mount.device) || (mount.kind == "btrfs" && self.has_node(Path::new(&mount.source)))
    }

    /// The device numbers under which mount tables can list the file systems of the devices.
    pub(super) fn file_systems(&self) -> Result<Vec<DeviceNumber>, Unknown> {
        let mounted = mount_tables()?.into_iter().flat_map(|(_, table)| table).filter(|mount| self.has(mount));
        Ok(mounted.map(|mount| mount.device).chain(self.numbers.iter().copied()).collect())
    }

    /// One mount of each file system on the devices, from any namespace, with a path that leads there from the daemon's.
    pub(super) fn reachable_mounts(&self) -> Result<Vec<MountEntry>, Unknown> {
        let mut found = Vec::<MountEntry>::new();
        for (pid, table) in mount_tables()? {
            for mut mount in table.into_iter().filter(|mount| self.has(mount)) {
                if let Some(pid) = pid {
                    mount.directory = format!("/proc/{pid}/root{}", mount.directory.display()).into();
                }
                if found.iter().all(|known| known.device != mount.device) {
                    found.push(mount);
                }
            }
        }
        Ok(found)
    }

    /// Lists the users, except for the mount at `expected` and the copies of it that other namespaces have inherited.
    pub(super) fn users(&self, expected: Option<&MountLocation>) -> Result<BTreeSet<DeviceUser>, Unknown> {
        let mut users = BTreeSet::new();
        let mut found = Vec::<MountEntry>::new();
        for (pid, table) in mount_tables()? {
            for mount in table.iter().filter(|mount| self.has(mount)) {
                let is_nested = table.iter().any(|parent| parent.id == mount.parent && self.has(parent));
                let is_expected = expected.is_some() && location(&table, mount).as_ref() == expected;
                if !is_nested && !is_expected && found.iter().all(|known| known.id != mount.id) {
                    let process = pid.map(|pid| (pid, process_name(pid)));
                    users.insert(DeviceUser::Mount { directory: mount.directory.clone(), process });
                }
                found.push(mount.clone());
            }
        }
        let sockets = self.sockets(&found);
        for (pid, directory) in processes()? {
            users.extend(self.process(pid, &directory, &found, &sockets)?);
        }
        let holders = [self.holders()?, self.loop_devices(&found)?].concat();
        users.extend(holders.into_iter().map(|name| DeviceUser::Holder { name }));
        let swaps = files::read_optional_text(Path::new("/proc/swaps"))?.unwrap_or_default();
        let areas = swaps.lines().skip(1).filter_map(|line| line.split_whitespace().next().map(unescape));
        let areas = areas.map(PathBuf::from).filter(|path| self.access(path, &found).is_some());
        users.extend(areas.map(|path| DeviceUser::Swap { path }));
        Ok(users)
    }

    fn has_node(&self, path: &Path) -> bool {
        let number = || cached_status(path).ok()?.block_device;
        path.starts_with("/dev") && number().is_some_and(|number| self.numbers.contains(&number))
    }

    /// The sockets that are bound to a file on the devices, named as in `/proc/PID/fd`. Each keeps its mount busy.
    fn sockets(&self, mounts: &[MountEntry]) -> BTreeSet<PathBuf> {
        let mut sockets = socket_file_devices().unwrap_or_default();
        sockets.retain(|_, device| self.has_file_system(*device, mounts));
        sockets.keys().map(|inode| PathBuf::from(format!("socket:[{inode}]"))).collect()
    }

    fn has_file_system(&self, device: DeviceNumber, mounts: &[MountEntry]) -> bool {
        self.numbers.contains(&device) || mounts.iter().any(|mount| mount.device == device)
    }

    fn process(
        &self,
        pid: i32,
        directory: &Path,
        mounts: &[MountEntry],
        sockets: &BTreeSet<PathBuf>,
    ) -> Result<Option<DeviceUser>, Unknown> {
        let maps = read_of_process(directory, "maps")?;
        let has_mapping = maps.lines().filter_map(mapping).any(|(device, _)| self.has_file_system(device, mounts));
        let is_socket = |link: &PathBuf| fs::read_link(link).is_ok_and(|target| sockets.contains(&target));
        let links = file_links(directory)?;
        let access = if has_mapping || !sockets.is_empty() && links.iter().any(is_socket) {
            Some(Access::File)
        } else {
            links.iter().filter_map(|link| self.access(link, mounts)).max()
        };
        Ok(access.map(|it| DeviceUser::Process { pid, name: process_name(pid), uses_files: it == Access::File }))
    }

    /// How a file leads to the devices, if it does. `mounts` are those of the devices.
    fn access(&self, file: &Path, mounts: &[MountEntry]) -> Option<Access> {
        let status = cached_status(file).ok();
        // A lazily unmounted file system is in no mount table, and one that has shut down reports no status.
        let id = status.and_then(|status| status.mount_id).or_else(|| mount_id(file));
        if status.is_some_and(|it| self.numbers.contains(&it.device)) || mounts.iter().any(|it| Some(it.id) == id) {
            return Some(Access::File);
        }
        self.numbers.contains(&status?.block_device?).then_some(Access::Node)
    }

    fn holders(&self) -> Result<Vec<String>, Unknown> {
        let mut names = Vec::new();
        for number in &self.numbers {
            for holder in files::list(&sysfs_directory(*number).join("holders"))? {
                names.extend(attribute(&holder, "dm/name")?.or_else(|| Some(holder.file_name()?.to_str()?.into())));
            }
        }
        Ok(names)
    }

    /// The loop devices on one of the devices, or on a file in `mounts`. sysfs does not list them as holders.
    fn loop_devices(&self, mounts: &[MountEntry]) -> Result<Vec<String>, Unknown> {
        let mut names = Vec::new();
        for entry in files::list(Path::new("/sys/block"))? {
            let Some(file) = attribute(&entry, "loop/backing_file")?.map(PathBuf::from) else { continue };
            let node = Path::new("/dev").join(entry.file_name().unwrap_or_default());
            // The same path can name another file in another namespace. Unrelated files are not asked, since they may hang.
            let is_on_mount = mounts
                .iter()
                .any(|mount| mount.directory.parent().is_some() && file.starts_with(&mount.directory))
                && backing_file(&node).is_ok_and(|(device, _)| self.numbers.contains(&(major(device), minor(device))));
            names.extend((is_on_mount || self.has_node(&file)).then(|| node.display().to_string()));
        }
        Ok(names)
    }
}

/// How a process or the kernel reaches a device.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Node,
    File,
}

/// A mount table, and the first process that has it. That is `None` for the daemon's.
type ProcessMounts = (Option<i32>, Vec<MountEntry>);

/// The daemon's mount table, and then each different one with the first process that has it.
fn mount_tables() -> Result<Vec<ProcessMounts>, Unknown> {
    // A process lists only the mounts below its root directory.
    let view = |process: &Path| ["ns/mnt", "root"].map(|link| fs::read_link(process.join(link)).ok());
    let mut seen = BTreeSet::from([view(Path::new("/proc/self"))]);
    let mut tables = vec![(None, mounts()?)];
    for (pid, directory) in processes()? {
        let key = view(&directory);
        if seen.contains(&key) {
            continue;
        }
        let table = mount_table::read_of(&directory)?;
        // The table of a process that has just exited is empty.
        if !table.is_empty() {
            seen.insert(key);
            tables.push((Some(pid), table));
        }
    }
    Ok(tables)
}

/// The directory of a block device in sysfs.
pub(super) fn sysfs_directory((major, minor): DeviceNumber) -> PathBuf {
    format!("/sys/dev/block/{major}:{minor}").into()
}

fn attribute(directory: &Path, name: &str) -> Result<Option<String>, Unknown> {
    Ok(files::read_attribute(&directory.join(name))?)
}
