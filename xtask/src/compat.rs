//! The compatibility checks that need release 0.5.0 itself, which is taken from git.
//!
//! A cluster must survive a rolling upgrade from that release. `tests/compat` has the guards that need no git history.

use crate::run::cargo;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const VERSION: &str = "0.5.0";
const COMMIT: &str = "64a0c55d";

/// The modules of `tests/compat` that upgrade a cluster.
const UPGRADE_TESTS: [&str; 3] = ["upgrade::", "upgrade_levels::", "upgrade_volumes::"];

/// Names a directory with `VERSION/shimai` and `VERSION/shimaid`. If it is not set, they are built.
const PROGRAMS_VARIABLE: &str = "SHIMAI_RELEASE_PROGRAMS";

/// Upgrades a running cluster from the release.
pub(crate) fn run() -> Result<()> {
    let programs = programs_directory()?;
    provide_programs()?;
    UPGRADE_TESTS.into_iter().try_for_each(|tests| run_upgrades(tests, &programs))
}

/// Builds the image and the chart of the release, with its own script.
pub(crate) fn build_kubernetes_release() -> Result<()> {
    let programs = provide_programs()?;
    let (source, built) = compile("csi/Cargo.toml")?;
    let shared = std::path::absolute("target/kubernetes")?;
    let directory = shared.join(format!("release-{VERSION}"));
    fs::create_dir_all(&directory)?;
    // The script keeps the Debian layer there.
    fs::create_dir_all(source.join("target"))?;
    std::os::unix::fs::symlink(&shared, source.join("target/kubernetes"))?;
    let mut image = Command::new(source.join("packaging/container/build-kubernetes-image"));
    execute(image.arg(directory.join("shimai-kubernetes.tar")).args(programs).arg(built.join("shimai-csi")))?;
    let mut chart = Command::new("tar");
    execute(
        chart
            .current_dir(source.join("packaging/helm"))
            .arg("-czf")
            .arg(directory.join("shimai-chart.tgz"))
            .arg("shimai"),
    )
}

fn programs_directory() -> Result<PathBuf> {
    Ok(std::path::absolute(std::env::var_os(PROGRAMS_VARIABLE).unwrap_or_else(|| "target/compat/programs".into()))?)
}

/// Returns the release's programs, and builds them unless [`PROGRAMS_VARIABLE`] is set.
fn provide_programs() -> Result<[PathBuf; 2]> {
    const NAMES: [&str; 2] = ["shimai", "shimaid"];
    let directory = programs_directory()?.join(VERSION);
    if std::env::var_os(PROGRAMS_VARIABLE).is_none() {
        let (_, built) = compile("Cargo.toml")?;
        execute(Command::new("install").current_dir(built).arg("-Dt").arg(&directory).args(NAMES))?;
    }
    let programs = NAMES.map(|name| directory.join(name));
    for program in &programs {
        ensure!(program.is_file(), "{} does not exist; correct or unset {PROGRAMS_VARIABLE}", program.display());
    }
    Ok(programs)
}

/// Builds the programs of one of the release's workspaces. Returns the directories of the source and of the programs.
/// A second run finds them up to date.
fn compile(manifest: &str) -> Result<(PathBuf, PathBuf)> {
    let source = PathBuf::from(format!("target/compat/source-{VERSION}"));
    extract(&source)?;
    // The release has old file times, so in the usual directory cargo could confuse its build with the current one.
    let target = std::path::absolute(format!("target/compat/build-{VERSION}"))?;
    let arguments = ["build", "--locked", "--release", "--bins", "--manifest-path", manifest, "--target-dir"];
    execute(cargo().current_dir(&source).args(arguments).arg(&target))?;
    Ok((source, target.join("release")))
}

fn run_upgrades(tests: &str, programs: &Path) -> Result<()> {
    let mut test = cargo();
    test.args(["test", "--locked", "--release", "--test", "compat", "--", tests, "--test-threads=1", "--nocapture"]);
    let output = test.env(PROGRAMS_VARIABLE, programs).stderr(Stdio::inherit()).output().context("cannot run cargo")?;
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    ensure!(output.status.success(), "the upgrade from release {VERSION} failed");
    // The test runner also succeeds when no test has that name.
    let has_run = text.contains(&format!("upgrading from the programs in {}\n", programs.join(VERSION).display()));
    ensure!(has_run, "{tests} did not run with the release's programs");
    Ok(())
}

/// Replaces `directory` with the files of the release.
fn extract(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    fs::create_dir_all(directory)?;
    let archive = directory.with_extension("tar");
    execute(Command::new("git").arg("archive").arg("--output").arg(&archive).arg(COMMIT))
        .with_context(|| format!("cannot read commit {COMMIT}; in a shallow clone, run `git fetch --unshallow`"))?;
    execute(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(directory))?;
    Ok(fs::remove_file(archive)?)
}

pub(crate) fn execute(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
