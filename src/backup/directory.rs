//! Reads the backups of one resource: their headers, their chains and their images.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, ErrorKind, Read, SeekFrom};

use anyhow::{Context, Result, bail, ensure};

use super::Location;
use super::encryption::Identities;
use super::header::{Checksummed, Header};
use super::qcow2::{Reader, read_header};
use super::store::{self, ENCRYPTED, HEADER, Input, PLAIN, Store, directory_name, file_path};

const HEADER_FILE_BYTES_MAX: u64 = 1 << 20;

/// The directory, or the prefix in a bucket, that holds the backups of one resource.
pub(super) struct BackupDirectory {
    pub(super) location: Location,
    pub(super) store: Box<dyn Store>,
    pub(super) identities: Identities,
    /// The headers that were read, by backup and volume. Each costs a request to S3.
    headers: RefCell<BTreeMap<(u32, u16), Header>>,
}

/// The backing chain of one volume in one backup.
pub(super) struct Chain {
    pub(super) volume: u16,
    /// The number of the full backup.
    pub(super) start: u32,
    /// The header of the newest image.
    pub(super) header: Header,
}

/// An open image, after the place of its file.
pub(super) type Image = (Location, Reader<Box<dyn Input>>);

impl BackupDirectory {
    pub(super) fn open(location: Location) -> Result<Self> {
        Ok(Self {
            store: store::open(&location)?,
            location,
            identities: Identities::default(),
            headers: RefCell::default(),
        })
    }

    /// The numbers of all backups, in order.
    pub(super) fn numbers(&self) -> Result<Vec<u32>> {
        let names = self.store.list("").with_context(|| self.location.clone())?;
        Ok(names.iter().filter_map(|name| store::backup_number(name)).collect::<BTreeSet<_>>().into_iter().collect())
    }

    pub(super) fn backup_dir(&self, number: u32) -> Location {
        self.location.join(&directory_name(number))
    }

    /// The numbers of the volumes that have a file in backup `number`.
    pub(super) fn volumes(&self, number: u32) -> Result<BTreeSet<u16>> {
        let names = self.store.list(&directory_name(number)).with_context(|| self.backup_dir(number))?;
        Ok(names.iter().filter_map(|name| store::volume_number(name)).collect())
    }

    /// Checks the headers of all images that backup `number` needs, and returns the chain of each volume.
    pub(super) fn chains(&self, number: u32) -> Result<Vec<Chain>> {
        let (dir, volumes) = (self.backup_dir(number), self.volumes(number)?);
        ensure!(!volumes.is_empty(), "{} has no volume", dir);
        let chains = volumes.into_iter().map(|volume| self.chain(number, volume)).collect::<Result<Vec<_>>>()?;
        let (all, checkpoint) = (chains[0].header.label.volumes, chains[0].header.label.checkpoint);
        ensure!(chains.len() as u64 == all, "{} has {} of {all} volumes", dir, chains.len());
        ensure!(
            chains.iter().all(|it| it.header.label.checkpoint == checkpoint),
            "{} contains a volume of another backup",
            dir
        );
        Ok(chains)
    }

    fn chain(&self, number: u32, volume: u16) -> Result<Chain> {
        let header = self.header(number, volume)?;
        let mut wanted = header.label.checkpoint;
        for start in (1..=number).rev() {
            let label = self.header(start, volume)?.label;
            ensure!(
                label.checkpoint == wanted,
                "{} is not the backup that the next one is based on",
                self.backup_dir(start)
            );
            let Some(parent) = label.parent else { return Ok(Chain { volume, start, header }) };
            wanted = parent;
        }
        bail!("{} has no full backup", self.location)
    }

    /// Reads the header of an image, and fails if its file is truncated.
    pub(super) fn header(&self, number: u32, volume: u16) -> Result<Header> {
        if let Some(known) = self.headers.borrow().get(&(number, volume)) {
            return Ok(known.clone());
        }
        let (place, mut file, is_encrypted) = self.open_file(number, volume)?;
        let header = if is_encrypted && self.identities.is_empty() {
            let path = file_path(number, volume, HEADER);
            let header = self.read_header_file(&path).with_context(|| self.location.join(&path))?;
            ensure!(
                file.seek(SeekFrom::End(0))? == header.file_bytes,
                anyhow::anyhow!("it is truncated").context(place)
            );
            header
        } else {
            self.plain_text(file, is_encrypted).and_then(|mut file| Ok(read_header(&mut file)?.0)).context(place)?
        };
        self.headers.borrow_mut().insert((number, volume), header.clone());
        Ok(header)
    }

    fn read_header_file(&self, path: &str) -> Result<Header> {
        Ok(serde_json::from_str(&io::read_to_string(self.store.open(path)?.take(HEADER_FILE_BYTES_MAX))?)?)
    }

    pub(super) fn image(&self, number: u32, volume: u16) -> Result<Image> {
        let (place, file, is_encrypted) = self.open_file(number, volume)?;
        let reader = self
            .plain_text(file, is_encrypted)
            .and_then(|file| Ok(Reader::new(file)?))
            .with_context(|| place.clone())?;
        ensure!(reader.label == self.header(number, volume)?.label, "{place} was replaced in the meantime");
        Ok((place, reader))
    }

    /// Reads an image from the disk, and fails unless it is as it was written. This needs no secret key.
    pub(super) fn verify(&self, number: u32, volume: u16) -> Result<()> {
        let encryption = self.header(number, volume)?.encryption;
        self.store.drop_cache(&file_path(number, volume, if encryption.is_some() { ENCRYPTED } else { PLAIN }));
        let Some(encryption) = encryption else {
            let (place, mut reader) = self.image(number, volume)?;
            return reader.verify().context(place);
        };
        let ((place, file, _), mut read) = (self.open_file(number, volume)?, Checksummed::new(io::sink()));
        io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut read).with_context(|| place.clone())?;
        (read.checksum == encryption.checksum).then_some(()).context("its checksum is wrong").context(place)
    }

    /// Opens the file of an image, and returns its place and whether it is encrypted.
    fn open_file(&self, number: u32, volume: u16) -> Result<(Location, Box<dyn Input>, bool)> {
        let open = |ending| {
            let path = file_path(number, volume, ending);
            (self.location.join(&path), self.store.open(&path), ending == ENCRYPTED)
        };
        let is_missing = |file: &io::Result<_>| file.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        let plain = open(PLAIN);
        let encrypted = is_missing(&plain.1).then(|| open(ENCRYPTED)).filter(|it| !is_missing(&it.1));
        let (place, file, is_encrypted) = encrypted.unwrap_or(plain);
        Ok((place.clone(), file.context(place)?, is_encrypted))
    }

    fn plain_text(&self, file: Box<dyn Input>, is_encrypted: bool) -> Result<Box<dyn Input>> {
        if is_encrypted { self.identities.decrypt(file) } else { Ok(file) }
    }
}
