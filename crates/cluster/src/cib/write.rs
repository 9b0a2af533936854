//! Exports a configuration as a Pacemaker CIB, for use with Pacemaker's tools or for migrating a cluster to Pacemaker.
//!
//! A CIB cannot express domains and recovery policies, so they are compiled into scores, thresholds and `on-fail`. A
//! resource that this changes is written in full, without its template. The status section is empty.

use std::collections::BTreeMap;

use super::rules::{KINDS, usual_kind};
use super::tag::Tag;
use crate::configuration::{
    Alert, AlertKind, Colocation, ColocationSet, Configuration, Discovery, Location, LocationRule, Node, Operation,
    Order, OrderKind, OrderSet, OrderedSet, Primitive, Role, Service, ServiceKind, ServiceSet, Worth,
};
use crate::domain::compile;
use crate::fencing::topology::{Level, Target};
use crate::rule::{Rule, ValueKind};
use crate::status::Moment;
use crate::template::Template;
use crate::words::draft::{all, find_mut};
use crate::words::rule::{field_name, relation_name, shown_moment, shown_range};
use crate::words::spelling::{Spelled, action, on_fail};
use crate::words::{META, PROPERTIES, options};

/// The newest schema that Pacemaker 2.1.5 supports.
const SCHEMA: &str = "pacemaker-3.9";

/// Cluster options that exist only in shimai, and are not exported.
const OURS: &[&str] = &["service-lock", "quorum-disk", "quorum-ping", "quorum-exec", "policy-exec"];

/// Renders a configuration as a complete CIB document.
#[must_use]
pub fn write(configuration: &Configuration) -> String {
    document(configuration, 1).holding([Tag::new("status")]).to_string()
}

/// The root element with the configuration section. The caller adds the status section.
pub(crate) fn document(configuration: &Configuration, epoch: u64) -> Tag {
    let configuration = with_templates(compile(configuration), configuration);
    let properties = options::pairs(PROPERTIES, &configuration).filter(|(name, _)| !OURS.contains(name));
    let defaults = options::pairs(META, &configuration.defaults);
    let timeout = configuration.operation_defaults.timeout.map(|timeout| ("timeout", timeout.show()));
    let on_fail = configuration.operation_defaults.on_fail.map(|on_fail| ("on-fail", on_fail.show()));
    let operation_defaults = timeout.into_iter().chain(on_fail);
    let sections = [
        Tag::new("crm_config").holding(set("cluster_property_set", "cib-bootstrap-options", properties)),
        Tag::new("nodes").holding(configuration.nodes.iter().map(node)),
        Tag::new("resources")
            .holding(configuration.templates.iter().map(|it| template(it, &configuration)))
            .holding(configuration.services.iter().map(|it| service(it, &configuration))),
        Tag::new("constraints")
            .holding(configuration.locations.iter().map(location))
            .holding(configuration.colocations.iter().map(colocation))
            .holding(configuration.orders.iter().map(order))
            .holding(configuration.location_rules.iter().map(location_rule))
            .holding(configuration.colocation_sets.iter().map(colocation_set))
            .holding(configuration.order_sets.iter().map(order_set)),
        Tag::new("rsc_defaults").holding(metas_when(&configuration, None, "rsc_defaults")).holding(set(
            "meta_attributes",
            "rsc_defaults-options",
            defaults,
        )),
        Tag::new("op_defaults").holding(set("meta_attributes", "op_defaults-options", operation_defaults)),
    ];
    let levels = Tag::new("fencing-topology").holding(configuration.levels.iter().enumerate().map(level));
    let levels = Some(levels).filter(|levels| !levels.children.is_empty());
    let alerts = Tag::new("alerts").holding(configuration.alerts.iter().map(alert));
    let alerts = Some(alerts).filter(|alerts| !alerts.children.is_empty());
    Tag::new("cib")
        .with("validate-with", SCHEMA)
        .with("admin_epoch", "0")
        .with("epoch", epoch.to_string())
        .with("num_updates", "0")
        .holding([Tag::new("configuration").holding(sections).holding(levels).holding(alerts)])
}

/// Restores the template reference of each resource that compilation changed only by merging its template.
fn with_templates(mut compiled: Configuration, written: &Configuration) -> Configuration {
    for own in all(&written.services).into_iter().filter(|service| written.template_of(service).is_some()) {
        let mut whole = own.clone();
        written.write_out(&mut whole);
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
pub(crate) fn set(
    element: &'static str,
    id: &str,
    pairs: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
) -> Option<Tag> {
    let pair = |(name, value): (String, String)| {
        let id = format!("{id}-{}", identifier(&name));
        Tag::new("nvpair").with("id", id).with("name", name).with("value", value)
    };
    let pairs: Vec<Tag> = pairs.into_iter().map(|(name, value)| pair((name.into(), value.into()))).collect();
    (!pairs.is_empty()).then(|| Tag::new(element).with("id", id).holding(pairs))
}

fn attributes(element: &'static str, owner: &str, all: &BTreeMap<String, String>) -> Option<Tag> {
    set(element, &format!("{owner}-{element}"), all.iter().map(|(name, value)| (name.clone(), value.clone())))
}

/// Builds a `<utilization>` set: a node's capacity or a primitive's requirements.
fn amounts(owner: &str, amounts: &BTreeMap<String, i64>) -> Option<Tag> {
    let pairs = amounts.iter().map(|(name, amount)| (name.clone(), amount.to_string()));
    set("utilization", &format!("{owner}-utilization"), pairs)
}

fn node(node: &Node) -> Tag {
    let owner = format!("nodes-{}", identifier(&node.id));
    let capacity = amounts(&owner, &node.capacity);
    let attributes = set("instance_attributes", &owner, node.attributes.clone());
    Tag::new("node").with("id", &node.id).with("uname", &node.name).holding(attributes).holding(capacity)
}

/// Adds a rule to an option set, so that the set applies only while the rule holds. Such sets precede unconditional
/// ones.
fn when(tag: Option<Tag>, condition: &Rule, id: &str) -> Option<Tag> {
    let mut tag = tag?;
    let mut rule = rule(condition, &format!("{id}-rule"));
    rule.attributes.push(("score", "INFINITY".into()));
    tag.children.insert(0, rule);
    Some(tag)
}

fn metas_when(configuration: &Configuration, service: Option<&str>, owner: &str) -> Vec<Tag> {
    let own = configuration.meta_rules.iter().filter(|it| it.service.as_deref() == service).enumerate();
    own.filter_map(|(place, it)| {
        let id = format!("{owner}-when-{place}");
        when(set("meta_attributes", &id, options::pairs(META, &it.meta)), &it.rule, &id)
    })
    .collect()
}

fn parameters_when(configuration: &Configuration, service: &str) -> Vec<Tag> {
    let own = configuration.parameter_rules.iter().filter(|it| it.service == service).enumerate();
    own.filter_map(|(place, it)| {
        let id = format!("{service}-parameters-when-{place}");
        when(set("instance_attributes", &id, it.parameters.clone()), &it.rule, &id)
    })
    .collect()
}

fn level((place, level): (usize, &Level)) -> Tag {
    let tag = Tag::new("fencing-level").with("id", format!("level-{place}")).with("index", level.index.to_string());
    let tag = match &level.target {
        Target::Node(name) => tag.with("target", name),
        Target::Names(pattern) => tag.with("target-pattern", pattern.as_str()),
        Target::Attribute { name, value } => tag.with("target-attribute", name).with("target-value", value),
    };
    tag.with("devices", level.devices.join(","))
}

fn service(service: &Service, configuration: &Configuration) -> Tag {
    let id = &service.id;
    let metas = metas_when(configuration, Some(id), id);
    let meta = set("meta_attributes", &format!("{id}-meta_attributes"), options::pairs(META, &service.meta));
    let inner = |it: &Service| self::service(it, configuration);
    match &service.kind {
        ServiceKind::Primitive(it) => primitive(id, it, configuration).holding(metas).holding(meta),
        ServiceKind::Group(members) => {
            Tag::new("group").with("id", id).holding(metas).holding(meta).holding(members.iter().map(inner))
        }
        ServiceKind::Clone(one) => Tag::new("clone").with("id", id).holding(metas).holding(meta).holding([inner(one)]),
    }
}

fn template(it: &Template, configuration: &Configuration) -> Tag {
    let meta = set("meta_attributes", &format!("{}-meta_attributes", it.id), options::pairs(META, &it.meta));
    Tag { name: "template", ..primitive(&it.id, &it.primitive, configuration) }.holding(meta)
}

fn primitive(id: &str, primitive: &Primitive, configuration: &Configuration) -> Tag {
    let operations = primitive.operations.iter().map(|it| operation(id, it));
    let operations = Tag::new("operations").holding(operations);
    let tag = Tag::new("primitive").with("id", id);
    let tag = match &primitive.template {
        Some(template) => tag.with("template", template),
        None => with_agent(tag, &primitive.agent),
    };
    tag.holding(parameters_when(configuration, id))
        .holding(attributes("instance_attributes", id, &primitive.parameters))
        .holding(amounts(id, &primitive.needs))
        .holding(Some(operations).filter(|operations| !operations.children.is_empty()))
}

/// Adds the attributes `class`, `provider` and `type`.
pub(crate) fn with_agent(tag: Tag, agent: &str) -> Tag {
    let (class, rest) = agent.split_once(':').unwrap_or(("ocf", agent));
    let (provider, kind) = match rest.split_once(':').filter(|_| class == "ocf") {
        Some((provider, kind)) => (Some(provider), kind),
        None => (None, rest),
    };
    tag.with("class", class).with_some("provider", provider).with("type", kind)
}

fn operation(owner: &str, operation: &Operation) -> Tag {
    let interval = operation.interval.show();
    let id = format!("{owner}-{}-interval-{interval}", operation.name);
    let attributes = attributes("instance_attributes", &id, &operation.attributes);
    Tag::new("op")
        .with("id", id)
        .with("name", &operation.name)
        .with("interval", interval)
        .with("timeout", operation.timeout.show())
        .with_some("role", operation.role.map(|role| role.to_string()))
        .with_some("on-fail", operation.on_fail.map(on_fail))
        .with_some("enabled", (!operation.is_enabled).then_some("false"))
        .holding(attributes)
}

fn location(location: &Location) -> Tag {
    Tag::new("rsc_location")
        .with("id", &location.id)
        .with("rsc", &location.service)
        .with("node", &location.node)
        .with("score", location.score.to_string())
        .with_some("role", location.is_for_promoted.then(|| Role::Promoted.to_string()))
}

fn colocation(colocation: &Colocation) -> Tag {
    Tag::new("rsc_colocation")
        .with("id", &colocation.id)
        .with("rsc", &colocation.dependent)
        .with_some("rsc-role", colocation.dependent_role.map(|role| role.to_string()))
        .with("with-rsc", &colocation.primary)
        .with_some("with-rsc-role", colocation.primary_role.map(|role| role.to_string()))
        .with("score", colocation.score.to_string())
        .with_some("node-attribute", colocation.attribute.clone())
        .with_some("influence", colocation.has_say.map(|has_say| has_say.to_string()))
}

fn order(order: &Order) -> Tag {
    Tag::new("rsc_order")
        .with("id", &order.id)
        .with("first", &order.first)
        .with("first-action", action(order.first_action))
        .with("then", &order.then)
        .with("then-action", action(order.then_action))
        .with("kind", if order.is_mandatory { "Mandatory" } else { "Optional" })
        .with_some("symmetrical", (!order.is_symmetric).then_some("false"))
}

fn location_rule(it: &LocationRule) -> Tag {
    let discovery = (it.discovery != Discovery::Always).then(|| it.discovery.show());
    let role = it.is_for_promoted.then(|| Role::Promoted.to_string());
    let tag = Tag::new("rsc_location").with("id", &it.id).with("rsc", &it.service);
    let (score, attribute) = match &it.worth {
        Worth::Score(score) => (Some(score.to_string()), None),
        Worth::Attribute(name) => (None, Some(name)),
    };
    if let Rule::Attribute { attribute, value, .. } = &it.rule
        && attribute == "#uname"
    {
        let tag = tag.with("node", value).with_some("score", score).with_some("role", role);
        return tag.with_some("resource-discovery", discovery);
    }
    let mut rule = rule(&it.rule, &format!("{}-rule", it.id));
    rule.attributes.extend(role.map(|role| ("role", role)));
    rule.attributes.extend(score.map(|score| ("score", score)));
    rule.attributes.extend(attribute.map(|name| ("score-attribute", name.clone())));
    tag.with_some("resource-discovery", discovery).holding([rule])
}

fn rule(rule: &Rule, id: &str) -> Tag {
    let list = |link: &str, rules: &[Rule]| {
        let children = rules.iter().enumerate().map(|(place, inner)| self::rule(inner, &format!("{id}-{place}")));
        Tag::new("rule").with("id", id).with("boolean-op", link).holding(children)
    };
    let expression = |attribute: &str, operation: &str| {
        Tag::new("expression").with("id", id).with("attribute", attribute).with("operation", operation)
    };
    let date = |operation: &str| Tag::new("date_expression").with("id", id).with("operation", operation);
    match rule {
        Rule::All(rules) => list("and", rules),
        Rule::Any(rules) => list("or", rules),
        Rule::Defined { attribute, is_defined } => {
            expression(attribute, if *is_defined { "defined" } else { "not_defined" })
        }
        Rule::Attribute { attribute, relation, value, kind } => {
            // Without a type, Pacemaker compares a node's value that has a fraction as a number. `integer` would drop it.
            let is_default = *kind == ValueKind::Integer && *kind == usual_kind(*relation, value);
            let kind = KINDS.iter().find(|(_, known)| known == kind && !is_default).map(|(name, _)| *name);
            expression(attribute, relation_name(*relation)).with_some("type", kind).with("value", value)
        }
        // `gt` excludes its boundary, so an open-ended range starts one second earlier.
        Rule::Between(start, None) => {
            let before = Moment(start.unwrap_or_default().0.saturating_sub(1));
            date("gt").with("start", shown_moment(before))
        }
        Rule::Between(start, Some(end)) => {
            date("in_range").with_some("start", start.map(shown_moment)).with("end", shown_moment(*end))
        }
        Rule::Calendar(fields) => {
            let mut spec = Tag::new("date_spec").with("id", format!("{id}-spec"));
            spec.attributes.extend(fields.iter().map(|(field, range)| (field_name(*field), shown_range(*range))));
            date("date_spec").holding([spec])
        }
    }
}

fn members(set: &ServiceSet, id: String) -> Tag {
    let member = |service: &String| Tag::new("resource_ref").with("id", service);
    let tag = Tag::new("resource_set").with("id", id).with("sequential", set.is_sequential.to_string());
    tag.holding(set.services.iter().map(member))
}

fn colocation_set(it: &ColocationSet) -> Tag {
    let set = |(place, (set, role)): (usize, &(ServiceSet, Option<Role>))| {
        members(set, format!("{}-{place}", it.id)).with_some("role", role.map(|role| role.to_string()))
    };
    let tag = Tag::new("rsc_colocation").with("id", &it.id).with("score", it.score.to_string());
    tag.holding(it.sets.iter().enumerate().map(set))
}

fn order_set(it: &OrderSet) -> Tag {
    let set = |(place, ordered): (usize, &OrderedSet)| {
        let tag = members(&ordered.set, format!("{}-{place}", it.id)).with("action", action(ordered.action));
        tag.with_some("require-all", (!ordered.needs_all).then_some("false"))
    };
    let kind = match it.kind {
        OrderKind::Mandatory => "Mandatory",
        OrderKind::Optional => "Optional",
        OrderKind::Serialize => "Serialize",
    };
    let tag = Tag::new("rsc_order").with("id", &it.id).with("kind", kind);
    let tag = tag.with_some("symmetrical", (!it.is_symmetric).then_some("false"));
    tag.holding(it.sets.iter().enumerate().map(set))
}

fn alert(alert: &Alert) -> Tag {
    let kinds = alert.kinds.iter().map(|kind| {
        Tag::new(match kind {
            AlertKind::Nodes => "select_nodes",
            AlertKind::Fencing => "select_fencing",
            AlertKind::Resources => "select_resources",
            AlertKind::Attributes => "select_attributes",
        })
    });
    let usual = Alert::default();
    let mut meta = BTreeMap::from([("timeout", alert.timeout.show())]);
    if alert.timestamp_format != usual.timestamp_format {
        meta.insert("timestamp-format", alert.timestamp_format.clone());
    }
    if !alert.is_enabled {
        meta.insert("enabled", "false".into());
    }
    let recipients = alert.recipients.iter();
    let recipient =
        |it: &crate::configuration::Recipient| Tag::new("recipient").with("id", &it.id).with("value", &it.value);
    Tag::new("alert")
        .with("id", &alert.id)
        .with("path", &alert.path)
        .holding((alert.kinds != usual.kinds).then(|| Tag::new("select").holding(kinds)))
        .holding(set("meta_attributes", &format!("{}-meta_attributes", alert.id), meta))
        .holding(attributes("instance_attributes", &alert.id, &alert.variables))
        .holding(recipients.map(recipient))
}
