//! The replicated state of an upgraded cluster is the same before a volume is created and after it is deleted.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shimai::cluster::state::stored::StoredEntry;
use shimai::cluster::state::{ClusterState, LeaderId};

use crate::level_3::ALL_MEMBERS;
use crate::relocation::{read_records, start_fixture};
use crate::site::Site;
use crate::wait::{SHORT, until};

#[test]
fn deleted_volume_leaves_nothing_but_the_bounded_histories() {
    let site = start_fixture("level-3", &ALL_MEMBERS);
    site.wait_for_members();
    let before = stored_state(&site);
    for line in [
        "volume create brief --size 1M --nodes alpha,bravo",
        "volume add-copy brief echo --diskless",
        "snapshot create brief first",
    ] {
        site.run("alpha", line);
    }
    assert!(stored_state(&site).status.nodes["alpha"].calls.contains_key("brief"));
    site.run("alpha", "volume delete brief --yes");
    until("the state has no trace of the volume", SHORT, || {
        let added = &keys(&stored_state(&site)) - &keys(&before);
        if added.is_empty() { Ok(()) } else { Err(format!("{added:?}")) }
    });
    assert_eq!(stored_state(&site).configuration(), before.configuration());
}

/// The keys of all maps that have an entry for each volume or service, and every value that names the deleted volume.
fn keys(state: &ClusterState) -> BTreeSet<String> {
    let mut grants = serde_json::to_value(state).unwrap()["grants"].take();
    grants["catalog"]["requests"].take();
    let mut keys = BTreeSet::new();
    for (node, status) in &state.status.nodes {
        let names = status.calls.keys().chain(status.history.keys()).chain(status.attributes.keys());
        keys.extend(names.map(|name| format!("{name} on {node}")));
    }
    let rest = serde_json::to_string(&(grants, &state.status)).unwrap();
    keys.extend(rest.split(',').filter(|part| part.contains("brief")).map(str::to_owned));
    keys
}

/// Replays alpha's log on its snapshot.
fn stored_state(site: &Site) -> ClusterState {
    let [log, snapshot] =
        ["log", "snapshot"].map(|name| read_records(&site.path(&format!("alpha/state/cluster/{name}"))));
    let mut entries = BTreeMap::new();
    log.iter().for_each(|record| collect_entries(&serde_json::from_str(record).unwrap(), &mut entries));
    let last = serde_json::from_str::<Value>(&snapshot[0]).unwrap()["meta"]["last_log_id"]["index"].as_u64().unwrap();
    let mut state: ClusterState = serde_json::from_str(&snapshot[1]).unwrap();
    for (_, entry) in entries.range(last + 1..) {
        let [term, member] = ["term", "node_id"].map(|key| entry["log_id"]["leader_id"][key].as_u64().unwrap());
        if let Some(change) = entry["payload"].get("Normal") {
            let change: StoredEntry = serde_json::from_value(change.clone()).unwrap();
            // The members have refused the same entries.
            let _ = change.apply_to(&mut state, LeaderId { term, member }).unwrap();
        }
    }
    state
}

fn collect_entries(record: &Value, entries: &mut BTreeMap<u64, Value>) {
    match (record, record["log_id"]["index"].as_u64()) {
        (_, Some(index)) => _ = entries.insert(index, record.clone()),
        (Value::Array(items), _) => items.iter().for_each(|item| collect_entries(item, entries)),
        (Value::Object(fields), _) => fields.values().for_each(|field| collect_entries(field, entries)),
        _ => {}
    }
}
