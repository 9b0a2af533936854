//! Tests with many clients and volumes, and of the limits that apply to them.

use std::os::unix::net::UnixStream;

use crate::harness::clients::qemu_io;
use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::tools::{kill, spawn, tool};
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Options, SHORT};

pub(crate) fn primary_with(options: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Options::default());
    cluster.a.daemon_arguments = options.iter().map(ToString::to_string).collect();
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    cluster
}

fn open(cluster: &Cluster) -> Nbd {
    Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary")
}

#[test]
fn a_thousand_clients_write_to_a_hundred_volumes() {
    shimai::io::descriptor_limit::raise().unwrap();
    let cluster = Cluster::with_primary(Options { volumes: 100, disk_mib: 2, ..Options::default() });
    let open = |number| Nbd::open(&cluster.a.nbd_socket(), &format!("{RESOURCE}/{}", number % 100)).unwrap();
    let mut clients: Vec<_> =
        (0..1000_u64).map(|it| (open(it), it / 100 * 4096, it.to_le_bytes().repeat(512))).collect();
    for (client, at, payload) in &mut clients {
        client.begin_write(*at, payload, false).unwrap();
    }
    for (client, at, payload) in &mut clients {
        client.reply().unwrap().1.unwrap();
        assert_eq!(client.read(*at, 4096).unwrap(), *payload);
    }
    let resident = cluster.a.peak_resident_bytes();
    assert!(resident < 256 << 20, "{} MiB", resident >> 20);
    cluster.assert_in_sync_and_identical();
}

#[test]
fn idle_client_is_disconnected_and_a_busy_one_is_not() {
    let cluster = primary_with(&["--nbd-idle-timeout=3", "--busy-poll=50"]);
    let mut busy = open(&cluster);
    let mut idle = open(&cluster);
    let end = std::thread::spawn(move || idle.reply().is_err());
    until("the idle connection is closed", SHORT, || {
        busy.write(0, &[1; 512]).expect("it is served");
        if end.is_finished() { Ok(()) } else { Err("the connection is still open") }
    });
    assert!(end.join().unwrap());
    // Another thread of the daemon writes the log.
    until("the log has the reason", SHORT, || {
        let log = cluster.a.log_tail();
        if log.contains("idle for too long") { Ok(()) } else { Err(log) }
    });
    busy.flush().expect("the older, busy connection stays open");
}

#[test]
fn client_holding_memory_that_another_needs_is_disconnected() {
    let cluster = primary_with(&["--nbd-memory=256"]);
    let mut stalled_client = [(); 4].map(|()| open(&cluster));
    for client in &mut stalled_client {
        client.begin_read(0, 40 << 20).unwrap();
    }
    cluster.a.wait("the data is read", LONG, |status| status.volumes[0].read_kib >= 160 << 10);
    let mut other = open(&cluster);
    other.read(0, 1 << 20).expect("a small request does not wait");
    assert!(!cluster.a.log_tail().contains("memory that other clients need"));
    other.read(0, 32 << 20).expect("a large request completes eventually");
    assert!(stalled_client.iter_mut().any(|client| client.reply().is_err()));
}

#[test]
fn up_at_the_start_is_repeated_after_a_lack_of_descriptors() {
    let cluster = Cluster::new(Options::default());
    cluster.create_md();
    let daemon = cluster.a.daemon_command();
    // Each thread fails its first attempt to open the configuration. With `-D`, the child is the daemon itself.
    let mut strace = tool("strace");
    strace.args(["-D", "-f", "-o", "/dev/null", "--trace=openat", "--inject=openat:error=EMFILE:when=1", "-P"]);
    strace.arg(cluster.a.config()).arg(daemon.get_program()).args(daemon.get_args());
    let mut child = spawn(strace.arg("--up"), &cluster.a.log());
    until("the resource is up", SHORT, || cluster.a.try_status());
    until("the first attempt is logged", SHORT, || {
        let log = cluster.a.log_tail();
        if log.contains("not everything is up") { Ok(()) } else { Err(log) }
    });
    kill(&mut child);
}

#[test]
fn a_socket_of_systemd_is_served_and_outlasts_a_down() {
    let cluster = Cluster::new(Options::default());
    cluster.create_md();
    let daemon = cluster.a.daemon_command();
    let socket = cluster.scratch().join("passed");
    let mut activator = tool("systemd-socket-activate");
    activator.args(["--fdname", RESOURCE, "--listen"]).arg(&socket).arg(daemon.get_program()).args(daemon.get_args());
    let mut child = spawn(activator.arg("--up"), &cluster.a.log());
    until("it listens", SHORT, || UnixStream::connect(&socket));
    until("the connection has started the daemon", SHORT, || cluster.a.try_status());
    for line in ["write -P 7 0 4k", "read -P 7 0 4k"] {
        cluster.a.ok(&["adjust", RESOURCE]);
        cluster.a.ok(&["primary", "--force", RESOURCE]);
        qemu_io(&format!("nbd+unix:///?socket={}", socket.display()), &[line]);
        cluster.a.wait("the volume is closed", LONG, |status| !status.volumes[0].open);
        cluster.a.ok(&["down", RESOURCE]);
    }
    kill(&mut child);
}
