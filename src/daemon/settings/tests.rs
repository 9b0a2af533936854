//! Configurations and the settings that they give.

use shimai_config::{Config, MemoryFiles};
use shimai_metadata::layout::Placement;
use shimai_model::ids::VolumeNumber;
use shimai_replica::digests::NamedHash;
use shimai_replica::settings::{PeerSettings, ResyncSettings, VolumeSettings};
use shimai_wire::auth::Hash;

use super::peer::after_split_brain;
use super::*;

/// Returns the resource `data` of a sample configuration, resolved for node alpha.
fn resource(net: &str, disk: &str, more: &str) -> Resource {
    let text = format!(
        "resource data {{
            net {{ {net} }}
            disk {{ {disk} }}
            volume 0 {{ device minor 3; disk /dev/vg/data; meta-disk internal; }}
            volume 1 {{ device /dev/drbd_logs minor 4; disk /dev/vg/logs; meta-disk /dev/vg/meta[2]; }}
            on alpha {{ node-id 0; address 10.0.0.1:7789; }}
            on bravo {{ node-id 1; address 10.0.0.2:7788; }}
            {more}
        }}"
    );
    let config = Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|e| panic!("{e:?}"));
    config.resolve("data", "alpha").unwrap()
}

fn error(resource: &Resource) -> String {
    settings(resource, [0; 32]).unwrap_err().to_string()
}

fn context() -> ResourceContext {
    ResourceContext {
        nbd: Vec::new(),
        nbd_tls: None,
        nbd_passed: Vec::new(),
        nbd_limits: NbdLimits::DEFAULT,
        link_tls: None,
        busy_poll: Duration::ZERO,
        configuration: "/etc/t.res".into(),
        run_dir: "/run/shimai".into(),
        node: "alpha".into(),
        state_dir: None,
        direct: true,
        resync_order: ResyncOrder::default(),
        manager: None,
        handler_calls: broadcast::Sender::new(1),
        seed: [7; 32],
    }
}

#[test]
fn options_are_converted_to_the_replicas_units() {
    let disk = "resync-rate 33M; c-max-rate 700M; c-min-rate 4M; c-plan-ahead 15; c-fill-target 24k; c-delay-target 5;";
    let resource = resource("timeout 50; ping-timeout 7; connect-int 3; ping-int 4; sndbuf-size 1M;", disk, "");
    let settings = settings(&resource, [7; 32]).unwrap();
    let [first, second] = &settings.volumes[..] else { panic!("expected two volumes") };
    let expected = ResyncSettings {
        rate_kib: 33 << 10,
        plan_ahead: 15,
        delay_target: 5,
        fill_target: 48,
        max_rate_kib: 700 << 10,
        min_rate_kib: 4 << 10,
    };
    assert_eq!(first.resync, expected);
    assert_eq!((first.device_name.as_str(), second.device_name.as_str()), ("/dev/drbd3", "/dev/drbd_logs"));
    assert_eq!((first.placement, second.placement), (Placement::Internal, Placement::Indexed(2)));
    let peer = &settings.peers[0];
    let times = (peer.timeout, peer.ping_timeout, peer.connect_interval, peer.ping_interval);
    let milliseconds = [5000, 700, 3000, 4000].map(Duration::from_millis);
    assert_eq!(times, (milliseconds[0], milliseconds[1], milliseconds[2], milliseconds[3]));
    assert!(peer.address_is_lower, "the address decides before the port");
    let spec = specification(&resource, context()).unwrap();
    assert_eq!(spec.peers[0].stream.send_buffer, Some(1 << 20));
    let shared = spec.backing[1].as_ref().unwrap();
    assert_eq!((shared.metadata.clone(), shared.slot), (Some("/dev/vg/meta".into()), Some(2)));
    assert_eq!(spec.backing[0].as_ref().unwrap().slot, None);
    let found: Vec<String> = spec.tool_environment.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(found, ["SHIMAI_CONFIG=/etc/t.res", "SHIMAI_NODE=alpha", "SHIMAI_RUN_DIR=/run/shimai"]);
}

#[test]
fn a_configuration_without_options_means_the_defaults() {
    let settings = settings(&resource("", "", ""), [7; 32]).unwrap();
    let expected = VolumeSettings {
        minor: 3,
        device_name: "/dev/drbd3".into(),
        backing_device: Some("/dev/vg/data".into()),
        ..VolumeSettings::with_defaults(VolumeNumber(0))
    };
    assert_eq!(settings.volumes[0], expected);
    assert_eq!(settings.peers[0], PeerSettings::with_defaults("bravo", settings.peers[0].node_id));
}

#[test]
fn unsupported_settings_are_refused_with_a_message() {
    let found = error(&resource("cram-hmac-alg whirlpool; shared-secret x;", "", ""));
    assert!(
        found.starts_with("resource data: cram-hmac-alg whirlpool is not supported; supported are md5, sha1"),
        "{found}"
    );
    let found = error(&resource("cram-hmac-alg sha1;", "", ""));
    assert_eq!(found, "resource data: cram-hmac-alg is set but shared-secret is not; peer authentication needs both");
    let found = error(&resource("protocol A;", "fencing resource-and-stonith;", ""));
    assert_eq!(found, "resource data: fencing resource-and-stonith only works with protocol B or C");
    let found = error(&resource("on-congestion pull-ahead;", "", ""));
    assert_eq!(found, "resource data: on-congestion pull-ahead only works with protocol A");
    let mut named = resource("", "", "");
    named.peers[0].address.host = "bravo.example".into();
    assert!(error(&named).contains("is not an IP address"));
    named.peers[0].address.host = "fe80::1%nowhere0".into();
    let expected = "resource data: fe80::1%nowhere0 names the interface nowhere0, which this machine does not have";
    assert_eq!(error(&named), expected);
}

#[test]
fn link_local_peer_address_uses_the_local_interface() {
    let mut resource = resource("", "", "");
    resource.peers[0].my_address.host = "fe80::1%lo".into();
    resource.peers[0].address.host = "fe80::2%theirs0".into();
    let spec = specification(&resource, context()).unwrap();
    assert_eq!(spec.peers[0].mine.to_string(), "[fe80::1%1]:7789");
    assert_eq!(spec.peers[0].peer.to_string(), "[fe80::2%1]:7788");
}

#[test]
fn every_policy_of_the_configuration_has_a_number_on_the_wire() {
    use shimai_config::{AfterSb0Pri, AfterSb1Pri, AfterSb2Pri};
    for keyword in [AfterSb0Pri::WORDS, AfterSb1Pri::WORDS, AfterSb2Pri::WORDS].concat() {
        assert_eq!(after_split_brain(keyword).to_string(), keyword);
    }
}

#[test]
fn strictest_fencing_policy_applies_and_handlers_are_passed_on() {
    let handlers = "handlers { fence-peer \"/bin/fence now\"; quorum-lost x; outdate-peer y; }";
    let fencing = |resource: &Resource| settings(resource, [0; 32]).unwrap().peers[0].fencing;
    let mut both = resource("", "fencing resource-only;", handlers);
    assert_eq!(fencing(&both), Fencing::ResourceOnly);
    assert_eq!(fencing(&resource("fencing resource-and-stonith;", "", "")), Fencing::ResourceAndStonith);
    both.handlers.insert("fence-peer".into(), "z".into());
    let expected = BTreeMap::from([(Handler::FencePeer, "z".to_owned())]);
    assert_eq!(settings(&both, [0; 32]).unwrap().handlers, expected);
    let mixed = "volume 2 { device minor 5; disk /dev/c; meta-disk internal; disk { fencing resource-and-stonith; } }";
    assert_eq!(fencing(&resource("", "fencing resource-only;", mixed)), Fencing::ResourceAndStonith);
}

#[test]
fn authentication_needs_algorithm_and_secret() {
    let resource = resource("cram-hmac-alg sha256; shared-secret \"a b\"; data-integrity-alg crc32c;", "", "");
    let settings = settings(&resource, [0; 32]).unwrap();
    assert_eq!(settings.peers[0].digests.authentication, Some((Hash::Sha256, b"a b".to_vec())));
    assert_eq!(settings.peers[0].digests.integrity, NamedHash::from_name("crc32c"));
}

#[test]
fn settings_keep_the_kernels_name_of_a_hash() {
    let settings = settings(&resource("csums-alg sha512-generic;", "", ""), [0; 32]).unwrap();
    assert_eq!(settings.peers[0].digests.csums.as_ref().unwrap().name, "sha512-generic");
}
