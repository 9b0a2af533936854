//! Chooses the node that monitors a fence device.
//!
//! A node uses the devices of the other nodes, with its own agent, password file and route. A monitor on the node that a
//! device fences would test none of these.

use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location};
use crate::fencing::device::FenceDevice;

/// The score for the nodes that a device does not fence. It outweighs the usual stickiness, so the device moves back when
/// such a node returns. It is no ban on the others, because the device would then count as stopped while they are alone.
const PREFERENCE: i64 = 10_000;

/// Makes each device with a host list prefer the nodes outside that list, unless it has location constraints of its own.
pub(super) fn prefer_other_nodes(configuration: &mut Configuration) {
    // In an opt-in cluster, a preference would also allow a node.
    if !configuration.options.is_symmetric {
        return;
    }
    let (devices, _) = FenceDevice::all_except(configuration, |service| {
        configuration.services.iter().all(|root| root.id != service.id)
            || configuration.locations.iter().any(|it| it.service == service.id && !it.is_temporary)
            || configuration.location_rules.iter().any(|it| it.service == service.id)
    });
    let Configuration { nodes, locations, .. } = configuration;
    for device in devices.iter().filter(|device| nodes.iter().any(|node| device.hosts.names(&node.name))) {
        for node in nodes.iter().filter(|node| !device.hosts.names(&node.name)) {
            let id = format!("{}-is-used-by-{}", device.name, node.name);
            locations.push(Location::new(id, &device.name, &node.name, Score::new(PREFERENCE)));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sample::Sample;

    fn nodes_after_plan(sample: &Sample, service: &str) -> Vec<String> {
        sample.plan().placements.into_iter().find(|it| it.service == service).unwrap().after.nodes
    }

    #[test]
    fn device_is_monitored_by_a_node_that_it_does_not_fence() {
        for (target, other) in [("a", "b"), ("b", "a")] {
            let device = format!("stonith create bmc fence_dummy pcmk_host_list={target}");
            let mut sample = Sample::new(&device);
            assert_eq!(nodes_after_plan(&sample, "bmc"), [other]);
            sample.result("bmc", target, "start", 0);
            assert_eq!(nodes_after_plan(&sample, "bmc"), [other], "it leaves its target");

            let sample = Sample::new(&format!("{device}\nnode standby {other}"));
            assert_eq!(nodes_after_plan(&sample, "bmc"), [target], "it does not stop");
            let sample = Sample::new(&format!("{device}\nconstraint location bmc prefers {target}=50"));
            assert_eq!(nodes_after_plan(&sample, "bmc"), [target], "its own constraint decides");
        }
    }
}
