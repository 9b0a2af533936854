//! What a fence agent is told, and which of it nobody else may read.
//!
//! A value that begins with `@/` names a file, which is read when the agent is called: the secret itself stands in no
//! configuration, no log and no answer.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// What is shown instead of a secret.
const MASK: &str = "********";

/// Parameters by name. Printing them shows no secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parameters(pub BTreeMap<String, String>);

impl fmt::Debug for Parameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.iter().map(|(name, value)| (name, shown(name, value)))).finish()
    }
}

impl fmt::Display for Parameters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (name, value)) in self.0.iter().enumerate() {
            let space = if index > 0 { " " } else { "" };
            write!(f, "{space}{name}={}", shown(name, value))?;
        }
        Ok(())
    }
}

/// The value as people may see it.
#[must_use]
pub fn shown<'a>(name: &str, value: &'a str) -> &'a str {
    if is_secret(name) && secret_file(value).is_none() { MASK } else { value }
}

/// Whether values of that name open doors.
#[must_use]
pub fn is_secret(name: &str) -> bool {
    let name = normal(name);
    let is_program = name.ends_with("_script");
    let has = |part: &str| name.contains(part);
    !is_program
        && (has("passw") || has("secret") || has("token") || has("community") || has("apikey") || name.ends_with("_kg"))
}

/// The file that the value is in, if it is in one.
#[must_use]
pub fn secret_file(value: &str) -> Option<&str> {
    value.strip_prefix('@').filter(|path| path.starts_with('/'))
}

/// Agents take `-` and `_` for the same.
pub(super) fn normal(name: &str) -> String {
    name.replace('-', "_").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_not_shown() {
        let pairs =
            [("ip", "192.0.2.1"), ("passwd", "hunter2"), ("snmp-priv-passwd", "x"), ("password_script", "/bin/p")];
        let parameters = Parameters(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        let expected = "ip=192.0.2.1 passwd=******** password_script=/bin/p snmp-priv-passwd=********";
        assert_eq!(parameters.to_string(), expected);
        assert!(!format!("{parameters:?}").contains("hunter2"));
        assert_eq!(shown("password", "@/etc/shimai/bmc"), "@/etc/shimai/bmc");
        assert_eq!(shown("password", "@home"), MASK, "no file: the secret begins like that");
    }
}
