//! Tests of DRBD handlers: their environment, the effect of their exit codes, and that they block nothing needlessly.

use crate::harness::cluster::{is_connected, is_in_sync, is_stand_alone, peer};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::nbd::Nbd;
use crate::harness::wait::until;
use crate::harness::{Cluster, Format, LONG, Node, Options};
use shimai::model::state::{DiskState, Role};
use std::fs;
use std::path::PathBuf;

/// A handler script that saves its environment in NAME.env, waits while the file `hold` exists, and exits with the code
/// in NAME.exit.
const SCRIPT: &str = r#"
here=${DRBD_CONF%/*}
env > "$here/$1.part" && mv "$here/$1.part" "$here/$1.env"
echo "this is $1"
while [ -e "$here/hold" ]; do sleep 0.1; done
exit "$(cat "$here/$1.exit" 2>/dev/null || echo 0)"
"#;

/// Returns the directory of the node's configuration.
fn config_dir(node: &Node) -> PathBuf {
    node.config().parent().expect("the file has a parent directory").to_owned()
}

fn set_exit(node: &Node, handler: &str, code: u8) {
    fs::write(config_dir(node).join(format!("{handler}.exit")), code.to_string()).expect("the directory is writable");
}

/// Waits until `handler` has run, and returns its environment.
fn handler_environment(node: &Node, handler: &str) -> Vec<String> {
    let path = config_dir(node).join(format!("{handler}.env"));
    let text = until(&format!("{handler} runs"), LONG, || fs::read_to_string(&path).map_err(|_| "it has not run"));
    text.lines().map(str::to_owned).collect()
}

/// Returns an in-sync pair with the test handlers and alpha as Primary.
fn cluster(mut options: Options) -> Cluster {
    options.handlers = vec![
        "fence-peer \"sh ${DRBD_CONF%/*}/handler.sh fence-peer\"",
        "unfence-peer \"sh ${DRBD_CONF%/*}/handler.sh unfence-peer\"",
        "before-resync-target \"sh ${DRBD_CONF%/*}/handler.sh before-resync-target\"",
        "after-resync-target \"sh ${DRBD_CONF%/*}/handler.sh after-resync-target\"",
    ];
    let cluster = Cluster::new(options);
    for node in cluster.nodes() {
        fs::write(config_dir(node).join("handler.sh"), SCRIPT).expect("the directory is writable");
    }
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    cluster
}

#[test]
fn writes_freeze_until_the_lost_peer_is_fenced() {
    let cluster = cluster(Options { disk: vec!["fencing resource-and-stonith"], ..Options::default() });
    let a = &cluster.a;
    set_exit(a, "fence-peer", 7);
    fs::write(config_dir(a).join("hold"), "").expect("the directory is writable");
    cluster.cut(a);
    let environment = handler_environment(a, "fence-peer");
    for expected in [
        "DRBD_RESOURCE=data",
        "DRBD_MINOR=0",
        "DRBD_VOLUME=0",
        "DRBD_PEERS=bravo",
        "DRBD_PEER_AF=ipv4",
        &format!("DRBD_PEER_ADDRESS={}", crate::harness::network::address(1)),
        &format!("DRBD_MY_ADDRESS={}", crate::harness::network::address(0)),
        &format!("DRBD_CONF={}", a.config().display()),
        &format!("DRBD_LL_DISK={}", a.disks[0].display()),
        "HOME=/",
        // With these variables, a `drbdadm` that links to shimai finds this daemon.
        "PATH=/usr/local/sbin:/usr/local/bin:/sbin:/usr/sbin:/bin:/usr/bin",
        &format!("SHIMAI_CONFIG={}", a.config().display()),
        &format!("SHIMAI_RUN_DIR={}", a.run_dir().display()),
        "SHIMAI_NODE=alpha",
    ] {
        assert!(environment.iter().any(|line| line == expected), "{expected} is missing: {environment:#?}");
    }
    let status = a.status();
    assert!(status.suspended.fencing && status.suspended.any());
    assert!(a.ok(&["status", RESOURCE]).contains("suspended:fencing"));
    let why = a.ok(&["why", RESOURCE]);
    assert!(why.contains("whether bravo is in use"), "{why}");

    let mut nbd = Nbd::open(&a.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.begin_write(4096, &[0xaa; 4096], false).expect("it can be sent");
    // The daemon holds the write, and still replies to admin requests.
    a.wait("the write waits", LONG, |status| status.volumes[0].upper_pending == 1);
    assert_eq!(read_at(&a.disks[0], 4096, 4096), [0; 4096], "the write must not have started");

    fs::remove_file(config_dir(a).join("hold")).expect("the file exists");
    nbd.reply().expect("there is an answer").1.expect("the write is done");
    let status = a.status();
    assert!(!status.suspended.any());
    assert_eq!(peer(&status).volumes[0].peer_disk, DiskState::Outdated);
    drop(nbd);

    cluster.network.heal();
    cluster.assert_in_sync_and_identical();
    assert!(handler_environment(a, "unfence-peer").iter().any(|line| line == "DRBD_PEER=bravo"));
    assert!(handler_environment(&cluster.b, "after-resync-target").iter().any(|line| line == "DRBD_RESOURCE=data"));
    let log = fs::read_to_string(a.log()).expect("there is a log");
    assert!(log.contains("handler fence-peer: this is fence-peer"), "the handler's output must be in the log");
}

#[test]
fn a_node_alone_is_promoted_when_its_peer_is_fenced() {
    let cluster = cluster(Options {
        net: vec!["fencing resource-only"],
        style: crate::harness::configuration::Style::Nine,
        formats: Format::BOTH_V08,
        ..Options::default()
    });
    let b = &cluster.b;
    cluster.cut(b);
    set_exit(b, "fence-peer", 1);
    let message = b.refused(&["primary", RESOURCE], 11);
    assert!(message.contains("(-7)") && message.contains("returned 1"), "{message}");
    let environment = handler_environment(b, "fence-peer");
    assert!(
        environment.iter().any(|line| line == "UP_TO_DATE_NODES=0x00000002"),
        "only the node itself is up to date: {environment:#?}"
    );
    set_exit(b, "fence-peer", 4);
    b.ok(&["primary", RESOURCE]);
    let status = b.status();
    assert_eq!((status.role, peer(&status).volumes[0].peer_disk), (Role::Primary, DiskState::Outdated));
}

#[test]
fn a_target_whose_handler_refuses_keeps_its_data() {
    let cluster = cluster(Options { formats: Format::MIXED, ..Options::default() });
    let a = &cluster.a;
    let b = &cluster.b;
    set_exit(b, "before-resync-target", 1);
    cluster.cut(a);
    b.wait("the loss of the peer is noticed", LONG, |status| !is_connected(status));
    let mut nbd = Nbd::open(&a.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.write(8192, &[0xaa; 4096]).expect("the write completes without a handler");
    drop(nbd);
    cluster.network.heal();
    let status = b.wait("the handler refuses", LONG, is_stand_alone);
    let reason = peer(&status).reason.clone().unwrap_or_default();
    assert!(reason.contains("before-resync-target handler returned 1"), "{reason}");
    assert_ne!(status.volumes[0].disk, DiskState::Inconsistent);
    assert_eq!(read_at(&b.disks[0], 8192, 4096), [0; 4096]);

    set_exit(b, "before-resync-target", 0);
    b.ok(&["connect", RESOURCE]);
    cluster.wait_both("in sync", is_in_sync);
    cluster.assert_in_sync_and_identical();
}
