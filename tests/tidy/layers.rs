//! Which module may import which. Cargo enforces the rule between crates; this table also covers the root package.

use crate::repository::{Fault, assert_clean, fault, folder_of, folders_of_src, lines, product_sources};
use crate::rust_text::{Import, code_of, expand, has_word, imports, is_word};

/// The allowed imports of each top-level module, lowest layer first. A target is a top-level module or a path in one. A
/// module may always import itself.
const LAYERS: &[(&str, &[&str])] = &[
    ("model", &[]),
    // `io` is separate from the pure layers. It needs `model` because only its clock creates `model::time::Instant`s.
    ("io", &["model"]),
    ("metadata", &["model"]),
    ("wire", &["model"]),
    ("config", &["model"]),
    ("control", &["model"]),
    ("activity_log", &["model"]),
    ("bitmap", &["model"]),
    ("generation", &["model"]),
    ("nbd", &[]),
    // `cluster` receives the state of volumes as plain values, without importing replication code.
    ("cluster", &["model"]),
    ("watch", &["model", "control", "cluster"]),
    ("replica", &["model", "metadata", "wire", "control", "activity_log", "bitmap", "generation"]),
    ("engine", &["model", "io", "metadata", "wire", "control", "nbd", "replica"]),
    // The I/O layer of `cluster`: members, agents, addresses. It knows nothing of replicas; `daemon` connects the two.
    ("manager", &["model", "io", "cluster"]),
    (
        "daemon",
        &["model", "io", "metadata", "wire", "config", "control", "replica", "engine", "cluster", "manager", "watch"],
    ),
    // `cli` reaches the daemon only through `control`. It uses `engine` for offline metadata and limits, `wire` for
    // algorithm names, and `manager` for block devices and agent metadata, none of which need a daemon.
    (
        "cli",
        &[
            "model::state",
            "model::generation_id",
            "model::ids",
            "model::text",
            "io",
            "metadata",
            "wire::auth",
            "config",
            "control",
            "nbd",
            "cluster",
            "engine::offline",
            "engine::PEERS_MAX",
            "manager::Device",
            "manager::agents::Host",
            "watch",
        ],
    ),
    ("bin", &["cli", "daemon"]),
];

#[test]
fn imports_point_down_only() {
    assert_clean(product_sources(), arrows_up);
}

#[test]
fn the_table_of_layers_names_every_folder_once_and_has_no_cycle() {
    for (row, (folder, below)) in LAYERS.iter().enumerate() {
        let earlier = &LAYERS[..row];
        assert!(earlier.iter().all(|(other, _)| other != folder), "{folder} stands in two rows");
        for target in *below {
            let above = target.split("::").next();
            assert!(earlier.iter().any(|(other, _)| Some(*other) == above), "{folder} -> {target} does not point down");
        }
    }
    for folder in folders_of_src() {
        assert!(LAYERS.iter().any(|(known, _)| *known == folder), "src/{folder} has no row in the table");
    }
}

/// An unused permission would let a new import through unnoticed.
#[test]
fn every_allowed_import_is_used() {
    let files = product_sources();
    let mut unused = Vec::new();
    for (folder, below) in LAYERS.iter().filter(|(folder, _)| *folder != "bin") {
        let own = files.iter().filter(|(path, _)| folder_of(path) == Some(folder));
        let used: Vec<Import> = own.flat_map(|(path, text)| imported_layers(path, &code_of(text))).collect();
        let idle = below.iter().filter(|target| !used.iter().any(|import| import.is_in(target)));
        unused.extend(idle.map(|target| format!("{folder} -> {target}")));
    }
    assert_eq!(unused, Vec::<String>::new());
}

#[test]
fn an_import_by_crate_name_is_checked_too() {
    let by_name = "//! Words.\nuse shimai_model::ids;\nuse shimai_manager::Manager;\n";
    assert_eq!(lines(arrows_up("src/replica/peer.rs", by_name)), [3]);
    assert_eq!(lines(arrows_up("crates/cluster/src/state.rs", by_name)), [3]);
    assert_eq!(arrows_up("crates/cluster/src/state.rs", "//! Words.\nuse crate::config::Options;\n"), []);
}

#[test]
fn crate_root_only_declares_modules() {
    assert_clean(product_sources(), root_contents);
    let planted =
        "//! Words.\n\npub mod wire;\n#[allow(unsafe_code, reason = \"io\")]\npub mod io;\nuse engine::Loop;\n";
    assert_eq!(lines(root_contents("src/lib.rs", planted)), [6]);
}

#[test]
fn upward_import_is_detected() {
    let up = "//! Words.\nuse crate::model::ids::NodeId;\nuse crate::engine::Loop;\n";
    assert_eq!(lines(arrows_up("src/wire/data.rs", up)), [3]);
    let grouped = "//! Words.\nuse crate::{\n    model::ids::NodeId,\n    nbd::{self, Export},\n};\n";
    assert_eq!(lines(arrows_up("src/replica/peer.rs", grouped)), [4]);
    let inline = "//! Words.\nfn f() { crate::daemon::start() }\n";
    assert_eq!(lines(arrows_up("src/engine.rs", inline)), [2]);
    assert_eq!(lines(arrows_up("src/bin/shimaid.rs", "//! Words.\nfn main() { shimai::engine::run() }\n")), [2]);
    let within_reach = "//! Words.\nuse crate::engine::offline::{self, create_md};\nuse crate::engine::{offline};\n";
    assert_eq!(arrows_up("src/cli/metadata.rs", within_reach), []);
    let beside_it =
        "//! Words.\nuse crate::engine::{\n    offline::create_md,\n    resource::Loop,\n};\nuse crate::engine;\n";
    assert_eq!(lines(arrows_up("src/cli/metadata.rs", beside_it)), [4, 6]);
    let climbing = "//! Words.\nuse super::super::engine::Loop;\nuse super::framing;\n\nmod inner {\n    use super::super::engine;\n    use super::super::super::engine;\n}\n";
    assert_eq!(lines(arrows_up("src/wire/data.rs", climbing)), [2, 7]);
    assert_eq!(lines(arrows_up("src/wire/mod.rs", "//! Words.\nuse super::{model::ids, engine::Loop};\n")), [2]);
    assert_eq!(lines(arrows_up("src/wire.rs", "//! Words.\nuse super::engine;\n")), [2]);
    for renamed in ["use crate as shimai;", "use crate::{self as shimai};", "extern crate self as shimai;"] {
        assert_eq!(lines(arrows_up("src/wire/data.rs", &format!("//! Words.\n{renamed}\n"))), [2], "{renamed}");
    }
    let down =
        "//! See crate::engine.\nuse crate::model::{ids, time};\nuse crate::wire::{data::{Head, Tail}, framing};\n";
    assert_eq!(arrows_up("src/replica/mod.rs", down), []);
}

/// Returns the imports in a file that `LAYERS` does not allow.
fn arrows_up(path: &str, text: &str) -> Vec<Fault> {
    let Some(folder) = folder_of(path) else { return Vec::new() };
    let below = LAYERS.iter().find(|(name, _)| *name == folder).map_or(&[][..], |(_, below)| below);
    let code = code_of(text);
    let mut found = imported_layers(path, &code);
    found.retain(|import| !import.is_in(folder) && LAYERS.iter().any(|(name, _)| import.is_in(name)));
    found.retain(|import| !below.iter().any(|target| import.is_in(target)));
    found.sort_by_key(|import| import.line);
    // Report a nested import group only once.
    found.dedup_by(|one, other| one.line == other.line && one.folder() == other.folder());
    let arrow = |import: Import| fault(path, import.line, format!("{folder} -> {} points up or sideways", import.path));
    let mut faults: Vec<Fault> = found.into_iter().map(arrow).collect();
    for (number, line) in code.lines().enumerate() {
        if ["crate as", "crate::{self as", "crate self as"].iter().any(|words| has_word(line, words)) {
            faults.push(fault(path, number + 1, "the root goes by no other name".into()));
        }
    }
    faults
}

/// What a file imports from outside its own module, as paths from the root of the library.
fn imported_layers(path: &str, code: &str) -> Vec<Import> {
    let mut found = Vec::new();
    if path.starts_with("src/") {
        found.extend(imports(code, if path.starts_with("src/bin/") { "shimai::" } else { "crate::" }));
        found.extend(climbs(path, code));
    }
    for (layer, _) in LAYERS {
        let by_crate_name = imports(code, &format!("shimai_{layer}::")).into_iter();
        found.extend(by_crate_name.map(|import| Import { path: format!("{layer}::{}", import.path), ..import }));
    }
    found
}

/// Returns the imports that reach the crate root through `super::`.
fn climbs(path: &str, code: &str) -> Vec<Import> {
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
fn root_contents(path: &str, text: &str) -> Vec<Fault> {
    if path != "src/lib.rs" {
        return Vec::new();
    }
    let code = code_of(text);
    let strange = code.lines().enumerate().filter(|(_, line)| {
        let declares =
            line.strip_prefix("pub mod ").or_else(|| Some(line.strip_prefix("pub use shimai_")?.split_once(" as ")?.1));
        let declares = declares.and_then(|rest| rest.strip_suffix(';'));
        !declares.is_some_and(|name| name.chars().all(is_word)) && !line.starts_with("#[") && !line.trim().is_empty()
    });
    strange.map(|(number, line)| fault(path, number + 1, format!("`{line}`: the root declares folders"))).collect()
}
