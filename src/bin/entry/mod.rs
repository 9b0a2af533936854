//! What both programs do when they are started under the name of another one.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use shimai::io::sync_witness::{SYNC_WITNESS, run_sync_witness};
use shimai::{cli, daemon};

/// Runs a helper of the daemon, or emulates a tool such as `drbdadm`, if the first argument names one.
pub(crate) fn run_as_helper() -> Option<ExitCode> {
    let mut arguments = std::env::args_os();
    let program = arguments.next()?;
    if let Some(exit) = daemon::run_as_file_system_helper(&program).or_else(|| daemon::run_as_backup_worker(&program)) {
        return Some(exit);
    }
    // The daemon starts services through a link to itself.
    if Path::new(&program).ends_with(daemon::IN_CGROUP) {
        return Some(daemon::run_in_cgroup(arguments));
    }
    if program == daemon::GROW_DEVICES {
        return Some(daemon::run_grow_devices(arguments));
    }
    if program == daemon::DEVICE_TIMEOUT {
        return Some(daemon::run_device_timeout(arguments));
    }
    if program == SYNC_WITNESS {
        return Some(run_sync_witness(arguments));
    }
    if program == daemon::RESTORE_WORKER {
        return Some(cli::backup::run_restore_for_daemon(arguments));
    }
    cli::run_as_tool(&program, arguments)
}

pub(crate) fn run_daemon(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    cli::parse_arguments(arguments).map_or_else(|exit| exit, daemon::run)
}
