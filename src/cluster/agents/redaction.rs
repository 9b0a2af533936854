//! Removes the parts of URLs that can be credentials from text for the log or the status. Programs often quote a URL that failed.

/// Removes the user, the password and the query from each URL with a host. HTTP loses its path too, where webhooks have their token.
#[must_use]
pub fn without_url_secrets(mut text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once("://") {
        let word = rest.split(|it: char| it.is_whitespace() || "\"<>`".contains(it)).next().unwrap_or_default();
        let url = word.trim_end_matches([':', ';', ',', '.', ')', '\'', '\\']);
        let (authority, target) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        let is_http = ["http", "https"].iter().any(|scheme| before.to_ascii_lowercase().ends_with(scheme));
        let start = target.find(|it| it == '?' || it == '#' || is_http && it == '/');
        shown.extend([before, "://", authority.rsplit('@').next().unwrap_or_default()]);
        match start.filter(|start| !authority.is_empty() && start + 1 < target.len()) {
            Some(start) => shown.extend([&target[..=start], "…"]),
            None => shown.push_str(target),
        }
        text = &rest[url.len()..];
    }
    shown + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_keeps_its_host_and_loses_what_can_be_a_credential() {
        for (text, expected) in [
            ("http://web:81/health?token=hush: refused", "http://web:81/…: refused"),
            ("'HTTPS://me:hu@sh@[::1]/hooks/hush' or \"http://a?hush\"", "'HTTPS://[::1]/…' or \"http://a?…\""),
            ("postgres://me:hush@db/shop?password=hush", "postgres://db/shop?…"),
        ] {
            assert_eq!([text, expected].map(without_url_secrets), [expected; 2]);
        }
        for text in ["", "://", "http://web/", "s3://vault/data/000001: full", "nbd+unix:///data@a?socket=/run/ä"] {
            assert_eq!(without_url_secrets(text), text);
        }
    }
}
