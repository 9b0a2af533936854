//! Tests of the HTTP port: authentication, authorization and misbehaving clients.

use super::Server;
use super::testbed::poll_slowly;
use crate::harness::network::inside;
use crate::harness::tools::{output, run, spawn, tool};
use crate::harness::{Cluster, Node, Options};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;

pub(super) fn listen(node: &mut Node) {
    node.daemon_arguments.extend(["--http-listen".into(), "0.0.0.0:9942".into()]);
}

pub(super) fn add_users(node: &mut Node) {
    let path = node.dir.join("users");
    fs::write(&path, "viewer vera:only-looks-at-things\noperator otto:may-also-do-things\n").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    node.daemon_arguments.extend(["--http-users".into(), path.display().to_string()]);
}

/// Gives the port a self-signed certificate for `localhost`.
pub(super) fn use_tls(node: &mut Node) {
    let args = "req -x509 -newkey ed25519 -nodes -subj /CN=localhost -keyout server-key.pem -out server-cert.pem";
    run(tool("openssl").args(args.split(' ')).current_dir(&node.dir));
    node.daemon_arguments.extend(["--http-tls-certificates".into(), node.dir.display().to_string()]);
}

/// Returns a pair with the HTTP port enabled and alpha promoted.
pub(super) fn pair(prepare: impl FnOnce(&mut Node)) -> Cluster {
    let mut cluster = Cluster::new(Options { disk_mib: 8, net: vec!["verify-alg crc32c"], ..Options::default() });
    [&mut cluster.a, &mut cluster.b].into_iter().for_each(listen);
    prepare(&mut cluster.a);
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", "data"]);
    cluster
}

/// Runs curl and returns the response body followed by the status code.
fn curl(node: &Node, line: &str) -> String {
    let mut command = inside(&node.namespace, "curl");
    let done =
        output(command.args(["-s", "--path-as-is", "-w", "%{http_code}"]).args(line.split(' ')).current_dir(&node.dir));
    String::from_utf8_lossy(&done.stdout).into_owned()
}

#[test]
fn checks_are_public_views_need_a_password_actions_a_confirming_operator() {
    let cluster = pair(|node| {
        use_tls(node);
        add_users(node);
    });
    let request = |line: &str| {
        let line =
            line.replace("VERA", "-u vera:only-looks-at-things").replace("OTTO", "-XPOST -u otto:may-also-do-things");
        curl(&cluster.a, &format!("--cacert server-cert.pem https://localhost:9942{line}"))
    };
    for (line, end) in [
        ("/health", "ok\n200"),
        ("/primary?resource=data -XOPTIONS -HHost:", "200"),
        ("/read-write -I", "200"),
        ("/uptodate", "ok\n200"),
        ("/quorum", "ok\n200"),
        ("/readiness", "ok\n200"),
        ("/uptodate?resource=other", "503"),
        ("/replica?lag=1MB", "data: Primary\n503"),
        ("/primary?resource=other", "503"),
        ("/primary?resorce=data", "400"),
        ("/replica?lag=much", "400"),
        ("/", "401"),
        ("/metrics", "401"),
        ("/events -u vera:may-also-do-things", "401"),
        ("/ VERA", "</html>\n200"),
        ("/report VERA -HHost:elsewhere.example", "421"),
        ("/../../etc/passwd VERA", "404"),
        ("/%2e%2e/users VERA", "404"),
        ("/health -XDELETE", "405"),
        ("/health -dbody", "413"),
        (&format!("/health -HCookie:{}", "c".repeat(40_000)), "431"),
        ("/actions VERA", "[]200"),
        ("/actions/verify?target=data -XPOST -HShimai-Confirm:data", "401"),
        ("/actions/verify?target=data VERA -XPOST -HShimai-Confirm:data", "403"),
        ("/actions/verify?target=data OTTO", "428"),
        ("/actions/invalidate?target=data OTTO -HShimai-Confirm:data", "404"),
        ("/actions/standby?target=--all OTTO -HShimai-Confirm:--all", "400"),
        ("/actions/verify?target=other OTTO -HShimai-Confirm:other", "409"),
        ("/actions/pause-sync?target=data OTTO -HShimai-Confirm:data", "200"),
    ] {
        let result = request(line);
        // The server closes an oversized request, sometimes before curl reads the 431.
        assert!(result.ends_with(end) || (end, &*result) == ("431", "000"), "{line:.80}: {result}");
    }
    assert!(cluster.a.status().peers[0].volumes[0].resync_suspended.user);
    assert_eq!(curl(&cluster.a, "http://localhost:9942/health"), "000");
    assert!(
        curl(&cluster.b, "localhost:9942/actions/verify?target=data -XPOST -HShimai-Confirm:data").ends_with("403")
    );
    fs::write(cluster.a.dir.join("users"), "").unwrap();
    cluster.a.signal(Signal::SIGHUP);
    poll_slowly("vera's access is revoked", || {
        request("/ VERA").ends_with("401").then_some(()).ok_or("vera still has access".into())
    });
}

/// A script that opens 500 connections with incomplete requests, and exits when the last one is closed.
const SLOW_CLIENT: &str = r#"trap '' PIPE; for _ in {1..500}; do exec {last}<>/dev/tcp/10.77.0.1/9942; printf 'GET /hea' >&$last; done
    echo held; cat <&$last; echo closed"#;

#[test]
fn slow_http_clients_do_not_block_checks_or_the_event_stream() {
    let cluster = pair(|_| ());
    let a = &cluster.a;
    let log = |name: &str| cluster.scratch().join(name);
    let line = |name: &str, part: &str| {
        poll_slowly(part, || {
            fs::read_to_string(log(name))
                .unwrap()
                .lines()
                .find(|it| it.contains(part))
                .map(str::to_owned)
                .ok_or(name.into())
        })
    };
    let _reader = Server(spawn(inside(&a.namespace, "curl").args(["-sN", "localhost:9942/events"]), &log("events")));
    line("events", r#""object":"-""#);
    let _slow_client = Server(spawn(inside(&cluster.b.namespace, "bash").args(["-c", SLOW_CLIENT]), &log("dawdler")));
    line("dawdler", "held");
    assert_eq!(curl(a, "localhost:9942/health"), "ok\n200");
    assert!(fs::read_dir(format!("/proc/{}/fd", a.process())).unwrap().count() < 200);
    // A client that disconnects frees its slot.
    (0..10).for_each(|_| drop(curl(a, "-m 0.2 localhost:9942/events")));
    line("dawdler", "closed");
    assert!(curl(a, "-I localhost:9942/events").ends_with("200"));
    a.ok(&["secondary", "data"]);
    let event: Value = serde_json::from_str(&line("events", r#""event":"change""#)).unwrap();
    assert_eq!([&event["object"], &event["name"], &event["role"]], ["resource", "data", "Secondary"]);
    let dump = a.ok(&["events", "--json", "--now"]);
    assert!(dump.contains("Secondary") && dump.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()));
}
