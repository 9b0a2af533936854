//! Imports of small inputs in each dialect. `tests/golden/import.rs` runs the program on whole guides.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use super::*;
use shimai_cluster::commands::load;
use shimai_cluster::configuration::Configuration;

const AGENT: &str = r#"<resource-agent name="db"><actions><action name="start" timeout="120s"/>
<action name="stop" timeout="120s"/><action name="reload" timeout="5s"/><action name="status" timeout="5s" interval="9s"/>
<action name="monitor" timeout="30s" interval="20s" depth="0"/></actions></resource-agent>"#;

const PCS: &str = include_str!("../../../tests/golden/data/import/script.txt");
const CRM: &str = include_str!("../../../tests/golden/data/import/listing.crm");
const RGMANAGER: &str = include_str!("../../../tests/golden/data/import/cluster.conf");
const KEEPALIVED: &str = include_str!("../../../tests/golden/data/import/keepalived.conf");
const HARESOURCES: &str = "a 192.0.2.1/24/eth0 drbddisk::data Filesystem::/dev/drbd0::/srv::ext3 mysql\n";

fn import(text: &str) -> Imported {
    let mut importer = Importer::default();
    importer.name_device("/dev/drbd0".into(), "data/0".into());
    importer.read("f", text);
    importer.finish_with_agents(&["ocf:site:db".into()], &mut |_| AgentMetadata::parse(AGENT).ok())
}

fn commands(imported: &Imported) -> String {
    imported.text.lines().filter(|line| !line.starts_with('#')).flat_map(|line| [line, "\n"]).collect()
}

/// The input imports whole, the result loads, and it has the expected parts in order. `!` marks a part it must not
/// have.
#[track_caller]
fn check(text: &str, expected: &[&str]) {
    let imported = import(text);
    assert_eq!(imported.left_out, [""; 0], "{text}");
    load(&Configuration::default(), &imported.text).unwrap();
    let all = commands(&imported);
    let mut rest = all.as_str();
    for part in expected {
        match part.strip_prefix('!') {
            Some(absent) => assert!(!all.contains(absent), "{absent:?} is in:\n{all}"),
            None => rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing in:\n{all}")).1,
        }
    }
}

#[test]
fn invalid_input_is_reported_and_changes_nothing() {
    let bomb = r#"<!DOCTYPE c [<!ENTITY a "aaaa"><!ENTITY b "&a;&a;&a;"><!ENTITY f SYSTEM "/etc/passwd">]><cluster name="&b;&f;"/>"#;
    for (text, why) in [
        (bomb, "f: LEFT-OUT: line 1"),
        ("<cluster name='x'><clusternodes><clusternode name='a'/>", "f: LEFT-OUT"),
        (&"<cluster>".repeat(100_000), "f: LEFT-OUT"),
        ("totem {\n}\nnodelist {\n node {\n name: a\n", "f:4: LEFT-OUT: this block is not closed"),
        ("vrrp_instance A {\n}\n}", "f:3: LEFT-OUT: unmatched closing brace"),
        (&"totem {\n".repeat(100_000), "f:17: LEFT-OUT"),
        ("ls\npcs resource create x 'Dummy", "f:2: LEFT-OUT: the quote"),
        ("pcs constraint location nothing prefers a", "f:1: LEFT-OUT: there is no resource \"nothing\""),
        ("sudo -E /usr/sbin/pcs stonith create f fence_ipmilan password=$PW", "the value of $PW is not known"),
        ("A=$(hostname)\npcs node standby $A", "f:2: LEFT-OUT: the value of $A"),
        ("A=a\nif [ -f x ]; then A=b; fi\npcs node standby $A", "f:3: LEFT-OUT: the value of $A"),
        ("pcs resource create ip IPaddr2 ip=<your address>", "<your address>"),
        ("pcs resource create ip IPaddr2 ip={{ address }}", "ip={{"),
        ("f() {\npcs node standby a\n}", "the function f is never called"),
        ("Resource: a (class=ocf provider=heartbeat type=Dummy)", "pcs cluster cib"),
        ("op monitor interval=5", "seems to continue a command"),
        ("retry 3 pcs property set stonith-enabled=false", "inside other text"),
        ("cibadmin --modify --xml-text '<a/>'", "cibadmin --query"),
        ("crm configure load update other.crm", "other.crm, which is not among"),
        ("crm configure primitive f stonith:external/ssh", "external/ssh"),
        ("#!/bin/sh\nf() { f; f; }\nf", "commands"),
        (&"pcs node standby a\n".repeat(STEPS_MAX + 1), "5001 commands"),
    ] {
        let imported = import(text);
        assert_eq!(commands(&imported), "", "{why}");
        assert!(imported.left_out.concat().contains(why), "{why}: {:?}", imported.left_out);
    }
}

#[test]
fn input_without_changes_is_reported() {
    for text in ["", "hello", "pcs status\npcs resource standards\ncrm configure show", "# pcs node standby a"] {
        assert!(import(text).remarks.concat().contains("contains no cluster configuration"), "{text}");
    }
}

#[test]
fn unsupported_part_is_left_out_without_its_resource() {
    for (text, why, kept) in [
        ("primitive a Dummy meta remote-node=x priority=1", "remote-node=x", "priority=1"),
        ("pcs resource create a db op monitor interval=5 on-fail=restart-container", "on-fail", "interval=5s"),
        ("primitive a Dummy\ngroup g a b", "\"b\"", "--group g"),
        ("pcs property set shutdown-lock=true batch-limit=3", "shutdown-lock", "batch-limit=3"),
        ("if [ -f x ]; then\npcs node standby a\nelse\npcs node standby b\nfi", "f:1: LEFT-OUT", "a standby=on"),
        ("primitive a Dummy\nprimitive b Dummy\norder o inf: a b\norder p inf: b a\ngroup g b", "f:4", "--group g"),
    ] {
        let imported = import(text);
        assert!(matches!(&imported.left_out[..], [only] if only.contains(why)), "{text}: {:?}", imported.left_out);
        assert!(commands(&imported).contains(kept), "{}", imported.text);
    }
}

#[test]
fn hash_is_a_prompt_only_where_all_commands_have_one() {
    check("# pcs property set stonith-enabled=false\n#root@a# pcs node standby a", &["!shimai"]);
    check("# pcs resource create a db\n# pcs resource disable a", &["create a", "target-role=Stopped"]);
    check("# pcs resource create a db\npcs resource create b db", &["create b", "!create a"]);
    check("#!/bin/sh\n# pcs resource create a db", &["!shimai"]);
}

#[test]
fn transcripts_skip_output_and_failed_commands() {
    let text = "[root@a ~]# pcs resource create a db \\ \n\n> x=1\n  op monitor interval=7\n[root@a ~]# pcs resource create b db\n\
                Error: unable to get cib\n[root@a ~]# pcs resource\n a (ocf::site:db): Started\nIt's running.\n\
                a:~ # crm configure\ncrm(live/a)configure# primitive c Dummy \\\n   > params y=2\ncrm(live)resource# stop c";
    check(
        text,
        &[
            "create a ocf:site:db x=1 op monitor interval=7s",
            "create c ocf:heartbeat:Dummy y=2",
            "Stopped",
            "!create b",
        ],
    );
}

#[test]
fn conditions_on_known_values_are_evaluated() {
    let text = "for n in a b c; do\nif [ $n = a ]; then pcs node standby $n\nelif [ $n = b ]; then :\nelse pcs node maintenance $n; fi\ndone";
    check(text, &["a standby=on", "c maintenance=on", "!add b"]);
    check("f() { pcs node standby $1; }\nfunction g { f a; }\ng", &["a standby=on"]);
    assert!(!import("for n in a b; do [ $n = a ] && continue; pcs node standby $n; done").left_out.is_empty());
    assert!(import("A=$(cat x)\npcs node standby ${A:-a}").left_out.concat().contains("is not known"));
}

#[test]
fn xml_in_a_quoted_mail_keeps_its_attributes() {
    check(
        "Hello\n> <rm><service name='s'\n> recovery='disable'><ip address='192.0.2.1'/></service>\n> </rm>",
        &["recovery=disable"],
    );
}

#[test]
fn statements_without_a_prompt_are_read_and_prose_is_not() {
    check(
        "crm configure primitive a Dummy\ngroup g a\norder the resources so that they start\nlocation l g 5: n",
        &["--group g", "add l g n 5"],
    );
}

#[test]
fn resource_defaults_override_the_properties_of_pacemaker_1() {
    check(
        "pcs resource defaults resource-stickiness=5\npcs property set default-resource-stickiness=7",
        &["stickiness=5"],
    );
}

#[test]
fn text_around_an_xml_document_is_not_lost() {
    let nodes = "<cluster name='c'><clusternodes><clusternode name='n'/></clusternodes></cluster>";
    check(&format!("{nodes}\n$ pcs resource create a db"), &["node add n", "create a"]);
    assert!(import(&nodes.repeat(2)).left_out.concat().contains("only the first XML document"));
    let resources = "<resources><primitive id='a' class='lsb' type='x'/></resources>";
    check(
        &format!("<cib><configuration>{resources}</configuration><status><x inter val='0'/></status></cib>"),
        &["create a lsb:x"],
    );
}

#[test]
fn unknown_node_names_in_cluster_setup_are_only_a_warning() {
    check("pcs cluster setup lab $NODES\npcs resource create a db", &["create a", "!node add"]);
}

#[test]
fn listing_replaces_what_was_typed_before_it() {
    let text = "$ crm configure primitive a Dummy x=1\n$ crm configure location l a 5: n\n$ crm configure show\n\
                primitive a Dummy \\\n\tparams x=2\nlocation l a 7: n";
    check(text, &["create a ocf:heartbeat:Dummy x=2", "add l a n 7", "!n 5"]);
}

#[test]
fn pcs_adds_recommended_operations_and_crm_adds_none() {
    let all = "ocf:site:db op start timeout=2min op stop timeout=2min op monitor interval=20s timeout=30s\n";
    check("pcs resource create a DB --wait=30", &[all]);
    check("pcs resource create a db --no-default-ops", &["db op monitor interval=20s timeout=30s\n"]);
    check(
        "pcs resource create a db op monitor op stop on-fail=block",
        &["interval=1min op stop on-fail=block op start timeout=2min"],
    );
    check("pcs resource create a db\npcs resource update a op monitor interval=3", &["op monitor interval=3s\n"]);
    check("pcs resource create a systemd:x", &["op start timeout=100s"]);
    check(
        "primitive a db op stop timeout=20 op start\nop_defaults timeout=600",
        &["op stop timeout=20s op start --no-default-ops"],
    );
    assert!(import("pcs resource create a ping").remarks.concat().contains("ocf:pacemaker:ping is not installed here"));
}

#[test]
fn clones_get_the_names_and_options_of_each_pcs_version() {
    for (text, expected) in [
        ("--master meta master-max=2", "promotable a-master promoted-max=2"),
        ("--clone interleave=true", "clone a-clone interleave=true"),
        ("promotable notify=true --disabled", "promotable a-clone target-role=Stopped notify=true"),
        ("clone both meta priority=1", "meta priority=1 clone both\n"),
        ("\npcs resource master both a notify=true", "promotable both notify=true"),
        ("\npcs resource master a", "promotable a-master"),
        ("clone\npcs resource update a-clone clone-max=2", "clone a-clone clone-max=2"),
    ] {
        check(&format!("pcs resource create a db {text}"), &[expected]);
    }
}

#[test]
fn constraints_mean_what_their_tool_means() {
    for (text, expected) in [
        ("pcs constraint order promote a-clone then b-clone", "then start b"),
        ("crm configure order o a-clone:promote b-clone", "then promote b"),
        (
            "pcs constraint colocation add c a-clone -INFINITY with-rsc-role=Master",
            "add c with Promoted a-clone -INFINITY",
        ),
        ("pcs constraint colocation add slave a-clone with c 50", "add Unpromoted a-clone with c 50"),
        ("pcs constraint location c prefers n=5\npcs constraint location c avoids n", "1\nshimai resource"),
        ("pcs constraint order c then a-clone\npcs constraint order remove c", "!constraint"),
        ("pcs constraint location regexp%clone prefers n", "location b-clone prefers n"),
        ("crm configure colocation k inf: c b-clone a-clone:Master", "set c b-clone set a-clone role=Promoted"),
        (
            "crm configure order o 0: [ a-clone b-clone ] c",
            "sequential=false require-all=false set c setoptions kind=Optional",
        ),
        (
            "crm configure location l c rule -inf: not_defined p or p number:lte 0 rule p: defined p",
            "id=l-1 score-attribute=p",
        ),
        (
            "crm configure location l c rule 5: date spec hours=9-16 and #uname eq n",
            "date-spec hours=9-16 and '#uname' eq n",
        ),
        ("crm configure tag t a-clone c\ncrm configure location l t 5: n", "add l-c c n 5"),
        ("crm configure order o : c a-clone", "order c then a-clone id=o"),
        ("cibadmin -C -X '<rsc_location id=\"l\" rsc=\"c\" node=\"n\" score=\"5\"/>'", "add l c n 5"),
        ("sudo -u root sh -c 'true; pcs constraint order c then a-clone'", "order c then a-clone"),
        ("pcs constraint colocation add c a-clone\nINFINITY with-rsc-role=Master", "add c with Promoted a-clone"),
        ("crm resource move c n", "add cli-prefer-c c n INFINITY\n"),
        ("crm configure location l c 5: n\ncrm configure group g c", "add l g n 5"),
        ("crm configure delete a-clone", "!a-clone"),
    ] {
        let resources =
            "pcs resource create a db promotable\npcs resource create b db promotable\npcs resource create c db";
        check(&format!("{resources}\n{text}"), &[expected]);
    }
}

#[test]
fn options_of_cluster_setup_are_not_nodes() {
    for text in
        ["--name lab a b --transport udpu --token 5000 --start", "lab a addr=192.0.2.1 b totem token=5 --wait=9"]
    {
        assert_eq!(
            commands(&import(&format!("pcs cluster setup {text}"))),
            "shimai node add a id=1\nshimai node add b id=2\n"
        );
    }
}

#[test]
fn script_with_variables_loops_and_documents_is_imported() {
    let expected = [
        "node attribute alpha site=east",
        "no-quorum-policy=freeze",
        "resource-stickiness=100",
        "stonith create fence-alpha fence_ipmilan ip=alpha-bmc pcmk_host_list=alpha pcmk_reboot_action=off",
        "stonith create fence-bravo",
        "create data volume drbd_resource=data",
        "create files-disk disk device=/dev/drbd0 volume=data/0",
        "create address ocf:heartbeat:IPaddr2 cidr_netmask=24 ip=192.0.2.10",
        "create web systemd:nginx",
        "colocation add shop with Promoted both INFINITY",
    ];
    check(PCS, &expected);
}

#[test]
fn listing_in_any_order_is_imported() {
    let expected = [
        "stonith-action=off",
        "op defaults timeout=10min",
        "create pool-disk disk device=/dev/drbd0 volume=data/0",
        "create pool ocf:heartbeat:LVM volgrpname=pool",
        "promotable both",
        "stonith create power fence_ipmilan ip=192.0.2.9 lanplus=1 pcmk_host_list=alpha",
        "level add 1 alpha power",
    ];
    check(CRM, &expected);
}

#[test]
fn one_disk_serves_all_users_of_a_device() {
    let text = "primitive d ocf:linbit:drbd drbd_resource=data\nms m d\nprimitive a iSCSILogicalUnit path=/dev/drbd0\n\
                primitive b Dummy options=\"-f /dev/drbd0\"";
    check(text, &["create a-disk disk", "!b-disk", "add a with a-disk", "add b with a-disk", "order a-disk then b"]);
    check(
        "pcs resource create a Filesystem device=/dev/drbd/by-res/r/1 --group g",
        &["volume=r/1", "add g with Promoted r-clone"],
    );
    check(
        "resource r { volume 2 { device minor 7; } }\npcs resource create a Filesystem device=/dev/drbd7",
        &["volume=r/2"],
    );
}

#[test]
fn constraint_of_the_fence_peer_handler_gets_a_warning() {
    let text = "primitive d drbd\nms m d\nlocation drbd-fence-by-handler-r-m m rule $role=Master -inf: #uname ne a";
    assert!(import(text).remarks.concat().contains("shimai constraint remove drbd-fence-by-handler-r-m"));
}

#[test]
fn groups_keep_their_order() {
    let text = "primitive ip IPaddr2 ip=192.0.2.1\nprimitive fs Filesystem\nprimitive db mysql options=--bind=192.0.2.1\ngroup g ip fs db";
    check(text, &["create ip", "create fs", "create db"]);
    let repeated =
        "pcs resource create a db --group g\npcs resource create b db group g\npcs resource create a db --group g";
    check(
        &format!("{repeated}\nStop it with the `pcs resource disable` and `pcs resource enable` commands."),
        &["create a", "--group g", "create b", "--group g"],
    );
    assert!(import(text).remarks.concat().contains("resource group add g ip --after fs"));
}

#[test]
fn cluster_conf_keepalived_and_haresources_are_imported() {
    let expected = [
        "pcmk_host_map=alpha:guest1",
        "volume drbd_resource=data",
        "create shop-files-disk disk",
        "exec monitor='/usr/local/sbin/till status || exit 7'",
        "exportfs clientspec=192.0.2.0/24 directory=/srv",
        "colocation add shop with Promoted",
        "domain create shop-domain",
    ];
    check(RGMANAGER, &expected);
    check(
        KEEPALIVED,
        &["192.0.2.1/24 interface=eth0", "--group GATE", "destination=default", "198.51.100.1/24", "--group GATE"],
    );
    check(
        HARESOURCES,
        &["volume drbd_resource=data", "cidr_netmask=24 ip=192.0.2.1 nic=eth0", " disk ", "lsb:mysql", "prefers a=100"],
    );
}

#[test]
fn failure_in_a_long_input_affects_only_its_line() {
    let mut lines: Vec<String> = (0..600).map(|number| format!("pcs resource create r{number} db")).collect();
    lines[300] = "pcs constraint order r1 then r2 kind=Sometimes".into();
    let imported = import(&lines.join("\n"));
    assert!(matches!(&imported.left_out[..], [only] if only.starts_with("f:301: ")), "{:?}", imported.left_out);
    assert_eq!(commands(&imported).lines().count(), 599);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..ProptestConfig::default() })]

    #[test]
    fn damaged_input_gives_commands_that_load(
        seed in select(&[PCS, CRM, RGMANAGER, KEEPALIVED, HARESOURCES][..]),
        at: Index,
        cut in 0..12usize,
        fragment in select(&["", " ", "\n", "'", "\"", "\\\n", "=", ":", "$", "{", "}", "(", ";", "<<", "\u{2013}", " op "][..]),
    ) {
        let at = at.index(seed.len() - cut);
        let imported = import(&[&seed[..at], fragment, &seed[at + cut..]].concat());
        prop_assert!(load(&Configuration::default(), &imported.text).is_ok(), "{}", imported.text);
    }

    #[test]
    fn pasting_does_not_change_the_result(
        prompt in select(&["", "$ ", "# ", "[root@a ~]# ", "me@a:~$ sudo ", "\u{1b}[32ma:~ #\u{1b}[0m ", "    "][..]),
        blank in select(&[" ", "\t", "\u{a0}", "  ", " \\\n  "][..]),
        quotes in select(&[("\"", "\""), ("\u{201c}", "\u{201d}"), ("'", "'"), ("\u{2018}", "\u{2019}")][..]),
        dash in select(&["--", "\u{2013}", "\u{2014}"][..]),
        end in select(&["\n", "\r\n", "\r", "\nsome output\n", " # comment\n"][..]),
    ) {
        let typed = "pcs resource create a db~x=<1 2>~%group g|crm configure primitive b Dummy~params y=<3 4>|";
        let write = |prompt: &str, blank: &str, (open, close): (&str, &str), dash: &str, end: &str| {
            let line = |line: &str| line.replace('~', blank).replace('<', open).replace('>', close).replace('%', dash);
            typed.split_terminator('|').map(|text| [prompt, &line(text), end].concat()).collect::<String>()
        };
        prop_assume!(end != "\r" || !blank.contains('\n'));
        let plain = commands(&import(&write("", " ", ("\"", "\""), "--", "\n")));
        prop_assert_eq!(plain.lines().count(), 2);
        prop_assert_eq!(commands(&import(&format!("\u{feff}{}", write(prompt, blank, quotes, dash, end)))), plain);
    }
}

#[test]
fn result_that_cannot_load_or_run_gets_a_warning() {
    let heuristic = "<cluster name='lab'><quorumd><heuristic program='/bin/uplink'/></quorumd></cluster>";
    for (text, warning) in [
        ("pcs resource create locks ocf:pacemaker:controld clone", "locks: warning: controld cannot run"),
        ("pcs resource create f Filesystem device=/dev/a directory=/a fstype=gfs2", "f: warning: gfs2 cannot run"),
        ("primitive pill stonith:external/sbd", "pill: warning: the fence device has no disk"),
        ("primitive pill stonith:external/sbd params sbd_device=/dev/a size=1", "poison-pill has no parameter size"),
        ("pcs resource create web systemd:nginx port=80", "will need --force: systemd:nginx has no parameter"),
        ("pcs node attribute a terminate=true", "will refuse this file: the attribute terminate"),
        (heuristic, "the heuristic \"/bin/uplink\" is not imported"),
        ("totem {\n}\nquorum {\n device {\n heuristics {\n mode: on\n }\n }\n}", "quorum-exec"),
    ] {
        let imported = import(text);
        assert!(imported.remarks.concat().contains(warning), "{text}: {imported:?}");
    }
    for text in [PCS, CRM, RGMANAGER, KEEPALIVED, HARESOURCES] {
        let mut remarks = import(text).remarks;
        remarks.retain(|it| it.contains("`config load` will") && !it.contains("is not installed"));
        assert_eq!(remarks, [""; 0]);
    }
}

#[test]
fn options_of_pacemaker_3_keep_their_values() {
    let cib = "<cib validate-with='pacemaker-4.0'><configuration><crm_config><cluster_property_set id='s'>\
        <nvpair id='a' name='fencing-enabled' value='false'/><nvpair id='b' name='stonith-enabled' value='true'/>\
        </cluster_property_set></crm_config></configuration></cib>";
    for text in [cib, "pcs property set fencing-enabled=false", "crm configure property fencing-enabled=false"] {
        check(text, &["stonith-enabled=false"]);
    }
}

#[test]
fn recovery_options_of_operations_are_imported() {
    for create in ["pcs resource create a Dummy", "primitive a Dummy"] {
        let text = format!("{create} op monitor interval=5 timeout-retries=2 op stop interval=0 kill-leftovers=false");
        check(&text, &["timeout-retries=2", "kill-leftovers=false"]);
    }
}
