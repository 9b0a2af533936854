//! The volume plugin, with real Docker and Podman.

use self::engines::{Engines, GUIDE, call};
use crate::doc_cluster::{commands, section};

mod engines;
mod long;

#[test]
fn volume_has_one_writer_and_follows_its_container_after_a_power_cut() {
    let mut engines = Engines::new();
    engines.start_docker(0);
    engines.set_up_podman(1);
    for line in commands(section(GUIDE, "Create a volume")) {
        engines.sh(0, &line.replace("10G", "32M"));
    }
    let read = &commands(section(GUIDE, "Restart on another node"))[0];
    assert_eq!(engines.sh(0, read), "hello\n");
    engines.wait_until_detached(0, "data");

    // Podman has no option --volume-driver.
    engines.sh(1, "podman volume create --driver shimai data");
    engines.sh(1, "podman volume prune --force 2>&1 | grep 'other nodes may need it'");

    engines.sh(0, "docker run -d --name writer -v data:/data busybox sleep 600");
    engines.sh(0, "docker exec writer sh -c 'echo durable >/data/file && sync /data/file'");
    let read = "podman run --rm -v data:/data busybox cat /data/file";
    engines.assert_refused(1, read, "data is attached on alpha");

    engines.cluster.power_off(0);
    let bravo = 0;
    assert_eq!(engines.sh(bravo, read), "durable\n");

    // Docker takes any error in a reply for an absent volume, so only a node with quorum may send one.
    let get = |name: &str| call("Get", &format!(r#"{{"Name":"{name}"}}"#));
    engines.assert_refused(bravo, &get("other"), "has no volume other");
    engines.sh(bravo, "kill -KILL $(pgrep -o -r R,S,D -x shimaid)");
    engines.kill(bravo, "plugin");
    engines.start_plugin(bravo, "");
    engines.assert_refused(bravo, &get("data"), "Empty reply");
    engines.assert_refused(bravo, &call("Get", ""), "Empty reply");
}
