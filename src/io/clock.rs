//! The clock for all decisions: nanoseconds since boot, including time spent suspended.
//!
//! It uses `CLOCK_BOOTTIME` rather than `CLOCK_MONOTONIC` so that a lease expires during a suspend. Wall-clock time is
//! for display only.

use std::io::{BufRead, BufReader};
use std::sync::OnceLock;

use nix::time::{ClockId, clock_gettime};

use shimai_model::time::Instant;

const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

/// The current `CLOCK_BOOTTIME` time.
#[must_use]
pub fn now() -> Instant {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every supported kernel has CLOCK_BOOTTIME");
    let seconds = u64::try_from(time.tv_sec()).unwrap_or(0);
    let nanoseconds = u64::try_from(time.tv_nsec()).unwrap_or(0);
    Instant::from_nanos(seconds.saturating_mul(NANOSECONDS_PER_SECOND).saturating_add(nanoseconds))
}

/// The wall-clock time since the Unix epoch. For display only.
#[must_use]
pub fn time_of_day() -> std::time::Duration {
    let time = clock_gettime(ClockId::CLOCK_REALTIME).expect("every kernel has CLOCK_REALTIME");
    std::time::Duration::from(time)
}

/// Whether [`now`] can stand still while time passes, because a hypervisor can pause this machine.
#[must_use]
pub fn may_stop() -> bool {
    static IS_GUEST: OnceLock<bool> = OnceLock::new();
    *IS_GUEST.get_or_init(|| !std::fs::File::open("/proc/cpuinfo").is_ok_and(|it| is_bare_metal(BufReader::new(it))))
}

/// Only x86 has the line `flags`. Other processors do not show a hypervisor, so they count as virtual.
fn is_bare_metal(cpu_info: impl BufRead) -> bool {
    let flags = cpu_info.lines().map_while(Result::ok).find(|line| line.starts_with("flags"));
    flags.is_some_and(|flags| !flags.split_whitespace().any(|flag| flag == "hypervisor"))
}

/// Sleeps on this thread. Only for helper threads that must poll; other code waits for an event.
#[expect(clippy::disallowed_methods, reason = "the only sleep; the kernel has no event for the awaited condition")]
pub fn pause(duration: std::time::Duration) {
    std::thread::sleep(duration);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_x86_processor_without_the_hypervisor_flag_is_bare_metal() {
        let texts = ["model\t: 1\nflags\t\t: fpu sse\n", "flags\t\t: fpu hypervisor sse\n", "Features\t: fp asimd\n"];
        assert_eq!(texts.map(|text| is_bare_metal(text.as_bytes())), [true, false, false]);
    }

    #[test]
    fn the_clock_never_goes_back() {
        let mut last = now();
        assert!(last.as_nanos() > 0);
        for _ in 0..1000 {
            let next = now();
            assert!(next >= last);
            last = next;
        }
    }
}
