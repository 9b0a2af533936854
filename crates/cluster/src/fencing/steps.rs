//! The sequence of agent actions for one fencing level.
//!
//! A reboot is done as `off`, and `on` after the node is verified to be off, because a single `reboot` cannot be
//! verified. With several devices, all are off before any is switched on, or one power supply would keep the node
//! alive.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::device::{Device, Verb};
use shimai_model::mutants::Mutant;

/// The requested fence action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
    /// Stop the node and start it again.
    Reboot,
    /// Stop the node and leave it off.
    Off,
}

impl Wish {
    /// The corresponding fence agent action.
    #[must_use]
    pub const fn verb(self) -> Verb {
        match self {
            Self::Reboot => Verb::Reboot,
            Self::Off => Verb::Off,
        }
    }
}

/// One step of a level: a task for one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Step {
    /// The device's name.
    pub(super) device: String,
    /// The task to run.
    pub(super) task: Task,
}

/// What a step asks of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Task {
    /// Fence the node with this action.
    Shoot(Verb),
    /// Query the power state. With `is_off` the node must be off; after a `reboot` it may be on or off.
    Verify { is_off: bool },
}

impl Task {
    pub(super) const fn verb(self) -> Verb {
        match self {
            Self::Shoot(verb) => verb,
            Self::Verify { .. } => Verb::Status,
        }
    }
}

/// Builds the steps of a level: for each device, the fence action and, if it supports `status`, a verification.
pub(super) fn plan(devices: &[&Device], wish: Wish) -> VecDeque<Step> {
    let mut steps = VecDeque::new();
    for device in devices {
        let mut add = |task| steps.push_back(Step { device: device.name.clone(), task });
        let verb = shot(device, wish, devices.len() == 1);
        add(Task::Shoot(verb));
        if device.offers(Verb::Status) && !Mutant::TrustFenceWithoutStatus.active() {
            add(Task::Verify { is_off: device.word(verb) == "off" });
        }
    }
    steps
}

/// Chooses `off` or `reboot` as a device's fence action. `is_alone` is true if it is the only device in its level.
fn shot(device: &Device, wish: Wish, is_alone: bool) -> Verb {
    let is_told = device.manners.get(&Verb::Reboot).is_some_and(|manner| manner.word.is_some());
    let can_split = device.offers(Verb::Off) && device.offers(Verb::On) && device.offers(Verb::Status);
    match wish {
        _ if device.provides_unfencing => Verb::Off,
        Wish::Reboot if is_alone && (is_told || !can_split) && device.offers(Verb::Reboot) => Verb::Reboot,
        _ => Verb::Off,
    }
}

/// Whether the device must switch the node on again after `off`. An unfencing device does not: the node unfences itself
/// after a reboot.
pub(super) fn returns(device: &Device, wish: Wish, verb: Verb) -> bool {
    wish == Wish::Reboot && verb == Verb::Off && device.offers(Verb::On) && !device.provides_unfencing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::metadata::{Metadata, Offer};

    fn device(name: &str, offers: &[&str], reboot_action: Option<&str>) -> Device {
        let said = reboot_action.map(|word| ("pcmk_reboot_action".to_owned(), word.to_owned()));
        let actions = offers.iter().map(|name| Offer { name: (*name).into(), ..Offer::default() }).collect();
        let device = Device::read(name, "fence_x", &said.into_iter().collect()).unwrap();
        Device { metadata: Some(Metadata { actions, ..Metadata::default() }), ..device }
    }

    fn check(devices: &[&Device], wish: Wish, expected: &str) {
        let steps = plan(devices, wish);
        let words = steps.iter().map(|step| format!("{} {}", step.device, step.task.verb()));
        assert_eq!(words.collect::<Vec<_>>().join(", "), expected);
    }

    #[test]
    fn reboot_is_split_into_off_and_status_where_possible() {
        let all = ["on", "off", "reboot", "status"];
        let (a, b) = (device("a", &all, None), device("b", &all, None));
        check(&[&a], Wish::Reboot, "a off, a status");
        check(&[&a, &b], Wish::Reboot, "a off, a status, b off, b status");
        let cycle = device("c", &all, Some("cycle"));
        let cycle = Device {
            metadata: cycle.metadata.map(|it| Metadata {
                actions: [it.actions, vec![Offer { name: "cycle".into(), ..Offer::default() }]].concat(),
                ..it
            }),
            ..cycle
        };
        check(&[&cycle], Wish::Reboot, "c reboot, c status");
        check(&[&cycle, &a], Wish::Reboot, "c off, c status, a off, a status");
        check(&[&device("d", &["off", "on", "reboot"], None)], Wish::Reboot, "d reboot");
        check(&[&device("d", &["off"], None)], Wish::Reboot, "d off");
    }

    #[test]
    fn unfencing_device_does_not_switch_the_fenced_node_on() {
        let fabric = Device { provides_unfencing: true, ..device("a", &["on", "off", "reboot"], None) };
        check(&[&fabric], Wish::Reboot, "a off");
        assert!(!returns(&fabric, Wish::Reboot, Verb::Off));
    }

    #[test]
    fn reboot_mapped_to_off_is_verified_as_powered_off() {
        let device = device("a", &["on", "off", "reboot", "status"], Some("off"));
        let steps = plan(&[&device], Wish::Reboot);
        assert_eq!(steps[0].task, Task::Shoot(Verb::Reboot));
        assert_eq!(steps[1].task, Task::Verify { is_off: true });
        assert!(!returns(&device, Wish::Reboot, Verb::Reboot));
    }
}
