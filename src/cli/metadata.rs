//! Offline commands on the metadata of disks that are not in use. A lock on the disk makes them mutually exclusive with
//! a running daemon.

use std::fmt::Display;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::Context;

use super::arguments::{CheckResize, Common, CreateMd, DumpMd, Forced, RestoreMd, SetGi, Target};
use super::configuration::{is_standard_input, resources};
use super::language::translated;
use crate::config::{MetaDisk, Resource, Volume};
use crate::engine::offline::{self, MetadataPlace, NewMetadata, OfflineError, Said};
use crate::io::mapped::MappedFile;
use crate::metadata::layout::{Format, Placement, Striping};
use crate::metadata::probe::Extent;

/// Exit code: wrong usage.
const EXIT_USAGE: u8 = 1;
/// Exit code: the command could not be executed.
const EXIT_EXECUTION: u8 = 20;

/// The location of one volume's metadata, with the settings that the commands need.
struct Place {
    /// `RESOURCE/VOLUME`.
    name: String,
    place: MetadataPlace,
    minor: u32,
    /// The number of peers that may each need a bitmap.
    peers: u32,
    /// The node ID of the peer whose generation identifiers are shown.
    peer: usize,
}

/// Returns the metadata locations of the target volumes, and the exit code caused by resources that could not be
/// resolved. Skips diskless volumes.
fn places(common: &Common, target: &Target) -> anyhow::Result<Result<(Vec<Place>, u8), u8>> {
    let found = match resources(common, target)? {
        Ok(found) => found,
        Err(exit) => return Ok(Err(exit)),
    };
    let mut places = Vec::new();
    for resource in &found.resources {
        let is_meant = |volume: &&Volume| target.volume.is_none_or(|number| number == volume.number.0);
        places.extend(resource.volumes.iter().filter(is_meant).filter_map(|volume| place(resource, volume)));
    }
    if places.is_empty() {
        remark!("{}: there is no such volume with a disk on this node", shown(target));
        return Ok(Err(found.exit.max(EXIT_USAGE)));
    }
    Ok(Ok((places, found.exit)))
}

fn place(resource: &Resource, volume: &Volume) -> Option<Place> {
    let disk = volume.disk.as_ref()?;
    let (path, placement) = match &volume.meta {
        MetaDisk::Internal => (disk, Placement::Internal),
        MetaDisk::Flexible(path) => (path, Placement::FlexibleExternal),
        MetaDisk::Indexed(path, index) => (path, Placement::Indexed(*index)),
    };
    Some(Place {
        name: format!("{}/{}", resource.name, volume.number),
        place: MetadataPlace { path: path.into(), placement },
        minor: volume.minor,
        peers: u32::try_from(resource.peers.len()).unwrap_or(u32::MAX).max(1),
        peer: resource.peers.first().map_or(0, |peer| peer.node_id.index()),
    })
}

fn shown(target: &Target) -> String {
    match (&target.resource, target.volume) {
        (Some(name), Some(volume)) => format!("{name}/{volume}"),
        (Some(name), None) => name.clone(),
        (None, _) => "all".into(),
    }
}

/// Runs `act` on the metadata of each target volume, and returns the highest exit code.
fn each<S: Into<Said>>(
    common: &Common,
    target: &Target,
    act: impl Fn(&Place) -> Result<S, OfflineError>,
) -> anyhow::Result<u8> {
    let (places, mut highest) = match places(common, target)? {
        Ok(places) => places,
        Err(exit) => return Ok(exit),
    };
    for place in &places {
        highest = highest.max(answer(place, act(place)));
    }
    Ok(highest)
}

/// Runs `act` on the metadata of the target volume. Fails if the target has several volumes.
fn one<S: Into<Said>>(
    common: &Common,
    target: &Target,
    act: impl FnOnce(&Place) -> anyhow::Result<Result<S, OfflineError>>,
) -> anyhow::Result<u8> {
    let (places, _) = match places(common, target)? {
        Ok(places) => places,
        Err(exit) => return Ok(exit),
    };
    let [place] = &places[..] else {
        remark!("{}: has {} volumes; name one, as RESOURCE/VOLUME", shown(target), places.len());
        return Ok(EXIT_USAGE);
    };
    Ok(answer(place, act(place)?))
}

fn answer(place: &Place, result: Result<impl Into<Said>, OfflineError>) -> u8 {
    match result.map(Into::into) {
        Ok(Said { text, remarks }) => {
            let _ = std::io::stderr().write_all(translated(&remarks).as_bytes());
            let mut out = std::io::stdout();
            match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
                Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
                    remark!("{}: done, but cannot write the output: {error}", place.name);
                    EXIT_EXECUTION
                }
                // Ignore a closed pipe, because more volumes may remain to be processed.
                _ => 0,
            }
        }
        Err(error) => complain(place, &error),
    }
}

fn complain(place: &Place, error: &OfflineError) -> u8 {
    let name = &place.name;
    let say = |error: &dyn Display| remark!("{name}: {error}");
    say(error);
    match error {
        // Suggest `create-md` only if no metadata exists, because it would destroy existing metadata.
        OfflineError::NoMetadata { reason, .. } if reason.is_absence() => match old_end(place) {
            Some(bytes) => {
                remark!("{name}: the disk has grown; its metadata is where it ended at {bytes} bytes");
                remark!("next: shimai check-resize {name}");
            }
            None => remark!("next: shimai create-md {name}"),
        },
        OfflineError::Unclean { .. } => remark!("next: shimai apply-al {name}"),
        OfflineError::CutOff { path, usable_bytes, extent, .. } => {
            if let Extent::Bytes(_) = extent {
                remark!("next: shrink the contents of the disk to {} KiB or less, or", usable_bytes >> 10);
            }
            remark!("next: keep the metadata on another device (`meta-disk /dev/OTHER;`), or");
            remark!("next: if the existing data is not needed: wipefs --all {}", path.display());
        }
        OfflineError::InTheWay { path, .. } => {
            remark!("next: name another device for the metadata (`meta-disk`), or");
            remark!("next: if the existing data is not needed: wipefs --all {}", path.display());
        }
        _ => {}
    }
    u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE)
}

/// The former size of a disk that has grown and still has its metadata at the old end.
fn old_end(place: &Place) -> Option<u64> {
    let state_dir = std::env::var_os("SHIMAI_STATE_DIR").unwrap_or_else(|| "/var/lib/shimai".into());
    let is_internal = place.place.placement == Placement::Internal;
    is_internal.then(|| offline::find_old_end(&place.place.path, Path::new(&state_dir), place.minor)).flatten()
}

/// Runs `create-md`.
pub(super) fn create_md(common: &Common, options: &CreateMd) -> anyhow::Result<u8> {
    let format: Option<Format> = options.format.as_deref().map(str::parse).transpose()?;
    if let (Some(Format::V08), Some(max_peers @ 2..)) = (format, options.max_peers) {
        remark!("{}: v08 metadata has room for 1 peer, not for {max_peers}", shown(&options.target));
        return Ok(EXIT_USAGE);
    }
    let default = Striping::default();
    let striping = Striping {
        stripes: options.al_stripes.unwrap_or(default.stripes),
        stripe_blocks: options.al_stripe_size.map_or(default.stripe_blocks, |size| size.0),
    };
    each(common, &options.target, |place| {
        let new = NewMetadata {
            format,
            max_peers: options.max_peers.map_or(place.peers, u32::from),
            striping,
            peer_max_bio_size: options.peer_max_bio_size.unwrap_or(0),
            force: options.force,
        };
        offline::create_md(&place.place, &new)
    })
}

/// Runs `dump-md`.
pub(super) fn dump_md(common: &Common, options: &DumpMd) -> anyhow::Result<u8> {
    each(common, &options.target, |place| offline::dump_md(&place.place, options.force))
}

/// Refuses `restore-md` if both the configuration and the dump would come from standard input.
pub(super) fn refuse_two_texts(common: &Common, options: &RestoreMd) -> Result<(), u8> {
    if file_of(options).is_some() || !is_standard_input(common) {
        return Ok(());
    }
    remark!(
        "standard input cannot be both the configuration (-c -) and the text to restore; name a file for one of them"
    );
    Err(EXIT_USAGE)
}

/// Returns the path of the dump, or `None` for standard input.
fn file_of(options: &RestoreMd) -> Option<&Path> {
    options.file.as_deref().filter(|path| path.as_os_str() != "-")
}

/// Runs `restore-md`, which restores one volume from one dump.
pub(super) fn restore_md(common: &Common, options: &RestoreMd) -> anyhow::Result<u8> {
    one(common, &options.target, |place| {
        let restore = |text: &str| offline::restore_md(&place.place, text, options.force);
        match file_of(options) {
            // The dump of a large bitmap is even larger than the bitmap, so map the file instead of copying it into
            // memory.
            Some(path) if path.is_file() => {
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
    one(common, &options.target, |place| Ok(offline::set_gi(&place.place, place.peer, &options.line)))
}

/// Runs `wipe-md`. It requires `--force` because it cannot be undone.
pub(super) fn wipe_md(common: &Common, options: &Forced) -> anyhow::Result<u8> {
    if !options.force {
        let target = shown(&options.target);
        remark!("{target}: without its metadata the disk is no longer a replica; nothing was changed");
        remark!("next: shimai wipe-md --force {target}");
        return Ok(EXIT_USAGE);
    }
    each(common, &options.target, |place| offline::wipe_md(&place.place))
}

/// Runs `apply-al`.
pub(super) fn apply_al(common: &Common, target: &Target) -> anyhow::Result<u8> {
    each(common, target, |place| offline::apply_al_md(&place.place))
}

/// Runs `check-resize`.
pub(super) fn check_resize(common: &Common, options: &CheckResize) -> anyhow::Result<u8> {
    each(common, &options.target, |place| {
        offline::check_resize(&place.place, &options.state_dir, place.minor, options.forget)
    })
}

/// Runs `show-gi` on disks that no daemon has attached.
pub(super) fn show_gi(common: &Common, target: &Target) -> anyhow::Result<u8> {
    each(common, target, |place| offline::show_gi(&place.place, place.peer))
}

/// Runs `get-gi` on disks that no daemon has attached.
pub(super) fn get_gi(common: &Common, target: &Target) -> anyhow::Result<u8> {
    each(common, target, |place| offline::get_gi(&place.place, place.peer))
}

/// Runs `outdate` on disks that no daemon has attached.
pub(super) fn outdate(common: &Common, target: &Target) -> anyhow::Result<u8> {
    each(common, target, |place| offline::outdate(&place.place))
}
