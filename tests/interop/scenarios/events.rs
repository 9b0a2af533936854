//! Compares shimai's `events2` output with that of `drbdsetup` on kernel DRBD 8.4.

use crate::harness::wait::{SHORT, until};
use crate::pair::{Lab, Pair, Side, options};

/// Event fields that DRBD 9 and shimai have, but 8.4 lacks.
const SHIMAI_ONLY_FIELDS: [&str; 10] = [
    "force-io-failures",
    "may_promote",
    "promotion_score",
    "backing_dev",
    "client",
    "open",
    "quorum",
    "peer-client",
    "ap-in-flight",
    "rs-in-flight",
];

/// Returns the event lines sorted, without DRBD 9's additions and the peer's name, which 8.4 does not know.
fn comparable(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| line.split(' ').nth(1) != Some("path"));
    let mut lines: Vec<String> =
        lines.map(|line| line.split(' ').filter_map(comparable_field).collect::<Vec<_>>().join(" ")).collect();
    lines.sort();
    lines
}

fn comparable_field(field: &str) -> Option<String> {
    match field.split_once(':').map(|(key, _)| key) {
        Some(key) if SHIMAI_ONLY_FIELDS.contains(&key) => None,
        Some(key @ ("peer-node-id" | "conn-name")) => Some(format!("{key}:-")),
        _ => Some(field.to_owned()),
    }
}

/// Strips the values from event lines, because counters differ between the nodes.
fn keys(lines: &[String]) -> Vec<String> {
    let key = |field: &str| field.split(':').next().unwrap_or_default().to_owned();
    lines.iter().map(|line| line.split(' ').map(key).collect::<Vec<_>>().join(" ")).collect()
}

/// Checks that both implementations report the same events in each role, with statistics, and on a role change.
pub(crate) fn same_events(lab: &mut Lab, actor: Side) {
    let pair = Pair::serving(lab, &options(), actor);
    let ours = |args: &str| pair.shimai.ok(&args.split(' ').collect::<Vec<_>>());
    let kernels = |args: &str| pair.kernel().sh(&format!("drbdsetup {args}"));
    let dump = |side: Side| match side {
        Side::Shimai => comparable(&ours("events2 data --now")),
        Side::Kernel => comparable(&kernels("events2 data --now")),
    };
    pair.wait_in_sync();
    let primary = dump(actor);
    let secondary = dump(actor.other());
    assert_eq!(primary.len(), 5, "a line for each object, and the end: {primary:#?}");
    let [mine, theirs] = [ours("events2 data --now --statistics"), kernels("events2 data --now --statistics")];
    assert_eq!(keys(&comparable(&mine)), keys(&comparable(&theirs)), "{mine}\n{theirs}");

    pair.kernel().sh("drbdsetup events2 data > /run/events & echo $! > /run/events.pid");
    let seen = |line: &str| {
        until(&format!("the kernel tells {line}"), SHORT, || {
            let text = pair.kernel().sh("cat /run/events");
            if comparable(&text).iter().any(|reported| reported == line) { Ok(()) } else { Err(text) }
        });
    };
    seen("exists -");
    pair.demote(actor);
    pair.promote(actor.other());
    // After the role swap, each node must report what the other did before.
    until("both nodes have reported the event", SHORT, || {
        let now = (dump(actor), dump(actor.other()));
        if now == (secondary.clone(), primary.clone()) { Ok(()) } else { Err(format!("{now:#?}")) }
    });
    let [own, of_peer] = match actor {
        Side::Shimai => ["role:Primary", "role:Secondary"],
        Side::Kernel => ["role:Secondary", "role:Primary"],
    };
    // These are the same lines that shimai's own tests expect.
    seen(&format!("change resource name:data {own}"));
    seen(&format!("change connection name:data peer-node-id:- conn-name:- {of_peer}"));
    pair.kernel().sh("kill $(cat /run/events.pid)");
    pair.assert_identical();
}
