//! The `shimai` command-line tool. It is also the daemon: as `shimai daemon …`, or in a file with the name `shimaid`.

mod entry;

use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory;
use shimai::cli::{self, arguments::Arguments};
use shimai::daemon;

fn main() -> ExitCode {
    if let Some(exit) = entry::run_as_helper() {
        return exit;
    }
    let mut command_line = std::env::args_os();
    let program = command_line.next();
    // The file's own name also counts, because a symbolic link to the daemon may have any name.
    let is_daemon = |path: &Path| path.ends_with("shimaid");
    if program.as_ref().is_some_and(|it| is_daemon(it.as_ref()))
        || std::env::current_exe().is_ok_and(|it| is_daemon(&it))
    {
        return entry::run_daemon(std::env::args_os());
    }
    let first = command_line.next().unwrap_or_default();
    if first == "manuals"
        && let Some(dir) = command_line.next()
    {
        return cli::write_manuals(dir.as_ref(), daemon::Arguments::command());
    }
    if first == "daemon" {
        return entry::run_daemon(program.into_iter().chain(command_line));
    }
    cli::language::set_from_environment();
    if let Some(exit) = cli::run_foreign_command(std::env::args_os()) {
        return exit;
    }
    cli::parse_arguments(std::env::args_os()).map_or_else(|exit| exit, |arguments: Arguments| cli::run(&arguments))
}
