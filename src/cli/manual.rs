//! `shimai manuals DIR`: manual pages and completions for shells, from the tables that the programs read; for who makes a package.

use std::io;
use std::path::Path;
use std::process::ExitCode;

use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;

use super::arguments::Arguments;
use super::language::explained_in;
use crate::cluster::timeline::Language;
use crate::cluster::words;

/// Writes them, of this program and of the daemon; the Japanese pages of this program into `ja`.
#[must_use]
pub fn write_manuals(folder: &Path, daemon: Command) -> ExitCode {
    // The manager's commands have their grammar in a table of their own.
    let own = Arguments::command().mut_subcommands(|command| match words::explain(&[command.get_name().into()]) {
        Ok(text) if command.is_disable_help_flag_set() => command.long_about(text),
        _ => command,
    });
    let (mut japanese, ja) = (explained_in(Language::Japanese, own.clone()), folder.join("ja"));
    japanese.build();
    let written = [own, daemon].into_iter().try_for_each(|mut program| {
        let name = program.get_name().to_owned();
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            clap_complete::generate_to(shell, &mut program, &name, folder)?;
        }
        pages(&program, folder)
    });
    written
        .and_then(|()| std::fs::create_dir_all(&ja))
        .and_then(|()| pages(&japanese, &ja))
        .inspect_err(|error| remark!("{}: {error}", folder.display()))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn pages(command: &Command, folder: &Path) -> io::Result<()> {
    Man::new(command.clone()).section("8").source(concat!("shimai ", env!("CARGO_PKG_VERSION"))).generate_to(folder)?;
    command.get_subcommands().filter(|it| !it.is_hide_set()).try_for_each(|it| pages(it, folder))
}
