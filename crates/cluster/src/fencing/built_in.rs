//! Devices that need no program: the poison pill on a shared disk, and the wait for a watchdog.
//!
//! They speak like agents do, so that levels, tries and messages are the same for all.

use std::time::Duration;

use super::device::Device;
use super::metadata::{Metadata, Offer, Parameter};
use super::parameters::Parameters;
use crate::cib::values::{boolean, duration};

/// A node reads its slot on a shared disk, and ends itself if that says so.
pub const POISON_PILL: &str = "poison-pill";

/// A node that has lost its lease does not feed its watchdog any more, which resets it.
pub const WATCHDOG: &str = "watchdog";

/// A parameter of [`WATCHDOG`].
const WHOLE_NODE: &str = "whole-node";

/// How long a lost node may still believe in its lease, and feed.
const LEASE: Duration = Duration::from_secs(2);

/// How much longer than it should a call may take.
const SLACK: Duration = Duration::from_secs(10);

/// Whether the agent is built in.
#[must_use]
pub fn is_one(agent: &str) -> bool {
    agent == POISON_PILL || agent == WATCHDOG
}

/// What a built-in agent says about itself.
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

/// How long after its last word a node with such a watchdog has certainly been reset, on clocks that differ by a quarter.
#[must_use]
pub fn watchdog_wait(timeout: Duration) -> Duration {
    (timeout + LEASE) * 5 / 4
}

/// The time-out of the watchdogs; `None`: the parameters do not say it.
#[must_use]
pub fn timeout_of(parameters: &Parameters) -> Option<Duration> {
    parameters.0.get("timeout").and_then(|timeout| duration(timeout))
}

/// Whether the watchdog answers for what others run on a node, too.
#[must_use]
pub fn guards_whole_node(parameters: &Parameters) -> bool {
    parameters.0.get(WHOLE_NODE).and_then(|said| boolean(said)) == Some(true)
}

/// How long the wait is with these parameters; `None`: they do not say it.
#[must_use]
pub fn wait_of(parameters: &Parameters) -> Option<Duration> {
    timeout_of(parameters).map(watchdog_wait)
}

/// The time that a device's actions need by their nature.
pub(super) fn least_timeout(device: &Device) -> Duration {
    let wait = wait_of(&device.parameters).filter(|_| device.agent == WATCHDOG);
    wait.map_or(Duration::ZERO, |wait| wait + SLACK)
}
