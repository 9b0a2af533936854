//! `crm_attribute`, `crm_master` and `attrd_updater`.

use super::options::{self, Row, Value};
use super::{Asked, Invocation, Query, Request, Style, Subject};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    Name,
    Node,
    Lifetime,
    Section,
    Update,
    UpdateBoth,
    Delete,
    Query,
    Quiet,
    Default,
    Promotion,
    Resource,
    All,
    /// An ignored option, such as one that selects a place in Pacemaker's CIB or a write delay.
    Nothing,
    Utilization,
    Pattern,
}

const ATTRIBUTE: &[Row<Flag>] = &[
    (Flag::Name, 'n', &["name", "attr-name"], Value::Yes),
    (Flag::Node, 'N', &["node"], Value::Yes),
    (Flag::Node, 'U', &["uname"], Value::Yes),
    (Flag::Lifetime, 'l', &["lifetime"], Value::Yes),
    (Flag::Section, 't', &["type"], Value::Yes),
    (Flag::Update, 'v', &["update", "attr-value"], Value::Yes),
    (Flag::Delete, 'D', &["delete", "delete-attr"], Value::No),
    (Flag::Query, 'G', &["query", "get-value"], Value::No),
    (Flag::Quiet, 'q', &["quiet"], Value::No),
    (Flag::Quiet, 'Q', &[], Value::No),
    (Flag::Default, 'd', &["default"], Value::Yes),
    (Flag::Promotion, 'p', &["promotion"], Value::Perhaps),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
    (Flag::Nothing, 'i', &["id", "attr-id"], Value::Yes),
    (Flag::Nothing, 's', &["set-name"], Value::Yes),
    (Flag::Utilization, 'z', &["utilization"], Value::No),
    (Flag::Pattern, 'P', &["pattern"], Value::Yes),
];

const MASTER: &[Row<Flag>] = &[
    (Flag::Node, 'N', &["node"], Value::Yes),
    (Flag::Node, 'U', &["uname"], Value::Yes),
    (Flag::Lifetime, 'l', &["lifetime"], Value::Yes),
    (Flag::Update, 'v', &["update", "attr-value"], Value::Yes),
    (Flag::Delete, 'D', &["delete", "delete-attr"], Value::No),
    (Flag::Query, 'G', &["query", "get-value"], Value::No),
    (Flag::Quiet, 'q', &["quiet"], Value::No),
    (Flag::Quiet, 'Q', &[], Value::No),
    (Flag::Resource, 'r', &["resource"], Value::Yes),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
    (Flag::Nothing, 'i', &["id", "attr-id"], Value::Yes),
];

const UPDATER: &[Row<Flag>] = &[
    (Flag::Name, 'n', &["name"], Value::Yes),
    (Flag::Node, 'N', &["node"], Value::Yes),
    (Flag::Update, 'U', &["update"], Value::Yes),
    (Flag::Update, 'v', &[], Value::Yes),
    (Flag::UpdateBoth, 'B', &["update-both"], Value::Yes),
    (Flag::Nothing, 'Y', &["update-delay"], Value::No),
    (Flag::Query, 'Q', &["query"], Value::No),
    (Flag::Delete, 'D', &["delete"], Value::No),
    (Flag::All, 'A', &["all"], Value::No),
    (Flag::Nothing, 'R', &["refresh"], Value::No),
    (Flag::Nothing, 'd', &["delay"], Value::Yes),
    (Flag::Nothing, 's', &["set"], Value::Yes),
    (Flag::Nothing, 'S', &["section"], Value::Yes),
    (Flag::Nothing, 'l', &["lifetime"], Value::Yes),
    (Flag::Nothing, 'p', &["private"], Value::No),
    (Flag::Nothing, 'V', &["verbose"], Value::No),
    (Flag::Quiet, 'q', &["quiet"], Value::No),
];

type Given = options::Given<Flag>;

impl Given {
    fn node(&self) -> Option<String> {
        self.value(Flag::Node)
    }

    fn is_for_good(&self, default: bool) -> Result<bool, String> {
        match self.value(Flag::Lifetime).as_deref() {
            None => Ok(default),
            Some("reboot") => Ok(false),
            Some("forever") => Ok(true),
            Some(other) => Err(format!("--lifetime is reboot or forever, not {other:?}")),
        }
    }
}

/// Parses a `crm_attribute` command line. The default command is a query.
pub(super) fn attribute(words: &[String], instance: Option<&str>) -> Result<Invocation, String> {
    let given = Given::read(words, ATTRIBUTE)?;
    if given.has(Flag::Pattern) {
        return Err("--pattern is not supported; name one attribute with --name".into());
    }
    if given.has(Flag::Utilization) {
        return utilization(&given);
    }
    let promotion = match (given.has(Flag::Promotion), given.value(Flag::Promotion).as_deref().or(instance)) {
        (false, _) => None,
        (true, Some(service)) => Some(format!("master-{service}")),
        (true, None) => return Err("--promotion needs a resource name unless an agent calls it".into()),
    };
    let section = given.value(Flag::Section);
    let is_about_node = promotion.is_some() || given.has(Flag::Node) || given.has(Flag::Lifetime);
    let subject = match section.as_deref() {
        Some("nodes") => Subject::Node { name: given.node(), is_for_good: true },
        Some("status") => Subject::Node { name: given.node(), is_for_good: false },
        None if is_about_node => {
            Subject::Node { name: given.node(), is_for_good: given.is_for_good(promotion.is_none())? }
        }
        None | Some("crm_config") => Subject::Cluster,
        Some(other) => return Err(format!("--type is nodes, status or crm_config, not {other:?}")),
    };
    let name = promotion.or_else(|| given.value(Flag::Name)).ok_or("--name is missing")?;
    Ok(Invocation::Basic(asked(&given, subject, name)))
}

/// `crm_attribute --utilization`.
fn utilization(given: &Given) -> Result<Invocation, String> {
    let (node, name) = (given.node(), given.value(Flag::Name).ok_or("--name is missing")?);
    if given.has(Flag::Delete) || given.has(Flag::Update) {
        let value = given.value(Flag::Update).filter(|_| !given.has(Flag::Delete));
        return Ok(Invocation::Query(Query::SetCapacity { node, name, value }, Style::Silent));
    }
    let (scope, default) = (Some("nodes").filter(|_| !given.has(Flag::Quiet)), given.value(Flag::Default));
    Ok(Invocation::Query(Query::Capacity { node, name: name.clone() }, Style::Value { scope, name, default }))
}

/// Parses a `crm_master` command line. The default lifetime is `forever`.
pub(super) fn master(words: &[String], instance: Option<&str>) -> Result<Asked, String> {
    let given = Given::read(words, MASTER)?;
    let service = given
        .value(Flag::Resource)
        .or_else(|| instance.map(str::to_owned))
        .ok_or("no resource was named; use --resource")?;
    let subject = Subject::Node { name: given.node(), is_for_good: given.is_for_good(true)? };
    Ok(asked(&given, subject, format!("master-{service}")))
}

fn asked(given: &Given, subject: Subject, name: String) -> Asked {
    if given.has(Flag::Delete) {
        return Asked::Request(Request::Write { subject, name, value: None }, Style::Silent);
    }
    if let Some(value) = given.value(Flag::Update) {
        return Asked::Request(Request::Write { subject, name, value: Some(value) }, Style::Silent);
    }
    let scope = match &subject {
        Subject::Node { is_for_good: true, .. } => "nodes",
        Subject::Node { is_for_good: false, .. } | Subject::AllNodes => "status",
        Subject::Cluster => "crm_config",
    };
    let (scope, default) = (Some(scope).filter(|_| !given.has(Flag::Quiet)), given.value(Flag::Default));
    let style = Style::Value { scope, name: name.clone(), default };
    Asked::Request(Request::Read { subject, name }, style)
}

/// Parses an `attrd_updater` command line. The dampening delay is ignored: each change goes to the cluster log
/// immediately.
pub(super) fn updater(words: &[String]) -> Result<Asked, String> {
    let given = Given::read(words, UPDATER)?;
    let name = given.value(Flag::Name).ok_or("command requires --name argument")?;
    let subject = Subject::Node { name: given.node(), is_for_good: false };
    let value = given.value(Flag::Update).or_else(|| given.value(Flag::UpdateBoth));
    if given.has(Flag::Query) {
        let subject = if given.has(Flag::All) { Subject::AllNodes } else { subject };
        return Ok(Asked::Request(Request::Read { subject, name: name.clone() }, Style::NodeValues(name)));
    }
    if value.is_none() && !given.has(Flag::Delete) {
        // The command only changes the delay, which is ignored.
        return Ok(Asked::Text(String::new()));
    }
    Ok(Asked::Request(Request::Write { subject, name, value }, Style::Silent))
}
