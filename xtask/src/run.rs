//! Running steps: headings, times, and a clear word about those that fail.

use crate::steps::{Step, Work, run as run_command};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output};
use std::thread::Scope;
use std::time::{Duration, Instant};

/// Goes to the root of the workspace, wherever the command was typed.
pub(crate) fn enter_workspace() -> Result<()> {
    let own = std::env::var_os("CARGO_MANIFEST_DIR").context("run this as `cargo xtask`")?;
    let root = Path::new(&own).parent().context("xtask is a folder of the workspace")?;
    std::env::set_current_dir(root).with_context(|| format!("cannot enter {}", root.display()))
}

/// What comes after a step that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterFailure {
    /// Nothing: the rest would say the same, or nothing anybody trusts.
    Stop,
    /// The rest: each step takes hours and has its own answer. The run fails in the end.
    GoOn,
}

/// Steps that are to be run.
pub(crate) struct Plan<'a> {
    command: &'static str,
    chosen: Vec<&'a Step>,
    after_failure: AfterFailure,
}

impl<'a> Plan<'a> {
    /// All steps, or the named ones in the table's order.
    pub(crate) fn of(
        command: &'static str,
        steps: &'a [Step],
        names: &[&str],
        after_failure: AfterFailure,
    ) -> Result<Self> {
        Ok(Self { command, chosen: choose(steps, names)?, after_failure })
    }

    pub(crate) fn run(&self) -> Result<()> {
        std::thread::scope(|scope| run_chosen(scope, self.command, &self.chosen, self.after_failure))
    }
}

fn run_chosen<'scope>(
    scope: &'scope Scope<'scope, '_>,
    command: &str,
    chosen: &[&Step],
    after_failure: AfterFailure,
) -> Result<()> {
    let mut times: Vec<(&str, Duration)> = Vec::new();
    let mut failed: Vec<&str> = Vec::new();
    let mut beside = BTreeMap::new();
    for (index, step) in chosen.iter().enumerate() {
        let is_last = index + 1 == chosen.len();
        if is_last && !times.is_empty() {
            print_times(&times);
        }
        println!("\n== {}: {}", step.name, step.heading);
        std::io::stdout().flush()?;
        let begin = Instant::now();
        for later in &chosen[index..] {
            if let Work::Beside { from, command } = later.work
                && from == step.name
            {
                beside.insert(later.name, scope.spawn(move || run_humbly(&command()?)));
            }
        }
        let result = match beside.remove(step.name) {
            Some(running) => tell(running.join().expect("it does not panic")),
            None => perform(&step.work),
        };
        let result = result.with_context(|| format!("step `{}` failed", step.name));
        let elapsed = begin.elapsed();
        match result {
            Ok(()) => {
                times.push((step.name, elapsed));
                if !is_last {
                    println!("== {}: passed in {:.1} s", step.name, elapsed.as_secs_f64());
                }
            }
            Err(error) if after_failure == AfterFailure::Stop => {
                if !beside.is_empty() {
                    eprintln!("== {}: {error:#}; waiting for {:?} to end", step.name, beside.keys());
                }
                return Err(error.context(format!("again: cargo xtask {command} {}", step.name)));
            }
            Err(error) => {
                eprintln!("== {}: {error:#}", step.name);
                failed.push(step.name);
            }
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    let names = failed.join(" ");
    bail!("{} of {} steps failed; again: cargo xtask {command} {names}", failed.len(), chosen.len())
}

fn choose<'a>(steps: &'a [Step], names: &[&str]) -> Result<Vec<&'a Step>> {
    if let Some(unknown) = names.iter().find(|name| steps.iter().all(|step| step.name != **name)) {
        let known: Vec<&str> = steps.iter().map(|step| step.name).collect();
        bail!("there is no step `{unknown}`; there are: {}", known.join(", "));
    }
    Ok(steps.iter().filter(|step| names.is_empty() || names.contains(&step.name)).collect())
}

/// Printed before the last step, so that the test runner's own summary ends the run.
fn print_times(times: &[(&str, Duration)]) {
    println!("\n== passed so far");
    for (name, time) in times {
        println!("   {name:11} {:8.1} s", time.as_secs_f64());
    }
    let total: Duration = times.iter().map(|(_, time)| *time).sum();
    println!("   {:12} {:8.1} s", "total", total.as_secs_f64());
}

fn perform(work: &Work) -> Result<()> {
    match work {
        Work::Function(function) => function(),
        Work::Beside { command, .. } => run_command(&mut command()?),
        Work::Cargo { arguments, environment } => run_command(with_defaults(cargo().args(*arguments), environment)),
        Work::Target { target, environment } => {
            let folder = format!("tests/{target}/main.rs");
            let file = format!("tests/{target}.rs");
            if !Path::new(&folder).exists() && !Path::new(&file).exists() {
                bail!("there is neither {folder} nor {file}");
            }
            let mut command = cargo();
            command.args(["test", "--locked", "--release", "--test", target]);
            run_command(with_defaults(&mut command, environment))
        }
    }
}

/// At the lowest priority, and without a word until it has ended.
fn run_humbly(command: &Command) -> Result<Output> {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    nice.output().with_context(|| format!("cannot run {nice:?}"))
}

fn tell(ended: Result<Output>) -> Result<()> {
    let Output { status, stdout, stderr } = ended?;
    std::io::stderr().write_all(&stderr)?;
    std::io::stdout().write_all(&stdout)?;
    ensure!(status.success(), "it has ended with {status}");
    Ok(())
}

/// Build scripts see the same environment as under a cargo that was typed; else each would build everything anew for the other.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let is_ours = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_ours)).for_each(|(name, _)| {
        command.env_remove(name);
    });
    command
}

/// Sets the variables that the caller has not set.
pub(crate) fn with_defaults<'a>(command: &'a mut Command, environment: &[(&str, &str)]) -> &'a mut Command {
    for (name, value) in environment {
        if std::env::var_os(name).is_none() {
            command.env(name, value);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEPS: &[Step] = &[
        Step { name: "first", heading: "fails", work: Work::Function(|| bail!("no")) },
        Step { name: "second", heading: "passes", work: Work::Function(|| Ok(())) },
        Step { name: "third", heading: "fails, too", work: Work::Function(|| bail!("no")) },
    ];

    fn outcome(names: &[&str], after_failure: AfterFailure) -> String {
        Plan::of("all", STEPS, names, after_failure)
            .and_then(|plan| plan.run())
            .map_or_else(|error| format!("{error:#}"), |()| "passed".into())
    }

    #[test]
    fn a_run_that_goes_on_names_all_that_failed() {
        let expected = "2 of 3 steps failed; again: cargo xtask all first third";
        assert_eq!(outcome(&[], AfterFailure::GoOn), expected);
        assert_eq!(outcome(&["second"], AfterFailure::GoOn), "passed");
    }

    #[test]
    fn a_step_beside_another_fails_by_its_own_name() {
        let steps = [
            Step { name: "first", heading: "passes", work: Work::Function(|| Ok(())) },
            Step {
                name: "beside",
                heading: "fails",
                work: Work::Beside { from: "first", command: || Ok(Command::new("false")) },
            },
        ];
        let error = Plan::of("all", &steps, &[], AfterFailure::Stop).unwrap().run().unwrap_err();
        assert_eq!(error.to_string(), "again: cargo xtask all beside");
    }

    #[test]
    fn a_run_that_stops_names_the_first_that_failed() {
        assert_eq!(outcome(&[], AfterFailure::Stop), "again: cargo xtask all first: step `first` failed: no");
        assert!(outcome(&["nothing"], AfterFailure::Stop).contains("there is no step `nothing`"));
    }
}
