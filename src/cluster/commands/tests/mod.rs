//! Table-driven tests of the commands.

#[cfg(test)]
pub(super) mod round_trip;

use super::table::SAMPLE;
use super::*;
use crate::configuration::Role;
use crate::configuration::tree;

fn sample() -> Configuration {
    load(&Configuration::default(), SAMPLE).unwrap().configuration
}

fn split_arguments(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Asserts the configuration diff that a command produces.
fn check(line: &str, expected: &[&str]) {
    let before = sample();
    let change = edit(&before, &split_arguments(line)).unwrap_or_else(|error| panic!("{line}: {error}"));
    let changed: Vec<String> =
        difference(&before, &change.configuration).iter().map(|line| line.replace("shimai ", "")).collect();
    assert_eq!(changed, expected, "{line}");
}

fn assert_refused(line: &str, expected: &str) {
    let error = read(&sample(), &split_arguments(line)).expect_err(line);
    assert_eq!(error.to_string(), expected, "{line}");
}

#[test]
fn every_example_of_the_table_works() {
    for spec in COMMANDS {
        let line = format!("{} {}", spec.path, spec.example);
        let command = read(&sample(), &split_arguments(&line)).unwrap_or_else(|error| panic!("{line}: {error}"));
        if let ParsedCommand::Edit(change) = command {
            let is_lock = ["service unlock", "property unset no-quorum-policy", "service update"];
            let is_same = change.configuration == sample();
            let may_be_same = is_lock.iter().any(|path| line.starts_with(path))
                || line.contains(" un")
                || line.contains(" enable")
                || line.contains(" manage")
                || line.contains(" clear");
            assert!(!is_same || may_be_same, "{line} changes nothing");
            assert!(!change.sentence.is_empty(), "{line}");
        }
        assert!(help(&split_arguments(spec.path)).contains(spec.sentence), "{line}");
    }
}

#[test]
fn aliases_refer_to_existing_commands() {
    for (alias, path) in table::ALIASES.iter().chain(table::DEFAULT_SUBCOMMANDS) {
        assert!(COMMANDS.iter().any(|spec| spec.path == *path), "{alias} -> {path}");
        assert!(COMMANDS.iter().all(|spec| spec.path != *alias), "{alias} is a command itself");
    }
}

#[test]
fn command_reference_page_matches_generated_manual() {
    let page = include_str!("../../../../docs/reference/cluster-commands.md");
    assert_eq!(page, manual(), "regenerate it: shimai help --page > docs/reference/cluster-commands.md");
}

#[test]
fn resource_create_parses_parameters_operations_and_placement() {
    check(
        "resource create vip IPaddr2 ip=192.0.2.1 op monitor interval=30s meta migration-threshold=3 --group shop",
        &[
            "+ resource create vip ocf:heartbeat:IPaddr2 ip=192.0.2.1 op monitor interval=30s meta migration-threshold=3 --group shop",
        ],
    );
    // Old spellings, several operations after one `op`, and a redundant role.
    check(
        "resource create db ocf:heartbeat:pgsql op monitor interval=4s timeout=30 monitor interval=3 role=Master start timeout=2min \
         role=Started master master-max=1 clone-max=2",
        &[
            "+ resource create db ocf:heartbeat:pgsql op monitor interval=4s timeout=30s op monitor interval=3s role=Promoted \
           op start timeout=2min promotable db-clone clone-max=2 promoted-max=1",
        ],
    );
    check(
        "resource create x systemd:x promotable --disabled",
        &[
            "+ resource create x systemd:x op monitor interval=10s op monitor interval=9s role=Promoted meta target-role=Stopped \
           promotable x-clone",
        ],
    );
    check(
        "resource create first Dummy --no-default-ops --group shop --before files",
        &["+ resource create first ocf:heartbeat:Dummy --no-default-ops --group shop"],
    );
    check(
        "stonith create power fence_ipmilan ip=192.0.2.9",
        &["+ stonith create power fence_ipmilan ip=192.0.2.9 op monitor interval=1min"],
    );
}

#[test]
fn resource_create_with_adds_colocation_and_order() {
    check(
        "resource create x systemd:x --no-default-ops --with data",
        &[
            "+ resource create x systemd:x --no-default-ops",
            "+ constraint colocation add x with Promoted data-clone INFINITY",
            "+ constraint order promote data-clone then start x",
        ],
    );
    // For a group member, the constraints apply to the whole group.
    check(
        "resource create x systemd:x --no-default-ops --group site --with web",
        &[
            "+ resource create x systemd:x --no-default-ops --group site",
            "+ constraint colocation add site with web INFINITY",
            "+ constraint order web then site",
        ],
    );
    assert_refused(
        "resource defaults globally-unique=true",
        "globally-unique=true is not supported; create a separate resource for each instance",
    );
    assert_refused("resource create x systemd:x --group shop --with files", "files: it is named twice");
}

#[test]
fn resource_commands_edit_existing_resources_in_place() {
    check(
        "resource update web port=80 op monitor interval=5s meta priority=2",
        &[
            "- resource create web systemd:nginx op monitor interval=10s",
            "+ resource create web systemd:nginx port=80 op monitor interval=5s meta priority=2",
        ],
    );
    check(
        "resource group add shop address --before files",
        &[
            "- resource create files ocf:heartbeat:Filesystem device=/dev/nbd0 directory=/srv fstype=ext4 op monitor interval=20s --group shop",
            "+ resource create files ocf:heartbeat:Filesystem device=/dev/nbd0 directory=/srv fstype=ext4 op monitor interval=20s --group shop",
        ],
    );
    check(
        "resource group remove shop address",
        &[
            "- resource create address ocf:heartbeat:IPaddr2 ip=192.0.2.3 op monitor interval=10s --group shop",
            "+ resource create address ocf:heartbeat:IPaddr2 ip=192.0.2.3 op monitor interval=10s",
        ],
    );
    check(
        "resource master web",
        &[
            "- resource create web systemd:nginx op monitor interval=10s",
            "+ resource create web systemd:nginx op monitor interval=10s promotable web-clone",
            "- constraint location web prefers a=50",
            "+ constraint location add location-web-a-50 web-clone a 50",
        ],
    );
    check(
        "resource unclone data",
        &[
            "- resource create data ocf:shimai:volume resource=data op monitor interval=20s op monitor interval=19s role=Promoted \
             promotable data-clone",
            "+ resource create data ocf:shimai:volume resource=data op monitor interval=20s op monitor interval=19s role=Promoted",
        ],
    );
    check(
        "resource delete web",
        &[
            "- resource create web systemd:nginx op monitor interval=10s",
            "- resource meta web resource-stickiness=5 when date-spec hours=9-16",
            "- constraint location web prefers a=50",
        ],
    );
}

#[test]
fn constraints_accept_pcs_syntax() {
    let cases = [
        (
            "constraint location web prefers a=70 b",
            vec![
                "- constraint location web prefers a=50",
                "+ constraint location web prefers a=70",
                "+ constraint location web prefers b=INFINITY",
            ],
        ),
        ("constraint location shop avoids c=20", vec!["+ constraint location shop avoids c=20"]),
        (
            "constraint colocation add web with master data",
            vec!["+ constraint colocation add web with Promoted data-clone INFINITY"],
        ),
        (
            "constraint colocation add web with data-clone 5 with-rsc-role=Master",
            vec!["+ constraint colocation add web with Promoted data-clone 5"],
        ),
        ("constraint colocation web with shop -INFINITY", vec!["+ constraint colocation add web with shop -INFINITY"]),
        (
            "constraint order promote data then start shop",
            vec!["+ constraint order promote data-clone then start shop"],
        ),
        (
            "constraint order web then shop kind=Optional symmetrical=no",
            vec!["+ constraint order web then shop kind=Optional symmetrical=false"],
        ),
        ("constraint order stop web then shop", vec!["+ constraint order stop web then start shop"]),
        ("constraint location remove location-web-a-50", vec!["- constraint location web prefers a=50"]),
        ("resource move web b", vec!["+ constraint location add cli-prefer-web web b INFINITY temporary"]),
        ("resource move address c", vec!["+ constraint location add cli-prefer-shop shop c INFINITY temporary"]),
        (
            "resource move data-clone c",
            vec!["+ constraint location add cli-prefer-data-clone data-clone c INFINITY role=Promoted temporary"],
        ),
        ("resource ban web a", vec!["+ constraint location add cli-ban-web-on-a web a -INFINITY"]),
    ];
    for (line, expected) in cases {
        check(line, &expected);
    }
}

#[test]
fn rule_conditions_accept_pcs_syntax() {
    let rule = |line: &str, expected: &str| {
        let line = format!("constraint location web rule {line}");
        check(&line, &[&format!("+ constraint location web rule id=location-web-rule {expected}")]);
    };
    rule("score=-INFINITY pingd lt 1 or not_defined pingd", "score=-INFINITY pingd lt 1 or not_defined pingd");
    rule(
        "role=Master a eq 1 and b gt version 1.2 or c ne x",
        "score=INFINITY role=Promoted '(' a eq 1 and b gt version 1.2 ')' or c ne x",
    );
    rule(
        "( a eq 1 or defined b ) and date-spec hours=9-16",
        "score=INFINITY '(' a eq 1 or defined b ')' and date-spec hours=9-16",
    );
    rule(
        "date in_range 2026-12-24 to duration days=2",
        "score=INFINITY date in_range 2026-12-24T00:00:00Z to 2026-12-26T00:00:00Z",
    );
    assert_refused(
        "constraint location web rule pingd less 1",
        "\"less\" is not a valid comparison; the choices are lt, lte, eq, ne, gte, gt",
    );
    assert_refused(
        "constraint location web rule a eq 1 b",
        "\"b\" is not a valid operator between conditions; the choices are and, or",
    );
}

#[test]
fn set_constraints_cover_several_resources() {
    check(
        "constraint order set data action=promote set web shop sequential=false require-all=false setoptions kind=Optional",
        &[
            "+ constraint order set data-clone action=promote set web shop sequential=false require-all=false setoptions \
           kind=Optional id=order-set",
        ],
    );
    check(
        "constraint colocation set web shop set data role=Master",
        &[
            "+ constraint colocation set web shop set data-clone role=Promoted setoptions score=INFINITY id=colocation-set",
        ],
    );
    check(
        "constraint order web then shop kind=Serialize",
        &["+ constraint order set web set shop setoptions kind=Serialize id=order-web-shop-optional"],
    );
    assert_refused("constraint order set web set web", "web: it is named twice");
}

#[test]
fn fencing_levels_validate_their_targets_and_devices() {
    check("stonith level add 2 regexp%^a switch", &["+ stonith level add 2 'regexp%^a' switch"]);
    check(
        "stonith delete switch",
        &[
            "- stonith create switch fence_apc_snmp ip=192.0.2.7 pcmk_host_list=a,b,c op monitor interval=1min",
            "- stonith level add 1 b switch",
        ],
    );
    assert_refused("stonith level add 10 a switch", "the level cannot be \"10\"; expected a number from 1 to 9");
    assert_refused("stonith level add 1 a web", "web: it is not a fencing device; use the `resource` commands");
    assert_refused("stonith level add 1 b switch", "fencing level of this node \"1\" already exists");
}

#[test]
fn move_with_infinite_stickiness_bans_the_other_nodes() {
    let stays =
        edit(&sample(), &split_arguments("resource meta web resource-stickiness=INFINITY")).unwrap().configuration;
    let moved = edit(&stays, &split_arguments("resource move web b")).unwrap().configuration;
    let new: Vec<String> = moved.locations[1..].iter().map(|it| format!("{} {}", it.node, it.score)).collect();
    assert_eq!(new, ["a -INFINITY", "c -INFINITY"]);
    assert_eq!(edit(&moved, &split_arguments("resource clear web")).unwrap().configuration, stays);
}

#[test]
fn group_remove_names_the_constraints_that_the_member_loses() {
    let group =
        "resource create files Dummy\nresource create one Dummy --group web\nresource create two Dummy --group web";
    for (constraint, count) in [("", 0), ("constraint colocation add web with files id=near", 1)] {
        let before = load(&Configuration::default(), &format!("{group}\n{constraint}")).unwrap().configuration;
        let hints = edit(&before, &split_arguments("resource group remove web one")).unwrap().hints;
        assert_eq!(hints.len(), count, "{hints:?}");
        assert!(
            hints.iter().all(|hint| hint.contains("so one may now run on another node") && hint.ends_with(": near"))
        );
    }
}

#[test]
fn ban_hints_that_it_lasts_until_clear() {
    let change = edit(&sample(), &split_arguments("resource ban web a")).unwrap();
    assert_eq!(change.hints, ["the constraint cli-ban-web-on-a stays until `shimai resource clear web`"]);
    assert_eq!(edit(&change.configuration, &split_arguments("resource clear web")).unwrap().configuration, sample());
}

#[test]
fn property_node_alert_and_service_commands_edit_the_configuration() {
    let cases = [
        (
            "property set no-quorum-policy=freeze batch-limit=5",
            vec!["+ property set no-quorum-policy=freeze", "+ property set batch-limit=5"],
        ),
        ("property set no-quorum-policy=stop", vec![]),
        ("resource defaults update resource-stickiness=1", vec!["+ resource defaults resource-stickiness=1"]),
        ("node standby a b", vec!["+ node attribute a standby=on", "+ node attribute b standby=on"]),
        (
            "alert update mail meta kinds=fencing enabled=false",
            vec![
                "- alert create path=/usr/local/bin/mail id=mail",
                "+ alert create path=/usr/local/bin/mail id=mail meta enabled=false kinds=fencing",
            ],
        ),
        ("domain create d ordered a:2 b:1", vec!["+ domain create d ordered nofailback a:2 b"]),
        (
            "service recovery web restart max-restarts=3 per=300",
            vec!["+ service update web recovery=restart max-restarts=3 per=5min"],
        ),
        ("service tree shop address files", vec!["+ service tree shop files address"]),
        ("service lock", vec!["+ property set service-lock=true"]),
    ];
    for (line, expected) in cases {
        check(line, &expected);
    }
}

#[test]
fn admin_commands_parse_to_operations() {
    let admin_operation = |line: &str| match read(&sample(), &split_arguments(line)) {
        Ok(ParsedCommand::Admin(admin_operation)) => admin_operation,
        other => panic!("{line}: {other:?}"),
    };
    let services = vec!["files".to_owned(), "address".to_owned()];
    assert_eq!(
        admin_operation("resource cleanup shop --node a"),
        AdminOperation::Cleanup { services, node: Some("a".into()), is_whole: false }
    );
    assert_eq!(admin_operation("fence c --off"), AdminOperation::Fence { node: "c".into(), stays_off: true });
    assert_eq!(
        admin_operation("resource move web"),
        AdminOperation::MoveAway { service: "web".into(), is_lasting: false, is_for_promoted: false }
    );
    assert_eq!(admin_operation("resource"), AdminOperation::Status { words: Vec::new() });
}

#[test]
fn load_fails_as_a_whole_and_names_the_line() {
    let text = "pcs property set stonith-enabled=false\n\nresource create x Dummy \\\n  op monitor interval=5s\nresource delete y\n";
    let error = load(&Configuration::default(), text).unwrap_err();
    assert_eq!(error.to_string(), "line 5: there is no resource \"y\"");
    assert_eq!(load(&sample(), "status").unwrap_err().source, LineErrorKind::NoChange);
    let cycle = "constraint order web then shop\nconstraint order shop then web\n";
    assert_eq!(
        load(&sample(), cycle).unwrap_err().to_string(),
        "line 2: the order constraints form a cycle: shop, then web, then shop"
    );
}

#[test]
fn secrets_are_masked_on_show_and_restored_on_load() {
    let secret =
        edit(&sample(), &split_arguments("stonith update switch passwd=x passwd_script=/y")).unwrap().configuration;
    let Ok(ParsedCommand::Show(text)) = read(&secret, &split_arguments("config show")) else {
        panic!("expected the command to print text")
    };
    assert!(text.contains("'passwd=********'") || text.contains("passwd='********'"), "{text}");
    assert!(text.contains("passwd_script=/y"), "{text}");
    assert_eq!(replace(&secret, &text).unwrap().configuration, secret);
    let fault = replace(&sample(), &text).unwrap_err().to_string();
    assert!(fault.ends_with("passwd of switch is a masked secret; give its real value"), "{fault}");
}

#[test]
fn errors_name_the_argument_and_the_valid_choices() {
    let cases = [
        ("resuorce create x y", "\"resuorce\" is not a valid command; did you mean \"resource\"?"),
        ("resource craete x y", "\"craete\" is not a valid command; did you mean \"create\"?"),
        ("resource delete wbe", "there is no resource \"wbe\"; did you mean web?"),
        ("resource create x Dummy clone x", "x: it is named twice"),
        ("resource create x Dummy --group x", "x: it is named twice"),
        ("resource create web Dummy", "a resource \"web\" already exists"),
        (
            "resource create x foo:y",
            "\"foo\" is not a valid agent class; the choices are ocf, systemd, lsb, service, nagios, stonith, exec, shimai",
        ),
        ("resource create x fence_ipmilan", "fence_ipmilan: it is a fencing device; use the `stonith` commands"),
        (
            "resource create x Dummy op monitor interval=soon",
            "interval cannot be \"soon\"; expected a time (30, 30s, 5min, 500ms)",
        ),
        ("resource meta web interleav=1", "\"interleav\" is not a valid resource option; did you mean \"interleave\"?"),
        ("resource move data-clone nowhere", "there is no node \"nowhere\""),
        (
            "resource update shop ip=1",
            "shop: it is a group or clone, which has only meta attributes; use `resource meta`",
        ),
        ("resource enable", "a resource is missing; usage: resource enable ID..."),
        ("service unlock now", "unexpected argument \"now\"; usage: service unlock "),
        (
            "property set no-quorum-policy=none",
            "no-quorum-policy cannot be \"none\"; expected stop, freeze, ignore, demote or suicide",
        ),
        ("property set dc-version=7", "dc-version: the cluster sets it automatically"),
        ("constraint colocation add web with web", "web: it is named twice"),
        ("service recovery web restart max-restarts=3", "max-restarts: it also needs per=TIME"),
        ("service recovery web relocate per=3", "per: it also needs the recovery `restart`"),
        ("domain create d a:0", "a cannot be \"0\"; expected a priority from 1 (the highest) to 100"),
        ("service update files exclusive=true", "files: it is part of shop"),
        ("resource op add web monitor interval=10s", "web has two operations monitor with the interval 10s"),
    ];
    for (line, expected) in cases {
        assert_refused(line, expected);
    }
    assert_eq!(read(&sample(), &split_arguments("resource delete wbe")).unwrap_err().place(), Some(2));
}

#[test]
fn enabling_a_member_enables_its_disabled_group() {
    let off = edit(&sample(), &split_arguments("resource disable shop")).unwrap().configuration;
    assert_eq!(tree::find(&off.services, "shop").unwrap().meta.target_role, Some(Role::Stopped));
    let on = edit(&off, &split_arguments("resource enable files")).unwrap().configuration;
    assert_eq!(on, sample());
}

#[test]
fn manage_enable_and_disable_warn_if_maintenance_keeps_the_resource_unmanaged() {
    for (line, warns) in [
        ("resource unmanage web", false),
        ("resource meta web maintenance=true", true),
        ("resource defaults maintenance=true", true),
        ("property set maintenance-mode=true", true),
        ("node maintenance a", true),
        ("service update web frozen=a", true),
    ] {
        let before = load(&sample(), line).unwrap().configuration;
        for verb in ["manage", "enable", "disable"] {
            let hints = edit(&before, &split_arguments(&format!("resource {verb} web"))).unwrap().hints;
            assert_eq!(hints.iter().any(|hint| hint.contains("unmanaged until")), warns, "{line}: {verb}");
        }
    }
}

#[test]
fn recovery_options_need_a_valid_value_and_their_own_operation() {
    for (operation, expected) in [
        ("stop kill-leftovers=no", Ok("kill-leftovers=false")),
        ("monitor timeout-retries=2", Ok("timeout-retries=2")),
        ("stop kill-leftovers=some", Err("true or false")),
        ("monitor timeout-retries=-1", Err("a number of 0 or more")),
        ("monitor kill-leftovers=false", Err("operation option")),
        ("start timeout-retries=1", Err("operation option")),
        ("monitor timeout-retries=1 interval=0", Err("operation option")),
    ] {
        let line = format!("resource create new Dummy op {operation}");
        match (edit(&sample(), &split_arguments(&line)), expected) {
            (Ok(change), Ok(part)) => assert!(render(&change.configuration).concat().contains(part), "{line}"),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{line}: {error}"),
            (result, _) => panic!("{line}: {:?}", result.err()),
        }
    }
}
