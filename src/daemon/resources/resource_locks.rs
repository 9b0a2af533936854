//! Per-resource locks that serialize bringing a resource up or down. Each resource has its own lock, so a hung disk
//! blocks only its own resource.
//!
//! Waiting for a lock can be cancelled, in which case no work has started. The holder keeps the lock until its work is
//! done, even if the client has stopped waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shimai_control::Verb;
use tokio::sync::OwnedMutexGuard;

use crate::host::reply_sink::ReplySink;

/// The locks of the resources that are being brought up or down, or that have such a request waiting.
#[derive(Debug, Default)]
pub(crate) struct ResourceLocks(Mutex<BTreeMap<String, Weak<ResourceLock>>>);

#[derive(Debug)]
struct ResourceLock {
    mutex: Arc<tokio::sync::Mutex<()>>,
    /// The verb that the lock holder is running, which is reported to waiting clients.
    verb: Mutex<Verb>,
}

/// The guard of a resource's lock. Dropping it releases the lock to the next waiter.
#[derive(Debug)]
pub(crate) struct ResourceGuard {
    _guard: OwnedMutexGuard<()>,
    _lock: Arc<ResourceLock>,
}

impl ResourceLocks {
    /// Acquires a resource's lock in order to run `verb`. If it must wait, it reports which command it is waiting for.
    pub(crate) async fn acquire(&self, name: &str, verb: Verb, out: &ReplySink) -> ResourceGuard {
        let resource_lock = self.lock_for(name, verb);
        let guard = if let Ok(guard) = Arc::clone(&resource_lock.mutex).try_lock_owned() {
            guard
        } else {
            let current_verb = resource_lock.verb.lock().name();
            out.set_waiting_for(format!("the running command `{current_verb} {name}` to finish"));
            Arc::clone(&resource_lock.mutex).lock_owned().await
        };
        *resource_lock.verb.lock() = verb;
        ResourceGuard { _guard: guard, _lock: resource_lock }
    }

    fn lock_for(&self, name: &str, verb: Verb) -> Arc<ResourceLock> {
        let mut locks = self.0.lock();
        if let Some(resource_lock) = locks.get(name).and_then(Weak::upgrade) {
            return resource_lock;
        }
        // Clients can send arbitrary names, so drop the entries that are no longer in use.
        locks.retain(|_, resource_lock| resource_lock.strong_count() > 0);
        let resource_lock = Arc::new(ResourceLock { mutex: Arc::default(), verb: Mutex::new(verb) });
        locks.insert(name.to_owned(), Arc::downgrade(&resource_lock));
        resource_lock
    }
}
