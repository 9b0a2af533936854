//! Whether the configuration has a fence device for a node.

use super::device::FenceDevice;
use super::hosts::HostCheck;
use crate::configuration::Configuration;

/// Whether one of `members` may use an enabled device on `target`. A device without a host list is assumed to know the
/// node; only `stonith check` asks it.
pub(crate) fn has_device_for(configuration: &Configuration, target: &str, members: &[String]) -> bool {
    let mut devices = members.iter().flat_map(|member| FenceDevice::all_of(configuration, member).0);
    devices.any(|device| device.host_check() != HostCheck::StaticList || device.hosts.names(target))
}
