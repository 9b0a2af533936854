//! Makes a member whose manager is stopped the only member of its cluster.
//!
//! The member gets a new certificate, and removes the others from its log. From then on neither side lists a certificate of the
//! other, so neither accepts a connection, a rejoin or the news of a later membership epoch. The certificate authority stays,
//! because the clients of exports trust it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use crate::consensus::NewAddresses;
use crate::identity::{Authority, Identity, IdentityError, NodeKey, fingerprint_of_pem};
use crate::store::{StoppedStore, StoreError};
use shimai_cluster::catalog::Survivor;
use shimai_cluster::state::{ClusterState, Member, MembershipEpoch};
use shimai_io::random::random_u64;
use shimai_model::Error;

/// The reason why a cluster was not rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The log does not have this member.
    #[error("this node has left the cluster, or has not received its log; use another member, or import the volumes")]
    NoMember,
    /// The store cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The new certificate cannot be issued.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The cluster state refuses the change.
    #[error(transparent)]
    Refused(#[from] Error),
}

/// A member's directory while its manager is stopped. No manager can start until this is dropped.
#[derive(Debug)]
pub struct StoppedMember {
    dir: PathBuf,
    store: StoppedStore,
}

impl StoppedMember {
    /// Reads the member's log. It blocks.
    ///
    /// # Errors
    /// The store is in use, missing, damaged or copied.
    pub fn open(dir: &Path) -> Result<Self, StoreError> {
        Ok(Self { dir: dir.to_owned(), store: StoppedStore::open(dir)? })
    }

    /// The state after the last entry of the log.
    #[must_use]
    pub fn state(&self) -> &ClusterState {
        &self.store.state
    }

    /// Removes all other members. The log changes last and atomically, so an interrupted call can be repeated. It blocks.
    ///
    /// # Errors
    /// This node is no full member, or its directory cannot be written.
    pub fn rebuild(self, survivor: &Survivor, addresses: Vec<SocketAddr>) -> Result<(), RebuildError> {
        let dir = &self.dir;
        let state = &self.store.state;
        let known = self.store.member().ok_or(RebuildError::NoMember)?;
        let authority = Authority::read(dir)?;
        // Each signature is random, so the same key gets another fingerprint.
        let certificate = authority.sign(&survivor.node, &NodeKey::open(dir)?.request()?)?;
        let member = Member { addresses, fingerprint: fingerprint_of_pem(&certificate)?, ..known.clone() };
        let random = random_u64().map_err(StoreError::at(dir, "get random bytes for"))?;
        let epoch = MembershipEpoch { number: state.membership_epoch.number + 1, random };
        let entries = survivor.entries(state, member, epoch, crate::status::now())?;
        NewAddresses::default().write(dir)?;
        Identity::write(dir, &certificate, authority.certificate(), Some(&authority.key()))?;
        Ok(self.store.commit_alone(epoch, entries)?)
    }
}
