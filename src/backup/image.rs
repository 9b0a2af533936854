//! Copies one export into an image of a new backup, as a stream.
//!
//! The header and the L1 table, together the *head*, come first in a qcow2 file but are known last. A store can replace the first
//! bytes of a plain file. Those of an `age` file are final, so the export is read twice, the first time only for the head.

use std::io::{self, Read, Seek, SeekFrom, Write};

use anyhow::{Result, ensure};
use shimai_control::identity::Description;

use super::encryption::encrypt;
use super::header::{Checksummed, Encryption, Header};
use super::names::{ENCRYPTED, FileKind, HEADER, PLAIN};
use super::origin::Origin;
use super::pipeline::Pipeline;
use super::qcow2::{CLUSTER_BYTES, ImageLabel, Writer};
use super::store::NewBackup;

/// The data of one volume at one instant.
pub(super) trait Source {
    fn bytes(&self) -> u64;

    /// Like [`Pipeline::read_extents`].
    fn read(&mut self, only_dirty: bool, visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>) -> Result<u64>;
}

impl Source for Pipeline<'_> {
    fn bytes(&self) -> u64 {
        self.connection.bytes
    }

    fn read(&mut self, only_dirty: bool, visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>) -> Result<u64> {
        self.read_extents(only_dirty, visit)
    }
}

/// An image that is about to be written.
pub(super) struct NewImage<'a> {
    pub(super) volume: u16,
    pub(super) label: ImageLabel,
    pub(super) origin: &'a Origin,
    pub(super) description: &'a Description,
    pub(super) backing: Option<String>,
    pub(super) recipients: &'a [String],
}

impl NewImage<'_> {
    /// Adds the image to `backup`, and returns the number of bytes that it has from the export, and its header.
    pub(super) fn write(&self, export: &mut dyn Source, backup: &mut dyn NewBackup) -> Result<(u64, Header)> {
        if self.recipients.is_empty() {
            backup.start_file(FileKind::Volume(self.volume, PLAIN), self.label.bytes)?;
            let (copied, head) = self.copy(export, backup, &[])?;
            return Ok((copied, self.header(backup.end_file(&head)?, None)));
        }
        let (copied, head) = self.copy(export, &mut io::sink(), &[])?;
        backup
            .start_file(FileKind::Volume(self.volume, ENCRYPTED), copied + 2 * self.label.tables() * CLUSTER_BYTES)?;
        let mut stored = Checksummed::new(&mut *backup);
        let mut encrypted = encrypt(self.recipients, &mut stored)?;
        let is_same = self.copy(export, &mut encrypted, &head)?.1 == head;
        ensure!(is_same, "the volume returned different data when it was read again; check its disk on this node");
        encrypted.finish()?;
        let encryption = Encryption { recipients: self.recipients.to_vec(), checksum: stored.checksum };
        let header = self.header(stored.bytes, Some(encryption));
        let json = serde_json::to_vec_pretty(&header)?;
        backup.end_file(&[])?;
        backup.start_file(FileKind::Volume(self.volume, HEADER), json.len() as u64)?;
        backup.write_all(&json)?;
        backup.end_file(&[]).map(|_| (copied, header))
    }

    fn header(&self, file_bytes: u64, encryption: Option<Encryption>) -> Header {
        let origin = Some(self.origin.clone());
        let description = Some(self.description.clone());
        Header { label: self.label, origin, description, file_bytes, encryption }
    }

    /// Writes the image with `head`, or zeroes, in place of its head. Returns the number of bytes read, and the real head.
    fn copy(&self, export: &mut dyn Source, output: &mut dyn Write, head: &[u8]) -> Result<(u64, Vec<u8>)> {
        output.write_all(head)?;
        let mut writer = Writer::new(Stream { output, position: head.len() as u64, head: None }, self.label);
        (writer.origin, writer.description) = (Some(self.origin.clone()), Some(self.description.clone()));
        let copied = export.read(self.label.parent.is_some(), &mut |at, data| {
            let mut clusters = (at / CLUSTER_BYTES..).zip(data.chunks(CLUSTER_BYTES as usize));
            Ok(clusters.try_for_each(|(number, cluster)| writer.put(number, cluster))?)
        })?;
        Ok((copied, writer.finish(self.backing.as_deref())?.head.unwrap_or_default()))
    }
}

/// The file of a [`Writer`] whose output cannot seek. It fills gaps with zeroes, and keeps what is written after the rewind.
struct Stream<'a> {
    output: &'a mut dyn Write,
    position: u64,
    head: Option<Vec<u8>>,
}

impl Write for Stream<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.head {
            Some(head) => head.write(bytes),
            None => self.output.write(bytes).inspect(|count| self.position += *count as u64),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Stream<'_> {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        match target {
            SeekFrom::Start(0) => (self.position, self.head) = (0, Some(Vec::new())),
            SeekFrom::Start(at) if at >= self.position => {
                _ = io::copy(&mut io::repeat(0).take(at - self.position), self)?
            }
            _ => return Err(io::ErrorKind::NotSeekable.into()),
        }
        Ok(self.position)
    }
}
