//! Guards for release 614d7bd: its stored data, messages, JSON output, commands and Rust API keep working.
//!
//! The files in `api/`, `fixtures/` and `golden/` describe the release, and `tools/record-release` makes them from the
//! release. When a test here fails, change the code and leave those files as they are.
//!
//! The tests need no root, no system package and no git history. Their daemons listen on loopback addresses only.

// The release was recorded without this feature, which makes `mutant` a function that is not const.
#[cfg(not(feature = "mutants"))]
#[rustfmt::skip]
mod api;
mod cluster_store;
mod commands;
mod json_output;
mod messages;
#[path = "../harness/nbd.rs"]
#[allow(dead_code, reason = "shared with the system tests, which use more of it")]
mod nbd;
mod samples;
mod site;
mod upgrade;
mod volumes;
#[path = "../harness/wait.rs"]
#[allow(dead_code, reason = "shared with the system tests, which use more of it")]
mod wait;

/// Returns the golden file `name`. With `SHIMAI_COMPAT_RECORD` set, first stores `current` as that file.
///
/// Only `tools/record-release` sets the variable, in a checkout of the release.
fn golden_or_record(name: &str, current: impl FnOnce() -> String) -> String {
    if std::env::var_os("SHIMAI_COMPAT_RECORD").is_some() {
        std::fs::write(samples::directory().join("golden").join(name), current()).unwrap();
    }
    samples::golden(name)
}
