//! Records when the loaded TLS certificates expire.
//!
//! The files are read when the daemon loads them, so a renewed file that was never reloaded does not hide the old date.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::certificates::{AUTHORITIES, CERTIFICATE};
use crate::watch::metrics::CertificateExpiry;

/// The expiry times of all loaded certificate files.
#[derive(Debug, Default)]
pub(super) struct Expiries(Mutex<Vec<CertificateExpiry>>);

impl Expiries {
    /// Replaces the times of an interface with those of the files in `dir`. `uses_authorities` includes the CA file.
    pub(super) fn record(&self, interface: &'static str, dir: Option<&Path>, uses_authorities: bool) {
        let Some(dir) = dir else { return };
        let named = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path().join(CERTIFICATE));
        let mut files: Vec<PathBuf> = named.chain([dir.join(CERTIFICATE)]).collect();
        files.extend(uses_authorities.then(|| dir.join(AUTHORITIES)));
        files.sort();
        let expiry = |file: &PathBuf| {
            Some(CertificateExpiry { interface, file: file.display().to_string(), at: first_expiry(file)? })
        };
        let found: Vec<CertificateExpiry> = files.iter().filter_map(expiry).collect();
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|known| known.interface != interface);
        all.extend(found);
    }

    pub(super) fn all(&self) -> Vec<CertificateExpiry> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// The earliest end of validity among the certificates of a PEM file, in seconds since 1970.
fn first_expiry(file: &Path) -> Option<u64> {
    let expiry = |der: CertificateDer<'_>| {
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
        Some(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0))
    };
    CertificateDer::pem_file_iter(file).ok()?.map_while(Result::ok).filter_map(expiry).min()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const START_OF_2030: u64 = 1_893_456_000;

    fn certificate(year: i32) -> String {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn chain_expires_with_its_first_certificate_until_it_is_loaded_again() {
        let (dir, expiries) = (tempfile::tempdir().unwrap(), Expiries::default());
        let times = || expiries.all().iter().map(|it| it.at).collect::<Vec<_>>();
        fs::write(dir.path().join(CERTIFICATE), certificate(2040) + &certificate(2030)).unwrap();
        fs::write(dir.path().join(AUTHORITIES), certificate(2030)).unwrap();
        expiries.record("nbd", Some(dir.path()), false);
        fs::write(dir.path().join(CERTIFICATE), certificate(2031)).unwrap();
        assert_eq!(times(), [START_OF_2030]);
        expiries.record("nbd", Some(dir.path()), true);
        assert_eq!(times(), [START_OF_2030, START_OF_2030 + 365 * 86_400]);
    }
}
