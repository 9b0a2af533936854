//! The checksum options of a volume. They are ordinary `.res` options.

use shimai_model::names::AUTOMATIC_CHECKSUM_DISK;

use super::Volume;

/// The key in [`Volume::options`] that turns the checksums on.
const SWITCH: &str = "disk.checksums";

/// The key in [`Volume::options`] that names the file or device for the table of an adopted disk.
pub const CHECKSUM_DISK_OPTION: &str = "disk.checksum-disk";

/// A page of the table covers 896 blocks. The rest of the margin is for the region map.
const DATA_BYTES_PER_TABLE_BYTE: u64 = 890;

impl Volume {
    /// Whether each copy is to keep a checksum for each block.
    #[must_use]
    pub fn has_checksums(&self) -> bool {
        self.options.get(SWITCH).is_some_and(|value| value == "on")
    }

    /// Turns the checksums on or off. Off leaves no option behind, so that members of any level can run the volume.
    pub fn set_checksums(&mut self, is_on: bool) {
        self.options.remove(SWITCH);
        self.options.extend(is_on.then(|| (SWITCH.to_owned(), "on".to_owned())));
    }

    /// Like [`set_checksums`](Self::set_checksums), and keeps the tables of adopted disks in files that their nodes allocate, unless
    /// the options name a `checksum-disk`. A volume that has checksums already keeps its tables.
    pub fn switch_checksums(&mut self, is_on: bool) {
        if !is_on && self.has_automatic_checksum_disk() {
            self.options.remove(CHECKSUM_DISK_OPTION);
        } else if is_on && !self.has_checksums() && self.copies.values().any(|copy| copy.disk.pool.is_none()) {
            self.options.entry(CHECKSUM_DISK_OPTION.into()).or_insert_with(|| AUTOMATIC_CHECKSUM_DISK.into());
        }
        self.set_checksums(is_on);
    }

    /// Whether the options leave the checksums to their default.
    #[must_use]
    pub fn has_default_checksums(&self) -> bool {
        !self.options.contains_key(SWITCH) && !self.options.contains_key(CHECKSUM_DISK_OPTION)
    }

    /// Whether the nodes allocate the `checksum-disk`, which needs [`SAFE_DEFAULTS_LEVEL`](super::SAFE_DEFAULTS_LEVEL).
    #[must_use]
    pub fn has_automatic_checksum_disk(&self) -> bool {
        self.options.get(CHECKSUM_DISK_OPTION).is_some_and(|value| value == AUTOMATIC_CHECKSUM_DISK)
    }

    /// The space that `bytes` of this volume's data take on a disk, with their checksums.
    pub(crate) fn stored_bytes(&self, bytes: u64) -> u64 {
        bytes + if self.has_checksums() { bytes / DATA_BYTES_PER_TABLE_BYTE } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_need_space_only_while_they_are_on() {
        let mut volume = Volume::default();
        volume.set_checksums(true);
        assert!(volume.stored_bytes(896 << 30) > 897 << 30);
        volume.set_checksums(false);
        assert_eq!((&volume, volume.stored_bytes(1 << 40)), (&Volume::default(), 1 << 40));
    }
}
