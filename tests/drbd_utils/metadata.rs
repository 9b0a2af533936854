//! Metadata against the real `drbdmeta`, run on files.

use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use shimai::metadata::activity_record::{ActivityRecord, RecordKind, initialised_block};
use shimai::metadata::apply::{Unusable, apply_al};
use shimai::metadata::dump;
use shimai::metadata::layout::{Format, Layout, Placement, Striping};
use shimai::metadata::superblock::{DeviceFlags, PeerFlags, Superblock};
use shimai::model::generation_id::GenerationId;
use shimai::model::ids::NodeId;
use shimai::model::units::ExtentIndex;

use crate::metadata_text::{BLOCK, bitmap_pages, print, without_comments};

/// A file-backed device on which `drbdmeta` can be run.
struct Device {
    directory: tempfile::TempDir,
    layout: Layout,
    bytes: u64,
}

impl Device {
    /// Creates the device as shimai would: activity log and superblock written, bitmap zeroed.
    fn create(superblock: &Superblock, layout: Layout, bytes: u64) -> Self {
        let device =
            Self { directory: tempfile::tempdir().expect("a temporary directory can be created"), layout, bytes };
        let file = fs::File::create(device.path()).expect("a file");
        file.set_len(bytes).expect("the file can be resized");
        for number in 0..layout.striping.ring_blocks() {
            device.write(layout.activity_log_block_offset(number), &initialised_block());
        }
        device.write(layout.superblock, &superblock.encode());
        device
    }

    fn path(&self) -> PathBuf {
        self.directory.path().join("device")
    }

    fn write(&self, offset: u64, bytes: &[u8]) {
        let mut file = fs::OpenOptions::new().write(true).open(self.path()).expect("the file");
        file.seek(SeekFrom::Start(offset)).expect("the seek succeeds");
        file.write_all(bytes).expect("room");
    }

    fn read(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut file = fs::File::open(self.path()).expect("the file");
        file.seek(SeekFrom::Start(offset)).expect("the seek succeeds");
        let mut bytes = vec![0; length];
        file.read_exact(&mut bytes).expect("the slice has the requested length");
        bytes
    }

    /// Runs `drbdmeta`, asserts success, and returns its standard output.
    fn drbdmeta(&self, options: &[&str], command: &[&str]) -> String {
        let output = Command::new("drbdmeta")
            .env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin")
            .arg("--force")
            .args(options)
            .args(["-", &self.layout.format.to_string()])
            .arg(self.path())
            .arg(self.layout.placement.to_string())
            .args(command)
            .stdin(Stdio::null())
            .output()
            .expect("drbdmeta of package drbd-utils is needed for this test");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "drbdmeta {command:?}: {errors}");
        String::from_utf8(output.stdout).expect("text")
    }
}

fn layout(format: Format, placement: Placement, bytes: u64, max_peers: u32, striping: Striping) -> Layout {
    Layout::compute(format, placement, bytes, max_peers, striping).expect("the layout is valid")
}

/// Returns deterministic bitmap words for each slot, with runs of varying length.
fn some_words(layout: &Layout, sectors: u64) -> Vec<Vec<u64>> {
    let length = layout.slot_words(layout.bitmap_words_bytes_for(sectors));
    let mut state = 1u64;
    let mut next = || {
        state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        state >> 33
    };
    let mut slot = || {
        let mut words = Vec::new();
        while words.len() < length {
            let word = [0, u64::MAX, 1 << 33, 0x1234_5678_1234_5678][(next() % 4) as usize];
            words.extend(std::iter::repeat_n(word, (next() % 40) as usize));
        }
        words.truncate(length);
        words
    };
    (0..layout.max_peers).map(|_| slot()).collect()
}

#[test]
fn drbdmeta_creates_identical_metadata() {
    let wide = Striping { stripes: 4, stripe_blocks: 8 };
    for (placement, bytes, format, peers, striping) in [
        (Placement::Internal, 64 << 20, Format::V08, 1, Striping::default()),
        (Placement::Internal, (64 << 20) + 1536, Format::V09, 3, Striping::default()),
        (Placement::Internal, (128 << 20) + 4096, Format::V09, 31, Striping::default()),
        (Placement::Internal, 69632, Format::V08, 1, Striping::default()),
        (Placement::Internal, 65 << 20, Format::V09, 7, wide),
        (Placement::FlexibleExternal, (3 << 20) + 512, Format::V09, 2, Striping::default()),
        (Placement::Indexed(1), 256 << 20, Format::V08, 1, Striping::default()),
    ] {
        let layout = layout(format, placement, bytes, peers, striping);
        let superblock = Superblock::fresh(&layout);
        let device = Device::create(&superblock, layout, bytes);
        device.write(layout.superblock, &[0; BLOCK]);
        device.write(layout.activity_log, &vec![0; striping.ring_blocks() as usize * BLOCK]);
        let stripes = striping.stripes.to_string();
        let peers = peers.to_string();
        let mut command = vec!["create-md"];
        if format == Format::V09 {
            command.push(&peers);
        }
        device.drbdmeta(&["--al-stripes", &stripes, "--al-stripe-size-kB", "32"], &command);
        assert!(device.read(layout.superblock, BLOCK) == superblock.encode(), "{placement} {bytes}");
        for number in 0..striping.ring_blocks() {
            assert!(device.read(layout.activity_log_block_offset(number), BLOCK) == initialised_block());
        }
    }
}

#[test]
fn drbdmeta_reads_every_field_and_bitmap_word() {
    for (format, peers) in [(Format::V08, 1), (Format::V09, 1), (Format::V09, 3), (Format::V09, 7), (Format::V09, 31)] {
        let layout = layout(format, Placement::Internal, 256 << 20, peers, Striping::default());
        let mut superblock = Superblock::fresh(&layout);
        superblock.effective_size_sectors = layout.usable_sectors - 7;
        superblock.generations.current = GenerationId(0x0123_4567_89AB_CDEF);
        superblock.generations.bitmap[0] = GenerationId(0xB0);
        superblock.generations.history[1] = GenerationId(0xA1);
        superblock.flags.insert(DeviceFlags::CONSISTENT | DeviceFlags::PRIMARY_IND);
        superblock.set_peer_flag(0, PeerFlags::FULL_SYNC, true);
        superblock.set_peer_flag(0, PeerFlags::OUTDATED, true);
        superblock.la_peer_max_bio_size = 1 << 20;
        if format == Format::V09 {
            superblock.node_id = NodeId::new(5);
            superblock.peers[0].bitmap_index = Some(0);
        }
        let words = some_words(&layout, superblock.effective_size_sectors);
        let area = layout.bitmap_words_bytes_for(superblock.effective_size_sectors) as usize;
        let device = Device::create(&superblock, layout, 256 << 20);
        device.write(layout.bitmap, &bitmap_pages(&words, area));

        let mut expected = without_comments(&print(&superblock, &layout, &words));
        let dumped = without_comments(&device.drbdmeta(&[], &["dump-md"]));
        if format == Format::V08 && dumped.contains("flags 0x00000000;") {
            // drbdmeta before 9.33 always prints zero here.
            expected = expected.replace(&format!("flags 0x{:08X};", superblock.flags.0), "flags 0x00000000;");
        }
        assert_eq!(dumped, expected, "{format} {peers}");
        let line = device.drbdmeta(&["--node-id", "0"], &["get-gi"]);
        assert_eq!(line.trim_end(), dump::get_gi(&superblock, 0));
    }
}

#[test]
fn drbdmeta_restores_our_dump_to_identical_bytes() {
    for (format, peers) in [(Format::V08, 1), (Format::V09, 3), (Format::V09, 4)] {
        let layout = layout(format, Placement::Internal, 256 << 20, peers, Striping::default());
        let mut superblock = Superblock::fresh(&layout);
        superblock.effective_size_sectors = layout.usable_sectors;
        superblock.generations.current = GenerationId(0x0123_4567_89AB_CDEE);
        superblock.flags.insert(DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE);
        let words = some_words(&layout, superblock.effective_size_sectors);
        let device = Device::create(&Superblock::fresh(&layout), layout, 256 << 20);
        let text = device.directory.path().join("text");
        fs::write(&text, print(&superblock, &layout, &words)).expect("room");
        device.drbdmeta(&[], &["restore-md", text.to_str().expect("the path is UTF-8")]);
        assert!(device.read(layout.superblock, BLOCK) == superblock.encode(), "{format} {peers}");
        // The dump format cannot represent the half words at the end of the area.
        let area = layout.bitmap_words_bytes_for(superblock.effective_size_sectors) as usize;
        let length = area - peers as usize * 4;
        assert!(device.read(layout.bitmap, length) == bitmap_pages(&words, area)[..length], "{format} {peers}");
    }
}

/// drbdmeta and shimai must set the same bits for shimai's crash images, also where an extent crosses the end of the
/// bitmap area.
#[test]
fn drbdmeta_apply_al_sets_the_same_bits() {
    for (format, peers, bytes) in [
        (Format::V08, 1, 64 << 20),
        (Format::V09, 2, 64 << 20),
        (Format::V09, 3, 85 << 20),
        (Format::V09, 7, 100 << 20),
        (Format::V09, 31, 64 << 20),
        (Format::V09, 31, 66 << 20),
        (Format::V08, 1, 128 << 20),
    ] {
        let layout = layout(format, Placement::Internal, bytes, peers, Striping::default());
        let mut superblock = Superblock::fresh(&layout);
        superblock.effective_size_sectors = layout.usable_sectors;
        superblock.flags = DeviceFlags::CONSISTENT | DeviceFlags::PRIMARY_IND;
        superblock.set_clean(false);
        let device = Device::create(&superblock, layout, bytes);
        let updates = (0..40).map(|slot| (slot, Some(ExtentIndex(u32::from(slot))))).collect();
        let record = ActivityRecord {
            number: 13,
            kind: RecordKind::Update,
            updates,
            slots: 67,
            context_start: 0,
            context: vec![None; 67],
        };
        device.write(layout.activity_log_block_offset(13), &record.encode());
        let blocks: Vec<Vec<u8>> =
            (0..8).map(|number| device.read(layout.activity_log_block_offset(number), BLOCK)).collect();
        let ring: Vec<&[u8]> = blocks.iter().map(Vec::as_slice).collect();
        let area = layout.bitmap_words_bytes_for(superblock.effective_size_sectors) as usize;
        let mut words = vec![vec![0; layout.slot_words(area as u64)]; peers as usize];
        apply_al(&mut superblock, &layout, &ring, &mut words, Unusable::Refuse).expect("a usable log");

        device.drbdmeta(&[], &["apply-al"]);
        assert!(device.read(layout.superblock, BLOCK) == superblock.encode(), "{format} {peers} {}", device.bytes);
        let theirs = device.read(layout.bitmap, area);
        let ours = bitmap_pages(&words, area);
        let differing = theirs.iter().zip(&ours).position(|(theirs, ours)| theirs != ours);
        assert_eq!(differing, None, "{format} {peers} {}: of {area} bytes", device.bytes);
    }
}
