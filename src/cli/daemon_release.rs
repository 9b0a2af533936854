//! Refuses a daemon that is older than release 0.5.0. Such a daemon can still run after its package was upgraded.

use anyhow::{Result, bail};
use shimai_control::{Request, Response, Verb};

use super::arguments::Common;

/// Fails if no daemon replies, or its release is too old.
pub(crate) fn check(common: &Common) -> Result<()> {
    let replies = super::backup::send_request(common, Request::new(Verb::Version, None))?;
    if replies.iter().any(|reply| matches!(reply, Response::Text(version) if is_too_old(version))) {
        bail!(shimai_api::ClientError::OldDaemon);
    }
    Ok(())
}

fn is_too_old(version: &str) -> bool {
    let minor = version.strip_prefix("shimaid 0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    minor.is_some_and(|minor| minor < 5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_0_5_0_are_too_old() {
        for version in ["shimaid 0.1.0", "shimaid 0.4.0"] {
            assert!(is_too_old(version), "{version}");
        }
        for version in ["shimaid 0.5.0", "shimaid 0.10.0", "shimaid 1.0.0"] {
            assert!(!is_too_old(version), "{version}");
        }
    }
}
