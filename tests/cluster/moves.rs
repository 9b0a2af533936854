//! Tests of repeated planned moves of the volume under client load.

use crate::harness::clients::fio_verify;
use crate::harness::configuration::{NODES, RESOURCE};
use crate::harness::nbd::Nbd;
use crate::harness::network::inside;
use crate::harness::tools::{kill, output, run, spawn, tool};
use crate::harness::wait::until;
use crate::lab::{CLONE, Lab, WAIT_TIMEOUT};
use crate::writer::{Connector, Writer};
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// The virtual IP that follows the volume.
const ADDRESS: &str = "10.77.0.100";

/// The client's reply timeout, after which it reconnects.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of moves, in alternating directions.
const MOVES: usize = 10;

/// A script that relays standard input and output to the NBD port. It exits when either side closes: only the first
/// `cat` keeps the output open.
const RELAY: &str = "exec 3<>/dev/tcp/$0/10809 || exit; cat <&3 & exec >&-; cat >&3; kill $!";

/// Returns a connector that opens the volume through the virtual IP, from the switch's namespace.
fn virtual_ip_connector(hub: &str) -> Connector {
    tcp_connector(hub, ADDRESS)
}

/// Returns a connector that opens the volume at `address`, from a network namespace.
pub(crate) fn tcp_connector(namespace: &str, address: &'static str) -> Connector {
    let namespace = namespace.to_owned();
    Box::new(move || {
        let (ours, theirs) = UnixStream::pair().map_err(|error| error.to_string())?;
        let output = theirs.try_clone().map_err(|error| error.to_string())?;
        let mut relay = inside(&namespace, "bash");
        relay.args(["-c", RELAY, address]).stderr(Stdio::null());
        relay.stdin(std::os::fd::OwnedFd::from(theirs)).stdout(std::os::fd::OwnedFd::from(output));
        let mut child = relay.spawn().map_err(|error| error.to_string())?;
        // Close our copies of the relay's socket end, so that the connection closes when the relay exits.
        drop(relay);
        std::thread::spawn(move || child.wait());
        let mut nbd = Nbd::over(ours, RESOURCE)?;
        // A host that has lost the address cannot close the connection, so set a timeout.
        nbd.set_timeout(REPLY_TIMEOUT)?;
        Ok(nbd)
    })
}

/// Returns a cluster with a virtual IP colocated with the volume.
fn lab() -> Lab {
    let lab = Lab::new();
    let address = format!("ip={ADDRESS}");
    lab.nodes[0].ok(&["resource", "create", "vip", "IPaddr2", &address, "cidr_netmask=24", "--with", CLONE]);
    lab
}

/// Moves the volume to the other node. Every fifth move uses `node standby`.
fn move_volume(lab: &Lab, number: usize) {
    let from = number % 2;
    let to = (number + 1) % 2;
    if number % 5 == 4 {
        lab.nodes[to].ok(&["node", "standby", NODES[from]]);
        lab.wait_served_by(to);
        lab.nodes[to].ok(&["node", "unstandby", NODES[from]]);
    } else {
        lab.nodes[number % 3].ok(&["resource", "move", CLONE, NODES[to], "--promoted"]);
        lab.wait_served_by(to);
    }
}

#[test]
fn ten_moves_lose_nothing_and_a_client_follows_the_address() {
    let lab = lab();
    let writer = Writer::start(vec![virtual_ip_connector(&lab.network.hub)], 30);
    writer.wait_for(50, WAIT_TIMEOUT);
    let observers = lab.observers();
    for number in 0..MOVES {
        move_volume(&lab, number);
        writer.wait_for(50, WAIT_TIMEOUT);
        lab.wait_in_sync();
    }
    println!("the client has connected {} times", writer.sessions());
    lab.finish(writer, observers);
}

/// QEMU's NBD client, as virtual machines use it, re-exported by qemu-nbd. It reconnects to the virtual IP and retries
/// unacknowledged requests.
struct QemuClient {
    child: Child,
    /// The URI of the re-export, for programs that cannot reconnect.
    uri: String,
}

impl QemuClient {
    fn start(lab: &Lab) -> Self {
        // A host that has lost the address cannot close the connection. A keepalive makes the new owner reset it.
        let short_keepalive = "cd /proc/sys/net/ipv4; for name in time intvl; do echo 1 >tcp_keepalive_$name; done";
        run(inside(&lab.network.hub, "sh").args(["-c", short_keepalive]));
        let socket = lab.scratch().join("follower.nbd");
        let image = format!(
            "driver=raw,file.driver=nbd,file.export={RESOURCE},file.open-timeout={0},file.reconnect-delay={0},\
             file.server.type=inet,file.server.host={ADDRESS},file.server.port=10809,file.server.keep-alive=on",
            WAIT_TIMEOUT.as_secs()
        );
        let mut command = inside(&lab.network.hub, "qemu-nbd");
        command.args(["--persistent", "--shared=8", "--export-name", RESOURCE, "--socket"]).arg(&socket);
        let log = lab.scratch().join("follower.log");
        let child = spawn(command.args(["--image-opts", &image]), &log);
        let qemu_client = Self { child, uri: format!("nbd+unix:///{RESOURCE}?socket={}", socket.display()) };
        until("the client has the volume", WAIT_TIMEOUT, || {
            let result = output(tool("nbdinfo").args(["--size", &qemu_client.uri]));
            if result.status.success() { Ok(()) } else { Err(std::fs::read_to_string(&log).unwrap_or_default()) }
        });
        qemu_client
    }
}

impl Drop for QemuClient {
    fn drop(&mut self) {
        kill(&mut self.child);
    }
}

/// `SHIMAI_CLUSTER_MOVES` sets the number of moves.
#[test]
fn planned_moves_are_no_error_for_a_client_that_verifies_what_it_writes() {
    let moves = std::env::var("SHIMAI_CLUSTER_MOVES").map_or(5, |text| text.parse().expect("a number of moves"));
    let mut lab = lab();
    let qemu_client = QemuClient::start(&lab);
    let is_over = AtomicBool::new(false);
    let passes = AtomicU32::new(0);
    std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                fio_verify(&qemu_client.uri, lab.scratch(), 2, 4 << 20, None);
                passes.fetch_add(1, Ordering::Relaxed);
            }
        });
        for number in 0..moves {
            let before = passes.load(Ordering::Relaxed);
            move_volume(&lab, number);
            lab.wait_in_sync();
            until("fio has written and verified", WAIT_TIMEOUT, || {
                assert!(!client.is_finished(), "fio has met an error after {number} moves");
                if passes.load(Ordering::Relaxed) > before { Ok(()) } else { Err("fio has not finished a pass") }
            });
        }
        is_over.store(true, Ordering::Relaxed);
    });
    println!("{moves} moves, {} passes of fio, no error", passes.into_inner());
    drop(qemu_client);
    lab.check_copies();
}
