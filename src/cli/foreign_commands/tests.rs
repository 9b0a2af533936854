//! What the command lines of `pcs` and `crm` mean. `tests/cluster/ecosystem/guide_commands.rs` runs them.

use shimai_cluster::commands::explain;

use super::*;

fn words(line: &str) -> Vec<String> {
    split_statement(line).unwrap()
}

fn meaning(line: &str) -> Option<Meaning> {
    let all = words(line);
    let program = Program::named(&all[0]);
    CommandLine::split(program, &all[1..])?.meaning(program, false)
}

#[test]
fn commands_get_the_words_of_shimai() {
    for (typed, expected) in [
        ("crm configure show", "config show"),
        ("shimai --run-dir configure configure show web", "resource config web"),
        ("crm -w -F configure group g a b", "config group g a b --wait --force"),
        ("crm configure 'primitive a Dummy params fake=\"x y\"'", "config primitive a Dummy params 'fake=x y'"),
        ("crm configure", "config load -"),
        ("crm -f script", "config load script"),
        ("crm configure load replace -", "config load - --replace"),
        ("pcs cluster cib-push drbd_cfg --config --wait", "config load drbd_cfg --replace --wait"),
        ("pcs resource show --full", "resource config"),
        ("pcs cluster standby a", "node standby a"),
        ("crm resource cleanup web a", "resource cleanup web node=a"),
        ("/usr/sbin/pcs stonith list", "stonith agents"),
    ] {
        assert_eq!(meaning(typed), Some(Meaning::Command(words(expected))), "{typed}");
    }
    assert_eq!(meaning("pcs cluster standby --wait"), Some(Meaning::OnLocalNode(words("node standby --wait"))));
}

#[test]
fn commands_of_shimai_are_not_rewritten() {
    let examples = shimai_cluster::commands::COMMANDS.iter().map(|it| format!("{} {}", it.path, it.example));
    let others = [
        "stonith list",
        "resource list",
        "status cluster",
        "node standby --all",
        "cluster stop --help",
        "-c f up data",
    ];
    for line in examples.chain(others.map(str::to_owned)) {
        assert_eq!(meaning(&format!("shimai {line}")), None, "{line}");
    }
}

#[test]
fn changes_for_a_file_never_reach_the_cluster() {
    let on_file = |command| Some(Meaning::OnFile { file: "cfg".into(), words: words(command) });
    assert_eq!(meaning("pcs -f cfg resource delete web"), on_file("resource delete web"));
    assert_eq!(meaning("shimai resource delete -f cfg web"), on_file("resource delete web"));
    assert_eq!(meaning("pcs -f cfg cluster standby"), on_file("node standby"));
    assert_eq!(meaning("crm -c shadow configure delete web"), Some(Meaning::Refused(equivalents::no_editor())));
    assert_eq!(
        meaning("pcs cluster cib-push cfg scope=resources"),
        Some(Meaning::Refused(equivalents::partial_push()))
    );
}

#[test]
fn missing_commands_name_their_equivalents() {
    for (typed, expected) in [
        ("host auth a b", "shimai cluster init NAME"),
        ("cluster setup web a b", "shimai cluster init web"),
        ("cluster setup --name 'my web' a b", "shimai cluster init 'my web'"),
        ("cluster enable --all", "systemctl enable shimaid"),
        ("cluster stop a", "systemctl stop shimaid"),
        ("config backup today", "shimai config save today"),
        ("configure edit", "shimai config save FILE"),
    ] {
        let Some(Meaning::Refused(equivalent)) = meaning(&format!("shimai {typed}")) else { panic!("{typed}") };
        assert_eq!(equivalent.next, expected);
    }
}

#[test]
fn every_named_command_exists() {
    let spelled = spellings::SPELLINGS.iter().chain(spellings::PCS_SPELLINGS).map(|it| it.1);
    let advised = equivalents::EQUIVALENTS.iter().filter_map(|it| it.2.strip_prefix("shimai "));
    for command in spelled.chain(advised) {
        let name: Vec<String> =
            words(command).into_iter().take_while(|word| word != "..." && word != "--help").collect();
        assert!(explain(&name).is_ok(), "{command}");
    }
}
