//! Runs the simulator with faults chosen by the input, and checks all invariants. `tests/sim/script.rs` defines the
//! input format and can print a timeline.
#![no_main]
#![allow(dead_code, unused_imports, reason = "tests, scenarios and cluster simulations use the rest of the simulator")]

#[path = "../../tests/sim"]
mod sim {
    pub(crate) mod activity_log;
    pub(crate) mod automatic_resync;
    pub(crate) mod checkpoints;
    pub(crate) mod checksums;
    pub(crate) mod client;
    pub(crate) mod clock;
    pub(crate) mod contents;
    mod corruption;
    pub(crate) mod crash_image;
    pub(crate) mod device;
    pub(crate) mod disk;
    mod disk_invariants;
    mod faults;
    pub(crate) mod history;
    pub(crate) mod host;
    pub(crate) mod inspect;
    pub(crate) mod invariants;
    pub(crate) mod known_failures;
    mod links;
    pub(crate) mod nbd;
    pub(crate) mod network;
    pub(crate) mod operator;
    pub(crate) mod oracle;
    pub(crate) mod packet_filter;
    pub(crate) mod profile;
    pub(crate) mod rng;
    pub(crate) mod runner;
    pub(crate) mod script;
    pub(crate) mod simulation;
    pub(crate) mod snapshot_stores;
    pub(crate) mod zones;
}

use libfuzzer_sys::fuzz_target;
use sim::*;

fuzz_target!(|input: &[u8]| {
    if let Some(failure) = script::play(input, false).and_then(|outcome| outcome.failure) {
        panic!("{}: {}", failure.invariant, failure.what);
    }
});
