//! Lints the shell, Python, Perl, JavaScript and C files of the repository.
//!
//! ruff, mypy, eslint and tsc are installed into `target/linters`, and only when there is a file for them to check.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::steps::{output, run};

/// The Python files of release 0.1.0, which are not linted. Do not add to this list.
const EXEMPT: &[&str] = &[
    "tests/tools/export_name.py",
    "tests/tools/illegal_requests.py",
    "tests/tools/leave_unread.py",
    "tests/tools/otlp/collector.py",
    "tests/tools/overlapping_writes.py",
];

/// The test programs that consist of several modules. mypy checks each as a whole, with the package `testbed` that it imports.
const TYPED_TESTS: [&str; 3] = ["tests/matrix", "tests/snapshot_faults", "tests/sweep"];

/// The directory whose C files are linted.
const C_DIRECTORY: &str = "tests/sweep/";
const C_WARNINGS: [&str; 6] = ["-Wall", "-Wextra", "-Wshadow", "-Wmissing-prototypes", "-fanalyzer", "-Werror"];

const LINTERS: &str = "target/linters";
const PYTHON: &str = "/usr/bin/python3";
const PYTHON_LINTERS: [&str; 2] = ["ruff==0.14.0", "mypy==1.18.2"];
const JAVASCRIPT_LINTERS: [&str; 4] = ["eslint@9.37.0", "@eslint/js@9.37.0", "globals@16.4.0", "typescript@5.9.3"];

/// The settings with which tsc checks the JSDoc types of the console.
const CONSOLE_PROJECT: &str = "src/daemon/transport/http/page/jsconfig.json";

/// eslint's recommended rules. The file is written beside the packages that it imports.
const ESLINT_CONFIG: &str = r#"import js from "@eslint/js";
import globals from "globals";
export default [js.configs.recommended, { languageOptions: { globals: { ...globals.browser, ...globals.node } } }];
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    Shell,
    /// A script of the emulated machine. shellcheck does not know its shell, and checks it as dash.
    Busybox,
    Python,
    Perl,
    JavaScript,
    C,
}

pub(crate) fn lint() -> Result<()> {
    let listed = output(Command::new("git").args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]))?;
    let files: Vec<(&str, Language)> =
        listed.split('\0').filter_map(|path| Some((path, language(path, &first_line(path)?)?))).collect();
    for language in
        [Language::Shell, Language::Busybox, Language::Python, Language::Perl, Language::JavaScript, Language::C]
    {
        let paths: Vec<&str> = files.iter().filter(|it| it.1 == language).map(|it| it.0).collect();
        println!("{language:?}: {} files", paths.len());
        match language {
            _ if paths.is_empty() => {}
            Language::Shell => run(Command::new("shellcheck").args(["--external-sources", "--"]).args(paths))?,
            Language::Busybox => run(Command::new("shellcheck").args(["--shell=dash", "--"]).args(paths))?,
            Language::Python => lint_python(&paths)?,
            Language::Perl => lint_perl(&paths)?,
            Language::JavaScript => lint_javascript(&paths)?,
            Language::C => paths.into_iter().try_for_each(lint_c)?,
        }
    }
    Ok(())
}

/// `None` for a file that is deleted but still in git's index.
fn first_line(path: &str) -> Option<String> {
    let mut start = Vec::new();
    fs::File::open(path).ok()?.take(100).read_to_end(&mut start).ok()?;
    Some(String::from_utf8_lossy(&start).lines().next().unwrap_or_default().to_owned())
}

/// The language of a file that is to be linted, by its extension or its interpreter.
fn language(path: &str, first_line: &str) -> Option<Language> {
    // Test inputs are data, also when they look like scripts.
    if EXEMPT.contains(&path) || path.starts_with("tests/golden/data/") {
        return None;
    }
    let interpreter: Vec<&str> = first_line.strip_prefix("#!").unwrap_or_default().split(['/', ' ']).collect();
    let is = |extensions: &[&str], programs: &[&str]| {
        Path::new(path).extension().is_some_and(|found| extensions.iter().any(|it| found == *it))
            || programs.iter().any(|program| interpreter.contains(program))
    };
    [
        (is(&[], &["busybox"]), Language::Busybox),
        (is(&["sh", "bash"], &["sh", "bash", "dash"]), Language::Shell),
        (is(&["py"], &["python", "python3"]), Language::Python),
        (is(&["pl", "pm"], &["perl"]), Language::Perl),
        (is(&["js", "mjs", "cjs"], &["node"]), Language::JavaScript),
        (is(&["c"], &[]) && path.starts_with(C_DIRECTORY), Language::C),
    ]
    .into_iter()
    .find_map(|(matches, language)| matches.then_some(language))
}

fn lint_python(paths: &[&str]) -> Result<()> {
    let directory = format!("{LINTERS}/python");
    if !Path::new(&directory).join("bin/ruff").exists() {
        run(Command::new(PYTHON)
            .args(["-m", "pip", "install", "--quiet", "--target", &directory])
            .args(PYTHON_LINTERS))?;
    }
    run(Command::new(format!("{directory}/bin/ruff")).args(["check", "--no-cache", "--"]).args(paths))?;
    // One program at a time, because scripts in different directories may have the same module name.
    paths.iter().filter(|path| !path.starts_with("tests/")).chain(&TYPED_TESTS).try_for_each(|path| {
        let mut mypy = Command::new(PYTHON);
        run(mypy.env("PYTHONPATH", &directory).args([
            "-m",
            "mypy",
            "--strict",
            "--cache-dir=target/linters/mypy",
            path,
        ]))
    })
}

fn lint_perl(paths: &[&str]) -> Result<()> {
    // The plugin, and the stand-in for its base class. Proxmox VE loads it in taint mode.
    let options = ["-T", "-Ipackaging/proxmox", "-Itests/cluster/proxmox", "-c"];
    paths.iter().try_for_each(|path| run(Command::new("perl").args(options).arg(path)))?;
    run(Command::new("perlcritic").args(["--profile=.perlcriticrc", "--quiet", "--"]).args(paths))
}

fn lint_c(path: &str) -> Result<()> {
    // Some warnings need the optimizer. The second option is one with which the sweep compiles these files.
    let options = ["-O1", "-fno-delete-null-pointer-checks", "-c", "-o", "/dev/null"];
    run(Command::new("cc").args(C_WARNINGS).args(options).arg(path))
}

fn lint_javascript(paths: &[&str]) -> Result<()> {
    let directory = format!("{LINTERS}/javascript");
    let eslint = format!("{directory}/node_modules/.bin/eslint");
    let config = format!("{directory}/eslint.config.mjs");
    let tsc = format!("{directory}/node_modules/.bin/tsc");
    if !Path::new(&eslint).exists() || !Path::new(&tsc).exists() {
        fs::create_dir_all(&directory)?;
        let options = ["install", "--ignore-scripts", "--no-audit", "--no-fund", "--prefix", &directory];
        run(Command::new("npm").args(options).args(JAVASCRIPT_LINTERS))?;
    }
    fs::write(&config, ESLINT_CONFIG)?;
    run(Command::new(eslint).args(["--max-warnings=0", "--config", &config, "--"]).args(paths))?;
    run(Command::new(tsc).args(["--project", CONSOLE_PROJECT]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_scripts_are_found_by_extension_or_interpreter_and_released_ones_are_exempt() {
        for (path, first_line, expected) in [
            ("ra/new", "#!/bin/sh", Some(Language::Shell)),
            (".ci/run", "#!/usr/bin/env bash", Some(Language::Shell)),
            ("tests/tools/kernel/init", "#!/bin/busybox sh", Some(Language::Busybox)),
            ("tests/tools/new.py", "import sys", Some(Language::Python)),
            ("packaging/new", "#!/usr/bin/python3 -u", Some(Language::Python)),
            ("src/daemon/transport/http/page/new.js", "", Some(Language::JavaScript)),
            ("packaging/proxmox/New.pm", "package New;", Some(Language::Perl)),
            ("tests/cluster/proxmox/new", "#!/usr/bin/perl -T", Some(Language::Perl)),
            ("tests/sweep/interception/new.c", "", Some(Language::C)),
            ("tests/tools/export_name.py", "", None),
            ("tests/golden/data/import/input.sh", "#!/bin/sh", None),
            ("src/lib.rs", "#![deny(missing_docs)]", None),
            ("README.md", "# shimai", None),
        ] {
            assert_eq!(language(path, first_line), expected, "{path}");
        }
    }
}
