//! Finds imports and words in Rust source that rustfmt has formatted.

/// A path that the code imports or refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Import {
    pub(crate) line: usize,
    /// The path relative to the searched root, as far as it is written.
    pub(crate) path: String,
}

impl Import {
    pub(crate) fn top_module(&self) -> &str {
        self.path.split("::").next().unwrap_or_default()
    }

    /// True if the path is `module` or is inside it.
    pub(crate) fn is_in(&self, module: &str) -> bool {
        self.path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
    }
}

/// Returns every path in `code` that starts with `root`, with import groups expanded.
pub(crate) fn imports(code: &str, root: &str) -> Vec<Import> {
    let mut found = Vec::new();
    for (at, _) in code.match_indices(root) {
        if !code[..at].ends_with(|c: char| is_word(c) || c == ':') {
            found.extend(expand(code, at + root.len(), ""));
        }
    }
    found
}

/// Expands the path or import group at byte `at`, prefixing each path with `above`.
pub(crate) fn expand(code: &str, at: usize, above: &str) -> Vec<Import> {
    if code[at..].starts_with('{') {
        return group_members(code, at).into_iter().flat_map(|member| expand(code, member, above)).collect();
    }
    let segment: String = code[at..].chars().take_while(|c| is_word(*c)).collect();
    let path = match (above, segment.as_str()) {
        // `self` in a group, and `*`, refer to the parent path.
        (_, "self" | "") => above.to_owned(),
        ("", _) => segment.clone(),
        _ => format!("{above}::{segment}"),
    };
    let after = at + segment.len();
    match code[after..].strip_prefix("::") {
        Some(_) if !segment.is_empty() => expand(code, after + 2, &path),
        _ => vec![Import { line: code[..at].matches('\n').count() + 1, path }],
    }
}

/// Returns the start offset of each direct member of the import group that opens at `open`.
fn group_members(code: &str, open: usize) -> Vec<usize> {
    let mut depth = 0_usize;
    let mut starts = Vec::new();
    let mut is_expected = true;
    for (offset, c) in code[open..].char_indices() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 1 => is_expected = true,
            c if depth == 1 && is_expected && is_word(c) => {
                starts.push(open + offset);
                is_expected = false;
            }
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    starts
}

/// Removes `//` comments, keeping the line numbers.
pub(crate) fn code_of(text: &str) -> String {
    let mut code = String::with_capacity(text.len());
    for line in text.lines() {
        let end = without_strings(line).find("//").unwrap_or(line.len());
        code.push_str(line.get(..end).unwrap_or_default());
        code.push('\n');
    }
    code
}

/// Replaces the contents of string literals with underscores, keeping the byte offsets.
pub(crate) fn without_strings(line: &str) -> String {
    let mut in_string = false;
    let mut escaped = false;
    let mut plain = String::with_capacity(line.len());
    for c in line.chars() {
        let is_inside = in_string && (c != '"' || escaped);
        if c == '"' && !escaped {
            in_string = !in_string;
        }
        escaped = in_string && c == '\\' && !escaped;
        match is_inside {
            true => plain.push_str(&"_".repeat(c.len_utf8())),
            false => plain.push(c),
        }
    }
    plain
}

/// Returns the code before the `tests` module, which is last in a file.
pub(crate) fn without_tests(code: &str) -> &str {
    code.find("#[cfg(test)]\nmod tests {").map_or(code, |at| &code[..at])
}

/// True if `line` contains `word` other than as part of a longer word.
pub(crate) fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        let begins = !word.starts_with(is_word) || !before.is_some_and(is_word);
        let ends = !word.ends_with(is_word) || !after.is_some_and(is_word);
        begins && ends
    })
}

pub(crate) fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
