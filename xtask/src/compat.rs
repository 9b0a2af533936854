//! The compatibility checks that need the release itself, which is taken from git.
//!
//! The release's benches and fuzz targets must compile unchanged against the current library, and a cluster must
//! survive a rolling upgrade from the release. `tests/compat` has the guards that need no git history.

use crate::run::cargo;
use anyhow::{Context, Result, ensure};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The commit that counts as released.
const RELEASE: &str = "614d7bd";

/// Names a directory with the release's `shimai` and `shimaid`. If it is not set, they are built.
const PROGRAMS_VARIABLE: &str = "SHIMAI_RELEASE_PROGRAMS";

const UPGRADE_TEST: &str = "upgrade::rolling_upgrade_keeps_every_acknowledged_write";

/// This fuzz target includes a private source file of the library, so it is no caller of the public API.
const USES_PRIVATE_FILE: &str = "rm_message";

/// One package for the release's benches and fuzz targets, with the current library as its dependency.
const CALLERS_MANIFEST: &str = r#"
[workspace]

[package]
name = "shimai-fuzz"
edition = "2024"
autobins = false
autobenches = false
autotests = false

[lib]
path = "fuzz/src/lib.rs"
bench = false

[dependencies]
arbitrary = { version = "1", features = ["derive"] }
bytes = "1.9"
crc32c = "0.6"
criterion = { version = "0.5", default-features = false }
libfuzzer-sys = { version = "0.4", default-features = false }
mimalloc = "0.1"
nix = { version = "0.30", features = ["time"] }
serde = { version = "1", features = ["derive"] }
serde_json = "1"
shimai = { path = "../../.." }
stats_alloc = "0.1"
tempfile = "3"
tokio = { version = "1", features = ["io-util"] }
"#;

/// Checks compatibility with the last release: its callers of the library, and its programs.
pub(crate) fn run() -> Result<()> {
    check_callers().context("the release's benches and fuzz targets do not compile against the current library")?;
    let programs = match std::env::var_os(PROGRAMS_VARIABLE) {
        Some(directory) => std::path::absolute(directory)?,
        None => build_release()?,
    };
    for program in ["shimai", "shimaid"].map(|name| programs.join(name)) {
        ensure!(program.is_file(), "{} does not exist; correct or unset {PROGRAMS_VARIABLE}", program.display());
    }
    upgrade_from(&programs)
}

fn check_callers() -> Result<()> {
    let directory = Path::new("target/compat/callers");
    extract(directory, &["benches", "fuzz/src", "fuzz/fuzz_targets", "tests"])?;
    let mut manifest = CALLERS_MANIFEST.to_owned();
    for (table, dir, extra) in [("bin", "fuzz/fuzz_targets", "bench = false"), ("bench", "benches", "harness = false")]
    {
        for name in target_names(&directory.join(dir))?.iter().filter(|name| *name != USES_PRIVATE_FILE) {
            writeln!(manifest, "\n[[{table}]]\nname = \"{name}\"\npath = \"{dir}/{name}.rs\"\n{extra}")?;
        }
    }
    // With the workspace's profiles and versions, cargo reuses the dependencies that are compiled already.
    manifest += &profiles(&fs::read_to_string("Cargo.toml")?);
    fs::write(directory.join("Cargo.toml"), manifest)?;
    fs::copy("Cargo.lock", directory.join("Cargo.lock"))?;
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let mut check = cargo();
    check.args(["check", "--bins", "--benches", "--manifest-path"]).arg(directory.join("Cargo.toml"));
    execute(check.arg("--target-dir").arg(target))
}

/// The names of the Rust files in a directory, sorted.
fn target_names(directory: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        names.extend(entry?.file_name().to_string_lossy().strip_suffix(".rs").map(String::from));
    }
    names.sort();
    Ok(names)
}

/// The `[profile.…]` tables of a manifest.
fn profiles(manifest: &str) -> String {
    let tables = manifest.split("\n[").filter(|table| table.starts_with("profile."));
    tables.flat_map(|table| ["\n[", table]).collect()
}

/// Builds the release's programs and returns their directory. A second run finds them up to date.
fn build_release() -> Result<PathBuf> {
    let source = Path::new("target/compat/release");
    extract(source, &["."])?;
    let target = std::path::absolute("target/compat/build")?;
    execute(
        cargo().current_dir(source).args(["build", "--locked", "--release", "--bins", "--target-dir"]).arg(&target),
    )?;
    Ok(target.join("release"))
}

fn upgrade_from(programs: &Path) -> Result<()> {
    let mut test = cargo();
    test.args(["test", "--locked", "--test", "compat", "--", "--exact", UPGRADE_TEST, "--nocapture"]);
    let output = test.env(PROGRAMS_VARIABLE, programs).stderr(Stdio::inherit()).output().context("cannot run cargo")?;
    let text = String::from_utf8_lossy(&output.stdout);
    print!("{text}");
    ensure!(output.status.success(), "the upgrade from release {RELEASE} failed");
    // The test runner also succeeds when no test has that name.
    let has_run = text.contains(&format!("upgrading from the programs in {}\n", programs.display()));
    ensure!(has_run, "{UPGRADE_TEST} did not run with the release's programs");
    Ok(())
}

/// Replaces `directory` with these paths of the release.
fn extract(directory: &Path, paths: &[&str]) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    fs::create_dir_all(directory)?;
    let archive = directory.with_extension("tar");
    execute(Command::new("git").arg("archive").arg("--output").arg(&archive).arg(RELEASE).args(paths))
        .with_context(|| format!("cannot read commit {RELEASE}; in a shallow clone, run `git fetch --unshallow`"))?;
    execute(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(directory))?;
    Ok(fs::remove_file(archive)?)
}

fn execute(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_profile_tables_are_copied_from_a_manifest() {
        let manifest = "[package]\nname = \"a\"\n[profile.dev]\ndebug = 1\n[lints]\n[profile.dev.package.b]\nx = 2\n";
        assert_eq!(profiles(manifest), "\n[profile.dev]\ndebug = 1\n[profile.dev.package.b]\nx = 2\n");
    }
}
