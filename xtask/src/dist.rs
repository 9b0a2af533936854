//! Builds the release files (`docs/install.md`).

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::fuzz::TRIPLE;
use crate::run::{build_directory, cargo};
use crate::steps::{output, run};

const BUILD: [&str; 3] = ["build", "--profile=packaged", "--locked"];

/// Builds the programs of the packages and images, fully optimized and stripped. Returns their directory.
pub(crate) fn build_programs() -> Result<PathBuf> {
    run(cargo().args(BUILD).arg("--bins"))?;
    Ok(build_directory("packaged"))
}

/// Builds the package in a format that has a script `packaging/build-FORMAT`.
pub(crate) fn package(format: &str) -> Result<()> {
    let programs = build_programs()?;
    fs::create_dir_all("target/dist")?;
    run(Command::new(format!("packaging/build-{format}")).arg(programs).arg(format!("target/dist/shimai.{format}")))
}

pub(crate) fn static_program() -> Result<()> {
    let (built, program) = (format!("target/{TRIPLE}/packaged/shimai"), "target/dist/shimai");
    run(cargo()
        .args(BUILD)
        .args(["--bin", "shimai", "--target", TRIPLE, "--target-dir", "target"])
        .env("RUSTFLAGS", "-Ctarget-feature=+crt-static"))?;
    run(Command::new("install").args(["-D", &built, program]))?;
    let needs = output(Command::new("readelf").args(["--dynamic", program]))?;
    ensure!(!needs.contains("NEEDED"), "{program} needs libraries:{needs}");
    run(Command::new(program).arg("--version"))
}

/// Packages every crate, installs the last commit as a user would, and runs its demo outside the checkout.
///
/// The programs are not optimised: that would take minutes and show nothing more.
pub(crate) fn check_install() -> Result<()> {
    let unpublished = ["shimai-benches", "shimai-fuzz", "shimai-replay", "shimai-sim", "shimai-tidy", "xtask"];
    let mut package = cargo();
    package.args(["package", "--workspace", "--locked", "--target-dir", "target"]);
    run(package.args(unpublished.map(|name| format!("--exclude={name}"))))?;
    let (root, url) = (tempfile::tempdir()?, format!("file://{}", std::env::current_dir()?.display()));
    let commit = output(Command::new("git").args(["rev-parse", "HEAD"]))?;
    let source = ["install", "--locked", "--git", &url, "--rev", commit.trim(), "shimai"];
    run(cargo().args(source).args(["--debug", "--target-dir", "target", "--root"]).arg(root.path()))?;
    run(Command::new(root.path().join("bin/shimai")).arg("demo").current_dir(root.path()))
}

#[cfg(test)]
mod tests {
    /// Cargo loads every member of the workspace, also to build only one.
    #[test]
    fn container_build_gets_every_member_of_the_workspace() {
        let members = include_str!("../../Cargo.toml").lines().find(|line| line.starts_with("members = ")).unwrap();
        for ignored in include_str!("../../.dockerignore").lines() {
            let is_member = [format!("\"{ignored}\""), format!("\"{ignored}/")].iter().any(|it| members.contains(it));
            assert!(!is_member, ".dockerignore leaves out {ignored}");
        }
    }
}
