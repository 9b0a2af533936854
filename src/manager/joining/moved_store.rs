//! Accepts a store that is refused because it was copied, or because the machine has another ID.
//!
//! Not here: the comparison with the other members that follows (`consensus::verification`).

use std::net::SocketAddr;
use std::path::Path;

use tokio::task::JoinSet;

use super::call;
use crate::identity::{self, Identity, IdentityError, TlsSettings};
use crate::store::{StoppedStore, StoreError};
use crate::transport::{Frame, FrameKind};
use shimai_cluster::state::ClusterState;
use shimai_io::task::boxed;

/// The topic that asks whether a member with the caller's certificate is connected.
pub(crate) const IS_ACTIVE: &str = "is-active";

/// A locked, intact store that is refused as a copy.
#[derive(Debug)]
pub struct MovedStore(StoppedStore);

impl MovedStore {
    /// Reads the store. `None` if it is no copy. It blocks.
    ///
    /// # Errors
    /// The store is in use, missing or damaged.
    pub fn open(dir: &Path) -> Result<Option<Self>, StoreError> {
        Ok(StoppedStore::open_copy(dir)?.map(Self))
    }

    /// The state after the last entry of the log.
    #[must_use]
    pub fn state(&self) -> &ClusterState {
        &self.0.state
    }

    /// Lets the member start with this store. It blocks.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn accept(self) -> Result<(), StoreError> {
        self.0.accept()
    }

    /// Whether one of the members at the addresses `others` is connected to the original of the store in `dir`.
    ///
    /// # Errors
    /// The certificates cannot be read.
    pub async fn is_original_active(dir: &Path, others: &[SocketAddr]) -> Result<bool, IdentityError> {
        let client = (TlsSettings::new(&Identity::read(dir)?)?.client, identity::any_member());
        let mut calls = JoinSet::new();
        for address in others.iter().copied() {
            let client = client.clone();
            let request = Frame { id: 0, kind: FrameKind::Request, topic: IS_ACTIVE.into(), body: Vec::new() };
            calls.spawn(boxed(async move { call(address, &client, &request).await }));
        }
        let mut replies = calls.join_all().await.into_iter().flatten();
        Ok(replies.any(|reply| reply.kind == FrameKind::Reply && reply.body == b"true"))
    }
}
