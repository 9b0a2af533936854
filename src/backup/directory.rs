//! Reads the backups of one resource: their headers, their chains and their images.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufReader, Read};
use std::rc::Rc;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::Location;
use super::encryption::Identities;
use super::failure::{Failure, unless_damaged};
use super::header::{Checksummed, Header};
use super::manifest;
use super::names::{BackupId, ENCRYPTED, FileKind, HEADER, LOCK, PLAIN, backup_number, directory_name};
use super::qcow2::{Reader, read_header};
use super::store::{self, Contents, Input, Store};

const HEADER_FILE_BYTES_MAX: u64 = 1 << 20;

/// The directory, or the prefix in a bucket, that holds the backups of one resource.
pub(super) struct BackupDirectory {
    pub(super) location: Location,
    pub(super) store: Box<dyn Store>,
    identities: Identities,
    /// Whether this is a restore without a key, which can read only the decrypted copy of an encrypted image.
    needs_plain_files: bool,
    /// The last listing.
    contents: RefCell<Option<Rc<Contents>>>,
    /// The headers that were read, by backup and volume, with the fingerprint of the backup. Each costs a request to S3.
    headers: RefCell<BTreeMap<(BackupId, u16, u32), Header>>,
}

/// The backing chain of one volume in one backup.
pub(super) struct Chain {
    pub(super) volume: u16,
    /// The newest comes first, and the full backup last.
    pub(super) backups: Vec<BackupId>,
    /// The header of the newest image.
    pub(super) header: Header,
}

/// An open image, after the place of its file.
pub(super) type Image = (Location, Reader<Box<dyn Input>>);

impl BackupDirectory {
    pub(super) fn open(location: Location) -> Result<Self> {
        Ok(Self::new(store::open(&location)?, location))
    }

    pub(super) fn new(store: Box<dyn Store>, location: Location) -> Self {
        Self {
            store,
            location,
            identities: Identities::default(),
            needs_plain_files: false,
            contents: RefCell::default(),
            headers: RefCell::default(),
        }
    }

    /// Sets the secret keys of a restore. The headers of encrypted images then come from the images.
    pub(super) fn set_identities(&mut self, identities: Identities) {
        self.headers.get_mut().retain(|_, header| header.encryption.is_none());
        self.needs_plain_files = identities.is_empty();
        self.identities = identities;
    }

    pub(super) const fn is_bucket(&self) -> bool {
        matches!(self.location, Location::S3 { .. })
    }

    /// The last listing, if there was one.
    pub(super) fn known_contents(&self) -> Option<Rc<Contents>> {
        self.contents.borrow().clone()
    }

    /// The last listing, or a first one.
    pub(super) fn contents(&self) -> Result<Rc<Contents>> {
        self.known_contents().map_or_else(|| self.list_again(), Ok)
    }

    pub(super) fn list_again(&self) -> Result<Rc<Contents>> {
        let contents = Rc::new(self.store.contents().with_context(|| self.location.clone())?);
        Ok(Rc::clone(self.contents.borrow_mut().insert(contents)))
    }

    /// The finished backups, in order. A location without numbers may be a large bucket, and is not listed in depth.
    pub(super) fn backups(&self) -> Result<Vec<BackupId>> {
        let names = self.store.list("").with_context(|| self.location.clone())?;
        let has_numbers = names.iter().any(|name| backup_number(name).is_some());
        // Other programs name their directories by date, which looks like the number of a backup.
        let has_backups =
            has_numbers && (names.iter().any(|name| name == LOCK) || !self.contents()?.has_only_foreign_files());
        Ok(if has_backups { self.contents()?.finished().collect() } else { Vec::new() })
    }

    /// The backup with the highest number. Of several, the newest that has its chain.
    pub(super) fn latest(&self) -> Result<Option<BackupId>> {
        let all = self.backups()?;
        let highest = all.chunk_by(|one, next| one.number == next.number).next_back().unwrap_or_default();
        let mut usable = BTreeSet::new();
        for id in highest.iter().filter(|_| highest.len() > 1) {
            usable.extend(unless_damaged(self.chains(*id))?.map(|it| (it[0].header.label.checkpoint, *id)));
        }
        Ok(usable.last().map(|it| it.1).or(highest.last().copied()))
    }

    /// The backup that an operator means by `named`, which needs a tag only if its number is shared.
    pub(super) fn resolve(&self, named: BackupId) -> Result<BackupId> {
        let contents = self.contents()?;
        let found = contents.with_number(named.number).filter(|id| named.tag.is_none() && contents.is_finished(*id));
        match Vec::from_iter(found)[..] {
            _ if contents.is_finished(named) => Ok(named),
            [] => bail!("there is no backup at {}", self.location.join(&named.to_string())),
            [only] => Ok(only),
            [.., one, other] => {
                let [one, other] = [one, other].map(|id| self.backup_dir(id));
                bail!("{one} and {other} were written at the same time; give the path of the one to restore")
            }
        }
    }

    /// The place by which an operator names a backup.
    pub(super) fn backup_dir(&self, id: BackupId) -> Location {
        let has_other = |all: &Rc<Contents>| all.with_number(id.number).any(|it| it != id && all.is_finished(it));
        let is_shared = self.contents.borrow().as_ref().is_some_and(has_other);
        self.location.join(&if is_shared { id.to_string() } else { directory_name(id.number) })
    }

    /// The numbers of the volumes that have a file in a backup. There is at least one.
    fn volumes(&self, id: BackupId) -> Result<BTreeSet<u16>> {
        let volumes = self.contents()?.volumes(id);
        if volumes.is_empty() && !self.is_bucket() {
            // The listing does not keep the error of one directory.
            self.store.list(&directory_name(id.number)).with_context(|| self.backup_dir(id))?;
        }
        ensure!(
            !volumes.is_empty(),
            "{} has no volume; put its files back, or delete that backup",
            self.backup_dir(id)
        );
        Ok(volumes)
    }

    /// The first header of a backup that can be read. `None` if all are damaged.
    pub(super) fn any_header(&self, id: BackupId) -> Result<Option<Header>> {
        let mut result = Ok(None);
        for volume in unless_damaged(self.volumes(id))?.unwrap_or_default() {
            match self.header(id, volume) {
                Ok(header) => return Ok(Some(header)),
                Err(error) if Failure::of(&error) == Failure::Damaged => {}
                Err(error) => result = Err(error),
            }
        }
        if matches!(result, Ok(None)) && id.tag.is_some() {
            // The manifest still shows whose backup this was, so that the retention can delete its remains.
            let headers = unless_damaged(self.read_file(id, FileKind::Manifest, manifest::read_headers))?;
            return Ok(headers.and_then(|all| all.into_values().next()));
        }
        result
    }

    /// Checks the headers of one backup, and returns them with their volumes.
    pub(super) fn headers(&self, id: BackupId) -> Result<Vec<(u16, Header)>> {
        let headers = self.volumes(id)?.into_iter().map(|volume| Ok((volume, self.header(id, volume)?)));
        let dir = self.backup_dir(id);
        let headers = headers.collect::<Result<Vec<_>>>()?;
        let all = headers[0].1.label.volumes;
        let checkpoint = headers[0].1.label.checkpoint;
        ensure!(headers.len() as u64 == all, "{} has {} of {all} volumes", dir, headers.len());
        let is_same = headers.iter().all(|it| it.1.label.checkpoint == id.tag.map_or(checkpoint, |tag| tag.checkpoint));
        ensure!(is_same, "{} contains a volume of another backup", dir);
        Ok(headers)
    }

    /// Checks the headers of all images that a backup needs, and returns the chain of each volume.
    pub(super) fn chains(&self, id: BackupId) -> Result<Vec<Chain>> {
        self.headers(id)?.into_iter().map(|(volume, header)| self.chain(id, volume, header)).collect()
    }

    fn chain(&self, id: BackupId, volume: u16, header: Header) -> Result<Chain> {
        let contents = self.contents()?;
        let mut backups = vec![id];
        let mut label = header.label;
        for number in (0..id.number).rev() {
            let Some(wanted) = label.parent.filter(|_| number > 0) else { break };
            let tagged = contents.with_number(number).filter(|it| it.tag.is_some_and(|tag| tag.checkpoint == wanted));
            // A killed upload of the same snapshot has that checkpoint too.
            let parent = tagged.max_by_key(|it| contents.is_finished(*it)).unwrap_or(BackupId::untagged(number));
            ensure!(
                !self.is_bucket() || !contents.volumes(parent).is_empty(),
                "{} is based on {}, which is missing; check the lifecycle rules of the bucket, and take a backup with --full",
                self.backup_dir(id),
                self.backup_dir(parent)
            );
            label = self.header(parent, volume)?.label;
            ensure!(
                label.checkpoint == wanted,
                "{} is not the backup that the next one is based on",
                self.backup_dir(parent)
            );
            backups.push(parent);
        }
        ensure!(label.parent.is_none(), "{} has no full backup", self.location);
        Ok(Chain { volume, backups, header })
    }

    /// Reads the header of an image, and fails if its file is truncated.
    pub(super) fn header(&self, id: BackupId, volume: u16) -> Result<Header> {
        let contents = self.contents()?;
        let kind = self.image_kind(id, volume)?;
        let key = (id, volume, contents.fingerprint(id));
        if let Some(known) = self.headers.borrow().get(&key) {
            return Ok(known.clone());
        }
        let place = self.location.join(&id.path(kind));
        let is_encrypted = kind == FileKind::Volume(volume, ENCRYPTED);
        let listed =
            contents.file(id, kind).and_then(|it| it.bytes).filter(|_| !is_encrypted || self.identities.is_empty());
        let copy = listed.map(|_| self.copy_of_header(id, volume, is_encrypted)).transpose()?.flatten();
        let header = match copy.zip(listed) {
            Some((header, bytes)) if header.file_bytes == bytes => header,
            Some(_) => return Err(anyhow!("it is truncated").context(place)),
            None => self.plain_text(id, kind).and_then(|mut file| Ok(read_header(&mut file)?.0)).context(place)?,
        };
        self.headers.borrow_mut().insert(key, header.clone());
        Ok(header)
    }

    /// The header of an image from the manifest, or else from the file beside an encrypted image.
    fn copy_of_header(&self, id: BackupId, volume: u16, is_encrypted: bool) -> Result<Option<Header>> {
        if id.tag.is_some() {
            let headers = unless_damaged(self.read_file(id, FileKind::Manifest, manifest::read_headers))?;
            // A copy of the bucket may have been decrypted.
            let header = headers.and_then(|mut all| all.remove(&volume));
            if let Some(header) = header.filter(|it| it.encryption.is_some() == is_encrypted) {
                return Ok(Some(header));
            }
        }
        let read =
            |file: &mut dyn Read| Ok(serde_json::from_str(&io::read_to_string(file.take(HEADER_FILE_BYTES_MAX))?)?);
        is_encrypted.then(|| self.read_file(id, FileKind::Volume(volume, HEADER), read)).transpose()
    }

    pub(super) fn read_file<T>(
        &self,
        id: BackupId,
        kind: FileKind,
        read: fn(&mut dyn Read) -> io::Result<T>,
    ) -> Result<T> {
        let path = id.path(kind);
        self.store.open(&path).and_then(|mut file| read(&mut file)).with_context(|| self.location.join(&path))
    }

    pub(super) fn image(&self, id: BackupId, volume: u16) -> Result<Image> {
        let kind = self.image_kind(id, volume)?;
        let place = self.location.join(&id.path(kind));
        let reader =
            self.plain_text(id, kind).and_then(|file| Ok(Reader::new(file)?)).with_context(|| place.clone())?;
        ensure!(reader.label == self.header(id, volume)?.label, "{place} was replaced in the meantime");
        Ok((place, reader))
    }

    /// Reads an image from the disk, and fails unless it is as it was written. This needs no secret key.
    pub(super) fn verify(&self, id: BackupId, volume: u16) -> Result<()> {
        let encryption = self.header(id, volume)?.encryption;
        let kind = self.image_kind(id, volume)?;
        self.store.drop_cache(&id.path(kind));
        let Some(encryption) = encryption else {
            let (place, mut reader) = self.image(id, volume)?;
            return reader.verify().context(place);
        };
        let checksum = self.read_file(id, kind, |file| {
            let mut read = Checksummed::new(io::sink());
            io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut read).map(|_| read.checksum)
        })?;
        let place = self.location.join(&id.path(kind));
        (checksum == encryption.checksum).then_some(()).context("its checksum is wrong").context(place)
    }

    /// The file of an image: the one that the backup has written, unless only a decrypted copy of it can be read.
    pub(super) fn image_kind(&self, id: BackupId, volume: u16) -> Result<FileKind> {
        let contents = self.contents()?;
        let has = |ending| contents.file(id, FileKind::Volume(volume, ending)).is_some();
        let is_encrypted = match (has(PLAIN), has(ENCRYPTED)) {
            (true, true) => !self.identities.is_empty() || has(HEADER) && !self.needs_plain_files,
            // An error will name the missing file. A backup is encrypted like the one that is based on it.
            (false, false) => has(HEADER) || contents.with_number(id.number + 1).any(|it| contents.is_encrypted(it)),
            (_, has_encrypted) => has_encrypted,
        };
        Ok(FileKind::Volume(volume, if is_encrypted { ENCRYPTED } else { PLAIN }))
    }

    fn plain_text(&self, id: BackupId, kind: FileKind) -> Result<Box<dyn Input>> {
        let file = self.store.open(&id.path(kind))?;
        if matches!(kind, FileKind::Volume(_, ENCRYPTED)) { self.identities.decrypt(file) } else { Ok(file) }
    }
}
