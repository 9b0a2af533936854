//! Guards for releases 0.1.0 to 0.5.0: their stored data, messages, output and commands keep working.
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
mod upgrade_volumes;
mod volumes;
#[path = "../harness/wait.rs"]
#[allow(dead_code, reason = "shared with the system tests, which use more of it")]
mod wait;

// The CSI driver's parser, which `class_parameters` compiles, imports `tonic::Status`.
extern crate self as tonic;
use class_parameters::Status;

/// The release that `SHIMAI_COMPAT_RECORD` records, and its directory in `golden/`.
const LATEST_RELEASE: &str = "0.5.0";
/// The directories of the earlier releases in `golden/`. That of 0.1.0 is `golden/` itself.
const EARLIER_RELEASES: [&str; 4] = [".", "0.2.0", "0.3.0", "0.4.0"];

/// Returns the lines that any release has in its golden file `name`.
///
/// With `SHIMAI_COMPAT_RECORD` set, first stores the lines of `current` that no earlier release has. Only
/// `tools/record-release` sets the variable, in a checkout of the latest release.
fn golden_or_record(name: &str, current: impl FnOnce() -> String) -> String {
    let path = |release: &str| samples::directory().join("golden").join(release).join(name);
    let read = |release: &str| path(release).exists().then(|| samples::golden(&format!("{release}/{name}")));
    let mut released: String = EARLIER_RELEASES.into_iter().filter_map(read).collect();
    if std::env::var_os("SHIMAI_COMPAT_RECORD").is_some() {
        let known: std::collections::BTreeSet<&str> = released.lines().collect();
        let added: String = current().lines().filter(|it| !known.contains(it)).flat_map(|it| [it, "\n"]).collect();
        if !added.is_empty() {
            std::fs::create_dir_all(path(LATEST_RELEASE).parent().unwrap()).unwrap();
            std::fs::write(path(LATEST_RELEASE), added).unwrap();
        }
    }
    released.extend(read(LATEST_RELEASE));
    assert!(!released.is_empty(), "no release has the golden file {name}");
    released
}
