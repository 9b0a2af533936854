//! Decides which connections to the exports of `shimai volume export` may begin, and which must end.
//!
//! Invariant: unless its export is shared, a writer is admitted only after all requests of the previous one have completed.

use std::collections::BTreeMap;

/// What one client may do with a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct ClientAccess {
    /// The client's name in the catalog.
    pub client: String,
    pub is_read_only: bool,
    pub is_shared: bool,
}

/// The access of each client, by the fingerprint of its certificate.
#[doc(hidden)]
pub type AccessList = BTreeMap<String, ClientAccess>;

/// A connection on the export port that has opened the volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ExportConnection {
    pub(super) fingerprint: String,
    /// The name from the suffix `/client=NAME`.
    pub(super) name: Option<String>,
    pub(super) host: String,
    pub(super) is_writer: bool,
}

impl ExportConnection {
    fn is_permitted(&self, list: &AccessList) -> bool {
        list.get(&self.fingerprint).is_some_and(|access| !(access.is_read_only && self.is_writer))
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

    /// The host of a connection that keeps out a new writer with this certificate and `/client=` name.
    ///
    /// The newcomer is refused, because two clients that reconnect would otherwise displace each other and write in turn. Only a
    /// client that repeats its name replaces its own connection.
    pub(super) fn blocking_host(&self, list: &AccessList, fingerprint: &str, name: Option<&str>) -> Option<&str> {
        let is_shared = list.get(fingerprint).is_some_and(|access| access.is_shared);
        let blocks = |other: &&ExportConnection| {
            let is_own = other.fingerprint == fingerprint && name.is_some() && other.name.as_deref() == name;
            other.is_writer && !is_own && !(is_shared && other.is_permitted(list))
        };
        self.0.values().find(blocks).map(|other| other.host.as_str())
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
        let access = ClientAccess { client: String::new(), is_read_only, is_shared };
        fingerprints.iter().map(|fingerprint| ((*fingerprint).to_owned(), access.clone())).collect()
    }

    fn connected(name: Option<&str>, is_writer: bool) -> ExportConnections {
        let (fingerprint, name, host) = ("a".to_owned(), name.map(str::to_owned), "host".to_owned());
        ExportConnections(BTreeMap::from([(7, ExportConnection { fingerprint, name, host, is_writer })]))
    }

    #[test]
    fn second_writer_needs_a_shared_export_or_the_certificate_and_name_of_the_first() {
        let (single, shared) = (list(&["a", "b"], false, false), list(&["a", "b"], false, true));
        for (first, list, fingerprint, name, is_admitted) in [
            (connected(None, true), &single, "a", None, false),
            (connected(Some("x"), true), &single, "a", Some("y"), false),
            (connected(Some("x"), true), &single, "b", Some("x"), false),
            (connected(Some("x"), true), &single, "a", Some("x"), true),
            (connected(None, false), &single, "b", None, true),
            (connected(None, true), &shared, "b", None, true),
            (connected(None, true), &list(&["b"], false, true), "b", None, false),
        ] {
            assert_eq!(first.blocking_host(list, fingerprint, name).is_none(), is_admitted, "{first:?} {name:?}");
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
