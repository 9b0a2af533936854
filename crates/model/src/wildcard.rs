//! Patterns for paths, as a shell has them: `*`, `?`, `[a-z]` and `[!a-z]`, none of which crosses a slash.

/// Whether the whole path matches. It takes no more steps than the product of both lengths, however many stars there are.
#[must_use]
pub fn matches(pattern: &str, path: &str) -> bool {
    let (parts, names) = (pattern.split('/'), path.split('/'));
    parts.clone().count() == names.clone().count() && parts.zip(names).all(|(part, name)| matches_name(part, name))
}

fn matches_name(mut pattern: &str, mut name: &str) -> bool {
    // The backtracking point: the pattern after the last star, and the part of the name that the star has not consumed.
    // Backtracking to an earlier star never helps.
    let mut star = None;
    loop {
        if let Some(rest) = pattern.strip_prefix('*') {
            (pattern, star) = (rest, Some((rest, name)));
        } else if pattern.is_empty() && name.is_empty() {
            return true;
        } else if let Some(rests) = match_one(pattern, name) {
            (pattern, name) = rests;
        } else {
            let Some((rest, (_, left))) = star.and_then(|(rest, left)| Some((rest, split_first(left)?))) else {
                return false;
            };
            (pattern, name, star) = (rest, left, Some((rest, left)));
        }
    }
}

/// Matches the first character of `name` against the first element of `pattern`, and returns the rest of both.
fn match_one<'p, 'n>(pattern: &'p str, name: &'n str) -> Option<(&'p str, &'n str)> {
    let ((first, rest), (head, tail)) = (split_first(pattern)?, split_first(name)?);
    match (first == '[').then(|| rest.split_once(']')).flatten() {
        Some((set, rest)) => is_in_set(set, head).then_some((rest, tail)),
        None => (first == '?' || first == head).then_some((rest, tail)),
    }
}

fn split_first(text: &str) -> Option<(char, &str)> {
    let mut characters = text.chars();
    Some((characters.next()?, characters.as_str()))
}

/// Whether `wanted` is in a bracket set such as `abc` or `a-z`. A leading `!` negates the set.
fn is_in_set(set: &str, wanted: char) -> bool {
    let (set, is_negated) = set.strip_prefix('!').map_or((set, false), |set| (set, true));
    let set: Vec<char> = set.chars().collect();
    let mut at = 0;
    let mut is_found = false;
    while let Some(&low) = set.get(at) {
        match (set.get(at + 1), set.get(at + 2)) {
            (Some('-'), Some(&high)) => {
                is_found |= (low..=high).contains(&wanted);
                at += 3;
            }
            _ => {
                is_found |= low == wanted;
                at += 1;
            }
        }
    }
    is_found != is_negated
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
    fn many_stars_do_not_take_for_ever() {
        assert!(!matches(&format!("{}b", "*a".repeat(100)), &"a".repeat(255)));
        assert!(matches(&"*".repeat(100_000), "a"));
    }
}
