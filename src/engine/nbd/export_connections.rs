//! Decides which connections to the exports of `shimai volume export` may begin, and which must end.
//!
//! Invariant: unless its export is shared, a writer is admitted only after all requests of the previous one have completed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use rustls::pki_types::CertificateDer;
use shimai_nbd::Export;

use super::client::registered_name;
use super::exports::serial_of;
use crate::tls_session::fingerprint;

/// What one client may do with a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientAccess {
    /// The client's name in the catalog.
    pub client: String,
    pub is_read_only: bool,
    pub is_shared: bool,
    /// The serials in export names with which the client may write.
    pub serials: RangeInclusive<u64>,
}

/// The access of each client, by the fingerprint of its certificate.
pub type AccessList = BTreeMap<String, ClientAccess>;

/// A client of the export port after the TLS handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPeer {
    /// A random id of the connection, which its record in the cluster log gets.
    pub session: u64,
    pub certificate: CertificateDer<'static>,
    /// The client's end of the TCP connection.
    pub client: SocketAddr,
    /// The address to which the client has connected.
    pub server: SocketAddr,
    /// The member that has that address and forwards the connection, unless it is this one.
    pub via: Option<String>,
}

/// A connection on the export port that opens the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportConnection {
    pub peer: ExportPeer,
    pub fingerprint: String,
    /// The name from the suffix `/client=NAME`.
    pub name: Option<String>,
    /// The serial in the export name.
    pub serial: u64,
    pub is_writer: bool,
}

impl ExportConnection {
    pub(crate) fn new(peer: &ExportPeer, export: &Export, name: Option<&str>) -> Self {
        Self {
            peer: peer.clone(),
            fingerprint: fingerprint(&peer.certificate),
            name: name.map(registered_name),
            serial: serial_of(&export.name),
            is_writer: !export.read_only,
        }
    }

    fn is_permitted(&self, list: &AccessList) -> bool {
        let may_write = |access: &ClientAccess| !access.is_read_only && access.serials.contains(&self.serial);
        list.get(&self.fingerprint).is_some_and(|access| !self.is_writer || may_write(access))
    }

    /// Whether the client has given up an earlier connection: it repeats its name, or the address has moved to another member.
    fn replaces(&self, earlier: &Self) -> bool {
        let new = &self.peer;
        let old = &earlier.peer;
        let has_moved = new.client.ip() == old.client.ip() && new.server == old.server && new.via != old.via;
        self.fingerprint == earlier.fingerprint && (has_moved || self.name.is_some() && self.name == earlier.name)
    }
}

/// The connections of one volume, by id. A closed one stays until its requests have completed.
#[derive(Debug, Default)]
pub(super) struct ExportConnections(BTreeMap<u64, ExportConnection>);

impl ExportConnections {
    pub(super) fn insert(&mut self, id: u64, connection: ExportConnection) {
        self.0.insert(id, connection);
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.0.remove(&id);
    }

    pub(super) fn all(&self) -> Vec<ExportConnection> {
        self.0.values().cloned().collect()
    }

    /// The address of a connection that keeps out a new writer.
    ///
    /// The newcomer is refused, because two clients that reconnect would otherwise displace each other and write in turn.
    pub(super) fn blocking_client(&self, list: &AccessList, new: &ExportConnection) -> Option<SocketAddr> {
        let is_shared = list.get(&new.fingerprint).is_some_and(|access| access.is_shared);
        let blocks = |other: &&ExportConnection| {
            other.is_writer && !new.replaces(other) && !(is_shared && other.is_permitted(list))
        };
        self.0.values().find(blocks).map(|other| other.peer.client)
    }

    /// The ids of the earlier connections that end with the first command of the connection `id`.
    pub(super) fn replaced_by(&self, id: u64) -> Vec<u64> {
        let Some(new) = self.0.get(&id) else { return Vec::new() };
        self.0.range(..id).filter(|(_, earlier)| new.replaces(earlier)).map(|(id, _)| *id).collect()
    }

    /// The ids of the connections that `list` no longer permits.
    pub(super) fn revoked(&self, list: &AccessList) -> Vec<u64> {
        self.0.iter().filter(|(_, connection)| !connection.is_permitted(list)).map(|(id, _)| *id).collect()
    }

    pub(super) fn writer_count(&self) -> usize {
        self.0.values().filter(|connection| connection.is_writer).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(fingerprints: &[&str], is_read_only: bool, is_shared: bool) -> AccessList {
        let access = ClientAccess { client: String::new(), is_read_only, is_shared, serials: 1..=1 };
        fingerprints.iter().map(|fingerprint| ((*fingerprint).to_owned(), access.clone())).collect()
    }

    fn writer(fingerprint: &str, name: Option<&str>) -> ExportConnection {
        let client = ([192, 0, 2, 1], 1).into();
        let server = ([192, 0, 2, 9], 2).into();
        let peer = ExportPeer { session: 0, certificate: Vec::new().into(), client, server, via: None };
        ExportConnection {
            peer,
            fingerprint: fingerprint.into(),
            name: name.map(str::to_owned),
            serial: 1,
            is_writer: true,
        }
    }

    fn connected(name: Option<&str>, is_writer: bool) -> ExportConnections {
        ExportConnections(BTreeMap::from([(7, ExportConnection { is_writer, ..writer("a", name) })]))
    }

    #[test]
    fn connection_through_another_member_replaces_only_that_of_its_host_to_the_same_address() {
        for (client, server, replaces) in [(1, 9, true), (2, 9, false), (1, 8, false)] {
            let mut all = connected(None, true);
            let mut new = writer("a", None);
            (new.peer.client, new.peer.server) = (([192, 0, 2, client], 3).into(), ([192, 0, 2, server], 2).into());
            new.peer.via = Some("bravo".into());
            assert_eq!(all.blocking_client(&list(&["a"], false, false), &new).is_none(), replaces);
            all.insert(8, new);
            assert_eq!(all.replaced_by(8) == [7], replaces);
        }
    }

    #[test]
    fn writer_with_an_old_serial_is_revoked_although_its_client_has_a_new_export() {
        let all = ExportConnections(BTreeMap::from([(7, ExportConnection { serial: 0, ..writer("a", None) })]));
        assert_eq!(all.revoked(&list(&["a"], false, false)), [7]);
    }

    #[test]
    fn second_writer_needs_a_shared_export_or_the_certificate_and_name_of_the_first() {
        let single = list(&["a", "b"], false, false);
        let shared = list(&["a", "b"], false, true);
        for (first, list, fingerprint, name, is_admitted) in [
            (connected(None, true), &single, "a", None, false),
            (connected(Some("x"), true), &single, "a", Some("y"), false),
            (connected(Some("x"), true), &single, "b", Some("x"), false),
            (connected(Some("x"), true), &single, "a", Some("x"), true),
            (connected(None, false), &single, "b", None, true),
            (connected(None, true), &shared, "b", None, true),
            (connected(None, true), &list(&["b"], false, true), "b", None, false),
        ] {
            let new = writer(fingerprint, name);
            assert_eq!(first.blocking_client(list, &new).is_none(), is_admitted, "{first:?} {name:?}");
        }
    }

    #[test]
    fn connection_is_revoked_with_its_export_or_its_permission_to_write() {
        assert_eq!(connected(None, false).revoked(&list(&["b"], true, false)), [7]);
        assert_eq!(connected(None, true).revoked(&list(&["a"], true, false)), [7]);
        assert!(connected(None, false).revoked(&list(&["a"], true, false)).is_empty());
        assert!(connected(None, true).revoked(&list(&["a"], false, true)).is_empty());
    }
}
