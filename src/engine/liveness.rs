//! What other threads need to notice that a resource's thread hangs, and to disconnect its clients then.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::unistd::{Pid, gettid};
use parking_lot::Mutex;
use shimai_io::descriptor::{Descriptor, Identity};
use shimai_io::{clock, tcp};
use shimai_model::time::Instant;

thread_local! {
    static IS_RESOURCE_THREAD: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling thread runs the event loop of a resource. Its panic ends only that resource.
pub fn is_resource_thread() -> bool {
    IS_RESOURCE_THREAD.get()
}

/// The state that a resource's thread shares with its handle.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    thread: OnceLock<Pid>,
    /// When the oldest unread message was posted, in nanoseconds, or 0.
    unread_since: AtomicU64,
    /// The NBD listeners and connections.
    sockets: Mutex<Vec<Identity>>,
}

impl Liveness {
    pub(crate) fn on_thread_started(&self) {
        IS_RESOURCE_THREAD.set(true);
        self.thread.get_or_init(gettid);
    }

    /// Called before a message is posted.
    pub(crate) fn on_posting(&self) {
        let _ = self.unread_since.compare_exchange(0, clock::now().as_nanos(), Ordering::SeqCst, Ordering::SeqCst);
    }

    pub(crate) fn on_mailbox_read(&self) {
        self.unread_since.store(0, Ordering::SeqCst);
    }

    pub(crate) fn unread_message(&self) -> Option<(Pid, Instant)> {
        let since = Some(self.unread_since.load(Ordering::SeqCst)).filter(|since| *since != 0)?;
        Some((*self.thread.get()?, Instant::from_nanos(since)))
    }

    pub(crate) fn add_socket(&self, socket: &Descriptor) {
        let mut sockets = self.sockets.lock();
        if sockets.len() == sockets.capacity() {
            sockets.retain(|socket| socket.upgrade().is_some());
        }
        sockets.push(socket.identity());
    }

    /// Disconnects all clients without a reply, and refuses new ones.
    pub(crate) fn shut_down_sockets(&self) {
        for socket in self.sockets.lock().drain(..).filter_map(|socket| socket.upgrade()) {
            // The client may have left already.
            let _ = tcp::shut_down(&socket);
        }
    }
}
