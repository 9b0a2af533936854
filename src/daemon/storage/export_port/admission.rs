//! Admits a connection to an export on the Primary, and records its session in the cluster log.
//!
//! Invariant: a writer is served only after the log has a session of its program. So the next Primary and `volume unexport` know it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use shimai_cluster::catalog::{self, Edit, NewSession, SessionRefusal, Volume};
use shimai_engine::{ClientRegistry, ExportConnection, SessionGuard};
use shimai_io::task::spawn;
use shimai_model::Error;
use tokio::time::timeout;
use x509_parser::time::ASN1Time;

use crate::resources::clients;
use crate::storage::node::Node;

/// How long a reader or a known writer waits for its record, without which no node could reset its connection after a power cut.
const RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a client cannot open its export.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error(
        "the client's certificate expired on {date}; remove the client's exports, and export again with new credentials"
    )]
    Expired { date: ASN1Time },
    #[error(transparent)]
    Session(#[from] SessionRefusal),
    #[error("cannot record the new writer in the cluster log: {0}")]
    Log(#[from] Error),
    #[error("the volume is stopping on this node; try again")]
    Stopping,
}

/// Refuses a client certificate after its last day.
pub(crate) fn check_not_expired(certificate: &CertificateDer<'_>) -> Result<(), AdmissionError> {
    let end = x509_parser::parse_x509_certificate(certificate).ok().map(|(_, parsed)| parsed.validity().not_after);
    end.filter(|date| *date < ASN1Time::now()).map_or(Ok(()), |date| Err(AdmissionError::Expired { date }))
}

pub(super) async fn admit(
    node: &Weak<Node>,
    name: &str,
    connection: ExportConnection,
) -> Result<SessionGuard, AdmissionError> {
    check_not_expired(&connection.peer.certificate)?;
    let parts = node.upgrade().and_then(|node| node.try_manager().zip(clients::registry(&node, name)));
    let (manager, registry) = parts.ok_or(AdmissionError::Stopping)?;
    let state = manager.consensus().latest();
    let session = clients::session_of(connection);
    let name = name.to_owned();
    let is_new_writer = record(&name, &mut state.catalog.volume(&name)?.clone(), &session, &registry)?;
    let guard = SessionGuard::new(Arc::clone(&registry), session.record.id);
    let change = move |edit: &mut Edit<'_>| Ok(record(&name, edit.volume(&name)?, &session, &registry));
    if is_new_writer {
        // The task owns the guard, so that the end of an abandoned negotiation is recorded after its beginning.
        let commit = spawn(async move { Ok(manager.update_catalog(change).await?.map(|_| guard)?) });
        return commit.await.map_err(|_| AdmissionError::Stopping)?;
    }
    // After a failure or a timeout, `clients::record` adds the session while its connection is open.
    if let Ok(Ok(result)) = timeout(RECORD_TIMEOUT, manager.update_catalog(change)).await {
        result?;
    }
    Ok(guard)
}

/// Adds a session after removing those that have just ended, which would keep it out. Returns whether it is a new writer.
fn record(
    name: &str,
    volume: &mut Volume,
    session: &NewSession,
    registry: &ClientRegistry,
) -> Result<bool, SessionRefusal> {
    let open: Vec<u64> = registry.export_connections().iter().map(|it| it.peer.session).collect();
    registry.session_ends().iter().for_each(|end| catalog::end_session(volume, end.session, end.has_written, &open));
    catalog::make_room(volume, session, &open);
    let is_new_writer = catalog::begin_session(name, volume, session, &open)?;
    volume.clients = catalog::updated_clients(&volume.clients, &[], &Vec::from_iter(catalog::session_clients(volume)));
    Ok(is_new_writer)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;
    use shimai_manager::export_tls::ClientCredentials;

    use super::*;

    #[test]
    fn expired_certificate_is_refused() {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let certificate = parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        assert!(matches!(check_not_expired(certificate.der()), Err(AdmissionError::Expired { .. })));
    }

    #[test]
    fn generated_certificate_is_valid_and_has_no_key_usage_that_an_older_qemu_would_refuse() {
        let pem = ClientCredentials::generate("vm1").unwrap().certificate;
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        check_not_expired(&certificate).unwrap();
        assert!(x509_parser::parse_x509_certificate(&certificate).unwrap().1.key_usage().unwrap().is_none());
    }
}
