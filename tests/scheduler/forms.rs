//! Rewrites a generated CIB with the forms that old, busy or hand-edited clusters have.

use std::collections::BTreeSet;
use std::fmt::Write;

use shimai::cluster::xml::Element;

use crate::generator::UNIQUE;
use crate::random::Random;

type Form = fn(&mut Element, &mut Random);

const FORMS: [Form; 9] = [
    failed_probes,
    pending_starts,
    old_fail_counts,
    numbered_instances,
    lenient_values,
    special_rules,
    rules_in_defaults,
    node_health,
    device_without_quorum,
];

/// The CIB with a random choice of the forms.
pub(crate) fn rewrite(text: &str, seed: u64) -> Result<String, String> {
    let mut cib = Element::parse(text).map_err(|error| error.to_string())?;
    let mut random = Random::new(seed);
    for form in FORMS {
        if random.percent(35) {
            form(&mut cib, &mut random);
        }
    }
    let mut text = String::new();
    write(&cib, &mut text);
    Ok(text)
}

/// Some probes report a missing agent, a missing program or an invalid parameter.
fn failed_probes(cib: &mut Element, random: &mut Random) {
    for_each_element(cib, "lrm_resource", &mut |history| {
        if let [probe] = &mut history.children[..]
            && probe.attribute("rc-code") == Some("7")
            && probe.attribute("interval") == Some("0")
            && random.percent(40)
        {
            let (status, code) = *random.pick(&[("0", "5"), ("0", "2"), ("7", "5")]);
            set(probe, &[("op-status", status), ("rc-code", code)]);
        }
    });
}

/// Some resources are still starting.
fn pending_starts(cib: &mut Element, random: &mut Random) {
    for_each_element(cib, "lrm_resource", &mut |history| {
        let is_start = |record: &Element| record.attribute("operation") == Some("start");
        let is_healthy = history.children.iter().all(|record| record.attribute("rc-code") == Some("0"));
        if is_healthy && history.children.iter().any(is_start) && random.percent(40) {
            history.children.retain(is_start);
            set(&mut history.children[0], &[("op-status", "-1"), ("call-id", "-1"), ("rc-code", "193")]);
            // Known difference "expired pending start" of `docs/dev/scheduler.md`.
            history.children[0].attributes.remove("last-rc-change");
        }
    });
}

/// Fail counts per resource, as before Pacemaker 1.1.17, and a new one that reaches every threshold.
fn old_fail_counts(cib: &mut Element, random: &mut Random) {
    set(cib, &[("crm_feature_set", "3.0.10")]);
    let victim = random.pick(&ids(cib, "primitive")).clone();
    for_each_element(cib, "node_state", &mut |state| {
        let mut seen = BTreeSet::new();
        for_each_element(state, "instance_attributes", &mut |attributes| {
            attributes.children.retain_mut(|pair| {
                let name = pair.attribute("name").unwrap_or_default().split('#').next().unwrap_or_default().to_owned();
                set(pair, &[("name", &name)]);
                seen.insert(name)
            });
        });
        let name = format!("fail-count-{victim}");
        if !seen.contains(&name) && random.percent(50) {
            let attributes = child(child(state, "transient_attributes"), "instance_attributes");
            attributes.children.push(element(&format!("<nvpair id='old' name='{name}' value='INFINITY'/>")));
        }
    });
}

/// Instances of anonymous clones have numbers, and each node has also probed a second one.
fn numbered_instances(cib: &mut Element, random: &mut Random) {
    let cloned = cib.descendants("clone").into_iter().flat_map(|clone| ids(clone, "primitive"));
    let anonymous: Vec<String> = cloned.filter(|id| !id.ends_with(UNIQUE)).collect();
    for_each_element(cib, "lrm_resources", &mut |all| {
        let mut probes = Vec::new();
        for history in &mut all.children {
            let Some(id) = anonymous.iter().find(|id| history.attribute("id") == Some(id)) else { continue };
            let probe = element(
                "<lrm_rsc_op id='probe' operation='monitor' interval='0' call-id='1' op-status='0' rc-code='7' \
                 transition-key='1:1:7:00000000-0000-0000-0000-000000000000'/>",
            );
            let mut second = Element { children: vec![probe], ..history.clone() };
            set(&mut second, &[("id", &format!("{id}:7"))]);
            let numbered = format!("{id}:{}", random.below(3));
            set(history, &[("id", &numbered)]);
            for record in &mut history.children {
                let key = record.attribute("operation_key").unwrap_or_default().replacen(id.as_str(), &numbered, 1);
                set(record, &[("operation_key", &key)]);
            }
            probes.push(second);
        }
        all.children.splice(0..0, probes);
    });
}

/// Values and options that Pacemaker reinterprets or ignores.
fn lenient_values(cib: &mut Element, random: &mut Random) {
    for_each_element(cib, "op", &mut |operation| {
        if operation.attribute("interval") == Some("10s") {
            set(operation, &[("interval", *random.pick(&["PT10S", "P10S", "10.5 Seconds"]))]);
        }
    });
    for_each_element(cib, "meta_attributes", &mut |options| {
        for pair in &mut options.children {
            if let Some(number) = pair.attribute("value").and_then(|value| value.parse::<u32>().ok()) {
                set(pair, &[("value", &format!("{number}.9"))]);
            }
        }
        options.children.push(element("<nvpair id='typo' name='target_role' value='Stopped'/>"));
    });
    for (name, value) in [("stop_all-resources", "true"), ("stonith-action", "poweroff"), ("have-watchdog", "true")] {
        add_property(cib, name, value);
    }
}

/// Rules on `#is_dc`, and on numbers with fractions.
fn special_rules(cib: &mut Element, random: &mut Random) {
    let dc = random.pick(&ids(cib, "node")).clone();
    set(cib, &[("dc-uuid", &dc)]);
    add_node_attribute(cib, "load", &["7", "7.5", "8.1", "10.5"], random);
    let condition = random.pick(&[
        "attribute='#is_dc' operation='eq' value='true'",
        "attribute='load' operation='eq' type='integer' value='7.9'",
        "attribute='load' operation='gt' type='integer' value='7'",
        "attribute='load' operation='gt' value='7'",
    ]);
    let services = &child(child(cib, "configuration"), "resources").children;
    let service = random.pick(services).attribute("id").unwrap_or_default().to_owned();
    child(child(cib, "configuration"), "constraints").children.push(element(&format!(
        "<rsc_location id='special' rsc='{service}'><rule id='special-rule' score='-INFINITY'>\
         <expression id='special-test' {condition}/></rule></rsc_location>"
    )));
}

/// Defaults for one agent or one operation, and a cluster option for one period.
fn rules_in_defaults(cib: &mut Element, random: &mut Random) {
    let agent = random.pick(&["Dummy", "Stateful"]);
    let agent = format!("<rsc_expression id='agent' class='ocf' provider='pacemaker' type='{agent}'/>");
    let (name, value) = random.pick(&[("target-role", "Stopped"), ("migration-threshold", "1")]);
    let period = format!(
        "<date_expression id='period' operation='{}' start='2020-01-01' end='2020-01-01'/>",
        random.pick(&["gt", "lt"])
    );
    for (section, tag, condition, name, value) in [
        ("rsc_defaults", "meta_attributes", agent.as_str(), *name, *value),
        (
            "op_defaults",
            "meta_attributes",
            "<op_expression id='monitor' name='monitor' interval='10s'/>",
            "on-fail",
            "stop",
        ),
        ("crm_config", "cluster_property_set", period.as_str(), "stop-all-resources", "true"),
    ] {
        if random.percent(50) {
            child(child(cib, "configuration"), section).children.push(element(&format!(
                "<{tag} id='{section}-if'><rule id='{section}-rule' score='0'>{condition}</rule>\
                 <nvpair id='{section}-pair' name='{name}' value='{value}'/></{tag}>"
            )));
        }
    }
}

fn node_health(cib: &mut Element, random: &mut Random) {
    add_property(cib, "node-health-strategy", random.pick::<&str>(&["migrate-on-red", "only-green"]));
    add_node_attribute(cib, "#health-disk", &["green", "green", "yellow", "red"], random);
}

fn device_without_quorum(cib: &mut Element, _: &mut Random) {
    for_each_element(cib, "primitive", &mut |primitive| {
        if primitive.attribute("class") == Some("stonith") {
            child(primitive, "meta_attributes")
                .children
                .push(element("<nvpair id='any' name='requires' value='nothing'/>"));
        }
    });
}

fn add_property(cib: &mut Element, name: &str, value: &str) {
    let options = child(child(child(cib, "configuration"), "crm_config"), "cluster_property_set");
    options.children.push(element(&format!("<nvpair id='{name}' name='{name}' value='{value}'/>")));
}

fn add_node_attribute(cib: &mut Element, name: &str, values: &[&str], random: &mut Random) {
    for_each_element(cib, "node", &mut |node| {
        let pair = format!("<nvpair id='added' name='{name}' value='{}'/>", random.pick(values));
        child(node, "instance_attributes").children.push(element(&pair));
    });
}

fn element(text: &str) -> Element {
    Element::parse(text).expect("the test writes valid XML")
}

fn ids(parent: &Element, tag: &str) -> Vec<String> {
    parent.descendants(tag).iter().filter_map(|it| Some(it.attribute("id")?.to_owned())).collect()
}

fn set(element: &mut Element, attributes: &[(&str, &str)]) {
    element.attributes.extend(attributes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
}

/// The first child with this tag, which is added if there is none.
fn child<'a>(parent: &'a mut Element, tag: &str) -> &'a mut Element {
    if parent.child(tag).is_none() {
        parent.children.push(element(&format!("<{tag} id='added-{tag}'/>")));
    }
    parent.children.iter_mut().find(|child| child.name == tag).expect("the element has this child")
}

fn for_each_element(parent: &mut Element, tag: &str, change: &mut impl FnMut(&mut Element)) {
    for child in &mut parent.children {
        if child.name == tag { change(child) } else { for_each_element(child, tag, change) }
    }
}

/// Writes one element on each line, which the shrinker relies on.
fn write(element: &Element, text: &mut String) {
    let _ = write!(text, "<{}", element.name);
    for (name, value) in &element.attributes {
        let _ = write!(text, " {name}=\"{}\"", value.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;"));
    }
    if element.children.is_empty() {
        return text.push_str("/>\n");
    }
    text.push_str(">\n");
    element.children.iter().for_each(|child| write(child, text));
    let _ = writeln!(text, "</{}>", element.name);
}
