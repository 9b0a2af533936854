//! Nomad as an independent client of the Controller service. It runs its own driver on one of the nodes.

use std::io;

use serde_json::Value;

use crate::lab::machines::{cluster, try_cluster};
use crate::lab::{daemons, scenario, wait_until};

const DATA: &str = "csi/tests/kubernetes/data";

fn nomad(arguments: &str) -> io::Result<String> {
    try_cluster(&Vec::from_iter(["on", "alpha", "nomad"].into_iter().chain(arguments.split(' '))), "")
}

#[test]
fn nomad_creates_and_deletes_a_volume() {
    scenario(|| {
        cluster(&format!("start alpha nomad agent -config={DATA}/nomad-agent.hcl"));
        wait_until("Nomad is ready", || nomad("node status").is_ok_and(|nodes| nodes.contains("ready")));
        nomad(&format!("job run -detach -var=program={} {DATA}/nomad-plugin.hcl", env!("CARGO_BIN_EXE_shimai-csi")))
            .unwrap();
        wait_until("the plugin is healthy", || {
            let status = nomad("plugin status -json shimai").unwrap_or_default();
            serde_json::from_str::<Value>(&status).is_ok_and(|plugin| plugin["ControllersHealthy"] == 1)
        });

        nomad(&format!("volume create {DATA}/nomad-volume.hcl")).unwrap();
        let volume = daemons::volume("orders");
        assert_eq!((volume.size, volume.copies.len()), (32 << 20, 3));
        nomad("volume delete orders").unwrap();
        wait_until("the volume is deleted", || daemons::volumes().is_empty());
        // This ends Nomad with its tasks, and removes its state.
        cluster("off alpha");
    });
}
