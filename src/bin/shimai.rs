//! The `shimai` command-line tool. `shimai daemon …` is the same as `shimaid …`, so one binary can run both. When
//! invoked as `drbdadm` or `drbdsetup`, it emulates that tool.

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use shimai::cli::{self, arguments::Arguments};
use shimai::daemon;

fn main() -> ExitCode {
    let mut command_line = std::env::args_os();
    let program = command_line.next();
    if let Some(exit) = program.as_deref().and_then(daemon::run_as_file_system_helper) {
        return exit;
    }
    if let Some(exit) = program.as_deref().and_then(daemon::run_as_backup_worker) {
        return exit;
    }
    // When running as the daemon, this program starts services through a link to itself.
    if program.as_ref().is_some_and(|program| Path::new(program).ends_with(daemon::IN_CGROUP)) {
        return daemon::run_in_cgroup(command_line);
    }
    if program.as_ref().is_some_and(|program| program == daemon::GROW_DEVICES) {
        return daemon::run_grow_devices(command_line);
    }
    if program.as_ref().is_some_and(|program| program == daemon::DEVICE_TIMEOUT) {
        return daemon::run_device_timeout(command_line);
    }
    if let Some(exit) = program.as_deref().and_then(|program| cli::run_as_tool(program, &mut command_line)) {
        return exit;
    }
    let first = command_line.next().unwrap_or_default();
    if first == "manuals"
        && let Some(dir) = command_line.next()
    {
        return cli::write_manuals(dir.as_ref(), daemon::Invocation::command());
    }
    if first == "daemon" {
        return cli::parse_arguments(program.into_iter().chain(command_line))
            .map_or_else(|exit| exit, daemon::run_invocation);
    }
    cli::language::set_from_environment();
    if let Some(exit) = cli::run_foreign_command(std::env::args_os()) {
        return exit;
    }
    cli::parse_arguments(std::env::args_os()).map_or_else(|exit| exit, |arguments: Arguments| cli::run(&arguments))
}
