//! The `shimai` command-line tool. `shimai daemon …` is the same as `shimaid …`, so one binary can run both. When
//! invoked as `drbdadm` or `drbdsetup`, it emulates that tool.

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use shimai::cli::{self, arguments::Arguments};
use shimai::daemon;

fn main() -> ExitCode {
    let mut words = std::env::args_os();
    let program = words.next();
    // When running as the daemon, this program starts services through a link to itself.
    if program.as_ref().is_some_and(|program| Path::new(program).ends_with(daemon::IN_CGROUP)) {
        return daemon::run_in_cgroup(words);
    }
    if program.as_ref().is_some_and(|program| program == daemon::GROW_DEVICES) {
        return daemon::run_grow_devices(words);
    }
    if let Some(exit) = program.as_deref().and_then(|program| cli::run_as_tool(program, &mut words)) {
        return exit;
    }
    let first = words.next().unwrap_or_default();
    if first == "manuals"
        && let Some(folder) = words.next()
    {
        return cli::write_manuals(folder.as_ref(), daemon::Invocation::command());
    }
    if first == "daemon" {
        return cli::parsed(program.into_iter().chain(words)).map_or_else(|exit| exit, daemon::run_invocation);
    }
    cli::language::follow_environment();
    cli::parsed(std::env::args_os()).map_or_else(|exit| exit, |arguments: Arguments| cli::run(&arguments))
}
