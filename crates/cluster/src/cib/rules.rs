//! Parses the `<rule>` elements of a CIB.

use super::{CibError, Element};
use crate::date::Date;
use crate::rule::{Field, Range, Relation, Rule, ValueKind};
use crate::status::Moment;

/// The names of date fields in a `<date_spec>`.
pub(crate) const FIELDS: &[(&str, Field)] = &[
    ("seconds", Field::Seconds),
    ("minutes", Field::Minutes),
    ("hours", Field::Hours),
    ("monthdays", Field::MonthDays),
    ("weekdays", Field::WeekDays),
    ("yeardays", Field::YearDays),
    ("yearsdays", Field::YearDays),
    ("months", Field::Months),
    ("weeks", Field::Weeks),
    ("years", Field::Years),
    ("weekyears", Field::WeekYears),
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
pub(crate) fn usual_kind(relation: Relation, value: &str) -> ValueKind {
    match relation {
        Relation::Equal | Relation::Different => ValueKind::Text,
        _ if value.contains('.') => ValueKind::Number,
        _ => ValueKind::Integer,
    }
}

/// The length of each duration unit in seconds. Months and years are omitted because their length depends on the start
/// date.
const LENGTHS: &[(&str, i64)] =
    &[("weeks", 604_800), ("days", 86_400), ("hours", 3600), ("minutes", 60), ("seconds", 1)];

/// Parses a rule and its nested expressions. Ignores the rule's score.
pub(super) fn read(element: &Element) -> Result<Rule, CibError> {
    match element.name.as_str() {
        "rule" => {
            element.has_only(&["id", "role", "score", "score-attribute", "boolean-op"])?;
            let rules = element.children.iter().map(read).collect::<Result<Vec<_>, _>>()?;
            match element.attribute("boolean-op") {
                None | Some("and") => Ok(Rule::All(rules)),
                Some("or") => Ok(Rule::Any(rules)),
                Some(_) => Err(element.refuses_attribute("boolean-op")),
            }
        }
        "expression" => read_expression(element),
        "date_expression" => read_date(element),
        _ => Err(element.refused()),
    }
}

fn read_expression(element: &Element) -> Result<Rule, CibError> {
    element.has_only(&["id", "attribute", "operation", "value", "type", "value-source"])?;
    if element.attribute("value-source").is_some_and(|source| source != "literal") {
        return Err(element.refuses_attribute("value-source"));
    }
    let attribute = element.required("attribute")?.to_owned();
    let relation = match element.required("operation")? {
        "defined" => return Ok(Rule::Defined { attribute, is_defined: true }),
        "not_defined" => return Ok(Rule::Defined { attribute, is_defined: false }),
        name => RELATIONS.iter().find(|(known, _)| *known == name).map(|(_, relation)| *relation),
    };
    let relation = relation.ok_or_else(|| element.refuses_attribute("operation"))?;
    let value = element.required("value")?.to_owned();
    let kind = match element.attribute("type") {
        Some(name) => {
            let known = KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
            known.ok_or_else(|| element.refuses_attribute("type"))?
        }
        None => usual_kind(relation, &value),
    };
    Ok(Rule::Attribute { attribute, relation, value, kind })
}

fn read_date(element: &Element) -> Result<Rule, CibError> {
    element.has_only(&["id", "operation", "start", "end"])?;
    let moment = |name: &str| match element.attribute(name) {
        Some(text) => Date::parse(text).map(Some).ok_or_else(|| element.refuses_attribute(name)),
        None => Ok(None),
    };
    let (start, end) = (moment("start")?, moment("end")?);
    match element.attribute("operation") {
        // `gt` and `lt` exclude the boundary.
        Some("gt") => Ok(Rule::Between(start.map(|start| Moment(start.0.saturating_add(1))), None)),
        Some("lt") => Ok(Rule::Between(None, end.map(|end| Moment(end.0.saturating_sub(1))))),
        None | Some("in_range") => match element.child("duration") {
            Some(duration) => {
                let start = start.ok_or_else(|| duration.refused())?;
                Ok(Rule::Between(Some(start), Some(after(start, duration)?)))
            }
            None => Ok(Rule::Between(start, end)),
        },
        Some("date_spec") => {
            let spec = element.child("date_spec").ok_or_else(|| element.refuses_attribute("operation"))?;
            read_calendar(spec)
        }
        Some(_) => Err(element.refuses_attribute("operation")),
    }
}

/// Adds a `<duration>` element to `start`.
pub(crate) fn after(start: Moment, duration: &Element) -> Result<Moment, CibError> {
    let mut date = Date::from(start);
    for (name, text) in duration.attributes.iter().filter(|(name, _)| *name != "id") {
        // Even `i32::MAX` years, in seconds, do not overflow an `i64`.
        let number = i64::from(text.parse::<i32>().map_err(|_| duration.refuses_attribute(name))?);
        match (name.as_str(), LENGTHS.iter().find(|(known, _)| known == name)) {
            ("years", _) => date.year += number,
            ("months", _) => date.month += number,
            (_, Some((_, length))) => date.second += number * length,
            _ => return Err(duration.refuses_attribute(name)),
        }
    }
    Ok(date.moment())
}

fn read_calendar(spec: &Element) -> Result<Rule, CibError> {
    let mut fields = Vec::new();
    for (name, text) in spec.attributes.iter().filter(|(name, _)| *name != "id") {
        let refused = || spec.refuses_attribute(name);
        let (_, field) = FIELDS.iter().find(|(known, _)| known == name).ok_or_else(refused)?;
        let number = |text: &str| text.parse::<i64>().map_err(|_| refused());
        let range = match text.split_once('-') {
            None => Range { first: number(text)?, last: Some(number(text)?) },
            Some((first, "")) => Range { first: number(first)?, last: None },
            Some((first, last)) => Range { first: number(first)?, last: Some(number(last)?) },
        };
        fields.push((*field, range));
    }
    Ok(Rule::Calendar(fields))
}
