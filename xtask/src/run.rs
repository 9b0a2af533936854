//! Runs the steps of a table: prints headings and times, and names the steps that failed.

mod background;
mod test_counts;

use crate::steps::{Step, Work, cargo_with};
use anyhow::{Context, Result, bail, ensure};
use background::Background;
pub(crate) use background::Priority;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use test_counts::TestCounts;

/// The path of this program. It is read once, because Linux appends " (deleted)" when another Cargo has linked it again.
pub(crate) static OWN_PROGRAM: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::current_exe().expect("/proc/self/exe names this program"));

/// The directory in which Cargo leaves the programs of a profile. This program is in that of `debug`, wherever the user's
/// variables and configuration have put it.
pub(crate) fn build_directory(profile: &str) -> PathBuf {
    OWN_PROGRAM.parent().expect("a program is in a directory").with_file_name(profile)
}

/// Changes the current directory to the workspace root.
pub(crate) fn enter_workspace() -> Result<()> {
    LazyLock::force(&OWN_PROGRAM);
    let own = std::env::var_os("CARGO_MANIFEST_DIR").context("run this as `cargo xtask`")?;
    let root = Path::new(&own).parent().context("the xtask directory has no parent")?;
    std::env::set_current_dir(root).with_context(|| format!("cannot enter {}", root.display()))
}

/// The directory of each package of the product's library, by the name of its module.
pub(crate) fn product_packages() -> Result<BTreeMap<String, PathBuf>> {
    let mut packages = BTreeMap::new();
    for entry in std::fs::read_dir("src")? {
        let entry = entry?;
        if entry.path().join("Cargo.toml").exists() {
            packages.insert(entry.file_name().to_string_lossy().into_owned(), entry.path());
        }
    }
    Ok(packages)
}

/// The build that a run tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    /// Unoptimized and incremental, with debug assertions. The simulations run only a few seeds.
    Development,
    /// What `cargo install` builds.
    Release,
}

impl Profile {
    /// `cargo test` with these arguments. It never selects packages: their features, and so the whole build, would differ.
    pub(crate) fn test(self, arguments: &[&str]) -> Command {
        let profile: &[&str] = if self == Self::Release { &["--release"] } else { &[] };
        cargo_with(&[&["test", "--locked"], profile, arguments].concat())
    }

    /// The directory that has `shimai` and `shimaid`.
    pub(crate) fn programs(self) -> PathBuf {
        build_directory(if self == Self::Release { "release" } else { "debug" })
    }
}

/// What happens after a step has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterFailure {
    /// The run ends. For steps that each use the result of the one before.
    Stop,
    /// The remaining steps run, unless the step is [`BUILD_STEP`], and the run fails at the end.
    Continue,
}

/// The step that compiles for all later ones. After its failure, each of them would only print the same errors.
const BUILD_STEP: &str = "build";

/// What a run covers.
#[derive(Debug)]
pub(crate) struct Scope {
    /// The names of the chosen steps.
    pub(crate) steps: Vec<&'static str>,
    pub(crate) profile: Profile,
    /// Chooses the share of each system suite. With `None` the suites run whole.
    pub(crate) rotation: Option<u64>,
    /// Arguments for the test programs, such as the name of one test.
    pub(crate) filter: Vec<String>,
    /// Whether the packaged program is profile-guided, where this machine has the tools.
    pub(crate) is_trained: bool,
}

/// Runs a `cargo test` with the filter of the run, and counts its results.
pub(crate) type RunTests<'a> = &'a mut dyn FnMut(Command) -> Result<()>;

/// The selected steps of a command, and how to run them.
pub(crate) struct Plan<'a> {
    command: &'static str,
    selected: Vec<&'a Step>,
    scope: Scope,
    after_failure: AfterFailure,
    /// The steps that this machine cannot run, each with the reason.
    left_out: Vec<(&'a Step, String)>,
}

impl<'a> Plan<'a> {
    /// Reads `[STEP...] [-- FILTER...]`. Chooses all steps, or the named ones in the order of the table, on the release build.
    pub(crate) fn parse(
        command: &'static str,
        steps: impl IntoIterator<Item = &'a Step>,
        arguments: &[&str],
        after_failure: AfterFailure,
    ) -> Result<Self> {
        let mut parts = arguments.splitn(2, |argument| *argument == "--");
        let names = parts.next().unwrap_or_default();
        let filter = parts.next().unwrap_or_default();
        ensure!(
            filter.is_empty() || !names.is_empty(),
            "name the step too: cargo xtask {command} STEP -- {}",
            filter.join(" ")
        );
        let selected = select_steps(steps.into_iter().collect(), names)?;
        let filter = filter.iter().map(ToString::to_string).collect();
        let steps = selected.iter().map(|step| step.name).collect();
        let scope = Scope { steps, profile: Profile::Release, rotation: None, filter, is_trained: true };
        Ok(Self { command, selected, scope, after_failure, left_out: Vec::new() })
    }

    pub(crate) fn with_profile(mut self, profile: Profile) -> Self {
        self.scope.profile = profile;
        self
    }

    pub(crate) fn with_training(mut self, is_trained: bool) -> Self {
        self.scope.is_trained = is_trained;
        self
    }

    /// Removes each step for which `obstacle` gives a reason. The run ends by naming those steps.
    pub(crate) fn leaving_out(mut self, obstacle: impl Fn(&str) -> Option<String>) -> Self {
        self.left_out = self.selected.iter().filter_map(|step| Some((*step, obstacle(step.name)?))).collect();
        self.selected.retain(|step| self.left_out.iter().all(|(other, _)| other.name != step.name));
        self.scope.steps = self.selected.iter().map(|step| step.name).collect();
        self
    }

    pub(crate) fn with_rotation(mut self, rotation: Option<u64>) -> Self {
        self.scope.rotation = rotation;
        self
    }

    pub(crate) fn run(&self) -> Result<()> {
        if self.scope.rotation.is_some() {
            println!("The system suites run their smoke set and one share of their other tests.");
            println!("To repeat this choice: {}", self.rerun_command("").trim_end());
        }
        let mut tally = TestCounts::default();
        let mut times = Vec::new();
        let result = self.run_steps(&mut tally, &mut times);
        print_times(&times);
        tally.print();
        print!("{}", self.left_out_summary());
        result?;
        let filter = self.scope.filter.join(" ");
        ensure!(filter.is_empty() || !tally.is_empty(), "no test of these steps matches `{filter}`");
        Ok(())
    }

    fn left_out_summary(&self) -> String {
        let line = |(step, reason): &(&Step, String)| format!("left out: {} ({}): {reason}\n", step.name, step.heading);
        self.left_out.iter().map(line).collect()
    }

    fn run_steps(&self, tally: &mut TestCounts, times: &mut Vec<(&'static str, Duration)>) -> Result<()> {
        let mut failed: Vec<&str> = Vec::new();
        let mut background = Background::default();
        for step in &self.selected {
            println!("\n== {}: {}", step.name, step.heading);
            let begin = Instant::now();
            for priority in [Priority::Low, Priority::Idle] {
                background.start(priority, self.starting_with(step, priority)?);
            }
            let result = match background.wait_for(step.name) {
                Some(ended) => ended.and_then(|ended| tally.replay(&ended)),
                None => self.perform(&step.work, tally),
            };
            times.push((step.name, begin.elapsed()));
            match result.with_context(|| format!("step `{}` failed", step.name)) {
                Ok(()) => println!("== {}: passed in {:.1} s", step.name, begin.elapsed().as_secs_f64()),
                Err(error) if self.after_failure == AfterFailure::Stop => {
                    return Err(error.context(format!("again: {}", self.rerun_command(step.name))));
                }
                Err(error) => {
                    eprintln!("== {}: {error:#}", step.name);
                    failed.push(step.name);
                    if step.name == BUILD_STEP {
                        break;
                    }
                }
            }
        }
        let rerun = self.rerun_command(&failed.join(" "));
        ensure!(failed.is_empty(), "{} of {} steps failed; again: {rerun}", failed.len(), self.selected.len());
        Ok(())
    }

    /// The commands of the background steps of this priority that start with `step`.
    fn starting_with(&self, step: &Step, wanted: Priority) -> Result<Vec<(&'static str, Command)>> {
        let mut commands = Vec::new();
        for later in &self.selected {
            if let Work::Background { from, priority, command } = later.work
                && (from, priority) == (step.name, wanted)
            {
                commands.push((later.name, self.filtered(command(&self.scope)?)));
            }
        }
        Ok(commands)
    }

    fn perform(&self, work: &Work, tally: &mut TestCounts) -> Result<()> {
        let (mut command, environment): (Command, &[(&str, &str)]) = match work {
            Work::Function(function) => return function(),
            Work::Scoped(function) => return function(&self.scope),
            Work::Tests(function) => {
                return function(&self.scope, &mut |command| tally.run(&mut self.filtered(command)));
            }
            Work::Suite(suite) => (suite.command(&self.scope)?, &[]),
            Work::Background { command, .. } => (self.filtered(command(&self.scope)?), &[]),
            Work::Cargo { arguments, environment } => (self.filtered(cargo_with(arguments)), environment),
            Work::Target { target, environment } => {
                (self.filtered(self.scope.profile.test(&["--test", target])), environment)
            }
        };
        tally.run(with_defaults(&mut command, environment))
    }

    /// Passes the filter on if the command is `cargo test`.
    fn filtered(&self, mut command: Command) -> Command {
        if !self.scope.filter.is_empty() && command.get_args().next().is_some_and(|first| first == "test") {
            if command.get_args().all(|argument| argument != "--") {
                command.arg("--");
            }
            command.args(&self.scope.filter);
        }
        command
    }

    /// The command line that runs the named steps with the same tests.
    fn rerun_command(&self, steps: &str) -> String {
        let rotation = self.scope.rotation.map(|it| format!("SHIMAI_ROTATION={it} ")).unwrap_or_default();
        let flag = if self.scope.is_trained { String::new() } else { format!(" {}", crate::dist::NO_TRAINING) };
        format!("{rotation}cargo xtask {}{flag} {steps}", self.command)
    }
}

fn select_steps<'a>(steps: Vec<&'a Step>, names: &[&str]) -> Result<Vec<&'a Step>> {
    if let Some(unknown) = names.iter().find(|name| steps.iter().all(|step| step.name != **name)) {
        let known: Vec<&str> = steps.iter().map(|step| step.name).collect();
        bail!("there is no step `{unknown}`; there are: {}", known.join(", "));
    }
    Ok(steps.into_iter().filter(|step| names.is_empty() || names.contains(&step.name)).collect())
}

/// For a background step this is how long the run waited for it.
fn print_times(times: &[(&str, Duration)]) {
    println!("\n== times");
    for (name, time) in times {
        println!("   {name:18} {:8.1} s", time.as_secs_f64());
    }
    let total: Duration = times.iter().map(|(_, time)| *time).sum();
    println!("   {:18} {:8.1} s", "total", total.as_secs_f64());
}

/// Cargo without the variables that `cargo run` gave this program. Build scripts watch them, so they would cause rebuilds.
pub(crate) fn cargo() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let is_cargo_variable = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_cargo_variable)).for_each(|(name, _)| {
        command.env_remove(name);
    });
    crate::metrics::record_compile_times(&mut command);
    command
}

/// Sets each variable of `environment` on `command`, unless it is already set in this process.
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
        Plan::parse("all", STEPS, names, after_failure)
            .and_then(|plan| plan.run())
            .map_or_else(|error| format!("{error:#}"), |()| "passed".into())
    }

    #[test]
    fn a_run_that_goes_on_names_all_that_failed() {
        let expected = "2 of 3 steps failed; again: cargo xtask all first third";
        assert_eq!(outcome(&[], AfterFailure::Continue), expected);
        assert_eq!(outcome(&["second"], AfterFailure::Continue), "passed");
    }

    #[test]
    fn no_step_runs_after_a_failed_build() {
        let steps = [
            Step { name: BUILD_STEP, heading: "fails", work: Work::Function(|| bail!("no")) },
            Step { name: "later", heading: "needs the build", work: Work::Function(|| bail!("no")) },
        ];
        let error = Plan::parse("all", &steps, &[], AfterFailure::Continue).unwrap().run().unwrap_err();
        assert_eq!(error.to_string(), "1 of 2 steps failed; again: cargo xtask all build");
    }

    #[test]
    fn a_step_beside_another_fails_by_its_own_name() {
        let steps = [
            Step { name: "first", heading: "passes", work: Work::Function(|| Ok(())) },
            Step {
                name: "beside",
                heading: "fails",
                work: Work::Background {
                    from: "first",
                    priority: Priority::Idle,
                    command: |_| Ok(Command::new("false")),
                },
            },
        ];
        let error = Plan::parse("all", &steps, &[], AfterFailure::Stop).unwrap().run().unwrap_err();
        assert_eq!(error.to_string(), "again: cargo xtask all beside");
    }

    #[test]
    fn steps_that_cannot_run_are_left_out_and_named() {
        let plan = Plan::parse("all", STEPS, &[], AfterFailure::Stop).unwrap();
        let plan = plan.leaving_out(|step| (step != "second").then(|| "it needs root".into()));
        plan.run().unwrap();
        assert_eq!(plan.scope.steps, ["second"]);
        let expected = "left out: first (fails): it needs root\nleft out: third (fails, too): it needs root\n";
        assert_eq!(plan.left_out_summary(), expected);
    }

    #[test]
    fn a_test_name_that_matches_nothing_fails_the_run() {
        let plan = Plan::parse("all", STEPS, &["second", "--", "no_such_test"], AfterFailure::Stop).unwrap();
        assert!(plan.run().unwrap_err().to_string().starts_with("no test of these steps matches `no_such_test`"));
    }

    #[test]
    fn the_command_to_repeat_a_step_names_the_rotation() {
        let plan = Plan::parse("all", STEPS, &[], AfterFailure::Stop).unwrap().with_rotation(Some(7));
        assert_eq!(plan.run().unwrap_err().to_string(), "again: SHIMAI_ROTATION=7 cargo xtask all first");
    }

    #[test]
    fn a_run_that_stops_names_the_first_that_failed() {
        assert_eq!(outcome(&[], AfterFailure::Stop), "again: cargo xtask all first: step `first` failed: no");
        assert!(outcome(&["nothing"], AfterFailure::Stop).contains("there is no step `nothing`"));
    }
}
