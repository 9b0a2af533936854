//! Compares metadata handling with images and dumps made by drbdmeta (see `data/metadata/images.json`).
//!
//! An image is the part of a device that holds the metadata. The dumps have no header, and comments are ignored.
//! `tests/drbd_utils` runs drbdmeta itself.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use shimai::engine::offline::{self, MetadataLocation, NewMetadata};
use shimai::metadata::activity_record::{ActivityRecord, RecordKind, Replay, initialised_block, replay};
use shimai::metadata::apply::{Unusable, Verdict, apply_al};
use shimai::metadata::bitmap_page::decode_page;
use shimai::metadata::dump;
use shimai::metadata::layout::{Format, Layout, Placement, superblock_offset};
use shimai::metadata::superblock::{Superblock, UnverifiedSuperblock};
use shimai::model::generation_id::GenerationId;
use shimai::model::units::ExtentIndex;

use crate::metadata_text::{BLOCK, bitmap_pages, print, without_comments};

#[derive(Deserialize)]
struct Row {
    name: String,
    format: String,
    index: String,
    device_bytes: u64,
    blob_device_offset: u64,
    blob_bytes: usize,
    superblock_device_offset: u64,
    al_device_offset: u64,
    bitmap_device_offset: u64,
    #[serde(default)]
    bitmap_set_ranges_per_slot: Vec<String>,
}

struct Image {
    row: Row,
    bytes: Vec<u8>,
    superblock: Superblock,
    layout: Layout,
}

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data/metadata").join(name)
}

fn text(name: &str) -> Option<String> {
    fs::read_to_string(data(name)).ok()
}

fn images() -> Vec<Image> {
    let rows: Vec<Row> = serde_json::from_str(&text("images.json").expect("the image list exists")).expect("JSON");
    rows.into_iter().map(Image::load).collect()
}

fn image(name: &str) -> Image {
    images().into_iter().find(|image| image.row.name == name).expect("a known image")
}

impl Image {
    fn load(row: Row) -> Self {
        let packed = fs::File::open(data(&format!("{}.blob.gz", row.name))).expect("the image file exists");
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(packed).read_to_end(&mut bytes).expect("the image decompresses");
        assert_eq!(bytes.len(), row.blob_bytes);
        let placement: Placement = row.index.parse().expect("the index is a valid placement");
        let at = superblock_offset(placement, row.device_bytes).expect("large enough");
        assert_eq!(at, row.superblock_device_offset, "{}", row.name);
        let unverified = UnverifiedSuperblock::decode(&bytes[(at - row.blob_device_offset) as usize..]);
        let unverified = unverified.expect("the image has the magic number");
        assert_eq!(unverified.format().to_string(), row.format);
        let verified = unverified.judge(placement, row.device_bytes);
        let (superblock, layout) = verified.unwrap_or_else(|error| panic!("{}: {error}", row.name));
        Self { row, bytes, superblock, layout }
    }

    /// Returns `length` bytes of the image at a device offset.
    fn bytes_at(&self, device_offset: u64, length: usize) -> &[u8] {
        let start = (device_offset - self.row.blob_device_offset) as usize;
        &self.bytes[start..start + length]
    }

    /// Bytes of the bitmap that the image holds.
    fn bitmap_bytes(&self) -> usize {
        let end = match self.layout.placement {
            Placement::Internal => self.layout.activity_log,
            _ => self.row.blob_device_offset + self.bytes.len() as u64,
        };
        if self.layout.bitmap < self.row.blob_device_offset { 0 } else { (end - self.layout.bitmap) as usize }
    }

    fn bitmap_words(&self) -> Vec<Vec<u64>> {
        let length = self.layout.slot_words(self.bitmap_bytes() as u64);
        let mut bitmap_words = vec![vec![0; length]; self.layout.max_peers as usize];
        for page in 0..self.bitmap_bytes() / BLOCK {
            decode_page(page, self.bytes_at(self.layout.bitmap_page_offset(page), BLOCK), &mut bitmap_words);
        }
        bitmap_words
    }

    fn ring(&self) -> Vec<&[u8]> {
        let numbers = 0..self.layout.striping.ring_blocks();
        numbers.map(|number| self.bytes_at(self.layout.activity_log_block_offset(number), BLOCK)).collect()
    }

    fn print(&self) -> String {
        print(&self.superblock, &self.layout, &self.bitmap_words())
    }
}

#[test]
fn every_image_lies_where_the_tool_put_it() {
    for Image { row, layout, .. } in images() {
        let found = (layout.superblock, layout.activity_log, layout.bitmap);
        let expected = (row.superblock_device_offset, row.al_device_offset, row.bitmap_device_offset);
        assert_eq!(found, expected, "{}", row.name);
    }
}

#[test]
fn every_superblock_is_written_as_it_was_read() {
    for image in images() {
        assert!(image.superblock.encode() == image.bytes_at(image.layout.superblock, BLOCK), "{}", image.row.name);
    }
}

#[test]
fn every_activity_record_is_written_as_it_was_read() {
    let mut kinds = [0; 3];
    for image in images() {
        for block in image.ring() {
            match ActivityRecord::decode(block) {
                Ok(record) => {
                    kinds[usize::from(record.kind == RecordKind::Update)] += 1;
                    assert!(record.encode() == block, "{}", image.row.name);
                }
                Err(_) => kinds[2] += 1,
            }
        }
    }
    assert!(kinds[0] > 200 && kinds[1] == 48 && kinds[2] > 0, "{kinds:?}");
}

#[test]
fn every_bitmap_is_written_as_it_was_read_and_has_the_bits_it_should() {
    for image in images() {
        let bitmap_words = image.bitmap_words();
        let bytes = image.bitmap_bytes();
        if bytes > 0 {
            assert!(
                bitmap_pages(&bitmap_words, bytes) == image.bytes_at(image.layout.bitmap, bytes),
                "{}",
                image.row.name
            );
        }
        for (slot, ranges) in image.row.bitmap_set_ranges_per_slot.iter().enumerate().take(bitmap_words.len()) {
            assert_eq!(set_ranges(&bitmap_words[slot]), *ranges, "{} slot {slot}", image.row.name);
        }
    }
}

fn set_ranges(bitmap_words: &[u64]) -> String {
    let set = |bit: usize| bitmap_words[bit / 64] >> (bit % 64) & 1 == 1;
    let mut ranges = Vec::new();
    let mut bit = 0;
    let bits = bitmap_words.len() * 64;
    while bit < bits {
        let end = (bit..bits).find(|&bit| !set(bit)).unwrap_or(bits);
        if end > bit {
            ranges.push(format!("{bit}-{}", end - 1));
        }
        bit = end.max(bit + 1);
    }
    ranges.join(" ")
}

#[test]
fn fresh_superblocks_are_those_of_create_md() {
    let fresh = ["01", "07", "08", "09", "10", "11", "12", "13", "14", "22"];
    for image in images().iter().filter(|image| fresh.contains(&&image.row.name[..2])) {
        let layout = &image.layout;
        let computed =
            Layout::compute(layout.format, layout.placement, image.row.device_bytes, layout.max_peers, layout.striping);
        let computed = computed.expect("drbdmeta accepted this layout");
        assert_eq!(Superblock::fresh(&computed), image.superblock, "{}", image.row.name);
        assert!(image.ring().iter().all(|block| *block == initialised_block()));
    }
}

#[test]
fn every_dump_is_the_tools_text() {
    let mut compared = 0;
    for image in images() {
        let Some(mut expected) = text(&format!("{}.dump.txt", image.row.name)) else { continue };
        if image.layout.format == Format::V08 {
            // The drbdmeta that made these dumps always prints zero here.
            let flags = format!("flags 0x{:08X};", image.superblock.flags.0);
            expected = expected.replace("flags 0x00000000;", &flags);
        }
        // Newer drbdmeta always prints `members` and older ones cannot parse it, so shimai prints it as a comment.
        let expected: String =
            expected.lines().filter(|line| !line.starts_with("members ")).map(|line| format!("{line}\n")).collect();
        assert_eq!(without_comments(&image.print()), without_comments(&expected), "{}", image.row.name);
        compared += 1;
    }
    assert_eq!(compared, 21);
}

#[test]
fn a_dump_restores_to_the_bytes_it_was_made_from() {
    for image in images() {
        let Some(text) = text(&format!("{}.dump.txt", image.row.name)) else { continue };
        let parsed = dump::parse(&text).unwrap_or_else(|error| panic!("{}: {error}", image.row.name));
        let mut superblock = parsed.superblock_for(&image.layout);
        // A dump lacks the number of activity log slots and the v08 flags.
        superblock.al_nr_extents = image.superblock.al_nr_extents;
        superblock.flags = image.superblock.flags;
        assert_eq!(superblock, image.superblock, "{}", image.row.name);
        let bytes = image.layout.bitmap_words_bytes_for(superblock.effective_size_sectors) as usize;
        let pages = bitmap_pages(&parsed.bitmap_for(&image.layout), bytes);
        assert!(pages == image.bytes_at(image.layout.bitmap, bytes), "{}", image.row.name);
    }
}

#[test]
fn texts_written_by_hand_give_the_images_restored_from_them() {
    for (name, made) in [
        ("in08.txt", "02-v08-fields"),
        ("in09.txt", "15-v09-fields-3peers"),
        ("in09members.txt", "16-v09-members-3peers"),
        ("in09node.txt", "19-v09-two-nodes-plausible"),
    ] {
        let image = image(made);
        let parsed = dump::parse(&text(name).expect("the dump file exists"));
        let parsed = parsed.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(parsed.superblock_for(&image.layout), image.superblock, "{name}");
        let bytes = image.bitmap_bytes();
        assert!(bitmap_pages(&parsed.bitmap_for(&image.layout), bytes) == image.bytes_at(image.layout.bitmap, bytes));
    }
}

#[test]
fn apply_al_on_crashed_images_matches_drbdmeta() {
    for (name, verdict, corrupt) in [
        ("03-v08-crashed-primary", Verdict::Marked, 0),
        ("04-v08-torn-newest", Verdict::Marked, 1),
        ("05-v08-ring-wrap", Verdict::Marked, 0),
        ("06-v08-secondary-not-applied", Verdict::Discarded, 0),
        ("17-v09-crashed-primary-3peers", Verdict::Marked, 0),
        ("18-v09-striped-al-2peers", Verdict::Marked, 0),
    ] {
        let before = image(&format!("{name}-before"));
        let after = image(&format!("{name}-after"));
        let mut superblock = before.superblock.clone();
        let mut bitmap_words = before.bitmap_words();
        let applied = apply_al(&mut superblock, &before.layout, &before.ring(), &mut bitmap_words, Unusable::Refuse);
        let applied = applied.expect("a usable log");
        assert_eq!((applied.verdict, applied.corrupt_blocks, applied.log_is_dirty), (verdict, corrupt, true), "{name}");
        assert!(superblock.encode() == after.bytes_at(after.layout.superblock, BLOCK), "{name}");
        let bytes = after.bitmap_bytes();
        assert!(bitmap_pages(&bitmap_words, bytes) == after.bytes_at(after.layout.bitmap, bytes), "{name}");
        assert!(after.ring().iter().all(|block| *block == initialised_block()), "{name}");
    }
}

#[test]
fn the_hot_extents_of_the_images_are_known() {
    for (name, extents, next) in [
        ("03-v08-crashed-primary-before", &[5, 7, 15][..], 3),
        ("04-v08-torn-newest-before", &[3], 1),
        ("05-v08-ring-wrap-before", &[1, 2, 3, 4, 5, 6, 7, 8, 9], 3),
        ("18-v09-striped-al-2peers-before", &[7, 8, 9], 40),
    ] {
        let expected: BTreeSet<ExtentIndex> = extents.iter().copied().map(ExtentIndex).collect();
        let Replay::Hot { extents, next_number, .. } = replay(image(name).ring()) else {
            panic!("{name}: the activity log has no active extents")
        };
        assert_eq!((extents, next_number), (expected, next), "{name}");
    }
}

/// Writes the image to a sparse file of its device's size.
fn unpacked(image: &Image) -> (tempfile::TempDir, MetadataLocation) {
    let directory = tempfile::tempdir().expect("a temporary directory can be created");
    let path = directory.path().join("device");
    let mut file = fs::File::create(&path).expect("a file");
    file.set_len(image.row.device_bytes).expect("the file can be resized");
    file.seek(SeekFrom::Start(image.row.blob_device_offset)).expect("the seek succeeds");
    file.write_all(&image.bytes).expect("room");
    (directory, MetadataLocation { path, placement: image.layout.placement })
}

/// Reads the image's range back from the file.
fn packed(place: &MetadataLocation, image: &Image) -> Vec<u8> {
    let mut file = fs::File::open(&place.path).expect("the file");
    file.seek(SeekFrom::Start(image.row.blob_device_offset)).expect("the seek succeeds");
    let mut bytes = vec![0; image.bytes.len()];
    file.read_exact(&mut bytes).expect("as long as the image");
    bytes
}

#[test]
fn v08_becomes_v09_as_the_tool_converts_it() {
    let before = image("02-v08-fields");
    let after = image("21-v09-converted-from-v08");
    let (_directory, place) = unpacked(&before);
    let new = NewMetadata { force: true, ..NewMetadata::plain(Format::V09, 1) };
    let error = offline::create_md(&place, &NewMetadata { force: false, ..new }).expect_err("metadata already exists");
    assert_eq!(error.exit_code(), 1, "{error}");
    let bytes = packed(&place, &before);
    assert!(bytes == before.bytes, "nothing was changed");
    offline::create_md(&place, &new).expect("the conversion succeeds");
    assert!(packed(&place, &after) == after.bytes);
    // Converting back restores everything except the bitmap UUID and the peer's maximum request size, which the v09
    // conversion dropped.
    let back = NewMetadata { force: true, ..NewMetadata::plain(Format::V08, 1) };
    offline::create_md(&place, &back).expect("the conversion succeeds");
    let mut expected = before.superblock.clone();
    expected.generations.bitmap[0] = GenerationId(0);
    expected.la_peer_max_bio_size = 0;
    let at = (before.layout.superblock - before.row.blob_device_offset) as usize;
    let bytes = packed(&place, &before);
    assert!(bytes[at..] == expected.encode());
    assert!(bytes[..at] == before.bytes[..at]);
}

#[test]
fn metadata_with_several_slots_is_not_made_v08() {
    let image = image("15-v09-fields-3peers");
    let (_directory, place) = unpacked(&image);
    let new = NewMetadata { force: true, ..NewMetadata::plain(Format::V08, 1) };
    let error = offline::create_md(&place, &new).expect_err("v08 has one peer");
    assert_eq!(error.exit_code(), 10);
    assert!(error.to_string().contains("v09 metadata for 3 peers, which cannot be converted to v08"), "{error}");
    assert!(packed(&place, &image) == image.bytes);
}

/// A Primary with an unusable activity log is not clean, whatever its flag says. drbdmeta refuses these too.
#[test]
fn a_clean_disk_with_an_unusable_log_is_refused() {
    for name in ["15-v09-fields-3peers", "21-v09-converted-from-v08"] {
        let image = image(name);
        assert!(image.superblock.is_clean());
        let (_directory, place) = unpacked(&image);
        let error = offline::apply_al_md(&place).expect_err("no usable log");
        assert_eq!(error.exit_code(), 1, "{name}: {error}");
        assert!(packed(&place, &image) == image.bytes, "{name}: nothing was changed");
    }
}

/// A Primary's activity log is applied even if the clean flag is set.
#[test]
fn the_log_of_a_disk_that_is_called_clean_is_applied() {
    let mut before = image("03-v08-crashed-primary-before");
    let after = image("03-v08-crashed-primary-after");
    let mut superblock = before.superblock.clone();
    superblock.set_clean(true);
    let at = (before.layout.superblock - before.row.blob_device_offset) as usize;
    before.bytes[at..at + BLOCK].copy_from_slice(&superblock.encode());
    let (_directory, place) = unpacked(&before);
    let message = offline::apply_al_md(&place).expect("a usable log");
    assert_eq!(
        (message.text.as_str(), message.remarks.as_str()),
        ("", "Marked additional 12 MB as out-of-sync based on AL.\n")
    );
    assert!(packed(&place, &after) == after.bytes);
    assert_eq!(offline::apply_al_md(&place).expect("an empty log"), offline::CommandOutput::default());
}

/// A bitmap with 64 KiB per bit keeps that granularity through dump and restore.
#[test]
fn a_coarse_bitmap_is_restored_as_one() {
    let image = image("20-v09-bitmap-64k");
    let (_directory, place) = unpacked(&image);
    let text = offline::dump_md(&place, false).expect("a clean disk");
    assert!(text.contains("bm-byte-per-bit 65536;"), "{text}");
    offline::restore_md(&place, &text, true).expect("the dump can be restored");
    assert!(packed(&place, &image) == image.bytes);
}

#[test]
fn dump_that_would_produce_invalid_metadata_is_not_restored() {
    let (_directory, place) = unpacked(&image("19-v09-two-nodes-plausible"));
    let before = fs::read(&place.path).expect("the file");
    let text = offline::dump_md(&place, false).expect("a clean disk");
    let twice = text.replace("peer[2] {\n    bitmap-index -1;", "peer[2] {\n    bitmap-index 0;");
    let error = offline::restore_md(&place, &twice, true).expect_err("two nodes cannot share a bitmap slot");
    assert_eq!(error.exit_code(), 10);
    assert!(error.to_string().contains("both claim bitmap slot 0"), "{error}");
    assert!(fs::read(&place.path).expect("the file") == before, "nothing was changed");
    let large = text.replace("la-size-sect 130976;", "la-size-sect 130993;");
    let message = offline::restore_md(&place, &large, true).expect("the size is truncated to fit");
    assert!(message.remarks.contains("cut from 130993 to 130992 sectors"), "{}", message.remarks);
}

/// v08 has one set of peer fields, regardless of the peer's node id.
#[test]
fn the_identifiers_of_v08_do_not_depend_on_the_peers_node_id() {
    let (_directory, place) = unpacked(&image("02-v08-fields"));
    let line = offline::get_gi(&place, 1).expect("metadata");
    assert_eq!(line, "1111111111111111:2222222222222222:3333333333333333:4444444444444444:1:1:1:1:1:1:1\n");
    assert!(offline::show_gi(&place, 31).expect("metadata").contains(&line));
    offline::set_gi(&place, 7, ":5").expect("metadata");
    assert!(offline::get_gi(&place, 0).expect("metadata").starts_with("1111111111111111:0000000000000005:"));
}
