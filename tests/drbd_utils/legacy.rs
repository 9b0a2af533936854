//! Unusual statements that the real `drbdadm` accepts for a pair load here too, and `lint` says what becomes of them.

use std::process::{Command, Stdio};

use shimai::config::{Config, MemoryFiles, SupportedLimits};

const VERSION_8: &str = "8.4.11";
const VERSION_9: &str = "9.2.0";

/// A pair with more statements in the resource and in alice's section.
fn pair(resource: &str, host: &str) -> String {
    format!(
        "resource r {{ device minor 0; disk /dev/vg/r; meta-disk internal; {resource}
           on alice {{ address 10.0.0.1:7789; {host} }}
           on bob {{ address 10.0.0.2:7789; }} }}"
    )
}

/// Both tools accept the text, our dump reads back, and `lint` says these words (nothing, if they are empty).
#[track_caller]
fn accepted(version: &str, text: &str, remark: &str) -> Config {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let mut drbdadm = Command::new("drbdadm");
    drbdadm.env("__DRBD_NODE__", "stranger").env("DRBD_DRIVER_VERSION_OVERRIDE", version).stdin(Stdio::null());
    let output = drbdadm.arg("-c").arg(file.path()).arg("dump").output().expect("drbdadm (package drbd-utils)");
    assert!(output.status.success(), "{text}\n{output:?}");

    let load = |text: &str| {
        Config::load("r.res", &MemoryFiles::single("r.res", text)).unwrap_or_else(|e| panic!("{text}\n{e:?}"))
    };
    let config = load(text);
    assert_eq!(
        load(&config.dump("alice")).resolve("r", "alice").unwrap().peers,
        config.resolve("r", "alice").unwrap().peers
    );
    let lints = config.lint(Some("r"), &SupportedLimits { peers_max: 1, macs: Vec::new(), digests: vec!["crct10dif"] });
    let messages: String = lints.iter().map(|lint| lint.sentence.as_str()).collect();
    assert!(messages.contains(remark) && messages.is_empty() == remark.is_empty(), "{text}\n{messages}");
    config
}

#[test]
fn obsolete_options_are_ignored_with_a_remark() {
    accepted(VERSION_8, &pair("disk { use-bmbv; }", ""), "use-bmbv in section disk has no effect");
    for section in ["disk", "net", "startup", "handlers", "options", "proxy"] {
        for option in ["delay-probe-volume", "delay-probe-interval", "throttle-threshold", "hold-off-threshold"] {
            accepted(VERSION_8, &pair(&format!("{section} {{ {option} 4; }}"), ""), "is obsolete");
        }
    }
    accepted(VERSION_8, &pair("", "alternate-link-address 10.1.0.1:7789;"), "alternate-link-address is ignored");
}

#[test]
fn values_that_drbdadm_does_not_check_are_clamped() {
    for version in [VERSION_8, VERSION_9] {
        let config = accepted(version, &pair("disk { al-extents 65536; }", ""), "65534 is used instead");
        assert_eq!(config.resolve("r", "alice").unwrap().volumes[0].options.al_extents, 65_534);
    }
    for (options, limit) in [
        ("disk { disk-timeout 9000; }", 6000),
        ("disk { max-bio-bvecs 256; }", 128),
        ("disk { rs-discard-granularity 4M; }", 1 << 20),
        ("net { ping-timeout 0; }", 1),
        ("net { socket-check-timeout 600; }", 300),
        ("net { unplug-watermark 0; }", 1),
    ] {
        accepted(VERSION_8, &pair(options, ""), &format!("{limit} is used instead"));
    }
}

#[test]
fn unusual_placements_are_accepted() {
    for version in [VERSION_8, VERSION_9] {
        let config = accepted(version, &pair("", "disk { al-extents 3389; }"), "");
        let extents = |node| config.resolve("r", node).unwrap().volumes[0].options.al_extents;
        assert_eq!([extents("alice"), extents("bob")], [3389, 1237]);
        accepted(version, &format!("common {{ meta-disk internal; }} {}", pair("", "")), "is ignored in common");
        accepted(version, &pair("meta-disk internal;", ""), "the last value applies");
        accepted(version, pair("", "").trim_end_matches('}'), "no closing brace");
    }
    let text = pair("connection { address 10.0.0.1:7789; address 10.0.0.2:7789; }", "node-id 0;");
    let config = accepted(VERSION_9, &text.replace("on bob {", "on bob { node-id 1;"), "");
    assert_eq!(config.resolve("r", "alice").unwrap().peers[0].name, "bob");
}

#[test]
fn resources_written_by_linstor_share_the_placeholder_disk() {
    let resource = |name: &str, minor: u16| {
        format!(
            "resource \"{name}\" {{
               net {{ verify-alg \"crct10dif-pclmul\"; }}
               on \"alice\" {{ volume 0 {{ disk /dev/vg/{name}; meta-disk internal; device minor {minor}; }} node-id 0; }}
               on \"bob\" {{ volume 0 {{ disk /dev/drbd/this/is/not/used; meta-disk internal; device minor {minor}; }} node-id 1; }}
               connection {{ host \"alice\" address ipv4 10.0.0.1:{minor}; host \"bob\" address ipv4 10.0.0.2:{minor}; }} }}"
        )
    };
    accepted(VERSION_9, &(resource("r", 7000) + &resource("s", 7001)), "");
}
