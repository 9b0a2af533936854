//! The test tiers `quick`, `test`, `ci` and `full system`.
//!
//! There are two builds. `quick` and `test` use the development profile, as a plain `cargo test` does. `ci` runs the
//! simulations and the system suites on the release build.

use std::process::Command;

use anyhow::Result;

use crate::run::{AfterFailure, Plan, Priority, Profile, RunTests, Scope, with_defaults};
use crate::steps::{SEEDS, Step, Work, cargo, cargo_with, commit_number, function, run, seeds, target};
use crate::{csi, lints, matrix, messages, metrics, packages, scripts, suites, sweep};

/// Leaves out the fuzz targets, whose default features need a C++ compiler.
const CLIPPY: &[&str] =
    &["clippy", "--workspace", "--exclude=shimai-fuzz", "--all-targets", "--locked", "--", "-D", "warnings"];

/// `--all-targets` leaves out the suites that have `test = false`, and overrides `--test`.
const SUITES_CLIPPY: &[&str] =
    &["clippy", "--workspace", "--exclude=shimai-fuzz", "--test=*", "--locked", "--", "-D", "warnings"];

/// Selects the library as `cargo demo` builds it, and the fuzz targets without libFuzzer. The steps `demo-clippy` and `doc`
/// both use this, so that Cargo analyzes each dependency once for them.
const WITHOUT_DEFAULT_FEATURES: [&str; 3] = ["--workspace", "--no-default-features", "--locked"];

/// These tests take minutes of emulation, which would starve the others. `full units` runs them.
pub(crate) const SKIP_UNITS: &str = "--skip=ecosystem::units::";
/// Skips the workload tests, which would starve the others. `full workloads` runs them.
pub(crate) const SKIP_WORKLOADS: &str = "--skip=ecosystem::workloads::";
/// Skips the emulated tests of local devices, whose time limits would pass beside other tests. `full devices` runs them.
pub(crate) const SKIP_DEVICES: &str = "--skip=ecosystem::local_devices::";

/// The test targets of [`TEST`].
const TEST_TARGETS: &[&str] = &["tidy", "golden", "compat", "sim", "e2e", "cluster"];
/// The test targets of [`CI`].
const CI_TARGETS: &[&str] =
    &["compat", "drbd_utils", "scheduler", "fencing", "address", "replay", "e2e", "interop", "cluster", "sim"];

const FMT: Step = cargo("fmt", "rustfmt", &["fmt", "--all", "--check"]);
const MESSAGES: Step = function("messages", "po/ja.po has every message of the source, translated", messages::check);
const TIDY: Step = cargo("tidy", "pure modules, file sizes, links", &["test", "--locked", "--test=tidy"]);
const GOLDEN: Step = cargo("golden", "exact bytes and text", &["test", "--locked", "--test=golden"]);
const UNIT: Step = Step { name: "unit", heading: "unit tests", work: Work::Tests(unit) };

const PACKAGES: Step = Step {
    name: "packages",
    heading: "Debian packages that the chosen steps use",
    work: Work::Scoped(|scope| {
        // A step such as `cluster-alone` needs the packages of its suite.
        packages::install_for(|step| scope.steps == ["packages"] || scope.steps.iter().any(|it| it.starts_with(step)))
    }),
};

/// For use after each edit. It needs no root and no package.
pub(crate) const QUICK: &[Step] = &[
    FMT,
    MESSAGES,
    cargo("clippy", "lints, warnings denied", CLIPPY),
    cargo("suites-clippy", "lints of the system suites", SUITES_CLIPPY),
    TIDY,
    UNIT,
    GOLDEN,
    Step {
        name: "seeds",
        heading: "300 simulation runs (SHIMAI_SIM_SEEDS)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--test=sim", "invariants_hold_for_all_seeds"],
            environment: &[("SHIMAI_SIM_SEEDS", "300")],
        },
    },
];

/// The README's test command. It makes one development build, and runs the same tests every time.
///
/// The tests of real daemons and many unit tests mostly wait, so the simulations run beside them.
pub(crate) const TEST: &[Step] = &[
    PACKAGES,
    Step {
        name: "build",
        heading: "the programs and all tests of this command, unoptimized",
        work: Work::Scoped(|scope| run(build(scope, TEST_TARGETS).arg("--lib"))),
    },
    TIDY,
    GOLDEN,
    UNIT,
    target("compat", "data, messages and commands of the releases"),
    Step { name: "demo", heading: "the README's demo: a failover under load", work: Work::Scoped(demo) },
    suite("basic-e2e", "a pair of real daemons, with fio, QEMU's tools and libnbd", &suites::BASIC_E2E),
    suite("basic-cluster", "clusters of real daemons through failovers", &suites::BASIC_CLUSTER),
    background("sim", "short simulations, with and without the cluster manager", "unit", sim),
];

/// What CI runs after [`TEST`]. `full system` runs the same steps without a [`Scope::rotation`].
///
/// The system suites mostly wait, so the steps that only need processor time run beside them.
pub(crate) const CI: &[Step] = &[
    PACKAGES,
    FMT,
    cargo("csi-fmt", "rustfmt on the CSI driver", &["fmt", "--manifest-path", csi::MANIFEST, "--check"]),
    MESSAGES,
    function(
        "scripts",
        "shellcheck, ruff, mypy, perlcritic, eslint, tsc, and the warnings of the C compiler",
        scripts::lint,
    ),
    cargo(
        "system-unit",
        "the unit tests that need root or a package",
        &["test", "--locked", "--lib", "--no-fail-fast", "--", "--ignored"],
    ),
    background("build", "the programs and test suites, optimized", "packages", |scope| Ok(build(scope, CI_TARGETS))),
    Step {
        name: "upgrades",
        heading: "the rolling upgrades of tests/compat, which are too slow for `test`",
        work: Work::Tests(upgrades),
    },
    Step {
        name: "drbd-utils",
        heading: "configurations and metadata, compared with the real drbdadm and drbdmeta",
        work: Work::Target { target: "drbd_utils", environment: &[] },
    },
    target("scheduler", "the manager's plans, compared with Pacemaker's (SHIMAI_SCHEDULER_CASES)"),
    target("fencing", "fence agents, a BMC, a shared disk, a watchdog"),
    target("address", "virtual IPs between network namespaces"),
    target("replay", "captures of kernel DRBD, mutated at random"),
    suite("e2e", "real daemons and real clients", &suites::E2E),
    suite("e2e-threads", "the smoke set of e2e, on the I/O back end without io_uring", &suites::E2E_THREADS),
    INTEROP,
    ECOSYSTEM_PACKAGES,
    suite("cluster", "clusters of real daemons; systemd, Pacemaker, load balancers, monitoring", &suites::CLUSTER),
    background("clippy", "lints of the development build and of all its tests, warnings denied", "upgrades", clippy),
    background("demo-clippy", "lints of the demo's build and of the fuzz targets", "upgrades", demo_clippy),
    background("doc", "rustdoc, warnings denied", "upgrades", doc),
    background("xtask", "tests of these commands, with lints", "upgrades", |_| {
        Ok(lints::linted(cargo_with(&["test", "--locked", "--package", "xtask"])))
    }),
    background("csi-build", "the CSI driver and its tests, unoptimized, with lints", "upgrades", csi::build),
    Step {
        name: "csi",
        heading: "the CSI driver: unit tests, and gRPC against real daemons",
        work: Work::Tests(csi::test),
    },
    Step {
        name: "cluster-emulated",
        heading: "ublk through a restart, NBD through faults, and LVM thin pools, on emulated kernels",
        work: Work::Tests(emulated),
    },
    Step {
        name: "cluster-alone",
        heading: "the cluster tests that need an idle machine, one at a time",
        work: Work::Tests(suites::cluster_alone),
    },
    Step {
        name: "matrix",
        heading: "each command has a row in the command matrix; the cells that the commit hash chooses",
        work: Work::Tests(matrix::sampled_cells),
    },
    Step {
        name: "matrix-faults",
        heading: "the command matrix finds the planted faults that the commit hash chooses",
        work: Work::Tests(matrix::sampled_faults),
    },
    Step {
        name: "sweep",
        heading: "system calls fail at the points that the commit hash chooses",
        work: Work::Tests(sweep::sampled_points),
    },
    simulation("sim", "the simulator, with and without the cluster manager", sim),
    simulation("seeds", "simulation runs from a range that the commit hash chooses", commit_seeds),
    function("metrics", "compile time and lines of each package", metrics::print),
];

pub(crate) const INTEROP: Step =
    suite("interop", "shimai paired with kernel DRBD in an emulated machine", &suites::INTEROP);

pub(crate) const ECOSYSTEM_PACKAGES: Step =
    background("ecosystem-packages", "a clean Debian, the browser driver, Python packages", "scripts", |_| {
        let mut command = Command::new("tests/tools/fetch-ecosystem");
        command.arg("target");
        Ok(command)
    });

const fn suite(name: &'static str, heading: &'static str, suite: &'static suites::Suite) -> Step {
    Step { name, heading, work: Work::Suite(suite) }
}

const fn background(
    name: &'static str,
    heading: &'static str,
    from: &'static str,
    command: fn(&Scope) -> Result<Command>,
) -> Step {
    Step { name, heading, work: Work::Background { from, priority: Priority::Low, command } }
}

/// A simulation of `ci`. It starts when the release build is ready, and may run beside every later step.
const fn simulation(name: &'static str, heading: &'static str, command: fn(&Scope) -> Result<Command>) -> Step {
    Step { name, heading, work: Work::Background { from: "upgrades", priority: Priority::Idle, command } }
}

/// The plan of `cargo xtask test` without step names.
pub(crate) fn test() -> Result<Plan<'static>> {
    Ok(Plan::parse("test", TEST, &[], AfterFailure::Continue)?.with_profile(Profile::Development))
}

/// The steps that `cargo xtask test STEP` can name: its own, and the others of `ci`.
pub(crate) fn named_steps() -> impl Iterator<Item = &'static Step> {
    TEST.iter().chain(CI.iter().filter(|step| TEST.iter().all(|own| own.name != step.name)))
}

/// Runs `full system`.
pub(crate) fn run_system() -> Result<()> {
    let first = test()?.run();
    first.and(Plan::parse("ci", CI, &[], AfterFailure::Continue)?.run())
}

fn build(scope: &Scope, targets: &[&str]) -> Command {
    let mut command = scope.profile.test(&["--no-run"]);
    command.args(targets.iter().map(|target| format!("--test={target}")));
    command
}

/// Builds `shimai` and `shimaid`. A test target of the root package brings them with it, and both tiers build this one.
pub(crate) fn build_programs(scope: &Scope) -> Result<()> {
    run(&mut build(scope, &["compat"]))
}

/// Many unit tests wait for timers, so a small machine runs more tests at once than it has CPUs.
fn unit(_: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    const MIN_THREADS: usize = 4;
    let threads = std::thread::available_parallelism().map_or(1, usize::from).max(MIN_THREADS).to_string();
    let mut command = cargo_with(&["test", "--locked", "--lib", "--no-fail-fast"]);
    // Many distributions keep `/tmp` in memory, and the tests of direct I/O need a disk.
    with_defaults(&mut command, &[("TMPDIR", "/var/tmp"), ("RUST_TEST_THREADS", &threads)]);
    run_tests(command)
}

/// Without the release's programs, only the stored catalog of level 2 makes a difference among the tests of `upgrade_levels`.
fn upgrades(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    run_tests(scope.profile.test(&[
        "--test=compat",
        "--",
        "upgrade::",
        "upgrade_volumes::",
        "upgrade_levels::from_level_2_with",
    ]))
}

fn demo(scope: &Scope) -> Result<()> {
    build_programs(scope)?;
    run(Command::new(scope.profile.programs().join("shimai")).arg("demo"))
}

fn sim(scope: &Scope) -> Result<Command> {
    Ok(scope.profile.test(&["--test=sim"]))
}

/// Runs the short ones of the emulated tests of local devices.
fn emulated(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    run_tests(scope.profile.test(&["--test=cluster", "--", "--test-threads=2", "ecosystem::local_devices::smoke::"]))
}

/// After a `test` with [`lints::VARIABLE`], this compiles only the suites and benchmarks that `test` does not run.
fn clippy(_: &Scope) -> Result<Command> {
    Ok(lints::linted(Profile::Development.test(&["--no-run", "--lib", "--test=*", "--bench=*"])))
}

fn demo_clippy(_: &Scope) -> Result<Command> {
    Ok(lints::linted(cargo_with(&[&["check"][..], &WITHOUT_DEFAULT_FEATURES].concat())))
}

fn doc(_: &Scope) -> Result<Command> {
    let mut command = lints::linted(cargo_with(&[&["doc", "--no-deps"][..], &WITHOUT_DEFAULT_FEATURES].concat()));
    command.env("RUSTDOCFLAGS", "-Dwarnings");
    Ok(command)
}

/// A range of the seeds that must pass. Any change to the state machines turns the same seeds into other histories.
fn commit_seeds(scope: &Scope) -> Result<Command> {
    // Two cores need about eight minutes for 100,000 seeds.
    let (number, count) = match scope.rotation {
        Some(rotation) => (rotation, 5_000),
        None => (commit_number()?, 100_000),
    };
    let mut command = seeds(1 + number % (SEEDS - count), count);
    with_defaults(&mut command, &[("SHIMAI_SIM_SECONDS", "480")]);
    Ok(command)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::steps::output;

    #[test]
    fn a_background_step_starts_with_an_earlier_step() {
        for steps in [TEST, CI] {
            for (index, step) in steps.iter().enumerate() {
                if let Work::Background { from, .. } = step.work {
                    assert!(steps[..index].iter().any(|it| it.name == from), "{} never starts early", step.name);
                }
            }
        }
    }

    /// The root package lists its test targets, so a new directory could be forgotten there too.
    #[test]
    fn every_test_target_is_run_by_a_step_and_built_before() {
        let all = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests")).unwrap();
        let all = all.map(|entry| entry.unwrap().path()).filter(|path| path.join("main.rs").exists());
        let all: BTreeSet<String> = all.map(|path| path.file_name().unwrap().to_str().unwrap().to_owned()).collect();
        let mut run = BTreeSet::new();
        for (steps, built) in [(TEST, TEST_TARGETS), (CI, CI_TARGETS)] {
            let targets = steps.iter().map(|step| match step.work {
                Work::Target { target, .. } => target,
                Work::Suite(suite) => suite.target,
                _ if step.name == "upgrades" => "compat",
                _ => step.name,
            });
            let targets: BTreeSet<&str> = targets.filter(|it| all.contains(*it)).collect();
            assert_eq!(targets, built.iter().copied().collect());
            run.extend(targets.into_iter().map(String::from));
        }
        assert_eq!(run, all);
    }

    /// A dev-dependency that turns on a feature of a shared dependency makes `cargo test` compile the library again.
    #[test]
    fn the_programs_and_the_tests_build_dependencies_with_the_same_features() {
        let resolved = |edges: &str| -> BTreeSet<String> {
            let mut tree = cargo_with(&["tree", "--locked", "--prefix=none", "--format={p} {f}", edges]);
            let tree = output(tree.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")));
            tree.unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
        };
        let demo = resolved("--edges=normal,build");
        let tests = resolved("--edges=normal,build,dev");
        let differing: Vec<&String> = demo.difference(&tests).collect();
        assert!(differing.is_empty(), "name the features that tests add to these in Cargo.toml: {differing:?}");
    }
}
