//! The commands `volume export` and `volume unexport`. Both return when the Primary has applied the change.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::ParsedCertificate;
use shimai_api::action::{ExportVolume, UnexportVolume};
use shimai_api::{ErrorKind, Note, Warning};
use shimai_cluster::catalog::{self, Edit, Goal, NewExport};
use shimai_cluster::state::ClusterState;
use shimai_engine::fingerprint;
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::time::{Instant, sleep, timeout};

use super::context::Context;
use crate::host::member_calls;
use crate::storage::export_port::{self, APPLY_TIMEOUT, ExportState};
use crate::storage::users;

/// How long a command waits for the Primary. It is several leases, so a Primary that is offline by then has stopped serving.
const PRIMARY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub(super) async fn export(context: &Context, state: &ClusterState, request: &ExportVolume) -> Result<(), Error> {
    let ExportVolume { volume: name, client, certificate, read_only, shared, address, port, .. } = request.clone();
    let fingerprint = certificate.as_deref().map(fingerprint_of).transpose()?;
    let new = NewExport { client, fingerprint, is_read_only: read_only, is_shared: shared, address, port };
    let plan = |edit: &mut Edit<'_>| {
        let is_changed = catalog::export_volume(edit, &name, &new)?;
        Ok((is_changed, edit.volume(&name)?.exports[&new.client].clone()))
    };
    // A writer that the catalog knows is a better explanation than its connections.
    let (_, planned) = context.rehearse(state, plan)?;
    let before = state.catalog.volume(&name)?;
    if !planned.is_read_only && !before.allows_network_writes && before.writable_exports().next().is_none() {
        users::check_only_export_clients(&context.node, &name, before).await?;
    } else if !before.allows_network_writes && before.exports.is_empty() {
        users::check_no_network_clients(&context.node, state, &name).await?;
    }
    let (is_changed, saved) = context.commit(Goal::Saved, plan).await?;
    context.note(match is_changed {
        true if saved.is_read_only => Note::ExportedReadOnly { volume: name.clone(), client: new.client.clone() },
        true if saved.is_shared => Note::ExportedShared { volume: name.clone(), client: new.client.clone() },
        true => Note::Exported { volume: name.clone(), client: new.client.clone() },
        false => Note::Unchanged,
    });
    let manager = context.manager().await?;
    let state = until_applied(context, &manager, &name).await?;
    let volume = state.catalog.volume(&name)?;
    for (host, _) in volume.hosts().filter(|(host, _)| !context.options.no_wait && catalog::is_online(&state, host)) {
        let ExportState { problem, writers, .. } = ask(&manager, host, &name, state.catalog.version).await;
        problem.into_iter().for_each(|problem| context.warn(Warning::ExportPortClosed { problem }));
        if writers > 1 && !saved.is_shared && !saved.is_read_only {
            context.warn(Warning::SeveralWriters { volume: name.clone(), count: writers });
        }
    }
    let has_address = volume.exports.get(&new.client).is_some_and(|export| export.address.is_some());
    if !has_address && volume.vip.is_none() && volume.hosts().count() > 1 {
        context.warn(Warning::ExportDoesNotFailOver { volume: name });
    }
    Ok(())
}

pub(super) async fn unexport(context: &Context, request: &UnexportVolume) -> Result<(), Error> {
    let name = &request.volume;
    let client = request.client.as_deref();
    // The hosts record the clients that have just disconnected, whose export names stay valid.
    let _ = timeout(APPLY_TIMEOUT, users::find(&context.node, name)).await;
    let before = context.manager().await?.consensus().latest();
    let removed = context.commit(Goal::Saved, |edit| catalog::unexport_volume(edit, name, client)).await;
    // The export may be missing because an earlier command has removed it, and has given up waiting.
    if removed.as_ref().err().is_none_or(|error| error.kind == ErrorKind::NotFound) {
        until_applied(context, &*context.manager().await?, name).await?;
    }
    let state = context.manager().await?.consensus().latest();
    for client in removed? {
        context.note(Note::Unexported { volume: name.clone(), client: client.clone() });
        if is_fenced(&before, &state, name, &client) == Some(true) {
            context.note(Note::ExportNameRevoked { volume: name.clone(), client: client.clone() });
        }
        let has_export = state.catalog.volumes.values().any(|volume| volume.exports.contains_key(&client));
        if !has_export && state.catalog.known_clients().contains_key(&client) {
            context.note(Note::ClientKept { client });
        }
    }
    if !context.has_changed() {
        context.note(Note::Unchanged);
    }
    Ok(())
}

/// Whether the export names that a client could use `before` are no longer valid.
fn is_fenced(before: &ClusterState, after: &ClusterState, name: &str, client: &str) -> Option<bool> {
    let old = before.catalog.volumes.get(name)?;
    let new = after.catalog.volumes.get(name)?;
    Some(!new.valid_serials(old.exports.get(client)?).contains(&old.export_serial()))
}

pub(super) async fn forget_client(context: &Context, client: &str) -> Result<(), Error> {
    context.commit(Goal::Saved, |edit| catalog::forget_client(edit, client)).await?;
    context.note(Note::ClientForgotten { client: client.into() });
    Ok(())
}

fn fingerprint_of(pem: &str) -> Result<String, Error> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok();
    let valid = certificate.filter(|certificate| ParsedCertificate::try_from(certificate).is_ok());
    valid.iter().try_for_each(export_port::check_not_expired).map_err(|error| Error::usage(error.to_string()))?;
    valid
        .as_ref()
        .map(fingerprint)
        .ok_or_else(|| Error::usage("the client's certificate is not an X.509 version 3 certificate in PEM format"))
}

/// Waits until the volume's Primary has no connection that the current exports forbid. A later Primary never had one.
async fn until_applied(context: &Context, manager: &Manager, name: &str) -> Result<Arc<ClusterState>, Error> {
    let committed = manager.consensus().latest();
    let deadline = Instant::now() + PRIMARY_TIMEOUT;
    let Some(node) = catalog::holder(&committed, name).filter(|_| !context.options.no_wait) else {
        return Ok(committed);
    };
    loop {
        let is_applied = ask(manager, node, name, committed.catalog.version).await.is_applied;
        let state = manager.consensus().latest();
        let is_late = Instant::now() >= deadline;
        if is_applied || catalog::holder(&state, name) != Some(node) || is_late && !catalog::is_online(&state, node) {
            return Ok(state);
        }
        if is_late {
            let message = format!(
                "the exports of {name} are saved, but {node} has not confirmed them, so requests that a client has already sent may \
                 still be written"
            );
            return Err(Error::of(ErrorKind::Unfinished, message).next(format!("why {name}")));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// A host that does not reply counts as not having applied the change.
async fn ask(manager: &Manager, host: &str, name: &str, version: u64) -> ExportState {
    let call = export_port::ExportStateCall(name.into(), version);
    member_calls::ask(manager, host, &call, 2 * APPLY_TIMEOUT).await.unwrap_or_default()
}
