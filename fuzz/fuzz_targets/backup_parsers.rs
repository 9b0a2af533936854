//! Fuzzes the parsers of backup locations, credentials, keys, descriptions and S3 replies.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| shimai::cli::backup::fuzz_parsers(bytes));
