//! Fuzzes the streams between three live multi-copy replicas, mixed with application I/O, admin commands and failovers.
//! `tests/replay/multi_copy.rs` defines the input format and the checks.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: &[u8]| {
    shimai_fuzz::multi_copy::play(input);
});
