//! The project's development commands, run as `cargo xtask COMMAND`.
//!
//! Each command is a table of steps (`tiers`, `steps`). A run continues after a step that fails, and names the failed steps at
//! the end. It stops only if the remaining steps need the result of that step.

mod bench;
mod chart;
mod compat;
mod csi;
mod dist;
#[cfg(test)]
mod doc_commands;
mod fuzz;
mod lints;
mod matrix;
mod messages;
mod metrics;
mod packages;
mod run;
mod s3;
mod scripts;
mod seeds;
mod steps;
mod suites;
mod sweep;
mod tiers;

use anyhow::{Context, Result, bail};
use run::{AfterFailure, Plan, Profile};
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask quick [STEP...]    after each edit: lints, unit and golden tests, 300 simulation runs
       cargo xtask test               one unoptimized build: unit tests, short simulations, real daemons through a failover
       cargo xtask test STEP...       the named steps of `test` or `ci`, each whole, on that build
       cargo xtask test STEP -- NAME  the tests of a step whose names contain NAME
       cargo xtask ci [STEP...]       what CI runs after `test`: lints, and a share of each suite on the release build
       cargo xtask full system        every step of `test` and `ci`, each whole
       cargo xtask full [STEP...]     the long runs: more seeds, more rounds, fuzzing, licences
       cargo xtask interop            shimai paired with kernel DRBD
       cargo xtask mutants            inserted bugs that the simulators must find
       cargo xtask torture            real daemons on disks that lose power
       cargo xtask bench [STEP...]    the benchmarks, beside other servers
       cargo xtask chart              draws the chart of docs/guide/performance.md from benches/README.md
       cargo xtask dist [STEP...]     the Debian packages, the RPM, a static program, the image and chart for Kubernetes
                [--no-training]       without profile-guided optimization, in half of the time
       cargo xtask train              runs the workload for which `dist` optimizes (SHIMAI_BENCH_PROGRAMS)
       cargo xtask messages           updates po/ja.po from the source
       cargo xtask metrics            compile time and lines of each package, and the number of dependencies
       cargo xtask steps              lists all steps";

fn main() -> ExitCode {
    let result = metrics::run_as_compiler().unwrap_or_else(|| {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        dispatch(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).map(|()| ExitCode::SUCCESS)
    });
    result.unwrap_or_else(|error| {
        eprintln!("\nxtask: {error:#}");
        ExitCode::FAILURE
    })
}

fn dispatch(arguments: &[&str]) -> Result<()> {
    run::enter_workspace()?;
    match parse_arguments(arguments)? {
        Invocation::Run(plan) => plan.run()?,
        Invocation::Test => {
            packages::try_install_for(tiers::TEST);
            tiers::test()?.leaving_out(packages::obstacle).run()?;
        }
        Invocation::Train => bench::training::train()?,
        Invocation::Chart => chart::update()?,
        Invocation::Messages => messages::update()?,
        Invocation::Metrics => metrics::print()?,
        Invocation::Steps => steps::print(),
    }
    Ok(())
}

/// A parsed command line.
enum Invocation {
    Run(Plan<'static>),
    /// The README's test command, whose steps depend on what can be installed.
    Test,
    Train,
    Chart,
    Messages,
    Metrics,
    Steps,
}

fn parse_arguments(arguments: &[&str]) -> Result<Invocation> {
    let plan = match arguments {
        ["quick", names @ ..] => Plan::parse("quick", tiers::QUICK, names, AfterFailure::Continue),
        ["test"] => return Ok(Invocation::Test),
        ["test", names @ ..] => Ok(Plan::parse("test", tiers::named_steps(), names, AfterFailure::Continue)?
            .with_profile(Profile::Development)
            .with_rotation(rotation(names)?)),
        ["ci", names @ ..] => {
            Ok(Plan::parse("ci", tiers::CI, names, AfterFailure::Continue)?.with_rotation(rotation(names)?))
        }
        ["full", names @ ..] => Plan::parse("full", steps::FULL, names, AfterFailure::Continue),
        ["bench", names @ ..] => Plan::parse("bench", steps::BENCH, names, AfterFailure::Continue),
        ["dist", words @ ..] => {
            let (flags, names): (Vec<&str>, Vec<&str>) = words.iter().partition(|word| **word == dist::NO_TRAINING);
            Ok(Plan::parse("dist", steps::DIST, &names, AfterFailure::Stop)?.with_training(flags.is_empty()))
        }
        ["train"] => return Ok(Invocation::Train),
        ["interop"] => Plan::parse("interop", steps::INTEROP_ONLY, &[], AfterFailure::Stop),
        ["mutants"] => {
            let steps = [
                "full",
                "catalog-mutants",
                "log-mutants",
                "checksum-mutants",
                "chain-mutants",
                "disk-mutants",
                "mutants",
            ];
            return parse_arguments(&steps);
        }
        ["torture"] => return parse_arguments(&["full", "packages", "torture", "kernel-torture"]),
        ["chart"] => return Ok(Invocation::Chart),
        ["messages"] => return Ok(Invocation::Messages),
        ["metrics"] => return Ok(Invocation::Metrics),
        ["steps"] => return Ok(Invocation::Steps),
        _ => bail!("no such command\n{USAGE}"),
    };
    plan.map(Invocation::Run)
}

/// Chooses the share of the system suites. Steps that are named run whole, unless the variable is set.
fn rotation(names: &[&str]) -> Result<Option<u64>> {
    match std::env::var("SHIMAI_ROTATION") {
        Ok(text) => text.parse().map(Some).with_context(|| format!("SHIMAI_ROTATION is `{text}`, not a whole number")),
        Err(_) if names.is_empty() => steps::commit_number().map(Some),
        Err(_) => Ok(None),
    }
}
