//! The layers of `src/daemon`: each top-level module imports only from those below it.

use crate::layers::super_imports;
use crate::repository::{Violation, assert_clean, lines, product_sources, violation};
use crate::rust_text::{code_of, imports};

/// The top-level modules, lowest first.
const LAYERS: &[&str] = &[
    "settings",
    "host",
    "resources",
    "devices",
    "storage",
    "monitoring",
    "member",
    "node",
    "service",
    "transport",
    "start",
    "tests",
    "mod",
];

#[test]
fn imports_in_the_daemon_point_down() {
    assert_clean(product_sources(), forbidden_imports);
}

#[test]
fn upward_import_and_unlisted_module_are_detected() {
    let found = |file: &str, text: &str| lines(forbidden_imports(&format!("src/daemon/{file}"), text));
    let text = "use crate::host::error;\nuse crate::{service};\nuse super::node::Node;\nuse crate::run;\n";
    assert_eq!(found("storage/probe.rs", text), [2, 4]);
    assert_eq!(found("storage/mod.rs", text), [2, 3, 4]);
    assert_eq!(found("loose.rs", ""), [1]);
}

fn layer_of(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| *layer == module)
}

fn forbidden_imports(path: &str, text: &str) -> Vec<Violation> {
    let Some(file) = path.strip_prefix("src/daemon/") else { return Vec::new() };
    let module = file.split(['/', '.']).next().unwrap_or_default();
    let Some(layer) = layer_of(module) else {
        return vec![violation(path, 1, format!("{module} is not in the list of layers"))];
    };
    let code = code_of(text);
    let mut found = [imports(&code, "crate::"), super_imports(file, &code)].concat();
    found.retain(|import| layer_of(import.top_module()).is_none_or(|target| target > layer));
    found.sort_by_key(|import| import.line);
    found.iter().map(|import| violation(path, import.line, format!("{module} -> {} points up", import.path))).collect()
}
