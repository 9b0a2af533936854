//! Parses the `<rule>` elements of a CIB.

use super::{CibError, Element};
use crate::configuration::date::Date;
use crate::configuration::rule::{Range, Rule};
use crate::configuration::rule_text::{FIELDS, KINDS, RELATIONS, default_value_kind};
use crate::status::Timestamp;

/// The length of each duration unit in seconds. Months and years are omitted because their length depends on the start
/// date.
const UNIT_SECONDS: &[(&str, i64)] =
    &[("weeks", 604_800), ("days", 86_400), ("hours", 3600), ("minutes", 60), ("seconds", 1)];

/// Parses a rule and its nested expressions. Ignores the rule's score.
pub(super) fn read(element: &Element) -> Result<Rule, CibError> {
    match element.name.as_str() {
        "rule" => {
            element.ensure_only_attributes(&["id", "role", "score", "score-attribute", "boolean-op"])?;
            let rules = element.children.iter().map(read).collect::<Result<Vec<_>, _>>()?;
            match element.attribute("boolean-op") {
                None | Some("and") => Ok(Rule::All(rules)),
                Some("or") => Ok(Rule::Any(rules)),
                Some(_) => Err(element.unsupported_attribute("boolean-op")),
            }
        }
        "expression" => read_expression(element),
        "date_expression" => read_date(element),
        _ => Err(element.unsupported()),
    }
}

fn read_expression(element: &Element) -> Result<Rule, CibError> {
    element.ensure_only_attributes(&["id", "attribute", "operation", "value", "type", "value-source"])?;
    if element.attribute("value-source").is_some_and(|source| source != "literal") {
        return Err(element.unsupported_attribute("value-source"));
    }
    let attribute = element.required("attribute")?.to_owned();
    let relation = match element.required("operation")? {
        "defined" => return Ok(Rule::Defined { attribute, is_defined: true }),
        "not_defined" => return Ok(Rule::Defined { attribute, is_defined: false }),
        name => RELATIONS.iter().find(|(known, _)| *known == name).map(|(_, relation)| *relation),
    };
    let relation = relation.ok_or_else(|| element.unsupported_attribute("operation"))?;
    let value = element.required("value")?.to_owned();
    let kind = match element.attribute("type") {
        Some(name) => {
            let known = KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
            known.ok_or_else(|| element.unsupported_attribute("type"))?
        }
        None => default_value_kind(relation, &value),
    };
    Ok(Rule::Attribute { attribute, relation, value, kind })
}

fn read_date(element: &Element) -> Result<Rule, CibError> {
    element.ensure_only_attributes(&["id", "operation", "start", "end"])?;
    let moment = |name: &str| match element.attribute(name) {
        Some(text) => Date::parse(text).map(Some).ok_or_else(|| element.unsupported_attribute(name)),
        None => Ok(None),
    };
    let start = moment("start")?;
    let end = moment("end")?;
    match element.attribute("operation") {
        // `gt` and `lt` exclude the boundary.
        Some("gt") => Ok(Rule::Between(start.map(|start| Timestamp(start.0.saturating_add(1))), None)),
        Some("lt") => Ok(Rule::Between(None, end.map(|end| Timestamp(end.0.saturating_sub(1))))),
        None | Some("in_range") => match element.child("duration") {
            Some(duration) => {
                let start = start.ok_or_else(|| duration.unsupported())?;
                Ok(Rule::Between(Some(start), Some(add_duration(start, duration)?)))
            }
            None => Ok(Rule::Between(start, end)),
        },
        Some("date_spec") => {
            let spec = element.child("date_spec").ok_or_else(|| element.unsupported_attribute("operation"))?;
            read_date_spec(spec)
        }
        Some(_) => Err(element.unsupported_attribute("operation")),
    }
}

/// Adds a `<duration>` element to `start`.
pub(crate) fn add_duration(start: Timestamp, duration: &Element) -> Result<Timestamp, CibError> {
    let mut date = Date::from(start);
    for (name, text) in duration.attributes.iter().filter(|(name, _)| *name != "id") {
        // Even `i32::MAX` years, in seconds, do not overflow an `i64`.
        let number = i64::from(text.parse::<i32>().map_err(|_| duration.unsupported_attribute(name))?);
        match (name.as_str(), UNIT_SECONDS.iter().find(|(known, _)| known == name)) {
            ("years", _) => date.year += number,
            ("months", _) => date.month += number,
            (_, Some((_, length))) => date.second += number * length,
            _ => return Err(duration.unsupported_attribute(name)),
        }
    }
    Ok(date.moment())
}

fn read_date_spec(spec: &Element) -> Result<Rule, CibError> {
    let mut fields = Vec::new();
    for (name, text) in spec.attributes.iter().filter(|(name, _)| *name != "id") {
        let unsupported = || spec.unsupported_attribute(name);
        let (_, field) = FIELDS.iter().find(|(known, _)| known == name).ok_or_else(unsupported)?;
        let number = |text: &str| text.parse::<i64>().map_err(|_| unsupported());
        let range = match text.split_once('-') {
            None => Range { first: number(text)?, last: Some(number(text)?) },
            Some((first, "")) => Range { first: number(first)?, last: None },
            Some((first, last)) => Range { first: number(first)?, last: Some(number(last)?) },
        };
        fields.push((*field, range));
    }
    Ok(Rule::Calendar(fields))
}
