//! Quotes the words of a printed command, so that a shell reads each as one literal argument.

use crate::text::{is_unsafe, single_line};

/// The command line that runs `shimai` with these arguments.
#[must_use]
pub fn command(arguments: &[impl AsRef<str>]) -> String {
    format!("shimai {}", join(arguments))
}

/// Quotes each word, and separates the words by spaces.
#[must_use]
pub fn join(words: &[impl AsRef<str>]) -> String {
    Vec::from_iter(words.iter().map(|word| quote(word.as_ref()))).join(" ")
}

/// Quotes one word, if a shell would not read it literally.
///
/// `shlex` is not used, because it prints control characters as they are, and quotes every `name=value`.
#[must_use]
pub fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.:/=+,@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    // Leave an option's name unquoted for readability.
    match word.split_once('=') {
        Some((name, value)) if !name.is_empty() && name.chars().all(is_plain) => format!("{name}={}", enclose(value)),
        _ => enclose(word),
    }
}

/// Text with control characters gets `$'…'`, which is safe to print and reads back unchanged.
fn enclose(text: &str) -> String {
    if text.contains(is_unsafe) {
        return format!("$'{}'", single_line(&text.replace('\\', r"\\").replace('\'', r"\'")));
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_quoted_only_if_the_shell_needs_it() {
        let cases = [
            ("ip=192.0.2.1", "ip=192.0.2.1"),
            ("s3://vault/lab/data@1", "s3://vault/lab/data@1"),
            ("options=a b", "options='a b'"),
            ("it's", r"'it'\''s'"),
            ("", "''"),
            ("a=$HOME", "a='$HOME'"),
            ("a\nb", r"$'a\nb'"),
        ];
        for (argument, expected) in cases {
            assert_eq!(quote(argument), expected);
        }
    }

    #[test]
    fn path_with_a_semicolon_stays_one_argument() {
        assert_eq!(command(&["restore", "data", "/old; touch x #"]), "shimai restore data '/old; touch x #'");
    }
}
