//! Access control for NBD clients: TLS, the names that client certificates must have, and the cluster's rules.
//!
//! Invariants: rules apply to volumes and not to export names, so an alias cannot bypass them. Once there is any rule,
//! everything not allowed is refused, so a misspelt resource name grants no access.

use std::str::FromStr;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::sync::watch;

use super::client::OpenExport;
use super::exports::{Exports, is_device_name};
use crate::engine::tls_session::is_valid_for;
use crate::nbd::terms::EXCLUSIVE;
use crate::nbd::{Export, ExportLookup, Tls};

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
    pub(in crate::engine) fn offer(tls: Option<&Self>) -> Tls {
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
pub(in crate::engine) enum Origin {
    /// TCP or vsock.
    Network,
    /// The unix socket, with the client's process id if that is known.
    Local(Option<u32>),
}

impl Origin {
    /// Whether the client of this export serves a local block device: the daemon for the kernel's NBD driver, or nbdfuse.
    pub(super) fn is_device(self, export: &str) -> bool {
        matches!(self, Self::Local(process) if process == Some(std::process::id()) || is_device_name(export))
    }
}

/// The exports as one client sees them, filtered by the access rules and its certificate.
pub(in crate::engine) struct FilteredExports<'a> {
    pub(in crate::engine) exports: &'a Exports<'a>,
    pub(in crate::engine) allowed: &'a [AllowedClient],
    pub(in crate::engine) certificate: Option<&'a CertificateDer<'static>>,
    pub(in crate::engine) origin: Origin,
}

impl ExportLookup for FilteredExports<'_> {
    fn exports(&self) -> Vec<Export> {
        self.exports.exports().into_iter().filter(|export| self.may_open(export)).collect()
    }

    fn find(&self, name: &str) -> Option<Export> {
        let mut export = self.exports.find(name)?;
        if let Some(OpenExport::Volume(volume)) = self.exports.resolve(name) {
            if self.origin == Origin::Network && name.ends_with(EXCLUSIVE) {
                return None;
            }
            self.apply_cluster_rules(&mut export, volume);
        }
        if !self.may_open(&export) {
            export.refusal =
                Some(format!("no name in your certificate is permitted by --nbd-allow for {}", export.name));
        }
        Some(export)
    }
}

impl FilteredExports<'_> {
    fn apply_cluster_rules(&self, export: &mut Export, volume: usize) {
        let name = &self.exports.settings.name;
        if self.origin == Origin::Network && self.exports.is_mounted(volume) {
            export.read_only = true;
            export.description = format!("{}, read-only because the cluster mounts it", export.description);
        }
        if let Some(command) =
            self.exports.registry.rules().pending_command.filter(|_| !self.origin.is_device(&export.name))
        {
            export.refusal = Some(format!("{name} is busy with `shimai {command}`; try again when that has finished"));
        }
    }

    fn may_open(&self, export: &Export) -> bool {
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
