//! Reads any part of a backed-up volume, without the rest of its data.
//!
//! Invariant: a read returns only bytes whose checksum matches, from a place that the checksums of all images confirm.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Context, Result, ensure};
use crc32c::crc32c;

use super::chain::BackedUpVolume;
use super::qcow2::{BadCluster, CLUSTER_BYTES, Cluster, SummedCluster, TABLE_CLUSTERS};

/// The clusters that stay in memory: 16 MiB. A file system reads its metadata in pieces of 4 KiB.
const CACHED_CLUSTERS_MAX: usize = 256;

/// Where a cluster with data is. It takes 12 bytes, which is 192 MiB for each TiB of data.
struct Place {
    /// The cluster's index in its table.
    index: u16,
    /// The position of the image in the chain.
    image: u16,
    /// The offset in the image, in clusters.
    file_cluster: u32,
    sum: u32,
}

/// One volume of a backup, with the merged tables of its chain.
pub struct BlockReader {
    volume: BackedUpVolume,
    /// The sorted places of each table. A cluster without a place is zero.
    tables: BTreeMap<u64, Vec<Place>>,
    /// The number and the data of the clusters that were used last, the latest first.
    cache: VecDeque<(u64, Vec<u8>)>,
}

impl BlockReader {
    /// Reads and verifies the tables of all images.
    pub fn new(mut volume: BackedUpVolume, warn: &dyn Fn(&str)) -> Result<Self> {
        let mut tables = BTreeMap::<u64, Vec<Place>>::new();
        for (position, (location, reader)) in volume.images.iter_mut().enumerate().rev() {
            let image = u16::try_from(position).context("the chain is too long to mount; restore it instead")?;
            let scanned =
                reader.scan_tables(&mut |table, clusters| merge(tables.entry(table).or_default(), image, clusters));
            if scanned.with_context(|| location.clone())? {
                warn(&format!(
                    "{location} lacks checksums of single blocks, so those blocks were read in advance; backups have them since release 0.4.0"
                ));
            }
        }
        Ok(Self { volume, tables, cache: VecDeque::new() })
    }

    /// The size of the volume.
    pub const fn bytes(&self) -> u64 {
        self.volume.bytes
    }

    /// Fills `buffer` from this offset of the volume. After an error, other blocks can still be read.
    pub fn read(&mut self, mut offset: u64, mut buffer: &mut [u8]) -> Result<()> {
        while !buffer.is_empty() {
            let start = (offset % CLUSTER_BYTES) as usize;
            let (piece, rest) = buffer.split_at_mut(buffer.len().min(CLUSTER_BYTES as usize - start));
            match self.cluster(offset / CLUSTER_BYTES)? {
                Some(data) => piece.copy_from_slice(&data[start..start + piece.len()]),
                None => piece.fill(0),
            }
            offset += piece.len() as u64;
            buffer = rest;
        }
        Ok(())
    }

    /// The data of a cluster, padded to its full size. `None` if it is zero.
    fn cluster(&mut self, number: u64) -> Result<Option<&[u8]>> {
        let places = self.tables.get(&(number / TABLE_CLUSTERS)).map_or(&[][..], Vec::as_slice);
        let Ok(found) = places.binary_search_by_key(&index_of(number), |it| it.index) else { return Ok(None) };
        let cached = self.cache.iter().position(|it| it.0 == number).and_then(|at| self.cache.remove(at));
        let data = match cached {
            Some((_, data)) => data,
            None => {
                let place = &places[found];
                let (location, reader) = &mut self.volume.images[usize::from(place.image)];
                let mut read = || -> Result<Vec<u8>> {
                    let offset = number * CLUSTER_BYTES;
                    let stored = Cluster::At(u64::from(place.file_cluster) * CLUSTER_BYTES);
                    let mut data =
                        reader.read(number, stored).map_err(|error| BadCluster::Unreadable { offset, error })?;
                    ensure!(crc32c(&data) == place.sum, BadCluster::Damaged { offset });
                    data.resize(CLUSTER_BYTES as usize, 0);
                    Ok(data)
                };
                read().with_context(|| location.clone())?
            }
        };
        self.cache.truncate(CACHED_CLUSTERS_MAX - 1);
        self.cache.push_front((number, data));
        Ok(Some(&self.cache[0].1))
    }
}

const fn index_of(number: u64) -> u16 {
    (number % TABLE_CLUSTERS) as u16
}

/// Lets the `clusters` of a newer image replace those in the `places` of their table.
fn merge(places: &mut Vec<Place>, image: u16, clusters: &[SummedCluster]) {
    places.retain(|place| clusters.binary_search_by_key(&place.index, |it| index_of(it.number)).is_err());
    for &SummedCluster { number, cluster, sum } in clusters {
        if let Cluster::At(offset) = cluster {
            // An offset that does not fit leads to other data, which fails its checksum.
            places.push(Place { index: index_of(number), image, file_cluster: (offset / CLUSTER_BYTES) as u32, sum });
        }
    }
    places.sort_by_key(|place| place.index);
    places.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::{self, Cursor, Read, Seek, SeekFrom};
    use std::rc::Rc;

    use super::*;
    use crate::Location;
    use crate::qcow2::{ImageLabel, Reader, Writer};
    use crate::store::Input;

    /// The last cluster is short, and in a third table.
    const BYTES: u64 = 2 * TABLE_CLUSTERS * CLUSTER_BYTES + 512;
    const NUMBERS: [u64; 7] = [0, 1, 2, 3, TABLE_CLUSTERS - 1, TABLE_CLUSTERS, 2 * TABLE_CLUSTERS];

    /// The byte that fills each cluster of an image.
    type Fills = BTreeMap<u64, u8>;

    struct Counted(Cursor<Vec<u8>>, Rc<Cell<u64>>);

    impl Read for Counted {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(buffer).inspect(|count| self.1.set(self.1.get() + *count as u64))
        }
    }

    impl Seek for Counted {
        fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
            self.0.seek(target)
        }
    }

    fn length(number: u64) -> usize {
        CLUSTER_BYTES.min(BYTES - number * CLUSTER_BYTES) as usize
    }

    fn image(checkpoint: u64, fills: &Fills) -> Vec<u8> {
        let label =
            ImageLabel { bytes: BYTES, checkpoint, parent: (checkpoint > 1).then(|| checkpoint - 1), volumes: 1 };
        let mut writer = Writer::new(Cursor::new(Vec::new()), label);
        fills.iter().for_each(|(number, byte)| writer.put(*number, &vec![*byte; length(*number)]).unwrap());
        writer.finish(None).unwrap().into_inner()
    }

    /// Opens a chain whose oldest image comes first.
    fn open(files: Vec<Vec<u8>>, bytes_read: &Rc<Cell<u64>>, warn: &dyn Fn(&str)) -> Result<BlockReader> {
        let images = files.into_iter().rev().map(|file| {
            let input: Box<dyn Input> = Box::new(Counted(Cursor::new(file), Rc::clone(bytes_read)));
            Ok((Location::Directory("image".into()), Reader::new(input)?))
        });
        BlockReader::new(BackedUpVolume { number: 0, bytes: BYTES, images: images.collect::<Result<_>>()? }, warn)
    }

    #[test]
    fn chain_with_a_wrong_bit_anywhere_returns_the_newest_data_or_an_error() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut refused_chains = 0;
        let mut refused_reads = 0;
        for round in 0..400 {
            let mut expected = Fills::new();
            let mut files = Vec::new();
            for checkpoint in 1..=random.u64(1..4) {
                let fills =
                    Fills::from_iter(NUMBERS.into_iter().filter_map(|it| Some((it, random.u8(..5).checked_sub(2)?))));
                files.push(image(checkpoint, &fills));
                expected.extend(fills);
            }
            let is_damaged = round % 8 != 0;
            if is_damaged {
                let file = random.choice(files.iter_mut()).unwrap();
                // The header, the tables and the checksums are at the start of their clusters.
                let at =
                    random.usize(..file.len() / CLUSTER_BYTES as usize) * CLUSTER_BYTES as usize + random.usize(..40);
                file[at] ^= 1 << if random.bool() { 0 } else { random.u8(..8) };
            }
            let Ok(mut reader) = open(files, &Rc::default(), &|_| {}) else {
                assert!(is_damaged, "round {round}");
                refused_chains += 1;
                continue;
            };
            for number in NUMBERS {
                let mut data = vec![9; length(number)];
                if reader.read(number * CLUSTER_BYTES, &mut data).is_ok() {
                    assert!(data == vec![expected.get(&number).copied().unwrap_or(0); data.len()], "round {round}");
                } else {
                    assert!(is_damaged, "round {round}");
                    refused_reads += 1;
                }
            }
        }
        assert!(refused_chains > 20 && refused_reads > 20, "{refused_chains} {refused_reads}");
    }

    #[test]
    fn only_tables_and_requested_clusters_are_read_unless_the_checksums_are_absent() {
        let file = image(1, &Fills::from_iter((0..64).map(|number| (number, number as u8 + 1))));
        let bytes_read = Rc::default();
        let mut reader = open(vec![file.clone()], &bytes_read, &|warning| panic!("{warning}")).unwrap();
        assert!(bytes_read.replace(0) < 2 * CLUSTER_BYTES);
        for _ in 0..2 {
            let mut data = [0; 4];
            reader.read(5 * CLUSTER_BYTES - 2, &mut data).unwrap();
            assert_eq!((data, bytes_read.get()), ([5, 5, 6, 6], 2 * CLUSTER_BYTES));
        }

        // The header and the L1 table, the data, and the L2 table come before the checksums.
        let mut without_sums = file;
        let warnings = Cell::new(0);
        without_sums[67 * CLUSTER_BYTES as usize] = 0;
        let mut reader = open(vec![without_sums.clone()], &bytes_read, &|_| warnings.set(warnings.get() + 1)).unwrap();
        let mut data = [0];
        reader.read(63 * CLUSTER_BYTES, &mut data).unwrap();
        assert_eq!((data, warnings.get()), ([64], 1));
        without_sums[9 * CLUSTER_BYTES as usize] ^= 1;
        assert!(open(vec![without_sums], &bytes_read, &|_| {}).is_err());
    }
}
