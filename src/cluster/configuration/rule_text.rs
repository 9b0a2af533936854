//! The names and the text form of rule conditions, which commands, the CIB and explanations share.

use super::date::{Date, Timestamp};
use super::rule::{DateField, Range, Relation, Rule, ValueKind};

/// The names of date fields in a `<date_spec>`.
pub const FIELDS: &[(&str, DateField)] = &[
    ("seconds", DateField::Seconds),
    ("minutes", DateField::Minutes),
    ("hours", DateField::Hours),
    ("monthdays", DateField::MonthDays),
    ("weekdays", DateField::WeekDays),
    ("yeardays", DateField::YearDays),
    ("yearsdays", DateField::YearDays),
    ("months", DateField::Months),
    ("weeks", DateField::Weeks),
    ("years", DateField::Years),
    ("weekyears", DateField::WeekYears),
];

/// The names of comparison operators in a rule.
pub(crate) const RELATIONS: &[(&str, Relation)] = &[
    ("lt", Relation::Less),
    ("lte", Relation::LessOrEqual),
    ("eq", Relation::Equal),
    ("ne", Relation::Different),
    ("gte", Relation::GreaterOrEqual),
    ("gt", Relation::Greater),
];

/// The names of value types in a rule.
pub(crate) const KINDS: &[(&str, ValueKind)] = &[
    ("string", ValueKind::Text),
    ("integer", ValueKind::Integer),
    ("number", ValueKind::Number),
    ("version", ValueKind::Version),
];

/// The value type of a comparison that has no `type` attribute.
pub(crate) fn default_value_kind(relation: Relation, value: &str) -> ValueKind {
    match relation {
        Relation::Equal | Relation::Different => ValueKind::Text,
        _ if value.contains('.') => ValueKind::Number,
        _ => ValueKind::Integer,
    }
}

/// Formats a condition as command arguments.
pub(crate) fn to_arguments(rule: &Rule) -> Vec<String> {
    let (list, link, leads) = match rule {
        Rule::All(list) => (list, "and", list.is_empty()),
        Rule::Any(list) => (list, "or", list.len() < 2),
        single => return part(single),
    };
    let mut arguments: Vec<String> = leads.then(|| link.to_owned()).into_iter().collect();
    for (place, rule) in list.iter().enumerate() {
        arguments.extend((place > 0).then(|| link.to_owned()));
        arguments.extend(part(rule));
    }
    arguments
}

fn part(rule: &Rule) -> Vec<String> {
    let named = |name: &str, arguments: &[&str]| {
        std::iter::once(name).chain(arguments.iter().copied()).map(str::to_owned).collect()
    };
    match rule {
        Rule::All(_) | Rule::Any(_) => {
            let mut inner = to_arguments(rule);
            inner.insert(0, "(".into());
            inner.push(")".into());
            inner
        }
        Rule::Defined { attribute, is_defined } => {
            named(if *is_defined { "defined" } else { "not_defined" }, &[attribute])
        }
        Rule::Attribute { attribute, relation, value, kind } => {
            let relation_name = relation_name(*relation);
            let kind_name = KINDS.iter().find(|(_, known)| known == kind).map_or("string", |(name, _)| *name);
            let is_default =
                *kind == default_value_kind(*relation, value) && KINDS.iter().all(|(name, _)| name != value);
            match is_default {
                true => named(attribute, &[relation_name, value]),
                false => named(attribute, &[relation_name, kind_name, value]),
            }
        }
        Rule::Between(start, end) => {
            let shown = |moment: &Option<Timestamp>| moment.map(format_moment);
            let start = shown(start);
            let end = shown(end);
            let mut arguments = vec!["date".to_owned(), "in_range".to_owned()];
            arguments.extend(start);
            arguments.push("to".into());
            arguments.extend(end);
            arguments
        }
        Rule::Calendar(fields) => {
            let fields: Vec<String> = fields
                .iter()
                .map(|(field, range)| format!("{}={}", field_name(*field), format_range(*range)))
                .collect();
            std::iter::once("date-spec".to_owned()).chain(fields).collect()
        }
    }
}

/// The name of a comparison operator in a rule.
pub(crate) fn relation_name(relation: Relation) -> &'static str {
    RELATIONS
        .iter()
        .find(|(_, known)| *known == relation)
        .map(|(name, _)| *name)
        .expect("the table lists every relation")
}

/// The name of a date field in a rule.
pub(crate) fn field_name(field: DateField) -> &'static str {
    FIELDS.iter().find(|(_, known)| *known == field).map(|(name, _)| *name).expect("the table lists every relation")
}

/// Formats a range as `9`, `9-16` or `9-`.
pub(crate) fn format_range(Range { first, last }: Range) -> String {
    match last {
        Some(last) if last == first => first.to_string(),
        Some(last) => format!("{first}-{last}"),
        None => format!("{first}-"),
    }
}

/// Formats a time as an ISO 8601 date that the parser accepts.
pub fn format_moment(moment: Timestamp) -> String {
    let Date { year, month, day, hour, minute, second } = Date::from(moment);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
}
