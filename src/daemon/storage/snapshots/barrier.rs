//! Lets tasks on several nodes wait for each other, without a log entry.
//!
//! Invariant: if every party passes a barrier, there was an instant at which all were waiting at it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_manager::consensus::MemberCall;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Question, SnapshotError, ask_online};
use crate::host::member_calls::reply;
use crate::storage::node::Node;

/// How much longer than the barrier its caller waits, so that the error which names the late parties arrives first.
const REPLY_MARGIN: Duration = Duration::from_secs(1);

/// What the parties of a barrier have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Stage {
    Prepared,
    Paused,
}

/// One party's arrival at the barrier that `id` and `stage` identify.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(super) id: u64,
    pub(super) stage: Stage,
    pub(super) party: String,
    pub(super) parties: Vec<String>,
    pub(super) limit: Duration,
}

impl Arrival {
    /// Waits at the barrier on `node`.
    pub(super) async fn wait_on(self, manager: &Weak<Manager>, node: &str) -> Result<(), SnapshotError> {
        let limit = self.limit + REPLY_MARGIN;
        ask_online(manager, node, &Question::Arrive(self), limit).await
    }
}

/// The parties that have arrived at one barrier.
type Arrived = watch::Sender<BTreeSet<String>>;

/// The barriers on this node. One exists while a party waits at it.
#[derive(Debug, Default)]
pub(super) struct Barriers(Mutex<BTreeMap<(u64, Stage), Arrived>>);

impl Barriers {
    /// Waits until all parties have arrived.
    pub(super) async fn wait(
        &self,
        Arrival { id, stage, party, mut parties, limit }: Arrival,
    ) -> Result<(), SnapshotError> {
        let mut arrived = {
            let mut all = self.0.lock();
            all.retain(|_, barrier| !barrier.is_closed());
            let barrier = all.entry((id, stage)).or_default();
            barrier.send_modify(|arrived| _ = arrived.insert(party));
            barrier.subscribe()
        };
        let _ = timeout(limit, arrived.wait_for(|arrived| parties.iter().all(|it| arrived.contains(it)))).await;
        parties.retain(|party| !arrived.current().contains(party));
        match parties.is_empty() {
            true => Ok(()),
            false => Err(SnapshotError::Late { names: parties.join(", "), seconds: limit.as_secs() }),
        }
    }
}

pub(super) async fn serve(node: Arc<Node>, arrival: Arrival, call: MemberCall) {
    reply(call, node.snapshots.barriers.wait(arrival).await.map_err(|error| (&error).into()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn barrier_opens_only_for_parties_that_wait_together_at_one_stage() {
        let barriers = Barriers::default();
        let wait = |party: &str, stage, seconds| {
            let parties = vec!["data".into(), "log".into()];
            let limit = Duration::from_secs(seconds);
            barriers.wait(Arrival { id: 1, stage, party: party.into(), parties, limit })
        };
        let (data, log) = tokio::join!(wait("data", Stage::Paused, 0), wait("log", Stage::Prepared, 0));
        assert!(log.is_err() && matches!(data, Err(SnapshotError::Late { names, .. }) if names == "log"));
        assert!(wait("log", Stage::Paused, 0).await.is_err(), "data has left");
        tokio::try_join!(wait("data", Stage::Paused, 600), wait("log", Stage::Paused, 600)).unwrap();
    }
}
