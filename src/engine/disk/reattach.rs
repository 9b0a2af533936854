//! When a disk that was detached as hung, slow or full is tried again, and the tests that it must pass first.

use std::time::Duration;

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_io::block_file::BlockFile;
use shimai_io::buffer::BufferPool;
use shimai_io::clock;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_model::time::Instant;
use shimai_replica::refusal::Refusal;

use super::backing::OpenStores;

/// The pause after a first fault, which lets the role of a pair move. It doubles with each further fault.
const DELAY_MIN: Duration = Duration::from_secs(5);
const DELAY_MAX: Duration = Duration::from_secs(600);
/// The longest pause after a failed attempt, which has disturbed no client.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The pause while the volume cannot serve without the disk.
const NEEDED_DELAY: Duration = Duration::from_secs(1);
/// A disk that has stayed attached this long starts with the shortest pause again.
const STABLE_TIME: Duration = Duration::from_secs(1800);

/// A disk is still slow if each of `TEST_READS` reads takes this long.
const SLOW_READ: Duration = Duration::from_millis(200);
const TEST_READS: usize = 3;

/// A full file system has room again when 2 % of it are free, within these bounds.
const ROOM_BYTES_MIN: u64 = 1 << 20;
const ROOM_BYTES_MAX: u64 = 1 << 30;

/// What a disk must pass before it is attached.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AttachTest {
    Speed,
    Room,
}

impl AttachTest {
    /// Refuses stores that have not recovered. This blocks.
    pub(crate) fn run(self, opened: &OpenStores) -> Result<(), Refusal> {
        match self {
            Self::Speed => test_speed(opened),
            Self::Room => test_room(opened),
        }
    }
}

/// The back-off of one volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReattachSchedule {
    /// The start and the length of the current pause. `None` if no attach is wanted.
    pause: Option<(Instant, Duration)>,
    /// The pause after the last fault.
    fault_delay: Duration,
    attached_at: Option<Instant>,
}

impl ReattachSchedule {
    pub(crate) fn on_fault(&mut self, now: Instant) {
        let was_stable = self.attached_at.take().is_some_and(|at| now.since(at) >= STABLE_TIME);
        self.fault_delay = if was_stable { DELAY_MIN } else { (2 * self.fault_delay).clamp(DELAY_MIN, DELAY_MAX) };
        self.pause = Some((now, self.fault_delay));
    }

    pub(crate) fn on_attempt(&mut self, now: Instant) {
        self.pause = self.pause.map(|(_, delay)| (now, (2 * delay).min(RETRY_DELAY_MAX)));
    }

    pub(crate) fn on_attached(&mut self, now: Instant) {
        (self.pause, self.attached_at) = (None, Some(now));
    }

    /// Gives up the attempts. Returns true if one was pending.
    pub(crate) fn cancel(&mut self) -> bool {
        self.pause.take().is_some()
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.pause.is_some()
    }

    pub(crate) fn due_at(&self, is_needed: bool) -> Option<Instant> {
        self.pause.map(|(since, delay)| since + if is_needed { NEEDED_DELAY } else { delay })
    }
}

/// Refuses files whose file system is still full. Only a write shows whether a block device has room.
fn test_room(opened: &OpenStores) -> Result<(), Refusal> {
    let is_full = |file: &&BlockFile| {
        file.path().is_file()
            && statvfs(file.path()).is_ok_and(|found| {
                let [total, free] =
                    [found.blocks(), found.blocks_available()].map(|it| it.saturating_mul(found.fragment_size()));
                free < (total / 50).clamp(ROOM_BYTES_MIN, ROOM_BYTES_MAX)
            })
    };
    let Some(file) = opened.files().find(is_full) else { return Ok(()) };
    let message = format!("{}: {}", file.path().display(), Errno::ENOSPC.desc());
    Err(Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, message))
}

/// Refuses stores that are still slow.
fn test_speed(opened: &OpenStores) -> Result<(), Refusal> {
    let Some(file) = std::iter::once(&opened.data).chain(&opened.metadata).find(|file| is_slow(file)) else {
        return Ok(());
    };
    let message = format!("the disk {} is still slow", file.path().display());
    Err(Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, message))
}

/// Times reads of the first and the last block, one of which is the superblock and so not a hole.
fn is_slow(file: &BlockFile) -> bool {
    let (mut block, bytes) = (BufferPool::with_limit(0).take(METADATA_BLOCK_BYTES), METADATA_BLOCK_BYTES as u64);
    [0, (file.size() / bytes).saturating_sub(1) * bytes].into_iter().any(|offset| {
        (0..TEST_READS).all(|_| {
            let started = clock::now();
            // The attach reports errors.
            let _ = file.read_at(&mut block, offset);
            clock::now().since(started) >= SLOW_READ
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_with_each_fault_until_the_disk_has_been_stable() {
        let (mut schedule, mut now) = (ReattachSchedule::default(), Instant::default());
        let mut fail_after = |attached_for: Duration| {
            schedule.on_attached(now);
            now = now + attached_for;
            schedule.on_fault(now);
            schedule.due_at(false).unwrap().since(now).as_secs()
        };
        assert_eq!([Duration::from_secs(20); 9].map(&mut fail_after), [5, 10, 20, 40, 80, 160, 320, 600, 600]);
        assert_eq!(fail_after(STABLE_TIME), 5);
    }

    #[test]
    fn needed_disk_is_tried_at_once_and_a_cancelled_one_never() {
        let (mut schedule, now) = (ReattachSchedule::default(), Instant::default());
        schedule.on_fault(now);
        (0..9).for_each(|_| schedule.on_attempt(now));
        assert_eq!(schedule.due_at(false), Some(now + RETRY_DELAY_MAX));
        assert_eq!(schedule.due_at(true), Some(now + NEEDED_DELAY));
        assert!(schedule.cancel());
        assert_eq!(schedule.due_at(true), None);
    }
}
