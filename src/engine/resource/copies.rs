//! The loop's side of a multi-copy resource: grant views in, copy reports out, and peers that change while it runs.
//!
//! A peer keeps its index for as long as the resource runs, and an unused index is given to the next new peer. So the
//! order of the peers here can differ from the configuration's. Callers name peers, and never use an index.

use std::fmt;
use std::sync::Arc;

use shimai_control::copies::CopyStatus;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::status::ResourceStatus;
use shimai_model::copies::{CopyReport, GrantView};
use shimai_model::time::Instant;
use shimai_replica::action::Action;
use shimai_replica::refusal::Refusal;
use shimai_replica::settings::{PeerSettings, Settings};
use shimai_replica::{MultiCopyOptions, Resource};

use super::ResourceLoop;
use crate::handle::ReplyCallback;
use crate::specification::PeerAddresses;
use crate::{ResyncHook, handlers};

/// What a multi-copy resource needs besides its settings.
#[derive(Clone)]
pub struct MultiCopySpec {
    pub options: MultiCopyOptions,
    pub resync_hook: Option<ResyncHook>,
    /// Called on the resource's thread with each changed report, so no report follows the thread's exit.
    pub on_report: Arc<dyn Fn(CopyReport) + Send + Sync>,
}

impl fmt::Debug for MultiCopySpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiCopySpec").field("options", &self.options).finish_non_exhaustive()
    }
}

/// Everything about the connection to one peer.
#[derive(Clone, Debug)]
pub struct PeerSpec {
    pub settings: PeerSettings,
    pub addresses: PeerAddresses,
}

/// A request to a multi-copy resource's thread.
pub enum CopyRequest {
    /// The cluster manager's latest view.
    View(Box<GrantView>),
    /// Adds the peers that are new, and gives the others their options. A peer leaves with the view that omits it.
    SetPeers { peers: Vec<PeerSpec>, fails_without_quorum: bool, callback: ReplyCallback },
    /// Asks for the state of the copies. The reply of a two-copy resource is `None`.
    Status(Box<dyn FnOnce(Option<CopyStatus>) + Send>),
    /// Runs this command as the `quorum-lost` handler.
    QuorumLost(String),
}

/// Creates the replica under the rules that the resource is started with.
pub(super) fn new_replica(settings: &Settings, multi_copy: Option<&MultiCopySpec>) -> Resource {
    let mut resource = match multi_copy {
        Some(spec) => {
            let mut settings = settings.clone();
            if spec.resync_hook.is_some() {
                ResyncHook::subscribe(&mut settings.handlers);
            }
            Resource::new_multi_copy(settings, spec.options.clone())
        }
        None => Resource::new(settings.clone()),
    };
    // The cluster can turn checksums on while the nodes stay connected.
    if settings.is_managed || multi_copy.is_some() {
        resource.offer_healing();
    }
    resource
}

impl ResourceLoop {
    pub(super) fn on_copy_request(&mut self, request: CopyRequest) {
        // The request must not overtake earlier events.
        self.handle_events();
        match request {
            CopyRequest::View(view) => {
                self.call_replica(|replica, now, actions| replica.handle_view(now, *view, actions));
                self.refresh_observer();
            }
            CopyRequest::SetPeers { peers, fails_without_quorum, callback } => {
                self.call_replica(|replica, now, actions| {
                    replica.set_fails_without_quorum(now, fails_without_quorum, actions)
                });
                callback(self.set_peers(&peers));
            }
            CopyRequest::Status(callback) => callback(self.resource.copy_status(self.now)),
            CopyRequest::QuorumLost(command) => {
                handlers::start_notification(&self.spec, &self.resource.status(self.now), "quorum-lost", &command);
            }
        }
    }

    /// Calls the replica, and performs its actions.
    pub(super) fn call_replica<T>(&mut self, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>) -> T) -> T {
        let mut actions = Vec::new();
        let result = call(&mut self.resource, self.now, &mut actions);
        self.store_resume_record();
        actions.into_iter().for_each(|action| self.perform(action));
        result
    }

    /// Called after each pass of the loop.
    #[inline]
    pub(super) fn report_copies(&mut self) {
        if let Some(spec) = &self.multi_copy
            && let Some(report) = self.resource.take_copy_report()
        {
            (spec.on_report)(report);
            self.refresh_observer();
        }
    }

    /// Removes the peers that have left the copy set from a status, and sorts the others by node id.
    pub(super) fn hide_unused_peers(&self, status: &mut ResourceStatus) {
        if self.multi_copy.is_some() {
            let numbered = std::mem::take(&mut status.peers).into_iter().enumerate();
            status.peers = numbered.filter(|(index, _)| !self.resource.is_peer_unused(*index)).map(|it| it.1).collect();
            status.peers.sort_by_key(|peer| peer.node_id);
        }
    }

    fn set_peers(&mut self, wanted: &[PeerSpec]) -> Result<(), Refusal> {
        for peer in wanted {
            let is_unused = |index| self.resource.is_peer_unused(index);
            let index = index_for(&self.spec.settings.peers, is_unused, wanted, &peer.settings)?;
            // The addresses come first, because the replica may dial a new peer at once.
            let before = self.spec.peers.clone();
            let mut addresses = self.spec.peers.clone();
            put(&mut addresses, index, peer.addresses.clone());
            self.set_peer_addresses(addresses)?;
            let mut actions = Vec::new();
            let result = self.resource.set_peer(self.now, index, peer.settings.clone(), &mut actions);
            if result.is_ok() {
                put(&mut self.spec.settings.peers, index, peer.settings.clone());
                self.links
                    .set_connect_timeouts(self.spec.settings.peers.iter().map(|it| it.connect_interval).collect());
            }
            actions.into_iter().for_each(|action| self.perform(action));
            if let Err(refusal) = result {
                return self.set_peer_addresses(before).and(Err(refusal));
            }
        }
        self.refresh_observer();
        Ok(())
    }
}

/// Replaces the entry at `index`, or appends one.
fn put<T>(entries: &mut Vec<T>, index: usize, value: T) {
    match entries.get_mut(index) {
        Some(entry) => *entry = value,
        None => entries.push(value),
    }
}

/// Chooses the index for `peer`: its own, else that of a peer that has left, else a new one.
fn index_for(
    current: &[PeerSettings],
    is_unused: impl Fn(usize) -> bool,
    wanted: &[PeerSpec],
    peer: &PeerSettings,
) -> Result<usize, Refusal> {
    if let Some(index) = current.iter().position(|it| it.name == peer.name) {
        return Ok(index);
    }
    let has_left =
        |index: &usize| is_unused(*index) && wanted.iter().all(|it| it.settings.name != current[*index].name);
    match current.iter().position(|it| it.node_id == peer.node_id) {
        Some(index) if has_left(&index) => Ok(index),
        Some(index) => {
            let new = &peer.name;
            let id = peer.node_id;
            let old = &current[index].name;
            let message = format!("{new} cannot have node id {id} while {old} is in the copy set with that id");
            Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message))
        }
        None => Ok((0..current.len()).find(has_left).unwrap_or(current.len())),
    }
}

#[cfg(test)]
mod tests {
    use shimai_io::tcp::StreamOptions;
    use shimai_model::ids::NodeId;

    use super::*;

    fn peer(name: &str, id: u8) -> PeerSpec {
        let address = "127.0.0.1:1".parse().unwrap();
        let settings = PeerSettings::with_defaults(name, NodeId::new(id).unwrap());
        PeerSpec {
            settings,
            addresses: PeerAddresses {
                mine: address,
                peer: address,
                stream: StreamOptions::default(),
                tls_name: None,
                member_name: None,
            },
        }
    }

    #[test]
    fn new_peer_takes_only_the_index_of_a_peer_that_has_left() {
        let current = [peer("b", 1), peer("c", 2), peer("d", 3)].map(|peer| peer.settings);
        let index = |unused: &[usize], wanted: &[PeerSpec]| {
            index_for(&current, |index| unused.contains(&index), wanted, &wanted[0].settings).ok()
        };
        assert_eq!(index(&[0], &[peer("c", 2)]), Some(1));
        assert_eq!(index(&[], &[peer("e", 4)]), Some(3));
        assert_eq!(index(&[1, 2], &[peer("e", 4)]), Some(1));
        assert_eq!(index(&[1, 2], &[peer("e", 3)]), Some(2), "no node id may appear twice");
        assert_eq!(index(&[1], &[peer("e", 3)]), None);
        assert_eq!(index(&[1], &[peer("e", 4), peer("c", 2)]), Some(3), "c is about to join the copy set");
    }
}
