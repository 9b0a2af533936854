//! Reads and writes backups as qcow2 version 3 images (QEMU's `docs/interop/qcow2`), so that `qemu-img` can read them
//! too.
//!
//! ```text
//!   | header | L1 table | data … | its L2 table | its checksums | data … | … | refcount blocks | refcount table |
//! ```
//!
//! A header extension, which other readers skip, names the checkpoints and holds a CRC-32C over the size and over every
//! cluster with its position. A second one says whose data it is. The reader supports only what the writer produces:
//! 64 KiB clusters, no compression, no snapshots.
//!
//! The checksums of single clusters locate damage. They are in clusters that other readers see as free.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use bytes::{Buf, BufMut};
use crc32c::{crc32c, crc32c_append};
use serde::{Deserialize, Serialize};
use shimai_control::identity::Description;

use super::cluster_sums;
use super::header::{Header, StoredDescription, decode_description, encode_description};
use super::origin::Origin;

/// The size of a qcow2 cluster, the image's allocation unit.
pub const CLUSTER_BYTES: u64 = 1 << CLUSTER_BITS;
/// The number of clusters that one L2 table maps.
pub const TABLE_CLUSTERS: u64 = CLUSTER_BYTES / 8;

const CLUSTER_BITS: u32 = 16;
const MAGIC: &[u8; 8] = b"QFI\xfb\0\0\0\x03";
const HEADER_BYTES: u32 = 104;
const OUR_EXTENSION: u32 = u32::from_be_bytes(*b"shmi");
const ORIGIN_EXTENSION: u32 = u32::from_be_bytes(*b"shmo");
const BACKING_FORMAT_EXTENSION: u32 = 0xe279_2aca;
const BACKING_NAME_OFFSET: u64 = 512;
/// The place of the description in the first cluster, which other readers do not use.
const DESCRIPTION: Range<usize> = 4 << 10..16 << 10;
/// Flags of a table entry. `COPIED`: the cluster's refcount is 1. `ZERO`: the cluster reads as zeroes.
const COPIED: u64 = 1 << 63;
const ZERO: u64 = 1;
/// The largest supported volume size.
pub(crate) const BYTES_MAX: u64 = 1 << 50;

/// The header fields that identify the contents of a backup image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageLabel {
    /// The size of the volume.
    pub bytes: u64,
    /// The checkpoint at which the image was taken.
    pub checkpoint: u64,
    /// The checkpoint of the backup that this incremental one is based on. `None` for a full backup.
    pub parent: Option<u64>,
    /// How many volumes the backup has.
    pub volumes: u64,
}

impl ImageLabel {
    /// Returns the number of L2 tables needed to map the whole volume.
    #[must_use]
    pub fn tables(&self) -> u64 {
        self.bytes.div_ceil(TABLE_CLUSTERS * CLUSTER_BYTES)
    }

    fn table_seed(&self, table: u64) -> u32 {
        update_checksum(self.checksum(), table, &[])
    }

    fn cluster_bytes(&self, number: u64) -> u64 {
        CLUSTER_BYTES.min(self.bytes - number * CLUSTER_BYTES)
    }

    fn checksum(&self) -> u32 {
        crc32c(&[self.bytes, self.checkpoint, self.parent.unwrap_or(0), self.volumes].map(u64::to_be_bytes).concat())
    }
}

/// The contents of a cluster that is present in an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cluster {
    /// The cluster reads as zeroes.
    Zero,
    /// The cluster's data is at this file offset.
    At(u64),
}

/// A cluster of an image, with its number in the volume and the checksum of its data.
pub(super) struct SummedCluster {
    pub(super) number: u64,
    pub(super) cluster: Cluster,
    pub(super) sum: u32,
}

fn update_checksum(sum: u32, number: u64, data: &[u8]) -> u32 {
    crc32c_append(crc32c_append(sum, &number.to_be_bytes()), data)
}

/// A cluster that is damaged or unreadable, in an image whose other clusters can still be checked.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadCluster {
    #[error("its checksum is wrong for the block at byte {offset} of the volume")]
    Damaged { offset: u64 },
    #[error("cannot read the block at byte {offset} of the volume: {error}")]
    Unreadable { offset: u64, error: io::Error },
}

impl From<BadCluster> for io::Error {
    fn from(bad: BadCluster) -> Self {
        match &bad {
            BadCluster::Damaged { .. } => Self::new(io::ErrorKind::InvalidData, bad),
            BadCluster::Unreadable { error, .. } => Self::new(error.kind(), bad),
        }
    }
}

/// The data of a cluster. It is empty for a zero cluster.
pub(super) type ClusterData = Result<Vec<u8>, BadCluster>;

/// Whether an error may concern only the bytes that were read: a bad sector, or a chunk that fails its decryption.
fn is_local(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || error.raw_os_error() == Some(libc::EIO)
}

/// Writes an image from its first cluster to its last.
#[derive(Debug)]
pub struct Writer<F> {
    file: F,
    label: ImageLabel,
    pub(super) origin: Option<Origin>,
    pub(super) description: Option<Description>,
    l1: Vec<u64>,
    /// The index and entries of the L2 table that is being filled.
    l2: Option<(u64, Vec<u64>)>,
    /// The checksum of each data cluster of that table.
    cluster_sums: Vec<u32>,
    /// The size of the file so far, in clusters.
    clusters: u64,
    sum: u32,
}

impl<F: Write + Seek> Writer<F> {
    /// Creates a writer for `file`, which must be empty.
    pub fn new(file: F, label: ImageLabel) -> Self {
        let clusters = 1 + label.tables().div_ceil(TABLE_CLUSTERS);
        let l1 = vec![0; label.tables() as usize];
        Self {
            file,
            label,
            origin: None,
            description: None,
            l1,
            l2: None,
            cluster_sums: Vec::new(),
            clusters,
            sum: label.checksum(),
        }
    }

    /// Adds cluster `number` of the volume. Numbers must increase. The volume's last cluster may be short.
    pub fn put(&mut self, number: u64, data: &[u8]) -> io::Result<()> {
        let data =
            if data.chunks(512).all(|sector| sector.iter().fold(0, |all, byte| all | byte) == 0) { &[] } else { data };
        if data.is_empty() && self.label.parent.is_none() {
            return Ok(());
        }
        let table = number / TABLE_CLUSTERS;
        if self.l2.as_ref().is_some_and(|(open, _)| *open != table) {
            self.end_table()?;
        }
        let entry = if data.is_empty() { ZERO } else { self.append(data)? | COPIED };
        self.l2.get_or_insert_with(|| (table, vec![0; TABLE_CLUSTERS as usize])).1
            [(number % TABLE_CLUSTERS) as usize] = entry;
        self.cluster_sums.extend((!data.is_empty()).then(|| crc32c(data)));
        self.sum = update_checksum(self.sum, number, data);
        Ok(())
    }

    /// Writes the remaining tables and the header, and returns the file. `backing` is the parent image's path, relative
    /// to this image's directory.
    pub fn finish(mut self, backing: Option<&str>) -> io::Result<F> {
        self.end_table()?;
        let (refcounts, refcount_clusters) = self.append_refcounts()?;
        let mut header = MAGIC.to_vec();
        header.put_u64(backing.map_or(0, |_| BACKING_NAME_OFFSET));
        header.put_u32(backing.map_or(0, str::len) as u32);
        header.put_u32(CLUSTER_BITS);
        header.put_u64(self.label.bytes);
        // The upper 32 bits are the encryption method: 0, not encrypted.
        header.put_u64(self.label.tables());
        header.put_u64(CLUSTER_BYTES);
        header.put_u64(refcounts);
        header.put_u32(refcount_clusters as u32);
        // No snapshots, no features.
        header.put_bytes(0, 36);
        let ours =
            encode_table(&[self.label.checkpoint, self.label.parent.unwrap_or(0), self.label.volumes, self.sum.into()]);
        header
            .extend([u16::BITS.ilog2(), HEADER_BYTES, OUR_EXTENSION, ours.len() as u32].map(u32::to_be_bytes).concat());
        header.extend(ours);
        if let Some(origin) = self.origin.as_ref().map(Origin::encode) {
            header.put_u32(ORIGIN_EXTENSION);
            header.put_u32(origin.len() as u32);
            header.extend(origin);
            header.resize(header.len().next_multiple_of(8), 0);
        }
        if let Some(backing) = backing {
            header.put_u32(BACKING_FORMAT_EXTENSION);
            header.put_slice(b"\0\0\0\x05qcow2");
            header.resize(BACKING_NAME_OFFSET as usize, 0);
            header.put_slice(backing.as_bytes());
        }
        if let Some(description) = self.description.take() {
            let restored_from = self.origin.take().and_then(|it| it.restored_from);
            header.resize(DESCRIPTION.start, 0);
            header.extend(encode_description(&StoredDescription { description, restored_from }));
        }
        header.resize(CLUSTER_BYTES as usize, 0);
        self.file.rewind()?;
        self.file.write_all(&[header, encode_table(&self.l1)].concat()).map(|()| self.file)
    }

    fn end_table(&mut self) -> io::Result<()> {
        let Some((table, entries)) = self.l2.take() else { return Ok(()) };
        self.l1[table as usize] = self.append(&encode_table(&entries))? | COPIED;
        let sums = std::mem::take(&mut self.cluster_sums);
        self.append(&cluster_sums::encode(self.label.table_seed(table), &sums)).map(drop)
    }

    /// Appends the refcount blocks and table, with a count of 1 for every cluster but those with checksums, which `qemu-img check`
    /// would report as leaked. Returns the table's offset and its size in clusters.
    fn append_refcounts(&mut self) -> io::Result<(u64, u64)> {
        const COUNTS: u64 = CLUSTER_BYTES / 2;
        let all = |blocks: u64| self.clusters + blocks + blocks.div_ceil(TABLE_CLUSTERS);
        let blocks = (1..)
            .find(|blocks| blocks * COUNTS >= all(*blocks))
            .expect("a refcount block covers more clusters than it occupies");
        let all = all(blocks);
        let tables = self.l1.clone().into_iter().filter(|entry| *entry != 0);
        let mut free = tables.map(|entry| (entry & !COPIED) / CLUSTER_BYTES + 1).peekable();
        let block = |number: u64| {
            let clusters = number * COUNTS..all.min((number + 1) * COUNTS);
            self.append(&Vec::from_iter(
                clusters.flat_map(|it| u16::from(free.next_if_eq(&it).is_none()).to_be_bytes()),
            ))
        };
        let mut table = (0..blocks).map(block).collect::<io::Result<Vec<_>>>()?;
        table.resize(blocks.next_multiple_of(TABLE_CLUSTERS) as usize, 0);
        Ok((self.append(&encode_table(&table))?, blocks.div_ceil(TABLE_CLUSTERS)))
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<u64> {
        let offset = self.file.seek(SeekFrom::Start(self.clusters * CLUSTER_BYTES))?;
        self.clusters += (bytes.len() as u64).div_ceil(CLUSTER_BYTES);
        self.file.write_all(bytes).map(|()| offset)
    }
}

fn encode_table(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// Reads what a [`Writer`] has written.
#[derive(Debug)]
pub struct Reader<F> {
    file: F,
    /// Identifies the contents of the image.
    pub label: ImageLabel,
    l1: Vec<u64>,
    sum: u64,
    /// The checksum of what the current scan has read, and its last offset.
    scanned: (u32, u64),
}

fn corruption_error<T>(what: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::InvalidData, what))
}

impl<F: Read + Seek> Reader<F> {
    /// Creates a reader of a qcow2 image, and reads the image's header.
    pub fn new(mut file: F) -> io::Result<Self> {
        let (Header { label, .. }, l1_offset, sum) = read_header(&mut file)?;
        let l1 = read_table(&mut file, l1_offset, label.tables())?;
        Ok(Self { file, label, l1, sum, scanned: (label.checksum(), 0) })
    }

    /// Returns the clusters present in L2 table `table`, each with its cluster number in the volume.
    pub fn clusters(&mut self, table: u64) -> io::Result<Vec<(u64, Cluster)>> {
        let Some(&offset) = self.l1.get(table as usize).filter(|offset| **offset != 0) else { return Ok(Vec::new()) };
        let first = table * TABLE_CLUSTERS;
        let entries =
            read_table(&mut self.file, offset, TABLE_CLUSTERS.min(self.label.bytes.div_ceil(CLUSTER_BYTES) - first))?;
        let cluster = |(number, entry)| (number, if entry == ZERO { Cluster::Zero } else { Cluster::At(entry) });
        Ok((first..).zip(entries).filter(|(_, entry)| *entry != 0).map(cluster).collect())
    }

    /// Reads the data of a cluster. Returns an empty vector for a zero cluster.
    pub fn read(&mut self, number: u64, cluster: Cluster) -> io::Result<Vec<u8>> {
        let Cluster::At(offset) = cluster else { return Ok(Vec::new()) };
        read_at(&mut self.file, offset, self.label.cluster_bytes(number))
    }

    /// Reads the whole image, and fails if a table is damaged or the checksum does not match.
    pub fn verify(&mut self) -> io::Result<()> {
        (0..self.label.tables())
            .try_for_each(|table| self.scan(table, &mut |_, data| data.map(drop).map_err(io::Error::from)))?;
        self.end_scan()
    }

    /// Passes the number and the data of each cluster of an L2 table to `visit`. A scan takes all tables in order.
    pub(super) fn scan<E: From<io::Error>>(
        &mut self,
        table: u64,
        visit: &mut dyn FnMut(u64, ClusterData) -> Result<(), E>,
    ) -> Result<(), E> {
        if table == 0 {
            self.scanned = (self.label.checksum(), 0);
        }
        let Some(&table_offset) = self.l1.get(table as usize).filter(|offset| **offset != 0) else { return Ok(()) };
        let clusters = self.clusters(table)?;
        let mut sums = self.stored_sums(table, &clusters)?.into_iter().flatten();
        for (number, cluster) in clusters {
            let expected = match cluster {
                Cluster::At(offset) => self.advance_scan(offset).map(|()| sums.next())?,
                Cluster::Zero => None,
            };
            visit(number, self.scan_cluster(number, cluster, expected)?)?;
        }
        Ok(self.advance_scan(table_offset)?)
    }

    /// The checksums of the data among the `clusters` of a table that exists. `None` if they are absent or damaged.
    fn stored_sums(&mut self, table: u64, clusters: &[(u64, Cluster)]) -> io::Result<Option<Vec<u32>>> {
        let count = clusters.iter().filter(|(_, it)| *it != Cluster::Zero).count();
        match read_at(&mut self.file, self.l1[table as usize] + CLUSTER_BYTES, cluster_sums::encoded_bytes(count)) {
            Err(error) if is_local(&error) => Ok(None),
            bytes => Ok(cluster_sums::decode(self.label.table_seed(table), &bytes?)),
        }
    }

    /// Passes the index of each table to `visit`, with its clusters and the checksums of their data. They are known to be right only
    /// when this has succeeded.
    ///
    /// Only the checksum of the file covers the tables. It is computed from the stored checksums of the clusters, so data is read only
    /// where those are absent or damaged. Returns whether any was.
    pub(super) fn scan_tables(&mut self, visit: &mut dyn FnMut(u64, &[SummedCluster])) -> io::Result<bool> {
        let mut has_read_data = false;
        self.scanned = (self.label.checksum(), 0);
        for table in 0..self.label.tables() {
            let table_offset = self.l1[table as usize];
            if table_offset == 0 {
                continue;
            }
            let clusters = self.clusters(table)?;
            let mut sums = self.stored_sums(table, &clusters)?.into_iter().flatten();
            let mut summed = Vec::with_capacity(clusters.len());
            for (number, cluster) in clusters {
                self.scanned.0 = update_checksum(self.scanned.0, number, &[]);
                let mut sum = 0;
                if let Cluster::At(offset) = cluster {
                    self.advance_scan(offset)?;
                    let stored = sums.next();
                    has_read_data |= stored.is_none();
                    sum = stored.map_or_else(|| self.read(number, cluster).map(|data| crc32c(&data)), Ok)?;
                    self.scanned.0 = cluster_sums::combine(self.scanned.0, sum, self.label.cluster_bytes(number));
                }
                summed.push(SummedCluster { number, cluster, sum });
            }
            self.advance_scan(table_offset)?;
            visit(table, &summed);
        }
        self.end_scan().map(|()| has_read_data)
    }

    /// Reads a cluster, and adds it to the checksum of the scan. For a bad one, its `expected` checksum is added instead.
    fn scan_cluster(&mut self, number: u64, cluster: Cluster, expected: Option<u32>) -> io::Result<ClusterData> {
        let offset = number * CLUSTER_BYTES;
        let (bad, expected) = match (self.read(number, cluster), expected) {
            (Ok(data), Some(sum)) if crc32c(&data) != sum => (BadCluster::Damaged { offset }, sum),
            (Err(error), Some(sum)) if is_local(&error) => (BadCluster::Unreadable { offset, error }, sum),
            (Err(error), _) => return Err(error),
            (Ok(data), _) => {
                self.scanned.0 = update_checksum(self.scanned.0, number, &data);
                return Ok(Ok(data));
            }
        };
        let before = update_checksum(self.scanned.0, number, &[]);
        self.scanned.0 = cluster_sums::combine(before, expected, self.label.cluster_bytes(number));
        Ok(Err(bad))
    }

    /// Offsets must increase, so that a small damaged file cannot take long to verify.
    fn advance_scan(&mut self, offset: u64) -> io::Result<()> {
        if std::mem::replace(&mut self.scanned.1, offset) < offset {
            Ok(())
        } else {
            corruption_error("a table is damaged")
        }
    }

    /// Fails unless the scan has read what was written, apart from the bad clusters that it has reported.
    pub(super) fn end_scan(&self) -> io::Result<()> {
        if u64::from(self.scanned.0) == self.sum { Ok(()) } else { corruption_error("its checksum is wrong") }
    }
}

/// Returns the header, the offset of the L1 table and the checksum. Fails if the file is truncated.
pub(super) fn read_header(file: &mut (impl Read + Seek)) -> io::Result<(Header, u64, u64)> {
    let header = read_at(file, 0, DESCRIPTION.end as u64)?;
    let bytes = (&header[24..]).get_u64();
    let mut ours = &header[HEADER_BYTES as usize..];
    if !header.starts_with(MAGIC) || ours.get_u64() >> 32 != u64::from(OUR_EXTENSION) || bytes > BYTES_MAX {
        return corruption_error(
            "the file differs from what `shimai backup` wrote; `qemu-img convert` may still read it",
        );
    }
    let label = ImageLabel {
        bytes,
        checkpoint: ours.get_u64(),
        parent: Some(ours.get_u64()).filter(|it| *it != 0),
        volumes: ours.get_u64(),
    };
    // The refcount table is the last thing in the file.
    let file_bytes = file.seek(SeekFrom::End(0))?;
    if file_bytes < (&header[48..]).get_u64().saturating_add(CLUSTER_BYTES) {
        return corruption_error("it is truncated");
    }
    let sum = ours.get_u64();
    let extension = ours.get_u32();
    let length = ours.get_u32() as usize;
    let origin = ours.get(..length).filter(|_| extension == ORIGIN_EXTENSION).and_then(Origin::decode);
    let (description, restored_from) =
        decode_description(&header[DESCRIPTION]).map(|it| (it.description, it.restored_from)).unzip();
    let origin = origin.map(|origin| Origin { restored_from: restored_from.flatten(), ..origin });
    Ok((Header { label, origin, description, file_bytes, encryption: None }, (&header[40..]).get_u64(), sum))
}

fn read_at(file: &mut (impl Read + Seek), offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
    if offset > 2 * BYTES_MAX {
        return corruption_error("a table is damaged");
    }
    let mut read = vec![0; bytes as usize];
    file.seek(SeekFrom::Start(offset))?;
    super::activity::record();
    match file.read_exact(&mut read) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => corruption_error("it is truncated"),
        result => result.map(|()| read),
    }
}

fn read_table(file: &mut (impl Read + Seek), offset: u64, entries: u64) -> io::Result<Vec<u64>> {
    Ok(read_at(file, offset, entries * 8)?
        .as_chunks()
        .0
        .iter()
        .map(|entry| u64::from_be_bytes(*entry) & !COPIED)
        .collect())
}
