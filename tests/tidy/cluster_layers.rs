//! The layers of `src/cluster`: each top-level folder imports only from those below it.

use crate::layers::super_imports;
use crate::repository::{Violation, assert_clean, lines, product_sources, violation};
use crate::rust_text::{code_of, imports};

/// The top-level modules, lowest first. Those in one row do not import each other.
const LAYERS: &[&[&str]] = &[
    &["configuration", "xml"],
    &["status"],
    &["address", "agents", "fencing"],
    &["state"],
    &["scheduler"],
    &["cib", "grants"],
    &["commands"],
    &["catalog"],
    &["execution", "reconciler"],
    &["controller"],
    &["report"],
    &["sample", "tests"],
    &["mod"],
];

#[test]
fn imports_in_the_cluster_crate_point_down() {
    assert_clean(product_sources(), forbidden_imports);
}

#[test]
fn upward_sideways_and_aliased_imports_are_detected() {
    let found = |file: &str, text: &str| lines(forbidden_imports(&format!("src/cluster/{file}"), text));
    let text = "use crate::state::Entry;\nuse crate::cib::Cib;\nuse super::super::report;\nuse crate::score::Score;\n";
    assert_eq!(found("grants/holder.rs", text), [2, 3, 4]);
    assert_eq!(found("grants/holder/tests.rs", text), [4]);
    assert_eq!(found("loose.rs", ""), [1]);
}

fn layer_of(module: &str) -> Option<usize> {
    LAYERS.iter().position(|row| row.contains(&module))
}

/// Unit tests may build their input with any layer.
fn forbidden_imports(path: &str, text: &str) -> Vec<Violation> {
    let Some(file) = path.strip_prefix("src/cluster/") else { return Vec::new() };
    let module = file.split(['/', '.']).next().unwrap_or_default();
    let Some(layer) = layer_of(module) else {
        return vec![violation(path, 1, format!("{module} has no row in the table of layers"))];
    };
    let code = code_of(text);
    let product_lines = match file.split(['/', '.']).any(|name| name == "tests") {
        true => 0,
        false => code.lines().take_while(|line| !line.ends_with("mod tests {")).count(),
    };
    let mut found = [imports(&code, "crate::"), super_imports(file, &code)].concat();
    found.retain(|import| !import.is_in(module));
    found.sort_by_key(|import| import.line);
    let violations = found.iter().filter_map(|import| {
        let problem = match layer_of(import.top_module()) {
            None => "is not a layer; name the item's folder",
            Some(target) if target >= layer && import.line <= product_lines => "points up or sideways",
            Some(_) => return None,
        };
        Some(violation(path, import.line, format!("{module} -> {} {problem}", import.path)))
    });
    violations.collect()
}
