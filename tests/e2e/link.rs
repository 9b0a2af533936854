//! Tests of shimai's extensions to the DRBD 8.4 link: TLS and compressed resync.

use std::fs;

use nix::sys::signal::Signal;

use crate::harness::clients::{nbdcopy, qemu_io};
use crate::harness::cluster::{is_connected, is_in_sync, peer};
use crate::harness::configuration::{PORT, RESOURCE};
use crate::harness::load::{Ledger, Load, Rng};
use crate::harness::nbd::Nbd;
use crate::harness::network::{address, inside};
use crate::harness::node::Node;
use crate::harness::tools::output;
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Options};
use crate::nbd_clients::sample_file;
use crate::tls::{Authority, VALID_UNTIL_YEAR};

fn with_tls(authority: &Authority) -> Cluster {
    // With DRBD's default `c-min-rate`, a resync beside a busy client would take a minute.
    let options = Options { net: vec!["tls yes"], disk: vec!["c-min-rate 4M"], ..Options::default() };
    let mut cluster = Cluster::new(options);
    let scratch = cluster.scratch().to_owned();
    for node in [&mut cluster.a, &mut cluster.b] {
        let dir = scratch.join("tls").join(node.name);
        authority.issue(&dir, "server", node.name, VALID_UNTIL_YEAR);
        node.daemon_arguments = vec![format!("--link-tls-certificates={}", dir.display())];
    }
    cluster.into_ready()
}

/// Runs `act` and waits until the node logs `text` one more time.
fn wait_for_log_after(node: &Node, text: &str, act: impl FnOnce()) {
    let count = || fs::read_to_string(node.log()).unwrap().matches(text).count();
    let before = count();
    act();
    until(text, LONG, || if count() > before { Ok(()) } else { Err(node.log_tail()) });
}

#[test]
fn writes_and_a_resync_go_through_tls() {
    let cluster = with_tls(&Authority::new());
    cluster.a.ok(&["primary", RESOURCE]);
    nbdcopy(sample_file(&cluster, 32).to_str().unwrap(), &cluster.a.nbd_uri(0));
    let load = Load::start(&cluster.a.nbd_socket(), RESOURCE, (0..1000).collect(), 1, Ledger::default());
    cluster.cut(&cluster.a);
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 7 16M 32M"]);
    cluster.network.heal();
    // The load keeps running, so the pair is in sync but never idle.
    cluster.wait_both("in sync", is_in_sync);
    load.wait_for(200);
    load.stop();
    cluster.assert_in_sync_and_identical();
    assert!(cluster.nodes().iter().all(|node| peer(&node.status()).path.as_ref().unwrap().has_tls));
}

#[test]
fn a_peer_with_anothers_name_an_expired_or_forged_certificate_or_without_tls_is_refused() {
    let authority = Authority::new();
    let untrusted_authority = Authority::new();
    let mut cluster = with_tls(&authority);
    let dir = cluster.scratch().join("tls/bravo");
    let trusted = fs::read(dir.join("ca-cert.pem")).unwrap();
    let connect_as = |issuer: &Authority, name, expiry_year| {
        cluster.b.ok(&["disconnect", RESOURCE]);
        issuer.issue(&dir, "server", name, expiry_year);
        fs::write(dir.join("ca-cert.pem"), &trusted).unwrap();
        wait_for_log_after(&cluster.b, "reloaded the certificates", || cluster.b.signal(Signal::SIGHUP));
        cluster.b.ok(&["adjust", RESOURCE]);
    };
    for (issuer, name, expiry_year, why) in [
        (&authority, "mallory", VALID_UNTIL_YEAR, "is not for bravo"),
        (&authority, "bravo", 2001, "expired"),
        (&untrusted_authority, "bravo", VALID_UNTIL_YEAR, "BadSignature"),
    ] {
        wait_for_log_after(&cluster.a, why, || connect_as(issuer, name, expiry_year));
        assert!(!is_connected(&cluster.a.status()), "{why}");
    }
    cluster.b.edit_config("tls yes", "tls no");
    wait_for_log_after(&cluster.a, "corrupt message", || connect_as(&authority, "bravo", VALID_UNTIL_YEAR));
    assert!(!is_connected(&cluster.a.status()));
    cluster.b.edit_config("tls no", "tls yes");
    connect_as(&authority, "bravo", VALID_UNTIL_YEAR);
    cluster.wait_in_sync();

    cluster.b.stop();
    cluster.b.daemon_arguments.clear();
    cluster.b.start();
    assert!(cluster.b.refused(&["up", RESOURCE], 20).contains("--link-tls-certificates"));
}

#[test]
fn sighup_closes_the_link_to_a_revoked_peer() {
    let authority = Authority::new();
    let cluster = with_tls(&authority);
    let list = cluster.scratch().join("tls").join(cluster.a.name).join("ca-crl.pem");
    fs::write(list, authority.revocation_of(cluster.b.name)).unwrap();
    wait_for_log_after(&cluster.a, "its certificate has been revoked", || cluster.a.signal(Signal::SIGHUP));
    cluster.wait_both("disconnected", |status| !is_connected(status));
}

#[test]
fn peer_that_hangs_up_during_the_tls_handshake_causes_no_warning() {
    let cluster = with_tls(&Authority::new());
    cluster.b.ok(&["disconnect", RESOURCE]);
    let dial = |then: &str| {
        let script = format!("exec 3<>/dev/tcp/{}/{PORT} && {then}", address(0));
        until("alpha accepts a connection", LONG, || {
            let result = output(inside(&cluster.b.namespace, "bash").args(["-c", &script]));
            result.status.success().then_some(()).ok_or("it is refused")
        });
    };
    dial("true");
    cluster.a.wait("alpha has noticed the hang-up", LONG, |status| {
        peer(status).reason.as_ref().is_some_and(|reason| reason.contains("an incoming connection failed"))
    });
    // The log keeps its order, so a warning about the first connection would precede this one.
    wait_for_log_after(&cluster.a, "corrupt message", || dial("echo plain text >&3 && cat <&3"));
    let log = fs::read_to_string(cluster.a.log()).unwrap();
    let warnings = Vec::from_iter(log.lines().filter(|line| line.contains("`tls yes`")));
    assert!(!warnings.is_empty() && warnings.iter().all(|line| line.contains("corrupt message")), "{warnings:#?}");
}

#[test]
fn a_resync_is_compressed_where_both_ask_for_it_and_it_gains() {
    let cluster = Cluster::with_primary(Options { net: vec!["resync-compression lz4"], ..Options::default() });
    let sent = || -> u64 {
        let table = fs::read_to_string(format!("/proc/{}/net/dev", cluster.a.process())).unwrap();
        table.lines().filter_map(|line| line.split_once(':')?.1.split_whitespace().nth(8)?.parse::<u64>().ok()).sum()
    };
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap();
    let mut rng = Rng::new(3);
    for (theirs, mib) in [("lz4", 4..6), ("none", 20..24)] {
        cluster.b.ok(&["disconnect", RESOURCE]);
        cluster.a.wait("the peer has left", LONG, |status| !is_connected(status));
        cluster.b.edit_config("compression lz4", &format!("compression {theirs}"));
        let noise: Vec<u8> = (0..4 << 20).map(|_| rng.below(256) as u8).collect();
        client.write(0, &[noise[..16].repeat(1 << 20), noise].concat()).unwrap();
        let before = sent();
        cluster.b.ok(&["adjust", RESOURCE]);
        cluster.assert_in_sync_and_identical();
        assert!(mib.contains(&((sent() - before) >> 20)), "{} bytes with {theirs}", sent() - before);
    }
}
