//! Comparison benchmarks: `.res` resources beside other servers, and the cost of an option.

use std::process::Command;
use std::time::Instant;

use anyhow::Result;

use super::load::{CPU, LATENCY, Load, RATE, Sample};
use super::servers::{IMAGE_BYTES, Server, Setup, Store, make_image};
use super::{COLUMNS, Measure, heading, latency_floor, rounds, row};
use crate::steps::output;

/// Options for an unthrottled resync.
pub(super) const UNTHROTTLED: &str =
    "disk { c-max-rate 4G; c-fill-target 16M; c-min-rate 0; } net { max-buffers 8192; }";

fn compare(
    store: Store,
    load: Load,
    ours: (&str, &Server),
    peer: (&str, &Server),
    measures: &[Measure<Sample>],
) -> Result<()> {
    let [own, theirs] = rounds(|side| load.run_on([ours.1, peer.1][side]))?;
    for measure in measures {
        println!("{}", row(&format!("{}{load}, {}", ours.0, store.name()), *measure, &own, (peer.0, &theirs)));
    }
    Ok(())
}

/// Starts a server and activates all its extents. The activity log's cost is measured separately.
pub(super) fn start_warm_server(setup: Setup<'_>) -> Result<Server> {
    let server = Server::shimai(setup)?;
    Load::WRITE.run_on(&server).map(|_| server)
}

/// Compares a Primary without a peer with other NBD servers.
pub(crate) fn peers() -> Result<()> {
    heading(COLUMNS);
    let deep = [Load::WRITE, Load::READ].map(|load| [load, Load { connections: 4, ..load }]).concat();
    let store = Store::Memory;
    let ours = start_warm_server(Setup::standalone(store))?;
    let nbdkit = Server::nbdkit(store)?;
    let qemu = Server::qemu(store)?;
    for load in &deep {
        let [own, first, second] = rounds(|side| load.run_on([&ours, &nbdkit, &qemu][side]))?;
        for peer in [("nbdkit", &first[..]), ("qemu-nbd", &second)] {
            println!("{}", row(&format!("{load}, {}", store.name()), CPU, &own, peer));
        }
    }
    let polls = start_warm_server(Setup { arguments: &["--busy-poll", "50"], ..Setup::standalone(store) })?;
    for load in [Load::WRITE, Load::READ] {
        let load = Load { depth: 1, ..load };
        compare(store, load, ("", &ours), ("nbdkit", &nbdkit), &[LATENCY])?;
        compare(store, load, ("busy-poll 50: ", &polls), ("nbdkit", &nbdkit), &[LATENCY, CPU])?;
    }
    for load in [Load::LONG_WRITE, Load::LONG_READ] {
        compare(store, load, ("", &ours), ("nbdkit", &nbdkit), &[RATE, CPU])?;
    }
    let store = Store::Cached;
    let ours = start_warm_server(Setup::standalone(store))?;
    let nbdkit = Server::nbdkit(store)?;
    for load in [Load::WRITE, Load::READ] {
        compare(store, load, ("", &ours), ("nbdkit", &nbdkit), &[CPU])?;
    }
    let store = Store::Direct;
    let ours = start_warm_server(Setup::standalone(store))?;
    let qemu = Server::qemu(store)?;
    let measures = [CPU, RATE];
    deep.into_iter().try_for_each(|load| compare(store, load, ("", &ours), ("qemu-nbd", &qemu), &measures))
}

/// The back end without io_uring beside the same servers.
pub(crate) fn threads() -> Result<()> {
    let on_threads =
        |store| start_warm_server(Setup { arguments: &["--io-backend", "threads"], ..Setup::standalone(store) });
    let deep = [Load::WRITE, Load::READ];
    let others = [deep.map(|load| Load { depth: 1, ..load }), [Load::LONG_WRITE, Load::LONG_READ]].concat();
    for (store, others) in [(Store::Memory, &others[..]), (Store::Cached, &[])] {
        let ours = on_threads(store)?;
        let nbdkit = Server::nbdkit(store)?;
        for load in deep.iter().chain(others) {
            compare(store, *load, ("", &ours), ("nbdkit", &nbdkit), &[CPU])?;
        }
    }
    // Only here does every request go through a disk thread. nbdkit has no O_DIRECT.
    let store = Store::Direct;
    let ours = on_threads(store)?;
    let qemu = Server::qemu(store)?;
    let measures = [CPU, RATE];
    deep.into_iter().try_for_each(|load| compare(store, load, ("", &ours), ("qemu-nbd", &qemu), &measures))
}

/// Measures protocol C over loopback. CPU time is the sum of both daemons.
pub(crate) fn replication() -> Result<()> {
    heading(COLUMNS);
    let shallow = Load { depth: 1, ..Load::WRITE };
    let [memory, direct] = [Store::Memory, Store::Direct].map(Setup::pair);
    let in_memory = start_warm_server(memory)?;
    let on_disk = start_warm_server(direct)?;
    for (store, pair) in [(Store::Memory, &in_memory), (Store::Direct, &on_disk)] {
        let alone = start_warm_server(Setup::standalone(store))?;
        for load in [Load::WRITE, shallow] {
            compare(store, load, ("C: ", pair), ("no peer", &alone), &[CPU])?;
        }
    }
    let [own, floor] =
        rounds(|side| if side == 0 { Ok(shallow.run_on(&in_memory)?.p50_us) } else { latency_floor::measure() })?;
    println!("{}", row(&format!("C: {shallow}, tmpfs"), (LATENCY.0, |it| *it), &own, ("floor", &floor)));
    let [calls, one] = rounds(|side| if side == 0 { Load::WRITE.system_calls(&on_disk) } else { Ok(1.0) })?;
    let job = format!("C: {}, O_DIRECT, Primary", Load::WRITE);
    println!("{}", row(&job, ("system calls", |it| *it), &calls, ("writes", &one)));
    let with = |options, setup| Setup { options, ..setup };
    for (name, setup, load, measure) in [
        ("crc32c: ", with("net { data-integrity-alg crc32c; }", direct), Load::WRITE, CPU),
        ("crc32c: ", with("net { data-integrity-alg crc32c; }", memory), Load::WRITE, CPU),
        ("TLS: ", with("net { tls yes; }", memory), Load::WRITE, CPU),
        ("TLS: ", with("net { tls yes; }", memory), Load::LONG_WRITE, CPU),
        ("barrier-delay 0: ", with("net { barrier-delay 0; }", direct), shallow, RATE),
    ] {
        let without = if setup.store == Store::Direct { &on_disk } else { &in_memory };
        compare(setup.store, load, (name, &start_warm_server(setup)?), ("C with defaults", without), &[measure])?;
    }
    Ok(())
}

/// Measures a full resync, until all blocks are durable.
pub(crate) fn resync() -> Result<()> {
    heading(COLUMNS);
    let speed: Measure<f64> = ("MiB/s", |seconds| (IMAGE_BYTES >> 20) as f64 / seconds);
    let resync =
        |pair: &Server| seconds(|| pair.run_cli(1, "invalidate r0").and_then(|_| pair.run_cli(1, "wait-sync r0")));
    for store in [Store::Direct, Store::Memory] {
        let setup = Setup { options: UNTHROTTLED, ..Setup::pair(store) };
        let pair = Server::shimai(setup)?;
        let [from, to] = ["from", "to"].map(|name| pair.path(name));
        [&from, &to].iter().try_for_each(|image| make_image(image, IMAGE_BYTES))?;
        let copy = || {
            // Drop the cache, so that the copy reads from disk like a resync source.
            output(Command::new("dd").arg(format!("if={}", from.display())).args(["iflag=nocache", "count=0"]))?;
            seconds(|| output(Command::new("nbdcopy").arg("--flush").args([&from, &to])))
        };
        let [own, copied] = rounds(|side| if side == 0 { resync(&pair) } else { copy() })?;
        println!("{}", row(&format!("full resync, {}", store.name()), speed, &own, ("nbdcopy", &copied)));
    }
    // Use a program binary as moderately compressible data.
    let content: Vec<u8> =
        std::fs::read(super::programs().join("shimaid"))?.into_iter().cycle().take(500 << 20).collect();
    let packed = UNTHROTTLED.replace("net {", "net { resync-compression lz4;");
    let pairs = [packed.as_str(), UNTHROTTLED].map(|options| {
        let pair = Server::shimai(Setup { options, ..Setup::pair(Store::Memory) })?;
        std::fs::write(pair.path("content"), &content)?;
        output(Command::new("nbdcopy").arg(pair.path("content")).arg(&pair.uri)).map(|_| pair)
    });
    let pairs = pairs.into_iter().collect::<Result<Vec<_>>>()?;
    let sent = || Ok::<_, anyhow::Error>(std::fs::read_to_string(LOOPBACK_BYTES)?.trim().parse::<f64>()?);
    let [with, without] = rounds(|side| Ok([sent()?, resync(&pairs[side])?, sent()?]))?;
    let measures: [Measure<[f64; 3]>; 2] = [("s", |it| it[1]), ("MiB sent", |it| (it[2] - it[0]) / f64::from(1 << 20))];
    for measure in measures {
        println!("{}", row("lz4: full resync of programs, tmpfs", measure, &with, ("without", &without)));
    }
    Ok(())
}

const LOOPBACK_BYTES: &str = "/sys/class/net/lo/statistics/tx_bytes";

pub(super) fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let started_at = Instant::now();
    work().map(|_| started_at.elapsed().as_secs_f64())
}
