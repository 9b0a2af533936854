//! Records when the loaded TLS certificates expire, and whether their last reload has failed.
//!
//! The files are read when the daemon loads them, so a renewed file that was never reloaded does not hide the old date.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use shimai_io::date::date;
use shimai_model::finding::{Code, Finding};
use shimai_watch::metrics::CertificateExpiry;

use super::certificates::{AUTHORITIES, CERTIFICATE};

/// How long before its expiry a certificate degrades the health. Automatic renewals usually happen 30 days before.
const WARNING_SECONDS: u64 = 14 * 24 * 3600;

/// The expiry times of all loaded certificate files.
#[derive(Debug, Default)]
pub(crate) struct Expiries {
    files: Mutex<Vec<CertificateExpiry>>,
    /// The error of the last reload of each group of files, if it failed.
    reload_errors: Mutex<BTreeMap<&'static str, Option<String>>>,
}

impl Expiries {
    /// Replaces the times of an interface with those of the files in `dir`. `uses_authorities` includes the CA file.
    pub(crate) fn record(&self, interface: &'static str, dir: Option<&Path>, uses_authorities: bool) {
        let Some(dir) = dir else { return };
        let named = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path().join(CERTIFICATE));
        let mut files: Vec<PathBuf> = named.chain([dir.join(CERTIFICATE)]).collect();
        files.extend(uses_authorities.then(|| dir.join(AUTHORITIES)));
        files.sort();
        let expiry = |file: &PathBuf| {
            Some(CertificateExpiry { interface, file: file.display().to_string(), at: first_expiry(file)? })
        };
        let found: Vec<CertificateExpiry> = files.iter().filter_map(expiry).collect();
        let mut all = self.files.lock();
        all.retain(|known| known.interface != interface);
        all.extend(found);
    }

    pub(crate) fn record_reload(&self, group: &'static str, error: Option<String>) {
        self.reload_errors.lock().insert(group, error);
    }

    /// The warnings about failed reloads, and about certificates that expire soon after `now_s`.
    pub(crate) fn warnings(&self, node: &str, now_s: u64) -> Vec<Finding> {
        let command = format!("systemctl reload shimaid    (on {node}, after replacing the file)");
        let mut found = Vec::new();
        for error in self.reload_errors.lock().values().flatten() {
            let rule = "the old files stay in use, but only until the daemon restarts";
            found.push(Code::Certificate.finding(
                node,
                format!("the last reload has failed: {error}"),
                rule,
                command.as_str(),
            ));
        }
        for CertificateExpiry { file, at, .. } in self.all().into_iter().filter(|it| it.at < now_s + WARNING_SECONDS) {
            let fact = match at < now_s {
                true => format!("the certificate {file} expired at {}", date(at)),
                false => format!("the certificate {file} expires at {}", date(at)),
            };
            found.push(Code::Certificate.finding(
                node,
                fact,
                "new connections fail with an expired certificate",
                command.as_str(),
            ));
        }
        found
    }

    pub(crate) fn all(&self) -> Vec<CertificateExpiry> {
        self.files.lock().clone()
    }
}

/// The earliest end of validity among the certificates of a PEM file, in seconds since 1970.
fn first_expiry(file: &Path) -> Option<u64> {
    let expiry = |der: CertificateDer<'_>| {
        let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
        Some(u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0))
    };
    shimai_client::pem::sections(file).ok()?.into_iter().filter_map(expiry).min()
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
    fn near_expiry_and_failed_reload_are_warnings() {
        let dir = tempfile::tempdir().unwrap();
        let expiries = Expiries::default();
        let facts = |now_s| expiries.warnings("a", now_s).into_iter().map(|it| it.fact).collect::<String>();
        fs::write(dir.path().join(CERTIFICATE), certificate(2030)).unwrap();
        expiries.record("nbd", Some(dir.path()), false);
        assert_eq!(facts(START_OF_2030 - WARNING_SECONDS), "");
        assert!(facts(START_OF_2030 - 1).contains("expires at") && facts(START_OF_2030 + 1).contains("expired at"));
        expiries.record_reload("http", Some("no key".into()));
        assert_eq!(facts(0), "the last reload has failed: no key");
        expiries.record_reload("http", None);
        assert_eq!(facts(0), "");
    }

    #[test]
    fn chain_expires_with_its_first_certificate_until_it_is_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        let expiries = Expiries::default();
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
