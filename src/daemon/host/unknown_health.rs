//! The finding for a health check that could not run. Without it, the node would look healthy.

use shimai_model::finding::{Code, Finding};

/// The warning that a check on `node` has no result, because of `error`.
pub(crate) fn unknown(node: &str, error: &dyn std::fmt::Display) -> Finding {
    let rule = "the daemon is overloaded or has just failed";
    Code::HealthUnknown
        .finding(node, format!("its health is unknown: {error}"), rule, "shimai cluster status")
        .on_node(node)
}
