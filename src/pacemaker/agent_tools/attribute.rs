//! `crm_attribute`, `crm_master` and `attrd_updater`.

use super::error::UsageError;
use super::options::{self, TakesValue, ToolOption};
use super::{AttributeScope, Invocation, OutputStyle, ToolRequest};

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
    Ignored,
    Utilization,
    Pattern,
}

const ATTRIBUTE_OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::Name, 'n', &["name", "attr-name"], TakesValue::Yes),
    (Flag::Node, 'N', &["node"], TakesValue::Yes),
    (Flag::Node, 'U', &["uname"], TakesValue::Yes),
    (Flag::Lifetime, 'l', &["lifetime"], TakesValue::Yes),
    (Flag::Section, 't', &["type"], TakesValue::Yes),
    (Flag::Update, 'v', &["update", "attr-value"], TakesValue::Yes),
    (Flag::Delete, 'D', &["delete", "delete-attr"], TakesValue::No),
    (Flag::Query, 'G', &["query", "get-value"], TakesValue::No),
    (Flag::Quiet, 'q', &["quiet"], TakesValue::No),
    (Flag::Quiet, 'Q', &[], TakesValue::No),
    (Flag::Default, 'd', &["default"], TakesValue::Yes),
    (Flag::Promotion, 'p', &["promotion"], TakesValue::Optional),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
    (Flag::Ignored, 'i', &["id", "attr-id"], TakesValue::Yes),
    (Flag::Ignored, 's', &["set-name"], TakesValue::Yes),
    (Flag::Utilization, 'z', &["utilization"], TakesValue::No),
    (Flag::Pattern, 'P', &["pattern"], TakesValue::Yes),
];

const MASTER_OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::Node, 'N', &["node"], TakesValue::Yes),
    (Flag::Node, 'U', &["uname"], TakesValue::Yes),
    (Flag::Lifetime, 'l', &["lifetime"], TakesValue::Yes),
    (Flag::Update, 'v', &["update", "attr-value"], TakesValue::Yes),
    (Flag::Delete, 'D', &["delete", "delete-attr"], TakesValue::No),
    (Flag::Query, 'G', &["query", "get-value"], TakesValue::No),
    (Flag::Quiet, 'q', &["quiet"], TakesValue::No),
    (Flag::Quiet, 'Q', &[], TakesValue::No),
    (Flag::Resource, 'r', &["resource"], TakesValue::Yes),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
    (Flag::Ignored, 'i', &["id", "attr-id"], TakesValue::Yes),
];

const UPDATER_OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::Name, 'n', &["name"], TakesValue::Yes),
    (Flag::Node, 'N', &["node"], TakesValue::Yes),
    (Flag::Update, 'U', &["update"], TakesValue::Yes),
    (Flag::Update, 'v', &[], TakesValue::Yes),
    (Flag::UpdateBoth, 'B', &["update-both"], TakesValue::Yes),
    (Flag::Ignored, 'Y', &["update-delay"], TakesValue::No),
    (Flag::Query, 'Q', &["query"], TakesValue::No),
    (Flag::Delete, 'D', &["delete"], TakesValue::No),
    (Flag::All, 'A', &["all"], TakesValue::No),
    (Flag::Ignored, 'R', &["refresh"], TakesValue::No),
    (Flag::Ignored, 'd', &["delay"], TakesValue::Yes),
    (Flag::Ignored, 's', &["set"], TakesValue::Yes),
    (Flag::Ignored, 'S', &["section"], TakesValue::Yes),
    (Flag::Ignored, 'l', &["lifetime"], TakesValue::Yes),
    (Flag::Ignored, 'p', &["private"], TakesValue::No),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
    (Flag::Quiet, 'q', &["quiet"], TakesValue::No),
];

type AttributeOptions = options::ParsedOptions<Flag>;

impl AttributeOptions {
    fn node(&self) -> Option<String> {
        self.value(Flag::Node)
    }

    fn is_permanent(&self, default: bool) -> Result<bool, UsageError> {
        match self.value(Flag::Lifetime).as_deref() {
            None => Ok(default),
            Some("reboot") => Ok(false),
            Some("forever") => Ok(true),
            Some(other) => Err(UsageError::Lifetime { other: other.into() }),
        }
    }
}

/// Parses a `crm_attribute` command line. The default command is a query.
pub(super) fn parse_crm_attribute(arguments: &[String], instance: Option<&str>) -> Result<Invocation, UsageError> {
    let options = AttributeOptions::parse(arguments, ATTRIBUTE_OPTIONS)?;
    if options.has(Flag::Pattern) {
        return Err(UsageError::Pattern);
    }
    if options.has(Flag::Utilization) {
        return parse_utilization(&options);
    }
    let promotion = match (options.has(Flag::Promotion), options.value(Flag::Promotion).as_deref().or(instance)) {
        (false, _) => None,
        (true, Some(service)) => Some(format!("master-{service}")),
        (true, None) => return Err(UsageError::PromotionWithoutResource),
    };
    let section = options.value(Flag::Section);
    let is_node_attribute = promotion.is_some() || options.has(Flag::Node) || options.has(Flag::Lifetime);
    let subject = match section.as_deref() {
        Some("nodes") => AttributeScope::Node { name: options.node(), is_for_good: true },
        Some("status") => AttributeScope::Node { name: options.node(), is_for_good: false },
        None if is_node_attribute => {
            AttributeScope::Node { name: options.node(), is_for_good: options.is_permanent(promotion.is_none())? }
        }
        None | Some("crm_config") => AttributeScope::Cluster,
        Some(other) => return Err(UsageError::AttributeType { other: other.into() }),
    };
    let name = promotion.or_else(|| options.value(Flag::Name)).ok_or(UsageError::NoName)?;
    Ok(build_request(&options, subject, name))
}

/// Parses the options of `crm_attribute --utilization`.
fn parse_utilization(options: &AttributeOptions) -> Result<Invocation, UsageError> {
    let node = options.node();
    let name = options.value(Flag::Name).ok_or(UsageError::NoName)?;
    if options.has(Flag::Delete) || options.has(Flag::Update) {
        let value = options.value(Flag::Update).filter(|_| !options.has(Flag::Delete));
        return Ok(Invocation::Request(ToolRequest::SetCapacity { node, name, value }, OutputStyle::Silent));
    }
    let scope = Some("nodes").filter(|_| !options.has(Flag::Quiet));
    let default = options.value(Flag::Default);
    Ok(Invocation::Request(
        ToolRequest::Capacity { node, name: name.clone() },
        OutputStyle::Value { scope, name, default },
    ))
}

/// Parses a `crm_master` command line. The default lifetime is `forever`.
pub(super) fn parse_crm_master(arguments: &[String], instance: Option<&str>) -> Result<Invocation, UsageError> {
    let options = AttributeOptions::parse(arguments, MASTER_OPTIONS)?;
    let service =
        options.value(Flag::Resource).or_else(|| instance.map(str::to_owned)).ok_or(UsageError::NoPromotedResource)?;
    let subject = AttributeScope::Node { name: options.node(), is_for_good: options.is_permanent(true)? };
    Ok(build_request(&options, subject, format!("master-{service}")))
}

fn build_request(options: &AttributeOptions, subject: AttributeScope, name: String) -> Invocation {
    if options.has(Flag::Delete) {
        return Invocation::Request(ToolRequest::Write { subject, name, value: None }, OutputStyle::Silent);
    }
    if let Some(value) = options.value(Flag::Update) {
        return Invocation::Request(ToolRequest::Write { subject, name, value: Some(value) }, OutputStyle::Silent);
    }
    let scope = match &subject {
        AttributeScope::Node { is_for_good: true, .. } => "nodes",
        AttributeScope::Node { is_for_good: false, .. } | AttributeScope::AllNodes => "status",
        AttributeScope::Cluster => "crm_config",
    };
    let scope = Some(scope).filter(|_| !options.has(Flag::Quiet));
    let default = options.value(Flag::Default);
    let style = OutputStyle::Value { scope, name: name.clone(), default };
    Invocation::Request(ToolRequest::Read { subject, name }, style)
}

/// Parses an `attrd_updater` command line. The dampening delay is ignored: each change goes to the cluster log
/// immediately.
pub(super) fn parse_attrd_updater(arguments: &[String]) -> Result<Invocation, UsageError> {
    let options = AttributeOptions::parse(arguments, UPDATER_OPTIONS)?;
    let name = options.value(Flag::Name).ok_or(UsageError::NoUpdaterName)?;
    let subject = AttributeScope::Node { name: options.node(), is_for_good: false };
    let value = options.value(Flag::Update).or_else(|| options.value(Flag::UpdateBoth));
    if options.has(Flag::Query) {
        let subject = if options.has(Flag::All) { AttributeScope::AllNodes } else { subject };
        return Ok(Invocation::Request(
            ToolRequest::Read { subject, name: name.clone() },
            OutputStyle::NodeValues(name),
        ));
    }
    if value.is_none() && !options.has(Flag::Delete) {
        // The command only changes the delay, which is ignored.
        return Ok(Invocation::Text(String::new()));
    }
    Ok(Invocation::Request(ToolRequest::Write { subject, name, value }, OutputStyle::Silent))
}
