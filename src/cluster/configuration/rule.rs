//! Pacemaker-style rules: conditions on node attributes and on the time.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::date::{Date, TimeUnit, Timestamp, next_boundary};
use super::score::leading_integer;

/// A condition on node attributes or on the time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rule {
    /// All of these rules must hold.
    All(Vec<Rule>),
    /// At least one of these rules must hold.
    Any(Vec<Rule>),
    /// Tests whether a node attribute is set.
    Defined {
        /// The attribute's name.
        attribute: String,
        /// True if the attribute must be set, false if it must be unset.
        is_defined: bool,
    },
    /// Compares a node attribute with a value.
    Attribute {
        /// The attribute's name.
        attribute: String,
        /// The comparison operator.
        relation: Relation,
        /// The value to compare with.
        value: String,
        /// The type as which both values are compared.
        kind: ValueKind,
    },
    /// Holds from the first time to the second, inclusive. A missing bound is open.
    Between(Option<Timestamp>, Option<Timestamp>),
    /// Holds when every date field is in its range, as with Pacemaker's `date_spec`.
    Calendar(Vec<(DateField, Range)>),
}

/// The comparison operator of an attribute rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    /// The attribute is less than the value.
    Less,
    /// The attribute is less than or equal to the value.
    LessOrEqual,
    /// The attribute equals the value.
    Equal,
    /// The attribute differs from the value, or is unset.
    Different,
    /// The attribute is greater than or equal to the value.
    GreaterOrEqual,
    /// The attribute is greater than the value.
    Greater,
}

/// The type as which a rule compares values. Numbers that do not parse are compared as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueKind {
    /// Compare the values as case-insensitive text.
    Text,
    /// Compare the values as whole numbers.
    Integer,
    /// Compare the values as floating-point numbers.
    Number,
    /// Compare the values as dotted version numbers.
    Version,
}

/// A field of a date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DateField {
    /// The second, from 0.
    Seconds,
    /// The minute, from 0.
    Minutes,
    /// The hour, from 0.
    Hours,
    /// The day of the month, from 1.
    MonthDays,
    /// The day of the week, from 1 for Monday.
    WeekDays,
    /// The day of the year, from 1.
    YearDays,
    /// The month, from 1.
    Months,
    /// The ISO week number, from 1.
    Weeks,
    /// The year, such as 2026.
    Years,
    /// The year to which the week belongs.
    WeekYears,
}

/// An inclusive range of values for a date field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The lowest value in the range.
    pub first: i64,
    /// The highest value in the range; `None` means no upper limit.
    pub last: Option<i64>,
}

impl Rule {
    /// Whether the rule holds for a node with `attributes` at time `now`.
    #[must_use]
    pub fn holds(&self, attributes: &BTreeMap<String, String>, now: Timestamp) -> bool {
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
                    relation.matches(compare(found, value, kind))
                }
                None => *relation == Relation::Different,
            },
            Self::Between(first, last) => first.is_none_or(|first| now >= first) && last.is_none_or(|last| now <= last),
            Self::Calendar(fields) => {
                let date = Date::from(now);
                fields.iter().all(|(field, range)| range.contains(field.value_in(&date)))
            }
        }
    }

    /// The first time after `now` at which the rule's result may change through time alone.
    #[must_use]
    pub fn next_change(&self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::All(rules) | Self::Any(rules) => rules.iter().filter_map(|rule| rule.next_change(now)).min(),
            Self::Defined { .. } | Self::Attribute { .. } => None,
            Self::Between(first, last) => {
                let after = last.map(|last| Timestamp(last.0.saturating_add(1)));
                [*first, after].into_iter().flatten().filter(|moment| *moment > now).min()
            }
            Self::Calendar(fields) => {
                fields.iter().map(|(field, _)| field.unit()).min().map(|unit| next_boundary(now, unit))
            }
        }
    }
}

impl Relation {
    fn matches(self, order: Ordering) -> bool {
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
    fn contains(self, value: i64) -> bool {
        value >= self.first && self.last.is_none_or(|last| value <= last)
    }
}

impl DateField {
    fn value_in(self, date: &Date) -> i64 {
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

    /// The granularity at which the field's value can change.
    const fn unit(self) -> TimeUnit {
        match self {
            Self::Seconds => TimeUnit::Second,
            Self::Minutes => TimeUnit::Minute,
            Self::Hours => TimeUnit::Hour,
            _ => TimeUnit::Day,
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
    fn node_attributes_are_compared_by_type() {
        let attributes = BTreeMap::from([("pingd".to_owned(), "1000".to_owned()), ("site".into(), "East".into())]);
        let case = |attribute: &str, relation, value: &str, kind, expected| {
            let rule = Rule::Attribute { attribute: attribute.into(), relation, value: value.into(), kind };
            assert_eq!(rule.holds(&attributes, Timestamp(0)), expected, "{rule:?}");
        };
        case("pingd", Relation::Less, "900", ValueKind::Integer, false);
        case("pingd", Relation::Less, "900", ValueKind::Text, true);
        case("pingd", Relation::Greater, "999.5", ValueKind::Number, true);
        case("pingd", Relation::Greater, "many", ValueKind::Integer, false);
        case("site", Relation::Equal, "east", ValueKind::Text, true);
        // An unset attribute satisfies only `Different`.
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
            assert_eq!(rule.holds(&attributes, Timestamp(0)), expected, "{rule:?}");
        }
    }

    #[test]
    fn date_rule_reports_its_next_change() {
        let none = BTreeMap::new();
        let at = |text: &str| Date::parse(text).unwrap();
        let hours = Rule::Calendar(vec![
            (DateField::Hours, Range { first: 9, last: Some(16) }),
            (DateField::WeekDays, Range { first: 1, last: Some(5) }),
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
