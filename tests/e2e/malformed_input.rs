//! Sends invalid input to the sockets of a running test pair. The daemon and the data must survive.

use crate::harness::cluster::is_connected;
use crate::harness::configuration::{PORT, RESOURCE};
use crate::harness::load::{Ledger, Load, Rng};
use crate::harness::nbd::Nbd;
use crate::harness::network::{address, inside};
use crate::harness::tools::{describe_output, kill, nbd_script, output, run, spawn, tool};
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Options, SHORT};
use bytes::BytesMut;
use shimai::nbd::client::Client;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// Returns random bytes, usually after one of the plausible prefixes in `prefixes`.
fn garbage(rng: &mut Rng, prefixes: &[&[u8]]) -> Vec<u8> {
    let choice = rng.below(prefixes.len() as u64 + 1) as usize;
    let mut bytes = prefixes.get(choice).map_or_else(Vec::new, |prefix| prefix.to_vec());
    let length = rng.below(5000);
    bytes.extend((0..length).map(|_| rng.below(256) as u8));
    bytes
}

/// Sends garbage on 100 connections to a unix socket, and reads any reply.
fn send_garbage(socket: &Path, seed: u64, prefixes: &[&[u8]]) {
    let mut rng = Rng::new(seed);
    for _ in 0..100 {
        let mut stream = UnixStream::connect(socket).expect("the daemon listens");
        stream.set_read_timeout(Some(Duration::from_millis(20))).expect("a timeout can be set");
        // Both calls may fail, because the daemon closes the connection on invalid input.
        let _ = stream.write_all(&garbage(&mut rng, prefixes));
        let _ = stream.read(&mut [0; 4096]);
    }
}

#[test]
fn daemon_survives_garbage_on_the_nbd_socket() {
    let mut cluster = Cluster::with_primary(Options::default());
    let load = Load::start(&cluster.a.nbd_socket(), RESOURCE, (0..1000).collect(), 1, Ledger::default());
    let hello = [&[0, 0, 0, 3][..], b"IHAVEOPT", &[0, 0, 0, 7]].concat();
    send_garbage(&cluster.a.nbd_socket(), 2, &[&hello, &[0, 0, 0, 1], &[0xff; 64]]);
    load.wait_for(200);
    load.stop();
    cluster.a.assert_alive();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn daemon_survives_garbage_on_the_admin_socket() {
    let mut cluster = Cluster::with_primary(Options::default());
    let deep = [&b"{\"verb\":"[..], &[b'['; 4000]].concat();
    send_garbage(
        &cluster.a.run_dir().join("control.sock"),
        3,
        &[&deep, b"{\"verb\":\"down\",\"resource\":\"../x\"}\n", b"\n\n"],
    );
    cluster.a.assert_alive();
    assert_eq!(cluster.a.ok(&["role", RESOURCE]), "Primary/Secondary\n");
}

/// A script that connects to the replication port and sends a file. With `as-peer` it first opens both streams, sends
/// their initial packets, and waits for the daemon's 80-byte features packet. The daemon may close before the end of
/// the file.
const SEND_SCRIPT: &str = r#"
set -e
trap '' PIPE
exec 3<>"$2"
if [ "$3" = as-peer ]; then
    exec 4<>"$2"
    printf '\x83\x74\x02\x67\xff\xf2\x00\x00' >&3
    printf '\x83\x74\x02\x67\xff\xf1\x00\x00' >&4
    [ "$(timeout 5 head -c 80 <&3 | wc -c)" = 80 ]
fi
cat "$1" >&3 || true
"#;

/// Sends `bytes` to alpha's replication port with bash sockets, from bravo's namespace, where the port is reachable.
/// Fails if the daemon did not accept the connection.
fn send_to_port(cluster: &Cluster, bytes: &[u8], mode: &str) -> Result<(), String> {
    let file = cluster.scratch().join("garbage");
    std::fs::write(&file, bytes).expect("the directory is writable");
    let port = format!("/dev/tcp/{}/{PORT}", address(0));
    let mut bash = inside(&cluster.b.namespace, "/bin/bash");
    let sent = output(bash.args(["-c", SEND_SCRIPT, "throw"]).arg(&file).args([&port, mode]));
    if sent.status.success() { Ok(()) } else { Err(describe_output(&bash, &sent)) }
}

#[test]
fn daemon_survives_garbage_on_the_replication_port() {
    let mut cluster = Cluster::with_primary(Options::default());
    let load = Load::start(&cluster.a.nbd_socket(), RESOURCE, (0..1000).collect(), 4, Ledger::default());
    let mut rng = Rng::new(5);
    // The magic numbers of the three header formats, with valid and invalid commands and lengths.
    let prefixes: [&[u8]; 4] = [
        &[0x83, 0x74, 0x02, 0x67, 0x00, 0x0f, 0x00, 0x00],
        &[0x86, 0x20, 0xec, 0x20, 0x00, 0x00, 0xff, 0xf2, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00],
        &[0x83, 0x5a, 0x00, 0x00, 0xff, 0xff, 0xff, 0xff],
        &[0x83, 0x74, 0x02, 0x67, 0xff, 0xf1, 0x00, 0x00, 0x86, 0x20, 0xec, 0x20],
    ];
    for _ in 0..50 {
        send_to_port(&cluster, &garbage(&mut rng, &prefixes), "as-stranger").expect("the daemon listens");
    }
    load.wait_for(200);
    load.stop();
    cluster.a.assert_alive();
    cluster.assert_in_sync_and_identical();
}

/// A fake peer sends valid initial and features packets, and then garbage.
#[test]
fn daemon_survives_garbage_after_a_valid_handshake_start() {
    let mut cluster = Cluster::with_primary(Options::default());
    // The daemon accepts another connection only while bravo is disconnected.
    cluster.b.ok(&["disconnect", RESOURCE]);
    cluster.a.wait("the peer has left", LONG, |status| !is_connected(status));
    let load = Load::start(&cluster.a.nbd_socket(), RESOURCE, (0..1000).collect(), 4, Ledger::default());
    // Headers of an authentication challenge, protocol, sizes and state, each followed by garbage.
    let packets: [&[u8]; 5] = [
        &[0x83, 0x74, 0x02, 0x67, 0x00, 0x10, 0x00, 0x40],
        &[0x83, 0x74, 0x02, 0x67, 0x00, 0x0b, 0x00, 0x18],
        &[0x86, 0x20, 0xec, 0x20, 0x00, 0x00, 0x00, 0x12, 0x00, 0x00, 0x00, 0x40, 0x00, 0x00, 0x00, 0x00],
        &[0x86, 0x20, 0xec, 0x20, 0xff, 0xff, 0x00, 0x00, 0xff, 0xff, 0xff, 0xff, 0x00, 0x00, 0x00, 0x00],
        &[0x83, 0x5a, 0x00, 0x00, 0xff, 0xff, 0xff, 0xff],
    ];
    let mut rng = Rng::new(6);
    for _ in 0..10 {
        let bytes = [features(), garbage(&mut rng, &packets)].concat();
        until("the daemon accepts a peer connection", LONG, || send_to_port(&cluster, &bytes, "as-peer"));
    }
    load.wait_for(200);
    load.stop();
    cluster.a.assert_alive();
    cluster.b.ok(&["connect", RESOURCE]);
    cluster.assert_in_sync_and_identical();
}

/// Returns a features packet for protocol versions 86 to 101.
fn features() -> Vec<u8> {
    let [lowest, none, highest] = [86_u32, 0, 101].map(u32::to_be_bytes);
    [&[0x83, 0x74, 0x02, 0x67, 0xff, 0xfe, 0x00, 0x48][..], &lowest, &none, &highest, &[0; 60]].concat()
}

#[test]
fn illegal_requests_are_refused_one_by_one() {
    let mut cluster = Cluster::with_primary(Options::default());
    let lines = run(nbd_script("illegal_requests.py").arg(cluster.a.nbd_socket()).arg(RESOURCE));
    assert!(lines.contains("a write past the end: ENOSPC"), "{lines}");
    assert!(lines.contains("a read past the end: EINVAL"), "{lines}");
    cluster.a.assert_alive();
    cluster.assert_in_sync_and_identical();
}

/// Each client may request 128 MiB, but all share the resource's memory budget.
#[test]
fn clients_that_do_not_read_replies_share_one_memory_budget() {
    let mut cluster = Cluster::with_primary(Options::default());
    let open = || Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    let mut stalled_client: Vec<Nbd> = (0..24).map(|_| open()).collect();
    for client in &mut stalled_client {
        for _ in 0..16 {
            client.begin_read(0, 8 << 20).expect("the daemon is running");
        }
    }
    cluster.a.wait("the memory budget is used up", LONG, |status| status.volumes[0].read_kib >= 500 << 10);
    let mut other = open();
    for round in 0..200 {
        other.write(round * 4096, &[round as u8; 4096]).expect("others are served");
    }
    let resident = cluster.a.resident_bytes();
    // Allow for the half of the budget reserved for large requests, pooled buffers, and the daemon itself.
    assert!(resident < (512 + 256) << 20, "{} MiB", resident >> 20);
    std::thread::scope(|scope| {
        for client in &mut stalled_client {
            scope.spawn(|| {
                for _ in 0..16 {
                    let (_, result) = client.reply().expect("every request completes eventually");
                    assert_eq!(result.expect("the disk is good").len(), 8 << 20);
                }
            });
        }
    });
    drop((stalled_client, other));
    cluster.a.assert_alive();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn the_daemon_may_open_as_many_files_as_the_system_allows() {
    let cluster = Cluster::new(Options::default());
    let daemon = cluster.a.daemon_command();
    let mut limited = tool("prlimit");
    limited.arg("--nofile=300:700").arg(daemon.get_program()).args(daemon.get_args());
    let mut child = spawn(&mut limited, &cluster.a.log());
    let limits = format!("/proc/{}/limits", child.id());
    until("the limit is raised", SHORT, || {
        let text = std::fs::read_to_string(&limits).map_err(|error| error.to_string())?;
        let files = text.lines().find(|line| line.starts_with("Max open files")).unwrap_or_default();
        if files.split_whitespace().filter(|word| *word == "700").count() == 2 { Ok(()) } else { Err(files.to_owned()) }
    });
    kill(&mut child);
}

/// The daemon's descriptor limit is lower than one resource's client limit.
#[test]
fn silent_clients_leave_descriptors_to_everyone_else() {
    let mut cluster = Cluster::with_primary(Options::default());
    run(tool("prlimit").args(["--nofile=128:128", "--pid", &cluster.a.process().to_string()]));

    let connect = || UnixStream::connect(cluster.a.nbd_socket()).expect("the daemon listens");
    let silent: Vec<UnixStream> = (0..200).map(|_| connect()).collect();
    Nbd::open(&cluster.a.nbd_socket(), RESOURCE).and_then(|mut other| other.read(0, 4096)).expect("others are served");
    let open = std::fs::read_dir(format!("/proc/{}/fd", cluster.a.process())).expect("the daemon runs").count();
    assert!(open < 100, "{open} of 128 are in use");
    cluster.a.ok(&["disconnect", RESOURCE]);
    cluster.a.ok(&["connect", RESOURCE]);
    cluster.a.ok(&["wait-connect", RESOURCE]);
    drop(silent);
    cluster.a.assert_alive();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn a_payload_that_is_only_announced_takes_no_memory() {
    let cluster = Cluster::with_primary(Options::default());
    let before = cluster.a.resident_bytes();
    let announcing: Vec<UnixStream> = (0..100)
        .map(|_| {
            let mut stream = UnixStream::connect(cluster.a.nbd_socket()).expect("the daemon listens");
            let (mut client, hello) = Client::connect_bytes(RESOURCE);
            let mut out = BytesMut::from(&hello[..]);
            client.write_header(1, 0, 32 << 20, false, &mut out);
            stream.write_all(&out).expect("the daemon reads");
            // The handshake reply is sent before the header is parsed, so another client's request follows below.
            stream.read_exact(&mut [0; 100]).expect("the export is granted");
            stream
        })
        .collect();
    Nbd::open(&cluster.a.nbd_socket(), RESOURCE).and_then(|mut other| other.read(0, 4096)).expect("others are served");
    let grown = cluster.a.resident_bytes().saturating_sub(before);
    assert!(grown < 256 << 20, "{} MiB for 100 headers", grown >> 20);
    drop(announcing);
}

#[test]
fn a_write_that_is_late_on_a_clients_earlier_connection_overwrites_nothing() {
    let cluster = Cluster::with_primary(Options::default());
    let open = |who| Nbd::open(&cluster.a.nbd_socket(), &format!("{RESOURCE}/client={who}")).unwrap();
    let [mut other, mut earlier, mut later, mut spare] = ["other", "db", "db", "db"].map(open);
    let uri = format!("nbd+unix:///{RESOURCE}/client=db?socket={}", cluster.a.nbd_socket().display());
    run(tool("nbdinfo").args(["--size", &uri]));
    earlier.write(0, &[1; 512]).expect("unused or disconnect-only connections must not end a session");
    later.write(0, &[2; 512]).unwrap();
    earlier.write(0, &[1; 512]).expect_err("a newer session has replaced this one");
    for client in [&mut other, &mut spare] {
        assert_eq!(client.read(0, 512).unwrap()[..], [2; 512]);
    }
}

#[test]
fn ten_thousand_connections_at_each_socket_leave_nothing_behind() {
    let mut cluster = Cluster::with_primary(Options::default());
    let load = Load::start(&cluster.a.nbd_socket(), RESOURCE, (0..1000).collect(), 7, Ledger::default());
    load.wait_for(200);
    let descriptors = || std::fs::read_dir(format!("/proc/{}/fd", cluster.a.process())).expect("it runs").count();
    let open = descriptors();
    let resident = cluster.a.resident_bytes();
    for socket in [cluster.a.nbd_socket(), cluster.a.run_dir().join("control.sock")] {
        (0..10_000).for_each(|_| drop(UnixStream::connect(&socket).expect("the daemon listens")));
    }
    let flood = format!("for _ in {{1..10000}}; do exec 3<>/dev/tcp/{}/{PORT} || exit; exec 3>&-; done", address(0));
    run(inside(&cluster.b.namespace, "/bin/bash").args(["-c", &flood]));
    until("all are closed", LONG, || {
        if descriptors() <= open { Ok(()) } else { Err(format!("{} of {open}", descriptors())) }
    });
    let grown = cluster.a.resident_bytes().saturating_sub(resident);
    assert!(grown < 64 << 20, "{} MiB", grown >> 20);
    load.stop();
    cluster.a.assert_alive();
    cluster.assert_in_sync_and_identical();
}
