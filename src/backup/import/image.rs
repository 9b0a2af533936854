//! Reads the disk in an image file or on a block device, and refuses one that an import would get wrong.
//!
//! Invariant: a format is either named by the operator or recognized. A file is never raw because nothing else has matched.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use shimai_metadata::probe;
use shimai_model::warning;

use super::error::SourceError;
use super::qcow2::{self, Qcow2};
use super::sparse;

const SECTOR_BYTES: usize = 512;
/// The last bytes of a first sector that a BIOS boots from.
const BOOT_SIGNATURE: &[u8] = b"\x55\xaa";

/// The offset, the signature and QEMU's name of some unsupported image formats. They only choose the advice of the refusal.
const FOREIGN_FORMATS: [(usize, &[u8], &str); 6] = [
    (0, b"KDMV", "vmdk"),
    (0, b"# Disk DescriptorFile", "vmdk"),
    (0, b"vhdxfile", "vhdx"),
    (0, b"conectix", "vpc"),
    (0, b"QED\0", "qed"),
    (64, b"\x7f\x10\xda\xbe", "vdi"),
];

/// The same for the programs that pack images. A volume with such bytes would be of no use to a guest.
const PACKERS: [(usize, &[u8], &str); 7] = [
    (0, b"\x1f\x8b\x08", "gzip"),
    (0, b"\xfd7zXZ\0", "xz"),
    (0, b"\x28\xb5\x2f\xfd", "zstd"),
    (4, b"1AY&SY", "bzip2"),
    (0, b"PK\x03\x04", "zip"),
    (0, b"age-encryption.org/", "age"),
    (257, b"ustar", "tar"),
];

/// The offsets and signatures of the file systems that the cluster mounts.
const FILE_SYSTEMS: [(usize, &[u8], &str); 2] = [(0, b"XFSB", "xfs"), (0x438, b"\x53\xef", "ext4")];

/// The format of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageFormat {
    Raw,
    Qcow2,
}

/// The bytes of an image as it is stored.
pub(super) trait Stored {
    fn bytes(&self) -> u64;

    /// Fills `buffer`, which must not reach beyond the end.
    fn read_within(&self, at: u64, buffer: &mut [u8]) -> Result<(), SourceError>;

    /// The first offset at or after `at` that is not known to be in a hole.
    fn next_data(&self, at: u64) -> Result<Option<u64>, SourceError> {
        Ok(Some(at).filter(|at| *at < self.bytes()))
    }
}

/// An open file or block device.
struct StoredFile {
    file: File,
    bytes: u64,
    /// The [`version`] of a file when it was opened. A device has none, and is open exclusively instead.
    version: Option<(u64, i64, i64)>,
}

impl Stored for StoredFile {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read_within(&self, at: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.file.read_exact_at(buffer, at).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => SourceError::Changed,
            _ => SourceError::Unreadable { offset: at, error },
        })
    }

    fn next_data(&self, at: u64) -> Result<Option<u64>, SourceError> {
        let is_file = self.version.is_some();
        let found = if is_file && at < self.bytes { sparse::next_data(&self.file, at)? } else { Some(at) };
        Ok(found.filter(|at| *at < self.bytes))
    }
}

impl StoredFile {
    /// Whether any byte from `at` on is not zero.
    fn has_data_from(&self, mut at: u64) -> Result<bool, SourceError> {
        let mut buffer = vec![0; 1 << 20];
        while let Some(start) = self.next_data(at)? {
            let count = (self.bytes - start).min(buffer.len() as u64);
            let chunk = &mut buffer[..count as usize];
            self.read_within(start, chunk)?;
            if !sparse::is_zero(chunk) {
                return Ok(true);
            }
            at = start + count;
        }
        Ok(false)
    }
}

/// A disk in the format raw or qcow2.
pub struct Image {
    stored: StoredFile,
    qcow2: Option<Qcow2>,
}

impl Image {
    pub(super) fn open(path: &Path, is_device: bool, format: Option<ImageFormat>) -> Result<Self, SourceError> {
        let mut file = if is_device { open_device(path)? } else { open_file(path)? };
        let version = if is_device { None } else { Some(version(&file)?) };
        let stored = StoredFile { bytes: file.seek(SeekFrom::End(0))?, file, version };
        let is_named_raw = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("raw"));
        Self::with_format(stored, format, is_named_raw)
    }

    fn with_format(stored: StoredFile, format: Option<ImageFormat>, is_named_raw: bool) -> Result<Self, SourceError> {
        if stored.bytes == 0 {
            return Err(SourceError::Empty);
        }
        let mut image = Self { stored, qcow2: None };
        let mut head = vec![0; probe::HEAD_BYTES];
        image.read(0, &mut head)?;
        let is_device = image.stored.version.is_none();
        image.qcow2 = match (format, head.starts_with(qcow2::MAGIC)) {
            (Some(ImageFormat::Raw), _) => None,
            (Some(ImageFormat::Qcow2), true) => Some(Qcow2::open(&image.stored)?),
            (Some(ImageFormat::Qcow2), false) => return Err(SourceError::NotQcow2),
            // The user of a raw disk can write any header to it.
            (None, true) if is_device || is_named_raw => return Err(SourceError::MayBeRaw),
            (None, true) => {
                let qcow2 = Qcow2::open(&image.stored)?;
                if image.stored.has_data_from(qcow2.used_bytes(&image.stored)?)? {
                    return Err(SourceError::MayBeRaw);
                }
                Some(qcow2)
            }
            (None, false) => {
                check_is_raw_disk(&head, image.stored.bytes, is_device)?;
                None
            }
        };
        if image.bytes() == 0 { Err(SourceError::Empty) } else { Ok(image) }
    }

    /// The warning about the internal snapshots of a qcow2 image.
    pub(super) fn omission(&self) -> Option<String> {
        let count = self.qcow2.as_ref().map(Qcow2::snapshots).filter(|count| *count > 0)?;
        Some(warning!(
            Requested,
            "WARNING: the volume gets only the current state of the image, and not its internal snapshots: {count}"
        ))
    }

    /// The size of the disk.
    pub fn bytes(&self) -> u64 {
        self.qcow2.as_ref().map_or(self.stored.bytes, Qcow2::bytes)
    }

    /// The file system that begins at the start of the disk, if the cluster can mount its type.
    pub fn file_system(&mut self) -> Result<Option<&'static str>, SourceError> {
        Ok(find_signature(&FILE_SYSTEMS, &self.first_block()?))
    }

    fn first_block(&mut self) -> Result<Vec<u8>, SourceError> {
        let mut block = vec![0; sparse::BLOCK_BYTES];
        self.read(0, &mut block).map(|()| block)
    }

    /// The first offset at or after `at` that is not known to read as zero.
    pub(super) fn next_data(&mut self, at: u64) -> Result<Option<u64>, SourceError> {
        let found = match &mut self.qcow2 {
            Some(qcow2) => qcow2.next_data(&self.stored, at)?,
            None => self.stored.next_data(at)?,
        };
        Ok(found.filter(|at| *at < self.bytes()))
    }

    /// Fills `buffer` from the disk. What lies beyond the end of the disk reads as zeroes.
    pub(super) fn read(&mut self, at: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let count = self.bytes().saturating_sub(at).min(buffer.len() as u64);
        let (within, beyond) = buffer.split_at_mut(count as usize);
        beyond.fill(0);
        match &mut self.qcow2 {
            Some(qcow2) => qcow2.read(&self.stored, at, within),
            None => self.stored.read_within(at, within),
        }
    }

    /// Fails if a program has written to the file since it was opened.
    pub(super) fn check_unchanged(&self) -> Result<(), SourceError> {
        match self.stored.version {
            Some(opened) if opened != version(&self.stored.file)? => Err(SourceError::Changed),
            _ => Ok(()),
        }
    }
}

/// Fails unless a source of `bytes` that begins with `head` is recognizably a raw disk. A device is one, whatever its user stores.
fn check_is_raw_disk(head: &[u8], bytes: u64, is_device: bool) -> Result<(), SourceError> {
    if let Some(format) = find_signature(&FOREIGN_FORMATS, head) {
        return Err(SourceError::ForeignImage { format });
    }
    if let Some(program) = find_signature(&PACKERS, head) {
        return Err(SourceError::Packed { program });
    }
    let has_known_contents = probe::owner(head).is_some() || head[..SECTOR_BYTES].ends_with(BOOT_SIGNATURE);
    // Compressed data matches a signature of two bytes now and then.
    let is_disk = is_device || has_known_contents && bytes.is_multiple_of(SECTOR_BYTES as u64);
    if is_disk { Ok(()) } else { Err(SourceError::Unrecognized) }
}

/// The size and the modification time.
fn version(file: &File) -> io::Result<(u64, i64, i64)> {
    file.metadata().map(|status| (status.len(), status.mtime(), status.mtime_nsec()))
}

/// `O_EXCL` fails for a device that is mounted, and prevents a mount during the import.
fn open_device(path: &Path) -> Result<File, SourceError> {
    match OpenOptions::new().read(true).custom_flags(libc::O_EXCL).open(path) {
        Err(error) if error.raw_os_error() == Some(libc::EBUSY) => Err(SourceError::DeviceInUse),
        opened => Ok(opened?),
    }
}

fn open_file(path: &Path) -> Result<File, SourceError> {
    if let Some(user) = shimai_io::other_user(path, false) {
        return Err(SourceError::FileInUse { user });
    }
    match OpenOptions::new().read(true).custom_flags(libc::O_NOATIME).open(path) {
        // Only the owner and root may keep the access time.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => Ok(File::open(path)?),
        opened => Ok(opened?),
    }
}

fn find_signature(table: &[(usize, &[u8], &'static str)], block: &[u8]) -> Option<&'static str> {
    table.iter().find(|(at, signature, _)| block[*at..].starts_with(signature)).map(|(_, _, name)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens an unnamed file with these contents, and returns the size of its disk or the name of the error.
    fn open(contents: &[u8], is_device: bool, format: Option<ImageFormat>, is_named_raw: bool) -> String {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(contents, 0).unwrap();
        let version = (!is_device).then(|| version(&file).unwrap());
        match Image::with_format(StoredFile { bytes: contents.len() as u64, version, file }, format, is_named_raw) {
            Ok(image) => image.bytes().to_string(),
            Err(error) => format!("{error:?}"),
        }
    }

    #[test]
    fn file_is_raw_only_if_it_is_recognizably_a_disk_or_is_declared_raw() {
        let with = |at: usize, signature: &[u8], bytes: usize| {
            let mut contents = vec![b' '; bytes];
            contents[at..at + signature.len()].copy_from_slice(signature);
            contents
        };
        for (contents, expected) in [
            (with(0x438, b"\x53\xef", 4096), "4096"),
            (with(510, BOOT_SIGNATURE, 512), "512"),
            (with(0x8001, b"CD001", 65536), "65536"),
            (with(510, BOOT_SIGNATURE, 4000), "Unrecognized"),
            (with(0, b"<html>", 4096), "Unrecognized"),
            (with(0, b"\x04\x22\x4d\x18", 4096), "Unrecognized"),
            (vec![0; 4096], "Unrecognized"),
        ] {
            assert_eq!(open(&contents, false, None, true), expected);
            let bytes = contents.len().to_string();
            assert_eq!(open(&contents, false, Some(ImageFormat::Raw), false), bytes);
            assert_eq!(open(&contents, true, None, false), bytes);
            assert_eq!(open(&contents, false, Some(ImageFormat::Qcow2), false), "NotQcow2");
        }
    }

    #[test]
    fn qcow2_header_on_what_may_be_a_raw_disk_needs_its_format_named() {
        let label = crate::qcow2::ImageLabel { bytes: 4096, checkpoint: 1, parent: None, volumes: 1 };
        let mut writer = crate::qcow2::Writer::new(io::Cursor::new(Vec::new()), label);
        writer.put(0, &[7; 4096]).unwrap();
        let image = writer.finish(None).unwrap().into_inner();
        let padded = [&image[..], &[0; 4096]].concat();
        let with_more_data = [&padded[..], &[1; 512]].concat();
        assert_eq!([&image, &padded].map(|it| open(it, false, None, false)), ["4096"; 2]);
        for (contents, is_device, is_named_raw) in
            [(&with_more_data, false, false), (&image, true, false), (&image, false, true)]
        {
            assert_eq!(open(contents, is_device, None, is_named_raw), "MayBeRaw");
            assert_eq!(open(contents, is_device, Some(ImageFormat::Qcow2), is_named_raw), "4096");
            assert_eq!(open(contents, is_device, Some(ImageFormat::Raw), is_named_raw), contents.len().to_string());
        }
    }

    #[test]
    fn file_that_grows_after_it_was_opened_counts_as_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("image");
        std::fs::write(&path, [1; 100]).unwrap();
        // Another test may have forked while the file was open for writing, so this leaves out the check for users.
        let file = File::open(&path).unwrap();
        let stored = StoredFile { bytes: 100, version: Some(version(&file).unwrap()), file };
        let mut image = Image { stored, qcow2: None };
        assert_eq!(image.first_block().unwrap()[99..101], [1, 0]);
        image.check_unchanged().unwrap();
        std::fs::write(&path, [1; 101]).unwrap();
        assert!(matches!(image.check_unchanged(), Err(SourceError::Changed)));
    }
}
