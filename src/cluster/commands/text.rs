//! Splits a text into commands as a shell does: one per line, with quotes, comments and line continuations.
//!
//! `shlex` and `shell-words` do not read `$'...'`, which exported configurations use for control characters, and do not
//! report which quote is open.

use thiserror::Error;

use super::error::CommandError;

/// An error in one line of a text of commands.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {source}")]
pub struct LineError {
    /// The line number, from 1.
    pub line: usize,
    /// The reason why the line was refused.
    #[source]
    pub source: LineErrorKind,
}

/// The reason why a line was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LineErrorKind {
    /// The command is invalid.
    #[error(transparent)]
    Word(#[from] CommandError),
    /// A quote is not closed.
    #[error("the quote {0} is not closed")]
    Quote(char),
    /// The command is not a configuration change, so it is not allowed in a file.
    #[error("this command is an action, not a configuration change")]
    NoChange,
}

/// Program names that may precede a command. `pcs` and `crm` are accepted for scripts from Pacemaker clusters.
const PROGRAMS: [&str; 4] = ["sudo", "shimai", "pcs", "crm"];

/// The most lines that a command with an open quote may span, enough for a key or a small script. The command is parsed
/// again after each line.
const QUOTED_LINES_MAX: usize = 200;

/// Splits a text into commands, each as its first line number and its arguments.
pub(super) fn commands(text: &str) -> Result<Vec<(usize, Vec<String>)>, LineError> {
    let mut found = Vec::new();
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let mut whole = line.to_owned();
        let line = number + 1;
        let mut arguments = loop {
            while whole.ends_with('\\') {
                whole.pop();
                whole.push_str(lines.next().map_or("", |(_, more)| more));
            }
            match split_arguments(&whole) {
                Ok(arguments) => break arguments,
                // The quoted text continues on the next line.
                Err(source) => {
                    let more = lines.next().filter(|(next, _)| next - number < QUOTED_LINES_MAX);
                    whole.extend(["\n", more.ok_or(LineError { line, source })?.1]);
                }
            }
        };
        let named = arguments.iter().take_while(|argument| PROGRAMS.contains(&argument.as_str())).count();
        arguments.drain(..named);
        if !arguments.is_empty() {
            found.push((line, arguments));
        }
    }
    Ok(found)
}

/// Splits a line into arguments as a shell would, without expanding variables.
fn split_arguments(line: &str) -> Result<Vec<String>, LineErrorKind> {
    let mut arguments: Vec<String> = Vec::new();
    let mut argument: Option<String> = None;
    let mut characters = line.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '#' if argument.is_none() => break,
            c if c.is_whitespace() => arguments.extend(argument.take()),
            '\\' => argument.get_or_insert_default().extend(characters.next()),
            '$' if characters.next_if_eq(&'\'').is_some() => {
                let text =
                    crate::configuration::dollar_quote::read(&mut characters).ok_or(LineErrorKind::Quote('\''))?;
                argument.get_or_insert_default().push_str(&text);
            }
            quote @ ('\'' | '"') => {
                let argument = argument.get_or_insert_default();
                loop {
                    match characters.next().ok_or(LineErrorKind::Quote(quote))? {
                        end if end == quote => break,
                        '\\' if quote == '"' && matches!(characters.peek(), Some('"' | '\\' | '$' | '`')) => {
                            argument.extend(characters.next());
                        }
                        inner => argument.push(inner),
                    }
                }
            }
            plain => argument.get_or_insert_default().push(plain),
        }
    }
    arguments.extend(argument);
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_model::shell::quote;

    #[test]
    fn lines_are_read_as_a_shell_reads_them() {
        let text = "# a comment\n\nsudo pcs resource create x \\\n  a='b c' d=\"e \\\"f\\\"\" # more\nshimai node add a\\ b ''\n";
        let found = commands(text).unwrap();
        let arguments =
            |arguments: &[&str]| arguments.iter().map(|argument| (*argument).to_owned()).collect::<Vec<_>>();
        assert_eq!(found[0], (3, arguments(&["resource", "create", "x", "a=b c", "d=e \"f\""])));
        assert_eq!(found[1], (5, arguments(&["node", "add", "a b", ""])));
        assert_eq!(commands("a\nb 'c").unwrap_err().to_string(), "line 2: the quote ' is not closed");
    }

    proptest::proptest! {
        #[test]
        fn any_argument_round_trips_through_quoting(argument in "[ -~\u{e4}\n\r\t\u{1b}\u{9b}\u{202e}]{0,12}") {
            proptest::prop_assert_eq!(super::split_arguments(&quote(&argument)), Ok(vec![argument]));
        }
    }
}
