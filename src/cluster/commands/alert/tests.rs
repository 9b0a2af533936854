//! The commands for health alerts, and the secrecy of a webhook's URL.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::agents::without_url_secrets;
use crate::cib;
use crate::commands::{
    AdminOperation, ClusterCommand, ParsedCommand, difference, import, load, mask_secret_arguments, query_json, read,
    render, replace, without_secrets,
};
use crate::configuration::Configuration;

const HOOK: &str = "alert create webhook=https://me:hush@chat.example/hooks/hush?key=hush id=chat";

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn configured(text: &str) -> Configuration {
    load(&Configuration::default(), text).unwrap().configuration
}

#[test]
fn one_command_creates_a_mail_alert_with_its_recipients_once() {
    let line = "alert create mail=ops@example.org,root mail=root options from=lab@example.org\n";
    let expected = [
        "shimai alert create path=shimai:mail id=mail-alert options from=lab@example.org",
        "shimai alert recipient add mail-alert value=ops@example.org id=mail-alert-recipient",
        "shimai alert recipient add mail-alert value=root id=mail-alert-recipient-1",
    ];
    assert_eq!(render(&configured(&line.repeat(2))), expected);
    assert_eq!(configured(&expected.join("\n")), configured(line));
    assert_eq!(configured("alert create mail=a\nalert create mail=b").alerts.len(), 2);
}

#[test]
fn bad_recipient_or_option_is_refused_with_its_cause() {
    let before = configured(&format!("{HOOK}\nalert create mail=root id=post\nalert create path=/bin/true id=run"));
    for (line, expected) in [
        ("alert create id=a", "mail=ADDRESS, webhook=URL or path=PATH is missing"),
        ("alert create mail=-oQ/tmp", "expected a mail address"),
        ("alert create mail=root,", "expected a mail address"),
        ("alert create mail=root webhook=http://a/hush", "unexpected argument \"webhook\""),
        ("alert create webhook=chat.example/hush", "expected a URL"),
        ("alert create webhook=********", "is a masked secret"),
        ("alert create mail=root meta kinds=nodes", "\"kinds\" is not a valid alert option"),
        ("alert update post options from=a\nBcc:b", "expected a mail address"),
        ("alert update post options sendmail=msmtp", "expected an absolute path"),
        ("alert update chat options from=root", "\"from\" is not a valid option"),
        ("alert update chat path=/bin/echo", "create another alert"),
        ("alert update run path=shimai:mail", "expected an absolute path"),
        ("alert recipient add post value=|sh", "expected a mail address"),
        ("alert recipient add chat value=ftp://a/hush", "expected a URL"),
        ("alert test pots", "there is no alert \"pots\""),
    ] {
        let error = read(&before, &words(line)).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{line}: {error}");
    }
}

#[test]
fn url_of_a_webhook_is_shown_only_with_the_option_secrets() {
    let configuration = configured(HOOK);
    let shown = |line: &str| match read(&configuration, &words(line)).unwrap() {
        ParsedCommand::Show(text) => {
            format!("{text} {}", query_json(&configuration, &ClusterCommand::parse(words(line))).unwrap())
        }
        ParsedCommand::Edit(change) => format!("{} {}", change.sentence, mask_secret_arguments(&words(line)).join(" ")),
        other => panic!("{other:?}"),
    };
    for line in [
        "alert list",
        "config show",
        "config show --xml",
        "alert create webhook=http://a/hush",
        "alert recipient add chat value=http://a/hush?a=b",
    ] {
        assert!(!shown(line).contains("hush"), "{}", shown(line));
    }
    assert!(!mask_secret_arguments(&words("alert recipient add chat http://a/hush?a=hush")).concat().contains("hush"));
    assert!(!difference(&Configuration::default(), &configuration).concat().contains("hush"));
    assert!(shown("config show --secrets").contains("/hooks/hush?key=hush"));
}

#[test]
fn saved_configuration_keeps_a_webhook_with_or_without_its_secret() {
    let configuration = configured(HOOK);
    let masked = render(&without_secrets(&configuration)).join("\n");
    assert_eq!(replace(&configuration, &masked).unwrap().configuration, configuration);
    let from_xml = import(&Configuration::default(), &cib::write(&configuration), true).unwrap();
    assert_eq!(from_xml.configuration.alerts, configuration.alerts);
}

#[test]
fn test_without_a_name_leaves_out_disabled_alerts() {
    let configuration = configured("alert create mail=a id=on\nalert create mail=b id=off meta enabled=false");
    let interpret = |line: &str| ClusterCommand::parse(words(line)).interpret(&configuration, &Default::default());
    let ids = |line| match interpret(line).unwrap().0 {
        ParsedCommand::Admin(AdminOperation::TestAlerts(alerts)) => Vec::from_iter(alerts.into_iter().map(|it| it.id)),
        other => panic!("{other:?}"),
    };
    assert_eq!([ids("alert test"), ids("alert test off")], [["on"], ["off"]]);
    assert!(interpret("alert test --dry-run").is_err());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn no_accepted_url_leaves_its_path_in_the_history_or_the_log(part in "[ -~]{0,8}") {
        let url = format!("https://host/{part}hush-hush");
        let arguments = ["alert".into(), "create".into(), format!("webhook={url}")];
        if read(&Configuration::default(), &arguments).is_ok() {
            prop_assert!(!mask_secret_arguments(&arguments).concat().contains("hush-hush"));
            prop_assert!(!without_url_secrets(&url).contains("hush-hush"));
        }
    }
}
