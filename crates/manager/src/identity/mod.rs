//! How members know each other: each has a certificate that the cluster's own authority has signed.
//!
//! Certificates do not end, and nothing here asks the time of day: a clock that is wrong by a year cuts nobody off. What is given up
//! is that a stolen key becomes useless by itself. It does when its member is dismissed, or joins anew: who speaks must have the
//! very certificate that the list of members names, so the authority's signature alone opens nothing.
//!
//! The authority's key is on every full member, so that nodes can be replaced after the first one is gone. That gives away
//! little: a full member may have the list of members changed anyway. An arbiter does not get it.

mod certificate;
mod tls;

use std::io;
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::store::{create_folder, remove, replace};
pub(super) use certificate::{Applicant, Authority, key_of};
pub(super) use tls::{Pinned, TlsSettings, any_member, is_named, unjudged};

/// Every member's certificate has this name besides its own, for a newcomer that does not know yet who is who. Nobody is called so.
const ANY_MEMBER: &str = "any.member.shimai.invalid";

/// Why a node has no identity.
#[derive(Debug, Error)]
pub enum IdentityError {
    /// The file system says no.
    #[error("cannot {action} {path}: {source}")]
    File {
        /// Which file.
        path: String,
        /// What was attempted.
        action: &'static str,
        /// Why not.
        source: io::Error,
    },
    /// What is in a file is no certificate or key.
    #[error("{path} has no {what}")]
    Content {
        /// Which file.
        path: String,
        /// What was looked for.
        what: &'static str,
    },
    /// Another member has sent something that is no certificate.
    #[error("a certificate is missing")]
    Text,
    /// A name that no certificate can have.
    #[error("invalid node name {0:?}: use letters, digits, `-`, `_` and `.` as in a domain name, and not only digits")]
    Name(String),
    /// Somebody has sent something that is no request for a certificate.
    #[error("cannot sign the certificate request: {0}")]
    Request(rcgen::Error),
    /// The libraries do not agree with what was made here.
    #[error("the certificates cannot be used: {0}")]
    Tls(#[from] rustls::Error),
    /// Only who has the authority's key can sign.
    #[error("this member does not have the certificate authority's key; use a full member")]
    NoAuthority,
}

/// Who this member is.
#[derive(Debug)]
pub(super) struct Identity {
    certificate: CertificateDer<'static>,
    authority: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    /// Reads what [`write`](Self::write) has written.
    pub(super) fn read(folder: &Path) -> Result<Self, IdentityError> {
        let read = |name: &str| {
            let path = folder.join(name);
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

    /// Keeps what makes a member, all of it as PEM. The key is there already.
    pub(super) fn write(
        folder: &Path,
        member: &str,
        authority: &str,
        signs: Option<&str>,
    ) -> Result<(), IdentityError> {
        create_folder(folder).map_err(file_error(folder, "make"))?;
        let files = [("authority.key", signs), ("authority.pem", Some(authority)), ("member.pem", Some(member))];
        for (name, text) in files {
            let path = folder.join(name);
            // What an earlier attempt has left belongs to another authority.
            let done = text.map_or_else(|| remove(&path), |text| replace(&path, text.as_bytes()));
            done.map_err(file_error(&path, "write"))?;
        }
        Ok(())
    }

    /// SHA-256 of its certificate.
    pub(super) fn fingerprint(&self) -> String {
        fingerprint(&self.certificate)
    }

    /// SHA-256 of the authority's certificate: which cluster it is.
    pub(super) fn cluster(&self) -> String {
        fingerprint(&self.authority)
    }
}

/// SHA-256 of a certificate, in hexadecimal.
pub(super) fn fingerprint(certificate: &[u8]) -> String {
    hexadecimal(&Sha256::digest(certificate))
}

/// The same of a certificate that is text.
pub(super) fn fingerprint_of_pem(text: &str) -> Result<String, IdentityError> {
    let certificate = CertificateDer::from_pem_slice(text.as_bytes());
    certificate.map(|certificate| fingerprint(&certificate)).map_err(|_| IdentityError::Text)
}

/// Two digits for each byte.
pub(super) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a node may be called so: by a domain name, since that is what certificates have.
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
    fn a_name_is_what_a_certificate_can_have() {
        for good in ["a", "node-1", "db_2", "DB2.example.com", &"n".repeat(63)] {
            check_name(good).unwrap();
        }
        for bad in ["", "-a", "a b", "10.0.0.1", "a.", "a/b", "ä", &"n".repeat(64), ANY_MEMBER] {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn what_is_written_is_read_again_by_its_owner_alone() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join("cluster");
        let authority = Authority::found("c").unwrap();
        let applicant = Applicant::open(&home).unwrap();
        let certificate = authority.sign("a", &applicant.request().unwrap()).unwrap();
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
        let folder = tempfile::tempdir().unwrap();
        let authority = Authority::found("c").unwrap();
        let request = Applicant::open(folder.path()).unwrap().request().unwrap();
        let pem = authority.sign("a", &request).unwrap();
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        assert!(is_named(&certificate, "a") && is_named(&certificate, ANY_MEMBER) && !is_named(&certificate, "b"));
        assert!(authority.sign("b", "-----BEGIN NOTHING-----").is_err());
    }
}
