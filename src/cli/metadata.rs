//! Offline commands on the metadata of disks that are not in use. A lock on the disk makes them mutually exclusive with
//! a running daemon.

use std::fmt::Display;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::Context;
use shimai_config::{MetaDisk, Resource, Volume};
use shimai_engine::offline::{self, CommandOutput, MetadataLocation, NewMetadata, OfflineError};
use shimai_io::mapped::MappedFile;
use shimai_metadata::layout::{Format, Placement, Striping};
use shimai_metadata::probe::Extent;
use shimai_model::shell;

use super::arguments::{CheckResize, Common, CreateMd, DumpMd, Forced, RestoreMd, SetGi, Target};
use super::configuration::{is_standard_input, resources};
use super::language::translated;

/// Exit code: wrong usage.
const EXIT_USAGE: u8 = 1;
/// Exit code: the command could not be executed.
const EXIT_EXECUTION: u8 = 20;

/// The location of one volume's metadata, with the settings that the commands need.
struct VolumeMetadata {
    /// The volume's name, as `RESOURCE/VOLUME`.
    name: String,
    location: MetadataLocation,
    minor: u32,
    /// The number of peers that may each need a bitmap.
    peers: u32,
    /// The node ID of the peer whose generation identifiers are shown.
    peer: usize,
}

/// Returns the metadata locations of the target volumes, and the exit code caused by resources that could not be
/// resolved. Skips diskless volumes.
fn locate_volumes(common: &Common, target: &Target) -> anyhow::Result<Result<(Vec<VolumeMetadata>, u8), u8>> {
    let found = match resources(common, target)? {
        Ok(found) => found,
        Err(exit) => return Ok(Err(exit)),
    };
    let mut volumes = Vec::new();
    for resource in &found.resources {
        let is_selected = |volume: &&Volume| target.volume.is_none_or(|number| number == volume.number.0);
        volumes
            .extend(resource.volumes.iter().filter(is_selected).filter_map(|volume| locate_volume(resource, volume)));
    }
    if volumes.is_empty() {
        remark!("{}: there is no such volume with a disk on this node", format_target(target));
        return Ok(Err(found.exit.max(EXIT_USAGE)));
    }
    Ok(Ok((volumes, found.exit)))
}

fn locate_volume(resource: &Resource, volume: &Volume) -> Option<VolumeMetadata> {
    let disk = volume.disk.as_ref()?;
    let (path, placement) = match &volume.meta {
        MetaDisk::Internal => (disk, Placement::Internal),
        MetaDisk::Flexible(path) => (path, Placement::FlexibleExternal),
        MetaDisk::Indexed(path, index) => (path, Placement::Indexed(*index)),
    };
    Some(VolumeMetadata {
        name: format!("{}/{}", resource.name, volume.number),
        location: MetadataLocation { path: path.into(), placement },
        minor: volume.minor,
        peers: u32::try_from(resource.peers.len()).unwrap_or(u32::MAX).max(1),
        peer: resource.peers.first().map_or(0, |peer| peer.node_id.index()),
    })
}

fn format_target(target: &Target) -> String {
    match (&target.resource, target.volume) {
        (Some(name), Some(volume)) => format!("{name}/{volume}"),
        (Some(name), None) => name.clone(),
        (None, _) => "all".into(),
    }
}

/// Runs `act` on the metadata of each target volume, and returns the highest exit code.
fn for_each_volume<S: Into<CommandOutput>>(
    common: &Common,
    target: &Target,
    act: impl Fn(&VolumeMetadata) -> Result<S, OfflineError>,
) -> anyhow::Result<u8> {
    let (volumes, mut highest) = match locate_volumes(common, target)? {
        Ok(volumes) => volumes,
        Err(exit) => return Ok(exit),
    };
    for metadata in &volumes {
        highest = highest.max(print_result(metadata, act(metadata)));
    }
    Ok(highest)
}

/// Runs `act` on the metadata of the target volume. Fails if the target has several volumes.
fn for_one_volume<S: Into<CommandOutput>>(
    common: &Common,
    target: &Target,
    act: impl FnOnce(&VolumeMetadata) -> anyhow::Result<Result<S, OfflineError>>,
) -> anyhow::Result<u8> {
    let (volumes, _) = match locate_volumes(common, target)? {
        Ok(volumes) => volumes,
        Err(exit) => return Ok(exit),
    };
    let [metadata] = &volumes[..] else {
        remark!("{}: has {} volumes; name one, as RESOURCE/VOLUME", format_target(target), volumes.len());
        return Ok(EXIT_USAGE);
    };
    Ok(print_result(metadata, act(metadata)?))
}

fn print_result(metadata: &VolumeMetadata, result: Result<impl Into<CommandOutput>, OfflineError>) -> u8 {
    match result.map(Into::into) {
        Ok(CommandOutput { text, remarks }) => {
            let _ = std::io::stderr().write_all(translated(&remarks).as_bytes());
            let mut out = std::io::stdout();
            match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
                Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                    remark!("{}: done, but cannot write the output: {error}", metadata.name);
                    EXIT_EXECUTION
                }
                // Ignore a closed pipe, because more volumes may remain to be processed.
                _ => 0,
            }
        }
        Err(error) => print_error(metadata, &error),
    }
}

fn print_error(metadata: &VolumeMetadata, error: &OfflineError) -> u8 {
    let name = &metadata.name;
    let say = |error: &dyn Display| remark!("{name}: {error}");
    say(error);
    match error {
        // Suggest `create-md` only if no metadata exists, because it would destroy existing metadata.
        OfflineError::NoMetadata { reason, .. } if reason.is_absence() => match old_end(metadata) {
            Some(bytes) => {
                remark!("{name}: the disk has grown; its metadata is where it ended at {bytes} bytes");
                remark!("next: shimai check-resize {name}", name = shell::quote(name));
            }
            None => remark!("next: shimai create-md {name}", name = shell::quote(name)),
        },
        OfflineError::Unclean { .. } => remark!("next: shimai apply-al {name}", name = shell::quote(name)),
        OfflineError::CutOff { path, usable_bytes, extent, .. } => {
            if let Extent::Bytes(_) = extent {
                remark!("next: shrink the contents of the disk to {} KiB or less, or", usable_bytes >> 10);
            }
            remark!("next: keep the metadata on another device (`meta-disk /dev/OTHER;`), or");
            remark!("next: if the existing data is not needed: wipefs --all {}", shell::quote(&path.to_string_lossy()));
        }
        OfflineError::InTheWay { path, .. } => {
            remark!("next: name another device for the metadata (`meta-disk`), or");
            remark!("next: if the existing data is not needed: wipefs --all {}", shell::quote(&path.to_string_lossy()));
        }
        _ => {}
    }
    u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE)
}

/// The former size of a disk that has grown and still has its metadata at the old end.
fn old_end(metadata: &VolumeMetadata) -> Option<u64> {
    let state_dir = std::env::var_os("SHIMAI_STATE_DIR").unwrap_or_else(|| "/var/lib/shimai".into());
    let is_internal = metadata.location.placement == Placement::Internal;
    is_internal.then(|| offline::find_old_end(&metadata.location.path, Path::new(&state_dir), metadata.minor)).flatten()
}

/// Runs `create-md`.
pub(super) fn create_md(common: &Common, options: &CreateMd) -> anyhow::Result<u8> {
    let format: Option<Format> = options.format.as_deref().map(str::parse).transpose()?;
    if let (Some(Format::V08), Some(max_peers @ 2..)) = (format, options.max_peers) {
        remark!("{}: v08 metadata has room for 1 peer, not for {max_peers}", format_target(&options.target));
        return Ok(EXIT_USAGE);
    }
    let default = Striping::default();
    let striping = Striping {
        stripes: options.al_stripes.unwrap_or(default.stripes),
        stripe_blocks: options.al_stripe_size.map_or(default.stripe_blocks, |size| size.0),
    };
    for_each_volume(common, &options.target, |metadata| {
        let new = NewMetadata {
            format,
            max_peers: options.max_peers.map_or(metadata.peers, u32::from),
            striping,
            peer_max_bio_size: options.peer_max_bio_size.unwrap_or(0),
            force: options.force,
        };
        offline::create_md(&metadata.location, &new)
    })
}

/// Runs `dump-md`.
pub(super) fn dump_md(common: &Common, options: &DumpMd) -> anyhow::Result<u8> {
    for_each_volume(common, &options.target, |metadata| offline::dump_md(&metadata.location, options.force))
}

/// Refuses `restore-md` if both the configuration and the dump would come from standard input.
pub(super) fn refuse_double_stdin(common: &Common, options: &RestoreMd) -> Result<(), u8> {
    if dump_path(options).is_some() || !is_standard_input(common) {
        return Ok(());
    }
    remark!(
        "standard input cannot be both the configuration (-c -) and the text to restore; name a file for one of them"
    );
    Err(EXIT_USAGE)
}

/// Returns the path of the dump, or `None` for standard input.
fn dump_path(options: &RestoreMd) -> Option<&Path> {
    options.file.as_deref().filter(|path| path.as_os_str() != "-")
}

/// Runs `restore-md`, which restores one volume from one dump.
pub(super) fn restore_md(common: &Common, options: &RestoreMd) -> anyhow::Result<u8> {
    for_one_volume(common, &options.target, |metadata| {
        let restore = |text: &str| offline::restore_md(&metadata.location, text, options.force);
        match dump_path(options) {
            // The dump of a large bitmap is even larger than the bitmap, so map the file instead of copying it into
            // memory.
            Some(path) if shimai_io::files::is_file(path)? => {
                let file = MappedFile::open(path).with_context(|| format!("cannot read {}", path.display()))?;
                let text =
                    std::str::from_utf8(&file).with_context(|| format!("{} is not a text file", path.display()))?;
                Ok(restore(text))
            }
            Some(path) => {
                let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
                Ok(restore(&text))
            }
            None => {
                let mut text = String::new();
                std::io::stdin().read_to_string(&mut text).context("cannot read standard input")?;
                Ok(restore(&text))
            }
        }
    })
}

/// Runs `set-gi`.
pub(super) fn set_gi(common: &Common, options: &SetGi) -> anyhow::Result<u8> {
    for_one_volume(common, &options.target, |metadata| {
        Ok(offline::set_gi(&metadata.location, metadata.peer, &options.line))
    })
}

/// Runs `wipe-md`. It requires `--force` because it cannot be undone.
pub(super) fn wipe_md(common: &Common, options: &Forced) -> anyhow::Result<u8> {
    if !options.force {
        // `--force` would not help with a disk that the configuration lacks.
        if locate_volumes(common, &options.target)?.is_err() {
            return Ok(EXIT_USAGE);
        }
        let target = format_target(&options.target);
        remark!("{target}: without its metadata the disk is no longer a replica; nothing was changed");
        remark!("next: shimai wipe-md --force {target}", target = shell::quote(&target));
        return Ok(EXIT_USAGE);
    }
    for_each_volume(common, &options.target, |metadata| offline::wipe_md(&metadata.location))
}

/// Runs `apply-al`.
pub(super) fn apply_al(common: &Common, target: &Target) -> anyhow::Result<u8> {
    for_each_volume(common, target, |metadata| offline::apply_al_md(&metadata.location))
}

/// Runs `check-resize`.
pub(super) fn check_resize(common: &Common, options: &CheckResize) -> anyhow::Result<u8> {
    for_each_volume(common, &options.target, |metadata| {
        offline::check_resize(&metadata.location, &options.state_dir, metadata.minor, options.forget)
    })
}

/// Runs `show-gi` on disks that no daemon has attached.
pub(super) fn show_gi(common: &Common, target: &Target) -> anyhow::Result<u8> {
    for_each_volume(common, target, |metadata| offline::show_gi(&metadata.location, metadata.peer))
}

/// Runs `get-gi` on disks that no daemon has attached.
pub(super) fn get_gi(common: &Common, target: &Target) -> anyhow::Result<u8> {
    for_each_volume(common, target, |metadata| offline::get_gi(&metadata.location, metadata.peer))
}

/// Runs `outdate` on disks that no daemon has attached.
pub(super) fn outdate(common: &Common, target: &Target) -> anyhow::Result<u8> {
    for_each_volume(common, target, |metadata| offline::outdate(&metadata.location))
}
