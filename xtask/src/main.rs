//! The project's own commands, run as `cargo xtask COMMAND`.
//!
//! Each command is a table of steps (`steps`); a step is a heading, a program and its arguments. `test` stops at the first
//! step that fails and says which one it was; the long runs go on and say in the end which ones failed.

mod bench;
mod dist;
mod fuzz;
mod messages;
mod packages;
#[cfg(test)]
mod pages;
mod run;
mod seeds;
mod steps;

use anyhow::{Result, bail};
use run::{AfterFailure, Plan};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask test [STEP...]   everything that must hold before a change goes in, or only the named steps
       cargo xtask full [NAME...]   the long runs: more seeds, more rounds, licences, fuzzing
       cargo xtask interop          pairs of ours and the kernel's DRBD
       cargo xtask mutants          planted bugs that the simulators must find
       cargo xtask torture          real daemons on disks that lose power
       cargo xtask bench [NAME...]  the benchmarks, and what other servers need for the same
       cargo xtask dist [NAME...]   the Debian package, and a program that needs no library
       cargo xtask messages         brings po/ja.po up to date with what the source says
       cargo xtask steps            the names of all steps";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match dispatch(&arguments.iter().map(String::as_str).collect::<Vec<_>>()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("\nxtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(words: &[&str]) -> Result<()> {
    run::enter_workspace()?;
    match understand(words)? {
        Order::Run(plan) => plan.run()?,
        Order::Messages => messages::update()?,
        Order::Steps => steps::print(),
    }
    Ok(())
}

/// What a command line asks for.
enum Order {
    Run(Plan<'static>),
    Messages,
    Steps,
}

fn understand(words: &[&str]) -> Result<Order> {
    let plan = match words {
        ["test", names @ ..] => Plan::of("test", steps::TEST, names, AfterFailure::Stop),
        ["full", names @ ..] => Plan::of("full", steps::FULL, names, AfterFailure::GoOn),
        ["bench", names @ ..] => Plan::of("bench", steps::BENCH, names, AfterFailure::GoOn),
        ["dist", names @ ..] => Plan::of("dist", steps::DIST, names, AfterFailure::Stop),
        ["interop"] => Plan::of("interop", steps::INTEROP_ONLY, &[], AfterFailure::Stop),
        ["mutants"] => return understand(&["full", "mutants"]),
        ["torture"] => return understand(&["full", "packages", "torture", "kernel-torture"]),
        ["messages"] => return Ok(Order::Messages),
        ["steps"] => return Ok(Order::Steps),
        _ => bail!("no such command\n{USAGE}"),
    };
    plan.map(Order::Run)
}
