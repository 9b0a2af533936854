//! Parses options as Pacemaker's tools do: in any order, with combined short options, and with values attached or in
//! the next argument.

use super::error::UsageError;

/// An option: its letter, its long names, and whether a value follows.
pub(super) type ToolOption<T> = (T, char, &'static [&'static str], TakesValue);

/// Whether a value follows an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TakesValue {
    /// The option never takes a value.
    No,
    /// The option always takes a value.
    Yes,
    /// Only if the next argument is not an option.
    Optional,
}

/// Parses `arguments` against `table`, and returns each option with its value.
///
/// # Errors
/// A message about the first invalid argument.
pub(super) fn parse<T: Copy>(
    arguments: &[String],
    table: &[ToolOption<T>],
) -> Result<Vec<(T, Option<String>)>, UsageError> {
    let mut found = Vec::new();
    let mut remaining = arguments.iter().peekable();
    while let Some(argument) = remaining.next() {
        if let Some(long) = argument.strip_prefix("--") {
            let (name, inline) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value.to_owned())));
            let spec = table.iter().find(|(_, _, names, _)| names.contains(&name));
            let (option, _, _, value) = spec.ok_or_else(|| UsageError::UnknownOption { name: name.into() })?;
            let value = match (value, inline) {
                (TakesValue::No, Some(_)) => return Err(UsageError::SurplusValue { name: name.into() }),
                (_, Some(inline)) => Some(inline),
                (value, None) => next_value(&mut remaining, *value, || format!("--{name}"))?,
            };
            found.push((*option, value));
        } else if let Some(letters) = argument.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            for (at, letter) in letters.char_indices() {
                let spec = table.iter().find(|(_, short, _, _)| *short == letter);
                let (option, _, _, value) = spec.ok_or(UsageError::UnknownLetter { letter })?;
                let inline = &letters[at + letter.len_utf8()..];
                if *value != TakesValue::No && !inline.is_empty() {
                    found.push((*option, Some(inline.to_owned())));
                    break;
                }
                found.push((*option, next_value(&mut remaining, *value, || format!("-{letter}"))?));
            }
        } else {
            return Err(UsageError::SurplusArgument { argument: argument.clone() });
        }
    }
    Ok(found)
}

fn next_value<'a>(
    remaining: &mut std::iter::Peekable<impl Iterator<Item = &'a String>>,
    value: TakesValue,
    name: impl Fn() -> String,
) -> Result<Option<String>, UsageError> {
    match value {
        TakesValue::No => Ok(None),
        TakesValue::Yes => remaining.next().cloned().map(Some).ok_or_else(|| UsageError::MissingValue(name())),
        TakesValue::Optional => Ok(remaining.next_if(|argument| !argument.starts_with('-')).cloned()),
    }
}

/// The options of one command line.
pub(super) struct ParsedOptions<T>(Vec<(T, Option<String>)>);

impl<T: Copy + PartialEq> ParsedOptions<T> {
    pub(super) fn parse(arguments: &[String], table: &[ToolOption<T>]) -> Result<Self, UsageError> {
        parse(arguments, table).map(Self)
    }

    pub(super) fn has(&self, flag: T) -> bool {
        self.0.iter().any(|(options, _)| *options == flag)
    }

    /// The value of the last occurrence of an option.
    pub(super) fn value(&self, flag: T) -> Option<String> {
        self.0.iter().rev().find(|(options, _)| *options == flag).and_then(|(_, value)| value.clone())
    }
}
