//! Generates the fuzz seeds from the golden test data, in each target's input format.
//!
//! ```text
//!   tests/golden/data ──► configurations, dumps: unchanged
//!                    └──► metadata images: superblock, activity log and bitmap pages, separately
//!                    └──► captures: one node's side as a script (see fuzz/src/script.rs)
//! ```
//!
//! The seeds are written to `fuzz/corpus` before a run. The fuzzer's own inputs stay there.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use flate2::read::GzDecoder;
use serde_json::Value;

const GOLDEN: &str = "tests/golden/data";
pub(crate) const CORPUS: &str = "fuzz/corpus";

/// The most bytes taken from a captured stream. More would only slow each execution.
const CONVERSATION_BYTES: usize = 24 << 10;
/// The size of the chunks that captured streams are split into.
const CHUNK_BYTES: usize = 700;

/// The initial packet of the meta stream: magic, command, zero length.
const INITIAL_META: [u8; 8] = [0x83, 0x74, 0x02, 0x67, 0xff, 0xf1, 0, 0];
const INITIAL_DATA: [u8; 8] = [0x83, 0x74, 0x02, 0x67, 0xff, 0xf2, 0, 0];

/// The `peer_stream` option bits for captures whose name contains the given word.
const OPTIONS: &[(&str, u16)] = &[
    ("two-volumes", 1),
    ("auth", 1 << 1),
    ("csum", 1 << 2),
    ("integrity", 1 << 3),
    ("verify", 1 << 4),
    ("protocol-a", 1 << 5),
    ("ahead", 1 << 5),
    ("protocol-b", 1 << 6),
];
const MANAGED: u16 = 1 << 10;
const GOOD_DISK: u16 = 1 << 11;

/// Sample requests for the admin socket.
const CONTROL_LINES: &[&str] = &[
    r#"{"id":1,"verb":"status","resource":"data","options":{}}"#,
    r#"{"id":2,"verb":"primary","resource":"data","volume":0,"options":{"force":true}}"#,
    r#"{"id":3,"verb":"events","options":{"now":true,"statistics":true,"timestamps":true}}"#,
    r#"{"id":4,"verb":"resize","resource":"data","volume":1,"options":{"assume_clean":true}}"#,
];

/// A sample NBD client session: flags, GO for the export `data`, a write, a read, a flush, zeroes and a disconnect.
const NBD_CLIENT: &[&[u8]] = &[
    &[0, 0, 0, 3],
    b"IHAVEOPT\0\0\0\x07\0\0\0\x0a\0\0\0\x04data\0\0",
    b"\x25\x60\x95\x13\0\0\0\x01AAAAAAAA\0\0\0\0\0\0\0\0\0\0\x02\0",
    &[0x55; 512],
    b"\x25\x60\x95\x13\0\0\0\0BBBBBBBB\0\0\0\0\0\0\x02\0\0\0\x10\0",
    b"\x25\x60\x95\x13\0\0\0\x03CCCCCCCC\0\0\0\0\0\0\0\0\0\0\0\0",
    b"\x25\x60\x95\x13\0\0\0\x06DDDDDDDD\0\0\0\0\0\0\x10\0\0\0\x10\0",
    b"\x25\x60\x95\x13\0\0\0\x02EEEEEEEE\0\0\0\0\0\0\0\0\0\0\0\0",
];

/// A sample NBD server session: greeting, structured replies, the export, a one-chunk read, an error with a message, a
/// write reply, and a simple flush reply.
const NBD_SERVER: &[(u8, &[u8])] = &[
    (0, b"NBDMAGICIHAVEOPT\0\x03"),
    (0, b"\0\x03\xe8\x89\x04\x55\x65\xa9\0\0\0\x08\0\0\0\x01\0\0\0\0"),
    (0, b"\0\x03\xe8\x89\x04\x55\x65\xa9\0\0\0\x07\0\0\0\x03\0\0\0\x0c\0\0\0\0\0\0\x04\0\0\0\x01\x6d"),
    (0, b"\0\x03\xe8\x89\x04\x55\x65\xa9\0\0\0\x07\0\0\0\x01\0\0\0\0"),
    (1, b"\x66\x8e\x33\xef\0\x01\0\x02\0\0\0\0\0\0\0\x04\0\0\0\x0c\0\0\0\0\0\0\x10\0\0\0\x10\0"),
    (1, b"\x66\x8e\x33\xef\0\x01\x80\x01\0\0\0\0\0\0\0\x05\0\0\0\x09\0\0\0\x05\0\x03bad"),
    (3, b"\x66\x8e\x33\xef\0\x01\0\0\0\0\0\0\0\0\0\x06\0\0\0\0"),
    (2, b"\x67\x44\x66\x98\0\0\0\0\0\0\0\0\0\0\0\x07"),
];

/// Seeds for `uuid_decide`: each node's four UUIDs, five flags, disk state and role, then the context. The cases are
/// equal data, a peer that missed writes, a split brain, two new disks, and a crashed Primary.
const HANDSHAKES: &[[u8; 30]] = &[
    handshake([2, 0, 3, 4, 0, 0, 0, 0, 0, 4, 0], [2, 0, 3, 4, 0, 0, 0, 0, 0, 4, 0]),
    handshake([3, 2, 4, 5, 1, 0, 0, 0, 0, 4, 1], [2, 0, 4, 5, 0, 0, 0, 0, 0, 4, 0]),
    handshake([3, 2, 4, 5, 1, 0, 0, 0, 0, 4, 1], [6, 2, 4, 5, 1, 0, 0, 0, 0, 4, 0]),
    handshake([1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0], [1, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0]),
    handshake([2, 0, 3, 4, 1, 1, 0, 0, 0, 4, 0], [2, 0, 3, 4, 0, 0, 0, 0, 0, 4, 0]),
];

const fn handshake(own: [u8; 11], peer: [u8; 11]) -> [u8; 30] {
    let mut bytes = [0; 30];
    let mut at = 0;
    while at < own.len() {
        bytes[at] = own[at];
        bytes[own.len() + at] = peer[at];
        at += 1;
    }
    // The newest protocol version.
    bytes[22] = 15;
    bytes
}

/// A configuration of three files.
const INCLUDES: &str = "include \"a.res\";\ninclude \"*.conf.d\";\n%%% a.res\nglobal { usage-count no; }\n\
    include \"b.res\";\n%%% b.res\nresource data {\n  on alpha { device /dev/drbd0; disk /a; address 10.0.0.1:7789; \
    meta-disk internal; }\n  on bravo { device /dev/drbd0; disk /b; address 10.0.0.2:7789; meta-disk internal; }\n}\n";

/// Writes the seed inputs of all fuzz targets.
pub(crate) fn write() -> Result<()> {
    let golden = Path::new(GOLDEN);
    copy("config", &golden.join("config"), "res")?;
    copy("dump_text", &golden.join("metadata"), "txt")?;
    for (number, line) in CONTROL_LINES.iter().enumerate() {
        write_seed("control_api", &format!("line-{number}"), line.as_bytes())?;
    }
    for (target, ending) in [
        ("cluster_words", "words"),
        ("cluster_words", "cib"),
        ("cluster_cib", "cib"),
        ("agent_metadata", "agent"),
        ("fence_metadata", "agent"),
    ] {
        copy(target, &golden.join("cluster"), ending)?;
    }
    for ending in ["conf", "txt", "crm"] {
        copy("cluster_words", &golden.join("guides"), ending)?;
        copy("cluster_words", &golden.join("import"), ending)?;
    }
    write_seed("address_frame", "unchanged", &[0; 128])?;
    write_seed("imported_image", "small", &qcow2_image())?;
    write_seed("join_token", "token", b"shimai-join/1/192.0.2.1:7780,[2001:db8::1]:7780/ab/cd/tight/de190fdb")?;
    let sweep: Vec<u8> = (0..200).flat_map(|place| [place, place % 16]).collect();
    write_seed("crash_image", "sweep", &script([(0, &sweep[..]), (1, &[200, 1, 0x5a, 0xf0, 0x0f][..])].into_iter()))?;
    let idle: [(u8, &[u8]); 5] = [(0, &[31]), (1, &[18]), (7, &[]), (0, &[31]), (2, &[20, 0, 1, b'9'])];
    write_seed("rm_message", "served", &script(idle.into_iter().cycle().take(60)))?;
    for seed in 0..64 {
        let steps = (0..48).map(|at: u8| at.wrapping_mul(37).wrapping_add(seed));
        write_seed(
            "sim_from_bytes",
            &seed.to_string(),
            &[seed, 0, 0, 0, 0, 0, 0, 0].into_iter().chain(steps).collect::<Vec<_>>(),
        )?;
    }
    for options in 0..8 {
        write_seed("multi_copy_stream", &options.to_string(), &multi_copy_script(options))?;
    }
    write_seed("config", "includes", INCLUDES.as_bytes())?;
    write_seed("nbd_client", "server", &script(NBD_SERVER.iter().copied()))?;
    for (number, handshake) in HANDSHAKES.iter().enumerate() {
        write_seed("uuid_decide", &format!("meeting-{number}"), handshake)?;
    }
    for image in images(&golden.join("metadata"))? {
        image.seeds()?;
    }
    write_seed("nbd_handshake", "client", &script(NBD_CLIENT.iter().map(|bytes| (0, *bytes))))?;
    write_seed("nbd_stream", "client", &script(NBD_CLIENT[2..].iter().map(|bytes| (1, *bytes))))?;
    for path in files(&golden.join("wire"), "pcap")? {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        for (number, [data, meta]) in conversations(&fs::read(&path)?).iter().enumerate() {
            let options = OPTIONS.iter().find(|(word, _)| stem.contains(word)).map_or(0, |(_, options)| *options);
            for options in [options, options | GOOD_DISK, options | MANAGED] {
                let input = [script([(7, &options.to_le_bytes()[..])].into_iter()), interleaved(data, meta)].concat();
                write_seed("peer_stream", &format!("{stem}-{number}-{options}"), &input)?;
            }
            for (kind, stream) in [(0, data), (1, meta)] {
                write_seed("peer_packet", &format!("{stem}-{number}-{kind}"), &one_stream(kind, stream))?;
            }
        }
    }
    Ok(())
}

/// A seed for `imported_image`, with clusters of 512 bytes: the header, the two tables, a plain cluster and a compressed one.
fn qcow2_image() -> Vec<u8> {
    let mut image = vec![0; 2048];
    let magic = u64::from_be_bytes(*b"QFI\xfb\0\0\0\x03");
    let fields =
        [(0, magic), (16, 9), (24, 4096), (32, 1), (40, 512), (512, 1024), (1024, 1536), (1032, 3 << 61 | 2048)];
    for (at, value) in fields {
        image[at..at + 8].copy_from_slice(&value.to_be_bytes());
    }
    [&image[..], b"\x01\x00\x02\xff\xfd", &[2; 512]].concat()
}

/// A seed for `multi_copy_stream`: requests, a verify, a resize, a restart and a failover, each with time to complete.
fn multi_copy_script(options: u8) -> Vec<u8> {
    let calm: [(u8, &[u8]); 2] = [(1, &[4]), (0, &[255])];
    let events: [(u8, &[u8]); 6] =
        [(0, &[0]), (2, &[1, 4, 1, 0, 2, 2, 0, 1]), (3, &[0, 0]), (3, &[0, 2]), (5, &[2]), (4, &[1])];
    let steps = events.into_iter().flat_map(|event| [event].into_iter().chain(calm.repeat(8)));
    [vec![options], script(steps)].concat()
}

/// The metadata region of a device, as written by drbdmeta.
struct Image {
    name: String,
    /// 0 internal, 1 flexible external, 2 and more indexed, as `metadata_attach` reads it.
    placement: u8,
    device_bytes: u64,
    slots: u8,
    /// The superblock. Like `ring` and `bitmap`, it is cut off where the image ends.
    superblock: Vec<u8>,
    ring: Vec<u8>,
    bitmap: Vec<u8>,
}

const PAGE_BYTES: usize = 4096;
/// The number of activity log bytes used as a seed.
const RING_BYTES: usize = 8 * PAGE_BYTES;

fn images(dir: &Path) -> Result<Vec<Image>> {
    let rows: Vec<Value> = serde_json::from_slice(&fs::read(dir.join("images.json"))?)?;
    rows.iter().map(|row| Image::load(dir, row)).collect()
}

impl Image {
    fn load(dir: &Path, row: &Value) -> Result<Self> {
        let name = row["name"].as_str().context("an image has no name")?.to_owned();
        let number = |field: &str| row[field].as_u64().with_context(|| format!("{name} has no {field}"));
        let mut bytes = Vec::new();
        GzDecoder::new(fs::File::open(dir.join(format!("{name}.blob.gz")))?).read_to_end(&mut bytes)?;
        let begin = number("blob_device_offset")?;
        // Offsets before the start of the image give no bytes.
        let piece = |at: u64, length: usize| {
            let rest = at.checked_sub(begin).and_then(|at| bytes.get(usize::try_from(at).ok()?..));
            rest.map_or_else(Vec::new, |rest| rest[..rest.len().min(length)].to_vec())
        };
        let placement = match row["index"].as_str() {
            Some("internal") => 0,
            Some("flex-external") => 1,
            index => 2 + 3 * index.and_then(|index| index.parse::<u8>().ok()).context("an index is not a number")?,
        };
        let slots = row["bitmap_set_ranges_per_slot"].as_array().map_or(1, Vec::len);
        Ok(Self {
            placement,
            device_bytes: number("device_bytes")?,
            slots: u8::try_from(slots.max(1)).context("too many slots")?,
            superblock: piece(number("superblock_device_offset")?, PAGE_BYTES),
            ring: piece(number("al_device_offset")?, RING_BYTES),
            bitmap: piece(number("bitmap_device_offset")?, PAGE_BYTES),
            name,
        })
    }

    fn seeds(&self) -> Result<()> {
        let sectors = self.device_bytes / 512;
        let unit = sectors.trailing_zeros();
        // The target encodes a size as a 16-bit multiple of a power of two. Skip other sizes.
        if let Ok(multiple) = u16::try_from(sectors >> unit) {
            let [low, high] = multiple.to_le_bytes();
            let head = [self.placement, u8::try_from(unit)?, low, high, 0];
            write_seed("metadata_attach", &self.name, &[&head[..], &self.superblock].concat())?;
        }
        write_seed("al_replay", &self.name, &[&[0][..], &self.ring].concat())?;
        if !self.bitmap.is_empty() {
            write_seed("bitmap_page", &self.name, &[&[self.slots, 0, 0, 2][..], &self.bitmap].concat())?;
            write_seed("bitmap_rle", &self.name, &[&[0, 0x80, 0, 0][..], &self.bitmap].concat())?;
        }
        Ok(())
    }
}

fn copy(target: &str, dir: &Path, extension: &str) -> Result<()> {
    for path in files(dir, extension)? {
        let name = path.strip_prefix(dir).unwrap_or(&path).to_string_lossy().replace('/', "-");
        write_seed(target, &name, &fs::read(&path)?)?;
    }
    Ok(())
}

fn write_seed(target: &str, name: &str, bytes: &[u8]) -> Result<()> {
    let dir = Path::new(CORPUS).join(target);
    fs::create_dir_all(&dir)?;
    fs::write(dir.join(format!("seed-{name}")), bytes).with_context(|| format!("{dir:?}"))
}

/// Returns all files with `extension` under `dir`, recursively.
pub(crate) fn files(dir: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("{dir:?}"))? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files(&path, extension)?);
        } else if path.extension().is_some_and(|other| other == extension) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn script<'a>(steps: impl Iterator<Item = (u8, &'a [u8])>) -> Vec<u8> {
    let mut script = Vec::new();
    for (which, bytes) in steps {
        let length = u16::try_from(bytes.len()).expect("steps are short");
        script.push(which);
        script.extend(length.to_le_bytes());
        script.extend(bytes);
    }
    script
}

/// Builds a script that alternates chunks of both streams, as two sockets would deliver them.
fn interleaved(data: &[u8], meta: &[u8]) -> Vec<u8> {
    let firsts = [(0, &data[..8]), (1, &meta[..8])];
    let mut data = data[8..].chunks(CHUNK_BYTES);
    let mut meta = meta[8..].chunks(CHUNK_BYTES);
    let rest = std::iter::from_fn(|| {
        let pair = [data.next().map(|bytes| (0, bytes)), meta.next().map(|bytes| (1, bytes))];
        pair.iter().any(Option::is_some).then_some(pair)
    });
    script(firsts.into_iter().chain(rest.flatten().flatten()))
}

/// Builds a `peer_packet` seed from one stream. The newest version and all features apply after its first chunk.
fn one_stream(kind: u8, stream: &[u8]) -> Vec<u8> {
    let first = std::iter::once((0, &stream[..stream.len().min(CHUNK_BYTES)]));
    let rest = stream.get(CHUNK_BYTES..).unwrap_or_default().chunks(CHUNK_BYTES).map(|bytes| (0xff, bytes));
    let mut seed = vec![kind, 15, 0xf, 0];
    seed.extend(script(first.chain(rest)));
    seed
}

type Endpoint = (u32, u16);

/// Returns each node's first data stream and first meta stream, each starting with its initial packet.
fn conversations(capture: &[u8]) -> Vec<[Vec<u8>; 2]> {
    let flows = flows(capture);
    let mut senders: BTreeMap<u32, [Option<Vec<u8>>; 2]> = BTreeMap::new();
    for (&(from, to), bytes) in &flows {
        let answers = flows.get(&(to, from)).map(Vec::as_slice).unwrap_or_default();
        for (which, initial) in [INITIAL_DATA, INITIAL_META].iter().enumerate() {
            let slot = &mut senders.entry(from.0).or_default()[which];
            if bytes.starts_with(initial) {
                slot.get_or_insert_with(|| bytes.clone());
            } else if answers.starts_with(initial) {
                slot.get_or_insert_with(|| [initial, bytes.as_slice()].concat());
            }
        }
    }
    let both = senders.into_values().filter_map(|[data, meta]| Some([data?, meta?]));
    both.map(|streams| {
        streams.map(|mut bytes| {
            bytes.truncate(CONVERSATION_BYTES);
            bytes
        })
    })
    .collect()
}

/// Reassembles each direction of each TCP connection in a capture (classic pcap, Ethernet, IPv4). It only drops
/// retransmissions, which is exact enough for seeds.
fn flows(capture: &[u8]) -> BTreeMap<(Endpoint, Endpoint), Vec<u8>> {
    let mut flows: BTreeMap<(Endpoint, Endpoint), (Option<u32>, Vec<u8>)> = BTreeMap::new();
    let mut rest = capture.get(24..).unwrap_or_default();
    while let Some((header, more)) = rest.split_first_chunk::<16>() {
        let length = u32::from_le_bytes([header[8], header[9], header[10], header[11]]) as usize;
        let Some((frame, more)) = more.split_at_checked(length) else { break };
        rest = more;
        if let Some((ends, sequence, data)) = segment(frame) {
            let (next, bytes) = flows.entry(ends).or_default();
            if next.is_none_or(|next| next == sequence) {
                *next = Some(sequence.wrapping_add(u32::try_from(data.len()).unwrap_or(0)));
                bytes.extend_from_slice(data);
            }
        }
    }
    flows.into_iter().map(|(ends, (_, bytes))| (ends, bytes)).collect()
}

/// Returns the endpoints, sequence number and payload of a TCP segment, or `None` if it has no payload.
fn segment(frame: &[u8]) -> Option<((Endpoint, Endpoint), u32, &[u8])> {
    let u16_at = |at: usize| Some(u16::from_be_bytes(*frame.get(at..)?.first_chunk()?));
    let u32_at = |at: usize| Some(u32::from_be_bytes(*frame.get(at..)?.first_chunk()?));
    let tcp = 14 + usize::from(*frame.get(14)? & 0x0f) * 4;
    let end = 14 + usize::from(u16_at(16)?);
    let data = frame.get(tcp + usize::from(*frame.get(tcp + 12)? >> 4) * 4..end)?;
    let ends = ((u32_at(26)?, u16_at(tcp)?), (u32_at(30)?, u16_at(tcp + 2)?));
    (!data.is_empty()).then_some((ends, u32_at(tcp + 4)?, data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_capture_has_both_streams_of_a_node() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(GOLDEN).join("wire");
        for path in files(&dir, "pcap").unwrap() {
            let found = conversations(&fs::read(&path).unwrap());
            assert!(!found.is_empty(), "{}", path.display());
            assert!(found.iter().flatten().all(|stream| stream.len() >= 8), "{}", path.display());
        }
    }

    #[test]
    fn every_image_has_a_superblock_and_most_have_more() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(GOLDEN).join("metadata");
        let images = images(&dir).unwrap();
        assert!(images.iter().all(|image| image.superblock.len() == PAGE_BYTES));
        assert!(images.iter().filter(|image| image.ring.len() == RING_BYTES).count() > 20);
        assert!(images.iter().filter(|image| image.bitmap.iter().any(|&byte| byte != 0)).count() > 5);
    }

    #[test]
    fn a_script_is_a_list_of_numbered_pieces() {
        assert_eq!(script([(1, &b"ab"[..]), (0, &b""[..])].into_iter()), b"\x01\x02\0ab\0\0\0");
    }
}
