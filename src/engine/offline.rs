//! The CLI's offline metadata commands, for a device that no daemon has attached: create, dump, restore, wipe, inspect
//! and `apply-al`.
//!
//! Every command opens and locks the metadata device, or its slot of a shared one, so a running daemon is detected and
//! named. Commands return the text to print, and errors carry `drbdmeta`'s exit codes. They start their own runtime, so
//! they must not be called from async code.
//!
//! Invariants: only blank space is overwritten unless forced, and even then nothing that is known to extend into the
//! metadata area. Valid metadata of the other version is converted, not overwritten. The old superblock is removed
//! first, and the new one is written last, after everything that it describes is durable. So a crash leaves no
//! metadata, never wrong metadata.
//!
//! `config` supplies a volume's path and placement, and `metadata` defines the formats.

mod check_resize;
pub mod deleted_files;
mod device;
mod image;
mod import;
mod initial;
mod new_table;
mod old_end;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use shimai_io::block_file::BlockFileError;
use shimai_io::bulk::{self, BulkError};
use shimai_metadata::apply::{Applied, ApplyError, Unusable, Verdict, apply_al};
use shimai_metadata::dump::{self, DumpError, GenerationLineError};
use shimai_metadata::layout::{Format, Layout, LayoutError, Placement, Striping};
use shimai_metadata::probe::Extent;
use shimai_metadata::superblock::{DeviceFlags, Superblock, SuperblockError};
use shimai_model::destruction::Proof;
use shimai_model::units::BLOCK_BYTES;

pub use self::check_resize::check_resize;
pub use self::device::Obstacle;
use self::device::{ExistingMetadata, MetadataDevice};
pub use self::image::{DiskImage, Entries, OtherCopies, RegionRecovery};
pub use self::import::{FoundMetadata, read_found_metadata, read_found_metadata_at, reset_for_import};
pub use self::initial::{INITIAL_STRIPING, create_initial_md, read_stopped_disk};
pub use self::new_table::{NewTable, erase_stale_anchor};
pub use self::old_end::find_old_end;
pub use shimai_snapshot_chain::{is_medium_error, read_single_block};

/// The location of a volume's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataLocation {
    /// The device or file that holds the metadata. For internal metadata, this is the backing device.
    pub path: PathBuf,
    /// The position of the metadata on that device.
    pub placement: Placement,
}

/// The parameters for creating metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewMetadata {
    /// The metadata version. `None` keeps the existing version, or uses v09 on a blank disk.
    pub format: Option<Format>,
    /// The number of bitmap slots. v08 always has one.
    pub max_peers: u32,
    /// The striping of the activity log.
    pub striping: Striping,
    /// The peer's maximum request size in bytes, assumed until the peer reports it. 0 if unknown.
    pub peer_max_bio_size: u32,
    /// Overwrite existing contents, unless that would truncate a file system.
    pub force: bool,
}

impl NewMetadata {
    /// Returns the default parameters for metadata of this version on a blank disk.
    #[must_use]
    pub fn plain(format: Format, max_peers: u32) -> Self {
        Self { format: Some(format), max_peers, striping: Striping::default(), peer_max_bio_size: 0, force: false }
    }
}

/// The output of an offline command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandOutput {
    /// The result, for standard output.
    pub text: String,
    /// Additional notes, for standard error.
    pub remarks: String,
}

impl From<String> for CommandOutput {
    fn from(text: String) -> Self {
        Self { text, remarks: String::new() }
    }
}

/// The reason why an offline metadata command failed.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The device cannot be opened, or is in use.
    #[error(transparent)]
    Open(#[from] BlockFileError),
    /// The device cannot be read or written.
    #[error(transparent)]
    Transfer(#[from] BulkError),
    /// The device has no usable metadata.
    #[error("{path}: {reason}", path = path.display())]
    NoMetadata {
        /// The path of the device.
        path: PathBuf,
        /// Why the superblock was rejected.
        reason: SuperblockError,
    },
    /// The metadata does not fit on the device.
    #[error("{path}: {reason}", path = path.display())]
    Layout {
        /// The path of the device.
        path: PathBuf,
        /// Why no layout fits.
        reason: LayoutError,
    },
    /// The metadata to be written would be rejected when read back from this device.
    #[error("{path}: the dump describes metadata that cannot be used on this device: {reason}; nothing was changed", path = path.display())]
    Unusable {
        /// The path of the device.
        path: PathBuf,
        /// Why the superblock would be rejected.
        reason: SuperblockError,
    },
    /// The device has metadata of the other version, which cannot be converted as requested.
    #[error(
        "{path}: there is {from} metadata for {max_peers} peers, which cannot be converted to {to}{}; nothing was changed \
         (wipe-md removes it)", conversion_obstacle(*.max_peers, *.is_striped), path = path.display()
    )]
    Conversion {
        /// The path of the device.
        path: PathBuf,
        /// The existing format.
        from: Format,
        /// The requested format.
        to: Format,
        /// The number of bitmap slots in the existing metadata.
        max_peers: u32,
        /// Whether the requested activity log striping differs from the existing one.
        is_striped: bool,
    },
    /// The device is not blank, and `force` was not given.
    #[error("{path}: found {found}; nothing was changed (--force overwrites it)", path = path.display())]
    Occupied {
        /// The path of the device.
        path: PathBuf,
        /// What was found on the device.
        found: Obstacle,
    },
    /// Internal metadata would overwrite the end of the device's contents. `force` does not override this.
    #[error(
        "{path}: found {name}{taken}; internal metadata would leave {usable} KiB and overwrite the rest; nothing \
         was changed",
        path = path.display(),
        taken = describe_extent(extent),
        usable = usable_bytes >> 10
    )]
    CutOff {
        /// The path of the device.
        path: PathBuf,
        /// A description of the contents, such as a file system type.
        name: &'static str,
        /// How far the contents extend.
        extent: Extent,
        /// The size of the data area that the metadata would leave.
        usable_bytes: u64,
    },
    /// The external metadata device is used for something else. `force` does not override this.
    #[error("{path}: found {name}, which metadata on this device would destroy; nothing was changed", path = path.display())]
    InTheWay {
        /// The path of the device.
        path: PathBuf,
        /// A description of the contents, such as a file system type.
        name: &'static str,
    },
    /// The activity log has not been applied.
    #[error("{path}: the metadata is unclean; run apply-al first", path = path.display())]
    Unclean {
        /// The path of the device.
        path: PathBuf,
    },
    /// The text is not a valid metadata dump.
    #[error(transparent)]
    Dump(#[from] DumpError),
    /// The line is not a valid list of generation ids.
    #[error(transparent)]
    Line(#[from] GenerationLineError),
    /// The activity log is unusable, and cannot be applied.
    #[error("{path}: {reason}", path = path.display())]
    Apply {
        /// The path of the device.
        path: PathBuf,
        /// Why the activity log cannot be applied.
        reason: ApplyError,
    },
    /// The disk has metadata both at its previous end and at its current end.
    #[error(
        "{path}: found metadata both at the disk's previous end ({known} bytes) and at its current end: another \
         tool moved it, or one belongs to another disk; nothing was changed (--forget uses the one at the current \
         end)",
        path = path.display()
    )]
    TwoPlaces {
        /// The path of the device.
        path: PathBuf,
        /// The previous size of the disk, in bytes.
        known: u64,
    },
    /// The new metadata would overlap the old one.
    #[error(
        "{path}: the disk has grown from {old} to {new} bytes, which is too little: the new metadata would overlap \
         the old, and a crash during the move could lose both; grow it further, or shrink it back; nothing was \
         changed",
        path = path.display()
    )]
    TooNear {
        /// The path of the device.
        path: PathBuf,
        /// The previous size of the disk, in bytes.
        old: u64,
        /// The current size of the disk, in bytes.
        new: u64,
    },
    /// The state file that records the metadata's location cannot be written.
    #[error("{path}: cannot be written: {source}; without it a crash would lose the metadata", path = path.display())]
    Keep {
        /// The path of the state file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The data is Inconsistent, so it cannot be marked Outdated.
    #[error("{path}: the data is Inconsistent", path = path.display())]
    Inconsistent {
        /// The path of the device.
        path: PathBuf,
    },
}

fn describe_extent(extent: &Extent) -> String {
    match extent {
        Extent::Bytes(bytes) => format!(" of {} KiB", bytes.div_ceil(1024)),
        Extent::Whole | Extent::Unknown => ", which takes the whole device".to_owned(),
    }
}

fn conversion_obstacle(max_peers: u32, is_striped: bool) -> &'static str {
    match (max_peers, is_striped) {
        (1, true) => " with another activity log",
        (1, false) => "",
        _ => ", which supports only one",
    }
}

impl OfflineError {
    /// The command's exit code, the same as `drbdmeta`'s.
    #[must_use]
    pub const fn exit_code(&self) -> i32 {
        match self {
            Self::NoMetadata { .. } | Self::Unclean { .. } | Self::Apply { .. } => 1,
            Self::Occupied { found: Obstacle::Metadata(_) | Obstacle::ForeignMetadata, .. } => 1,
            Self::Occupied { .. } | Self::CutOff { .. } | Self::InTheWay { .. } => 40,
            Self::Inconsistent { .. } => 5,
            Self::Layout { .. } | Self::Unusable { .. } | Self::Conversion { .. } | Self::Dump(_) | Self::Line(_) => 10,
            Self::TwoPlaces { .. } | Self::TooNear { .. } => 10,
            Self::Open(_) | Self::Transfer(_) | Self::Keep { .. } => 20,
        }
    }
}

const CREATED: &str =
    "initializing activity log\nWriting meta data...\nNew drbd meta data block successfully created.\n";

/// `create-md`: writes fresh metadata with no data generation, or converts existing metadata of the other version.
///
/// # Errors
/// The device is not blank and `force` was not given, its contents would be destroyed even with `force`, or the
/// metadata does not fit.
pub fn create_md(location: &MetadataLocation, new: &NewMetadata) -> Result<CommandOutput, OfflineError> {
    create_or_convert(location, new).map_err(|error| match &error {
        // Existing metadata is reported first, with its own exit code: it remains when the file's other user has gone.
        OfflineError::Open(cause) if !new.force && cause.is_in_use() && !cause.is_locked() => {
            let found = with_device(location, true, async |device| device.find_metadata().await);
            let occupied =
                |it: ExistingMetadata| OfflineError::Occupied { path: location.path.clone(), found: it.obstacle() };
            found.ok().flatten().map_or(error, occupied)
        }
        _ => error,
    })
}

fn create_or_convert(location: &MetadataLocation, new: &NewMetadata) -> Result<CommandOutput, OfflineError> {
    with_device(location, false, async |device| {
        let found = match device.find_metadata().await {
            Ok(found) => found,
            // With `force`, unreadable areas may be overwritten.
            Err(_) if new.force => None,
            Err(error) => return Err(error),
        };
        let format = new.format.or(found.as_ref().and_then(ExistingMetadata::format)).unwrap_or(Format::V09);
        match found {
            Some(ExistingMetadata::Valid(superblock, layout))
                if new.force && layout.format != format && !superblock.generations.current.is_just_created() =>
            {
                convert(device, *superblock, &layout, format, new).await
            }
            _ => create(device, format, new).await,
        }
    })
}

async fn create(device: &MetadataDevice, format: Format, new: &NewMetadata) -> Result<CommandOutput, OfflineError> {
    let max_peers = if format == Format::V08 { 1 } else { new.max_peers };
    let layout = device.layout(format, max_peers, new.striping, BLOCK_BYTES as u32)?;
    let area = device.permit(&layout, device.check_free(&layout, new.force).await?)?;
    let mut superblock = Superblock::fresh(&layout);
    superblock.la_peer_max_bio_size = new.peer_max_bio_size;
    device.write_all(&area, &superblock, &[]).await?;
    Ok(CREATED.to_owned().into())
}

/// Converts metadata between v08 and v09. With one peer, both have the activity log and bitmap at the same offsets, so
/// only the superblock changes.
async fn convert(
    device: &MetadataDevice,
    mut superblock: Superblock,
    layout: &Layout,
    format: Format,
    new: &NewMetadata,
) -> Result<CommandOutput, OfflineError> {
    let is_striped = new.striping != Striping::default() && new.striping != layout.striping;
    if layout.max_peers != 1 || is_striped {
        return Err(OfflineError::Conversion {
            path: device.path(),
            from: layout.format,
            to: format,
            max_peers: layout.max_peers,
            is_striped,
        });
    }
    superblock.check_granularity().map_err(|reason| device.no_metadata(reason))?;
    let converted = Layout { format, ..*layout };
    superblock.convert(&converted);
    device.write_superblock(&converted, &superblock).await?;
    let text = format!(
        "Converting {} meta data to {format}...\nNew drbd meta data block successfully created.\n",
        layout.format
    );
    let is_narrower = format == Format::V09 && new.max_peers > 1;
    let remarks = if is_narrower { "The converted metadata has room for 1 peer.\n".to_owned() } else { String::new() };
    Ok(CommandOutput { text, remarks })
}

/// `dump-md`: returns the metadata as text.
///
/// # Errors
/// There is no metadata, or it is unclean and `force` was not given. A dump of unclean metadata cannot be restored.
pub fn dump_md(location: &MetadataLocation, force: bool) -> Result<String, OfflineError> {
    with_device(location, true, async |device| {
        let (superblock, layout) = device.read_superblock().await?;
        if !superblock.is_clean() && !force {
            return Err(OfflineError::Unclean { path: device.path() });
        }
        let words = device.read_bitmap(&superblock, &layout).await?;
        let slots: Vec<&[u64]> = words.iter().map(Vec::as_slice).collect();
        let mut text = String::new();
        dump::write(&superblock, &layout, &slots, &mut text).expect("writing to a String cannot fail");
        Ok(text)
    })
}

/// `restore-md`: writes metadata from the text of a dump, with an empty activity log.
///
/// # Errors
/// The text is not a valid dump, the device is not blank and `force` was not given, or the metadata does not fit.
pub fn restore_md(location: &MetadataLocation, text: &str, force: bool) -> Result<CommandOutput, OfflineError> {
    let dump = dump::parse(text)?;
    with_device(location, false, async |device| {
        let old = &dump.superblock;
        let layout = device.layout(old.format, old.max_peers, old.striping, old.bytes_per_bit)?;
        let superblock = dump.superblock_for(&layout);
        device.check_valid(&superblock)?;
        let area = device.permit(&layout, device.check_free(&layout, force).await?)?;
        device.write_all(&area, &superblock, &dump.bitmap_for(&layout)).await?;
        let stated = old.effective_size_sectors;
        let kept = superblock.effective_size_sectors;
        let remarks = if stated == kept {
            String::new()
        } else {
            format!("la-size-sect was cut from {stated} to {kept} sectors: the device has no room for more\n")
        };
        Ok(CommandOutput { text: "Successfully restored meta data\n".to_owned(), remarks })
    })
}

/// `wipe-md`: erases the superblock, so that the device has no metadata.
///
/// # Errors
/// There is no metadata.
pub fn wipe_md(location: &MetadataLocation) -> Result<String, OfflineError> {
    with_device(location, false, async |device| {
        let (_, layout) = device.read_superblock().await?;
        device.remove_superblock(&device.permit(&layout, Proof::Unwanted)?).await?;
        Ok("Wiping meta data...\nDRBD meta data block successfully wiped out.\n".to_owned())
    })
}

/// `get-gi`: the generation ids in one line. `peer` is the peer's node id (0 for v08).
///
/// # Errors
/// There is no metadata.
pub fn get_gi(location: &MetadataLocation, peer: usize) -> Result<String, OfflineError> {
    with_device(location, true, async |device| {
        let (superblock, _) = device.read_superblock().await?;
        Ok(dump::get_gi(&superblock, peer_entry(&superblock, peer)) + "\n")
    })
}

/// `show-gi`: the generation ids, explained.
///
/// # Errors
/// There is no metadata.
pub fn show_gi(location: &MetadataLocation, peer: usize) -> Result<String, OfflineError> {
    with_device(location, true, async |device| {
        let (superblock, _) = device.read_superblock().await?;
        Ok(dump::show_gi(&superblock, peer_entry(&superblock, peer)))
    })
}

/// `set-gi`: sets the generation ids from `line`. An empty field keeps its current value.
///
/// # Errors
/// There is no metadata, or the line is invalid.
pub fn set_gi(location: &MetadataLocation, peer: usize, line: &str) -> Result<String, OfflineError> {
    modify_superblock(location, |superblock, _| {
        let peer = peer_entry(superblock, peer);
        let before = dump::get_gi(superblock, peer);
        dump::set_gi(superblock, peer, line)?;
        Ok(format!("previously {before}\nset GI to  {}\n", dump::get_gi(superblock, peer)))
    })
}

/// `outdate`: marks the data as Outdated, meaning that another copy is newer.
///
/// # Errors
/// There is no metadata, or the data is Inconsistent.
pub fn outdate(location: &MetadataLocation) -> Result<String, OfflineError> {
    modify_superblock(location, |superblock, path| {
        if !superblock.flags.contains(DeviceFlags::CONSISTENT) {
            return Err(OfflineError::Inconsistent { path: path.to_owned() });
        }
        superblock.flags.remove(DeviceFlags::WAS_UP_TO_DATE);
        Ok(String::new())
    })
}

/// `apply-al`: marks the activity log's extents as out of sync in the bitmap, and empties the log.
///
/// # Errors
/// There is no metadata, or a Primary's activity log is unusable.
pub fn apply_al_md(location: &MetadataLocation) -> Result<CommandOutput, OfflineError> {
    with_device(location, false, async |device| {
        let (mut superblock, layout) = device.read_superblock().await?;
        let was = superblock.clone();
        let was_clean = superblock.is_clean();
        let blocks = device.read_log(&layout).await?;
        let ring: Vec<&[u8]> = blocks.iter().map(|block| &block[..]).collect();
        let mut words = device.read_bitmap(&superblock, &layout).await?;
        // Metadata flagged as clean may still have a non-empty log: a copy may have been restored over it, or a kernel
        // may trust the log and not the flag.
        let applied = apply_al(&mut superblock, &layout, &ring, &mut words, Unusable::Refuse)
            .map_err(|reason| OfflineError::Apply { path: device.path(), reason })?;
        if !was_clean || applied.log_is_dirty || superblock != was {
            device.write_applied(&layout, &superblock, &words, applied.log_is_dirty).await?;
        }
        Ok(CommandOutput { text: String::new(), remarks: applied_text(&applied, layout.bytes_per_bit) })
    })
}

fn applied_text(applied: &Applied, bytes_per_bit: u32) -> String {
    let mut text = String::new();
    if applied.corrupt_blocks > 0 {
        text += &format!("{} corrupt AL transactions found\n", applied.corrupt_blocks);
    }
    if applied.verdict == Verdict::Marked {
        let megabytes = (applied.bits_set * u64::from(bytes_per_bit)).div_ceil(1 << 20);
        text += &format!("Marked additional {megabytes} MB as out-of-sync based on AL.\n");
    }
    text
}

/// The entry of the peer table that belongs to the configured peer. If new addresses have reversed the node ids, the
/// disk has the peer's id as its own until it is attached again; the peer is then the owner of the bitmap slot.
pub fn peer_entry(superblock: &Superblock, peer: usize) -> usize {
    if superblock.node_id.is_none_or(|own| own.index() != peer) {
        return peer;
    }
    superblock.peers.iter().position(|entry| entry.bitmap_index.is_some()).unwrap_or(peer)
}

/// Reads the superblock, modifies it with `act` and writes it back. The rest of the metadata is unchanged.
fn modify_superblock(
    location: &MetadataLocation,
    act: impl FnOnce(&mut Superblock, &Path) -> Result<String, OfflineError>,
) -> Result<String, OfflineError> {
    with_device(location, false, async |device| {
        let (mut superblock, layout) = device.read_superblock().await?;
        let text = act(&mut superblock, &device.path())?;
        device.write_superblock(&layout, &superblock).await?;
        Ok(text)
    })
}

/// Opens and locks the metadata device, and runs `act` on it.
fn with_device<T>(
    location: &MetadataLocation,
    read_only: bool,
    act: impl AsyncFnOnce(&MetadataDevice) -> Result<T, OfflineError>,
) -> Result<T, OfflineError> {
    let device = MetadataDevice::open(location, read_only)?;
    bulk::run(act(&device))?
}

/// Computes a metadata layout, and adds the device's path to any error.
fn layout_on(
    path: &Path,
    placement: Placement,
    bytes: u64,
    (format, max_peers, striping, bytes_per_bit): (Format, u32, Striping, u32),
) -> Result<Layout, OfflineError> {
    Layout::compute_coarse(format, placement, bytes, max_peers, striping, bytes_per_bit)
        .map_err(|reason| OfflineError::Layout { path: path.to_owned(), reason })
}
