//! Runs ext4 on a replicated volume, through nbdfuse and a loop device.
//!
//! Also runs PostgreSQL on it, as its own user and on a unix socket only.

use super::node::Node;
use super::tools::{find, kill, output, run, spawn, tool};
use super::wait::{LONG, SHORT, until};
use nix::unistd::User;
use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

/// A query that returns 1 if pgbench's data is consistent: the three balance sums equal the sum of the history's
/// deltas.
const BALANCED: &str = "SELECT count(DISTINCT total) FROM (
    SELECT sum(abalance) AS total FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers
    UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT coalesce(sum(delta), 0) FROM pgbench_history) AS sums";

/// A volume attached as a local block device. Dropping it unmounts and detaches it, even if the volume has failed.
pub(crate) struct Disk {
    fuse: Child,
    file: PathBuf,
    /// The loop device.
    pub(crate) device: String,
    mount: PathBuf,
}

impl Disk {
    /// Attaches the node's volume 0 as a loop device.
    pub(crate) fn attach(node: &Node) -> Self {
        let file = node.dir.join("volume");
        let mount = node.dir.join("mount");
        fs::write(&file, "").expect("the directory is writable");
        fs::create_dir_all(&mount).expect("the directory is writable");
        let mut command = tool("nbdfuse");
        let fuse = spawn(command.arg(&file).arg(node.nbd_uri(0)), &node.dir.join("nbdfuse.log"));
        let mut disk = Self { fuse, file, device: String::new(), mount };
        until("nbdfuse shows the volume", SHORT, || {
            if let Some(status) = disk.fuse.try_wait().expect("it is our child") {
                let log = fs::read_to_string(node.dir.join("nbdfuse.log")).unwrap_or_default();
                panic!("nbdfuse ended with {status}: {log}");
            }
            match fs::metadata(&disk.file) {
                Ok(metadata) if metadata.len() > 0 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        disk.device = run(tool("losetup").args(["-f", "--show"]).arg(&disk.file)).trim().to_owned();
        disk
    }

    /// Creates an ext4 file system.
    pub(crate) fn format(&self) {
        run(tool("mkfs.ext4").args(["-q", "-F", &self.device]));
    }

    /// Replays the ext4 journal and checks the file system. It retries while the disk is in use: if a killed process
    /// had files open, the kernel may release it shortly after `umount` returns.
    pub(crate) fn check(&self) {
        until("the file system is free", SHORT, || {
            let replayed = output(tool("e2fsck").args(["-p", &self.device]));
            let stdout = String::from_utf8_lossy(&replayed.stdout).into_owned();
            match replayed.status.code() {
                Some(0 | 1) => Ok(()),
                _ if stdout.contains("is in use") => Err(stdout),
                code => panic!("e2fsck -p ended with {code:?}: {stdout}"),
            }
        });
        run(tool("e2fsck").args(["-f", "-n", &self.device]));
    }

    /// Mounts the file system and returns the mount point.
    pub(crate) fn mount(&self) -> &Path {
        run(tool("mount").args(["-t", "ext4", &self.device]).arg(&self.mount));
        &self.mount
    }

    /// Unmounts the file system, which flushes it. It retries because children of a killed server may still be exiting.
    pub(crate) fn unmount(&self) {
        until("the file system is unmounted", SHORT, || {
            let result = output(tool("umount").arg(&self.mount));
            if result.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&result.stderr).into_owned()) }
        });
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Each step may be unnecessary, or fail because the volume has failed.
        let _ = output(tool("umount").arg("-l").arg(&self.mount));
        if !self.device.is_empty() {
            let _ = output(tool("losetup").args(["-d", &self.device]));
        }
        let _ = output(tool("fusermount3").args(["-u", "-z"]).arg(&self.file));
        kill(&mut self.fuse);
    }
}

/// A running PostgreSQL server.
pub(crate) struct Postgres {
    server: Child,
    socket: PathBuf,
}

impl Postgres {
    /// Runs `initdb` under a mount point.
    pub(crate) fn create(mount: &Path) {
        let data = data(mount);
        let user = postgres();
        fs::create_dir(&data).expect("the file system is fresh");
        chown(&data, Some(user.uid.as_raw()), Some(user.gid.as_raw())).expect("we are root");
        run(as_postgres("initdb").args(["--data-checksums", "--auth=trust", "--encoding=UTF8", "-D"]).arg(data));
    }

    /// Starts the server and waits until it answers, which includes recovery.
    pub(crate) fn start(mount: &Path, log: &Path) -> Self {
        let user = postgres();
        let socket = log.with_extension("socket");
        fs::create_dir_all(&socket).expect("the directory is writable");
        chown(&socket, Some(user.uid.as_raw()), Some(user.gid.as_raw())).expect("we are root");
        let mut command = as_postgres("postgres");
        command.arg("-D").arg(data(mount)).arg("-k").arg(&socket);
        command.args(["-c", "listen_addresses=", "-c", "shared_buffers=16MB", "-c", "max_wal_size=64MB"]);
        let mut postgres = Self { server: spawn(&mut command, log), socket };
        until("PostgreSQL answers", LONG, || {
            if let Some(status) = postgres.server.try_wait().expect("it is our child") {
                panic!("PostgreSQL ended with {status}: {}", fs::read_to_string(log).unwrap_or_default());
            }
            let result = output(&mut postgres.client("psql", &["-c", "SELECT 1"]));
            if result.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&result.stderr).into_owned()) }
        });
        postgres
    }

    /// Returns a command that runs a PostgreSQL client program on the database `postgres`.
    pub(crate) fn client(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = as_postgres(program);
        command.arg("-h").arg(&self.socket).args(["-U", "postgres"]).args(arguments).arg("postgres");
        command
    }

    /// Runs a query and returns its single value.
    pub(crate) fn query(&self, query: &str) -> String {
        run(&mut self.client("psql", &["-A", "-t", "-c", query])).trim().to_owned()
    }

    /// Asserts that pgbench's data is consistent.
    ///
    /// # Panics
    /// If the sums differ, which means that a transaction was applied partially.
    pub(crate) fn assert_balanced(&self) {
        assert_eq!(self.query(BALANCED), "1", "the pgbench balances must add up");
    }

    /// Kills the server, as a crash would.
    pub(crate) fn kill(self) {
        // `Drop` does the work.
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let server = self.server.id();
        let children = fs::read_to_string(format!("/proc/{server}/task/{server}/children")).unwrap_or_default();
        kill(&mut self.server);
        // Most children exit by themselves, but one that waits for a dead sibling would hang and keep the disk in use.
        for child in children.split_whitespace().filter_map(|child| child.parse().ok()) {
            let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(child), nix::sys::signal::Signal::SIGKILL);
        }
    }
}

fn data(mount: &Path) -> PathBuf {
    mount.join("postgres")
}

/// Returns the `postgres` user created by Debian's package.
fn postgres() -> User {
    let user = User::from_name("postgres").expect("users can be looked up");
    user.expect("there is no user postgres; install Debian's package postgresql-15")
}

/// Returns a command that runs `program` as the `postgres` user.
fn as_postgres(program: &str) -> Command {
    let user = postgres();
    let mut command = Command::new(find(program));
    command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).current_dir("/");
    command
}
