//! Draws the chart of the performance page from the tables of results, so that each figure is entered once.

mod svg;
mod tables;

use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

const PAGE: &str = "benches/README.md";
const CHART: &str = "docs/guide/performance.svg";

/// The benchmarks in the chart, by page and command. Each is the first table after its command in a section.
const TABLES: [(&str, &str); 3] = [
    (PAGE, "cargo xtask bench packages build ceph"),
    (PAGE, "cargo xtask bench build pgbench"),
    (PAGE, "cargo xtask bench build kernel-bench"),
];

/// Writes the chart for the current text of the pages.
pub(crate) fn update() -> Result<()> {
    fs::write(CHART, draw(Path::new("."))?).with_context(|| format!("cannot write {CHART}"))?;
    println!("wrote {CHART}");
    Ok(())
}

fn draw(root: &Path) -> Result<String> {
    let table = |(page, command): (&str, &str)| {
        let text = fs::read_to_string(root.join(page)).with_context(|| format!("cannot read {page}"))?;
        tables::find(&text, command).with_context(|| format!("cannot draw the chart from {page}"))
    };
    Ok(svg::draw(&TABLES.into_iter().map(table).collect::<Result<Vec<_>>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_chart_matches_the_page() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let read = |path| fs::read_to_string(root.join(path)).unwrap();
        let page = read("docs/guide/performance.md");
        assert!(page.contains("](performance.svg)"), "the guide does not show the chart");
        assert!(draw(&root).unwrap() == read(CHART), "{CHART} differs from its tables; run `cargo xtask chart`");
    }
}
