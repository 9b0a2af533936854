//! Saturated disks, links and CPUs are not faults: `cargo xtask full saturation`.

use crate::harness::cluster::is_in_sync;
use crate::harness::load::BLOCK;
use crate::harness::network::inside;
use crate::harness::tools::{run, spawn, tool};
use crate::lab::has_exited;
use crate::operations::BackgroundProcess;
use crate::pause;
use crate::volume_lab::VolumeLab;
use std::time::{Duration, Instant};

/// The volumes, and their numbers of copies.
const VOLUMES: [(&str, usize); 2] = [("pair", 2), ("three", 3)];

/// Slower than the disk, so that the queue of a Primary's link stays full.
const LINK: &str = "qdisc add dev wire0 root tbf rate 200mbit burst 256kb latency 50ms";

/// Starts fio. It ends by itself if the test is killed.
fn fio(lab: &VolumeLab, name: &str, duration: Duration, options: &str) -> BackgroundProcess {
    let mut command = tool("fio");
    command.args(["--thread", "--time_based", &format!("--runtime={}", duration.as_secs() + 120)]);
    command.args(options.split(' ')).current_dir(lab.scratch());
    BackgroundProcess(spawn(&mut command, &lab.scratch().join(format!("{name}.log"))))
}

/// Loads all CPUs, the disk below the pools and the state directories, and the volumes beyond the writer's blocks.
fn saturate(lab: &VolumeLab, duration: Duration) -> Vec<BackgroundProcess> {
    for namespace in &lab.network.namespaces {
        run(inside(namespace, "tc").args(LINK.split(' ')));
    }
    let cpus = std::thread::available_parallelism().expect("the number of CPUs is known");
    let disk = "--name=disk --ioengine=libaio --direct=1 --rw=write --bs=1M --iodepth=16 --size=1G --fsync=64";
    let mut loads = vec![
        fio(lab, "cpu", duration, &format!("--name=cpu --ioengine=cpuio --cpuload=100 --numjobs={cpus}")),
        fio(lab, "disk", duration, disk),
    ];
    for (volume, _) in VOLUMES {
        let uri = lab.uri(lab.primary(volume), volume);
        let jobs = "--name=large --rw=write --bs=1M --iodepth=8 --name=small --rw=randrw --iodepth=32 --fsync=32";
        loads.push(fio(lab, volume, duration, &format!("--ioengine=nbd --uri={uri} --offset=16M --size=1000M {jobs}")));
    }
    loads
}

#[test]
fn saturated_cluster_keeps_its_primaries_and_copies() {
    let seconds = std::env::var("SHIMAI_SATURATION_SECONDS").map_or(30, |it| it.parse().expect("it is a number"));
    let lab = VolumeLab::new();
    let duration = Duration::from_secs(seconds);
    for (volume, copies) in VOLUMES {
        lab.ok(0, &format!("volume create {volume} --size 1G --copies {copies}"));
    }
    lab.wait_until_idle();
    let clients = VOLUMES.map(|(volume, _)| (volume, lab.primary(volume), lab.writer(volume)));
    let known_events = lab.ok(0, "timeline -1").lines().count();
    let loads = saturate(&lab, duration);
    let started = Instant::now();
    while started.elapsed() < duration {
        pause(Duration::from_millis(250));
        assert!(!loads.iter().any(|load| has_exited(load.0.id())), "fio has ended after {:?}", started.elapsed());
        for (volume, primary, writer) in &clients {
            let status = lab.status(*primary, volume).expect("the volume is up");
            assert!(is_in_sync(&status) && writer.sessions() == 1, "after {:?}: {status:?}", started.elapsed());
        }
    }
    let timeline = lab.ok(0, "timeline -1");
    let is_fault = |event: &str| ["lost", "left behind", "fail-over"].iter().any(|word| event.contains(word));
    assert!(!timeline.lines().skip(known_events).any(is_fault), "{timeline}");
    drop(loads);
    let ledgers = clients.map(|(volume, primary, writer)| (volume, primary, writer.stop()));
    lab.wait_until_idle();
    for (volume, primary, ledger) in ledgers {
        let mut client = lab.open(primary, volume);
        ledger.check(volume, |block| client.read(block * BLOCK, BLOCK as u32).expect("it is readable").to_vec());
        lab.assert_copies_equal(volume);
        let written = lab.status(primary, volume).expect("the volume is up").volumes[0].written_kib >> 10;
        println!("{volume}: {written} MiB were written, and {} writes were verified", ledger.writes());
    }
}
