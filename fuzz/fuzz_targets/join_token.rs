//! Arbitrary bytes as a token: what is understood is written so that it is understood again.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::manager::joining::Token;

fuzz_target!(|input: &[u8]| {
    if let Ok(token) = String::from_utf8_lossy(input).parse::<Token>() {
        assert_eq!(token.to_string().parse(), Ok(token), "a token comes back as it went");
    }
});
