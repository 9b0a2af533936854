//! Splits a list into pages.

use std::collections::BTreeMap;

use tonic::Status;

/// A token names the first handle of its page, so that a deletion between two pages skips no other entry.
const TOKEN_PREFIX: &str = "from:";

/// Returns a page of the entries, which are sorted by handle, and the token of the next page. The last token is empty.
pub(super) fn page<T>(mut all: BTreeMap<String, T>, token: &str, max_entries: i32) -> Result<(Vec<T>, String), Status> {
    let count = match usize::try_from(max_entries) {
        Ok(0) => usize::MAX,
        Ok(count) => count,
        Err(_) => return Err(Status::invalid_argument("max_entries must not be negative")),
    };
    let first = token.strip_prefix(TOKEN_PREFIX).or(token.is_empty().then_some(""));
    let first = first.ok_or_else(|| Status::aborted("the starting_token is invalid; start again without one"))?;
    let mut rest = all.split_off(first).into_iter();
    let entries = rest.by_ref().take(count).map(|(_, entry)| entry).collect();
    Ok((entries, rest.next().map(|(handle, _)| format!("{TOKEN_PREFIX}{handle}")).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_between_pages_skip_no_other_entry() {
        let list = |names: &str| names.chars().map(|name| (name.to_string(), name)).collect();
        let (first, token) = page(list("abcde"), "", 2).unwrap();
        assert_eq!(first, ['a', 'b']);
        assert_eq!(page(list("de"), &token, 2).unwrap(), (vec!['d', 'e'], String::new()));
        assert_eq!(page(list("a"), "1", 0).unwrap_err().code(), tonic::Code::Aborted);
    }
}
