//! Adds, changes and removes the exports of a volume.
//!
//! Invariants: a client has one certificate for all its exports, and no other client has that one. A volume has one writable export,
//! or only shared ones.

use core::net::IpAddr;

use super::writers::record_writer;
use super::{Catalog, EXPORT_PORT, Edit, Volume, VolumeExport, check_name};
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::error_kind::ErrorKind;

/// The largest number of exports of one volume. Every change of a volume sends its whole record through the log.
const EXPORTS_MAX: usize = 32;

/// The arguments of `volume export`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewExport {
    /// The client's name.
    pub client: String,
    /// The fingerprint of the client's certificate. `None` means the one that the cluster knows.
    pub fingerprint: Option<String>,
    /// Whether the client may only read. `None` keeps that, so that a repeated command never widens the access.
    pub is_read_only: Option<bool>,
    /// Whether several connections may write at once. `None` keeps that.
    pub is_shared: Option<bool>,
    /// The address that leads to a member. `None` is as for `port`, and an empty one means the volume's virtual IP.
    pub address: Option<String>,
    /// The TCP port. `None` keeps the previous one. A new shared export gets that of the volume's other shared export.
    pub port: Option<u16>,
}

/// Creates or changes an export. Returns whether anything has changed.
///
/// # Errors
/// An argument is invalid, the certificate does not fit the client's name, or the volume has another writer.
pub fn export_volume(edit: &mut Edit<'_>, name: &str, request: &NewExport) -> Result<bool, Error> {
    let client = &request.client;
    let volume = edit.catalog.volume(name)?;
    check_arguments(request)?;
    let old = volume.exports.get(client);
    let was_read_only = old.is_some_and(|it| it.is_read_only);
    let is_read_only = request.is_read_only.unwrap_or(was_read_only && request.is_shared != Some(true));
    let is_shared = request.is_shared.unwrap_or(!is_read_only && old.is_some_and(|it| it.is_shared));
    // A migrating guest takes the source's address and port to the target. They must stay open after the source's export is removed.
    let source = volume.exports.values().find(|it| it.is_shared && is_shared);
    let defaults = old.or(source);
    let mut export = VolumeExport {
        fingerprint: checked_fingerprint(&edit.catalog, request)?,
        is_read_only,
        is_shared,
        address: request.address.clone().or_else(|| defaults?.address.clone()).filter(|address| !address.is_empty()),
        port: request.port.or(defaults.map(|it| it.port)).unwrap_or(EXPORT_PORT),
        sessions: old.map(|old| old.sessions.clone()).unwrap_or_default(),
        connections_peak: old.and_then(|old| old.connections_peak),
    };
    if old == Some(&export) {
        return Ok(false);
    }
    if let Some(operation) = volume.operation.as_ref().filter(|it| it.kind.ends_clients() || volume.copies.is_empty()) {
        return Err(Error::busy(name, operation.kind.command()));
    }
    if old.is_none() && volume.exports.len() >= EXPORTS_MAX {
        let message = format!("{name} already has {EXPORTS_MAX} exports, which is the limit");
        return Err(
            Error::new(message).advise(StorageAction::Unexport { volume: name.into(), client: "CLIENT".into() })
        );
    }
    if !export.is_read_only {
        record_writer(edit, name)?;
        check_other_exports(name, edit.catalog.volume(name)?, client, is_shared)?;
    } else {
        fence_writer(edit, name, client)?;
        export.sessions.retain(|session| !session.is_writer);
    }
    let access = match (export.is_read_only, export.is_shared) {
        (true, _) => "read-only",
        (false, true) => "shared",
        (false, false) => "exclusive",
    };
    edit.event(EventKind::Exported, name, "", &format!("{client} ({access})"));
    edit.catalog.export_clients.retain(|_, fingerprint| *fingerprint != export.fingerprint);
    edit.volume(name)?.exports.insert(client.clone(), export);
    remember_clients(edit);
    Ok(true)
}

/// Removes the export to `client`, or all exports, and forgets that these clients may reconnect. Returns their names.
///
/// # Errors
/// The volume or the export to `client` does not exist.
pub fn unexport_volume(edit: &mut Edit<'_>, name: &str, client: Option<&str>) -> Result<Vec<String>, Error> {
    remember_clients(edit);
    let volume = edit.volume(name)?;
    if let Some(client) = client.filter(|client| !volume.exports.contains_key(*client)) {
        let message = format!("{name} has no export to {client:?}");
        return Err(Error::of(ErrorKind::NotFound, message).next(format!("volume show {name}")));
    }
    let is_selected = |candidate: &&String| client.is_none_or(|client| client == candidate.as_str());
    let removed: Vec<String> = volume.exports.keys().filter(is_selected).cloned().collect();
    removed.iter().try_for_each(|client| fence_writer(edit, name, client))?;
    let volume = edit.volume(name)?;
    volume.exports.retain(|client, _| !removed.contains(client));
    volume.clients.retain(|record| record.name.as_ref().is_none_or(|client| !removed.contains(client)));
    removed.iter().for_each(|client| edit.event(EventKind::Unexported, name, "", client));
    Ok(removed)
}

/// Makes the export names that a client has used invalid for good, unless all its writers have disconnected. A revoked program keeps
/// reconnecting, and would deliver its waiting writes to the client's next export.
fn fence_writer(edit: &mut Edit<'_>, name: &str, client: &str) -> Result<(), Error> {
    let volume = edit.volume(name)?;
    let Some(export) = volume.exports.get(client).filter(|it| !it.is_read_only) else { return Ok(()) };
    // A stored catalog can have a client record without a session.
    if !export.sessions.is_empty() || volume.clients.iter().any(|record| record.name.as_deref() == Some(client)) {
        let serial = volume.export_serial() + 1;
        volume.export_serials.insert(export.fingerprint.clone(), serial);
    }
    Ok(())
}

/// Forgets the certificate of a client, so that its next export needs a new one.
///
/// # Errors
/// The client is unknown, or still has an export.
pub fn forget_client(edit: &mut Edit<'_>, client: &str) -> Result<(), Error> {
    if let Some((name, _)) = edit.catalog.volumes.iter().find(|(_, volume)| volume.exports.contains_key(client)) {
        let message = format!("{name} is still exported to {client}; remove that export first");
        return Err(Error::of(ErrorKind::InUse, message)
            .advise(StorageAction::Unexport { volume: name.into(), client: client.into() }));
    }
    if edit.catalog.export_clients.remove(client).is_none() {
        return Err(Error::of(ErrorKind::NotFound, format!("the cluster knows no client {client:?}")));
    }
    Ok(())
}

/// Keeps the certificates of all clients beyond their exports.
pub(super) fn remember_clients(edit: &mut Edit<'_>) {
    edit.catalog.export_clients = edit.catalog.known_clients();
}

fn check_arguments(request: &NewExport) -> Result<(), Error> {
    check_name("client", &request.client)?;
    if request.is_read_only == Some(true) && request.is_shared == Some(true) {
        return Err(Error::usage("--shared permits several writers, so it cannot be combined with --read-only"));
    }
    if request.port.is_some_and(|port| port == 0 || (17_000..18_000).contains(&port)) {
        return Err(Error::usage("the port of an export cannot be 0, or a replication port from 17000 to 17999"));
    }
    match request.address.as_deref().filter(|address| !address.is_empty() && !is_host(address)) {
        Some(address) => Err(Error::usage(format!(
            "invalid address {address:?}: use an IP address or a DNS name, without a port or a prefix length"
        ))),
        None => Ok(()),
    }
}

fn is_host(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let is_name = text.len() <= 253 && text.split('.').all(is_label) && text.contains(char::is_alphabetic);
    text.parse::<IpAddr>().map_or(is_name, |address| !address.is_unspecified())
}

/// The fingerprint for a request, which must agree with all existing exports.
fn checked_fingerprint(catalog: &Catalog, request: &NewExport) -> Result<String, Error> {
    let client = &request.client;
    let known = catalog.known_clients();
    let Some(fingerprint) = request.fingerprint.as_ref().or(known.get(client)) else {
        return Err(Error::usage(format!("the client {client} has no export yet, so it needs a certificate")));
    };
    for (name, volume) in &catalog.volumes {
        for (other, export) in &volume.exports {
            let message = match (other == client, export.fingerprint == *fingerprint) {
                (true, false) => format!(
                    "{name} is exported to {client} with another certificate; use those credentials or another client name, or \
                     remove the client's exports first"
                ),
                (false, true) => {
                    format!("{name} is exported to {other} with this certificate; give each client its own credentials")
                }
                _ => continue,
            };
            return Err(Error::of(ErrorKind::Conflict, message).next(format!("volume show {name}")));
        }
    }
    Ok(fingerprint.clone())
}

fn check_other_exports(name: &str, volume: &Volume, client: &str, is_shared: bool) -> Result<(), Error> {
    let mut others = volume.writable_exports().filter(|(other, _)| *other != client);
    let Some((other, _)) = others.find(|(_, export)| !(export.is_shared && is_shared)) else { return Ok(()) };
    let message = format!(
        "{name} is exported to {other} for writing; remove that export, add --read-only, or export it to both with --shared"
    );
    Err(Error::of(ErrorKind::InUse, message)
        .advise(StorageAction::Unexport { volume: name.into(), client: other.into() }))
}
