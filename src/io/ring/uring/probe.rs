//! Finds out which parts of io_uring the kernel has, by trying them. Version numbers would mislead: distributions backport.
//!
//! | what a ring uses | since Linux | without it |
//! |---|---|---|
//! | the opcodes in [`OPCODES`], `CQSIZE`, `CLAMP`, `NODROP`, `FAST_POLL`, `EXT_ARG` | 5.11 | the thread back end |
//! | `TIMEOUT_BOOTTIME` | 5.15 | the thread back end |
//! | `SUBMIT_ALL` | 5.18 | entries behind a rejected one wait for the next enter |
//! | `MSG_WAITALL` on a send | 5.18 | the rest of a short send is submitted again |
//! | `COOP_TASKRUN` | 5.19 | completions interrupt the thread |
//! | `ASYNC_CANCEL_ANY` | 5.19 | a dropped ring cancels its operations one by one |
//! | `RSRC_REGISTER_SPARSE` | 5.19 | the file table is registered as a list of -1 |
//! | `SINGLE_ISSUER` with `DEFER_TASKRUN` | 6.1 | completions are not batched until the next enter |
//! | `URING_CMD` for a discard | 6.12 | the `BLKDISCARD` ioctl on the helper thread |
//! | `io_uring_register`, if a filter allows it | | descriptors are not registered |

use std::io;
use std::time::{Duration, Instant};

use io_uring::types::Timespec;
use io_uring::{IoUring, Probe, opcode};

use super::files::Target;
use super::{enter, entries, is_transient};
use crate::ring::calls::{Call, Delay};

/// The opcodes that have no fallback.
const OPCODES: &[u8] = &[
    opcode::Nop::CODE,
    opcode::Read::CODE,
    opcode::Write::CODE,
    opcode::Writev::CODE,
    opcode::Fsync::CODE,
    opcode::SyncFileRange::CODE,
    opcode::Fadvise::CODE,
    opcode::Fallocate::CODE,
    opcode::Recv::CODE,
    opcode::RecvMsg::CODE,
    opcode::Send::CODE,
    opcode::SendMsg::CODE,
    opcode::Accept::CODE,
    opcode::Connect::CODE,
    opcode::PollAdd::CODE,
    opcode::Timeout::CODE,
    opcode::LinkTimeout::CODE,
    opcode::AsyncCancel::CODE,
    opcode::Shutdown::CODE,
    opcode::Close::CODE,
];

/// How long a call that completes at once may take on a loaded machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The newest setup flag that a ring uses. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SetupLevel {
    Plain,
    SubmitAll,
    CoopTaskrun,
    DeferTaskrun,
}

/// The optional parts of io_uring that the kernel has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Features {
    level: SetupLevel,
    pub(super) can_cancel_all: bool,
}

impl Features {
    /// What Linux 5.15 has.
    pub(crate) const OLDEST: Self = Self { level: SetupLevel::Plain, can_cancel_all: false };

    /// Sets up a small ring and runs calls on it. The error is `EINVAL` if the kernel's io_uring is too old.
    pub(crate) fn probe() -> io::Result<Self> {
        let (level, mut ring) = newest_level(|level| Self { level, ..Self::OLDEST }.set_up(2))?;
        if !has_required_parts(&ring) {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        static ZERO: Timespec = Timespec::new();
        match try_call(&mut ring, Call::Timeout(Delay { after: Duration::ZERO, timespec: &raw const ZERO }))? {
            result if result < 0 && result != -libc::ETIME => Err(io::Error::from_raw_os_error(-result)),
            _ => Ok(Self { level, can_cancel_all: try_call(&mut ring, Call::CancelAll)? != -libc::EINVAL }),
        }
    }

    pub(super) fn set_up(self, entries: u32) -> io::Result<IoUring> {
        let mut builder = IoUring::builder();
        builder.setup_clamp().setup_cqsize(entries.saturating_mul(4));
        if self.level >= SetupLevel::SubmitAll {
            builder.setup_submit_all();
        }
        if self.level >= SetupLevel::CoopTaskrun {
            builder.setup_coop_taskrun();
        }
        if self.level >= SetupLevel::DeferTaskrun {
            builder.setup_single_issuer().setup_defer_taskrun();
        }
        builder.build(entries)
    }
}

/// Tries the levels from the newest down. A kernel answers `EINVAL` to a flag that it does not know.
fn newest_level<T>(mut set_up: impl FnMut(SetupLevel) -> io::Result<T>) -> io::Result<(SetupLevel, T)> {
    for level in [SetupLevel::DeferTaskrun, SetupLevel::CoopTaskrun, SetupLevel::SubmitAll] {
        match set_up(level) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            result => return result.map(|ring| (level, ring)),
        }
    }
    set_up(SetupLevel::Plain).map(|ring| (SetupLevel::Plain, ring))
}

fn has_required_parts(ring: &IoUring) -> bool {
    let parameters = ring.params();
    let mut opcodes = Probe::new();
    // If `io_uring_register` is filtered, the trial timeout decides: its flag is newer than all of these opcodes.
    let has_opcodes = ring.submitter().register_probe(&mut opcodes).is_err()
        || OPCODES.iter().all(|opcode| opcodes.is_supported(*opcode));
    has_opcodes
        && parameters.is_feature_nodrop()
        && parameters.is_feature_fast_poll()
        && parameters.is_feature_ext_arg()
}

/// Runs a call that needs no descriptor and names only static memory, and returns its result.
fn try_call(ring: &mut IoUring, call: Call) -> io::Result<i32> {
    let entry = entries::of_call(Target { fd: -1, flags: io_uring::squeue::Flags::empty() }, call);
    // SAFETY: the entry names no memory that is ever freed.
    unsafe { ring.submission().push(&entry) }.expect("the queue is empty between trials");
    let started = Instant::now();
    loop {
        // Checked first: the process may have been stopped for longer than the timeout.
        let is_last_attempt = started.elapsed() > PROBE_TIMEOUT;
        enter(ring, 1, Some(PROBE_TIMEOUT / 10))
            .or_else(|error| if is_transient(&error) { Ok(()) } else { Err(error) })?;
        match ring.completion().next() {
            Some(completion) => return Ok(completion.result()),
            None if is_last_attempt => return Err(io::Error::from_raw_os_error(libc::ETIMEDOUT)),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_takes_the_newest_setup_flags_that_the_kernel_accepts() {
        for newest in [SetupLevel::Plain, SetupLevel::SubmitAll, SetupLevel::CoopTaskrun, SetupLevel::DeferTaskrun] {
            let kernel =
                |level| if level > newest { Err(io::Error::from_raw_os_error(libc::EINVAL)) } else { Ok(level) };
            assert_eq!(newest_level(kernel).unwrap(), (newest, newest));
        }
    }

    #[test]
    fn probe_stops_at_an_error_that_is_not_about_flags() {
        let mut attempts = 0;
        let result = newest_level::<()>(|_| {
            attempts += 1;
            Err(io::Error::from_raw_os_error(libc::EPERM))
        });
        assert_eq!((result.unwrap_err().raw_os_error(), attempts), (Some(libc::EPERM), 1));
    }
}
