//! Reports for the operator: status text, overview, health, forecast, advice and alerts.

pub mod advice;
pub mod alert;
pub mod forecast;
pub mod health;
pub mod isolation;
pub mod json;
pub mod notification;
pub mod overview;
pub mod placement;
pub(super) mod remedy;
pub mod status_text;

pub use self::placement::PlacementReport;

/// The number of names that one line of a report lists.
const NAMES_MAX: usize = 6;

/// Joins names with commas, and abbreviates a long list.
fn name_list(names: &[String]) -> String {
    match names.len().saturating_sub(NAMES_MAX) {
        0 => names.join(", "),
        more => format!("{}, … (+{more})", names[..NAMES_MAX].join(", ")),
    }
}
