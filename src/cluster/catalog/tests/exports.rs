//! Tests of the rules for exports.

use super::*;
use shimai_model::error_kind::ErrorKind;

fn writer(client: &str) -> NewExport {
    NewExport { is_read_only: Some(false), is_shared: Some(false), ..without_options(client) }
}

fn without_options(client: &str) -> NewExport {
    NewExport { client: client.into(), fingerprint: Some(format!("of {client}")), ..NewExport::default() }
}

fn export(cluster: &mut Cluster, request: &NewExport) -> Result<bool, ErrorKind> {
    cluster.edit(|edit, _| export_volume(edit, "data", request)).map_err(|error| error.kind)
}

#[test]
fn second_writable_export_needs_both_to_be_shared() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let shared = |client| NewExport { is_shared: Some(true), ..writer(client) };
    for (request, expected) in [
        (writer("one"), Ok(true)),
        (writer("one"), Ok(false)),
        (writer("two"), Err(ErrorKind::InUse)),
        (shared("two"), Err(ErrorKind::InUse)),
        (NewExport { is_read_only: Some(true), ..writer("two") }, Ok(true)),
        (shared("one"), Ok(true)),
        (writer("two"), Err(ErrorKind::InUse)),
        (shared("two"), Ok(true)),
        (writer("one"), Err(ErrorKind::InUse)),
    ] {
        assert_eq!(export(&mut cluster, &request), expected, "{request:?}");
    }
    assert_eq!(cluster.edit(|edit, _| unexport_volume(edit, "data", Some("two"))).unwrap(), ["two"]);
    assert_eq!(export(&mut cluster, &writer("one")), Ok(true));
}

#[test]
fn export_keeps_its_access_unless_the_request_names_another() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    for (is_read_only, is_shared, expected) in [
        (Some(true), None, (true, false)),
        (None, None, (true, false)),
        (None, Some(false), (true, false)),
        (Some(false), None, (false, false)),
        (None, Some(true), (false, true)),
        (None, None, (false, true)),
        (Some(true), None, (true, false)),
        (None, Some(true), (false, true)),
        (None, Some(false), (false, false)),
    ] {
        let request = NewExport { is_read_only, is_shared, ..without_options("one") };
        export(&mut cluster, &request).unwrap();
        let saved = &cluster.state.catalog.volumes["data"].exports["one"];
        assert_eq!((saved.is_read_only, saved.is_shared), expected, "{request:?}");
    }
}

#[test]
fn client_keeps_its_certificate_address_and_port() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let known = NewExport { fingerprint: None, ..writer("one") };
    for (request, expected) in [
        (known.clone(), Err(ErrorKind::Invalid)),
        (NewExport { address: Some("disks.example.org".into()), port: Some(7), ..writer("one") }, Ok(true)),
        (known, Ok(false)),
        (NewExport { client: "one".into(), ..writer("two") }, Err(ErrorKind::Conflict)),
        (NewExport { client: "two".into(), is_read_only: Some(true), ..writer("one") }, Err(ErrorKind::Conflict)),
    ] {
        assert_eq!(export(&mut cluster, &request), expected, "{request:?}");
    }
}

#[test]
fn new_shared_export_gets_the_address_and_port_of_the_migration_source() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let shared = |client| NewExport { is_shared: Some(true), ..writer(client) };
    let source = NewExport { address: Some("disks.example.org".into()), port: Some(7), ..shared("source") };
    for (request, address, port) in [
        (source, Some("disks.example.org"), 7),
        (shared("target"), Some("disks.example.org"), 7),
        (NewExport { address: Some(String::new()), port: Some(8), ..shared("third") }, None, 8),
        (shared("third"), None, 8),
        (NewExport { is_read_only: Some(true), ..writer("backup") }, None, EXPORT_PORT),
    ] {
        export(&mut cluster, &request).unwrap();
        let saved = &cluster.state.catalog.volumes["data"].exports[&request.client];
        assert_eq!((saved.address.as_deref(), saved.port), (address, port), "{request:?}");
    }
}

#[test]
fn invalid_name_address_or_port_is_refused() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let addresses = ["10.0.0.1/24", "10.0.0.1:7", "10.0.0.256", "0.0.0.0", "a..b", "-a", "a,b", "a'b", "é"];
    let addresses = addresses.map(|address| NewExport { address: Some(address.into()), ..writer("one") });
    let ports = [0, 17_000].map(|port| NewExport { port: Some(port), ..writer("one") });
    for request in addresses.into_iter().chain(ports).chain([writer("../one")]) {
        assert_eq!(export(&mut cluster, &request), Err(ErrorKind::Invalid), "{request:?}");
    }
}

#[test]
fn virtual_ip_stays_while_an_export_uses_it() {
    let mut cluster = Cluster::with_volume(NewVolume { vip: Some("192.0.2.9/24".into()), ..NewVolume::default() });
    for (address, expected) in [("", Err(ErrorKind::InUse)), ("192.0.2.9", Err(ErrorKind::InUse)), ("proxy", Ok(()))] {
        export(&mut cluster, &NewExport { address: Some(address.into()), ..writer("one") }).unwrap();
        assert_eq!(cluster.edit(|edit, _| plan_address(edit, "data", None)).map_err(|error| error.kind), expected);
    }
}

/// A cluster that exports `data` to the client `one`.
fn exporting_cluster() -> Cluster {
    let mut cluster = Cluster::with_volume(NewVolume { vip: Some("192.0.2.9/24".into()), ..NewVolume::default() });
    let change = |edit: &mut Edit<'_>, _: &NodeOffers| export_volume(edit, "data", &writer("one"));
    cluster.edit(change).unwrap();
    cluster
}

fn unexport(cluster: &mut Cluster) {
    cluster.edit(|edit, _| unexport_volume(edit, "data", None)).unwrap();
}

#[test]
fn client_is_known_until_it_is_forgotten() {
    let mut cluster = exporting_cluster();
    let known = NewExport { fingerprint: None, ..writer("one") };
    let forget = |cluster: &mut Cluster| cluster.edit(|edit, _| forget_client(edit, "one")).map_err(|it| it.kind);
    unexport(&mut cluster);
    assert_eq!(export(&mut cluster, &known), Ok(true));
    assert_eq!(forget(&mut cluster), Err(ErrorKind::InUse));
    unexport(&mut cluster);
    assert_eq!([forget(&mut cluster), forget(&mut cluster)], [Ok(()), Err(ErrorKind::NotFound)]);
    assert_eq!(export(&mut cluster, &known), Err(ErrorKind::Invalid));
}

/// Connects a writer of `client` from the host with this last address byte.
fn connect(cluster: &mut Cluster, client: &str, id: u64, host: u8, serial: u64) -> Result<bool, SessionRefusal> {
    let from = ([192, 0, 2, host], 40_000).into();
    let server = ([192, 0, 2, 9], EXPORT_PORT).into();
    let record = ExportSession { id, client: from, server, name: None, is_writer: true };
    let new = NewSession { fingerprint: format!("of {client}"), serial, record };
    cluster.edit(|edit, _| Ok(begin_session("data", edit.volume("data")?, &new, &[]))).unwrap()
}

fn disconnect(cluster: &mut Cluster, id: u64, has_written: bool) {
    cluster.edit(|edit, _| edit.volume("data").map(|volume| end_session(volume, id, has_written, &[]))).unwrap();
}

#[test]
fn lost_writer_keeps_other_hosts_out_until_it_writes_again_and_disconnects() {
    let mut cluster = exporting_cluster();
    for id in 1..=10 {
        assert_eq!(connect(&mut cluster, "one", id, 1, 0), Ok(id == 1));
    }
    assert_eq!(export(&mut cluster, &writer("one")), Ok(false));
    assert_eq!(cluster.volume("data").exports["one"].sessions.len(), 4);
    disconnect(&mut cluster, 10, false);
    assert!(matches!(connect(&mut cluster, "one", 11, 2, 0), Err(SessionRefusal::OtherWriter { .. })));
    disconnect(&mut cluster, 9, true);
    assert_eq!(connect(&mut cluster, "one", 11, 2, 0), Ok(true));
}

#[test]
fn lost_readers_of_one_host_stay_recorded_until_the_export_needs_their_room() {
    let mut volume = exporting_cluster().volume("data").clone();
    let mut begin = |id: u64, is_writer: bool, open: &[u64]| {
        let client = ([192, 0, 2, 1], 40_000).into();
        let server = ([192, 0, 2, 9], EXPORT_PORT).into();
        let record = ExportSession { id, client, server, name: None, is_writer };
        let new = NewSession { fingerprint: "of one".into(), serial: 0, record };
        assert_eq!(begin_session("data", &mut volume, &new, open), Ok(is_writer));
        Vec::from_iter(volume.exports["one"].sessions.iter().map(|it| it.id))
    };
    for id in 1..=64 {
        assert_eq!(begin(id, false, &[]), Vec::from_iter(1..=id));
    }
    // The oldest lost reader gives way, and an open one does not.
    assert_eq!(begin(65, true, &[1]), Vec::from_iter((1..=65_u64).filter(|id| *id != 2)));
    // The record of a lost writer never gives way to a reader.
    let readers = Vec::from_iter(1..=64_u64);
    assert_eq!(begin(66, false, &readers).last(), Some(&65));
}

/// Opens the connections `ids` one after the other, from ten hosts, after all earlier ones were lost. Returns the recorded ids.
fn connect_guests(cluster: &mut Cluster, ids: std::ops::Range<u64>, is_writer: bool) -> Vec<u64> {
    cluster.commit_edit(|edit| {
        let volume = edit.volume("data").unwrap();
        for id in ids.clone() {
            let client = ([192, 0, 2, (id % 10) as u8], 40_000).into();
            let record =
                ExportSession { id, client, server: ([192, 0, 2, 99], EXPORT_PORT).into(), name: None, is_writer };
            let new = NewSession { fingerprint: "of one".into(), serial: 0, record };
            let open = Vec::from_iter(ids.start..=id);
            make_room(volume, &new, &open);
            begin_session("data", volume, &new, &open).unwrap();
        }
    });
    Vec::from_iter(cluster.volume("data").exports["one"].sessions.iter().map(|it| it.id))
}

#[test]
fn connections_of_many_guests_stay_recorded_while_they_reconnect_and_older_ones_give_way() {
    for is_writer in [false, true] {
        let mut cluster = exporting_cluster();
        let shared = NewExport { is_shared: Some(true), ..writer("one") };
        cluster.commit_edit(|edit| {
            export_volume(edit, "data", &shared).unwrap();
        });
        assert_eq!(connect_guests(&mut cluster, 0..100, is_writer), Vec::from_iter(0..100));
        assert_eq!(export(&mut cluster, &shared), Ok(false));
        assert_eq!(connect_guests(&mut cluster, 100..200, is_writer), Vec::from_iter(0..200));
        assert_eq!(connect_guests(&mut cluster, 200..300, is_writer), Vec::from_iter(100..300));
    }
}

#[test]
fn export_name_becomes_invalid_only_for_a_client_that_is_revoked_without_a_disconnect() {
    let make_read_only: fn(&mut Cluster) =
        |cluster| assert_eq!(export(cluster, &NewExport { is_read_only: Some(true), ..writer("one") }), Ok(true));
    for (revoke, has_left) in [(make_read_only, false), (unexport, false), (unexport, true)] {
        let mut cluster = exporting_cluster();
        connect(&mut cluster, "one", 1, 1, 0).unwrap();
        if has_left {
            disconnect(&mut cluster, 1, true);
        }
        revoke(&mut cluster);
        for client in ["one", "two"] {
            export(&mut cluster, &NewExport { is_shared: Some(true), ..writer(client) }).unwrap();
        }
        let admitted = [0, 1, 2].map(|serial| connect(&mut cluster, "one", 2, 1, serial).is_ok());
        assert_eq!(admitted, [has_left, !has_left, false]);
        assert_eq!(connect(&mut cluster, "two", 3, 2, 0), Ok(true));
    }
}

#[test]
fn virtual_ip_stays_while_the_export_of_another_volume_uses_it() {
    let mut cluster = Cluster::with_volume(NewVolume { vip: Some("192.0.2.9/24".into()), ..NewVolume::default() });
    cluster.plan(&NewVolume { name: "log".into(), ..NewVolume::default() }, Origin::Blank { size: MIB }).unwrap();
    cluster.settle("log");
    let request = NewExport { address: Some("192.0.2.9".into()), ..writer("one") };
    cluster.edit(|edit, _| export_volume(edit, "log", &request)).unwrap();
    assert_eq!(cluster.edit(|edit, _| plan_address(edit, "data", None)).unwrap_err().kind, ErrorKind::InUse);
    assert_eq!(cluster.edit(|edit, _| plan_delete(edit, "data", false)).unwrap_err().kind, ErrorKind::InUse);
}

#[test]
fn virtual_ip_cannot_be_stopped_while_a_client_reaches_another_volume_by_it() {
    for (copies, too_many) in [(2, "node standby a\nnode standby b"), (3, "node standby b\nnode standby c")] {
        let mut cluster = Cluster::served_by_a(copies);
        cluster.edit(|edit, _| plan_address(edit, "data", Some("192.0.2.9/24"))).unwrap();
        let log = NewVolume { nodes: vec!["c".into(), "d".into()], ..request("log") };
        cluster.plan(&log, Origin::Blank { size: MIB }).unwrap();
        cluster.settle("log");
        assert!(cluster.grant("log", "c"));
        let shared = NewExport { address: Some("192.0.2.9".into()), ..writer("one") };
        cluster.edit(|edit, _| export_volume(edit, "log", &shared)).unwrap();
        let stops = ["resource disable data-clone", "resource disable data-ip", too_many];
        assert_eq!(stops.map(|command| cluster.accepts_command(command)), [true; 3]);

        let client = ([192, 0, 2, 1], 40_000).into();
        let server = ([192, 0, 2, 9], EXPORT_PORT).into();
        let record = ExportSession { id: 1, client, server, name: None, is_writer: true };
        let new = NewSession { fingerprint: "of one".into(), serial: 0, record };
        cluster.edit(|edit, _| Ok(begin_session("log", edit.volume("log")?, &new, &[]))).unwrap().unwrap();
        assert_eq!(stops.map(|command| cluster.accepts_command(command)), [false; 3]);
        for command in ["node standby a", "node standby b", "resource disable log-clone\nresource disable data-clone"] {
            assert!(cluster.accepts_command(command), "{command}");
        }
    }
}
