//! A guest under libvirt verifies its disk through live migrations, moves and power cuts: `cargo xtask full guests`.
//!
//! alpha and bravo are the hypervisors. `SHIMAI_GUEST_MIGRATIONS` and `SHIMAI_GUEST_FAULTS` set the counts of each test.

pub(crate) mod guest;
mod rates;

use self::guest::{BLOCKS, FILES, Reports};
use crate::doc_cluster::{block, commands, section};
use crate::harness::tools::find;
use crate::harness::wait::{LONG, until};
use crate::volume_file_systems::Machines;
use crate::volume_lab::ALL_NAMES;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

const GUIDE: &str = include_str!("../../../docs/guide/virtual-machines.md");

/// Where the packages of Debian's backports are unpacked. The libvirt of Debian 12 itself cannot reconnect.
const LIBVIRT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/libvirt");

/// How the guest reaches its disk.
#[derive(Clone, Copy, Debug)]
enum Access {
    /// An export with these options.
    Export(&'static str),
    Attachment,
}

impl Access {
    /// Exports the volume to a host, and returns what the command prints.
    fn export(cluster: &Machines, side: usize, options: &str) -> Value {
        let command = "shimai volume export vm1 --client $(hostname) --credentials /srv/credentials --json";
        serde_json::from_str(&cluster.sh(side, &format!("{command} {options}"))).unwrap()
    }

    /// Gives alpha the disk with the guest's program, and returns its `disk` element.
    fn open(self, cluster: &Machines) -> String {
        let Self::Export(options) = self else {
            cluster.sh(0, "dd if=/srv/vm1.raw of=$(shimai volume attach vm1 --migratable) conv=fsync,nocreat");
            return block(GUIDE, "xml").unwrap().to_owned();
        };
        let printed = Self::export(cluster, 0, options);
        cluster.wait(0, &format!("nbdcopy /srv/vm1.raw {}", printed["uri"]));
        printed["libvirt"].as_str().unwrap().to_owned()
    }

    /// Gives the disk to the other hypervisor too, and returns the options for `virsh migrate`.
    fn before_migration(self, cluster: &Machines, source: usize) -> &'static str {
        let Self::Export(options) = self else {
            cluster.sh(1 - source, "shimai volume attach vm1 --incoming");
            return "";
        };
        let [_, printed] = [source, 1 - source].map(|side| Self::export(cluster, side, &format!("{options} --shared")));
        let name = printed["libvirt"].as_str().unwrap().split('\'').find(|it| it.starts_with("vm1/")).unwrap();
        if cluster.sh(source, "virsh dumpxml vm1").contains(name) {
            return "";
        }
        println!("a QEMU has ended without a disconnect, so the export name is now {name}");
        cluster.sh(source, &format!("virsh dumpxml --migratable vm1 | sed \"s|vm1/id=[^']*|{name}|\" >/srv/next.xml"));
        "--xml /srv/next.xml"
    }

    /// Takes the disk from the hypervisor that is not `host`.
    fn after_migration(self, cluster: &Machines, host: usize) {
        cluster.wait(1 - host, "! pgrep -r R,S,D qemu-system");
        let other = ALL_NAMES[1 - host];
        match self {
            Self::Export(options) => {
                cluster.sh(host, &format!("shimai volume unexport vm1 --client {other}"));
                Self::export(cluster, host, &format!("{options} --exclusive"));
            }
            Self::Attachment => drop(cluster.sh(host, &format!("shimai volume detach vm1 --from {other}"))),
        }
    }
}

fn count(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("the count is a number"))
}

fn with_hypervisors(machines: usize) -> Machines {
    ["libvirtd", "qemu-system-x86_64", "objcopy"].into_iter().for_each(|program| drop(find(program)));
    assert!(Path::new(LIBVIRT).exists(), "libvirt is missing in {LIBVIRT}; run `cargo xtask full guests`");
    let cluster = Machines::with_count(machines);
    (0..2).for_each(|side| drop(cluster.sh(side, &format!("sh {FILES}/start-libvirt.sh {LIBVIRT}"))));
    (0..2).for_each(|side| cluster.wait(side, "cat /run/libvirtd.log; virsh version"));
    cluster.sh(0, &guest::assemble());
    cluster
}

/// How a migration ends, after its target has opened the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Completed,
    Cancelled,
    TargetKilled,
}

/// Migrates the guest. Returns the guest's host.
fn migrate(cluster: &Machines, access: Access, source: usize, outcome: Outcome) -> usize {
    let target = 1 - source;
    let options = access.before_migration(cluster, source);
    let command = format!("virsh migrate --live {options} vm1 qemu+tcp://{}/system", ALL_NAMES[target]);
    let is_cancelled = outcome != Outcome::Completed;
    if is_cancelled {
        // Only the first packets of the memory pass, so the migration cannot finish first.
        let rule = "INPUT -p tcp --dport 49152:49215 -m length --length 200: -j DROP";
        cluster.sh(target, &format!("iptables -w -A {rule}"));
        std::thread::scope(|scope| {
            let migration = scope.spawn(|| cluster.try_sh(source, &command).inspect_err(|error| println!("{error}")));
            cluster.wait(source, "virsh domjobinfo vm1 | grep 'Memory processed'");
            match outcome {
                Outcome::TargetKilled => cluster.sh(target, "kill -KILL $(cat /run/libvirt/qemu/vm1.pid)"),
                _ => cluster.sh(source, "virsh domjobabort vm1"),
            };
            cluster.sh(target, &format!("iptables -w -D {rule}"));
            assert!(migration.join().unwrap().is_err());
        });
    } else {
        cluster.sh(source, &command);
    }
    let host = if is_cancelled { source } else { target };
    access.after_migration(cluster, host);
    host
}

/// Waits until all copies of a volume are in sync, and returns its Primary.
fn primary(cluster: &Machines, volume: &str) -> usize {
    cluster.wait(0, &format!("shimai volume show {volume} | grep '^state *ready'"));
    let serves = |side: &usize| cluster.try_sh(*side, &format!("shimai role {volume} | grep ^Primary")).is_ok();
    until("a storage node is Primary", LONG, || (1..4).find(serves).ok_or("none is"))
}

/// Creates `volumes`, each a name with its options. The faults hit their Primaries in turn.
fn survives(access: Access, volumes: &[(&str, &str)]) {
    let mut cluster = with_hypervisors(4);
    for (name, options) in volumes {
        cluster.sh(0, &format!("shimai volume create {name} --size 8M {options}"));
    }
    let reports = Reports::receive(&cluster);
    cluster.sh(0, &guest::define(&access.open(&cluster)));
    cluster.sh(0, "virsh create --validate /srv/vm1.xml");
    reports.wait_for_rounds(1);
    let mut pauses: BTreeMap<&str, Vec<Duration>> = BTreeMap::new();
    let mut check = |event| {
        let pause = reports.wait_for_rounds(BLOCKS);
        println!("{event}: the guest paused for {pause:.2?}");
        pauses.entry(event).or_default().push(pause);
    };

    let mut host = 0;
    let mut migrations = 0;
    // The guest ends on alpha, which has no copy and keeps its power.
    while migrations < count("SHIMAI_GUEST_MIGRATIONS", 20) || host != 0 {
        let outcome = match migrations % 7 {
            1 => Outcome::Cancelled,
            2 => Outcome::TargetKilled,
            _ => Outcome::Completed,
        };
        host = migrate(&cluster, access, host, outcome);
        check(if outcome == Outcome::Completed { "migration" } else { "cancelled migration" });
        migrations += 1;
    }

    cluster.sh(0, "shimai volume grow vm1 --size 12M");
    check("grow");
    cluster.sh(0, "virsh blockresize vm1 vda 12M; virsh domblkinfo vm1 vda | grep \"Capacity: *$((12 << 20))\"");

    for fault in 0..count("SHIMAI_GUEST_FAULTS", 50) {
        let primaries: Vec<usize> = volumes.iter().map(|(name, _)| primary(&cluster, name)).collect();
        let turn = fault / 2 % volumes.len();
        let (name, _) = volumes[turn];
        let side = primaries[turn];
        if fault % 2 == 0 {
            cluster.wait(0, &format!("shimai volume move {name} {}", if side == 2 { "delta" } else { "charlie" }));
            check("move");
        } else {
            // Most cuts come after the node's kernel has acknowledged a request, so that the client has nothing to retransmit.
            if fault % 3 != 2 {
                cluster.sh(side, "kill -STOP $(pgrep -o -x shimaid); sleep 0.2");
            }
            cluster.power_off(side);
            check("power cut");
            cluster.power_on(side);
            check("return of a node");
        }
    }
    for (event, pauses) in &mut pauses {
        pauses.sort();
        let times = pauses.len();
        let median = pauses[pauses.len() / 2];
        let longest = pauses[pauses.len() - 1];
        println!("{access:?}, {event}: {times} times, median pause {median:.2?}, longest pause {longest:.2?}");
    }
}

#[test]
fn guest_on_an_export_survives() {
    survives(Access::Export(""), &[("vm1", "--nodes charlie,delta --vip 10.77.0.100/24")]);
}

#[test]
fn guest_on_the_address_of_another_volume_survives() {
    let volumes = [("vm1", "--nodes bravo,charlie,delta"), ("first", "--nodes charlie,delta --vip 10.77.0.100/24")];
    survives(Access::Export("--address 10.77.0.100"), &volumes);
}

#[test]
fn guest_on_an_attachment_survives() {
    survives(Access::Attachment, &[("vm1", "--nodes bravo,charlie,delta")]);
}

#[test]
fn commands_of_the_guide_start_migrate_grow_and_restart_a_guest() {
    let mut cluster = with_hypervisors(3);
    let reports = Reports::receive(&cluster);
    cluster.sh(0, &guest::define(block(GUIDE, "xml").unwrap()));
    for title in ["Give a guest a disk", "Live migration", "Grow the disk", "Restart after a power cut"] {
        if title.starts_with("Restart") {
            cluster.power_off(1);
            cluster.wait(0, "shimai status | grep 'Online: . alpha charlie'");
        }
        for line in commands(section(GUIDE, title)) {
            let side = usize::from(line.ends_with("# bravo"));
            cluster.sh(side, &format!("cd /srv; {}", line.replace("0G", "0M").replace("qemu+ssh", "qemu+tcp")));
        }
        reports.wait_for_rounds(BLOCKS);
    }
}
