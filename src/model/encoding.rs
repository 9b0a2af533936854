//! Decodes the text that users save or paste: UTF-8, or UTF-16 with a byte order mark. No other encoding is guessed.

use std::fmt;

/// A line has bytes that are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotText {
    /// The line, counted from 1.
    pub line: usize,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line } = self;
        write!(f, "line {line} is not UTF-8 text; save the file as UTF-8")
    }
}

impl std::error::Error for NotText {}

/// The result of [`decode`].
///
/// Most callers want [`Self::into_text`]. A format whose comments may have any bytes parses [`Self::lossy`], and checks only
/// the parts that it uses.
pub struct Decoded {
    text: String,
    has_errors: bool,
}

/// Decodes the bytes of a file, and removes its byte order mark.
#[must_use]
pub fn decode(bytes: &[u8]) -> Decoded {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    Decoded { text: text.into_owned(), has_errors }
}

impl Decoded {
    /// The text, with U+FFFD in place of the bytes that could not be decoded.
    #[must_use]
    pub fn lossy(&self) -> &str {
        &self.text
    }

    /// Whether bytes were replaced in this part of [`Self::lossy`].
    #[must_use]
    pub fn has_errors_in(&self, part: &str) -> bool {
        self.has_errors && part.contains(char::REPLACEMENT_CHARACTER)
    }

    /// Checks parts of [`Self::lossy`], each with its line number.
    ///
    /// # Errors
    /// A part has replaced bytes, or a NUL, as binary files and UTF-16 without a byte order mark do.
    pub fn check<'a>(&self, mut parts: impl Iterator<Item = (usize, &'a str)>) -> Result<(), NotText> {
        let invalid = parts.find(|(_, part)| self.has_errors_in(part) || part.contains('\0'));
        invalid.map_or(Ok(()), |(line, _)| Err(NotText { line }))
    }

    /// The whole text.
    ///
    /// # Errors
    /// A line fails [`Self::check`].
    pub fn into_text(self) -> Result<String, NotText> {
        self.check((1..).zip(self.text.lines()))?;
        Ok(self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_removed() {
        let text = "\u{feff}同期\r\n\u{fffd}";
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for bytes in [text.into(), text[3..].into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).into_text().as_deref(), Ok(&text[3..]));
        }
    }

    #[test]
    fn other_encodings_are_refused_with_the_line() {
        let latin_1 = b"a\nK\xe4se";
        let shift_jis = b"a\n\x93\xaf\x8a\xfa";
        let utf16_without_mark = b"\n\0a\0";
        for bytes in [&latin_1[..], shift_jis, utf16_without_mark] {
            assert_eq!(decode(bytes).into_text(), Err(NotText { line: 2 }));
        }
    }
}
