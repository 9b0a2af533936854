//! Metadata contexts, block status and 64-bit headers, byte by byte.

use super::*;

const BOTH_CONTEXTS: &str = "00000004 'data' 00000002 0000000f 'base:allocation' 0000000c 'shimai:dirty'";
/// A cookie and an offset.
const COOKIE_AND_OFFSET: &str = "000000000000002a 0000000000000400";

fn negotiated(headers: OptionKind) -> Session {
    let mut session = session();
    feed(&mut session, hex("00000003"));
    feed(&mut session, option(headers, b""));
    session
}

fn opened(headers: OptionKind, choices: &[&str]) -> Session {
    let mut session = negotiated(headers);
    for choice in choices {
        feed(&mut session, option(OptionKind::SET_META_CONTEXT, &hex(choice)));
    }
    feed(&mut session, option(OptionKind::GO, &hex("00000004 'data' 0000")));
    session
}

/// The reply header bytes for a request, when every context marks the third sector.
fn reply_to(session: &mut Session, request: &str) -> Bytes {
    let Command { slot, kind, .. } = command(&feed(session, hex(request)));
    let reply = match kind {
        CommandKind::BlockStatus(query) => {
            Reply::Status(query.contexts.iter().map(|it| query.answer(*it, std::iter::once(1024..1536))).collect())
        }
        CommandKind::Read { bytes, .. } => Reply::Data(vec![vec![0; bytes as usize].into()]),
        _ => Reply::Done,
    };
    let mut out = BytesMut::new();
    session.reply(slot, reply, &mut out);
    out.freeze()
}

#[test]
fn contexts_are_listed_by_namespace_and_chosen_by_name() {
    let check = |kind: u32, data: &str, contexts: &[&str]| {
        let head = format!("0003e889045565a9 {kind:08x}");
        let found: Vec<_> = contexts.iter().map(|it| format!("{head} 00000004 {:08x} {it}", hex(it).len())).collect();
        let out = feed(&mut negotiated(OptionKind::STRUCTURED_REPLY), option(OptionKind(kind), &hex(data)));
        assert_eq!(sent(&out), hex(&format!("{} {head} 00000001 00000000", found.concat())), "{kind}: {data}");
    };
    check(9, "00000000 00000000", &["00000000 'base:allocation'", "00000000 'shimai:dirty'"]);
    check(9, "00000000 00000002 00000007 'shimai:' 00000004 'base'", &["00000000 'shimai:dirty'"]);
    check(10, BOTH_CONTEXTS, &["00000001 'base:allocation'", "00000002 'shimai:dirty'"]);
    check(10, "00000000 00000001 00000005 'base:'", &[]);
    check(10, "00000000 00000000", &[]);
}

#[test]
fn options_out_of_order_or_shape_are_refused() {
    use OptionKind as O;
    for (first, kind, data, reply) in [
        (O::LIST, O::SET_META_CONTEXT, BOTH_CONTEXTS, "80000003"),
        (O::STRUCTURED_REPLY, O::SET_META_CONTEXT, "00000000 ffffffff", "80000003"),
        (O::STRUCTURED_REPLY, O::LIST_META_CONTEXT, "00000000 00000000 00", "80000003"),
        (O::STRUCTURED_REPLY, O::SET_META_CONTEXT, "00000001 'x' 00000000", "80000006"),
        (O::STRUCTURED_REPLY, O::EXTENDED_HEADERS, "00", "80000003"),
        (O::EXTENDED_HEADERS, O::STRUCTURED_REPLY, "", "8000000a"),
    ] {
        assert_eq!(sent(&feed(&mut negotiated(first), option(kind, &hex(data))))[12..16], hex(reply), "{kind} {data}");
    }
}

#[test]
fn only_the_last_set_meta_context_applies_and_only_to_its_export() {
    for last in ["00", &BOTH_CONTEXTS.replace("data", "logs")] {
        let mut session = opened(OptionKind::STRUCTURED_REPLY, &[BOTH_CONTEXTS, last]);
        let out = feed(&mut session, request(CommandNumber::BLOCK_STATUS, CommandFlags::NONE, 1, 0, 512));
        assert!(String::from_utf8_lossy(&sent(&out)).contains("no context was chosen"), "{out:?}");
    }
}

#[test]
fn block_status_is_a_chunk_for_each_context() {
    let mut session = opened(OptionKind::STRUCTURED_REPLY, &[BOTH_CONTEXTS]);
    let expected = "668e33ef 0000 0005 000000000000002a 00000014 00000001 00000200 00000003 00000e00 00000000
                    668e33ef 0001 0005 000000000000002a 00000014 00000002 00000200 00000001 00000e00 00000000";
    assert_eq!(reply_to(&mut session, &format!("25609513 0000 0007 {COOKIE_AND_OFFSET} 00001000")), hex(expected));
}

#[test]
fn with_64_bit_headers_every_reply_is_a_chunk() {
    let mut session = opened(OptionKind::EXTENDED_HEADERS, &[BOTH_CONTEXTS]);
    let mut check = |command: &str, length: &str, kind: &str, body: &str| {
        let received = reply_to(&mut session, &format!("21e41c71 {command} {COOKIE_AND_OFFSET} {length}"));
        assert_eq!(received, hex(&format!("6e8a278c 0001 {kind} {COOKIE_AND_OFFSET} {body}")), "{command}");
    };
    let sector = format!("0000000000000200 {}", "ee".repeat(512));
    check("0000 0001", &sector, "0000", "0000000000000000");
    check("0020 0001", &sector, "0000", "0000000000000000");
    check("0000 0000", "0000000000000200", "0001", "0000000000000208 0000000000000400");
    // One extent, of the one context that the payload names.
    let extent = "0000000000000018 00000002 00000001 0000000000000200 0000000000000001";
    check("0028 0007", "000000000000000c 0000000000001000 00000002", "0006", extent);
}

#[test]
fn a_bad_payload_is_refused_and_keeps_the_stream_in_step() {
    let mut session = opened(OptionKind::EXTENDED_HEADERS, &[BOTH_CONTEXTS]);
    for (command, payload) in [
        ("0007", ""),
        ("0007", "0000000000001000"),
        ("0007", "0000000000001000 00000009"),
        ("0007", "0000000000001000 00000001 00000001"),
        ("0007", "0000000000001000 00000001 00"),
        ("0007", "fffffffffffffe00 00000001"),
        ("0004", "0102"),
    ] {
        let request = format!("21e41c71 0020 {command} {COOKIE_AND_OFFSET} {:016x} {payload}", hex(payload).len());
        let received = sent(&feed(&mut session, hex(&request)));
        assert_eq!([&received[..8], &received[32..36]].concat(), hex("6e8a278c 0001 8001 00000016"), "{request}");
    }
}

#[test]
fn request_with_a_header_format_not_negotiated_closes_the_session() {
    for (headers, magic) in [(OptionKind::EXTENDED_HEADERS, "25609513"), (OptionKind::STRUCTURED_REPLY, "21e41c71")] {
        let out =
            feed(&mut opened(headers, &[]), hex(&format!("{magic} 0000 0000 {COOKIE_AND_OFFSET} 0000000000000200")));
        assert!(matches!(closed(&out), CloseReason::Malformed(_)), "{out:?}");
    }
}
