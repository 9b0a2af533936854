//! Compares configuration parsing with the real `drbdadm` (package drbd-utils).
//!
//! `accepted/8` and `accepted/9` hold files that drbdadm of that version accepts. Both dumps must have the same tokens,
//! ignoring comments, white space, the order of disk options (9 prints the peer's last), and `IGNORED_OPTIONS`, which
//! drbdadm drops. drbdadm adds node ids when two hosts have none, so its ids are compared with the ones that shimai
//! resolves.
//!
//! `refused/8` and `refused/9` hold files that drbdadm rejects. shimai must reject them with the messages in
//! `refused.txt`, which is regenerated when UPDATE_GOLDEN is set.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::config_samples::{NODE, data, files, load, normalized_statements};

fn drbdadm(path: &Path, version: &str) -> Output {
    Command::new("drbdadm")
        .env("__DRBD_NODE__", NODE)
        .env("DRBD_DRIVER_VERSION_OVERRIDE", version)
        .arg("-c")
        .arg(path)
        .arg("dump")
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|error| panic!("drbdadm (package drbd-utils): {error}"))
}

/// Returns the node ids in a drbdadm dump, by resource and host.
fn ids(dump: &str) -> BTreeMap<(String, String), String> {
    let mut ids = BTreeMap::new();
    let mut resource = String::new();
    let mut host = String::new();
    for line in dump.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("resource ").and_then(|line| line.strip_suffix(" {")) {
            resource = name.trim_matches('"').to_owned();
        } else if let Some(names) = line.strip_prefix("on ").and_then(|line| line.strip_suffix(" {")) {
            host = names.split(' ').next().unwrap_or_default().to_owned();
        } else if let Some(id) = line.strip_prefix("node-id ").filter(|_| !host.is_empty()) {
            ids.insert((resource.clone(), host.clone()), id.trim_matches([' ', ';']).to_owned());
        }
    }
    ids
}

#[test]
fn files_accepted_by_drbdadm_produce_the_same_dump() {
    let mut differences = Vec::new();
    let files = files("accepted");
    assert!(files.len() >= 30, "only {} files were found", files.len());
    for (path, version) in files {
        let output = drbdadm(&path, version);
        let name = path.strip_prefix(data()).expect("the path is in the data directory").display();
        if !output.status.success() {
            differences.push(format!("{name}: drbdadm: {}", String::from_utf8_lossy(&output.stderr)));
            continue;
        }
        let theirs = String::from_utf8_lossy(&output.stdout);
        let config = match load(&path) {
            Ok(config) => config,
            Err(errors) => {
                differences.push(format!("{name}: refused: {errors}"));
                continue;
            }
        };
        let ours = config.dump(NODE);
        let left = normalized_statements(&theirs, false);
        let right = normalized_statements(&ours, false);
        if left != right {
            differences.push(format!("{name}:\n--- drbdadm\n{}\n--- ours\n{}", left.join("\n"), right.join("\n")));
        }
        for ((resource, host), id) in ids(&theirs) {
            match config.resolve(&resource, &host) {
                Ok(resolved) if resolved.me.node_id.to_string() == id => {}
                Err(error) if error.to_string().contains("stacked") => {}
                other => differences.push(format!("{name}: {resource} on {host}: node-id {id}, resolved {other:?}")),
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn files_rejected_by_drbdadm_are_rejected_with_a_message() {
    let mut report = String::new();
    let files = files("refused");
    assert!(files.len() >= 15, "only {} files were found", files.len());
    for (path, version) in files {
        let output = drbdadm(&path, version);
        let name = path.strip_prefix(data().join("refused")).expect("the path is in the data directory").display();
        assert_ne!(output.status.code(), Some(0), "drbdadm unexpectedly accepts {name}");
        let errors = load(&path).err().unwrap_or_else(|| panic!("shimai unexpectedly accepts {name}"));
        report.push_str(&format!("== {name}\n{errors}\n"));
    }
    let golden = data().join("refused.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&golden, &report).expect("the golden file can be written");
    }
    let expected = std::fs::read_to_string(&golden).expect("the golden file is there");
    assert_eq!(report, expected);
}
