//! What a large cluster configuration costs a volume that has nothing to do with it, and how much memory the arbiter needs.

#![allow(clippy::disallowed_methods, reason = "the cluster is polled")]

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::cluster::{ARBITER, Cluster, HOSTS, TIMEOUT, keep_writing};
use super::comparisons::seconds;
use super::servers::make_image;
use super::{format_number, heading, median, setting};

/// Starts two nodes with the volume `data`, and an arbiter.
fn start_cluster() -> Result<Cluster> {
    let mut cluster = Cluster::new(true)?;
    // Hold all ports until all are allocated, so that they differ.
    let ports: Vec<TcpListener> = (0..5).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let addresses = ports.into_iter().map(|port| port.local_addr()).collect::<Result<Vec<_>, _>>()?;
    let mut text = "resource data { protocol C;\n".to_owned();
    for (host, address) in HOSTS.iter().zip(&addresses[3..]) {
        let image = cluster.path(&format!("{host}.img"))?;
        make_image(&image, 16 << 20)?;
        text += &format!("on {host} {{ address {address}; device minor 0; disk {image:?}; meta-disk internal; }}\n");
    }
    fs::write(cluster.path("shimai.conf")?, text + "}\n")?;
    for node in 0..ARBITER {
        cluster.run_cli(node, "create-md --force data")?;
    }
    cluster.form(&addresses[..3])?;
    cluster.run_cli(0, "resource create data volume promotable")?;
    cluster.wait_for(0, "primary --force --yes data", "")?;
    cluster.wait_for(0, "status", "up to date on [ alpha bravo ]")?;
    cluster.wait_for(0, "quorum status", "3 of 3")?;
    Ok(cluster)
}

pub(crate) fn configuration() -> Result<()> {
    let services = setting("SHIMAI_BENCH_SERVICES", 990)?.max(2);
    let changes = setting("SHIMAI_BENCH_CHANGES", 200)?.max(1);
    let constraints = services * 2000 / 990;
    let cluster = start_cluster()?;
    let file = cluster.path("large")?;
    let socket = cluster.path("alpha/data.nbd")?;
    fs::write(&file, commands(services, constraints))?;

    let is_done = AtomicBool::new(false);
    let (times, writes) = std::thread::scope(|scope| {
        let client = scope.spawn(|| keep_writing(&socket, &is_done));
        let times = reconfigure(&cluster, &file, changes);
        is_done.store(true, Relaxed);
        (times, client.join().expect("the client does not panic"))
    });
    let (load, probes, each_change) = times?;

    let arbiter = cluster.peak_mib(ARBITER)?;
    heading(&[&format!("{services} services, {constraints} constraints, {changes} changes"), "result"]);
    println!("| `config load` | {} s |", format_number(load));
    println!("| probes on both nodes | {} s |", format_number(probes));
    println!("| one change, median | {} ms |", format_number(median(each_change.into_iter()) * 1e3));
    println!("| failed writes | {} of {} |", writes.failed, writes.done + writes.failed,);
    println!("| longest write | {} ms |", format_number(writes.longest.as_secs_f64() * 1e3));
    println!("| peak memory of the arbiter | {} MiB |", format_number(arbiter));
    println!("| peak memory of the Primary | {} MiB |", format_number(cluster.peak_mib(0)?));
    Ok(())
}

/// Disabled services, each after and with the one before it. Location constraints make up the number.
fn commands(services: usize, constraints: usize) -> String {
    let create =
        (0..services).map(|it| format!("resource create x{it} exec monitor=false start=true stop=true --disabled\n"));
    let chain = (1..services).flat_map(|it| {
        let before = it - 1;
        [
            format!("constraint colocation add x{it} with x{before}\n"),
            format!("constraint order x{before} then x{it}\n"),
        ]
    });
    let locations = (0..services).map(|it| format!("constraint location add likes{it} x{it} alpha 1\n"));
    create.chain(chain.chain(locations).take(constraints)).collect()
}

/// Loads the file and changes one option again and again. Returns the seconds of the load, the probes and each change.
fn reconfigure(cluster: &Cluster, file: &Path, changes: usize) -> Result<(f64, f64, Vec<f64>)> {
    let load = seconds(|| cluster.run_cli(0, &format!("config load {}", file.display())).map(drop))?;
    let is_idle = || -> Result<bool> {
        let status: serde_json::Value = serde_json::from_str(&cluster.run_cli(1, "cluster status --json")?)?;
        Ok(status["work"]["idle"].is_null() && status["work"]["doing"].as_array().is_some_and(Vec::is_empty))
    };
    let probes = seconds(|| {
        let deadline = Instant::now() + TIMEOUT;
        while !is_idle()? {
            ensure!(Instant::now() < deadline, "the probes have not ended after {TIMEOUT:?}");
            std::thread::sleep(Duration::from_secs(1));
        }
        Ok(())
    })?;
    // An election leaves the outcome of a change unknown. The daemons log it, and the change is repeated.
    let change = |number| seconds(|| cluster.wait_for(0, &format!("resource meta x1 priority={number}"), ""));
    Ok((load, probes, (1..=changes).map(change).collect::<Result<_>>()?))
}
