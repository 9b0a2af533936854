//! Runs clippy as the compiler of a development build, so that no package is analyzed a second time for its lints.

use std::process::Command;

/// If it is set, every development build is linted. `.ci/run` sets it, so that the step `clippy` reuses the build of `test`.
pub(crate) const VARIABLE: &str = "SHIMAI_LINT";

const WRAPPER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/tools/lint-and-compile");

/// Makes a Cargo command fail on any warning of clippy. Cargo keeps this build apart from one without lints.
pub(crate) fn linted(mut cargo: Command) -> Command {
    cargo.env("RUSTC_WORKSPACE_WRAPPER", WRAPPER);
    cargo
}

/// Whether [`VARIABLE`] applies to Cargo with these arguments. clippy turns optimizations off, so it never compiles a release.
pub(crate) fn is_requested_for(arguments: &[&str]) -> bool {
    std::env::var_os(VARIABLE).is_some() && arguments.first() == Some(&"test") && !arguments.contains(&"--release")
}
