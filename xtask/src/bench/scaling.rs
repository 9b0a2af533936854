//! Measures how costs scale with clients, volumes, sizes, out-of-sync data and `al-extents`. Each point is measured
//! once.

use std::process::Command;

use anyhow::Result;

use super::comparisons::{UNTHROTTLED, seconds};
use super::load::Load;
use super::servers::{Server, Setup, Store};
use super::{format_number, heading};
use crate::steps::output;

const GIB: u64 = 1 << 30;

fn print_point(counts: &[u64], figures: &[f64]) {
    let cells: Vec<String> =
        counts.iter().map(u64::to_string).chain(figures.iter().copied().map(format_number)).collect();
    println!("| {} |", cells.join(" | "));
}

pub(crate) fn scale() -> Result<()> {
    clients().and_then(|()| volumes()).and_then(|()| sizes())
}

/// Measures a growing number of clients, each with one write in flight.
fn clients() -> Result<()> {
    heading(&["clients", "writes/s", "CPU µs", "MiB resident"]);
    let server = Server::shimai(Setup::standalone(Store::Memory))?;
    for connections in [1, 10, 100, 1000] {
        let sample = Load { depth: 1, connections, seconds: 2, ..Load::WRITE }.run_on(&server)?;
        print_point(&[connections.into()], &[sample.per_second, sample.cpu_us, server.peak_mib()?]);
    }
    Ok(())
}

/// Measures a growing number of replicated volumes, of which one is written.
fn volumes() -> Result<()> {
    heading(&["resources", "volumes of each", "writes/s", "CPU µs", "MiB resident", "down and up, s"]);
    for (resources, volumes) in [(1, 1), (10, 1), (100, 1), (1, 10), (1, 100)] {
        let pair = Server::shimai(Setup { resources, volumes, bytes: 64 << 20, ..Setup::pair(Store::Memory) })?;
        let sample = Load::WRITE.run_on(&pair)?;
        let peak = pair.peak_mib()?;
        let again = seconds(|| pair.run_cli(1, "down all").and_then(|_| pair.run_cli(1, "up all")))?;
        print_point(&[resources as u64, volumes as u64], &[sample.per_second, sample.cpu_us, peak, again]);
    }
    Ok(())
}

/// Measures start and resync times of large volumes. The differences are evenly spread 64 KiB pieces.
fn sizes() -> Result<()> {
    heading(&["GiB", "MiB differ", "start, s", "resync, s", "MiB resident"]);
    for (gib, differences) in [(10, &[10, 100, 400][..]), (1 << 10, &[10]), (15 << 10, &[10, 100])] {
        let pair = Server::shimai(Setup { bytes: gib * GIB, options: UNTHROTTLED, ..Setup::pair(Store::Direct) })?;
        for mib in differences {
            pair.run_cli(1, "down r0")?;
            let pieces = mib * 16;
            let step = (gib * GIB / 100 * 99 / pieces) & !0xffff;
            let script = format!(
                "data = nbd.Buffer.from_bytearray(bytearray(b'x' * 65536))\nfor at in range({pieces}):\n \
                 h.aio_pwrite(data, at * {step})\n while h.aio_in_flight() > (64 if at + 1 < {pieces} else 0): h.poll(-1)"
            );
            output(Command::new("/usr/bin/python3").args(["-m", "nbd", "-u", &pair.uri, "-c", &script]))?;
            let start = seconds(|| pair.run_cli(1, "up r0"))?;
            let resync = seconds(|| pair.run_cli(1, "wait-connect r0").and_then(|_| pair.run_cli(1, "wait-sync r0")))?;
            print_point(&[gib, *mib], &[start, resync, pair.peak_mib()?]);
        }
    }
    Ok(())
}

/// Measures random writes over 16 GiB with a full activity log, for several `al-extents`.
pub(crate) fn activity_log() -> Result<()> {
    let each = ["transactions a write, depth 1", "writes/s", "transactions a write, depth 32", "writes/s"];
    heading(&[&["al-extents", "MiB to resync after a crash, at most"][..], &each].concat());
    for extents in [127, 1237, 2048, 3389, 6433] {
        let options = &format!("disk {{ al-extents {extents}; }}");
        let pair = Server::shimai(Setup { bytes: 16 * GIB, options, ..Setup::pair(Store::Direct) })?;
        let load = Load { range_bytes: u64::MAX, ..Load::WRITE };
        let mut written = 0.0;
        while written < 4.0 * extents as f64 {
            written += Load { depth: 128, ..load }.run_on(&pair)?.requests;
        }
        let mut figures = Vec::new();
        for depth in [1, 32] {
            let transactions = || pair.status_number("/devices/0/al-writes");
            let before = transactions()?;
            let sample = Load { depth, seconds: 2, ..load }.run_on(&pair)?;
            figures.extend([(transactions()? - before) / sample.requests, sample.per_second]);
        }
        print_point(&[extents, extents * 4], &figures);
    }
    Ok(())
}
