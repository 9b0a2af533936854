//! Parses rule conditions: `pingd lt 1 or not_defined pingd`, `date-spec hours=9-16 weekdays=1-5`.
//!
//! ```text
//! condition   part { and part } | part { or part }         `and` binds tighter; a single part is an `and` list
//! part        ( condition )
//!             defined NAME | not_defined NAME
//!             NAME lt|lte|eq|ne|gte|gt [string|integer|number|version] VALUE
//!             date gt DATE | date lt DATE | date in_range [DATE] to [DATE] | date in_range DATE to duration UNIT=NUMBER...
//!             date-spec FIELD=FROM-TO...
//! ```

use super::HandlerOutcome;
use super::arguments::{Argument, ArgumentCursor, Pair};
use super::constraint::{constrained_service, role};
use super::draft::Draft;
use super::error::CommandError;
use super::repeats::add_once;
use crate::cib::rules::add_duration;
use crate::configuration::date::Date;
use crate::configuration::rule::{Range, Rule};
use crate::configuration::rule_text::{FIELDS, KINDS, RELATIONS, default_value_kind};
use crate::configuration::score::Score;
use crate::configuration::{Discovery, LocationRule, Role, ScoreSource};
use crate::status::Timestamp;
use crate::xml::Element;

/// The maximum nesting depth of conditions, so that no input can overflow the stack.
const DEPTH_MAX: usize = 32;

/// Handles the command `constraint location ID rule [NAME=VALUE]... CONDITION`.
pub(super) fn location_rule(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let is_literal = cursor.flag("--force");
    let service = constrained_service(draft, cursor.next("a resource")?, is_literal)?;
    cursor.take_if("rule");
    let mut id = None;
    let mut rule_score = ScoreSource::Score(Score::ALWAYS);
    let mut is_for_promoted = false;
    let mut discovery = Discovery::Always;
    for pair in cursor.pairs() {
        match pair.name {
            "id" => id = Some(draft.new_name(Argument { index: pair.index, text: pair.value })?),
            "score" => rule_score = ScoreSource::Score(pair.parse()?),
            "score-attribute" => rule_score = ScoreSource::Attribute(pair.value.to_owned()),
            "role" => is_for_promoted = role(pair)? == Some(Role::Promoted),
            "resource-discovery" => discovery = pair.parse()?,
            _ => {
                let known = ["id", "score", "score-attribute", "role", "resource-discovery"];
                return Err(pair.unknown("rule option", known));
            }
        }
    }
    let rule = condition(cursor)?;
    let id = id.unwrap_or_default();
    let prefix = format!("location-{service}-rule");
    let constraint = LocationRule { id, service: service.clone(), rule, worth: rule_score, is_for_promoted, discovery };
    Ok(add_once(draft, constraint, &prefix, |id| format!("the location rule {id} was added for {service}")))
}

/// Parses all remaining arguments as a condition.
pub(super) fn condition(cursor: &mut ArgumentCursor<'_>) -> Result<Rule, CommandError> {
    let arguments = cursor.rest("a condition")?;
    // The condition may be a single quoted argument.
    let single = match arguments.as_slice() {
        [argument] => argument.text.replace('(', " ( ").replace(')', " ) "),
        _ => String::new(),
    };
    let at = arguments[0].index;
    let arguments = match single.contains(' ') {
        true => single.split_whitespace().map(|text| Argument { index: at, text }).collect(),
        false => arguments,
    };
    RuleParser { arguments: &arguments, cursor, depth: 0 }.parse_all()
}

struct RuleParser<'a, 'b> {
    arguments: &'b [Argument<'a>],
    /// The command, used to build errors for missing arguments.
    cursor: &'b ArgumentCursor<'a>,
    depth: usize,
}

impl<'a> RuleParser<'a, '_> {
    fn parse_all(&mut self) -> Result<Rule, CommandError> {
        let rule = self.condition()?;
        match self.arguments.first() {
            None => Ok(rule),
            Some(argument) => Err(argument.unknown("operator between conditions", ["and", "or"])),
        }
    }

    fn peek(&self) -> Option<&'a str> {
        self.arguments.first().map(|argument| argument.text)
    }

    fn next(&mut self, what: &'static str) -> Result<Argument<'a>, CommandError> {
        let (first, rest) = self.arguments.split_first().ok_or_else(|| self.cursor.missing(what))?;
        self.arguments = rest;
        Ok(*first)
    }

    fn take_if(&mut self, expected: &str) -> bool {
        let is_next = self.peek() == Some(expected);
        if is_next {
            self.arguments = &self.arguments[1..];
        }
        is_next
    }

    fn condition(&mut self) -> Result<Rule, CommandError> {
        // A leading `or` marks an `or` list with one part or none.
        if self.take_if("or") {
            let part = (self.peek().is_some_and(|argument| argument != ")")).then(|| self.part()).transpose()?;
            return Ok(Rule::Any(part.into_iter().collect()));
        }
        if self.take_if("and") {
            return Ok(Rule::All(Vec::new()));
        }
        let mut choices = vec![self.all()?];
        while self.take_if("or") {
            choices.push(self.all()?);
        }
        if choices.len() == 1 {
            return Ok(Rule::All(choices.swap_remove(0)));
        }
        let alone = |mut parts: Vec<Rule>| if parts.len() == 1 { parts.swap_remove(0) } else { Rule::All(parts) };
        Ok(Rule::Any(choices.into_iter().map(alone).collect()))
    }

    fn all(&mut self) -> Result<Vec<Rule>, CommandError> {
        let mut parts = vec![self.part()?];
        while self.take_if("and") {
            parts.push(self.part()?);
        }
        Ok(parts)
    }

    fn part(&mut self) -> Result<Rule, CommandError> {
        let argument = self.next("a condition")?;
        match argument.text {
            "(" => {
                self.depth += 1;
                argument.value(
                    "the nesting depth",
                    (self.depth <= DEPTH_MAX).then_some(()),
                    "at most 32 nested parentheses",
                )?;
                let inner = self.condition()?;
                self.depth -= 1;
                if self.take_if(")") { Ok(inner) } else { Err(self.cursor.missing("the word `)`")) }
            }
            "defined" | "not_defined" => {
                let attribute = self.next("a node attribute")?.text.to_owned();
                Ok(Rule::Defined { attribute, is_defined: argument.text == "defined" })
            }
            "date" => self.date(),
            "date-spec" => self.date_spec(),
            attribute => self.comparison(attribute),
        }
    }

    fn comparison(&mut self, attribute: &str) -> Result<Rule, CommandError> {
        let argument = self.next("a comparison")?;
        let relation = RELATIONS.iter().find(|(name, _)| *name == argument.text).map(|(_, relation)| *relation);
        let relation =
            relation.ok_or_else(|| argument.unknown("comparison", RELATIONS.iter().map(|(name, _)| *name)))?;
        let value = self.next("a value")?.text;
        // A type name counts as a type only if a value follows it.
        let kind = KINDS.iter().find(|(name, _)| *name == value).map(|(_, kind)| *kind);
        let ends = [None, Some("and"), Some("or"), Some(")")];
        let (kind, value) = match kind.filter(|_| !ends.contains(&self.peek())) {
            Some(kind) => (kind, self.next("a value")?.text),
            None => (default_value_kind(relation, value), value),
        };
        Ok(Rule::Attribute { attribute: attribute.to_owned(), relation, value: value.to_owned(), kind })
    }

    fn moment(&mut self) -> Result<Timestamp, CommandError> {
        let argument = self.next("a date")?;
        argument.value("the date", Date::parse(argument.text), "a date such as 2026-12-24 or 2026-12-24T18:00:00Z")
    }

    fn date(&mut self) -> Result<Rule, CommandError> {
        let argument = self.next("gt, lt or in_range")?;
        match argument.text {
            // `gt` and `lt` exclude the boundary.
            "gt" => Ok(Rule::Between(Some(Timestamp(self.moment()?.0.saturating_add(1))), None)),
            "lt" => Ok(Rule::Between(None, Some(Timestamp(self.moment()?.0.saturating_sub(1))))),
            "in_range" => {
                let start = if self.peek() == Some("to") { None } else { Some(self.moment()?) };
                if !self.take_if("to") {
                    return Err(self.cursor.missing("the word `to`"));
                }
                let end = match (self.peek(), start) {
                    (None | Some("and" | "or" | ")"), _) => None,
                    (Some("duration"), Some(start)) => Some(self.duration(start)?),
                    _ => Some(self.moment()?),
                };
                Ok(Rule::Between(start, end))
            }
            _ => Err(argument.unknown("date operator", ["gt", "lt", "in_range"])),
        }
    }

    fn pairs(&mut self) -> Vec<Pair<'a>> {
        let mut found = Vec::new();
        while let Some((name, value)) = self.peek().and_then(|argument| argument.split_once('=')) {
            found.push(Pair { index: self.arguments[0].index, name, value });
            self.arguments = &self.arguments[1..];
        }
        found
    }

    /// Parses `duration UNIT=NUMBER...`, and adds it to `start`.
    fn duration(&mut self, start: Timestamp) -> Result<Timestamp, CommandError> {
        let argument = self.next("duration")?;
        let attributes = self.pairs().iter().map(|pair| (pair.name.to_owned(), pair.value.to_owned())).collect();
        let element = Element { attributes, ..Element::default() };
        argument.value("the duration", add_duration(start, &element).ok(), "a duration such as hours=2 or days=1")
    }

    fn date_spec(&mut self) -> Result<Rule, CommandError> {
        let mut fields = Vec::new();
        for pair in self.pairs() {
            let field = FIELDS.iter().find(|(name, _)| *name == pair.name).map(|(_, field)| *field);
            let field = field.ok_or_else(|| pair.unknown("date field", FIELDS.iter().map(|(name, _)| *name)))?;
            fields.push((
                field,
                pair.read(range(pair.value), "a number, a range such as 9-16, or an open range such as 9-")?,
            ));
        }
        if fields.is_empty() {
            Err(self.cursor.missing("a field such as hours=9-16"))
        } else {
            Ok(Rule::Calendar(fields))
        }
    }
}

/// Parses a range of numbers, written as `9`, `9-16` or `9-`.
fn range(text: &str) -> Option<Range> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let last = if last.is_empty() { None } else { Some(last.parse().ok()?) };
    Some(Range { first: first.parse().ok()?, last })
}
