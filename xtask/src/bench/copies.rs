//! Compares three copies, and two copies with an asynchronous third, with two copies in the same cluster.
//!
//! All resources are Primary on alpha. The link from alpha to the asynchronous copy goes through a proxy.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Result;

use super::cluster::{Cluster, HOSTS};
use super::load::{CPU, LATENCY, Load, RATE, Sample};
use super::servers::{IMAGE_BYTES, make_image};
use super::{COLUMNS, Goal, delay_proxy, heading, rounds, row};

const RESOURCES: [&str; 3] = ["two", "three", "remote"];
/// The delay in each direction, which makes a round trip of 50 ms.
const DELAY: Duration = Duration::from_millis(25);
/// The activity log covers 268 MiB. That is all of `HOT`, and 60 % of `COLD`.
const OPTIONS: &str =
    "meta-disk internal; disk { al-extents 67; c-max-rate 4G; c-fill-target 4M; } net { connect-int 1; timeout 9; }";
const HOT: Load = Load { range_bytes: 128 << 20, ..Load::WRITE };
const COLD: Load = Load::WRITE;

pub(crate) fn copies() -> Result<()> {
    let is_cut = Arc::new(AtomicBool::new(false));
    let cluster = start_cluster(&is_cut)?;
    let run = |load: Load, resource: &str| {
        let uri = format!("nbd+unix:///?socket={}", cluster.path(&format!("alpha/{resource}.nbd"))?.display());
        load.run_at(&uri, || cluster.cpu_seconds())
    };
    let compare = |load: Load, resource: &str| -> Result<[Vec<Sample>; 2]> {
        [resource, "two"].into_iter().try_for_each(|resource| run(load, resource).map(drop))?;
        rounds(|side| run(load, [resource, "two"][side]))
    };
    let print = |job: String, measure, [ours, two]: &[Vec<Sample>; 2], goal| {
        println!("{}", row(&job, measure, ours.as_slice(), ("two copies", two.as_slice()), goal));
    };
    heading(COLUMNS);
    let single = Load { depth: 1, ..HOT };
    for load in [HOT, single] {
        let samples = compare(load, "three")?;
        print(format!("three copies: {load}"), CPU, &samples, Goal::AtMost(1.6));
        print(
            format!("three copies: {load}"),
            if load.depth == 1 { LATENCY } else { RATE },
            &samples,
            Goal::ReportOnly,
        );
    }
    for load in [COLD, Load { depth: 1, ..COLD }] {
        print(format!("three copies, 40 % cold extents: {load}"), RATE, &compare(load, "three")?, Goal::ReportOnly);
    }
    print(format!("asynchronous copy, 50 ms away: {single}"), LATENCY, &compare(single, "remote")?, Goal::AtMost(1.1));
    is_cut.store(true, Relaxed);
    print(format!("asynchronous copy, cut off: {single}"), LATENCY, &compare(single, "remote")?, Goal::AtMost(1.1));
    Ok(())
}

fn start_cluster(is_cut: &Arc<AtomicBool>) -> Result<Cluster> {
    let mut cluster = Cluster::new(false)?;
    let listeners: Vec<TcpListener> = (0..19).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let mut ports: Vec<SocketAddr> = listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?;
    drop(listeners);
    // The ends of the delayed link must agree on which of them has the lower address.
    ports.sort();
    let [alpha, to_alpha, to_charlie, charlie] = [ports[0], ports[1], ports[2], ports[3]];
    delay_proxy::start(TcpListener::bind(to_alpha)?, alpha, DELAY, is_cut);
    delay_proxy::start(TcpListener::bind(to_charlie)?, charlie, DELAY, is_cut);
    for (host, delayed) in HOSTS.into_iter().zip([[alpha, to_charlie], [alpha, charlie], [to_alpha, charlie]]) {
        fs::write(cluster.path(&format!("{host}.conf"))?, configuration(&cluster, &ports[7..], delayed)?)?;
    }
    for (resource, node) in
        RESOURCES.into_iter().flat_map(|resource| hosts_of(resource).map(move |node| (resource, node)))
    {
        make_image(&cluster.path(&format!("{}-{resource}.img", HOSTS[node]))?, IMAGE_BYTES)?;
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

/// One node's configuration. `delayed` has the addresses of alpha and charlie on the delayed link, as that node sees them.
fn configuration(cluster: &Cluster, ports: &[SocketAddr], delayed: [SocketAddr; 2]) -> Result<String> {
    let (mut text, mut ports) = (String::new(), ports.chunks(2));
    for (minor, resource) in RESOURCES.into_iter().enumerate() {
        text += &format!("resource {resource} {{ device minor {minor}; {OPTIONS}\n");
        for node in hosts_of(resource) {
            let (host, image) = (HOSTS[node], cluster.path(&format!("{}-{resource}.img", HOSTS[node]))?);
            text += &format!("on {host} {{ node-id {node}; disk {image:?}; }}\n");
            for other in &HOSTS[..node] {
                let is_remote = resource == "remote" && host == "charlie";
                let ends = if is_remote && *other == "alpha" {
                    &delayed[..]
                } else {
                    ports.next().expect("six links need ports")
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
