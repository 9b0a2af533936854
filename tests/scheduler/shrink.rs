//! Shrinks a CIB to the smallest one that still shows a difference.
//!
//! Elements are removed, largest first, as long as the same difference remains. `crm_simulate` writes one element per
//! line, so this works on lines.

use std::ops::Range;
use std::path::Path;

use crate::compare::{self, Comparison};

/// Writes to `small` the smallest CIB that shows the same difference as `text`.
pub(crate) fn shrink(text: &str, small: &Path) -> Result<(), String> {
    // Fix the execution date, because failures expire.
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let now = format!("<cib execution-date=\"{}\" ", compare::now());
    let head = lines.iter_mut().find(|line| line.starts_with("<cib ") && !line.contains("execution-date"));
    head.into_iter().for_each(|line| *line = line.replacen("<cib ", &now, 1));
    let Some(signature) = first_difference(&lines, small) else {
        return Err("the difference no longer reproduces".into());
    };
    loop {
        let before = lines.len();
        let mut elements = elements(&lines);
        elements.sort_by_key(|lines| std::cmp::Reverse(lines.len()));
        // Blank removed lines first, so that the other ranges stay valid.
        for element in elements {
            if lines[element.clone()].iter().all(String::is_empty) {
                continue;
            }
            let mut fewer = lines.clone();
            fewer[element].iter_mut().for_each(String::clear);
            if self::first_difference(&fewer, small).as_ref() == Some(&signature) {
                lines = fewer;
            }
        }
        lines.retain(|line| !line.is_empty());
        if lines.len() == before {
            break;
        }
    }
    compare::write(small, &lines.join("\n"))
}

/// Returns the first difference, preferring an action. Returns `None` if there is none or the CIB is no longer valid.
fn first_difference(lines: &[String], file: &Path) -> Option<String> {
    let is_whole = |element: &Range<usize>| {
        let has_members = ["<group", "<clone"].iter().any(|name| lines[element.start].trim_start().starts_with(name));
        !has_members || lines[element.clone()].iter().any(|line| line.contains("<primitive "))
    };
    if !elements(lines).iter().all(is_whole) {
        return None;
    }
    let text = lines.join("\n");
    compare::write(file, &text).ok()?;
    let (_, Comparison::Differs(difference)) = compare::compare(&text, file, &file.with_extension("out")).ok()?? else {
        return None;
    };
    let action = difference.lines().find(|line| line.starts_with("  action"));
    action.or(difference.lines().next()).map(str::to_owned)
}

/// Returns the line range of each XML element.
fn elements(lines: &[String]) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    let mut open = Vec::new();
    for (place, line) in lines.iter().enumerate() {
        let line = line.trim();
        if line.starts_with("</") {
            found.extend(open.pop().map(|begin| begin..place + 1));
        } else if line.ends_with("/>") {
            found.push(place..place + 1);
        } else if line.starts_with('<') && !line.starts_with("<?") {
            open.push(place);
        }
    }
    found
}
