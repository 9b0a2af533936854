//! Asks the members which catalog level their programs have, before a change needs a higher one.

use std::sync::Arc;
use std::time::Duration;

use rustls::{ClientConfig, ServerConfig};
use tokio::time::{Instant, sleep};

use super::Manager;
use super::commit::RETRY_DELAY;
use super::consensus::CallError;
use super::member::message::ROLLOUT;
use crate::Boxed;
use shimai_cluster::catalog::{Edit, MINIMUM_LEVEL, SAFE_DEFAULTS_LEVEL, is_online};
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The body of a [`ROLLOUT`] call that a daemon answers with its [`CATALOG_LEVEL`](shimai_cluster::catalog::CATALOG_LEVEL) in
/// decimal.
pub const CATALOG_LEVEL_REQUEST: &str = "catalog-level";

/// How long a member may take to reply with its level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(5);

/// The highest catalog level that every member is known to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SupportedLevel(u32);

impl SupportedLevel {
    /// Whether every member has [`SAFE_DEFAULTS_LEVEL`].
    pub const fn has_safe_defaults(self) -> bool {
        self.0 >= SAFE_DEFAULTS_LEVEL
    }

    /// Raises the cluster to this level with `edit`.
    pub fn require(self, edit: &mut Edit<'_>) {
        if self.has_safe_defaults() {
            edit.require_safe_defaults_level();
        }
    }
}

impl Manager {
    /// Asks every member once for its level. A member that does not reply counts with the level that the cluster requires.
    pub fn supported_level(&self) -> Boxed<'_, SupportedLevel> {
        Box::pin(async move {
            let state = self.consensus.latest();
            let mut lowest = shimai_cluster::catalog::CATALOG_LEVEL;
            for member in state.members.keys().filter(|member| *member != self.consensus.node()) {
                let reply = self.ask_catalog_level(member, Instant::now()).await;
                lowest = lowest.min(reply.ok().and_then(|reply| serde_json::from_slice(&reply).ok()).unwrap_or(0));
            }
            SupportedLevel(lowest.max(state.required_level()))
        })
    }

    /// Asks every member for its level before the first transaction that needs the level `needed`. After that one, the handshake
    /// refuses older programs.
    pub(super) async fn check_members_support_catalog(&self, state: &ClusterState, needed: u32) -> Result<(), Error> {
        if needed <= state.required_level().max(MINIMUM_LEVEL) {
            return Ok(());
        }
        let deadline = Instant::now() + LEVEL_TIMEOUT;
        let mut replies = Vec::new();
        for member in state.members.keys().map(String::as_str).filter(|member| *member != self.consensus.node()) {
            replies.push((member, self.ask_catalog_level(member, deadline).await));
        }
        check_levels(needed, replies)
    }

    /// Refuses to raise the level to [`MINIMUM_LEVEL`] while a node with a lower one is online, which a leader of release 0.5.0 allows.
    /// That leader would exclude the node while it runs services.
    pub(super) fn check_no_older_member_is_online(&self, state: &ClusterState) -> Result<(), Error> {
        let is_older = |node: &str| self.consensus.catalog_level_of(node).is_some_and(|level| level < MINIMUM_LEVEL);
        match state.members.keys().find(|node| is_older(node) && is_online(state, node)) {
            Some(node) => Err(Error::of(
                ErrorKind::Unsupported,
                format!("this change needs shimai 0.5.0 or later on {node}; upgrade there first"),
            )
            .next("cluster status")),
            None => Ok(()),
        }
    }

    /// Asks a member for its level. One that has just joined has no connection yet, so the call is repeated until `deadline`.
    async fn ask_catalog_level(&self, member: &str, deadline: Instant) -> Result<Vec<u8>, CallError> {
        loop {
            match self.consensus.call(member, ROLLOUT, CATALOG_LEVEL_REQUEST.into(), LEVEL_TIMEOUT).await {
                Err(CallError::Unreachable { .. }) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    /// Waits briefly until the leader has admitted all nodes and all members are connected, so that the first volume can follow the last join at once.
    pub(super) async fn wait_for_joined_nodes(&self) -> Result<Arc<ClusterState>, Error> {
        let deadline = Instant::now() + LEVEL_TIMEOUT;
        loop {
            let state = self.wait_for_current_state().await?;
            let are_online =
                state.members.iter().all(|(name, it)| it.kind != MemberKind::Node || is_online(&state, name));
            if are_online && self.missing().is_empty() || Instant::now() >= deadline {
                return Ok(state);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Whether `peer` is a member that uses TLS on a replication link without the option `tls`. Release 0.5.0 does not.
    ///
    /// A member whose level is unknown counts as current. It is then called, because some members connect only on demand. That
    /// needs the context of a runtime.
    pub fn has_default_link_tls(self: &Arc<Self>, peer: &str) -> bool {
        let state = self.consensus.latest();
        if !state.members.contains_key(peer) {
            return false;
        }
        if state.required_level() >= SAFE_DEFAULTS_LEVEL {
            return true;
        }
        let level = self.consensus.catalog_level_of(peer);
        if level.is_none() {
            let manager = Arc::clone(self);
            let peer = peer.to_owned();
            drop(shimai_io::task::spawn(async move { drop(manager.ask_catalog_level(&peer, Instant::now()).await) }));
        }
        level.is_none_or(|level| level >= SAFE_DEFAULTS_LEVEL)
    }

    /// The TLS configurations with this member's certificate. The server's also accepts a client without a certificate, so the caller must
    /// check the peer's name.
    #[must_use]
    pub fn member_tls(&self) -> (Arc<ClientConfig>, Arc<ServerConfig>) {
        let tls = self.consensus.inner().tls();
        (tls.client, tls.server)
    }
}

/// Refuses a change that needs the level `needed`, unless each member has replied with at least that level.
fn check_levels(needed: u32, replies: Vec<(&str, Result<Vec<u8>, CallError>)>) -> Result<(), Error> {
    let mut outdated = Vec::new();
    let mut silent = Vec::new();
    for (member, reply) in replies {
        match reply {
            Ok(reply) if serde_json::from_slice::<u32>(&reply).is_ok_and(|level| level >= needed) => {}
            Ok(_) | Err(CallError::Failed { .. }) => outdated.push(member),
            Err(_) => silent.push(member),
        }
    }
    let message = match (outdated.join(", "), silent.join(", ")) {
        (nodes, _) if !nodes.is_empty() => {
            format!("this change needs shimai 0.6.0 or later on {nodes}; upgrade there first")
        }
        (_, nodes) if !nodes.is_empty() => format!(
            "this change needs shimai 0.6.0 or later on every member, but there is no reply from {nodes}; start shimaid there"
        ),
        _ => return Ok(()),
    };
    let kind = if outdated.is_empty() { ErrorKind::Unavailable } else { ErrorKind::Unsupported };
    Err(Error::of(kind, message).next("cluster status"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_of_an_older_version_is_named_when_a_change_needs_a_newer_one() {
        let check = |reply| {
            let replies = vec![("new", Ok(b"6".to_vec())), ("old", reply)];
            check_levels(SAFE_DEFAULTS_LEVEL, replies).map_err(|error| error.message)
        };
        assert_eq!(check(Ok(b"6".to_vec())), Ok(()));
        let outdated = check(Ok(b"5".to_vec())).unwrap_err();
        assert_eq!(outdated, "this change needs shimai 0.6.0 or later on old; upgrade there first");
        let silent = check(Err(CallError::Unreachable { node: "old".into(), why: String::new() })).unwrap_err();
        assert!(silent.ends_with("no reply from old; start shimaid there"), "{silent}");
    }
}
