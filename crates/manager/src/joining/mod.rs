//! Creating, joining and rejoining a cluster.
//!
//! ```text
//! found                                   creates a cluster with one member
//! Consensus::invite ──> Token ──> join    adds a member: it gets a certificate, a number and the member list
//! rejoin                                  gives a member with a lost or obsolete store a new number
//! Consensus::dismiss                      removes a member's vote, then the member
//! Consensus::go_alone                     continues alone when the other of two voters is dead
//! ```
//!
//! Each can be interrupted at any point and repeated. A node belongs to a cluster once its store exists, and that is
//! written last. If a node never learns its assigned number, the next attempt replaces it. No commit waits for that
//! number, because a member gets its vote only after it has the log.

mod host;
mod token;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

pub use super::identity::IdentityError;
use super::identity::{self, Applicant, Authority, Identity, Pinned, TlsSettings};
pub use super::store::StoreError;
use super::store::{Head, Store};
use super::transport::{Frame, HANDSHAKE_MAX, Kind};
use crate::Boxed;
pub(super) use host::Invitations;
pub use host::{AdmissionError, Invitation};
use shimai_cluster::state::{Charter, Entry, Incarnation, Member, MemberKind};
use shimai_io::random::random_u64;
pub use token::{Token, TokenError};

/// The timeout for a member's reply, which needs a commit.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// The maximum size of a reply, which contains the member list.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The description of a node that founds or joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    /// The node's name.
    pub node: String,
    /// Whether it becomes a full node or an arbiter.
    pub kind: MemberKind,
    /// The addresses at which other members reach it, in order of preference.
    pub addresses: Vec<SocketAddr>,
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
}

/// The join request of a new node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Application {
    pub(super) newcomer: Newcomer,
    pub(super) secret: String,
    /// The certificate signing request, as PEM.
    pub(super) request: String,
}

/// The rejoin request of a member that needs a new store.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Comeback {
    pub(super) addresses: Option<Vec<SocketAddr>>,
    pub(super) charter: Option<Charter>,
    /// The epoch in which the member last took part, if its store is lost or damaged and the epoch is certain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lost_in: Option<Charter>,
}

/// The reply to a successful join or rejoin.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Welcome {
    pub(super) number: u64,
    pub(super) charter: Charter,
    pub(super) members: BTreeMap<String, Member>,
    pub(super) papers: Option<Papers>,
}

/// The certificates for a new member, as PEM.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Papers {
    pub(super) member: String,
    pub(super) authority: String,
    /// The authority's key, for full members.
    pub(super) signs: Option<String>,
}

/// Creates the files of a new cluster whose only member is this node. It uses no network and starts nothing; call
/// `Consensus::start` next.
///
/// # Errors
/// The node belongs to a cluster, or its directory cannot be written.
pub fn found(folder: &Path, cluster: &str, founder: &Newcomer) -> Result<(), JoinError> {
    check(folder, founder)?;
    let authority = Authority::found(cluster)?;
    let request = Applicant::open(folder)?.request()?;
    let member = authority.sign(&founder.node, &request)?;
    Identity::write(folder, &member, authority.certificate(), Some(&authority.key()))?;
    let identity = Identity::read(folder)?;
    let random = random_u64().map_err(StoreError::at(folder, "get random bytes for"))?;
    let charter = Charter { number: 1, random };
    let number = 1;
    let itself = Member {
        number,
        kind: founder.kind,
        addresses: founder.addresses.clone(),
        fingerprint: identity.fingerprint(),
        incarnation: None,
    };
    let entries = vec![
        Entry::Found { name: cluster.to_owned(), charter },
        Entry::Admit { node: founder.node.clone(), member: itself },
    ];
    let head = Head::new(identity.cluster(), founder.node.clone(), number, charter);
    Ok(Store::create(folder, head, entries)?)
}

/// Joins this node to the cluster that issued the token. It receives the log after `Consensus::start`.
///
/// # Errors
/// The node belongs to a cluster, or the cluster does not admit it.
pub async fn join(folder: &Path, token: &Token, newcomer: &Newcomer) -> Result<(), JoinError> {
    join_boxed(folder, token, newcomer).await
}

fn join_boxed<'a>(folder: &'a Path, token: &'a Token, newcomer: &'a Newcomer) -> Boxed<'a, Result<(), JoinError>> {
    Box::pin(async move {
        check(folder, newcomer)?;
        let request = Applicant::open(folder)?.request()?;
        let application = Application { newcomer: newcomer.clone(), secret: token.secret.clone(), request };
        let caller = Pinned::client(token.authority.clone())?;
        let welcome = ask(&token.addresses, &caller, "join", &application).await?;
        let papers = welcome.papers.as_ref().ok_or_else(|| JoinError::Refused("there is no certificate".into()))?;
        Identity::write(folder, &papers.member, &papers.authority, papers.signs.as_deref())?;
        settle(folder, &newcomer.node, welcome, Vec::new())
    })
}

/// Gives a member a new store, because its own is lost, damaged, restored from a backup, or from an old membership
/// epoch. `through` has addresses of other members; `addresses` has its own, if they have changed.
///
/// This destroys the old store, so use it only if that store no longer counts.
///
/// # Errors
/// The node is no longer a member, or no other member can be reached.
pub async fn rejoin(
    folder: &Path,
    through: &[SocketAddr],
    addresses: Option<Vec<SocketAddr>>,
) -> Result<(), JoinError> {
    rejoin_boxed(folder, through, addresses).await
}

fn rejoin_boxed<'a>(
    folder: &'a Path,
    through: &'a [SocketAddr],
    addresses: Option<Vec<SocketAddr>>,
) -> Boxed<'a, Result<(), JoinError>> {
    Box::pin(async move {
        let identity = Identity::read(folder)?;
        let old = match Store::head(folder) {
            Err(error @ StoreError::InUse { .. }) => return Err(error.into()),
            old => old.ok(),
        };
        let tls = TlsSettings::new(&identity)?;
        let lost_in = Store::epoch_of_lost_store(folder);
        let comeback = Comeback { addresses, charter: lost_in.or(old.as_ref().map(|head| head.charter)), lost_in };
        let welcome = ask(through, &(tls.client, identity::any_member()), "return", &comeback).await?;
        let own =
            welcome.members.iter().find(|(_, member)| member.number == welcome.number).map(|(node, _)| node.clone());
        let node = own.ok_or_else(|| JoinError::Refused("this node is not in the list of members".into()))?;
        settle(folder, &node, welcome, old.map(|head| head.starts).unwrap_or_default())
    })
}

fn check(folder: &Path, newcomer: &Newcomer) -> Result<(), JoinError> {
    identity::check_name(&newcomer.node)?;
    let is_callable = |address: &SocketAddr| !address.ip().is_unspecified() && address.port() != 0;
    if newcomer.addresses.is_empty() || !newcomer.addresses.iter().all(is_callable) {
        return Err(JoinError::NoAddress(newcomer.node.clone()));
    }
    let log = folder.join("log");
    if log.exists() { Err(JoinError::Member { path: log.display().to_string() }) } else { Ok(()) }
}

/// Creates the store, the last step that makes the node a member. Keeps the earlier incarnations, since other members
/// may remember them.
fn settle(folder: &Path, node: &str, welcome: Welcome, starts: Vec<Incarnation>) -> Result<(), JoinError> {
    let cluster = Identity::read(folder)?.cluster();
    let mut head = Head::new(cluster, node.to_owned(), welcome.number, welcome.charter);
    (head.members, head.starts) = (welcome.members, starts);
    Ok(Store::create(folder, head, Vec::new())?)
}

type Client = (Arc<ClientConfig>, ServerName<'static>);

/// Sends a request to the first member that can be reached.
async fn ask(
    addresses: &[SocketAddr],
    client: &Client,
    topic: &str,
    what: &impl Serialize,
) -> Result<Welcome, JoinError> {
    let body = serde_json::to_vec(what).map_err(|error| JoinError::Refused(error.to_string()))?;
    let question = Frame { id: 0, kind: Kind::Question, topic: topic.to_owned(), body };
    let mut whys = Vec::new();
    for address in addresses {
        match call(*address, client, &question).await {
            Ok(Frame { kind: Kind::Answer, body, .. }) => {
                return serde_json::from_slice(&body).map_err(|error| JoinError::Refused(error.to_string()));
            }
            Ok(answer) => return Err(JoinError::Refused(String::from_utf8_lossy(&answer.body).into_owned())),
            Err(error) => whys.push(format!("{address}: {error}")),
        }
    }
    Err(JoinError::Unreachable(whys.join("; ")))
}

async fn call(address: SocketAddr, (client, name): &Client, question: &Frame) -> std::io::Result<Frame> {
    let connect = async {
        let socket = TcpStream::connect(address).await?;
        TlsConnector::from(Arc::clone(client)).connect(name.clone(), socket).await
    };
    let mut stream = timeout(HANDSHAKE_MAX, connect).await??;
    timeout(ANSWER_MAX, async {
        question.write(&mut stream).await?;
        Frame::read(&mut stream, ANSWER_BYTES_MAX).await
    })
    .await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_join_messages_keep_every_field() {
        crate::samples::assert_samples_survive::<Application>("members/application");
        crate::samples::assert_samples_survive::<Comeback>("members/comeback");
        crate::samples::assert_samples_survive::<Welcome>("members/welcome");
    }
}
