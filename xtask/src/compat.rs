//! The compatibility checks that need the releases themselves, which are taken from git.
//!
//! A cluster must survive a rolling upgrade from each release. `tests/compat` has the guards that need no git history.

use crate::run::cargo;
use anyhow::{Context, Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

struct Release {
    version: &'static str,
    commit: &'static str,
    /// The test in `tests/compat` that upgrades a cluster with the features of this release.
    upgrade_test: &'static str,
}

const RELEASES: [Release; 5] = [
    Release {
        version: "0.1.0",
        commit: "614d7bd",
        upgrade_test: "upgrade::rolling_upgrade_keeps_every_acknowledged_write",
    },
    Release {
        version: "0.2.0",
        commit: "91b95dec",
        upgrade_test: "upgrade_volumes::created_volumes_and_their_commands_work_throughout_a_rolling_upgrade",
    },
    Release {
        version: "0.3.0",
        commit: "02dd73b9",
        upgrade_test: "upgrade_volumes::volumes_with_checksums_and_their_commands_work_throughout_a_rolling_upgrade",
    },
    Release {
        version: "0.4.0",
        commit: "7efbc6d6",
        upgrade_test: "upgrade_volumes::member_states_and_volume_commands_work_throughout_a_rolling_upgrade",
    },
    Release {
        version: "0.5.0",
        commit: "64a0c55d",
        upgrade_test: "upgrade_volumes::layers_imports_and_volume_commands_work_throughout_a_rolling_upgrade",
    },
];

/// Names a directory with `VERSION/shimai` and `VERSION/shimaid` for each release. If it is not set, they are built.
const PROGRAMS_VARIABLE: &str = "SHIMAI_RELEASE_PROGRAMS";

/// Upgrades a running cluster from each release.
pub(crate) fn run() -> Result<()> {
    let programs = programs_directory()?;
    for release in &RELEASES {
        provide_programs(release)?;
        upgrade_from(release, &programs)?;
    }
    let shared_bucket = ["test", "--locked", "--release", "--test=cluster", "s3_backups::chain_of_release"];
    execute(cargo().args(shared_bucket).env(PROGRAMS_VARIABLE, programs))
}

/// The versions of the releases that have an image and a chart.
pub(crate) fn kubernetes_releases() -> impl Iterator<Item = &'static str> {
    let [_, _, with_chart @ ..] = &RELEASES;
    with_chart.iter().map(|release| release.version)
}

/// Builds the image and the chart of a release, with that release's own script.
pub(crate) fn build_kubernetes_release(version: &str) -> Result<()> {
    let release = RELEASES.iter().find(|it| it.version == version).with_context(|| format!("no release {version}"))?;
    let programs = provide_programs(release)?;
    let (source, built) = compile(release, "csi/Cargo.toml")?;
    let shared = std::path::absolute("target/kubernetes")?;
    let directory = shared.join(format!("release-{}", release.version));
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
fn provide_programs(release: &Release) -> Result<[PathBuf; 2]> {
    const NAMES: [&str; 2] = ["shimai", "shimaid"];
    let directory = programs_directory()?.join(release.version);
    if std::env::var_os(PROGRAMS_VARIABLE).is_none() {
        let (_, built) = compile(release, "Cargo.toml")?;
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
fn compile(release: &Release, manifest: &str) -> Result<(PathBuf, PathBuf)> {
    let source = PathBuf::from(format!("target/compat/source-{}", release.version));
    extract(release, &source)?;
    // Commits can have the same package version and old file times, so in one directory cargo could confuse their builds.
    let target = std::path::absolute(format!("target/compat/build-{}", release.version))?;
    let arguments = ["build", "--locked", "--release", "--bins", "--manifest-path", manifest, "--target-dir"];
    execute(cargo().current_dir(&source).args(arguments).arg(&target))?;
    Ok((source, target.join("release")))
}

fn upgrade_from(release: &Release, programs: &Path) -> Result<()> {
    let Release { version, upgrade_test, .. } = *release;
    let mut test = cargo();
    test.args(["test", "--locked", "--release", "--test", "compat", "--", "--exact", upgrade_test, "--nocapture"]);
    let output = test.env(PROGRAMS_VARIABLE, programs).stderr(Stdio::inherit()).output().context("cannot run cargo")?;
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    ensure!(output.status.success(), "the upgrade from release {version} failed");
    // The test runner also succeeds when no test has that name.
    let has_run = text.contains(&format!("upgrading from the programs in {}\n", programs.join(version).display()));
    ensure!(has_run, "{upgrade_test} did not run with the release's programs");
    Ok(())
}

/// Replaces `directory` with the files of the release.
fn extract(release: &Release, directory: &Path) -> Result<()> {
    let commit = release.commit;
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    fs::create_dir_all(directory)?;
    let archive = directory.with_extension("tar");
    execute(Command::new("git").arg("archive").arg("--output").arg(&archive).arg(commit))
        .with_context(|| format!("cannot read commit {commit}; in a shallow clone, run `git fetch --unshallow`"))?;
    execute(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(directory))?;
    Ok(fs::remove_file(archive)?)
}

pub(crate) fn execute(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
