//! Parses the `<configuration>` section of a CIB.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::templates::Templates;
use super::write::BUILT_IN_PROVIDER;
use super::{CibError, Element, constraints, rules};
use crate::agents::Native;
use crate::configuration::rule::Rule;
use crate::configuration::score::Score;
use crate::configuration::topology::{FencingLevel, LevelError};
use crate::configuration::values::{boolean, duration, multiple_active, on_fail, requirement, role};
use crate::configuration::{
    ClusterOptions, Configuration, Meta, MetaRule, NoQuorum, Node, Operation, OperationDefaults, ParameterRule,
    PlacementStrategy, Primitive, Requirement, Role, Service, ServiceKind,
};

/// The timeout of an operation that has none configured.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// Configuration sections that do not affect scheduling.
const IGNORED_SECTIONS: &[&str] = &["acls", "alerts", "tags"];

/// Cluster options that only affect timing, or in which the cluster records a fact. Separated by spaces.
pub(super) const TIMING_PROPERTIES: &str = "batch-limit cluster-delay cluster-infrastructure cluster-ipc-limit cluster-name \
    cluster-recheck-interval crmd-finalization-timeout crmd-integration-timeout crmd-transition-delay dc-deadtime dc-version \
    election-timeout enable-acl expected-quorum-votes fence-reaction join-finalization-timeout join-integration-timeout \
    last-lrm-refresh load-threshold migration-limit node-action-limit pe-error-series-max pe-input-series-max \
    pe-warn-series-max shutdown-escalation stonith-max-attempts stonith-timeout transition-delay";

/// Cluster options that only shimai has. They do not affect scheduling.
pub(super) const OWN_PROPERTIES: &str = "policy-exec quorum-disk quorum-exec quorum-ping service-lock";

/// The options of a set, and the rule under which they apply.
type OptionSet<'a> = (Vec<NvPair<'a>>, Option<Rule>);

/// One option of a set.
struct NvPair<'a> {
    set: &'a Element,
    line: usize,
    name: &'a str,
    value: &'a str,
}

impl NvPair<'_> {
    fn unsupported(&self) -> CibError {
        let set = self.set.name.clone();
        CibError::Option { line: self.line, set, name: self.name.into(), value: self.value.into() }
    }

    fn take<T>(&self, read: Option<T>) -> Result<Option<T>, CibError> {
        read.map(Some).ok_or_else(|| self.unsupported())
    }
}

/// The options of an unconditional set. A set with a rule is refused.
fn pairs(set: &Element) -> Result<Vec<NvPair<'_>>, CibError> {
    match set.child("rule") {
        Some(rule) => Err(rule.unsupported()),
        None => all_pairs(set),
    }
}

/// The options of a set, ignoring its rule.
fn all_pairs(set: &Element) -> Result<Vec<NvPair<'_>>, CibError> {
    set.ensure_only_attributes(&["id", "score"])?;
    let read = |child| read_pair(set, child);
    // Skip options that have no value.
    let is_empty =
        |child: &Element| child.name == "nvpair" && child.attribute("value").is_none_or(|value| value == "#default");
    set.children.iter().filter(|child| child.name != "rule" && !is_empty(child)).map(read).collect()
}

/// The child sets with the tag `name`, highest score first, each with its optional rule.
fn sets<'a>(element: &'a Element, name: &str) -> Result<Vec<OptionSet<'a>>, CibError> {
    let mut found: Vec<(Score, &Element)> = Vec::new();
    for set in element.children.iter().filter(|child| child.name == name) {
        found.push((Score::parse_lenient(set.attribute("score").unwrap_or_default()), set));
    }
    found.sort_by_key(|(score, _)| std::cmp::Reverse(*score));
    let mut sets = Vec::new();
    // A later set cannot override an option from an unconditional set.
    let mut settled = BTreeSet::new();
    for (_, set) in found {
        let rule = set.child("rule").map(rules::read).transpose()?;
        let mut pairs = all_pairs(set)?;
        pairs.retain(|pair| !settled.contains(pair.name));
        settled.extend(pairs.iter().filter(|_| rule.is_none()).map(|pair| pair.name));
        sets.push((pairs, rule));
    }
    Ok(sets)
}

/// State for parsing services: the templates, and the conditional meta attributes and parameters found so far.
struct ServiceParser<'a> {
    templates: Templates<'a>,
    metas: Vec<MetaRule>,
    parameters: Vec<ParameterRule>,
}

fn read_pair<'a>(set: &'a Element, child: &'a Element) -> Result<NvPair<'a>, CibError> {
    if child.name != "nvpair" {
        return Err(child.unsupported());
    }
    child.ensure_only_attributes(&["id", "name", "value"])?;
    Ok(NvPair { set, line: child.line, name: child.required("name")?, value: child.required("value")? })
}

/// All options of a set as names and values, without interpreting them.
pub(super) fn attributes(set: &Element) -> Result<BTreeMap<String, String>, CibError> {
    pairs(set).map(named_values)
}

/// Collects options into a map. If a name occurs twice, the first value wins.
fn named_values(pairs: Vec<NvPair<'_>>) -> BTreeMap<String, String> {
    pairs.into_iter().rev().map(|pair| (pair.name.to_owned(), pair.value.to_owned())).collect()
}

/// Converts a CIB's `<configuration>` element to a cluster configuration.
pub(super) fn read(element: &Element) -> Result<Configuration, CibError> {
    let mut configuration = Configuration::default();
    let templates = Templates::of(element.child("resources"));
    let mut parser = ServiceParser { templates, metas: Vec::new(), parameters: Vec::new() };
    for section in &element.children {
        match section.name.as_str() {
            "crm_config" => read_options(section, &mut configuration.options)?,
            "nodes" => configuration.nodes = section.children.iter().map(read_node).collect::<Result<_, _>>()?,
            "resources" => {
                let services = section.children.iter().filter(|child| child.name != "template");
                configuration.services =
                    services.map(|service| read_service(service, &mut parser)).collect::<Result<_, _>>()?;
            }
            "rsc_defaults" => configuration.defaults = read_defaults(section, &mut parser.metas)?,
            "op_defaults" => configuration.operation_defaults = read_operation_defaults(section)?,
            "fencing-topology" => {
                configuration.levels = section.children.iter().map(read_level).collect::<Result<_, _>>()?
            }
            "constraints" => {}
            name if IGNORED_SECTIONS.contains(&name) => {}
            _ => return Err(section.unsupported()),
        }
    }
    let timeout = configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT);
    configuration.services.iter_mut().for_each(|service| apply_default_timeout(service, timeout));
    (configuration.meta_rules, configuration.parameter_rules) = (parser.metas, parser.parameters);
    let known = service_ids(element, &configuration.services)?;
    for constraint in element.child("constraints").into_iter().flat_map(|section| &section.children) {
        constraints::read(constraint, &known, &mut configuration)?;
    }
    Ok(configuration)
}

/// Parses a `<fencing-level>` by converting it to its command-line form.
fn read_level(element: &Element) -> Result<FencingLevel, CibError> {
    element.ensure_only_attributes(&[
        "id",
        "index",
        "target",
        "target-pattern",
        "target-attribute",
        "target-value",
        "devices",
    ])?;
    let target = match (element.attribute("target-pattern"), element.attribute("target-attribute")) {
        (Some(pattern), _) => format!("regexp%{pattern}"),
        (_, Some(name)) => format!("attrib%{name}={}", element.required("target-value")?),
        _ => element.required("target")?.to_owned(),
    };
    let devices = [element.required("devices")?.to_owned()];
    FencingLevel::read(element.required("index")?, &target, &devices).map_err(|error| match error {
        LevelError::Index { .. } => element.unsupported_attribute("index"),
        LevelError::Empty => element.unsupported_attribute("devices"),
        LevelError::Target { .. } => element.unsupported_attribute("target"),
        LevelError::Pattern { .. } => element.unsupported_attribute("target-pattern"),
    })
}

/// Gives operations that have no time limit the default one.
fn apply_default_timeout(service: &mut Service, timeout: Duration) {
    match &mut service.kind {
        ServiceKind::Primitive(primitive) => {
            let open = primitive.operations.iter_mut().filter(|operation| operation.timeout.is_zero());
            open.for_each(|operation| operation.timeout = timeout);
        }
        ServiceKind::Group(members) => members.iter_mut().for_each(|member| apply_default_timeout(member, timeout)),
        ServiceKind::Clone(inner) => apply_default_timeout(inner, timeout),
    }
}

/// The ids of all services, including nested ones. Fails on a duplicate.
fn service_ids(element: &Element, services: &[Service]) -> Result<BTreeSet<String>, CibError> {
    let mut known = BTreeSet::new();
    let mut left: Vec<&Service> = services.iter().collect();
    while let Some(service) = left.pop() {
        if !known.insert(service.id.clone()) {
            return Err(CibError::Twice { line: element.line, name: service.id.clone() });
        }
        match &service.kind {
            ServiceKind::Primitive(_) => {}
            ServiceKind::Group(members) => left.extend(members),
            ServiceKind::Clone(inner) => left.push(inner),
        }
    }
    Ok(known)
}

fn read_options(section: &Element, options: &mut ClusterOptions) -> Result<(), CibError> {
    for set in &section.children {
        if set.name != "cluster_property_set" {
            return Err(set.unsupported());
        }
        for pair in pairs(set)? {
            read_option(&pair, options)?;
        }
    }
    Ok(())
}

fn read_option(pair: &NvPair<'_>, options: &mut ClusterOptions) -> Result<(), CibError> {
    let flag = || boolean(pair.value).ok_or_else(|| pair.unsupported());
    match pair.name {
        "no-quorum-policy" => {
            options.no_quorum = match pair.value {
                "stop" => NoQuorum::Stop,
                "freeze" => NoQuorum::Freeze,
                "ignore" => NoQuorum::Ignore,
                "demote" => NoQuorum::Demote,
                "suicide" => NoQuorum::Suicide,
                _ => return Err(pair.unsupported()),
            }
        }
        "symmetric-cluster" => options.is_symmetric = flag()?,
        "maintenance-mode" => options.is_maintained = flag()?,
        "stop-all-resources" => options.stops_all = flag()?,
        "enable-startup-probes" => options.probes = flag()?,
        "stonith-enabled" => options.fences = flag()?,
        "stonith-action" if matches!(pair.value, "reboot" | "off") => options.fencing_action = pair.value.into(),
        "stop-orphan-resources" => options.stops_leftovers = flag()?,
        "startup-fencing" => options.fences_unseen = flag()?,
        "placement-strategy" => {
            options.balance = match pair.value {
                "default" => PlacementStrategy::Number,
                "utilization" => PlacementStrategy::Room,
                "balanced" => PlacementStrategy::Free,
                "minimal" => PlacementStrategy::Few,
                _ => return Err(pair.unsupported()),
            }
        }
        "priority-fencing-delay" => {
            options.priority_fencing_delay = duration(pair.value).ok_or_else(|| pair.unsupported())?;
        }
        "start-failure-is-fatal" => options.is_start_failure_fatal = flag()?,
        "concurrent-fencing" => options.fences_at_once = flag()?,
        // These values match the built-in behaviour.
        "remove-after-stop" | "shutdown-lock" if !flag()? => {}
        // A fact, and details of features that another option turns on.
        "have-watchdog" | "shutdown-lock-limit" => {}
        "node-health-base" | "node-health-green" | "node-health-red" | "node-health-yellow" => {}
        "stop-orphan-actions" if flag()? => {}
        "node-health-strategy" if pair.value == "none" => {}
        "stonith-watchdog-timeout" if duration(pair.value) == Some(Duration::ZERO) => {}
        name if TIMING_PROPERTIES.split(' ').chain(OWN_PROPERTIES.split(' ')).any(|known| known == name) => {}
        _ => return Err(pair.unsupported()),
    }
    Ok(())
}

fn read_node(element: &Element) -> Result<Node, CibError> {
    if element.name != "node" {
        return Err(element.unsupported());
    }
    element.ensure_only_attributes(&["id", "uname", "type", "description"])?;
    if element.attribute("type").is_some_and(|kind| !matches!(kind, "member" | "normal")) {
        return Err(element.unsupported_attribute("type"));
    }
    let mut attributes = BTreeMap::new();
    let mut capacity = BTreeMap::new();
    for set in &element.children {
        match set.name.as_str() {
            "instance_attributes" => attributes.extend(self::attributes(set)?),
            "utilization" => capacity.extend(read_utilization(set)?),
            _ => return Err(set.unsupported()),
        }
    }
    Ok(Node { name: element.required("uname")?.into(), id: element.required("id")?.into(), attributes, capacity })
}

/// Parses a `<utilization>` set: a node's capacity or a primitive's requirements.
fn read_utilization(set: &Element) -> Result<BTreeMap<String, i64>, CibError> {
    let read = |pair: &NvPair<'_>| Ok((pair.name.to_owned(), pair.value.parse().map_err(|_| pair.unsupported())?));
    pairs(set)?.iter().map(read).collect()
}

fn read_service(element: &Element, parser: &mut ServiceParser<'_>) -> Result<Service, CibError> {
    let id = element.required("id")?.to_owned();
    let mut whole = parser.templates.merge(element)?;
    inherit_parameters(&mut whole);
    let element = &whole;
    let mut meta = read_metas(element, Some(&id), &mut parser.metas)?;
    if element.name == "master" {
        meta.is_promotable = Some(true);
    }
    let inner = || {
        element
            .children
            .iter()
            .filter(|child| !matches!(child.name.as_str(), "meta_attributes" | "instance_attributes"))
    };
    let kind = match element.name.as_str() {
        "primitive" => ServiceKind::Primitive(read_primitive(element, &id, &mut parser.parameters)?),
        "group" => {
            element.ensure_only_attributes(&["id", "description"])?;
            let members: Vec<&Element> = inner().collect();
            if let Some(unknown) = members.iter().find(|member| member.name != "primitive") {
                return Err(unknown.unsupported());
            }
            ServiceKind::Group(
                members.into_iter().map(|member| read_service(member, parser)).collect::<Result<_, _>>()?,
            )
        }
        "clone" | "master" => {
            element.ensure_only_attributes(&["id", "description"])?;
            match inner().collect::<Vec<_>>().as_slice() {
                [one] if matches!(one.name.as_str(), "primitive" | "group") => {
                    ServiceKind::Clone(Box::new(read_service(one, parser)?))
                }
                [first, ..] => return Err(first.unsupported()),
                [] => return Err(element.unsupported()),
            }
        }
        _ => return Err(element.unsupported()),
    };
    Ok(Service { id, meta, kind })
}

/// Copies the parameters of a group or clone to its children, whose own values take precedence.
fn inherit_parameters(service: &mut Element) {
    let sets: Vec<Element> =
        service.children.iter().filter(|child| child.name == "instance_attributes").cloned().collect();
    for inner in service.children.iter_mut().filter(|child| matches!(child.name.as_str(), "primitive" | "group")) {
        inner.children.extend(sets.iter().cloned());
    }
}

fn read_meta(pair: &NvPair<'_>, meta: &mut Meta) -> Result<(), CibError> {
    let flag = || pair.take(boolean(pair.value));
    let score = || pair.take(pair.value.parse::<Score>().ok());
    let count = || pair.take(pair.value.parse::<usize>().ok());
    match pair.name {
        "priority" => meta.priority = score()?,
        "target-role" => meta.target_role = pair.take(role(pair.value))?,
        "is-managed" => meta.is_managed = flag()?,
        "maintenance" => meta.is_maintained = flag()?,
        "resource-stickiness" => meta.stickiness = score()?,
        "migration-threshold" => meta.migration_threshold = score()?,
        "failure-timeout" => meta.failure_timeout = pair.take(duration(pair.value))?,
        "clone-max" => meta.clone_max = count()?,
        "interleave" => meta.interleaves = flag()?,
        "promotable" => meta.is_promotable = flag()?,
        "promoted-max" | "master-max" => meta.promoted_max = count()?,
        "promoted-node-max" | "master-node-max" => meta.promoted_node_max = count()?,
        "notify" => meta.notifies = flag()?,
        "clone-min" => meta.clone_min = count()?,
        "ordered" => meta.is_ordered = flag()?,
        "multiple-active" => meta.multiple_active = pair.take(multiple_active(pair.value))?,
        // Nodes unfence themselves before they run anything.
        "requires" if pair.value == "unfencing" => meta.requires = Some(Requirement::Fencing),
        "requires" => meta.requires = pair.take(requirement(pair.value))?,
        "critical" => meta.is_critical = flag()?,
        "allow-migrate" => meta.migrates = flag()?,
        "clone-node-max" => meta.clone_node_max = count()?,
        "globally-unique" => meta.is_unique = flag()?,
        "description" => {}
        "restart-type" if pair.value == "ignore" => {}
        // Without a node health strategy, every node is healthy.
        "allow-unhealthy-nodes" => {}
        "collocated" => meta.is_together = flag()?,
        _ => return Err(pair.unsupported()),
    }
    Ok(())
}

fn read_defaults(section: &Element, rules: &mut Vec<MetaRule>) -> Result<Meta, CibError> {
    match section.children.iter().find(|set| set.name != "meta_attributes") {
        Some(unknown) => Err(unknown.unsupported()),
        None => read_metas(section, None, rules),
    }
}

/// Merges the unconditional `meta_attributes` sets of an element; the first value wins. Sets with a rule go to `rules`.
fn read_metas(element: &Element, service: Option<&str>, rules: &mut Vec<MetaRule>) -> Result<Meta, CibError> {
    let mut all = Meta::default();
    for (pairs, rule) in sets(element, "meta_attributes")? {
        let mut meta = Meta::default();
        for pair in pairs.iter().rev() {
            read_meta(pair, &mut meta)?;
        }
        match rule {
            Some(rule) => rules.push(MetaRule { service: service.map(ToOwned::to_owned), rule, meta }),
            None => all = all.or(&meta),
        }
    }
    Ok(all)
}

fn read_operation_defaults(section: &Element) -> Result<OperationDefaults, CibError> {
    let mut defaults = OperationDefaults::default();
    for set in &section.children {
        if set.name != "meta_attributes" {
            return Err(set.unsupported());
        }
        for pair in pairs(set)? {
            match pair.name {
                "timeout" => defaults.timeout = pair.take(duration(pair.value))?,
                "record-pending" => {}
                "on-fail" => defaults.on_fail = pair.take(on_fail(pair.value))?,
                _ => return Err(pair.unsupported()),
            }
        }
    }
    Ok(defaults)
}

fn read_primitive(element: &Element, id: &str, rules: &mut Vec<ParameterRule>) -> Result<Primitive, CibError> {
    element.ensure_only_attributes(&["id", "class", "provider", "type", "description"])?;
    let class = element.required("class")?;
    let kind = element.required("type")?;
    let agent = match (class, element.attribute("provider")) {
        // Release 0.4.0 and earlier write a built-in agent without a provider.
        ("ocf", None | Some(BUILT_IN_PROVIDER)) if Native::all().any(|it| it.name() == kind) => kind.to_owned(),
        (_, Some(provider)) => format!("{class}:{provider}:{kind}"),
        (_, None) => format!("{class}:{kind}"),
    };
    if agent == "ocf:pacemaker:remote" {
        return Err(element.unsupported_attribute("type"));
    }
    let mut primitive = Primitive { agent, ..Primitive::default() };
    for (pairs, rule) in sets(element, "instance_attributes")? {
        let parameters = named_values(pairs);
        match rule {
            Some(rule) => rules.push(ParameterRule { service: id.to_owned(), rule, parameters }),
            None => primitive.parameters.extend(parameters),
        }
    }
    for child in &element.children {
        match child.name.as_str() {
            "meta_attributes" => {}
            "instance_attributes" => {}
            // The first value wins, so the primitive overrides its template.
            "utilization" => primitive.needs = read_utilization(child)?.into_iter().chain(primitive.needs).collect(),
            "operations" => {
                for operation in &child.children {
                    primitive.operations.push(read_operation(operation)?);
                }
            }
            _ => return Err(child.unsupported()),
        }
    }
    Ok(primitive)
}

fn read_operation(element: &Element) -> Result<Operation, CibError> {
    element.ensure_only_attributes(&[
        "id",
        "name",
        "interval",
        "timeout",
        "on-fail",
        "role",
        "enabled",
        "description",
        "start-delay",
        "interval-origin",
        "record-pending",
    ])?;
    let mut own = BTreeMap::new();
    for set in &element.children {
        match set.name.as_str() {
            "instance_attributes" => own.extend(attributes(set)?),
            _ => return Err(set.unsupported()),
        }
    }
    let unsupported = |name: &str| element.unsupported_attribute(name);
    let time = |name: &str, default| match element.attribute(name) {
        Some(text) => duration(text).ok_or_else(|| unsupported(name)),
        None => Ok(default),
    };
    let mut operation = Operation {
        name: element.required("name")?.into(),
        interval: time("interval", Duration::ZERO)?,
        timeout: time("timeout", Duration::ZERO)?,
        role: None,
        on_fail: None,
        is_enabled: true,
        attributes: own,
    };
    if let Some(text) = element.attribute("role") {
        operation.role = match role(text) {
            None => return Err(unsupported("role")),
            Some(Role::Started) => None,
            role => role,
        };
    }
    if let Some(text) = element.attribute("on-fail") {
        operation.on_fail = Some(on_fail(text).ok_or_else(|| unsupported("on-fail"))?);
    }
    if let Some(text) = element.attribute("enabled") {
        operation.is_enabled = boolean(text).ok_or_else(|| unsupported("enabled"))?;
    }
    Ok(operation)
}
