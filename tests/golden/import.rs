//! Tests `shimai import` on the guide excerpts in `data/guides`.

use shimai::cluster::configuration::Configuration;
use shimai::cluster::{cib, commands};
use shimai::pacemaker::foreign;
use std::fs;
use std::process::Command;

const GUIDES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/data/guides");

/// Runs `shimai import` with the arguments `line` and an extra file containing `extra_file`. Returns the exit code, the
/// remarks, and the cluster configuration if one was written.
fn import(line: &str, extra_file: &str) -> (i32, String, Option<String>) {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("own"), extra_file).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_shimai"));
    command.current_dir(GUIDES).args(["import", "-o"]).arg(dir.path()).args(line.split_whitespace());
    let output = command.arg(dir.path().join("own")).output().unwrap();
    let written = fs::read_to_string(dir.path().join("cluster.shimai")).ok();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap(), written)
}

/// Returns the guide's resource file, renamed to `webdata` as in its other chapter.
fn resource() -> String {
    fs::read_to_string(format!("{GUIDES}/data.res")).unwrap().replace("resource data", "resource webdata")
}

fn loaded(text: &str) -> Configuration {
    commands::load(&Configuration::default(), text).unwrap().configuration
}

#[test]
fn every_hazard_of_the_guides_is_named_by_its_code() {
    let files = "setup.txt web.txt gfs2.txt database.txt fencing.txt runbook.txt keepalived.conf corosync.conf hosts";
    let (_, remarks, _) = import(files, &resource().replace("ha-node1", "ha01-1-heartbeat"));
    let fixes: [(&str, &str); 15] = [
        ("UNSAFE-2NODE", "add an arbiter"),
        ("DUAL-PRIMARY", "promoted-max=2"),
        ("SB-DISCARD", "configure fencing"),
        ("VIP-FIRST", "VirtualIP --after WebServer"),
        ("BLIND-INVALIDATE", "shimai why"),
        ("VRRP-PASSWORD", "needs no password"),
        ("VRRP-ONE-SIDED", "the same scripts"),
        ("SECRET", "read it from a file"),
        ("HOST-ADDRESS", "correct the wrong one"),
        ("NO-AUTH", "secauth: on"),
        ("NOT-AT-BOOT", "pcs cluster enable"),
        ("PROC-DRBD", "shimai proc"),
        ("WRONG-RULE", "more than half"),
        ("VIP-OF-REPLICAS", "symmetrical=false"),
        ("OLD-WORDS", "Promoted and Unpromoted"),
    ];
    for (code, fix) in fixes {
        let page = include_str!("../../docs/reference/lint.md");
        assert!(page.contains(&format!("\n| `{code}` | ")), "{code} is not documented");
        let (_, remark) = remarks.split_once(&format!("{code}: ")).unwrap_or_else(|| panic!("{code}:\n{remarks}"));
        // A suggested command is on its own indented line.
        let remark = remark.replace("\n  ", " ");
        assert!(remark.lines().next().unwrap().contains(fix), "{code} lacks {fix:?}:\n{remarks}");
    }
}

#[test]
fn the_web_cluster_keeps_its_order_and_gets_its_device() {
    let (exit, remarks, text) = import("setup.txt web.txt", &resource());
    assert_eq!(exit, 0, "{remarks}");
    let text = text.unwrap();
    let members =
        text.lines().filter(|line| line.ends_with("--group WebGroup")).map(|line| line.split(' ').nth(3).unwrap());
    assert_eq!(members.collect::<Vec<_>>(), ["VirtualIP", "WebFS-disk", "WebFS", "WebServer"]);
    assert!(text.contains("WebData volume drbd_resource=webdata") && !text.contains("ignore"), "{text}");
}

#[test]
fn each_kind_of_file_becomes_commands_that_load() {
    let cib = cib::write(&loaded("node add a\nresource create d ocf:linbit:drbd drbd_resource=r promotable"));
    for (files, extra_file, expected) in [
        ("", cib.as_str(), &["create d volume drbd_resource=r"][..]),
        ("corosync.conf", "", &["on ha01-1-heartbeat: shimai cluster init ha", "node add ha02-1-heartbeat"]),
        ("keepalived.conf", "", &["vip address=192.168.1.100/24 interface=eth0"]),
        (
            "data.res shown.crm",
            "",
            &[
                "add files with Promoted ms-data INFINITY",
                "promote ms-data then start files",
                "add home files ha-node1 50",
                "score=-INFINITY role=Promoted '#uname' ne ha-node2",
                "stonith create power",
                "order files-disk then files",
                "no-quorum-policy=freeze",
            ],
        ),
        ("--partial web.txt crm.txt", "", &["add WebServer with VirtualIP INFINITY", "order VirtualIP then WebServer"]),
        (
            "cluster.conf",
            "",
            &[
                "quorum votes a 2",
                "level add 1 a left-a-1-1 right-a-1-2\n",
                "east ordered restricted failback a b:2",
                "max-restarts=3 per=5min",
                "foo-myfs/foo-script_child:independent",
                "vip address=10.1.1.2",
            ],
        ),
    ] {
        let (exit, remarks, text) = import(files, extra_file);
        assert_eq!(exit, 0, "{files}: {remarks}");
        let text = text.unwrap();
        loaded(&text);
        expected.iter().for_each(|part| assert!(text.contains(part), "{part}:\n{text}"));
    }
}

#[test]
fn the_resource_that_is_written_is_the_one_that_was_read() {
    let dir = tempfile::tempdir().unwrap();
    let given = format!("{GUIDES}/data.res");
    let shimai = |args: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_shimai")).current_dir(&dir).args(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().lines().filter(|line| !line.starts_with('#')).collect::<String>()
    };
    shimai(&["import", "-o", ".", &given]);
    let [written, read] = ["drbd.conf", &given].map(|file| shimai(&["--node=ha-node1", "-c", file, "dump", "data"]));
    assert!(written == read && read.contains("on ha-node2"), "{written}\n{read}");
}

#[test]
fn resource_with_three_hosts_gets_a_note_on_how_to_start_it_or_why_it_cannot_run() {
    for (protocol, expected) in [("C", "run `shimai primary --force r0`"), ("B", "r0 cannot run as it is")] {
        let host = |id| format!("on n{id} {{ node-id {id}; address 192.0.2.{}:7789; }}\n", id + 1);
        let text = format!(
            "resource r0 {{ device minor 0; disk /dev/vdb; meta-disk internal; net {{ protocol {protocol}; }}\n{}\
             connection-mesh {{ hosts n0 n1 n2; }} }}",
            [0, 1, 2].map(host).concat()
        );
        let (_, remarks, _) = import("", &text);
        assert!(remarks.contains(expected), "{remarks}");
    }
}

#[test]
fn half_a_configuration_is_not_written() {
    for (files, extra_file, why) in
        [("web.txt", "", "no resource provides /dev/drbd0"), ("setup.txt", "resource a { protocol C;", "own:1")]
    {
        let (exit, remarks, text) = import(files, extra_file);
        assert!(exit == 10 && text.is_none() && remarks.contains(why), "{exit}: {remarks}");
    }
}

#[test]
fn import_result_loads_with_any_one_word_removed() {
    for file in ["cluster.conf", "corosync.conf", "keepalived.conf", "shown.crm", "web.txt"] {
        let text = fs::read_to_string(format!("{GUIDES}/{file}")).unwrap();
        let parts: Vec<&str> = text.split_inclusive([' ', '\n']).collect();
        for place in (0..parts.len()).filter(|place| parts[*place] != " ") {
            let mut importer = foreign::Importer::default();
            importer.read(file, &(parts[..place].concat() + &parts[place + 1..].concat()));
            loaded(&importer.finish().text);
        }
    }
}

#[test]
fn pcs_commands_get_the_provider_and_timeouts_of_the_installed_agent() {
    use std::os::unix::fs::PermissionsExt;

    let root = tempfile::tempdir().unwrap();
    let provider = root.path().join("resource.d/site");
    let input = root.path().join("input");
    fs::create_dir_all(&provider).unwrap();
    let metadata = "<resource-agent name='db'><actions><action name='stop' timeout='7min'/></actions></resource-agent>";
    fs::write(provider.join("db"), format!("#!/bin/sh\necho \"{metadata}\"\n")).unwrap();
    fs::set_permissions(provider.join("db"), fs::Permissions::from_mode(0o755)).unwrap();
    // As Notepad saves it: UTF-16 with a byte order mark.
    let text = "\u{feff}pcs resource create shop db\r\n";
    fs::write(&input, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_shimai"));
    let output = command.env("OCF_ROOT", root.path()).arg("import").arg(input).output().unwrap();
    let expected = "shimai resource create shop ocf:site:db op stop timeout=7min op monitor interval=1min\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{output:?}");
}

#[test]
fn second_corosync_ring_is_kept_or_reported() {
    let conf = |ring: &str| format!("nodelist {{\n node {{\n name: a\n {ring}\n ring0_addr: 10.0.0.1\n }}\n}}\n");
    let kept =
        ["ring1_addr: 10.1.0.1", "ring1_addr:10.1.0.1 <- new", "see the wiki\nring1_addr: 10.1.0.1 # ring2_addr"];
    for text in kept.map(conf).into_iter().chain(["pcs cluster setup c a addr=10.0.0.1 addr=10.1.0.1".to_owned()]) {
        let (_, remarks, written) = import("", &text);
        assert!(written.unwrap().contains("--address 10.0.0.1 --address 10.1.0.1"), "{text}");
        assert!(!remarks.contains("is dropped"), "{text}{remarks}");
    }
    let dropped = [
        "ring1_addr: a-private",
        "ring1_addr: 10.1.0.1, the cable",
        "ring1_addr: (new) 10.1.0.1",
        "ring1_addr:\n10.1.0.1",
        "new! ring1_addr: 10.1.0.1",
        "nodeid: 1 ring1_addr: 10.1.0.1",
        "note {\nring1_addr: 10.1.0.1\n}",
    ];
    let cman = r#"<cluster name="c"><clusternodes><clusternode name="a"><altname name="b"/></clusternode></clusternodes></cluster>"#;
    for text in dropped.map(conf).into_iter().chain(["pcs cluster setup --name c a,a-private", cman].map(String::from))
    {
        let (_, remarks, _) = import("", &text);
        assert!(remarks.contains("is dropped"), "{text}{remarks}");
    }
}
