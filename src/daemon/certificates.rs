//! The certificates of the NBD ports, of HTTP and of the replication link, each from a folder whose files are called as QEMU and nbdkit call them.
//!
//! ```text
//!   server-cert.pem  server-key.pem             ours, with its chain
//!   NAME/server-cert.pem  NAME/server-key.pem   for clients that ask for the host NAME (SNI)
//!   ca-cert.pem  ca-crl.pem                     who signs for clients, and, if it is there, whom that has revoked
//! ```
//!
//! Invariant: a folder is taken whole or not at all.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;

use super::arguments::{Arguments, TlsMode};
use crate::engine::{LinkTls, NbdTls};

const CERTIFICATE: &str = "server-cert.pem";
const REVOKED: &str = "ca-crl.pem";

/// Why TLS cannot be served as it was asked for.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("{} cannot be used for TLS: {reason}", path.display())]
    File { path: PathBuf, reason: Box<dyn std::error::Error + Send + Sync> },
    #[error("--nbd-allow checks client certificates, so it needs `--nbd-tls verify-peer`")]
    NoNames,
}

/// What was in the folders when they were read last.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    nbd: Option<watch::Sender<Arc<ServerConfig>>>,
    link: Option<watch::Sender<LinkTls>>,
}

impl Certificates {
    pub(super) fn of(arguments: &Arguments) -> Result<Self, CertificateError> {
        let mode = arguments.nbd_tls.unwrap_or(TlsMode::VerifyPeer);
        if mode != TlsMode::VerifyPeer && !arguments.nbd_allow.is_empty() {
            return Err(CertificateError::NoNames);
        }
        let nbd = arguments.nbd_tls_certificates.as_deref().map(|folder| read(folder, mode)).transpose()?;
        let link = arguments.link_tls_certificates.as_deref().map(read_for_link).transpose()?;
        Ok(Self { nbd: nbd.map(watch::Sender::new), link: link.map(watch::Sender::new) })
    }

    /// For a resource's clients.
    pub(super) fn nbd(&self, arguments: &Arguments) -> Option<NbdTls> {
        let (is_required, allowed) = (arguments.nbd_tls != Some(TlsMode::On), arguments.nbd_allow.clone().into());
        Some(NbdTls { config: self.nbd.as_ref()?.subscribe(), is_required, allowed })
    }

    /// For its peers.
    pub(super) fn link(&self) -> Option<watch::Receiver<LinkTls>> {
        self.link.as_ref().map(watch::Sender::subscribe)
    }

    /// Connections that stand are left alone.
    pub(super) fn read_again(&self, arguments: &Arguments) {
        match Self::of(arguments) {
            Ok(Self { nbd: None, link: None }) => {}
            Ok(Self { nbd, link }) => {
                self.nbd.iter().zip(nbd).for_each(|(old, new)| drop(old.send_replace(new.borrow().clone())));
                self.link.iter().zip(link).for_each(|(old, new)| drop(old.send_replace(new.borrow().clone())));
                tracing::info!("reloaded the certificates");
            }
            Err(error) => tracing::error!("cannot reload the certificates, so the old ones stay in use: {error}"),
        }
    }
}

/// Browsers and balancers show no certificate.
pub(super) fn read_for_http(folder: &Path) -> Result<Arc<ServerConfig>, CertificateError> {
    read(folder, TlsMode::Require)
}

/// A node shows the same certificate whether it dials or accepts.
fn read_for_link(folder: &Path) -> Result<LinkTls, CertificateError> {
    let server = read(folder, TlsMode::VerifyPeer)?;
    let (provider, (roots, lists)) = (server.crypto_provider(), authorities(folder)?);
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).with_crls(lists).build();
    let builder =
        ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder.expect("the provider has it").with_webpki_verifier(verifier.map_err(at(folder))?);
    let mut client = builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(folder, provider)?)));
    client.resumption = Resumption::disabled();
    Ok(LinkTls { client: client.into(), server })
}

fn read(folder: &Path, mode: TlsMode) -> Result<Arc<ServerConfig>, CertificateError> {
    #[expect(deprecated, reason = "no post-quantum key exchange; see docs/reference/nbd.md")]
    let provider = Arc::new(ring::default_provider());
    let mut identities = Identities { default: identity(folder, &provider)?, named: BTreeMap::new() };
    for entry in std::fs::read_dir(folder).map_err(at(folder))? {
        let entry = entry.map_err(at(folder))?;
        if entry.path().join(CERTIFICATE).exists() {
            let name = entry.file_name().to_string_lossy().to_lowercase();
            identities.named.insert(name, identity(&entry.path(), &provider)?);
        }
    }
    let verifier = match mode {
        TlsMode::VerifyPeer => verifier(folder, provider.clone())?,
        TlsMode::Require | TlsMode::On => WebPkiClientVerifier::no_client_auth(),
    };
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider has them").with_client_cert_verifier(verifier);
    let mut config = builder.with_cert_resolver(Arc::new(identities));
    // A session that is resumed shows no certificate, and that may have expired since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn identity(folder: &Path, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, CertificateError> {
    let (chain, key) = (folder.join(CERTIFICATE), folder.join("server-key.pem"));
    let secret = PrivateKeyDer::from_pem_file(&key).map_err(at(&key))?;
    CertifiedKey::from_der(sections(&chain)?, secret, provider).map(Arc::new).map_err(at(&chain))
}

fn verifier(folder: &Path, provider: Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, CertificateError> {
    let (roots, lists) = authorities(folder)?;
    WebPkiClientVerifier::builder_with_provider(roots, provider)
        .with_crls(lists)
        .build()
        .map_err(at(&folder.join(REVOKED)))
}

fn authorities(
    folder: &Path,
) -> Result<(Arc<RootCertStore>, Vec<CertificateRevocationListDer<'static>>), CertificateError> {
    let (authorities, revoked) = (folder.join("ca-cert.pem"), folder.join(REVOKED));
    let mut roots = RootCertStore::empty();
    sections(&authorities)?.into_iter().try_for_each(|root| roots.add(root)).map_err(at(&authorities))?;
    // A link that leads nowhere is a list that is missing, not one that nobody wanted.
    let lists = if revoked.symlink_metadata().is_ok() { sections(&revoked)? } else { Vec::new() };
    Ok((roots.into(), lists))
}

/// All of one kind in a file, at least one.
fn sections<T: PemObject>(path: &Path) -> Result<Vec<T>, CertificateError> {
    let found: Vec<T> = T::pem_file_iter(path).and_then(Iterator::collect).map_err(at(path))?;
    if found.is_empty() { Err(at(path)(pem::Error::NoItemsFound)) } else { Ok(found) }
}

fn at<E: std::error::Error + Send + Sync + 'static>(path: &Path) -> impl FnOnce(E) -> CertificateError {
    move |reason| CertificateError::File { path: path.to_owned(), reason: Box::new(reason) }
}

/// Our certificates, by the host that a client asks for.
#[derive(Debug)]
struct Identities {
    default: Arc<CertifiedKey>,
    named: BTreeMap<String, Arc<CertifiedKey>>,
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(hello.server_name().and_then(|name| self.named.get(name)).unwrap_or(&self.default).clone())
    }
}
