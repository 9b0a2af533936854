//! The privileges and programs that the services of a volume need on a node. Commands and the health check the same ones.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::statvfs::{FsFlags, statvfs};
use shimai_cluster::agents::AgentName;
use shimai_io::files;
use shimai_manager::address::LinkFault;

use crate::devices::FrontEndError;

/// The directories in which agents and `volumes` look for programs.
const PROGRAM_DIRECTORIES: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// The capabilities that a virtual IP needs: `CAP_NET_ADMIN` and `CAP_NET_RAW`.
const ADDRESS_CAPABILITIES: u64 = 1 << 12 | 1 << 13;

/// The free space below which a new directory may not fit. A full XFS still reports some free blocks.
const DIRECTORY_BYTES_MIN: u64 = 256 << 10;

/// What a node lacks for a service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Lack {
    #[error("a virtual IP needs root, but shimaid on {node} does not run as root; run `shimai run-as-root` there")]
    AddressPrivileges { node: String },
    #[error("no interface of {node} is on the network of {address}")]
    Network { node: String, address: IpAddr },
    #[error(transparent)]
    Link(#[from] LinkFault),
    #[error("cannot mount on {node}: {path} is not a directory")]
    MountPoint { node: String, path: String },
    #[error("cannot mount on {node}: {path} does not exist, and its file system is full or read-only")]
    NoRoom { node: String, path: String },
    #[error("mounting needs root, but shimaid on {node} does not run as root; run `shimai run-as-root` there")]
    Root { node: String },
    #[error("cannot mount on {node}: {why}")]
    FrontEnd { node: String, why: FrontEndError },
    #[error("mounting needs {program}, which is not installed on {node}; install the package {package} there")]
    Program { node: String, program: &'static str, package: &'static str },
    #[error("{0} is not installed")]
    Agent(AgentName),
    /// The daemon has `--no-programs`.
    #[error(transparent)]
    Permission(std::io::Error),
}

pub(crate) fn check_address_privileges(node: &str) -> Result<(), Lack> {
    let is_allowed = effective_capabilities() & ADDRESS_CAPABILITIES == ADDRESS_CAPABILITIES;
    if is_allowed { Ok(()) } else { Err(Lack::AddressPrivileges { node: node.into() }) }
}

/// `None` if a mount point cannot be examined. That is no lack of the node: the mount's own start or monitor reports it.
fn nearest_existing(directory: &str) -> Option<&Path> {
    files::nearest_existing(Path::new(directory)).ok()?
}

/// Checks that the directory exists, or that no file prevents its creation.
pub(crate) fn check_mount_point(node: &str, directory: &str) -> Result<(), Lack> {
    let file = nearest_existing(directory).filter(|it| matches!(files::is_dir(it), Ok(false)));
    file.map_or(Ok(()), |path| Err(Lack::MountPoint { node: node.into(), path: path.display().to_string() }))
}

/// Checks that the directory exists, or that its file system can take a new one.
pub(crate) fn check_room_for_mount_point(node: &str, directory: &str) -> Result<(), Lack> {
    let parent = nearest_existing(directory).filter(|it| *it != Path::new(directory));
    let Some(found) = parent.and_then(|parent| statvfs(parent).ok()) else { return Ok(()) };
    let is_full = found.blocks_available().saturating_mul(found.fragment_size()) < DIRECTORY_BYTES_MIN
        || found.files() > 0 && found.files_available() == 0;
    if is_full || found.flags().contains(FsFlags::ST_RDONLY) {
        return Err(Lack::NoRoom { node: node.into(), path: directory.into() });
    }
    Ok(())
}

/// Checks that the daemon can attach and mount a device. `uses_fuse` is the result of [`crate::devices::would_use_fuse`].
pub(crate) fn check_device(node: &str, uses_fuse: Result<bool, FrontEndError>) -> Result<(), Lack> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Lack::Root { node: node.into() });
    }
    if uses_fuse.map_err(|why| Lack::FrontEnd { node: node.into(), why })? {
        check_program(node, ("nbdfuse", "libnbd-bin"))?;
        check_program(node, ("losetup", "mount"))?;
    }
    Ok(())
}

pub(super) fn check_program(node: &str, (program, package): (&'static str, &'static str)) -> Result<(), Lack> {
    let is_installed =
        PROGRAM_DIRECTORIES.iter().any(|directory| files::is_file(&Path::new(directory).join(program)).unwrap_or(true));
    if is_installed { Ok(()) } else { Err(Lack::Program { node: node.into(), program, package }) }
}

/// The daemon's capabilities. While they cannot be read, as at the limit of open files, the last known ones.
pub(super) fn effective_capabilities() -> u64 {
    static LAST_KNOWN: AtomicU64 = AtomicU64::new(0);
    capabilities_from(fs::read_to_string("/proc/self/status"), &LAST_KNOWN)
}

fn capabilities_from(status: std::io::Result<String>, last_known: &AtomicU64) -> u64 {
    let parse = |line: &str| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok();
    if let Some(current) = status.unwrap_or_default().lines().find_map(parse) {
        last_known.store(current, Ordering::Relaxed);
    }
    last_known.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_read_keeps_the_last_known_capabilities() {
        let last_known = AtomicU64::new(0);
        let read = |bits: &str| capabilities_from(Ok(format!("CapPrm:\tffff\nCapEff:\t{bits}\n")), &last_known);
        let fail = || capabilities_from(Err(nix::errno::Errno::EMFILE.into()), &last_known);
        assert_eq!([read("3000"), fail()], [ADDRESS_CAPABILITIES; 2]);
        assert_eq!([read("0000"), fail()], [0; 2]);
    }
}
