//! Renders a configuration as the commands that create it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::constraint::{colocation_name, location_name, order_name};
use super::create::{is_watched, usual_timeout};
use super::draft::{all, for_each_primitive, parent};
use super::level::target_word;
use super::options::{META, PROPERTIES, said};
use super::resource::operation_defaults_said;
use super::service::recovery_name;
use super::spelling::{ALERT_KINDS, Spelled, action, on_fail, quoted};
use super::{HIDDEN, rule, set};
use crate::configuration::{
    Alert, Colocation, Configuration, Discovery, Location, LocationRule, Meta, MetaRule, Node, Operation, Order,
    OrderedAction, ParameterRule, Primitive, Role, Service, ServiceKind, ServiceSet, Worth,
};
use crate::domain::{Bond, Branch, Domain, PRIORITY_DEFAULT, Policy, Recovery};
use crate::fencing::topology::Level;
use crate::rule::Rule;
use crate::template::Template;

/// A builder for one command line.
struct Line(Vec<String>);

impl Line {
    fn new(words: &str) -> Self {
        Self(words.split(' ').map(str::to_owned).collect())
    }

    fn word(mut self, word: impl Into<String>) -> Self {
        self.0.push(word.into());
        self
    }

    fn words(mut self, words: impl IntoIterator<Item = String>) -> Self {
        self.0.extend(words);
        self
    }

    /// Appends `word` if `is_said`.
    fn word_if(self, is_said: bool, word: &str) -> Self {
        if is_said { self.word(word) } else { self }
    }

    /// Appends the keyword `name` and then `words`, unless `words` is empty.
    fn section(self, name: &str, words: Vec<String>) -> Self {
        if words.is_empty() { self } else { self.word(name).words(words) }
    }

    fn text(self) -> String {
        self.0.iter().map(|word| quoted(word)).collect::<Vec<_>>().join(" ")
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
    lines.extend(said(PROPERTIES, configuration).map(|pair| Line::new("property set").word(pair).end()));
    let operations = operation_defaults_said(&configuration.operation_defaults);
    lines.extend(operations.into_iter().map(|pair| Line::new("resource op defaults").word(pair).end()));
    lines.extend(said(META, &configuration.defaults).map(|pair| Line::new("resource defaults").word(pair).end()));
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
    let mut lines = vec![Line::new("node add").word(&node.name).word(format!("id={}", node.id)).end()];
    if !node.attributes.is_empty() {
        let pairs = node.attributes.iter().map(|(name, value)| format!("{name}={value}"));
        lines.push(Line::new("node attribute").word(&node.name).words(pairs).end());
    }
    if !node.capacity.is_empty() {
        lines.push(Line::new("node utilization").word(&node.name).words(amounts(&node.capacity)).end());
    }
    lines
}

/// The commands that create the templates selected by `is_meant`.
pub(super) fn templates(configuration: &Configuration, is_meant: impl Fn(&Template) -> bool) -> Vec<String> {
    let mut lines = Vec::new();
    for Template { id, meta, primitive } in configuration.templates.iter().filter(|it| is_meant(it)) {
        let line = Line::new("resource template create").word(id).word(&primitive.agent);
        lines.push(body(line, meta, primitive, usual_timeout(configuration)).end());
        lines.extend(needs(id, primitive));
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
    let line = told(Line::new(&rest.agent), &rest, usual_timeout(configuration)).section("meta", options.collect());
    let line = line.section("utilization", amounts(&rest.needs).collect());
    // A value may span several lines.
    Some(format!("# {} has from {}: {}", service.id, template.id, line.text().replace('\n', "\n# ")))
}

/// The commands that create `services`.
fn services(configuration: &Configuration, services: &[Service]) -> Vec<String> {
    let timeout = usual_timeout(configuration);
    let mut lines: Vec<String> = services.iter().flat_map(|it| service(it, timeout)).collect();
    for it in all(services) {
        if let ServiceKind::Primitive(primitive) = &it.kind {
            lines.extend(needs(&it.id, primitive));
        }
    }
    lines
}

fn needs(id: &str, Primitive { needs, .. }: &Primitive) -> Option<String> {
    (!needs.is_empty()).then(|| Line::new("resource utilization").word(id).words(amounts(needs)).end())
}

fn meta_rule(it: &MetaRule) -> String {
    let line = match &it.service {
        Some(service) => Line::new("resource meta").word(service),
        None => Line::new("resource defaults"),
    };
    line.words(said(META, &it.meta)).word("when").words(rule::words(&it.rule)).end()
}

fn parameter_rule(it: &ParameterRule) -> String {
    let pairs = it.parameters.iter().map(|(name, value)| format!("{name}={value}"));
    Line::new("resource update").word(&it.service).words(pairs).word("when").words(rule::words(&it.rule)).end()
}

/// The commands that create the fencing levels.
pub(super) fn levels(configuration: &Configuration) -> Vec<String> {
    let level = |it: &Level| {
        let line = Line::new("stonith level add").word(it.index.to_string()).word(target_word(&it.target));
        line.words(it.devices.iter().cloned()).end()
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
                body(Line::new("stonith create").word(&service.id).word(agent), &service.meta, primitive, timeout)
                    .end(),
            ]
        }
        ServiceKind::Primitive(primitive) => vec![create(service, primitive, timeout).end()],
        ServiceKind::Group(members) => group(service, members, timeout),
        ServiceKind::Clone(inner) => {
            let word = if service.meta.is_promotable == Some(true) { "promotable" } else { "clone" };
            let own = said(META, &service.meta).filter(|pair| pair != "promotable=true");
            match &inner.kind {
                ServiceKind::Primitive(primitive) => {
                    let line = create(inner, primitive, timeout).word(word).word(&service.id).words(own);
                    // Only a promotable clone would get a default monitor besides those of its template.
                    let is_bare =
                        word == "promotable" && primitive.template.is_some() && !is_watched(&primitive.operations);
                    vec![line.word_if(is_bare, "--no-default-ops").end()]
                }
                _ => {
                    let mut lines = self::service(inner, timeout);
                    lines.push(Line::new("resource").word(word).word(&inner.id).word(&service.id).words(own).end());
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
            lines.push(create(member, primitive, timeout).word("--group").word(&group.id).end());
        }
    }
    let own: Vec<String> = said(META, &group.meta).collect();
    if !own.is_empty() {
        lines.push(Line::new("resource meta").word(&group.id).words(own).end());
    }
    lines
}

fn create(service: &Service, primitive: &Primitive, timeout: Duration) -> Line {
    let source = primitive.template.as_ref().map_or_else(|| primitive.agent.clone(), |template| format!("@{template}"));
    body(Line::new("resource create").word(&service.id).word(source), &service.meta, primitive, timeout)
}

fn body(line: Line, meta: &Meta, primitive: &Primitive, timeout: Duration) -> Line {
    let is_bare = primitive.template.is_none() && !is_watched(&primitive.operations);
    told(line, primitive, timeout).word_if(is_bare, "--no-default-ops").section("meta", said(META, meta).collect())
}

/// Appends a primitive's parameters and operations.
fn told(line: Line, primitive: &Primitive, timeout: Duration) -> Line {
    let parameters = primitive.parameters.iter().map(|(name, value)| format!("{name}={value}"));
    let mut line = line.words(parameters);
    for operation in &primitive.operations {
        line = line.word("op").words(self::operation(operation, timeout));
    }
    line
}

fn operation(operation: &Operation, usual: Duration) -> Vec<String> {
    let mut words = vec![operation.name.clone()];
    if operation.name == "monitor" || !operation.interval.is_zero() {
        words.push(format!("interval={}", operation.interval.show()));
    }
    if operation.timeout != usual {
        words.push(format!("timeout={}", operation.timeout.show()));
    }
    words.extend(operation.role.map(|role| format!("role={role}")));
    words.extend(operation.on_fail.map(|it| format!("on-fail={}", on_fail(it))));
    if !operation.is_enabled {
        words.push("enabled=false".into());
    }
    words.extend(operation.attributes.iter().map(|(name, value)| format!("{name}={value}")));
    words
}

/// The commands that create all constraints, or those that refer to the service `only`.
pub(super) fn constraints(configuration: &Configuration, only: Option<&str>) -> Vec<String> {
    let is_meant = |id: &String| only.is_none_or(|only| only == id);
    let locations = configuration.locations.iter().filter(|it| is_meant(&it.service));
    let colocations = configuration.colocations.iter().filter(|it| is_meant(&it.dependent) || is_meant(&it.primary));
    let orders = configuration.orders.iter().filter(|it| is_meant(&it.first) || is_meant(&it.then));
    let mut lines: Vec<String> = locations.map(|it| location(it, configuration)).collect();
    lines.extend(colocations.map(|it| colocation(it, &configuration.services)));
    lines.extend(orders.map(|it| order(it, &configuration.services)));
    let rules = configuration.location_rules.iter().filter(|it| is_meant(&it.service));
    lines.extend(rules.map(|it| location_rule(it, &configuration.services)));
    let has_part = |set: &ServiceSet| set.services.iter().any(is_meant);
    let is_literal = |set: &ServiceSet| set.services.iter().any(|it| is_inside_clone(it, &configuration.services));
    for it in configuration.colocation_sets.iter().filter(|it| it.sets.iter().any(|(set, _)| has_part(set))) {
        let line = Line::new("constraint colocation").words(set::colocation_words(it));
        lines.push(line.word_if(it.sets.iter().any(|(set, _)| is_literal(set)), "--force").end());
    }
    for it in configuration.order_sets.iter().filter(|it| it.sets.iter().any(|it| has_part(&it.set))) {
        let line = Line::new("constraint order").words(set::order_words(it));
        lines.push(line.word_if(it.sets.iter().any(|it| is_literal(&it.set)), "--force").end());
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
        let line = Line::new("constraint location").word(&it.service).word(verb).word(format!("{}={score}", it.node));
        return line.word_if(is_literal, "--force").end();
    }
    let line = Line::new("constraint location add").word(&it.id).word(&it.service).word(&it.node);
    let line = line.word(it.score.to_string()).word_if(it.is_for_promoted, "role=Promoted");
    line.word_if(it.is_temporary, "temporary").word_if(is_literal, "--force").end()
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
    if let (Some(node), Worth::Score(score)) = (only_node(&it.rule), &it.worth) {
        let line =
            Line::new("constraint location add").word(&it.id).word(&it.service).word(node).word(score.to_string());
        return line.word_if(it.is_for_promoted, "role=Promoted").words(discovery).word_if(is_literal, "--force").end();
    }
    let worth = match &it.worth {
        Worth::Score(score) => format!("score={score}"),
        Worth::Attribute(name) => format!("score-attribute={name}"),
    };
    let line =
        Line::new("constraint location").word(&it.service).word("rule").word(format!("id={}", it.id)).word(worth);
    let line = line.word_if(it.is_for_promoted, "role=Promoted").words(discovery);
    line.words(rule::words(&it.rule)).word_if(is_literal, "--force").end()
}

fn with_role(line: Line, role: Option<Role>) -> Line {
    line.words(role.map(|role| role.to_string()))
}

fn colocation(it: &Colocation, services: &[Service]) -> String {
    let line = with_role(Line::new("constraint colocation add"), it.dependent_role).word(&it.dependent).word("with");
    let line = with_role(line, it.primary_role).word(&it.primary).word(it.score.to_string());
    let is_named = it.id != colocation_name(&it.dependent, &it.primary, it.score);
    let is_literal = is_inside_clone(&it.dependent, services) || is_inside_clone(&it.primary, services);
    line.word_if(is_named, &format!("id={}", it.id)).word_if(is_literal, "--force").end()
}

fn order(it: &Order, services: &[Service]) -> String {
    let is_plain = (it.first_action, it.then_action) == (OrderedAction::Start, OrderedAction::Start);
    let line = Line::new("constraint order").word_if(!is_plain, action(it.first_action)).word(&it.first).word("then");
    let line = line.word_if(!is_plain, action(it.then_action)).word(&it.then);
    let line = line.word_if(!it.is_mandatory, "kind=Optional").word_if(!it.is_symmetric, "symmetrical=false");
    let is_named = it.id != order_name(&it.first, &it.then, it.is_mandatory);
    let is_literal = is_inside_clone(&it.first, services) || is_inside_clone(&it.then, services);
    line.word_if(is_named, &format!("id={}", it.id)).word_if(is_literal, "--force").end()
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
    let line = Line::new("domain create").word(&domain.id).word_if(domain.is_ordered, "ordered");
    let line = line.word_if(domain.is_restricted, "restricted");
    let line = line.word(if domain.fails_back { "failback" } else { "nofailback" });
    line.words(domain.members.iter().map(member)).end()
}

fn policy(id: &str, policy: &Policy, services: &[Service]) -> Vec<String> {
    let mut pairs = Vec::new();
    let mut say = |name: &str, value: String| pairs.push(format!("{name}={value}"));
    policy.domain.iter().for_each(|domain| say("domain", domain.clone()));
    if let Some(recovery) = policy.recovery {
        say("recovery", recovery_name(recovery).into());
        if let Recovery::Restart(Some(limit)) = recovery {
            say("max-restarts", limit.count_max.to_string());
            say("per", limit.per.show());
        }
    }
    if policy.is_exclusive {
        say("exclusive", "true".into());
    }
    policy.starts_itself.iter().for_each(|starts| say("autostart", starts.to_string()));
    if policy.is_paused {
        say("paused", "true".into());
    }
    match policy.frozen_on.as_deref() {
        None => {}
        Some([]) => say("frozen", "nowhere".into()),
        Some(nodes) => say("frozen", nodes.join(",")),
    }
    let mut lines = Vec::new();
    if !pairs.is_empty() {
        lines.push(Line::new("service update").word(id).words(pairs).end());
    }
    if !policy.branches.is_empty() {
        let members = services.iter().find(|service| service.id == id).map(super::draft::parts).unwrap_or_default();
        let branch = |member: &Service| Some(path(&member.id, policy.branches.get(&member.id)?));
        lines.push(Line::new("service tree").word(id).words(members.iter().filter_map(branch)).end());
    }
    lines
}

fn path(member: &str, branch: &Branch) -> String {
    let parent = branch.parent.as_ref().map(|parent| format!("{parent}/")).unwrap_or_default();
    let bond = match branch.bond {
        Bond::Whole => "",
        Bond::Independent => ":independent",
        Bond::NonCritical => ":non-critical",
    };
    format!("{parent}{member}{bond}")
}

fn alert(alert: &Alert) -> Vec<String> {
    let usual = Alert::default();
    let mut meta = Vec::new();
    let mut say = |is_said: bool, name: &str, value: String| {
        if is_said {
            meta.push(format!("{name}={value}"));
        }
    };
    let kinds = ALERT_KINDS.iter().filter(|(_, kind)| alert.kinds.contains(kind)).map(|(name, _)| *name);
    say(alert.timeout != usual.timeout, "timeout", alert.timeout.show());
    say(!alert.is_enabled, "enabled", "false".into());
    say(alert.timestamp_format != usual.timestamp_format, "timestamp-format", alert.timestamp_format.clone());
    say(alert.kinds != usual.kinds, "kinds", kinds.collect::<Vec<_>>().join(","));
    let options = alert.variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let line = Line::new("alert create").word(format!("path={}", alert.path)).word(format!("id={}", alert.id));
    let mut lines = vec![line.section("options", options).section("meta", meta).end()];
    for recipient in &alert.recipients {
        let line = Line::new("alert recipient add").word(&alert.id).word(format!("value={}", recipient.value));
        lines.push(line.word(format!("id={}", recipient.id)).end());
    }
    lines
}

/// A copy of the configuration for display, with secrets masked.
#[must_use]
pub fn without_secrets(configuration: &Configuration) -> Configuration {
    fn hide(primitive: &mut Primitive) {
        let secrets = primitive.parameters.iter_mut().filter(|(name, _)| is_secret(name));
        secrets.for_each(|(_, value)| HIDDEN.clone_into(value));
    }
    let mut shown = configuration.clone();
    for_each_primitive(&mut shown.services, &mut hide);
    shown.templates.iter_mut().for_each(|template| hide(&mut template.primitive));
    let ruled = shown.parameter_rules.iter_mut().flat_map(|rule| rule.parameters.iter_mut());
    ruled.filter(|(name, _)| is_secret(name)).for_each(|(_, value)| HIDDEN.clone_into(value));
    shown
}

/// A command's arguments for display, with secrets masked and file contents omitted.
#[must_use]
pub fn without_secret_words(words: &[String]) -> Vec<String> {
    let shown = |word: &String| match word.split_once('=') {
        Some((name, _)) if is_secret(name) => format!("{name}={HIDDEN}"),
        _ => word.clone(),
    };
    words.iter().filter(|word| !word.starts_with(super::TEXT)).map(shown).collect()
}

/// Whether a parameter's name marks it as a secret. The path of a file or script that supplies a secret is not one.
fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_place = ["_script", "-script", "_file", "-file", "_path"].iter().any(|end| name.ends_with(end));
    !is_place && (crate::fencing::parameters::is_secret(&name) || name.contains("private_key"))
}
