//! Tests of the inbox with streams that are split into receives in many ways.

use proptest::prelude::*;
use shimai_io::buffer::is_aligned;
use shimai_io::unix;

use super::*;

/// Builds an NBD request: a write of `bytes` bytes, or a request without a payload if that is 0.
fn nbd_frame(bytes: u32, seed: u8) -> Vec<u8> {
    let mut frame = vec![0x25, 0x60, 0x95, 0x13, 0, 0, 0, u8::from(bytes > 0)];
    frame.extend([seed; 16]);
    frame.extend(bytes.to_be_bytes());
    frame.extend((0..bytes).map(|at| (at as u8).wrapping_add(seed)));
    frame
}

/// Builds a DRBD packet: data after a digest of `digest_bytes` bytes, or a barrier if `bytes` is 0.
fn link_frame(bytes: u32, digest_bytes: u32, seed: u8) -> Vec<u8> {
    let length = if bytes > 0 { 24 + digest_bytes + bytes } else { 8 };
    let mut frame = vec![0x86, 0x20, 0xec, 0x20, 0, 0, 0, if bytes > 0 { 0 } else { 3 }];
    frame.extend(length.to_be_bytes());
    frame.extend([0; 4]);
    frame.extend((0..length).map(|at| (at as u8).wrapping_add(seed)));
    frame
}

/// An inbox's output, and the buffers into which the simulated kernel wrote the stream.
#[derive(Default)]
struct Received {
    out: Vec<Bytes>,
    buffers: Vec<Bytes>,
}

impl Received {
    /// Whether this range of the stream was output without a copy.
    fn is_in_place(&self, range: Range<usize>) -> bool {
        let address_at = |pieces: &[Bytes], at| address(pieces, at);
        [range.start, range.end - 1].into_iter().all(|at| address_at(&self.out, at) == address_at(&self.buffers, at))
    }
}

/// Returns the memory address of the stream's byte at offset `at`.
fn address(pieces: &[Bytes], at: usize) -> Option<usize> {
    let mut before = 0;
    pieces.iter().find_map(|piece| {
        let here = (before..before + piece.len()).contains(&at).then(|| piece.as_ptr() as usize + at - before);
        before += piece.len();
        here
    })
}

/// Feeds a stream to the inbox as a kernel would, in receives whose sizes `portions` supplies.
fn receive_and_record(inbox: &mut Inbox, stream: &[u8], portions: &mut dyn FnMut() -> usize) -> Received {
    let (socket, _) = unix::pair().unwrap();
    let socket = Descriptor::from(socket);
    let mut received = Received::default();
    let mut rest = stream;
    while !rest.is_empty() {
        let mut operation = inbox.receive(socket.clone());
        let (now, later) = rest.split_at(portions().clamp(1, rest.len()));
        let unused = fill(&mut operation, now, &mut received.buffers);
        rest = &stream[stream.len() - later.len() - unused..];
        inbox.on_received(operation, &mut received.out);
    }
    received
}

fn receive(inbox: &mut Inbox, stream: &[u8], portions: &mut dyn FnMut() -> usize) -> Vec<Bytes> {
    receive_and_record(inbox, stream, portions).out
}

/// Copies bytes into a receive operation's buffers. Returns the number that did not fit.
fn fill(operation: &mut Operation, mut bytes: &[u8], buffers: &mut Vec<Bytes>) -> usize {
    let mut put = |chunk: &mut Chunk, len: usize| {
        let (now, later) = bytes.split_at(len.min(chunk.remaining()).min(bytes.len()));
        let start = chunk.filled();
        chunk.append(now);
        buffers.extend(chunk.bytes(start..chunk.filled()));
        bytes = later;
    };
    match operation {
        Operation::Recv { chunk, len, .. } => put(chunk, *len),
        Operation::RecvMsg { chunks, layout, .. } => {
            layout.iter().for_each(|span| put(&mut chunks[span.chunk], span.len));
        }
        _ => panic!("not a receive"),
    }
    bytes.len()
}

/// Counts the payloads after the first frame that the inbox copies, or that a disk would need copied for alignment.
fn copied(framing: Framing, frames: &[Vec<u8>]) -> usize {
    let mut inbox = Inbox::new(&BufferPool::new(), framing);
    let mut first = Some(frames[0].len());
    let received = receive_and_record(&mut inbox, &frames.concat(), &mut || first.take().unwrap_or(100_000));
    assert_eq!(received.out.concat(), frames.concat());
    let head = if framing == Framing::Nbd { 28 } else { 40 };
    let mut at = 0;
    let mut copied = 0;
    for frame in frames {
        let payload = at + head..at + frame.len();
        at += frame.len();
        let has_payload = payload.len() >= 512;
        let is_first = payload.start < frames[0].len();
        let is_aligned = (address(&received.out, at - 1).unwrap() + 1).is_multiple_of(DISK_ALIGNMENT);
        copied += usize::from(has_payload && !is_first && !(is_aligned && received.is_in_place(payload)));
    }
    copied
}

#[test]
fn among_long_payloads_none_is_copied_whatever_the_sizes_and_the_order() {
    let sizes = [4096, 8192, 0, 512, 0, 0, 65_536, 4096, 4096, 8192, 0, 12_288, 1 << 20, 16_384];
    let of = |at: usize| match at % SINGLE_FRAMES {
        0 => LARGE_PAYLOAD_BYTES as u32,
        _ => sizes[(at * 5 + at / 14 * 3) % sizes.len()],
    };
    let nbd: Vec<_> = (0..200).map(|at| nbd_frame(of(at), at as u8)).collect();
    assert_eq!(copied(Framing::Nbd, &nbd), 0);
    for digest_bytes in [0, 20] {
        let link: Vec<_> = (0..200).map(|at| link_frame(of(at), digest_bytes, at as u8)).collect();
        assert_eq!(copied(Framing::Link, &link), 0, "digests of {digest_bytes} bytes");
    }
}

#[test]
fn short_frames_share_their_receives_however_they_are_mixed() {
    let of = |at: usize| if at == 0 { 1 << 20 } else { [4096, 0, 8192, 512, 0, 0, 4096][at % 7] };
    for (framing, digest_bytes) in [(Framing::Nbd, 0), (Framing::Link, 0), (Framing::Link, 4)] {
        let frame =
            |at| if framing == Framing::Nbd { nbd_frame(of(at), 1) } else { link_frame(of(at), digest_bytes, 1) };
        let stream = (0..2000).flat_map(frame).collect::<Vec<_>>();
        let mut receives = 0;
        receive(&mut Inbox::new(&BufferPool::new(), framing), &stream, &mut || {
            receives += 1;
            200_000
        });
        assert!(receives < 70, "{receives} receives for 2000 frames, {framing:?}");
    }
}

#[test]
fn released_buffer_is_reused_for_the_next_frame() {
    let mut inbox = Inbox::new(&BufferPool::new(), Framing::Nbd);
    let frame = nbd_frame(4096, 1);
    let mut next = || receive(&mut inbox, &frame, &mut || frame.len()).remove(0);
    let first = next().as_ptr();
    let kept = next();
    assert_eq!(kept.as_ptr(), first);
    assert_ne!(next().as_ptr(), first);
}

#[test]
fn long_payloads_are_aligned_and_whole() {
    for (framing, frame) in [
        (Framing::Nbd, nbd_frame(LARGE_PAYLOAD_BYTES as u32, 1)),
        (Framing::Link, link_frame(LARGE_PAYLOAD_BYTES as u32, 0, 1)),
        (Framing::Nbd, nbd_frame(1 << 20, 1)),
    ] {
        let mut inbox = Inbox::new(&BufferPool::new(), framing);
        let payload_bytes = frame.len() - if framing == Framing::Nbd { 28 } else { 40 };
        let stream = frame.repeat(40);
        let mut sizes = [100, 70_000, 5000, 30, 400_000].into_iter().cycle();
        let out = receive(&mut inbox, &stream, &mut || sizes.next().unwrap());
        assert_eq!(out.concat(), stream);
        let whole = out.iter().filter(|bytes| bytes.len() == payload_bytes && is_aligned(bytes, 512)).count();
        assert!(whole >= 38, "{whole} of 40, {framing:?}");
    }
}

#[test]
fn payload_after_a_frame_without_payload_is_aligned() {
    let mut inbox = Inbox::new(&BufferPool::new(), Framing::Nbd);
    let mut aligned = 0;
    for seed in 0..20 {
        // Send one request at a time, alternating writes and flushes, like a file system that syncs.
        for frame in [nbd_frame(4096, seed), nbd_frame(0, seed)] {
            let out = receive(&mut inbox, &frame, &mut || frame.len());
            assert_eq!(out.concat(), frame);
            aligned +=
                out.iter().filter(|bytes| bytes.len() == 28 + 4096 && is_aligned(&bytes.slice(28..), 512)).count();
        }
    }
    assert!(aligned >= 19, "{aligned} of 20");
}

#[test]
fn data_after_a_digest_is_aligned() {
    let mut inbox = Inbox::new(&BufferPool::new(), Framing::Link);
    let stream = link_frame(8192, 20, 3).repeat(10);
    let out = receive(&mut inbox, &stream, &mut || 3000);
    assert_eq!(out.concat(), stream);
    let whole = out.iter().filter(|bytes| bytes.len() == 8212 && is_aligned(&bytes.slice(20..), 512)).count();
    assert!(whole >= 9, "{whole} of 10");
}

#[test]
fn unrecognized_bytes_pass_through() {
    let mut inbox = Inbox::new(&BufferPool::new(), Framing::Nbd);
    let stream: Vec<u8> = (0..100_000u32).map(|at| at as u8).collect();
    let out = receive(&mut inbox, &stream, &mut || 7000);
    assert_eq!(out.concat(), stream);
    assert_eq!(inbox.framing(), Framing::Opaque);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn every_stream_comes_out_as_it_went_in_and_no_payload_is_cut(
        frames in prop::collection::vec((prop::sample::select(vec![0, 0, 512, 4096, 4096, 4096, 65_536, 300_000]), any::<u8>()), 1..40),
        sizes in prop::collection::vec(prop::sample::select(vec![1usize, 27, 28, 29, 40, 4096, 4124, 50_000, 300_000]), 1..20),
        digest_bytes in prop::sample::select(vec![0, 0, 4, 20]),
        is_link: bool,
    ) {
        let framing = if is_link { Framing::Link } else { Framing::Nbd };
        let frame = |(bytes, seed): &(u32, u8)| if is_link { link_frame(*bytes, digest_bytes, *seed) } else { nbd_frame(*bytes, *seed) };
        let stream: Vec<u8> = frames.iter().flat_map(frame).collect();
        let mut inbox = Inbox::new(&BufferPool::new(), framing);
        let mut sizes = sizes.into_iter().cycle();
        let out = receive(&mut inbox, &stream, &mut || sizes.next().unwrap_or(1));
        prop_assert_eq!(out.concat(), stream);
        prop_assert_eq!(inbox.framing(), framing);
        let mut ends = Vec::new();
        let mut at = 0;
        for piece in &out {
            at += piece.len();
            ends.push(at);
        }
        let mut start = 0;
        for (bytes, seed) in &frames {
            let end = start + frame(&(*bytes, *seed)).len();
            let head = if is_link { 40 } else { 28 };
            if *bytes > 0 {
                prop_assert!(ends.iter().all(|cut| *cut <= start + head || *cut >= end), "a payload was split");
            }
            start = end;
        }
    }
}

/// Passes a stream through a `Plaintext` in parts of the given sizes, flushing after those that are marked.
fn collect_plaintext(mut stream: &[u8], parts: &[(usize, bool)]) -> Vec<Bytes> {
    let mut plaintext = Plaintext::new(&BufferPool::new(), Framing::Link);
    let mut out = Vec::new();
    for &(bytes, flushes) in parts.iter().cycle() {
        let (part, rest) = stream.split_at(bytes.min(stream.len()));
        plaintext.reserve(if flushes { part.len() } else { stream.len() });
        plaintext.append(part, &mut out);
        if flushes || rest.is_empty() {
            plaintext.flush(&mut out);
        }
        stream = rest;
        if stream.is_empty() {
            break;
        }
    }
    out
}

#[test]
fn short_frames_of_decrypted_records_become_one_piece() {
    let stream: Vec<u8> = (0..20).flat_map(|seed| link_frame(u32::from(seed % 2) * 4096, 0, seed)).collect();
    assert_eq!(collect_plaintext(&stream, &[(16 << 10, false)]), [stream]);
}

#[test]
fn decrypted_writes_that_arrive_one_at_a_time_are_aligned_after_the_first() {
    let frames: Vec<Vec<u8>> = (0..20).map(|seed| link_frame(4096, 0, seed)).collect();
    let out = collect_plaintext(&frames.concat(), &[(frames[0].len(), true)]);
    assert!(out == frames);
    assert!(out[1..].iter().all(|frame| is_aligned(&frame.slice(40..), 512)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn decrypted_stream_is_unchanged_and_its_long_payloads_are_whole_and_aligned(
        sectors in prop::collection::vec(prop::sample::select(vec![0_u32, 1, 8, 63, 64, 256, 600]), 1..8),
        digest_bytes in prop::sample::select(vec![0_u32, 4, 20]),
        parts in prop::collection::vec((prop_oneof![1..50_usize, 1..20_000_usize], any::<bool>()), 1..10),
        garbage in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let frames = sectors.iter().zip(0..).flat_map(|(sectors, seed)| link_frame(sectors * 512, digest_bytes, seed));
        let stream: Vec<u8> = frames.chain(garbage).collect();
        let out = collect_plaintext(&stream, &parts);
        prop_assert!(out.concat() == stream);
        let mut pieces = out.iter();
        for bytes in sectors.iter().map(|sectors| *sectors as usize * 512).filter(|it| *it >= LARGE_PAYLOAD_BYTES) {
            let digest_bytes = digest_bytes as usize;
            prop_assert!(
                pieces.any(|it| it.len() == digest_bytes + bytes && is_aligned(&it.slice(digest_bytes..), 512)),
                "no aligned piece of {} bytes", bytes
            );
        }
    }
}
