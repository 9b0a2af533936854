//! The write rate of a protocol C pair on O_DIRECT files, beside the same pair without disk flushes, one node alone, and
//! qemu-nbd mirroring to a second qemu-nbd.

use std::process::Command;

use anyhow::{Context, Result};

use super::Goal::{AtLeast, ReportOnly};
use super::comparisons::start_warm_server;
use super::load::{Load, RATE, Sample};
use super::servers::{Server, Setup, Store};
use super::{COLUMNS, heading, rounds, row};
use crate::steps::output;

const QEMU: &str = "qemu-nbd mirror";
/// The number of unaligned writes in one turn, which takes about a second.
const UNALIGNED_WRITES: u32 = 2000;

/// Prints one row for each workload and peer.
pub(crate) fn mirror() -> Result<()> {
    let setup = Setup::pair(Store::Direct);
    let pair = start_warm_server(setup)?;
    let unflushed = start_warm_server(Setup { options: "disk { disk-flushes no; }", ..setup })?;
    let (alone, qemu) = (start_warm_server(Setup::standalone(Store::Direct))?, Server::qemu_mirror()?);
    heading(COLUMNS);
    let [own, others @ ..] = rounds::<_, 4>(|side| Load::WRITE.run_on([&pair, &unflushed, &alone, &qemu][side]))?;
    for (theirs, (peer, least)) in others.iter().zip([("`disk-flushes no`", 0.9), ("one node", 0.45), (QEMU, 4.0)]) {
        println!("{}", row("random write 4 KiB, depth 32", RATE, &own, (peer, theirs), AtLeast(least)));
    }
    for (job, flush_every) in [("random write 4 KiB, depth 1", 0), ("random write 4 KiB, then flush, depth 1", 1)] {
        let load = Load { depth: 1, flush_every, ..Load::WRITE };
        let [own, theirs] = rounds(|side| load.run_on([&pair, &qemu][side]))?;
        println!("{}", row(job, RATE, &own, (QEMU, &theirs), AtLeast(1.3)));
    }
    for depth in [1, 32] {
        let [own, theirs] = rounds(|side| write_unaligned([&pair, &qemu][side], depth))?;
        println!(
            "{}",
            row(&format!("unaligned write 4000 bytes, depth {depth}"), RATE, &own, (QEMU, &theirs), ReportOnly)
        );
    }
    Ok(())
}

/// Measures writes that start and end inside a sector, which `shimai bench` does not send.
fn write_unaligned(server: &Server, depth: u32) -> Result<Sample> {
    let arguments = format!("bench -f raw -w -t writeback -o 1 -s 4000 -S 65536 -c {UNALIGNED_WRITES} -d {depth}");
    server.settle()?;
    let report = output(Command::new("qemu-img").args(arguments.split(' ')).arg(&server.uri))?;
    let seconds = duration(&report).with_context(|| format!("qemu-img bench printed no duration: {report}"))?;
    Ok(Sample { per_second: f64::from(UNALIGNED_WRITES) / seconds, ..Sample::default() })
}

/// The seconds in the last line of `qemu-img bench`.
fn duration(report: &str) -> Option<f64> {
    report.split_once("Run completed in ")?.1.split(' ').next()?.parse().ok()
}
