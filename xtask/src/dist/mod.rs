//! Builds the release files (`docs/install.md`).

pub(crate) mod arm64;
mod profile;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::fuzz::TRIPLE;
use crate::run::{Scope, build_directory, cargo};
use crate::steps::{output, run};

/// The flag of `cargo xtask dist` that leaves out the profile.
pub(crate) const NO_TRAINING: &str = "--no-training";

const ARM64: &str = "aarch64-unknown-linux-gnu";

/// Builds the program of the packages and images, fully optimized and stripped. Returns a directory that has it under both names.
pub(crate) fn build_programs(scope: &Scope) -> Result<PathBuf> {
    let directory = build_directory("packaged");
    link_programs(&compile(&profile::compiler_flags(scope)?)?, &directory)?;
    Ok(directory)
}

/// Builds `shimai` with these flags and the user's own. Returns the file, which the next build replaces.
fn compile(flags: &[String]) -> Result<PathBuf> {
    run(packaged_build("build", TRIPLE, flags).args(["--bin", "shimai"]))?;
    Ok(build_directory(TRIPLE).join("packaged/shimai"))
}

/// A command of Cargo with the profile of the packages.
fn packaged_build(subcommand: &str, target: &str, flags: &[String]) -> Command {
    let own = std::env::var("RUSTFLAGS").unwrap_or_default();
    let mut flags: Vec<&str> = own.split_whitespace().chain(flags.iter().map(String::as_str)).collect();
    if target == ARM64 {
        // Otherwise `crc32c` calls a function for each CRC instruction.
        flags.push("-Ctarget-feature=+crc");
    }
    let mut command = cargo();
    command.args([subcommand, "--profile=packaged", "--locked", "--target", target]);
    if !flags.is_empty() {
        // In this form, a path may contain spaces.
        command.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    }
    command
}

fn rustc() -> Command {
    Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
}

fn link_programs(program: &Path, directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    ["shimai", "shimaid"]
        .iter()
        .try_for_each(|name| run(Command::new("ln").arg("-f").arg(program).arg(directory.join(name))))
}

/// Builds the package in a format that has a script `packaging/build-FORMAT`.
pub(crate) fn package(scope: &Scope, format: &str) -> Result<()> {
    let programs = build_programs(scope)?;
    fs::create_dir_all("target/dist")?;
    run(Command::new(format!("packaging/build-{format}")).arg(programs).arg(format!("target/dist/shimai.{format}")))
}

/// Builds the package of the Proxmox VE plugin, which contains no compiled program.
pub(crate) fn proxmox_package() -> Result<()> {
    let manifest = fs::read_to_string("Cargo.toml")?;
    let version = manifest.lines().find_map(|line| line.strip_prefix("version = \"")?.strip_suffix('"'));
    let version = version.context("Cargo.toml has no version")?;
    fs::create_dir_all("target/dist")?;
    run(Command::new("packaging/build-proxmox-deb").args(["target/dist/shimai-proxmox.deb", version]))
}

pub(crate) fn static_program(scope: &Scope) -> Result<()> {
    let program = "target/dist/shimai";
    let flags = [profile::compiler_flags(scope)?, vec!["-Ctarget-feature=+crt-static".into()]].concat();
    run(Command::new("install").arg("-D").arg(compile(&flags)?).arg(program))?;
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
    let root = tempfile::tempdir()?;
    let url = format!("file://{}", std::env::current_dir()?.display());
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
        let members = include_str!("../../../Cargo.toml").lines().find(|line| line.starts_with("members = ")).unwrap();
        for ignored in include_str!("../../../.dockerignore").lines() {
            let is_member = [format!("\"{ignored}\""), format!("\"{ignored}/")].iter().any(|it| members.contains(it));
            assert!(!is_member, ".dockerignore leaves out {ignored}");
        }
    }
}
