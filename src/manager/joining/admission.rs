//! The side of an existing member in a join: it issues tokens and admits nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::time::timeout;

use super::intent::{JoinStep, StepReply};
use super::{JoinReply, JoinRequest, JoinToken, MemberCertificates, NewMember, RejoinRequest};
use crate::consensus::{Consensus, Inner, ProposeError, RaftTiming};
use crate::identity::{Authority, IdentityError, fingerprint, fingerprint_of_pem, is_issued_for, key_fingerprint};
use crate::transport::{HANDSHAKE_TIMEOUT, connect_as_member};
use shimai_cluster::state::{Entry, Member, MemberKind, Refusal, Revision};
use shimai_io::clock;
use shimai_io::random::fill_random;
use shimai_io::watched::Watched;
use shimai_model::time::Instant;

/// The maximum number of unexpired tokens.
const INVITATIONS_MAX: usize = 128;

/// The number of retries for a member number that a concurrent join has taken.
const ATTEMPTS_MAX: usize = INVITATIONS_MAX;

/// The reason why a node cannot be admitted.
#[derive(Debug, Error)]
pub enum AdmissionError {
    /// The token is unknown, already used or expired.
    #[error("the token is unknown, already used or expired; create a new one with `shimai cluster token`")]
    Uninvited,
    /// The token is for another node.
    #[error("the token is for {expected}, not for {found}")]
    Name {
        /// The node that the token is for.
        expected: String,
        /// The node that presented the token.
        found: String,
    },
    /// A member of this name exists, and the token does not allow replacing it.
    #[error("{0} is already a member; to replace it, create a token for that name")]
    Taken(String),
    /// The returning member knows a newer membership epoch than this one.
    #[error("this member is out of date: the cluster is in membership epoch {0}")]
    Behind(u64),
    /// The member is still active, so the caller may be a clone that would displace it.
    #[error("{0} is already an active member; is this machine a clone of it?")]
    Alive(String),
    /// The new node's program is older than release 0.5.0.
    #[error("{node} runs a release before 0.5.0; upgrade it to 0.5.0 first, or upgrade with all nodes stopped")]
    TooOld {
        /// The new node.
        node: String,
    },
    /// There are too many unexpired tokens.
    #[error("there are {INVITATIONS_MAX} unused tokens; use them, or wait until they expire")]
    TooMany,
    /// This member cannot issue a certificate.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The admission could not be committed, or its outcome is unknown.
    #[error(transparent)]
    Proposal(#[from] ProposeError),
    /// The cluster state refused the admission.
    #[error(transparent)]
    Refusal(#[from] Refusal),
    /// The kernel gave no random bytes for the secret.
    #[error("cannot get random bytes: {0}")]
    Random(#[from] std::io::Error),
    /// The member that is to be replaced has a vote that the quorum needs.
    #[error(
        "the other members have no quorum without the vote of {0}; start the missing ones, or remove it with `shimai cluster leave {0}` while it still runs"
    )]
    NeededForQuorum(String),
    /// This member cannot connect to an address that the new node advertises.
    #[error(
        "{node} cannot connect to the advertised address {address}: {error}; correct it, or the rules of the NAT and the firewall"
    )]
    Unreachable {
        /// This member.
        node: String,
        /// The advertised address.
        address: SocketAddr,
        /// The error of the connection.
        error: std::io::Error,
    },
}

impl AdmissionError {
    /// Whether the same request may succeed later, or has an unknown outcome.
    const fn may_pass(&self) -> bool {
        matches!(self, Self::Proposal(_) | Self::Identity(IdentityError::File { .. }))
    }
}

/// The scope and lifetime of a join token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invitation {
    /// The only node that may use the token, and it may replace a member. `None` allows any new node.
    pub node: Option<String>,
    /// The token's lifetime.
    pub lasts: Duration,
}

/// The open invitations, keyed by the hash of their secret so that lookup timing reveals nothing. Only the issuing
/// daemon knows them, and they end with it.
#[derive(Debug, Default)]
pub(crate) struct Invitations(Mutex<BTreeMap<String, OpenInvitation>>);

#[derive(Debug)]
struct OpenInvitation {
    node: Option<String>,
    until: Instant,
    /// The key that used the token. That key may retry, because its reply may have been lost.
    used_by: Option<String>,
}

impl Invitations {
    fn open(&self, secret: &str, invitation: Invitation) -> Result<(), AdmissionError> {
        let now = clock::now();
        let mut all = self.0.lock();
        all.retain(|_, open| open.until > now);
        if all.len() >= INVITATIONS_MAX {
            return Err(AdmissionError::TooMany);
        }
        let open = OpenInvitation { node: invitation.node, until: now + invitation.lasts, used_by: None };
        all.insert(fingerprint(secret.as_bytes()), open);
        Ok(())
    }

    /// Redeems an invitation. `is_member` says whether the node would replace a member of the same name.
    fn redeem(&self, secret: &str, node: &str, key: &str, is_member: bool) -> Result<(), AdmissionError> {
        let mut all = self.0.lock();
        let open = all.get_mut(&fingerprint(secret.as_bytes())).filter(|open| open.until > clock::now());
        let open = open.filter(|open| open.used_by.as_deref().is_none_or(|used| used == key));
        let open = open.ok_or(AdmissionError::Uninvited)?;
        if let Some(expected) = open.node.as_ref().filter(|expected| *expected != node) {
            return Err(AdmissionError::Name { expected: expected.clone(), found: node.to_owned() });
        }
        if is_member && open.node.is_none() {
            return Err(AdmissionError::Taken(node.to_owned()));
        }
        open.used_by = Some(key.to_owned());
        // Bind the token to this node, so that a retry replaces only its own earlier attempt.
        open.node = Some(node.to_owned());
        Ok(())
    }
}

impl Consensus {
    /// Creates a token with which one node can join, until it is used or expires.
    ///
    /// # Errors
    /// This member cannot sign, or there are too many tokens.
    pub fn invite(&self, invitation: Invitation) -> Result<JoinToken, AdmissionError> {
        let inner = self.inner();
        let authority = Authority::read(&inner.settings.folder)?;
        let mut secret = [0; 16];
        fill_random(&mut secret)?;
        let secret = hex::encode(secret);
        let state = inner.state.current();
        let addresses = state.members.get(&inner.node).map(|member| member.addresses.clone()).unwrap_or_default();
        inner.channels.invitations.open(&secret, invitation)?;
        let is_tight = inner.settings.timing == RaftTiming::TIGHT;
        Ok(JoinToken { addresses, authority: fingerprint_of_pem(authority.certificate())?, secret, is_tight })
    }

    /// Begins to remove a member permanently: first its vote, then its entry. It has left when the state's member list
    /// no longer has it.
    ///
    /// # Errors
    /// There is no leader, or the outcome is unknown.
    pub async fn dismiss(&self, node: &str) -> Result<Result<(), Refusal>, ProposeError> {
        self.propose(Entry::Leave { node: node.to_owned() }).await
    }
}

impl Inner {
    /// Performs the step that a new node asks for. Only a request without a step gets an error.
    pub(crate) async fn admit(&self, join_request: &JoinRequest) -> Result<StepReply, AdmissionError> {
        if join_request.step.is_none() {
            return Err(AdmissionError::TooOld { node: join_request.newcomer.node.clone() });
        }
        Ok(match self.perform_step(join_request).await {
            Ok(reply) => reply,
            Err(failure) if failure.may_pass() || self.has_admitted(join_request) => {
                StepReply::Undecided { obstacle: failure.to_string() }
            }
            Err(failure) => StepReply::Refused {
                refusal: failure.to_string(),
                is_name_taken: matches!(failure, AdmissionError::Taken(_)),
            },
        })
    }

    /// Whether the request continues a join that the log has committed: it has the certificate and the key of a member that has
    /// never started. The kind must be the same, or an arbiter could get the authority's key.
    fn has_admitted(&self, join_request: &JoinRequest) -> bool {
        let NewMember { node, kind, .. } = &join_request.newcomer;
        let state = self.state.current();
        let Some(member) = state.members.get(node).filter(|_| !state.leaving.contains(node)) else { return false };
        let presented = own_certificate(join_request).and_then(|it| fingerprint_of_pem(it).ok());
        presented.as_ref() == Some(&member.fingerprint) && member.kind == *kind && member.incarnation.is_none()
    }

    async fn perform_step(&self, join_request: &JoinRequest) -> Result<StepReply, AdmissionError> {
        let JoinRequest { newcomer, secret, request, behind_nat, step, certificate } = join_request;
        let authority = Authority::read(&self.settings.folder)?;
        if certificate.is_some() {
            // Without quorum, this member's state may lack the admission.
            self.require_quorum().await?;
        }
        if !self.has_admitted(join_request) {
            let is_member = self.state.current().members.contains_key(&newcomer.node);
            self.channels.invitations.redeem(secret, &newcomer.node, &key_fingerprint(request)?, is_member)?;
        }
        let certificate = match own_certificate(join_request) {
            Some(certificate) => certificate.to_owned(),
            None => authority.sign(&newcomer.node, request)?,
        };
        if *step == Some(JoinStep::Certify) {
            return Ok(StepReply::Certified { certificate });
        }
        for &address in newcomer.addresses.iter().filter(|address| behind_nat.contains(address)) {
            let connected = timeout(HANDSHAKE_TIMEOUT, connect_as_member(&self.settings.listen, address, None)).await;
            let connected = connected.unwrap_or_else(|elapsed| Err(elapsed.into()));
            connected.map_err(|error| AdmissionError::Unreachable { node: self.node.clone(), address, error })?;
        }
        self.forget_former_node(&newcomer.node).await?;
        let number = self.add_member(newcomer, fingerprint_of_pem(&certificate)?).await?;
        // An arbiter only votes and admits no nodes, so it does not get the authority's key.
        let authority_key = (newcomer.kind == MemberKind::Node).then(|| authority.key());
        let certificates =
            MemberCertificates { member: certificate, authority: authority.certificate().to_owned(), authority_key };
        Ok(StepReply::Admitted(self.join_reply(number, Some(certificates))))
    }

    /// Readmits a member that needs a new store. It keeps its certificate.
    pub(crate) async fn readmit(
        &self,
        node: &str,
        rejoin_request: &RejoinRequest,
    ) -> Result<JoinReply, AdmissionError> {
        if let Some(known) = rejoin_request.epoch.filter(|known| known.number > self.epoch.number) {
            return Err(AdmissionError::Behind(known.number));
        }
        if node == self.node || self.is_reachable(node) {
            return Err(AdmissionError::Alive(node.to_owned()));
        }
        if rejoin_request.lost_in == Some(self.epoch) && self.record_lost_store(node) {
            // This member is about to become the only voter, and admits the other one at its next attempt.
            return Err(ProposeError::NoLeader.into());
        }
        // A request that waited for a leader could be granted after its sender has returned with a good store.
        self.require_quorum().await?;
        let member = self.state.current().members.get(node).cloned();
        let member = member.ok_or_else(|| Refusal::Unknown(node.to_owned()))?;
        let addresses: Vec<SocketAddr> = rejoin_request.addresses.clone().unwrap_or(member.addresses);
        let newcomer = NewMember { node: node.to_owned(), kind: member.kind, addresses };
        let number = self.add_member(&newcomer, member.fingerprint).await?;
        Ok(self.join_reply(number, None))
    }

    /// Ends the standby and maintenance of a former member of this name. Its other attributes stay, because the nodes that join
    /// after `cluster rebuild` need them.
    async fn forget_former_node(&self, node: &str) -> Result<(), AdmissionError> {
        let mut attempt = 0;
        loop {
            let state = self.state.current();
            let mut configuration = state.configuration().cloned().unwrap_or_default();
            let former = configuration.nodes.iter_mut().find(|it| it.name == node && !state.members.contains_key(node));
            let removed = former.map(|it| ["standby", "maintenance"].map(|name| it.attributes.remove(name)));
            if removed.is_none_or(|values| values == [None, None]) {
                return Ok(());
            }
            let sentence = format!("the standby and maintenance of the former member {node} have ended");
            let revision =
                Revision { number: 0, at: crate::status::now(), by: "shimai".into(), sentence, configuration };
            match self.propose(Entry::Configure { from: state.revision(), revision }).await? {
                Err(Refusal::Revision { .. }) if attempt < ATTEMPTS_MAX => attempt += 1,
                result => return Ok(result?),
            }
        }
    }

    /// Commits a member under a number that was never used, and returns that number.
    async fn add_member(&self, newcomer: &NewMember, fingerprint: String) -> Result<u64, AdmissionError> {
        let kind = newcomer.kind;
        let addresses = newcomer.addresses.clone();
        let mut member = Member { number: 0, kind, addresses, fingerprint, incarnation: None };
        let mut attempt = 0;
        loop {
            member.number = self.state.current().last_number + 1;
            let entry = Entry::Admit { node: newcomer.node.clone(), member: member.clone() };
            match self.propose(entry).await? {
                Ok(()) => return Ok(member.number),
                Err(Refusal::Number(_)) if attempt < ATTEMPTS_MAX => attempt += 1,
                Err(Refusal::Staying(node)) => return Err(AdmissionError::Alive(node)),
                Err(Refusal::Last(node)) => return Err(AdmissionError::NeededForQuorum(node)),
                Err(refusal) => return Err(refusal.into()),
            }
        }
    }

    fn join_reply(&self, number: u64, certificates: Option<MemberCertificates>) -> JoinReply {
        let members = self.state.current().members.clone();
        JoinReply { number, epoch: self.epoch, members, certificates }
    }
}

/// The certificate in a request, if it has the node's name and key. Every connection of the member checks its signature.
fn own_certificate(join_request: &JoinRequest) -> Option<&str> {
    let JoinRequest { newcomer, request, certificate, .. } = join_request;
    certificate.as_deref().filter(|it| is_issued_for(it, &newcomer.node, request))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_LIFETIME: Duration = Duration::from_secs(1000);

    fn open(node: Option<&str>, lifetime: Duration) -> Invitations {
        let invitations = Invitations::default();
        invitations.open("s", Invitation { node: node.map(str::to_owned), lasts: lifetime }).unwrap();
        invitations
    }

    #[test]
    fn token_can_be_reused_only_by_the_same_key_and_node() {
        let invitations = open(None, LONG_LIFETIME);
        assert!(matches!(invitations.redeem("t", "b", "key", false), Err(AdmissionError::Uninvited)));
        for _ in 0..2 {
            assert!(matches!(invitations.redeem("s", "a", "key", true), Err(AdmissionError::Taken(_))));
        }
        invitations.redeem("s", "b", "key", false).unwrap();
        assert!(matches!(invitations.redeem("s", "b", "other", false), Err(AdmissionError::Uninvited)));
        assert!(matches!(invitations.redeem("s", "c", "key", false), Err(AdmissionError::Name { .. })));
        assert!(invitations.redeem("s", "b", "key", true).is_ok(), "a retry after a lost reply is accepted");
    }

    #[test]
    fn token_is_refused_for_another_name_or_after_expiry() {
        assert!(matches!(
            open(Some("b"), LONG_LIFETIME).redeem("s", "c", "key", false),
            Err(AdmissionError::Name { .. })
        ));
        assert!(open(Some("b"), LONG_LIFETIME).redeem("s", "b", "key", true).is_ok());
        assert!(matches!(open(None, Duration::ZERO).redeem("s", "b", "key", false), Err(AdmissionError::Uninvited)));
    }
}
