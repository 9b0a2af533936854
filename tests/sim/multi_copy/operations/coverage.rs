//! What the runs must count at least once, so that no command, result or fault goes untested unnoticed.

use super::commands::Command;
use crate::multi_copy::profile::Fault;
use crate::runner::Totals;

/// The numbers of seeds from which on the common events, and also the rare ones, must occur.
pub(super) const SEEDS: u64 = 200;
const SEEDS_FOR_RARE_EVENTS: u64 = 1000;

const COMMON: &[&str] = &[
    "pairs created",
    "multi-copy volumes created",
    "commands refused",
    "commands during another command",
    "transactions that conflict",
    "operations undone",
    "failures of a pool",
    "failovers",
    "faults triggered by a change of state",
    "hosts that have missed an operation",
    "former copies deleted",
    "snapshots transferred",
    "volumes deleted while a replica runs",
    "replies after a later command has cleared the failure",
    "operations cancelled",
    "requests cancelled outside an operation",
    "operations on an attached volume",
    "transactions during two operations",
    "moves of an evacuation",
    "replicas restarted in place",
    "dead threads of a Primary",
    "handlers that fail",
    "copies read before a removal",
    "snapshots read before a removal",
    "writes to a returning copy that R4 has checked",
];

const RARE: &[&str] = &[
    "attached devices that fail",
    "diskless Primaries",
    "dead threads of a Secondary",
    "pairs connected after a failed handler",
    "proofs that have expired",
    "refused removals of a node",
];

/// The commands that must also fail after their plan was committed. Each such failure is a rare event.
const FAILING: &[Command] = &[
    Command::Create,
    Command::Delete,
    Command::Grow,
    Command::Snapshot,
    Command::Rollback,
    Command::ReplaceDisk,
    Command::AddCopy,
    Command::ReplaceCopy,
    Command::Convert,
    Command::Move,
    Command::Attach,
    Command::Detach,
    Command::CloneSnapshot,
    Command::Evacuate,
];

/// The events that so many runs should have had, and have not.
pub(super) fn missing(totals: &Totals, faults: &[Fault]) -> Vec<String> {
    let mut events = Vec::new();
    if totals.seeds >= SEEDS {
        events.extend(COMMON.iter().copied().chain(Command::ALL.map(Command::name)).map(str::to_owned));
        events.extend(faults.iter().map(|fault| format!("fault: {fault:?}")));
    }
    if totals.seeds >= SEEDS_FOR_RARE_EVENTS {
        events.extend(RARE.iter().copied().map(str::to_owned));
        events.extend(FAILING.iter().map(|command| format!("failed: {}", command.name())));
    }
    events.retain(|what| totals.count(what) == 0);
    events
}
