//! `resource create` and `stonith create`: parse a primitive with its settings, and its group or clone.

use std::collections::BTreeMap;
use std::time::Duration;

use super::HandlerOutcome;
use super::arguments::{Argument, ArgumentCursor, Pair};
use super::catalogue::Description;
use super::constraint::{colocation_name, constrained_service, order_name};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::set_option::set_meta;
use crate::agents::metadata::AdvisedOperation;
use crate::agents::name::PACEMAKER_AGENTS;
use crate::agents::{AgentName, Native};
use crate::configuration::option_value::OptionValue;
use crate::configuration::options::{KILL_LEFTOVERS, OPERATIONS, START_DELAY, TIMEOUT_RETRIES};
use crate::configuration::score::Score;
use crate::configuration::tree::root;
use crate::configuration::{
    Colocation, Configuration, Meta, Operation, OrderConstraint, OrderedAction, Primitive, Role, Service, ServiceKind,
    TIMEOUT_DEFAULT, values,
};
use crate::fencing::device::PROVIDES;
use shimai_model::shell;

/// The default monitor interval. Resources get a monitor by default, because an undetected failure is not recovered.
const MONITOR_INTERVAL: Duration = Duration::from_secs(10);

/// The default monitor interval for fence devices, which are rarely used and are queried over the network.
const DEVICE_MONITOR_INTERVAL: Duration = Duration::from_secs(60);

/// The default monitor interval for the Promoted role. Two monitors cannot have the same interval.
const PROMOTED_MONITOR_INTERVAL: Duration = Duration::from_secs(9);

/// The supported agent classes.
const CLASSES: [&str; 8] = ["ocf", "systemd", "lsb", "service", "nagios", "stonith", "exec", "shimai"];

/// Keywords that begin a new section of the command.
const SECTIONS: [&str; 6] = ["op", "meta", "clone", "promotable", "master", "--group"];

/// The default operation timeout of this configuration.
pub(super) fn default_timeout(configuration: &Configuration) -> Duration {
    configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT)
}

/// The default operation timeouts for one agent.
#[derive(Clone, Debug, Default)]
pub struct Timeouts {
    default: Duration,
    advice: Vec<AdvisedOperation>,
}

impl Timeouts {
    /// Uses the agent's advised timeouts, unless the operator has set a default timeout for all operations.
    pub fn new(draft: &Draft, agent: &str) -> Self {
        let advice = match (draft.catalogue.get(agent), draft.configuration.operation_defaults.timeout) {
            (Some(Description::Agent(metadata)), None) => metadata.operations.clone(),
            _ => Vec::new(),
        };
        Self { default: default_timeout(&draft.configuration), advice }
    }

    /// The default timeout of an operation. An agent's advice is a minimum, so it can only raise the timeout.
    fn of(&self, name: &str, depth: Option<&String>) -> Duration {
        let matches =
            self.advice.iter().filter(|it| it.name == name && (it.depth.is_none() || it.depth.as_ref() == depth));
        matches.filter_map(|it| it.timeout).fold(self.default, Duration::max)
    }

    /// Adds each named operation that is not configured and whose advised timeout exceeds the default.
    fn add_advised(&self, operations: &mut Vec<Operation>, names: &[&str]) {
        for name in names {
            let timeout = self.of(name, None);
            if timeout > self.default && operations.iter().all(|configured| configured.name != *name) {
                operations.push(Operation { timeout, ..Operation::new(*name, Duration::ZERO) });
            }
        }
    }
}

/// Takes the resource name from a command. With `--force`, exempts that resource from validation against its agent.
pub(super) fn name_and_force<'a>(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'a>,
    what: &'static str,
) -> Result<Argument<'a>, CommandError> {
    let is_forced = cursor.flag("--force");
    let id = cursor.next(what)?;
    draft.forced.extend(is_forced.then(|| id.text.to_owned()));
    Ok(id)
}

/// Handles the command `resource create ID AGENT ...`.
pub(super) fn resource(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = name_and_force(draft, cursor, "a name for the resource")?;
    let name = draft.new_name(id)?;
    let agent_argument = cursor.next("an agent")?;
    let template = agent_argument
        .text
        .strip_prefix('@')
        .map(|text| draft.template(Argument { text, ..agent_argument }).cloned())
        .transpose()?;
    let agent =
        template.as_ref().map_or_else(|| agent(agent_argument), |template| Ok(template.primitive.agent.clone()))?;
    let is_disabled = cursor.flag("--disabled");
    let is_bare = cursor.flag("--no-default-ops");
    let companion = cursor.option("--with", "a resource")?;
    let position = GroupPosition::read(cursor)?;
    let mut body = ResourceBody::new(draft, &agent);
    body.expand_exec_agent(agent_argument);
    body.read(cursor)?;
    if is_disabled {
        body.meta.target_role = Some(Role::Stopped);
    }
    let around = parse_clone(draft, cursor, &name)?;
    let group = position.as_ref().map(|position| position.group.text);
    if group == Some(&name) || around.as_ref().is_some_and(|(clone, _)| *clone == name) {
        return Err(id.inapplicable(Inapplicable::IsItself));
    }
    let is_promotable = around.as_ref().is_some_and(|(_, meta)| meta.is_promotable == Some(true));
    if !is_bare {
        // A template got the default operations when it was created, except those for clones.
        let inherited = template.as_ref().map_or(&[][..], |template| &template.primitive.operations);
        match template {
            None => body.add_default_operations(draft, &name, is_promotable),
            Some(_) if is_promotable => body.add_promoted_monitor(inherited),
            Some(_) => {}
        }
        if around.is_some() {
            let mut names = vec!["promote", "demote", "notify"];
            names.retain(|name| inherited.iter().all(|configured| configured.name != *name));
            body.timeouts.add_advised(&mut body.operations, &names);
        }
    }
    let (meta, primitive) = body.finish(agent);
    let primitive = Primitive { template: template.map(|template| template.id), ..primitive };
    let service = Service { id: name.clone(), meta, kind: ServiceKind::Primitive(primitive) };
    match (position, around) {
        (Some(position), None) => position.insert(draft, vec![service])?,
        (Some(position), Some(_)) => return Err(position.group.inapplicable(Inapplicable::NotForGroups)),
        (None, Some((id, meta))) => {
            draft.configuration.services.push(Service { id, meta, kind: ServiceKind::Clone(Box::new(service)) });
        }
        (None, None) => draft.configuration.services.push(service),
    }
    if let Some(companion) = companion {
        colocate_with(draft, &name, companion)?;
    }
    Ok(HandlerOutcome::Changed(format!("{name} was created")))
}

/// Implements `--with ID`: the new resource, or its group, runs only on the companion's node and starts after it. For a
/// promotable companion, the promoted instance counts. This adds two ordinary constraints.
fn colocate_with(draft: &mut Draft, name: &str, companion: Argument<'_>) -> Result<(), CommandError> {
    let dependent = root(&draft.configuration.services, name).expect("the service was just created").id.clone();
    let primary = constrained_service(draft, companion, false)?;
    if root(&draft.configuration.services, &primary).is_some_and(|root| root.id == dependent) {
        return Err(companion.inapplicable(Inapplicable::IsItself));
    }
    let is_promotable = draft.service(Argument { text: &primary, ..companion })?.meta.is_promotable == Some(true);
    let primary_role = is_promotable.then_some(Role::Promoted);
    let first_action = if is_promotable { OrderedAction::Promote } else { OrderedAction::Start };
    let id = draft.unused(&colocation_name(&dependent, &primary, Score::ALWAYS));
    let colocation =
        Colocation { primary_role, ..Colocation::new(id, dependent.clone(), primary.clone(), Score::ALWAYS) };
    draft.configuration.colocations.push(colocation);
    let id = draft.unused(&order_name(&primary, &dependent, true));
    draft.configuration.orders.push(OrderConstraint { first_action, ..OrderConstraint::new(id, primary, dependent) });
    Ok(())
}

/// Handles the command `stonith create ID AGENT ...`.
pub(super) fn device(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = name_and_force(draft, cursor, "a name for the device")?;
    let name = draft.new_name(id)?;
    let agent = cursor.next("a fence agent")?;
    if agent.text.starts_with('@') {
        return Err(agent.inapplicable(Inapplicable::DeviceFromTemplate));
    }
    let kind = agent.text.strip_prefix("stonith:").unwrap_or(agent.text);
    agent.value(
        "the agent",
        (!kind.is_empty() && !kind.contains([':', '/'])).then_some(()),
        "a program such as fence_ipmilan",
    )?;
    let is_disabled = cursor.flag("--disabled");
    let is_bare = cursor.flag("--no-default-ops");
    let mut body = ResourceBody::new(draft, &format!("stonith:{kind}"));
    body.read(cursor)?;
    if is_disabled {
        body.meta.target_role = Some(Role::Stopped);
    }
    let timeout = body.timeouts.default;
    if !is_bare && !has_monitor(&body.operations) {
        body.operations.push(Operation { timeout, ..Operation::new("monitor", DEVICE_MONITOR_INTERVAL) });
    }
    let primitive = Primitive {
        agent: format!("stonith:{kind}"),
        parameters: body.parameters,
        operations: body.operations,
        ..Primitive::default()
    };
    draft.configuration.services.push(Service {
        id: name.clone(),
        meta: body.meta,
        kind: ServiceKind::Primitive(primitive),
    });
    Ok(HandlerOutcome::Changed(format!("the fencing device {name} was created")))
}

/// Parses an agent name: `CLASS:PROVIDER:TYPE`, `CLASS:TYPE`, or a bare type for a built-in or `ocf:heartbeat` agent.
pub(super) fn agent(argument: Argument<'_>) -> Result<String, CommandError> {
    let parts: Vec<&str> = argument.text.split(':').collect();
    let class = parts[0];
    if argument.text.starts_with("fence_") {
        return Err(argument.inapplicable(Inapplicable::IsDevice));
    }
    let allowed = "ocf:PROVIDER:TYPE, systemd:UNIT, lsb:SCRIPT, service:NAME, exec:PROGRAM or nagios:PLUGIN";
    let is_whole = parts.iter().all(|part| !part.is_empty() && !part.contains('/'));
    match parts.len() {
        _ if class == "exec" => Ok(class.to_owned()),
        2 if class == "shimai" => match argument.text.parse::<AgentName>() {
            Ok(name) => Ok(name.to_string()),
            Err(_) => {
                Err(Argument { text: parts[1], ..argument }.unknown("built-in agent", Native::all().map(Native::name)))
            }
        },
        _ if !is_whole => argument.value("the agent", None, allowed),
        // Built-in agents need no class.
        1 if class.parse::<AgentName>().is_ok() => Ok(class.to_owned()),
        1 if has_pacemaker_provider(class) => Ok(format!("ocf:pacemaker:{class}")),
        1 => Ok(format!("ocf:heartbeat:{class}")),
        _ if !CLASSES.contains(&class) => Err(Argument { text: class, ..argument }.unknown("agent class", CLASSES)),
        3 if class == "ocf" => Ok(argument.text.to_owned()),
        // Unit names may contain colons.
        _ if class != "ocf" => Ok(argument.text.to_owned()),
        _ => argument.value("the agent", None, allowed),
    }
}

/// Whether only Pacemaker provides an agent of this type, so that its short name means `ocf:pacemaker`.
fn has_pacemaker_provider(kind: &str) -> bool {
    // `ocf:heartbeat` has this one too.
    kind != "SysInfo" && PACEMAKER_AGENTS.contains(&kind)
}

/// Whether the operations include a recurring monitor.
pub(super) fn has_monitor(operations: &[Operation]) -> bool {
    operations.iter().any(|operation| operation.name == "monitor" && !operation.interval.is_zero())
}

fn add_default_monitors(draft: &mut Draft, body: &mut ResourceBody, name: &str, is_promotable: bool) {
    if has_monitor(&body.operations) {
        return;
    }
    body.add_monitor(MONITOR_INTERVAL, None);
    if is_promotable {
        body.add_monitor(PROMOTED_MONITOR_INTERVAL, Some(Role::Promoted));
    }
    draft.hint(format!(
        "{name} will be monitored every {}; change that with `op monitor interval=...`",
        MONITOR_INTERVAL.show()
    ));
}

/// The parameters, operations and meta attributes parsed from a command.
#[derive(Clone, Debug, Default)]
pub(super) struct ResourceBody {
    pub(super) parameters: BTreeMap<String, String>,
    /// Whether the command updates an existing resource, so that an empty value removes a parameter.
    pub(super) is_update: bool,
    pub(super) operations: Vec<Operation>,
    pub(super) meta: Meta,
    /// The timeouts for operations that specify none.
    pub(super) timeouts: Timeouts,
    /// Whether the resource is a fence device.
    pub(super) is_device: bool,
}

impl ResourceBody {
    /// An empty body for a resource with this agent.
    pub(super) fn new(draft: &Draft, agent: &str) -> Self {
        Self { timeouts: Timeouts::new(draft, agent), is_device: agent.starts_with("stonith:"), ..Self::default() }
    }

    /// Parses parameters and any following `op` and `meta` sections, on top of the current values.
    pub(super) fn read(&mut self, cursor: &mut ArgumentCursor<'_>) -> Result<(), CommandError> {
        self.take_parameters(&cursor.pairs())?;
        loop {
            if cursor.take_if("op") {
                self.operations.extend(operations(cursor, &self.timeouts)?);
            } else if cursor.take_if("meta") {
                // pcs treats `provides` as a meta attribute, but shimai stores it with the device's parameters.
                let (provided, options): (Vec<_>, Vec<_>) =
                    cursor.pairs().into_iter().partition(|pair| self.is_device && pair.name == PROVIDES);
                self.take_parameters(&provided)?;
                set_meta(&mut self.meta, &options)?;
            } else {
                return Ok(());
            }
        }
    }

    /// Expands `exec:PROGRAM` into the parameters `start`, `stop` and `monitor`.
    pub(super) fn expand_exec_agent(&mut self, agent: Argument<'_>) {
        if let Some(program) = agent.text.strip_prefix("exec:").filter(|program| !program.is_empty()) {
            self.parameters.extend(
                ["start", "stop", "monitor"].map(|verb| (verb.into(), format!("{} {verb}", shell::quote(program)))),
            );
        }
    }

    /// Adds the default operations: a monitor, and those that need a longer timeout.
    pub(super) fn add_default_operations(&mut self, draft: &mut Draft, name: &str, is_promotable: bool) {
        add_default_monitors(draft, self, name, is_promotable);
        self.timeouts
            .add_advised(&mut self.operations, &["start", "stop", "reload-agent", "migrate_to", "migrate_from"]);
    }

    /// Converts the body into meta attributes and a primitive.
    pub(super) fn finish(self, agent: String) -> (Meta, Primitive) {
        (
            self.meta,
            Primitive { agent, parameters: self.parameters, operations: self.operations, ..Primitive::default() },
        )
    }

    /// Adds a monitor for the Promoted role if the resource inherits only monitors for other roles.
    fn add_promoted_monitor(&mut self, inherited: &[Operation]) {
        let is_for_promoted =
            |configured: &Operation| configured.name == "monitor" && configured.role == Some(Role::Promoted);
        if !has_monitor(&self.operations) && has_monitor(inherited) && !inherited.iter().any(is_for_promoted) {
            self.add_monitor(PROMOTED_MONITOR_INTERVAL, Some(Role::Promoted));
        }
    }

    fn add_monitor(&mut self, interval: Duration, role: Option<Role>) {
        let timeout = self.timeouts.of("monitor", None);
        self.operations.push(Operation { role, timeout, ..Operation::new("monitor", interval) });
    }

    fn take_parameters(&mut self, pairs: &[Pair<'_>]) -> Result<(), CommandError> {
        for pair in pairs {
            pair.read((!pair.name.is_empty()).then_some(()), "the value of an option")?;
            match pair.value {
                "" if self.is_update => {
                    self.parameters.remove(pair.name);
                }
                value => {
                    self.parameters.insert(pair.name.to_owned(), value.to_owned());
                }
            }
        }
        Ok(())
    }
}

/// Parses one or more operations, each `ACTION [NAME=VALUE]...`.
pub fn operations(cursor: &mut ArgumentCursor<'_>, timeouts: &Timeouts) -> Result<Vec<Operation>, CommandError> {
    let mut found = Vec::new();
    loop {
        let name = cursor.next("an operation")?;
        if !OPERATIONS.contains(&name.text) {
            return Err(name.unknown("operation", OPERATIONS));
        }
        let is_monitor = name.text == "monitor";
        let interval = if is_monitor { MONITOR_INTERVAL } else { Duration::ZERO };
        let mut operation = Operation::new(name.text, interval);
        let pairs = cursor.pairs();
        // The interval comes first, because it decides which options there are.
        let (intervals, others): (Vec<&Pair<'_>>, Vec<_>) = pairs.iter().partition(|pair| pair.name == "interval");
        for pair in intervals.into_iter().chain(others) {
            set_operation(&mut operation, *pair)?;
        }
        if pairs.iter().all(|pair| pair.name != "timeout") {
            operation.timeout = timeouts.of(name.text, operation.attributes.get("OCF_CHECK_LEVEL"));
        }
        found.push(operation);
        let next = cursor.peek();
        if next.is_none_or(|argument| SECTIONS.contains(&argument.text) || !OPERATIONS.contains(&argument.text)) {
            return Ok(found);
        }
    }
}

fn set_operation(operation: &mut Operation, pair: Pair<'_>) -> Result<(), CommandError> {
    let own_option = match operation.name.as_str() {
        "stop" => Some(KILL_LEFTOVERS),
        "monitor" if !operation.interval.is_zero() => Some(TIMEOUT_RETRIES),
        _ => None,
    };
    match pair.name {
        "interval" => operation.interval = pair.parse()?,
        "timeout" => operation.timeout = pair.parse()?,
        "on-fail" => operation.on_fail = Some(pair.parse()?),
        "enabled" => operation.is_enabled = pair.parse()?,
        "role" => {
            let role = values::role(pair.value);
            // Started matches every running service, so it is no restriction.
            operation.role = Some(pair.read(role, Role::ALLOWED)?).filter(|role| *role != Role::Started);
        }
        "depth" => {
            let depth: u32 = pair.read(pair.value.parse().ok(), "a number such as 0, 10 or 20")?;
            operation.attributes.insert("OCF_CHECK_LEVEL".into(), depth.to_string());
        }
        // The agent reads the check level, and the manager reads the start delay.
        "OCF_CHECK_LEVEL" | START_DELAY => {
            operation.attributes.insert(pair.name.to_owned(), pair.value.to_owned());
        }
        KILL_LEFTOVERS if own_option == Some(KILL_LEFTOVERS) => {
            operation.attributes.insert(KILL_LEFTOVERS.into(), pair.parse::<bool>()?.show());
        }
        TIMEOUT_RETRIES if own_option == Some(TIMEOUT_RETRIES) => {
            operation.attributes.insert(TIMEOUT_RETRIES.into(), pair.parse::<usize>()?.show());
        }
        _ => {
            let known = ["interval", "timeout", "on-fail", "role", "enabled", "depth", "OCF_CHECK_LEVEL", START_DELAY];
            return Err(pair.unknown("operation option", known.into_iter().chain(own_option)));
        }
    }
    Ok(())
}

/// Parses an optional `clone [ID] [NAME=VALUE]...` after a resource, and returns the clone's id and options.
pub(super) fn parse_clone(
    draft: &Draft,
    cursor: &mut ArgumentCursor<'_>,
    inner: &str,
) -> Result<Option<(String, Meta)>, CommandError> {
    let Some(is_promotable) = cursor.take_one_of(&[("clone", false), ("promotable", true), ("master", true)]) else {
        return Ok(None);
    };
    clone_options(draft, cursor, inner, is_promotable).map(Some)
}

/// Parses a clone's optional id and its options, after the keyword `clone` or `promotable`.
pub(super) fn clone_options(
    draft: &Draft,
    cursor: &mut ArgumentCursor<'_>,
    inner: &str,
    is_promotable: bool,
) -> Result<(String, Meta), CommandError> {
    let is_name = cursor.peek().is_some_and(|argument| argument.text != "meta" && !argument.text.contains('='));
    let id = if is_name { draft.new_name(cursor.next("a name")?)? } else { draft.unused(&format!("{inner}-clone")) };
    let mut meta = Meta { is_promotable: is_promotable.then_some(true), ..Meta::default() };
    cursor.take_if("meta");
    set_meta(&mut meta, &cursor.pairs())?;
    Ok((id, meta))
}

/// A position in a group.
pub(super) struct GroupPosition<'a> {
    pub(super) group: Argument<'a>,
    /// The member to insert next to, and `true` for after it. `None` appends.
    pub(super) neighbour: Option<(Argument<'a>, bool)>,
}

impl<'a> GroupPosition<'a> {
    /// Parses the optional arguments `--group ID [--before ID | --after ID]`.
    pub(super) fn read(cursor: &mut ArgumentCursor<'a>) -> Result<Option<Self>, CommandError> {
        let group = cursor.option("--group", "a group")?;
        let neighbour = Self::neighbour(cursor)?;
        match (group, neighbour) {
            (None, Some((argument, _))) => Err(argument.inapplicable(Inapplicable::Needs("--group"))),
            (None, None) => Ok(None),
            (Some(group), neighbour) => Ok(Some(Self { group, neighbour })),
        }
    }

    pub(super) fn neighbour(cursor: &mut ArgumentCursor<'a>) -> Result<Option<(Argument<'a>, bool)>, CommandError> {
        let before = cursor.option("--before", "a member of the group")?.map(|argument| (argument, false));
        let after = cursor.option("--after", "a member of the group")?.map(|argument| (argument, true));
        Ok(before.or(after))
    }

    /// Inserts members at this position. Creates the group if it does not exist.
    pub(super) fn insert(&self, draft: &mut Draft, members: Vec<Service>) -> Result<(), CommandError> {
        if draft.service(self.group).is_err() {
            let id = draft.new_name(self.group)?;
            let meta = Meta::default();
            draft.configuration.services.push(Service { id, meta, kind: ServiceKind::Group(Vec::new()) });
        }
        let group = draft.service_mut(self.group)?;
        let ServiceKind::Group(existing) = &mut group.kind else {
            return Err(self.group.inapplicable(Inapplicable::IsNoGroup));
        };
        let position = match self.neighbour {
            None => existing.len(),
            Some((argument, is_after)) => {
                let known = existing.iter().position(|member| member.id == argument.text);
                let position =
                    known.ok_or_else(|| argument.inapplicable(Inapplicable::IsNotIn(self.group.text.to_owned())))?;
                position + usize::from(is_after)
            }
        };
        existing.splice(position..position, members);
        Ok(())
    }
}
