//! What is taken and what is refused.

use super::*;
use crate::configuration::ServiceKind;
use crate::score::Score;

fn refusal(configuration: &str) -> String {
    let text = format!("<cib>\n<configuration>\n{configuration}\n</configuration></cib>");
    Cib::parse(&text).expect_err(configuration).to_string()
}

#[test]
fn what_is_not_supported_is_refused_by_name() {
    let cases = [
        ("<resources><bundle id='b'/></resources>", "line 3: <bundle> \"b\" is not supported"),
        (
            "<rsc_defaults><meta_attributes id-ref='m'/></rsc_defaults>",
            "line 3: there is no element of that kind with the id \"m\"",
        ),
        ("<constraints><rule id='r'><rule id-ref='r'/></rule></constraints>", "line 3: the elements are too deep"),
        ("<resources><primitive id='p' template='t'/></resources>", "line 3: there is no template \"t\""),
        (
            "<resources><primitive id='p' class='ocf' type='x'/></resources>",
            "fencing is on (stonith-enabled), and no service has the class stonith: nothing may be started",
        ),
        (
            "<resources><primitive id='p' class='ocf' provider='pacemaker' type='remote'/></resources>",
            "line 3: type=\"remote\" of <primitive> is not supported",
        ),
        (
            "<resources><clone id='c'><meta_attributes id='m'><nvpair name='remote-node' value='guest'/></meta_attributes>\
             <primitive id='p' class='ocf' type='x'/></clone></resources>",
            "line 3: the option remote-node=\"guest\" is not supported in <meta_attributes>",
        ),
        (
            "<resources><primitive id='f' class='stonith' type='x'/></resources>\
             <constraints><rsc_ticket id='t'/></constraints>",
            "line 3: <rsc_ticket> \"t\" is not supported",
        ),
        (
            "<resources><primitive id='f' class='stonith' type='x'/></resources>\
             <constraints><rsc_location id='l' rsc='none' node='n' score='1'/></constraints>",
            "line 3: there is no service \"none\"",
        ),
        (
            "<resources><primitive id='f' class='stonith' type='x'/></resources>\
             <constraints><rsc_location id='l' rsc='f'><rule id='r' score='1'><rsc_expression id='e'/></rule>\
             </rsc_location></constraints>",
            "line 3: <rsc_expression> \"e\" is not supported",
        ),
    ];
    for (configuration, expected) in cases {
        assert_eq!(refusal(configuration), expected);
    }
}

#[test]
fn a_document_of_another_kind_is_refused() {
    assert!(matches!(Cib::parse("<crm_mon/>"), Err(CibError::NoRoot)));
    assert!(matches!(Cib::parse("<cib/>"), Err(CibError::NoStatus)));
}

#[test]
fn a_template_says_what_a_primitive_does_not() {
    let text = "<cib><configuration><crm_config><cluster_property_set id='o'>\
                <nvpair name='stonith-enabled' value='false'/></cluster_property_set></crm_config><resources>\
                <template id='t' class='ocf' provider='heartbeat' type='VirtualDomain'>\
                <meta_attributes id='tm'><nvpair name='priority' value='5'/><nvpair name='allow-migrate' value='1'/></meta_attributes>\
                <operations><op id='t1' name='monitor' interval='10s'/><op id='t2' name='stop' timeout='90s'/></operations>\
                </template><primitive id='p' template='t'>\
                <meta_attributes id='pm'><nvpair name='priority' value='7'/></meta_attributes>\
                <operations><op id='p1' name='monitor' interval='10s' timeout='30s'/></operations></primitive>\
                </resources><op_defaults><meta_attributes id='d'><nvpair name='timeout' value='60s'/></meta_attributes></op_defaults>\
                </configuration><status/></cib>";
    let cib = Cib::parse(text).unwrap();
    let [service] = &cib.configuration.services[..] else { panic!("there is one service") };
    let ServiceKind::Primitive(primitive) = &service.kind else { panic!("it is a primitive") };
    assert_eq!((primitive.agent.as_str(), service.meta.priority), ("ocf:heartbeat:VirtualDomain", Some(Score::new(7))));
    assert_eq!(service.meta.migrates, Some(true));
    let operations =
        primitive.operations.iter().map(|operation| (operation.name.as_str(), operation.timeout.as_secs()));
    assert_eq!(operations.collect::<Vec<_>>(), [("monitor", 30), ("stop", 90)]);
}

/// As `crm_simulate` has it.
#[test]
fn a_template_counts_less_than_a_primitive_and_more_than_its_group() {
    let set =
        |tag: &str, name: &str, value: &str| format!("<{tag} id='s'><nvpair name='{name}' value='{value}'/></{tag}>");
    let said = |value: &str| set("instance_attributes", "fake", value) + &set("meta_attributes", "priority", value);
    let own = |value: &str| {
        set("utilization", "cpu", value)
            + &format!("<operations><op id='o' name='monitor' interval='{value}s'/></operations>")
    };
    let text = format!(
        "<cib><configuration><resources><primitive id='f' class='stonith' type='x'/><template id='t' class='lsb' type='x'>{}{}</template>\
         <group id='g'>{}<primitive id='p' template='t'>{}</primitive></group></resources></configuration><status/></cib>",
        said("1"),
        own("1"),
        said("2"),
        own("3"),
    );
    let lines = crate::words::render(&Cib::parse(&text).unwrap().configuration);
    assert_eq!(lines[1], "shimai resource create p lsb:x fake=1 op monitor interval=3s meta priority=1 --group g");
    assert_eq!(lines[3], "shimai resource utilization p cpu=3");
}

#[test]
fn references_to_a_large_element_do_not_fill_the_memory() {
    let level = |own: u8| format!("<a id='{own}'>{}</a>", format!("<a id-ref='{}'/>", own - 1).repeat(50));
    let large = format!("<a id='1' x='{}'/>", "x".repeat(25_000));
    let text = format!("<cib><configuration>{large}{}{}</configuration></cib>", level(2), level(3));
    assert!(matches!(Cib::parse(&text), Err(CibError::Depth { .. })));
}
