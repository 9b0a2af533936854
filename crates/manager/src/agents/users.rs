//! Who uses a file system: processes that are in a folder of it, run a program from it, or have a file open.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

/// A process that is in the way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    pub(super) process: Pid,
    /// What it calls itself.
    pub(super) name: String,
}

/// All processes that use what is mounted at `directory`, but not ourselves and not the first one.
pub(super) fn users(directory: &Path) -> Vec<User> {
    let Ok(device) = fs::metadata(directory).map(|folder| folder.dev()) else { return Vec::new() };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let others = numbers.filter(|number| *number > 1 && Pid::from_raw(*number) != Pid::this());
    let of_process = |number: &i32| PathBuf::from(format!("/proc/{number}"));
    others
        .filter(|number| uses(&of_process(number), directory, device))
        .map(|number| {
            let name = fs::read_to_string(of_process(&number).join("comm")).unwrap_or_default();
            User { process: Pid::from_raw(number), name: name.trim().into() }
        })
        .collect()
}

fn uses(process: &Path, directory: &Path, device: u64) -> bool {
    // A process in a container may have another file system at the same place.
    let is_inside = |link: &Path| {
        fs::read_link(link).is_ok_and(|target| target.starts_with(directory))
            && fs::metadata(link).is_ok_and(|file| file.dev() == device)
    };
    let files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    ["cwd", "root", "exe"].iter().any(|link| is_inside(&process.join(link)))
        || files.map(|file| file.path()).any(|link| is_inside(&link))
        || maps(process, directory)
}

/// Whether it has a file in its memory that it has closed.
fn maps(process: &Path, directory: &Path) -> bool {
    let text = fs::read_to_string(process.join("maps")).unwrap_or_default();
    // ADDRESSES RIGHTS OFFSET DEVICE INODE PATH
    text.lines()
        .filter_map(|line| line.find('/').map(|at| &line[at..]))
        .any(|path| Path::new(path).starts_with(directory))
}
