//! Checks with real I/O that a mounted file system still works.
//!
//! The mount table is not enough: ext4 and XFS stay `rw` there after they have shut down. Programs do the I/O, because a
//! thread of the daemon that waited for a dead disk could not be killed.

use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::mount_table::MountEntry;
use super::script::{plain_environment, run_for_result};
use shimai_cluster::agent::AgentResult;
use shimai_cluster::status::code;

/// The monitor depth from which the probe also writes, as in `ocf:heartbeat:Filesystem`.
const WRITE_DEPTH: u32 = 20;

/// Errors of a working file system: it has no `fsync` for directories, or does not let root in.
const HARMLESS_ERRORS: [&str; 4] = ["Invalid argument", "not supported", "not implemented", "Permission denied"];

/// Returns within `limit`, even if a program cannot be killed.
pub(super) async fn probe(mounted: &MountEntry, depth: Option<&str>, limit: Duration) -> AgentResult {
    let deadline = Instant::now() + limit;
    let (directory, input) = (mounted.directory.to_string_lossy(), format!("if={}", mounted.source));
    let is_device = mounted.source.starts_with("/dev/")
        && std::fs::metadata(&mounted.source).is_ok_and(|file| file.file_type().is_block_device());
    let writes = depth.and_then(|depth| depth.parse::<u32>().ok()).is_some_and(|depth| depth >= WRITE_DEPTH);
    let steps: [(bool, &[&str]); 4] = [
        // The file system may answer everything else from its cache.
        (is_device, &["dd", &input, "of=/dev/null", "bs=4096", "count=1", "iflag=direct", "status=none"]),
        // NFS and FUSE pass this on to their server.
        (true, &["stat", "-f", "--", &directory]),
        // Changing the access time goes through the journal, needs no free space and leaves no file behind.
        (writes && !mounted.is_read_only, &["touch", "-a", "-c", "--", &directory]),
        // fsync fails after a shutdown or a journal error, and flushes the device.
        (!mounted.is_read_only, &["sync", "--", &directory]),
    ];
    for (_, arguments) in steps.into_iter().filter(|(is_needed, _)| *is_needed) {
        // The program is killed when its future is dropped.
        let run = run_for_result(Path::new("/usr/bin/env"), arguments, plain_environment(), limit);
        match timeout_at(deadline, run).await {
            Ok(AgentResult { code: Some(code::OK), .. }) => {}
            Ok(AgentResult { code: Some(_), reason, .. }) if HARMLESS_ERRORS.iter().any(|it| reason.ends_with(it)) => {}
            Ok(AgentResult { code: Some(_), reason, .. }) => {
                return AgentResult::because(
                    code::FAILED,
                    format!("the file system at {directory} has failed: {reason}"),
                );
            }
            _ => {
                return AgentResult::none(format!("the file system at {directory} has not responded within {limit:?}"));
            }
        }
    }
    AgentResult::of(code::OK)
}
