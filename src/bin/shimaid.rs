//! The `shimaid` daemon. When invoked through a link named after a tool that cluster agents call, it emulates that
//! tool.

use std::path::Path;
use std::process::ExitCode;

use shimai::{cli, daemon};

fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    if let Some(exit) = daemon::run_as_file_system_helper(&program) {
        return exit;
    }
    if Path::new(&program).ends_with(daemon::IN_CGROUP) {
        return daemon::run_in_cgroup(arguments);
    }
    if let Some(exit) = daemon::run_as_backup_worker(&program) {
        return exit;
    }
    if program == daemon::GROW_DEVICES {
        return daemon::run_grow_devices(arguments);
    }
    if program == daemon::DEVICE_TIMEOUT {
        return daemon::run_device_timeout(arguments);
    }
    if let Some(exit) = cli::run_as_tool(&program, arguments) {
        return exit;
    }
    cli::parse_arguments(std::env::args_os()).map_or_else(|exit| exit, daemon::run_invocation)
}
