//! Turns the server's NBD connection into a file, finds the file system in it, and mounts that.

use std::ffi::OsString;
use std::fs::File;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use shimai_api::ErrorKind;
use shimai_cluster::catalog::format_size;
use shimai_io::{clock, files};
use shimai_model::shell;
use shimai_model::text::printable;

use super::record::{Record, StateDirectory};
use super::refusal;

const NBDFUSE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The image has no path, so programs get it as their standard input.
const IMAGE: &str = "/proc/self/fd/0";
/// The exit codes of `blkid` for no signature, and for several.
const UNIDENTIFIED: [i32; 2] = [2, 8];
/// The file systems that the cluster creates.
const USUAL_KINDS: [&str; 2] = ["ext4", "xfs"];

/// The `PATH` of cron lacks the directories of `blkid`.
fn search_path() -> OsString {
    let mut path = std::env::var_os("PATH").map_or_else(OsString::new, |mut own| {
        own.push(":");
        own
    });
    path.push("/usr/sbin:/usr/bin:/sbin:/bin");
    path
}

fn run(program: &str, arguments: &[&str], input: Stdio) -> Result<Output> {
    let output = Command::new(program).args(arguments).env("PATH", search_path()).stdin(input).output();
    output.with_context(|| format!("cannot run {program}, which is part of util-linux"))
}

fn complaint(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    text.lines().next().map_or_else(|| output.status.to_string(), printable)
}

pub(super) fn find_nbdfuse() -> Result<PathBuf> {
    let path = search_path();
    let found =
        files::first_file(std::env::split_paths(&path).filter(|it| it.is_absolute()).map(|it| it.join("nbdfuse")))?;
    let missing = "nbdfuse is not installed on this node; install the package libnbd-bin or nbdfuse";
    found.ok_or_else(|| refusal(ErrorKind::Unsupported, missing))
}

/// Returns the export of `connection` as a file without a path. nbdfuse ends when the last user has closed that file.
pub(super) fn open_image(nbdfuse: &Path, connection: UnixStream, state: &StateDirectory) -> Result<File> {
    let image = state.image();
    let log = state.nbdfuse_log();
    File::create_new(&image).with_context(|| image.display().to_string())?;
    let errors = File::options().create(true).append(true).open(&log).with_context(|| log.display().to_string())?;
    let spawned = Command::new(nbdfuse)
        .arg(&image)
        .args(["--fd", "0"])
        .stdin(OwnedFd::from(connection))
        .stdout(Stdio::null())
        .stderr(errors)
        .current_dir("/")
        // The signals of the terminal must not reach it.
        .process_group(0)
        .spawn();
    let mut child = spawned.context("cannot start nbdfuse")?;
    let deadline = clock::now() + NBDFUSE_TIMEOUT;
    while !image.metadata().is_ok_and(|it| it.len() > 0) {
        if child.try_wait()?.is_some() || clock::now() >= deadline {
            // It may have ended already.
            let _ = child.kill();
            let why = files::read_optional_text(&log)?.unwrap_or_default();
            bail!("nbdfuse has failed; check that this node has /dev/fuse: {}", why.trim().replace('\n', " "));
        }
        clock::pause(POLL_INTERVAL);
    }
    let file = File::options().read(true).write(true).open(&image).with_context(|| image.display().to_string())?;
    shimai_io::file_system::unmount_lazily(&image).with_context(|| image.display().to_string())?;
    Ok(file)
}

/// The place of a file system in the image.
pub(super) struct FileSystem {
    pub(super) range: Range<u64>,
    /// `None` if it is unknown, because `blkid` has met a damaged block.
    kind: Option<String>,
}

/// What `blkid` finds at the start of a range.
enum Signature {
    FileSystem(String),
    PartitionTable,
    /// Such as an LVM volume, or encrypted data.
    Other(String),
    Unknown,
}

fn probe(image: &File, range: &Range<u64>) -> Result<Signature> {
    let [offset, size] = [range.start, range.end - range.start].map(|it| it.to_string());
    let arguments = ["--probe", "--output", "export", "--offset", &offset, "--size", &size, IMAGE];
    let output = run("blkid", &arguments, image.try_clone()?.into())?;
    let is_answer = output.status.code().is_some_and(|code| code == 0 || UNIDENTIFIED.contains(&code));
    ensure!(is_answer, "blkid has failed: {}", complaint(&output));
    let text = String::from_utf8_lossy(&output.stdout);
    let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
    Ok(match (value("TYPE="), value("USAGE="), value("PTTYPE=")) {
        (Some(kind), Some("filesystem"), _) => Signature::FileSystem(kind.into()),
        (Some(kind), ..) => Signature::Other(kind.into()),
        (None, _, Some(_)) => Signature::PartitionTable,
        (None, _, None) => Signature::Unknown,
    })
}

/// The number and the bytes of each partition that is inside an image of this size.
fn partitions(image: &File, bytes: u64) -> Result<Vec<(u32, Range<u64>)>> {
    let arguments = ["--raw", "--noheadings", "--output", "NR,START,SECTORS", "-", IMAGE];
    let output = run("partx", &arguments, image.try_clone()?.into())?;
    ensure!(output.status.success(), "cannot read the partition table: {}", complaint(&output));
    let partition = |line: &str| {
        let mut numbers = line.split(' ').map(|it| it.parse::<u64>().ok());
        let number = u32::try_from(numbers.next()??).ok()?;
        let start = numbers.next()??.checked_mul(512)?;
        let end = numbers.next()??.checked_mul(512)?.checked_add(start)?;
        (start < end && end <= bytes).then_some((number, start..end))
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(partition).collect())
}

/// Finds the only file system of the image, or that of a partition. `has_failed_read` tells whether the source has damage.
pub(super) fn find_file_system(
    image: &File,
    record: &Record,
    partition: Option<u32>,
    has_failed_read: &dyn Fn() -> bool,
) -> Result<FileSystem> {
    let source = printable(&record.source);
    let whole = 0..image.metadata()?.len();
    let (range, signature) = match (probe(image, &whole)?, partition) {
        (Signature::PartitionTable, _) => choose_partition(image, whole.end, &source, partition)?,
        (Signature::Unknown, Some(_)) if has_failed_read() => choose_partition(image, whole.end, &source, partition)?,
        (_, Some(_)) => {
            return Err(refusal(ErrorKind::Invalid, format!("{source} has no partitions; leave out --partition")));
        }
        (signature, None) => (whole, signature),
    };
    let problem = match signature {
        Signature::FileSystem(kind) => return Ok(FileSystem { range, kind: Some(kind) }),
        // `blkid` also reads blocks that the file system may not need.
        Signature::Unknown if has_failed_read() => return Ok(FileSystem { range, kind: None }),
        Signature::Other(kind) => format!("{source} has {kind} in place of a file system"),
        Signature::PartitionTable | Signature::Unknown => format!("{source} has no file system"),
    };
    let command = match &record.snapshot {
        Some((volume, name)) => shell::command(&["volume", "attach", volume, "--snapshot", name]),
        None => shell::command(&["volume", "create", "NAME", "--from-backup", &record.source]),
    };
    Err(refusal(ErrorKind::Refused, format!("{problem}; for a block device, run `{command}`")))
}

fn choose_partition(image: &File, bytes: u64, source: &str, wanted: Option<u32>) -> Result<(Range<u64>, Signature)> {
    let mut all = Vec::new();
    let mut listed = Vec::new();
    for (number, range) in partitions(image, bytes)? {
        let signature = probe(image, &range)?;
        let kind = if let Signature::FileSystem(kind) | Signature::Other(kind) = &signature { kind } else { "-" };
        listed.push(format!("{number} ({kind}, {})", format_size(range.end - range.start)));
        if wanted.map_or(matches!(signature, Signature::FileSystem(_)), |wanted| wanted == number) {
            all.push((range, signature));
        }
    }
    if listed.is_empty() {
        return Ok((0..bytes, Signature::Unknown));
    }
    let unclear = || {
        refusal(ErrorKind::Invalid, format!("choose a partition of {source} with --partition: {}", listed.join(", ")))
    };
    all.pop().filter(|_| all.is_empty()).ok_or_else(unclear)
}

/// Mounts a file system read-only. The device is writable, so the kernel replays the journal.
pub(super) fn mount(device: &Path, found: &FileSystem, record: &Record) -> Result<()> {
    let device = device.to_string_lossy();
    let directory = record.directory.to_string_lossy();
    let mut first_error = None;
    for kind in found.kind.as_deref().map_or(USUAL_KINDS.to_vec(), |kind| vec![kind]) {
        let options = match kind {
            // The volume itself may be mounted on this node.
            "xfs" => "ro,nosuid,nodev,nouuid",
            // The superblock may ask for a panic after an error.
            "ext2" | "ext3" | "ext4" => "ro,nosuid,nodev,errors=continue",
            _ => "ro,nosuid,nodev",
        };
        let output = run("mount", &["-t", kind, "-o", options, "--", &device, &directory], Stdio::null())?;
        if output.status.success() {
            return Ok(());
        }
        first_error.get_or_insert_with(|| complaint(&output));
    }
    Err(anyhow!("cannot mount {}; see `dmesg`: {}", printable(&record.source), first_error.unwrap_or_default()))
}
