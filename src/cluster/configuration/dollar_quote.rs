//! Reads the shell's `$'…'` quoting, in which `model::shell` prints values with control characters.

use std::iter::Peekable;
use std::str::Chars;

/// Reads the text after `$'`, and the closing quote. Returns `None` if that quote is missing.
pub(crate) fn read(characters: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut text = String::new();
    loop {
        match characters.next()? {
            '\'' => return Some(text),
            '\\' => match characters.next()? {
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                'e' => text.push('\x1b'),
                'x' => push_hexadecimal(&mut text, 'x', 2, characters),
                'u' => push_hexadecimal(&mut text, 'u', 4, characters),
                literal @ ('\\' | '\'' | '"') => text.push(literal),
                // As in a shell, an unknown escape stays as it is.
                other => text.extend(['\\', other]),
            },
            plain => text.push(plain),
        }
    }
}

fn push_hexadecimal(text: &mut String, letter: char, digits_max: usize, characters: &mut Peekable<Chars<'_>>) {
    let digits: String = std::iter::from_fn(|| characters.next_if(char::is_ascii_hexdigit)).take(digits_max).collect();
    match u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32) {
        Some(character) => text.push(character),
        None => text.extend(['\\', letter].into_iter().chain(digits.chars())),
    }
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn escapes_are_read_as_in_a_shell() {
        let read = |text: &str| read(&mut text.chars().peekable());
        assert_eq!(read(r"a\n\x41\u001b1\'\q\ud800' rest").as_deref(), Some("a\nA\x1b1'\\q\\ud800"));
        assert_eq!(read(r"open\'"), None);
    }

    proptest::proptest! {
            #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

            #[test]
            fn quoted_text_is_safe_and_reads_back(text in "[\\x00-\\x20'\\\\nux0-9\u{9b}\u{202e}]{0,16}") {
                let text = text + "\n";
    let quoted = shimai_model::shell::quote(&text);
                proptest::prop_assert!(!quoted.contains(shimai_model::text::is_unsafe));
                proptest::prop_assert_eq!(read(&mut quoted[2..].chars().peekable()), Some(text));
            }
        }
}
