//! In the daemon and the code of snapshots and backups, only a function with a `Permit` deletes, overwrites or formats anything.

use crate::repository::{Violation, assert_clean, lines, sources, violation};
use crate::rust_text::{code_of, has_word, imports, is_word, without_strings, without_tests};

const FOLDERS: &[&str] = &[
    "src/backup",
    "src/cli/backup",
    "src/pool_disks",
    "src/snapshot_chain",
    "src/daemon",
    "src/engine/disk/snapshot_store",
];

/// The calls and programs that destroy data. A function that has one of these names is checked at its callers.
const DESTRUCTIVE: &[&str] = &[
    "remove_file",
    "remove_dir_all",
    "unlink",
    "set_len",
    "ftruncate",
    "truncate(true)",
    "File::create",
    "fs::write",
    "fs::rename",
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
    "discard_directory",
];

/// The calls that destroy no finished data: the end of the path, the function, its one kind of call, and what that destroys.
///
/// To rename a file with data, use `io::files::rename_to_unused`, which replaces nothing.
const EXEMPT: &[(&str, &str, &str, &str)] = &[
    ("backup/import/tree/copy.rs", "copy_file", "set_len", "nothing: the file is new, and grows"),
    ("backup/s3/mod.rs", "clean_up", "client.delete", "a marker"),
    ("backup/s3/mod.rs", "unmark_restoring", "client.delete", "a marker"),
    ("backup/s3/new_backup.rs", "drop", "client.delete", "an unfinished backup, and its marker"),
    ("backup/s3/trial.rs", "run", "client.delete", "its own object"),
    ("backup/store/files.rs", "clear_partial", "fs::rename", "nothing: the new name is random"),
    ("backup/store/files.rs", "commit", "fs::rename", "at most an empty directory"),
    ("backup/store/files.rs", "lock", "discard_directory", "an unfinished backup"),
    ("backup/store/files.rs", "remove_if_empty", "remove_file", "the lock and the note of a directory without backups"),
    ("backup/store/files.rs", "remove_partial", "remove_dir_all", "an index of an unfinished backup"),
    ("backup/store/files.rs", "remove_partial", "remove_file", "an unfinished backup"),
    ("backup/store/files.rs", "unmark_restoring", "remove_file", "a marker"),
    ("backup/store/lease.rs", "acquire", "remove_file", "the lock file of a failed writer"),
    ("backup/trial.rs", "try_directory", "remove_dir_all", "the files of the trial"),
    ("backup/trial.rs", "write_and_read", "fs::rename", "nothing: the directory is new"),
    ("devices/requests.rs", "drop", "remove_file", "a socket"),
    ("devices/resume.rs", "give_up", "remove_file", "the record of a promotion in the run directory"),
    ("devices/resume.rs", "prepare", "remove_dir_all", "the markers of the previous daemon's sync witnesses"),
    ("devices/resume.rs", "remove", "remove_file", "the handover file"),
    ("devices/resume.rs", "write", "fs::write", "the handover file"),
    ("forwarded_attachments/lifecycle.rs", "end", "remove_file", "a socket and a marker"),
    ("forwarded_attachments/stamp_file.rs", "create", "fs::write", "a marker"),
    ("host/crash_point.rs", "crash_point", "remove_file", "the trigger of a test"),
    ("host/instance_lock.rs", "drop", "remove_file", "a socket"),
    ("host/instance_lock.rs", "take_instance_lock", "set_len", "the process id in the lock file"),
    ("member/member_backup.rs", "remove", "remove_file", "the second copy of the credentials"),
    ("member/member_name.rs", "publish", "remove_file", "the name in the run directory"),
    ("member/member_recovery.rs", "probe", "remove_file", "its own file"),
    ("member/mod.rs", "prepare", "remove_file", "the end mark and the spare credentials of an absent log"),
    ("pools/directory.rs", "set_up", "remove_if_present", "a temporary marker"),
    ("pools/directory.rs", "unmark", "remove_if_present", "the pool's marker"),
    ("pools/directory.rs", "remove_partial", "remove_files", "an unfinished disk"),
    ("pools/directory.rs", "release_unwritten", "FALLOC_FL_PUNCH_HOLE", "extents without data"),
    ("pools/lvm.rs", "remove_partial", "remove_volumes", "an unfinished disk"),
    ("resources/timeouts.rs", "mark", "fs::write", "a marker"),
    ("resources/timeouts.rs", "mark", "remove_file", "a marker"),
    ("restores/imports/mod.rs", "serve", "remove_file", "a socket"),
    ("restores/imports/mod.rs", "serve_device", "remove_file", "the link to a removed device"),
    ("restores/marker.rs", "set_file", "remove_file", "a marker"),
    ("restores/remote.rs", "drop", "remove_file", "a socket"),
    ("snapshot_chain/file.rs", "zero", "FALLOC_FL_PUNCH_HOLE", "blocks of a deleted snapshot or a partial file"),
    ("snapshot_store/file.rs", "create", "remove_file", "a partial header"),
    ("snapshot_store/file.rs", "open", "set_len", "a torn record"),
    ("snapshot_store/file.rs", "append", "set_len", "a partial record"),
    ("snapshot_store/scan.rs", "mark_unusable", "fs::rename", "an earlier unusable file with that number"),
    ("snapshots/scrub_records.rs", "write_file", "remove_file", "records of deleted parts"),
    ("volumes/file_system.rs", "detach_format_device", "remove_dir_all", "a link"),
    ("volumes/files.rs", "remove", "remove_file", "a file of the state directory"),
    ("volumes/files.rs", "uninstall", "fs::rename", "an earlier kept definition"),
    ("volumes/former_copies.rs", "update_marker", "remove_file", "a marker"),
];

/// A destructive call in a function without a `Permit`.
struct Call {
    line: usize,
    function: String,
    word: &'static str,
}

impl Call {
    fn matches(&self, path: &str, (file, function, word, _): &(&str, &str, &str, &str)) -> bool {
        path.ends_with(file) && self.function == *function && self.word == *word
    }
}

#[test]
fn data_is_destroyed_only_with_a_permit() {
    assert_clean(checked_files(), without_permit);
}

#[test]
fn each_exemption_names_a_call_that_exists() {
    let files = checked_files();
    let calls: Vec<_> = files.iter().map(|(path, text)| (path, calls_without_permit(text))).collect();
    let is_used = |exemption| calls.iter().any(|(path, calls)| calls.iter().any(|call| call.matches(path, exemption)));
    let unused: Vec<_> = EXEMPT.iter().filter(|exemption| !is_used(exemption)).collect();
    assert!(unused.is_empty(), "remove these from EXEMPT: {unused:?}");
}

#[test]
fn deletion_without_a_permit_is_found() {
    let text = "fn a(disk: &Permit<Disk>) {\nremove_file(disk)\n}\nfn b() {\nlvm(\"lvremove\");\nremove_files()\n}";
    assert_eq!(lines(without_permit("src/backup/a.rs", text)), [5, 6]);
}

#[test]
fn overwriting_is_found_also_where_another_call_is_exempt() {
    let text =
        "use std::fs::{self, rename};\nfn probe() {\nfs::remove_file(a);\nstd::fs::write(a, b);\nfs::rename(a, b)\n}";
    assert_eq!(lines(without_permit("src/daemon/member/member_recovery.rs", text)), [1, 4, 5]);
}

fn checked_files() -> Vec<(String, String)> {
    FOLDERS.iter().flat_map(|folder| sources(folder, "rs")).filter(|(path, _)| !path.contains("/tests")).collect()
}

fn without_permit(path: &str, text: &str) -> Vec<Violation> {
    let mut calls = calls_without_permit(text);
    calls.retain(|call| !EXEMPT.iter().any(|exemption| call.matches(path, exemption)));
    let describe = |call: &Call| format!("{} needs a Permit from `destruction::permit`", call.word);
    calls.iter().map(|call| violation(path, call.line, describe(call))).collect()
}

fn calls_without_permit(text: &str) -> Vec<Call> {
    let code = code_of(text);
    let code = without_tests(&code);
    // This also finds a name in an import group.
    let from_fs = imports(code, "std::fs::");
    let mut function = String::new();
    let mut is_allowed = false;
    let mut found = Vec::new();
    for (number, line) in (1..).zip(code.lines()) {
        if let Some((_, rest)) = without_strings(line).split_once("fn ") {
            function = rest.chars().take_while(|c| is_word(*c)).collect();
            is_allowed = DESTRUCTIVE.contains(&function.as_str());
        }
        is_allowed |= line.contains("Permit<");
        let is_imported = |word: &str| {
            from_fs.iter().any(|it| it.line == number && word.strip_prefix("fs::") == Some(it.path.as_str()))
        };
        let words =
            DESTRUCTIVE.iter().copied().filter(|word| !is_allowed && (has_word(line, word) || is_imported(word)));
        found.extend(words.map(|word| Call { line: number, function: function.clone(), word }));
    }
    found
}
