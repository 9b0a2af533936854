//! Errors have types. The number of signatures with `Result<_, String>` may only fall.

use crate::repository::{product_sources, sources};
use crate::rust_text::{code_of, without_tests};

/// Lower it when a signature goes away; never raise it.
const STRING_ERRORS_MAX: usize = 31;

#[test]
fn product_has_few_string_errors() {
    let files = product_sources()
        .into_iter()
        .chain(sources("csi", "rs"))
        .filter(|(path, _)| !path.contains("/tests/") && !path.ends_with("/tests.rs"));
    let counts = files.map(|(path, text)| (path, string_errors(without_tests(&code_of(&text)))));
    let counts: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
    let total: usize = counts.iter().map(|(_, count)| count).sum();
    assert!(total <= STRING_ERRORS_MAX, "{total} results have a String as their error: {counts:?}");
}

#[test]
fn string_error_is_counted_however_it_is_nested() {
    for (code, count) in [
        ("Result<(), String>", 1),
        ("Result<\n    Box<dyn Fn() -> u8>,\n    String,\n>", 1),
        ("Result<Result<Vec<u8>, String>, String>", 2),
        ("Result<BTreeMap<String, String>, Error> io::Result<String> io::Result<(u8, String)>", 0),
    ] {
        assert_eq!(string_errors(code), count, "{code}");
    }
}

fn string_errors(code: &str) -> usize {
    let code: String = code.replace("->", "").split_whitespace().collect();
    let has_string_error = |arguments: &&str| {
        let mut depth = 1;
        let end = arguments.find(|c: char| {
            depth += i32::from(c == '<') - i32::from(c == '>');
            depth == 0
        });
        end.is_some_and(|end| arguments[..end].trim_end_matches(',').ends_with(",String"))
    };
    code.match_indices("Result<").map(|(at, start)| &code[at + start.len()..]).filter(has_string_error).count()
}
