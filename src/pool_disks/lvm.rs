//! Runs the `lvm` command, and stores the description of a logical volume in its tags, which LVM changes atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use shimai_cluster::catalog::{DiskDescription, DiskId};
use shimai_io::process::{self, Command, Exit, ProcessError};
use shimai_snapshot_chain::{Form, Name};

use super::{FoundDisk, encode, is_stored, parse_id, standing};

/// The timeout of one LVM command. It includes the wait for LVM's lock and for udev.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// The start of the tag with a disk's id.
const ID_TAG: &str = "shimai_id_";
/// The start of a tag with a piece of a description. The piece's number, `_` and its bytes in Base64 follow.
const PIECE_TAG: &str = "shimai_description_";
/// The bytes in one piece. A tag has at most 1,024 characters.
const PIECE_BYTES: usize = 720;

/// Why an LVM command has failed.
#[derive(Debug, thiserror::Error)]
pub enum LvmError {
    #[error("the program lvm is missing; install the package lvm2")]
    Missing,
    #[error(transparent)]
    NotRun(#[from] ProcessError),
    #[error("`lvm {name}` did not finish within {} seconds", .limit.as_secs())]
    TimedOut { name: String, limit: Duration },
    #[error("`lvm {name}` failed: {}", .output)]
    Failed { name: String, output: String },
}

/// Releases up to 0.4.0 know only the first and the last of these, and ignore the other volumes.
const fn suffix(form: Form) -> &'static str {
    match form {
        Form::Image => "",
        Form::Merged => "-merged",
        Form::Layer => "-layer",
        Form::Folding => "-folding",
        Form::Partial => "-partial",
    }
}

/// The name of a logical volume. `prefix` is `shimai-`, the volume's label and `-`.
pub fn volume_name(prefix: &str, name: Name) -> String {
    format!("{prefix}{}{}", DiskId(name.id), suffix(name.form))
}

/// The reverse of [`volume_name`].
pub fn parse_volume_name(name: &str) -> Option<(&str, Name)> {
    let found = Form::ALL.into_iter().find_map(|form| parse_id(name.strip_suffix(suffix(form))?, form));
    found.filter(|(prefix, _)| prefix.starts_with("shimai-"))
}

/// The tag that shows that shimai has created a logical volume for this disk.
pub fn id_tag(id: DiskId) -> String {
    format!("{ID_TAG}{id}")
}

/// Runs an LVM command, and returns its standard output.
pub fn run(arguments: &[&str]) -> Result<Vec<u8>, LvmError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    let program = shimai_io::files::first_file(directories.map(|directory| directory.join("lvm")));
    // Running a file that cannot be examined reports why.
    let program = program.unwrap_or_else(|error| Some(error.path)).ok_or(LvmError::Missing)?;
    let line = std::iter::once(program.into_os_string()).chain(arguments.iter().map(std::ffi::OsString::from));
    let command = Command::new(line, COMMAND_TIMEOUT).variable("LC_ALL", "C").variable("LVM_SUPPRESS_FD_WARNINGS", "1");
    let result = process::run(&command)?;
    let name = arguments[0].to_owned();
    match result.exit {
        Exit::Code(0) => Ok(result.output),
        Exit::Deadline => Err(LvmError::TimedOut { name, limit: COMMAND_TIMEOUT }),
        Exit::Code(_) | Exit::Signal(_) => {
            // Newer versions put the errors of a report into its JSON output.
            let text = String::from_utf8_lossy(if result.errors.is_empty() { &result.output } else { &result.errors });
            Err(LvmError::Failed { name, output: text.split_whitespace().collect::<Vec<_>>().join(" ") })
        }
    }
}

/// Stores the description of the logical volume `GROUP/NAME`, unless its `tags` have it.
pub fn describe(volume: &str, tags: &[String], description: &DiskDescription) -> Result<(), LvmError> {
    if is_stored(&from_tags(tags.iter().map(String::as_str)), description) {
        return Ok(());
    }
    replace_tags(volume, tags, &[PIECE_TAG], &to_tags(&encode(description)))
}

/// Prepares the logical volume `GROUP/NAME` of the disk `id` to take the place of the one that has the tags `replaced`.
pub fn inherit_tags(volume: &str, id: DiskId, tags: &[String], replaced: &[String]) -> Result<(), LvmError> {
    let inherited = replaced.iter().filter(|tag| tag.starts_with(PIECE_TAG) || tag.starts_with(ID_TAG)).cloned();
    // The volume keeps its own id until it is renamed.
    replace_tags(
        volume,
        tags,
        &[PIECE_TAG, ID_TAG],
        &Vec::from_iter(BTreeSet::from_iter(inherited.chain([id_tag(id)]))),
    )
}

/// Gives a logical volume the tags `new`, in place of those that begin with one of `prefixes`.
fn replace_tags(volume: &str, tags: &[String], prefixes: &[&str], new: &[String]) -> Result<(), LvmError> {
    let mut arguments = vec!["lvchange", "--autobackup", "n", volume];
    let obsolete = tags.iter().filter(|tag| prefixes.iter().any(|it| tag.starts_with(it)) && !new.contains(tag));
    arguments.extend(obsolete.flat_map(|tag| ["--deltag", tag]));
    arguments.extend(new.iter().flat_map(|tag| ["--addtag", tag]));
    run(&arguments).map(drop)
}

/// Lists the finished disks in a volume group. `thin_pool` selects those of one thin pool or, if it is empty, of none.
pub fn scan(group: &str, thin_pool: Option<&str>) -> Result<Vec<FoundDisk>, LvmError> {
    map_disks(group, thin_pool, |name, label, path, tags| {
        FoundDisk::read(name, label, path, &from_tags(tags.iter().copied()))
    })
}

/// The ids and paths of the disks that [`scan`] would find. It opens none of them.
pub fn list(group: &str, thin_pool: Option<&str>) -> Result<Vec<(DiskId, PathBuf)>, LvmError> {
    map_disks(group, thin_pool, |name, _, path, _| (DiskId(name.id), path))
}

/// Calls `read` with the name, the label, the path and the tags of each disk.
fn map_disks<T>(
    group: &str,
    thin_pool: Option<&str>,
    read: impl Fn(Name, &str, PathBuf, &[&str]) -> T,
) -> Result<Vec<T>, LvmError> {
    let output =
        run(&["lvs", "--noheadings", "--separator", ",", "--options", "lv_name,pool_lv,lv_tags", "--", group])?;
    let output = String::from_utf8_lossy(&output);
    let found = output.lines().filter_map(|line| {
        let fields: Vec<&str> = line.trim().split(',').collect();
        let [volume, pool, tags @ ..] = &fields[..] else { return None };
        let (prefix, name) = parse_volume_name(volume)?;
        let label = prefix.strip_prefix("shimai-")?.strip_suffix('-')?;
        let is_wanted = tags.contains(&id_tag(DiskId(name.id)).as_str()) && thin_pool.is_none_or(|it| it == *pool);
        is_wanted.then(|| (name, (label, *volume, tags.to_vec())))
    });
    let disks = standing(found.collect()).into_iter();
    Ok(disks
        .map(|(name, (label, volume, tags))| read(name, label, Path::new("/dev").join(group).join(volume), &tags))
        .collect())
}

pub(super) fn to_tags(stored: &[u8]) -> Vec<String> {
    let tag = |(number, piece)| format!("{PIECE_TAG}{number}_{}", BASE64_URL_SAFE_NO_PAD.encode(piece));
    stored.chunks(PIECE_BYTES).enumerate().map(tag).collect()
}

pub(super) fn from_tags<'a>(tags: impl Iterator<Item = &'a str>) -> Vec<u8> {
    let piece = |tag: &str| {
        let (number, text) = tag.strip_prefix(PIECE_TAG)?.split_once('_')?;
        number.parse::<usize>().ok().zip(BASE64_URL_SAFE_NO_PAD.decode(text).ok())
    };
    tags.filter_map(piece).collect::<BTreeMap<_, _>>().into_values().flatten().collect()
}
