//! The record of an export: the permission of one client to open one volume over the network.

use core::net::{IpAddr, SocketAddr};
use core::ops::RangeInclusive;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Catalog, Volume};

/// The default TCP port of exports. It is below NBD's 10809, from which `--nbd-listen` usually counts up.
pub const EXPORT_PORT: u16 = 10808;

/// What one client may do with a volume, and where it connects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeExport {
    /// The SHA-256 of the client's certificate, in hexadecimal.
    pub fingerprint: String,
    /// Whether the client may only read.
    pub is_read_only: bool,
    /// Whether several connections may write at once.
    pub is_shared: bool,
    /// The IP address or DNS name that leads to the Primary. `None` means the volume's virtual IP.
    pub address: Option<String>,
    /// The TCP port on which the volume's hosts listen.
    pub port: u16,
    /// The connections that the client has not ended by a disconnect request, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<ExportSession>,
    /// The most connections that were open at once, if their sessions need more than the usual room. From catalog level 5 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) connections_peak: Option<usize>,
}

/// A connection to an export that is open, or whose program may reconnect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportSession {
    /// A random id.
    pub id: u64,
    /// The client's end of the TCP connection.
    pub client: SocketAddr,
    /// The address to which the client has connected.
    pub server: SocketAddr,
    /// The name from the suffix `/client=NAME`.
    pub name: Option<String>,
    pub is_writer: bool,
}

impl ExportSession {
    /// Whether both can be connections of one program. NBD has no session id, so the programs of one host look alike.
    #[must_use]
    pub fn is_same_program(&self, other: &Self) -> bool {
        self.client.ip() == other.client.ip() || self.name.is_some() && self.name == other.name
    }
}

impl Volume {
    /// The serial in new export names. It grows when a writer is revoked that may still be running.
    #[must_use]
    pub fn export_serial(&self) -> u64 {
        self.export_serials.values().copied().max().unwrap_or(0)
    }

    /// The serials with which the client of an export may write. They include those from before the revocation of other clients,
    /// because a migrating guest takes its export name to the next host.
    #[must_use]
    pub fn valid_serials(&self, export: &VolumeExport) -> RangeInclusive<u64> {
        self.export_serials.get(&export.fingerprint).copied().unwrap_or(0)..=self.export_serial()
    }

    /// The virtual IP without its prefix length.
    #[must_use]
    pub fn virtual_ip(&self) -> Option<IpAddr> {
        self.vip.as_ref()?.split('/').next()?.parse().ok()
    }

    /// The exports that may write, each after its client.
    pub fn writable_exports(&self) -> impl Iterator<Item = (&String, &VolumeExport)> {
        self.exports.iter().filter(|(_, export)| !export.is_read_only)
    }
}

impl Catalog {
    /// The certificate fingerprint of each known client of exports, by name. Release 0.3.0 stored it only in the exports.
    #[must_use]
    pub fn known_clients(&self) -> BTreeMap<String, String> {
        let exports = self.volumes.values().flat_map(|volume| &volume.exports);
        let all = self.export_clients.iter().chain(exports.map(|(client, export)| (client, &export.fingerprint)));
        all.map(|(client, fingerprint)| (client.clone(), fingerprint.clone())).collect()
    }
}
