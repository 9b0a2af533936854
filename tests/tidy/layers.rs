//! Which module may import which. Cargo enforces the rule between crates; this table also covers the root package.

use crate::repository::{Violation, assert_clean, lines, product_sources, top_module_of, top_modules, violation};
use crate::rust_text::{Import, code_of, expand, has_word, imports, is_word};

/// The allowed imports of each top-level module, lowest layer first. A target is a top-level module or a path in one. A
/// module may always import itself.
const LAYERS: &[(&str, &[&str])] = &[
    ("model", &[]),
    // `io` is separate from the pure layers. It needs `model` because only its clock creates `model::time::Instant`s.
    ("io", &["model"]),
    // Other programs use `api` without the daemon.
    ("api", &["model"]),
    ("metadata", &["model"]),
    ("checksums", &["model"]),
    ("wire", &["model", "checksums::Entry"]),
    ("config", &["model"]),
    ("control", &["model"]),
    ("activity_log", &["model"]),
    ("bitmap", &["model"]),
    ("generation", &["model"]),
    ("nbd", &[]),
    // `cluster` receives the state of volumes as plain values, without importing replication code.
    ("cluster", &["model"]),
    ("released", &["api", "cluster"]),
    ("watch", &["model", "api", "released", "control", "cluster"]),
    ("replica", &["model", "metadata", "wire", "control", "activity_log", "bitmap", "checksums", "generation"]),
    ("engine", &["model", "io", "checksums", "metadata", "wire", "control", "nbd", "replica"]),
    ("client", &["io", "control", "nbd"]),
    ("backup", &["model", "io", "control", "nbd", "client"]),
    ("pool_disks", &["io", "cluster", "engine::offline", "engine::pool_file"]),
    // The I/O layer of `cluster`: members, agents, addresses. It knows nothing of replicas; `daemon` connects the two.
    ("manager", &["model", "io", "cluster"]),
    (
        "daemon",
        &[
            "api",
            "released",
            "backup",
            "model",
            "io",
            "checksums",
            "metadata",
            "wire",
            "config",
            "control",
            "replica",
            "engine",
            "cluster",
            "manager",
            "watch",
            "pool_disks",
        ],
    ),
    // `cli` reaches the daemon only through `control`. It uses `engine` for offline metadata, `wire` for
    // algorithm names, and `manager` for block devices and agent metadata, none of which need a daemon.
    (
        "cli",
        &[
            "api",
            "released",
            "model::state",
            "model::generation_id",
            "model::text",
            "io",
            "metadata",
            "wire::auth",
            "config",
            "control",
            "nbd",
            "cluster",
            "client",
            "backup",
            "engine::offline",
            "pool_disks",
            "manager::Device",
            "manager::agents::AgentHost",
            "manager::agents::DEVICE_TIMEOUT_SECONDS",
            "manager::agents::FrontEnd",
            "manager::agents::KernelDevice",
            "manager::agents::check_devices_outlive_daemon",
            "manager::agents::guard_devices",
            "manager::agents::local_devices",
            "manager::export_tls::ClientCredentials",
            "watch",
        ],
    ),
    ("bin", &["cli", "daemon"]),
];

#[test]
fn imports_point_down_only() {
    assert_clean(product_sources(), forbidden_imports);
}

#[test]
fn the_table_of_layers_names_every_folder_once_and_has_no_cycle() {
    for (row, (module_name, below)) in LAYERS.iter().enumerate() {
        let earlier = &LAYERS[..row];
        assert!(earlier.iter().all(|(other, _)| other != module_name), "{module_name} is listed twice");
        for target in *below {
            let above = target.split("::").next();
            assert!(
                earlier.iter().any(|(other, _)| Some(*other) == above),
                "{module_name} -> {target} does not point down"
            );
        }
    }
    for module_name in top_modules() {
        assert!(LAYERS.iter().any(|(known, _)| *known == module_name), "src/{module_name} has no row in the table");
    }
}

/// An unused permission would let a new import through unnoticed.
#[test]
fn every_allowed_import_is_used() {
    let files = product_sources();
    let mut unused = Vec::new();
    for (module_name, below) in LAYERS.iter().filter(|(module_name, _)| *module_name != "bin") {
        let own = files.iter().filter(|(path, _)| top_module_of(path) == Some(module_name));
        let used: Vec<Import> = own.flat_map(|(path, text)| imported_layers(path, &code_of(text))).collect();
        let unused_rules = below.iter().filter(|target| !used.iter().any(|import| import.is_in(target)));
        unused.extend(unused_rules.map(|target| format!("{module_name} -> {target}")));
    }
    assert_eq!(unused, Vec::<String>::new());
}

#[test]
fn an_import_by_crate_name_is_checked_too() {
    let by_name = "//! Words.\nuse shimai_model::ids;\nuse shimai_manager::Manager;\n";
    assert_eq!(lines(forbidden_imports("src/replica/peer.rs", by_name)), [3]);
    assert_eq!(lines(forbidden_imports("crates/cluster/src/state/mod.rs", by_name)), [3]);
    assert_eq!(forbidden_imports("crates/cluster/src/state/mod.rs", "//! Words.\nuse crate::config::Options;\n"), []);
}

#[test]
fn crate_root_only_declares_modules() {
    assert_clean(product_sources(), root_contents);
    let sample =
        "//! Words.\n\npub mod wire;\n#[allow(unsafe_code, reason = \"io\")]\npub mod io;\nuse engine::Loop;\n";
    assert_eq!(lines(root_contents("src/lib.rs", sample)), [6]);
}

#[test]
fn upward_import_is_detected() {
    let up = "//! Words.\nuse crate::model::ids::NodeId;\nuse crate::engine::Loop;\n";
    assert_eq!(lines(forbidden_imports("src/wire/data.rs", up)), [3]);
    let grouped = "//! Words.\nuse crate::{\n    model::ids::NodeId,\n    nbd::{self, Export},\n};\n";
    assert_eq!(lines(forbidden_imports("src/replica/peer.rs", grouped)), [4]);
    let inline = "//! Words.\nfn f() { crate::daemon::start() }\n";
    assert_eq!(lines(forbidden_imports("src/engine.rs", inline)), [2]);
    assert_eq!(
        lines(forbidden_imports("src/bin/shimaid.rs", "//! Words.\nfn main() { shimai::engine::run() }\n")),
        [2]
    );
    let within_reach = "//! Words.\nuse crate::engine::offline::{self, create_md};\nuse crate::engine::{offline};\n";
    assert_eq!(forbidden_imports("src/cli/metadata.rs", within_reach), []);
    let sibling =
        "//! Words.\nuse crate::engine::{\n    offline::create_md,\n    resource::Loop,\n};\nuse crate::engine;\n";
    assert_eq!(lines(forbidden_imports("src/cli/metadata.rs", sibling)), [4, 6]);
    let via_super = "//! Words.\nuse super::super::engine::Loop;\nuse super::framing;\n\nmod inner {\n    use super::super::engine;\n    use super::super::super::engine;\n}\n";
    assert_eq!(lines(forbidden_imports("src/wire/data.rs", via_super)), [2, 7]);
    assert_eq!(
        lines(forbidden_imports("src/wire/mod.rs", "//! Words.\nuse super::{model::ids, engine::Loop};\n")),
        [2]
    );
    assert_eq!(lines(forbidden_imports("src/wire.rs", "//! Words.\nuse super::engine;\n")), [2]);
    for renamed in ["use crate as shimai;", "use crate::{self as shimai};", "extern crate self as shimai;"] {
        assert_eq!(lines(forbidden_imports("src/wire/data.rs", &format!("//! Words.\n{renamed}\n"))), [2], "{renamed}");
    }
    let down =
        "//! See crate::engine.\nuse crate::model::{ids, time};\nuse crate::wire::{data::{Head, Tail}, framing};\n";
    assert_eq!(forbidden_imports("src/replica/mod.rs", down), []);
}

/// Returns the imports in a file that `LAYERS` does not allow.
fn forbidden_imports(path: &str, text: &str) -> Vec<Violation> {
    let Some(module_name) = top_module_of(path) else { return Vec::new() };
    let below = LAYERS.iter().find(|(name, _)| *name == module_name).map_or(&[][..], |(_, below)| below);
    let code = code_of(text);
    let mut found = imported_layers(path, &code);
    found.retain(|import| !import.is_in(module_name) && LAYERS.iter().any(|(name, _)| import.is_in(name)));
    found.retain(|import| !below.iter().any(|target| import.is_in(target)));
    found.sort_by_key(|import| import.line);
    // Report a nested import group only once.
    found.dedup_by(|one, other| one.line == other.line && one.top_module() == other.top_module());
    let forbidden = |import: Import| {
        violation(path, import.line, format!("{module_name} -> {} points up or sideways", import.path))
    };
    let mut violations: Vec<Violation> = found.into_iter().map(forbidden).collect();
    for (number, line) in code.lines().enumerate() {
        if ["crate as", "crate::{self as", "crate self as"].iter().any(|words| has_word(line, words)) {
            violations.push(violation(path, number + 1, "the root goes by no other name".into()));
        }
    }
    violations
}

/// What a file imports from outside its own module, as paths from the root of the library.
fn imported_layers(path: &str, code: &str) -> Vec<Import> {
    let mut found = Vec::new();
    if path.starts_with("src/") {
        found.extend(imports(code, if path.starts_with("src/bin/") { "shimai::" } else { "crate::" }));
        found.extend(super_imports(path, code));
    }
    for (layer, _) in LAYERS {
        let by_crate_name = imports(code, &format!("shimai_{layer}::")).into_iter();
        found.extend(by_crate_name.map(|import| Import { path: format!("{layer}::{}", import.path), ..import }));
    }
    found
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
        let (mut after, mut steps) = (at, 0);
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

/// Checks that `src/lib.rs` only declares modules, because it is exempt from `LAYERS`.
fn root_contents(path: &str, text: &str) -> Vec<Violation> {
    if path != "src/lib.rs" {
        return Vec::new();
    }
    let code = code_of(text);
    let unexpected = code.lines().enumerate().filter(|(_, line)| {
        let declares = line
            .trim_start_matches("pub ")
            .strip_prefix("mod ")
            .or_else(|| Some(line.strip_prefix("pub use shimai_")?.split_once(" as ")?.1));
        let declares = declares.and_then(|rest| rest.strip_suffix(';'));
        !declares.is_some_and(|name| name.chars().all(is_word)) && !line.starts_with("#[") && !line.trim().is_empty()
    });
    unexpected
        .map(|(number, line)| violation(path, number + 1, format!("`{line}`: the root declares folders")))
        .collect()
}
