//! Builds and tests the CSI driver in `csi/`, which is a Cargo workspace of its own, with its image and Helm chart.

use std::process::Command;

use anyhow::Result;

use crate::run::{RunTests, Scope, with_defaults};
use crate::steps::{cargo_release, cargo_with, run};
use crate::{compat, dist, lints, packages};

pub(crate) const MANIFEST: &str = "csi/Cargo.toml";

/// The script that runs the Kubernetes cluster of the tests.
const CLUSTER: &str = "csi/tests/kubernetes/tools/cluster";

/// The tests that restart the daemon under ublk and NBD devices. The nodes of [`CLUSTER`] have neither.
const DEVICE_TESTS: &str = "survive_a_pod_restart";

/// Cargo on the driver. It uses the workspace's target directory, where some dependencies are already built.
fn cargo(command: &str, arguments: &[&str]) -> Command {
    cargo_with(&[&[command, "--locked", "--manifest-path", MANIFEST, "--target-dir", "target"], arguments].concat())
}

fn linted_tests(arguments: &[&str]) -> Command {
    lints::linted(cargo("test", arguments))
}

/// The command that builds and lints the driver and all its tests, unoptimised.
pub(crate) fn build(_: &Scope) -> Result<Command> {
    Ok(linted_tests(&["--no-run", "--lib", "--test=*"]))
}

/// Runs the unit tests, and the gRPC tests against the daemons of the run's build.
pub(crate) fn test(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    // A test target of the root package brings the daemons with it. After the step `build` this compiles nothing.
    run(&mut scope.profile.test(&["--no-run", "--test=fencing"]))?;
    let mut command = linted_tests(&[]);
    with_defaults(&mut command, &[("SHIMAI_PROGRAMS", &scope.profile.programs().to_string_lossy())]);
    run_tests(command)
}

/// Builds the image and packs the chart.
pub(crate) fn dist(scope: &Scope) -> Result<()> {
    packages::install_image_builder()?;
    let programs = dist::build_programs(scope)?;
    run(&mut cargo("build", &["--release"]))?;
    run(Command::new("packaging/container/build-kubernetes-image")
        .arg("target/dist/shimai-kubernetes.tar")
        .arg(programs.join("shimai"))
        .arg("target/release/shimai-csi"))?;
    run(Command::new("packaging/helm/pack-chart").arg("target/dist/shimai-chart.tgz"))
}

/// Runs the scenarios on Kubernetes and, unless some are named, the device tests in the emulated machine.
pub(crate) fn full(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    let names: Vec<&String> = scope.filter.iter().filter(|word| !word.starts_with('-')).collect();
    // The image of the release takes as long to build as the current one, so only its own scenario builds it.
    let scenario = "released_chart::upgrade_from_0_5_0_keeps_its_claims";
    if names.is_empty() || names.iter().any(|name| scenario.contains(name.as_str())) {
        packages::install_image_builder()?;
        compat::build_kubernetes_release()?;
    }
    let scenarios = on_kubernetes(scope, &["--skip=benchmarks::"], run_tests);
    if scope.filter.is_empty() {
        packages::install_for(|step| step == "cluster")?;
        run_tests(cargo_release(&["--test=cluster", "--", "--test-threads=1", DEVICE_TESTS]))?;
    }
    scenarios
}

/// Runs the benchmarks on Kubernetes, or the named ones.
pub(crate) fn bench(scope: &Scope, run_tests: RunTests<'_>) -> Result<()> {
    on_kubernetes(scope, if scope.filter.is_empty() { &["benchmarks::"] } else { &[] }, run_tests)
}

/// Runs tests of the release files. The first test starts the cluster, and the others share it.
fn on_kubernetes(scope: &Scope, selection: &[&str], run_tests: RunTests<'_>) -> Result<()> {
    packages::install_kubernetes()?;
    dist(scope)?;
    // An interrupted run leaves its cluster, with the old image.
    run(Command::new(CLUSTER).arg("down"))?;
    let arguments = ["--release", "--test=kubernetes", "--", "--test-threads=1", "--nocapture"];
    let result = run_tests(cargo("test", &[&arguments, selection].concat()));
    result.and(run(Command::new(CLUSTER).arg("down")))
}
