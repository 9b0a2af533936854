//! Checks that the metadata of every installed fence agent can be parsed.

use std::collections::BTreeMap;

use shimai::cluster::fencing::device::{FenceDevice, FenceVerb};
use shimai::manager::fencing::agents::FenceAgents;

use crate::support::{block_on, find};

/// Interactive agents, which a cluster manager cannot use.
const INTERACTIVE_AGENTS: &[&str] = &["fence_ack_manual"];

/// An agent that requires unfencing only cuts a node off from storage or the network, so it must not count as power
/// fencing.
#[test]
fn metadata_of_all_installed_fence_agents_is_parsed() {
    find("fence_ipmilan", "fence-agents");
    block_on(async {
        let agents = FenceAgents::new("n1");
        let names = agents.installed();
        assert!(names.len() > 50, "{names:?}");
        let mut power = 0;
        for name in names.iter().filter(|name| !INTERACTIVE_AGENTS.contains(&name.as_str())) {
            let metadata = agents.describe(name).await.unwrap_or_else(|error| panic!("{name}: {error}"));
            let device = FenceDevice {
                metadata: Some(metadata.clone()),
                ..FenceDevice::read("d", name, &BTreeMap::new()).unwrap()
            };
            assert!(device.offers(FenceVerb::Off) || device.offers(FenceVerb::Reboot), "{name}");
            assert!(
                !(metadata.lets_in() && device.ends_the_run()),
                "{name} supports unfencing, so it must not count as a power device"
            );
            power += usize::from(device.ends_the_run());
        }
        assert!(power > 40, "only {power} agents are power devices");
    });
}
