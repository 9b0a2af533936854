//! Reports for the operator: status text, overview, health, forecast, remedies and timeline.

pub mod forecast;
pub mod health;
pub mod isolation;
pub mod overview;
pub(super) mod remedy;
pub mod status_text;
pub mod timeline;
