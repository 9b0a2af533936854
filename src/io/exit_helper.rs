//! Releases the locks and ports of a process that has ended while one of its threads waits for a hung disk.
//!
//! The kernel closes a process's files only when its last thread has exited. So while a thread is blocked, a helper process
//! shares the descriptor table and the memory. When the process ends, the helper closes all descriptors and unmaps the rings.
//!
//! Invariant: the helper unlocks nothing. A request in the kernel keeps its own file open, and with it that file's lock, so the
//! hung disk stays locked. The request's buffer stays mapped.

use std::collections::BTreeMap;
use std::ffi::{c_int, c_uint, c_void};
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;
use std::{fs, io, ptr};

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, gettid};

use crate::clock;
use crate::thread_state::{Activity, ThreadState};

/// The pause between two searches for blocked threads. It grows with their number, so that the cost stays constant.
const SEARCH_INTERVAL_MIN: Duration = Duration::from_secs(2);
const SEARCH_INTERVAL_PER_THREAD: Duration = Duration::from_millis(20);

/// How often the helper checks whether the process has ended.
const POLL_INTERVAL: libc::timespec = libc::timespec { tv_sec: 0, tv_nsec: 20_000_000 };

const STACK_BYTES: usize = 256 << 10;

/// Parts of the names of the mappings that keep sockets, disks or a ublk device open.
const RING_NAMES: [&[u8]; 2] = [b" anon_inode:[io_uring]", b" /dev/ublkc"];

/// The threads that have a [`KeepLocks`], or 0. A member's store has fewer than ten calls at a time.
static LOCK_KEEPERS: [AtomicI32; 64] = [const { AtomicI32::new(0) }; 64];

/// Keeps the helper from closing anything before this thread has exited. It is for writes that the lock of another file protects.
#[derive(Debug)]
#[must_use]
pub struct KeepLocks(&'static AtomicI32);

impl KeepLocks {
    pub fn begin() -> Self {
        let thread = gettid().as_raw();
        let take = |slot: &&AtomicI32| slot.compare_exchange(0, thread, Ordering::SeqCst, Ordering::SeqCst).is_ok();
        loop {
            match LOCK_KEEPERS.iter().find(take) {
                Some(slot) => return Self(slot),
                None => clock::pause(Duration::from_millis(10)),
            }
        }
    }
}

impl Drop for KeepLocks {
    fn drop(&mut self) {
        self.0.store(0, Ordering::SeqCst);
    }
}

/// Starts the thread that keeps a helper running whenever another thread is blocked.
///
/// # Errors
/// The thread cannot be started.
pub fn watch_threads() -> io::Result<()> {
    let watch = || {
        let mut before = BTreeMap::new();
        let mut helper = None;
        loop {
            let entries = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
            let threads: Vec<i32> = entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();
            let blocked: BTreeMap<_, _> = threads.iter().filter_map(|id| Some((*id, blocked_at(*id)?))).collect();
            let is_needed = blocked.iter().any(|(id, switches)| before.get(id) == Some(switches));
            helper = if is_needed { helper.or_else(Helper::start) } else { None };
            before = blocked;
            clock::pause(SEARCH_INTERVAL_MIN.max(SEARCH_INTERVAL_PER_THREAD * threads.len() as u32));
        }
    };
    std::thread::Builder::new().name("exit-helper".to_owned()).spawn(watch).map(drop)
}

/// The number of context switches of a thread that is in an uninterruptible wait. It identifies that wait.
fn blocked_at(thread: i32) -> Option<u64> {
    ThreadState::of(Pid::this(), Pid::from_raw(thread)).filter(|it| it.activity == Activity::Uninterruptible)?;
    let status = fs::read_to_string(format!("/proc/self/task/{thread}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")?.trim().parse().ok())
}

/// The helper process. Its thread drops it, and so kills it, unless the whole process ends.
struct Helper {
    process: Pid,
    _stack: Vec<u128>,
}

impl Helper {
    fn start() -> Option<Self> {
        // The helper inherits the mask, and must run none of this process's signal handlers.
        SigSet::all().thread_block().ok()?;
        let mut stack = vec![0_u128; STACK_BYTES / size_of::<u128>()];
        let memory = stack.as_mut_ptr_range();
        // SAFETY: the two ids fit into the first element. The stack is aligned, and is freed only after the helper has been reaped.
        // The helper neither allocates nor locks. It shares this thread's errno, but none of its calls fails while the thread lives.
        let process = unsafe {
            memory.start.cast::<[c_int; 2]>().write([Pid::this().as_raw(), gettid().as_raw()]);
            libc::clone(run_helper, memory.end.cast(), libc::CLONE_VM | libc::CLONE_FILES, memory.start.cast())
        };
        (process > 0).then(|| Self { process: Pid::from_raw(process), _stack: stack })
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        let _ = kill(self.process, Signal::SIGKILL);
        while waitpid(self.process, Some(WaitPidFlag::__WALL)) == Err(nix::errno::Errno::EINTR) {}
    }
}

extern "C" fn run_helper(ids: *mut c_void) -> c_int {
    // SAFETY: `Helper::start` has written them, and keeps the memory.
    let [process, parent] = unsafe { ids.cast::<[c_int; 2]>().read() };
    wait_for_exit(process, parent);
    let keepers = LOCK_KEEPERS.iter().map(|slot| slot.load(Ordering::SeqCst));
    keepers.filter(|thread| *thread != 0).for_each(|thread| wait_for_exit(process, thread));
    // SAFETY: the parent has exited without dropping the helper, so every thread has been killed and none returns from the kernel.
    unsafe {
        libc::syscall(libc::SYS_close_range, 0, c_uint::MAX, 0);
        unmap_rings();
    }
    0
}

fn wait_for_exit(process: c_int, thread: c_int) {
    let interval = POLL_INTERVAL;
    // SAFETY: signal 0 only checks that the thread exists, and the interval outlives the call.
    unsafe {
        while libc::syscall(libc::SYS_tgkill, process, thread, 0) == 0 || nix::errno::Errno::last_raw() != libc::ESRCH {
            libc::syscall(libc::SYS_nanosleep, &raw const interval, ptr::null_mut::<libc::timespec>());
        }
    }
}

/// # Safety
/// No thread may use a ring again.
unsafe fn unmap_rings() {
    // SAFETY: the path is a C string.
    let maps = unsafe { libc::syscall(libc::SYS_openat, libc::AT_FDCWD, c"/proc/self/maps".as_ptr(), libc::O_RDONLY) };
    let mut chunk = [0_u8; 4096];
    let mut line = [0_u8; 256];
    let mut length = 0;
    loop {
        // SAFETY: the kernel writes at most the chunk's length.
        let count = unsafe { libc::syscall(libc::SYS_read, maps, chunk.as_mut_ptr(), chunk.len()) };
        let Ok(count @ 1..) = usize::try_from(count) else { return };
        for &byte in &chunk[..count] {
            if byte != b'\n' {
                line[length] = byte;
                length = (length + 1).min(line.len() - 1);
            } else if let Some((start, bytes)) = ring_range(&line[..std::mem::take(&mut length)]) {
                // SAFETY: the range is that of a ring, which the caller has given up.
                unsafe { libc::syscall(libc::SYS_munmap, start, bytes) };
            }
        }
    }
}

/// The address and the length in a line of `/proc/self/maps`, if the mapping is a ring.
fn ring_range(line: &[u8]) -> Option<(usize, usize)> {
    RING_NAMES.iter().find(|name| line.windows(name.len()).any(|part| part == **name))?;
    let (start, end) = str::from_utf8(line).ok()?.split_once(' ')?.0.split_once('-')?;
    let start = usize::from_str_radix(start, 16).ok()?;
    let end = usize::from_str_radix(end, 16).ok()?;
    Some((start, end.checked_sub(start)?))
}
