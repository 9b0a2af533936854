//! The test tiers `quick`, `test` and `full system`.
//!
//! There are two builds. Lints, unit tests and `quick` use the development profile, as a plain `cargo test` does. All other
//! steps use the release build.

use std::process::Command;

use anyhow::Result;

use crate::run::{AfterFailure, Plan, Scope, with_defaults};
use crate::steps::{SEEDS, Step, Work, cargo, cargo_release, cargo_with, commit_number, function, seeds, target};
use crate::{csi, messages, packages, scripts, suites};

const FUZZ_MANIFEST: &str = "fuzz/Cargo.toml";

/// The feature `mutants` is on because no other step of these tiers compiles that code.
const CLIPPY: &[&str] =
    &["clippy", "--workspace", "--all-targets", "--all-features", "--locked", "--", "-D", "warnings"];

/// `--all-targets` leaves out the suites that have `test = false`, and overrides `--test`.
const SUITES_CLIPPY: &[&str] =
    &["clippy", "--workspace", "--test=*", "--all-features", "--locked", "--", "-D", "warnings"];

/// Checks the fuzz targets without libFuzzer, which would need a C++ compiler. It uses the workspace's target directory,
/// where most dependencies are already checked.
const FUZZ_CLIPPY: &[&str] = &[
    "clippy",
    "--manifest-path",
    FUZZ_MANIFEST,
    "--target-dir",
    "target",
    "--no-default-features",
    "--all-targets",
    "--locked",
    "--",
    "-D",
    "warnings",
];

const UNIT: &[&str] = &["test", "--locked", "--lib", "--features=system-tests"];

/// These tests take minutes of emulation, which would starve the others. `full units` runs them.
pub(crate) const SKIP_UNITS: &str = "--skip=ecosystem::units::";
/// Skips the workload tests, which would starve the others. `full workloads` runs them.
pub(crate) const SKIP_WORKLOADS: &str = "--skip=ecosystem::workloads::";
/// Skips the emulated tests of local devices, whose time limits would pass beside other tests. `full devices` runs them.
pub(crate) const SKIP_DEVICES: &str = "--skip=ecosystem::local_devices::";

/// The short ones of those tests, which always run.
const EMULATED: &[&str] =
    &["test", "--locked", "--release", "--test=cluster", "--", "--test-threads=2", "ecosystem::local_devices::smoke::"];

const FMT: Step = cargo("fmt", "rustfmt", &["fmt", "--all", "--check"]);
const MESSAGES: Step = function("messages", "po/ja.po has every message of the source, translated", messages::check);

/// For use after each edit. It needs no root and no package.
pub(crate) const QUICK: &[Step] = &[
    FMT,
    MESSAGES,
    cargo("clippy", "lints, warnings denied", CLIPPY),
    cargo("suites-clippy", "lints of the system suites", SUITES_CLIPPY),
    cargo("tidy", "layers, pure modules, file sizes, links", &["test", "--locked", "--test=tidy"]),
    cargo("unit", "unit tests", &["test", "--locked", "--lib"]),
    cargo("golden", "exact bytes and text", &["test", "--locked", "--test=golden"]),
    Step {
        name: "seeds",
        heading: "300 simulation runs (SHIMAI_SIM_SEEDS)",
        work: Work::Cargo {
            arguments: &["test", "--locked", "--test=sim", "invariants_hold_for_all_seeds"],
            environment: &[("SHIMAI_SIM_SEEDS", "300")],
        },
    },
];

/// The steps of `test` and of `full system`, which differ only in [`Scope::rotation`].
///
/// The system suites mostly wait, so the steps that only need processor time run beside them.
pub(crate) const TEST: &[Step] = &[
    Step {
        name: "packages",
        heading: "Debian packages that the chosen steps use",
        work: Work::Scoped(|scope| {
            // A step such as `cluster-alone` needs the packages of its suite.
            packages::install_for(|step| {
                scope.steps == ["packages"] || scope.steps.iter().any(|it| it.starts_with(step))
            })
        }),
    },
    FMT,
    cargo("fuzz-fmt", "rustfmt on the fuzz targets", &["fmt", "--manifest-path", FUZZ_MANIFEST, "--check"]),
    cargo("csi-fmt", "rustfmt on the CSI driver", &["fmt", "--manifest-path", csi::MANIFEST, "--check"]),
    MESSAGES,
    function("scripts", "shellcheck, ruff, mypy, eslint and tsc", scripts::lint),
    background("build", "the programs and test suites, optimised", "packages", |_| {
        Ok(cargo_release(&["--no-run", "--test=*"]))
    }),
    target("tidy", "layers, pure modules, file sizes, links"),
    target("golden", "exact bytes and text"),
    target("compat", "data, messages and Rust paths of the release"),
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
    background("sim", "the simulator, with and without the cluster manager", "fencing", |_| {
        Ok(cargo_release(&["--test", "sim"]))
    }),
    background("seeds", "simulation runs from a range that the commit hash chooses", "fencing", commit_seeds),
    background("clippy", "lints, warnings denied", "fencing", |_| Ok(cargo_with(CLIPPY))),
    background("suites-clippy", "lints of the system suites", "fencing", |_| Ok(cargo_with(SUITES_CLIPPY))),
    background("fuzz-clippy", "lints of the fuzz targets", "fencing", |_| Ok(cargo_with(FUZZ_CLIPPY))),
    background("doc", "rustdoc, warnings denied", "fencing", doc),
    background("unit-build", "the unit tests, with debug assertions", "fencing", |_| {
        Ok(cargo_with(&[UNIT, &["--no-run"]].concat()))
    }),
    background("csi-build", "the CSI driver and its tests, unoptimised, with lints", "fencing", csi::build),
    Step {
        name: "csi",
        heading: "the CSI driver: unit tests, and gRPC against real daemons",
        work: Work::Tests(csi::test),
    },
    cargo("cluster-emulated", "ublk through a restart, and LVM thin pools, on emulated kernels", EMULATED),
    cargo("xtask", "tests of these commands", &["test", "--locked", "--package", "xtask"]),
    cargo("unit", "unit tests, including those that need root", UNIT),
    cargo("cluster-alone", "the cluster tests that need an idle machine, one at a time", suites::CLUSTER_ALONE),
];

pub(crate) const INTEROP: Step =
    suite("interop", "shimai paired with kernel DRBD in an emulated machine", &suites::INTEROP);

pub(crate) const ECOSYSTEM_PACKAGES: Step =
    background("ecosystem-packages", "a clean Debian, the browser driver, Python packages", "tidy", |_| {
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
    Step { name, heading, work: Work::Background { from, command } }
}

/// Runs `full system`.
pub(crate) fn run_system() -> Result<()> {
    Plan::parse("test", TEST, &[], AfterFailure::Continue)?.run()
}

fn doc(_: &Scope) -> Result<Command> {
    let mut command = cargo_with(&["doc", "--workspace", "--no-deps", "--locked"]);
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
        for (index, step) in TEST.iter().enumerate() {
            if let Work::Background { from, .. } = step.work {
                assert!(TEST[..index].iter().any(|earlier| earlier.name == from), "{} never starts early", step.name);
            }
        }
    }

    #[test]
    fn every_test_target_is_run_by_a_step() {
        let run: Vec<&str> = (TEST.iter())
            .map(|step| match step.work {
                Work::Target { target, .. } => target,
                Work::Suite(suite) => suite.target,
                _ => step.name,
            })
            .collect();
        for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests")).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            assert!(!path.join("main.rs").exists() || run.contains(&name), "no step runs tests/{name}");
        }
    }

    /// A dev-dependency that turns on a feature of a shared dependency makes `cargo test` compile the library again.
    #[test]
    fn the_programs_and_the_tests_build_dependencies_with_the_same_features() {
        let resolved = |edges: &str| -> BTreeSet<String> {
            let tree = output(&mut cargo_with(&[
                "tree",
                "--locked",
                "--prefix=none",
                "--format={p} {f}",
                edges,
                "-p",
                "shimai",
            ]));
            tree.unwrap().lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
        };
        let (demo, tests) = (resolved("--edges=normal,build"), resolved("--edges=normal,build,dev"));
        let differing: Vec<&String> = demo.difference(&tests).collect();
        assert!(differing.is_empty(), "name the features that tests add to these in Cargo.toml: {differing:?}");
    }
}
