//! Renders a configuration as the commands that create it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::constraint::{colocation_name, location_name, order_name};
use super::create::{default_timeout, has_monitor};
use super::fencing_level::target_argument;
use super::resource::operation_default_assignments;
use super::resource_set;
use super::service::recovery_name;
use crate::configuration::domain::{Branch, Domain, FailurePolicy, PRIORITY_DEFAULT, Policy, RecoveryPolicy};
use crate::configuration::option_value::{ALERT_KINDS, OptionValue, action, on_fail};
use crate::configuration::options::{META, PROPERTIES, assignments};
use crate::configuration::rule::Rule;
use crate::configuration::template::Template;
use crate::configuration::topology::FencingLevel;
use crate::configuration::tree::{all, parent};
use crate::configuration::{
    Alert, Colocation, Configuration, Discovery, Location, LocationRule, Meta, MetaRule, Node, Operation,
    OrderConstraint, OrderedAction, ParameterRule, Primitive, Role, ScoreSource, Service, ServiceKind, ServiceSet,
    rule_text,
};
use shimai_model::shell;

/// A builder for one command line.
struct CommandBuilder(Vec<String>);

impl CommandBuilder {
    fn new(arguments: &str) -> Self {
        Self(arguments.split(' ').map(str::to_owned).collect())
    }

    fn argument(mut self, argument: impl Into<String>) -> Self {
        self.0.push(argument.into());
        self
    }

    fn arguments(mut self, arguments: impl IntoIterator<Item = String>) -> Self {
        self.0.extend(arguments);
        self
    }

    /// Appends `argument` if `condition`.
    fn argument_if(self, condition: bool, argument: &str) -> Self {
        if condition { self.argument(argument) } else { self }
    }

    /// Appends the keyword `name` and then `words`, unless `words` is empty.
    fn section(self, name: &str, arguments: Vec<String>) -> Self {
        if arguments.is_empty() { self } else { self.argument(name).arguments(arguments) }
    }

    fn text(self) -> String {
        shell::join(&self.0)
    }

    fn end(self) -> String {
        format!("shimai {}", self.text())
    }
}

/// The commands that recreate a configuration, in an order that works on an empty one.
#[must_use]
pub fn render(configuration: &Configuration) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &configuration.nodes {
        lines.extend(self::node(node));
    }
    lines.extend(
        assignments(PROPERTIES, configuration).map(|pair| CommandBuilder::new("property set").argument(pair).end()),
    );
    let operations = operation_default_assignments(&configuration.operation_defaults);
    lines.extend(operations.into_iter().map(|pair| CommandBuilder::new("resource op defaults").argument(pair).end()));
    lines.extend(
        assignments(META, &configuration.defaults)
            .map(|pair| CommandBuilder::new("resource defaults").argument(pair).end()),
    );
    lines.extend(templates(configuration, |_| true));
    lines.extend(services(configuration, &configuration.services));
    lines.extend(configuration.meta_rules.iter().map(meta_rule));
    lines.extend(configuration.parameter_rules.iter().map(parameter_rule));
    lines.extend(constraints(configuration, None));
    lines.extend(levels(configuration));
    lines.extend(domains(configuration));
    for (id, policy) in &configuration.policies {
        lines.extend(self::policy(id, policy, &configuration.services));
    }
    lines.extend(configuration.alerts.iter().flat_map(alert));
    lines
}

fn node(node: &Node) -> Vec<String> {
    let mut lines =
        vec![CommandBuilder::new("node add").argument(&node.name).argument(format!("id={}", node.id)).end()];
    if !node.attributes.is_empty() {
        let pairs = node.attributes.iter().map(|(name, value)| format!("{name}={value}"));
        lines.push(CommandBuilder::new("node attribute").argument(&node.name).arguments(pairs).end());
    }
    if !node.capacity.is_empty() {
        lines.push(
            CommandBuilder::new("node utilization").argument(&node.name).arguments(amounts(&node.capacity)).end(),
        );
    }
    lines
}

/// The commands that create the templates selected by `is_selected`.
pub(super) fn templates(configuration: &Configuration, is_selected: impl Fn(&Template) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    for Template { id, meta, primitive } in configuration.templates.iter().filter(|it| is_selected(it)) {
        let line = CommandBuilder::new("resource template create").argument(id).argument(&primitive.agent);
        lines.push(body(line, meta, primitive, default_timeout(configuration)).end());
        lines.extend(utilization(id, primitive));
    }
    lines
}

/// The commands that create `services` and their templates, followed by comments that list the inherited settings.
pub(super) fn with_inheritance(configuration: &Configuration, services: &[Service]) -> Vec<String> {
    let every = all(services);
    let is_used = |template: &Template| every.iter().any(|it| configuration.template_of(it) == Some(template));
    let mut lines = templates(configuration, is_used);
    lines.extend(self::services(configuration, services));
    lines.extend(every.iter().filter_map(|service| inheritance(configuration, service)));
    lines
}

fn inheritance(configuration: &Configuration, service: &Service) -> Option<String> {
    let (ServiceKind::Primitive(own), template) = (&service.kind, configuration.template_of(service)?) else {
        return None;
    };
    let rest = template.beyond(own);
    let options = META.iter().filter(|row| (row.show)(&service.meta).is_none());
    let options = options.filter_map(|row| Some(format!("{}={}", row.name, (row.show)(&template.meta)?)));
    let line = with_parameters_and_operations(CommandBuilder::new(&rest.agent), &rest, default_timeout(configuration))
        .section("meta", options.collect());
    let line = line.section("utilization", amounts(&rest.needs).collect());
    // A value may span several lines.
    Some(format!("# {} has from {}: {}", service.id, template.id, line.text().replace('\n', "\n# ")))
}

/// The commands that create `services`.
fn services(configuration: &Configuration, services: &[Service]) -> Vec<String> {
    let timeout = default_timeout(configuration);
    let mut lines: Vec<String> = services.iter().flat_map(|it| service(it, timeout)).collect();
    for it in all(services) {
        if let ServiceKind::Primitive(primitive) = &it.kind {
            lines.extend(utilization(&it.id, primitive));
        }
    }
    lines
}

fn utilization(id: &str, Primitive { needs: utilization, .. }: &Primitive) -> Option<String> {
    (!utilization.is_empty())
        .then(|| CommandBuilder::new("resource utilization").argument(id).arguments(amounts(utilization)).end())
}

fn meta_rule(it: &MetaRule) -> String {
    let line = match &it.service {
        Some(service) => CommandBuilder::new("resource meta").argument(service),
        None => CommandBuilder::new("resource defaults"),
    };
    line.arguments(assignments(META, &it.meta)).argument("when").arguments(rule_text::to_arguments(&it.rule)).end()
}

fn parameter_rule(it: &ParameterRule) -> String {
    let pairs = it.parameters.iter().map(|(name, value)| format!("{name}={value}"));
    CommandBuilder::new("resource update")
        .argument(&it.service)
        .arguments(pairs)
        .argument("when")
        .arguments(rule_text::to_arguments(&it.rule))
        .end()
}

/// The commands that create the fencing levels.
pub(super) fn levels(configuration: &Configuration) -> Vec<String> {
    let level = |it: &FencingLevel| {
        let line = CommandBuilder::new("stonith level add")
            .argument(it.index.to_string())
            .argument(target_argument(&it.target));
        line.arguments(it.devices.iter().cloned()).end()
    };
    configuration.levels.iter().map(level).collect()
}

fn amounts(amounts: &BTreeMap<String, i64>) -> impl Iterator<Item = String> {
    amounts.iter().map(|(name, amount)| format!("{name}={amount}"))
}

fn service(service: &Service, timeout: Duration) -> Vec<String> {
    match &service.kind {
        ServiceKind::Primitive(primitive) if primitive.is_device() => {
            let agent = primitive.agent.trim_start_matches("stonith:");
            vec![
                body(
                    CommandBuilder::new("stonith create").argument(&service.id).argument(agent),
                    &service.meta,
                    primitive,
                    timeout,
                )
                .end(),
            ]
        }
        ServiceKind::Primitive(primitive) => vec![create(service, primitive, timeout).end()],
        ServiceKind::Group(members) => group(service, members, timeout),
        ServiceKind::Clone(inner) => {
            let argument = if service.meta.is_promotable == Some(true) { "promotable" } else { "clone" };
            let own = assignments(META, &service.meta).filter(|pair| pair != "promotable=true");
            match &inner.kind {
                ServiceKind::Primitive(primitive) => {
                    let line =
                        create(inner, primitive, timeout).argument(argument).argument(&service.id).arguments(own);
                    // Only a promotable clone would get a default monitor besides those of its template.
                    let is_bare =
                        argument == "promotable" && primitive.template.is_some() && !has_monitor(&primitive.operations);
                    vec![line.argument_if(is_bare, "--no-default-ops").end()]
                }
                _ => {
                    let mut lines = self::service(inner, timeout);
                    lines.push(
                        CommandBuilder::new("resource")
                            .argument(argument)
                            .argument(&inner.id)
                            .argument(&service.id)
                            .arguments(own)
                            .end(),
                    );
                    lines
                }
            }
        }
    }
}

fn group(group: &Service, members: &[Service], timeout: Duration) -> Vec<String> {
    let mut lines = Vec::new();
    for member in members {
        if let ServiceKind::Primitive(primitive) = &member.kind {
            lines.push(create(member, primitive, timeout).argument("--group").argument(&group.id).end());
        }
    }
    let own: Vec<String> = assignments(META, &group.meta).collect();
    if !own.is_empty() {
        lines.push(CommandBuilder::new("resource meta").argument(&group.id).arguments(own).end());
    }
    lines
}

fn create(service: &Service, primitive: &Primitive, timeout: Duration) -> CommandBuilder {
    let source = primitive.template.as_ref().map_or_else(|| primitive.agent.clone(), |template| format!("@{template}"));
    body(
        CommandBuilder::new("resource create").argument(&service.id).argument(source),
        &service.meta,
        primitive,
        timeout,
    )
}

fn body(line: CommandBuilder, meta: &Meta, primitive: &Primitive, timeout: Duration) -> CommandBuilder {
    let is_bare = primitive.template.is_none() && !has_monitor(&primitive.operations);
    with_parameters_and_operations(line, primitive, timeout)
        .argument_if(is_bare, "--no-default-ops")
        .section("meta", assignments(META, meta).collect())
}

/// Appends a primitive's parameters and operations.
fn with_parameters_and_operations(line: CommandBuilder, primitive: &Primitive, timeout: Duration) -> CommandBuilder {
    let parameters = primitive.parameters.iter().map(|(name, value)| format!("{name}={value}"));
    let mut line = line.arguments(parameters);
    for operation in &primitive.operations {
        line = line.argument("op").arguments(self::operation(operation, timeout));
    }
    line
}

pub(super) fn operation(operation: &Operation, default_timeout: Duration) -> Vec<String> {
    let mut arguments = vec![operation.name.clone()];
    if operation.name == "monitor" || !operation.interval.is_zero() {
        arguments.push(format!("interval={}", operation.interval.show()));
    }
    if operation.timeout != default_timeout {
        arguments.push(format!("timeout={}", operation.timeout.show()));
    }
    arguments.extend(operation.role.map(|role| format!("role={role}")));
    arguments.extend(operation.on_fail.map(|it| format!("on-fail={}", on_fail(it))));
    if !operation.is_enabled {
        arguments.push("enabled=false".into());
    }
    arguments.extend(operation.attributes.iter().map(|(name, value)| format!("{name}={value}")));
    arguments
}

/// The commands that create all constraints, or those that refer to the service `only`.
pub(super) fn constraints(configuration: &Configuration, only: Option<&str>) -> Vec<String> {
    let is_selected = |id: &String| only.is_none_or(|only| only == id);
    let locations = configuration.locations.iter().filter(|it| is_selected(&it.service));
    let colocations =
        configuration.colocations.iter().filter(|it| is_selected(&it.dependent) || is_selected(&it.primary));
    let orders = configuration.orders.iter().filter(|it| is_selected(&it.first) || is_selected(&it.then));
    let mut lines: Vec<String> = locations.map(|it| location(it, configuration)).collect();
    lines.extend(colocations.map(|it| colocation(it, &configuration.services)));
    lines.extend(orders.map(|it| order(it, &configuration.services)));
    let rules = configuration.location_rules.iter().filter(|it| is_selected(&it.service));
    lines.extend(rules.map(|it| location_rule(it, &configuration.services)));
    let has_part = |set: &ServiceSet| set.services.iter().any(is_selected);
    let is_literal = |set: &ServiceSet| set.services.iter().any(|it| is_inside_clone(it, &configuration.services));
    for it in configuration.colocation_sets.iter().filter(|it| it.sets.iter().any(|(set, _)| has_part(set))) {
        let line = CommandBuilder::new("constraint colocation").arguments(resource_set::colocation_arguments(it));
        lines.push(line.argument_if(it.sets.iter().any(|(set, _)| is_literal(set)), "--force").end());
    }
    for it in configuration.order_sets.iter().filter(|it| it.sets.iter().any(|it| has_part(&it.set))) {
        let line = CommandBuilder::new("constraint order").arguments(resource_set::order_arguments(it));
        lines.push(line.argument_if(it.sets.iter().any(|it| is_literal(&it.set)), "--force").end());
    }
    lines
}

/// Whether a service is a clone's inner resource, which a constraint would replace by the clone without `--force`.
fn is_inside_clone(id: &str, services: &[Service]) -> bool {
    matches!(parent(services, id), Some(Service { kind: ServiceKind::Clone(_), .. }))
}

/// Whether `prefers` or `avoids` would create exactly this constraint.
fn is_plain(it: &Location) -> bool {
    !it.is_for_promoted && !it.is_temporary && it.id == location_name(&it.service, &it.node, it.score)
}

fn location(it: &Location, configuration: &Configuration) -> String {
    // `prefers` and `avoids` replace their earlier constraint for a node, so they can express only one.
    let is_same = |other: &&Location| is_plain(other) && other.service == it.service && other.node == it.node;
    let is_alone = configuration.locations.iter().filter(is_same).count() == 1;
    let is_literal = is_inside_clone(&it.service, &configuration.services);
    if is_plain(it) && is_alone {
        let (verb, score) = if it.score.may_run() { ("prefers", it.score) } else { ("avoids", -it.score) };
        let line = CommandBuilder::new("constraint location")
            .argument(&it.service)
            .argument(verb)
            .argument(format!("{}={score}", it.node));
        return line.argument_if(is_literal, "--force").end();
    }
    let line = CommandBuilder::new("constraint location add").argument(&it.id).argument(&it.service).argument(&it.node);
    let line = line.argument(it.score.to_string()).argument_if(it.is_for_promoted, "role=Promoted");
    line.argument_if(it.is_temporary, "temporary").argument_if(is_literal, "--force").end()
}

/// The node of a rule that only tests `#uname`, as `location add` creates it.
fn only_node(rule: &Rule) -> Option<&String> {
    match rule {
        Rule::Attribute { attribute, value, .. } if attribute == "#uname" => Some(value),
        _ => None,
    }
}

fn location_rule(it: &LocationRule, services: &[Service]) -> String {
    let is_literal = is_inside_clone(&it.service, services);
    let discovery = (it.discovery != Discovery::Always).then(|| format!("resource-discovery={}", it.discovery.show()));
    if let (Some(node), ScoreSource::Score(score)) = (only_node(&it.rule), &it.worth) {
        let line = CommandBuilder::new("constraint location add")
            .argument(&it.id)
            .argument(&it.service)
            .argument(node)
            .argument(score.to_string());
        return line
            .argument_if(it.is_for_promoted, "role=Promoted")
            .arguments(discovery)
            .argument_if(is_literal, "--force")
            .end();
    }
    let rule_score = match &it.worth {
        ScoreSource::Score(score) => format!("score={score}"),
        ScoreSource::Attribute(name) => format!("score-attribute={name}"),
    };
    let line = CommandBuilder::new("constraint location")
        .argument(&it.service)
        .argument("rule")
        .argument(format!("id={}", it.id))
        .argument(rule_score);
    let line = line.argument_if(it.is_for_promoted, "role=Promoted").arguments(discovery);
    line.arguments(rule_text::to_arguments(&it.rule)).argument_if(is_literal, "--force").end()
}

fn with_role(line: CommandBuilder, role: Option<Role>) -> CommandBuilder {
    line.arguments(role.map(|role| role.to_string()))
}

fn colocation(it: &Colocation, services: &[Service]) -> String {
    let line = with_role(CommandBuilder::new("constraint colocation add"), it.dependent_role)
        .argument(&it.dependent)
        .argument("with");
    let line = with_role(line, it.primary_role).argument(&it.primary).argument(it.score.to_string());
    let is_named = it.id != colocation_name(&it.dependent, &it.primary, it.score);
    let is_literal = is_inside_clone(&it.dependent, services) || is_inside_clone(&it.primary, services);
    line.argument_if(is_named, &format!("id={}", it.id)).argument_if(is_literal, "--force").end()
}

fn order(it: &OrderConstraint, services: &[Service]) -> String {
    let is_plain = (it.first_action, it.then_action) == (OrderedAction::Start, OrderedAction::Start);
    let line = CommandBuilder::new("constraint order")
        .argument_if(!is_plain, action(it.first_action))
        .argument(&it.first)
        .argument("then");
    let line = line.argument_if(!is_plain, action(it.then_action)).argument(&it.then);
    let line = line.argument_if(!it.is_mandatory, "kind=Optional").argument_if(!it.is_symmetric, "symmetrical=false");
    let is_named = it.id != order_name(&it.first, &it.then, it.is_mandatory);
    let is_literal = is_inside_clone(&it.first, services) || is_inside_clone(&it.then, services);
    line.argument_if(is_named, &format!("id={}", it.id)).argument_if(is_literal, "--force").end()
}

/// The commands that create the failover domains.
pub(super) fn domains(configuration: &Configuration) -> Vec<String> {
    configuration.domains.iter().map(domain).collect()
}

fn domain(domain: &Domain) -> String {
    let member = |(node, priority): (&String, &u8)| match *priority {
        PRIORITY_DEFAULT => node.clone(),
        priority => format!("{node}:{priority}"),
    };
    let line = CommandBuilder::new("domain create").argument(&domain.id).argument_if(domain.is_ordered, "ordered");
    let line = line.argument_if(domain.is_restricted, "restricted");
    let line = line.argument(if domain.fails_back { "failback" } else { "nofailback" });
    line.arguments(domain.members.iter().map(member)).end()
}

fn policy(id: &str, policy: &Policy, services: &[Service]) -> Vec<String> {
    let mut pairs = Vec::new();
    let mut add_option = |name: &str, value: String| pairs.push(format!("{name}={value}"));
    policy.domain.iter().for_each(|domain| add_option("domain", domain.clone()));
    if let Some(recovery) = policy.recovery {
        add_option("recovery", recovery_name(recovery).into());
        if let RecoveryPolicy::Restart(Some(limit)) = recovery {
            add_option("max-restarts", limit.count_max.to_string());
            add_option("per", limit.per.show());
        }
    }
    if policy.is_exclusive {
        add_option("exclusive", "true".into());
    }
    policy.starts_itself.iter().for_each(|starts| add_option("autostart", starts.to_string()));
    if policy.is_paused {
        add_option("paused", "true".into());
    }
    match policy.frozen_on.as_deref() {
        None => {}
        Some([]) => add_option("frozen", "nowhere".into()),
        Some(nodes) => add_option("frozen", nodes.join(",")),
    }
    let mut lines = Vec::new();
    if !pairs.is_empty() {
        lines.push(CommandBuilder::new("service update").argument(id).arguments(pairs).end());
    }
    if !policy.branches.is_empty() {
        let members = services
            .iter()
            .find(|service| service.id == id)
            .map(crate::configuration::tree::children)
            .unwrap_or_default();
        let branch = |member: &Service| Some(path(&member.id, policy.branches.get(&member.id)?));
        lines.push(CommandBuilder::new("service tree").argument(id).arguments(members.iter().filter_map(branch)).end());
    }
    lines
}

fn path(member: &str, branch: &Branch) -> String {
    let parent = branch.parent.as_ref().map(|parent| format!("{parent}/")).unwrap_or_default();
    let failure_policy = match branch.failure_policy {
        FailurePolicy::Whole => "",
        FailurePolicy::Independent => ":independent",
        FailurePolicy::NonCritical => ":non-critical",
    };
    format!("{parent}{member}{failure_policy}")
}

fn alert(alert: &Alert) -> Vec<String> {
    let default_timeout = Alert::default();
    let mut meta = Vec::new();
    let mut add_option = |condition: bool, name: &str, value: String| {
        if condition {
            meta.push(format!("{name}={value}"));
        }
    };
    let kinds = ALERT_KINDS.iter().filter(|(_, kind)| alert.kinds.contains(kind)).map(|(name, _)| *name);
    add_option(alert.timeout != default_timeout.timeout, "timeout", alert.timeout.show());
    add_option(!alert.is_enabled, "enabled", "false".into());
    add_option(
        alert.timestamp_format != default_timeout.timestamp_format,
        "timestamp-format",
        alert.timestamp_format.clone(),
    );
    add_option(alert.kinds != default_timeout.kinds, "kinds", kinds.collect::<Vec<_>>().join(","));
    let options = alert.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let line = CommandBuilder::new("alert create")
        .argument(format!("path={}", alert.channel.path()))
        .argument(format!("id={}", alert.id));
    let mut lines = vec![line.section("options", options).section("meta", meta).end()];
    for recipient in &alert.recipients {
        let line = CommandBuilder::new("alert recipient add")
            .argument(&alert.id)
            .argument(format!("value={}", recipient.value));
        lines.push(line.argument(format!("id={}", recipient.id)).end());
    }
    lines
}
