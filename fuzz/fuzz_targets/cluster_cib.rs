//! Fuzzes the CIB parser. The input must be rejected with a message, or be exportable again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::cluster::cib::{self, Cib};

fuzz_target!(|input: &[u8]| {
    match Cib::parse(&String::from_utf8_lossy(input)) {
        Ok(read) => assert!(cib::write(&read.configuration).contains("<cib")),
        Err(error) => assert!(!error.to_string().is_empty(), "an error must have a message"),
    }
});
