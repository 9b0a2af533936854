//! Freezes the file system of a volume for the instant of a snapshot.
//!
//! A frozen file system blocks every writer, and stays frozen if the process that froze it dies. So a child process holds
//! the freeze, and thaws when its standard input closes or after 15 s. In case the child is killed too, a file in the
//! run directory tells the next daemon what to thaw.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::blocking;
use crate::manager::agents::mounted_at;

/// The start of every script. `$1` is the mount point and `$2` the device number. Without the check, a directory that
/// has just been unmounted would freeze the file system below it.
const ENTER: &str = r#"cd "$1" || exit 1; [ "$(stat -c %d .)" = "$2" ] || { echo "it is not mounted" >&2; exit 1; }"#;

/// Prints a line when the file system is frozen. `$3` is the marker file. Exits with 0 only if the freeze lasted until
/// standard input was closed.
const HOLD_FREEZE: &str = r#"trap '' HUP INT PIPE TERM
printf '%s\n%s' "$2" "$1" >"$3" || exit 1
fsfreeze --freeze . || { rm -f "$3"; exit 1; }
echo
timeout --foreground --signal=KILL 15 head -c 1 >/dev/null
held=$?
fsfreeze --unfreeze . || held=1
rm -f "$3"
exit $held"#;

/// How long the file system may take to write its dirty pages before the freeze.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(300);

/// How long freezing or thawing may take.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(30);

/// The file system of a volume, mounted on this node.
#[derive(Clone)]
pub(super) struct MountedFileSystem {
    directory: PathBuf,
    device: u64,
    marker: PathBuf,
}

/// A freeze. Dropping it thaws the file system.
pub(super) struct Frozen {
    child: Child,
    file_system: MountedFileSystem,
}

impl MountedFileSystem {
    /// Finds the file system on the block device that the cluster has attached for a volume.
    pub(super) async fn find(run_dir: &Path, volume: &str) -> Result<Option<Self>, String> {
        let (run_dir, volume) = (run_dir.to_owned(), volume.to_owned());
        blocking(move || {
            let Some((device, directory)) = mounted_at(&run_dir, &volume) else { return Ok(None) };
            let device = fs::metadata(&device).map_err(|error| format!("{}: {error}", device.display()))?.rdev();
            let markers = markers(&run_dir);
            fs::create_dir_all(&markers).map_err(|error| format!("{}: {error}", markers.display()))?;
            Ok(Some(Self { directory, device, marker: markers.join(volume) }))
        })
        .await
    }

    /// Writes the dirty pages while writers continue, so that the freeze has little left to write.
    pub(super) async fn flush(&self) -> Result<(), String> {
        let flushed = async { finish(self.spawn("sync --file-system .")?, FLUSH_TIMEOUT).await };
        flushed.await.map_err(|reason| format!("cannot flush {}: {reason}", self.directory.display()))
    }

    pub(super) async fn freeze(&self) -> Result<Frozen, String> {
        let frozen = async {
            let mut child = self.spawn(HOLD_FREEZE)?;
            let mut output = child.stdout.take().expect("it is piped");
            match timeout(FREEZE_TIMEOUT, output.read_u8()).await {
                Ok(Ok(_)) => Ok(Frozen { child, file_system: self.clone() }),
                Ok(Err(_)) => Err(self.end_freeze(child).await.err().unwrap_or_default()),
                Err(_) => Err(no_result(FREEZE_TIMEOUT)),
            }
        };
        frozen.await.map_err(|reason: String| format!("cannot freeze {}: {reason}", self.directory.display()))
    }

    /// Lets the child that holds the freeze end. If it was killed, it has left its marker, and the thaw to this daemon.
    async fn end_freeze(&self, child: Child) -> Result<(), String> {
        let ended = finish(child, FREEZE_TIMEOUT).await;
        if self.marker.exists() {
            finish(self.spawn(r#"fsfreeze --unfreeze .; rm -f "$3""#)?, FREEZE_TIMEOUT).await?;
        }
        ended
    }

    fn spawn(&self, script: &str) -> Result<Child, String> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &[ENTER, script].join("\n"), "shimai-freeze"]);
        command.arg(&self.directory).arg(self.device.to_string()).arg(&self.marker);
        command.env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        // In its own process group, the child outlives a signal to the daemon's group.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().map_err(|error| format!("/bin/sh: {error}"))
    }
}

impl Frozen {
    /// Thaws the file system. Fails if the freeze has ended earlier.
    pub(super) async fn thaw(self) -> Result<(), String> {
        let (thawed, directory) = (self.file_system.end_freeze(self.child).await, &self.file_system.directory);
        thawed.map_err(|reason| format!("{} did not stay frozen, or cannot be thawed: {reason}", directory.display()))
    }
}

/// Thaws what an earlier daemon and its child left frozen. It does not wait, because the device may be gone.
pub(in crate::daemon) fn thaw_leftovers(run_dir: &Path) {
    for entry in fs::read_dir(markers(run_dir)).into_iter().flatten().flatten() {
        let text = fs::read_to_string(entry.path()).unwrap_or_default();
        let _ = fs::remove_file(entry.path());
        let Some((Ok(device), directory)) = text.split_once('\n').map(|(device, rest)| (device.parse(), rest)) else {
            continue;
        };
        tracing::warn!("thawing {directory}, which a previous daemon left frozen");
        let file_system = MountedFileSystem { directory: directory.into(), device, marker: entry.path() };
        if let Err(reason) = file_system.spawn("fsfreeze --unfreeze .") {
            tracing::warn!("cannot thaw {directory}: {reason}");
        }
    }
}

fn markers(run_dir: &Path) -> PathBuf {
    std::path::absolute(run_dir).unwrap_or_else(|_| run_dir.to_owned()).join("frozen")
}

/// Closes a child's standard input, and waits for it to succeed.
async fn finish(mut child: Child, limit: Duration) -> Result<(), String> {
    drop(child.stdin.take());
    let output = timeout(limit, child.wait_with_output()).await.map_err(|_| no_result(limit))?;
    let output = output.map_err(|error| error.to_string())?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        "" => Err(output.status.to_string()),
        message => Err(message.replace('\n', "; ")),
    }
}

fn no_result(limit: Duration) -> String {
    format!("the file system did not respond within {} s", limit.as_secs())
}
