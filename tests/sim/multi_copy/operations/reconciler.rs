//! Runs the real reconciler of each daemon, without which no step begins.

use std::collections::BTreeSet;

use shimai_cluster::catalog::due_steps;
use shimai_cluster::reconciler::{Duty, Outcome, Reconciler};

use crate::multi_copy::simulation::{HostId, NAMES, Simulation};

#[derive(Default)]
pub(super) struct Duties {
    reconciler: Option<Reconciler>,
    /// The volumes whose steps have started. They run until none is due.
    pub(super) stepping: BTreeSet<String>,
}

impl Simulation {
    /// Shows the daemon's state to its reconciler, and asserts that the audit finds nothing.
    pub(super) fn reconcile(&mut self, host: HostId) {
        let now = self.clock(host);
        let own = &mut self.hosts[host];
        let (Some(daemon), Duties { reconciler, stepping }) = (&own.daemon, &mut own.tasks.duties) else { return };
        let reconciler = reconciler.get_or_insert_with(|| Reconciler::new(NAMES[host].into(), daemon.incarnation));
        reconciler.observe(&daemon.state, daemon.has_quorum);
        let missed = reconciler.audit(&daemon.state);
        assert!(missed.is_empty(), "{missed:?} have changed without a key");
        while let Some((name, duty)) = reconciler.start_next(now) {
            match duty {
                Duty::Steps => assert!(stepping.insert(name), "a duty runs once at a time"),
                _ => reconciler.finish(now, &name, duty, Outcome::Done),
            }
        }
        stepping.retain(|name| {
            let is_done = due_steps(&daemon.state, NAMES[host], name).is_empty();
            if is_done {
                reconciler.finish(now, name, Duty::Steps, Outcome::Done);
            }
            !is_done
        });
    }
}
