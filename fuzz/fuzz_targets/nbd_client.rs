//! Fuzzes the NBD client with arbitrary server bytes while requests are in flight.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use shimai::nbd::client::{Client, Replies};
use shimai_fuzz::script::steps;

fuzz_target!(|input: &[u8]| {
    let context = (input.len() % 2 == 1).then_some("base:allocation");
    let replies = if input.len() % 8 == 6 { Replies::Simple } else { Replies::Structured(context) };
    let (mut client, _) = Client::asking_for("data", replies);
    let mut events = Vec::new();
    let mut out = BytesMut::new();
    for (cookie, step) in (0..).zip(steps(input)) {
        out.clear();
        match step.which {
            1 => client.read(cookie, 4096, 4096, &mut out),
            2 if cookie % 2 == 1 => client.block_status(cookie, 0, 4096, &mut out),
            2 => client.flush(cookie, &mut out),
            3 => client.write(cookie, 0, &[0; 512], false, &mut out),
            _ => {}
        }
        client.push(step.bytes);
        events.clear();
        if client.handle(&mut events).is_err() {
            return;
        }
    }
});
