//! Regular expressions for node names: POSIX extended syntax, without `{m,n}` and named character classes.
//!
//! An expression matches if any part of the name does; `^` and `$` anchor it.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum length of an expression and of the matched part of a name. The recursion depth grows with these lengths.
const LENGTH_MAX: usize = 256;

/// The maximum nesting depth of groups.
const DEPTH_MAX: usize = 16;

/// The maximum number of steps in one match. An expression that needs more does not match.
const STEPS_MAX: usize = 100_000;

/// The maximum recursion depth of a match, which bounds stack use. It allows a few levels per character of a name.
const NESTING_MAX: usize = 4 * LENGTH_MAX;

/// A parsed regular expression for node names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Pattern {
    text: String,
    /// The top-level alternatives.
    choices: Vec<Vec<Piece>>,
}

/// A syntax error in a regular expression, with its position.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("character {at}: {what}")]
pub struct PatternError {
    at: usize,
    what: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Piece {
    unit: Unit,
    least: usize,
    most: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Unit {
    Any,
    Character(char),
    Class { ranges: Vec<(char, char)>, is_negated: bool },
    Begin,
    End,
    Group(Vec<Vec<Piece>>),
}

impl Pattern {
    /// Parses a regular expression.
    ///
    /// # Errors
    /// If the syntax is invalid or unsupported.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let mut parser = Parser { text: text.chars().collect(), at: 0, depth: 0 };
        if parser.text.len() > LENGTH_MAX {
            return Err(PatternError { at: LENGTH_MAX + 1, what: "the expression is too long" });
        }
        let choices = parser.choices()?;
        if parser.at < parser.text.len() {
            return Err(parser.fail("unmatched closing parenthesis"));
        }
        Ok(Self { text: text.to_owned(), choices })
    }

    /// Whether a part of the name matches.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let name: Vec<char> = name.chars().take(LENGTH_MAX).collect();
        let mut search = Search { name: &name, steps: 0, nesting: 0 };
        (0..=name.len()).any(|start| search.any(&self.choices, start, &mut |_, _| true))
    }

    /// The source text of the expression.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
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
    fn fail(&self, what: &'static str) -> PatternError {
        PatternError { at: self.at + 1, what }
    }

    fn peek(&self) -> Option<char> {
        self.text.get(self.at).copied()
    }

    fn next(&mut self, missing: &'static str) -> Result<char, PatternError> {
        let found = self.peek().ok_or_else(|| self.fail(missing))?;
        self.at += 1;
        Ok(found)
    }

    fn choices(&mut self) -> Result<Vec<Vec<Piece>>, PatternError> {
        let mut choices = vec![Vec::new()];
        while let Some(c) = self.peek().filter(|c| *c != ')') {
            if c == '|' {
                self.at += 1;
                choices.push(Vec::new());
                continue;
            }
            let piece = self.piece()?;
            choices.last_mut().expect("there is always one").push(piece);
        }
        Ok(choices)
    }

    fn piece(&mut self) -> Result<Piece, PatternError> {
        let unit = match self.next("the expression is empty")? {
            '.' => Unit::Any,
            '^' => Unit::Begin,
            '$' => Unit::End,
            '\\' => Unit::Character(self.next("the expression ends with a backslash")?),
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
            c => Unit::Character(c),
        };
        let (least, most) = match self.peek() {
            Some('*') => (0, usize::MAX),
            Some('+') => (1, usize::MAX),
            Some('?') => (0, 1),
            _ => return Ok(Piece { unit, least: 1, most: 1 }),
        };
        self.at += 1;
        Ok(Piece { unit, least, most })
    }

    fn group(&mut self) -> Result<Unit, PatternError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.fail("groups are nested too deeply"));
        }
        let choices = self.choices()?;
        self.next("the parenthesis is not closed")?;
        self.depth -= 1;
        Ok(Unit::Group(choices))
    }

    fn class(&mut self) -> Result<Unit, PatternError> {
        const OPEN: &str = "the bracket is not closed";
        let is_negated = self.peek() == Some('^');
        self.at += usize::from(is_negated);
        let mut ranges = Vec::new();
        loop {
            let first = self.next(OPEN)?;
            if first == ']' && !ranges.is_empty() {
                return Ok(Unit::Class { ranges, is_negated });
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
            ranges.push((first, last));
        }
    }
}

struct Search<'a> {
    name: &'a [char],
    steps: usize,
    nesting: usize,
}

/// The continuation: matches the rest of the expression from a position.
type Rest<'a> = &'a mut (dyn FnMut(&mut Search<'_>, usize) -> bool + 'a);

impl Search<'_> {
    fn any(&mut self, choices: &[Vec<Piece>], at: usize, rest: Rest<'_>) -> bool {
        choices.iter().any(|pieces| self.all(pieces, at, rest))
    }

    fn all(&mut self, pieces: &[Piece], at: usize, rest: Rest<'_>) -> bool {
        match pieces.split_first() {
            None => rest(self, at),
            Some((piece, others)) => self.repeated(piece, 0, at, &mut |search, at| search.all(others, at, rest)),
        }
    }

    fn repeated(&mut self, piece: &Piece, times: usize, at: usize, rest: Rest<'_>) -> bool {
        self.steps += 1;
        if self.steps > STEPS_MAX || self.nesting == NESTING_MAX {
            return false;
        }
        self.nesting += 1;
        let goes_on = times < piece.most
            && self.once(&piece.unit, at, &mut |search, next| {
                // Stop repeating an empty match once the minimum count is reached.
                (next > at || times < piece.least) && search.repeated(piece, times + 1, next, rest)
            });
        let matches = goes_on || (times >= piece.least && rest(self, at));
        self.nesting -= 1;
        matches
    }

    fn once(&mut self, unit: &Unit, at: usize, rest: Rest<'_>) -> bool {
        let found = self.name.get(at).copied();
        let matches = match unit {
            Unit::Group(choices) => return self.any(choices, at, rest),
            Unit::Begin => return at == 0 && rest(self, at),
            Unit::End => return found.is_none() && rest(self, at),
            Unit::Any => found.is_some(),
            Unit::Character(wanted) => found == Some(*wanted),
            Unit::Class { ranges, is_negated } => {
                let is_in = |c: char| ranges.iter().any(|(first, last)| (*first..=*last).contains(&c));
                found.is_some_and(|c| is_in(c) != *is_negated)
            }
        };
        matches && rest(self, at + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matching_does_not_overflow_the_stack() {
        let (empty, name) = ("()".repeat(120), "a".repeat(LENGTH_MAX));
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
        ] {
            let pattern = Pattern::parse(pattern).unwrap();
            assert!(matching.iter().all(|name| pattern.matches(name)), "{pattern:?}");
            assert!(!others.iter().any(|name| pattern.matches(name)), "{pattern:?}");
        }
    }

    #[test]
    fn invalid_pattern_is_refused_with_its_position() {
        for (pattern, words) in [
            ("[a", "character 3: the bracket is not closed"),
            ("(a", "character 3: the parenthesis is not closed"),
            ("a)", "character 2: unmatched closing parenthesis"),
            ("*a", "character 1: there is nothing to repeat"),
            ("a{2}", "character 2: repetitions in braces are not supported"),
            ("[[:digit:]]", "character 3: named character classes are not supported"),
            ("[b-a]", "character 5: this range is empty"),
            ("a\\", "character 3: the expression ends with a backslash"),
        ] {
            assert_eq!(Pattern::parse(pattern).unwrap_err().to_string(), words);
        }
        assert!(Pattern::parse(&"(".repeat(100_000)).is_err());
    }

    #[test]
    fn catastrophic_backtracking_is_cut_off() {
        assert!(!Pattern::parse("(a*)*(a*)*(a*)*b").unwrap().matches(&"a".repeat(60)));
    }
}
