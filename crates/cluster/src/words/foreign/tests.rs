//! What cannot be imported. What can is in `tests/golden/import.rs`.

use super::*;

#[test]
fn what_is_broken_or_hostile_is_named_and_changes_nothing() {
    let bomb = r#"<!DOCTYPE c [<!ENTITY a "aaaa"><!ENTITY b "&a;&a;&a;"><!ENTITY f SYSTEM "/etc/passwd">]><cluster name="&b;&f;"/>"#;
    for (text, why) in [
        (bomb, "f: LEFT-OUT: line 1"),
        ("<cluster name='x'><clusternodes><clusternode name='a'/>", "f: LEFT-OUT"),
        (&"<cluster>".repeat(100_000), "f: LEFT-OUT"),
        ("totem {\n}\nnodelist {\n node {\n name: a\n", "f:4: LEFT-OUT: this block has no end"),
        ("vrrp_instance A {\n}\n}", "f:3: LEFT-OUT: this brace"),
        (&"totem {\n".repeat(100_000), "f:17: LEFT-OUT"),
        ("ls\npcs resource create x 'Dummy", "f:2: LEFT-OUT: the quote"),
        ("pcs constraint location nothing prefers a", "f:1: LEFT-OUT: \"nothing\""),
        ("sudo -E /usr/sbin/pcs stonith create f fence_ipmilan password=$PW", "no shell"),
        ("a=1; pcs node standby a", "no shell"),
        ("if true\nthen :\nfi", "f:1: LEFT-OUT: no shell"),
        ("crm configure colocation c inf: a ( b c )", "cibadmin --query"),
        (&"pcs node standby a\n".repeat(STEPS_MAX + 1), "5001 commands"),
    ] {
        let mut importer = Importer::default();
        importer.read("f", text);
        assert_eq!(importer.configuration, Configuration::default(), "{why}");
        let left_out = importer.finish().left_out.concat();
        assert!(left_out.contains(why), "{why}: {left_out}");
    }
}

#[test]
fn what_a_script_has_put_aside_stays_there() {
    assert!(steps("# pcs property set stonith-enabled=false\n#root@a# pcs node standby a").is_empty());
    assert_eq!(steps("[root@a ~]# pcs node standby a\nme@a:~$ sudo crm node online a").len(), 2);
}

#[test]
fn an_order_that_names_one_action_means_what_its_tool_means() {
    for (line, meant) in [
        ("pcs constraint order promote a-clone then b-clone", "then start b"),
        ("crm configure order o a-clone:promote b-clone", "then promote b"),
    ] {
        let mut importer = Importer::default();
        importer.read(
            "f",
            &format!("pcs resource create a Dummy promotable\npcs resource create b Dummy promotable\n{line}"),
        );
        let text = importer.finish().text;
        assert!(text.contains(meant), "{text}");
    }
}
