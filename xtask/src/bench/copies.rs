//! Compares three copies, and two copies with an asynchronous third, with two copies in the same cluster.
//!
//! All resources are Primary on alpha. The link from alpha to the asynchronous copy on charlie goes through a proxy.
//!
//! A remote site has its own disk and CPUs. So that copy is on tmpfs, and the last rows give charlie and the proxy a
//! CPU that the local nodes and the client do not use.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::affinity::{self, THIS_THREAD};
use super::cluster::{Cluster, HOSTS, open};
use super::delay_proxy::{self, Link};
use super::load::{CPU, LATENCY, Load, RATE, Sample};
use super::monitoring::{MEAN, MEDIAN, writes};
use super::servers::{IMAGE_BYTES, Store, make_image};
use super::{COLUMNS, Measure, heading, many_rounds, rounds, row};

const RESOURCES: [&str; 3] = ["two", "three", "remote"];
/// The node that has the asynchronous copy.
const REMOTE: usize = 2;
/// The delay in each direction, which makes a round trip of 50 ms.
const DELAY: Duration = Duration::from_millis(25);
/// The activity log covers 268 MiB. That is all of `HOT`, and 60 % of `COLD`.
const OPTIONS: &str =
    "meta-disk internal; disk { al-extents 67; c-max-rate 4G; c-fill-target 4M; } net { connect-int 1; timeout 9; }";
const HOT: Load = Load { range_bytes: 128 << 20, ..Load::WRITE };
const COLD: Load = Load::WRITE;
/// The latency of a shared machine drifts by more than a tenth within a second, so it is compared in short turns.
const TURNS_PER_ROUND: usize = 5;

pub(crate) fn copies() -> Result<()> {
    let link = Arc::new(Link::default());
    let remote_disk = Store::Memory.temporary_directory()?;
    let cluster = start_cluster(&link, remote_disk.path())?;
    heading(COLUMNS);
    for (load, speed) in [(HOT, RATE), (Load { depth: 1, ..HOT }, LATENCY)] {
        compare(&cluster, "three copies", load, &[CPU, speed])?;
    }
    for load in [COLD, Load { depth: 1, ..COLD }] {
        let measures = [CPU, RATE];
        compare(&cluster, "three copies, 40 % cold extents", load, &measures)?;
    }
    let all = sched_getaffinity(THIS_THREAD)?;
    let result = compare_asynchronous_copy(&cluster, &link, all);
    // Other benchmarks may follow in this process.
    link.is_cut.store(false, Relaxed);
    affinity::pin_threads(std::process::id(), |_| all).and(result)
}

fn compare_asynchronous_copy(cluster: &Cluster, link: &Link, cpus: CpuSet) -> Result<()> {
    let mut volumes = [open(&cluster.path("alpha/remote.nbd")?)?, open(&cluster.path("alpha/two.nbd")?)?];
    let mut latency = |case: &str| {
        // The first half of a turn is not counted. It outlasts the round trip, so acknowledgements arrive throughout the
        // second half, and none from the other side's turn.
        let [ours, two] = many_rounds(TURNS_PER_ROUND, |side| {
            writes(&mut volumes[side])?;
            writes(&mut volumes[side])
        })?;
        let job = format!("asynchronous copy, {case}: write 4 KiB, depth 1");
        for measure in [MEDIAN, MEAN] {
            println!("{}", row(&job, measure, &ours, ("two copies", &two)));
        }
        anyhow::Ok(())
    };
    let connections = link.connections.load(Relaxed);
    latency("50 ms away, on the same CPUs")?;

    let [remote, local] = affinity::split(cpus)?;
    for node in 0..HOSTS.len() {
        affinity::pin_threads(cluster.process_id(node), |_| if node == REMOTE { remote } else { local })?;
    }
    // The proxy runs in this process, and the client inherits this thread's CPUs.
    affinity::pin_threads(std::process::id(), |_| remote)?;
    sched_setaffinity(THIS_THREAD, &local)?;
    latency("50 ms away")?;
    ensure!(
        link.connections.load(Relaxed) == connections,
        "the asynchronous copy lost its connection, so the rows above do not measure a mirrored write"
    );
    link.is_cut.store(true, Relaxed);
    latency("cut off")
}

/// Runs a load on three copies and on the pair in turns, after one turn each to warm up, and prints a row for each measure.
fn compare(cluster: &Cluster, job: &str, load: Load, measures: &[Measure<Sample>]) -> Result<()> {
    let run = |side: usize| {
        let socket = cluster.path(&format!("alpha/{}.nbd", ["three", "two"][side]))?;
        load.run_at(&format!("nbd+unix:///?socket={}", socket.display()), || cluster.cpu_seconds())
    };
    (0..2).try_for_each(|side| run(side).map(drop))?;
    let [ours, two] = rounds(run)?;
    for measure in measures {
        println!("{}", row(&format!("{job}: {load}"), *measure, &ours, ("two copies", &two)));
    }
    Ok(())
}

fn start_cluster(link: &Arc<Link>, remote_disk: &Path) -> Result<Cluster> {
    let mut cluster = Cluster::new(false)?;
    let listeners: Vec<TcpListener> = (0..19).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let mut ports: Vec<SocketAddr> = listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
    drop(listeners);
    // The ends of the delayed link must agree on which of them has the lower address.
    ports.sort();
    let [alpha, to_alpha, to_charlie, charlie] = [ports[0], ports[1], ports[2], ports[3]];
    delay_proxy::start(TcpListener::bind(to_alpha)?, alpha, DELAY, link);
    delay_proxy::start(TcpListener::bind(to_charlie)?, charlie, DELAY, link);
    for (host, delayed) in HOSTS.into_iter().zip([[alpha, to_charlie], [alpha, charlie], [to_alpha, charlie]]) {
        fs::write(cluster.path(&format!("{host}.conf"))?, configuration(&cluster, remote_disk, &ports[7..], delayed)?)?;
    }
    for (resource, node) in
        RESOURCES.into_iter().flat_map(|resource| hosts_of(resource).map(move |node| (resource, node)))
    {
        make_image(&image_path(&cluster, remote_disk, resource, node)?, IMAGE_BYTES)?;
        cluster.run_cli(node, &format!("create-md --force {resource}"))?;
    }
    cluster.form(&ports[4..7])?;
    for resource in RESOURCES {
        cluster.run_cli(0, &format!("resource create {resource} volume promotable"))?;
        cluster.run_cli(0, &format!("primary --force --yes {resource}"))?;
    }
    for resource in RESOURCES {
        cluster.wait_for(0, &format!("wait-connect {resource}"), "")?;
        cluster.wait_for(0, &format!("wait-sync {resource}"), "")?;
    }
    Ok(cluster)
}

fn hosts_of(resource: &str) -> std::ops::Range<usize> {
    0..if resource == "two" { 2 } else { 3 }
}

fn is_remote(resource: &str, node: usize) -> bool {
    resource == "remote" && node == REMOTE
}

fn image_path(cluster: &Cluster, remote_disk: &Path, resource: &str, node: usize) -> Result<PathBuf> {
    let name = format!("{}-{resource}.img", HOSTS[node]);
    if is_remote(resource, node) { Ok(remote_disk.join(name)) } else { cluster.path(&name) }
}

/// One node's configuration. `delayed` has the addresses of alpha and charlie on the delayed link, as that node sees them.
fn configuration(
    cluster: &Cluster,
    remote_disk: &Path,
    ports: &[SocketAddr],
    delayed: [SocketAddr; 2],
) -> Result<String> {
    let mut text = String::new();
    let mut ports = ports.chunks(2);
    for (minor, resource) in RESOURCES.into_iter().enumerate() {
        text += &format!("resource {resource} {{ device minor {minor}; {OPTIONS}\n");
        for node in hosts_of(resource) {
            let host = HOSTS[node];
            let image = image_path(cluster, remote_disk, resource, node)?;
            text += &format!("on {host} {{ node-id {node}; disk {image:?}; }}\n");
            for other in &HOSTS[..node] {
                let is_remote = is_remote(resource, node);
                let ends = if is_remote && *other == "alpha" {
                    &delayed[..]
                } else {
                    ports.next().expect("each link has two ports")
                };
                let protocol = if is_remote { 'A' } else { 'C' };
                text += &format!(
                    "connection {{ host {other} address {}; host {host} address {}; net {{ protocol {protocol}; }} }}\n",
                    ends[0], ends[1]
                );
            }
        }
        text += "}\n";
    }
    Ok(text)
}
