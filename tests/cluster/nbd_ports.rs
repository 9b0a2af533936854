//! A resource has the same NBD port on every node of a cluster.

use std::fs;

use crate::harness::wait::until;
use crate::lab::{ARBITER, Lab, WAIT_TIMEOUT};

fn port(lab: &Lab, side: usize) -> Option<String> {
    let uris = lab.nodes[side].status().volumes.remove(0).nbd;
    uris.last().and_then(|uri| uri.rsplit(':').next()).map(str::to_owned)
}

/// Stops bravo, and leaves it without a table of ports and with another resource first in its configuration.
fn reinstall_bravo(lab: &mut Lab) {
    lab.stop_daemon(1);
    let bravo = &lab.nodes[1];
    fs::remove_file(bravo.dir.join("state/nbd-ports.json")).unwrap();
    let first = "resource first { on bravo { device minor 9; disk /dev/unused; address 127.0.0.1:7700; } }";
    bravo.edit_config("resource data {", &format!("{first}\nresource data {{"));
}

#[test]
fn node_with_another_order_of_resources_takes_the_port_that_its_peer_serves() {
    let mut lab = Lab::new();
    assert_eq!(port(&lab, 0).as_deref(), Some("10809/data"));
    reinstall_bravo(&mut lab);
    lab.start(1);
    lab.wait_in_sync();
    assert_eq!(port(&lab, 1), port(&lab, 0));
}

#[test]
fn node_whose_peer_is_down_takes_the_port_from_the_arbiter() {
    let mut lab = Lab::new();
    until("the arbiter has the table", WAIT_TIMEOUT, || {
        fs::read(lab.nodes[ARBITER].dir.join("state/nbd-ports.json")).map_err(|error| error.to_string())
    });
    reinstall_bravo(&mut lab);
    lab.kill(0);
    lab.start(1);
    lab.nodes[1].wait("the volume runs", WAIT_TIMEOUT, |_| true);
    assert_eq!(port(&lab, 1).as_deref(), Some("10809/data"));
}
