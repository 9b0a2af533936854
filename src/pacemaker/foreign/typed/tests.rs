//! Commands and files of `pcs` and `crm`, against the configuration of a running cluster.

use super::*;
use crate::foreign::{CibEditError, edit_cib, split_statement};
use shimai_cluster::cib;
use shimai_cluster::commands::{COMMANDS, load, render};

fn cluster() -> Configuration {
    let text = "node add a\nnode add b\nproperty set stonith-enabled=false\nresource create ip IPaddr2 ip=192.0.2.1\n\
                resource create web systemd:nginx";
    load(&Configuration::default(), text).unwrap().configuration
}

fn typed(before: &Configuration, line: &str) -> Result<Configuration, TypedError> {
    match interpret_typed(before, &AgentCatalogue::new(), &ClusterCommand::parse(split_statement(line).unwrap()))?.0 {
        ParsedCommand::Edit(change) => Ok(change.configuration),
        other => panic!("{line} changes nothing: {other:?}"),
    }
}

#[test]
fn commands_of_pcs_and_crm_change_a_running_cluster() {
    for (line, expected) in [
        (
            "config primitive db ocf:heartbeat:mysql params user='a b' op monitor interval=20s",
            "resource create db ocf:heartbeat:mysql",
        ),
        ("config group site ip web", "systemd:nginx op monitor interval=10s --group site"),
        ("config colocation web-with-ip inf: web ip", "constraint colocation add web with ip"),
        ("config order ip-first mandatory: ip web", "id=ip-first"),
        ("config location near web 100: a", "near web a 100"),
        ("config ms web-ms web meta master-max=1 notify=true", "web-ms"),
        ("config property no-quorum-policy=freeze", "no-quorum-policy=freeze"),
        ("config rsc_defaults resource-stickiness=100", "resource-stickiness=100"),
        ("resource param ip set nic eth1", "nic=eth1"),
        ("resource meta web set priority 5", "priority=5"),
    ] {
        let after = typed(&cluster(), line).unwrap_or_else(|error| panic!("{line}: {error}"));
        let added = difference(&cluster(), &after).join("\n");
        assert!(added.contains(expected), "{line}: {added}");
    }
}

#[test]
fn misspelled_or_unsupported_command_is_refused() {
    for line in [
        "resource craete db Dummy",
        "resource create db Dummy op monitor intervall=3s",
        "resource create db Dummy meta target-role=Stoped",
        "resource disable web --safe",
        "resource disable web --simulate",
        "resource delete nothing",
        "resource delete web --wiat",
        "constraint location web prefers nowhere",
        "constraint order ip than web",
        "property set stonith-enabeld=true",
        "node standby nowhere",
        "config primitive web Dummy",
        "config delete nothing",
        "config colocation c inf: web nothing",
        "config rsc_ticket t ticket: web",
    ] {
        let outcome = typed(&cluster(), line).map(|after| difference(&cluster(), &after));
        assert!(outcome.is_err(), "{line}: {outcome:?}");
    }
}

#[test]
fn commands_of_shimai_keep_their_meaning() {
    let sample = load(&Configuration::default(), table::SAMPLE).unwrap().configuration;
    for spec in COMMANDS {
        let command = ClusterCommand::parse(split_statement(&format!("{} {}", spec.path, spec.example)).unwrap());
        let own = command.interpret(&sample, &AgentCatalogue::new()).unwrap();
        let typed = interpret_typed(&sample, &AgentCatalogue::new(), &command).unwrap();
        assert_eq!(format!("{own:?}"), format!("{typed:?}"));
    }
}

#[test]
fn file_may_mix_the_three_syntaxes() {
    let text = "configure\nprimitive db Dummy \\\n  params fake=1\nresource create log Dummy\ngroup data db log\ncommit force\nshow data\nexit\n";
    let after = import_typed(&cluster(), text, false).unwrap().configuration;
    assert_eq!(render(&after).iter().filter(|line| line.ends_with("--group data")).count(), 2, "{:?}", render(&after));
    let error = import_typed(&cluster(), "primitive db Dummy\ngroup data db nothing", false).unwrap_err();
    assert!(error.to_string().starts_with("line 2"), "{error}");
}

#[test]
fn saved_cib_takes_changes_and_queries() {
    let run = |text: &str, line: &str| edit_cib(text, &split_statement(line).unwrap(), &mut |_| None);
    let edited = run(&cib::write(&cluster()), "constraint order ip then web").unwrap().cib.unwrap();
    let shown = run(&edited, "constraint").unwrap();
    assert!(shown.cib.is_none() && shown.output.contains("ip then"), "{shown:?}");
    assert!(matches!(run(&edited, "stonith fence a"), Err(CibEditError::NeedsCluster)));
    assert!(matches!(run("resource create x Dummy", "constraint"), Err(CibEditError::File(_))));
}
