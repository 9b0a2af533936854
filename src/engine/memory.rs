//! Checks whether this node has the memory for a volume's bitmaps, before they are allocated.
//!
//! Linux grants an allocation that it cannot back, and later kills the whole daemon.

use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};
use shimai_model::units::{BLOCK_BYTES, format_size};

/// The bitmap slots on a new disk of a multi-copy volume: one for each other copy.
pub const MULTI_COPY_SLOTS: u32 = 4;

/// Smaller bitmaps are never refused. They take less than the buffers of a running volume.
const CHECKED_BYTES_MIN: u64 = 1 << 20;

/// The files of a cgroup hierarchy: its root, the limit, the usage, and the prefix of the totals in `memory.stat`.
const CGROUP_V1: [&str; 4] = ["/sys/fs/cgroup/memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"];
const CGROUP_V2: [&str; 4] = ["/sys/fs/cgroup", "memory.max", "memory.current", ""];

/// A node lacks the memory for a volume.
#[derive(Debug, thiserror::Error)]
#[error(
    "the bitmaps of {name} need {needed} of memory on {node}, but shimaid can get only {available} there; add memory, or use a smaller volume"
)]
pub struct LackOfMemory {
    name: String,
    node: String,
    needed: String,
    available: String,
}

/// The memory for `count` bitmaps of `size` bytes of data.
#[must_use]
pub fn bitmap_bytes(size: u64, count: u64) -> u64 {
    size / BLOCK_BYTES / 8 * count
}

/// Checks that this process can take `bytes` more for the volume `name`, and then still has `reserve`.
///
/// # Errors
/// The machine, a cgroup or a resource limit allows less.
pub fn check(name: &str, node: &str, bytes: u64, reserve: u64) -> Result<(), LackOfMemory> {
    if bytes < CHECKED_BYTES_MIN {
        return Ok(());
    }
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let available = physical_room(&read).min(address_room(&read("/proc/self/status".as_ref()))).saturating_sub(reserve);
    if bytes <= available {
        return Ok(());
    }
    Err(LackOfMemory {
        name: name.into(),
        node: node.into(),
        needed: format_size(bytes),
        available: format_size(available),
    })
}

fn address_room(status: &str) -> u64 {
    let room = |(limit, key)| Some(getrlimit(limit).ok()?.0.saturating_sub(field(status, key)? << 10));
    [(Resource::RLIMIT_AS, "VmSize:"), (Resource::RLIMIT_DATA, "VmData:")]
        .into_iter()
        .filter_map(room)
        .fold(u64::MAX, u64::min)
}

/// What the machine and all enclosing cgroups have left. The page cache counts as free, and an unknown limit as none.
fn physical_room(read: &dyn Fn(&Path) -> String) -> u64 {
    let machine = read("/proc/meminfo".as_ref());
    let swap = field(&machine, "SwapFree:").unwrap_or(0);
    let mut room = field(&machine, "MemAvailable:").map_or(u64::MAX, |kib| (kib + swap) << 10);
    for line in read("/proc/self/cgroup".as_ref()).lines() {
        let ([root, limit, usage, prefix], own) = match line.split_once(':').and_then(|(_, rest)| rest.split_once(":/"))
        {
            Some(("", own)) => (CGROUP_V2, own),
            Some(("memory", own)) => (CGROUP_V1, own),
            _ => continue,
        };
        for group in Path::new(own).ancestors().map(|group| Path::new(root).join(group)) {
            let number = |file: &str| read(&group.join(file)).trim().parse::<u64>().ok();
            let Some((limit, usage)) = number(limit).zip(number(usage)) else { continue };
            let stat = read(&group.join("memory.stat"));
            let cache = ["active_file", "inactive_file"].map(|key| field(&stat, &[prefix, key].concat()).unwrap_or(0));
            room = room.min(limit.saturating_sub(usage.saturating_sub(cache.iter().sum())));
        }
    }
    room
}

/// The number after `key` at the start of a line.
fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_the_least_that_the_machine_and_any_enclosing_cgroup_have_left() {
        for (cgroups, expected) in [("0::/", 10 << 10), ("0::/pod/own", 350), ("3:memory:/host/path\n0::/", 70)] {
            let read = |path: &Path| {
                String::from(match path.to_str().unwrap().trim_start_matches("/sys/fs/cgroup/") {
                    "/proc/meminfo" => "MemFree: 1 kB\nMemAvailable:   8 kB\nSwapFree: 2 kB\n",
                    "/proc/self/cgroup" => cgroups,
                    "pod/own/memory.max" => "max\n",
                    "pod/memory.max" | "memory/memory.limit_in_bytes" => "1000\n",
                    "pod/memory.current" | "pod/own/memory.current" | "memory/memory.usage_in_bytes" => "950\n",
                    "pod/memory.stat" => "file 900\ninactive_file 200\nactive_file 100\n",
                    "memory/memory.stat" => "active_file 5\ntotal_active_file 20\n",
                    _ => "",
                })
            };
            assert_eq!(physical_room(&read), expected, "{cgroups}");
        }
        assert_eq!(physical_room(&|_| String::new()), u64::MAX);
    }
}
