//! Reads packet captures of kernel DRBD traffic. `data/wire/` holds captures between two DRBD 8.4.11 nodes, or one and
//! a test program that speaks an older protocol. The kernels are 10.99.0.2 and 10.99.0.3.

use std::fs;
use std::path::Path;

use shimai::wire::framing::{Features, PacketReader, Stream};
use shimai::wire::packet::{ConnectionFeatures, Packet};

/// All capture files.
pub(crate) const FILES: [&str; 21] = [
    "01-handshake-auth-full-sync.pcap",
    "02-thin-full-sync.pcap",
    "03-csum-resync.pcap",
    "04-writes-protocol-c.pcap",
    "05-writes-protocol-b.pcap",
    "06-writes-protocol-a.pcap",
    "07-short-outage-bitmap-resync.pcap",
    "08-split-brain-refused.pcap",
    "09-discard-my-data.pcap",
    "10-online-verify-differences.pcap",
    "11-trim-zeroes.pcap",
    "12-data-integrity-crc32c.pcap",
    "13-admin-role-invalidate-resize-detach.pcap",
    "14-ahead-behind.pcap",
    "15-skip-initial-sync.pcap",
    "16-version-88-h80.pcap",
    "17-version-90-h80-rle.pcap",
    "18-version-96-h95.pcap",
    "19-two-volumes-sha256.pcap",
    "20-bitmap-plain-several-packets.pcap",
    "21-bitmap-mixed-several-packets.pcap",
];

/// One direction of one TCP connection.
pub(crate) struct Flow {
    pub(crate) from: (u32, u16),
    pub(crate) to: (u32, u16),
    pub(crate) bytes: Vec<u8>,
    /// For each segment, its frame number and the flow's total bytes so far.
    pub(crate) arrivals: Vec<(usize, usize)>,
}

/// Reassembles the TCP flows of a capture (classic pcap, Ethernet, IPv4), in the order in which they started.
pub(crate) fn flows(file: &str) -> Vec<Flow> {
    // The package `tests/replay` compiles this file too.
    let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|it| it.join("tests/golden/data/wire"));
    let path = directories.find(|it| it.is_dir()).expect("the repository has the captures").join(file);
    let capture = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(capture[..4], 0xa1b2_c3d4_u32.to_le_bytes(), "{file} is a classic little-endian pcap");
    let mut flows: Vec<(u32, Flow)> = Vec::new();
    let mut rest = &capture[24..];
    for number in 0.. {
        if rest.len() < 16 {
            break;
        }
        let length = u32::from_le_bytes(rest[8..12].try_into().unwrap()) as usize;
        add_frame(&mut flows, number, &rest[16..16 + length]);
        rest = &rest[16 + length..];
    }
    flows.into_iter().map(|(_, flow)| flow).filter(|flow| !flow.bytes.is_empty()).collect()
}

/// Adds one frame to its flow. Each flow is paired with the sequence number of its first byte.
fn add_frame(flows: &mut Vec<(u32, Flow)>, number: usize, frame: &[u8]) {
    let u16_at = |at: usize| u16::from_be_bytes(frame[at..at + 2].try_into().unwrap());
    let u32_at = |at: usize| u32::from_be_bytes(frame[at..at + 4].try_into().unwrap());
    assert_eq!(u16_at(12), 0x0800, "IPv4");
    let tcp = 14 + usize::from(frame[14] & 0x0f) * 4;
    let end = 14 + usize::from(u16_at(16));
    let from = (u32_at(26), u16_at(tcp));
    let to = (u32_at(30), u16_at(tcp + 2));
    let sequence = u32_at(tcp + 4);
    let data = &frame[tcp + usize::from(frame[tcp + 12] >> 4) * 4..end];
    if frame[tcp + 13] & 2 != 0 {
        flows.push((sequence.wrapping_add(1), Flow { from, to, bytes: Vec::new(), arrivals: Vec::new() }));
        return;
    }
    if data.is_empty() {
        return;
    }
    let (first, flow) = flows
        .iter_mut()
        .rev()
        .find(|(_, flow)| (flow.from, flow.to) == (from, to))
        .expect("the flow started with a SYN");
    let at = sequence.wrapping_sub(*first) as usize;
    if at + data.len() <= flow.bytes.len() {
        return;
    }
    assert!(at <= flow.bytes.len(), "captures have no gap");
    flow.bytes.truncate(at);
    flow.bytes.extend_from_slice(data);
    flow.arrivals.push((number, flow.bytes.len()));
}

/// Returns whether a flow belongs to the data or the meta stream, from the first packet of the connecting end.
pub(crate) fn stream_of(flow: &Flow, flows: &[Flow]) -> Stream {
    let starts = |flow: &Flow, number: [u8; 2]| flow.bytes.get(4..6) == Some(&number[..]);
    let back = flows.iter().find(|other| (other.from, other.to) == (flow.to, flow.from));
    let meta = starts(flow, [0xff, 0xf1]) || back.is_some_and(|back| starts(back, [0xff, 0xf1]));
    if meta { Stream::Meta } else { Stream::Data }
}

/// Returns the protocol version and features negotiated in a capture. All its connections negotiate the same.
pub(crate) fn negotiated_protocol(flows: &[Flow]) -> (u32, Features) {
    let mut found = Vec::new();
    for flow in flows {
        let mut reader = PacketReader::new(stream_of(flow, flows));
        reader.push(flow.bytes.clone().into());
        while let Some((_, packet)) = reader.next().unwrap() {
            if let Packet::ConnectionFeatures(features) = packet {
                found.push(features);
            }
        }
    }
    assert!(found.len() >= 2 && found.len().is_multiple_of(2), "both ends must send their protocol features");
    let agreed: Vec<_> = found.iter().map(|peer| ConnectionFeatures::OURS.agree(peer).unwrap()).collect();
    let version = agreed.iter().map(|agreed| agreed.0).min().unwrap();
    let features = agreed.iter().fold(Features::OURS, |common, agreed| common.common(agreed.1));
    (version, features)
}
