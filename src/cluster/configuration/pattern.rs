//! Regular expressions for node names: POSIX extended syntax, without `{m,n}` and named character classes.
//!
//! An expression matches if any part of the name does; `^` and `$` anchor it.
//!
//! `regex-automata` does the matching, in time linear in the name's length. The parser is here because the syntax of
//! `regex-syntax` differs from POSIX: it reads `\d`, `[\]` and `[a&&b]` differently, and stored expressions must keep
//! their meaning.

use std::fmt;

use regex_automata::nfa::thompson::Compiler;
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, Dot, Hir, Look, Repetition};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum length of an expression and of the matched part of a name.
const LENGTH_MAX: usize = 256;

/// The maximum nesting depth of groups.
const DEPTH_MAX: usize = 16;

const TOO_LONG: PatternError = PatternError { at: LENGTH_MAX + 1, reason: "the expression is too long" };

/// A parsed regular expression for node names.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern {
    text: String,
    matcher: PikeVM,
}

/// A syntax error in a regular expression, with its position.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("character {at}: {reason}")]
pub struct PatternError {
    at: usize,
    reason: &'static str,
}

impl Pattern {
    /// Parses a regular expression.
    ///
    /// # Errors
    /// If the syntax is invalid or unsupported.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let mut parser = Parser { text: text.chars().collect(), at: 0, depth: 0 };
        if parser.text.len() > LENGTH_MAX {
            return Err(TOO_LONG);
        }
        let expression = parser.alternatives()?;
        if parser.at < parser.text.len() {
            return Err(parser.fail("unmatched closing parenthesis"));
        }
        let automaton = Compiler::new().build_from_hir(&expression).ok();
        let matcher = automaton.and_then(|automaton| PikeVM::new_from_nfa(automaton).ok());
        Ok(Self { text: text.to_owned(), matcher: matcher.ok_or(TOO_LONG)? })
    }

    /// Whether a part of the name matches.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let end = name.char_indices().nth(LENGTH_MAX).map_or(name.len(), |(end, _)| end);
        self.matcher.is_match(&mut self.matcher.create_cache(), &name[..end])
    }

    /// The source text of the expression.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pattern").field(&self.text).finish()
    }
}

impl TryFrom<String> for Pattern {
    type Error = PatternError;

    fn try_from(text: String) -> Result<Self, PatternError> {
        Self::parse(&text)
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> Self {
        pattern.text
    }
}

struct Parser {
    text: Vec<char>,
    at: usize,
    depth: usize,
}

impl Parser {
    fn fail(&self, reason: &'static str) -> PatternError {
        PatternError { at: self.at + 1, reason }
    }

    fn peek(&self) -> Option<char> {
        self.text.get(self.at).copied()
    }

    fn next(&mut self, missing: &'static str) -> Result<char, PatternError> {
        let found = self.peek().ok_or_else(|| self.fail(missing))?;
        self.at += 1;
        Ok(found)
    }

    fn alternatives(&mut self) -> Result<Hir, PatternError> {
        let mut alternatives = vec![Vec::new()];
        while let Some(c) = self.peek().filter(|c| *c != ')') {
            if c == '|' {
                self.at += 1;
                alternatives.push(Vec::new());
                continue;
            }
            let piece = self.piece()?;
            alternatives.last_mut().expect("the list of alternatives is never empty").push(piece);
        }
        Ok(Hir::alternation(alternatives.into_iter().map(Hir::concat).collect()))
    }

    fn piece(&mut self) -> Result<Hir, PatternError> {
        let atom = match self.next("the expression is empty")? {
            '.' => Hir::dot(Dot::AnyChar),
            '^' => Hir::look(Look::Start),
            '$' => Hir::look(Look::End),
            '\\' => literal(self.next("the expression ends with a backslash")?),
            '[' => self.class()?,
            '(' => self.group()?,
            '*' | '+' | '?' => {
                self.at -= 1;
                return Err(self.fail("there is nothing to repeat"));
            }
            '{' => {
                self.at -= 1;
                return Err(self.fail("repetitions in braces are not supported"));
            }
            c => literal(c),
        };
        let (min, max) = match self.peek() {
            Some('*') => (0, None),
            Some('+') => (1, None),
            Some('?') => (0, Some(1)),
            _ => return Ok(atom),
        };
        self.at += 1;
        Ok(Hir::repetition(Repetition { min, max, greedy: true, sub: Box::new(atom) }))
    }

    fn group(&mut self) -> Result<Hir, PatternError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.fail("groups are nested too deeply"));
        }
        let group = self.alternatives()?;
        self.next("the parenthesis is not closed")?;
        self.depth -= 1;
        Ok(group)
    }

    fn class(&mut self) -> Result<Hir, PatternError> {
        const OPEN: &str = "the bracket is not closed";
        let is_negated = self.peek() == Some('^');
        self.at += usize::from(is_negated);
        let mut ranges = Vec::new();
        loop {
            let first = self.next(OPEN)?;
            if first == ']' && !ranges.is_empty() {
                let mut class = ClassUnicode::new(ranges);
                if is_negated {
                    class.negate();
                }
                return Ok(Hir::class(Class::Unicode(class)));
            }
            if first == '[' && self.peek() == Some(':') {
                return Err(self.fail("named character classes are not supported"));
            }
            let is_range = self.peek() == Some('-') && self.text.get(self.at + 1).is_some_and(|c| *c != ']');
            self.at += usize::from(is_range);
            let last = if is_range { self.next(OPEN)? } else { first };
            if last < first {
                return Err(self.fail("this range is empty"));
            }
            ranges.push(ClassUnicodeRange::new(first, last));
        }
    }
}

fn literal(character: char) -> Hir {
    Hir::literal(character.to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_does_not_overflow_the_stack() {
        let empty = "()".repeat(120);
        let name = "a".repeat(LENGTH_MAX);
        assert!(!Pattern::parse(&format!("^({empty}a)*b")).unwrap().matches(&name));
        assert!(Pattern::parse("^(a|b)*$").unwrap().matches(&name));
    }

    #[test]
    fn names_match_as_one_expects() {
        for (pattern, matching, others) in [
            ("^node[12]$", &["node1", "node2"][..], &["node3", "node12", "xnode1"][..]),
            ("web", &["web", "a-web-1"], &["wb"]),
            ("^(web|db)-[0-9]+$", &["web-1", "db-22"], &["web-", "mail-1"]),
            ("^a.*z$", &["az", "abcz"], &["abc"]),
            ("^a[^0-9]?$", &["a", "ab"], &["a1"]),
            ("^a\\.b$", &["a.b"], &["axb"]),
            ("^(a*)*$", &["", "aaa"], &["aab"]),
            ("^([]-])$", &["]", "-"], &["x"]),
            ("^x|y$", &["xa", "ay"], &["ax"]),
            ("^\\d$", &["d"], &["1"]),
            ("^[\\]$", &["\\"], &["]"]),
            ("^[a&&b]$", &["a", "&", "b"], &["c"]),
            ("^(|a)}]$", &["}]", "a}]"], &["aa}]"]),
            ("^.[^a]$", &["\n\n", "äö"], &["ä", "ba"]),
            ("^*a$+", &["a", "ba"], &["ab"]),
            ("", &["", "a"], &[]),
        ] {
            let pattern = Pattern::parse(pattern).unwrap();
            assert!(matching.iter().all(|name| pattern.matches(name)), "{pattern:?}");
            assert!(!others.iter().any(|name| pattern.matches(name)), "{pattern:?}");
        }
    }

    #[test]
    fn invalid_pattern_is_refused_with_its_position() {
        for (pattern, message) in [
            ("[a", "character 3: the bracket is not closed"),
            ("(a", "character 3: the parenthesis is not closed"),
            ("a)", "character 2: unmatched closing parenthesis"),
            ("*a", "character 1: there is nothing to repeat"),
            ("a{2}", "character 2: repetitions in braces are not supported"),
            ("[[:digit:]]", "character 3: named character classes are not supported"),
            ("[b-a]", "character 5: this range is empty"),
            ("a\\", "character 3: the expression ends with a backslash"),
        ] {
            assert_eq!(Pattern::parse(pattern).unwrap_err().to_string(), message);
        }
        assert!(Pattern::parse(&"(".repeat(100_000)).is_err());
    }

    #[test]
    fn only_the_start_of_a_long_name_is_matched() {
        let name = format!("{}b", "ä".repeat(LENGTH_MAX));
        assert!(Pattern::parse("^ä*$").unwrap().matches(&name));
    }

    #[test]
    fn nested_repetitions_give_the_right_result() {
        assert!(Pattern::parse("(a*)*(a*)*(a*)*b|a$").unwrap().matches(&"a".repeat(60)));
        assert!(!Pattern::parse("(a*)*(a*)*(a*)*b").unwrap().matches(&"a".repeat(60)));
    }
}
