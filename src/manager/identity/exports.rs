//! TLS for the clients of `shimai volume export`.
//!
//! The cluster's authority signs no client certificate, so no member of any release accepts one on its cluster port or on a
//! replication link. The catalog identifies a client by the fingerprint of its certificate instead.

use std::path::Path;
use std::sync::Arc;

use rcgen::{ExtendedKeyUsagePurpose, KeyPair};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::version::TLS13;
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};

use super::{Authority, IdentityError, file_error, tls};

/// The key and the certificates of a new client, as PEM.
pub struct ClientCredentials {
    /// The client's private key.
    pub key: String,
    /// The client's certificate.
    pub certificate: String,
    /// The certificate of its issuer, which QEMU wants among the trusted ones. The issuer's key no longer exists.
    pub issuer: String,
}

impl std::fmt::Debug for ClientCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientCredentials").finish_non_exhaustive()
    }
}

impl ClientCredentials {
    /// Generates credentials that never expire.
    ///
    /// # Errors
    /// The system has no random bytes.
    pub fn generate(client: &str) -> Result<Self, IdentityError> {
        let issuer = Authority::with_subject(&format!("shimai issuer {client}"))?;
        let key = KeyPair::generate().map_err(IdentityError::Request)?;
        let certificate = issuer.issue(client, Vec::new(), vec![ExtendedKeyUsagePurpose::ClientAuth], &key)?.pem();
        Ok(Self { key: key.serialize_pem(), certificate, issuer: issuer.certificate().to_owned() })
    }
}

/// Reads the certificate of the cluster's authority from a member's directory, as PEM.
///
/// # Errors
/// The file cannot be read.
pub fn read_authority_certificate(dir: &Path) -> Result<String, IdentityError> {
    let path = dir.join("authority.pem");
    std::fs::read_to_string(&path).map_err(file_error(&path, "read"))
}

/// Builds the TLS configuration of the export port, with a new key and a certificate for the addresses and DNS names in `hosts`.
/// It accepts every client that has the key of its own certificate, so the caller must check the fingerprint.
///
/// # Errors
/// The member's directory `dir` lacks the authority's key.
pub fn server_config(dir: &Path, hosts: Vec<String>) -> Result<Arc<ServerConfig>, IdentityError> {
    let authority = Authority::read(dir)?;
    let provider = Arc::new(tls::provider());
    let key = KeyPair::generate().map_err(IdentityError::Request)?;
    let certificate = authority.issue("shimai exports", hosts, vec![ExtendedKeyUsagePurpose::ServerAuth], &key)?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13])?;
    let builder = builder.with_client_cert_verifier(Arc::new(AnyIssuer(provider)));
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let mut config = builder.with_single_cert(vec![certificate.der().clone()], key.into())?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Requires a client certificate and a signature by its key, and ignores its issuer.
#[derive(Debug)]
struct AnyIssuer(Arc<CryptoProvider>);

impl ClientCertVerifier for AnyIssuer {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3 is supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ClientConfig, ClientConnection, Connection, ServerConnection};

    use super::*;
    use crate::identity::{Identity, NodeKey, TlsSettings};

    /// Runs a handshake with the server `alpha`, in which the client presents `certificate` and signs with `key`.
    fn handshake(member: &TlsSettings, server: &Arc<ServerConfig>, certificate: &str, key: &str) -> Result<(), Error> {
        let key =
            tls::provider().key_provider.load_private_key(PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap())?;
        let presented = CertifiedKey::new(vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()], key);
        let mut client = ClientConfig::clone(&member.client);
        client.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(presented));
        let mut sender = Connection::from(ClientConnection::new(Arc::new(client), "alpha".try_into().unwrap())?);
        let mut receiver = Connection::from(ServerConnection::new(Arc::clone(server))?);
        while sender.is_handshaking() || receiver.is_handshaking() {
            let mut bytes = Vec::new();
            sender.write_tls(&mut bytes).unwrap();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                receiver.read_tls(&mut rest).unwrap();
                receiver.process_new_packets()?;
            }
            std::mem::swap(&mut sender, &mut receiver);
        }
        Ok(())
    }

    #[test]
    fn client_certificate_needs_its_key_and_passes_only_the_export_port() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("lab").unwrap();
        let own = authority.sign("alpha", &NodeKey::open(dir.path()).unwrap().request().unwrap()).unwrap();
        Identity::write(dir.path(), &own, authority.certificate(), Some(&authority.key())).unwrap();
        let member = TlsSettings::new(&Identity::read(dir.path()).unwrap()).unwrap();
        let exports = server_config(dir.path(), vec!["alpha".into()]).unwrap();
        let [client, other] = ["bravo", "bravo"].map(|name| ClientCredentials::generate(name).unwrap());

        assert_eq!(handshake(&member, &exports, &client.certificate, &client.key), Ok(()));
        let refusal = handshake(&member, &exports, &client.certificate, &other.key);
        assert_eq!(refusal, Err(rustls::CertificateError::BadSignature.into()));
        let refusal = handshake(&member, &member.server, &client.certificate, &client.key);
        assert_eq!(refusal, Err(rustls::CertificateError::UnknownIssuer.into()));
    }
}
