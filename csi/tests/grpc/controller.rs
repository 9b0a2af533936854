//! The Controller service: repetitions, refusals and their codes.

use shimai_api::build;
use shimai_csi::names::NODE_TOPOLOGY_KEY;
use shimai_csi::proto::csi::volume_capability::AccessMode;
use shimai_csi::proto::csi::volume_capability::access_mode::Mode;
use shimai_csi::proto::csi::*;
use tonic::Code;

use crate::calls::{MIB, assert_refused, at_least, capability, new_clone, new_volume};
use crate::machines::cluster;

fn with_parameter(name: &str, value: &str) -> CreateVolumeRequest {
    let mut request = new_volume("data", "block", 1);
    request.parameters.insert(name.into(), value.into());
    request
}

fn with_range(required_bytes: i64, limit_bytes: i64) -> CreateVolumeRequest {
    let capacity_range = Some(CapacityRange { required_bytes, limit_bytes });
    CreateVolumeRequest { capacity_range, ..new_volume("data", "block", 1) }
}

fn many_writers() -> VolumeCapability {
    VolumeCapability { access_mode: Some(AccessMode { mode: Mode::MultiNodeMultiWriter.into() }), ..capability("") }
}

#[tokio::test]
async fn bad_requests_name_their_cause_and_create_nothing() {
    let (_switch, [machine]) = cluster().await;
    let with_capabilities = |volume_capabilities| CreateVolumeRequest { volume_capabilities, ..with_range(0, 0) };
    let migratable = |it| CreateVolumeRequest { volume_capabilities: vec![it], ..with_parameter("migratable", "true") };
    for (request, code, text) in [
        (new_volume("", "", 1), Code::InvalidArgument, "no name"),
        (new_volume(&"x".repeat(129), "", 1), Code::InvalidArgument, "128 bytes"),
        (new_volume("data", "btrfs", 1), Code::InvalidArgument, "use ext4 or xfs"),
        (new_volume("data", "", 6), Code::InvalidArgument, "1 to 5"),
        (new_volume("data", "", 3), Code::FailedPrecondition, "cannot create data"),
        (with_capabilities(vec![]), Code::InvalidArgument, "capability"),
        (with_capabilities(vec![capability(""), many_writers()]), Code::InvalidArgument, "ReadWriteMany"),
        (new_volume("data", "shared", 2), Code::InvalidArgument, "migratable=true"),
        (migratable(capability("shared")), Code::InvalidArgument, "two copies"),
        (migratable(many_writers()), Code::InvalidArgument, "ReadWriteMany file systems"),
        (with_parameter("migratable", "yes"), Code::InvalidArgument, "true or false"),
        (with_parameter("replicas", "2"), Code::InvalidArgument, "no parameter \"replicas\""),
        (with_parameter("fence-peer", "/bin/true"), Code::InvalidArgument, "no parameter"),
        (with_parameter("checksums", "maybe"), Code::InvalidArgument, "on or off"),
        (with_parameter("pool", "fast"), Code::InvalidArgument, "no pool \"fast\""),
        (with_range(-1, 0), Code::InvalidArgument, "no range"),
        (with_range(MIB + 1, MIB + 2), Code::OutOfRange, "limit"),
        (with_range(i64::MAX, 0), Code::OutOfRange, "limit"),
        (new_clone("data", "", "absent"), Code::NotFound, "absent"),
        (new_clone("data", "", "absent@first"), Code::NotFound, "absent"),
        (new_clone("data", "", "@"), Code::NotFound, "no snapshot"),
    ] {
        assert_refused(machine.create(request).await, code, text);
    }
    for (handle, code) in [("", Code::InvalidArgument), ("absent", Code::NotFound), ("no name", Code::NotFound)] {
        assert_refused(machine.expand(handle, MIB).await, code, handle);
        assert_refused(machine.snapshot(handle, "first").await, code, handle);
        assert_refused(machine.stage(handle, "").await, code, handle);
        assert_refused(machine.publish(handle, "", "target", false).await, code, handle);
        assert_refused(machine.statistics(handle).await, code, handle);
        assert_refused(machine.expand_on_node(handle).await, code, handle);
        for removal in
            [machine.delete(handle).await, machine.delete_snapshot(handle).await, machine.unmount(handle).await]
        {
            assert_eq!(removal.err().map(|it| it.code()), handle.is_empty().then_some(code));
        }
    }
    assert_refused(machine.unpublish("data", "../srv/target").await, Code::InvalidArgument, "absolute path");
    assert_eq!(machine.daemon().storage().await.unwrap().volumes, []);
    machine.assert_released().await;
}

#[tokio::test]
async fn compatible_repetition_finds_the_volume_and_any_other_is_refused() {
    let (_switch, [machine]) = cluster().await;
    let volume = machine.create(with_range(MIB + 1, 0)).await.unwrap();
    assert_eq!(volume.capacity_bytes, MIB + 4096);
    assert_eq!(volume.accessible_topology[0].segments[NODE_TOPOLOGY_KEY], "n1");
    assert_eq!(machine.create(with_range(0, 2 * MIB)).await.unwrap(), volume);
    machine.sh("shimai volume create manual --size 1M --copies 1");
    for other in [with_range(2 * MIB, 0), with_parameter("checksums", "off"), new_volume("manual", "block", 1)] {
        assert_refused(machine.create(other).await, Code::AlreadyExists, "choose another name");
    }
    for bytes in [2 * MIB, 2 * MIB, MIB] {
        assert_eq!(machine.expand("data", bytes).await.unwrap(), 2 * MIB);
    }
    assert_refused(machine.stage("data", "shared").await, Code::FailedPrecondition, "csi.shimai/migratable=true");
    for (capability, is_supported) in
        [(capability("block"), true), (capability("shared"), false), (many_writers(), false)]
    {
        let volume_capabilities = vec![capability];
        let request = build!(ValidateVolumeCapabilitiesRequest { volume_id: "data".into(), volume_capabilities });
        let reply = machine.controller().validate_volume_capabilities(request).await.unwrap().into_inner();
        assert_eq!((reply.confirmed.is_some(), reply.message.is_empty()), (is_supported, is_supported));
    }

    let mut odd = new_volume(&"姉/".repeat(32), "block", 1);
    let options = [("c-max-rate", "50M"), ("quorum", "all"), ("csi.storage.k8s.io/pvc/name", "claim")];
    odd.parameters.extend(options.map(|(name, value)| (name.into(), value.into())));
    let hashed = machine.create(odd).await.unwrap().volume_id;
    assert_eq!(machine.view(&hashed).await.labels["csi.storage.k8s.io/pvc/name"], "claim");
    let mut starting_token = String::new();
    for handle in [hashed.as_str(), "data", "manual"] {
        let request = ListVolumesRequest { max_entries: 1, starting_token };
        let page = machine.controller().list_volumes(request).await.unwrap().into_inner();
        assert_eq!(Vec::from_iter(page.entries.into_iter().map(|it| it.volume.unwrap().volume_id)), [handle]);
        starting_token = page.next_token;
        machine.delete(handle).await.unwrap();
    }
    assert_eq!(starting_token, "");
    machine.until_empty().await;
}

#[tokio::test]
async fn snapshot_has_one_source_and_outlives_it() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    machine.mount("data", "").await.unwrap();
    machine.sh("echo unsynced >/srv/data/file");
    let snapshot = machine.snapshot("data", "first").await.unwrap();
    assert!(snapshot.ready_to_use && snapshot.size_bytes == 16 * MIB, "{snapshot:?}");
    machine.sh("echo later >/srv/data/file");
    assert_eq!(machine.snapshot("data", "first").await.unwrap(), snapshot);
    machine.unmount("data").await.unwrap();
    for _ in 0..2 {
        machine.delete("data").await.unwrap();
    }
    assert_eq!(
        machine.controller().list_volumes(ListVolumesRequest::default()).await.unwrap().into_inner().entries,
        []
    );
    assert_refused(machine.stage("data", "").await, Code::NotFound, "data");
    assert_refused(machine.create(new_volume("data", "", 1)).await, Code::AlreadyExists, "snapshots");
    for (volume, handle, count) in [("", "", 1), ("data", "data@first", 1), ("other", "", 0), ("", "other", 0)] {
        let request = build!(ListSnapshotsRequest { source_volume_id: volume.into(), snapshot_id: handle.into() });
        assert_eq!(machine.controller().list_snapshots(request).await.unwrap().into_inner().entries.len(), count);
    }

    let request = new_clone("restored", "", &snapshot.snapshot_id);
    let small = CreateVolumeRequest { capacity_range: with_range(MIB, MIB).capacity_range, ..request.clone() };
    assert_refused(machine.create(small).await, Code::OutOfRange, "limit");
    let restored = machine.create(request.clone()).await.unwrap();
    assert_eq!(restored.content_source, request.volume_content_source);
    assert_refused(machine.snapshot("restored", "first").await, Code::AlreadyExists, "another source");
    for _ in 0..2 {
        machine.delete_snapshot(&snapshot.snapshot_id).await.unwrap();
    }
    assert_eq!(machine.create(request).await.unwrap(), restored);
    machine.mount("restored", "").await.unwrap();
    assert_eq!(machine.sh("cat /srv/restored/file"), "unsynced");
    machine.unmount("restored").await.unwrap();
    machine.delete("restored").await.unwrap();
    machine.until_empty().await;
}

#[tokio::test]
async fn reported_capacity_fits_and_a_full_pool_is_named() {
    let (_switch, [machine]) = cluster().await;
    machine.sh("mkdir ~/small; mount -t tmpfs -o size=128m none ~/small; shimai pool create small --dir ~/small");
    let small = with_parameter("pool", "small");
    let capacity = async |request: &CreateVolumeRequest| {
        let request = build!(GetCapacityRequest { parameters: request.parameters.clone() });
        machine.controller().get_capacity(request).await.unwrap().into_inner().available_capacity
    };
    assert_eq!(capacity(&new_volume("data", "", 2)).await, 0);
    let bytes = capacity(&small).await;
    assert!((32 * MIB..128 * MIB).contains(&bytes), "{bytes}");
    let first = CreateVolumeRequest { capacity_range: at_least(bytes), ..small };
    let second = CreateVolumeRequest { name: "second".into(), ..first.clone() };
    machine.create(first).await.unwrap();
    assert!(capacity(&second).await < MIB);
    assert_refused(machine.create(second.clone()).await, Code::ResourceExhausted, "pool small on n1");
    assert_refused(machine.expand("data", 2 * bytes).await, Code::ResourceExhausted, "pool small on n1");
    assert_refused(machine.snapshot("data", "first").await, Code::ResourceExhausted, "small");
    machine.delete("data").await.unwrap();
    machine.create(second).await.unwrap();
}

#[tokio::test]
async fn clone_has_the_defaults_of_its_own_class() {
    let (_switch, [machine]) = cluster().await;
    machine.sh("mkdir ~/other; shimai pool create other --dir ~/other");
    let mut source = with_parameter("pool", "other");
    source.parameters.extend([("checksums".into(), "off".into()), ("c-max-rate".into(), "1M".into())]);
    machine.create(source).await.unwrap();
    machine.mount("data", "block").await.unwrap();
    machine.sh("echo one | dd of=/srv/data conv=fsync");
    machine.create(new_clone("twin", "block", "data")).await.unwrap();
    machine.create(new_volume("blank", "block", 1)).await.unwrap();
    let twin = machine.view("twin").await;
    let blank = machine.view("blank").await;
    assert_eq!((twin.pool, twin.options), (blank.pool, blank.options));
    machine.mount("twin", "block").await.unwrap();
    assert_eq!(machine.sh("head -c 3 /srv/twin"), "one");
}
