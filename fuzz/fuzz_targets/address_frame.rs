//! Fuzzes the ARP and neighbour discovery parser with raw input, and with input XORed onto valid frames.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::cluster::address::{MacAddress, frames};

fuzz_target!(|input: &[u8]| {
    let own = MacAddress([2; 6]);
    let other = MacAddress([4; 6]);
    for address in ["192.0.2.1", "2001:db8::1"] {
        let address = address.parse().expect("the constant is a valid address");
        let _ = frames::claim(address, own, input);
        for good in frames::announcements(address, other, false).into_iter().chain([frames::probe(address, other)]) {
            let frame: Vec<u8> = good.iter().zip(input).map(|(good, change)| good ^ change).collect();
            let _ = frames::claim(address, own, &frame);
        }
    }
});
