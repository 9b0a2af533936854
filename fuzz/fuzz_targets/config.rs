//! Fuzzes the configuration parser with one or more files. The input must be rejected with a message, or its dump must
//! parse back to the same configuration.
//!
//! ```text
//!   the main file, which may include the others
//!   %%% a.res
//!   another one
//! ```
#![no_main]

use std::collections::BTreeMap;

use libfuzzer_sys::fuzz_target;
use shimai::config::{Config, MemoryFiles, SupportedLimits, lint_foreign};

/// The main file.
const FILE: &str = "shimai.conf";
/// Begins the line that names the next file.
const NEXT_FILE: &[u8] = b"%%% ";
/// The name of the local node.
const NODE: &str = "alpha";

fuzz_target!(|input: &[u8]| {
    let _ = lint_foreign(FILE, &String::from_utf8_lossy(input), &[(NODE.into(), [10, 0, 0, 1].into())]);
    let config = match Config::load(FILE, &files(input)) {
        Ok(config) => config,
        Err(errors) => {
            assert!(!errors.is_empty(), "a rejected configuration must have an error");
            errors.iter().for_each(|error| assert!(!error.to_string().is_empty(), "an error must have a message"));
            return;
        }
    };
    let _ = config.lint(None, &SupportedLimits::default());
    for resource in config.resources() {
        let _ = config.resolve(&resource.name, NODE);
    }
    let text = config.dump(NODE);
    // The dump refers to its template files, so keep the other files.
    let mut with_dump = files(input);
    with_dump.0.insert(FILE.to_owned(), text.clone().into_bytes());
    match Config::load(FILE, &with_dump) {
        Ok(again) => {
            assert_eq!(without_comments(&again.dump(NODE)), without_comments(&text), "a dump must round-trip")
        }
        Err(errors) => panic!("our own dump is refused: {}\n{text}", errors[0]),
    }
});

/// Returns the lines that are not comments. Comments contain line numbers, which differ between dumps.
fn without_comments(text: &str) -> Vec<&str> {
    text.lines().filter(|line| !line.trim_start().starts_with('#')).collect()
}

fn files(input: &[u8]) -> MemoryFiles {
    let mut files = BTreeMap::new();
    let mut name = FILE.to_owned();
    for line in input.split_inclusive(|&byte| byte == b'\n') {
        match line.strip_prefix(NEXT_FILE) {
            Some(next) => name = String::from_utf8_lossy(next.trim_ascii()).into_owned(),
            None => files.entry(name.clone()).or_insert_with(Vec::new).extend_from_slice(line),
        }
    }
    MemoryFiles(files)
}
