//! The clusters from which the sequences start. Each is prepared once, with two and three copies and with and without nodes that can change a peer.

use super::generator::NODE_NAMES;
use super::*;

/// A start state as its name, its number of assets, and its lines. `FIRST` and `LAST` stand for the nodes of the copies.
type Start = (&'static str, usize, &'static [&'static str]);

const STARTS: &[Start] = &[
    (
        "a service on a mount",
        2,
        &[
            "volume create data --nodes FIRST --mount /srv/data --vip 192.0.2.1/24",
            "resource create db Dummy --with data-mount",
            "snapshot create data s",
        ],
    ),
    (
        "a group on a mount",
        1,
        &[
            "volume create data --nodes FIRST --mount /srv/data",
            "resource create db Dummy --with data-mount",
            "resource create web Dummy --with data-mount",
            "resource group add shop db web",
        ],
    ),
    (
        "exports that share an address",
        3,
        &[
            "volume create data --nodes FIRST --vip 192.0.2.1/24",
            "volume create log --nodes LAST",
            "volume export data --client two",
            "volume export log --client one --address 192.0.2.1",
        ],
    ),
    ("an attachment", 3, &["volume create data --nodes FIRST", "snapshot create data s", "volume attach data --on a"]),
    ("a diskless attachment", 2, &["volume create data --nodes FIRST", "volume attach data --on d"]),
    (
        "a live migration",
        3,
        &[
            "volume create data --nodes FIRST",
            "volume attach data --on b --migratable",
            "volume attach data --on d --incoming",
        ],
    ),
    (
        "an attached snapshot that one node has",
        3,
        &["volume create data --nodes FIRST", "take s on b", "volume attach data --on d --snapshot s"],
    ),
    (
        "a stopped volume",
        2,
        &["volume create data --nodes FIRST", "snapshot create data s", "resource disable data-clone"],
    ),
    (
        "a stopped volume of which a node has left",
        1,
        &["volume create data --nodes FIRST", "resource disable data-clone", "cluster leave b"],
    ),
];

pub(super) fn all() -> Vec<Model> {
    let mut all = Vec::new();
    for start in STARTS {
        for copies in [2, 3] {
            let mut model = prepare(start, copies);
            for can_change_peer in [false, true] {
                model.cluster.offers.values_mut().for_each(|offer| offer.can_change_peer = can_change_peer);
                model.transcript =
                    vec![format!("# {}, with {copies} copies, can_change_peer={can_change_peer}", start.0)];
                model.tally = Tally::default();
                all.push(model.clone());
            }
        }
    }
    all
}

fn prepare((name, assets, lines): &Start, copies: usize) -> Model {
    let mut model = Model {
        cluster: Cluster::of(&NODE_NAMES),
        machines: NODE_NAMES.map(|node| (node.to_owned(), Machine::default())).into(),
        needs: BTreeMap::new(),
        evacuated: BTreeSet::new(),
        closed_files: BTreeSet::new(),
        has_overridden: false,
        transcript: Vec::new(),
        is_traced: false,
        tally: Tally::default(),
    };
    model.cluster.configure("resource defaults resource-stickiness=1\ndomain create west restricted a b");
    let first = NODE_NAMES[..copies].join(",");
    let last = NODE_NAMES[NODE_NAMES.len() - copies..].join(",");
    for text in *lines {
        let line = Line::of(&text.replace("FIRST", &first).replace("LAST", &last));
        match line.words()[..] {
            ["take", snapshot, "on", node] => model.take_snapshot("data", snapshot, &[node.to_owned()]),
            _ => model.run_commands(&[line]).unwrap(),
        }
    }
    let is_as_described = model.observe().asset_count() == *assets && !model.transcript.concat().contains('#');
    assert!(is_as_described, "{name} with {copies} copies: {:#?}", model.transcript);
    // Every step clones the state, and no guard reads the timeline.
    model.cluster.state.timeline = Default::default();
    model
}
