//! Checks that `shimai why` names the cause of a broken state, and a command that repairs it.
//!
//! Each table row breaks a healthy pair, finds the explanation, runs its command on the named node, and waits until the
//! pair is healthy.

use crate::harness::cluster::{is_connected, peer};
use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, Format, LONG, Node, Options, SHORT, is_full};
use shimai::control::status::ResourceStatus;
use shimai::model::state::{ConnectionState, Role};

/// One test case: a broken state and its expected explanation.
struct Case {
    /// The name of the case, for failure messages.
    name: &'static str,
    /// Breaks a healthy pair in which alpha is Primary.
    break_pair: fn(&mut Cluster),
    /// The node on which `why` runs.
    queried: Side,
    /// Text that the explanation must contain.
    fact: &'static str,
    /// The expected start of the suggested command, without `shimai`.
    command: &'static str,
    /// Manual steps that the explanation's note requires before the command.
    before: fn(&mut Cluster),
    /// Manual steps after the command.
    after: fn(&mut Cluster),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Alpha,
    Bravo,
}
use Side::{Alpha, Bravo};

fn nothing(_: &mut Cluster) {}

/// One entry in the output of `why`: a fact, its command and a note.
#[derive(Debug)]
struct Explanation {
    fact: String,
    command: String,
    note: String,
}

fn why(node: &Node) -> Vec<Explanation> {
    let text = node.ok(&["why", RESOURCE]);
    let mut found: Vec<Explanation> = Vec::new();
    for line in text.lines() {
        if let Some(fact) = line.strip_prefix(&format!("{RESOURCE}: ")) {
            found.push(Explanation { fact: fact.into(), command: String::new(), note: String::new() });
        } else if let (Some(next), Some(last)) = (line.trim().strip_prefix("next: shimai "), found.last_mut()) {
            let (command, note) = next.split_once("    (").unwrap_or((next, ""));
            (last.command, last.note) = (command.into(), note.into());
        }
    }
    found
}

fn run_case(case: &Case, cluster: &mut Cluster) {
    (case.break_pair)(cluster);
    let explanation = crate::harness::wait::until(&format!("{}: why explains it", case.name), LONG, || {
        let queried = if case.queried == Alpha { &cluster.a } else { &cluster.b };
        let found = why(queried);
        let description = format!("{found:?}");
        let fits = |one: &Explanation| one.fact.contains(case.fact) && one.command.starts_with(case.command);
        found.into_iter().find(fits).ok_or(description)
    });
    (case.before)(cluster);
    let queried = if case.queried == Alpha { &cluster.a } else { &cluster.b };
    let is_elsewhere =
        crate::harness::configuration::NODES.iter().any(|name| explanation.note.starts_with(&format!("on {name}")));
    let node = if is_elsewhere { cluster.other(queried) } else { queried };
    for command in explanation.command.split(" && ") {
        let description = command.strip_prefix("shimai ").unwrap_or(command);
        node.ok(&description.split(' ').collect::<Vec<_>>());
    }
    (case.after)(cluster);
    if cluster.a.status().role != Role::Primary {
        cluster.a.ok(&["primary", RESOURCE]);
    }
    cluster.assert_in_sync_and_identical();
    for node in cluster.nodes() {
        let found = why(node);
        assert!(found.len() == 1 && found[0].fact == "all is well", "{}: {found:?} on {}", case.name, node.name);
    }
}

fn write_some(node: &Node) {
    let mut nbd = Nbd::open(&node.nbd_socket(), RESOURCE).expect("a Primary serves");
    nbd.write(1 << 20, &[9; 65536]).expect("the write is done");
}

fn wait_no_client(node: &Node) {
    node.wait("the client has left", LONG, |status| !status.volumes[0].open);
}

fn disconnect(node: &Node) {
    node.ok(&["disconnect", RESOURCE]);
}

fn wait_for_bravo_lost(cluster: &Cluster) {
    cluster
        .a
        .wait("the loss of bravo is noticed", LONG, |status| peer(status).connection == ConnectionState::WfConnection);
}

fn paused_resync(cluster: &mut Cluster) {
    disconnect(&cluster.b);
    wait_for_bravo_lost(cluster);
    write_some(&cluster.a);
    cluster.a.ok(&["pause-sync", RESOURCE]);
    cluster.b.ok(&["connect", RESOURCE]);
    cluster.wait_both("the resync is held", |status| {
        matches!(peer(status).volumes[0].replication, ConnectionState::PausedSyncS | ConnectionState::PausedSyncT)
    });
}

fn split_brain(cluster: &mut Cluster) {
    disconnect(&cluster.b);
    wait_for_bravo_lost(cluster);
    cluster.b.ok(&["primary", "--force", RESOURCE]);
    write_some(&cluster.a);
    write_some(&cluster.b);
    wait_no_client(&cluster.b);
    cluster.b.ok(&["secondary", RESOURCE]);
    cluster.b.ok(&["connect", RESOURCE]);
    cluster.b.wait("the handshake ends", LONG, |status| peer(status).connection != ConnectionState::WfReportParams);
}

/// Makes bravo Inconsistent and trying to connect, while alpha is StandAlone.
fn inconsistent_and_connecting(cluster: &mut Cluster) {
    disconnect(&cluster.b);
    cluster.b.ok(&["invalidate", RESOURCE]);
    disconnect(&cluster.a);
    cluster.b.ok(&["connect", RESOURCE]);
    for (verb, exit) in [("primary", 17), ("invalidate", 11)] {
        let refused = cluster.b.refused(&[verb, RESOURCE], exit);
        assert!(refused.contains("next: shimai up data    (on alpha"), "{refused}");
    }
}

/// Makes bravo Outdated, with the newer data on alpha's detached disk.
fn outdated_with_detached_peer(cluster: &mut Cluster) {
    disconnect(&cluster.b);
    cluster.b.ok(&["outdate", RESOURCE]);
    write_some(&cluster.a);
    wait_no_client(&cluster.a);
    cluster.a.ok(&["secondary", RESOURCE]);
    cluster.a.ok(&["detach", RESOURCE]);
    cluster.b.ok(&["connect", RESOURCE]);
    cluster.b.ok(&["wait-connect", RESOURCE]);
    let refused = cluster.b.refused(&["primary", RESOURCE], 17);
    assert!(refused.contains("newer data") && refused.contains("next: shimai attach data/0    (on alpha"), "{refused}");
}

fn restarted_bravo(cluster: &mut Cluster) {
    assert_eq!(cluster.b.stop(), Some(0));
    cluster.b.start();
}

/// Gives bravo's disk generations that are unrelated to alpha's.
fn unrelated(cluster: &mut Cluster) {
    cluster.b.ok(&["down", RESOURCE]);
    let generations = "1234567890ABCDEE:0000000000000000:1111111111111110:2222222222222220:1:1:0:0:0:0:0";
    cluster.b.metadata[0].set_generations(generations);
    cluster.b.up();
}

fn blank_both(cluster: &mut Cluster) {
    cluster.a.ok(&["secondary", RESOURCE]);
    for node in [&cluster.a, &cluster.b] {
        node.ok(&["down", RESOURCE]);
        node.ok(&["create-md", "--force", RESOURCE]);
    }
    cluster.up();
    cluster.wait_both("connected", is_connected);
}

/// Edits bravo's configuration and restarts its resource, because a mismatch is detected only on a new connection.
fn restart_bravo_with(cluster: &mut Cluster, from: &str, to: &str) {
    cluster.b.edit_config(from, to);
    cluster.b.ok(&["down", RESOURCE]);
    cluster.b.up();
}

/// Adjusts bravo and forces a reconnect. Both nodes keep retrying, because the other node may get the same change.
fn adjust_and_reconnect_bravo(cluster: &mut Cluster, from: &str, to: &str) {
    cluster.b.edit_config(from, to);
    cluster.b.ok(&["adjust", RESOURCE]);
    cluster.cut(&cluster.b);
    cluster.network.heal();
}

/// Reconnects alpha if it is StandAlone. The node that did not detect the problem may or may not have given up.
fn reconnect_alpha(cluster: &mut Cluster) {
    if peer(&cluster.a.status()).connection == ConnectionState::StandAlone {
        cluster.a.ok(&["connect", RESOURCE]);
    }
}

#[rustfmt::skip]
const CASES: &[Case] = &[
    Case { name: "bravo was told to disconnect", break_pair: |c| disconnect(&c.b),
        queried: Bravo, fact: "not trying to connect", command: "connect data", before: nothing, after: nothing },
    Case { name: "bravo was told to disconnect, seen from alpha", break_pair: |c| { disconnect(&c.b); wait_for_bravo_lost(c); },
        queried: Alpha, fact: "bravo does not answer", command: "up data", before: nothing, after: nothing },
    Case { name: "bravo is down", break_pair: |c| { c.b.ok(&["down", RESOURCE]); },
        queried: Bravo, fact: "not up", command: "up data", before: nothing, after: nothing },
    Case { name: "bravo is down, seen from alpha", break_pair: |c| { c.b.ok(&["down", RESOURCE]); },
        queried: Alpha, fact: "bravo does not answer", command: "up data", before: nothing, after: nothing },
    Case { name: "bravo's daemon was restarted", break_pair: restarted_bravo,
        queried: Bravo, fact: "not up", command: "up data", before: nothing, after: nothing },
    Case { name: "bravo's disk was detached", break_pair: |c| { c.b.ok(&["detach", RESOURCE]); },
        queried: Bravo, fact: "no disk here", command: "attach data/0", before: nothing, after: nothing },
    Case { name: "bravo's disk was detached, seen from alpha", break_pair: |c| { c.b.ok(&["detach", RESOURCE]); },
        queried: Alpha, fact: "bravo has no disk", command: "attach data/0", before: nothing, after: nothing },
    Case { name: "the Primary's disk was detached", break_pair: |c| { c.a.ok(&["detach", RESOURCE]); },
        queried: Alpha, fact: "no disk here", command: "attach data/0", before: nothing, after: nothing },
    Case { name: "requests are suspended", break_pair: |c| { c.a.ok(&["suspend-io", RESOURCE]); },
        queried: Alpha, fact: "an operator suspended it", command: "resume-io data", before: nothing, after: nothing },
    Case { name: "nobody is Primary", break_pair: |c| { c.a.ok(&["secondary", RESOURCE]); },
        queried: Alpha, fact: "no reachable node is Primary", command: "primary data", before: nothing, after: nothing },
    Case { name: "bravo is Outdated", break_pair: |c| { disconnect(&c.b); c.b.ok(&["outdate", RESOURCE]); },
        queried: Bravo, fact: "older than the peer's", command: "connect data", before: nothing, after: nothing },
    Case { name: "bravo is Inconsistent", break_pair: |c| { disconnect(&c.b); c.b.ok(&["invalidate", RESOURCE]); },
        queried: Bravo, fact: "no UpToDate copy is reachable", command: "connect data", before: nothing, after: nothing },
    Case { name: "a resync is held here", break_pair: paused_resync,
        queried: Alpha, fact: "paused by an operator", command: "resume-sync data/0", before: nothing, after: nothing },
    Case { name: "a resync is held there", break_pair: paused_resync,
        queried: Bravo, fact: "paused by the peer", command: "resume-sync data/0", before: nothing, after: nothing },
    Case { name: "split brain", break_pair: split_brain,
        queried: Bravo, fact: "plit", command: "connect --discard-my-data data", before: nothing, after: reconnect_alpha },
    Case { name: "the secrets differ", break_pair: |c| restart_bravo_with(c, "sesame", "mustard"),
        queried: Bravo, fact: "is reachable, but the connection is dropped", command: "adjust data",
        before: |c| c.b.edit_config("mustard", "sesame"), after: reconnect_alpha },
    Case { name: "the protocols differ", break_pair: |c| restart_bravo_with(c, "protocol C", "protocol A"),
        queried: Bravo, fact: "not trying to connect", command: "adjust data",
        before: |c| c.b.edit_config("protocol A", "protocol C"), after: reconnect_alpha },
    Case { name: "the protocols differ since an adjustment", break_pair: |c| adjust_and_reconnect_bravo(c, "protocol C", "protocol A"),
        queried: Bravo, fact: "make `protocol` the same on both nodes", command: "adjust data",
        before: |c| c.b.edit_config("protocol A", "protocol C"), after: reconnect_alpha },
    Case { name: "the algorithms differ", break_pair: |c| restart_bravo_with(c, "cram-hmac-alg sha1", "cram-hmac-alg sha256"),
        queried: Bravo, fact: "is reachable, but the connection is dropped", command: "adjust data",
        before: |c| c.b.edit_config("cram-hmac-alg sha256", "cram-hmac-alg sha1"), after: reconnect_alpha },
    Case { name: "bravo is Inconsistent and alpha does not look for it", break_pair: inconsistent_and_connecting,
        queried: Bravo, fact: "no UpToDate copy is reachable", command: "up data", before: nothing, after: nothing },
    Case { name: "bravo is Outdated and alpha's disk was detached", break_pair: outdated_with_detached_peer,
        queried: Bravo, fact: "older than the peer's", command: "attach data/0", before: nothing, after: nothing },
    Case { name: "bravo's disk was detached in the middle of a resync", break_pair: |c| { paused_resync(c); c.b.ok(&["detach", RESOURCE]); },
        queried: Alpha, fact: "bravo has no disk", command: "attach data/0",
        before: |c| assert!(!c.a.ok(&["why", RESOURCE]).contains("verify")),
        after: |c| { c.a.ok(&["resume-sync", RESOURCE]); } },
    Case { name: "unrelated data", break_pair: unrelated,
        queried: Bravo, fact: "nrelated", command: "create-md --force data",
        before: |c| { c.b.ok(&["down", RESOURCE]); },
        after: |c| { c.b.up(); reconnect_alpha(c); } },
    Case { name: "blank disks", break_pair: blank_both,
        queried: Alpha, fact: "Inconsistent on both nodes", command: "primary --force data", before: nothing, after: nothing },
];

/// Runs every second row starting at `first`, or all rows in a long run.
fn run_cases(formats: [Format; 2], first: usize) {
    let net = vec!["cram-hmac-alg sha1", "shared-secret \"sesame\""];
    let mut cluster = Cluster::with_primary(Options { formats, net, ..Options::default() });
    for (_, case) in CASES.iter().enumerate().filter(|(number, _)| is_full() || number % 2 == first) {
        println!("{}", case.name);
        run_case(case, &mut cluster);
    }
}

#[test]
fn every_explanation_heals_what_it_explains_on_v08() {
    run_cases(Format::BOTH_V08, 0);
}

#[test]
fn every_explanation_heals_what_it_explains_on_v09() {
    run_cases(Format::BOTH_V09, 1);
}

#[test]
fn a_mistake_in_the_configuration_is_explained() {
    let mut cluster = Cluster::new(Options::default());
    cluster.create_md();
    cluster.a.start();
    cluster.a.edit_config("protocol C", "protokol C");
    let found = why(&cluster.a);
    assert!(found.iter().any(|one| one.fact.contains("protokol") && one.command == "lint"), "{found:?}");
}

#[test]
fn a_refusal_names_what_helps_and_where() {
    let cluster = Cluster::with_primary(Options::default());
    let two = cluster.b.refused(&["primary", RESOURCE], 11);
    assert!(two.contains("next: shimai secondary data    (on alpha)"), "{two}");
    cluster.a.ok(&["detach", RESOURCE]);
    let needed = cluster.a.refused(&["disconnect", RESOURCE], 17);
    assert!(needed.contains("next: shimai attach data/0\n"), "{needed}");
    cluster.a.ok(&["attach", RESOURCE]);
    cluster.wait_in_sync();
    // Bravo pauses the resync, so alpha cannot resume it.
    cluster.b.ok(&["pause-sync", RESOURCE]);
    let is_held = |status: &ResourceStatus| peer(status).volumes[0].resync_suspended.peer;
    cluster.a.wait("alpha sees the change", SHORT, is_held);
    let held = cluster.a.refused(&["resume-sync", RESOURCE], 10);
    assert!(held.contains("(157)") && held.contains("next: shimai resume-sync data/0    (on bravo)"), "{held}");
    cluster.b.ok(&["resume-sync", RESOURCE]);
    cluster.a.wait("alpha sees the change", SHORT, |status| !is_held(status));
    let running = cluster.a.refused(&["resume-sync", RESOURCE], 10);
    assert!(running.contains("(135)"), "{running}");
    disconnect(&cluster.b);
    wait_for_bravo_lost(&cluster);
    let apart = cluster.a.refused(&["invalidate-remote", RESOURCE], 11);
    assert!(apart.contains("next: shimai up data    (on bravo"), "{apart}");
}

/// I/O is suspended for lack of data. Alpha's disk was detached first, so only the peer has the latest acknowledged
/// writes.
#[test]
fn suspended_io_resumes_when_the_peer_with_the_data_returns() {
    let mut cluster = Cluster::new(Options::default());
    for node in cluster.nodes() {
        node.edit_config("resource data {", "resource data {\n    options { on-no-data-accessible suspend-io; }");
    }
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    cluster.wait_in_sync();
    cluster.a.ok(&["detach", RESOURCE]);
    write_some(&cluster.a);
    cluster.b.kill9();
    cluster.a.wait("requests are held", LONG, |status| status.suspended.no_data);
    let found = why(&cluster.a);
    let held = found.iter().find(|one| one.fact.contains("application I/O is suspended")).expect("it is explained");
    assert!(held.command == "up data" && held.note.starts_with("on bravo"), "{held:?}");
    cluster.b.start();
    cluster.b.up();
    cluster.a.wait("requests resume", LONG, |status| !status.suspended.no_data);
}

#[test]
fn a_volume_that_only_one_node_has_is_named() {
    let mut cluster = Cluster::new(Options { volumes: 2, ..Options::default() });
    cluster.create_md();
    let text = std::fs::read_to_string(cluster.b.config()).expect("the harness wrote it");
    let mut is_left_out = false;
    let lines = text.lines().filter(|line| {
        is_left_out |= line.contains("volume 1 {");
        let is_kept = !is_left_out;
        is_left_out &= line.trim() != "}";
        is_kept
    });
    let text: Vec<&str> = lines.collect();
    std::fs::write(cluster.b.config(), text.join("\n")).expect("the file is ours");
    cluster.start();
    cluster.up();
    crate::harness::wait::until("why names the volume", LONG, || {
        let found = why(&cluster.a);
        let is_named = found.iter().any(|one| one.fact.starts_with("bravo does not report volume 1"));
        if is_named { Ok(()) } else { Err(format!("{found:?}\n{}", cluster.a.ok(&["status", RESOURCE]))) }
    });
}

#[test]
fn why_explains_a_failed_attach() {
    let mut cluster = Cluster::new(Options::default());
    cluster.start();
    let refused = cluster.a.shimai(&["up", RESOURCE]);
    assert_eq!(refused.exit, Some(10), "{refused:?}");
    let lost =
        |node: &Node| why(node).into_iter().find(|one| one.fact.contains("no disk here")).expect("it is explained");
    let without_metadata = lost(&cluster.a);
    assert!(without_metadata.fact.contains("metadata"), "{without_metadata:?}");
    std::fs::remove_file(&cluster.a.disks[0]).expect("the file can be removed");
    cluster.a.refused(&["attach", RESOURCE], 10);
    let missing = lost(&cluster.a);
    assert!(missing.fact.contains("No such file"), "{missing:?}");
}
