//! Searches the kernel's table of file locks.
//!
//! Each `read` of `/proc/locks` returns at most a page, and the next one continues at a line number. If any process
//! releases a lock in between, the kernel skips a line. One pass therefore does not prove that a lock is absent.

use std::fs::File;
use std::io::{self, Read};

/// How often the table is searched before a lock counts as absent.
const PASSES: usize = 8;
/// At least the size of a page.
const READ_BYTES: usize = 64 << 10;

/// Returns the first result of `select` for a line of `/proc/locks`.
pub fn find<T>(select: impl Fn(&str) -> Option<T>) -> Option<T> {
    find_in(|| File::open("/proc/locks"), select)
}

fn find_in<R: Read, T>(mut open: impl FnMut() -> io::Result<R>, select: impl Fn(&str) -> Option<T>) -> Option<T> {
    let mut buffer = vec![0; READ_BYTES];
    (0..PASSES).find_map(|pass| {
        let mut file = open().ok()?;
        let mut table = Vec::new();
        // A shorter first read moves the places at which a line can be skipped.
        let mut length = if pass == 0 { READ_BYTES } else { pass * 512 };
        while let count @ 1.. = file.read(&mut buffer[..length]).ok()? {
            table.extend_from_slice(&buffer[..count]);
            length = READ_BYTES;
        }
        String::from_utf8_lossy(&table).lines().find_map(&select)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table in which an earlier lock is released after every read.
    struct ChangingTable(std::ops::Range<usize>);

    impl Read for ChangingTable {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let lines = self.0.by_ref().take(buffer.len().min(4096) / 64);
            let text: String = lines.map(|line| format!("{line:63}\n")).collect();
            self.0.next();
            text.as_bytes().read(buffer)
        }
    }

    #[test]
    fn every_lock_is_found_while_others_are_released() {
        let search = |wanted: usize| {
            find_in(|| Ok(ChangingTable(0..200)), |line| line.trim().parse().ok().filter(|line| *line == wanted))
        };
        for wanted in 0..200 {
            assert_eq!(search(wanted), Some(wanted));
        }
        assert_eq!(search(200), None);
    }
}
