//! Exports a configuration as a Pacemaker CIB, for use with Pacemaker's tools or for migrating a cluster to Pacemaker.
//!
//! A CIB cannot express domains and recovery policies, so they are compiled into scores, thresholds and `on-fail`. A
//! resource that this changes is written in full, without its template. The status section is empty.

use std::collections::BTreeMap;

use super::xml_builder::XmlBuilder;
use crate::configuration::domain::compile;
use crate::configuration::option_value::{OptionValue, action, on_fail};
use crate::configuration::options::{self, META, PROPERTIES};
use crate::configuration::rule::{Rule, ValueKind};
use crate::configuration::rule_text::{
    KINDS, default_value_kind, field_name, format_moment, format_range, relation_name,
};
use crate::configuration::template::Template;
use crate::configuration::topology::{FencingLevel, LevelTarget};
use crate::configuration::tree::{all, find_mut};
use crate::configuration::{
    Alert, AlertKind, Colocation, ColocationSet, Configuration, Discovery, Location, LocationRule, Node, Operation,
    OrderConstraint, OrderKind, OrderSet, OrderedSet, Primitive, Role, ScoreSource, Service, ServiceKind, ServiceSet,
};
use crate::status::Timestamp;

/// The newest schema that Pacemaker 2.1.5 supports.
const SCHEMA: &str = "pacemaker-3.9";

/// The OCF provider under which the built-in agents are written. Pacemaker's schema has no class for them, and `shimai` is the
/// provider of the scripts for Pacemaker.
pub(super) const BUILT_IN_PROVIDER: &str = "shimai-builtin";

/// Renders a configuration as a complete CIB document.
#[must_use]
pub fn write(configuration: &Configuration) -> String {
    document(configuration, 1).with_children([XmlBuilder::new("status")]).to_string()
}

/// The root element with the configuration section. The caller adds the status section.
pub fn document(configuration: &Configuration, epoch: u64) -> XmlBuilder {
    let configuration = with_templates(compile(configuration), configuration);
    // Pacemaker ignores the properties that only shimai has.
    let properties = options::pairs(PROPERTIES, &configuration);
    let defaults = options::pairs(META, &configuration.defaults);
    let timeout = configuration.operation_defaults.timeout.map(|timeout| ("timeout", timeout.show()));
    let on_fail = configuration.operation_defaults.on_fail.map(|on_fail| ("on-fail", on_fail.show()));
    let operation_defaults = timeout.into_iter().chain(on_fail);
    let sections = [
        XmlBuilder::new("crm_config").with_children(set("cluster_property_set", "cib-bootstrap-options", properties)),
        XmlBuilder::new("nodes").with_children(configuration.nodes.iter().map(node)),
        XmlBuilder::new("resources")
            .with_children(configuration.templates.iter().map(|it| template(it, &configuration)))
            .with_children(configuration.services.iter().map(|it| service(it, &configuration))),
        XmlBuilder::new("constraints")
            .with_children(configuration.locations.iter().map(location))
            .with_children(configuration.colocations.iter().map(colocation))
            .with_children(configuration.orders.iter().map(order))
            .with_children(configuration.location_rules.iter().map(location_rule))
            .with_children(configuration.colocation_sets.iter().map(colocation_set))
            .with_children(configuration.order_sets.iter().map(order_set)),
        XmlBuilder::new("rsc_defaults")
            .with_children(conditional_metas(&configuration, None, "rsc_defaults"))
            .with_children(set("meta_attributes", "rsc_defaults-options", defaults)),
        XmlBuilder::new("op_defaults").with_children(set("meta_attributes", "op_defaults-options", operation_defaults)),
    ];
    let levels = XmlBuilder::new("fencing-topology").with_children(configuration.levels.iter().enumerate().map(level));
    let levels = Some(levels).filter(|levels| !levels.children.is_empty());
    let alerts = XmlBuilder::new("alerts").with_children(configuration.alerts.iter().map(alert));
    let alerts = Some(alerts).filter(|alerts| !alerts.children.is_empty());
    XmlBuilder::new("cib")
        .with("validate-with", SCHEMA)
        .with("admin_epoch", "0")
        .with("epoch", epoch.to_string())
        .with("num_updates", "0")
        .with_children([XmlBuilder::new("configuration")
            .with_children(sections)
            .with_children(levels)
            .with_children(alerts)])
}

/// Restores the template reference of each resource that compilation changed only by merging its template.
fn with_templates(mut compiled: Configuration, written: &Configuration) -> Configuration {
    for own in all(&written.services).into_iter().filter(|service| written.template_of(service).is_some()) {
        let mut whole = own.clone();
        written.expand_templates(&mut whole);
        if let Some(service) = find_mut(&mut compiled.services, &own.id).filter(|service| **service == whole) {
            service.clone_from(own);
        }
    }
    Configuration { templates: written.templates.clone(), ..compiled }
}

/// Makes a name usable as an XML id by replacing disallowed characters with `_`.
fn identifier(text: &str) -> String {
    text.chars().map(|c| if c.is_ascii_alphanumeric() || "_.-".contains(c) { c } else { '_' }).collect()
}

/// Builds a set of `<nvpair>` options, or `None` if there are no pairs.
pub fn set(
    element: &'static str,
    id: &str,
    pairs: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
) -> Option<XmlBuilder> {
    let pair = |(name, value): (String, String)| {
        let id = format!("{id}-{}", identifier(&name));
        XmlBuilder::new("nvpair").with("id", id).with("name", name).with("value", value)
    };
    let pairs: Vec<XmlBuilder> = pairs.into_iter().map(|(name, value)| pair((name.into(), value.into()))).collect();
    (!pairs.is_empty()).then(|| XmlBuilder::new(element).with("id", id).with_children(pairs))
}

fn attributes(element: &'static str, owner: &str, all: &BTreeMap<String, String>) -> Option<XmlBuilder> {
    set(element, &format!("{owner}-{element}"), all.iter().map(|(name, value)| (name.clone(), value.clone())))
}

/// Builds a `<utilization>` set: a node's capacity or a primitive's requirements.
fn utilization(owner: &str, utilization: &BTreeMap<String, i64>) -> Option<XmlBuilder> {
    let pairs = utilization.iter().map(|(name, amount)| (name.clone(), amount.to_string()));
    set("utilization", &format!("{owner}-utilization"), pairs)
}

fn node(node: &Node) -> XmlBuilder {
    let owner = format!("nodes-{}", identifier(&node.id));
    let capacity = utilization(&owner, &node.capacity);
    let attributes = set("instance_attributes", &owner, node.attributes.clone());
    XmlBuilder::new("node")
        .with("id", &node.id)
        .with("uname", &node.name)
        .with_children(attributes)
        .with_children(capacity)
}

/// Adds a rule to an option set, so that the set applies only while the rule holds. Such sets precede unconditional
/// ones.
fn with_rule(tag: Option<XmlBuilder>, condition: &Rule, id: &str) -> Option<XmlBuilder> {
    let mut tag = tag?;
    let mut rule = rule(condition, &format!("{id}-rule"));
    rule.attributes.push(("score", "INFINITY".into()));
    tag.children.insert(0, rule);
    Some(tag)
}

fn conditional_metas(configuration: &Configuration, service: Option<&str>, owner: &str) -> Vec<XmlBuilder> {
    let own = configuration.meta_rules.iter().filter(|it| it.service.as_deref() == service).enumerate();
    own.filter_map(|(index, it)| {
        let id = format!("{owner}-when-{index}");
        with_rule(set("meta_attributes", &id, options::pairs(META, &it.meta)), &it.rule, &id)
    })
    .collect()
}

fn conditional_parameters(configuration: &Configuration, service: &str) -> Vec<XmlBuilder> {
    let own = configuration.parameter_rules.iter().filter(|it| it.service == service).enumerate();
    own.filter_map(|(index, it)| {
        let id = format!("{service}-parameters-when-{index}");
        with_rule(set("instance_attributes", &id, it.parameters.clone()), &it.rule, &id)
    })
    .collect()
}

fn level((index, level): (usize, &FencingLevel)) -> XmlBuilder {
    let tag =
        XmlBuilder::new("fencing-level").with("id", format!("level-{index}")).with("index", level.index.to_string());
    let tag = match &level.target {
        LevelTarget::Node(name) => tag.with("target", name),
        LevelTarget::Names(pattern) => tag.with("target-pattern", pattern.as_str()),
        LevelTarget::Attribute { name, value } => tag.with("target-attribute", name).with("target-value", value),
    };
    tag.with("devices", level.devices.join(","))
}

fn service(service: &Service, configuration: &Configuration) -> XmlBuilder {
    let id = &service.id;
    let metas = conditional_metas(configuration, Some(id), id);
    let meta = set("meta_attributes", &format!("{id}-meta_attributes"), options::pairs(META, &service.meta));
    let inner = |it: &Service| self::service(it, configuration);
    match &service.kind {
        ServiceKind::Primitive(it) => primitive(id, it, configuration).with_children(metas).with_children(meta),
        ServiceKind::Group(members) => XmlBuilder::new("group")
            .with("id", id)
            .with_children(metas)
            .with_children(meta)
            .with_children(members.iter().map(inner)),
        ServiceKind::Clone(one) => {
            XmlBuilder::new("clone").with("id", id).with_children(metas).with_children(meta).with_children([inner(one)])
        }
    }
}

fn template(it: &Template, configuration: &Configuration) -> XmlBuilder {
    let meta = set("meta_attributes", &format!("{}-meta_attributes", it.id), options::pairs(META, &it.meta));
    XmlBuilder { name: "template", ..primitive(&it.id, &it.primitive, configuration) }.with_children(meta)
}

fn primitive(id: &str, primitive: &Primitive, configuration: &Configuration) -> XmlBuilder {
    let operations = primitive.operations.iter().map(|it| operation(id, it));
    let operations = XmlBuilder::new("operations").with_children(operations);
    let tag = XmlBuilder::new("primitive").with("id", id);
    let tag = match &primitive.template {
        Some(template) => tag.with("template", template),
        None => with_agent(tag, &primitive.agent),
    };
    tag.with_children(conditional_parameters(configuration, id))
        .with_children(attributes("instance_attributes", id, &primitive.parameters))
        .with_children(utilization(id, &primitive.needs))
        .with_children(Some(operations).filter(|operations| !operations.children.is_empty()))
}

/// Adds the attributes `class`, `provider` and `type`.
pub fn with_agent(tag: XmlBuilder, agent: &str) -> XmlBuilder {
    let Some((class, rest)) = agent.split_once(':') else {
        return tag.with("class", "ocf").with("provider", BUILT_IN_PROVIDER).with("type", agent);
    };
    let (provider, kind) = match rest.split_once(':').filter(|_| class == "ocf") {
        Some((provider, kind)) => (Some(provider), kind),
        None => (None, rest),
    };
    tag.with("class", class).with_optional("provider", provider).with("type", kind)
}

fn operation(owner: &str, operation: &Operation) -> XmlBuilder {
    let interval = operation.interval.show();
    let id = format!("{owner}-{}-interval-{interval}", operation.name);
    let attributes = attributes("instance_attributes", &id, &operation.attributes);
    XmlBuilder::new("op")
        .with("id", id)
        .with("name", &operation.name)
        .with("interval", interval)
        .with("timeout", operation.timeout.show())
        .with_optional("role", operation.role.map(|role| role.to_string()))
        .with_optional("on-fail", operation.on_fail.map(on_fail))
        .with_optional("enabled", (!operation.is_enabled).then_some("false"))
        .with_children(attributes)
}

fn location(location: &Location) -> XmlBuilder {
    XmlBuilder::new("rsc_location")
        .with("id", &location.id)
        .with("rsc", &location.service)
        .with("node", &location.node)
        .with("score", location.score.to_string())
        .with_optional("role", location.is_for_promoted.then(|| Role::Promoted.to_string()))
}

fn colocation(colocation: &Colocation) -> XmlBuilder {
    XmlBuilder::new("rsc_colocation")
        .with("id", &colocation.id)
        .with("rsc", &colocation.dependent)
        .with_optional("rsc-role", colocation.dependent_role.map(|role| role.to_string()))
        .with("with-rsc", &colocation.primary)
        .with_optional("with-rsc-role", colocation.primary_role.map(|role| role.to_string()))
        .with("score", colocation.score.to_string())
        .with_optional("node-attribute", colocation.attribute.clone())
        .with_optional("influence", colocation.has_say.map(|has_influence| has_influence.to_string()))
}

fn order(order: &OrderConstraint) -> XmlBuilder {
    XmlBuilder::new("rsc_order")
        .with("id", &order.id)
        .with("first", &order.first)
        .with("first-action", action(order.first_action))
        .with("then", &order.then)
        .with("then-action", action(order.then_action))
        .with("kind", if order.is_mandatory { "Mandatory" } else { "Optional" })
        .with_optional("symmetrical", (!order.is_symmetric).then_some("false"))
}

fn location_rule(it: &LocationRule) -> XmlBuilder {
    let discovery = (it.discovery != Discovery::Always).then(|| it.discovery.show());
    let role = it.is_for_promoted.then(|| Role::Promoted.to_string());
    let tag = XmlBuilder::new("rsc_location").with("id", &it.id).with("rsc", &it.service);
    let (score, attribute) = match &it.worth {
        ScoreSource::Score(score) => (Some(score.to_string()), None),
        ScoreSource::Attribute(name) => (None, Some(name)),
    };
    if let Rule::Attribute { attribute, value, .. } = &it.rule
        && attribute == "#uname"
    {
        let tag = tag.with("node", value).with_optional("score", score).with_optional("role", role);
        return tag.with_optional("resource-discovery", discovery);
    }
    let mut rule = rule(&it.rule, &format!("{}-rule", it.id));
    rule.attributes.extend(role.map(|role| ("role", role)));
    rule.attributes.extend(score.map(|score| ("score", score)));
    rule.attributes.extend(attribute.map(|name| ("score-attribute", name.clone())));
    tag.with_optional("resource-discovery", discovery).with_children([rule])
}

fn rule(rule: &Rule, id: &str) -> XmlBuilder {
    let list = |link: &str, rules: &[Rule]| {
        let children = rules.iter().enumerate().map(|(index, inner)| self::rule(inner, &format!("{id}-{index}")));
        XmlBuilder::new("rule").with("id", id).with("boolean-op", link).with_children(children)
    };
    let expression = |attribute: &str, operation: &str| {
        XmlBuilder::new("expression").with("id", id).with("attribute", attribute).with("operation", operation)
    };
    let date = |operation: &str| XmlBuilder::new("date_expression").with("id", id).with("operation", operation);
    match rule {
        Rule::All(rules) => list("and", rules),
        Rule::Any(rules) => list("or", rules),
        Rule::Defined { attribute, is_defined } => {
            expression(attribute, if *is_defined { "defined" } else { "not_defined" })
        }
        Rule::Attribute { attribute, relation, value, kind } => {
            // Without a type, Pacemaker compares a node's value that has a fraction as a number. `integer` would drop it.
            let is_default = *kind == ValueKind::Integer && *kind == default_value_kind(*relation, value);
            let kind = KINDS.iter().find(|(_, known)| known == kind && !is_default).map(|(name, _)| *name);
            expression(attribute, relation_name(*relation)).with_optional("type", kind).with("value", value)
        }
        // `gt` excludes its boundary, so an open-ended range starts one second earlier.
        Rule::Between(start, None) => {
            let before = Timestamp(start.unwrap_or_default().0.saturating_sub(1));
            date("gt").with("start", format_moment(before))
        }
        Rule::Between(start, Some(end)) => {
            date("in_range").with_optional("start", start.map(format_moment)).with("end", format_moment(*end))
        }
        Rule::Calendar(fields) => {
            let mut spec = XmlBuilder::new("date_spec").with("id", format!("{id}-spec"));
            spec.attributes.extend(fields.iter().map(|(field, range)| (field_name(*field), format_range(*range))));
            date("date_spec").with_children([spec])
        }
    }
}

fn members(set: &ServiceSet, id: String) -> XmlBuilder {
    let member = |service: &String| XmlBuilder::new("resource_ref").with("id", service);
    let tag = XmlBuilder::new("resource_set").with("id", id).with("sequential", set.is_sequential.to_string());
    tag.with_children(set.services.iter().map(member))
}

fn colocation_set(it: &ColocationSet) -> XmlBuilder {
    let set = |(index, (set, role)): (usize, &(ServiceSet, Option<Role>))| {
        members(set, format!("{}-{index}", it.id)).with_optional("role", role.map(|role| role.to_string()))
    };
    let tag = XmlBuilder::new("rsc_colocation").with("id", &it.id).with("score", it.score.to_string());
    tag.with_children(it.sets.iter().enumerate().map(set))
}

fn order_set(it: &OrderSet) -> XmlBuilder {
    let set = |(index, ordered): (usize, &OrderedSet)| {
        let tag = members(&ordered.set, format!("{}-{index}", it.id)).with("action", action(ordered.action));
        tag.with_optional("require-all", (!ordered.needs_all).then_some("false"))
    };
    let kind = match it.kind {
        OrderKind::Mandatory => "Mandatory",
        OrderKind::Optional => "Optional",
        OrderKind::Serialize => "Serialize",
    };
    let tag = XmlBuilder::new("rsc_order").with("id", &it.id).with("kind", kind);
    let tag = tag.with_optional("symmetrical", (!it.is_symmetric).then_some("false"));
    tag.with_children(it.sets.iter().enumerate().map(set))
}

fn alert(alert: &Alert) -> XmlBuilder {
    let kinds = alert.kinds.iter().map(|kind| {
        XmlBuilder::new(match kind {
            AlertKind::Nodes => "select_nodes",
            AlertKind::Fencing => "select_fencing",
            AlertKind::Resources => "select_resources",
            AlertKind::Attributes => "select_attributes",
        })
    });
    let default = Alert::default();
    let mut meta = BTreeMap::from([("timeout", alert.timeout.show())]);
    if alert.timestamp_format != default.timestamp_format {
        meta.insert("timestamp-format", alert.timestamp_format.clone());
    }
    if !alert.is_enabled {
        meta.insert("enabled", "false".into());
    }
    let recipients = alert.recipients.iter();
    let recipient =
        |it: &crate::configuration::Recipient| XmlBuilder::new("recipient").with("id", &it.id).with("value", &it.value);
    XmlBuilder::new("alert")
        .with("id", &alert.id)
        .with("path", alert.channel.path())
        .with_children((alert.kinds != default.kinds).then(|| XmlBuilder::new("select").with_children(kinds)))
        .with_children(set("meta_attributes", &format!("{}-meta_attributes", alert.id), meta))
        .with_children(attributes("instance_attributes", &alert.id, &alert.variables))
        .with_children(recipients.map(recipient))
}
