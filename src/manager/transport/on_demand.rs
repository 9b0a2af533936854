//! Connections that exist only while requests use them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant as Deadline, timeout_at};

use super::{Lane, Peer, Transport};
use shimai_io::clock;
use shimai_model::time::Instant;

/// How long an optional connection stays open after the start of its last request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How the connections to one member are used.
#[derive(Debug, Default)]
pub(super) struct Usage {
    last_request: Option<Instant>,
    /// Each request in flight holds a clone.
    requests: Arc<()>,
    was_closed: bool,
}

impl Usage {
    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.requests) == 1
            && self.last_request.is_none_or(|at| clock::now().since(at) >= IDLE_TIMEOUT)
    }
}

impl Peer {
    /// Whether the lane was closed as idle, and has neither connected nor failed since.
    pub(super) fn is_unchecked(&self, lane: Lane) -> bool {
        let links = || self.links.iter().filter(|link| link.lane == lane);
        self.usage.was_closed
            && !links().any(|link| link.is_connected())
            && (self.links.is_empty() || links().any(|link| link.is_untried()))
    }
}

impl Transport {
    /// Closes the idle connections to the `optional` members, and connects to all others.
    pub(crate) fn connect_on_demand(&self, optional: &BTreeSet<String>) {
        for (name, peer) in self.peers.lock().iter_mut() {
            if !optional.contains(name) {
                peer.connect(&self.shared, name);
            } else if peer.usage.is_idle() {
                (peer.links, peer.tasks) = Default::default();
                peer.usage.was_closed = true;
                self.shared.measured_paths.send_if_modified(|all| all.remove(name).is_some());
            }
        }
    }

    /// Reopens the connections to a member if they were closed as idle, and waits for the outcome until `deadline`. They stay open
    /// while the caller holds the result.
    pub(super) async fn hold_open(&self, node: &str, lane: Lane, deadline: Deadline) -> Option<Arc<()>> {
        loop {
            let attempt_ended = self.shared.attempt_ended.notified();
            {
                let mut peers = self.peers.lock();
                let peer = peers.get_mut(node)?;
                peer.usage.last_request = Some(clock::now());
                peer.connect(&self.shared, node);
                if !peer.is_unchecked(lane) {
                    return Some(Arc::clone(&peer.usage.requests));
                }
            }
            timeout_at(deadline, attempt_ended).await.ok()?;
        }
    }
}
