//! When a disk that was detached as hung, slow, full or failed is tried again, and the tests that it must pass first.

use std::time::Duration;

use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use shimai_control::causes::DetachCause;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_io::block_file::BlockFile;
use shimai_io::buffer::BufferPool;
use shimai_io::clock;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_model::backoff::Backoff;
use shimai_model::time::Instant;
use shimai_replica::refusal::Refusal;

use super::backing::OpenStores;

/// The pause after a first fault, which lets the role of a pair move. It doubles with each further fault.
const DELAYS: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(600));
/// The longest pause after a failed attempt, which has disturbed no client. A spare disk has no such limit.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The pause while the volume cannot serve without the disk.
const NEEDED_DELAY: Duration = Duration::from_secs(1);
/// A disk that has stayed attached this long starts with the shortest pause again.
const STABLE_TIME: Duration = Duration::from_secs(1800);
/// How often a spare disk returns after an I/O error, unless it has been stable in between. Each failure can move the Primary.
pub(crate) const RETURNS_MAX: u32 = 3;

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

/// How soon a detached disk is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The volume cannot serve without the disk, which has reported no error.
    Immediate,
    Normal,
    /// The disk has reported an error, and the volume serves without it. It may be dead for good.
    Spare,
}

/// The wait for the next attempt.
#[derive(Clone, Copy, Debug)]
struct Pause {
    since: Instant,
    delays: Backoff,
    follows_attempt: bool,
}

/// The back-off of one volume.
#[derive(Clone, Debug)]
pub(crate) struct ReattachSchedule {
    /// `None` if no attach is wanted.
    pause: Option<Pause>,
    /// The pause after the next fault.
    fault_delays: Backoff,
    /// How often the disk has returned after an I/O error.
    returns: u32,
    attached_at: Option<Instant>,
}

impl Default for ReattachSchedule {
    fn default() -> Self {
        Self { pause: None, fault_delays: DELAYS, returns: 0, attached_at: None }
    }
}

impl ReattachSchedule {
    /// Forgets the earlier faults of a disk that has been stable until this one.
    pub(crate) fn forget_old_faults(&mut self, now: Instant) {
        if self.attached_at.take_if(|at| now.since(*at) >= STABLE_TIME).is_some() {
            self.fault_delays.reset();
            self.reset_returns();
        }
    }

    pub(crate) fn reset_returns(&mut self) {
        self.returns = 0;
    }

    pub(crate) fn has_returns_left(&self) -> bool {
        self.returns < RETURNS_MAX
    }

    pub(crate) fn on_fault(&mut self, now: Instant) {
        self.forget_old_faults(now);
        self.attached_at = None;
        self.pause = Some(Pause { since: now, delays: self.fault_delays, follows_attempt: false });
        self.fault_delays.advance();
    }

    pub(crate) fn on_attempt(&mut self, now: Instant) {
        let Some(pause) = &mut self.pause else { return };
        pause.since = now;
        pause.delays.advance();
        pause.follows_attempt = true;
    }

    pub(crate) fn on_attached(&mut self, now: Instant, follows_error: bool) {
        self.pause = None;
        self.attached_at = Some(now);
        self.returns = self.returns.saturating_add(follows_error.into());
    }

    /// Gives up the attempts. Returns true if one was pending.
    pub(crate) fn cancel(&mut self) -> bool {
        self.pause.take().is_some()
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.pause.is_some()
    }

    pub(crate) fn due_at(&self, urgency: Urgency) -> Option<Instant> {
        let pause = self.pause?;
        let delay = match urgency {
            Urgency::Immediate => NEEDED_DELAY,
            Urgency::Normal if pause.follows_attempt => pause.delays.delay().min(RETRY_DELAY_MAX),
            Urgency::Normal | Urgency::Spare => pause.delays.delay(),
        };
        Some(pause.since + delay)
    }
}

/// Refuses files whose file system is still full. Only a write shows whether a block device has room, or a file system
/// that reports no size.
fn test_room(opened: &OpenStores) -> Result<(), Refusal> {
    let is_full = |file: &&BlockFile| {
        shimai_io::files::is_file(file.path()).unwrap_or(true)
            && statvfs(file.path()).is_ok_and(|found| {
                let [total, free] =
                    [found.blocks(), found.blocks_available()].map(|it| it.saturating_mul(found.fragment_size()));
                total > 0 && free < (total / 50).clamp(ROOM_BYTES_MIN, ROOM_BYTES_MAX)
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
    Err(Refusal::configuration(ConfigurationRefusal::MetadataUnreadable, message).caused_by(DetachCause::Faulty))
}

/// Times reads of the first and the last block, one of which is the superblock and so not a hole.
fn is_slow(file: &BlockFile) -> bool {
    let mut block = BufferPool::with_limit(0).take(METADATA_BLOCK_BYTES);
    let bytes = METADATA_BLOCK_BYTES as u64;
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
        let mut schedule = ReattachSchedule::default();
        let mut now = Instant::default();
        let mut fail_after = |attached_for: Duration| {
            schedule.on_attached(now, false);
            now = now + attached_for;
            schedule.on_fault(now);
            schedule.due_at(Urgency::Normal).unwrap().since(now).as_secs()
        };
        assert_eq!([Duration::from_secs(20); 9].map(&mut fail_after), [5, 10, 20, 40, 80, 160, 320, 600, 600]);
        assert_eq!(fail_after(STABLE_TIME), 5);
    }

    #[test]
    fn needed_disk_is_tried_at_once_and_a_cancelled_one_never() {
        let mut schedule = ReattachSchedule::default();
        let now = Instant::default();
        schedule.on_fault(now);
        (0..9).for_each(|_| schedule.on_attempt(now));
        assert_eq!(schedule.due_at(Urgency::Spare), Some(now + Duration::from_secs(600)));
        assert_eq!(schedule.due_at(Urgency::Normal), Some(now + RETRY_DELAY_MAX));
        assert_eq!(schedule.due_at(Urgency::Immediate), Some(now + NEEDED_DELAY));
        assert!(schedule.cancel());
        assert_eq!(schedule.due_at(Urgency::Immediate), None);
    }

    #[test]
    fn returns_after_errors_are_limited_unless_the_disk_has_been_stable() {
        let now = Instant::default();
        for (attached_for, may_return) in [(STABLE_TIME / 2, false), (STABLE_TIME, true)] {
            let mut schedule = ReattachSchedule::default();
            for _ in 0..RETURNS_MAX {
                assert!(schedule.has_returns_left());
                schedule.on_fault(now);
                schedule.on_attached(now, true);
            }
            schedule.forget_old_faults(now + attached_for);
            assert_eq!(schedule.has_returns_left(), may_return);
        }
    }
}
