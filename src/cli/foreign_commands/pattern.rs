//! The patterns in which the tables of this module describe commands.
//!
//! | Part | Matches |
//! |---|---|
//! | `a\|b` | one of these words |
//! | `NAME` | one word that is no option and has no `=` |
//! | `name=VALUE` | one word with this name |
//! | `...` | all remaining words |
//! | `+--flag`, `!--flag` | nothing, if the command has, or lacks, this flag |
//!
//! Flags at the end of a command need no part.

use std::collections::BTreeMap;

const REST: &str = "...";

/// The words that a pattern has matched.
pub(super) struct Match<'a> {
    /// The words of each part in capitals, and of `...`.
    values: BTreeMap<&'static str, Vec<&'a str>>,
    /// The flags at the end that no part has matched.
    flags: Vec<&'a str>,
}

impl<'a> Match<'a> {
    pub(super) fn of(pattern: &'static str, words: &'a [String]) -> Option<Self> {
        let mut values = BTreeMap::new();
        let mut rest = words.iter().map(String::as_str);
        let has = |flag: &str| words.iter().any(|word| word == flag);
        for part in pattern.split(' ') {
            let is_match = if part == REST {
                values.insert(REST, rest.by_ref().collect());
                true
            } else if let Some(flag) = part.strip_prefix('+') {
                has(flag)
            } else if let Some(flag) = part.strip_prefix('!') {
                !has(flag)
            } else if let Some((name, placeholder)) = part.split_once('=') {
                values.insert(placeholder, vec![rest.next()?.strip_prefix(name)?.strip_prefix('=')?]);
                true
            } else if is_placeholder(part) {
                let word = rest.next()?;
                values.insert(part, vec![word]);
                word == "-" || !word.starts_with('-') && !word.contains('=')
            } else {
                let word = rest.next()?;
                part.split('|').any(|it| it == word)
            };
            if !is_match {
                return None;
            }
        }
        let flags: Vec<&str> = rest.collect();
        flags.iter().all(|word| word.starts_with("--")).then_some(Self { values, flags })
    }

    pub(super) fn value(&self, placeholder: &str) -> Option<&'a str> {
        self.values.get(placeholder)?.first().copied()
    }

    /// The words of `template`, with the matched words in place of the parts that they have matched.
    pub(super) fn fill(&self, template: &str) -> Vec<String> {
        let fill = |part: &str| match (self.values.get(part), part.split_once('=')) {
            (Some(words), _) => words.iter().map(|word| (*word).to_owned()).collect(),
            (None, Some((name, value))) => vec![format!("{name}={}", self.value(value).unwrap_or(value))],
            (None, None) => vec![part.to_owned()],
        };
        template.split(' ').flat_map(fill).collect()
    }

    pub(super) fn flags(&self) -> impl Iterator<Item = &'a str> {
        self.flags.iter().copied()
    }
}

fn is_placeholder(part: &str) -> bool {
    part.bytes().all(|byte| byte.is_ascii_uppercase())
}
