//! Reads the small text files that hold keys and credentials, as editors and shells of any system save them.

use std::io;
use std::path::Path;

use shimai_io::files;
use shimai_model::encoding::{self, Decoded};

/// Reads a file as text with Unix line ends. Its comments may have any bytes.
pub fn read(path: &Path) -> io::Result<String> {
    text_of(&encoding::decode(&files::read(path)?))
}

pub(super) fn text_of(decoded: &Decoded) -> io::Result<String> {
    // Files that were joined with `cat` have a byte order mark in the middle.
    let text = decoded.lossy().replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n");
    decoded.check(lines(&text)).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(text)
}

/// The lines that have more than a comment, without it and with their numbers.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().map(|line| {
        let is_comment = |at: &usize| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
        line[..line.match_indices(['#', ';']).map(|(at, _)| at).find(is_comment).unwrap_or(line.len())].trim()
    });
    (1..).zip(lines).filter(|(_, line)| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_line_ends_and_comments_do_not_change_the_lines() {
        let text = "\u{feff}# note\r\n a#b ; note\r\rc";
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            let text = text_of(&encoding::decode(&bytes)).unwrap();
            assert_eq!(lines(&text).collect::<Vec<_>>(), [(2, "a#b"), (4, "c")]);
        }
    }

    #[test]
    fn latin_1_is_allowed_only_in_comments() {
        assert!(text_of(&encoding::decode(b"# \xe4\na ; \xe4")).is_ok());
        let error = text_of(&encoding::decode(b"# \xe4\na\xe4")).unwrap_err();
        assert_eq!(error.to_string(), "line 2 is not UTF-8 text; save the file as UTF-8");
    }
}
