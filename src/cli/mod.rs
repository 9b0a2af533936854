//! The command line: what an administrator types, and what comes back.
//!
//! A command is parsed (`arguments`), becomes one request to the daemon (`client`), and its answer is printed
//! (`administer`); what takes long shows where it stands (`progress`). Work on the metadata of a disk that is not in use
//! (`metadata`) and on the configuration (`configuration`) is done here, without the daemon. `backup`, `demo`, `bench` and `drill` are
//! NBD clients like any other (`nbd`); `simulate` asks the scheduler (`cluster`) about a file. Under the names `drbdadm` and `drbdsetup` the program answers as these do (`tools`).
//!
//! Not here: what a command does to a running resource (`daemon`, `replica`), what messages look like (`control`).

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "whoever reads may be gone: `tell!` and `remark!` go on")]

/// A line of the answer, for people.
macro_rules! tell {
    ($($words:tt)*) => { emit!("{}", $crate::cli::language::translated(&format!($($words)*))) };
}

/// A line of the answer that is the same in every language.
macro_rules! emit {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($words)*);
    }};
}

/// A line beside the answer.
macro_rules! remark {
    ($($words:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stderr(), "{}", $crate::cli::language::translated(&format!($($words)*)));
    }};
}

mod added_options;
pub mod administer;
pub mod arguments;
pub mod backup;
mod bench;
mod changes;
pub mod client;
mod configuration;
mod consent;
mod demo;
mod device;
mod differences;
mod dispatch;
mod drill;
mod examples;
pub mod groups;
mod help;
mod histogram;
mod import;
mod io_backend;
pub mod language;
mod manual;
mod map;
mod metadata;
mod monitor;
mod named;
mod nbd;
mod overview;
mod poll;
pub mod progress;
mod saved;
mod simulate;
mod target;
mod timeline;
mod tools;
mod watching;

pub use dispatch::{parsed, run};
pub use manual::write_manuals;
pub use tools::{Tool, run_as_tool};
