//! Member authentication: each member has a certificate signed by the cluster's own certificate authority.
//!
//! Certificates never expire and the wall clock is not used, so a wrong clock locks no member out. The cost is that a
//! stolen key does not expire. It becomes useless when its member is dismissed or joins again, because a peer must
//! present the exact certificate in the member list; the authority's signature alone is not enough.
//!
//! Every full member has the authority's key, so that nodes can be replaced after the founder is gone. That adds little
//! risk, since a full member can change the member list anyway. An arbiter does not get the key.

mod certificate;
pub mod exports;
mod tls;

use std::io;
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::store::{create_folder, remove, replace};
pub(super) use certificate::{Authority, NodeKey, is_issued_for, key_fingerprint};
pub(super) use tls::{PinnedVerifier, TlsSettings, any_member, is_valid_for, unverified_client_config};

/// An extra name in every member's certificate, for a joining node that knows no member names yet. No node may have
/// this name.
const ANY_MEMBER: &str = "any.member.shimai.invalid";

/// An error with a member's certificates or keys.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// A file operation failed.
    #[error("cannot {action} {path}: {source}")]
    File {
        /// The file's path.
        path: String,
        /// The operation that failed.
        action: &'static str,
        /// The I/O error.
        source: io::Error,
    },
    /// A file contains no valid certificate or key.
    #[error("{path} has no {what}")]
    Content {
        /// The file's path.
        path: String,
        /// The expected content: `certificate` or `key`.
        what: &'static str,
    },
    /// Another member sent text that is not a certificate.
    #[error("a certificate is missing")]
    Text,
    /// The node name is not valid in a certificate.
    #[error(
        "invalid node name {0:?}: use letters, digits, `-`, `_` and `.` as in a domain name, and no number or IP address"
    )]
    Name(String),
    /// A signing request is invalid, or a key or certificate cannot be generated.
    #[error("cannot sign the certificate request: {0}")]
    Request(rcgen::Error),
    /// The TLS library rejected the certificates.
    #[error("the certificates cannot be used: {0}")]
    Tls(#[from] rustls::Error),
    /// This member lacks the authority's key, so it cannot sign.
    #[error("this member does not have the certificate authority's key; use a full member")]
    NoAuthority,
}

/// This member's certificate and key, and the authority's certificate.
#[derive(Debug)]
pub(super) struct Identity {
    certificate: CertificateDer<'static>,
    authority: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads what [`write`](Self::write) has written.
    pub(super) fn read(dir: &Path) -> Result<Self, IdentityError> {
        let read = |name: &str| {
            let path = dir.join(name);
            std::fs::read(&path).map_err(|source| file_error(&path, "read")(source)).map(|bytes| (path, bytes))
        };
        let certificate = |name| {
            let (path, bytes) = read(name)?;
            CertificateDer::from_pem_slice(&bytes).map_err(|_| content_error(&path, "certificate"))
        };
        let (path, bytes) = read("member.key")?;
        let key = PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| content_error(&path, "key"))?;
        Ok(Self { certificate: certificate("member.pem")?, authority: certificate("authority.pem")?, key })
    }

    /// Stores the member's and the authority's certificates, and the authority's key if `authority_key` has it, all as PEM. The
    /// member's key already exists.
    pub(super) fn write(
        dir: &Path,
        member: &str,
        authority: &str,
        authority_key: Option<&str>,
    ) -> Result<(), IdentityError> {
        create_folder(dir).map_err(file_error(dir, "make"))?;
        let files =
            [("authority.key", authority_key), ("authority.pem", Some(authority)), ("member.pem", Some(member))];
        for (name, text) in files {
            let path = dir.join(name);
            // A key left by an earlier attempt belongs to another authority, so remove it.
            let done = text.map_or_else(|| remove(&path), |text| replace(&path, text.as_bytes()));
            done.map_err(file_error(&path, "write"))?;
        }
        Ok(())
    }

    /// The SHA-256 of this member's certificate.
    pub(super) fn fingerprint(&self) -> String {
        fingerprint(&self.certificate)
    }

    /// The SHA-256 of the authority's certificate, which identifies the cluster.
    pub(super) fn cluster(&self) -> String {
        fingerprint(&self.authority)
    }
}

/// SHA-256 of a certificate, in hexadecimal.
pub(super) fn fingerprint(certificate: &[u8]) -> String {
    hex::encode(Sha256::digest(certificate))
}

/// The SHA-256 of a certificate given as PEM.
pub(super) fn fingerprint_of_pem(text: &str) -> Result<String, IdentityError> {
    let certificate = CertificateDer::from_pem_slice(text.as_bytes());
    certificate.map(|certificate| fingerprint(&certificate)).map_err(|_| IdentityError::Text)
}

/// Checks that a node name is a valid DNS name, as certificates require.
pub(super) fn check_name(name: &str) -> Result<(), IdentityError> {
    let is_good = matches!(ServerName::try_from(name), Ok(ServerName::DnsName(_)));
    if is_good && !name.ends_with('.') && name != ANY_MEMBER {
        return Ok(());
    }
    Err(IdentityError::Name(name.to_owned()))
}

fn file_error(path: &Path, action: &'static str) -> impl Fn(io::Error) -> IdentityError + use<> {
    let path = path.display().to_string();
    move |source| IdentityError::File { path: path.clone(), action, source }
}

fn content_error(path: &Path, what: &'static str) -> IdentityError {
    IdentityError::Content { path: path.display().to_string(), what }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn node_name_must_be_a_valid_dns_name() {
        for good in ["a", "node-1", "db_2", "DB2.example.com", &"n".repeat(63)] {
            check_name(good).unwrap();
        }
        for bad in ["", "-a", "a b", "10.0.0.1", "a.", "a/b", "ä", &"n".repeat(64), ANY_MEMBER] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn identity_files_round_trip_and_are_private_to_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("cluster");
        let authority = Authority::create("c").unwrap();
        let node_key = NodeKey::open(&home).unwrap();
        let certificate = authority.sign("a", &node_key.request().unwrap()).unwrap();
        Identity::write(&home, &certificate, authority.certificate(), Some(&authority.key())).unwrap();
        let identity = Identity::read(&home).unwrap();
        let again = Authority::read(&home).unwrap();
        assert_eq!(
            fingerprint(&CertificateDer::from_pem_slice(again.certificate().as_bytes()).unwrap()),
            identity.cluster()
        );
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&home), 0o700);
        for entry in std::fs::read_dir(&home).unwrap() {
            let path = entry.unwrap().path();
            assert_eq!(mode(&path), 0o600, "{}", path.display());
        }
    }

    #[test]
    fn a_certificate_has_the_name_that_the_authority_gave() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("c").unwrap();
        let request = NodeKey::open(dir.path()).unwrap().request().unwrap();
        let pem = authority.sign("a", &request).unwrap();
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        assert!(
            is_valid_for(&certificate, "a")
                && is_valid_for(&certificate, ANY_MEMBER)
                && !is_valid_for(&certificate, "b")
        );
        assert!(authority.sign("b", "-----BEGIN NOTHING-----").is_err());
    }
}
