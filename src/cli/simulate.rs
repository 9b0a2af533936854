//! `simulate --cib`: runs the scheduler on a cluster described in a file. Simulations of the running cluster go to the
//! daemon.

use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use shimai_cluster::cib::Cib;
use shimai_cluster::scheduler::schedule;
use shimai_cluster::status::Timestamp;
use shimai_io::{clock, files};

/// Exit code: the file uses an unsupported feature.
const EXIT_CONFIGURATION: u8 = 10;

/// Options of `simulate`.
#[derive(Args, Clone, Debug)]
pub struct Simulate {
    /// A Pacemaker CIB with its status (`pcs cluster cib FILE`, `cibadmin --query`), or `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with_all = ["fail", "cut", "disk_fail"])]
    pub cib: Option<PathBuf>,
    /// Assume that this member fails
    #[arg(long, value_name = "NODE")]
    pub fail: Vec<String>,
    /// Assume that the link between these two members fails
    #[arg(long, value_name = "NODE-NODE")]
    pub cut: Vec<String>,
    /// Assume that the disks of this node's replicated volumes fail
    #[arg(long, value_name = "NODE")]
    pub disk_fail: Vec<String>,
    /// Print the result or the error as one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The long description in `simulate --help`.
pub(super) const SIMULATE_HELP: &str = "\
Predict the effect of a failure, or compute a plan for a Pacemaker CIB

With --fail, --cut and --disk-fail, which can be repeated, the command shows which members would keep quorum, which \
node would serve each volume and from which copy, and where services would run. It queries the running cluster and \
changes nothing.

With --cib, it reads a Pacemaker configuration and status and runs the built-in scheduler, without a daemon. It prints \
the nodes, where each service runs and will run, why a service stays stopped, and the actions in a valid order. An \
unsupported feature is refused with its name and line, and is never skipped. What Pacemaker ignores is ignored with a \
warning on standard error.

Exit codes: 0 on success, 10 if the file uses an unsupported feature, 20 if it cannot be read.";

impl Simulate {
    /// Returns the cluster manager command that simulates these failures.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        let kinds = [("--fail", &self.fail), ("--cut", &self.cut), ("--disk-fail", &self.disk_fail)];
        let described =
            kinds.into_iter().flat_map(|(name, values)| values.iter().map(move |value| format!("{name}={value}")));
        std::iter::once("simulate".to_owned()).chain(described).collect()
    }
}

/// Reads the CIB, runs the scheduler and prints the plan.
pub(super) fn simulate(options: &Simulate) -> anyhow::Result<u8> {
    let path = options.cib.as_ref().context("without a file, the daemon runs the simulation")?.to_string_lossy();
    let text = files::read_argument(&path).with_context(|| format!("cannot read {path}"))?;
    let now = Timestamp(clock::time_of_day().as_secs());
    let cib = match Cib::read(&text, now) {
        Ok(reading) => {
            reading.warnings.iter().for_each(|warning| remark!("{path}: {warning}"));
            reading.cib
        }
        Err(error) => {
            remark!("{path}: {error}");
            if options.json {
                super::json::print_error(shimai_api::ErrorKind::Invalid, error, EXIT_CONFIGURATION);
            }
            return Ok(EXIT_CONFIGURATION);
        }
    };
    // A CIB without a timestamp is evaluated at the current time.
    let now = cib.taken.unwrap_or(now);
    let plan = schedule(&cib.configuration, &cib.status, now);
    if options.json {
        super::json::print(&shimai_cluster::report::json::plan(&plan));
        return Ok(0);
    }
    write!(std::io::stdout(), "{}", super::language::translated(&plan.to_string()))?;
    Ok(0)
}
