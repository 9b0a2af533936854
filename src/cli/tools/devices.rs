//! Makes the block devices follow the role, as kernel DRBD's do: they exist after `primary`, and an unused one does not keep
//! `secondary` or `down` from succeeding.
//!
//! The daemon creates and removes the automatic devices. This process removes those of `attach-device`, for which the daemon may
//! lack the privileges.

use shimai_manager::agents::{DeviceOrigin, ResourceDevices, create_automatic_devices, local_devices};
use shimai_model::shell;

use crate::arguments::{Arguments, Command, Common};
use crate::device::{block_on, restore_devices};
use crate::dispatch::run_with_exit_code;
use crate::target_forms::resolve_target;

/// With the value `no`, `primary` creates no devices.
const SWITCH: &str = "SHIMAI_AUTOMATIC_DEVICES";

/// Runs a command of `drbdadm` or `drbdsetup`, and returns its exit code. A problem with a device does not change that code.
pub(super) fn run(mut arguments: Arguments) -> u8 {
    if !matches!(arguments.command, Command::Primary(_) | Command::Secondary(_) | Command::Down(_)) {
        return run_with_exit_code(&arguments);
    }
    let mut resource = None;
    if let Some(target) = arguments.command.target_mut() {
        match resolve_target(&arguments.common, target.clone(), true) {
            Ok(Ok(named)) => *target = named,
            Ok(Err(exit)) => return exit,
            // The command fails in the same way, and reports it.
            Err(_) => return run_with_exit_code(&arguments),
        }
        resource.clone_from(&target.resource);
    }
    let common = &arguments.common;
    let resource = resource.as_deref();
    if !matches!(arguments.command, Command::Primary(_)) {
        return run_without_devices(&arguments, resource);
    }
    let exit = run_with_exit_code(&arguments);
    // With `all`, some resources may have been promoted although the command has failed.
    if exit == 0 || resource.is_none() {
        create(common, resource, exit == 0);
    }
    exit
}

/// The resources that have a device of `attach-device`: all of them, or only the named one.
fn with_manual_devices(common: &Common, only: Option<&str>) -> Vec<String> {
    let mut names: Vec<String> = match only {
        Some(name) => vec![name.to_owned()],
        None => local_devices(&common.run_dir).into_iter().flatten().map(|device| device.resource).collect(),
    };
    names.sort();
    names.dedup();
    names.retain(|name| !ResourceDevices::find(&common.run_dir, name, DeviceOrigin::Manual).is_empty());
    names
}

fn create(common: &Common, resource: Option<&str>, is_daemon_running: bool) {
    if std::env::var_os(SWITCH).is_some_and(|value| value == "no") {
        return;
    }
    let limit = common.deadline(false).unwrap_or_default();
    match block_on(create_automatic_devices(&common.run_dir, resource, limit)).flatten() {
        Ok(problems) => problems.iter().for_each(|problem| remark!("{problem}")),
        Err(error) if is_daemon_running => {
            let name = resource.unwrap_or("RESOURCE");
            remark!(
                "shimaid has not created the block devices: {error}; run `shimai attach-device {name}`",
                name = shell::quote(name)
            );
        }
        Err(_) => {}
    }
}

fn run_without_devices(arguments: &Arguments, resource: Option<&str>) -> u8 {
    let common = &arguments.common;
    let mut removed = Vec::new();
    let mut obstacles = Vec::new();
    for name in with_manual_devices(common, resource) {
        match block_on(ResourceDevices::find(&common.run_dir, &name, DeviceOrigin::Manual).remove_if_unused()) {
            Ok(Ok(devices)) => removed.push((name, devices)),
            Ok(Err(obstacle)) => obstacles.push(format!("{name}: {obstacle}")),
            Err(error) => obstacles.push(format!("{name}: {error}")),
        }
    }
    let exit = run_with_exit_code(arguments);
    if exit != 0 {
        obstacles.iter().for_each(|obstacle| remark!("{obstacle}"));
        for (name, devices) in removed {
            // With `all`, the command may have failed for another resource.
            if crate::backup::is_primary(common, &name) {
                restore_devices(&name, devices);
            }
        }
    }
    exit
}
