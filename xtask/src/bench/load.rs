//! Runs one load: with `shimai bench` against a server, whose speed and CPU cost it measures, or with fio on a local file.

use std::fmt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::Measure;
use super::servers::{IMAGE_BYTES, Server, program};
use crate::steps::output;

pub(super) const CPU: Measure<Sample> = ("CPU µs", |sample| sample.cpu_us);
pub(super) const RATE: Measure<Sample> = ("requests/s", |sample| sample.per_second);
pub(super) const LATENCY: Measure<Sample> = ("p50 µs", |sample| sample.p50_us);

#[derive(Clone, Copy)]
pub(super) struct Load {
    /// The workload, as the value of `--load`.
    pub(super) kind: &'static str,
    pub(super) kib: u64,
    pub(super) depth: u32,
    pub(super) connections: u32,
    pub(super) range_bytes: u64,
    pub(super) seconds: u32,
    /// The number of writes between two flushes, or 0 for no flushes.
    pub(super) flush_every: u32,
}

pub(super) struct Sample {
    pub(super) requests: f64,
    pub(super) per_second: f64,
    pub(super) p50_us: f64,
    /// The server's CPU time per request, in microseconds.
    pub(super) cpu_us: f64,
}

impl Load {
    pub(super) const WRITE: Self = Self {
        kind: "randwrite",
        kib: 4,
        depth: 32,
        connections: 1,
        range_bytes: IMAGE_BYTES / 8 * 7,
        seconds: 1,
        flush_every: 0,
    };
    pub(super) const READ: Self = Self { kind: "randread", ..Self::WRITE };
    pub(super) const LONG_WRITE: Self = Self { kind: "write", kib: 128, depth: 4, ..Self::WRITE };
    pub(super) const LONG_READ: Self = Self { kind: "read", kib: 1024, ..Self::LONG_WRITE };

    pub(super) fn run_on(self, server: &Server) -> Result<Sample> {
        self.run(server, &mut program("shimai"))
    }

    /// Returns the system calls per request of the server's first process.
    pub(super) fn system_calls(self, server: &Server) -> Result<f64> {
        let mut perf = Command::new("perf");
        let counted = server.path("counted");
        perf.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &server.processes[0].id().to_string(), "-o"]);
        let sample = self.run(server, perf.arg(&counted).arg("--").arg(program("shimai").get_program()))?;
        let text = std::fs::read_to_string(counted)?;
        let calls = text.lines().find_map(|line| line.split_once(',')?.0.parse::<f64>().ok());
        Ok(calls.with_context(|| format!("perf reported no count: {text}"))? / sample.requests)
    }

    /// Like `run_on`, for any export. `cpu_seconds` returns the CPU time of its servers.
    pub(super) fn run_at(self, uri: &str, cpu_seconds: impl Fn() -> Result<f64>) -> Result<Sample> {
        self.measure(uri, cpu_seconds, &mut program("shimai"))
    }

    /// Returns the requests per second of this load on an existing local file, with direct I/O.
    pub(super) fn rate_on_file(self, file: &Path) -> Result<f64> {
        let Self { kind, kib, depth, range_bytes, seconds, flush_every, .. } = self;
        // As in `shimai bench`, the offsets are independent of each other and of earlier runs.
        let arguments = format!(
            "--name=job --output-format=json --ioengine=libaio --direct=1 --rw={kind} --bs={kib}k --iodepth={depth} \
             --size={range_bytes} --time_based --runtime={seconds} --fdatasync={flush_every} \
             --norandommap --randrepeat=0 --fallocate=none"
        );
        let report = output(Command::new("fio").args(arguments.split(' ')).arg("--filename").arg(file))?;
        let report: Value = serde_json::from_str(&report).context("fio printed no JSON")?;
        let rate = report["jobs"][0][kind.trim_start_matches("rand")]["iops"].as_f64();
        rate.with_context(|| format!("fio reported no rate: {report}"))
    }

    fn run(self, server: &Server, shimai: &mut Command) -> Result<Sample> {
        server.settle()?;
        self.measure(&server.uri, || server.cpu_seconds(), shimai)
    }

    fn measure(self, uri: &str, cpu_seconds: impl Fn() -> Result<f64>, shimai: &mut Command) -> Result<Sample> {
        let Self { kind, kib, depth, connections, range_bytes, seconds, flush_every } = self;
        let arguments = format!(
            "--json --load {kind} --block-bytes {} --depth {depth} --connections {connections} \
             --range-bytes {range_bytes} --seconds {seconds} --flush-every {flush_every}",
            kib << 10
        );
        let before = cpu_seconds()?;
        let report = output(shimai.args(["bench", uri]).args(arguments.split(' ')))?;
        let cpu_seconds = cpu_seconds()? - before;
        let report: Value = serde_json::from_str(&report).context("shimai bench printed no JSON")?;
        let report = &report["kinds"][kind.trim_start_matches("rand")];
        let number = |at| report.pointer(at).and_then(Value::as_f64).with_context(|| format!("no {at} in {report}"));
        let requests = number("/requests")?;
        let per_second = number("/requests_per_s")?;
        Ok(Sample { requests, per_second, p50_us: number("/latency_us/p50")?, cpu_us: cpu_seconds / requests * 1e6 })
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} KiB, depth {}", self.kind, self.kib, self.depth)?;
        if self.connections > 1 { write!(f, " × {}", self.connections) } else { Ok(()) }
    }
}
