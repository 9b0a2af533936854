//! Shows and changes the cluster's timeouts setting.
//!
//! Not here: how a change takes effect (`cluster::state::timeouts`).

use std::time::Duration;

use serde_json::{Value, json};
use shimai_model::warning;

use super::{AdminReply, Manager};
use shimai_cluster::catalog::promises::{ReviewOptions, Verdict};
use shimai_cluster::fencing::built_in::{WATCHDOG, timeout_of};
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::grants::{LeaseBounds, LeaseTiming};
use shimai_cluster::state::ClusterState;
use shimai_cluster::state::timeouts::Timeouts;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The shortest watchdog timeout that outlasts a pause of 10 s. A fifth of it may have passed since the last feed.
const WATCHDOG_TIMEOUT_MIN: Duration = Duration::from_secs(15);

impl Manager {
    /// The timing of new leases.
    #[must_use]
    pub fn lease_timing(&self) -> LeaseTiming {
        self.timing.in_force(&self.consensus.latest())
    }

    /// The timing of the longest lease that any node may hold.
    #[must_use]
    pub fn longest_lease_timing(&self) -> LeaseTiming {
        LeaseBounds::new(self.timing).of_any_node(&self.consensus.latest())
    }

    /// Commits the setting, unless the cluster has these timeouts already.
    pub(super) async fn set_timeouts(&self, value: Timeouts, options: &ReviewOptions) -> Result<AdminReply, Error> {
        // The log assumes that no lease from before the first change is longer than the default.
        if self.timing.lease() > LeaseTiming::ORDINARY.lease() {
            let message =
                "the program that runs this member has chosen its own lease, so the timeouts cannot be changed";
            return Err(Error::of(ErrorKind::Unsupported, message));
        }
        self.check_can_commit().await?;
        let committed = self.commit(options, |edit| {
            let is_changed = self.timing.in_force(edit.state) != LeaseTiming::of(value);
            if is_changed {
                edit.change_timeouts(value);
            }
            Ok(is_changed)
        });
        let (is_changed, _) = committed.await?;
        Ok(match options.is_dry_run {
            true => AdminReply::of_dry_run(Verdict::default(), is_changed),
            false => AdminReply::new(self.timeouts_report(), is_changed),
        })
    }

    /// The output of `cluster timeouts`.
    pub(super) fn timeouts_report(&self) -> String {
        let state = self.consensus.latest();
        let timing = self.timing.in_force(&state);
        let name = timing.timeouts().name();
        let wait = timing.wait().as_secs_f64();
        let mut lines =
            vec![format!("The timeouts are \"{name}\": a failover waits {wait:.1} s for a silent Primary.")];
        for (node, longest) in unsettled_nodes(&state) {
            let wait = LeaseTiming::of(longest).wait().as_secs_f64();
            lines.push(format!(
                "{node} may still hold a longer lease. Its failover waits {wait:.1} s, until it has been online for that long."
            ));
        }
        for device in short_watchdogs(&state, self.consensus.node()).into_iter().filter(|_| timing == LeaseTiming::LONG)
        {
            let seconds = WATCHDOG_TIMEOUT_MIN.as_secs();
            lines.push(warning!(Cost, "WARNING: the watchdog {device} can reset a node that pauses for 10 s; give it a timeout of at least {seconds} s"
            ));
        }
        lines.join("\n")
    }

    /// The output of `cluster timeouts --json`.
    pub(super) fn timeouts_json(&self) -> Value {
        let state = self.consensus.latest();
        let timing = self.timing.in_force(&state);
        json!({
            "timeouts": timing.timeouts().name(),
            "lease-ms": timing.lease().as_millis(),
            "unsettled": Vec::from_iter(unsettled_nodes(&state).map(|(node, _)| node)),
            "is-stale": self.isolation().is_some(),
        })
    }
}

/// The members that may still hold a lease of longer timeouts.
fn unsettled_nodes(state: &ClusterState) -> impl Iterator<Item = (&String, Timeouts)> {
    let unsettled = state.timeouts().into_iter().flat_map(|setting| &setting.unsettled);
    unsettled.filter(|(node, _)| state.members.contains_key(*node)).map(|(node, longest)| (node, *longest))
}

/// The names of the watchdog devices whose timeout does not outlast a pause.
fn short_watchdogs(state: &ClusterState, node: &str) -> Vec<String> {
    let devices = state.configuration().map(|it| FenceDevice::all_of(it, node).0).unwrap_or_default();
    let is_short = |device: &FenceDevice| {
        device.agent == WATCHDOG && timeout_of(&device.parameters).is_some_and(|it| it < WATCHDOG_TIMEOUT_MIN)
    };
    devices.into_iter().filter(is_short).map(|device| device.name).collect()
}
