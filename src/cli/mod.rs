//! The `shimai` command-line tool.
//!
//! A command is parsed (`arguments`) and sent to the daemon as one request (`client`), and the reply is printed
//! (`administer`). Long operations show their progress (`progress`). Commands on offline metadata (`metadata`) and on
//! the configuration (`configuration`) run without the daemon. `backup`, `demo`, `bench` and `drill` are ordinary NBD
//! clients (`nbd`). `simulate` runs the scheduler (`cluster`) on a file. Invoked as `drbdadm` or `drbdsetup`, the
//! program emulates those tools (`tools`). It also accepts the command lines of `pcs` and `crm` (`foreign_commands`).
//!
//! A command's effect on a running resource is in `daemon` and `replica`, and the message formats are in `control`.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "whoever reads may be gone: `tell!` and `remark!` go on")]

/// Prints a translated line to standard output, ignoring write errors.
macro_rules! tell {
    ($($words:tt)*) => { emit!("{}", $crate::language::translated(&format!($($words)*))) };
}

/// Prints an untranslated line to standard output, ignoring write errors.
macro_rules! emit {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($words)*);
    }};
}

/// Prints a translated line to standard error, ignoring write errors.
macro_rules! remark {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stderr(), "{}", $crate::language::translated(&format!($($words)*)));
    }};
}

pub mod administer;
pub mod arguments;
pub mod backup;
mod bench;
mod config_file;
mod configuration;
mod confirmation;
mod daemon_release;
mod demo;
mod device;
mod differences;
mod dispatch;
mod docker;
mod drill;
mod examples;
mod foreign_commands;
pub mod groups;
mod help;
mod help_layout;
mod histogram;
mod import;
mod interrupt;
mod io_backend;
mod json;
pub mod language;
mod lint;
mod manual;
mod map;
mod metadata;
mod monitoring;
mod option_changes;
mod poll;
pub mod progress;
mod replacement;
mod run_as_root;
mod second_writer;
mod simulate;
mod status_summary;
mod status_watch;
mod stop_warning;
mod storage;
mod target;
mod target_forms;
mod timeline;
mod tools;
mod usage;
mod wait;

pub use dispatch::{parse_arguments, run};
pub use foreign_commands::run_foreign_command;
pub use manual::write_manuals;
use shimai_client::admin as client;
use shimai_client::nbd;
pub use tools::{Tool, run_as_tool};
