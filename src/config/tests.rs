//! Tests of the whole configuration language: loading, resolving, errors and printing.

use std::time::Duration;

use proptest::prelude::*;
use shimai_model::ids::{NodeId, VolumeNumber};

use super::*;

const TWO: &str = r#"
on alice { device /dev/drbd0; disk /dev/sdb1; meta-disk internal; address 10.0.0.1:7789; }
on bob { device /dev/drbd0; disk /dev/sdb1; meta-disk internal; address 10.0.0.2:7789; }
"#;

fn load(text: &str) -> Result<Config, Vec<ConfigError>> {
    Config::load("main.conf", &MemoryFiles::single("main.conf", text))
}

fn load_valid(text: &str) -> Config {
    load(text).unwrap_or_else(|errors| panic!("{}\n{text}", messages(&errors)))
}

fn messages(errors: &[ConfigError]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn assert_refused(text: &str, expected: &str) {
    match load(text) {
        Ok(_) => panic!("wrongly accepted: {text}"),
        Err(errors) => assert_eq!(messages(&errors), expected, "{text}"),
    }
}

fn supported_limits() -> SupportedLimits {
    SupportedLimits { peers_max: 1, macs: vec!["sha1", "sha256"], digests: vec!["crc32c", "sha1"] }
}

fn node(number: u8) -> NodeId {
    NodeId::new(number).expect("small")
}

#[test]
fn no_error_repeats_a_part_of_the_secret() {
    for secret in [&"sesame".repeat(50), "open sesame", "open%sesame", "\"open\"sesame\"\"", "\"sesame"] {
        let errors = load(&format!("resource r {{ net {{ shared-secret {secret}; }} {TWO} }}")).expect_err(secret);
        let text = messages(&errors);
        assert!(text.contains("shared-secret takes") && !text.contains("sesame") && !text.contains('%'), "{text}");
    }
}

#[test]
fn long_secret_is_accepted_in_a_file_for_drbd_8() {
    let secret = "sesame".repeat(11);
    let config = load_valid(&format!("resource r {{ net {{ cram-hmac-alg sha1; shared-secret {secret}; }} {TWO} }}"));
    assert_eq!(config.resolve("r", "alice").unwrap().peers[0].net.shared_secret, Some(secret));
    assert!(
        config.lint(None, &supported_limits()).iter().any(|lint| lint.sentence.contains("longer than the 63 bytes"))
    );
}

#[test]
fn ipv4_number_with_a_leading_zero_is_octal() {
    let text = |address| format!("resource r {{ {} }}", TWO.replace("10.0.0.1", address));
    let config = load_valid(&text("10.000.010.001"));
    assert_eq!(config.resolve("r", "bob").unwrap().peers[0].address.ip(), Some([10, 0, 8, 1].into()));
    assert!(config.lint(None, &supported_limits()).iter().any(|lint| lint.sentence.contains("means 10.0.8.1")));
    for address in ["10.0.0.09", "10.0.0.0001", "10.0.01", "10.0.0.256"] {
        assert!(load(&text(address)).is_err(), "{address}");
    }
}

#[test]
fn a_two_node_resource_resolves_to_defaults_and_what_is_written() {
    let config = load_valid(&format!("resource r {{ protocol B; net {{ timeout 70; }} disk {{ size 1M; }} {TWO} }}"));
    let resource = config.resolve("r", "alice").expect("alice is named");
    assert_eq!(resource.me.name, "alice");
    let [peer] = resource.peers.as_slice() else { panic!("expected one peer") };
    assert_eq!(peer.name, "bob");
    assert_eq!(peer.net.protocol, ReplicationProtocol::B);
    assert_eq!(peer.net.timeout, Duration::from_secs(7));
    assert_eq!(peer.net.ping_timeout, Duration::from_millis(500));
    assert_eq!(peer.net.after_sb_1pri, AfterSb1Pri::Disconnect);
    assert_eq!(peer.address.to_string(), "ipv4 10.0.0.2:7789");
    assert_eq!(peer.volumes[0].options.resync_rate, 250 * 1024);
    assert_eq!(peer.volumes[0].options.c_max_rate, 100 << 20);
    let [volume] = resource.volumes.as_slice() else { panic!("expected one volume") };
    assert_eq!(volume.device_name.as_deref(), Some("drbd0"));
    assert_eq!((volume.minor, volume.options.size_sectors, volume.options.al_extents), (0, 2048, 1237));
    assert_eq!(volume.meta, MetaDisk::Internal);
    assert_eq!(resource.defined_at, ("main.conf".to_owned(), 1));
    assert_eq!(resource.startup.wfc_timeout, None);
}

#[test]
fn older_spellings_are_read() {
    let config = load_valid(&format!("resource r {{ net {{ protocol a; }} disk {{ al-extents 7; }} {TWO} }}"));
    let resource = config.resolve("r", "alice").expect("alice is named");
    assert_eq!(resource.peers[0].net.protocol, ReplicationProtocol::A);
    assert_eq!(resource.volumes[0].options.al_extents, 67);
}

#[test]
fn every_default_of_the_table_reaches_the_values() {
    let config = load_valid(&format!("resource r {{ {TWO} }}"));
    let resource = config.resolve("r", "alice").expect("alice is named");
    let net = &resource.peers[0].net;
    assert_eq!((net.max_buffers, net.max_epoch_size, net.ko_count), (2048, 2048, 7));
    assert!(net.use_rle && net.tcp_cork && !net.allow_two_primaries);
    assert_eq!(resource.options.twopc_timeout, Duration::from_secs(30));
    assert_eq!(resource.options.on_no_quorum, OnNoData::SuspendIo);
    let disk = &resource.volumes[0].options;
    assert!(disk.disk_flushes && disk.md_flushes && !disk.disk_barrier && disk.al_updates);
    assert_eq!(disk.on_io_error, OnIoError::Detach);
}

#[test]
fn hosts_match_without_case_and_by_short_name() {
    for (written, uname, expected) in [
        ("alice", "alice", true),
        ("alice", "ALICE", true),
        ("alice", "alice.example.org", true),
        ("alice.example.org", "alice", true),
        ("alice.example.org", "alice.example.com", false),
        ("alice", "alice2", false),
    ] {
        assert_eq!(resolve::is_same_host(written, uname), expected, "{written} {uname}");
    }
}

/// Choosing the first match could use another machine's disk.
#[test]
fn node_name_that_matches_two_hosts_is_an_error() {
    let two = TWO.replace("on alice", "on n.one.example").replace("on bob", "on n.two.example");
    let config = load_valid(&format!("resource r {{ {two} }}"));
    let error = config.resolve("r", "n").expect_err("the host is ambiguous").to_string();
    assert!(error.contains("n.one.example, n.two.example"), "{error}");
    assert_eq!(config.resolve("r", "n.two.example").map(|it| it.me.name).as_deref(), Ok("n.two.example"));
}

/// `common` uses the DRBD 9 form, and the resource the DRBD 8.4 form.
#[test]
fn strictest_fencing_policy_of_net_and_disk_applies() {
    let text = format!(
        "common {{ net {{ fencing dont-care; }} }} resource r {{ disk {{ fencing resource-and-stonith; }} {TWO} }}"
    );
    let resource = load_valid(&text).resolve("r", "alice").expect("the resource names alice");
    assert_eq!(resource.peers[0].net.fencing, Fencing::ResourceAndStonith);
}

#[test]
fn resolve_error_lists_the_hosts_or_the_defined_resources() {
    let error = load_valid(&format!("resource r {{ {TWO} }}")).resolve("r", "carol").expect_err("carol is not named");
    assert_eq!(error.to_string(), "resource \"r\" is not for node \"carol\"; it names alice, bob");
    let error = load_valid(&format!("resource r {{ {TWO} }}")).resolve("x", "alice").expect_err("x is not defined");
    assert_eq!(error.to_string(), "there is no resource \"x\"");
}

#[test]
fn three_nodes_of_a_mesh_see_each_other_with_what_is_inherited() {
    let config = load_valid(
        r#"
common { net { protocol A; ping-int 5; max-buffers 8k; } disk { c-max-rate 1M; } }
resource r {
    net { ping-int 6; }
    disk { c-min-rate 100; on-io-error pass_on; }
    volume 0 { device minor 0; disk /dev/a; meta-disk /dev/m[2]; disk { al-extents 257; } }
    volume 1 { device /dev/drbd_log minor 1; disk none; }
    on alice { node-id 2; address 10.0.0.1:1; volume 1 { disk /dev/b; meta-disk /dev/c; disk { on-io-error detach; } } }
    on bob { node-id 0; address 10.0.0.2:1; options { auto-promote no; } }
    on carol { node-id 1; address ipv6 [fd00::3]:1; }
    connection-mesh { hosts alice bob carol; net { protocol B; } }
    connection { host alice port 9; host carol address ipv6 [fd00::33]:2; net { ping-int 7; } volume 1 { disk { c-max-rate 2M; } } }
}"#,
    );
    let resource = config.resolve("r", "alice").expect("alice is named");
    assert_eq!(resource.me.node_id, node(2));
    let names: Vec<_> = resource.peers.iter().map(|peer| (peer.name.as_str(), peer.node_id)).collect();
    assert_eq!(names, [("bob", node(0)), ("carol", node(1))]);
    let bob = &resource.peers[0];
    let carol = &resource.peers[1];
    assert_eq!((bob.net.protocol, carol.net.protocol), (ReplicationProtocol::B, ReplicationProtocol::A));
    assert_eq!((bob.net.ping_int, carol.net.ping_int), (Duration::from_secs(6), Duration::from_secs(7)));
    assert_eq!(bob.net.max_buffers, 8192);
    assert_eq!((carol.my_address.port, carol.address.to_string()), (9, "ipv6 [fd00::33]:2".to_owned()));
    assert_eq!(carol.volumes[1].options.c_max_rate, 2 << 20);
    assert_eq!(bob.volumes[1].options.c_max_rate, 1 << 20);
    assert_eq!(bob.volumes[0].options.c_min_rate, 100 << 10);
    assert_eq!(bob.diskless_volumes, [VolumeNumber(1)]);
    assert_eq!(resource.volumes[0].meta, MetaDisk::Indexed("/dev/m".to_owned(), 2));
    assert_eq!(resource.volumes[0].options.al_extents, 257);
    assert_eq!(resource.volumes[1].disk.as_deref(), Some("/dev/b"));
    assert_eq!(resource.volumes[1].options.on_io_error, OnIoError::Detach);
    assert!(!config.resolve("r", "bob").expect("bob is named").options.auto_promote);
    assert_eq!(config.resolve("r", "bob").expect("bob is named").volumes[1].disk, None);
}

#[test]
fn two_hosts_without_node_ids_get_them_from_their_addresses() {
    // The expected IDs are those that DRBD's tools assign.
    for (one, other, expected) in [
        ("192.168.1.101:7789", "192.168.1.102:7789", (1, 0)),
        ("10.0.0.1:7789", "10.0.0.2:7789", (0, 1)),
        ("10.0.0.1:70", "10.0.0.2:10", (0, 1)),
        ("172.16.3.4:7788", "172.16.3.5:7788", (1, 0)),
        ("1.2.3.4:5", "6.7.8.9:10", (0, 1)),
        ("ipv6 [fe80::5]:1", "ipv6 [fe80::6]:1", (0, 1)),
        ("ipv6 [::1]:70", "10.0.0.1:70", (1, 0)),
        // DRBD's tools fail here; shimai decides by port.
        ("127.0.0.1:7000", "127.0.0.1:7001", (0, 1)),
    ] {
        let host = |name, address| format!("on {name} {{ device minor 0; disk /dev/a; address {address}; }}");
        let config = load_valid(&format!("resource r {{ {} {} }}", host("a", one), host("b", other)));
        let resource = config.resolve("r", "a").expect("a is named");
        assert_eq!((resource.me.node_id.number(), resource.peers[0].node_id.number()), expected, "{one} {other}");
    }
}

#[test]
fn startup_timeouts_are_capped_at_wfc_timeout() {
    let startup = |text: &str| {
        let config = load_valid(&format!("resource r {{ startup {{ {text} }} {TWO} }}"));
        config.resolve("r", "alice").expect("alice is named").startup
    };
    let seconds = |count| Some(Duration::from_secs(count));
    assert_eq!(startup("wfc-timeout 20; degr-wfc-timeout 60;").degr_wfc_timeout, seconds(20));
    assert_eq!(startup("wfc-timeout 20;").outdated_wfc_timeout, seconds(20));
    assert_eq!(startup("degr-wfc-timeout 60;").degr_wfc_timeout, seconds(60));
    assert_eq!(startup("degr-wfc-timeout 60;").wfc_timeout, None);
}

#[test]
fn includes_are_read_once_and_relative_to_the_including_file() {
    let mut files = MemoryFiles::single("etc/main.conf", "include \"d/*.res\"; include d/a.res;");
    files.0.insert("etc/d/a.res".to_owned(), format!("resource a {{ {TWO} }}").into_bytes());
    files.0.insert("etc/d/b.res".to_owned(), b"include \"nothing*\"; include ../main.conf;".to_vec());
    files.0.insert("etc/d/../main.conf".to_owned(), Vec::new());
    let config = Config::load("etc/main.conf", &files).expect("all files are there");
    assert_eq!(config.resources().len(), 1);
    assert_eq!(config.lookup("a").map(|resource| resource.place.to_string()).as_deref(), Some("etc/d/a.res:1:10"));
    files.0.insert("etc/d/b.res".to_owned(), b"\n  include gone.res;".to_vec());
    let errors = Config::load("etc/main.conf", &files).expect_err("a file is missing");
    assert_eq!(messages(&errors), "etc/d/b.res:2:11: cannot read \"etc/d/gone.res\": No such file");
}

#[test]
fn errors_give_position_range_and_closest_name() {
    assert_refused(
        "resource r { net { ping-itn 3; } }",
        "main.conf:1:20: unknown name \"ping-itn\" in section net; did you mean \"ping-int\"?",
    );
    assert_refused(
        &format!("resource r {{ net {{ ping-int 121; protocol D; use-rle maybe; timeout x; }}\n{TWO} }}"),
        "main.conf:1:29: ping-int 121 is out of range; it takes a number from 1 to 120 (s)\n\
         main.conf:1:43: protocol cannot be \"D\"; allowed values are A, B, C\n\
         main.conf:1:54: use-rle cannot be \"maybe\"; allowed values are yes, no\n\
         main.conf:1:69: timeout cannot be \"x\"; it takes a number from 1 to 600 (tenths of a second)",
    );
    assert_refused(
        "resource r {",
        "main.conf:1:13: expected a section of the resource or '}', found the end of the file",
    );
    assert_refused(
        "resource r { handlers { split-brain \"a\n\"; } }",
        "main.conf:1:37: the quoted string does not end on its line",
    );
    assert_refused("resouce r { }", "main.conf:1:1: unknown name \"resouce\" in the file; did you mean \"resource\"?");
    assert_refused("resource r { net { protocol C } }", "main.conf:1:31: expected ';', found '}'");
}

#[test]
fn two_volumes_never_share_a_disk() {
    // DRBD's tools notice this only when the second volume attaches; shimai refuses the file.
    let volume = |number| format!("volume {number} {{ device minor {number}; disk /dev/a; }}");
    assert_refused(
        &format!("resource r {{ on a {{ {} {} }} }}", volume(0), volume(1)),
        "main.conf:1:90: disk /dev/a of volume 1 of host a of resource r is already used by volume 0 of host a of \
         resource r at main.conf:1:48",
    );
}

#[test]
fn three_hosts_without_a_connection_fail_to_resolve() {
    let host = |name: &str, id: u8| format!("on {name} {{ node-id {id}; address 10.0.0.{id}:7789; }}");
    let text = format!(
        "resource r {{ device minor 0; disk /dev/a; {} {} {} }}",
        host("alice", 1),
        host("bob", 2),
        host("carol", 3)
    );
    let error = load_valid(&text).resolve("r", "alice").expect_err("no connection is defined");
    let expected = "resource \"r\" has 3 hosts (alice, bob, carol) and no connection between them; write connection \
                    sections or a connection-mesh";
    assert_eq!((error.to_string().as_str(), error.is_fault()), (expected, true));
}

#[test]
fn negating_a_non_boolean_option_is_an_error() {
    assert_refused(
        "common { net { no-timeout; } }",
        "main.conf:1:16: there is no \"no-timeout\": timeout is not a boolean option; it takes 1 to 600 (tenths of a second)",
    );
}

#[test]
fn percent_sign_is_valid_only_in_ipv6_addresses() {
    let text =
        TWO.replace("address 10.0.0.1", "address ipv6 [fe80::1%eth0]").replace("10.0.0.2", "ipv6 [fe80::2%eth0]");
    let resource = load_valid(&format!("resource r {{ {text} }}")).resolve("r", "alice").expect("alice is named");
    assert_eq!(resource.me.address.to_string(), "ipv6 [fe80::1%eth0]:7789");
    assert_refused(
        "resource r { disk a%b; }",
        "main.conf:1:20: unexpected character '%'; put values that need it in double quotes",
    );
}

#[test]
fn missing_configuration_error_has_no_position() {
    let errors =
        Config::load("absent.conf", &MemoryFiles::single("main.conf", "")).expect_err("the file does not exist");
    assert_eq!(messages(&errors), "cannot read the configuration absent.conf: No such file");
    assert!(errors[0].is_unreadable_configuration());
    let errors = load("include \"absent.conf\";").expect_err("the file does not exist");
    assert!(!errors[0].is_unreadable_configuration(), "{errors:?}");
}

#[test]
fn lint_names_what_has_no_effect() {
    let config = load_valid(&format!(
        "resource r {{ net {{ verify-alg sha512; tcp-cork yes; }} handlers {{ split-brain x; disconnected x; }} {TWO} }}"
    ));
    let lints: Vec<String> = config.lint(None, &supported_limits()).iter().map(ToString::to_string).collect();
    assert_eq!(
        lints,
        [
            "main.conf:1:20: verify-alg sha512 is not supported, so verify cannot start; supported are crc32c, sha1",
            "main.conf:1:81: handler disconnected is not called yet",
        ]
    );
}

#[test]
fn lint_reports_every_ignored_or_unsupported_setting() {
    let three = |more: &str| {
        let host = |name: &str, id: u8| format!("on {name} {{ node-id {id}; address 10.0.0.{id}:7789; }}");
        let hosts = [("alice", 1), ("bob", 2), ("carol", 3)].map(|(name, id)| host(name, id)).concat();
        format!("resource r {{ device minor 0; disk /dev/a; {hosts} {more} }}")
    };
    let two = |more: &str| format!("resource r {{ {more} {TWO} }}");
    let path = |port| format!("path {{ host alice address 10.0.0.1:{port}; host bob address 10.0.0.2:{port}; }}");
    let one = "has 2 peers, so the resource stays down: the limit is 1";
    let cases = [
        (
            "global { disable-ip-verification; cmd-timeout-short 9; }".into(),
            "disable-ip-verification in section global",
        ),
        ("global { cmd-timeout-short 9; }".into(), "cmd-timeout-short in section global has no effect yet"),
        ("global { usage-count no; }".into(), ""),
        ("require-drbd-module-version-ge 9.0.0;".into(), "require-drbd-module-version-ge is not checked"),
        (two("options { auto-promote yes; }"), "auto-promote in section options has no effect yet"),
        (two("options { auto-promote no; }"), "auto-promote in section options has no effect yet"),
        (two("disk { al-updates yes; }"), ""),
        (two("disk { on-io-error call-local-io-error; }"), ""),
        (two("disk { resync-after nosuch/0; }"), "resync-after names \"nosuch\", which is not a resource"),
        (two("proxy { plugin { zstd level 5; } }"), "plugins of the proxy have no effect yet"),
        (two("net { cram-hmac-alg sha9; shared-secret x; }"), "cram-hmac-alg sha9 is not supported, so the resource"),
        (
            two("net { csums-alg foo; }"),
            "csums-alg foo is not supported, so the resource stays down; supported are crc32c, sha1",
        ),
        (two("net { data-integrity-alg bar; }"), "data-integrity-alg bar is not supported"),
        (two("net { csums-alg sha1; }"), ""),
        (two("options { quorum majority; }"), ""),
        (two("options { quorum 1; } net { protocol B; }"), "use protocol C, or A for an asynchronous copy"),
        (two("options { quorum 1; } net { csums-alg sha1; }"), "csums-alg has no effect in r, which has more"),
        (two("options { quorum off; }"), ""),
        (two("startup { become-primary-on both; }"), "become-primary-on both needs allow-two-primaries"),
        (two("startup { become-primary-on carol; }"), "become-primary-on names \"carol\", which is not a host"),
        (
            two(&format!("connection {{ {} {} }}", path(7790), path(7791))),
            "only the first path of a connection is used",
        ),
        (three("connection-mesh { hosts alice bob carol; }"), one),
        (three("connection { host alice; host bob; }"), "host carol of resource r has no connection: it runs alone"),
        (three(""), "has 3 hosts (alice, bob, carol) and no connection between them"),
        (
            "resource r { volume 0 { device minor 0; disk /dev/a; tiebreaker no; } on alice { address 10.0.0.1:7; } }"
                .into(),
            "tiebreaker of volume 0 has no effect yet",
        ),
    ];
    for (text, expected) in &cases {
        let lints: Vec<String> =
            load_valid(text).lint(None, &supported_limits()).iter().map(ToString::to_string).collect();
        match *expected {
            "" => assert_eq!(lints, [""; 0], "{text}"),
            expected => assert!(lints.iter().any(|lint| lint.contains(expected)), "{text}: {lints:#?}"),
        }
    }
}

#[test]
fn lint_of_one_resource_leaves_the_others_out() {
    let resource = |name: &str, port: u16| {
        let hosts =
            TWO.replace("drbd0", &format!("drbd{port}")).replace("sdb1", name).replace("7789", &port.to_string());
        format!("resource {name} {{ net {{ tcp-cork no; }} {hosts} }}\n")
    };
    let config = load_valid(&format!("{}{}", resource("r", 7790), resource("s", 7791)));
    assert_eq!(config.lint(None, &supported_limits()).len(), 2);
    assert_eq!(config.lint(Some("s"), &supported_limits()).len(), 1);
}

#[test]
fn a_floating_host_is_found_by_our_address() {
    let text = "resource r { device minor 0; disk /dev/a;
        floating 10.0.0.1:7789 { node-id 0; } floating ipv6 [fe80::2%eth0]:7789 { node-id 1; } }";
    let mine = |addresses: &[&str]| {
        let addresses = addresses.iter().map(|address| address.parse().expect("an address")).collect();
        load_valid(text).at(addresses).resolve("r", "uname").map(|resource| resource.me.name)
    };
    assert_eq!(mine(&["127.0.0.1", "10.0.0.1"]).as_deref(), Ok("ipv4 10.0.0.1:7789"));
    assert_eq!(mine(&["fe80::2"]).as_deref(), Ok("ipv6 [fe80::2%eth0]:7789"));
    let error = mine(&["127.0.0.1"]).expect_err("no host has this address");
    assert!(error.to_string().contains("is not for node \"uname\""), "{error}");
    // An explicit node name takes precedence over the machine's addresses.
    let addresses = vec!["10.0.0.1".parse().expect("an address")];
    let other = load_valid(text).at(addresses).resolve("r", "fe80::2%eth0").map(|resource| resource.me.name);
    assert_eq!(other.as_deref(), Ok("ipv6 [fe80::2%eth0]:7789"));
}

#[test]
fn names_of_digits_are_quoted_when_they_are_printed() {
    let config = load_valid(&format!("resource \"12\" {{ {} }}", TWO.replace("on bob", "on \"7\"")));
    let dump = config.dump("alice");
    assert!(dump.contains("resource \"12\" {") && dump.contains("on \"7\" {"), "{dump}");
    load_valid(&dump);
}

/// Returns the lint findings for a resource preceded by `sections`, except those about unsupported options.
fn relation_findings(sections: &str) -> Vec<String> {
    let config = load_valid(&format!("{sections}\nresource r {{ {TWO} }}"));
    let lints = config
        .lint(None, &supported_limits())
        .into_iter()
        .filter(|lint| !lint.sentence.contains("yet") && !lint.sentence.contains("not supported"));
    lints.map(|lint| format!("{}: {}", lint.line, lint.sentence)).collect()
}

#[test]
fn lint_names_options_that_do_not_go_together() {
    let cases: &[(&str, &[&str])] = &[
        (
            "net { timeout 100; }",
            &[
                "1: timeout (10 s) must be lower than connect-int (10 s)",
                "1: timeout (10 s) must be lower than ping-int (10 s)",
            ],
        ),
        (
            "net { connect-int 6;\nping-int 5; }",
            &[
                "1: timeout (6 s) must be lower than connect-int (6 s)",
                "2: timeout (6 s) must be lower than ping-int (5 s)",
            ],
        ),
        (
            "net { ping-timeout 20;\nping-int 1; timeout 5; }",
            &["1: ping-timeout (2 s) must be lower than ping-int (1 s); ping-int is written at main.conf:2:1"],
        ),
        ("net { timeout 59; connect-int 6; ping-int 6; ping-timeout 59; }", &[]),
        (
            "net { after-sb-0pri discard-zero-changes; after-sb-1pri discard-secondary; }",
            &["1: SB-DISCARD: after-sb-1pri discard-secondary without fencing discards one node's writes without \
                 confirmation; configure fencing, use the cluster manager, or set it to disconnect"],
        ),
        ("net { after-sb-1pri discard-secondary; fencing resource-only; } handlers { fence-peer x; }", &[]),
        (
            "net { allow-two-primaries;\nprotocol B; }",
            &["1: allow-two-primaries needs protocol C, and this is protocol B; protocol is written at main.conf:2:1"],
        ),
        (
            "net { on-congestion pull-ahead; }",
            &["1: on-congestion pull-ahead needs protocol A, and this is protocol C"],
        ),
        ("net { on-congestion pull-ahead; protocol A; }", &[]),
        (
            "net { protocol A; }\ndisk { fencing resource-and-stonith; }\nhandlers { fence-peer x; }",
            &["2: fencing resource-and-stonith needs protocol B or C, and this is protocol A; protocol is written at \
             main.conf:1:16"],
        ),
        (
            "net { protocol A; fencing dont-care; }\ndisk { fencing resource-and-stonith; }\nhandlers { fence-peer x; }",
            &["1: fencing resource-and-stonith needs protocol B or C, and this is protocol A; fencing is written at \
             main.conf:2:8; protocol is written at main.conf:1:16"],
        ),
        (
            "disk { fencing resource-only; }",
            &["1: fencing resource-only needs a fence-peer handler, and none is configured"],
        ),
        ("handlers { fence-peer x; }", &["1: the fence-peer handler is never called while fencing is dont-care"]),
        ("net { cram-hmac-alg sha1; }", &["1: cram-hmac-alg without shared-secret: the peers need both"]),
        ("net { shared-secret x; }", &["1: shared-secret without cram-hmac-alg: the peer is not authenticated"]),
        ("net { csums-after-crash-only; }", &["1: csums-after-crash-only has no effect without csums-alg"]),
        (
            "disk { c-min-rate 2M; c-max-rate 1M; }",
            &["1: c-min-rate (2048 KiB/s) is above c-max-rate (1024 KiB/s); c-max-rate is written at main.conf:1:32"],
        ),
        ("disk { resync-rate 200M; }", &["1: resync-rate (204800 KiB/s) is above c-max-rate (102400 KiB/s)"]),
        ("disk { resync-rate 200M; c-plan-ahead 0; }", &[]),
        (
            "disk { c-plan-ahead 0; c-fill-target 1M; }",
            &[
                "1: c-fill-target applies only with c-plan-ahead; while that is 0, resync-rate sets the rate; c-plan-ahead is \
             written at main.conf:1:17",
            ],
        ),
        ("disk { c-delay-target 5; }", &["1: c-delay-target applies only while c-fill-target is 0"]),
        (
            "disk { discard-granularity 5000; block-size 4096; }",
            &["1: discard-granularity 5000 is not a multiple of block-size 4096; block-size is written at \
                 main.conf:1:43"],
        ),
        (
            "startup { wfc-timeout 60; degr-wfc-timeout 120; outdated-wfc-timeout 0; }",
            &[
                "1: degr-wfc-timeout 120 is longer than wfc-timeout 60, and is limited to wfc-timeout; wfc-timeout is \
             written at main.conf:1:20",
                "1: outdated-wfc-timeout 0 (forever) is longer than degr-wfc-timeout 120, and is limited to \
                 wfc-timeout; degr-wfc-timeout is written at main.conf:1:36; wfc-timeout is written at \
                 main.conf:1:20",
            ],
        ),
        ("startup { wfc-timeout 60; degr-wfc-timeout 60; outdated-wfc-timeout 5; }", &[]),
        (
            "options { quorum 3; quorum-minimum-redundancy all; }",
            &[
                "2: resource r needs 3 synchronous copies for a write, and has fewer; lower quorum or \
                 quorum-minimum-redundancy",
                "1: quorum 3 can never be reached: there are 2 hosts",
                "1: quorum-minimum-redundancy is unreliable while a peer has never been seen; write a number",
            ],
        ),
        ("options { quorum-minimum-redundancy 1; }", &["1: quorum-minimum-redundancy has no effect without quorum"]),
        (
            "options { on-suspended-primary-outdated force-secondary; on-no-quorum io-error; }",
            &["1: on-suspended-primary-outdated force-secondary needs on-no-quorum suspend-io: nothing is suspended; \
             on-no-quorum is written at main.conf:1:67"],
        ),
    ];
    for (sections, expected) in cases {
        assert_eq!(relation_findings(&format!("common {{ {sections} }}")), *expected, "{sections}");
    }
}

#[test]
fn inherited_options_are_linted_per_scope_and_reported_once() {
    let host = |number: u8, port: u16| {
        format!(
            "on h{number} {{ node-id {number}; device /dev/drbd{port}; disk /dev/sd{port}; address 10.0.0.{number}:{port}; }}"
        )
    };
    let resource = |name: &str, port: u16, more: &str| {
        let link = format!("connection {{ host h1; host h2; net {{ {more} }} }}");
        format!("resource {name} {{\n{} {}\n{link}\n}}\n", host(1, port), host(2, port))
    };
    let text = |more: &str| {
        let common = "common { net { ping-int 3; timeout 40; } }\n";
        format!("{common}{}{}", resource("a", 7001, more), resource("b", 7002, more))
    };
    let lints = |more: &str| -> Vec<String> {
        load_valid(&text(more)).lint(None, &supported_limits()).iter().map(ToString::to_string).collect()
    };
    let message = "timeout (4 s) must be lower than ping-int (3 s); ping-int is written at main.conf:1:16";
    assert_eq!(lints(""), [format!("main.conf:1:28: {message}")]);
    assert_eq!(lints("ping-int 5;"), [""; 0], "each connection overrides it");
    let lints = lints("ping-timeout 30;");
    assert_eq!(lints.len(), 3, "one lint for the resource and one for each connection: {lints:#?}");
}

#[test]
fn the_sample_file_is_a_configuration_and_stays_one_when_uncommented() {
    let sample = Config::sample_file();
    load_valid(&sample);
    // A description has a space after `#`, and an option has none. Options without a default show a placeholder.
    let is_option = |line: &&str| !line.trim_start().starts_with("# ") && !line.contains('…');
    let uncommented: Vec<String> = sample.lines().filter(is_option).map(|line| line.replace('#', "")).collect();
    let uncommented = uncommented.join("\n").replace("resource data {", "skip {");
    let config = load_valid(&uncommented);
    assert!(config.document().common.as_ref().is_some_and(|common| common.net.0.len() > 30), "{uncommented}");
}

/// Generates random sequences of the language's tokens, which reach deeper into the parser than arbitrary text.
fn random_tokens() -> impl Strategy<Value = String> {
    let words = [
        "resource",
        "common",
        "global",
        "net",
        "disk",
        "options",
        "on",
        "floating",
        "connection",
        "connection-mesh",
        "hosts",
        "host",
        "volume",
        "device",
        "minor",
        "meta-disk",
        "internal",
        "address",
        "ipv6",
        "port",
        "node-id",
        "protocol",
        "C",
        "skip",
        "include",
        "template-file",
        "proxy",
        "plugin",
        "inside",
        "stacked-on-top-of",
        "0",
        "1",
        "r",
        "a",
        "/dev/drbd0",
        "10.0.0.1",
        "7789",
        "{",
        "{",
        "}",
        "}",
        "}",
        "[",
        "]",
        ":",
        ";",
        ";",
        ";",
        "\"x y\"",
        "\"",
        "!",
        "99999999999999999999",
        "no-use-rle",
        "use-rle",
        "via",
        "#",
        "\n",
        "syncer",
        "rate",
        "handlers",
        "path",
    ];
    proptest::collection::vec(proptest::sample::select(words.to_vec()), 0..60).prop_map(|words| words.join(" "))
}

/// Removes comment lines, because a resource's position differs between a file and its dump.
fn without_comments(text: &str) -> String {
    text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn no_text_makes_the_parser_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200), tokens in random_tokens()) {
        let _ = Config::load("f", &MemoryFiles::single("f", bytes));
        let in_resource = format!("resource r {{ {tokens} }}");
        for text in [tokens, in_resource] {
            if let Ok(config) = load(&text) {
                let dump = config.dump("a");
                prop_assert_eq!(without_comments(&load_valid(&dump).dump("a")), without_comments(&dump));
                for resource in config.resources() {
                    let _ = config.resolve(&resource.name, "a");
                }
            }
        }
    }

    #[test]
    fn any_text_survives_being_quoted(text in "[^\n\r\\x00]{0,60}") {
        let written = format!("resource r {{ handlers {{ split-brain {}; }} {TWO} }}", dump::quoted(&text));
        let config = load_valid(&written);
        let resource = config.resolve("r", "alice").expect("alice is named");
        prop_assert_eq!(resource.handlers.get("split-brain"), Some(&text));
    }
}

#[test]
fn invalid_zone_long_device_name_and_too_many_hosts_are_refused() {
    let names: Vec<String> = (0..65).map(|number| format!("h{number}")).collect();
    for (inside, words) in [
        (r#"floating ipv6 [::1%";"]:1;"#.to_owned(), "not a valid IP address"),
        (format!(r#"device "drbd{}" minor 0;"#, "a".repeat(247)), "device name"),
        (format!("on {} {{ }}", names.join(" ")), "at most 64 hosts"),
    ] {
        let text = messages(&load(&format!("resource r {{ {inside} }}")).expect_err(&inside));
        assert!(text.contains(words), "{text}");
    }
}
