//! Formats the results as the Markdown table of `benches/README.md`.

use super::guest::Cost;

pub(super) const HEADING: &str = "\
| Workload | Instructions | Time, µs | Compared with | Its instructions | Its time, µs | Ratio by instructions | Ratio by time |
|---|---|---|---|---|---|---|---|";

pub(super) const LEGEND: &str = "\
Costs are per write, MiB or transaction, for the client and both nodes together. Time is the emulator's CPU time.
A ratio is the other side's cost divided by shimai's, so above 1 shimai is faster.";

/// Formats one row from the costs of each round.
pub(super) fn row(workload: &str, ours: &[Cost], (peer, theirs): (&str, &[Cost])) -> String {
    let metrics: [fn(&Cost) -> f64; 2] = [|cost| cost.instructions, |cost| cost.microseconds];
    let cells = |costs: &[Cost]| metrics.map(|of| format_count(median(costs.iter().map(of)))).join(" | ");
    let [by_instructions, by_time] =
        metrics.map(|of| median(ours.iter().zip(theirs).map(|(ours, theirs)| of(theirs) / of(ours))));
    format!("| {workload} | {} | {peer} | {} | {by_instructions:.2} | {by_time:.2} |", cells(ours), cells(theirs))
}

fn median(numbers: impl Iterator<Item = f64>) -> f64 {
    let mut numbers: Vec<f64> = numbers.collect();
    numbers.sort_by(f64::total_cmp);
    (numbers[(numbers.len() - 1) / 2] + numbers[numbers.len() / 2]) / 2.0
}

/// Formats a number with three significant digits, and with k or M if it is large.
fn format_count(number: f64) -> String {
    let (number, suffix) = match number {
        1e6.. => (number / 1e6, " M"),
        1e4.. => (number / 1e3, " k"),
        _ => (number, ""),
    };
    let decimals = [100.0, 10.0].iter().filter(|bound| number < **bound).count();
    format!("{number:.decimals$}{suffix}")
}
