//! The parts of an NBD URI that may hold any byte: the name of an export and the path of a socket.
//!
//! `nbd+unix:///EXPORT?socket=PATH` and `nbd://HOST:PORT/EXPORT`; in both parts everything but letters, digits, `-._~` and
//! `/` is written as `%XX`, so that a blank, a `?` or a `%` of a name stays part of it. libnbd and qemu read it so.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The ASCII characters that are written as `%XX`.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

/// Percent-encodes `text` for use in an NBD URI.
#[must_use]
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Percent-decodes part of a URI. `None` if an escape is malformed or the result is not UTF-8.
#[must_use]
pub fn unescaped(part: &str) -> Option<String> {
    // The library would copy a malformed escape unchanged.
    let starts_with_two_digits = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !part.split('%').skip(1).all(starts_with_two_digits) {
        return None;
    }
    percent_decode_str(part).decode_utf8().ok().map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_round_trips_and_rejects_bad_escapes() {
        for (text, part) in [
            ("data/1", "data/1"),
            ("/run/shimai/data.nbd", "/run/shimai/data.nbd"),
            ("my disk?100%", "my%20disk%3F100%25"),
            ("größe#+&=", "gr%C3%B6%C3%9Fe%23%2B%26%3D"),
        ] {
            assert_eq!(escaped(text), part);
            assert_eq!(unescaped(part).as_deref(), Some(text));
        }
        for broken in ["%", "%2", "%zz", "%ff"] {
            assert_eq!(unescaped(broken), None, "{broken}");
        }
    }
}
