//! Runs random commands on volumes, snapshots, schedules and backups against a model of what must still exist, with
//! clients attached and nodes failing. After each step it reads all volumes and snapshots back.
//!
//! `SHIMAI_CLUSTER_SEED` chooses the seed, and `SHIMAI_CLUSTER_STEPS` the number of steps.

mod actions;

use crate::crash_rig::env_number;
use crate::harness::cluster::is_idle;
use crate::harness::load::Rng;
use crate::harness::nbd::Nbd;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::lab::{WAIT_TIMEOUT, spawn_with_input};
use crate::volume_lab::{ALL_NAMES, VolumeLab, items};
use serde_json::Value;
use shimai::model::state::DiskState;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

const NODES: usize = 4;
const BLOCK_BYTES: usize = 256 << 10;

/// For each block, the byte that fills it.
type Contents = Vec<u8>;

/// What must exist of one volume.
#[derive(Default)]
struct ModelVolume {
    contents: Contents,
    snapshots: BTreeMap<String, Contents>,
    /// The `--keep` of its snapshot schedule.
    keep: Option<usize>,
    /// The directories of the backups that retention must keep, oldest first.
    backups: Vec<String>,
    /// A client that stays connected between steps.
    client: Option<Nbd>,
}

/// The cluster and its model.
struct ModelRun {
    lab: VolumeLab,
    rng: Rng,
    volumes: BTreeMap<&'static str, ModelVolume>,
    /// The backups that must exist by their directory, including those of deleted volumes.
    backups: BTreeMap<String, Contents>,
    /// The node that is down.
    down: Option<usize>,
    /// The volumes as all running nodes list them.
    listed: Value,
    step: u64,
}

#[test]
fn random_commands_destroy_only_what_they_name() {
    let seed = env_number("SHIMAI_CLUSTER_SEED", 1);
    let lab = VolumeLab::with_nodes(NODES);
    let rng = Rng::new(seed);
    let volumes = BTreeMap::new();
    let backups = BTreeMap::new();
    let mut model = ModelRun { lab, rng, volumes, backups, down: None, listed: Value::Null, step: 0 };
    for (name, copies) in [("data", 2), ("logs", 3)] {
        model.create(name, copies);
        model.take_snapshot(name);
        model.back_up(name);
    }
    // Every action has its turn before any is repeated, so that a short run has them all.
    let mut remaining = Vec::new();
    for step in 1..=env_number("SHIMAI_CLUSTER_STEPS", 2 * actions::ALL.len() as u64) {
        if remaining.is_empty() {
            remaining.extend_from_slice(actions::ALL);
        }
        let action = remaining.swap_remove(model.below(remaining.len()));
        println!("seed {seed}, step {step}: {action:?}");
        model.step = step;
        model.perform(action);
        model.check_volumes();
    }
    model.recover();
    model.check_volumes();
    model.check_backups();
    model.lab.nodes.iter_mut().for_each(crate::harness::Node::assert_alive);
}

impl ModelRun {
    fn below(&mut self, limit: usize) -> usize {
        self.rng.below(limit as u64) as usize
    }

    fn choose<T>(&mut self, mut all: Vec<T>) -> Option<T> {
        (!all.is_empty()).then(|| all.swap_remove(self.below(all.len())))
    }

    fn running(&self) -> Vec<usize> {
        (0..NODES).filter(|side| self.down != Some(*side)).collect()
    }

    fn volume(&mut self, name: &str) -> &mut ModelVolume {
        self.volumes.get_mut(name).expect("the model has the volume")
    }

    /// The entry of a volume in the list, or null.
    fn entry(&self, name: &str) -> &Value {
        items(&self.listed).find(|volume| volume["name"] == name).unwrap_or(&Value::Null)
    }

    fn copies(&self, name: &str) -> Vec<usize> {
        items(&self.entry(name)["copies"]).map(|copy| side_of(&copy["node"])).collect()
    }

    /// The listed snapshots of a volume that the model does not have.
    fn new_snapshots(&self, name: &str) -> Vec<String> {
        let names = items(&self.entry(name)["snapshots"]).map(|it| text(&it["name"]).to_owned());
        names.filter(|it| !self.volumes[name].snapshots.contains_key(it)).collect()
    }

    /// Runs a command on a random node, and returns whether it has taken effect, which `is_done` reads from the list.
    ///
    /// Sometimes a daemon is killed meanwhile. The command may fail only then, or while a node is down.
    fn command(&mut self, line: &str, is_done: impl Fn(&Self) -> bool) -> bool {
        let side = self.choose(self.running()).expect("a node runs");
        println!("  {}: {line}", ALL_NAMES[side]);
        if self.down.is_none() {
            self.lab.ok(side, "wait");
        }
        let mut child = spawn_with_input(self.lab.node(side), &line.split(' ').collect::<Vec<_>>(), "");
        let has_crash = self.step > 0 && self.down.is_none() && self.below(6) == 0;
        if has_crash {
            let victim = self.below(NODES);
            crate::pause(Duration::from_millis(self.rng.below(600)));
            self.lab.kill(victim);
            self.lab.start(victim, None);
        }
        until(line, 3 * WAIT_TIMEOUT, || child.try_wait().expect("it is a child").ok_or("it is still running"));
        let output = child.wait_with_output().expect("it has ended");
        print!("{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() || has_crash || self.down.is_some(), "{line} has failed without a fault");
        if !output.status.success() {
            // An entry that the failed command has proposed is committed before these, or never.
            self.lab.wait_for_members();
            let barrier = format!("schedule create {} verify --every {}h", self.other_volume(line), 100 + self.step);
            self.lab.wait_for_output(side, &barrier, "the verify schedule");
        }
        if line.starts_with("node evacuate") {
            // An evacuation outlives the daemon that has begun it.
            until("the evacuation ends", 3 * WAIT_TIMEOUT, || {
                let listed = self.lab.ok(side, "operation list");
                let is_running = |row: &str| row.contains("node evacuate") && row.contains("  running  ");
                if listed.lines().any(is_running) { Err(listed) } else { Ok(()) }
            });
        }
        self.settle();
        let is_done = is_done(self);
        assert!(is_done || !output.status.success(), "{line} has succeeded without effect: {}", self.listed);
        assert!(!is_done || output.status.success() || has_crash, "{line} has failed, but taken effect");
        is_done
    }

    /// A volume that the command does not delete.
    fn other_volume(&self, line: &str) -> &'static str {
        let is_kept = |name: &&str| !line.starts_with(&format!("volume delete {name}"));
        self.volumes.keys().copied().find(is_kept).expect("the last volume is never deleted")
    }

    /// Starts the node that is down.
    fn recover(&mut self) {
        if let Some(side) = self.down.take() {
            self.lab.start(side, None);
            self.lab.wait_for_members();
            self.settle();
        }
    }

    /// Waits until no work is in progress and the running nodes agree, and stores their list of volumes.
    fn settle(&mut self) {
        self.listed = until("the cluster is idle", 2 * WAIT_TIMEOUT, || {
            let views = self.running().into_iter().map(|side| self.lab.view(side)).collect::<Result<Vec<_>, _>>()?;
            if self.down.is_none() {
                self.lab.check_idle()?;
            }
            let volumes = &views[0]["volumes"];
            let is_agreed = views.iter().all(|view| view["volumes"] == *volumes && view["is-stale"] == false);
            let is_settled = is_agreed && items(volumes).all(|volume| self.is_settled(volume));
            if is_settled { Ok(volumes.clone()) } else { Err(volumes.to_string()) }
        });
    }

    fn is_settled(&self, volume: &Value) -> bool {
        let is_copy_settled = |copy: &Value| {
            let side = side_of(&copy["node"]);
            if self.down == Some(side) {
                return copy["is-online"] == false && copy["is-in-sync"] == false;
            }
            let status = self.lab.status(side, text(&volume["name"]));
            let is_current = status.is_ok_and(|it| is_idle(&it) && it.volumes[0].disk == DiskState::UpToDate);
            is_current && copy["is-in-sync"] == true && copy["is-leaving"].is_null() && copy["replaced-by"].is_null()
        };
        let is_snapshot_settled = |snapshot: &Value| {
            let has_copy = |node: &Value| items(&volume["copies"]).any(|copy| copy["node"] == *node);
            let has_followed = items(&snapshot["nodes"]).all(has_copy) && snapshot["copying-to"][0].is_null();
            snapshot["is-ready"] == true && (has_followed || self.down.is_some())
        };
        matches!(text(&volume["state"]), "ready" | "degraded")
            && items(&volume["copies"]).all(is_copy_settled)
            && items(&volume["snapshots"]).all(is_snapshot_settled)
            && items(&volume["schedules"]).all(|schedule| schedule["running-on"].is_null())
    }

    /// Reads each volume through its Primary, through its client and from its disks, and each snapshot on all its nodes.
    fn check_volumes(&mut self) {
        self.settle();
        let names: Vec<_> = self.volumes.keys().copied().collect();
        assert_eq!(items(&self.listed).map(|volume| text(&volume["name"])).collect::<Vec<_>>(), names);
        for name in names {
            self.has_client(name);
            let volume = &self.volumes[name];
            let entry = self.entry(name);
            assert_eq!(self.read(name, || self.lab.primary(name)), volume.contents, "{name}");
            for copy in items(&entry["copies"]).filter(|copy| copy["is-online"] == true) {
                let disk = fs::read(text(&copy["path"])).expect("the disk exists");
                assert_eq!(contents_of(&disk[..volume.contents.len() * BLOCK_BYTES]), volume.contents, "{copy}");
            }
            assert_eq!(self.new_snapshots(name), [""; 0], "{name} has snapshots that should not exist");
            for (snapshot, contents) in &volume.snapshots {
                let export = format!("{name}@{snapshot}");
                let listed = items(&entry["snapshots"]).filter(|it| it["name"] == *snapshot);
                let nodes: Vec<_> = listed.flat_map(|it| items(&it["nodes"])).map(side_of).collect();
                assert!(!nodes.is_empty(), "{export} is lost: {entry}");
                for side in nodes.into_iter().filter(|side| self.down != Some(*side)) {
                    assert_eq!(self.read(&export, || side), *contents, "{export} on {}", ALL_NAMES[side]);
                }
            }
        }
    }

    /// Whether the volume's client is still connected. If it is, it must read the model's data.
    fn has_client(&mut self, name: &str) -> bool {
        let volume = self.volume(name);
        match volume.client.as_mut().map(|client| client.read(0, client.bytes as u32)) {
            Some(Ok(data)) => assert!(volume.contents.starts_with(&contents_of(&data)), "the client of {name}"),
            _ => volume.client = None,
        }
        volume.client.is_some()
    }

    fn read(&self, export: &str, side: impl Fn() -> usize) -> Contents {
        contents_of(&until(&format!("{export} is read"), WAIT_TIMEOUT, || {
            let mut client = Nbd::open(&self.lab.socket(side(), export), export)?;
            client.read(0, client.bytes as u32)
        }))
    }

    fn check_backups(&self) {
        let raw = self.lab.scratch().join("raw");
        for (directory, contents) in &self.backups {
            run(tool("qemu-img").args(["convert", &format!("{directory}/volume-0.qcow2")]).arg(&raw));
            assert_eq!(contents_of(&fs::read(&raw).expect("it was just written")), *contents, "{directory}");
        }
    }
}

fn contents_of(data: &[u8]) -> Contents {
    let fill = |block: &[u8]| {
        assert!(block[1..] == block[..block.len() - 1], "a block has a mixture of old and new data");
        block[0]
    };
    data.chunks(BLOCK_BYTES).map(fill).collect()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("it is text")
}

fn side_of(node: &Value) -> usize {
    ALL_NAMES.iter().position(|name| node == name).expect("it is a node of the lab")
}
