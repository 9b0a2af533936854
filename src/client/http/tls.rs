//! Decides which certificates of an HTTPS server are trusted.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

/// Neither the named file nor the system has a certificate.
#[derive(Debug, thiserror::Error)]
#[error("there is no CA certificate; install ca-certificates, or name a file with one in ca_bundle")]
pub struct NoTrustedCertificate;

/// Trusts the certificates in `ca_bundle`, or else those of the system.
pub(super) fn connector(ca_bundle: Option<&Path>) -> anyhow::Result<TlsConnector> {
    let trusted: Vec<_> = match ca_bundle {
        Some(path) => crate::pem::sections::<CertificateDer>(path).with_context(|| path.display().to_string())?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    ensure!(!roots.is_empty(), NoTrustedCertificate);
    #[expect(deprecated, reason = "no post-quantum key exchange; `--encrypt-to` takes post-quantum keys")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider)).build()?;
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(Verifier { trusted, chains }));
    Ok(Arc::new(config.with_no_client_auth()).into())
}

/// Adds the next step to the error for a certificate that is not trusted.
pub(super) fn add_advice(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|it| it.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::Other(_))) => {
            io::Error::other(format!(
                "its certificate is not trusted; name the file of it or of its CA in ca_bundle: {error}"
            ))
        }
        _ => error,
    }
}

/// Accepts a chain to a trusted certificate, and such a certificate itself. `openssl req -x509` marks its certificates as CAs,
/// which the usual verifier refuses for a server.
#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

/// Checks the dates and the name of a trusted certificate. Without alternative names, the common name counts, as in OpenSSL.
fn check_trusted(certificate: &CertificateDer<'_>, server: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let mut common_names = parsed.subject().iter_common_name().filter_map(|it| it.as_str().ok());
    if now < parsed.validity().not_before.timestamp() {
        Err(CertificateError::NotValidYet.into())
    } else if now > parsed.validity().not_after.timestamp() {
        Err(CertificateError::Expired.into())
    } else if matches!(parsed.subject_alternative_name(), Ok(None))
        && common_names.any(|it| it.eq_ignore_ascii_case(&server.to_str()))
    {
        Ok(())
    } else {
        verify_server_name(&ParsedCertificate::try_from(certificate)?, server)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trusted.iter().any(|it| it[..] == certificate[..]) {
            return check_trusted(certificate, server, now).map(|()| ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(certificate, intermediates, server, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn trusted_certificate_needs_its_name_and_its_dates() {
        const YEAR: u64 = 365 * 24 * 3600;
        for (alternative, server, years, is_accepted) in [
            (Some("s3.test"), "s3.test", 50, true),
            (Some("s3.test"), "s3.test", 1, false),
            (Some("s3.test"), "s3.test", 3000, false),
            (Some("s3.test"), "common.test", 50, false),
            (None, "common.test", 50, true),
            (None, "s3.test", 50, false),
        ] {
            let mut parameters = rcgen::CertificateParams::new(Vec::from_iter(alternative.map(String::from))).unwrap();
            parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            parameters.distinguished_name.push(rcgen::DnType::CommonName, "common.test");
            let certificate = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_secs(years * YEAR));
            assert_eq!(
                check_trusted(certificate.der(), &server.try_into().unwrap(), now).is_ok(),
                is_accepted,
                "{server} {years}"
            );
        }
    }
}
