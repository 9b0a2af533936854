//! The sequence of agent actions for one fencing level.
//!
//! A reboot is done as `off`, and `on` after the node is verified to be off, because a single `reboot` cannot be
//! verified. With several devices, all are off before any is switched on, or one power supply would keep the node
//! alive.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::device::{FenceDevice, FenceVerb};
use shimai_model::mutants::Mutant;

/// The requested fence action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceAction {
    /// Stop the node and start it again.
    Reboot,
    /// Stop the node and leave it off.
    Off,
}

impl FenceAction {
    /// The corresponding fence agent action.
    #[must_use]
    pub const fn verb(self) -> FenceVerb {
        match self {
            Self::Reboot => FenceVerb::Reboot,
            Self::Off => FenceVerb::Off,
        }
    }
}

/// One step of a level: a task for one device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FenceStep {
    /// The device's name.
    pub(super) device: String,
    /// The task to run.
    pub(super) task: FenceTask,
}

/// What a step asks of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FenceTask {
    /// Fence the node with this action.
    Shoot(FenceVerb),
    /// Query the power state. With `is_off` the node must be off; after a `reboot`, or before the fence action, it
    /// may be on or off.
    Verify { is_off: bool },
}

impl FenceTask {
    pub(super) const fn verb(self) -> FenceVerb {
        match self {
            Self::Shoot(verb) => verb,
            Self::Verify { .. } => FenceVerb::Status,
        }
    }
}

/// Builds the steps of a level: for each device, the fence action and, if it supports `status`, a verification.
pub(super) fn plan(devices: &[&FenceDevice], action: FenceAction) -> VecDeque<FenceStep> {
    let mut steps = VecDeque::new();
    for device in devices {
        let mut add = |task| steps.push_back(FenceStep { device: device.name.clone(), task });
        let verb = fence_verb(device, action, devices.len() == 1);
        add(FenceTask::Shoot(verb));
        if device.offers(FenceVerb::Status) && !Mutant::TrustFenceWithoutStatus.active() {
            add(FenceTask::Verify { is_off: device.word(verb) == "off" });
        }
    }
    steps
}

/// Chooses `off` or `reboot` as a device's fence action. `is_only_device` is true if it is the only device in its level.
fn fence_verb(device: &FenceDevice, action: FenceAction, is_only_device: bool) -> FenceVerb {
    let is_configured = device.manners.get(&FenceVerb::Reboot).is_some_and(|options| options.word.is_some());
    let can_split = device.offers(FenceVerb::Off) && device.offers(FenceVerb::On) && device.offers(FenceVerb::Status);
    match action {
        _ if device.provides_unfencing => FenceVerb::Off,
        FenceAction::Reboot if is_only_device && (is_configured || !can_split) && device.offers(FenceVerb::Reboot) => {
            FenceVerb::Reboot
        }
        _ => FenceVerb::Off,
    }
}

/// Whether the device must switch the node on again after `off`. An unfencing device does not: the node unfences itself
/// after a reboot.
pub(super) fn needs_power_on(device: &FenceDevice, action: FenceAction, verb: FenceVerb) -> bool {
    action == FenceAction::Reboot
        && verb == FenceVerb::Off
        && device.offers(FenceVerb::On)
        && !device.provides_unfencing
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::metadata::{FenceMetadata, SupportedAction};

    fn device(name: &str, supported: &[&str], reboot_action: Option<&str>) -> FenceDevice {
        let option = reboot_action.map(|value| ("pcmk_reboot_action".to_owned(), value.to_owned()));
        let actions = supported
            .iter()
            .map(|name| SupportedAction { name: (*name).into(), ..SupportedAction::default() })
            .collect();
        let device = FenceDevice::read(name, "fence_x", &option.into_iter().collect()).unwrap();
        FenceDevice { metadata: Some(FenceMetadata { actions, ..FenceMetadata::default() }), ..device }
    }

    fn check(devices: &[&FenceDevice], action: FenceAction, expected: &str) {
        let steps = plan(devices, action);
        let descriptions = steps.iter().map(|step| format!("{} {}", step.device, step.task.verb()));
        assert_eq!(descriptions.collect::<Vec<_>>().join(", "), expected);
    }

    #[test]
    fn reboot_is_split_into_off_and_status_where_possible() {
        let all = ["on", "off", "reboot", "status"];
        let a = device("a", &all, None);
        let b = device("b", &all, None);
        check(&[&a], FenceAction::Reboot, "a off, a status");
        check(&[&a, &b], FenceAction::Reboot, "a off, a status, b off, b status");
        let cycle = device("c", &all, Some("cycle"));
        let cycle = FenceDevice {
            metadata: cycle.metadata.map(|it| FenceMetadata {
                actions: [it.actions, vec![SupportedAction { name: "cycle".into(), ..SupportedAction::default() }]]
                    .concat(),
                ..it
            }),
            ..cycle
        };
        check(&[&cycle], FenceAction::Reboot, "c reboot, c status");
        check(&[&cycle, &a], FenceAction::Reboot, "c off, c status, a off, a status");
        check(&[&device("d", &["off", "on", "reboot"], None)], FenceAction::Reboot, "d reboot");
        check(&[&device("d", &["off"], None)], FenceAction::Reboot, "d off");
    }

    #[test]
    fn unfencing_device_does_not_switch_the_fenced_node_on() {
        let fabric = FenceDevice { provides_unfencing: true, ..device("a", &["on", "off", "reboot"], None) };
        check(&[&fabric], FenceAction::Reboot, "a off");
        assert!(!needs_power_on(&fabric, FenceAction::Reboot, FenceVerb::Off));
    }

    #[test]
    fn reboot_mapped_to_off_is_verified_as_powered_off() {
        let device = device("a", &["on", "off", "reboot", "status"], Some("off"));
        let steps = plan(&[&device], FenceAction::Reboot);
        assert_eq!(steps[0].task, FenceTask::Shoot(FenceVerb::Reboot));
        assert_eq!(steps[1].task, FenceTask::Verify { is_off: true });
        assert!(!needs_power_on(&device, FenceAction::Reboot, FenceVerb::Reboot));
    }
}
