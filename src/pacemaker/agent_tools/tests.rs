//! Tests of the tools with command lines that agents use.

use super::*;

fn parse_line(line: &str) -> Result<Invocation, ToolOutput> {
    let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    Invocation::parse(Tool::named(&arguments[0]).unwrap(), &arguments[1..], Some("db"))
}

/// The output and exit code of the command `line` if the daemon sends `reply`.
fn output_for_reply(line: &str, reply: &ToolReply) -> (String, u8) {
    let Ok(Invocation::Request(_, style)) = parse_line(line) else { panic!("{line}") };
    let output = style.print(reply);
    (output.text, output.exit)
}

fn node(name: Option<&str>, is_permanent: bool) -> AttributeScope {
    AttributeScope::Node { name: name.map(str::to_owned), is_for_good: is_permanent }
}

#[test]
fn attributes_are_written_as_agents_do_it() {
    let cases = [
        ("crm_attribute --promotion -v 10", node(None, false), "master-db", Some("10")),
        ("crm_attribute -p -v 10", node(None, false), "master-db", Some("10")),
        ("crm_attribute -p web -D", node(None, false), "master-web", None),
        ("crm_attribute --promotion=web -D", node(None, false), "master-web", None),
        ("crm_attribute -l reboot -N alpha -n db-status -v PRI", node(Some("alpha"), false), "db-status", Some("PRI")),
        (
            "crm_attribute -l forever -N alpha -n db-data -v LATEST",
            node(Some("alpha"), true),
            "db-data",
            Some("LATEST"),
        ),
        (
            "crm_attribute --type crm_config --name db_REPL -s redis_replication -v a -q",
            AttributeScope::Cluster,
            "db_REPL",
            Some("a"),
        ),
        ("crm_attribute -N alpha -l reboot --name db-bootstrap -D", node(Some("alpha"), false), "db-bootstrap", None),
        ("crm_master -l reboot -v -1000", node(None, false), "master-db", Some("-1000")),
        ("crm_master -Q -l reboot -v 100", node(None, false), "master-db", Some("100")),
        ("crm_master -N alpha -l reboot -D", node(Some("alpha"), false), "master-db", None),
        ("crm_master -v 5", node(None, true), "master-db", Some("5")),
        ("attrd_updater -n pingd -v 1000 -d 5s", node(None, false), "pingd", Some("1000")),
        ("attrd_updater -n pingd -B 1000 -d 5s", node(None, false), "pingd", Some("1000")),
        ("attrd_updater -p -n db-gtid -U 3-1", node(None, false), "db-gtid", Some("3-1")),
        ("attrd_updater -S status -n machines -v 2", node(None, false), "machines", Some("2")),
        ("attrd_updater -n db-wal -D", node(None, false), "db-wal", None),
    ];
    for (line, subject, name, value) in cases {
        let request = ToolRequest::Write { subject, name: name.into(), value: value.map(str::to_owned) };
        assert_eq!(parse_line(line), Ok(Invocation::Request(request, OutputStyle::Silent)), "{line}");
    }
}

#[test]
fn values_are_printed_as_agents_read_them() {
    let some = ToolReply::Values(vec![("alpha".into(), "100".into())]);
    let none = ToolReply::Values(vec![]);
    let cases = [
        ("crm_attribute -p -G -q", &some, "100\n", 0),
        ("crm_master -q -l reboot -G", &some, "100\n", 0),
        ("crm_attribute -N alpha -l reboot --name db-bootstrap --quiet", &some, "100\n", 0),
        ("crm_attribute -N alpha -l reboot -n x -G", &some, "scope=status  name=x value=100\n", 0),
        ("crm_attribute -t crm_config -n x -G", &some, "scope=crm_config  name=x value=100\n", 0),
        ("crm_attribute -n x -G -q", &none, "", 105),
        ("crm_attribute --type=crm_config --name=x --query --quiet --default=true", &none, "true\n", 0),
        ("attrd_updater -p -N alpha -n x -Q", &some, "name=\"x\" host=\"alpha\" value=\"100\"\n", 0),
        ("attrd_updater -n x -Q", &none, "", 105),
    ];
    for (line, reply, text, exit) in cases {
        assert_eq!(output_for_reply(line, reply), (text.into(), exit), "{line}");
    }
}

#[test]
fn membership_and_locations_are_printed_in_pacemakers_format() {
    let member = |name: &str, number, is_member| MemberInfo { name: name.into(), number, is_member };
    let all = vec![member("alpha", 1, true), member("bravo", 2, true), member("carol", 4, false)];
    let members = ToolReply::Members { own: "bravo".into(), has_quorum: true, all };
    let locations = ToolReply::Places(vec![("alpha".into(), true), ("bravo".into(), false)]);
    let cases = [
        ("crm_node -n", &members, "bravo\n", 0),
        ("crm_node -i", &members, "2\n", 0),
        ("crm_node -q", &members, "1\n", 0),
        ("crm_node -p", &members, "alpha bravo\n", 0),
        ("crm_node -l -p", &members, "alpha bravo\n", 0),
        ("crm_node -l", &members, "1 alpha member\n2 bravo member\n4 carol lost\n", 0),
        ("crm_node -N 4", &members, "carol\n", 0),
        ("crm_node -N 3", &members, "", 105),
        (
            "crm_resource --resource db --locate",
            &locations,
            "resource db is running on: alpha Promoted\nresource db is running on: bravo\n",
            0,
        ),
        ("crm_resource -W -r db -Q", &locations, "alpha\nbravo\n", 0),
        ("crm_resource -W -r db", &ToolReply::Places(vec![]), "resource db is NOT running\n", 0),
        ("crm_resource -W -r db", &ToolReply::Unknown("service db".into()), "", 105),
        ("crm_resource -B -r db -N alpha -Q", &ToolReply::Refused("no quorum".into()), "", 1),
    ];
    for (line, reply, text, exit) in cases {
        assert_eq!(output_for_reply(line, reply), (text.into(), exit), "{line}");
    }
}

#[test]
fn status_and_cib_are_printed_unchanged() {
    let parse_request = |line: &str| match parse_line(line) {
        Ok(Invocation::Request(request, OutputStyle::Whole)) => request,
        other => panic!("{line}: {other:?}"),
    };
    for line in ["crm_mon -1 --output-as=xml", "crm_mon -r --output-as xml"] {
        assert_eq!(parse_request(line), ToolRequest::Status { is_xml: true }, "{line}");
    }
    for line in ["crm_mon -1X", "crm_mon -1 --as-xml"] {
        assert_eq!(parse_request(line), ToolRequest::LegacyStatusXml, "{line}");
    }
    assert_eq!(parse_request("crm_mon -1"), ToolRequest::Status { is_xml: false });
    assert_eq!(parse_request("cibadmin -Q"), ToolRequest::Cib);
    assert_eq!(output_for_reply("cibadmin -Q", &ToolReply::Text("<cib/>\n".into())), ("<cib/>\n".into(), 0));
}

#[test]
fn invalid_command_lines_give_usage_errors() {
    let cases = [
        ("crm_attribute --bogus", "unknown option --bogus"),
        ("crm_attribute -N alpha", "--name is missing"),
        ("crm_attribute -n x -v", "-v needs a value"),
        ("crm_attribute -n x -l week", "reboot or forever"),
        ("crm_attribute -t tickets -n x", "not \"tickets\""),
        ("attrd_updater -Q", "requires --name"),
        ("crm_node", "is needed"),
        ("crm_resource -r db --restart", "unknown option --restart"),
        ("crm_mon --output-as=html", "text or xml"),
        ("cibadmin --replace", "unknown option --replace"),
        ("cibadmin", "only --query"),
        ("pacemakerd -f", "only --version"),
        ("crm_attribute x", "unexpected argument"),
    ];
    for (line, arguments) in cases {
        let output = parse_line(line).expect_err(line);
        assert!(output.complaint.contains(arguments), "{line}: {}", output.complaint);
        assert_eq!(output.exit, 64);
    }
    let no_instance = Invocation::parse(Tool::Attribute, &["-p".into(), "-G".into()], None);
    assert_eq!(no_instance.map_err(|output| output.exit), Err(64));
}

/// The OCF shell library takes the second word of the line that starts with `Pacemaker`.
#[test]
fn the_version_is_the_second_word() {
    let Ok(Invocation::Text(text)) = parse_line("pacemakerd -$") else { panic!() };
    assert_eq!(text.split_whitespace().take(2).collect::<Vec<_>>(), ["Pacemaker", "2.1.5"]);
}

#[test]
fn changes_to_a_resource_become_configuration_commands() {
    let cases = [
        ("crm_resource -r vm -z -p cpu -v 2", "resource utilization vm cpu=2"),
        ("crm_resource --resource=vm --utilization --delete-parameter=cpu", "resource utilization vm cpu="),
        ("crm_resource -m -p target-role -v Stopped", "resource meta db target-role=Stopped"),
        ("crm_resource -r vm -p config -v /etc/vm.xml", "resource update vm config=/etc/vm.xml"),
        ("crm_resource -M -r vm -N bravo", "resource move vm bravo"),
        ("crm_resource -U -r vm", "resource clear vm"),
    ];
    for (line, command) in cases {
        let arguments = command.split(' ').map(str::to_owned).collect();
        assert_eq!(
            parse_line(line),
            Ok(Invocation::Request(ToolRequest::Command { words: arguments }, OutputStyle::Silent)),
            "{line}"
        );
    }
}

#[test]
fn both_cluster_mon_agents_ask_for_a_file_that_is_kept_current() {
    for line in ["crm_mon -p /p -d -i 15 -n -h /f", "crm_mon -p /p -d -i 15s --output-as=html --output-to=/f"] {
        let interval = Some(std::time::Duration::from_secs(15));
        let file = StatusFile { path: "/f".into(), interval, pid_file: Some("/p".into()) };
        assert_eq!(parse_line(line), Ok(Invocation::StatusFile(file)), "{line}");
    }
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn any_command_line_is_parsed_or_refused_as_a_usage_error(
        arguments in proptest::collection::vec("-[a-zA-Z1$-]{0,3}|--(xpath|scope|output-as|interval)(=.{0,4})?|.{0,5}", 0..6),
    ) {
        for program in Tool::names() {
            if let Err(output) = Invocation::parse(Tool::named(program).unwrap(), &arguments, None) {
                proptest::prop_assert!(output.exit == exit::USAGE && !output.complaint.is_empty());
            }
        }
    }
}
