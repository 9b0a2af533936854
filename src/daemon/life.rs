//! Per-resource locks that serialize bringing a resource up or down. Each resource has its own lock, so a hung disk
//! blocks only its own resource.
//!
//! Waiting for a lock can be cancelled, in which case no work has started. The holder keeps the lock until its work is
//! done, even if the client has stopped waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::OwnedMutexGuard;

use super::server::Out;
use crate::control::Verb;

/// The locks of the resources that are being brought up or down, or that have such a request waiting.
#[derive(Debug, Default)]
pub(super) struct Lives(Mutex<BTreeMap<String, Weak<Life>>>);

#[derive(Debug)]
struct Life {
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The verb that the lock holder is running, which is reported to waiting clients.
    verb: Mutex<Verb>,
}

/// The guard of a resource's lock. Dropping it releases the lock to the next waiter.
#[derive(Debug)]
pub(super) struct Turn {
    _guard: OwnedMutexGuard<()>,
    _life: Arc<Life>,
}

impl Lives {
    /// Acquires a resource's lock in order to run `verb`. If it must wait, it reports which command it is waiting for.
    pub(super) async fn turn(&self, name: &str, verb: Verb, out: &Out) -> Turn {
        let life = self.life(name, verb);
        let guard = if let Ok(guard) = Arc::clone(&life.turn).try_lock_owned() {
            guard
        } else {
            let under_way = life.verb.lock().unwrap_or_else(PoisonError::into_inner).name();
            out.waits_for(format!("the running command `{under_way} {name}` to finish"));
            Arc::clone(&life.turn).lock_owned().await
        };
        *life.verb.lock().unwrap_or_else(PoisonError::into_inner) = verb;
        Turn { _guard: guard, _life: life }
    }

    fn life(&self, name: &str, verb: Verb) -> Arc<Life> {
        let mut lives = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(life) = lives.get(name).and_then(Weak::upgrade) {
            return life;
        }
        // Clients can send arbitrary names, so drop the entries that are no longer in use.
        lives.retain(|_, life| life.strong_count() > 0);
        let life = Arc::new(Life { turn: Arc::default(), verb: Mutex::new(verb) });
        lives.insert(name.to_owned(), Arc::downgrade(&life));
        life
    }
}
