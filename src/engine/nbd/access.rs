//! Access control for NBD clients: TLS, the names that client certificates must have, and the cluster's rules.
//!
//! Invariants: rules apply to volumes and not to export names, so an alias cannot bypass them. Once there is any rule,
//! everything not allowed is refused, so a misspelt resource name grants no access.

use std::str::FromStr;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use shimai_nbd::terms::{EXCLUSIVE, UNPROTECTED};
use shimai_nbd::{Export, ExportLookup, Tls};
use tokio::sync::watch;

use super::client::OpenExport;
use super::export_connections::{ClientAccess, ExportConnection, ExportPeer};
use super::exports::{Exports, is_device_name, serial_of};
use crate::tls_session::{fingerprint, is_valid_for};

/// The TLS settings for NBD clients on TCP.
#[derive(Clone, Debug)]
pub struct NbdTls {
    /// The most recently loaded certificates. Each connection reads them once.
    pub config: watch::Receiver<Arc<ServerConfig>>,
    /// Whether unencrypted clients are refused.
    pub is_required: bool,
    /// The `--nbd-allow` rules of all resources. If empty, every client that completes the handshake can open every
    /// export.
    pub allowed: Arc<[AllowedClient]>,
}

impl NbdTls {
    /// What a session on a port with this setting offers.
    pub(crate) fn offer(tls: Option<&Self>) -> Tls {
        tls.map_or(Tls::Off, |tls| if tls.is_required { Tls::Required } else { Tls::Optional })
    }
}

/// An access rule `RESOURCE[/VOLUME]=NAME`: a certificate for that DNS name or IP address may open that volume, or all
/// volumes of the resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedClient {
    resource: String,
    volume: Option<u64>,
    name: ServerName<'static>,
}

impl AllowedClient {
    /// The rule as it is written, if it is for this resource.
    pub fn text_for(&self, resource: &str) -> Option<String> {
        let volume = self.volume.map(|volume| format!("/{volume}")).unwrap_or_default();
        (self.resource == resource).then(|| format!("{resource}{volume}={}", self.name.to_str()))
    }
}

/// The error for text that cannot be parsed as an [`AllowedClient`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected RESOURCE[/VOLUME]=NAME, with a volume number and a DNS name or an address")]
pub struct AllowedClientError;

impl FromStr for AllowedClient {
    type Err = AllowedClientError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (export, name) =
            text.rsplit_once('=').filter(|(export, _)| !export.is_empty()).ok_or(AllowedClientError)?;
        let (resource, volume) = match export.split_once('/') {
            Some((resource, volume)) => (resource, Some(volume.parse().map_err(|_| AllowedClientError)?)),
            None => (export, None),
        };
        let name = name.to_owned().try_into().map_err(|_| AllowedClientError)?;
        Ok(Self { resource: resource.to_owned(), volume, name })
    }
}

/// Where a client connects from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// TCP or vsock.
    Network,
    /// The export port, where the catalog decides about access instead of the daemon's options.
    ExportPort,
    /// The unix socket, with the client's process id if that is known.
    Local(Option<u32>),
}

impl Origin {
    /// Why a client from here must not write to a volume, unless it [is exempt](Self::is_exempt): a note for the export's
    /// description, and the error for a write.
    pub(super) fn write_protection(self, exports: &Exports<'_>, volume: usize) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Network | Self::ExportPort if exports.is_mounted(volume) => Some((
                "read-only because the cluster mounts it",
                "the cluster mounts the volume, so it is read-only for network clients",
            )),
            Self::Network if exports.registry.is_reserved() => Some((
                "read-only because it is exported or attached",
                "the volume is exported or attached, so it is read-only for other network clients",
            )),
            Self::Local(_) if exports.is_mounted(volume) || exports.registry.is_reserved() => Some((
                "read-only because it is mounted, exported or attached",
                "the volume is mounted, exported or attached, so it is read-only for other clients",
            )),
            _ => None,
        }
    }

    /// Whether the client of this export may write whatever writer the volume has. A block device is that writer, or was reviewed.
    pub(super) fn is_exempt(self, export: &str) -> bool {
        let is_deliberate = export.ends_with(EXCLUSIVE) || export.ends_with(UNPROTECTED);
        matches!(self, Self::Local(_)) && (is_deliberate || self.is_device(export))
    }

    /// Whether the client of this export serves a local block device: the daemon for the kernel's NBD driver, or nbdfuse.
    pub(super) fn is_device(self, export: &str) -> bool {
        // The daemon also connects for a restore on another member, and for the undo of one.
        let is_own = |process| process == Some(std::process::id()) && !export.ends_with(EXCLUSIVE);
        matches!(self, Self::Local(process) if is_own(process) || is_device_name(export))
    }
}

/// The exports as one client sees them, filtered by the access rules and its certificate.
pub(crate) struct FilteredExports<'a> {
    pub(crate) exports: &'a Exports<'a>,
    pub(crate) allowed: &'a [AllowedClient],
    pub(crate) certificate: Option<&'a CertificateDer<'static>>,
    pub(crate) origin: Origin,
    /// The client of the export port.
    pub(crate) peer: Option<&'a ExportPeer>,
}

impl ExportLookup for FilteredExports<'_> {
    fn exports(&self) -> Vec<Export> {
        self.exports.exports().into_iter().filter(|export| self.may_open(export)).collect()
    }

    fn find(&self, name: &str) -> Option<Export> {
        if self.origin == Origin::ExportPort && self.access_to(name).is_none() {
            return Some(not_exported(name));
        }
        let mut export = self.exports.find(name)?;
        if let Some(OpenExport::Volume(volume)) = self.exports.resolve(name) {
            if self.origin == Origin::Network && name.ends_with(EXCLUSIVE) {
                return None;
            }
            self.apply_cluster_rules(&mut export, volume);
        }
        if self.origin == Origin::ExportPort {
            let access = self.access_to(name)?;
            export.read_only |= access.is_read_only;
            export.multi_conn = export.read_only || access.is_shared;
            if !export.read_only && !access.serials.contains(&serial_of(name)) {
                let volume = &self.exports.settings.name;
                export.refusal = Some(format!(
                    "this export name of {volume} was revoked; drop cached data and use the new name, which `shimai volume export` prints"
                ));
            }
        } else if !self.may_open(&export) {
            export.refusal =
                Some(format!("no name in your certificate is permitted by --nbd-allow for {}", export.name));
        }
        Some(export)
    }

    fn is_undecided(&self, name: &str) -> bool {
        matches!(self.origin, Origin::Local(_))
            && name.ends_with(EXCLUSIVE)
            && matches!(self.exports.resolve(name), Some(OpenExport::Volume(_)))
            && self.exports.registry.request_device_removal()
    }

    fn expects_reconnects(&self) -> bool {
        self.origin == Origin::ExportPort
    }

    fn find_for_client(&self, name: &str, client: Option<&str>) -> Option<Export> {
        let mut export = self.find(name)?;
        if let Some(peer) = self.peer
            && !export.read_only
            && export.refusal.is_none()
            && let Some(other) = self.exports.registry.blocking_client(&ExportConnection::new(peer, &export, client))
        {
            let name = &self.exports.settings.name;
            let host = other.ip();
            export.refusal = Some(format!(
                "{name} is already open for writing from {host}; stop that client, or export the volume with --shared for a live migration; if that host has just restarted, try again in a minute"
            ));
        }
        Some(export)
    }
}

/// The refusal of a name on the export port. It does not show whether such a volume exists.
pub(crate) fn not_exported(name: &str) -> Export {
    Export {
        name: name.to_owned(),
        description: String::new(),
        bytes: 0,
        read_only: true,
        block_bytes_min: 1,
        rotational: false,
        may_trim: false,
        may_write_zeroes: false,
        multi_conn: false,
        contexts: Vec::new(),
        refusal: Some(format!(
            "\"{name}\" is not exported to this certificate, or not running on this node; run `shimai volume show` on a member"
        )),
    }
}

impl FilteredExports<'_> {
    /// What the catalog allows this client on the export port. An export covers the live volume, and none of its snapshots.
    fn access_to(&self, name: &str) -> Option<ClientAccess> {
        let is_volume = matches!(self.exports.resolve(name), Some(OpenExport::Volume(_)));
        let certificate =
            self.certificate.filter(|_| is_volume && !is_device_name(name) && !name.ends_with(EXCLUSIVE))?;
        self.exports.registry.rules().clients.remove(&fingerprint(certificate))
    }

    fn apply_cluster_rules(&self, export: &mut Export, volume: usize) {
        let name = &self.exports.settings.name;
        let protection = self.origin.write_protection(self.exports, volume);
        if let Some((note, _)) = protection.filter(|_| !self.origin.is_exempt(&export.name)) {
            export.read_only = true;
            export.description = format!("{}, {note}", export.description);
        }
        if self.exports.registry.rules().awaits_format && !self.origin.is_device(&export.name) {
            export.read_only = true;
            let note = "read-only until its creator formats it, or `shimai volume attach` takes it";
            export.description = format!("{}, {note}", export.description);
        }
        if let Some(command) =
            self.exports.registry.rules().pending_command.filter(|_| !self.origin.is_device(&export.name))
        {
            export.refusal = Some(format!("{name} is busy with `shimai {command}`; try again when that has finished"));
        }
        if self.exports.registry.rules().has_only_snapshots {
            export.refusal = Some(format!("the volume {name} was deleted, and only its snapshots are left"));
        }
    }

    fn may_open(&self, export: &Export) -> bool {
        if self.origin == Origin::ExportPort {
            return self.access_to(&export.name).is_some();
        }
        let settings = self.exports.settings;
        let volume = self.exports.resolve(&export.name).map(|open| match open {
            OpenExport::Volume(volume) | OpenExport::Undo(volume) | OpenExport::Image(volume) => volume,
            OpenExport::Snapshot(_) => 0,
        });
        let number = volume.map(|volume| u64::from(settings.volumes[volume].number.0));
        let opens = |client: &AllowedClient| {
            client.resource == settings.name
                && (client.volume.is_none() || client.volume == number)
                && self.certificate.is_some_and(|certificate| is_valid_for(certificate, &client.name))
        };
        self.allowed.is_empty() || self.allowed.iter().any(opens)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_allowed_a_resource_or_a_volume() {
        let volume = |text: &str| text.parse::<AllowedClient>().map(|client| client.volume);
        assert_eq!([volume("data=db.example"), volume("data/2=10.0.0.7")], [Ok(None), Ok(Some(2))]);
        for bad in ["data", "=db", "data=", "data/=db", "data/x=db", "data=d b"] {
            assert_eq!(volume(bad), Err(AllowedClientError), "{bad}");
        }
    }
}
