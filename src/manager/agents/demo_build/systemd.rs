//! Replaces `systemd` in the build of `cargo demo`, and refuses every unit.

use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::status::code;
use shimai_model::demo_build::NotInDemoBuild;

use super::AgentHost;

impl AgentHost {
    pub(super) async fn run_unit(&self, _unit: &str, _call: &AgentCall) -> AgentResult {
        refusal()
    }

    pub(super) async fn lacks_unit(&self, _unit: &str) -> bool {
        true
    }

    pub(super) async fn kill_unit(&self, _unit: &str) -> Result<(), AgentResult> {
        Err(refusal())
    }
}

fn refusal() -> AgentResult {
    AgentResult::because(code::NOT_INSTALLED, NotInDemoBuild::Systemd.to_string())
}
