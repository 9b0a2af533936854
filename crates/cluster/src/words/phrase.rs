//! A cursor over the arguments of a command.
//!
//! Flags (`--group web`) may appear anywhere, and are taken by name. Any argument left at the end is an error, so none
//! is ignored.

use super::error::{Unfit, WordError, unknown};
use super::spelling::Spelled;

/// An argument and its index in the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Word<'a> {
    pub(super) at: usize,
    pub(super) text: &'a str,
}

/// `NAME=VALUE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair<'a> {
    pub(super) at: usize,
    pub(super) name: &'a str,
    /// The value. An empty one unsets the option.
    pub(super) value: &'a str,
}

/// The arguments of a command that have not been consumed yet.
#[derive(Clone, Debug)]
pub(super) struct Phrase<'a> {
    words: Vec<Word<'a>>,
    /// The index to report for a missing last argument.
    end: usize,
    usage: String,
}

impl<'a> Word<'a> {
    /// The error for an argument that is not in `allowed`.
    pub(super) fn unknown<S: Into<String>>(
        self,
        what: &'static str,
        allowed: impl IntoIterator<Item = S>,
    ) -> WordError {
        unknown(self.at, self.text, what, allowed.into_iter().map(Into::into).collect())
    }

    /// The error for a recognized argument to which the command does not apply.
    pub(super) fn unfit(self, why: Unfit) -> WordError {
        WordError::Unfit { at: self.at, word: self.text.to_owned(), why }
    }

    /// The error for a name that is already in use.
    pub(super) fn taken(self, what: &'static str) -> WordError {
        WordError::Taken { at: self.at, word: self.text.to_owned(), what }
    }

    /// Returns the parsed value `read`, or an invalid-value error for this argument if it is `None`.
    pub(super) fn value<T>(self, name: &str, read: Option<T>, allowed: &str) -> Result<T, WordError> {
        let (name, value, allowed) = (name.to_owned(), self.text.to_owned(), allowed.to_owned());
        read.ok_or(WordError::Value { at: self.at, name, value, allowed })
    }

    /// Splits the argument at the first `separator`.
    pub(super) fn split(self, separator: char) -> Option<(Word<'a>, Word<'a>)> {
        let (one, other) = self.text.split_once(separator)?;
        Some((Word { text: one, ..self }, Word { text: other, ..self }))
    }
}

impl Pair<'_> {
    /// The error for an option name that is not in `allowed`.
    pub(super) fn unknown<S: Into<String>>(
        self,
        what: &'static str,
        allowed: impl IntoIterator<Item = S>,
    ) -> WordError {
        Word { at: self.at, text: self.name }.unknown(what, allowed)
    }

    /// Returns the parsed value `read`, or an invalid-value error for this pair if it is `None`.
    pub(super) fn read<T>(self, read: Option<T>, allowed: &str) -> Result<T, WordError> {
        Word { at: self.at, text: self.value }.value(self.name, read, allowed)
    }

    /// Parses the value with the standard syntax of `T`.
    pub(super) fn spelled<T: Spelled>(self) -> Result<T, WordError> {
        self.read(T::read(self.value), T::ALLOWED)
    }

    pub(super) fn unfit(self, why: Unfit) -> WordError {
        Word { at: self.at, text: self.name }.unfit(why)
    }
}

impl<'a> Phrase<'a> {
    /// A cursor over the arguments after the first `skipped`.
    pub(super) fn new(words: &'a [String], skipped: usize, usage: String) -> Self {
        let all = words.iter().enumerate().map(|(at, text)| Word { at, text });
        Self { words: all.skip(skipped).collect(), end: words.len(), usage }
    }

    /// Removes a flag from any position, and returns whether it was present.
    pub(super) fn flag(&mut self, name: &str) -> bool {
        let before = self.words.len();
        self.words.retain(|word| word.text != name);
        self.words.len() < before
    }

    /// Removes `--name value` or `--name=value` from any position, and returns the value.
    pub(super) fn option(&mut self, name: &str, what: &'static str) -> Result<Option<Word<'a>>, WordError> {
        let value = |word: &Word<'a>| word.text.strip_prefix(name)?.strip_prefix('=');
        if let Some(place) = self.words.iter().position(|word| value(word).is_some()) {
            let word = self.words.remove(place);
            return Ok(value(&word).map(|text| Word { at: word.at, text }));
        }
        let Some(place) = self.words.iter().position(|word| word.text == name) else { return Ok(None) };
        let flag = self.words.remove(place);
        if place == self.words.len() {
            return Err(WordError::Missing { at: flag.at + 1, what, usage: self.usage.clone() });
        }
        Ok(Some(self.words.remove(place)))
    }

    /// The next argument, without consuming it.
    pub(super) fn peek(&self) -> Option<Word<'a>> {
        self.words.first().copied()
    }

    /// Whether any remaining argument equals `text`.
    pub(super) fn has(&self, text: &str) -> bool {
        self.words.iter().any(|word| word.text == text)
    }

    /// The argument after the next one, without consuming it.
    pub(super) fn second(&self) -> Option<&'a str> {
        self.words.get(1).map(|word| word.text)
    }

    /// Takes the next argument. Fails if there is none.
    pub(super) fn next(&mut self, what: &'static str) -> Result<Word<'a>, WordError> {
        match self.words.is_empty() {
            true => Err(self.missing(what)),
            false => Ok(self.words.remove(0)),
        }
    }

    /// The error for a missing argument at the current position.
    pub(super) fn missing(&self, what: &'static str) -> WordError {
        let at = self.peek().map_or(self.end, |word| word.at);
        WordError::Missing { at, what, usage: self.usage.clone() }
    }

    /// Takes the next argument if it equals `expected`, and returns whether it did.
    pub(super) fn follows(&mut self, expected: &str) -> bool {
        let is_next = self.peek().is_some_and(|word| word.text == expected);
        if is_next {
            self.words.remove(0);
        }
        is_next
    }

    /// Takes the next argument if it is in `known`, and returns the associated value.
    pub(super) fn one_of<T: Copy>(&mut self, known: &[(&str, T)]) -> Option<T> {
        let next = self.peek()?;
        let (_, found) = known.iter().find(|(name, _)| *name == next.text)?;
        self.words.remove(0);
        Some(*found)
    }

    /// Takes the arguments before the first `NAME=VALUE` or keyword in `ends`.
    pub(super) fn until(&mut self, ends: &[&str]) -> Vec<Word<'a>> {
        let is_end = |word: &Word<'a>| word.text.contains('=') || ends.contains(&word.text);
        let count = self.words.iter().position(is_end).unwrap_or(self.words.len());
        self.words.drain(..count).collect()
    }

    /// Takes all remaining arguments. Fails if there are none.
    pub(super) fn rest(&mut self, what: &'static str) -> Result<Vec<Word<'a>>, WordError> {
        if self.words.is_empty() { Err(self.missing(what)) } else { Ok(std::mem::take(&mut self.words)) }
    }

    /// Takes the consecutive `NAME=VALUE` arguments at the current position.
    pub(super) fn pairs(&mut self) -> Vec<Pair<'a>> {
        let mut found = Vec::new();
        while let Some((name, value)) = self.peek().and_then(|word| word.text.split_once('=')) {
            found.push(Pair { at: self.words.remove(0).at, name, value });
        }
        found
    }

    /// Fails if any argument is left.
    pub(super) fn end(&self) -> Result<(), WordError> {
        match self.peek() {
            None => Ok(()),
            Some(Word { at, text }) => Err(WordError::Surplus { at, word: text.to_owned(), usage: self.usage.clone() }),
        }
    }
}
