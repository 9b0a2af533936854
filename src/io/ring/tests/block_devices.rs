//! Conformance cases on loop devices, which need root.

use super::*;
use crate::process::{self, Command};

/// A loop device over a sparse file, where that is allowed.
struct LoopDevice(String);

impl LoopDevice {
    fn new(file: &Path, sector_bytes: u32) -> Option<Self> {
        let sector_bytes = sector_bytes.to_string();
        let arguments = ["losetup", "--find", "--show", "--sector-size", &sector_bytes].map(AsRef::as_ref);
        let command = Command::new(arguments.into_iter().chain([file.as_os_str()]), TIMEOUT);
        let report = process::run(&command).ok().filter(process::ProcessOutput::is_success)?;
        Some(Self(String::from_utf8(report.output).ok()?.trim().to_owned()))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = process::run(&Command::new(["losetup", "--detach", &self.0], TIMEOUT));
    }
}

#[cfg_attr(not(feature = "system-tests"), ignore = "needs root")]
#[test]
fn a_block_device_is_exclusive_and_discards_and_zeroes() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        drop(store(&directory, false));
        let device = LoopDevice::new(&directory.path().join("disk"), 512).expect("this test needs root and losetup");
        let mode = Mode { direct: true, ..Mode::default() };
        let file = BlockFile::open(&device.0, mode).unwrap();
        assert!(file.is_block_device() && file.is_direct() && file.supports_discard());
        assert_eq!((file.size(), file.logical_block()), (SIZE, 512));
        assert!(matches!(BlockFile::open(&device.0, mode), Err(crate::block_file::BlockFileError::Locked { .. })));
        BlockFile::open(&device.0, Mode { read_only: true, ..mode }).unwrap();
        assert_eq!(crate::mapped::MappedFile::open(&device.0).unwrap().len() as u64, SIZE);
        let mut fixture = Fixture::new(backend);
        let offset = 1 << 20;
        let len = 2 << 20;
        for kind in 0..5 {
            let bytes = fixture.pattern(2 << 20, 5);
            fixture.write(&file, offset, bytes, true).result.unwrap();
            let file_of = file.descriptor().clone();
            match kind {
                0 => drop(fixture.perform(Operation::Discard { file: file_of, offset, len }).result.unwrap()),
                1 => {
                    let operation = Operation::Discard { file: file_of.clone(), offset, len };
                    let index = fixture.ring.in_flight.insert(InFlight::new(operation, 0, 1000)) as u32;
                    fixture
                        .ring
                        .offload(OpKey { index, generation: 1000 }, Job::Discard { file: file_of, offset, len });
                    fixture.wait(1).remove(0).result.unwrap();
                }
                2 | 3 => {
                    let operation = Operation::WriteZeroes { file: file_of, offset, len, may_unmap: kind == 2 };
                    fixture.perform(operation).result.unwrap();
                }
                _ => {
                    let mode = FallocateMode::ZeroRange;
                    fixture.perform(Operation::Fallocate { file: file_of, offset, len, mode }).result.unwrap();
                }
            }
            // (A loop device over a file gives zeroes after a discard as well.)
            assert!(fixture.read(&file, offset, 2 << 20).unwrap().iter().all(|byte| *byte == 0), "kind {kind}");
        }
    });
}

#[cfg_attr(not(feature = "system-tests"), ignore = "needs root")]
#[test]
fn sectors_of_a_device_with_larger_blocks_are_zeroed_one_by_one_too() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        drop(store(&directory, false));
        let device = LoopDevice::new(&directory.path().join("disk"), 4096).expect("this test needs root and losetup");
        let file = BlockFile::open(&device.0, Mode::default()).unwrap();
        assert_eq!((file.logical_block(), file.offset_alignment()), (4096, 1));
        let mut fixture = Fixture::new(backend);
        for may_unmap in [true, false] {
            for (offset, len) in
                [(512, 512), (4096, 4096), (4096 - 512, 1024), (8192 + 1024, 40_960), (65_536, 1 << 20)]
            {
                let bytes = fixture.pattern(2 << 20, 5);
                fixture.write(&file, 0, bytes.clone(), true).result.unwrap();
                let file_of = file.descriptor().clone();
                let operation =
                    Operation::WriteZeroes { file: file_of, offset: offset as u64, len: len as u64, may_unmap };
                fixture.perform(operation).result.unwrap();
                let mut expected = bytes.to_vec();
                expected[offset..offset + len].fill(0);
                assert!(fixture.read(&file, 0, 2 << 20).unwrap()[..] == expected, "{len} bytes at {offset}");
            }
        }
    });
}

/// A loop device has no FUA, so the kernel flushes it for each write that has the flag.
#[cfg_attr(not(feature = "system-tests"), ignore = "needs root")]
#[test]
fn durable_write_reaches_the_device_with_a_flush() {
    on_each_backend(|backend| {
        let directory = tempfile::tempdir().unwrap();
        let device = LoopDevice::new(store(&directory, false).path(), 512).expect("this test needs root and losetup");
        let file = BlockFile::open(&device.0, Mode { direct: true, ..Mode::default() }).unwrap();
        assert!(!file.descriptor().uses_dsync());
        file.allow_dsync();
        assert!(file.descriptor().uses_dsync());
        let flushes = || {
            let counters = std::fs::read_to_string(device.0.replace("/dev", "/sys/block") + "/stat").unwrap();
            counters.split_whitespace().nth(15).unwrap().parse::<u64>().unwrap()
        };
        let mut fixture = Fixture::new(backend);
        let block = fixture.pattern(4096, 1);
        for pieces in [Pieces::One(block.clone()), Pieces::Many(vec![block; 2])] {
            for durable in [false, true] {
                let before = flushes();
                fixture.write(&file, 4096, pieces.clone(), durable).result.unwrap();
                assert_eq!(flushes() - before, u64::from(durable));
            }
        }
    });
}
