//! Fuzzes the join token parser. A parsed token must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::manager::joining::JoinToken;

fuzz_target!(|input: &[u8]| {
    if let Ok(token) = String::from_utf8_lossy(input).parse::<JoinToken>() {
        assert_eq!(token.to_string().parse(), Ok(token), "a token must round-trip");
    }
});
