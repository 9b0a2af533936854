//! Checks the cargo commands in the documentation. They take hours and would run this test again, so only the steps,
//! tests and variables that they name are looked up.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

/// Returns the concatenated text of all files with `extension` at or under a workspace path.
fn text_of(path: &Path, extension: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    match fs::read_dir(&path) {
        Ok(entries) => entries.map(|entry| text_of(&entry.unwrap().path(), extension)).collect(),
        Err(_) if path.extension().is_some_and(|it| it == extension) => fs::read_to_string(path).unwrap_or_default(),
        Err(_) => String::new(),
    }
}

/// Checks that everything named in the command `line` exists. `tests` is the source text of all tests and benchmarks.
fn check_command(line: &str, tests: &str) -> Result<()> {
    let (variables, command) = line.split_once("cargo ").unwrap_or_default();
    for (name, _) in variables.split(' ').filter_map(|it| it.split_once('=')) {
        ensure!(tests.contains(&format!("\"{name}\"")), "no test reads {name}");
    }
    // Two spaces or `#` start a remark.
    match command
        .split(' ')
        .take_while(|it| !["", "#"].contains(it))
        .filter(|it| *it != "--release")
        .collect::<Vec<_>>()[..]
    {
        ["xtask", ref arguments @ ..] => drop(crate::parse_arguments(arguments)?),
        ["test", "--test", target, ref rest @ ..] => {
            let source = ["", ".rs"].map(|end| text_of(format!("tests/{target}{end}").as_ref(), "rs")).concat();
            ensure!(!source.is_empty(), "there is no test {target}");
            ensure!(rest.iter().all(|it| it.starts_with('-') || source.contains(it)), "{target} has no such name");
        }
        _ => {}
    }
    Ok(())
}

#[test]
fn steps_tests_and_variables_that_the_pages_name_are_there() {
    let tests = ["tests", "xtask/src/bench"].map(|it| text_of(it.as_ref(), "rs")).concat();
    let pages = ["README.md", "README.ja.md", "ARCHITECTURE.md", "benches", "docs"]
        .map(|it| text_of(it.as_ref(), "md"))
        .concat();
    let lines: Vec<&str> = pages.split(['`', '\n']).filter(|it| it.contains("cargo ")).collect();
    assert!(lines.len() > 30, "{lines:?}");
    let errors = lines.iter().filter_map(|line| Some(format!("{line}: {}", check_command(line, &tests).err()?)));
    assert_eq!(errors.collect::<Vec<_>>(), [""; 0]);
    for invalid_commands in [
        "cargo xtask full sin",
        "cargo test --test sin",
        "cargo test --test sim one_sead",
        "SHIMAI_SIN=1 cargo xtask test",
    ] {
        assert!(check_command(invalid_commands, &tests).is_err(), "{invalid_commands}");
    }
}
