//! Patterns for paths, as a shell has them: `*`, `?`, `[a-z]` and `[!a-z]`, none of which crosses a slash.

use glob::Pattern;

/// Whether the whole path matches. It takes no more steps than the product of both lengths, however many stars there are.
#[must_use]
pub fn matches(pattern: &str, path: &str) -> bool {
    let parts = pattern.split('/');
    let names = path.split('/');
    parts.clone().count() == names.clone().count() && parts.zip(names).all(|(part, name)| matches_name(part, name))
}

fn matches_name(pattern: &str, name: &str) -> bool {
    compile(pattern).is_some_and(|pattern| pattern.matches(name))
}

/// Compiles the pattern of one path component. `None` if it has an empty set, which matches nothing.
///
/// Every text is a valid pattern, so the forms that the `glob` crate refuses are rewritten: repeated stars, and a
/// bracket that is not closed.
fn compile(pattern: &str) -> Option<Pattern> {
    let mut text = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        match character {
            '*' if text.ends_with('*') => {}
            '[' => match characters.as_str().split_once(']') {
                None => text.push_str("[[]"),
                Some(("", _)) => return None,
                Some((set, rest)) => {
                    text += &if set == "!" { "?".to_owned() } else { format!("[{set}]") };
                    characters = rest.chars();
                }
            },
            _ => text.push(character),
        }
    }
    Pattern::new(&text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_match_within_one_path_component() {
        for pattern in ["d/*.res", "d/?.?.res", "*/*", "d/[a-c].[!a].r*s*", "d/a.b.res"] {
            assert!(matches(pattern, "d/a.b.res"), "{pattern}");
        }
        for pattern in ["*.res", "d/*.cfg", "d/?.res", "d/[!a]*", "d/[a*", "d/*/*", "d/*.re", "d/a.b.res?"] {
            assert!(!matches(pattern, "d/a.b.res"), "{pattern}");
        }
    }

    #[test]
    fn every_text_is_a_valid_pattern() {
        for (pattern, name) in [("a**b", "axb"), ("[a*", "[ab"), ("[!]", "ä"), ("[*]*", "*a"), ("a]", "a]"), ("", "")]
        {
            assert!(matches(pattern, name), "{pattern}");
        }
        for (pattern, name) in [("**/b", "a/a/b"), ("[]a]", "a"), ("[b-a]", "a"), ("[**]", "a"), ("", "a")] {
            assert!(!matches(pattern, name), "{pattern}");
        }
    }

    #[test]
    fn many_stars_do_not_take_for_ever() {
        assert!(!matches(&format!("{}b", "*a".repeat(100)), &"a".repeat(255)));
        assert!(matches(&"*".repeat(100_000), "a"));
    }
}
