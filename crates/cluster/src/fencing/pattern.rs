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
    #[serde(rename = "choices")]
    alternatives: Vec<Vec<Piece>>,
}

/// A syntax error in a regular expression, with its position.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("character {at}: {reason}")]
pub struct PatternError {
    at: usize,
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Piece {
    atom: Atom,
    min: usize,
    max: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Atom {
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
            return Err(PatternError { at: LENGTH_MAX + 1, reason: "the expression is too long" });
        }
        let alternatives = parser.alternatives()?;
        if parser.at < parser.text.len() {
            return Err(parser.fail("unmatched closing parenthesis"));
        }
        Ok(Self { text: text.to_owned(), alternatives })
    }

    /// Whether a part of the name matches.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let name: Vec<char> = name.chars().take(LENGTH_MAX).collect();
        let mut matcher = Matcher { name: &name, steps: 0, nesting: 0 };
        (0..=name.len()).any(|start| matcher.match_any(&self.alternatives, start, &mut |_, _| true))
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

    fn alternatives(&mut self) -> Result<Vec<Vec<Piece>>, PatternError> {
        let mut alternatives = vec![Vec::new()];
        while let Some(c) = self.peek().filter(|c| *c != ')') {
            if c == '|' {
                self.at += 1;
                alternatives.push(Vec::new());
                continue;
            }
            let piece = self.piece()?;
            alternatives.last_mut().expect("there is always one").push(piece);
        }
        Ok(alternatives)
    }

    fn piece(&mut self) -> Result<Piece, PatternError> {
        let atom = match self.next("the expression is empty")? {
            '.' => Atom::Any,
            '^' => Atom::Begin,
            '$' => Atom::End,
            '\\' => Atom::Character(self.next("the expression ends with a backslash")?),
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
            c => Atom::Character(c),
        };
        let (min, max) = match self.peek() {
            Some('*') => (0, usize::MAX),
            Some('+') => (1, usize::MAX),
            Some('?') => (0, 1),
            _ => return Ok(Piece { atom, min: 1, max: 1 }),
        };
        self.at += 1;
        Ok(Piece { atom, min, max })
    }

    fn group(&mut self) -> Result<Atom, PatternError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.fail("groups are nested too deeply"));
        }
        let alternatives = self.alternatives()?;
        self.next("the parenthesis is not closed")?;
        self.depth -= 1;
        Ok(Atom::Group(alternatives))
    }

    fn class(&mut self) -> Result<Atom, PatternError> {
        const OPEN: &str = "the bracket is not closed";
        let is_negated = self.peek() == Some('^');
        self.at += usize::from(is_negated);
        let mut ranges = Vec::new();
        loop {
            let first = self.next(OPEN)?;
            if first == ']' && !ranges.is_empty() {
                return Ok(Atom::Class { ranges, is_negated });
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

struct Matcher<'a> {
    name: &'a [char],
    steps: usize,
    nesting: usize,
}

/// The continuation: matches the rest of the expression from a position.
type Continuation<'a> = &'a mut (dyn FnMut(&mut Matcher<'_>, usize) -> bool + 'a);

impl Matcher<'_> {
    fn match_any(&mut self, alternatives: &[Vec<Piece>], at: usize, rest: Continuation<'_>) -> bool {
        alternatives.iter().any(|pieces| self.match_sequence(pieces, at, rest))
    }

    fn match_sequence(&mut self, pieces: &[Piece], at: usize, rest: Continuation<'_>) -> bool {
        match pieces.split_first() {
            None => rest(self, at),
            Some((piece, others)) => {
                self.match_repeated(piece, 0, at, &mut |matcher, at| matcher.match_sequence(others, at, rest))
            }
        }
    }

    fn match_repeated(&mut self, piece: &Piece, times: usize, at: usize, rest: Continuation<'_>) -> bool {
        self.steps += 1;
        if self.steps > STEPS_MAX || self.nesting == NESTING_MAX {
            return false;
        }
        self.nesting += 1;
        let continues = times < piece.max
            && self.match_atom(&piece.atom, at, &mut |matcher, next| {
                // Stop repeating an empty match once the minimum count is reached.
                (next > at || times < piece.min) && matcher.match_repeated(piece, times + 1, next, rest)
            });
        let matches = continues || (times >= piece.min && rest(self, at));
        self.nesting -= 1;
        matches
    }

    fn match_atom(&mut self, atom: &Atom, at: usize, rest: Continuation<'_>) -> bool {
        let found = self.name.get(at).copied();
        let matches = match atom {
            Atom::Group(alternatives) => return self.match_any(alternatives, at, rest),
            Atom::Begin => return at == 0 && rest(self, at),
            Atom::End => return found.is_none() && rest(self, at),
            Atom::Any => found.is_some(),
            Atom::Character(wanted) => found == Some(*wanted),
            Atom::Class { ranges, is_negated } => {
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
    fn catastrophic_backtracking_is_cut_off() {
        assert!(!Pattern::parse("(a*)*(a*)*(a*)*b").unwrap().matches(&"a".repeat(60)));
    }
}
