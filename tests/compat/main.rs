//! The stored data of every release opens, and the messages, output and commands of release 0.5.0 keep working.
//!
//! The files in `fixtures/` and `golden/` describe the releases, and `tools/record-release` makes them from the
//! released commits. When a test here fails, change the code and leave those files as they are.
//!
//! The tests need no root, no git history and no program but gzip. Their daemons listen on loopback addresses only.

mod catalog;
mod checksums;
mod class_parameters;
mod client;
mod cluster_store;
mod commands;
mod deleted_volumes;
mod disk_versions;
mod http_api;
mod interfaces;
mod json_output;
mod level_3;
mod level_4;
mod level_5;
mod manual;
mod member_calls;
mod messages;
#[path = "../harness/nbd.rs"]
#[allow(dead_code, reason = "shared with the system tests, which use more of it")]
mod nbd;
mod relocation;
mod samples;
mod schemas;
mod site;
mod upgrade;
mod upgrade_levels;
mod upgrade_volumes;
mod volumes;
#[path = "../harness/wait.rs"]
#[allow(dead_code, reason = "shared with the system tests, which use more of it")]
mod wait;

// The CSI driver's parser, which `class_parameters` compiles, imports `tonic::Status`.
extern crate self as tonic;
use class_parameters::Status;

/// Returns the lines of the golden file `name`.
///
/// With `SHIMAI_COMPAT_RECORD` set, first stores `current` there. Only `tools/record-release` sets the variable, in a checkout of
/// the release.
fn golden_or_record(name: &str, current: impl FnOnce() -> String) -> String {
    if std::env::var_os("SHIMAI_COMPAT_RECORD").is_some() {
        let path = samples::directory().join("golden").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, current()).unwrap();
    }
    samples::golden(name)
}
