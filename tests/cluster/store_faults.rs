//! Faults of a member's state directory, for the tests of the store and for the random-fault tests.

use crate::harness::load::Rng;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use std::fs;
use std::path::PathBuf;

/// Room for a log just before its compaction, the next log and a snapshot, with the values that these tests write.
const STATE_DIRECTORY_SIZE: &str = "size=48m";

/// The files of a member. `snapshot` and `authority.key` do not always exist.
pub(crate) const FILES: [&str; 9] = [
    "log",
    "log-end",
    "snapshot",
    "listen.json",
    "member.key",
    "member.pem",
    "authority.pem",
    "authority.key",
    "identity-backup.json",
];

/// What happens to one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    Truncated,
    Removed,
    FlippedBit,
}

impl Damage {
    pub(crate) const ALL: [Self; 3] = [Self::Truncated, Self::Removed, Self::FlippedBit];

    /// Damages a file in place, if it exists.
    pub(crate) fn apply(self, path: &std::path::Path, rng: &mut Rng) {
        use std::os::unix::fs::FileExt;
        let Ok(file) = fs::File::options().read(true).write(true).open(path) else { return };
        let offset = rng.below(file.metadata().expect("the file is open").len().max(1));
        println!("{}: {self:?} at byte {offset}", path.display());
        let mut byte = [0];
        let damaged = match self {
            Self::Truncated => file.set_len(offset),
            Self::Removed => fs::remove_file(path),
            Self::FlippedBit => {
                file.read_at(&mut byte, offset).and_then(|_| file.write_all_at(&[byte[0] ^ 0x80], offset))
            }
        };
        damaged.expect("the file is ours");
    }
}

/// A small file system under each member's state directory.
pub(crate) struct StateDirectories([PathBuf; 3]);

impl StateDirectories {
    /// Mounts them. No daemon may run yet.
    pub(crate) fn mount(lab: &Lab) -> Self {
        let paths = lab.nodes.each_ref().map(|node| node.dir.join("state"));
        for path in &paths {
            // `create-md` has already written there.
            let before = path.with_extension("before");
            fs::rename(path, &before).and_then(|()| fs::create_dir(path)).expect("the directory is writable");
            run(tool("mount").args(["-t", "tmpfs", "-o", STATE_DIRECTORY_SIZE, "tmpfs"]).arg(path));
            run(tool("cp").arg("-a").arg(before.join(".")).arg(path));
        }
        Self(paths)
    }

    /// Uses up the free space. The log keeps the space that it has reserved.
    pub(crate) fn fill(&self, side: usize) {
        println!("{} is full", self.0[side].display());
        let mut filler = fs::File::create(self.0[side].join("filler")).expect("the directory is writable");
        let error = std::io::copy(&mut std::io::repeat(1), &mut filler).expect_err("the file system is finite");
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    }

    pub(crate) fn free(&self, side: usize) {
        fs::remove_file(self.0[side].join("filler")).expect("it was filled");
    }

    /// The daemon must not run: a file system with files open for writing cannot become read-only.
    pub(crate) fn set_read_only(&self, side: usize, is_read_only: bool) {
        run(tool("mount").args(["-o", if is_read_only { "remount,ro" } else { "remount,rw" }]).arg(&self.0[side]));
    }
}

impl Drop for StateDirectories {
    fn drop(&mut self) {
        for path in &self.0 {
            let _ = tool("umount").arg("--lazy").arg(path).status();
        }
    }
}

/// The directory of a member's store and credentials.
pub(crate) fn store_of(lab: &Lab, side: usize) -> PathBuf {
    lab.nodes[side].dir.join("state/cluster")
}

/// Writes more to the log than a member has reserved, through the daemon of `side`. Changes may be refused meanwhile.
pub(crate) fn exhaust_reserve(lab: &Lab, side: usize) {
    for round in 0..6 {
        let values = ["a", "b"].map(|name| format!("{name}={round}{}", "x".repeat(100 << 10)));
        lab.nodes[side].shimai(&["--timeout", "3", "node", "attribute", "alpha", &values[0], &values[1]]);
    }
}

/// Waits until every member has its vote, and its files would survive a restart. Restarts a node that is fenced meanwhile.
pub(crate) fn wait_for_votes(lab: &mut Lab, members: usize) {
    for side in 0..members {
        until("the member has its vote and all its files", WAIT_TIMEOUT, || {
            lab.restart_stopped();
            let votes = lab.nodes[side].shimai(&["quorum", "status"]);
            if !votes.out.contains(&format!("{members} of {members}")) {
                return Err(votes.out + &votes.err);
            }
            let read = |name: &str| fs::read_to_string(store_of(lab, side).join(name)).unwrap_or_default();
            let backup: serde_json::Value = serde_json::from_str(&read("identity-backup.json")).unwrap_or_default();
            let files = backup["files"].as_object().filter(|files| files.len() >= 4).ok_or("there is no backup")?;
            let is_restored = files.iter().all(|(name, text)| text.as_str() == Some(&read(name)));
            let notes: serde_json::Value = serde_json::from_str(&read("listen.json")).unwrap_or_default();
            let knows_others = notes["others"].as_array().is_some_and(|others| others.len() == members - 1);
            let has_log = ["log", "log-end"].iter().all(|name| store_of(lab, side).join(name).exists());
            if is_restored && knows_others && has_log {
                Ok(())
            } else {
                Err("a file is missing or out of date".to_owned())
            }
        });
    }
}

/// A fault of one member's store that needs no file system of its own.
pub(crate) fn damage_store(lab: &mut Lab, side: usize, is_at_start: bool, rng: &mut Rng) {
    if is_at_start {
        lab.kill(side);
    }
    let name = if rng.below(2) == 0 { "log" } else { FILES[rng.below(FILES.len() as u64) as usize] };
    if !is_at_start && rng.below(4) == 0 {
        println!("the store of {} is removed", lab.nodes[side].name);
        // The daemon may recreate a file before the directory is empty.
        let _ = fs::remove_dir_all(store_of(lab, side));
    } else {
        Damage::ALL[rng.below(3) as usize].apply(&store_of(lab, side).join(name), rng);
    }
}
