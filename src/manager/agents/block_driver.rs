//! Settings of a block device's request queue, and two faults of the kernel's NBD driver.
//!
//! That driver often sends a request in the context of the program that does the I/O. The program's signals and its SELinux
//! domain then apply to the socket.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use crate::program::run_line;

/// The first release whose NBD driver uses the kernel's credentials for its socket.
const KERNEL_CREDENTIALS_RELEASE: (u32, u32) = (6, 18);

/// The variable that holds those credentials in the backports of that change, as `/proc/kallsyms` lists it.
const KERNEL_CREDENTIALS_SYMBOL: &str = "nbd_cred";

/// Why a request queue was not configured.
#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    #[error("cannot configure {0}, so the device may need 30 s to continue after a crash")]
    Settings(PathBuf),
    #[error(
        "cannot set the I/O scheduler, so before Linux 6.14 a signal to a writer can break the NBD connection; write `none` to {0}"
    )]
    Scheduler(PathBuf),
}

/// Writes settings of a device's request queue.
///
/// # Errors
/// A write has failed, or has not ended within `limit`.
pub async fn configure_queue(device: &Path, settings: &[(&str, &str)], limit: Duration) -> Result<(), QueueError> {
    let queue = queue_of(device);
    let writes: Vec<String> =
        settings.iter().map(|(name, value)| format!("echo {value} >{}", queue.join(name).display())).collect();
    if run_in_child(&writes.join(" && "), limit).await { Ok(()) } else { Err(QueueError::Settings(queue)) }
}

/// Gives an NBD device the I/O scheduler `none`, unless it has that one.
///
/// Before Linux 6.14, the driver returns a half-sent request to the block layer when a signal interrupts the sender. Any other
/// scheduler then changes the request's tag, the reply no longer matches, and the driver drops the socket.
///
/// # Errors
/// As for [`configure_queue`].
pub async fn disable_scheduler(device: &Path, limit: Duration) -> Result<(), QueueError> {
    let file = queue_of(device).join("scheduler");
    let line = format!("read -r all <{0}; case $all in *'[none]'*) ;; *) echo none >{0} ;; esac", file.display());
    if run_in_child(&line, limit).await { Ok(()) } else { Err(QueueError::Scheduler(file)) }
}

fn queue_of(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default()).join("queue")
}

/// Returns whether a shell command has succeeded in time. Before it changes a queue, the kernel waits for the requests in flight.
/// A thread that waited for them could not be killed, and its process may be the one that serves them.
async fn run_in_child(line: &str, limit: Duration) -> bool {
    matches!(tokio::time::timeout(limit, run_line(line, Vec::new(), limit)).await, Ok(Ok(_)))
}

/// Whether SELinux checks the NBD driver's sends against the program that does the I/O. A confined program may not write to
/// another process's socket, and the driver drops the socket after such a refusal.
///
/// The driver must be loaded. The first call on a machine that enforces SELinux reads all kernel symbols.
#[must_use]
pub fn selinux_breaks_nbd() -> bool {
    static USES_KERNEL_CREDENTIALS: LazyLock<bool> = LazyLock::new(|| {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        uses_kernel_credentials(&read("/proc/sys/kernel/osrelease"), &read("/proc/kallsyms"))
    });
    fs::read("/sys/fs/selinux/enforce").is_ok_and(|mode| mode.starts_with(b"1")) && !*USES_KERNEL_CREDENTIALS
}

fn uses_kernel_credentials(release: &str, symbols: &str) -> bool {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit()).map(|number| number.parse().ok());
    let version = numbers.next().flatten().zip(numbers.next().flatten());
    version.is_some_and(|version| version >= KERNEL_CREDENTIALS_RELEASE)
        || symbols.lines().any(|line| line.split_ascii_whitespace().nth(2) == Some(KERNEL_CREDENTIALS_SYMBOL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_credentials_are_recognized_by_the_release_or_by_the_backported_variable() {
        let without = "0000000000000000 b nbd_del_wq\t[nbd]\n0000000000000000 t nbd_credit\t[other]\n";
        let with = "0000000000000000 b nbd_cred\t[nbd]\n";
        for (release, symbols, expected) in [
            ("5.14.0-503.el9.x86_64\n", without, false),
            ("6.1.0-50-amd64\n", without, false),
            ("6.12.124+deb12-amd64\n", with, true),
            ("6.16.12+deb13-amd64\n", without, false),
            ("6.18.5+deb13-amd64\n", without, true),
            ("7.3-amd64\n", "", true),
            ("", "", false),
        ] {
            assert_eq!(uses_kernel_credentials(release, symbols), expected, "{release}");
        }
    }
}
