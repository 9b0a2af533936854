//! `wait-connect` and `wait-sync` as in DRBD's tools, where the timeout depends on how this node went down.
//!
//! A node that crashed as Primary without its peer is unlikely to find it now, and an Outdated peer has no data that
//! this node lacks. The daemon reports which case the metadata shows, and the `startup` section sets the timeouts.

use std::time::{Duration, Instant};

use shimai_config::Startup;
use shimai_control::status::{Parting, ResourceStatus};
use shimai_control::{Request, Response, Verb};

use super::{OptionError, Tool, ToolError, arguments, option, run_shimai, shell};
use crate::arguments::{Common, Target};
use crate::client::{ClientError, send_request};

/// The `startup` options given on the command line. A timeout of 0 seconds means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WaitOptions {
    wfc: Option<u64>,
    degraded: Option<u64>,
    peer_outdated: Option<u64>,
    after_sb: Option<bool>,
}

impl WaitOptions {
    /// Parses the options of a wait command.
    pub(super) fn parse(command: &str, options: &[String]) -> Result<Self, OptionError> {
        let mut overrides = Self::default();
        for argument in options {
            match option(argument) {
                Some(("wfc-timeout", Some(value))) => overrides.wfc = Some(seconds(value)?),
                Some(("degr-wfc-timeout", Some(value))) => overrides.degraded = Some(seconds(value)?),
                Some(("outdated-wfc-timeout", Some(value))) => overrides.peer_outdated = Some(seconds(value)?),
                Some(("wait-after-sb", None | Some("yes"))) => overrides.after_sb = Some(true),
                Some(("wait-after-sb", Some("no"))) => overrides.after_sb = Some(false),
                _ => return Err(OptionError::NotForWaiting { command: command.into(), argument: argument.clone() }),
            }
        }
        Ok(overrides)
    }
}

fn seconds(value: &str) -> Result<u64, OptionError> {
    value.parse().map_err(|_| OptionError::InvalidSeconds { value: value.into() })
}

/// The timeouts for waiting for a peer: `wfc-timeout`, `degr-wfc-timeout` (`degraded`) and `outdated-wfc-timeout`. `None`
/// means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WaitTimeouts {
    wfc: Option<Duration>,
    degraded: Option<Duration>,
    peer_outdated: Option<Duration>,
    /// True to keep waiting while the resource is StandAlone.
    after_sb: bool,
}

impl From<&Startup> for WaitTimeouts {
    fn from(startup: &Startup) -> Self {
        Self {
            wfc: startup.wfc_timeout,
            degraded: startup.degr_wfc_timeout,
            peer_outdated: startup.outdated_wfc_timeout,
            after_sb: startup.wait_after_sb,
        }
    }
}

impl WaitTimeouts {
    /// Applies the command-line options. `--wfc-timeout` also replaces the timeouts that were not given, and no timeout
    /// exceeds the ordinary one.
    fn with_overrides(self, overrides: WaitOptions) -> Self {
        let limit = |seconds| Some(Duration::from_secs(seconds)).filter(|limit| !limit.is_zero());
        let wfc = overrides.wfc.map_or(self.wfc, limit);
        let at_most_wfc = |own: Option<u64>, configured| {
            let own = own.or(overrides.wfc).map_or(configured, limit);
            own.into_iter().chain(wfc).min()
        };
        Self {
            wfc,
            degraded: at_most_wfc(overrides.degraded, self.degraded),
            peer_outdated: at_most_wfc(overrides.peer_outdated, self.peer_outdated),
            after_sb: overrides.after_sb.unwrap_or(self.after_sb),
        }
    }

    /// Returns the timeout for these resources: the longest that applies to any of their volumes.
    fn limit(self, statuses: &[ResourceStatus]) -> Option<Duration> {
        let volumes = statuses.iter().flat_map(|status| &status.peers).flat_map(|peer| &peer.volumes);
        let limits = volumes.map(|volume| match volume.parting {
            Parting::Ordinary => self.wfc,
            Parting::Alone => self.degraded,
            Parting::PeerOutdated => self.peer_outdated,
        });
        limits.reduce(|longest, limit| Some(longest?.max(limit?))).unwrap_or(self.wfc)
    }
}

/// Waits for each target in turn. All timeouts count from the start of the first wait.
pub(super) fn wait(
    tool: Tool,
    command: &str,
    overrides: WaitOptions,
    command_line: &[String],
    targets: &[String],
) -> Result<u8, ToolError> {
    let started = Instant::now();
    let common = arguments(command_line.to_vec())?.common;
    let waits = match tool {
        Tool::Drbdadm => shell::wait_timeouts(&common, targets)?,
        Tool::Drbdsetup | Tool::OfManager(_) => {
            let unconfigured = |target: &String| Ok((shell::parse_target(&common, target)?, WaitTimeouts::default()));
            targets.iter().map(unconfigured).collect::<Result<_, _>>()?
        }
    };
    let mut highest = 0;
    for (target, configured) in waits {
        let timeouts = configured.with_overrides(overrides);
        let left = |limit: Duration| limit.saturating_sub(started.elapsed());
        // If the status request fails, the wait command reports the error.
        let statuses = statuses(&common, &target, timeouts.wfc.map(left)).unwrap_or_default();
        let mut command_line = command_line.to_vec();
        if let Some(limit) = timeouts.limit(&statuses) {
            // Round up to whole seconds.
            let seconds = left(limit).as_millis().div_ceil(1000).max(1);
            command_line.extend(["--timeout".to_owned(), seconds.to_string()]);
        }
        command_line.push(command.to_owned());
        command_line.extend(timeouts.after_sb.then(|| "--wait-after-sb".to_owned()));
        command_line.push(target.to_string());
        highest = highest.max(run_shimai(command_line));
    }
    Ok(highest)
}

fn statuses(common: &Common, target: &Target, limit: Option<Duration>) -> Result<Vec<ResourceStatus>, ClientError> {
    let mut request = Request::new(Verb::Status, target.resource.as_deref());
    request.volume = target.volume;
    let mut replies = send_request(&common.socket(), request, limit)?;
    while let Some(response) = replies.next_response()? {
        if let Response::Status(statuses) = response {
            return Ok(statuses);
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds a status with one volume for each of `partings`.
    fn status_with(partings: &[Parting]) -> ResourceStatus {
        let volume = |parting: &Parting| json!({"number": 0, "replication": "WFConnection", "peer_disk": "DUnknown", "parting": parting});
        serde_json::from_value(json!({
            "name": "data", "node_name": "alpha", "node_id": 0, "role": "Secondary", "write_ordering": "flush",
            "peers": [{"name": "bravo", "node_id": 1, "connection": "WFConnection", "role": "Unknown",
                "volumes": partings.iter().map(volume).collect::<Vec<_>>()}]
        }))
        .unwrap()
    }

    const CONFIGURED: WaitTimeouts = WaitTimeouts {
        wfc: Some(Duration::from_secs(60)),
        degraded: Some(Duration::from_secs(20)),
        peer_outdated: Some(Duration::from_secs(10)),
        after_sb: false,
    };

    #[test]
    fn wait_timeout_depends_on_how_the_node_went_down() {
        use Parting::{Alone, Ordinary, PeerOutdated};
        let overrides = |line: &str| {
            let command_line: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            WaitOptions::parse("wait-connect", &command_line).unwrap()
        };
        let for_ever = WaitTimeouts::default();
        for (timeouts, line, partings, expected) in [
            (CONFIGURED, "", &[Ordinary][..], Some(60)),
            (CONFIGURED, "", &[Alone], Some(20)),
            (CONFIGURED, "", &[PeerOutdated], Some(10)),
            (CONFIGURED, "", &[PeerOutdated, Alone], Some(20)),
            // The status has no volumes.
            (CONFIGURED, "", &[], Some(60)),
            (CONFIGURED, "--wfc-timeout=90", &[Alone], Some(90)),
            (CONFIGURED, "--wfc-timeout=5", &[PeerOutdated], Some(5)),
            (CONFIGURED, "--degr-wfc-timeout=0", &[Alone], Some(60)),
            (CONFIGURED, "--degr-wfc-timeout=30", &[PeerOutdated], Some(10)),
            (CONFIGURED, "--wfc-timeout=0", &[Ordinary], None),
            (for_ever, "", &[Alone], None),
            (for_ever, "--degr-wfc-timeout=7", &[Alone], Some(7)),
            (for_ever, "--degr-wfc-timeout=7", &[Alone, Ordinary], None),
        ] {
            let limit = timeouts.with_overrides(overrides(line)).limit(&[status_with(partings)]);
            assert_eq!(limit.map(|limit| limit.as_secs()), expected, "{line:?} {partings:?}");
        }
        assert!(CONFIGURED.with_overrides(overrides("--wait-after-sb")).after_sb);
        let timeouts_for = WaitTimeouts { after_sb: true, ..CONFIGURED };
        assert!(
            timeouts_for.with_overrides(overrides("")).after_sb
                && !timeouts_for.with_overrides(overrides("--wait-after-sb=no")).after_sb
        );
    }

    #[test]
    fn invalid_wait_option_is_refused_with_a_message() {
        let error_message =
            |argument: &str| WaitOptions::parse("wait-sync", &[argument.to_owned()]).unwrap_err().to_string();
        assert_eq!(error_message("--wfc-timeout=soon"), "invalid number of seconds \"soon\" (0 waits forever)");
        assert_eq!(
            error_message("--wait-after-sb=maybe"),
            "wait-sync has no option --wait-after-sb=maybe; it has --wfc-timeout"
        );
    }
}
