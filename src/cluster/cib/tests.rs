//! Tests of which CIBs are accepted and which are refused.

use super::*;
use crate::configuration::ServiceKind;
use crate::configuration::score::Score;

fn error_message(configuration: &str) -> String {
    let text = format!("<cib>\n<configuration>\n{configuration}\n</configuration></cib>");
    Cib::parse(&text).expect_err(configuration).to_string()
}

#[test]
fn unsupported_cib_feature_is_refused_by_name() {
    let cases = [
        ("<resources><bundle id='b'/></resources>", "line 3: <bundle> \"b\" is not supported"),
        (
            "<rsc_defaults><meta_attributes id-ref='m'/></rsc_defaults>",
            "line 3: there is no element of that kind with the id \"m\"",
        ),
        ("<constraints><rule id='r'><rule id-ref='r'/></rule></constraints>", "line 3: elements are nested too deeply"),
        ("<resources><primitive id='p' template='t'/></resources>", "line 3: there is no template \"t\""),
        (
            "<resources><primitive id='p' class='ocf' type='x'/></resources>",
            "stonith-enabled is true and no resource has the class stonith, so no resource can start",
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
        assert_eq!(error_message(configuration), expected);
    }
}

#[test]
fn a_document_of_another_kind_is_refused() {
    assert!(matches!(Cib::parse("<crm_mon/>"), Err(CibError::NoRoot)));
    assert!(matches!(Cib::parse("<cib/>"), Err(CibError::NoStatus)));
}

#[test]
fn template_supplies_settings_that_the_primitive_lacks() {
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
    let [service] = &cib.configuration.services[..] else { panic!("expected one service") };
    let ServiceKind::Primitive(primitive) = &service.kind else { panic!("expected a primitive") };
    assert_eq!((primitive.agent.as_str(), service.meta.priority), ("ocf:heartbeat:VirtualDomain", Some(Score::new(7))));
    assert_eq!(service.meta.migrates, Some(true));
    let operations =
        primitive.operations.iter().map(|operation| (operation.name.as_str(), operation.timeout.as_secs()));
    assert_eq!(operations.collect::<Vec<_>>(), [("monitor", 30), ("stop", 90)]);
}

/// The expected precedence is that of `crm_simulate`.
#[test]
fn primitive_overrides_template_and_template_overrides_group() {
    let set =
        |tag: &str, name: &str, value: &str| format!("<{tag} id='s'><nvpair name='{name}' value='{value}'/></{tag}>");
    let option_sets =
        |value: &str| set("instance_attributes", "fake", value) + &set("meta_attributes", "priority", value);
    let own = |value: &str| {
        set("utilization", "cpu", value)
            + &format!("<operations><op id='o' name='monitor' interval='{value}s'/></operations>")
    };
    let text = format!(
        "<cib><configuration><resources><primitive id='f' class='stonith' type='x'/><template id='t' class='lsb' type='x'>{}{}</template>\
         <group id='g'>{}<primitive id='p' template='t'>{}</primitive></group></resources></configuration><status/></cib>",
        option_sets("1"),
        own("1"),
        option_sets("2"),
        own("3"),
    );
    let lines = crate::commands::render(&Cib::parse(&text).unwrap().configuration);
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

const WEB: &str = "<primitive id='web' class='ocf' provider='p' type='x'/>";

/// The parts of a CIB with the online nodes `a` and `b`, without fencing.
#[derive(Clone, Copy, Default)]
struct TestCib<'a> {
    root: &'a str,
    properties: &'a [(&'a str, &'a str)],
    /// The XML of the CIB's resources. If empty, [`WEB`] is used.
    resources: &'a str,
    sections: &'a str,
    /// The contents of the state of `a`.
    state: &'a str,
}

fn options(tag: &str, pairs: &[(&str, &str)]) -> String {
    let pairs = pairs.iter().map(|(name, value)| format!("<nvpair name='{name}' value='{value}'/>"));
    format!("<{tag} id='s'>{}</{tag}>", pairs.collect::<Vec<_>>().concat())
}

fn transient(name: &str, value: &str) -> String {
    format!("<transient_attributes>{}</transient_attributes>", options("instance_attributes", &[(name, value)]))
}

/// A history of operations, each with its `op-status` and exit code.
fn history(id: &str, records: &[(&str, i8, u8)]) -> String {
    let record = |(call, (operation, status, code)): (i32, &(&str, i8, u8))| {
        let call = if *status == -1 { -1 } else { call };
        let expected = if *operation == "monitor" { 7 } else { 0 };
        format!(
            "<lrm_rsc_op operation='{operation}' interval='0' call-id='{call}' op-status='{status}' rc-code='{code}' \
             transition-key='1:1:{expected}:x'/>"
        )
    };
    format!(
        "<lrm><lrm_resource id='{id}'>{}</lrm_resource></lrm>",
        (1..).zip(records).map(record).collect::<Vec<_>>().concat()
    )
}

impl TestCib<'_> {
    fn read(self) -> ParsedCib {
        let Self { root, sections, state, .. } = self;
        let properties = options("cluster_property_set", &[self.properties, &[("stonith-enabled", "false")]].concat());
        let resources = if self.resources.is_empty() { WEB } else { self.resources };
        let online = "in_ccm='true' crmd='online' join='member' expected='member'";
        let text = format!(
            "<cib {root}><configuration><crm_config>{properties}</crm_config><nodes><node id='1' uname='a'/>\
             <node id='2' uname='b'/></nodes><resources>{resources}</resources>{sections}</configuration><status>\
             <node_state id='1' {online}>{state}</node_state><node_state id='2' {online}/></status></cib>"
        );
        Cib::read(&text, Timestamp(1_000_000)).unwrap()
    }

    #[track_caller]
    fn assert_plan(self, expected: &str) {
        let Cib { configuration, status, .. } = self.read().cib;
        let plan = crate::scheduler::schedule(&configuration, &status, Timestamp(1_000_000)).to_string();
        assert!(plan.contains(expected), "{expected:?} is missing in\n{plan}");
    }
}

#[test]
fn failed_probe_bans_the_node_without_a_stop() {
    for record in [("monitor", 0, 5), ("monitor", 0, 2), ("monitor", 7, 1)] {
        TestCib { state: &history("web", &[record]), ..TestCib::default() }.assert_plan("web: Stopped -> Started on b");
    }
}

#[test]
fn pending_start_counts_as_running_and_keeps_an_earlier_failure() {
    let starting = TestCib { state: &history("web", &[("start", -1, 193)]), ..TestCib::default() };
    starting.assert_plan("web: Started on a\n");
    TestCib { state: &history("web", &[("start", 4, 1), ("start", -1, 193)]), ..starting }.assert_plan("stop web on a");
    TestCib { state: &history("web", &[("monitor", -1, 193)]), ..starting }.assert_plan("probe web on a");
}

#[test]
fn fail_count_without_an_operation_counts_only_in_old_feature_sets() {
    let old = TestCib {
        root: "crm_feature_set='3.0.9'",
        state: &transient("fail-count-web", "INFINITY"),
        ..TestCib::default()
    };
    old.assert_plan("web: Stopped -> Started on b");
    let new = TestCib { root: "crm_feature_set='3.0.13'", ..old };
    new.assert_plan("web: Stopped -> Started on a");
    assert!(new.read().warnings[0].contains("ignoring fail-count-web"));
}

#[test]
fn second_active_instance_of_an_anonymous_clone_is_stopped() {
    let clone = TestCib { resources: &format!("<clone id='c'>{WEB}</clone>"), ..TestCib::default() };
    let running = history("web:0", &[("start", 0, 0)]);
    TestCib { state: &(running.clone() + &history("web:1", &[("monitor", 0, 7)])), ..clone }
        .assert_plan("web: Started on a\n");
    TestCib { state: &(running + &history("web:1", &[("start", 0, 0)])), ..clone }.assert_plan("stop web:1 on a");
}

#[test]
fn ignored_and_reinterpreted_options_give_warnings() {
    let properties = &[("no_quorum-policy", "ignore"), ("symmetric-cluster", "maybe"), ("stonith-action", "poweroff")];
    let sections = &format!("<rsc_defaults>{}</rsc_defaults>", options("meta_attributes", &[("priority", "3.9")]));
    let ParsedCib { cib, warnings } = TestCib { properties, sections, ..TestCib::default() }.read();
    let expected =
        crate::configuration::ClusterOptions { fences: false, fencing_action: "off".into(), ..Default::default() };
    assert_eq!((cib.configuration.options, cib.configuration.defaults.priority), (expected, Some(Score::new(3))));
    assert_eq!(
        warnings,
        [
            "line 1: ignoring the option no_quorum-policy, which Pacemaker's scheduler does not use here",
            "line 1: ignoring symmetric-cluster=\"maybe\", because the value is not valid",
            "line 1: reading stonith-action=\"poweroff\" as off, as Pacemaker does",
            "line 1: reading priority=\"3.9\" as 3, as Pacemaker does",
        ]
    );
}

#[test]
fn options_of_pacemaker_1_apply_only_under_an_old_schema() {
    let properties = &[("default_resource_stickiness", "100"), ("default-action-timeout", "90s")];
    let resources = "<primitive id='web' class='lsb' type='x'><operations><op name='start' requires='nothing'/></operations></primitive>";
    let old = TestCib { root: "validate-with='pacemaker-1.2'", properties, resources, ..TestCib::default() };
    let configuration = old.read().cib.configuration;
    assert_eq!(configuration.defaults.stickiness, Some(Score::new(100)));
    assert_eq!(configuration.operation_defaults.timeout.map(|it| it.as_secs()), Some(90));
    assert_eq!(configuration.services[0].meta.requires, Some(crate::configuration::Requirement::Nothing));
    let new = TestCib { root: "validate-with='pacemaker-3.0'", resources: "", ..old }.read();
    assert_eq!((new.cib.configuration.defaults.stickiness, new.warnings.len()), (None, 2));
}

#[test]
fn defaults_with_rules_reach_only_what_they_select() {
    let set = |rule: &str, name: &str, value: &str| {
        format!("<meta_attributes><rule>{rule}</rule><nvpair name='{name}' value='{value}'/></meta_attributes>")
    };
    let sections = &format!(
        "<rsc_defaults>{}</rsc_defaults><op_defaults>{}{}</op_defaults>",
        set("<rsc_expression class='lsb'/>", "priority", "7"),
        set("<op_expression name='stop'/>", "timeout", "99s"),
        set("<date_expression operation='lt' end='1970-002'/>", "timeout", "1s"),
    );
    let resources = &format!("{WEB}<primitive id='old' class='lsb' type='x'/>");
    let configuration = TestCib { resources, sections, ..TestCib::default() }.read().cib.configuration;
    let lines = crate::commands::render(&configuration).join("\n");
    assert!(lines.contains("create web ocf:p:x op stop timeout=99s --no-default-ops\n"), "{lines}");
    assert!(lines.ends_with("create old lsb:x op stop timeout=99s --no-default-ops meta priority=7"), "{lines}");
    assert_eq!(configuration.operation_defaults.timeout, None);
}

#[test]
fn rule_on_the_dc_follows_dc_uuid() {
    let sections = "<constraints><rsc_location id='l' rsc='web'><rule score='5'>\
                    <expression attribute='#is_dc' operation='eq' value='true'/></rule></rsc_location></constraints>";
    TestCib { root: "dc-uuid='2'", sections, ..TestCib::default() }.assert_plan("web: Stopped -> Started on b");
}

#[test]
fn unhealthy_node_is_avoided_only_with_a_strategy() {
    let red = TestCib { state: &transient("#health-disk", "red"), ..TestCib::default() };
    red.assert_plan("web: Stopped -> Started on a");
    TestCib { properties: &[("node-health-strategy", "migrate-on-red")], ..red }
        .assert_plan("web: Stopped -> Started on b");
}

#[test]
fn shutdown_lock_keeps_a_resource_from_moving() {
    let state = &(transient("shutdown", "1") + &history("web", &[("start", 0, 0)]));
    TestCib { state, ..TestCib::default() }.assert_plan("web: Started on a -> Started on b");
    TestCib { state, properties: &[("shutdown-lock", "true")], ..TestCib::default() }
        .assert_plan("web: Started on a -> Stopped");
}

#[test]
fn failure_of_a_contained_resource_restarts_its_container() {
    let inner = options("meta_attributes", &[("container", "web")]);
    let resources = &format!("{WEB}<primitive id='inner' class='lsb' type='x'>{inner}</primitive>");
    let state = &(history("web", &[("start", 0, 0)]) + &history("inner", &[("start", 4, 1)]));
    TestCib { resources, state, ..TestCib::default() }.assert_plan("stop web on a");
}

#[test]
fn start_waits_for_a_node_that_is_still_joining() {
    let text = "<cib><configuration><nodes><node id='1' uname='a'/><node id='2' uname='b'/></nodes>\
                <resources><primitive id='power' class='stonith' type='x'/></resources></configuration><status>\
                <node_state id='1' in_ccm='1700000000' crmd='1700000000' join='member' expected='member'/>\
                <node_state id='2' in_ccm='true' crmd='online' join='down'/></status></cib>";
    let Cib { configuration, status, .. } = Cib::parse(text).unwrap();
    let plan = crate::scheduler::schedule(&configuration, &status, Timestamp(0)).to_string();
    assert!(plan.contains("a: online\n  b: pending") && plan.ends_with("1. probe power on a\n"), "{plan}");
}

#[test]
fn failed_probe_is_repeated_after_a_parameter_change() {
    let state = &history("web", &[("monitor", 0, 2)]).replace("interval=", "op-digest='other' interval=");
    TestCib { state, ..TestCib::default() }
        .assert_plan("1. probe web on a\n   2. probe web on b\n   3. start web on b\n");
}
