//! Fuzzes the server's NBD handshake: no panic, bounded replies, no output after the close, and no way to bypass TLS.
#![no_main]

use libfuzzer_sys::fuzz_target;
use shimai::nbd::session::{Limits, Output, Session, Tls};
use shimai_fuzz::script::steps;
use shimai_fuzz::shelf::Shelf;

fuzz_target!(|input: &[u8]| {
    let mut tls = [Tls::Off, Tls::Optional, Tls::Required][input.first().map_or(0, |which| usize::from(which % 3))];
    let mut session = Session::with_tls(Limits::default(), tls);
    let mut outputs = Vec::new();
    session.greeting(&mut outputs);
    for step in steps(input) {
        outputs.clear();
        let was_closed = session.is_closed();
        session.push(step.bytes);
        session.handle(&Shelf, &mut outputs);
        session.check();
        assert!(!was_closed || outputs.is_empty(), "a closed session must produce no output");
        assert!(tls != Tls::Required || session.export().is_none(), "no export may be opened without TLS");
        if outputs.contains(&Output::StartTls) {
            assert_eq!(
                outputs.last(),
                Some(&Output::StartTls),
                "plain-text input must not be processed after STARTTLS"
            );
            tls = Tls::Started;
        }
        let ends = outputs.iter().filter(|output| matches!(output, Output::Close(_))).count();
        assert!(ends <= 1, "a session ends once");
    }
});
