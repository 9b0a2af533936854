//! Compares `shimai import` of a command list with `shimai import` of the CIB that the real pcs or crm makes from it.
//!
//! Both imports must give the same configuration, and must place resources where `crm_simulate` places them for that CIB.
//! `SHIMAI_IMPORT_LISTS` is the number of lists, and `SHIMAI_IMPORT_SEED` the seed of the first. Odd seeds are pcs lists,
//! even seeds crm lists. The files of a list that differs are kept, and the failure names their directory.

mod lists;
mod normalize;

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use shimai::cluster::cib::Cib;
use shimai::cluster::commands;
use shimai::cluster::configuration::Configuration;
use shimai::cluster::scheduler::effective;
use shimai::cluster::scheduler::schedule;
use shimai::cluster::status::Timestamp;

use crate::facts::PlanFacts;
use crate::{compare, oracle};
use lists::{NODES, PROMOTABLE_NAMES, Tool};

/// Lists of a short run.
const LISTS_DEFAULT: u64 = 8;

/// How many differences are printed in full.
const SHOWN_MAX: usize = 20;

#[test]
fn imported_commands_equal_the_cib_that_pcs_and_crm_make_of_them() {
    oracle::ensure_installed();
    for (program, package) in [("/usr/sbin/pcs", "pcs"), ("/usr/sbin/crm", "crmsh")] {
        assert!(Path::new(program).exists(), "{program} is missing; install {package} (Debian's name)");
    }
    let first = crate::number("SHIMAI_IMPORT_SEED", 1);
    let count = crate::number("SHIMAI_IMPORT_LISTS", LISTS_DEFAULT);
    let differences: Vec<String> = thread::scope(|scope| {
        let workers = [Tool::Pcs, Tool::Crm].map(|tool| {
            scope.spawn(move || check_all(tool, (first..first + count).filter(|seed| Tool::of(*seed) == tool)))
        });
        workers.into_iter().flat_map(|worker| worker.join().expect("the tool's driver runs")).collect()
    });
    println!("{count} lists, {} differ", differences.len());
    differences.iter().take(SHOWN_MAX).for_each(|difference| println!("\n{difference}"));
    assert!(differences.is_empty(), "{} of {count} lists differ", differences.len());
}

/// Runs all lists of one tool in one driver process, and returns a description of each list that differs.
fn check_all(tool: Tool, seeds: impl Iterator<Item = u64>) -> Vec<String> {
    let root = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("import-{}", tool.name()));
    let _ = fs::remove_dir_all(&root);
    let mut directories = Vec::new();
    for seed in seeds {
        let directory = root.join(seed.to_string());
        fs::create_dir_all(&directory).expect("the directory for temporary files is writable");
        for (name, text) in [("commands", lists::generate(seed)), ("nodes.xml", empty_cib()), ("cib.xml", empty_cib())]
        {
            fs::write(directory.join(name), text).expect("the directory is writable");
        }
        directories.push(directory);
    }
    if directories.is_empty() {
        return Vec::new();
    }
    let driver = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tools/run_command_lists.py");
    let mut command = Command::new("/usr/bin/python3");
    command.arg(driver).arg(tool.name()).args(&directories).env("HOME", &root).env("LC_ALL", "C.UTF-8");
    let output = command.output().expect("python3 comes with pcs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let difference = |directory: &PathBuf| match check(directory) {
        Ok(()) => fs::remove_dir_all(directory).err().map(|error| error.to_string()),
        Err(difference) => Some(format!("{}: {difference}", directory.display())),
    };
    directories.iter().filter_map(difference).collect()
}

fn check(directory: &Path) -> Result<(), String> {
    if let Ok(refusal) = fs::read_to_string(directory.join("refusal")) {
        return Err(format!("the real tool refused the list:\n{refusal}"));
    }
    let from_commands = import(directory, &["nodes.xml", "commands"])?;
    let from_cib = import(directory, &["cib.xml"])?;
    let ours = normalize::facts_of(&from_commands);
    let theirs = normalize::facts_of(&from_cib);
    let mut difference = String::new();
    for (source, one, other) in [("commands", &ours, &theirs), ("CIB", &theirs, &ours)] {
        for fact in one.difference(other) {
            let _ = writeln!(difference, "  only from the {source}: {fact}");
        }
    }
    if !difference.is_empty() {
        return Err(format!("the configurations differ\n{difference}"));
    }
    let text = fs::read_to_string(directory.join("cib.xml")).map_err(|error| error.to_string())?;
    let text = text.replace("<status/>", &status());
    let input = directory.join("state.xml");
    compare::write(&input, &text)?;
    let Some(expected) = oracle::schedule(&input, None, &directory.join("output.xml"))? else {
        println!(
            "{}: only the configurations are compared, because crm_simulate has no valid plan",
            directory.display()
        );
        return Ok(());
    };
    let status = Cib::parse(&text).map_err(|error| error.to_string())?.status;
    for (source, configuration) in [("commands", from_commands), ("CIB", from_cib)] {
        let placed =
            PlanFacts::of(&schedule(&effective::compiled(&configuration), &status, Timestamp(compare::now()))).after;
        if placed != expected.after {
            return Err(format!(
                "the placement differs\n  from the {source}: {placed:?}\n  crm_simulate: {:?}",
                expected.after
            ));
        }
    }
    Ok(())
}

/// The configuration that the output of `shimai import` loads as.
fn import(directory: &Path, files: &[&str]) -> Result<Configuration, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_shimai"));
    command.arg("import").args(files).current_dir(directory).env("LC_ALL", "C");
    let output = command.output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(format!("shimai import {files:?}: {}", String::from_utf8_lossy(&output.stderr)));
    }
    let loaded = commands::load(&Configuration::default(), &String::from_utf8_lossy(&output.stdout));
    loaded.map(|change| change.configuration).map_err(|error| format!("the import of {files:?} does not load: {error}"))
}

fn empty_cib() -> String {
    let nodes = (1..).zip(NODES).map(|(id, name)| format!("<node id=\"{id}\" uname=\"{name}\"/>"));
    format!(
        "<cib crm_feature_set=\"3.16.1\" validate-with=\"pacemaker-3.9\" epoch=\"1\" num_updates=\"0\" admin_epoch=\"0\" \
         have-quorum=\"1\"><configuration><crm_config><cluster_property_set id=\"cib-bootstrap-options\">\
         <nvpair id=\"cib-bootstrap-options-stonith-enabled\" name=\"stonith-enabled\" value=\"false\"/>\
         </cluster_property_set></crm_config><nodes>{}</nodes><resources/><constraints/></configuration><status/></cib>",
        nodes.collect::<Vec<_>>().concat()
    )
}

/// All nodes are online, nothing runs, and later nodes have higher promotion scores.
fn status() -> String {
    let mut text = String::from("<status>");
    for (id, node) in (1..).zip(NODES) {
        let _ = write!(
            text,
            "<node_state id=\"{id}\" uname=\"{node}\" in_ccm=\"true\" crmd=\"online\" join=\"member\" expected=\"member\">\
             <transient_attributes id=\"{id}\"><instance_attributes id=\"status-{id}\">"
        );
        for name in PROMOTABLE_NAMES {
            let _ = write!(text, "<nvpair id=\"status-{id}-{name}\" name=\"master-{name}\" value=\"{id}\"/>");
        }
        text.push_str("</instance_attributes></transient_attributes></node_state>");
    }
    text + "</status>"
}
