//! Migratable attachments: the production forwarder, gate, planning and cluster state, with their steps in a seeded order.
//!
//! Each node applies the log late, proposals and messages are delayed, requests complete in any order, and a connection that its
//! client has given up still delivers what was sent. Replication is a model, which the other simulators check: one disk with a
//! volatile cache, which only the holder of the latest grant reaches.
//!
//! | Invariant | |
//! |---|---|
//! | FW1 | No older attachment's write lands after a newer one's first |
//! | FW2 | No write lands on a later, acknowledged write of its own device |
//! | FW3 | A device reads its acknowledged writes, also after all copies have lost power |
//! | FW4 | A device that is not replaced returns no error, and answers every request after the last fault |

mod guest;
mod log;
mod simulation;

use self::simulation::Simulation;
use crate::runner::{FAILURES_MAX, IS_SAMPLED, Outcome, catch_panic, cpu_seconds, env_number, run_each};
use crate::simulation::Failure;

const VOLUME: &str = "data";
const NODES: [&str; 4] = ["a", "b", "c", "d"];
/// The number of nodes, from the first, that have a copy.
const COPIES: usize = 2;

type Check<T = ()> = Result<T, Failure>;

fn ensure(holds: bool, invariant: &'static str, what: &str) -> Check {
    if holds { Ok(()) } else { Err(Failure { invariant, what: what.into() }) }
}

pub(crate) fn run(seed: u64, _verbose: bool) -> Outcome {
    let mut sim = Simulation::new(seed);
    let mut failure = None;
    let panic = catch_panic(|| failure = sim.run().err());
    let counts = sim.counts.into_iter().map(|(what, count)| (what.to_owned(), count)).collect();
    Outcome {
        failure: failure.or(panic),
        hash: sim.rng.next(),
        events: sim.step.into(),
        virtual_time: 0,
        counts,
        timeline: Vec::new(),
    }
}

#[test]
fn migratable_attachments_have_one_writer_and_lose_no_write() {
    let seeds = env_number("SHIMAI_SIM_SEEDS").unwrap_or(if IS_SAMPLED { 100 } else { 300 });
    let cpu = cpu_seconds();
    let totals = run_each(env_number("SHIMAI_SIM_BASE").unwrap_or(1), seeds, |seed| run(seed, false), FAILURES_MAX);
    totals.report(cpu_seconds() - cpu);
    assert!(totals.failures.is_empty());
    for what in
        ["changes of the writer", "failovers", "power cuts that lost writes", "connections that the gate refused"]
    {
        assert!(totals.seeds < 100 || totals.count(what) > 0, "no {what}");
    }
}
