//! A TCP port never leads to another volume, and the shared port serves every resource by export name.

use std::fs;
use std::process::Output;

use crate::harness::disks::{first_difference, make_sparse};
use crate::harness::network::inside;
use crate::harness::tools::{output, run};
use crate::harness::{Cluster, Node, Options};
use crate::many_clients::primary_with;
use crate::nbd_clients::sample_file;

/// Puts a resource whose peer is absent in front of the others, and makes it Primary. Its volume has just under `mib` MiB.
fn add_resource(node: &Node, name: &str, mib: u64) {
    let disk = node.dir.join(name);
    make_sparse(&disk, mib << 20);
    let volume = format!("device minor {mib}; disk {}; meta-disk internal;", disk.display());
    let host = |name: &str, port: u64| format!("on {name} {{ address 127.0.0.1:{}; }}", port + mib);
    let hosts = host(node.name, 7000) + &host("absent", 7100);
    let others = fs::read_to_string(node.config()).unwrap();
    fs::write(node.config(), format!("resource {name} {{ {volume} {hosts} }}\n{others}")).unwrap();
    node.ok(&["create-md", name]);
    node.ok(&["up", name]);
    node.ok(&["primary", "--force", name]);
}

fn nbdinfo(node: &Node, arguments: &[&str]) -> Output {
    output(inside(&node.namespace, "nbdinfo").args(arguments))
}

/// The size of what opens there, rounded up to MiB. It tells the volumes apart.
fn mib_at(node: &Node, address: &str) -> Option<u64> {
    let size = nbdinfo(node, &["--size", &format!("nbd://127.0.0.1:{address}")]).stdout;
    String::from_utf8_lossy(&size).trim().parse().ok().map(|bytes: u64| bytes.div_ceil(1 << 20))
}

fn restart(cluster: &mut Cluster) {
    assert_eq!(cluster.a.stop(), Some(0));
    cluster.a.start();
}

#[test]
fn port_stays_with_its_resource_when_others_are_added_and_removed() {
    let mut cluster = primary_with(&["--nbd-listen=127.0.0.1:10809"]);
    let original = fs::read_to_string(cluster.a.config()).unwrap();
    let ports = |node: &Node| ["10809", "10810", "10811"].map(|port| mib_at(node, port));
    add_resource(&cluster.a, "db", 8);
    assert_eq!(ports(&cluster.a), [Some(64), Some(8), None]);

    fs::write(cluster.a.config(), original).unwrap();
    restart(&mut cluster);
    add_resource(&cluster.a, "mail", 16);
    cluster.a.up();
    cluster.wait_in_sync();
    cluster.a.ok(&["primary", "data"]);
    assert_eq!(ports(&cluster.a), [Some(64), None, Some(16)]);
}

#[test]
fn damaged_port_table_keeps_the_resource_down() {
    let mut cluster = primary_with(&["--nbd-listen=127.0.0.1:10809"]);
    fs::write(cluster.a.dir.join("state/nbd-ports.json"), "{").unwrap();
    restart(&mut cluster);
    let refused = cluster.a.refused(&["up", "data"], 20);
    assert!(refused.contains("nbd-ports.json"), "{refused}");
}

#[test]
fn shared_port_serves_each_resource_by_name_and_has_no_default() {
    let cluster = primary_with(&["--nbd-shared-listen=127.0.0.1:10809"]);
    let node = &cluster.a;
    add_resource(node, "db", 8);
    let found =
        ["data", "data/0", "db", "db/client=me", "", "dat", "db/1"].map(|name| mib_at(node, &format!("10809/{name}")));
    assert_eq!(found, [Some(64), Some(64), Some(8), Some(8), None, None, None]);
    assert!(node.status().volumes[0].nbd.contains(&"nbd://127.0.0.1:10809/data".to_owned()));

    let list = run(inside(&node.namespace, "nbdinfo").args(["--list", "--no-content", "nbd://127.0.0.1"]));
    for name in ["data", "data/0", "db", "db/0"] {
        assert!(list.contains(&format!("export=\"{name}\"")), "{list}");
    }

    // Both clients agree on structured replies and a metadata context before they open the export.
    let sample = sample_file(&cluster, 16);
    let copy = cluster.scratch().join("copy");
    let uri = "nbd://127.0.0.1/data";
    run(inside(&node.namespace, "nbdcopy").arg("--flush").arg(&sample).arg(uri));
    run(inside(&node.namespace, "qemu-img").args(["convert", "-f", "raw", uri]).arg(&copy));
    assert_eq!(first_difference(&sample, &copy, 16 << 20), None);
    assert_eq!(first_difference(&sample, &cluster.b.disks[0], 16 << 20), None);
    let map = run(inside(&node.namespace, "nbdinfo").args(["--map", uri]));
    assert!(map.contains("hole") && map.contains("data"), "{map}");

    node.ok(&["secondary", "db"]);
    let refused = output(inside(&node.namespace, "qemu-img").args(["info", "nbd://127.0.0.1/db"]));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("db is Secondary here"), "{refused:?}");
}

#[test]
fn pair_without_a_cluster_reports_ports_that_differ() {
    let mut cluster = Cluster::new(Options::default());
    let first = "resource first { on bravo { device minor 9; disk /dev/unused; address 127.0.0.1:7700; } }";
    cluster.b.edit_config("resource data {", &format!("{first}\nresource data {{"));
    for node in [&mut cluster.a, &mut cluster.b] {
        node.daemon_arguments = vec!["--nbd-listen=127.0.0.1:10809".to_owned()];
    }
    let mut cluster = cluster.into_ready();
    assert!(cluster.a.ok(&["why", "data"]).contains("offset 0 here and 1 on bravo"));
    assert!(cluster.b.ok(&["status", "data"]).contains("offset 1 here and 0 on alpha"));

    assert_eq!(cluster.b.stop(), Some(0));
    let [from, to] = [&cluster.a, &cluster.b].map(|node| node.dir.join("state/nbd-ports.json"));
    fs::copy(from, to).unwrap();
    cluster.b.start();
    cluster.b.up();
    cluster.wait_in_sync();
    assert!(!cluster.a.ok(&["why", "data"]).contains("NBD port"));
}
