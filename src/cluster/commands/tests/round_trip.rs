//! Property tests: any configuration survives rendering and parsing, also after arbitrary commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;

use crate::cib::{self, Cib};
use crate::commands::*;
use crate::configuration::domain::{Branch, Domain, FailurePolicy, Policy, RecoveryPolicy, RestartLimit};
use crate::configuration::options::{META, PROPERTIES};
use crate::configuration::rule::{DateField, Range, Relation, Rule, ValueKind};
use crate::configuration::score::Score;
use crate::configuration::template::Template;
use crate::configuration::topology::FencingLevel;
use crate::configuration::*;
use crate::status::Timestamp;

/// Random numbers that drive the generator's choices. When they run out, the first choice is taken.
struct Choices(Vec<u32>);

impl Choices {
    fn below(&mut self, count: usize) -> usize {
        self.0.pop().map_or(0, |number| number as usize % count)
    }

    fn pick<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())].clone()
    }

    fn flip(&mut self) -> bool {
        self.below(2) == 1
    }

    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        self.flip().then(|| make(self))
    }

    fn score(&mut self) -> Score {
        self.pick(&[Score::ALWAYS, Score::NEVER, Score::new(7), Score::new(-50), Score::ZERO])
    }

    fn duration(&mut self) -> Duration {
        Duration::from_millis(self.pick(&[1000, 10_000, 90_000, 1, 3_600_000]))
    }

    fn pairs(&mut self) -> BTreeMap<String, String> {
        let names = ["ip", "options", "a-b"].into_iter().map(str::to_owned);
        let values = ["1", "a b", "it's", "x=y", "\"", "\u{e4}\u{f6}", "$HOME", "#"];
        names.filter_map(|name| self.maybe(|it| (name, it.pick(&values).to_owned()))).collect()
    }

    fn amounts(&mut self) -> BTreeMap<String, i64> {
        ["cpu", "memory"].into_iter().filter_map(|name| self.maybe(|it| (name.to_owned(), it.pick(&[0, 5])))).collect()
    }

    fn rule(&mut self, depth: usize) -> Rule {
        let name = |it: &mut Self| it.pick(&["pingd", "#uname", "site"]).to_owned();
        match self.below(if depth == 0 { 5 } else { 7 }) {
            0 => Rule::Defined { attribute: name(self), is_defined: self.flip() },
            1 | 2 => Rule::Attribute {
                attribute: "pingd".into(),
                relation: self.pick(&[Relation::Less, Relation::Equal, Relation::GreaterOrEqual]),
                value: self.pick(&["1", "1.5", "a b", "integer"]).into(),
                kind: self.pick(&[ValueKind::Text, ValueKind::Integer, ValueKind::Number, ValueKind::Version]),
            },
            3 => {
                let start = self.pick(&[1, 1_797_970_530]);
                let end = 1_800_000_000;
                let both = (Some(Timestamp(start)), Some(Timestamp(end)));
                let (start, end) = self.pick(&[both, (None, both.1), (both.0, None)]);
                Rule::Between(start, end)
            }
            4 => {
                let ranges = [
                    Range { first: 9, last: Some(16) },
                    Range { first: 3, last: None },
                    Range { first: 5, last: Some(5) },
                ];
                let hours = (DateField::Hours, self.pick(&ranges));
                Rule::Calendar(self.maybe(|it| (DateField::WeekDays, it.pick(&ranges))).into_iter().fold(
                    vec![hours],
                    |mut all, one| {
                        all.push(one);
                        all
                    },
                ))
            }
            _ => self.rules(depth - 1),
        }
    }

    fn rules(&mut self, depth: usize) -> Rule {
        let rules = (0..=self.below(3)).map(|_| self.rule(depth)).collect();
        if self.flip() { Rule::All(rules) } else { Rule::Any(rules) }
    }

    /// Random sets that use each service at most once and in order, to avoid cycles.
    fn sets(&mut self, names: &[String]) -> Vec<ServiceSet> {
        let mut sets: Vec<ServiceSet> = Vec::new();
        for name in names {
            match self.below(4) {
                0 => {}
                1 if !sets.is_empty() => sets.last_mut().unwrap().services.push(name.clone()),
                _ => sets.push(ServiceSet { services: vec![name.clone()], is_sequential: self.flip() }),
            }
        }
        sets
    }

    fn meta(&mut self) -> Meta {
        let mut meta = Meta::default();
        for row in META {
            if self.below(4) == 1 {
                let value = ["3", "true", "10s", "Stopped", "block", "quorum"]
                    .into_iter()
                    .find(|value| (row.set)(&mut meta, value).is_some());
                assert!(value.is_some(), "{} accepts none of these values", row.name);
            }
        }
        Meta { is_unique: meta.is_unique.and(Some(false)), ..meta }
    }

    fn operation(&mut self, name: &str, seconds: u64) -> Operation {
        let roles = [Role::Promoted, Role::Unpromoted];
        let on_fail = [OnFail::Ignore, OnFail::Restart, OnFail::Block, OnFail::Stop, OnFail::Standby, OnFail::Fence];
        let own = match (name, seconds) {
            ("stop", _) => ("kill-leftovers", "false"),
            ("monitor", 9) => ("timeout-retries", "2"),
            _ => ("OCF_CHECK_LEVEL", "10"),
        };
        Operation {
            timeout: self.duration(),
            role: self.maybe(|it| it.pick(&roles)),
            on_fail: self.maybe(|it| it.pick(&on_fail)),
            is_enabled: self.flip(),
            attributes: self.maybe(|_| (own.0.to_owned(), own.1.to_owned())).into_iter().collect(),
            ..Operation::new(name, Duration::from_secs(seconds))
        }
    }

    fn primitive(&mut self, id: String, agents: &[&str]) -> Service {
        let names = [("monitor", 10), ("monitor", 9), ("monitor", 0), ("start", 0), ("stop", 0)];
        let operations = names.into_iter().filter_map(|(name, seconds)| self.maybe(|it| it.operation(name, seconds)));
        let operations = operations.collect();
        let primitive = Primitive {
            agent: self.pick(agents).into(),
            parameters: self.pairs(),
            operations,
            needs: self.amounts(),
            template: None,
        };
        Service { id, meta: self.meta(), kind: ServiceKind::Primitive(primitive) }
    }

    fn group(&mut self, id: String) -> Service {
        let members = (0..=self.below(3)).map(|number| self.primitive(format!("{id}-{number}"), AGENTS)).collect();
        Service { id, meta: self.meta(), kind: ServiceKind::Group(members) }
    }

    fn service(&mut self, number: usize) -> Service {
        let id = format!("r{number}");
        match self.below(5) {
            0 => self.primitive(id, AGENTS),
            1 => self.primitive(id, &["stonith:fence_ipmilan"]),
            2 => self.group(id),
            kind => {
                let inner = if kind == 3 { self.group(id.clone()) } else { self.primitive(id.clone(), AGENTS) };
                let name = if self.flip() { format!("{id}-clone") } else { format!("c{number}") };
                Service { id: name, meta: self.meta(), kind: ServiceKind::Clone(Box::new(inner)) }
            }
        }
    }

    fn configuration(&mut self) -> Configuration {
        let mut configuration = Configuration::default();
        for row in PROPERTIES {
            if self.below(6) == 1 {
                let values = ["freeze", "false", "off", "7s", "3", "balanced", "/bin/test -e up", "192.0.2.1,::1"];
                assert!(values.into_iter().any(|value| (row.set)(&mut configuration, value).is_some()), "{}", row.name);
            }
        }
        for number in 1..=1 + self.below(3) {
            configuration.nodes.push(Node {
                name: format!("n{number}"),
                id: (10 * number).to_string(),
                attributes: self.pairs(),
                capacity: self.amounts(),
            });
        }
        configuration.defaults = self.meta();
        configuration.operation_defaults = OperationDefaults {
            timeout: self.maybe(Self::duration),
            on_fail: self.maybe(|it| it.pick(&[OnFail::Ignore, OnFail::Restart])),
        };
        for number in 0..self.below(6) {
            let service = self.service(number);
            configuration.services.push(service);
        }
        self.constraints(&mut configuration);
        self.rest(&mut configuration);
        self.templates(&mut configuration);
        configuration
    }

    fn templates(&mut self, configuration: &mut Configuration) {
        for number in 0..self.below(3) {
            let Service { id, meta, kind } = self.primitive(format!("p{number}"), AGENTS);
            let ServiceKind::Primitive(primitive) = kind else { unreachable!("a primitive was requested") };
            let template = Template { id, meta, primitive };
            tree::for_each_primitive(&mut configuration.services, &mut |own| {
                let inherited = template.beyond(own).operations;
                let clashes = |it: &Operation| {
                    inherited.iter().any(|other| (&it.name, it.interval) == (&other.name, other.interval))
                };
                if !own.is_device() && !own.operations.iter().any(clashes) && !self.flip() {
                    (own.agent, own.template) = (template.primitive.agent.clone(), Some(template.id.clone()));
                }
            });
            configuration.templates.push(template);
        }
    }

    fn constraints(&mut self, configuration: &mut Configuration) {
        let all = tree::all(&configuration.services);
        let names: Vec<String> = all.iter().map(|service| service.id.clone()).collect();
        if names.is_empty() {
            return;
        }
        for number in 0..self.below(5) {
            let service = self.pick(&names);
            let node = self.pick(&configuration.nodes).name;
            let score = self.score();
            let id = if self.flip() { format!("l{number}") } else { format!("location-{service}-{node}-{score}") };
            let location = Location::new(id, service, node, score);
            configuration.locations.push(Location {
                is_for_promoted: self.flip(),
                is_temporary: self.flip(),
                ..location
            });
        }
        for number in 0..self.below(8) {
            // The lower index comes first, to avoid cycles.
            let mut one = self.below(names.len());
            let mut other = self.below(names.len());
            (one, other) = (one.min(other), one.max(other));
            let first = &names[one];
            let then = &names[other];
            if first == then {
                continue;
            }
            let roles = [Role::Promoted, Role::Unpromoted];
            if self.flip() {
                let actions = [OrderedAction::Start, OrderedAction::Promote];
                let name = if self.flip() { format!("o{number}") } else { format!("order-{first}-{then}-mandatory") };
                configuration.orders.push(OrderConstraint {
                    first_action: self.pick(&actions),
                    then_action: self.pick(&actions),
                    is_mandatory: self.flip(),
                    is_symmetric: self.flip(),
                    ..OrderConstraint::new(name, first, then)
                });
            } else {
                let score = self.score();
                let name =
                    if self.flip() { format!("k{number}") } else { format!("colocation-{first}-{then}-{score}") };
                let colocation = Colocation::new(name, first, then, score);
                let dependent_role = self.maybe(|it| it.pick(&roles));
                let primary_role = self.maybe(|it| it.pick(&roles));
                configuration.colocations.push(Colocation { dependent_role, primary_role, ..colocation });
            }
        }
        for number in 0..self.below(3) {
            let rule_scores = [ScoreSource::Score(self.score()), ScoreSource::Attribute("pingd".into())];
            configuration.location_rules.push(LocationRule {
                id: format!("u{number}"),
                service: self.pick(&names),
                rule: self.rules(2),
                worth: self.pick(&rule_scores),
                is_for_promoted: self.flip(),
                discovery: self.pick(&[Discovery::Always, Discovery::Never, Discovery::Exclusive]),
            });
        }
        let top_level: Vec<String> = configuration.services.iter().map(|service| service.id.clone()).collect();
        for number in 0..self.below(3) {
            let roles = [None, Some(Role::Promoted)];
            let sets: Vec<_> = self.sets(&top_level).into_iter().map(|set| (set, self.pick(&roles))).collect();
            if !sets.is_empty() {
                configuration.colocation_sets.push(ColocationSet {
                    id: format!("s{number}"),
                    score: self.score(),
                    sets,
                });
            }
            let actions = [OrderedAction::Start, OrderedAction::Promote];
            let ordered = |it: &mut Self, set| OrderedSet { set, action: it.pick(&actions), needs_all: it.flip() };
            let sets: Vec<_> = self.sets(&top_level).into_iter().map(|set| ordered(self, set)).collect();
            if !sets.is_empty() {
                let kind = self.pick(&[OrderKind::Mandatory, OrderKind::Optional, OrderKind::Serialize]);
                configuration.order_sets.push(OrderSet {
                    id: format!("t{number}"),
                    kind,
                    is_symmetric: self.flip(),
                    sets,
                });
            }
        }
        for _ in 0..self.below(3) {
            let service = self.maybe(|it| it.pick(&names));
            let mut meta = self.meta();
            meta.priority = Some(Score::new(3));
            configuration.meta_rules.push(MetaRule { service, rule: self.rules(1), meta });
        }
        let is_primitive = |it: &&Service| matches!(it.kind, ServiceKind::Primitive(_));
        if let Some(service) = tree::all(&configuration.services).into_iter().find(is_primitive).filter(|_| self.flip())
        {
            let parameters = BTreeMap::from([("ip".to_owned(), "a b".to_owned())]);
            let rule = ParameterRule { service: service.id.clone(), rule: self.rules(1), parameters };
            configuration.parameter_rules.push(rule);
        }
        let is_device = |it: &&Service| matches!(&it.kind, ServiceKind::Primitive(it) if it.is_device());
        let devices: Vec<String> = configuration.services.iter().filter(is_device).map(|it| it.id.clone()).collect();
        for index in 1..=self.below(3) {
            let target = self.pick(&["n1", "regexp%^n[12]$", "attrib%rack=3"]);
            configuration.levels.extend(FencingLevel::read(&index.to_string(), target, &devices).ok());
        }
        let mut seen = BTreeSet::new();
        configuration.locations.retain(|it| seen.insert(it.id.clone()));
        configuration.colocations.retain(|it| seen.insert(it.id.clone()));
        configuration.orders.retain(|it| seen.insert(it.id.clone()));
    }

    fn rest(&mut self, configuration: &mut Configuration) {
        let nodes: Vec<String> = configuration.nodes.iter().map(|node| node.name.clone()).collect();
        for number in 0..self.below(3) {
            let members = nodes[..=self.below(nodes.len())].iter().map(|node| (node.clone(), self.pick(&[1, 2, 100])));
            configuration.domains.push(Domain {
                id: format!("d{number}"),
                members: members.collect(),
                is_ordered: self.flip(),
                is_restricted: self.flip(),
                fails_back: self.flip(),
            });
        }
        let limit = RestartLimit { count_max: 3, per: Duration::from_secs(300) };
        let recoveries = [
            RecoveryPolicy::Restart(None),
            RecoveryPolicy::Restart(Some(limit)),
            RecoveryPolicy::Relocate,
            RecoveryPolicy::RestartDisable,
            RecoveryPolicy::Disable,
        ];
        for service in &configuration.services {
            let is_device = matches!(&service.kind, ServiceKind::Primitive(it) if it.is_device());
            let mut policy = Policy {
                domain: configuration.domains.first().map(|domain| domain.id.clone()).filter(|_| self.flip()),
                recovery: self.maybe(|it| it.pick(&recoveries)),
                is_exclusive: self.flip(),
                starts_itself: self.maybe(Self::flip),
                is_paused: self.flip(),
                frozen_on: self.maybe(|it| nodes[..it.below(nodes.len() + 1)].to_vec()),
                branches: BTreeMap::new(),
            };
            if let ServiceKind::Group(members) = &service.kind {
                for (place, member) in members.iter().enumerate() {
                    let parent = members[..place].last().map(|it| it.id.clone()).filter(|_| self.flip());
                    let failure_policy =
                        self.pick(&[FailurePolicy::Whole, FailurePolicy::Independent, FailurePolicy::NonCritical]);
                    policy.branches.insert(member.id.clone(), Branch { parent, failure_policy });
                }
            }
            if !is_device && self.flip() && policy != Policy::default() {
                configuration.policies.insert(service.id.clone(), policy);
            }
        }
        for number in 0..self.below(3) {
            let kinds = [AlertKind::Nodes, AlertKind::Attributes, AlertKind::Fencing];
            let mut alert =
                Alert { id: format!("a{number}"), channel: "/bin/a b".to_owned().into(), ..Alert::default() };
            (alert.variables, alert.is_enabled, alert.timeout) = (self.pairs(), self.flip(), self.duration());
            if self.flip() {
                alert.kinds = kinds[..=self.below(3)].iter().copied().collect();
            }
            if self.flip() {
                alert.recipients.push(Recipient { id: format!("a{number}-r"), value: "#ops night".into() });
            }
            configuration.alerts.push(alert);
        }
    }
}

const AGENTS: &[&str] = &["ocf:heartbeat:IPaddr2", "systemd:nginx", "lsb:old", "service:any", "exec", "vip"];

fn choices() -> impl Strategy<Value = Choices> {
    proptest::collection::vec(any::<u32>(), 0..400).prop_map(Choices)
}

impl std::fmt::Debug for Choices {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{}", render(&Choices(self.0.clone()).configuration()).join("\n"))
    }
}

/// A random command with random arguments from the language's vocabulary.
fn random_command(choices: &mut Choices, configuration: &Configuration) -> Vec<String> {
    let spec = &COMMANDS[choices.below(COMMANDS.len())];
    let mut arguments: Vec<String> = spec.path.split(' ').map(str::to_owned).collect();
    let mut names: Vec<String> = tree::names(configuration).into_iter().map(str::to_owned).collect();
    names.extend(configuration.nodes.iter().map(|node| node.name.clone()));
    let others = "new then with prefers avoids op monitor meta clone promotable Promoted restart relocate INFINITY 5 ordered when --group set setoptions rule ( ) and or pingd lt defined sequential=false score=5 \
                  --before --after --force --all interval=10s role=Promoted target-role=Stopped is-managed=false clone-max=2 id=x \
                  n1=5 n1:2 domain=d0 exclusive=true max-restarts=3 per=1min a=b a= path=/x value=y kinds=nodes options frozen=n1 \
                  IPaddr2 @p0 stonith-enabled=false";
    names.extend(others.split_whitespace().map(str::to_owned));
    (0..choices.below(7)).for_each(|_| arguments.push(choices.pick(&names)));
    arguments
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::with_cases(300)
    })]

    #[test]
    fn configuration_round_trips_through_commands(mut choices in choices()) {
        let configuration = choices.configuration();
        prop_assert_eq!(check(&configuration), Ok(()));
        let text = render(&configuration).join("\n");
        let again = load(&Configuration::default(), &text);
        prop_assert_eq!(again.map(|change| change.configuration), Ok(configuration.clone()), "{}", text);
        prop_assert_eq!(difference(&configuration, &configuration), Vec::<String>::new());
    }

    #[test]
    fn random_commands_keep_the_configuration_valid(mut choices in choices()) {
        let mut configuration = choices.configuration();
        for _ in 0..12 {
            let arguments = random_command(&mut choices, &configuration);
            let Ok(change) = edit(&configuration, &arguments) else { continue };
            configuration = change.configuration;
            prop_assert_eq!(check(&configuration), Ok(()), "{:?}", arguments);
            let again = load(&Configuration::default(), &render(&configuration).join("\n"));
            prop_assert_eq!(again.map(|change| change.configuration), Ok(configuration.clone()), "{:?}", arguments);
        }
    }

    #[test]
    fn configuration_round_trips_through_a_cib(mut choices in choices()) {
        let mut configuration = choices.configuration();
        // Remove settings that a CIB cannot express, or that the parser ignores.
        (configuration.domains, configuration.policies) = (Vec::new(), BTreeMap::new());
        (configuration.alerts, configuration.pace) = (Vec::new(), ActionLimits::default());
        (configuration.options.is_locked, configuration.options.fences) = (false, false);
        configuration.options.policy = None;
        configuration.tiebreakers = Configuration::default().tiebreakers;
        configuration.locations.iter_mut().for_each(|location| location.is_temporary = false);
        fn plain(service: &mut Service) {
            (service.meta.is_unique, service.meta.clone_node_max) = (None, None);
            match &mut service.kind {
                ServiceKind::Group(members) => members.iter_mut().for_each(plain),
                ServiceKind::Clone(inner) => plain(inner),
                ServiceKind::Primitive(_) => {}
            }
        }
        configuration.services.iter_mut().for_each(plain);
        (configuration.defaults.is_unique, configuration.defaults.clone_node_max) = (None, None);
        let metas = configuration.meta_rules.iter_mut().map(|it| &mut it.meta);
        metas.for_each(|meta| (meta.is_unique, meta.clone_node_max) = (None, None));
        // A CIB stores these rules with their services, which changes their order.
        configuration.meta_rules.sort_by(|one, other| one.service.cmp(&other.service));
        let text = cib::write(&configuration);
        let again = Cib::parse(&text).map_err(|error| error.to_string()).map(|mut cib| {
            cib.configuration.meta_rules.sort_by(|one, other| one.service.cmp(&other.service));
            cib.configuration
        });
        prop_assert_eq!(again, Ok(configuration.written_out()), "{}", text);
    }
}
