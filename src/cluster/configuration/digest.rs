//! Pacemaker-compatible parameter digests, which show that a service runs with parameters other than the configured
//! ones.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use md5::{Digest, Md5};

/// The MD5 digest of an agent's parameters. For a recurring operation, pass its `timeout`, which is part of the digest.
#[must_use]
pub fn of(parameters: &BTreeMap<String, String>, timeout: Option<Duration>) -> String {
    let mut all = parameters.clone();
    if let Some(timeout) = timeout {
        all.insert("CRM_meta_timeout".into(), timeout.as_millis().to_string());
    }
    let mut text = String::from(" <parameters");
    for (name, value) in &all {
        let _ = write!(text, " {name}=\"{}\"", escape(value));
    }
    text.push_str("/>\n");
    hex::encode(Md5::digest(text.as_bytes()))
}

fn escape(value: &str) -> String {
    value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values come from operation histories that Pacemaker 2.1.5 wrote.
    #[test]
    fn digests_are_pacemakers() {
        let none = BTreeMap::new();
        let two = BTreeMap::from([("zeta".into(), "7".into()), ("alpha".into(), "x y".into())]);
        let timeout = Some(Duration::from_secs(20));
        assert_eq!(of(&none, None), "f2317cad3d54cec5d7d7aa7d0bf35cf8");
        assert_eq!(of(&none, timeout), "4811cef7f7f94e3a35a70be7916cb2fd");
        assert_eq!(of(&two, None), "882a86ae827211c97a81cab889774343");
        assert_eq!(of(&two, timeout), "d681dfc348062b86f6369c3117b90e0f");
    }
}
