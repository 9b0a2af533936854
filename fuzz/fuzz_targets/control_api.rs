//! Fuzzes the admin socket's decoders. Every decoded request and response must round-trip.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::control::{decode_request, decode_response, encode};

fuzz_target!(|input: &[u8]| {
    match decode_request(input) {
        Ok(request) => assert_eq!(decode_request(&encode(&request)), Ok(request), "a request must round-trip"),
        Err(error) => assert!(!error.to_string().is_empty(), "an error must have a message"),
    }
    if let Ok(response) = decode_response(input) {
        let line = encode(&response);
        let again = decode_response(&line).expect("our own response decodes");
        assert_eq!(encode(&again), line, "a response must round-trip");
    }
});
