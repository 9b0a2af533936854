//! Fence devices that need no external agent: the poison pill on a shared disk, and the watchdog wait.
//!
//! They have the same interface as agents, so levels, retries and messages work the same for all devices.

use std::time::Duration;

use super::device::Device;
use super::metadata::{Metadata, Offer, Parameter};
use super::parameters::Parameters;
use crate::cib::values::{boolean, duration};

/// The name of the poison pill agent. Each node polls its slot on a shared disk, and resets itself if the slot orders
/// that.
pub const POISON_PILL: &str = "poison-pill";

/// The name of the watchdog agent. A node that has lost its lease stops feeding its watchdog, which resets it.
pub const WATCHDOG: &str = "watchdog";

/// A parameter of [`WATCHDOG`].
const WHOLE_NODE: &str = "whole-node";

/// How long a lost node may still consider its lease valid and feed its watchdog.
const LEASE: Duration = Duration::from_secs(2);

/// The margin added to the watchdog wait for a call's timeout.
const SLACK: Duration = Duration::from_secs(10);

/// Whether the agent is built in.
#[must_use]
pub fn is_one(agent: &str) -> bool {
    agent == POISON_PILL || agent == WATCHDOG
}

/// The metadata of a built-in fence agent; `None` for other agents.
pub(super) fn metadata(agent: &str) -> Option<Metadata> {
    let parameter = |name: &str, words: &str| Parameter {
        name: name.into(),
        is_required: true,
        words: words.into(),
        ..Parameter::default()
    };
    let offers = |names: &[&str]| names.iter().map(|name| Offer { name: (*name).into(), ..Offer::default() }).collect();
    let (words, parameters, actions) = match agent {
        POISON_PILL => (
            "A node polls its slot on a shared disk, and resets itself when the slot orders it to",
            vec![parameter("disk", "A dedicated disk or file that all nodes can access")],
            offers(&["off", "reboot", "status", "list", "monitor"]),
        ),
        WATCHDOG => (
            "A node that has lost its lease is reset by its own watchdog",
            vec![
                parameter("timeout", "The timeout of the nodes' watchdogs"),
                Parameter {
                    is_required: false,
                    ..parameter(
                        WHOLE_NODE,
                        "Also reset a node on which shimai runs nothing, because other software depends on the reset",
                    )
                },
            ],
            offers(&["off", "reboot", "monitor"]),
        ),
        _ => return None,
    };
    Some(Metadata { name: agent.into(), words: words.into(), parameters, actions })
}

/// The time after the last contact by which a watchdog with `timeout` has certainly reset its node. Allows for clock
/// rates that differ by 25 %.
#[must_use]
pub fn watchdog_wait(timeout: Duration) -> Duration {
    (timeout + LEASE) * 5 / 4
}

/// The watchdog `timeout` parameter; `None` if it is missing or invalid.
#[must_use]
pub fn timeout_of(parameters: &Parameters) -> Option<Duration> {
    parameters.0.get("timeout").and_then(|timeout| duration(timeout))
}

/// Whether `whole-node` is set: the watchdog must also stop software that shimai does not manage.
#[must_use]
pub fn guards_whole_node(parameters: &Parameters) -> bool {
    parameters.0.get(WHOLE_NODE).and_then(|said| boolean(said)) == Some(true)
}

/// The watchdog wait for these parameters; `None` if they have no valid `timeout`.
#[must_use]
pub fn wait_of(parameters: &Parameters) -> Option<Duration> {
    timeout_of(parameters).map(watchdog_wait)
}

/// The minimum timeout of a device's actions. It is zero except for the watchdog device.
pub(super) fn least_timeout(device: &Device) -> Duration {
    let wait = wait_of(&device.parameters).filter(|_| device.agent == WATCHDOG);
    wait.map_or(Duration::ZERO, |wait| wait + SLACK)
}
