//! `wait-connect` and `wait-sync` as in DRBD's tools, where the timeout depends on how this node went down.
//!
//! A node that crashed as Primary without its peer is unlikely to find it now, and an Outdated peer has no data that
//! this node lacks. The daemon reports which case the metadata shows, and the `startup` section sets the timeouts.

use std::time::{Duration, Instant};

use super::{Complaint, Tool, arguments, option, shell, shimai};
use crate::cli::arguments::{Common, Target};
use crate::cli::client::{ClientError, ask};
use crate::config::Startup;
use crate::control::status::{Parting, ResourceStatus};
use crate::control::{Request, Response, Verb};

/// The `startup` options given on the command line. A timeout of 0 seconds means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Typed {
    ordinary: Option<u64>,
    alone: Option<u64>,
    peer_outdated: Option<u64>,
    after_sb: Option<bool>,
}

impl Typed {
    /// Parses the options of a wait command.
    pub(super) fn of(command: &str, options: &[String]) -> Result<Self, String> {
        let mut typed = Self::default();
        for word in options {
            match option(word) {
                Some(("wfc-timeout", Some(value))) => typed.ordinary = Some(seconds(value)?),
                Some(("degr-wfc-timeout", Some(value))) => typed.alone = Some(seconds(value)?),
                Some(("outdated-wfc-timeout", Some(value))) => typed.peer_outdated = Some(seconds(value)?),
                Some(("wait-after-sb", None | Some("yes"))) => typed.after_sb = Some(true),
                Some(("wait-after-sb", Some("no"))) => typed.after_sb = Some(false),
                _ => return Err(format!("{command} has no option {word}; it has --wfc-timeout")),
            }
        }
        Ok(typed)
    }
}

fn seconds(value: &str) -> Result<u64, String> {
    value.parse().map_err(|_| format!("invalid number of seconds {value:?} (0 waits forever)"))
}

/// The timeouts for waiting for a peer: `wfc-timeout`, `degr-wfc-timeout` (`alone`) and `outdated-wfc-timeout`. `None`
/// means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Patience {
    ordinary: Option<Duration>,
    alone: Option<Duration>,
    peer_outdated: Option<Duration>,
    /// True to keep waiting while the resource is StandAlone.
    after_sb: bool,
}

impl From<&Startup> for Patience {
    fn from(startup: &Startup) -> Self {
        Self {
            ordinary: startup.wfc_timeout,
            alone: startup.degr_wfc_timeout,
            peer_outdated: startup.outdated_wfc_timeout,
            after_sb: startup.wait_after_sb,
        }
    }
}

impl Patience {
    /// Applies the command-line options. `--wfc-timeout` also replaces the timeouts that were not given, and no timeout
    /// exceeds the ordinary one.
    fn overruled(self, typed: Typed) -> Self {
        let limit = |seconds| Some(Duration::from_secs(seconds)).filter(|limit| !limit.is_zero());
        let ordinary = typed.ordinary.map_or(self.ordinary, limit);
        let at_most_ordinary = |own: Option<u64>, configured| {
            let own = own.or(typed.ordinary).map_or(configured, limit);
            own.into_iter().chain(ordinary).min()
        };
        Self {
            ordinary,
            alone: at_most_ordinary(typed.alone, self.alone),
            peer_outdated: at_most_ordinary(typed.peer_outdated, self.peer_outdated),
            after_sb: typed.after_sb.unwrap_or(self.after_sb),
        }
    }

    /// Returns the timeout for these resources: the longest that applies to any of their volumes.
    fn limit(self, statuses: &[ResourceStatus]) -> Option<Duration> {
        let volumes = statuses.iter().flat_map(|status| &status.peers).flat_map(|peer| &peer.volumes);
        let limits = volumes.map(|volume| match volume.parting {
            Parting::Ordinary => self.ordinary,
            Parting::Alone => self.alone,
            Parting::PeerOutdated => self.peer_outdated,
        });
        limits.reduce(|longest, limit| Some(longest?.max(limit?))).unwrap_or(self.ordinary)
    }
}

/// Waits for each target in turn. All timeouts count from the start of the first wait.
pub(super) fn wait(
    tool: Tool,
    command: &str,
    typed: Typed,
    words: &[String],
    targets: &[String],
) -> Result<u8, Complaint> {
    let begun = Instant::now();
    let common = arguments(words.to_vec())?.common;
    let waits = match tool {
        Tool::Drbdadm => shell::waits(&common, targets)?,
        Tool::Drbdsetup | Tool::OfManager(_) => {
            let unconfigured = |target: &String| Ok((shell::parsed(&common, target)?, Patience::default()));
            targets.iter().map(unconfigured).collect::<Result<_, _>>()?
        }
    };
    let mut highest = 0;
    for (target, configured) in waits {
        let patience = configured.overruled(typed);
        let left = |limit: Duration| limit.saturating_sub(begun.elapsed());
        // If the status request fails, the wait command reports the error.
        let statuses = statuses(&common, &target, patience.ordinary.map(left)).unwrap_or_default();
        let mut words = words.to_vec();
        if let Some(limit) = patience.limit(&statuses) {
            // Round up to whole seconds.
            let seconds = left(limit).as_millis().div_ceil(1000).max(1);
            words.extend(["--timeout".to_owned(), seconds.to_string()]);
        }
        words.push(command.to_owned());
        words.extend(patience.after_sb.then(|| "--wait-after-sb".to_owned()));
        words.push(target.to_string());
        highest = highest.max(shimai(words));
    }
    Ok(highest)
}

fn statuses(common: &Common, target: &Target, limit: Option<Duration>) -> Result<Vec<ResourceStatus>, ClientError> {
    let mut request = Request::new(Verb::Status, target.resource.as_deref());
    request.volume = target.volume;
    let mut answer = ask(&common.socket(), request, limit)?;
    while let Some(response) = answer.next_response()? {
        if let Response::Status(statuses) = response {
            return Ok(statuses);
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Builds a status with one volume for each of `partings`.
    fn parted(partings: &[Parting]) -> ResourceStatus {
        let volume = |parting: &Parting| json!({"number": 0, "replication": "WFConnection", "peer_disk": "DUnknown", "parting": parting});
        serde_json::from_value(json!({
            "name": "data", "node_name": "alpha", "node_id": 0, "role": "Secondary", "write_ordering": "flush",
            "peers": [{"name": "bravo", "node_id": 1, "connection": "WFConnection", "role": "Unknown",
                "volumes": partings.iter().map(volume).collect::<Vec<_>>()}]
        }))
        .unwrap()
    }

    const CONFIGURED: Patience = Patience {
        ordinary: Some(Duration::from_secs(60)),
        alone: Some(Duration::from_secs(20)),
        peer_outdated: Some(Duration::from_secs(10)),
        after_sb: false,
    };

    #[test]
    fn wait_timeout_depends_on_how_the_node_went_down() {
        use Parting::{Alone, Ordinary, PeerOutdated};
        let typed = |line: &str| {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            Typed::of("wait-connect", &words).unwrap()
        };
        let for_ever = Patience::default();
        for (patience, line, partings, expected) in [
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
            let limit = patience.overruled(typed(line)).limit(&[parted(partings)]);
            assert_eq!(limit.map(|limit| limit.as_secs()), expected, "{line:?} {partings:?}");
        }
        assert!(CONFIGURED.overruled(typed("--wait-after-sb")).after_sb);
        let patient = Patience { after_sb: true, ..CONFIGURED };
        assert!(patient.overruled(typed("")).after_sb && !patient.overruled(typed("--wait-after-sb=no")).after_sb);
    }

    #[test]
    fn invalid_wait_option_is_refused_with_a_message() {
        let complaint = |word: &str| Typed::of("wait-sync", &[word.to_owned()]).unwrap_err();
        assert_eq!(complaint("--wfc-timeout=soon"), "invalid number of seconds \"soon\" (0 waits forever)");
        assert_eq!(
            complaint("--wait-after-sb=maybe"),
            "wait-sync has no option --wait-after-sb=maybe; it has --wfc-timeout"
        );
    }
}
