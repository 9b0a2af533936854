//! The words of shell commands: quoting, operators, redirections and variables. Nothing is executed.

use std::collections::BTreeMap;

use super::step::Words;

/// Longer values are unknown, so that repeated assignments cannot fill the memory.
const VALUE_BYTES_MAX: usize = 16 * 1024;

/// The most words that `{1..N}` expands to.
const RANGE_MAX: u32 = 1000;

/// Node attributes in rules. Guides print them without quotes, where a shell would see a comment.
const RULE_ATTRIBUTES: [&str; 8] =
    ["#uname", "#id", "#kind", "#site-name", "#cluster-name", "#is_dc", "#role", "#ra-version"];

/// Names that crmsh writes after a `$`.
const CRM_NAMES: [&str; 2] = ["id", "role"];

/// The value of a variable that is set to something unknown. In a here-document, it replaces the `$` of such a
/// variable.
pub(super) const UNKNOWN: &str = "{{$}}";

/// The variables that a script has set, by name.
pub(super) type Variables = BTreeMap<String, String>;

/// The operator before a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Operator {
    #[default]
    Sequence,
    And,
    Or,
    Pipe,
}

/// A simple command. Its words still have their quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Statement {
    pub(super) operator: Operator,
    pub(super) words: Words,
    /// Each operator, such as `>` or `<<`, with the word after it.
    pub(super) redirections: Vec<(String, String)>,
}

impl Statement {
    pub(super) fn redirection(&self, operators: &[&str]) -> Option<&str> {
        self.redirections.iter().find(|(operator, _)| operators.contains(&operator.as_str())).map(|it| it.1.as_str())
    }
}

/// Splits a line into statements. The error is a quote that is not closed.
pub(super) fn statements(line: &str) -> Result<Vec<Statement>, char> {
    let mut found = Vec::new();
    let mut current = Statement::default();
    let mut rest = skip_blanks(line);
    while !rest.is_empty() && !is_comment(rest) {
        let operators = [("&&", Operator::And), ("||", Operator::Or), ("|", Operator::Pipe)];
        let mut operators = operators.into_iter().chain([(";", Operator::Sequence), ("&", Operator::Sequence)]);
        if let Some(length) = redirection_length(rest) {
            let after = skip_blanks(&rest[length..]);
            let end = word_length(after, true)?;
            current.redirections.push((rest[..length].to_owned(), after[..end].to_owned()));
            rest = &after[end..];
        } else if let Some((text, operator)) = operators.find(|(text, _)| rest.starts_with(text)) {
            found.push(std::mem::replace(&mut current, Statement { operator, ..Statement::default() }));
            rest = &rest[text.len()..];
        } else {
            let end = word_length(rest, true)?;
            current.words.push(rest[..end].to_owned());
            rest = &rest[end..];
        }
        rest = skip_blanks(rest);
    }
    found.push(current);
    found.retain(|statement| !statement.words.is_empty());
    Ok(found)
}

/// Splits a line of crmsh, which has the shell's quotes but no operators or variables.
pub(super) fn plain_words(line: &str) -> Result<Words, char> {
    let mut words = Vec::new();
    let mut rest = skip_blanks(line);
    while !rest.is_empty() && !is_comment(rest) {
        let end = word_length(rest, false)?;
        words.push(unquoted(&rest[..end]));
        rest = skip_blanks(&rest[end..]);
    }
    Ok(words)
}

/// A backslash between blanks is left over from joining continued lines.
fn skip_blanks(mut text: &str) -> &str {
    while let Some(rest) = text.trim_start().strip_prefix("\\ ") {
        text = rest;
    }
    text.trim_start()
}

fn is_comment(text: &str) -> bool {
    text.starts_with('#') && !RULE_ATTRIBUTES.contains(&text.split_whitespace().next().unwrap_or_default())
}

fn redirection_length(text: &str) -> Option<usize> {
    let number = usize::from(text.starts_with(['1', '2', '&']));
    let operator = ["<<<", "<<-", "<<", ">>", ">&", ">", "<"].into_iter().find(|it| text[number..].starts_with(it))?;
    placeholder_length(&text[number..]).is_none().then_some(number + operator.len())
}

/// The length of `<your address>`, which guides print in place of a value.
fn placeholder_length(text: &str) -> Option<usize> {
    let inner = text.strip_prefix('<').filter(|inner| inner.starts_with(char::is_alphabetic))?;
    let (end, mark) = inner.char_indices().take(64).find(|(_, it)| "<>".contains(*it))?;
    (mark == '>' && !inner[..end].ends_with(' ')).then_some(end + 2)
}

/// The first word that is a placeholder of a guide or a template engine.
pub(super) fn placeholder(words: &[String]) -> Option<&String> {
    let is_one = |word: &&String| {
        let has_brackets = word.match_indices('<').any(|(at, _)| placeholder_length(&word[at..]).is_some());
        word.contains("{{") || word.contains("<%") || has_brackets
    };
    words.iter().find(is_one)
}

fn word_length(text: &str, is_shell: bool) -> Result<usize, char> {
    // The characters that close what is open, the innermost last.
    let mut open = Vec::new();
    let mut at = 0;
    while let Some(character) = text[at..].chars().next() {
        let start = at;
        let inside = open.last().copied();
        at += character.len_utf8();
        match (inside, character) {
            _ if inside == Some(character) => drop(open.pop()),
            (Some('\''), _) => {}
            (_, '\\') => at += text[at..].chars().next().map_or(0, char::len_utf8),
            (_, '`') if is_shell => open.push('`'),
            (_, '(') if is_shell && text[..start].ends_with('$') => open.push(')'),
            (_, '{') if is_shell && text[..start].ends_with('$') => open.push('}'),
            (Some('"'), _) => {}
            (Some(')'), '(') => open.push(')'),
            (None, '(') if is_shell && text[..start].ends_with('=') => open.push(')'),
            (_, '"' | '\'') => open.push(character),
            (None, '<') if is_shell => match placeholder_length(&text[start..]) {
                Some(length) => at = start + length,
                None => return Ok(start),
            },
            (None, ';' | '&' | '|' | '>') if is_shell => return Ok(start),
            (None, _) if character.is_whitespace() => return Ok(start),
            _ => {}
        }
    }
    open.first().map_or(Ok(at), |quote| Err(*quote))
}

/// A word without its quotes. Variables stay as they are written.
pub(super) fn unquoted(word: &str) -> String {
    fields(word, None, false).unwrap_or_default().concat()
}

/// A substitution whose value is not known without running a shell. It is displayed as it was written.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnknownValue {
    /// A variable that the input has not set to a known value.
    #[error("{0}")]
    Variable(String),
    /// A command substitution, a special parameter or an unclosed brace.
    #[error("{0}")]
    Expression(String),
}

/// Expands a word into the arguments that a program would get. The error is the part whose value is not known.
pub(super) fn expand(word: &str, variables: &Variables) -> Result<Words, UnknownValue> {
    let expanded = expand_braces(word).into_iter().map(|word| fields(&word, Some(variables), true));
    Ok(expanded.collect::<Result<Vec<_>, _>>()?.concat())
}

/// The value that an assignment of this word stores, if it is known.
pub(super) fn value(word: &str, variables: &Variables) -> Option<String> {
    // `PCS=$(which pcs)` names the program.
    let found = word.trim_matches(['"', '`', '$', '(', ')']).rsplit_once(' ');
    if let Some(("which" | "command -v", name)) = found.filter(|it| super::paste::PROGRAMS.contains(&it.1)) {
        return Some(name.to_owned());
    }
    let value = fields(word, Some(variables), false).ok().filter(|_| !word.starts_with('('))?.concat();
    (value.len() <= VALUE_BYTES_MAX).then_some(value)
}

/// Expands the variables in a line of a here-document. An unknown value becomes a placeholder.
pub(super) fn expand_text(line: &str, variables: &Variables) -> String {
    let mut text = String::new();
    let mut rest = line;
    while let Some(at) = rest.find(['$', '`', '\\']) {
        text.push_str(&rest[..at]);
        rest = &rest[at..];
        let (value, length) = match rest.strip_prefix('\\') {
            Some(after) if after.starts_with(['$', '`', '\\']) => (&after[..1], 2),
            Some(_) => ("\\", 1),
            None => substitution(rest, variables).unwrap_or((UNKNOWN, 1)),
        };
        text.push_str(value);
        rest = &rest[length..];
    }
    text + rest
}

/// Splits a shell assignment, `NAME=VALUE`, into name and value.
pub(super) fn assignment(word: &str) -> Option<(&str, &str)> {
    let (name, value) = word.split_once('=')?;
    let is_name = name_length(name) == name.len() && name.starts_with(|first: char| !first.is_ascii_digit());
    is_name.then_some((name, value))
}

pub(super) fn name_length(text: &str) -> usize {
    text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_').count()
}

/// Expands one `{a,b}` or `{1..3}` in a word without quotes.
fn expand_braces(word: &str) -> Words {
    let parts = word.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)));
    let Some((before, (list, after))) = parts.filter(|it| !it.0.ends_with('$') && !word.contains(['"', '\'', '\\']))
    else {
        return vec![word.to_owned()];
    };
    let range =
        list.split_once("..").and_then(|(from, to)| Some((from, from.parse::<u32>().ok()?, to.parse::<u32>().ok()?)));
    match range {
        Some((text, from, to)) if from <= to && to - from < RANGE_MAX => {
            let width = if text.starts_with('0') { text.len().min(9) } else { 0 };
            (from..=to).map(|number| format!("{before}{number:0width$}{after}")).collect()
        }
        _ if list.contains(',') => list.split(',').map(|item| format!("{before}{item}{after}")).collect(),
        _ => vec![word.to_owned()],
    }
}

fn fields(word: &str, variables: Option<&Variables>, splits: bool) -> Result<Words, UnknownValue> {
    let mut found = Vec::new();
    let mut field = None::<String>;
    let mut quote = None;
    let mut rest = word;
    while let Some(character) = rest.chars().next() {
        let mut length = character.len_utf8();
        match (quote, character, variables) {
            _ if quote == Some(character) => quote = None,
            (None, '"' | '\'', _) => {
                field.get_or_insert_default();
                quote = Some(character);
            }
            (None | Some('"'), '\\', _) if quote.is_none() || rest[1..].starts_with(['"', '\\', '$', '`']) => {
                let escaped = rest[1..].chars().next();
                field.get_or_insert_default().extend(escaped);
                length += escaped.map_or(0, char::len_utf8);
            }
            (None | Some('"'), '$' | '`', Some(variables)) => {
                let (value, taken) = substitution(rest, variables)?;
                let splits = splits && (quote.is_none() || rest.starts_with("$@"));
                for character in value.chars() {
                    match splits && character.is_whitespace() {
                        true => found.extend(field.take()),
                        false => field.get_or_insert_default().push(character),
                    }
                }
                length = taken;
            }
            _ => field.get_or_insert_default().push(character),
        }
        rest = &rest[length..];
    }
    found.extend(field);
    Ok(found)
}

/// The value of the substitution that `text` starts with, and the length of that substitution.
fn substitution<'a>(text: &'a str, variables: &'a Variables) -> Result<(&'a str, usize), UnknownValue> {
    let unknown =
        || UnknownValue::Expression(text.split_whitespace().next().unwrap_or_default().trim_end_matches('"').into());
    let rest = text.strip_prefix('$').filter(|rest| !rest.starts_with(['(', '\'', '?', '#', '$', '!']));
    let rest = rest.ok_or_else(unknown)?;
    let (name, length) = match rest.strip_prefix('{') {
        Some(inner) => inner.split_once('}').map(|(name, _)| (name, name.len() + 3)).ok_or_else(unknown)?,
        None if rest.starts_with(|first: char| first.is_ascii_digit() || "@*".contains(first)) => (&rest[..1], 2),
        None => (&rest[..name_length(rest)], name_length(rest) + 1),
    };
    // The script is read as if it ran without arguments and with an empty environment.
    let default = [":-", ":="].iter().find_map(|mark| name.split_once(mark)).filter(|it| !it.1.contains(['$', '`']));
    let (name, default) = default.map_or((name, None), |(name, it)| (name, Some(it.trim_matches(['"', '\'']))));
    let value = variables.get(name).map(String::as_str).filter(|value| !value.is_empty() || default.is_none());
    match value.or(default) {
        Some(UNKNOWN) => Err(UnknownValue::Variable(text[..length].into())),
        Some(value) => Ok((value, length)),
        None if name.is_empty() || CRM_NAMES.contains(&name) && rest[name.len()..].starts_with(['=', '-']) => {
            Ok((&text[..length], length))
        }
        None => Err(UnknownValue::Variable(text[..length].into())),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use shimai_model::shell::quote;

    fn arguments(line: &str) -> Result<Words, UnknownValue> {
        let variables = Variables::from([("A".into(), "x y".into())]);
        let words = &statements(line).unwrap()[0].words;
        Ok(words.iter().map(|word| expand(word, &variables)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    #[test]
    fn words_expand_as_in_a_shell() {
        let line = "p $A \"${A}z\" '$A' n{1..2} ${B:-b} $role=Master #uname 2>&1 >log # comment";
        let expected = ["p", "x", "y", "x yz", "$A", "n1", "n2", "b", "$role=Master", "#uname"];
        assert_eq!(arguments(line).unwrap(), expected);
        assert_eq!(arguments("p a=$B").unwrap_err().to_string(), "$B");
        assert_eq!(arguments("p a=$(b; c)").unwrap_err().to_string(), "$(b;");
        assert_eq!(arguments("p a=<your address> b").unwrap(), ["p", "a=<your address>", "b"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(41), ..ProptestConfig::default() })]

        #[test]
        fn quoted_words_come_back_unchanged(words in prop::collection::vec("[ -~\u{e4}]{0,10}", 1..5)) {
            let line = words.iter().map(|word| quote(word)).collect::<Vec<_>>().join(" ");
            prop_assert_eq!(arguments(&line), Ok(words.clone()));
            prop_assert_eq!(plain_words(&line), Ok(words));
        }

        #[test]
        fn any_line_is_split_or_refused(line in "[ab1 \u{e4}$`'\"\\\\(){}<>;&|#=,.:-]{0,24}") {
            for word in statements(&line).unwrap_or_default().iter().flat_map(|it| &it.words) {
                prop_assert!(line.contains(word.as_str()) && !word.is_empty());
                let _ = (expand(word, &Variables::new()), expand_text(word, &Variables::new()));
            }
        }
    }
}
