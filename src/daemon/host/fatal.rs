//! Ends the daemon when one of its parts has failed. The other members then take over as after a crash.
//!
//! A daemon that lacked one task could stay the leader, or keep its grants, without doing that task's work.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// `EX_SOFTWARE` of sysexits.h. An abort would wait for a core dump, and that for a hung disk.
const EXIT_CODE: i32 = 70;

/// The time that the log's thread gets to write the reason.
const LOG_DELAY: Duration = Duration::from_millis(200);

static IS_PANIC_FATAL: AtomicBool = AtomicBool::new(false);

/// While this exists, a panic ends the daemon, unless it is in the thread of a resource or the manager contains it.
pub(crate) struct FatalPanics(());

impl FatalPanics {
    pub(crate) fn begin() -> Self {
        IS_PANIC_FATAL.store(true, Ordering::SeqCst);
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            print(panic);
            if IS_PANIC_FATAL.load(Ordering::SeqCst)
                && !shimai_engine::is_resource_thread()
                && !shimai_manager::panics::is_contained()
            {
                tracing::error!("shimaid exits, because one of its tasks has panicked");
                exit();
            }
        }));
        Self(())
    }
}

impl Drop for FatalPanics {
    fn drop(&mut self) {
        IS_PANIC_FATAL.store(false, Ordering::SeqCst);
    }
}

/// Ends the process without a shutdown. The caller has logged why.
pub(crate) fn exit() -> ! {
    shimai_io::clock::pause(LOG_DELAY);
    std::process::exit(EXIT_CODE)
}
