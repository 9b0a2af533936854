//! In the code of pools, snapshots and backups, only a function with a `Permit` deletes, cuts or formats anything.

use crate::repository::{Violation, assert_clean, lines, sources, violation};
use crate::rust_text::{code_of, has_word, is_word, without_strings, without_tests};

const FOLDERS: &[&str] =
    &["src/backup", "src/cli/backup", "src/pool_disks", "src/daemon/storage", "src/engine/disk/snapshot_store"];

/// The calls and programs that destroy data. A function that has one of these names is checked at its callers.
const DESTRUCTIVE: &[&str] = &[
    "remove_file",
    "remove_dir_all",
    "unlink",
    "set_len",
    "ftruncate",
    "truncate(true)",
    "File::create",
    "FALLOC_FL_PUNCH_HOLE",
    "client.delete",
    "lvremove",
    "lvreduce",
    "lvresize",
    "wipefs",
    "blkdiscard",
    "run(\"mkfs",
    "remove_if_present",
    "remove_files",
    "remove_volumes",
    "erase_superblock",
];

/// The functions that destroy no finished data: the end of the path, the name, and what the function removes.
const EXEMPT: &[(&str, &str, &str)] = &[
    ("backup/s3/mod.rs", "clean_up", "a marker"),
    ("backup/s3/mod.rs", "unmark_restoring", "a marker"),
    ("backup/s3/new_backup.rs", "drop", "an unfinished backup, and its marker"),
    ("backup/s3/trial.rs", "run", "its own object"),
    ("backup/store/files.rs", "remove_partial", "an unfinished backup"),
    ("backup/store/files.rs", "unmark_restoring", "a marker"),
    ("backup/trial.rs", "try_directory", "the files of the trial"),
    ("forwarded_attachments/lifecycle.rs", "end", "a socket and a marker"),
    ("pools/directory.rs", "set_up", "a temporary marker"),
    ("pools/directory.rs", "unmark", "the pool's marker"),
    ("pools/directory.rs", "remove_partial", "an unfinished disk"),
    ("pools/directory.rs", "release_unwritten", "extents without data"),
    ("pools/lvm.rs", "remove_partial", "an unfinished disk"),
    ("restores/marker.rs", "set", "a marker"),
    ("snapshot_store/file.rs", "create", "a partial header"),
    ("snapshot_store/file.rs", "open", "a torn record"),
    ("snapshot_store/file.rs", "append", "a partial record"),
    ("snapshots/scrub_records.rs", "write_file", "records of deleted parts"),
    ("volumes/file_system.rs", "detach_format_device", "a link"),
    ("volumes/files.rs", "remove", "a file of the state directory"),
    ("volumes/former_copies.rs", "update_marker", "a marker"),
];

#[test]
fn data_is_destroyed_only_with_a_permit() {
    let files = FOLDERS.iter().flat_map(|folder| sources(folder, "rs"));
    assert_clean(files.filter(|(path, _)| !path.contains("/tests")).collect(), without_permit);
}

#[test]
fn deletion_without_a_permit_is_found() {
    let text = "fn a(disk: &Permit<Disk>) {\nremove_file(disk)\n}\nfn b() {\nlvm(\"lvremove\");\nremove_files()\n}";
    assert_eq!(lines(without_permit("src/backup/a.rs", text)), [5, 6]);
}

fn without_permit(path: &str, text: &str) -> Vec<Violation> {
    let (code, mut is_allowed, mut found) = (code_of(text), false, Vec::new());
    for (number, line) in (1..).zip(without_tests(&code).lines()) {
        if let Some((_, rest)) = without_strings(line).split_once("fn ") {
            let name = rest.split(|c| !is_word(c)).next().unwrap_or_default();
            is_allowed = DESTRUCTIVE.contains(&name) || EXEMPT.iter().any(|it| path.ends_with(it.0) && name == it.1);
        }
        is_allowed |= line.contains("Permit<");
        if let Some(word) = DESTRUCTIVE.iter().find(|word| !is_allowed && has_word(line, word)) {
            found.push(violation(path, number, format!("{word} needs a Permit from `destruction::permit`")));
        }
    }
    found
}
