//! Runs programs and system calls, which may wait for a device, without blocking other calls.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use tokio::process::Command;
use tonic::Status;

/// How much of a program's output goes into a message.
const OUTPUT_WORDS_MAX: usize = 100;

/// Why a step on this machine has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HostError {
    #[error("cannot {verb} {path}: {error}")]
    Io { verb: &'static str, path: PathBuf, error: io::Error },
    #[error(
        "cannot create the mount point {0}, because the driver does not see its parent; on Kubernetes, set the chart's kubeletDir to the kubelet's --root-dir"
    )]
    NoParent(PathBuf),
    #[error("{program} has failed ({status}): {output}")]
    Program { program: PathBuf, status: ExitStatus, output: String },
}

impl HostError {
    pub(super) fn exit_code(&self) -> Option<i32> {
        if let Self::Program { status, .. } = self { status.code() } else { None }
    }
}

impl From<HostError> for Status {
    fn from(error: HostError) -> Self {
        Self::internal(error.to_string())
    }
}

/// Runs system calls on a path in another thread. `verb` describes them in an error.
pub(super) async fn on_path<T: Send + 'static>(
    verb: &'static str,
    path: &Path,
    calls: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, HostError> {
    let owned = path.to_owned();
    let result = tokio::task::spawn_blocking(move || calls(&owned)).await.unwrap_or_else(|error| Err(error.into()));
    result.map_err(|error| HostError::Io { verb, path: path.into(), error })
}

/// Turns the error for a missing file into `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Runs a program to its end, and returns its output. An error omits the arguments, because mount flags may be secret.
pub(super) async fn run(command: &mut Command) -> Result<String, HostError> {
    let program = PathBuf::from(command.as_std().get_program());
    let ended = command.env("LC_ALL", "C").stdin(Stdio::null()).output().await;
    let ended = ended.map_err(|error| HostError::Io { verb: "run", path: program.clone(), error })?;
    let stdout = String::from_utf8_lossy(&ended.stdout);
    let stderr = String::from_utf8_lossy(&ended.stderr);
    if ended.status.success() {
        return Ok(stdout.into());
    }
    let words: Vec<_> = stderr.split_whitespace().chain(stdout.split_whitespace()).take(OUTPUT_WORDS_MAX).collect();
    Err(HostError::Program { program, status: ended.status, output: words.join(" ") })
}
