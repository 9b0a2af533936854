//! Escapes text from agents, attributes and names, so that a terminal, a log or an XML parser takes it as text,
//! and lays it out in tables.
//!
//! An unsafe character is written as `\u001b`. JSON has the same notation, so escaping a JSON document keeps its meaning.

use std::fmt::Write;

use unicode_width::UnicodeWidthStr;

/// True for a character that a terminal or a log viewer acts on: a control character other than the tab, a Unicode line
/// separator, or a change of the writing direction.
#[must_use]
pub fn is_unsafe(character: char) -> bool {
    character.is_control() && character != '\t'
        || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes every unsafe character except the newline. Use it for whole outputs.
#[must_use]
pub fn printable(text: &str) -> String {
    escape_if(text, |character| character != '\n' && is_unsafe(character))
}

/// Escapes every unsafe character, including the newline. Use it for a value that becomes part of a line.
#[must_use]
pub fn single_line(text: &str) -> String {
    escape_if(text, is_unsafe)
}

/// Escapes an XML attribute value or text node.
///
/// A parser reads back the same text, except for the characters that XML 1.0 cannot hold: those become U+FFFD.
#[must_use]
pub fn xml(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&apos;"),
            '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}' => {
                escaped.push(char::REPLACEMENT_CHARACTER);
            }
            // In an attribute, a parser would turn a literal tab or newline into a space.
            _ if character == '\t' || is_unsafe(character) => _ = write!(escaped, "&#{};", u32::from(character)),
            _ => escaped.push(character),
        }
    }
    escaped
}

/// Aligns rows under a header. Control characters in the cells are escaped.
#[must_use]
pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let escape = |cell: String| printable(&cell).replace('\n', " ");
    let rows: Vec<[String; N]> =
        std::iter::once(header.map(str::to_owned)).chain(rows).map(|row| row.map(escape)).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].width()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| cell.clone() + &" ".repeat(width + 2 - cell.width()));
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn escape_if(text: &str, needs_escape: impl Fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if needs_escape(character) { push_escape(&mut escaped, character) } else { escaped.push(character) }
    }
    escaped
}

fn push_escape(text: &mut String, character: char) {
    match character {
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        _ => _ = write!(text, "\\u{:04x}", u32::from(character)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_become_text() {
        let text = "a\x1b[2J\r\n\u{9b}\u{202e}\t日本";
        assert_eq!(printable(text), "a\\u001b[2J\\r\n\\u009b\\u202e\t日本");
        assert_eq!(single_line(text), "a\\u001b[2J\\r\\n\\u009b\\u202e\t日本");
        assert_eq!(xml(text), "a\u{fffd}[2J&#13;&#10;&#155;&#8238;&#9;日本");
        assert_eq!(xml("<a b='&\">"), "&lt;a b=&apos;&amp;&quot;&gt;");
    }

    #[test]
    fn no_unsafe_character_survives_and_escaping_twice_changes_nothing() {
        let all: String = ('\0'..='\u{ffff}').collect();
        let line = single_line(&all);
        assert!(!line.contains(is_unsafe) && !xml(&all).contains(is_unsafe));
        assert_eq!(single_line(&line), line);
        assert_eq!(printable(&all).matches(is_unsafe).collect::<String>(), "\n");
    }

    #[test]
    fn table_aligns_wide_characters_and_escapes_control_characters() {
        let rows = [["日本", "a"], ["x", "\x1b[2J"]].map(|row| row.map(str::to_owned));
        let text = table(["A", "B"], rows.into_iter());
        assert!(text.starts_with("A     B\n日本  a\nx     "), "{text}");
        assert!(!text.contains('\x1b'), "{text}");
    }
}
