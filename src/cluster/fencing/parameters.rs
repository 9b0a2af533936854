//! The parameters of a fence agent, and the masking of secrets among them.
//!
//! A value that starts with `@/` names a file, which is read when the agent is called. The secret itself then appears
//! in no configuration, log or reply.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// What is shown instead of a secret.
const MASK: &str = "********";

/// Parameters by name. Printing them shows no secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceParameters(pub BTreeMap<String, String>);

impl fmt::Debug for FenceParameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.iter().map(|(name, value)| (name, mask_secret(name, value)))).finish()
    }
}

impl fmt::Display for FenceParameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (name, value)) in self.0.iter().enumerate() {
            let space = if index > 0 { " " } else { "" };
            write!(f, "{space}{name}={}", mask_secret(name, value))?;
        }
        Ok(())
    }
}

/// The value for display: masked if it is a secret, unless it only names a file.
#[must_use]
pub fn mask_secret<'a>(name: &str, value: &'a str) -> &'a str {
    if is_secret(name) && secret_file(value).is_none() { MASK } else { value }
}

/// Whether a parameter of this name holds a secret, such as a password or token.
#[must_use]
pub fn is_secret(name: &str) -> bool {
    let name = normalize(name);
    let is_program = name.ends_with("_script");
    let has = |part: &str| name.contains(part);
    !is_program
        && (has("passw") || has("secret") || has("token") || has("community") || has("apikey") || name.ends_with("_kg"))
}

/// The path of the file that holds the secret, if `value` has the form `@/PATH`.
#[must_use]
pub fn secret_file(value: &str) -> Option<&str> {
    value.strip_prefix('@').filter(|path| path.starts_with('/'))
}

/// Normalizes a parameter name to lower case with `_`, because agents treat `-` and `_` as equal.
pub(super) fn normalize(name: &str) -> String {
    name.replace('-', "_").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown() {
        let pairs =
            [("ip", "192.0.2.1"), ("passwd", "hunter2"), ("snmp-priv-passwd", "x"), ("password_script", "/bin/p")];
        let parameters = FenceParameters(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        let expected = "ip=192.0.2.1 passwd=******** password_script=/bin/p snmp-priv-passwd=********";
        assert_eq!(parameters.to_string(), expected);
        assert!(!format!("{parameters:?}").contains("hunter2"));
        assert_eq!(mask_secret("password", "@/etc/shimai/bmc"), "@/etc/shimai/bmc");
        assert_eq!(mask_secret("password", "@home"), MASK, "a secret that starts with @ is not a file name");
    }
}
