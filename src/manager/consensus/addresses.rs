//! Changes the addresses of members, also when the old ones no longer give a quorum.
//!
//! A member stores the new addresses in a file until the log has them. It tries those of other members beside the ones in the
//! log, and proposes only its own, on which it listens. A wrong address therefore cuts no member off.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{Consensus, Inner, StartError};
use crate::store::{StoreError, remove, replace};
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{Entry, Member};
use shimai_io::task::spawn_blocking;
use shimai_io::watched::Watched;

/// The name of the file in the member's directory.
const FILE: &str = "new-addresses.json";

/// The addresses that an operator has given, and that the log may not have yet, by member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewAddresses(pub BTreeMap<String, Vec<SocketAddr>>);

impl NewAddresses {
    /// Reads them from a member's directory. A damaged file counts as empty, because the command can be repeated.
    #[must_use]
    pub fn read(dir: &Path) -> Self {
        std::fs::read(dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Stores them in the directory of a member, which reads them when it starts.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, dir: &Path) -> Result<(), StoreError> {
        let path = dir.join(FILE);
        let text = serde_json::to_vec(self).expect("its keys are strings");
        let written = if self.0.is_empty() { remove(&path) } else { replace(&path, &text) };
        written.map_err(StoreError::at(&path, "write"))
    }

    /// Returns `members` with their new addresses after those of the log.
    pub(super) fn added_to(&self, members: &BTreeMap<String, Member>) -> BTreeMap<String, Member> {
        let mut members = members.clone();
        for (name, member) in &mut members {
            let mut new = self.0.get(name).cloned().unwrap_or_default();
            new.retain(|address| !member.addresses.contains(address));
            member.addresses.extend(new);
        }
        members
    }

    fn retain_pending(&mut self, members: &BTreeMap<String, Member>) {
        self.0.retain(|name, new| members.get(name).is_some_and(|member| member.addresses != *new));
    }
}

impl Consensus {
    /// The addresses on which this member listens.
    #[must_use]
    pub fn listening(&self) -> Vec<SocketAddr> {
        self.inner().transport.listening_addresses()
    }

    /// Begins to use new addresses. This member listens on `local`, and also on its old addresses until it restarts. It blocks.
    ///
    /// # Errors
    /// This member cannot listen there, or cannot store the addresses.
    pub fn use_addresses(&self, new: NewAddresses, local: Vec<SocketAddr>) -> Result<(), StartError> {
        let inner = self.inner();
        if new.0.contains_key(&inner.node) {
            let _runtime = self.runtime().enter();
            inner.transport.listen_on(&local)?;
            inner.channels.listen.send_replace(local);
        }
        Ok(inner.change_new_addresses(|known| known.0.extend(new.0))?)
    }
}

impl Inner {
    /// Changes the file, and then the value in memory. It blocks.
    fn change_new_addresses(&self, change: impl FnOnce(&mut NewAddresses)) -> Result<(), StoreError> {
        let _turn = self.channels.address_file.lock();
        let mut addresses = self.channels.new_addresses.current();
        change(&mut addresses);
        if addresses != self.channels.new_addresses.current() {
            addresses.write(&self.settings.folder)?;
            self.channels.new_addresses.send_replace(addresses);
        }
        Ok(())
    }

    /// Proposes this member's new addresses, and forgets all that the log has.
    pub(super) async fn record_new_addresses(self: Arc<Self>) {
        let mut addresses = self.channels.new_addresses.subscribe();
        while addresses.wait_for(|it| !it.0.is_empty()).await.is_ok() {
            self.announce_addresses().await;
            let inner = Arc::clone(&self);
            let state = self.state.current();
            if state.start_of(&self.node) == Some(self.incarnation) {
                // After a failure, the next pass tries again.
                let _ =
                    spawn_blocking(move || inner.change_new_addresses(|it| it.retain_pending(&state.members))).await;
            }
            sleep(self.settings.timing.election.1).await;
        }
    }

    /// Returns when the log has this member's new addresses, if there are any.
    pub(super) async fn announce_addresses(&self) {
        while let Some(entry) = self.pending_admission().map(StoredEntry::from) {
            // The leader cannot reach this member yet, so this member does not know the leader.
            let _ = self.propose_here(entry.clone()).await;
            for node in self.transport.peers().into_keys() {
                let _ = self.propose_to(&node, &entry).await;
            }
            sleep(self.settings.timing.election.1).await;
        }
    }

    fn pending_admission(&self) -> Option<Entry> {
        let addresses = self.channels.new_addresses.current().0.get(&self.node)?.clone();
        let known = self.state.current().members.get(&self.node).cloned()?;
        (known.number == self.number && known.addresses != addresses)
            .then(|| Entry::Admit { node: self.node.clone(), member: Member { addresses, ..known } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::state::MemberKind;

    #[test]
    fn new_address_is_tried_beside_the_old_one_until_the_log_has_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), r#"{"a":["10.0.1.1:7780"],"gone":["10.0.1.2:7780"]}"#).unwrap();
        let [old, new] = ["10.0.0.1:7780", "10.0.1.1:7780"].map(|text| text.parse::<SocketAddr>().unwrap());
        let members = |addresses| {
            let kind = MemberKind::Node;
            let fingerprint = String::new();
            BTreeMap::from([("a".to_owned(), Member { number: 1, kind, addresses, fingerprint, incarnation: None })])
        };
        let mut addresses = NewAddresses::read(dir.path());
        addresses.retain_pending(&members(vec![old]));
        assert_eq!(addresses.added_to(&members(vec![old])), members(vec![old, new]));
        assert_eq!(addresses.added_to(&members(vec![new])), members(vec![new]));
        addresses.retain_pending(&members(vec![new]));
        addresses.write(dir.path()).unwrap();
        assert!(!dir.path().join(FILE).try_exists().unwrap());
    }
}
