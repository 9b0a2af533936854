//! The steps of the model test, each with its effect on the model.

use super::{BLOCK_BYTES, Contents, ModelRun, ModelVolume, NODES, text};
use crate::harness::nbd::Nbd;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{ALL_NAMES, items};
use std::ops::Range;

const VOLUME_NAMES: [&str; 3] = ["data", "logs", "mail"];
const BLOCKS_PER_MIB: usize = (1 << 20) / BLOCK_BYTES;
const BACKUPS_KEPT: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Grow,
    Snapshot,
    DeleteSnapshot,
    Rollback,
    Clone,
    Recreate,
    ReplaceCopy,
    ReplaceDisk,
    Evacuate,
    Schedule,
    Backup,
    Restore,
    KillNode,
}

pub(super) const ALL: &[Action] = &[
    Action::Grow,
    Action::Snapshot,
    Action::DeleteSnapshot,
    Action::Rollback,
    Action::Clone,
    Action::Recreate,
    Action::ReplaceCopy,
    Action::ReplaceDisk,
    Action::Evacuate,
    Action::Schedule,
    Action::Backup,
    Action::Restore,
    Action::KillNode,
];

impl ModelRun {
    /// Writes to a random volume, and then performs the action on it.
    pub(super) fn perform(&mut self, action: Action) {
        if self.below(3) == 0 {
            self.recover();
        }
        let name = self.choose(self.volumes.keys().copied().collect()).expect("the last volume is never deleted");
        let block = self.below(self.volumes[name].contents.len() - 1);
        self.write(name, block..block + 2);
        if self.below(2) == 0 {
            self.volume(name).client = Some(self.lab.open(self.lab.primary(name), name));
        }
        match action {
            Action::Grow => self.grow(name),
            Action::Snapshot => self.take_snapshot(name),
            Action::DeleteSnapshot => self.delete_snapshot(name),
            Action::Rollback => self.roll_back(name),
            Action::Clone => self.clone_snapshot(name),
            Action::Recreate => {
                if let Some(name) = self.free_name(name) {
                    let copies = 2 + self.below(2);
                    self.create(name, copies);
                }
            }
            Action::ReplaceCopy => self.replace_copy(name),
            Action::ReplaceDisk => self.replace_disk(name),
            Action::Evacuate => self.evacuate(name),
            Action::Schedule => self.run_schedule(name),
            Action::Backup => (0..=BACKUPS_KEPT).for_each(|_| self.back_up(name)),
            Action::Restore => self.restore(name),
            Action::KillNode => {
                self.recover();
                let side = self.below(NODES);
                self.lab.kill(side);
                self.down = Some(side);
                self.lab.wait_for_members();
            }
        }
    }

    fn write(&mut self, name: &str, blocks: Range<usize>) {
        let byte = 1 + self.below(255) as u8;
        until(&format!("{name} is written"), WAIT_TIMEOUT, || {
            let mut client = Nbd::open(&self.lab.socket(self.lab.primary(name), name), name)?;
            client.write((blocks.start * BLOCK_BYTES) as u64, &vec![byte; blocks.len() * BLOCK_BYTES])?;
            client.flush()
        });
        self.volume(name).contents[blocks].fill(byte);
    }

    /// If the volume has a client, asserts that a destructive command is refused, and then disconnects the client.
    fn disconnect_after_refusal(&mut self, name: &str, line: &str) {
        if self.has_client(name) {
            let error = self.lab.refused(self.lab.primary(name), line);
            assert!(error.contains("is in use") || self.down.is_some(), "{line}: {error}");
            assert!(self.has_client(name), "the refused {line} has disconnected the client");
            self.volume(name).client = None;
        }
        until(&format!("{name} is closed"), WAIT_TIMEOUT, || {
            let is_open = self.lab.status(self.lab.primary(name), name)?.volumes[0].open;
            if is_open { Err("it is open".to_owned()) } else { Ok(()) }
        });
    }

    pub(super) fn create(&mut self, name: &'static str, copies: usize) {
        self.add(name, &format!("volume create {name} --size 2M --copies {copies}"), vec![0; 2 * BLOCKS_PER_MIB]);
    }

    fn add(&mut self, name: &'static str, line: &str, contents: Contents) {
        if self.command(line, |it| !it.entry(name).is_null()) {
            self.volumes.insert(name, ModelVolume { contents, ..ModelVolume::default() });
        }
    }

    /// Deletes the volume of this name if there is one, and returns the name. For the last volume it returns another.
    fn free_name(&mut self, name: &'static str) -> Option<&'static str> {
        if self.volumes.len() == 1 || !self.volumes.contains_key(name) {
            return VOLUME_NAMES.into_iter().find(|name| !self.volumes.contains_key(name));
        }
        let line = format!("volume delete {name} --yes");
        self.disconnect_after_refusal(name, &line);
        self.command(&line, |it| it.entry(name).is_null()).then(|| {
            self.volumes.remove(name);
            name
        })
    }

    fn grow(&mut self, name: &str) {
        let old = self.volumes[name].contents.len();
        let new = old + BLOCKS_PER_MIB;
        let line = format!("volume grow {name} --size {}M", new / BLOCKS_PER_MIB);
        if self.command(&line, |it| it.entry(name)["size"] == new * BLOCK_BYTES) {
            self.volume(name).contents.resize(new, 0);
            self.write(name, old..new);
        }
    }

    /// Adds the snapshots that are new in the list to the model, with the volume's present contents.
    fn record_new_snapshots(&mut self, name: &str) {
        for snapshot in self.new_snapshots(name) {
            let volume = self.volume(name);
            volume.snapshots.insert(snapshot, volume.contents.clone());
        }
    }

    pub(super) fn take_snapshot(&mut self, name: &str) {
        if self.command(&format!("snapshot create {name} s{}", self.step), |it| it.new_snapshots(name).len() == 1) {
            self.record_new_snapshots(name);
        }
    }

    /// Chooses a snapshot, after taking one if the volume has none.
    fn choose_snapshot(&mut self, name: &str) -> Option<(String, Contents)> {
        if self.volumes[name].snapshots.is_empty() {
            self.take_snapshot(name);
            self.write(name, 0..1);
        }
        self.choose(self.volumes[name].snapshots.clone().into_iter().collect())
    }

    fn delete_snapshot(&mut self, name: &str) {
        let Some((snapshot, _)) = self.choose_snapshot(name) else { return };
        let is_gone = |it: &Self| items(&it.entry(name)["snapshots"]).all(|listed| listed["name"] != snapshot);
        if self.command(&format!("snapshot delete {name} {snapshot}"), is_gone) {
            self.volume(name).snapshots.remove(&snapshot);
        }
    }

    fn roll_back(&mut self, name: &str) {
        let Some((snapshot, contents)) = self.choose_snapshot(name) else { return };
        let line = format!("snapshot rollback {name} {snapshot} --yes");
        self.disconnect_after_refusal(name, &line);
        if self.command(&line, |it| it.new_snapshots(name).len() == 1) {
            self.record_new_snapshots(name);
            self.volume(name).contents = contents;
        }
    }

    fn clone_snapshot(&mut self, name: &str) {
        let Some((snapshot, contents)) = self.choose_snapshot(name) else { return };
        let other = self.choose(VOLUME_NAMES.into_iter().filter(|other| *other != name).collect());
        if let Some(clone) = other.and_then(|other| self.free_name(other)) {
            let copies = 2 + self.below(2);
            self.add(clone, &format!("volume clone {name}@{snapshot} {clone} --copies {copies}"), contents);
        }
    }

    /// The node whose copy an operator would move: the one that is down, or else any.
    fn choose_copy(&mut self, name: &str) -> usize {
        let copies = self.copies(name);
        self.down.filter(|side| copies.contains(side)).or_else(|| self.choose(copies)).expect("it has a copy")
    }

    fn replace_copy(&mut self, name: &str) {
        let old = self.choose_copy(name);
        let copies = self.copies(name);
        let new = self.choose((0..NODES).filter(|side| !copies.contains(side)).collect()).expect("a node is spare");
        let line = format!("volume replace-copy {name} {} {}", ALL_NAMES[old], ALL_NAMES[new]);
        self.command(&line, |it| !it.copies(name).contains(&old));
        assert_eq!(self.copies(name).len(), copies.len());
    }

    fn replace_disk(&mut self, name: &str) {
        let index = self.below(self.copies(name).len());
        let old = self.entry(name)["copies"][index].clone();
        let line = format!("volume replace-disk {name} {}", text(&old["node"]));
        self.command(&line, |it| it.entry(name)["copies"][index]["path"] != old["path"]);
    }

    fn evacuate(&mut self, name: &str) {
        let side = self.down.unwrap_or_else(|| self.choose_copy(name));
        let is_empty = |it: &Self| it.volumes.keys().all(|name| !it.copies(name).contains(&side));
        self.command(&format!("node evacuate {}", ALL_NAMES[side]), is_empty);
    }

    /// Lets the snapshot schedule run at least twice. Only the first command for a volume gives `--keep`.
    fn run_schedule(&mut self, name: &str) {
        let side = self.running()[0];
        let line = format!("schedule create {name} snapshot");
        let keep = self.volumes[name].keep.unwrap_or_else(|| 1 + self.below(4));
        if self.volume(name).keep.replace(keep).is_none() {
            self.lab.ok(side, &format!("{line} --every 300d --keep {keep}"));
        }
        self.lab.ok(side, &format!("{line} --every 1s"));
        let schedule = || self.lab.volume(name).expect("the volume exists")["schedules"][0].clone();
        for _ in 0..2 {
            let before = schedule();
            until("the schedule has another success", WAIT_TIMEOUT, || {
                let now = schedule();
                if now["last-success"] == before["last-success"] { Err(now) } else { Ok(()) }
            });
        }
        self.lab.ok(side, &format!("{line} --every 300d"));
        self.settle();
        assert!(self.new_snapshots(name).len() >= keep.min(2), "{}", self.entry(name));
        self.record_new_snapshots(name);
        let snapshots = &mut self.volume(name).snapshots;
        let expired: Vec<_> = snapshots.keys().rev().filter(|it| it.starts_with("auto-")).skip(keep).cloned().collect();
        snapshots.retain(|snapshot, _| !expired.contains(snapshot));
    }

    pub(super) fn back_up(&mut self, name: &str) {
        self.write(name, 1..2);
        let online = self.copies(name).into_iter().filter(|side| self.down != Some(*side)).collect();
        let side = self.choose(online).expect("a copy is online");
        let output =
            self.lab.ok(side, &format!("backup --keep {BACKUPS_KEPT} {name} {}", self.lab.scratch().display()));
        let directory = output.split_once(": ").expect("the output begins with the directory").0;
        self.backups.insert(directory.into(), self.volumes[name].contents.clone());
        let kept = &mut self.volume(name).backups;
        kept.push(directory.into());
        if kept.len() > BACKUPS_KEPT {
            let expired = kept.remove(0);
            self.backups.remove(&expired);
        }
    }

    /// Restores any backup that fits, also one of another volume or of a deleted one.
    fn restore(&mut self, name: &str) {
        let blocks = self.volumes[name].contents.len();
        let fitting = self.backups.clone().into_iter().filter(|(_, contents)| contents.len() <= blocks).collect();
        let Some((directory, contents)) = self.choose(fitting) else { return };
        let line = format!("restore --yes {name} {directory}");
        self.disconnect_after_refusal(name, &line);
        self.lab.ok(self.lab.primary(name), &line);
        self.settle();
        self.record_new_snapshots(name);
        self.volume(name).contents[..contents.len()].copy_from_slice(&contents);
    }
}
