//! Compares shimai, invoked as `drbdadm`, with the real one (package drbd-utils) on the script queries that need no
//! kernel module.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The drbdadm subcommands that query the configuration.
const QUERIES: [&str; 7] = ["sh-resource", "sh-dev", "sh-minor", "sh-ll-dev", "sh-md-dev", "sh-md-idx", "sh-ip"];

/// A directory with `drbdadm` and `drbdsetup` symlinks to shimai.
struct Links(tempfile::TempDir);

impl Links {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        for name in ["drbdadm", "drbdsetup"] {
            symlink(env!("CARGO_BIN_EXE_shimai"), dir.path().join(name)).expect("the directory is writable");
        }
        Self(dir)
    }

    /// Exit code, standard output and standard error of our tool.
    fn run_shimai(&self, tool: &str, node: &str, args: &[&str]) -> (Option<i32>, String, String) {
        let mut command = Command::new(self.0.path().join(tool));
        command.args(args).env("SHIMAI_NODE", node).env("SHIMAI_RUN_DIR", self.0.path());
        decode_output(command.env_remove("SHIMAI_CONFIG").stdin(Stdio::null()).output().expect("the program is built"))
    }

    fn write(&self, text: &str) -> String {
        let path = self.0.path().join("c.res");
        std::fs::write(&path, text).expect("room");
        path.to_string_lossy().into_owned()
    }
}

fn run_drbdadm(node: &str, args: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new("drbdadm");
    command.args(args).env("__DRBD_NODE__", node).env("DRBD_DRIVER_VERSION_OVERRIDE", "9.2.0").stdin(Stdio::null());
    decode_output(command.output().unwrap_or_else(|error| panic!("drbdadm (package drbd-utils): {error}")))
}

fn decode_output(output: Output) -> (Option<i32>, String, String) {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Returns the configuration files that both tools accept.
fn files() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data/config/accepted/9");
    let entries = std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("the directory is readable").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "res"));
    paths.sort();
    paths
}

/// Returns the host names that follow `on` in a file.
fn hosts(path: &Path) -> BTreeSet<String> {
    let text = std::fs::read_to_string(path).expect("the file is ours");
    let args: Vec<&str> = text.split_whitespace().collect();
    let hosts = args.windows(2).filter(|pair| pair[0] == "on").map(|pair| pair[1].trim_matches(['"', '{']).to_owned());
    hosts.filter(|host| !host.is_empty()).collect()
}

#[test]
fn sh_queries_match_drbdadm() {
    let links = Links::new();
    let mut differences = Vec::new();
    let mut compared = 0;
    for path in files() {
        for host in hosts(&path) {
            let file = path.to_string_lossy();
            let queries_to_run = QUERIES.iter().map(|query| vec!["-c", &file, query, "all"]);
            for args in queries_to_run.chain([vec!["-c", &file, "sh-resources"], vec!["-c", &file, "sh-nop"]]) {
                let (exit, out, err) = links.run_shimai("drbdadm", &host, &args);
                let expected = run_drbdadm(&host, &args);
                compared += usize::from(!expected.1.is_empty());
                if (exit, &out) != (expected.0, &expected.1) {
                    differences
                        .push(format!("{host}: {args:?}\n--- theirs\n{expected:?}\n--- ours\n{exit:?} {out}{err}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    assert!(compared > 200, "only {compared} outputs were compared");
}

/// Copies the configuration files and adds `disable-ip-verification`. Otherwise drbdadm checks the local addresses
/// before it prints.
fn copies(dir: &Path) -> Vec<PathBuf> {
    const UNVERIFIED: &str = "global { disable-ip-verification; ";
    let includes = dir.join("drbd.d");
    std::fs::create_dir(&includes).expect("the directory is writable");
    let source = files()[0].with_file_name("drbd.d");
    for entry in std::fs::read_dir(&source).expect("the directory is readable") {
        let path = entry.expect("the directory is readable").path();
        std::fs::copy(&path, includes.join(path.file_name().expect("a file"))).expect("room");
    }
    let copy = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).expect("the file is ours");
        let text = match text.contains("disable-ip-verification") {
            true => text,
            false if text.contains("global {") => text.replacen("global {", UNVERIFIED, 1),
            false => format!("{UNVERIFIED}}} {text}"),
        };
        let copy = dir.join(path.file_name().expect("a file"));
        std::fs::write(&copy, text).expect("room");
        copy
    };
    files().into_iter().map(copy).collect()
}

/// Closes the `<template>` elements, which drbdadm leaves open.
fn close_templates(xml: &str) -> String {
    let close = |line: &str| match line.trim_start().starts_with("<template ") {
        true => line.replace("\">", "\"/>") + "\n",
        false => format!("{line}\n"),
    };
    xml.lines().map(close).collect()
}

#[test]
fn the_xml_of_a_configuration_is_that_of_drbdadm() {
    let links = Links::new();
    let mut differences = Vec::new();
    let mut compared = 0;
    for path in copies(links.0.path()) {
        let file = path.to_string_lossy();
        let named = hosts(&path);
        // Floating hosts have no name, so use one that matches no host.
        let names = if named.is_empty() { BTreeSet::from(["stranger".to_owned()]) } else { named };
        for host in names {
            let resources = run_drbdadm(&host, &["-c", &file, "sh-resources"]).1;
            let resources = resources.split_whitespace().filter(|_| host != "stranger");
            for target in ["all"].into_iter().chain(resources) {
                let args = ["-c", &file, "dump-xml", target];
                let (exit, out, err) = links.run_shimai("drbdadm", &host, &args);
                let expected = run_drbdadm(&host, &args);
                compared += 1;
                if (exit, out.clone()) != (expected.0, close_templates(&expected.1)) {
                    differences.push(format!(
                        "{host}: {args:?}\n--- theirs {:?} {}\n{}\n--- ours {exit:?} {err}\n{out}",
                        expected.0, expected.2, expected.1
                    ));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    assert!(compared > 100, "only {compared} outputs were compared");
}

/// A configuration with named and unnamed devices, every kind of metadata placement, and a resource for other nodes.
const RESOURCES: &str = "global { usage-count no; }
resource data {
    net { protocol C; }
    on alpha { node-id 0; address 10.0.0.1:7789;
        volume 0 { device /dev/drbd_data minor 3; disk /dev/vg/data; meta-disk internal; }
        volume 2 { device minor 4; disk /dev/vg/logs; meta-disk /dev/vg/meta[1]; } }
    on bravo { node-id 1; address 10.0.0.2:7788;
        volume 0 { device minor 3; disk /dev/vg/data; meta-disk internal; }
        volume 2 { device minor 4; disk /dev/vg/logs; meta-disk /dev/vg/meta[1]; } }
}
resource one { device minor 7; disk /dev/sdx; meta-disk /dev/sdy;
    on alpha { node-id 0; address ipv6 [fd00::1]:7790; } on bravo { node-id 1; address ipv6 [fd00::2]:7790; } }
resource far { device minor 8; disk /dev/sdx1; meta-disk internal;
    on carol { node-id 0; address 10.0.0.3:7790; } on bravo { node-id 1; address 10.0.0.2:7790; } }
";

#[test]
fn sh_queries_resolve_targets_like_drbdadm() {
    let links = Links::new();
    let file = links.write(RESOURCES);
    let targets = [
        "data",
        "data/0",
        "data/2",
        "data/9",
        "one",
        "one/0",
        "far",
        "nosuch",
        "minor-4",
        "minor-9",
        "data:bravo",
        "one:bravo/0",
        "data:carol",
        "nosuch:bravo",
        "all",
    ];
    let mut queries_to_run: Vec<Vec<&str>> = Vec::new();
    for query in QUERIES.iter().chain(&["sh-nop", "sh-resources", "sh-udev", "sh-mod-parms", "sh-lr-of"]) {
        queries_to_run.push(vec![query]);
        // For these queries drbdadm repeats its output for each target.
        let is_about_all = ["sh-resources", "sh-mod-parms"].contains(query);
        if !is_about_all {
            queries_to_run.push(vec![query, "one", "data/2"]);
        }
        let targets = targets.iter().filter(|target| **target != "all" || !is_about_all);
        queries_to_run.extend(targets.map(|target| vec![*query, *target]));
    }
    queries_to_run.extend([
        vec!["nosuch"],
        vec!["role"],
        vec!["-x"],
        vec!["sh-dev", "-v", "data"],
        vec!["-d", "sh-dev", "one"],
    ]);
    queries_to_run.extend([vec!["sh-dev", "-n", "x", "data"], vec!["-S", "sh-dev", "all"]]);
    let mut differences = Vec::new();
    for query_args in queries_to_run {
        let args = [&["-c", &file], &query_args[..]].concat();
        let ours = links.run_shimai("drbdadm", "alpha", &args);
        let expected = run_drbdadm("alpha", &args);
        // The usage texts differ.
        let is_usage = expected.1.contains("USAGE");
        if ours.0 != expected.0 || ours.1 != expected.1 && !is_usage {
            differences.push(format!("{query_args:?}\n--- theirs\n{expected:?}\n--- ours\n{ours:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}
