//! Pure modules use no clock, file, socket, thread, process or randomness.

use std::fs;

use crate::repository::{Violation, assert_clean, lines, product_sources, root, sources, top_module_of, violation};
use crate::rust_text::{code_of, has_word, imports, without_strings, without_tests};

/// The modules that may not use clocks, files, sockets, threads, processes, async or randomness.
const PURE: &[&str] = &[
    "model",
    "metadata",
    "wire",
    "config",
    "control",
    "activity_log",
    "bitmap",
    "checksums",
    "generation",
    "replica",
    "nbd",
    "cluster",
    "orders",
    "pacemaker",
    "watch",
];

/// The standard library modules that pure code may use. They do not depend on the environment.
const PURE_STD: &[&str] = &[
    "array",
    "borrow",
    "cell",
    "cmp",
    "collections",
    "error",
    "fmt",
    "hint",
    "iter",
    "marker",
    "mem",
    "ops",
    "ptr",
    "slice",
    "str",
    "sync",
    "time",
];

/// The other packages that pure ones may depend on, such as buffers, parsers and digests.
const PURE_CRATES: &[&str] = &[
    "bytes",
    "calendar",
    "crc",
    "crc32c",
    "encoding_rs",
    "glob",
    "hex",
    "hmac",
    "lz4_flex",
    "md-5",
    "percent-encoding",
    "quick-xml",
    "regex-automata",
    "regex-syntax",
    // For AES-GCM. Its module `rand` is a forbidden word.
    "ring",
    "serde",
    "serde_json",
    "sha1",
    "sha2",
    // For its views. Only its client does I/O.
    "shimai-api",
    "slab",
    "strsim",
    "thiserror",
    "unicode-width",
];

/// The words forbidden in pure code, each with advice on the alternative.
const IMPURE_WORDS: &[(&str, &str)] = &[
    ("Instant::now", "time is an argument"),
    ("now_utc", "time is an argument"),
    ("SystemTime", "time is an argument"),
    ("HashMap", "BTreeMap: order must not depend on the run"),
    ("HashSet", "BTreeSet: order must not depend on the run"),
    ("async", "futures stay in engine, daemon and io"),
    ("await", "futures stay in engine, daemon and io"),
    ("glob::glob", "the caller lists the files"),
    ("rand", "randomness is a seed or an event"),
    ("static mut", "state has an owner"),
    ("thread_local", "state has an owner"),
    ("OnceLock", "state has an owner"),
    ("LazyLock", "state has an owner"),
    ("Mutex", "one owner, no locks"),
    ("RwLock", "one owner, no locks"),
    ("Condvar", "one owner, no locks"),
    ("mpsc", "ask for an action"),
    ("atomic", "one owner, one loop"),
    ("println", "ask for an action"),
    ("eprintln", "ask for an action"),
];

/// The only exempt file. It reads once which mutant to enable, and compiles to nothing without the `mutants` feature.
const PURE_EXCEPTION: &str = "src/model/mutants.rs";

#[test]
fn pure_modules_use_no_io_clock_or_randomness() {
    assert_clean(product_sources(), impurities);
}

#[test]
fn pure_packages_depend_only_on_pure_ones() {
    assert_clean(manifests(), impure_dependencies);
}

#[test]
fn impure_dependency_is_detected() {
    let manifest = "[dependencies]\nshimai-activity-log.workspace = true\nshimai-io.workspace = true\n# Why.\n\
                    nix = \"1\"\nslab = \"1\"\n[dev-dependencies]\ntokio = \"1\"\n[target.a.dependencies]\nlibc = \"1\"\n";
    assert_eq!(lines(impure_dependencies("src/replica/Cargo.toml", manifest)), [3, 5, 10]);
    assert_eq!(impure_dependencies("src/engine/Cargo.toml", manifest), []);
}

/// An unused permission would let a new import through unnoticed.
#[test]
fn everything_allowed_in_pure_code_is_used() {
    let files = product_sources();
    let pure: Vec<String> = files.iter().filter(|(path, _)| is_pure(path)).map(|(_, text)| code_of(text)).collect();
    let manifests = manifests();
    let used: Vec<_> =
        manifests.iter().filter(|(path, _)| is_pure(path)).flat_map(|(_, text)| dependencies(text)).collect();
    for name in PURE_CRATES {
        assert!(used.iter().any(|(_, used)| used == name), "no pure module uses {name}");
    }
    for module in PURE_STD {
        assert!(pure.iter().any(|code| imports(code, "std::").iter().any(|import| import.is_in(module))), "{module}");
    }
    assert!(
        fs::read_to_string(root().join(PURE_EXCEPTION)).is_ok_and(|text| text.contains("std::env")),
        "the exception is no longer needed"
    );
}

#[test]
fn a_planted_clock_in_pure_code_is_caught() {
    let clock = "//! Words.\nlet now = std::time::Instant::now();\n";
    assert_eq!(lines(impurities("src/replica/peer.rs", clock)), [2]);
    assert_eq!(lines(impurities("src/wire/mod.rs", "use std::{fmt, net::IpAddr};\n")), [1]);
    assert_eq!(impurities("src/engine/resource.rs", clock), []);
    let sample = [
        "let home = std::env::var(\"HOME\");",
        "use std::os::fd::AsFd;",
        "use std as s;",
        "use ring::rand::SystemRandom;",
        "static SEEN: std::sync::OnceLock<u32> = std::sync::OnceLock::new();",
        "static COUNT: AtomicU64 = std::sync::atomic::AtomicU64::new(0);",
        "let later = async { 1 };",
        "let later = async move { 1 };",
        "let now = later.await;",
    ];
    for line in sample {
        let violations = impurities("src/replica/peer.rs", &format!("//! Words.\n{line}\n"));
        assert!(
            !violations.is_empty() && violations.iter().all(|violation| violation.line == 2),
            "{line}: {violations:?}"
        );
        assert_eq!(impurities(PURE_EXCEPTION, line), [], "the exception");
    }
    let group = "//! Words.\nuse std::{\n    collections::BTreeMap,\n    fmt,\n    sync::{\n        Arc,\n        RwLock,\n    },\n    fs,\n};\n";
    assert_eq!(lines(impurities("src/wire/mod.rs", group)), [7, 9]);
    let pure = "//! Words.\nuse std::{cmp, collections::BTreeMap, sync::Arc};\nuse bytes::Bytes;\n";
    assert_eq!(impurities("src/wire/mod.rs", pure), []);
    let only_in_tests =
        "//! HashMap.\nfn operand() {}\n#[cfg(test)]\nmod tests {\n    use std::collections::HashMap;\n}\n";
    assert_eq!(impurities("src/bitmap/mod.rs", only_in_tests), []);
}

/// Returns the forbidden imports and words in a pure module's file. Test modules are exempt.
fn impurities(path: &str, text: &str) -> Vec<Violation> {
    if !is_pure(path) || path == PURE_EXCEPTION || path.ends_with("/tests.rs") || path.contains("/tests/") {
        return Vec::new();
    }
    let code = code_of(text);
    let code = without_tests(&code);
    let mut violations = Vec::new();
    for import in imports(code, "std::") {
        if !PURE_STD.iter().any(|module| import.is_in(module)) {
            violations.push(violation(path, import.line, format!("`std::{}` in a pure folder", import.path)));
        }
    }
    for (number, line) in code.lines().enumerate() {
        let plain = without_strings(line);
        let words = IMPURE_WORDS.iter().filter(|(word, _)| has_word(&plain, word));
        violations.extend(
            words.map(|(word, instead)| violation(path, number + 1, format!("`{word}` in a pure folder: {instead}"))),
        );
        if has_word(&plain, "std as") {
            violations.push(violation(path, number + 1, "the standard library goes by no other name".into()));
        }
    }
    violations.sort_by_key(|violation| violation.line);
    violations
}

fn is_pure(path: &str) -> bool {
    top_module_of(path).is_some_and(|module_name| PURE.contains(&module_name))
}

fn manifests() -> Vec<(String, String)> {
    sources("src", "toml")
}

fn impure_dependencies(path: &str, manifest: &str) -> Vec<Violation> {
    let is_allowed = |name: &str| {
        PURE_CRATES.contains(&name)
            || name.strip_prefix("shimai-").is_some_and(|it| PURE.contains(&&*it.replace('-', "_")))
    };
    let impure = dependencies(manifest).into_iter().filter(|(_, name)| is_pure(path) && !is_allowed(name));
    impure.map(|(line, name)| violation(path, line, format!("a pure package depends on `{name}`"))).collect()
}

/// The line and name of each dependency in a manifest, without those of the tests.
fn dependencies(manifest: &str) -> Vec<(usize, &str)> {
    let mut is_inside = false;
    let mut found = Vec::new();
    for (index, line) in manifest.lines().enumerate() {
        if line.starts_with('[') {
            is_inside = line.ends_with("dependencies]") && !line.ends_with("dev-dependencies]");
        } else if is_inside && line.starts_with(char::is_alphabetic) {
            found.extend(line.split(['.', ' ']).next().map(|name| (index + 1, name)));
        }
    }
    found
}
