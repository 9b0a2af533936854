//! A resource has the same NBD port on every node of a cluster.

use std::fs;

use crate::lab::Lab;

#[test]
fn node_with_another_order_of_resources_takes_the_port_that_its_peer_serves() {
    let mut lab = Lab::new();
    let port = |lab: &Lab, side: usize| {
        let uris = lab.nodes[side].status().volumes.remove(0).nbd;
        uris.last().and_then(|uri| uri.rsplit(':').next()).map(str::to_owned)
    };
    assert_eq!(port(&lab, 0).as_deref(), Some("10809/data"));
    lab.end_daemon(1);
    let bravo = &lab.nodes[1];
    fs::remove_file(bravo.folder.join("state/nbd-ports.json")).unwrap();
    let first = "resource first { on bravo { device minor 9; disk /dev/unused; address 127.0.0.1:7700; } }";
    bravo.edit_config("resource data {", &format!("{first}\nresource data {{"));
    lab.start(1);
    lab.wait_in_sync();
    assert_eq!(port(&lab, 1), port(&lab, 0));
}
