//! Reads the ratios of a benchmark from its Markdown table.

use anyhow::{Context, Result, ensure};

/// The ratios of one benchmark. In all of them, a larger number means that shimai is faster.
#[derive(Debug, PartialEq)]
pub(super) struct Table {
    /// The heading of the table's section.
    pub(super) title: String,
    /// The headings of the columns that hold ratios.
    pub(super) series: Vec<String>,
    pub(super) rows: Vec<Row>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Row {
    pub(super) workload: String,
    pub(super) peer: String,
    /// One ratio for each series.
    pub(super) ratios: Vec<f64>,
}

/// The chart has this many colours.
pub(super) const SERIES_MAX: usize = 2;

/// Reads the table that follows the line "Command: `command`" in the same section.
pub(super) fn find(page: &str, command: &str) -> Result<Table> {
    let lines: Vec<&str> = page.lines().collect();
    let mention = format!("Command: `{command}`");
    let start =
        lines.iter().position(|line| line.contains(&mention)).with_context(|| format!("no line has \"{mention}\""))?;
    let title = lines[..start].iter().rfind(|line| line.starts_with('#'));
    let title = title.with_context(|| format!("line {}: there is no heading above", start + 1))?;
    let section = lines.iter().zip(1..).skip(start).take_while(|(line, _)| !line.starts_with('#'));
    let mut table =
        section.skip_while(|(line, _)| !line.starts_with('|')).take_while(|(line, _)| line.starts_with('|'));
    let (header, number) =
        table.next().with_context(|| format!("line {}: no table follows in this section", start + 1))?;
    let header = cells(header);
    let series: Vec<String> = header.iter().filter(|name| name.starts_with("Ratio")).cloned().collect();
    ensure!(
        (1..=SERIES_MAX).contains(&series.len()),
        "line {number}: 1 to {SERIES_MAX} columns must start with \"Ratio\""
    );
    let rows =
        table.skip(1).map(|(line, number)| row(&header, &series, line).with_context(|| format!("line {number}")));
    let rows = rows.collect::<Result<Vec<_>>>()?;
    ensure!(!rows.is_empty(), "line {number}: the table has no rows");
    Ok(Table { title: title.trim_start_matches(['#', ' ']).to_owned(), series, rows })
}

fn row(header: &[String], series: &[String], line: &str) -> Result<Row> {
    let cells = cells(line);
    ensure!(
        cells.len() == header.len(),
        "the row has {} cells, but the table has {} columns",
        cells.len(),
        header.len()
    );
    let cell = |name: &str| {
        let column = header.iter().position(|it| it == name);
        column.map(|it| cells[it].as_str()).with_context(|| format!("the table has no column \"{name}\""))
    };
    let ratios = series.iter().map(|name| ratio(cell(name)?)).collect::<Result<_>>()?;
    Ok(Row { workload: cell("Workload")?.to_owned(), peer: cell("Compared with")?.to_owned(), ratios })
}

/// Splits a line of a table into its cells, without the marks for code and bold text.
fn cells(line: &str) -> Vec<String> {
    let inner = line.trim_end().strip_prefix('|').unwrap_or(line);
    inner.split_terminator('|').map(|cell| cell.replace(['`', '*'], "").trim().to_owned()).collect()
}

fn ratio(text: &str) -> Result<f64> {
    let number = text.trim().parse().ok().filter(|number| (0.0..=100.0).contains(number));
    number.with_context(|| format!("\"{text}\" is not a ratio from 0 to 100"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "\
## Speed

Command: `run`.

| Workload | Compared with | Ratio by size | Ratio by time |
|---|---|---|---|
| write | `other` | 0.50 | 1.25 |
| read | disk | 2.00 | 3.00 |

## Next

| Workload |
";

    #[test]
    fn table_after_the_command_is_read() {
        let row = |workload: &str, peer: &str, ratios: [f64; 2]| Row {
            workload: workload.into(),
            peer: peer.into(),
            ratios: ratios.into(),
        };
        let expected = Table {
            title: "Speed".into(),
            series: vec!["Ratio by size".into(), "Ratio by time".into()],
            rows: vec![row("write", "other", [0.5, 1.25]), row("read", "disk", [2.0, 3.0])],
        };
        assert_eq!(find(PAGE, "run").unwrap(), expected);
    }

    #[test]
    fn error_names_the_line_and_the_cause() {
        for (from, to, expected) in [
            ("`run`", "`walk`", "no line has \"Command: `run`\""),
            ("`run`.\n", "`run`.\n## Other\n", "line 3: no table follows in this section"),
            ("Ratio", "Share", "line 5: 1 to 2 columns must start with \"Ratio\""),
            ("Workload", "Job", "line 7: the table has no column \"Workload\""),
            ("3.00", "NaN", "line 8: \"NaN\" is not a ratio from 0 to 100"),
            ("| disk ", "", "line 8: the row has 3 cells, but the table has 4 columns"),
        ] {
            assert_eq!(format!("{:#}", find(&PAGE.replace(from, to), "run").unwrap_err()), expected);
        }
    }

    #[test]
    fn randomly_edited_page_gives_an_error_or_a_drawable_table() {
        let alphabet: Vec<char> = PAGE.chars().collect();
        let mut state = 1_u64;
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % limit
        };
        for _ in 0..2000 {
            let mut page = alphabet.clone();
            for _ in 0..=below(4) {
                page[below(alphabet.len())] = alphabet[below(alphabet.len())];
            }
            let page: String = page.into_iter().collect();
            if let Ok(table) = find(&page, "run") {
                assert!(table.rows.iter().all(|row| row.ratios.len() == table.series.len()), "{page}");
                let chart = crate::chart::svg::draw(&[table]);
                assert!(!chart.contains("NaN") && !chart.contains("inf"), "{page}");
            }
        }
    }
}
