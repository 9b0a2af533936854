//! Which resource has which NBD port: an offset from `--nbd-listen` and `--nbd-vsock`, kept in the state directory.
//!
//! The first table follows the order of the configuration. A resource that is added later gets the lowest offset that
//! no resource has ever had. In a cluster, a node asks the other members before it first serves a resource, and takes
//! over their offsets. Every member, arbiters included, also keeps a copy of all served offsets (`sharing`), so the answer does
//! not depend on the peer being up. The replication handshake reports offsets that differ nevertheless.
//!
//! Invariant: once a resource has been served at an offset on this node, that offset stays with it, also after the
//! resource has left the configuration.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_config::Config;
use shimai_engine::NbdListen;
use shimai_io::files;
use shimai_io::task::spawn_blocking;
use shimai_manager::ROLLOUT;
use shimai_manager::consensus::{CallError, MemberCall};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::node::Node;
use crate::host::error::RequestError;

mod sharing;

pub(crate) use sharing::share;

const FILE: &str = "nbd-ports.json";
/// The body of the call that asks a member for its table. A member that does not know it refuses the call. The caller's served
/// offsets may follow, as JSON; the member then stores them, and replies with served offsets only.
pub(crate) const TABLE_REQUEST: &[u8] = b"nbd-ports";
/// How long the start of a resource waits for the other members.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PortEntry {
    offset: u32,
    /// Whether clients may know it. Until then it is only reserved, and gives way to what other members use.
    served: bool,
}

/// Offsets by resource name. No offset occurs twice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PortTable(BTreeMap<String, PortEntry>);

impl PortTable {
    fn is_free(&self, offset: u32) -> bool {
        self.0.values().all(|entry| entry.offset != offset)
    }

    /// Reserves the lowest free offset for each of these resources that has none, in this order.
    fn reserve<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let mut offset = 0;
        for name in names {
            while !self.0.contains_key(name) {
                if self.is_free(offset) {
                    self.0.insert(name.to_owned(), PortEntry { offset, served: false });
                }
                offset += 1;
            }
        }
    }

    /// The entries that clients may know.
    fn served(&self) -> Self {
        Self(self.0.iter().filter(|(_, entry)| entry.served).map(|(name, entry)| (name.clone(), *entry)).collect())
    }

    /// Takes over the served entries of another member, unless they conflict with what is served here.
    fn adopt(&mut self, other: &Self) {
        *self = self.merged(&BTreeMap::from([("other".to_owned(), other.served()), ("own".to_owned(), self.clone())]));
    }

    /// Combines the tables of all members, ours among them. What is served here comes first, then what is served elsewhere,
    /// then reservations. Ties go by member name, so two members that merge at the same time get the same result.
    fn merged(&self, members: &BTreeMap<String, Self>) -> Self {
        let all = || members.values().flat_map(|table| &table.0);
        let served = self.0.iter().chain(all()).filter(|(_, entry)| entry.served);
        let mut merged = Self::default();
        for (name, entry) in served.chain(all()) {
            if !merged.0.contains_key(name) && merged.is_free(entry.offset) {
                merged.0.insert(name.clone(), *entry);
            }
        }
        merged.reserve(all().map(|(name, _)| name.as_str()));
        merged
    }
}

/// The daemon's access to the table.
#[derive(Debug, Default)]
pub(crate) struct NbdPorts {
    /// Held while the file is read and replaced.
    file: Mutex<()>,
    /// Notifies `sharing` that the file has changed.
    changed: watch::Sender<()>,
}

fn path(node: &Node) -> PathBuf {
    node.state_dir().join(FILE)
}

fn has_ports(node: &Node) -> bool {
    node.arguments().nbd_listen.is_some_and(|address| address.port() != 0) || node.arguments().nbd_vsock.is_some()
}

/// The configuration, if this node gives its resources ports of their own.
fn config_with_ports(node: &Node) -> Option<Config> {
    has_ports(node).then(|| node.config(None).ok()).flatten()
}

/// Reads the table, reserves offsets for new resources of `config`, applies `change`, and makes the result durable.
async fn update(
    node: &Node,
    config: Option<&Config>,
    change: impl FnOnce(&mut PortTable),
) -> Result<PortTable, RequestError> {
    let _lock = node.nbd_ports.file.lock().await;
    let path = path(node);
    let failed =
        |source| RequestError::System { action: format!("use the table of NBD ports, {}", path.display()), source };
    // A damaged table is an error: assigning the ports again could lead clients to other volumes.
    let before = match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => PortTable::default(),
        read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map_err(failed)?,
    };
    let mut table = before.clone();
    table.reserve(config.into_iter().flat_map(Config::resources).map(|resource| resource.name.as_str()));
    change(&mut table);
    if table != before {
        let target = path.clone();
        let text = serde_json::to_vec_pretty(&table).expect("the keys are text");
        let written = spawn_blocking(move || files::replace(&target, &text)).await;
        written.map_err(|_| RequestError::Interrupted)?.map_err(failed)?;
        node.nbd_ports.changed.send_replace(());
    }
    Ok(table)
}

/// Records the offsets of the present configuration when the daemon starts, before a resource can be added to it.
pub(crate) async fn reserve(node: &Node) {
    if let Some(config) = config_with_ports(node)
        && let Err(error) = update(node, Some(&config), |_| {}).await
    {
        tracing::error!("{error}");
    }
}

/// Fails if the start of a resource could not read the table.
pub(crate) async fn check_table(node: &Node) -> Result<(), RequestError> {
    if has_ports(node) { update(node, None, |_| {}).await.map(drop) } else { Ok(()) }
}

/// The TCP and vsock ports of a resource that is about to come up.
pub(crate) fn listeners(node: &Node, name: &str, offset: u32) -> Result<Vec<NbdListen>, RequestError> {
    let beyond = |option: &str| RequestError::Unsupported {
        message: format!(
            "the NBD port of {name} is {offset} above that of {option}, which is out of range; choose a lower one"
        ),
    };
    let mut listeners = Vec::new();
    if let Some(mut address) = node.arguments().nbd_listen {
        // Port 0 lets the kernel choose for each resource.
        if address.port() != 0 {
            let port = u16::try_from(offset).ok().and_then(|offset| address.port().checked_add(offset));
            address.set_port(port.ok_or_else(|| beyond("--nbd-listen"))?);
        }
        listeners.push(NbdListen::Tcp(address));
    }
    if let Some(port) = node.arguments().nbd_vsock {
        listeners.push(NbdListen::Vsock(port.checked_add(offset).ok_or_else(|| beyond("--nbd-vsock"))?));
    }
    Ok(listeners)
}

/// Fixes the offset of a resource, in agreement with the other members. `None` if this node gives resources no ports.
pub(crate) async fn claim(node: &Node, config: &Config, name: &str) -> Result<Option<u32>, RequestError> {
    if !has_ports(node) {
        return Ok(None);
    }
    if let Some(entry) = update(node, Some(config), |_| {}).await?.0.get(name).filter(|entry| entry.served) {
        return Ok(Some(entry.offset));
    }
    let mut members = fetch_member_tables(node).await;
    let table = update(node, Some(config), |table| {
        members.insert(node.name().to_owned(), table.clone());
        *table = table.merged(&members);
        table.reserve([name].into_iter());
        table.0.entry(name.to_owned()).and_modify(|entry| entry.served = true);
    });
    Ok(Some(table.await?.0[name].offset))
}

/// The tables of the other members that answer. Waits for links that are not connected yet, as they may
/// not be right after a start or a join.
async fn fetch_member_tables(node: &Node) -> BTreeMap<String, PortTable> {
    let Some(consensus) = node.try_manager().map(|manager| manager.consensus().clone()) else { return BTreeMap::new() };
    let fetch = |member: String| {
        let consensus = consensus.clone();
        async move {
            let deadline = tokio::time::Instant::now() + REQUEST_TIMEOUT;
            let reply = loop {
                match consensus.call(&member, ROLLOUT, TABLE_REQUEST.to_vec(), REQUEST_TIMEOUT).await {
                    Err(CallError::Unreachable { .. }) if tokio::time::Instant::now() < deadline => {
                        tokio::time::sleep(REQUEST_TIMEOUT / 40).await;
                    }
                    reply => break reply.ok()?,
                }
            };
            Some((member, serde_json::from_slice::<PortTable>(&reply).ok()?))
        }
    };
    let others = consensus.members().into_keys().filter(|member| member != node.name());
    others.map(fetch).collect::<JoinSet<_>>().join_all().await.into_iter().flatten().collect()
}

/// Answers another member's [`TABLE_REQUEST`].
pub(crate) async fn send_table(node: &Node, call: MemberCall) {
    let table = match &call.body[TABLE_REQUEST.len()..] {
        [] => update(node, config_with_ports(node).as_ref(), |_| {}).await,
        text => match serde_json::from_slice(text) {
            Ok(theirs) => update(node, None, |table| table.adopt(&theirs)).await.map(|table| table.served()),
            Err(error) => return call.refuse(format!("cannot parse the table of NBD ports: {error}")),
        },
    };
    match table {
        Ok(table) => call.answer(serde_json::to_vec(&table).expect("the keys are text")),
        Err(problem) => call.refuse(problem.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(served: &[&str], reserved: &[&str]) -> PortTable {
        let mut table = PortTable::default();
        table.reserve(served.iter().copied());
        table.0.values_mut().for_each(|entry| entry.served = true);
        table.reserve(reserved.iter().copied());
        table
    }

    /// The names in the order of their offsets.
    fn order(table: &PortTable) -> Vec<&str> {
        let by_offset: BTreeMap<_, _> = table.0.iter().map(|(name, entry)| (entry.offset, name.as_str())).collect();
        assert_eq!(by_offset.len(), table.0.len(), "no offset occurs twice");
        by_offset.into_values().collect()
    }

    fn merge(alpha: &PortTable, bravo: &PortTable) -> [PortTable; 2] {
        let members = BTreeMap::from([("alpha".to_owned(), alpha.clone()), ("bravo".to_owned(), bravo.clone())]);
        [alpha.merged(&members), bravo.merged(&members)]
    }

    #[test]
    fn added_resource_takes_neither_a_used_port_nor_that_of_a_removed_one() {
        assert_eq!(order(&table(&["web", "removed"], &["db", "web"])), ["web", "removed", "db"]);
    }

    #[test]
    fn replaced_member_takes_the_ports_that_the_other_one_serves() {
        for merged in merge(&table(&[], &["db", "new", "web"]), &table(&["web", "db"], &[])) {
            assert_eq!(order(&merged), ["web", "db", "new"]);
        }
    }

    #[test]
    fn members_with_different_reservations_agree() {
        let [alpha, bravo] = merge(&table(&["web"], &["db", "mail"]), &table(&["web"], &["mail", "db"]));
        assert_eq!(alpha, bravo);
    }

    #[test]
    fn adopted_offsets_displace_reservations_but_not_served_ports() {
        let mut own = table(&["web"], &["new", "db"]);
        own.adopt(&table(&["mail", "db"], &["unserved"]));
        assert_eq!(order(&own), ["web", "db", "mail", "new"]);
        assert_eq!(order(&own.served()), ["web", "db"]);
    }

    #[test]
    fn served_port_survives_a_conflict() {
        let [alpha, bravo] = merge(&table(&["web", "db"], &[]), &table(&["db", "web"], &[]));
        assert_eq!([order(&alpha), order(&bravo)], [["web", "db"], ["db", "web"]]);
    }
}
