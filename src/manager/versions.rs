//! Asks the members which release their daemons run.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_io::task::boxed;
use tokio::task::JoinSet;

use super::Manager;
use super::member::message::ROLLOUT;
use crate::Boxed;

/// The body of a [`ROLLOUT`] call that a daemon answers with its version, as a string in JSON.
pub const VERSION_REQUEST: &str = "version";

const TIMEOUT: Duration = Duration::from_secs(1);

impl Manager {
    /// The version of each member that replies.
    pub fn versions(&self) -> Boxed<'_, BTreeMap<String, String>> {
        Box::pin(async move {
            let state = self.consensus.latest();
            let missing = self.missing();
            let mut calls = JoinSet::new();
            for member in state.members.keys().filter(|member| !missing.contains(member)) {
                let consensus = self.consensus.clone();
                let member = member.clone();
                calls.spawn(boxed(async move {
                    let reply = consensus.call(&member, ROLLOUT, VERSION_REQUEST.into(), TIMEOUT).await.ok()?;
                    Some((member, serde_json::from_slice::<String>(&reply).ok()?))
                }));
            }
            calls.join_all().await.into_iter().flatten().collect()
        })
    }
}
