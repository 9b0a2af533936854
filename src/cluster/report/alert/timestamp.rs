//! Formats alert timestamps with a `date`-style format string.
//!
//! The `time` crate cannot do this: it has no `%06N`, and it refuses unknown conversions.

use calendar::Weekday;

use crate::configuration::date::{Date, month_of};
use crate::status::Timestamp;

/// A wall-clock time with its time zone offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LocalTime {
    /// Seconds since the Unix epoch.
    pub seconds: u64,
    /// Microseconds within the second.
    pub microseconds: u32,
    /// The local time zone's offset east of UTC, in seconds.
    pub ahead: i32,
}

impl LocalTime {
    /// Formats the local time with `date`-style conversions. Unknown conversions are copied unchanged.
    #[must_use]
    pub fn format(self, format: &str) -> String {
        let date = Date::from(Timestamp(self.seconds.saturating_add_signed(self.ahead.into())));
        let mut text = String::new();
        let mut rest = format;
        while let Some((before, after)) = rest.split_once('%') {
            text += before;
            let digits = after.len() - after.trim_start_matches(|c: char| c.is_ascii_digit()).len();
            let (width, after) = after.split_at(digits);
            let mut letters = after.chars();
            let letter = letters.next();
            match letter.and_then(|letter| self.field(date, letter, width)) {
                Some(field) => text += &field,
                None => text.extend(['%'].into_iter().chain(width.chars()).chain(letter)),
            }
            rest = letters.as_str();
        }
        text + rest
    }

    fn field(self, date: Date, letter: char, width: &str) -> Option<String> {
        let Date { year, month, day, hour, minute, second } = date;
        let weekday = Weekday::Sunday.nth_next(u8::try_from(date.weekday()).ok()?).to_string();
        let month_name = month_of(month).to_string();
        let hour_12 = (hour + 11) % 12 + 1;
        let half = if hour < 12 { "AM" } else { "PM" };
        Some(match letter {
            // The first digits of the nanoseconds: `%06N` are microseconds.
            'N' => {
                let nanoseconds = format!("{:06}000", self.microseconds);
                let count = width.parse().ok().filter(|count| (1..=9).contains(count)).unwrap_or(9);
                nanoseconds[..count].to_owned()
            }
            _ if !width.is_empty() => return None,
            'Y' => year.to_string(),
            'y' => format!("{:02}", year % 100),
            'm' => format!("{month:02}"),
            'd' => format!("{day:02}"),
            'e' => format!("{day:2}"),
            'j' => format!("{:03}", date.day_of_year()),
            'H' => format!("{hour:02}"),
            'I' => format!("{hour_12:02}"),
            'M' => format!("{minute:02}"),
            'S' => format!("{second:02}"),
            'p' => half.to_owned(),
            'a' => weekday[..3].to_owned(),
            'A' => weekday,
            'b' | 'h' => month_name[..3].to_owned(),
            'B' => month_name,
            'u' => date.weekday().to_string(),
            'V' => format!("{:02}", date.week().1),
            'G' => date.week().0.to_string(),
            's' => self.seconds.to_string(),
            'F' => self.format("%Y-%m-%d"),
            'T' => self.format("%H:%M:%S"),
            'R' => self.format("%H:%M"),
            'D' => self.format("%m/%d/%y"),
            'c' => self.format("%a %b %e %H:%M:%S %Y"),
            'z' => {
                let sign = if self.ahead < 0 { '-' } else { '+' };
                let minutes = self.ahead.unsigned_abs() / 60;
                format!("{sign}{:02}{:02}", minutes / 60, minutes % 60)
            }
            'n' => "\n".to_owned(),
            't' => "\t".to_owned(),
            '%' => "%".to_owned(),
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_as_date_would_write_it() {
        // 2026-12-22 20:15:30 UTC, shown in Tokyo time (UTC+9).
        let time = LocalTime { seconds: 1_797_970_530, microseconds: 1234, ahead: 9 * 3600 };
        let cases = [
            ("%H:%M:%S.%06N", "05:15:30.001234"),
            ("%Y-%m-%d,%H:%M:%S.%01N", "2026-12-23,05:15:30.0"),
            ("%F %T %z", "2026-12-23 05:15:30 +0900"),
            ("%a %A %b %B %u %j %V %G", "Wed Wednesday Dec December 3 357 52 2026"),
            ("%I:%M %p, %D, %R", "05:15 AM, 12/23/26, 05:15"),
            ("%s.%3N %N", "1797970530.001 001234000"),
            ("100%% %Q %5d %", "100% %Q %5d %"),
            ("", ""),
            ("%é", "%é"),
        ];
        for (format, expected) in cases {
            assert_eq!(time.format(format), expected, "{format}");
        }
        let west = LocalTime { ahead: -(3 * 3600 + 1800), ..time };
        assert_eq!(west.format("%H:%M %z"), "16:45 -0330");
        assert_eq!(LocalTime::default().format("%c|%I|%e"), "Thu Jan  1 00:00:00 1970|12| 1");
    }
}
