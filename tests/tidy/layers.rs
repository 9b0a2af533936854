//! Dependencies of which a package may use only a part. Each `Cargo.toml` says which packages it may use at all.

use crate::repository::{Violation, assert_clean, lines, product_sources, top_module_of, violation};
use crate::rust_text::{Import, code_of, expand, has_word, imports, is_word};

/// A package, one of its dependencies, and the paths in that dependency that it may use.
const PARTS: &[(&str, &str, &[&str])] = &[
    ("wire", "checksums", &["Entry"]),
    ("pool_disks", "engine", &["offline", "pool_file"]),
    // `cli` reaches the daemon only through `control` and `api`. It uses `engine` for offline metadata, `wire` for
    // algorithm names, and `manager` for block devices and agent metadata, none of which need a daemon.
    ("cli", "engine", &["offline"]),
    ("cli", "wire", &["auth"]),
    (
        "cli",
        "model",
        &[
            "Error",
            "advice",
            "demo_build",
            "encoding",
            "error_kind",
            "finding",
            "generation_id",
            "interval",
            "lookup",
            "shell",
            "state",
            "text",
            "warning",
        ],
    ),
    (
        "cli",
        "manager",
        &[
            "Device",
            "agents::AgentHost",
            "agents::DEVICE_TIMEOUT_SECONDS",
            "agents::DeviceOrigin",
            "agents::FrontEnd",
            "agents::KernelDevice",
            "agents::RemovedDevices",
            "agents::ResourceDevices",
            "agents::check_devices_outlive_daemon",
            "agents::create_automatic_devices",
            "agents::disable_scheduler",
            "agents::guard_devices",
            "agents::local_devices",
            "agents::mount_users",
            "agents::selinux_breaks_nbd",
            "export_tls::ClientCredentials",
        ],
    ),
];

#[test]
fn packages_use_only_the_allowed_parts_of_their_dependencies() {
    assert_clean(product_sources(), forbidden_imports);
}

/// An unused permission would let a new import through unnoticed.
#[test]
fn every_allowed_import_is_used() {
    let files = product_sources();
    let mut unused = Vec::new();
    for (package, dependency, parts) in PARTS {
        let own = files.iter().filter(|(path, _)| top_module_of(path) == Some(package));
        let used: Vec<Import> = own.flat_map(|(_, text)| imports_from(dependency, &code_of(text))).collect();
        let unused_parts = parts.iter().filter(|part| !used.iter().any(|import| import.is_in(part)));
        unused.extend(unused_parts.map(|part| format!("{package} -> {dependency}::{part}")));
    }
    assert_eq!(unused, Vec::<String>::new());
}

#[test]
fn import_of_another_part_is_detected() {
    let allowed = "//! Words.\nuse shimai_engine::offline::{self, create_md};\nuse shimai_engine::{offline};\n";
    assert_eq!(forbidden_imports("src/cli/metadata.rs", allowed), []);
    let others =
        "//! Words.\nuse shimai_engine::{\n    offline::create_md,\n    Loop,\n};\nuse shimai_engine as engine;\n";
    assert_eq!(lines(forbidden_imports("src/cli/metadata.rs", others)), [4, 6]);
    assert_eq!(forbidden_imports("src/daemon/start.rs", others), []);
}

/// Code in the root package could use every layer.
#[test]
fn root_package_only_re_exports() {
    let (_, text) = product_sources().into_iter().find(|(path, _)| path == "src/lib.rs").expect("the root exists");
    let code = code_of(&text);
    let is_allowed =
        |line: &&str| line.trim().is_empty() || line.starts_with("#[") || line.starts_with("pub use shimai_");
    assert_eq!(code.lines().find(|line| !is_allowed(line)), None);
}

/// Returns the imports in a file that `PARTS` does not allow.
fn forbidden_imports(path: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text);
    let mut violations = Vec::new();
    for (package, dependency, parts) in PARTS.iter().filter(|(package, ..)| top_module_of(path) == Some(package)) {
        for import in imports_from(dependency, &code) {
            if !parts.iter().any(|part| import.is_in(part)) {
                violations.push(violation(
                    path,
                    import.line,
                    format!("{package} may not use {dependency}::{}", import.path),
                ));
            }
        }
        let renamed = code.lines().enumerate().filter(|(_, line)| has_word(line, &format!("shimai_{dependency} as")));
        violations
            .extend(renamed.map(|(index, _)| violation(path, index + 1, format!("{package} renames {dependency}"))));
    }
    violations
}

fn imports_from(dependency: &str, code: &str) -> Vec<Import> {
    imports(code, &format!("shimai_{dependency}::"))
}

/// Returns the imports that reach the crate root through `super::`.
pub(crate) fn super_imports(path: &str, code: &str) -> Vec<Import> {
    let inside = path.trim_start_matches("src/").trim_end_matches(".rs").trim_end_matches("/mod");
    let depth = inside.split('/').count();
    let mut found = Vec::new();
    for (at, _) in code.match_indices("super::") {
        if code[..at].ends_with(|c: char| is_word(c) || c == ':') {
            continue;
        }
        let mut after = at;
        let mut steps = 0;
        while code[after..].starts_with("super::") {
            (after, steps) = (after + "super::".len(), steps + 1);
        }
        if steps == depth + inline_modules(&code[..at]) {
            found.extend(expand(code, after, ""));
        }
    }
    found
}

/// Returns how many inline `mod` blocks are open at the end of `code`. rustfmt closes each in the column where it
/// opened.
fn inline_modules(code: &str) -> usize {
    let mut open: Vec<usize> = Vec::new();
    for line in code.lines() {
        let words = line.trim_start();
        let column = line.len() - words.len();
        let is_module = has_word(words, "mod") && words.trim_end().ends_with('{');
        if is_module {
            open.push(column);
        } else if words.starts_with('}') && open.last() == Some(&column) {
            open.pop();
        }
    }
    open.len()
}
