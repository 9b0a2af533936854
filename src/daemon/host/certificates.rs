//! Loads the TLS certificates for NBD, HTTP and the replication link. Each set is in a directory with the file names
//! that QEMU and nbdkit use.
//!
//! ```text
//!   server-cert.pem  server-key.pem             this node's certificate chain and key
//!   NAME/server-cert.pem  NAME/server-key.pem   for clients that ask for the host NAME (SNI)
//!   ca-cert.pem  ca-crl.pem                     the CA for client certificates, and its optional revocation list
//! ```
//!
//! Invariant: a directory is loaded completely or not at all.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::{self, PemObject};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, ResolvesServerCertUsingSni, WebPkiClientVerifier,
};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use shimai_engine::{ClientRegistry, LinkTls, NbdTls};
use shimai_io::watched::Watched;
use tokio::sync::watch;

use super::arguments::{Arguments, TlsMode};
use super::certificate_expiry::Expiries;

pub(crate) const CERTIFICATE: &str = "server-cert.pem";
pub(crate) const AUTHORITIES: &str = "ca-cert.pem";
const REVOKED: &str = "ca-crl.pem";

/// The reason why the requested TLS configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("{} cannot be used for TLS: {reason}", path.display())]
    File { path: PathBuf, reason: Box<dyn std::error::Error + Send + Sync> },
    #[error("--nbd-allow checks client certificates, so it needs `--nbd-tls verify-peer`")]
    NoNames,
}

/// The most recently loaded TLS configurations for NBD and the replication link.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    nbd: Option<watch::Sender<Arc<ServerConfig>>>,
    /// What `nbd` checks clients against, if it does.
    nbd_verifier: watch::Sender<Option<Arc<dyn ClientCertVerifier>>>,
    link: Option<watch::Sender<LinkTls>>,
    /// What `link` checked peers against when this value was loaded.
    link_verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// The resources whose open connections a reload has checked.
    users: Mutex<Vec<Weak<ClientRegistry>>>,
    /// When the loaded certificates expire, including those of the HTTP port.
    pub(crate) expiries: Expiries,
}

impl Certificates {
    pub(crate) fn of(arguments: &Arguments) -> Result<Self, CertificateError> {
        let certificates = Self::with_nbd_closed(arguments)?;
        certificates.load_nbd(arguments).map(|()| certificates)
    }

    /// Loads only what replication needs. The TLS handshakes of NBD clients fail until [`Self::load_nbd`] has succeeded.
    pub(crate) fn with_nbd_closed(arguments: &Arguments) -> Result<Self, CertificateError> {
        let mode = arguments.nbd_tls.unwrap_or(TlsMode::VerifyPeer);
        if mode != TlsMode::VerifyPeer && !arguments.nbd_allow.is_empty() {
            return Err(CertificateError::NoNames);
        }
        let nbd = arguments.nbd_tls_certificates.as_ref().map(|_| closed());
        let link = arguments.link_tls_certificates.as_deref().map(read_for_link).transpose()?;
        let (link, link_verifier) = link.unzip();
        let nbd = nbd.map(watch::Sender::new);
        let link = link.map(watch::Sender::new);
        let certificates = Self { nbd, link, link_verifier, ..Self::default() };
        certificates.expiries.record("link", arguments.link_tls_certificates.as_deref(), true);
        Ok(certificates)
    }

    pub(crate) fn load_nbd(&self, arguments: &Arguments) -> Result<(), CertificateError> {
        let Some((config, dir)) = self.nbd.as_ref().zip(arguments.nbd_tls_certificates.as_deref()) else {
            return Ok(());
        };
        let mode = arguments.nbd_tls.unwrap_or(TlsMode::VerifyPeer);
        let loaded = read(dir, mode)?;
        self.nbd_verifier.send_replace((mode == TlsMode::VerifyPeer).then_some(loaded.verifier));
        config.send_replace(loaded.config);
        self.expiries.record("nbd", Some(dir), mode == TlsMode::VerifyPeer);
        Ok(())
    }

    fn record_expiries(&self, arguments: &Arguments) {
        let verifies_clients = arguments.nbd_tls.is_none_or(|mode| mode == TlsMode::VerifyPeer);
        self.expiries.record("nbd", arguments.nbd_tls_certificates.as_deref(), verifies_clients);
        self.expiries.record("link", arguments.link_tls_certificates.as_deref(), true);
    }

    /// Returns the TLS settings for a resource's NBD clients, if TLS is configured.
    pub(crate) fn nbd(&self, arguments: &Arguments) -> Option<NbdTls> {
        let is_required = arguments.nbd_tls != Some(TlsMode::On);
        let allowed = arguments.nbd_allow.clone().into();
        Some(NbdTls { config: self.nbd.as_ref()?.subscribe(), is_required, allowed })
    }

    /// Subscribes to the TLS configuration for replication links, if there is one.
    pub(crate) fn link(&self) -> Option<watch::Receiver<LinkTls>> {
        self.link.as_ref().map(watch::Sender::subscribe)
    }

    /// Has each reload check the open connections of this resource.
    pub(crate) fn add_user(&self, registry: &Arc<ClientRegistry>) {
        let mut users = self.users.lock();
        users.retain(|user| user.strong_count() > 0 && user.as_ptr() != Arc::as_ptr(registry));
        users.push(Arc::downgrade(registry));
    }

    /// Reloads the certificates, and keeps the old ones on failure. The resources then close the connections that they revoke.
    pub(crate) fn reload(&self, arguments: &Arguments) {
        let loaded = Self::of(arguments);
        self.expiries.record_reload("nbd-and-link", loaded.as_ref().err().map(ToString::to_string));
        match loaded {
            Ok(Self { nbd: None, link: None, .. }) => {}
            Ok(Self { nbd, nbd_verifier, link, link_verifier, .. }) => {
                self.nbd.iter().zip(nbd).for_each(|(old, new)| drop(old.send_replace(new.current())));
                self.link.iter().zip(link).for_each(|(old, new)| drop(old.send_replace(new.current())));
                for user in self.users.lock().iter().filter_map(Weak::upgrade) {
                    user.on_certificates_reloaded(nbd_verifier.current(), link_verifier.clone());
                }
                self.record_expiries(arguments);
                tracing::info!("reloaded the certificates");
            }
            Err(error) => tracing::error!("cannot reload the certificates, so the old ones stay in use: {error}"),
        }
    }
}

/// Loads the HTTP port's TLS configuration. It asks for no client certificate, because browsers and load balancers
/// present none.
pub(crate) fn read_for_http(dir: &Path) -> Result<Arc<ServerConfig>, CertificateError> {
    Ok(read(dir, TlsMode::Require)?.config)
}

/// Loads the replication link's TLS configuration. A node presents the same certificate as client and as server.
fn read_for_link(dir: &Path) -> Result<(LinkTls, Arc<dyn ClientCertVerifier>), CertificateError> {
    let ServerTls { config: server, verifier: peer_verifier } = read(dir, TlsMode::VerifyPeer)?;
    let provider = server.crypto_provider();
    let (roots, lists) = authorities(dir)?;
    let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).with_crls(lists).build();
    let builder =
        ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[&rustls::version::TLS13]);
    let builder = builder
        .expect("the provider supports the protocol version")
        .with_webpki_verifier(verifier.map_err(file_error(dir))?);
    let mut client = builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity(dir, provider)?)));
    client.resumption = Resumption::disabled();
    Ok((LinkTls { client: client.into(), server }, peer_verifier))
}

/// A configuration without any certificate, with which every handshake fails.
pub(crate) fn closed() -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports the protocol versions").with_no_client_auth();
    Arc::new(builder.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new())))
}

#[expect(deprecated, reason = "no post-quantum key exchange; see docs/reference/nbd.md")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// A server's configuration, and the part of it that checks clients.
struct ServerTls {
    config: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
}

fn read(dir: &Path, mode: TlsMode) -> Result<ServerTls, CertificateError> {
    let provider = provider();
    let mut identities = Identities { default: identity(dir, &provider)?, named: BTreeMap::new() };
    for entry in std::fs::read_dir(dir).map_err(file_error(dir))? {
        let entry = entry.map_err(file_error(dir))?;
        if shimai_io::files::first_file([entry.path().join(CERTIFICATE)])
            .map_err(|it| file_error(&it.path)(it.source))?
            .is_some()
        {
            let name = entry.file_name().to_string_lossy().to_lowercase();
            identities.named.insert(name, identity(&entry.path(), &provider)?);
        }
    }
    let verifier = match mode {
        TlsMode::VerifyPeer => verifier(dir, provider.clone())?,
        TlsMode::Require | TlsMode::On => WebPkiClientVerifier::no_client_auth(),
    };
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder =
        builder.expect("the provider supports the protocol versions").with_client_cert_verifier(Arc::clone(&verifier));
    let mut config = builder.with_cert_resolver(Arc::new(identities));
    // Disable resumption: a resumed session presents no certificate, and the original one may have expired.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(ServerTls { config: Arc::new(config), verifier })
}

fn identity(dir: &Path, provider: &CryptoProvider) -> Result<Arc<CertifiedKey>, CertificateError> {
    let chain = dir.join(CERTIFICATE);
    let key = dir.join("server-key.pem");
    let secret = shimai_client::pem::private_key(&key).map_err(file_error(&key))?;
    CertifiedKey::from_der(sections(&chain)?, secret, provider).map(Arc::new).map_err(file_error(&chain))
}

fn verifier(dir: &Path, provider: Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, CertificateError> {
    let (roots, lists) = authorities(dir)?;
    WebPkiClientVerifier::builder_with_provider(roots, provider)
        .with_crls(lists)
        .build()
        .map_err(file_error(&dir.join(REVOKED)))
}

fn authorities(
    dir: &Path,
) -> Result<(Arc<RootCertStore>, Vec<CertificateRevocationListDer<'static>>), CertificateError> {
    let authorities = dir.join(AUTHORITIES);
    let revoked = dir.join(REVOKED);
    let mut roots = RootCertStore::empty();
    sections(&authorities)?.into_iter().try_for_each(|root| roots.add(root)).map_err(file_error(&authorities))?;
    // Treat a dangling symlink as a missing revocation list, which is an error, and not as having no list.
    let lists = if revoked.symlink_metadata().is_ok() { sections(&revoked)? } else { Vec::new() };
    Ok((roots.into(), lists))
}

/// Reads all PEM sections of type `T` from a file. Fails if there are none.
fn sections<T: PemObject>(path: &Path) -> Result<Vec<T>, CertificateError> {
    let found: Vec<T> = shimai_client::pem::sections(path).map_err(file_error(path))?;
    if found.is_empty() { Err(file_error(path)(pem::Error::NoItemsFound)) } else { Ok(found) }
}

fn file_error<E: std::error::Error + Send + Sync + 'static>(path: &Path) -> impl FnOnce(E) -> CertificateError {
    move |reason| CertificateError::File { path: path.to_owned(), reason: Box::new(reason) }
}

/// The server certificates, selected by the client's SNI host name.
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
