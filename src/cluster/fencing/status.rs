//! The status text for fencing: devices, running operations and history.

use std::collections::BTreeMap;
use std::time::Duration;

use super::device::FenceDevice;
use super::hosts::HostCheck;
use super::machine::Fencer;
use super::report::FenceRecord;
use shimai_model::time::Instant;

impl Fencer {
    /// The devices, one a line: `bmc1 (fence_ipmilan): n1; ip=192.0.2.1 password=********`.
    #[must_use]
    pub fn device_lines(&self) -> Vec<String> {
        let line = |device: &FenceDevice| {
            let run = if device.ends_the_run() { "" } else { "; not sufficient for a two-node failover" };
            let hosts = self.hosts_of(device);
            format!("{} ({}): {hosts}; {}{run}", device.name, device.agent, device.parameters)
        };
        self.settings.devices.iter().map(line).collect()
    }

    /// How a node is fenced, one level a line: `n1: level 1: bmc1`.
    #[must_use]
    pub fn level_lines(&self, node: &str, attributes: &BTreeMap<String, String>) -> Vec<String> {
        let levels = self.levels_of(node, attributes);
        if levels.is_empty() {
            return vec![format!("{node}: no device can fence it")];
        }
        let line = |(index, devices): (usize, &Vec<String>)| {
            let run = if self.ends_the_run(devices) { "" } else { " (not sufficient for a two-node failover)" };
            format!("{node}: level {}: {}{run}", index + 1, devices.join(" and "))
        };
        levels.iter().enumerate().map(line).collect()
    }

    /// Status lines for the running operations, followed by the finished ones, newest first.
    #[must_use]
    pub fn history_lines(&self, now: Instant) -> Vec<String> {
        let mut lines = Vec::new();
        for (node, operation) in &self.operations {
            lines.push(format!("{node}: {}", operation.describe(now)));
            lines.extend(operation.attempts().iter().map(|attempt| format!("  {attempt}")));
        }
        for FenceRecord { node, verb, by, begun: started_at, took, end, tries: attempts, .. } in
            self.history.iter().rev()
        {
            let ago = age(now.since(*started_at));
            let by = by.join(", ");
            lines.push(format!("{node}: {verb} {ago} ago, requested by {by}: {end} ({:.1} s)", took.as_secs_f64()));
            lines.extend(attempts.iter().map(|attempt| format!("  {attempt}")));
        }
        lines
    }

    /// The finished fencing operations, oldest first.
    pub fn history(&self) -> impl Iterator<Item = &FenceRecord> {
        self.history.iter()
    }

    fn hosts_of(&self, device: &FenceDevice) -> String {
        let names = |names: Vec<&str>| if names.is_empty() { "no node".to_owned() } else { names.join(" ") };
        match device.host_check() {
            HostCheck::StaticList => {
                let plugs = device.hosts.plugs.keys().filter(|name| !device.hosts.list.contains(*name));
                names(device.hosts.list.iter().chain(plugs).map(String::as_str).collect())
            }
            HostCheck::DynamicList => match self.listings.get(&device.name) {
                Some(listing) => names(listing.0.keys().map(String::as_str).collect()),
                None => "has not reported its target nodes yet".into(),
            },
            HostCheck::Status => "any node that the device recognizes".into(),
            HostCheck::None => "everybody".into(),
        }
    }
}

fn age(age: Duration) -> String {
    match age.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
