//! Replaces `xpath` in the build of `cargo demo`, and refuses every expression.

use shimai_model::demo_build::NotInDemoBuild;
use shimai_pacemaker::agent_tools::ToolOutput;

use super::failure;

/// Pacemaker's exit code for a feature that is not implemented.
const EXIT_UNIMPLEMENTED: u8 = 3;

pub(super) fn select(_cib: &str, _xpath: &str, _has_children: bool) -> ToolOutput {
    failure(NotInDemoBuild::XPath.to_string(), EXIT_UNIMPLEMENTED)
}
