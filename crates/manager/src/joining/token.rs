//! What lets one node join, once, and for a short time.
//!
//! It is one line that a person carries from a member to the new node, and as good as a key as long as it lasts:
//!
//! ```text
//! shimai-join/1/ADDRESS,ADDRESS/AUTHORITY/SECRET/PACE/SUM
//! ```
//!
//! AUTHORITY is the fingerprint of the cluster's authority, by which the new node knows that it talks to the right cluster. PACE says how
//! patient members are with each other, which must be the same everywhere. SUM is over all that is before it: a line that was not copied whole
//! is told as such.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use thiserror::Error;

const PREFIX: &str = "shimai-join/1/";

/// What lets a node join. Shown by `Display`, read by `FromStr`; nobody else may see it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub(super) addresses: Vec<SocketAddr>,
    pub(super) authority: String,
    pub(super) secret: String,
    pub(super) is_tight: bool,
}

/// What PACE says.
const PACES: [&str; 2] = ["ordinary", "tight"];

impl Token {
    /// Whether members of the cluster lose patience early.
    #[must_use]
    pub fn is_tight(&self) -> bool {
        self.is_tight
    }

    /// Where the member is reached that has made it.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }
}

/// Why a line is no token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// It is something else.
    #[error("invalid token: a token starts with {PREFIX}")]
    Foreign,
    /// Something is missing, or changed.
    #[error("the token is incomplete; copy the whole line")]
    Incomplete,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        let pace = PACES[usize::from(self.is_tight)];
        let text = format!("{PREFIX}{}/{}/{}/{pace}", addresses.join(","), self.authority, self.secret);
        write!(f, "{text}/{:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(line: &str) -> Result<Self, TokenError> {
        let line = line.trim();
        let rest = line.strip_prefix(PREFIX).ok_or(TokenError::Foreign)?;
        let (text, sum) = line.rsplit_once('/').ok_or(TokenError::Incomplete)?;
        let parts: Vec<&str> = rest.split('/').collect();
        let &[addresses, authority, secret, pace, _] = &parts[..] else { return Err(TokenError::Incomplete) };
        let addresses = addresses.split(',').map(str::parse).collect::<Result<Vec<SocketAddr>, _>>();
        if sum != format!("{:08x}", crc32c::crc32c(text.as_bytes())) {
            return Err(TokenError::Incomplete);
        }
        let addresses = addresses.map_err(|_| TokenError::Incomplete)?;
        let is_tight = PACES.iter().position(|known| *known == pace).ok_or(TokenError::Incomplete)? == 1;
        Ok(Self { addresses, authority: authority.to_owned(), secret: secret.to_owned(), is_tight })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_one_line_that_is_read_whole_or_not_at_all() {
        let addresses = vec!["192.0.2.1:7790".parse().unwrap(), "[2001:db8::1]:7790".parse().unwrap()];
        let token = Token { addresses, authority: "ab12".into(), secret: "cd34".into(), is_tight: true };
        let line = token.to_string();
        assert!(line.starts_with("shimai-join/1/192.0.2.1:7790,[2001:db8::1]:7790/ab12/cd34/tight/"), "{line}");
        assert_eq!(format!(" {line}\n").parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains("cd34"));
        for cut in PREFIX.len()..line.len() {
            assert_eq!(line[..cut].parse::<Token>(), Err(TokenError::Incomplete), "{cut}");
        }
        assert_eq!("shimai-join/2/x".parse::<Token>(), Err(TokenError::Foreign));
    }

    proptest::proptest! {
        #[test]
        fn any_line_with_a_good_sum_is_refused_or_comes_back(rest in r"(192\.0\.2\.1:7|\PC{0,4})(/\PC{0,4}){1,3}/tight") {
            let text = format!("{PREFIX}{rest}");
            if let Ok(token) = format!("{text}/{:08x}", crc32c::crc32c(text.as_bytes())).parse::<Token>() {
                proptest::prop_assert_eq!(token.to_string().parse(), Ok(token));
            }
        }
    }
}
