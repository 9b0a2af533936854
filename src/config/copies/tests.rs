//! Tests of the copy set that a configuration describes.

use shimai_model::copies::CopySet;

use crate::{Config, MemoryFiles, SupportedLimits};

const MESH: &str = "connection-mesh { hosts a b c; }";
const FAR: &str =
    "connection { host a; host d; net { protocol A; } } connection { host b; host d; net { protocol A; } }
                   connection { host c; host d; net { protocol A; } }";

/// `hosts` has one letter per host. A capital letter is a diskless host.
fn config(hosts: &str, sections: &str) -> Config {
    let host = |(id, letter): (usize, char)| {
        let disk = if letter.is_uppercase() { "none" } else { "/dev/x" };
        format!("on {} {{ node-id {id}; address 10.0.0.{}:7789; disk {disk}; }}", letter.to_ascii_lowercase(), id + 1)
    };
    let hosts: String = hosts.chars().enumerate().map(host).collect();
    let text = format!("resource r {{ device minor 0; meta-disk internal; {hosts} {sections} }}");
    Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|errors| panic!("{errors:?}"))
}

fn copy_set(hosts: &str, sections: &str) -> Result<CopySet, super::CopySetError> {
    config(hosts, sections).copy_set("r")
}

#[test]
fn resource_is_multi_copy_with_three_hosts_or_a_quorum() {
    let is_multi_copy = |hosts, sections| config(hosts, sections).resolve("r", "a").unwrap().is_multi_copy();
    assert!(is_multi_copy("abc", MESH) && is_multi_copy("ab", "options { quorum 1; }"));
    assert!(!is_multi_copy("ab", "") && !is_multi_copy("a", "options { quorum 1; }"));
}

#[test]
fn minimum_follows_quorum_redundancy_and_diskless_hosts() {
    for (hosts, options, expected) in [
        ("abc", "", 1),
        ("abc", "quorum-minimum-redundancy 3;", 1),
        ("abc", "quorum majority;", 2),
        ("abc", "quorum all;", 3),
        ("abc", "quorum 1; quorum-minimum-redundancy majority;", 2),
        ("abC", "quorum majority;", 1),
        ("abC", "quorum majority; quorum-minimum-redundancy all;", 2),
    ] {
        let set = copy_set(hosts, &format!("{MESH} options {{ {options} }}")).unwrap();
        assert_eq!(set.minimum(0), expected, "{hosts}: {options}");
    }
}

#[test]
fn protocol_a_separates_sites_and_a_small_site_needs_only_its_own_copies() {
    let set = copy_set("dabc", &format!("{MESH} {FAR} options {{ quorum 2; }}")).unwrap();
    assert_eq!(["a", "b", "c", "d"].map(|node| set.site_of(node).unwrap()), [1, 1, 1, 0]);
    assert_eq!((set.minimum(0), set.minimum(1), set.node_ids()), (1, 2, 0b1111));
}

#[test]
fn diskless_hosts_need_no_connection_to_each_other() {
    let set = copy_set(
        "abCD",
        "connection-mesh { hosts a b c; } connection { host a; host d; } connection { host b; host d; }",
    );
    assert_eq!(set.unwrap().node_ids(), 0b11);
}

#[test]
fn unsupported_configuration_is_refused_with_the_way_forward() {
    let chain = "connection { host a; host b; } connection { host b; host c; }";
    let mixed = format!("{chain} connection {{ host a; host c; net {{ protocol A; }} }}");
    let shared_ip = "connection { host a; host b; } connection { host a; host c address 10.0.0.2:7790; }
                     connection { host b; host c; }";
    let with_mesh = |sections: &str| format!("{MESH} {sections}");
    for (hosts, sections, expected) in [
        ("abc", chain.to_owned(), "no connection between a and c"),
        ("abc", mixed, "the protocol between b and c does not fit"),
        ("abc", shared_ip.to_owned(), "a cannot tell the connections of b and c apart"),
        ("abc", with_mesh("net { protocol B; }"), "use protocol C, or A"),
        ("abc", with_mesh("net { allow-two-primaries; }"), "set allow-two-primaries no"),
        ("abc", with_mesh("net { fencing resource-only; }"), "set fencing dont-care"),
        ("abc", with_mesh("options { quorum 4; }"), "needs 4 synchronous copies"),
        ("abcD", with_mesh(FAR), "the diskless host d belongs to no site"),
        ("aBC", MESH.to_owned(), "resource r: "),
        ("abcdef", "connection-mesh { hosts a b c d e f; }".to_owned(), "resource r: "),
        ("abcdEFGHI", "connection-mesh { hosts a b c d e f g h i; }".to_owned(), "has 9 hosts, and the limit is 8"),
    ] {
        let error = copy_set(hosts, &sections).expect_err(&sections).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn lint_names_a_resource_that_cannot_lose_one_copy() {
    let limits = SupportedLimits { peers_max: 7, macs: Vec::new(), digests: Vec::new() };
    let lints = |hosts, sections: &str| {
        config(hosts, sections).lint(None, &limits).iter().map(ToString::to_string).collect::<String>()
    };
    assert!(lints("abc", &format!("{MESH} net {{ protocol A; }}")).contains("cannot fail over"));
    assert!(
        lints("abcd", &format!("{MESH} {FAR} options {{ quorum 3; }}")).contains("stops writing when one copy is lost")
    );
    assert!(!lints("abC", &format!("{MESH} options {{ quorum majority; }}")).contains("resource r "));
}
