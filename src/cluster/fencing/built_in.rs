//! Fence devices that need no external agent: the poison pill on a shared disk, and the watchdog wait.
//!
//! They have the same interface as agents, so levels, retries and messages work the same for all devices.

use std::time::Duration;

use super::device::FenceDevice;
use super::metadata::{FenceMetadata, FenceParameter, SupportedAction};
use super::parameters::FenceParameters;
use crate::configuration::values::{boolean, duration};

/// The name of the poison pill agent. Each node polls its slot on a shared disk, and resets itself if the slot orders
/// that.
pub const POISON_PILL: &str = "poison-pill";

/// The name of the watchdog agent. A node that has lost its lease stops feeding its watchdog, which resets it.
pub const WATCHDOG: &str = "watchdog";

/// The node attribute that says why a node cannot use the watchdog that the configuration gives it.
pub const WATCHDOG_ERROR_ATTRIBUTE: &str = "#watchdog-error";

/// A parameter of [`WATCHDOG`].
const WHOLE_NODE: &str = "whole-node";

/// How long a lost node may still consider its lease valid and feed its watchdog.
const LEASE: Duration = Duration::from_secs(2);

/// The margin added to the watchdog wait for a call's timeout.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(10);

/// Whether the agent is built in.
#[must_use]
pub fn is_built_in(agent: &str) -> bool {
    agent == POISON_PILL || agent == WATCHDOG
}

/// The metadata of a built-in fence agent; `None` for other agents.
pub(super) fn metadata(agent: &str) -> Option<FenceMetadata> {
    let parameter = |name: &str, description: &str| FenceParameter {
        name: name.into(),
        is_required: true,
        words: description.into(),
        ..FenceParameter::default()
    };
    let supported = |names: &[&str]| {
        names.iter().map(|name| SupportedAction { name: (*name).into(), ..SupportedAction::default() }).collect()
    };
    let (description, parameters, actions) = match agent {
        POISON_PILL => (
            "A node polls its slot on a shared disk, and resets itself when the slot orders it to",
            vec![parameter("disk", "A dedicated disk or file that all nodes can access")],
            supported(&["off", "reboot", "status", "list", "monitor"]),
        ),
        WATCHDOG => (
            "A node that has lost its lease is reset by its own watchdog",
            vec![
                parameter("timeout", "The timeout of the nodes' watchdogs"),
                FenceParameter {
                    is_required: false,
                    ..parameter(
                        WHOLE_NODE,
                        "Also reset a node on which shimai runs nothing, because other software depends on the reset",
                    )
                },
            ],
            supported(&["off", "reboot", "monitor"]),
        ),
        _ => return None,
    };
    Some(FenceMetadata { name: agent.into(), words: description.into(), parameters, actions })
}

/// The time after the last contact by which a watchdog with `timeout` has certainly reset its node. Allows for clock
/// rates that differ by 25 %.
#[must_use]
pub fn watchdog_wait(timeout: Duration) -> Duration {
    (timeout + LEASE) * 5 / 4
}

/// The watchdog `timeout` parameter; `None` if it is missing or invalid.
#[must_use]
pub fn timeout_of(parameters: &FenceParameters) -> Option<Duration> {
    parameters.0.get("timeout").and_then(|timeout| duration(timeout))
}

/// Whether `whole-node` is set: the watchdog must also stop software that shimai does not manage.
#[must_use]
pub fn guards_whole_node(parameters: &FenceParameters) -> bool {
    parameters.0.get(WHOLE_NODE).and_then(|value| boolean(value)) == Some(true)
}

/// The watchdog wait for these parameters; `None` if they have no valid `timeout`.
#[must_use]
pub fn wait_of(parameters: &FenceParameters) -> Option<Duration> {
    timeout_of(parameters).map(watchdog_wait)
}

/// The minimum timeout of a device's actions. It is zero except for the watchdog device.
pub(super) fn timeout_min(device: &FenceDevice) -> Duration {
    let wait = wait_of(&device.parameters).filter(|_| device.agent == WATCHDOG);
    wait.map_or(Duration::ZERO, |wait| wait + TIMEOUT_MARGIN)
}
