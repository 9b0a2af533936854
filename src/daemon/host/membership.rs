//! Whether this node belongs to a cluster, and access to its cluster manager.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shimai_io::files;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::warning;

use super::node::Node;
use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::volume_files;

/// The settings that a member needs even without its Raft log, stored in `listen.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberFile {
    /// The addresses at which the others reach the member. It listens on them, as translated by `bind`.
    pub(crate) listen: Vec<SocketAddr>,
    #[serde(skip_serializing_if = "BindAddresses::is_empty")]
    pub(crate) bind: BindAddresses,
    /// Whether the cluster uses the short (tight) timeouts. This is the same on all members.
    pub(crate) is_tight: bool,
    /// The addresses of the other members, which this member contacts if its log is lost.
    pub(crate) others: Vec<SocketAddr>,
    /// The resources that an operator has promoted outside the cluster. The manager does not run while there are any.
    pub(crate) alone: Vec<String>,
    /// The member's former IP addresses that volumes may still have stored, each with the one that replaces it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) moved: BTreeMap<IpAddr, IpAddr>,
}

impl MemberFile {
    pub(crate) const FILE: &str = "listen.json";

    pub(crate) fn read(node: &Node) -> Result<Self, RequestError> {
        let path = directory(node).join(Self::FILE);
        let text = std::fs::read(&path).map_err(|error| cluster_error(format!("{}: {error}", path.display())))?;
        serde_json::from_slice(&text).map_err(|error| cluster_error(format!("{}: {error}", path.display())))
    }

    /// Changes the addresses on which the member listens. The IP addresses that are new replace those that go, in order.
    pub(crate) fn move_to(&mut self, addresses: &[SocketAddr], bind: &BindAddresses) {
        let only_in = |one: &[SocketAddr], other: &[SocketAddr]| -> Vec<IpAddr> {
            one.iter().map(SocketAddr::ip).filter(|ip| other.iter().all(|it| it.ip() != *ip)).collect()
        };
        for (old, new) in only_in(&self.listen, addresses).into_iter().zip(only_in(addresses, &self.listen)) {
            self.moved.values_mut().filter(|earlier| **earlier == old).for_each(|earlier| *earlier = new);
            self.moved.insert(old, new);
        }
        self.listen = addresses.to_vec();
        // Volumes use the former addresses until the log has the new ones.
        self.bind.0.retain(|advertised, _| addresses.iter().all(|it| it.ip() != *advertised));
        self.bind.0.extend(&bind.0);
    }

    pub(crate) fn write(&self, node: &Node) -> Result<(), RequestError> {
        let text = serde_json::to_vec(self).expect("addresses serialize as strings");
        let path = directory(node).join(Self::FILE);
        let is_made = DirBuilder::new().recursive(true).mode(0o700).create(directory(node));
        is_made
            .and_then(|()| files::replace(&path, &text))
            .map_err(|source| RequestError::System { action: format!("write {}", path.display()), source })
    }
}

/// Returns the directory that holds the member's identity and Raft log.
pub(crate) fn directory(node: &Node) -> PathBuf {
    node.state_dir().join("cluster")
}

/// Whether this node belongs to a cluster. One whose log is missing still does, and rejoins. So does one whose files cannot be
/// read, because it must not act as a node that no cluster manages.
pub(crate) fn is_member(node: &Node) -> bool {
    let may_exist = |name: &str| files::may_exist(&directory(node).join(name));
    let has_others = |text: Vec<u8>| serde_json::from_slice::<MemberFile>(&text).is_ok_and(|it| !it.others.is_empty());
    // Both files of the store are written after a join has succeeded, and so are the other members' addresses.
    may_exist("log")
        || may_exist("log-end")
        || files::read_optional(&directory(node).join(MemberFile::FILE))
            .map_or(true, |text| text.is_some_and(has_others))
}

pub(crate) fn cluster_error(message: String) -> RequestError {
    RequestError::Command(Error::new(message))
}

/// Returns the warning that heads every status while a resource is promoted outside the cluster.
pub(crate) fn alone_warning(node: &Node) -> Option<String> {
    let alone = MemberFile::read(node).ok().map(|member_file| member_file.alone).filter(|alone| !alone.is_empty())?;
    let warning = warning!(
        Accepted,
        "WARNING: {} was promoted on this node outside the cluster: another node could serve it too, and no \
         service is managed. Run `shimai cluster resume` to rejoin",
        alone.join(", ")
    );
    let outdated = alone.iter().filter_map(|name| {
        let command = volume_files::stopped_for(node, name)?;
        Some(warning!(Existing, "WARNING: {name} has the data from before a `shimai {command}` whose outcome this node does not know; if the cluster has completed it, copy out what you write before you run `shimai cluster resume`"
        ))
    });
    Some([warning].into_iter().chain(outdated).collect::<Vec<_>>().join("\n"))
}

/// Returns the cluster manager, or the reason why none runs.
pub(crate) async fn manager(node: &Node) -> Result<Arc<Manager>, Error> {
    let manager = node.manager.read().await.clone();
    let unavailable = |message| Error::of(ErrorKind::Unavailable, message);
    manager.ok_or_else(|| match is_member(node) {
        true => unavailable(no_manager_message(node)),
        // A node that is no member has a problem only with an interrupted join.
        false => node.store_error.get().map(unavailable).unwrap_or_else(|| {
            unavailable("this node is not in a cluster; create one here, or join one".into()).next("cluster init NAME")
        }),
    })
}

/// Returns the message that explains why this member's manager is not running.
pub(crate) fn no_manager_message(node: &Node) -> String {
    let unknown = "the manager of this node is not running, or is waiting to rejoin the cluster; see the daemon's log";
    alone_warning(node).or_else(|| node.store_error.get()).unwrap_or_else(|| unknown.to_owned())
}

/// Why the manager does not run, while it is waiting for its store.
#[derive(Debug, Default)]
pub(crate) struct StoreProblem(Mutex<Option<String>>);

impl StoreProblem {
    fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Records the problem, and logs it if it is new.
    pub(crate) fn report(&self, problem: String) {
        if self.0.lock().replace(problem.clone()).as_ref() != Some(&problem) {
            tracing::error!("{problem}");
        }
    }
}
