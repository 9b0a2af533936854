//! Creating, joining and rejoining a cluster.
//!
//! ```text
//! found                                   creates a cluster with one member
//! Consensus::invite ──> Token ──> join    adds a member: it gets a certificate, a number and the member list
//! rejoin                                  gives a member with a lost or obsolete store a new number
//! Consensus::dismiss                      removes a member's vote, then the member
//! Consensus::go_alone                     continues alone when the other of two voters is dead
//! StoppedMember::rebuild                  continues alone when an operator has given up all other members
//! ```
//!
//! Each can be interrupted at any point and repeated. A node belongs to a cluster once its store exists, and that is
//! written last. If a node never learns its assigned number, the next attempt replaces it. No commit waits for that
//! number, because a member gets its vote only after it has the log. A join is stored before it begins (`intent`).

mod admission;
mod intent;
mod moved_store;
mod rebuild;
mod token;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub use super::identity::IdentityError;
use super::identity::{self, Authority, Identity, NodeKey, TlsSettings};
pub use super::store::StoreError;
use super::store::{Store, StoreHeader};
use super::transport::{Frame, FrameKind, HANDSHAKE_TIMEOUT};
use crate::Boxed;
pub(super) use admission::Invitations;
pub use admission::{AdmissionError, Invitation};
use intent::JoinStep;
pub use intent::{JoinFailure, JoinIntent};
pub(super) use moved_store::IS_ACTIVE;
pub use moved_store::MovedStore;
pub use rebuild::{RebuildError, StoppedMember};
use shimai_cluster::state::{Entry, Incarnation, Member, MemberKind, MembershipEpoch};
use shimai_io::random::random_u64;
pub use token::{JoinToken, TokenError};

/// The timeout for a member's reply, which needs a commit.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum size of a reply, which contains the member list.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// The description of a node that founds or joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewMember {
    /// The node's name.
    pub node: String,
    /// Whether it becomes a full node or an arbiter.
    pub kind: MemberKind,
    /// The addresses at which other members reach it, in order of preference.
    pub addresses: Vec<SocketAddr>,
}

/// The fingerprint of the authority of the cluster whose member has the directory `dir`.
#[must_use]
pub fn cluster_identity(dir: &Path) -> Option<String> {
    Identity::read(dir).ok().map(|identity| identity.cluster())
}

/// The reason why a node has not become a member. It may retry.
#[derive(Debug, Error)]
pub enum JoinError {
    /// The node already belongs to a cluster.
    #[error("{path} exists: this node already belongs to a cluster")]
    Member {
        /// The path of the existing cluster log.
        path: String,
    },
    /// The node has no address that other members can connect to.
    #[error("{0} has no address that other members can reach")]
    NoAddress(String),
    /// A certificate or key cannot be created or read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The cluster store cannot be created or read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// No member could be reached.
    #[error("no member replied: {0}")]
    Unreachable(String),
    /// A member refused the request.
    #[error("the cluster refused this node: {0}")]
    Refused(String),
    /// A member refused the request, because the node's name is that of a member.
    #[error("the cluster refused this node: {0}")]
    NameTaken(String),
}

/// The join request of a new node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub(super) newcomer: NewMember,
    pub(super) secret: String,
    /// The certificate signing request, as PEM.
    pub(super) request: String,
    /// The advertised addresses that the member should try before it admits the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) behind_nat: Vec<SocketAddr>,
    /// A program before release 0.5.0 sends none, and is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) step: Option<JoinStep>,
    /// The certificate that the node has stored after an earlier step, as PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) certificate: Option<String>,
}

/// The rejoin request of a member that needs a new store.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RejoinRequest {
    pub(super) addresses: Option<Vec<SocketAddr>>,
    #[serde(rename = "charter")]
    pub(super) epoch: Option<MembershipEpoch>,
    /// The epoch in which the member last took part, if its store is lost or damaged and the epoch is certain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lost_in: Option<MembershipEpoch>,
}

/// The reply to a successful join or rejoin.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinReply {
    pub(super) number: u64,
    #[serde(rename = "charter")]
    pub(super) epoch: MembershipEpoch,
    pub(super) members: BTreeMap<String, Member>,
    #[serde(rename = "papers")]
    pub(super) certificates: Option<MemberCertificates>,
}

/// The certificates for a new member, as PEM.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MemberCertificates {
    pub(super) member: String,
    pub(super) authority: String,
    /// The authority's key, for full members.
    #[serde(rename = "signs")]
    pub(super) authority_key: Option<String>,
}

/// Reads a member's certificate from its directory, and returns the TLS configurations for both ends of a connection.
///
/// # Errors
/// The key or a certificate is missing or invalid.
pub fn read_member_tls(
    dir: &Path,
) -> Result<(std::sync::Arc<rustls::ClientConfig>, std::sync::Arc<rustls::ServerConfig>), IdentityError> {
    TlsSettings::new(&Identity::read(dir)?).map(|tls| (tls.client, tls.server))
}

/// Creates the files of a new cluster whose only member is this node. It uses no network and starts nothing; call
/// `Consensus::start` next.
///
/// # Errors
/// The node belongs to a cluster, or its directory cannot be written.
pub fn create_cluster(dir: &Path, cluster: &str, founder: &NewMember) -> Result<(), JoinError> {
    check(dir, founder)?;
    JoinIntent::remove(dir)?;
    let authority = Authority::create(cluster)?;
    let request = NodeKey::open(dir)?.request()?;
    let member = authority.sign(&founder.node, &request)?;
    Identity::write(dir, &member, authority.certificate(), Some(&authority.key()))?;
    let identity = Identity::read(dir)?;
    let random = random_u64().map_err(StoreError::at(dir, "get random bytes for"))?;
    let epoch = MembershipEpoch { number: 1, random };
    let number = 1;
    let own_member = Member {
        number,
        kind: founder.kind,
        addresses: founder.addresses.clone(),
        fingerprint: identity.fingerprint(),
        incarnation: None,
    };
    let entries = vec![
        Entry::Found { name: cluster.to_owned(), membership_epoch: epoch },
        Entry::Admit { node: founder.node.clone(), member: own_member },
    ];
    let head = StoreHeader::new(identity.cluster(), founder.node.clone(), number, epoch);
    Ok(Store::create(dir, head, entries)?)
}

/// Gives a member a new store, because its own is lost, damaged, restored from a backup, or from an old membership
/// epoch. `through` has addresses of other members; `addresses` has its own, if they have changed.
///
/// This destroys the old store, so use it only if that store no longer counts.
///
/// # Errors
/// The node is no longer a member, or no other member can be reached.
pub fn rejoin<'a>(
    dir: &'a Path,
    through: &'a [SocketAddr],
    addresses: Option<Vec<SocketAddr>>,
) -> Boxed<'a, Result<(), JoinError>> {
    Box::pin(async move {
        let identity = Identity::read(dir)?;
        let old = match Store::header(dir) {
            Err(error @ StoreError::InUse { .. }) => return Err(error.into()),
            old => old.ok(),
        };
        let tls = TlsSettings::new(&identity)?;
        let lost_in = Store::epoch_of_lost_store(dir);
        let rejoin_request =
            RejoinRequest { addresses, epoch: lost_in.or(old.as_ref().map(|head| head.epoch)), lost_in };
        let client = (tls.client, identity::any_member());
        let join_reply: JoinReply = send_to_any(through, &client, "return", &rejoin_request, &mut false).await?;
        let own = join_reply
            .members
            .iter()
            .find(|(_, member)| member.number == join_reply.number)
            .map(|(node, _)| node.clone());
        let node = own.ok_or_else(|| JoinError::Refused("this node is not in the list of members".into()))?;
        create_store(dir, &node, join_reply, old.map(|head| head.starts).unwrap_or_default())
    })
}

/// Checks that a member may have this name.
///
/// # Errors
/// A certificate cannot have it.
pub fn check_node_name(name: &str) -> Result<(), IdentityError> {
    identity::check_name(name)
}

fn check(dir: &Path, newcomer: &NewMember) -> Result<(), JoinError> {
    identity::check_name(&newcomer.node)?;
    let is_callable = |address: &SocketAddr| !address.ip().is_unspecified() && address.port() != 0;
    if newcomer.addresses.is_empty() || !newcomer.addresses.iter().all(is_callable) {
        return Err(JoinError::NoAddress(newcomer.node.clone()));
    }
    let log = dir.join("log");
    let path = log.display().to_string();
    match log.try_exists() {
        Ok(true) => Err(JoinError::Member { path }),
        Ok(false) => Ok(()),
        Err(source) => Err(StoreError::File { path, action: "read", source }.into()),
    }
}

/// Creates the store, the last step that makes the node a member. Keeps the earlier incarnations, since other members
/// may remember them.
fn create_store(dir: &Path, node: &str, join_reply: JoinReply, starts: Vec<Incarnation>) -> Result<(), JoinError> {
    let cluster = Identity::read(dir)?.cluster();
    let mut head = StoreHeader::new(cluster, node.to_owned(), join_reply.number, join_reply.epoch);
    (head.members, head.starts) = (join_reply.members, starts);
    Ok(Store::create(dir, head, Vec::new())?)
}

type Client = (Arc<ClientConfig>, ServerName<'static>);

/// Sends a request to the first member that replies. Sets `is_sent` once a member may have received it.
async fn send_to_any<R: DeserializeOwned>(
    addresses: &[SocketAddr],
    client: &Client,
    topic: &str,
    what: &impl Serialize,
    is_sent: &mut bool,
) -> Result<R, JoinError> {
    let body = serde_json::to_vec(what).map_err(|error| JoinError::Refused(error.to_string()))?;
    let request = Frame { id: 0, kind: FrameKind::Request, topic: topic.to_owned(), body };
    let mut errors = Vec::new();
    for address in addresses {
        let reply = async {
            let stream = connect(*address, client).await?;
            *is_sent = true;
            exchange(stream, &request).await
        };
        match reply.await {
            Ok(Frame { kind: FrameKind::Reply, body, .. }) => {
                return serde_json::from_slice(&body).map_err(|error| JoinError::Refused(error.to_string()));
            }
            Ok(reply) => return Err(JoinError::Refused(String::from_utf8_lossy(&reply.body).into_owned())),
            Err(error) => errors.push(format!("{address}: {error}")),
        }
    }
    Err(JoinError::Unreachable(errors.join("; ")))
}

async fn call(address: SocketAddr, client: &Client, request: &Frame) -> std::io::Result<Frame> {
    exchange(connect(address, client).await?, request).await
}

async fn connect(address: SocketAddr, (client, name): &Client) -> std::io::Result<TlsStream<TcpStream>> {
    timeout(HANDSHAKE_TIMEOUT, async {
        let socket = TcpStream::connect(address).await?;
        TlsConnector::from(Arc::clone(client)).connect(name.clone(), socket).await
    })
    .await?
}

async fn exchange(mut stream: TlsStream<TcpStream>, request: &Frame) -> std::io::Result<Frame> {
    timeout(REPLY_TIMEOUT, async {
        request.write(&mut stream).await?;
        Frame::read(&mut stream, REPLY_BYTES_MAX).await
    })
    .await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_join_messages_keep_every_field() {
        crate::samples::assert_samples_survive::<JoinRequest>("members/application");
        crate::samples::assert_samples_survive::<RejoinRequest>("members/comeback");
        crate::samples::assert_samples_survive::<JoinReply>("members/welcome");
        crate::samples::assert_samples_survive::<intent::StepReply>("members/welcome");
        crate::samples::assert_samples_survive::<intent::StepReply>("members/join-step-reply");
    }
}
