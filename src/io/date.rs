//! Date formatting for display.

use std::time::Duration;

use calendar::OffsetDateTime;

/// The end of the year 9999, where the calendar ends.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Seconds since 1970 as `2026-09-29 14:15:11 UTC`. They may come from a file, or from another node.
#[must_use]
pub fn date(seconds: u64) -> String {
    let then = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(seconds.min(SECONDS_MAX));
    let (year, month, day) = then.to_calendar_date();
    let (hour, minute, second) = then.to_hms();
    format!("{year:04}-{:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC", u8::from(month))
}

/// The local time zone's offset from UTC, in seconds, at the given Unix time.
#[must_use]
pub fn utc_offset_seconds(seconds: u64) -> i32 {
    let then = libc::time_t::try_from(seconds).unwrap_or(0);
    let mut local = std::mem::MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are to values of ours that live until the call has returned, and it keeps neither; a `tm` may be all
    // zeros, which it stays if the call fails.
    let local = unsafe {
        libc::localtime_r(&raw const then, local.as_mut_ptr());
        local.assume_init()
    };
    i32::try_from(local.tm_gmtoff).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utc_offset_matches_the_date_command() {
        let program = std::process::Command::new("date").args(["-d", "@1797970530", "+%z"]).output().unwrap();
        let text = String::from_utf8(program.stdout).unwrap();
        let number: i32 = text.trim().parse().unwrap();
        assert_eq!(utc_offset_seconds(1_797_970_530), number / 100 * 3600 + number % 100 * 60);
    }

    #[test]
    fn a_date_is_written_in_utc() {
        assert_eq!(date(951_782_407), "2000-02-29 00:00:07 UTC");
        assert_eq!(date(u64::MAX), "9999-12-31 23:59:59 UTC");
    }
}
