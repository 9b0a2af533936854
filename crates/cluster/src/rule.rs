//! Conditions: what must be said about a node, and what time it must be.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::date::{Date, Unit, next};
use super::score::leading_integer;
use super::status::Moment;

/// A condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// Every one of them.
    All(Vec<Rule>),
    /// At least one of them.
    Any(Vec<Rule>),
    /// Whether anything is said about a node under this name.
    Defined {
        /// The name.
        attribute: String,
        /// What is asked for.
        is_defined: bool,
    },
    /// How what is said about a node compares with a value.
    Attribute {
        /// Its name.
        attribute: String,
        /// What is asked for.
        relation: Relation,
        /// With what.
        value: String,
        /// How both are read.
        kind: ValueKind,
    },
    /// From the first moment to the second one; where one is missing, there is no end.
    Between(Option<Moment>, Option<Moment>),
    /// Hours, weekdays and the like that come again.
    Calendar(Vec<(Field, Range)>),
}

/// How two values compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// Less.
    Less,
    /// Less or equal.
    LessOrEqual,
    /// Equal.
    Equal,
    /// Anything else; so is what is not said at all.
    Different,
    /// Greater or equal.
    GreaterOrEqual,
    /// Greater.
    Greater,
}

/// How values are read. What cannot be read so is compared as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueKind {
    /// Letter by letter; capitals do not matter.
    Text,
    /// Whole numbers.
    Integer,
    /// Numbers with a point.
    Number,
    /// Numbers with points between them.
    Version,
}

/// A field of a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Field {
    /// From 0.
    Seconds,
    /// From 0.
    Minutes,
    /// From 0.
    Hours,
    /// From 1.
    MonthDays,
    /// From 1 for Monday.
    WeekDays,
    /// From 1.
    YearDays,
    /// From 1.
    Months,
    /// From 1.
    Weeks,
    /// Such as 2026.
    Years,
    /// The year to which the week belongs.
    WeekYears,
}

/// From a number to another one, both with it; a missing one is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The first.
    pub first: i64,
    /// The last.
    pub last: Option<i64>,
}

impl Rule {
    /// Whether it is fulfilled by a node at a time.
    #[must_use]
    pub fn holds(&self, attributes: &BTreeMap<String, String>, now: Moment) -> bool {
        match self {
            Self::All(rules) => rules.iter().all(|rule| rule.holds(attributes, now)),
            Self::Any(rules) => rules.iter().any(|rule| rule.holds(attributes, now)),
            Self::Defined { attribute, is_defined } => attributes.contains_key(attribute) == *is_defined,
            Self::Attribute { attribute, relation, value, kind } => match attributes.get(attribute) {
                Some(found) => {
                    // Integer is also the default type of `lt` and `gt` with a whole number, which keeps a fraction.
                    let is_ordering = !matches!(relation, Relation::Equal | Relation::Different);
                    let is_default = *kind == ValueKind::Integer && is_ordering && !value.contains('.');
                    let kind = if is_default && found.contains('.') { ValueKind::Number } else { *kind };
                    relation.is(compare(found, value, kind))
                }
                None => *relation == Relation::Different,
            },
            Self::Between(first, last) => first.is_none_or(|first| now >= first) && last.is_none_or(|last| now <= last),
            Self::Calendar(fields) => {
                let date = Date::from(now);
                fields.iter().all(|(field, range)| range.has(field.of(&date)))
            }
        }
    }

    /// The first moment after `now` at which time alone may change the answer.
    #[must_use]
    pub fn next_change(&self, now: Moment) -> Option<Moment> {
        match self {
            Self::All(rules) | Self::Any(rules) => rules.iter().filter_map(|rule| rule.next_change(now)).min(),
            Self::Defined { .. } | Self::Attribute { .. } => None,
            Self::Between(first, last) => {
                let after = last.map(|last| Moment(last.0.saturating_add(1)));
                [*first, after].into_iter().flatten().filter(|moment| *moment > now).min()
            }
            Self::Calendar(fields) => fields.iter().map(|(field, _)| field.unit()).min().map(|unit| next(now, unit)),
        }
    }
}

impl Relation {
    fn is(self, order: Ordering) -> bool {
        match self {
            Self::Less => order.is_lt(),
            Self::LessOrEqual => order.is_le(),
            Self::Equal => order.is_eq(),
            Self::Different => order.is_ne(),
            Self::GreaterOrEqual => order.is_ge(),
            Self::Greater => order.is_gt(),
        }
    }
}

impl Range {
    fn has(self, value: i64) -> bool {
        value >= self.first && self.last.is_none_or(|last| value <= last)
    }
}

impl Field {
    fn of(self, date: &Date) -> i64 {
        match self {
            Self::Seconds => date.second,
            Self::Minutes => date.minute,
            Self::Hours => date.hour,
            Self::MonthDays => date.day,
            Self::WeekDays => date.weekday(),
            Self::YearDays => date.day_of_year(),
            Self::Months => date.month,
            Self::Weeks => date.week().1,
            Self::Years => date.year,
            Self::WeekYears => date.week().0,
        }
    }

    /// How often its value may change.
    const fn unit(self) -> Unit {
        match self {
            Self::Seconds => Unit::Second,
            Self::Minutes => Unit::Minute,
            Self::Hours => Unit::Hour,
            _ => Unit::Day,
        }
    }
}

fn compare(one: &str, other: &str, kind: ValueKind) -> Ordering {
    let as_text = || one.to_ascii_lowercase().cmp(&other.to_ascii_lowercase());
    match kind {
        ValueKind::Text => as_text(),
        ValueKind::Integer => match (leading_integer(one), leading_integer(other)) {
            (Some(one), Some(other)) => one.cmp(&other),
            _ => as_text(),
        },
        ValueKind::Number => match (one.trim().parse::<f64>(), other.trim().parse::<f64>()) {
            (Ok(one), Ok(other)) => one.partial_cmp(&other).unwrap_or(Ordering::Equal),
            _ => as_text(),
        },
        ValueKind::Version => {
            let numbers = |text: &str| -> Vec<u64> {
                let mut numbers: Vec<u64> = text.split(['.', '-']).map(|part| part.parse().unwrap_or(0)).collect();
                while numbers.last() == Some(&0) {
                    numbers.pop();
                }
                numbers
            };
            numbers(one).cmp(&numbers(other))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_about_a_node_is_compared() {
        let attributes = BTreeMap::from([("pingd".to_owned(), "1000".to_owned()), ("site".into(), "East".into())]);
        let case = |attribute: &str, relation, value: &str, kind, expected| {
            let rule = Rule::Attribute { attribute: attribute.into(), relation, value: value.into(), kind };
            assert_eq!(rule.holds(&attributes, Moment(0)), expected, "{rule:?}");
        };
        case("pingd", Relation::Less, "900", ValueKind::Integer, false);
        case("pingd", Relation::Less, "900", ValueKind::Text, true);
        case("pingd", Relation::Greater, "999.5", ValueKind::Number, true);
        case("pingd", Relation::Greater, "many", ValueKind::Integer, false);
        case("site", Relation::Equal, "east", ValueKind::Text, true);
        // What is not said is different from everything, and nothing else.
        case("rack", Relation::Different, "1", ValueKind::Text, true);
        case("rack", Relation::Less, "1", ValueKind::Integer, false);
    }

    #[test]
    fn integer_comparison_drops_fractions_unless_it_is_the_default_type() {
        let attributes = BTreeMap::from([("load".to_owned(), "10.5".to_owned())]);
        for (relation, value, expected) in [
            (Relation::Equal, "10.9", true),
            (Relation::Equal, "10", true),
            (Relation::Greater, "10.0", false),
            (Relation::Greater, "10", true),
            (Relation::Less, "2", false),
        ] {
            let rule =
                Rule::Attribute { attribute: "load".into(), relation, value: value.into(), kind: ValueKind::Integer };
            assert_eq!(rule.holds(&attributes, Moment(0)), expected, "{rule:?}");
        }
    }

    #[test]
    fn a_rule_knows_when_to_look_again() {
        let none = BTreeMap::new();
        let at = |text: &str| Date::parse(text).unwrap();
        let hours = Rule::Calendar(vec![
            (Field::Hours, Range { first: 9, last: Some(16) }),
            (Field::WeekDays, Range { first: 1, last: Some(5) }),
        ]);
        assert!(hours.holds(&none, at("2026-12-22 16:59:59")) && !hours.holds(&none, at("2026-12-22 17:00")));
        assert!(!hours.holds(&none, at("2026-12-26 10:00")), "a Saturday");
        assert_eq!(hours.next_change(at("2026-12-22 16:30")), Some(at("2026-12-22 17:00")));
        let holidays = Rule::Between(Some(at("2026-12-24")), Some(at("2026-12-31")));
        assert_eq!(holidays.next_change(at("2026-12-22")), Some(at("2026-12-24")));
        assert!(holidays.holds(&none, at("2026-12-31")) && !holidays.holds(&none, at("2026-12-31 00:00:01")));
        assert_eq!(holidays.next_change(at("2027-01-01")), None);
    }
}
