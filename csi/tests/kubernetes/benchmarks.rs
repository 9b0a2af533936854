//! The measurements of `cargo xtask bench kubernetes`. They print their results, and fail only if something is lost.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::lab::api::{SIZE, apply, bound_volume, kubectl, new_claim, new_class, new_pod, wait_until_running, with};
use crate::lab::machines::{NODES, cluster, pod_cgroup, pod_processes};
use crate::lab::writer::Writer;
use crate::lab::{self, daemons, scenario, wait_until};

const ROUNDS: usize = 10;
const IDLE_VOLUMES: usize = 50;
const IDLE_TIME: Duration = Duration::from_secs(30);

fn print_times(what: &str, mut times: Vec<Duration>) {
    times.sort();
    let median = (times[(times.len() - 1) / 2] + times[times.len() / 2]) / 2;
    println!("\n{what}: median {median:.1?} of {times:.1?}");
}

#[test]
fn claim_to_running_pod() {
    scenario(|| {
        let time = |objects: &[_]| {
            let start = Instant::now();
            apply(objects);
            wait_until_running("user");
            let time = start.elapsed();
            kubectl("delete pods,pvc --all");
            wait_until("the catalog is empty", || daemons::volumes().is_empty());
            time
        };
        let round = |node: &&str| {
            let pod = new_pod("user", "data", node);
            let without_claim = with(pod.clone(), "/spec/volumes", json!([{ "name": "data", "emptyDir": {} }]));
            (time(&[with(new_claim("data", "shimai"), SIZE, "1Gi"), pod]), time(&[without_claim]))
        };
        let (with_claim, without_claim) = NODES.iter().cycle().take(ROUNDS).map(round).unzip();
        print_times("from a claim to a running pod", with_claim);
        print_times("the same pod with an emptyDir", without_claim);
    });
}

#[test]
fn ten_lost_nodes() {
    scenario(|| {
        let writer = Writer::start("data", "shimai", &daemons::leader().node);
        let round = |_| {
            let leader = daemons::leader().node;
            let last = writer.next_write();
            let start = Instant::now();
            cluster(&format!("off {}", last.node));
            let time = writer.write_after_restart(&last).at - start;
            print!("\n{} lost, with {leader} as the leader: {time:.1?}", last.node);
            writer.assert_nothing_lost();
            cluster(&format!("boot {}", last.node));
            lab::wait_until_healthy();
            time
        };
        print_times("from a node's loss to the next write", (0..ROUNDS).map(round).collect());
        println!("fsynced records, all present: {}", writer.assert_nothing_lost());
    });
}

#[test]
fn fifty_idle_volumes() {
    scenario(|| {
        let names: Vec<_> = (0..IDLE_VOLUMES).map(|index| format!("idle-{index}")).collect();
        apply(&[new_class("three", json!({ "copies": "3" }))]);
        apply(&Vec::from_iter(names.iter().map(|name| new_claim(name, "three"))));
        for name in &names {
            bound_volume(name);
        }
        print_idle_cost("not mounted");

        for (node, names) in NODES.iter().zip(names.chunks(IDLE_VOLUMES.div_ceil(NODES.len()))) {
            let mut pod = new_pod(node, "", node);
            pod["spec"]["volumes"] = names
                .iter()
                .map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }))
                .collect();
            pod["spec"]["containers"][0]["volumeMounts"] =
                names.iter().map(|name| json!({ "name": name, "mountPath": format!("/{name}") })).collect();
            apply(&[pod]);
            wait_until_running(node);
        }
        print_idle_cost("mounted");
    });
}

/// Prints what all pods of each node use.
fn print_idle_cost(state: &str) {
    lab::wait_until_healthy();
    sleep(IDLE_TIME / 2);
    let before = NODES.map(cpu_time);
    sleep(IDLE_TIME);
    println!();
    for (node, before) in NODES.into_iter().zip(before) {
        let cores = (cpu_time(node) - before).div_duration_f64(IDLE_TIME);
        println!("{IDLE_VOLUMES} volumes, {state}, {node}: {cores:.3} cores, {} MiB", memory_kib(node) >> 10);
    }
}

fn cpu_time(node: &str) -> Duration {
    Duration::from_nanos(fs::read_to_string(pod_cgroup(node).join("cpuacct.usage")).unwrap().trim().parse().unwrap())
}

/// The sum of the proportional set sizes, in which a shared page counts once.
fn memory_kib(node: &str) -> u64 {
    let size = |(id, _)| {
        let sizes = fs::read_to_string(format!("/proc/{id}/smaps_rollup")).ok()?;
        sizes.split_once("\nPss:")?.1.split_whitespace().next()?.parse::<u64>().ok()
    };
    pod_processes(node).into_iter().filter_map(size).sum()
}
