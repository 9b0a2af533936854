//! Unfencing, for devices that cut a node off from storage or a network (`provides=unfencing`). Each node must first
//! unfence itself.
//!
//! ```text
//! joins ─▶ waits, as in standby ─▶ `on` at each device, then verify ─▶ runs services
//!                 │ already unfenced since boot
//!                 └─▶ still unfenced? ─ no: it was fenced, and may have kept running ─▶ reboots
//! ```
//!
//! Invariants: nothing starts on a node before it is unfenced. A fenced node is not unfenced before it has rebooted.
//!
//! `manager::fencing::unfencing` runs the agents.

use super::device::FenceDevice;
use super::hosts::HostCheck;
use crate::configuration::Configuration;
use crate::status::Status;

/// The node attribute that says why a node is not unfenced. The join sets it, so that no plan sees the node without it,
/// and the node removes it.
pub const NOT_UNFENCED: &str = "#not-unfenced";

/// The initial value of `NOT_UNFENCED`.
pub const JUST_JOINED: &str = "it has only just joined";

/// The devices that must unfence `node`. This includes devices that are banned from it, because other nodes fence with
/// them.
#[must_use]
pub fn devices(configuration: &Configuration, node: &str) -> Vec<FenceDevice> {
    let mut devices = FenceDevice::all_except(configuration, |_| false).0;
    let matches = |device: &FenceDevice| device.host_check() != HostCheck::StaticList || device.hosts.names(node);
    devices.retain(|device| device.provides_unfencing && matches(device));
    devices
}

/// Whether some node has joined and not yet reported the result of its unfencing.
#[must_use]
pub fn is_in_progress(status: &Status) -> bool {
    status
        .nodes
        .values()
        .any(|node| node.is_member && node.attributes.get(NOT_UNFENCED).is_some_and(|it| it == JUST_JOINED))
}

/// One warning for each node that is not unfenced, with the reason.
#[must_use]
pub fn warnings(status: &Status) -> Vec<String> {
    let out = status.nodes.iter().filter_map(|(name, node)| Some((name, node.attributes.get(NOT_UNFENCED)?)));
    out.map(|(name, why)| format!("{name} is not unfenced, so it runs no services: {why}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::{effective, schedule};
    use crate::state::history::Report;
    use crate::state::{Entry, LeaderId};
    use crate::status::Timestamp;

    #[test]
    fn nothing_starts_on_a_node_before_it_is_unfenced() {
        let mut state = effective::tests::state(
            "stonith create disk fence_scsi pcmk_host_list=a meta provides=unfencing\n\
             constraint location disk avoids a\nresource create web Dummy\nconstraint location web prefers a=50",
        );
        let mut start_after = |report| {
            state.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
            let plan = schedule(&effective::configuration(&state), &effective::status(&state, true), Timestamp(0));
            plan.actions.iter().map(ToString::to_string).find(|action| action.starts_with("start web")).unwrap()
        };
        let joined = |node: &str| Report::Joined { node: node.into(), daemon: None, at: None };
        assert_eq!(
            start_after(joined("b")),
            "start web on a",
            "a node that joined before the device was added keeps running"
        );
        assert_eq!(start_after(joined("a")), "start web on b", "the device does not know b");
        let unfenced = Report::Attribute { node: "a".into(), name: NOT_UNFENCED.into(), value: None };
        assert_eq!(start_after(unfenced), "start web on a");
    }
}
