//! Draws the chart of the performance page from the tables on that page, so that each figure is entered once.

mod svg;
mod tables;

use anyhow::{Context, Result, ensure};
use std::fs;

const PAGE: &str = "docs/guide/performance.md";
const CHART: &str = "docs/guide/performance.svg";

/// The benchmarks in the chart. Each is the first table after the mention of its command in a section. One that the
/// page does not mention is left out.
const COMMANDS: [&str; 2] = ["cargo xtask bench build mirror", "cargo xtask bench kernel-bench"];

/// Writes the chart for the current text of the page.
pub(crate) fn update() -> Result<()> {
    let page = fs::read_to_string(PAGE).with_context(|| format!("cannot read {PAGE}"))?;
    fs::write(CHART, draw(&page)?).with_context(|| format!("cannot write {CHART}"))?;
    println!("wrote {CHART}");
    Ok(())
}

fn draw(page: &str) -> Result<String> {
    ensure!(COMMANDS.iter().any(|it| page.contains(it)), "{PAGE} mentions none of the commands {COMMANDS:?}");
    let tables: Result<Vec<_>> =
        COMMANDS.iter().filter(|it| page.contains(**it)).map(|command| tables::find(page, command)).collect();
    Ok(svg::draw(&tables.with_context(|| format!("cannot draw the chart from {PAGE}"))?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn committed_chart_matches_the_page() {
        let read = |path| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap();
        let page = read(PAGE);
        assert!(page.contains("](performance.svg)"), "{PAGE} does not show the chart");
        assert!(
            draw(&page).unwrap() == read(CHART),
            "{CHART} differs from the tables of {PAGE}; run `cargo xtask chart`"
        );
    }
}
