//! A join that the new node has stored, so that it can continue after a crash or an error.
//!
//! ```text
//! store the key and the token ─▶ a member signs a certificate ─▶ store it ─▶ the cluster commits the member ─▶ create the store
//! ```
//!
//! The log identifies a member by its certificate. A node that presents it with its key therefore needs no valid token to repeat the
//! last two steps.
//!
//! Invariant: after a member has received a request, only a refusal ends the join.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{JoinError, JoinReply, JoinRequest, JoinToken, NewMember, StoreError, check, create_store, send_to_any};
use crate::Boxed;
use crate::identity::{Identity, NodeKey, PinnedVerifier};
use crate::store::{remove, replace};

const FILE: &str = "join.json";

/// What a join request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum JoinStep {
    /// Sign a certificate, and commit nothing.
    Certify,
    /// Commit the member with that certificate.
    Commit,
}

/// A member's reply to a join request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StepReply {
    Admitted(JoinReply),
    Certified {
        certificate: String,
    },
    /// The node is no member, and the same request would be refused again.
    Refused {
        refusal: String,
        /// Whether the reason is that a member has the node's name.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_name_taken: bool,
    },
    /// The node may be a member, or can become one with the same request.
    Undecided {
        obstacle: String,
    },
}

/// Why an attempt to join has not created the store.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct JoinFailure {
    /// The cause.
    pub error: JoinError,
    /// Whether the cluster may have the member, so that the join must be attempted again.
    pub is_unfinished: bool,
}

/// The contents of [`FILE`].
#[derive(Serialize, Deserialize)]
struct StoredJoin {
    token: String,
    newcomer: NewMember,
    /// The advertised addresses behind NAT, each with its local one.
    translated: Vec<(SocketAddr, SocketAddr)>,
    /// The certificate that the cluster has signed for this node, as PEM.
    certificate: Option<String>,
    /// Whether the join has failed. The certificate stays for the next one, in case the refusing member had an outdated state.
    has_failed: bool,
}

/// A stored join.
pub struct JoinIntent {
    dir: PathBuf,
    token: JoinToken,
    stored: StoredJoin,
    /// Whether a member may have received a request of this join, or of the unfinished one that it repeats.
    may_be_admitted: bool,
}

impl std::fmt::Debug for JoinIntent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinIntent").field("newcomer", &self.stored.newcomer).finish_non_exhaustive()
    }
}

impl JoinIntent {
    /// Stores a join in place of any earlier one. `translated` has advertised addresses, each with its local one.
    ///
    /// # Errors
    /// The node belongs to a cluster, or its directory cannot be written.
    pub fn store(
        dir: &Path,
        token: &JoinToken,
        newcomer: &NewMember,
        translated: &[(SocketAddr, SocketAddr)],
    ) -> Result<Self, JoinError> {
        check(dir, newcomer)?;
        NodeKey::open(dir)?;
        let earlier = Self::read(dir)?;
        let earlier =
            earlier.filter(|it| it.token.authority == token.authority && it.stored.newcomer.node == newcomer.node);
        let may_be_admitted = earlier.as_ref().is_some_and(|it| it.may_be_admitted);
        let stored = StoredJoin {
            token: token.to_string(),
            newcomer: newcomer.clone(),
            translated: translated.to_vec(),
            certificate: earlier.and_then(|it| it.stored.certificate),
            has_failed: false,
        };
        let intent = Self { dir: dir.to_owned(), token: token.clone(), stored, may_be_admitted };
        intent.write()?;
        Ok(intent)
    }

    /// Reads the stored join. A damaged file counts as none, so that it does not prevent a new join.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(dir: &Path) -> Result<Option<Self>, JoinError> {
        let path = dir.join(FILE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(StoreError::at(&path, "read"))?,
        };
        let decode = || {
            let stored: StoredJoin = serde_json::from_slice(&bytes).ok()?;
            let token = stored.token.parse().ok()?;
            Some(Self { dir: dir.to_owned(), token, may_be_admitted: !stored.has_failed, stored })
        };
        let intent = decode();
        if intent.is_none() {
            tracing::warn!("{} is damaged; run `shimai cluster join` again", path.display());
        }
        Ok(intent)
    }

    /// Removes the stored join.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn remove(dir: &Path) -> Result<(), JoinError> {
        let path = dir.join(FILE);
        Ok(remove(&path).map_err(StoreError::at(&path, "remove"))?)
    }

    /// Whether the join has failed, and does not continue.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.stored.has_failed
    }

    /// Whether the join uses this token.
    #[must_use]
    pub fn has_token(&self, token: &JoinToken) -> bool {
        self.token == *token
    }

    /// Performs the remaining steps. After success the store exists, and the stored join stays until it is [removed](Self::remove).
    ///
    /// # Errors
    /// A step has failed.
    pub fn attempt(mut self) -> Boxed<'static, Result<(), JoinFailure>> {
        Box::pin(async move {
            let (error, is_unfinished) = match self.perform_steps().await {
                Ok(()) => return Ok(()),
                Err(StepError::Refused(error)) => (error, false),
                Err(StepError::Other(error)) => (error, self.may_be_admitted),
            };
            self.stored.has_failed = !is_unfinished;
            // A join whose failure is not stored continues after a restart.
            let is_unfinished = is_unfinished || self.write().is_err();
            Err(JoinFailure { error, is_unfinished })
        })
    }

    async fn perform_steps(&mut self) -> Result<(), StepError> {
        match check(&self.dir, &self.stored.newcomer) {
            // An earlier attempt has failed after it created the store.
            Err(JoinError::Member { .. }) => return Ok(()),
            result => result?,
        }
        // The member's refusal reports an address that could not be bound.
        let _listeners: Vec<_> = self.stored.translated.iter().map(|(_, local)| TcpListener::bind(local)).collect();
        let mut reply = self.request(JoinStep::Certify).await?;
        if let StepReply::Certified { certificate } = reply {
            self.stored.certificate = Some(certificate);
            self.write()?;
            reply = self.request(JoinStep::Commit).await?;
        }
        let no_certificate = || StepError::Refused(JoinError::Refused("there is no certificate".into()));
        let admitted = match reply {
            StepReply::Admitted(admitted) => admitted,
            StepReply::Certified { .. } => return Err(no_certificate()),
            StepReply::Refused { refusal, is_name_taken } => {
                let error = if is_name_taken { JoinError::NameTaken(refusal) } else { JoinError::Refused(refusal) };
                return Err(StepError::Refused(error));
            }
            StepReply::Undecided { obstacle } => return Err(JoinError::Refused(obstacle).into()),
        };
        let certificates = admitted.certificates.as_ref().ok_or_else(no_certificate)?;
        Identity::write(
            &self.dir,
            &certificates.member,
            &certificates.authority,
            certificates.authority_key.as_deref(),
        )?;
        Ok(create_store(&self.dir, &self.stored.newcomer.node, admitted, Vec::new())?)
    }

    async fn request(&mut self, step: JoinStep) -> Result<StepReply, JoinError> {
        let request = JoinRequest {
            newcomer: self.stored.newcomer.clone(),
            secret: self.token.secret.clone(),
            request: NodeKey::open(&self.dir)?.request()?,
            behind_nat: self.stored.translated.iter().map(|(advertised, _)| *advertised).collect(),
            step: Some(step),
            certificate: self.stored.certificate.clone(),
        };
        let client = PinnedVerifier::client(self.token.authority.clone())?;
        match send_to_any(&self.token.addresses, &client, "join", &request, &mut self.may_be_admitted).await {
            // A member refuses in this way after a timeout. Before the second step, it has committed nothing.
            Err(JoinError::Refused(refusal)) if step == JoinStep::Certify => {
                Ok(StepReply::Refused { refusal, is_name_taken: false })
            }
            result => result,
        }
    }

    fn write(&self) -> Result<(), JoinError> {
        let path = self.dir.join(FILE);
        let bytes = serde_json::to_vec(&self.stored).expect("a stored join has no maps");
        Ok(replace(&path, &bytes).map_err(StoreError::at(&path, "write"))?)
    }
}

/// Why the steps of an attempt have ended early.
enum StepError {
    /// A member has refused the node for good.
    Refused(JoinError),
    Other(JoinError),
}

impl<E: Into<JoinError>> From<E> for StepError {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_join_keeps_every_field() {
        let stored = include_str!("../../../tests/compat/fixtures/stored-join.json");
        let decoded: StoredJoin = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_value(decoded).unwrap(), serde_json::from_str::<serde_json::Value>(stored).unwrap());
    }
}
