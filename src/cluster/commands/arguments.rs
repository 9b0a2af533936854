//! A cursor over the arguments of a command.
//!
//! Flags (`--group web`) may appear anywhere, and are taken by name. Any argument left at the end is an error, so none
//! is ignored.

use super::error::{CommandError, Inapplicable, unknown};
use crate::configuration::option_value::OptionValue;

/// An argument and its index in the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Argument<'a> {
    pub index: usize,
    pub text: &'a str,
}

/// A `NAME=VALUE` argument of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair<'a> {
    pub(super) index: usize,
    pub(super) name: &'a str,
    /// The value. An empty one unsets the option.
    pub(super) value: &'a str,
}

/// The arguments of a command that have not been consumed yet.
#[derive(Clone, Debug)]
pub struct ArgumentCursor<'a> {
    arguments: Vec<Argument<'a>>,
    /// The index to report for a missing last argument.
    expect_end: usize,
    usage: String,
    /// The flags that were given, and that no handler has to read.
    held_flags: Vec<&'static str>,
}

impl<'a> Argument<'a> {
    /// The error for an argument that is not in `allowed`.
    pub(super) fn unknown<S: Into<String>>(
        self,
        what: &'static str,
        allowed: impl IntoIterator<Item = S>,
    ) -> CommandError {
        unknown(self.index, self.text, what, allowed.into_iter().map(Into::into).collect())
    }

    /// The error for a recognized argument to which the command does not apply.
    pub(super) fn inapplicable(self, why: Inapplicable) -> CommandError {
        CommandError::Unfit { at: self.index, word: self.text.to_owned(), why }
    }

    /// The error for a name that is already in use.
    pub(super) fn already_taken(self, what: &'static str) -> CommandError {
        CommandError::Taken { at: self.index, word: self.text.to_owned(), what }
    }

    /// Returns the parsed value `read`, or an invalid-value error for this argument if it is `None`.
    pub(super) fn value<T>(self, name: &str, parsed: Option<T>, allowed: &str) -> Result<T, CommandError> {
        let name = name.to_owned();
        let value = self.text.to_owned();
        let allowed = allowed.to_owned();
        parsed.ok_or(CommandError::Value { at: self.index, name, value, allowed })
    }

    /// Splits the argument at the first `separator`.
    pub(super) fn split(self, separator: char) -> Option<(Argument<'a>, Argument<'a>)> {
        let (one, other) = self.text.split_once(separator)?;
        Some((Argument { text: one, ..self }, Argument { text: other, ..self }))
    }
}

impl Pair<'_> {
    /// The error for an option name that is not in `allowed`.
    pub(super) fn unknown<S: Into<String>>(
        self,
        what: &'static str,
        allowed: impl IntoIterator<Item = S>,
    ) -> CommandError {
        Argument { index: self.index, text: self.name }.unknown(what, allowed)
    }

    /// Returns the parsed value `read`, or an invalid-value error for this pair if it is `None`.
    pub(super) fn read<T>(self, parsed: Option<T>, allowed: &str) -> Result<T, CommandError> {
        Argument { index: self.index, text: self.value }.value(self.name, parsed, allowed)
    }

    /// Parses the value with the standard syntax of `T`.
    pub(super) fn parse<T: OptionValue>(self) -> Result<T, CommandError> {
        self.read(T::read(self.value), T::ALLOWED)
    }

    pub(super) fn inapplicable(self, why: Inapplicable) -> CommandError {
        Argument { index: self.index, text: self.name }.inapplicable(why)
    }
}

impl<'a> ArgumentCursor<'a> {
    /// A cursor over the arguments after the first `skipped`.
    pub fn new(arguments: &'a [String], skipped: usize, usage: String) -> Self {
        let all = arguments.iter().enumerate().map(|(at, text)| Argument { index: at, text });
        Self { arguments: all.skip(skipped).collect(), expect_end: arguments.len(), usage, held_flags: Vec::new() }
    }

    /// Removes a flag from any position, and returns whether it was present.
    pub(super) fn flag(&mut self, name: &str) -> bool {
        let before = self.arguments.len();
        self.arguments.retain(|argument| argument.text != name);
        self.arguments.len() < before || self.held_flags.contains(&name)
    }

    /// Records a common flag that was given and removed, so that [`flag`](Self::flag) still finds it.
    pub(super) fn hold_flag(&mut self, name: &'static str) {
        self.held_flags.push(name);
    }

    /// Fails if a common flag was given that this command does not take.
    pub(super) fn refuse_flag(&mut self, name: &str) -> Result<(), CommandError> {
        if self.flag(name) { Err(self.surplus(Argument { index: self.expect_end, text: name })) } else { Ok(()) }
    }

    /// Removes the arguments that `is_kept` does not select.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.arguments.retain(|argument| is_kept(argument.text));
    }

    /// Removes `--name value` or `--name=value` from any position, and returns the value.
    pub(super) fn option(&mut self, name: &str, what: &'static str) -> Result<Option<Argument<'a>>, CommandError> {
        let value = |argument: &Argument<'a>| argument.text.strip_prefix(name)?.strip_prefix('=');
        if let Some(position) = self.arguments.iter().position(|argument| value(argument).is_some()) {
            let argument = self.arguments.remove(position);
            return Ok(value(&argument).map(|text| Argument { index: argument.index, text }));
        }
        let Some(position) = self.arguments.iter().position(|argument| argument.text == name) else { return Ok(None) };
        let flag = self.arguments.remove(position);
        if position == self.arguments.len() {
            return Err(CommandError::Missing { at: flag.index + 1, what, usage: self.usage.clone() });
        }
        Ok(Some(self.arguments.remove(position)))
    }

    /// The next argument, without consuming it.
    pub(super) fn peek(&self) -> Option<Argument<'a>> {
        self.arguments.first().copied()
    }

    /// Whether any remaining argument equals `text`.
    pub(super) fn has(&self, text: &str) -> bool {
        self.arguments.iter().any(|argument| argument.text == text)
    }

    /// The argument after the next one, without consuming it.
    pub(super) fn peek_second(&self) -> Option<&'a str> {
        self.arguments.get(1).map(|argument| argument.text)
    }

    /// Takes the next argument. Fails if there is none.
    pub(super) fn next(&mut self, what: &'static str) -> Result<Argument<'a>, CommandError> {
        match self.arguments.is_empty() {
            true => Err(self.missing(what)),
            false => Ok(self.arguments.remove(0)),
        }
    }

    /// The error for a missing argument at the current position.
    pub(super) fn missing(&self, what: &'static str) -> CommandError {
        let at = self.peek().map_or(self.expect_end, |argument| argument.index);
        CommandError::Missing { at, what, usage: self.usage.clone() }
    }

    /// Takes the next argument if it equals `expected`, and returns whether it did.
    pub(super) fn take_if(&mut self, expected: &str) -> bool {
        let is_next = self.peek().is_some_and(|argument| argument.text == expected);
        if is_next {
            self.arguments.remove(0);
        }
        is_next
    }

    /// Takes the next argument if it is in `known`, and returns the associated value.
    pub(super) fn take_one_of<T: Copy>(&mut self, known: &[(&str, T)]) -> Option<T> {
        let next = self.peek()?;
        let (_, found) = known.iter().find(|(name, _)| *name == next.text)?;
        self.arguments.remove(0);
        Some(*found)
    }

    /// Takes the arguments before the first `NAME=VALUE` or keyword in `ends`.
    pub(super) fn take_until(&mut self, ends: &[&str]) -> Vec<Argument<'a>> {
        let is_end = |argument: &Argument<'a>| argument.text.contains('=') || ends.contains(&argument.text);
        let count = self.arguments.iter().position(is_end).unwrap_or(self.arguments.len());
        self.arguments.drain(..count).collect()
    }

    /// Takes all remaining arguments. Fails if there are none.
    pub(super) fn rest(&mut self, what: &'static str) -> Result<Vec<Argument<'a>>, CommandError> {
        if self.arguments.is_empty() { Err(self.missing(what)) } else { Ok(std::mem::take(&mut self.arguments)) }
    }

    /// Takes the consecutive `NAME=VALUE` arguments at the current position.
    pub(super) fn pairs(&mut self) -> Vec<Pair<'a>> {
        let mut found = Vec::new();
        while let Some((name, value)) = self.peek().and_then(|argument| argument.text.split_once('=')) {
            found.push(Pair { index: self.arguments.remove(0).index, name, value });
        }
        found
    }

    /// Fails if any argument is left.
    pub(super) fn expect_end(&self) -> Result<(), CommandError> {
        match self.peek() {
            None => Ok(()),
            Some(argument) => Err(self.surplus(argument)),
        }
    }

    /// The error for an argument that the command does not take.
    pub(super) fn surplus(&self, Argument { index: at, text }: Argument<'_>) -> CommandError {
        CommandError::Surplus { at, word: text.to_owned(), usage: self.usage.clone() }
    }
}
