//! The stop of the agent `mount`.
//!
//! ```text
//! flush ─▶ end the users ─▶ flush ─▶ unmount ─▶ release the other mounts of the device ─▶ detach
//! ```
//!
//! Users get SIGTERM, and SIGKILL after a third of the timeout. Nothing is unmounted lazily, because two nodes could then
//! write to the device. If a step fails on a node that may keep the service, the file system is mounted again. A node that
//! has lost its quorum or the volume skips the flushes, which would delay the signals.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use super::MountParameters;
use crate::agents::call_timer::CallTimer;
use crate::agents::device_users::{DeviceTree, DeviceUser, describe, search};
use crate::agents::disk::is_free;
use crate::agents::helper::{self, Request};
use crate::agents::mount_table::{MountLocation, location, mounts, removable};
use crate::agents::mount_users::{MountUser, users};
use crate::agents::unknown::Unknown;
use crate::agents::volume_device::flush_within;
use shimai_cluster::agents::AgentResult;
use shimai_cluster::status::code;

/// The time that users get to exit between attempts to unmount.
const UNMOUNT_INTERVAL: Duration = Duration::from_millis(250);

/// The part of the timeout in which no further attempt begins.
const TIMEOUT_RESERVE: Duration = Duration::from_secs(1);

/// A block device that only this resource mounts, so that all its mounts and users must go with the resource.
struct OwnDevice {
    tree: DeviceTree,
    /// Where the resource has mounted the device.
    home: Option<MountLocation>,
}

/// Whether another cluster resource uses the volume's device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ownership {
    Sole,
    /// The stop then concerns only the resource's directory and the users below it.
    Shared,
}

/// What the stop does after it has signalled the users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnmountStep {
    /// The users may still exit.
    FlushOnly,
    FlushThenUnmount,
    /// A supervisor can restart a user before each search. Only an unmount right after the kill succeeds then.
    UnmountThenFlush,
}

/// Chooses the step that follows each search for users.
#[derive(Default)]
struct UnmountAttempts {
    /// Whether the previous search has led to a SIGKILL.
    has_killed: bool,
}

impl UnmountAttempts {
    fn next_step(&mut self, has_processes: bool, is_graceful: bool) -> UnmountStep {
        match (has_processes, std::mem::replace(&mut self.has_killed, has_processes && !is_graceful)) {
            (false, _) => UnmountStep::FlushThenUnmount,
            (true, false) => UnmountStep::FlushOnly,
            (true, true) => UnmountStep::UnmountThenFlush,
        }
    }
}

impl MountParameters<'_> {
    pub(super) async fn stop(&self, limit: Duration) -> AgentResult {
        let stopped = async {
            let Some(share) = self.share else { return self.stop_as(Ownership::Sole, limit).await };
            let _turn = share.wait_for_turn(self.timer).await?;
            let ownership = if share.is_shared(&self.directory)? { Ownership::Shared } else { Ownership::Sole };
            self.stop_as(ownership, limit).await
        };
        stopped.await.err().unwrap_or_else(|| AgentResult::of(code::OK))
    }

    async fn stop_as(&self, ownership: Ownership, limit: Duration) -> Result<(), AgentResult> {
        // A mistyped directory such as /home must not get its file system unmounted and its users killed.
        if self.is_foreign()? {
            return self.detach(ownership, limit).await;
        }
        let was_mounted = self.current_mount()?.is_some();
        let stopped = async {
            self.unmount_everywhere(ownership, limit).await?;
            self.detach(ownership, limit).await
        };
        match stopped.await {
            Ok(()) => {
                let _ = fs::remove_file(self.marker);
                Ok(())
            }
            Err(failure) if was_mounted => Err(self.keep_mounted(failure, limit).await?),
            Err(failure) => Err(failure),
        }
    }

    async fn detach(&self, ownership: Ownership, limit: Duration) -> Result<(), AgentResult> {
        let Some(disk) = self.disk.filter(|_| ownership == Ownership::Sole) else { return Ok(()) };
        disk.detach(if self.timer.may_take_time().await { limit } else { self.timer.left() }).await
    }

    /// Undoes a failed stop if this node may keep the service, and returns the result of the stop.
    async fn keep_mounted(&self, failure: AgentResult, limit: Duration) -> Result<AgentResult, Unknown> {
        if !self.is_attached()? || !self.timer.may_take_time().await {
            return Ok(failure);
        }
        if self.current_mount()?.is_none() {
            let timer = CallTimer::fixed(limit);
            let again = MountParameters { timer: &timer, directory: self.directory.clone(), ..*self };
            if let Err(AgentResult { reason, .. }) = again.mount().await {
                tracing::error!("cannot mount {} again after its stop has failed: {reason}", self.directory.display());
                return Ok(failure);
            }
        }
        Ok(if self.disk.is_some() { AgentResult::because(code::BUSY, failure.reason) } else { failure })
    }

    async fn unmount_everywhere(&self, ownership: Ownership, limit: Duration) -> Result<(), AgentResult> {
        let own = self.own_device()?.filter(|_| ownership == Ownership::Sole);
        let mut signalled = BTreeSet::new();
        let mut reason = String::new();
        // If the data cannot be written, the users keep running.
        self.flush(own.as_ref()).await?;
        let mut attempts = UnmountAttempts::default();
        loop {
            let is_graceful = self.timer.used() < limit / 3;
            let mut blockers = self.device_users(own.as_ref()).await?;
            let has_processes = self.signal(&blockers, is_graceful, &mut signalled);
            let step = attempts.next_step(has_processes, is_graceful);
            if step != UnmountStep::UnmountThenFlush {
                self.flush(own.as_ref()).await?;
            }
            if step != UnmountStep::FlushOnly {
                // Nested mounts go first.
                for mounted in mounts()?.into_iter().rev().filter(|other| other.directory.starts_with(&self.directory))
                {
                    reason = self.unmount(&mounted.directory).await.reason;
                }
                if self.current_mount()?.is_none() && self.release(own.as_ref()).await? {
                    return Ok(());
                }
            }
            if self.current_mount()?.is_some() {
                let users = self.directory_users().await;
                self.signal(&users, is_graceful, &mut signalled);
                blockers.extend(users);
            }
            if step == UnmountStep::UnmountThenFlush {
                self.flush(own.as_ref()).await?;
            }
            if self.timer.used() >= limit.saturating_sub(TIMEOUT_RESERVE).max(limit / 2) {
                blockers.retain(
                    |it| !matches!(it, DeviceUser::Mount { directory, process: None } if *directory == self.directory),
                );
                return Err(AgentResult::because(code::FAILED, self.busy_message(&blockers, &reason)?));
            }
            sleep(UNMOUNT_INTERVAL).await;
        }
    }

    /// The device of a volume belongs to its sole resource. Another device does unless it is also mounted elsewhere on the
    /// host, as with the subvolumes of a Btrfs.
    fn own_device(&self) -> Result<Option<OwnDevice>, Unknown> {
        let Ok(device) = self.device_path() else { return Ok(None) };
        let tree = match DeviceTree::of(&device) {
            // The source of a bind mount may be on a file system that has failed.
            Err(_) if !device.starts_with("/dev") => None,
            tree => tree?,
        };
        let Some(tree) = tree else { return Ok(None) };
        let table = mounts()?;
        let mounted = table.iter().find(|it| it.directory == self.directory && tree.has(it));
        let is_shared = table.iter().any(|it| tree.has(it) && !it.directory.starts_with(&self.directory));
        let home = mounted.and_then(|mounted| location(&table, mounted));
        Ok((self.disk.is_some() || (mounted.is_some() && !is_shared)).then_some(OwnDevice { tree, home }))
    }

    /// False once the volume's device has failed or was detached. Another volume may have its number then.
    fn is_attached(&self) -> Result<bool, Unknown> {
        let Some(disk) = self.disk else { return Ok(true) };
        Ok(disk.device()?.is_some_and(|device| device == Path::new(self.device)))
    }

    async fn flush(&self, own: Option<&OwnDevice>) -> Result<(), AgentResult> {
        let Some(device) = own.and_then(|_| self.device_path().ok()) else { return Ok(()) };
        if self.is_attached()? && self.timer.may_take_time().await {
            flush_within(&device, self.timer).await
        } else {
            Ok(())
        }
    }

    /// The result is empty if the search fails. The unmount then shows whether there are users.
    async fn device_users(&self, own: Option<&OwnDevice>) -> Result<BTreeSet<DeviceUser>, Unknown> {
        let Some(tree) = own.map(|own| own.tree.clone()) else { return Ok(BTreeSet::new()) };
        let users = search(move || tree.users(None)).await.unwrap_or_default();
        Ok(if self.is_attached()? { users } else { BTreeSet::new() })
    }

    /// The processes below the directory, which includes nested mounts and file systems without a device.
    async fn directory_users(&self) -> BTreeSet<DeviceUser> {
        let directory = self.directory.clone();
        let found = search(move || users(&directory)).await.unwrap_or_default().into_iter();
        found
            .map(|MountUser { process, name }| DeviceUser::Process { pid: process.as_raw(), name, uses_files: true })
            .collect()
    }

    /// Signals the processes that use files, except init, and returns whether there are any. Each gets SIGTERM only once.
    fn signal(&self, users: &BTreeSet<DeviceUser>, is_graceful: bool, signalled: &mut BTreeSet<i32>) -> bool {
        let signal = if is_graceful { Signal::SIGTERM } else { Signal::SIGKILL };
        let mut has_processes = false;
        for user in users {
            let DeviceUser::Process { pid: process @ 2.., name, uses_files: true } = user else { continue };
            has_processes = true;
            if signalled.insert(*process) || !is_graceful {
                tracing::warn!(%process, name, directory = %self.directory.display(), "{signal}: the process uses the file system that must be unmounted");
                let _ = kill(Pid::from_raw(*process), signal);
            }
        }
        has_processes
    }

    async fn unmount(&self, directory: &Path) -> AgentResult {
        self.run_program(&["umount", "--", &directory.to_string_lossy()]).await
    }

    /// Removes the bind mounts of the device and its mounts in other namespaces. Returns whether the device is free.
    async fn release(&self, own: Option<&OwnDevice>) -> Result<bool, Unknown> {
        let (Some(own), Ok(device)) = (own, self.device_path()) else { return Ok(true) };
        let released = async {
            if is_free(device.clone()).await || !self.is_attached()? {
                return Ok(true);
            }
            let table = mounts()?;
            for mounted in removable(&table, |mounted| own.tree.has(mounted)) {
                self.unmount(&mounted.directory).await;
            }
            let tree = own.tree.clone();
            let devices = search(move || tree.file_systems()).await.unwrap_or_default();
            if self.is_attached()?
                && let Err(error) = helper::run(Request::Release { devices, home: own.home.clone() }).await
            {
                tracing::warn!("cannot unmount {} in other mount namespaces: {error}", device.display());
            }
            Ok(is_free(device.clone()).await)
        };
        self.timer.wait(&device, released).await.unwrap_or(Ok(false))
    }

    fn busy_message(&self, users: &BTreeSet<DeviceUser>, reason: &str) -> Result<String, Unknown> {
        if let Some(error) = self.hidden_error()? {
            return Ok(error.reason);
        }
        Ok(match (users.is_empty(), self.current_mount()?) {
            (false, _) => format!("it is still used by {}", describe(users)),
            (true, Some(_)) => format!("cannot unmount it, although no process uses it: {reason}"),
            (true, None) => format!("{} is still in use", self.device),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmount_follows_the_kill_at_once_only_if_a_killed_user_has_returned() {
        let mut attempts = UnmountAttempts::default();
        for (has_processes, is_graceful, expected) in [
            (true, true, UnmountStep::FlushOnly),
            (true, true, UnmountStep::FlushOnly),
            (true, false, UnmountStep::FlushOnly),
            (true, false, UnmountStep::UnmountThenFlush),
            (true, false, UnmountStep::UnmountThenFlush),
            (false, false, UnmountStep::FlushThenUnmount),
            (true, false, UnmountStep::FlushOnly),
        ] {
            assert_eq!(attempts.next_step(has_processes, is_graceful), expected);
        }
    }
}
