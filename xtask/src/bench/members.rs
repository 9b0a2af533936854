//! Measures the cost of idle volumes, and a cluster of twelve members with many volumes. It needs root, for the block devices.

#![allow(clippy::disallowed_methods, reason = "the benchmark waits while the cluster is idle")]

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::cluster::{Cluster, TIMEOUT, host, keep_writing, open, write};
use super::comparisons::seconds;
use super::servers::memory_mib;
use super::volumes::{print_row, wait_until_ready};
use super::{heading, median, setting};

const MEMBERS: usize = 12;
const ZONES: usize = 3;
const ATTACHED: usize = 50;

/// It covers a period of the monitors and of the scheduler.
const IDLE_TIME: Duration = Duration::from_secs(10);

pub(crate) fn members() -> Result<()> {
    let count = setting("SHIMAI_BENCH_VOLUMES", 1000)?.max(2);
    let time_limit = Duration::from_secs(setting("SHIMAI_BENCH_SECONDS", 600)? as u64);
    heading(&["measurement", "result"]);
    measure_attached()?;

    let mut cluster = Cluster::of_size(0, MEMBERS)?;
    cluster.run_cli(0, "volume create v0 --size 4M --nodes alpha,bravo,charlie")?;
    measure_idle(&cluster, "12 voters, one volume")?;
    for node in 0..MEMBERS {
        cluster.run_cli(0, &format!("node attribute {} zone={}", host(node), node % ZONES))?;
    }
    cluster.run_cli(0, "quorum voters 5")?;
    measure_idle(&cluster, "5 voters and 7 learners, one volume")?;
    measure_loss_of_half(&mut cluster)?;
    let count = measure_creates(&cluster, count, time_limit)?;
    measure_idle(&cluster, &format!("{count} volumes"))?;
    for command in ["volume show v0", "volume list", "status"] {
        print_row(&format!("`{command}` on a learner"), seconds(|| cluster.run_cli(MEMBERS - 1, command))?, " s");
    }
    measure_failover(&mut cluster)
}

fn measure_attached() -> Result<()> {
    let cluster = Cluster::of_members(0)?;
    let attached = (0..ATTACHED).try_for_each(|number| {
        cluster.run_cli(0, &format!("volume create bench{number} --size 16M --copies 3 checksums=on"))?;
        cluster.run_cli(number % cluster.size(), &format!("volume attach bench{number}")).map(drop)
    });
    let measured = attached.and_then(|()| measure_idle(&cluster, "3 members, 50 attached volumes"));
    // The devices would outlive the daemons, so this also runs after a failure.
    let detached =
        (0..ATTACHED).try_for_each(|number| cluster.run_cli(0, &format!("volume detach bench{number}")).map(drop));
    measured.and(detached)
}

fn measure_idle(cluster: &Cluster, label: &str) -> Result<()> {
    let sample = || (0..cluster.size()).map(|node| cluster.cpu_seconds_of(node)).collect::<Result<Vec<f64>>>();
    // Learners close their idle connections meanwhile.
    sleep(IDLE_TIME + Duration::from_secs(2));
    let before = sample()?;
    sleep(IDLE_TIME);
    let cores: Vec<f64> =
        sample()?.iter().zip(before).map(|(end, start)| (end - start) / IDLE_TIME.as_secs_f64()).collect();
    let resident = (0..cluster.size()).map(|node| memory_mib(cluster.process_id(node), "VmRSS:"));
    let resident = resident.collect::<Result<Vec<f64>>>()?;
    for (values, unit) in [(cores, " cores"), (resident, " MiB")] {
        print_row(&format!("{label}: an idle daemon, median"), median(values.iter().copied()), unit);
        print_row(&format!("{label}: an idle daemon, most"), values.into_iter().fold(0.0, f64::max), unit);
    }
    Ok(())
}

/// Kills six members without a copy at once, two voters among them, while a client writes.
fn measure_loss_of_half(cluster: &mut Cluster) -> Result<()> {
    let victims = ZONES..ZONES + MEMBERS / 2;
    let is_done = AtomicBool::new(false);
    let socket = cluster.path(&format!("{}/v0.nbd", primary(&wait_until_ready(cluster)?[0])?))?;
    let (replaced, writes) = std::thread::scope(|scope| {
        let client = scope.spawn(|| keep_writing(&socket, &is_done));
        let replaced = seconds(|| {
            victims.clone().try_for_each(|node| cluster.kill(node))?;
            let names: Vec<String> = victims.clone().map(host).collect();
            cluster.wait_for(0, "quorum status", &format!("Members without a vote: {}", names.join(", ")))
        });
        is_done.store(true, Relaxed);
        (replaced, client.join().expect("the client does not panic"))
    });
    ensure!(writes.failed == 0, "{} writes have failed", writes.failed);
    print_row("six members killed: until their votes have moved", replaced?, " s");
    print_row("six members killed: longest write", writes.longest.as_secs_f64() * 1e3, " ms");
    victims.into_iter().try_for_each(|node| cluster.restart(node))?;
    cluster.wait_until_online()
}

/// Creates volumes until there are `count` or the time is over, and returns their number.
fn measure_creates(cluster: &Cluster, count: usize, time_limit: Duration) -> Result<usize> {
    let began = Instant::now();
    let mut times = Vec::new();
    for number in (1..count).take_while(|number| *number == 1 || began.elapsed() < time_limit) {
        // All members share one file system, so their free space would not spread the copies.
        let nodes = [0, 1, 2].map(|copy| host((number + copy) % MEMBERS)).join(",");
        times.push(seconds(|| cluster.run_cli(0, &format!("volume create v{number} --size 4M --nodes {nodes}")))?);
    }
    let count = times.len() + 1;
    print_row("`volume create`, median of the first ten", median(times.iter().copied().take(10)), " s");
    let what = format!("`volume create`, median of the last ten of {count}");
    print_row(&what, median(times.into_iter().rev().take(10)), " s");
    Ok(count)
}

fn measure_failover(cluster: &mut Cluster) -> Result<()> {
    let volumes = wait_until_ready(cluster)?;
    let served_by = |node| volumes.iter().filter(move |volume| volume["primary"] == host(node));
    let victim = (0..MEMBERS).max_by_key(|node| served_by(*node).count()).context("no member")?;
    let began = Instant::now();
    cluster.kill(victim)?;
    for volume in served_by(victim) {
        let name = volume["name"].as_str().context("a volume has no name")?;
        let accepts_write =
            |node| cluster.path(&format!("{}/{name}.nbd", host(node))).and_then(|it| write(open(&it)?)).is_ok();
        while !(0..MEMBERS).any(accepts_write) {
            ensure!(began.elapsed() < TIMEOUT, "no member serves {name}");
            sleep(Duration::from_millis(50));
        }
    }
    let what =
        format!("from the kill of a member that serves {} volumes to a write on each", served_by(victim).count());
    print_row(&what, began.elapsed().as_secs_f64(), " s");
    Ok(())
}

fn primary(volume: &Value) -> Result<&str> {
    volume["primary"].as_str().context("no Primary")
}
