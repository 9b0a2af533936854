//! How many descriptors this process may have open, and how near that is.
//!
//! The kernel gives out the lowest number that is free. So the number of a new descriptor tells how many are in use, at
//! least, and nobody has to count them over all threads. And where one kind never keeps high numbers, these stay free for
//! the others.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The limit that this process was started with, if it has another one now. There is one for all threads.
static FORMER: OnceLock<u64> = OnceLock::new();

/// Raises the limit as far as the system allows. Programs that are run get the former one.
///
/// # Errors
/// The system refuses; all is as it was.
pub fn raise() -> io::Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
        let _ = FORMER.set(soft);
    }
    Ok(())
}

/// The limit for programs that are run, if it is not ours.
pub(crate) fn former() -> Option<u64> {
    FORMER.get().copied()
}

/// How many percent of all descriptors were in use, at least, when this one was made.
pub fn percent_in_use(new: &impl AsRawFd) -> u64 {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
    u64::try_from(new.as_raw_fd()).unwrap_or(0) * 100 / limit.max(1)
}
