//! Lets a member follow a leader that joined the cluster while this member was away.
//!
//! A member accepts only callers that its own log lists, and only the leader sends the log. So a member without a leader asks a
//! peer that has one for its member list, and accepts the later members until its own log reaches their admission.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::Inner;
use crate::transport::Lane;
use shimai_cluster::state::Member;
use shimai_io::watched::Watched;

/// The topic that asks for the member list.
pub(super) const MEMBER_LIST: &str = "members";

/// The pause before each request, and its timeout.
const INTERVAL: Duration = Duration::from_secs(1);

type Members = BTreeMap<String, Member>;

impl Inner {
    /// Publishes the member list of a peer that has a leader, whenever this member has none.
    pub(super) async fn ask_for_newcomers(self: Arc<Self>, reported: watch::Sender<Members>) {
        let mut quorum = self.channels.has_quorum.subscribe();
        while quorum.wait_for(|has_quorum| !has_quorum).await.is_ok() {
            sleep(INTERVAL).await;
            for (node, peer) in self.transport.peers() {
                if !peer.has_leader || quorum.current() {
                    continue;
                }
                let reply = self.transport.request(&node, Lane::Bulk, MEMBER_LIST, Vec::new(), INTERVAL).await;
                if let Some(members) = reply.ok().and_then(|body| serde_json::from_slice(&body).ok()) {
                    reported.send_replace(members);
                    break;
                }
            }
        }
    }
}

/// Adds the `reported` members that were admitted after all that are `known`, and after member `last_number`. Numbers only grow,
/// so a member that the log has dismissed does not return.
pub(super) fn with_newcomers(known: &Members, last_number: u64, reported: &Members) -> Members {
    let last_number = known.values().map(|member| member.number).fold(last_number, u64::max);
    let newcomers = reported.iter().filter(|(_, member)| member.number > last_number);
    let mut members = known.clone();
    members.extend(newcomers.map(|(name, member)| (name.clone(), member.clone())));
    members
}
