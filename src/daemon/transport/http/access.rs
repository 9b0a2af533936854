//! Access control for the HTTP port: the `Host` check, and Basic authentication (RFC 7617) for viewers and operators.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::http::uri::Authority;
use sha2::{Digest, Sha256};
use shimai_backup::key_file;
use shimai_model::encoding::NotText;
use subtle::ConstantTimeEq;

/// The minimum password length. Failed attempts are not limited, because that would let an attacker lock out an
/// operator, so a password must withstand many guesses.
const PASSWORD_CHARACTERS_MIN: usize = 16;

#[derive(Debug, thiserror::Error)]
pub(super) enum UsersError {
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error("it contains passwords and is readable by all users; run chmod o= on it")]
    Open,
    #[error("line {0}: expected `viewer NAME:PASSWORD` or `operator NAME:PASSWORD`")]
    Line(usize),
    #[error("line {0}: a password must have at least {PASSWORD_CHARACTERS_MIN} characters")]
    Short(usize),
    #[error(transparent)]
    Encoding(#[from] NotText),
}

#[derive(Clone, Debug)]
pub(super) struct HttpUser {
    pub(super) name: String,
    pub(super) is_operator: bool,
}

/// The HTTP users, each stored with the SHA-256 digest of `NAME:PASSWORD` so that comparisons take constant time.
#[derive(Default)]
pub(super) struct HttpUsers(Vec<([u8; 32], HttpUser)>);

impl HttpUsers {
    pub(super) fn read(path: &Path) -> Result<Self, UsersError> {
        if path.metadata()?.permissions().mode() & 0o006 != 0 {
            return Err(UsersError::Open);
        }
        Self::parse(&key_file::read(path)?)
    }

    fn parse(text: &str) -> Result<Self, UsersError> {
        let lines =
            (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
        let users = lines.map(|(number, line)| {
            // `key_file` has not checked what follows ` #`, but here that is a part of the password.
            if line.contains([char::REPLACEMENT_CHARACTER, '\0']) {
                return Err(NotText { line: number }.into());
            }
            let (role, rest) = line.split_once(char::is_whitespace).ok_or(UsersError::Line(number))?;
            let is_operator = role.eq_ignore_ascii_case("operator");
            if !is_operator && !role.eq_ignore_ascii_case("viewer") {
                return Err(UsersError::Line(number));
            }
            let (name, password) = rest.trim().split_once(':').ok_or(UsersError::Line(number))?;
            if password.chars().count() < PASSWORD_CHARACTERS_MIN {
                return Err(UsersError::Short(number));
            }
            Ok((Sha256::digest(rest.trim()).into(), HttpUser { name: name.into(), is_operator }))
        });
        users.collect::<Result<_, _>>().map(Self)
    }

    /// Returns the user whose credentials match this `Authorization` header.
    pub(super) fn find(&self, header: &str) -> Option<HttpUser> {
        let (_, encoded) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
        let presented = Sha256::digest(BASE64_STANDARD.decode(encoded.trim()).ok()?);
        self.0.iter().find(|(known, _)| known[..].ct_eq(&presented).into()).map(|(_, user)| user.clone())
    }
}

/// Whether the `Host` header is an IP address, `localhost` or one of `names`.
///
/// This prevents DNS rebinding, where a hostile site points its own name at this node and reads from it through a
/// visitor's browser. That is not possible with an IP address.
pub(super) fn is_own_host<'a>(header: &str, names: impl Iterator<Item = &'a str>) -> bool {
    let Ok(authority) = header.parse::<Authority>() else { return false };
    let host = authority.host();
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || names.chain(["localhost"]).any(|it| it.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_error_names_the_line_but_not_the_password() {
        for (text, why) in [
            ("# all\n\nadmin a:hush", "line 3: expected `viewer"),
            ("viewer hush", "line 1: expected `viewer"),
            ("viewer a:hush", "16"),
        ] {
            let error = HttpUsers::parse(text).err().unwrap().to_string();
            assert!(error.contains(why) && !error.contains("hush"), "{error}");
        }
    }

    #[test]
    fn encodings_line_ends_and_blanks_do_not_change_the_users() {
        const CREDENTIALS: &str = "otto:sixteen #characters: \u{e4}";
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| std::fs::write(&file, bytes).map(|()| HttpUsers::read(file.path())).unwrap();
        for start in ["operator\t", " Operator \t ", "# all\roperator\u{a0}", "\r\noperator\u{3000}"] {
            let text = format!("\u{feff}{start}{CREDENTIALS} \r\n");
            for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
                let user = read(&bytes).unwrap().find(&format!("Basic {}", BASE64_STANDARD.encode(CREDENTIALS)));
                assert!(user.is_some_and(|it| it.is_operator && it.name == "otto"), "{text:?}");
            }
        }
        for bytes in [b"# \xe4\nviewer a:sixteen-characters--\xe4", b"# \xe4\nviewer a:sixteen-characters #\xe4"] {
            assert_eq!(read(bytes).err().unwrap().to_string(), NotText { line: 2 }.to_string());
        }
    }

    #[test]
    fn host_header_must_be_an_address_or_a_known_name() {
        let is_own = |header: &&str| is_own_host(header, ["alpha"].into_iter());
        assert!(["Alpha", "alpha:9942", "localhost", "10.0.0.1:80", "[::1]:80"].iter().all(is_own));
        assert!(!["", "alpha.example", "10.0.0.1.example", "alpha@example", "alpha/x"].iter().any(is_own));
    }

    proptest::proptest! {
        #[test]
        fn random_credentials_are_rejected(header in "(Basic )?[ -~]{0,40}", file in "((viewer|operator) )?\\PC{0,40}") {
            proptest::prop_assert!(HttpUsers::parse(&file).ok().and_then(|users| users.find(&header)).is_none());
        }
    }
}
