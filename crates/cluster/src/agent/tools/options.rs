//! Parses options as Pacemaker's tools do: in any order, with combined short options, and with values attached or in
//! the next argument.

/// An option: its letter, its long names, and whether a value follows.
pub(super) type Row<T> = (T, char, &'static [&'static str], Value);

/// Whether a value follows an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Never.
    No,
    /// Always.
    Yes,
    /// Only if the next argument is not an option.
    Perhaps,
}

/// Parses `words` against `table`, and returns each option with its value.
///
/// # Errors
/// A message about the first invalid argument.
pub(super) fn read<T: Copy>(words: &[String], table: &[Row<T>]) -> Result<Vec<(T, Option<String>)>, String> {
    let mut found = Vec::new();
    let mut left = words.iter().peekable();
    while let Some(word) = left.next() {
        if let Some(long) = word.strip_prefix("--") {
            let (name, inline) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value.to_owned())));
            let row = table.iter().find(|(_, _, names, _)| names.contains(&name));
            let (option, _, _, value) = row.ok_or_else(|| format!("unknown option --{name}"))?;
            let value = match (value, inline) {
                (Value::No, Some(_)) => return Err(format!("--{name} takes no value")),
                (_, Some(inline)) => Some(inline),
                (value, None) => next(&mut left, *value, || format!("--{name}"))?,
            };
            found.push((*option, value));
        } else if let Some(letters) = word.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            for (at, letter) in letters.char_indices() {
                let row = table.iter().find(|(_, short, _, _)| *short == letter);
                let (option, _, _, value) = row.ok_or_else(|| format!("unknown option -{letter}"))?;
                let inline = &letters[at + letter.len_utf8()..];
                if *value != Value::No && !inline.is_empty() {
                    found.push((*option, Some(inline.to_owned())));
                    break;
                }
                found.push((*option, next(&mut left, *value, || format!("-{letter}"))?));
            }
        } else {
            return Err(format!("unexpected argument {word:?}"));
        }
    }
    Ok(found)
}

fn next<'a>(
    left: &mut std::iter::Peekable<impl Iterator<Item = &'a String>>,
    value: Value,
    name: impl Fn() -> String,
) -> Result<Option<String>, String> {
    match value {
        Value::No => Ok(None),
        Value::Yes => left.next().cloned().map(Some).ok_or_else(|| format!("{} needs a value", name())),
        Value::Perhaps => Ok(left.next_if(|word| !word.starts_with('-')).cloned()),
    }
}

/// The options of one command line.
pub(super) struct Given<T>(Vec<(T, Option<String>)>);

impl<T: Copy + PartialEq> Given<T> {
    pub(super) fn read(words: &[String], table: &[Row<T>]) -> Result<Self, String> {
        read(words, table).map(Self)
    }

    pub(super) fn has(&self, flag: T) -> bool {
        self.0.iter().any(|(given, _)| *given == flag)
    }

    /// The value of the last occurrence of an option.
    pub(super) fn value(&self, flag: T) -> Option<String> {
        self.0.iter().rev().find(|(given, _)| *given == flag).and_then(|(_, value)| value.clone())
    }
}
