//! Reads one volume of a backup from the images of its chain. Each cluster comes from the newest image that has it.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use anyhow::{Context, Result, anyhow};
use shimai_model::warning;

use super::Location;
use super::directory::Image;
use super::qcow2::{BadCluster, CLUSTER_BYTES, Cluster, TABLE_CLUSTERS};

/// What a scan finds in a chain.
pub(super) enum Piece<'a> {
    /// The data at this byte offset.
    Data(u64, Vec<u8>),
    Zeroes(Range<u64>),
    /// A bad cluster of this image, which the volume needs.
    Bad(&'a Location, BadCluster),
    /// A bad cluster of this image, which a newer image has replaced.
    Replaced(&'a Location),
}

/// One volume of a backup.
pub struct BackedUpVolume {
    pub number: u16,
    pub bytes: u64,
    /// The newest comes first.
    pub(super) images: Vec<Image>,
}

impl BackedUpVolume {
    /// The bytes that a restore writes, without zeroes.
    pub fn data_bytes(&mut self) -> Result<u64> {
        Ok(self.count_data_clusters(&|_| true)? * CLUSTER_BYTES)
    }

    /// Counts the clusters with data whose numbers `filter` accepts. It reads only the tables of the images.
    pub(super) fn count_data_clusters(&mut self, filter: &dyn Fn(u64) -> bool) -> Result<u64> {
        let mut count = 0;
        for table in 0..self.bytes.div_ceil(TABLE_CLUSTERS * CLUSTER_BYTES) {
            let mut newest = BTreeMap::new();
            for (place, reader) in self.images.iter_mut().rev() {
                newest.extend(reader.clusters(table).with_context(|| place.clone())?);
            }
            let inside = newest.range(..self.bytes.div_ceil(CLUSTER_BYTES));
            count += inside.filter(|(number, it)| **it != Cluster::Zero && filter(**number)).count() as u64;
        }
        Ok(count)
    }

    /// Reads all images, and fails if the volume needs a damaged part. Returns a warning for each image with other damage.
    pub(super) fn verify(&mut self) -> Result<Vec<String>> {
        let mut first = None;
        let mut count = 0_u64;
        let mut warnings = Vec::new();
        let scanned = self.scan(&mut |piece| {
            match piece {
                Piece::Bad(place, bad) => {
                    first.get_or_insert_with(|| anyhow!(bad).context(place.clone()));
                    count += 1;
                }
                Piece::Replaced(place) => {
                    let warning = replaced_damage_warning(place);
                    warnings.extend((!warnings.contains(&warning)).then_some(warning));
                }
                Piece::Data(..) | Piece::Zeroes(_) => {}
            }
            Ok(())
        });
        match (scanned, first) {
            (Ok(()), None) => Ok(warnings),
            (Ok(()), Some(error)) => Err(anyhow!(
                "{error:#}; bad blocks of 64 KiB in all: {count}; restore an earlier backup or a later one that has replaced them, or read the other blocks with `qemu-img convert --salvage`"
            )),
            (Err(error), _) if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::InvalidData) => {
                Err(anyhow!(
                    "{error:#}; restore a backup that does not need this file, or read the chain unchecked with `qemu-img convert`"
                ))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Passes all of the volume to `visit`. The pieces are known to be right only when the scan has succeeded.
    pub(super) fn scan(&mut self, visit: &mut dyn FnMut(Piece<'_>) -> Result<()>) -> Result<()> {
        // The volume may have been larger when an older image of the chain was taken.
        for table in 0..self.images.iter().map(|(_, it)| it.label.tables()).max().unwrap_or(0) {
            self.scan_table(table, visit)?;
        }
        self.images.iter().try_for_each(|(place, reader)| reader.end_scan().with_context(|| place.clone()))
    }

    fn scan_table(&mut self, table: u64, visit: &mut dyn FnMut(Piece<'_>) -> Result<()>) -> Result<()> {
        // For each cluster that an image has decided: whether it was written, as opposed to being zero.
        let mut has_data = vec![None; TABLE_CLUSTERS as usize];
        let size = self.bytes;
        for (place, reader) in &mut self.images {
            let scanned = reader.scan(table, &mut |number, data| {
                let at = number * CLUSTER_BYTES;
                let decided = &mut has_data[(number % TABLE_CLUSTERS) as usize];
                let is_needed =
                    at < size && decided.is_none() && *decided.insert(!data.as_ref().is_ok_and(Vec::is_empty));
                match (data, is_needed) {
                    (Ok(mut data), true) => {
                        data.resize(CLUSTER_BYTES.min(size - at) as usize, 0);
                        visit(Piece::Data(at, data))
                    }
                    (Ok(_), false) => Ok(()),
                    (Err(bad), true) => visit(Piece::Bad(place, bad)),
                    (Err(_), false) => visit(Piece::Replaced(place)),
                }
            });
            scanned.map_err(|error| if error.is::<io::Error>() { error.context(place.clone()) } else { error })?;
        }
        let mut at = table * TABLE_CLUSTERS * CLUSTER_BYTES;
        for run in has_data.chunk_by(|one, next| one == next) {
            let end = at + run.len() as u64 * CLUSTER_BYTES;
            if run[0] != Some(true) && at < size {
                visit(Piece::Zeroes(at..end.min(size)))?;
            }
            at = end;
        }
        Ok(())
    }
}

pub(super) fn replaced_damage_warning(place: &Location) -> String {
    warning!(
        Existing,
        "WARNING: {place} has damaged blocks, which this backup does not need; check the storage, and take a backup with --full"
    )
}

#[cfg(test)]
mod tests;
