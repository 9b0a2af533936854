//! The `shimaid` daemon, for `cargo install`. The packages have a hard link to `shimai` in its place.

mod entry;

use std::process::ExitCode;

fn main() -> ExitCode {
    entry::run_as_helper().unwrap_or_else(|| entry::run_daemon(std::env::args_os()))
}
